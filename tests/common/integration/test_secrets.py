"""Secrets stay out of every output, data files are private, and local callers cannot bypass credentials."""

import contextlib
import http.client
import json
import os
import re
import socket
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from tests.gateway.support.legacy_import import skip_import_from_redis
from tests.kv.support.cluster import single_node_cluster
from tests.support.ports import free_ports
from tests.support.service_process import ServiceProcess
from tests.support.stock_gunicorn import gunicorn_command
from tests.support.waiting import SECONDS, eventually

MASK = "**********"
GATEWAY = """\
workers: 1
access_log: '-'
tracing:
  export: http://user:CANARY-1@127.0.0.1:{closed}/v1/traces?k=CANARY-2
  export_headers: {{X-Key: CANARY-3, X-Other: '${{FROM_ENVIRONMENT}}'}}
  export_interval: 50ms
  export_timeout: 200ms
  sample: 1
redis: {{url: 'redis://:CANARY-4@127.0.0.1:{closed}/0'}}
rate_limits: {{shared: {{rate: 1000, shared: true}}}}
auth:
  providers:
    keys: {{api_keys: {{query: x_custom, keys: [{{sha256: {digest}, subject: a}}]}}}}
    jwt: {{jwt: {{issuer: a, audience: a, jwks_url: 'http://127.0.0.1:{closed}/keys?k=CANARY-5'}}}}
    opaque:
      introspection: {{url: 'http://127.0.0.1:{closed}/?CANARY-6', client_id: a, client_secret: '${{FROM_ENVIRONMENT}}'}}
upstreams:
  app: {{targets: ['127.0.0.1:{upstream}']}}
  checked: {{targets: ['127.0.0.1:{closed}'], health_check: {{path: '/health?k=CANARY-7'}}}}
routes:
  - path: /app
    upstream: app
    request_headers:
      set: {{Authorization: 'Bearer ${{FROM_ENVIRONMENT}}', X-File: '${{file:{secret}}}', X-Client: '{{client.ip}}'}}
      add: {{X-Add: CANARY-8}}
      default: {{X-Default: CANARY-9}}
  - path: /other
    upstream: app
    headers: {{X-Origin-Verify: CANARY-10, X-Edge-Key: {{regex: "CANARY-old|CANARY-new"}}}}
    query: {{k: {{regex: CANARY-11}}}}
    request_query: {{set: {{k: CANARY-12}}}}
    request_json: {{set: {{/k: CANARY-13}}}}
    response_headers: {{set: {{X-Key: CANARY-14}}}}
  - {{path: /redirect, redirect: 'https://a.example/${{FROM_ENVIRONMENT}}{{request.path}}'}}
  - {{path: /respond, respond: {{body: '${{FROM_ENVIRONMENT}}', content_type: 'a/${{FROM_ENVIRONMENT}}'}}}}
  - {{path: /rewrite, upstream: app, cache: true, rewrite: {{add_prefix: '/${{FROM_ENVIRONMENT}}'}}}}
  - {{path: '/hook/${{FROM_ENVIRONMENT}}', respond: {{body: '${{file:{secret}}}'}}}}
  - {{path: /opaque, upstream: app, auth: opaque}}
  - {{path: /, respond: public, rate_limits: [shared]}}
"""
DIGEST = "ca" * 32


class Service(ServiceProcess):
    """With `gunicorn_options`, the service runs under stock gunicorn."""

    def __init__(self, service: str, directory: Path, settings: str, *gunicorn_options: str):
        self.port, control = free_ports(2)
        self._options = gunicorn_options
        file = directory / f"{service}.yaml"
        file.write_text(f"listen: ['127.0.0.1:{self.port}']\ncontrol: '127.0.0.1:{control}'\n{settings}")
        environment = {"FROM_ENVIRONMENT": "CANARY-env", f"FASTCORE_{service.upper()}_CONFIG": str(file)}
        super().__init__(service, file, control, environment)

    def command_line(self) -> list[str]:
        if self._options:
            return gunicorn_command(self._command, "--bind", f"127.0.0.1:{self.port}", *self._options)
        return super().command_line()

    def admin(self, method: str, path: str, body: str | None = None, **headers: str) -> tuple[int, str]:
        headers = {"Content-Type": "application/json", **self._authorization(), **headers}
        return request(self.control, method, path, body, **headers)


