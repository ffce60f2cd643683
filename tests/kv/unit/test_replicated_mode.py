"""The settings and cluster metadata of replicated mode."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from fastcore_services.kv.cluster import node_record
from fastcore_services.kv.cluster.bootstrap import bootstrap_directories
from fastcore_services.kv.cluster.metadata import state
from fastcore_services.kv.cluster.metadata.commands import CommandRejectedError, Drain, Fail, Join, Replicate, apply
from fastcore_services.kv.cluster.placement.targets import initial_metadata
from fastcore_services.kv.cluster.startup import load_identity
from fastcore_services.kv.config import Kv, load_settings
from tests.kv.support.placement import goals_of


def node(number: int, replicated: bool = True) -> state.Node:
    return state.Node(number, "127.0.0.1", number, replicated=replicated)


def test_every_node_has_a_replica_as_nodes_join_fail_and_leave() -> None:
    cluster = initial_metadata([node(i) for i in range(1, 6)])
    assert {i: group.voters for i, group in cluster.groups.items()} == dict.fromkeys((0, 1), (1, 2, 3, 4, 5))
    assert goals_of(apply(cluster, Join(node(6))))[1] == (1, 2, 3, 4, 5, 6)
    assert goals_of(apply(cluster, Fail(2)))[1] == (1, 2, 3, 4, 5)
    assert goals_of(apply(cluster, Drain(2)))[1] == (1, 3, 4, 5)
    replaced = apply(cluster, Join(replace(node(9), alias=2)))
    assert goals_of(replaced)[1] == (1, 3, 4, 5, 9)


def test_number_of_replicas_stays_within_its_limits() -> None:
    with pytest.raises(CommandRejectedError, match="add or remove nodes"):
        apply(initial_metadata([node(1)]), Replicate(3))
    with pytest.raises(CommandRejectedError, match="1 to 7 nodes, not 0"):
        apply(initial_metadata([node(1)]), Drain(1))
    with pytest.raises(CommandRejectedError, match="1 to 7 nodes, not 8"):
        apply(initial_metadata([node(i) for i in range(1, 8)]), Join(node(8)))


@pytest.mark.parametrize("replicated", [False, True])
def test_node_with_another_mode_is_refused(tmp_path: Path, replicated: bool) -> None:
    ours, theirs = ("replicated", "sharded") if replicated else ("sharded", "replicated")
    with pytest.raises(ValueError, match="`mode` must be the same"):
        initial_metadata([node(1, replicated), node(2, not replicated)])
    with pytest.raises(CommandRejectedError, match=f"is in {ours} mode, but this node is in {theirs} mode"):
        apply(initial_metadata([node(1, replicated)]), Join(node(2, not replicated)))

    bootstrap_directories({tmp_path: node(1, replicated)}, groups=1, replicas=1)
    record = node_record.load(tmp_path)
    assert record is not None
    node_record.save(tmp_path, replace(record, joined=True))
    (tmp_path / node_record.SERVER_ID_FILE).write_text(f"{1:040}")
    settings = Kv.model_validate({"data": str(tmp_path), "node": 1, "peers": ["1=127.0.0.1:1"], "mode": theirs})
    with pytest.raises(OSError, match=f"set `mode: {ours}`"):
        load_identity(settings)


@pytest.mark.parametrize("membership", ["", "node: 1\npeers: ['1=a:1']\npeer_secret: sixteen bytes or more\n"])
@pytest.mark.parametrize("line", ["groups: 64", "replicas: 3", "leaderless: [{prefix: a, kind: set}]"])
def test_settings_of_sharded_mode_require_it(membership: str, line: str) -> None:
    (problem,) = load_settings(text=membership + line, environ={}).problems
    assert problem.path == (line.split(":")[0],) and "set `mode: sharded`" in problem.message
    problems = load_settings(text=f"mode: sharded\n{membership}{line}", environ={}).problems
    assert [one.message for one in problems] == ([] if membership else ["sharded mode requires `peers` or `join`"])


def test_metadata_of_a_sharded_cluster_does_not_mention_the_mode() -> None:
    assert b"replicated" not in state.encode(initial_metadata([node(1, False)]))
