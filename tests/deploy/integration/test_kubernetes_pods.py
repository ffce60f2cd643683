"""The commands, settings and probes of the manifests work when each pod has its own, changing IP address."""

import json
import re
from pathlib import Path
from typing import Any

import pytest

from tests.deploy.support import manifests
from tests.deploy.support.pods import FASTCORE, Pod, PodNetwork
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import SECONDS, eventually

pytestmark = [pytest.mark.full, pytest.mark.timeout(600)]

PROBES = "startupProbe", "livenessProbe", "readinessProbe"
APPLICATION = """
from fastcore_client import App

jobs = App()

@jobs.task
def ship():
    return "shipped"
"""
SOLD = """
auth: {providers: {customers: {api_keys: {consumers: true}}}}
plans: {paid: {quota: 100/month}}
routes: [{path: /, auth: customers, respond: {status: 200}}]
"""


def start_postgres(network: PodNetwork) -> str:
    """Return the URL of a new server. It names a Unix socket, which the pods can reach from their own networks."""
    postgres = PostgresServer()
    network.callback(postgres.close)
    return f"postgresql://tester@/postgres?host={postgres.directory}&port={postgres.port}"


def administer(pod: Pod, path: str, *options: str) -> Any:
    url = f"http://{pod.address}:{manifests.port_number(pod.workload, 'control')}{path}"
    token = manifests.secrets()["CONTROL_TOKEN"]
    result = pod.run("curl", "-s", "--fail-with-body", "--oauth2-bearer", token, *options, url)
    assert result.returncode == 0, result.stdout
    return json.loads(result.stdout)


def redis_cli(pod: Pod, *command: str) -> str:
    password = manifests.secrets()["KV_PASSWORD"]
    return pod.run("redis-cli", "-h", pod.address, "-p", "6380", "-a", password, *command).stdout.strip()


def read_metrics(pod: Pod) -> str:
    url = f"http://{pod.address}:{manifests.port_number(pod.workload, 'control')}/metrics"
    return pod.run("curl", "-sf", "--oauth2-bearer", manifests.secrets()["METRICS_TOKEN"], url).stdout


def can_publish(pod: Pod) -> bool:
    key = manifests.secrets()["REALTIME_API_KEY"]
    body = json.dumps({"channel": "news", "data": 1})
    response = pod.run("curl", "-s", "-H", f"X-API-Key: {key}", "--json", body, "http://realtime:8000/api/publish")
    return '"offset"' in response.stdout


def test_kv_bootstraps_and_its_clients_follow_a_rolling_update_that_changes_every_address(tmp_path: Path) -> None:
    with PodNetwork(tmp_path) as network:
        nodes = {index: network.start("kv", index) for index in (1, 2, 3)}
        realtime = network.start("realtime")
        gateway = network.start("gateway", FASTCORE_GATEWAY_STORE=start_postgres(network))
        for node in nodes.values():
            node.wait_for("startupProbe", "livenessProbe")
        assert not nodes[1].passes("readinessProbe")
        bootstrap = nodes[1].run(*FASTCORE, "kv", "bootstrap")
        assert bootstrap.returncode == 0, bootstrap.stderr
        for pod in (*nodes.values(), realtime, gateway):
            pod.wait_for(*PROBES)

        for index in (3, 2, 1):
            eventually(lambda index=index: redis_cli(nodes[index], "SET", f"key{index}", "kept") == "OK", "a write")
            network.delete(nodes[index])
            node = network.start("kv", index)
            nodes[index] = node
            node.wait_for(*PROBES)
            eventually(lambda node=node: node.run(*FASTCORE, "kv", "status").returncode == 0, "health", 2 * SECONDS)

        for node in nodes.values():
            eventually(lambda node=node: redis_cli(node, "EXISTS", "key1", "key2", "key3") == "3", "the keys")
        eventually(lambda: can_publish(realtime), "a publication")
        connected = re.compile(r"^fastcore_gateway_redis_unavailable\S* 0$", re.MULTILINE)
        eventually(lambda: connected.search(read_metrics(gateway)), "the gateway to reconnect")


def test_consumer_outlives_a_gateway_pod_that_has_no_writable_state_directory(tmp_path: Path) -> None:
    with PodNetwork(tmp_path) as network:
        nodes = [network.start("kv", index) for index in (1, 2, 3)]
        # Not even root can create a directory in /proc.
        environment = {"FASTCORE_GATEWAY_STORE": start_postgres(network), "STATE_DIRECTORY": "/proc/gateway"}
        first = network.start("gateway", 1, **environment)
        assert nodes[0].run(*FASTCORE, "kv", "bootstrap", "--wait", "60").returncode == 0
        first.wait_for(*PROBES)
        administer(first, "/config", "-XPUT", "-H", "Content-Type: application/yaml", "--data-binary", SOLD)
        consumer = administer(first, "/consumers", "--json", json.dumps({"name": "acme", "plan": "paid"}))
        request = "curl", "-sf", "-H", f"X-API-Key: {consumer['keys'][0]['key']}", "http://127.0.0.1:8080/"
        assert first.run(*request).returncode == 0
        network.delete(first)

        second = network.start("gateway", 2, **environment)
        second.wait_for(*PROBES)
        assert second.run(*request).returncode == 0
        assert sum(row["units"] for row in administer(second, "/usage?consumer=acme")) == 2


def test_worker_runs_a_job_and_the_broker_exports_the_metrics_of_the_autoscaler(tmp_path: Path) -> None:
    (tmp_path / "orders.py").write_text(APPLICATION)
    with PodNetwork(tmp_path) as network:
        broker = network.start("tasks", FASTCORE_TASKS_STORE=start_postgres(network))
        broker.wait_for(*PROBES)
        worker = network.start("worker", PYTHONPATH=str(tmp_path))
        worker.wait_for(*PROBES)
        client = worker.run("env", "-C", str(tmp_path), FASTCORE[0], "-c", "import orders; orders.ship.enqueue()")
        assert client.returncode == 0, client.stderr
        eventually(lambda: 'fastcore_tasks_done_jobs_total{queue="default"} 1' in read_metrics(broker), "the job")

        metrics = read_metrics(broker)
        rule = (manifests.KUBERNETES / "monitoring/adapter-values.yaml").read_text()
        selectors = re.findall(r'(fastcore_\w+)\{(state="\w+")?', rule)
        assert selectors
        for name, state in selectors:
            assert re.search(rf'^{name}\{{queue="default",?{state}', metrics, re.MULTILINE), (name, state)