def request(port: int, method: str, path: str, body: str | None = None, **headers: str) -> tuple[int, str]:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=SECONDS)) as connection:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return response.status, response.read().decode()


def assert_no_canary(text: str) -> None:
    assert re.findall(rf".{{0,80}}(?:CANARY|{DIGEST}).{{0,20}}", text) == []


def assert_private(directory: Path) -> None:
    paths = [directory, *directory.rglob("*")]
    assert len(paths) > 1
    assert [path for path in paths if stat.S_IMODE(path.stat().st_mode) != (0o700 if path.is_dir() else 0o600)] == []


def fastcore(*arguments: Any) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "fastcore_services.cli.main", *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=SECONDS, check=False)


@pytest.fixture(scope="module", autouse=True)
def permissive_umask() -> Iterator[None]:
    before = os.umask(0o022)
    yield
    os.umask(before)


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as held:
        yield held


def start(stack: contextlib.ExitStack, *arguments: Any) -> Service:
    service = Service(*arguments)
    stack.callback(service.kill)
    return service


@pytest.fixture(scope="module")
def upstream() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(SECONDS)
        yield listener


@pytest.fixture(scope="module")
def gateway(tmp_path_factory: pytest.TempPathFactory, upstream: socket.socket) -> Iterator[Service]:
    directory = tmp_path_factory.mktemp("gateway")
    (directory / "state").mkdir(mode=0o700)
    secret = directory / "secret"
    secret.write_text("CANARY-{file}\n")
    settings = GATEWAY.format(closed=free_ports(1)[0], upstream=upstream.getsockname()[1], secret=secret, digest=DIGEST)
    settings = f"control_token: CANARY-token\nstore: {directory}/state/gateway.db\n{settings}"
    skip_import_from_redis(directory / "state/gateway.db")
    service = Service("gateway", directory, settings)
    service.token = "CANARY-token"
    yield service
    service.kill()


def test_upstream_request_headers_can_take_secrets_from_files_and_environment_variables(
    gateway: Service, upstream: socket.socket
) -> None:
    with socket.create_connection(("127.0.0.1", gateway.port), SECONDS) as client:
        client.sendall(b"GET /app HTTP/1.1\r\nHost: a\r\n\r\n")
        with upstream.accept()[0] as forwarded:
            head = forwarded.recv(4096)
    assert b"Authorization: Bearer CANARY-env\r\n" in head
    assert b"X-File: CANARY-{file}\r\n" in head


@pytest.mark.parametrize(
    ("query", "logged"),
    [
        ("token=CANARY&page=2", "token=***&page=2"),
        ("a=1&Access_Token=CANARY;x", "a=1&Access_Token=***"),
        ("%74ok%65n=CANARY&accessToken=CANARY&token[]=CANARY", "%74ok%65n=***&accessToken=***&token[]=***"),
        ("a=1;api-key=CANARY", "a=1;api-key=***"),
        ("x%5Fcustom=CANARY&monkey=1", "x%5Fcustom=***&monkey=1"),
        ("next=%2Froom%3Ftoken%3DCANARY", "next=%2Froom%3Ftoken%3D***"),
    ],
)
def test_access_log_masks_credentials_in_the_query(gateway: Service, query: str, logged: str) -> None:
    assert request(gateway.port, "GET", f"/collab/room?{query}")[0] == 200
    gateway.wait_log(f'"query":"{logged}"')


