"""The dashboards and the autoscaler's query show a known load correctly in the high-availability project."""

import contextlib
import json
import re
import time
import urllib.parse
from collections.abc import Iterator

import pytest
from ruamel.yaml import YAML

from tests.deploy.support import manifests
from tests.deploy.support.compose.deployment import Deployment
from tests.deploy.support.engine import Images
from tests.deploy.support.shop import order_state, place_order, send
from tests.realtime.support.recording_clients import RecordingClients
from tests.support.dashboards import read_queries
from tests.support.waiting import eventually

ORDERS = 150
SUBSCRIBERS = 10
SCRAPE_SECONDS = 90
COMMANDS = 10_000
SEND_COMMANDS = """
import os, sys, redis
node, count = sys.argv[1:]
pipeline = redis.Redis.from_url(os.environ["FASTCORE_KV_URL"].replace("@kv:", f"@{node}:")).pipeline(transaction=False)
for _ in range(int(count) // 2):
    pipeline.set("key", "value").get("key")
pipeline.execute()
"""


@pytest.fixture(scope="module")
def deployment(tmp_path_factory: pytest.TempPathFactory, images: Images) -> Iterator[Deployment]:
    with Deployment("high-availability", tmp_path_factory.mktemp("dashboards"), images) as deployment:
        deployment.up()
        yield deployment


def evaluate(deployment: Deployment, expression: str) -> list[float]:
    query = urllib.parse.urlencode({"query": expression})
    status, body = send("GET", f"http://127.0.0.1:{deployment.port('prometheus', 9090)}/api/v1/query?{query}")
    assert status == 200, body
    return sorted(float(each["value"][1]) for each in json.loads(body)["data"]["result"])


def find_query(service: str, panel: str, legend: str = "") -> str:
    """Return the query of a panel, but with totals in place of rates, because only those are known exactly."""
    (query,) = (each for each in read_queries(service) if (each.panel, each.legend) == (panel, legend))
    return re.sub(r"rate\((.*?)\[5m\]\)", r"\1", query.for_instances())


def expect(deployment: Deployment, expression: str, *values: float) -> None:
    """Wait until the results of an expression, other than 0, are `values`."""
    results: list[float] = []

    def has_values() -> bool:
        results[:] = filter(None, evaluate(deployment, expression))
        return results == list(values)

    with contextlib.suppress(AssertionError):  # The next assertion shows the results.
        eventually(has_values, expression, SCRAPE_SECONDS)
    assert results == list(values), expression


def test_jobs_and_publications_are_counted_once(deployment: Deployment) -> None:
    (rule,) = YAML(typ="safe").load(manifests.KUBERNETES / "monitoring/adapter-values.yaml")["rules"]["external"]
    queue_depth = rule["metricsQuery"].replace("<<.LabelMatchers>>", 'queue="default"')
    site = deployment.site
    expect(deployment, "count(up == 1)", 9)
    expect(deployment, find_query("tasks", "Workers"), 2)

    deployment.stop("worker-1")
    deployment.stop("worker-2")
    for number in range(ORDERS):
        place_order(site, number)
    expect(deployment, 'fastcore_tasks_jobs{state="ready"}', ORDERS, ORDERS)
    expect(deployment, find_query("tasks", "Ready"), ORDERS)
    expect(deployment, find_query("tasks", "Ready by queue", "{{queue}}"), ORDERS)
    expect(deployment, find_query("tasks", "Running jobs and wanted slots by queue", "{{queue}}, wanted"), ORDERS)
    expect(deployment, find_query("tasks", "Jobs per second", "pushed"), ORDERS)
    expect(deployment, queue_depth, ORDERS)

    _, body = send("GET", f"{site}/token")
    with contextlib.closing(RecordingClients(deployment.site_port, token=json.loads(body)["token"])) as subscribers:
        subscribers.subscribe(SUBSCRIBERS, channels=["orders"])
        deployment.start("worker-1")
        deployment.start("worker-2")
        eventually(lambda: order_state(site, ORDERS - 1) == "shipped", "the last order", SCRAPE_SECONDS)
        expect(deployment, find_query("tasks", "Jobs per second", "done"), ORDERS)
        expect(deployment, find_query("tasks", "Successes by task (top 10)", "{{task}}"), ORDERS)
        expect(deployment, find_query("tasks", "Workers by queue", "{{queue}}"), 2)
        expect(deployment, find_query("realtime", "Clients"), SUBSCRIBERS)
        expect(deployment, find_query("realtime", "Subscriptions"), SUBSCRIBERS)
        expect(deployment, find_query("realtime", "Published per second"), ORDERS)
        expect(deployment, find_query("realtime", "Delivered per second"), ORDERS * SUBSCRIBERS)


def test_nodes_workers_and_a_stopped_target_are_counted_once(deployment: Deployment) -> None:
    expect(deployment, "count(up == 1)", 9)
    expect(deployment, find_query("kv", "Nodes up"), 3)
    expect(deployment, find_query("kv", "Nodes", "{{state}}"), 3)
    expect(deployment, find_query("gateway", "Workers", "workers"), 4)
    expect(deployment, find_query("gateway", "Different configurations", "{{job}}"), 1)
    expect(deployment, find_query("realtime", "Workers by backbone state", "{{state}}"), 4)

    deployment.pause("app-1")
    expect(deployment, "fastcore_gateway_endpoint_unhealthy", 1, 1)
    expect(deployment, find_query("gateway", "Unavailable targets", "unhealthy {{upstream}} {{endpoint}}"), 1)
    deployment.unpause("app-1")


@pytest.mark.parametrize("node", ["kv-1", "kv-2", "kv-3"])
def test_command_is_counted_once_whichever_node_receives_it(deployment: Deployment, node: str) -> None:
    expect(deployment, "count(up == 1)", 9)
    query = find_query("kv", "Commands per second")
    (before,) = evaluate(deployment, query)
    deployment.execute("app-1", "python", "-c", SEND_COMMANDS, node, str(COMMANDS))
    sent_at = time.time()
    scraped = f"min(timestamp(fastcore_kv_commands_total)) > {sent_at}"
    eventually(lambda: evaluate(deployment, scraped), "a scrape of each node", SCRAPE_SECONDS)
    (after,) = evaluate(deployment, query)
    assert round((after - before) / COMMANDS) == 1  # The other services also send a few commands.
