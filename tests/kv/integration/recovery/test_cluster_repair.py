"""`fastcore kv repair` in a cluster. The tests run the commands that the nodes and the tool print."""

import contextlib
import re
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.kv.support import damage
from tests.kv.support.cluster import KvCluster, RedirectingClient
from tests.kv.support.damage import contents, failed_start, flip_byte, follow_advice, kv_command
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(300)

SETTINGS = "limits: {request: 1MB}\n"
VALUES = {f"key{number}": f"value-{number}-" for number in range(40)}

Start = Callable[..., KvCluster]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Start a cluster that holds VALUES."""
    clusters = []

    def start(count: int = 3, settings: str = "", groups: int = 2) -> KvCluster:
        clusters.append(cluster := KvCluster(tmp_path, count, SETTINGS + settings, groups))
        cluster.wait_until_balanced()
        with contextlib.closing(RedirectingClient(cluster)) as call:
            for key, value in VALUES.items():
                call("SET", key, value)
        return cluster

    yield start
    for cluster in clusters:
        cluster.kill()


def read_values(cluster: KvCluster) -> dict[str, Any]:
    with contextlib.closing(RedirectingClient(cluster)) as call:
        return {key: value for key in VALUES if (value := call("GET", key)) is not None}


def assert_replicas_match(cluster: KvCluster) -> None:
    cluster.wait_until_replicated()
    verified = kv_command("verify", "-c", cluster.running[0].file)
    assert verified.returncode == 0, verified.stdout


@pytest.mark.full
def test_node_with_a_damaged_log_rejoins_under_a_new_id(start: Start) -> None:
    cluster = start(settings="leaderless: [{prefix: 'cart:', kind: counter, w: 3}]\n")
    node = cluster.nodes[3]
    with node.client() as client:
        eventually(lambda: node.get("/status")["connected"] == 2)
        client.incrby("cart:1", 5)
    assert_replicas_match(cluster)
    node.stop()
    flip_byte(node.data, "*.wal", b"value-15-")
    repaired = follow_advice(failed_start(node))
    assert repaired.returncode == 0 and "rejoins under a new ID" in repaired.stdout, repaired.stdout
    assert "has no data" in kv_command("repair", "-c", node.file).stdout
    node.start()
    assert_replicas_match(cluster)
    assert node.get("/cluster")["node"] != 3
    with node.client() as client:
        client.incr("cart:1")
        eventually(lambda: client.get("cart:1") == "6", "the leaderless counter has both increments")
    cluster.nodes[1].kill()
    assert read_values(cluster) == VALUES


@pytest.mark.full
def test_single_node_cluster_is_repaired_in_place(start: Start) -> None:
    cluster = start(1)
    node = cluster.nodes[1]
    node.stop()
    flip_byte(node.data, "*.wal", b"value-15-")
    assert "no quorum without this node" in kv_command("repair", "-c", node.file, "--replace").stdout
    assert "Done." in follow_advice(failed_start(node)).stdout
    node.start()
    assert read_values(cluster) == {key: value for key, value in VALUES.items() if key != "key15"}


@pytest.mark.full
@pytest.mark.parametrize("name", ["cluster.json", "node"])
def test_single_node_cluster_can_be_repaired_after_losing_its_node_or_cluster_id_file(start: Start, name: str) -> None:
    cluster = start(1)
    node = cluster.nodes[1]
    node.stop()
    (node.data / name).unlink()
    repaired = follow_advice(failed_start(node))
    if name == "cluster.json":
        repaired = follow_advice(repaired.stdout)
    assert repaired.returncode == 0, repaired.stdout
    node.start()
    assert read_values(cluster) == VALUES


@pytest.mark.full
def test_unknown_command_in_a_raft_log_is_reported_and_repaired(start: Start) -> None:
    cluster = start(1)
    node = cluster.nodes[1]
    node.stop()
    damage.forge_log(node.data, b"SET\x05key15", b"XYZ\x05key15")
    node.launch()
    node.wait_for_line(r"log entry \d+:\d+:\d+ is malformed or has an unknown command.*fastcore kv repair")
    node.kill()
    assert "Its commands: XYZ key15" in kv_command("repair", "-c", node.file).stdout
    node.start()
    assert read_values(cluster).keys() == VALUES.keys() - {"key15"}


@pytest.mark.full
def test_log_entry_with_an_unknown_command_is_applied_once_the_node_is_upgraded(start: Start) -> None:
    """Renaming the command in the log stands in for a version that does not know it, and then for one that does."""
    cluster = start(1)
    node = cluster.nodes[1]
    node.stop()
    damage.forge_log(node.data, b"SET\x05key15", b"XYZ\x05key15")
    node.launch()
    node.wait_for_line("If it comes from a newer version, upgrade this node")
    node.stop()
    damage.forge_log(node.data, b"XYZ\x05key15", b"SET\x05key15")
    node.start()
    assert read_values(cluster) == VALUES


@pytest.mark.full
def test_gap_between_a_snapshot_and_the_log_is_repaired(start: Start) -> None:
    cluster = start(1, groups=1)
    node = cluster.nodes[1]
    outdated = damage.take_snapshot(node, b"value-39-")
    content = outdated.read_bytes()
    for number in range(20):
        cluster.retry("SET", "lost", f"filler-{number}-" + "f" * 500_000)
    damage.take_snapshot(node, b"filler-19-")
    cluster.retry("SET", "later", "kept")
    node.stop()
    [latest] = node.data.glob("1-*.copy")
    latest.unlink()
    outdated.write_bytes(content)

    node.launch()
    node.wait_for_line(
        "group 1: the log does not continue from the snapshot; stop the node and run `fastcore kv repair`"
    )
    with node.client(socket_timeout=10) as client, pytest.raises(redis.ResponseError):
        client.get("later")  # The node must not hold the request for a group that it cannot open.
    node.stop()
    damage.fail_second_replay(node.data, b"kept")
    repaired = kv_command("repair", "-c", node.file)
    assert repaired.returncode == 0 and "LOST: the writes in the damaged or missing part" in repaired.stdout
    node.start()
    assert read_values(cluster) == VALUES and cluster.retry("GET", "later") == "kept"


@pytest.mark.full
def test_log_entry_that_crashes_every_replica_is_skipped_on_all_replicas_or_none(
    start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    damage.preload_poison(tmp_path, monkeypatch)
    cluster = start(groups=1)
    with cluster.leader().client() as client, contextlib.suppress(redis.RedisError):
        client.set("poison", damage.POISON)
    crashed = eventually(lambda: [node for node in cluster.nodes.values() if node not in cluster.running], seconds=60)
    assert crashed
    log = damage.log_after_exit(crashed[0])
    entry = re.findall(r"twice while applying log entry (1:\d+:\d+)", log)[0]
    cluster.kill()

    before = contents(crashed[0].data)
    advice = follow_advice(log).stdout
    assert f"entry {entry} cannot be applied" in advice and contents(crashed[0].data) == before
    assert follow_advice(advice, "--skip-entry").returncode == 0
    second, third = (node for node in cluster.nodes.values() if node is not crashed[0])
    assert kv_command("repair", "-c", second.file, "--skip-entry", entry).returncode == 0
    for node in crashed[0], second:
        node.launch()
    second.wait_for_line(f"stays closed until `fastcore kv repair --skip-entry {entry}`")
    eventually(lambda: second.get("/cluster")["leader"], "the metadata group has a leader")
    assert not second.get("/cluster")["groups"][1]["leader"]

    assert kv_command("repair", "-c", third.file, "--skip-entry", entry).returncode == 0
    third.start()
    assert_replicas_match(cluster)
    assert read_values(cluster) == VALUES
    cluster.kill()
    assert "Nothing to repair" in kv_command("repair", "-c", third.file).stdout
    cluster.start()
    assert read_values(cluster) == VALUES


@pytest.mark.full
def test_repair_refuses_the_skip_entry_flag_if_the_replica_can_apply_that_log_entry(
    start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = start(groups=1)
    healthy = cluster.nodes[1]
    faulty = cluster.nodes[3]
    with contextlib.closing(RedirectingClient(cluster)) as call:
        call("SET", "poison", damage.POISON)
    assert_replicas_match(cluster)
    faulty.stop()
    with monkeypatch.context() as patch:
        damage.preload_poison(tmp_path, patch)
        faulty.launch()
        advice = follow_advice(damage.log_after_exit(faulty)).stdout
        assert follow_advice(advice, "--skip-entry").returncode == 0
        assert follow_advice(advice, "--replace").returncode == 0, "this also withdraws the request"
    healthy.stop()
    refused = kv_command("repair", "-c", healthy.file, "--skip-entry", re.findall(r"1:\d+:\d+", advice)[-1])
    assert refused.returncode == 1 and "this replica can apply it" in refused.stdout
    cluster.start()
    assert_replicas_match(cluster)


@pytest.mark.full
def test_surviving_node_can_start_a_new_cluster_after_quorum_is_lost(start: Start, tmp_path: Path) -> None:
    cluster = start()
    survivor, wiped, stale = cluster.nodes.values()
    assert_replicas_match(cluster)
    old_id = survivor.get("/cluster")["cluster_id"]
    for node in wiped, stale:
        node.kill()
    shutil.rmtree(wiped.data)
    eventually(
        lambda: "--force-new-cluster" in str(survivor.get("/conditions")), "the advice to recommend a new cluster"
    )
    survivor.stop()

    before = contents(survivor.data)
    planned = kv_command("repair", "-c", survivor.file, "--force-new-cluster", "--dry-run")
    assert "Possibly LOST" in planned.stdout and contents(survivor.data) == before
    assert kv_command("repair", "-c", survivor.file, "--force-new-cluster").returncode == 0
    survivor.start()
    assert survivor.get("/cluster")["cluster_id"] != old_id
    assert read_values(cluster) == VALUES
    assert "40 keys" in kv_command("backup", tmp_path / "backup", "--port", survivor.port).stdout

    stale.launch()
    stale.wait_for_line("cluster ID mismatch")
    assert "--force-new-cluster" not in str(stale.get("/conditions")), "that would create a third cluster"
    assert [node["id"] for node in survivor.get("/cluster")["nodes"]] == [1]
    stale.stop()
    assert kv_command("repair", "-c", stale.file, "--replace").returncode == 0
    cluster.start()
    assert_replicas_match(cluster)
    survivor.kill()
    assert read_values(cluster) == VALUES


@pytest.mark.full
def test_repair_with_force_new_cluster_reports_shards_as_lost_if_the_surviving_node_has_no_replica(
    start: Start,
) -> None:
    cluster = start(settings="replicas: 2\n", groups=6)
    survivor = cluster.nodes[1]
    assert_replicas_match(cluster)
    groups = [group for group in survivor.get("/cluster")["groups"] if group["slots"]]
    lost = [group["slots"] for group in groups if 1 not in group["voters"]]
    with survivor.client() as client:
        slots = {key: client.execute_command("CLUSTER", "KEYSLOT", key) for key in VALUES}
    kept = {key: VALUES[key] for key, slot in slots.items() if not any(a <= slot <= b for a, b in lost)}
    assert 0 < len(kept) < len(VALUES)
    cluster.kill()

    (survivor.data / "wal.state").write_bytes(b"damaged")
    refused = follow_advice(failed_start(survivor))
    assert refused.returncode == 1 and "no quorum without this node" in refused.stdout
    before = contents(survivor.data)
    refused = follow_advice(refused.stdout)
    assert refused.returncode == 1 and "--merge DIR" in refused.stdout and contents(survivor.data) == before
    forced = follow_advice(refused.stdout)
    assert "LOST: all keys of group(s)" in forced.stdout and f"{lost[0][0]}-" in forced.stdout
    survivor.start()
    assert read_values(cluster) == kept


@pytest.mark.full
def test_cluster_rebuilt_from_several_data_directories_uses_the_newest_replica_of_each_raft_group(
    start: Start, tmp_path: Path
) -> None:
    cluster = start(4, groups=8)
    outdated, second, third, _ = cluster.nodes.values()
    assert_replicas_match(cluster)
    outdated.stop()
    for key in VALUES:
        cluster.retry("SET", key, "newer")
    force = "repair", "-c", outdated.file, "--force-new-cluster"
    assert "is in use" in kv_command(*force, "--merge", second.data).stdout
    cluster.kill()

    foreign = shutil.copytree(second.data, tmp_path / "foreign")
    assert kv_command("repair", "--data", foreign, "--force-new-cluster", "--allow-empty-groups").returncode == 0
    assert "same cluster ID" in kv_command(*force, "--merge", foreign).stdout
    assert "--merge DIR" in kv_command(*force).stdout
    before = contents(second.data)
    forced = kv_command(*force, "--merge", second.data, "--merge", third.data)
    assert forced.returncode == 0 and "LOST: all keys" not in forced.stdout, forced.stdout
    assert contents(second.data) == before
    outdated.start()
    assert read_values(cluster) == dict.fromkeys(VALUES, "newer")


@pytest.mark.full
@pytest.mark.parametrize("nodes, replicas", [(2, 1), (4, 3)])
def test_node_with_damaged_cluster_metadata_is_replaced_only_with_the_replace_flag(
    start: Start, nodes: int, replicas: int
) -> None:
    cluster = start(nodes, f"replicas: {replicas}\n", groups=4)
    assert_replicas_match(cluster)
    voters = cluster.nodes[1].get("/cluster")["groups"][0]["voters"]
    [damaged] = [node for number, node in cluster.nodes.items() if number not in voters]
    cluster.stop()
    (damaged.data / "cluster.json").write_text("{")
    before = contents(damaged.data)
    refused = follow_advice(failed_start(damaged))
    assert refused.returncode == 1 and "--merge DIR" in refused.stdout and contents(damaged.data) == before
    if replicas == 1:
        forced = kv_command(
            "repair", "-c", cluster.nodes[voters[0]].file, "--force-new-cluster", "--merge", damaged.data
        )
        assert forced.returncode == 0, forced.stdout
    assert follow_advice(refused.stdout, "--replace").returncode == 0
    cluster.start()
    assert_replicas_match(cluster)
    assert read_values(cluster) == VALUES


@pytest.mark.full
def test_repair_refuses_to_replace_one_of_two_nodes_because_the_other_would_have_no_quorum(
    start: Start, tmp_path: Path
) -> None:
    cluster = start(2)
    good, bad = cluster.nodes.values()
    cluster.stop()
    before = contents(bad.data)
    refused = kv_command("repair", "-c", bad.file, "--replace")
    assert refused.returncode == 1 and "no quorum without this node" in refused.stdout
    assert "move this directory away" in refused.stdout and contents(bad.data) == before
    assert kv_command("repair", "-c", good.file, "--force-new-cluster").returncode == 0
    bad.data.rename(tmp_path / "moved")
    cluster.start()
    assert_replicas_match(cluster)
    assert read_values(cluster) == VALUES


def store_poison(cluster: KvCluster, *keys: str) -> None:
    """Write entries that every replica applies now, and that crash it after `preload_poison`."""
    for key in keys:
        cluster.retry("SET", key, damage.POISON)
    assert_replicas_match(cluster)


@pytest.mark.full
def test_offline_node_must_be_replaced_if_it_applied_a_log_entry_that_repair_discarded_on_its_peers(
    start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = start(groups=1)
    first, second, failed = cluster.nodes.values()
    store_poison(cluster, "poison")
    failed.stop()
    eventually(lambda: first.get("/cluster")["leader"] in (1, 2), "a leader of group 0")
    first.post("/cluster/nodes/3/fail", {})
    for node in first, second:
        node.wait_for_line("node 3 was marked as failed")
    cluster.stop()
    with monkeypatch.context() as patch:
        damage.preload_poison(tmp_path, patch)
        for node in first, second:
            assert follow_advice(kv_command("repair", "-c", node.file).stdout, "--skip-entry").returncode == 0
    for node in first, second:
        node.launch()
    first.wait_for_line("skipped log entry")

    failed.launch()
    failed.wait_for_line("skipped a log entry that this node may have applied.*`fastcore kv repair --replace`")
    assert not failed.ready()
    with failed.client() as client, pytest.raises(redis.RedisError):
        client.readonly()
        client.exists("poison")
    assert kv_command("status", "-c", first.file).returncode == 1
    failed.stop()
    assert "has no replica of group(s) 1" in kv_command("repair", "--force-new-cluster", "-c", failed.file).stdout
    assert kv_command("repair", "--replace", "-c", failed.file).returncode == 0
    failed.start()
    assert_replicas_match(cluster)
    assert cluster.retry("EXISTS", "poison") == 0 and read_values(cluster) == VALUES


@pytest.mark.full
def test_repair_can_skip_two_log_entries_that_crash_the_server_even_if_one_node_also_has_a_corrupt_log(
    start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = start(groups=1)
    first, second, damaged = cluster.nodes.values()
    store_poison(cluster, "poison1", "poison2")
    cluster.stop()
    flip_byte(damaged.data, "*.wal", b"value-15-")
    damage.preload_poison(tmp_path, monkeypatch)
    entry = re.findall(r"entry (1:\d+:\d+) cannot", kv_command("repair", "-c", first.file, "--dry-run").stdout)[0]

    advice = kv_command("repair", "-c", damaged.file, "--skip-entry", entry).stdout
    assert "skip the entry on the other nodes" in advice
    for node in first, second:
        refused = kv_command("repair", "-c", node.file, "--skip-entry", entry).stdout
        [flags] = re.findall("other entries that also fail to apply; add (.*) on each node", refused)
        assert kv_command("repair", "-c", node.file, "--skip-entry", entry, *flags.split()).returncode == 0
    assert follow_advice(advice).returncode == 0
    cluster.start()
    assert_replicas_match(cluster)
    assert cluster.retry("KEYS", "poison*") == [] and read_values(cluster) == VALUES


@pytest.mark.full
def test_repair_with_force_new_cluster_recovers_from_an_invalid_metadata_log_entry_on_every_node(start: Start) -> None:
    cluster = start(groups=1)
    first, *others = cluster.nodes.values()
    assert_replicas_match(cluster)
    cluster.stop()
    for node in cluster.nodes.values():
        damage.forge_log(node.data, b"SET\x07cluster", b"XYZ\x07cluster")
    forced = follow_advice(kv_command("repair", "-c", first.file).stdout, "--force-new-cluster")
    assert "first run `fastcore kv repair --replace` on it" in forced.stdout, forced.stdout
    for node in others:
        assert kv_command("repair", "--replace", "-c", node.file).returncode == 0
    cluster.start()
    assert_replicas_match(cluster)
    assert read_values(cluster) == VALUES


@pytest.mark.full
def test_node_repaired_with_force_new_cluster_keeps_serving_while_its_former_peers_are_running(start: Start) -> None:
    cluster = start(groups=1)
    survivor, *old = cluster.nodes.values()
    assert_replicas_match(cluster)
    cluster.stop()
    assert kv_command("repair", "-c", survivor.file, "--force-new-cluster").returncode == 0
    for node in old:
        node.launch()
    eventually(lambda: all(node.ready() for node in old), "the old members have found each other", 60)
    survivor.launch()
    survivor.wait_for_line("refusing node")
    eventually(lambda: any(node["members_up"] == 2 for node in survivor.get("/cluster")["foreign"]))
    assert not survivor.get("/cluster")["membership_error"]
    with survivor.client() as client:
        eventually(survivor.ready)
        assert client.set("key", "value")
