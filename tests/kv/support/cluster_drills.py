"""Applies an event to a cluster that holds 512 MB, under steady traffic, and counts what the clients saw."""

import contextlib
import time
from collections import Counter
from random import Random
from typing import NamedTuple

from fastcore_services.cli.main import main
from tests.kv.support.cluster_events import Cluster, Event, connect_to_cluster
from tests.kv.support.cluster_evidence import Evidence, collect_evidence
from tests.kv.support.cluster_traffic import list_python_and_node_programs, steady_cluster_traffic
from tests.kv.support.python_cluster_traffic import KEYS
from tests.kv.support.sharded_cluster import ShardedCluster
from tests.support.chaos_report import FaultCounts

PRIMARIES = 5
BULK_TAGS = [f"{{bulk:{number}}}" for number in range(1024)]
KEYS_PER_TAG = 256
PADDING = Random(0).randbytes(2008)
"""Each bulk value is the SHA-1 of its key followed by this, which makes 2 KB that do not compress."""
FOR_EACH_BULK_KEY = """
local count = 0
for i = 1, ARGV[1] do
    local key = KEYS[1] .. i
    local value = redis.sha1hex(key) .. ARGV[2]
    if %s then count = count + 1 end
end
return count
"""


class Outcome(NamedTuple):
    """What an event did to all clients together."""

    acknowledged: int
    lost: int
    """Acknowledged increments and bulk keys that are missing."""
    duplicated: int
    errors: Counter[str]
    longest_seconds: float
    event_seconds: float
    """The time from the start of the event until the cluster was healthy again."""
    evidence: Evidence

    def summarize(self, scenario: str) -> FaultCounts:
        """Return a row for the table of `make chaos`."""
        counts = f"{self.errors.total()} failed, longest {self.longest_seconds:.2f} s, took {self.event_seconds:.0f} s"
        return FaultCounts("kv", f"{scenario}: {counts}", 1, self.acknowledged, self.lost, self.duplicated)


def count_bulk_keys(cluster: Cluster, condition: str) -> int:
    """Evaluate the Lua expression `condition` for each bulk `key` and its `value`, and return how often it was true."""
    with connect_to_cluster(cluster) as client:
        return sum(client.eval(FOR_EACH_BULK_KEY % condition, 1, tag, KEYS_PER_TAG, PADDING) for tag in BULK_TAGS)


def start_with_bulk_data(cluster: Cluster) -> None:
    cluster.start(PRIMARIES)
    count_bulk_keys(cluster, "redis.call('set', key, value)")


def resize(cluster: Cluster, primaries: int) -> None:
    """Add or remove a node, unless the previous drill has left the right number."""
    cluster.wait_until_healthy()
    if len(cluster.list_primaries()) < primaries:
        cluster.add_node()
    if len(cluster.list_primaries()) > primaries:
        cluster.remove_node(cluster.list_primaries()[-1])


def run_drill(cluster: Cluster, event: Event, primaries: int) -> Outcome:
    """Apply `event` to that many primaries, and wait until the cluster is healthy and all clients are served again."""
    resize(cluster, primaries)
    programs = list_python_and_node_programs(cluster.client_environment)
    with connect_to_cluster(cluster) as checker:
        checker.delete(*(f"{name}:{number}" for name in programs for number in range(KEYS)))
    is_ours = isinstance(cluster, ShardedCluster)
    watching = collect_evidence(cluster) if is_ours else contextlib.nullcontext(Evidence())
    with watching as evidence, steady_cluster_traffic(programs, cluster.addresses) as clients:
        began = time.monotonic()
        event(cluster)
        cluster.wait_until_healthy()
        event_seconds = time.monotonic() - began
    with connect_to_cluster(cluster) as checker:
        for client in clients:
            client.check_counters(checker.mget_nonatomic)
    intact = count_bulk_keys(cluster, "redis.call('get', key) == value")
    if is_ours:
        assert main(["kv", "verify", "-c", str(cluster.nodes[0].file)]) == 0, "the replicas differ"
    return Outcome(
        acknowledged=sum(client.acknowledged for client in clients),
        lost=sum(client.lost for client in clients) + len(BULK_TAGS) * KEYS_PER_TAG - intact,
        duplicated=sum(client.duplicated for client in clients),
        errors=Counter({f"{one.name}: {error}": count for one in clients for error, count in one.errors.items()}),
        longest_seconds=max(client.longest_seconds for client in clients),
        event_seconds=event_seconds,
        evidence=evidence,
    )