def test_gateway_shows_no_secret_in_admin_responses_or_logs(gateway: Service) -> None:
    changed = gateway.file.read_text().replace("respond: public", "respond: changed").replace("CANARY-14", "CANARY-15")
    assert gateway.admin("PUT", "/config", changed)[0] == 200
    assert request(gateway.port, "GET", "/opaque", Authorization="Bearer CANARY-client")[0] == 503
    paths = gateway.get("/openapi.json")["paths"]
    outputs = [gateway.admin("GET", path)[1] for path, methods in paths.items() if "get" in methods and "{" not in path]
    outputs.append(gateway.admin("GET", "/config?version=0")[1])
    status, refusal = gateway.admin("PUT", "/config", changed.replace("CANARY-15", "'CANARY{'"))
    assert status == 422
    gateway.wait_log("Failed to export")
    assert_no_canary("".join([*outputs, refusal, *gateway.log]))
    shown = gateway.get("/config")
    assert shown["routes[0].request_headers.set.Authorization"]["value"] == MASK
    assert shown["routes[0].request_headers.set.X-Client"]["value"] == "{client.ip}"
    assert_private(gateway.file.with_name("state"))


def test_explanations_comparisons_and_searches_reveal_no_referenced_value(gateway: Service) -> None:
    for path in ("/redirect", "/respond", "/rewrite", "/hook"):
        status, explanation = gateway.admin("POST", "/explain", json.dumps({"url": path}))
        assert status == 200 and MASK in explanation
        assert_no_canary(explanation)
    assert gateway.get("/statistics/routes?search=/hook/c")["matching"] == 0
    before = gateway.get("/gateways")["version"]
    # A difference shows only the routes that have changed, so remove them all.
    status, preview = gateway.admin("PUT", "/config", "routes: []")
    assert status == 200 and gateway.post("/config/rollback", {})["active"]
    status, changes = gateway.admin("GET", f"/config/compare?from={before}&to={before + 1}")
    assert status == 200 and "/redirect" in changes
    assert_no_canary(preview + changes)


@pytest.mark.parametrize(("secret", "masked"), [("CANARY-12", f"'{MASK}'"), ("k=CANARY-7", MASK)])
def test_put_config_rejects_the_redaction_placeholder_as_a_secret_value(
    gateway: Service, secret: str, masked: str
) -> None:
    status, body = gateway.admin("PUT", "/config", gateway.file.read_text().replace(secret, masked))
    assert status == 422 and "write the real value" in body


def test_put_config_without_a_token_cannot_read_files_or_load_code(stack: contextlib.ExitStack, tmp_path: Path) -> None:
    gateway = start(
        stack,
        "gateway",
        tmp_path,
        "workers: 1\nupstreams: {app: {targets: 'a:1'}}\nroutes:\n  - {path: /, respond: a}\n",
    )
    (tmp_path / "evil.py").write_text(f"open({str(tmp_path / 'imported')!r}, 'w')\ndef hook(request): pass\n")
    for addition in (
        f"  - {{path: /leak, respond: {{file: {gateway.file}}}}}\n",
        f"  - {{path: /evil, upstream: app, hooks: {{on_request: 'evil:hook'}}}}\nhooks: {{directory: {tmp_path}}}\n",
        "control_token: mine\n",
    ):
        assert gateway.admin("PUT", "/config", gateway.file.read_text() + addition)[0] == 403
    assert not (tmp_path / "imported").exists()


def test_admin_port_rejects_cross_site_requests_and_dns_rebinding(gateway: Service) -> None:
    assert gateway.admin("GET", "/config", Host="evil.example")[0] == 421
    for path, methods in gateway.get("/openapi.json")["paths"].items():
        if "post" in methods:
            assert gateway.admin("POST", path, "{}", **{"Content-Type": "text/plain"})[0] == 415
            assert gateway.admin("POST", path, "{}", **{"Sec-Fetch-Site": "cross-site"})[0] == 403


