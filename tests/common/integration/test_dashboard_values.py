"""Each query of each dashboard returns the right value with two instances of its service.

The instances `a` and `b` export different values. The instance `whole` exports what is true of the two together, which
depends on the meaning of each metric. A query over `a` and `b` must return what it returns for `whole` alone.
tests/deploy/containers/test_dashboards.py verifies those meanings with running services.
"""

import itertools
import json
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from random import Random

import pytest

from tests.support.contracts.monitoring import promtool
from tests.support.dashboards import Query, read_queries

ADDED = r"""
    .*_(total|bucket|count) | fastcore_build_info
  | fastcore_gateway_(connections|idle_connections|active_requests|waiting_requests|http2_streams)
  | fastcore_kv_(clients|blocked_clients|subscribers)
  | fastcore_realtime_(clients|subscriptions|lagging_clients|backbone_workers|history_bytes|history_capacity_bytes)
"""
"""Each instance counts only its own part."""
SHARED = r"""
    fastcore_gateway_config_hash
  | fastcore_kv_(nodes|pending_moves|degraded_groups)
  | fastcore_tasks_(jobs|workers|queue_jobs|queue_oldest_seconds|queue_workers|wanted_slots)
"""
"""All instances report the same shared state."""
HIGHEST = r"""
    fastcore_gateway_(endpoint_unhealthy|endpoint_ejected|upstream_breaker_open)
  | fastcore_kv_(groups_without_leader|key_bytes)
"""
"""Each instance has its own view or copy of the same thing, and the highest value is the one to act on."""
LOWEST = "fastcore_gateway_tls_certificate_not_after_seconds | fastcore_tasks_store_up"

SELECTOR = re.compile(r"(fastcore_\w+)\{(.*?)\}")
MATCHER = re.compile(r'(\w+)(=~|!=|=)"(.*?)"')
BUCKETS = "0.1", "1", "10", "+Inf"
MINUTES = 70


def find_combination(metric: str) -> Callable[[Iterable[int]], int] | None:
    """Return the function that gives the true value of a metric from those of the instances, if it has one."""
    for pattern, combine in ((ADDED, sum), (SHARED, max), (HIGHEST, max), (LOWEST, min)):
        if re.fullmatch(pattern, metric, re.VERBOSE):
            return combine
    return None


def find_labels(queries: list[Query]) -> dict[str, dict[str, set[str]]]:
    """Return the values of each label of each metric: those that the queries select, and one other."""
    labels: dict[str, dict[str, set[str]]] = {}
    for query in queries:
        grouped = re.findall(r"\w+", " ".join(re.findall(r"by \((.*?)\)", query.template)))
        for metric, matchers in SELECTOR.findall(query.template):
            values = labels.setdefault(metric, defaultdict(lambda: {"other"}))
            for name in grouped:
                values[name].add("some")
            for name, _, value in MATCHER.findall(matchers):
                values[name].add(value.replace(".", "0"))  # "500" matches "5..".
            for name in ("instance", "job", "le"):
                values.pop(name, None)
    return labels


def create_series(metric: str, labels: dict[str, str], rng: Random) -> Iterator[dict[str, str]]:
    """Yield promtool's input for one set of labels of a metric, on each instance."""
    is_shared = re.fullmatch(SHARED, metric, re.VERBOSE)
    is_counter = metric.endswith(("_total", "_bucket", "_count"))
    combine = find_combination(metric)
    values = {"a": 0, "b": 0}
    for bucket in BUCKETS if metric.endswith("_bucket") else [None]:
        if bucket != "+Inf":
            first, second = rng.sample(range(2, 1000), 2)
            values["a"] += first
            values["b"] += first if is_shared else second
        if combine:
            values["whole"] = combine([values["a"], values["b"]])
        for instance, value in values.items():
            pairs = {**labels, "instance": instance, "job": "fastcore", **({"le": bucket} if bucket else {})}
            text = ",".join(f'{name}="{content}"' for name, content in pairs.items())
            samples = f"0+{value}x{MINUTES}" if is_counter else f"{value}x{MINUTES}"
            yield {"series": f"{metric}{{{text}}}", "values": samples}


def write_comparison(query: Query) -> str:
    """Return PromQL that is 1 if the query has results, and exactly the right ones."""
    actual = query.for_instances("a|b")
    if "{{instance}}" in query.legend:
        expected = f"({query.for_instances('a')}) or ({query.for_instances('b')})"
    else:
        for metric, _ in SELECTOR.findall(query.template):
            assert find_combination(metric), f"{query.panel} combines {metric}, so this file must say what that means"
        expected = query.for_instances("whole")
    equal = f"count(abs(({actual}) - ({expected})) < 1e-9)"
    return f"{equal} == bool count(({actual}) or ({expected}))  # panel: {query.panel};"


@pytest.mark.parametrize("service", ["gateway", "tasks", "realtime", "kv"])
def test_query_over_two_instances_returns_what_is_true_of_them_together(service: str, tmp_path: Path) -> None:
    queries = read_queries(service)
    rng = Random(0)
    series = []
    for metric, labels in find_labels(queries).items():
        for values in itertools.product(*map(sorted, labels.values())):
            series += create_series(metric, dict(zip(labels, values, strict=True)), rng)
    cases = [
        {"expr": write_comparison(query), "eval_time": f"{MINUTES}m", "exp_samples": [{"labels": "{}", "value": 1}]}
        for query in queries
    ]
    file = tmp_path / "test.yaml"
    file.write_text(json.dumps({"tests": [{"interval": "1m", "input_series": series, "promql_expr_test": cases}]}))
    tested = promtool("test", "rules", file)
    output = tested.stdout + tested.stderr
    assert re.findall(r"# panel: (.*?);", output) == []
    assert tested.returncode == 0, output
