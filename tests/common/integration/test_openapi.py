"""Schemathesis generates requests from each service's OpenAPI document, and checks the responses against it."""

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.realtime.support.process import KEY, OPEN, RealtimeProcess
from tests.support.ports import free_ports
from tests.support.service_process import ServiceProcess
from tests.tasks.support.broker_process import BrokerProcess

pytestmark = pytest.mark.full

TOKEN = "one-token"
SHARED = f"control_token: {TOKEN}\n"
GATEWAY = """\
workers: 1
upstreams: {app: {targets: ["127.0.0.1:1"]}}
rate_limits: {few: {rate: 5}}
plans: {free: {}}
auth: {providers: {keys: {api_keys: {consumers: true}}}}
routes: [{name: app, path: /, upstream: app, rate_limits: [few], cache: true}]
"""
# These operations have rules that JSON Schema cannot state, such as the syntax of a cursor, a URL or a cron expression.
# They may therefore refuse a request that conforms to the document. JSON Schema also takes 1.0 for an integer.
HAS_FURTHER_RULES = {
    "gateway": "^(POST|PUT) /(cache/purge|config/rollback|consumers|explain|tokens/revoke|limits/reset|usage)|^GET /usage",
    "tasks": "^(GET|POST) /(jobs|history|workflows|batches|bulk/.*)$|^PUT /schedules/{name}$|/queues/{queue}/",
    "realtime": "^DELETE /|/channels/",
    "kv": "^POST /(commands|keys/(scan|prefixes|value))",
}
CONFIG = """\
hooks = "tests.support.openapi_hooks"
checks.negative_data_rejection.expected-statuses = ["4xx"]
checks.positive_data_acceptance.expected-statuses = ["2xx", "401", "403", "404", "409", "422"]
[[operations]]
include-name-regex = '{lenient}'
checks.positive_data_acceptance.expected-statuses = ["2xx", "400", "401", "403", "404", "409", "422"]
[parameters]
"""
# The names that exist after `populate`. With them, requests get past the status 404.
NAMES = 'jid = "a"\nqueue = "default"\nname = "a"\nid = "w"\nchannel = "news"\n'
JOB = {"jobtype": "a", "args": [1]}


def check(directory: Path, url: str, header: str, lenient: str, *options: str, names: str = "") -> None:
    config = directory / "schemathesis.toml"
    config.write_text(CONFIG.format(lenient=lenient) + names)
    command = [sys.executable, "-m", "schemathesis.cli", f"--config-file={config}", "run", url, f"--header={header}"]
    command += [f"--seed={os.environ.get('FASTCORE_SEED', 0)}", "--max-examples=15", "--phases=coverage,fuzzing"]
    command += ["--generation-database=none", "--suppress-health-check=all", "--no-shrink", *options]
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def populate(name: str, service: ServiceProcess) -> None:
    service.token = TOKEN
    if name == "gateway":
        service.post("/consumers", {"name": "a", "plan": "free"})
    elif name == "tasks":
        service.post("/jobs", JOB | {"jid": "a"})
        service.post("/jobs/a/kill", {})
        service.post("/workflows", {"id": "w", "steps": [{"job": JOB}]})
        service.request("PUT", "/schedules/a", {"job": JOB, "every": 3600})
    elif name == "realtime":
        service.post("/channels/news/publish", {"text": "hello"})
    else:
        assert isinstance(service, KvProcess)
        with service.client() as client:
            client.hset("a:b", "field", "value")


@contextlib.contextmanager
def running(name: str, directory: Path) -> Iterator[ServiceProcess]:
    service: ServiceProcess
    if name == "gateway":
        port, control = free_ports(2)
        file = directory / "gateway.yaml"
        file.write_text(f"listen: ['127.0.0.1:{port}']\ncontrol: '127.0.0.1:{control}'\n{SHARED}{GATEWAY}")
        service = ServiceProcess("gateway", file, control, {"STATE_DIRECTORY": str(directory)})
    elif name == "tasks":
        service = BrokerProcess(directory / "jobs", SHARED)
    elif name == "realtime":
        service = RealtimeProcess(directory, SHARED + OPEN, workers=1)
    else:
        service = KvProcess(directory, f"{SHARED}data_api: {{access: token}}\n")
    try:
        yield service
    finally:
        service.stop()


@pytest.mark.parametrize("name", HAS_FURTHER_RULES)
def test_control_plane_conforms_to_its_document(name: str, tmp_path: Path) -> None:
    with running(name, tmp_path) as service:
        url = f"http://127.0.0.1:{service.control}/openapi.json"
        # These would take the gateway out of service.
        disruptive = ("PUT /config", "POST /config/apply", "POST /drain")
        excluded = [f"--exclude-name={each}" for each in disruptive] if name == "gateway" else []
        header = f"Authorization: Bearer {TOKEN}"
        lenient = HAS_FURTHER_RULES[name]
        populate(name, service)
        check(tmp_path, url, header, lenient, "--include-method=GET", "--exclude-path-regex=^/page/", names=NAMES)
        check(tmp_path, url, header, lenient, "--exclude-path-regex=^/page/", *excluded)


def test_cluster_endpoints_conform_to_their_document(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, 3, "limits: {request: 1MB}\n", groups=2)
    try:
        url = f"http://127.0.0.1:{cluster.nodes[1].control}/openapi.json"
        # JSON Schema counts 4.0 as an integer, but the decoder does not.
        check(tmp_path, url, "Accept: */*", "^POST /cluster/(checksums|replicas)", "--include-path-regex=^/cluster")
    finally:
        cluster.kill()


def test_server_api_conforms_to_its_document(tmp_path: Path) -> None:
    with running("realtime", tmp_path) as service:
        assert isinstance(service, RealtimeProcess)
        url = f"http://127.0.0.1:{service.port}/api/openapi.json"
        # Like Centrifugo, the API reports an invalid request in the body of a response with status 200.
        check(tmp_path, url, f"X-API-Key: {KEY}", "^POST /api$", "--exclude-checks=negative_data_rejection")