def test_realtime_shows_no_secret_and_its_api_key_protects_the_admin_port(
    stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    settings = (
        f"api_key: CANARY-1\nwebhooks: {{connect: 'http://127.0.0.1:{free_ports(1)[0]}/connect?key=CANARY-2'}}\n"
        f"collab: {{directory: {tmp_path}/collab}}\n"
    )
    server = start(stack, "realtime", tmp_path, settings, "--access-logfile", "-")
    with connect(f"ws://127.0.0.1:{server.port}/connection/websocket") as client, contextlib.suppress(ConnectionClosed):
        client.send('{"id":1,"connect":{}}')
        client.recv(SECONDS)
    request(server.port, "GET", "/collab/room?%74oken=CANARY-3")
    request(server.port, "POST", "/api/info?api_key=CANARY-1", "{}")
    for text in ("webhook http", "/collab/room", "/api/info"):
        server.wait_log(text)
    assert_no_canary(server.admin("GET", "/config")[1] + "".join(server.log))
    assert server.admin("POST", "/channels/a/publish", '{"data": 1}')[0] == 401
    assert server.admin("GET", "/connections", Authorization="Bearer CANARY-1")[0] == 200
    assert_private(tmp_path / "collab")


def test_broker_password_protects_the_admin_port(stack: contextlib.ExitStack, tmp_path: Path) -> None:
    broker = start(stack, "tasks", tmp_path, f"data: {tmp_path}/data\npassword: CANARY-1\n")
    job = json.dumps({"jid": "job-1", "jobtype": "t", "args": []})
    assert broker.admin("POST", "/jobs", job)[0] == 401
    assert broker.admin("POST", "/jobs", job, Authorization="Bearer wrong")[0] == 401
    assert broker.admin("POST", "/jobs", job, Authorization="Bearer CANARY-1")[0] in (200, 201, 202)
    assert broker.admin("GET", "/jobs/job-1")[0] == 401
    assert broker.admin("GET", "/metrics")[0] == 200
    assert_no_canary(broker.admin("GET", "/config")[1] + "".join(broker.log))
    assert_private(tmp_path / "data")


def test_kv_data_and_backups_are_accessible_only_to_their_owner(stack: contextlib.ExitStack, tmp_path: Path) -> None:
    (peer,) = free_ports(1)
    settings = (
        f"data: {tmp_path}/data\npassword: CANARY-1\nlimits: {{request: 256KB}}\ngroups: 1\n"
        f"{single_node_cluster(tmp_path / 'data', peer)}peer_secret: CANARY-2-of-all-peers\n"
    )
    kv = start(stack, "kv", tmp_path, settings)
    stack.enter_context(redis.Redis(port=kv.port, password="CANARY-1")).set("key", "value")
    assert kv.admin("GET", "/slowlog")[0] == 401
    (password := tmp_path / "password").write_text("CANARY-1")
    # A node is ready once its keys are available, which can be before the metadata group has a leader.
    eventually(lambda: fastcore("kv", "status", "-c", kv.file).returncode == 0, "a healthy cluster")
    eventually(lambda: str(kv.port) in fastcore("kv", "status", "-c", kv.file).stdout, "the advertised address")
    done = fastcore("kv", "backup", tmp_path / "backup", "--port", kv.port, "--password-file", password)
    assert done.returncode == 0, done.stderr
    assert_no_canary(kv.admin("GET", "/config")[1] + "".join(kv.log))
    assert_private(tmp_path / "data")
    assert_private(tmp_path / "backup")


def test_admin_unix_socket_is_accessible_only_to_its_owner(stack: contextlib.ExitStack, tmp_path: Path) -> None:
    admin = tmp_path / "admin.sock"
    data = tmp_path / "data.sock"
    options = ["--listen", f"unix:{data}", "--control", f"unix:{admin}", "--data", str(tmp_path / "data")]
    process = stack.enter_context(
        subprocess.Popen([sys.executable, "-m", "fastcore_services.cli.main", "tasks", *options])
    )
    stack.callback(process.terminate)
    eventually(lambda: admin.exists() and stat.S_IMODE(admin.stat().st_mode) == 0o600, "the socket is private")
    assert data.stat().st_mode & stat.S_IWOTH


@pytest.mark.parametrize(
    "password",
    ["CANARY%zz", pytest.param("CANARY%ff", marks=pytest.mark.full), pytest.param("CANARY", marks=pytest.mark.full)],
)
def test_broker_that_cannot_start_does_not_show_the_database_password(password: str) -> None:
    listen, control, closed = (f"127.0.0.1:{port}" for port in free_ports(3))
    done = fastcore(
        "tasks", "--listen", listen, "--control", control, "--store", f"postgresql://u:{password}@{closed}/db"
    )
    assert done.returncode and "Traceback" not in done.stderr
    assert_no_canary(done.stdout + done.stderr)
