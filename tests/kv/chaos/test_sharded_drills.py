"""Ordinary events on five sharded nodes with 512 MB and default settings, under four stock clients.

Valkey Cluster is the control. All tests share the two clusters, and each leaves them healthy.
"""

import contextlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pytest

from tests.kv.support import cluster_events as events
from tests.kv.support.cluster_drills import PRIMARIES, Outcome, run_drill, start_with_bulk_data
from tests.kv.support.cluster_traffic import list_python_and_node_programs
from tests.kv.support.isolated_cluster import IsolatedCluster
from tests.kv.support.sharded_cluster import ShardedCluster
from tests.kv.support.valkey_cluster import ValkeyCluster, find_valkey
from tests.support.chaos_report import Report
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(600)

LONGEST_WAIT_SECONDS = 1.0
NOISE_FACTOR = 1.25
NOISE_ERRORS = 10
"""valkey-glide gives up after 250 ms, so any pause of the machine fails a few commands."""
SLOW_REQUEST = "request(s) took more than"
NO_LINE = ""
"""For an event that is no trouble."""


class Drill(NamedTuple):
    """An event, and the log line and the rising metric that must explain it."""

    name: str
    event: events.Event
    log_text: str
    metric: str
    primaries: int = PRIMARIES
    """The cluster's size before the event. Each drain follows a join, so that no time is spent on undoing them."""


PLANNED = [
    Drill("rolling restart", events.restart_each_node, "was elected leader", "leader_changes_total"),
    Drill("join", events.add_node, "joined the cluster", "pending_moves"),
    Drill("drain", events.drain_node, "is draining", 'nodes{state="draining"}', PRIMARIES + 1),
]
FAULTS = [
    Drill("kill -9", events.kill_node, "is down", 'nodes{state="down"}'),
    Drill("a node is replaced", events.replace_node, "was removed from the cluster", "pending_moves"),
    Drill("a lost disk", events.replace_disk, "was marked as failed", 'nodes{state="failed"}'),
    Drill("a broken link", events.break_link, "cannot reach each other", "broken_links"),
    Drill("a node cannot send", events.drop_outgoing_packets, "is down", 'nodes{state="down"}'),
    Drill("a node cannot receive", events.drop_incoming_packets, "is down", 'nodes{state="down"}'),
    Drill("the source is killed during a join", events.kill_source_of_move, "is down", "degraded_groups"),
    Drill("a target is killed during a drain", events.kill_target_of_move, "is down", "degraded_groups", PRIMARIES + 1),
    Drill("syncs take 2 ms", events.delay_all_syncs, NO_LINE, "log_sync_seconds > 0.001023"),
    Drill(
        "one node's syncs take 200 ms",
        events.delay_syncs_of_one_node,
        "the disk is slow",
        "log_sync_seconds > 0.131071",
    ),
]
LOADS = [
    Drill("a 100 MB value", events.write_large_value, SLOW_REQUEST, "request_seconds > 0.131071"),
    Drill(
        "a script and a transaction on a million keys",
        events.write_and_delete_million_keys,
        SLOW_REQUEST,
        "slow_commands_total",
    ),
    Drill("a ten-second command", events.run_ten_second_command, SLOW_REQUEST, "slow_commands_total"),
    Drill("ten times maxmemory is written", events.write_ten_times_maxmemory, "evicted", "evicted_keys_total"),
]


def for_each(drills: list[Drill]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("drill", drills, ids=[drill.event.__name__ for drill in drills])


@pytest.fixture(scope="module")
def clusters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[IsolatedCluster]]:
    """Return our cluster and Valkey's."""
    find_valkey()  # These two may install packages, which is impossible inside the namespaces.
    list_python_and_node_programs()
    with contextlib.ExitStack() as stack:
        both = []
        for kind in (ShardedCluster, ValkeyCluster):
            cluster = IsolatedCluster(kind, tmp_path_factory.mktemp(kind.name))
            stack.callback(cluster.close)
            cluster.call(start_with_bulk_data)
            both.append(cluster)
        yield both


def apply(drill: Drill, cluster: IsolatedCluster, report: Report) -> Outcome:
    outcome = cluster.call(run_drill, drill.event, drill.primaries)
    report(outcome.summarize(f"{drill.name}, {cluster.name}"))
    return outcome


def assert_safe_and_explained(drill: Drill, outcome: Outcome) -> None:
    assert outcome.lost == 0
    eventually(lambda: outcome.evidence.is_logged(drill.log_text), f"`{drill.log_text}` in a log")
    assert drill.metric in outcome.evidence.risen


def assert_no_more_errors(ours: Outcome, control: Outcome) -> None:
    """Count the control's lost writes as errors: its isolated primaries acknowledge what our nodes refuse."""
    assert ours.errors.total() <= NOISE_FACTOR * (control.errors.total() + control.lost) + NOISE_ERRORS, ours.errors


@for_each(PLANNED)
def test_planned_change_causes_no_error_and_no_long_wait(
    drill: Drill, clusters: list[IsolatedCluster], report: Report
) -> None:
    ours, _ = [apply(drill, cluster, report) for cluster in clusters]
    assert_safe_and_explained(drill, ours)
    assert not ours.errors
    assert ours.duplicated == 0
    assert ours.longest_seconds < LONGEST_WAIT_SECONDS


@for_each(FAULTS)
def test_fault_fails_no_more_commands_than_on_valkey(
    drill: Drill, clusters: list[IsolatedCluster], report: Report
) -> None:
    """The clusters mostly wait, so they get the fault at the same time."""
    with ThreadPoolExecutor() as pool:
        ours, control = pool.map(lambda cluster: apply(drill, cluster, report), clusters)
    assert_safe_and_explained(drill, ours)
    assert_no_more_errors(ours, control)


@for_each(LOADS)
def test_heavy_load_fails_no_more_commands_than_on_valkey(
    drill: Drill, clusters: list[IsolatedCluster], report: Report
) -> None:
    ours, control = [apply(drill, cluster, report) for cluster in clusters]
    assert_safe_and_explained(drill, ours)
    assert_no_more_errors(ours, control)
    assert not ours.evidence.is_logged(" is down")


def test_move_finishes_after_the_metadata_leader_is_killed(clusters: list[IsolatedCluster], report: Report) -> None:
    """Valkey has no such node."""
    event = events.kill_metadata_leader_during_move
    drill = Drill("the metadata leader is killed during a join", event, "is down", "degraded_groups")
    assert_safe_and_explained(drill, apply(drill, clusters[0], report))
