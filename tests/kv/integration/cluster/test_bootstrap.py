"""Only an explicit bootstrap creates a cluster, and data directories of different clusters never mix."""

import json
import os
import shutil
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import redis
from msgspec.structs import replace

from fastcore_services.cli.main import main
from fastcore_services.kv.cluster import node_record
from fastcore_services.kv.cluster.startup import load_identity
from fastcore_services.kv.config import load_settings
from fastcore_services.kv.service import open_node
from tests.kv.support.cluster import KvCluster, sharded_node, single_node_cluster
from tests.kv.support.damage import contents
from tests.kv.support.process import KvProcess
from tests.support.ports import free_ports
from tests.support.waiting import eventually

SMALL = "limits: {request: 1MB}\n"
LEADERLESS = "leaderless: [{prefix: 'any:', kind: register, w: 1, r: 1}]\n"


@pytest.fixture
def make_cluster(tmp_path: Path) -> Iterator[Callable[..., KvCluster]]:
    clusters: list[KvCluster] = []

    def make(count: int = 3, settings: str = SMALL, **options: Any) -> KvCluster:
        clusters.append(KvCluster(tmp_path, count, settings, **options))
        return clusters[-1]

    yield make
    for cluster in clusters:
        cluster.kill()


def write_keys(cluster: KvCluster, prefix: str, count: int) -> set[str]:
    keys = {f"{{{prefix}}}{i}" for i in range(count)}
    cluster.retry("MSET", *(word for key in keys for word in (key, 1)))
    return keys


def count_readable(node: KvProcess, keys: set[str]) -> int:
    """Return how many of the `keys` the node serves from its own replicas."""
    with node.client() as client:
        try:
            client.readonly()
            return sum(client.exists(key) for key in keys)
        except redis.RedisError:
            return 0


def holds_only(node: KvProcess, keys: set[str]) -> bool:
    return count_readable(node, keys) == len(keys) == node.get("/status")["keys"]


def node_ids(node: KvProcess) -> set[int]:
    return {member["id"] for member in node.get("/cluster")["nodes"]}


def assert_is_waiting(node: KvProcess) -> None:
    node.wait_for_line("waiting for a cluster")
    assert not node.ready()
    assert "waiting for a cluster" in node.get("/conditions")[0]["summary"]
    with node.client() as client:
        for command in (["SET", "key", "1"], ["GET", "key"], ["SET", "any:key", "1"]):
            with pytest.raises(redis.RedisError):
                client.execute_command(*command)


def bootstrap(node: KvProcess, *options: str) -> int:
    return main(["kv", "bootstrap", "-c", str(node.file), *options])


def test_bootstrap_command_forms_a_cluster_from_waiting_nodes_exactly_once(
    make_cluster: Callable[..., KvCluster], capsys: Any
) -> None:
    cluster = make_cluster(settings=SMALL + LEADERLESS, start=False)
    cluster.launch()
    assert_is_waiting(cluster.nodes[1])
    with ThreadPoolExecutor() as pool:
        assert 0 in list(pool.map(bootstrap, cluster.nodes.values()))
    eventually(lambda: all(node.ready() for node in cluster.running), "all nodes are ready", 60)
    [cluster_id] = {node.get("/cluster")["cluster_id"] for node in cluster.running}
    assert node_ids(cluster.nodes[3]) == {1, 2, 3}
    assert f"Bootstrapped cluster {cluster_id}" in capsys.readouterr().out
    assert bootstrap(cluster.nodes[2]) == 1
    assert f"already been bootstrapped; its ID is {cluster_id}" in capsys.readouterr().err


@pytest.mark.full
def test_bootstrap_that_timed_out_can_be_repeated(make_cluster: Callable[..., KvCluster], capsys: Any) -> None:
    cluster = make_cluster(1, start=False)
    node = cluster.nodes[1]
    node.launch()
    assert_is_waiting(node)
    obstacle = node.data / node_record.NAME
    obstacle.unlink(missing_ok=True)
    obstacle.mkdir()  # The node cannot store the cluster ID.
    assert bootstrap(node, "--wait", "5") != 0
    assert "did not finish in time; it is safe to try again" in capsys.readouterr().err
    obstacle.rmdir()
    bootstrap(node)
    keys = write_keys(cluster, "key", 1)
    assert f"its ID is {node.get('/cluster')['cluster_id']}" in capsys.readouterr().err
    node.kill()
    node.start()
    eventually(lambda: holds_only(node, keys))


@pytest.mark.full
def test_majority_of_nodes_with_wiped_disks_does_not_bootstrap_a_second_cluster(
    make_cluster: Callable[..., KvCluster], capsys: Any
) -> None:
    cluster = make_cluster()
    *wiped, survivor = cluster.nodes.values()
    old = write_keys(cluster, "old", 20)
    eventually(lambda: holds_only(survivor, old))
    cluster.kill()
    for node in wiped:
        node.data.rename(node.data.with_suffix(".lost"))
        node.launch()
    for node in wiped:
        assert_is_waiting(node)
    assert bootstrap(wiped[0], "--wait", "0") != 0
    assert "3; every node in `peers` must be running" in capsys.readouterr().err

    survivor.launch()
    for node in wiped:
        node.wait_for_line("waiting to be admitted")
    assert bootstrap(wiped[0]) == 1
    assert not any(node.ready() for node in cluster.running)
    assert not any(count_readable(node, old) for node in wiped)

    for node in wiped:
        node.kill()
    shutil.rmtree(wiped[0].data)
    wiped[0].data.with_suffix(".lost").rename(wiped[0].data)
    cluster.start()
    eventually(lambda: all(holds_only(node, old) for node in cluster.running), "the original history on all nodes", 60)


@pytest.mark.full
def test_node_of_another_cluster_is_refused_and_keeps_its_data(make_cluster: Callable[..., KvCluster]) -> None:
    cluster = make_cluster()
    other_cluster = make_cluster()
    new = write_keys(cluster, "new", 60)
    old = write_keys(other_cluster, "old", 20)
    other_cluster.stop()
    misplaced = cluster.nodes[3]
    misplaced.kill()
    shutil.rmtree(misplaced.data)
    other_cluster.nodes[3].data.rename(misplaced.data)
    misplaced.launch()

    misplaced.wait_for_line("cluster ID mismatch: this data directory belongs to cluster")
    cluster.nodes[1].wait_for_line("cannot connect to node 3 .*different cluster")
    cluster.nodes[1].wait_for_line("refusing node 3")
    assert not misplaced.ready()
    assert "cluster ID mismatch" in misplaced.get("/conditions")[0]["summary"]
    new |= write_keys(cluster, "later", 1)
    assert not count_readable(misplaced, new)

    # Follow the advice in the error: move the directory away and start the node again.
    misplaced.stop()
    misplaced.data.rename(other_cluster.nodes[3].data)
    misplaced.launch()
    other_cluster.start()
    eventually(lambda: holds_only(other_cluster.nodes[3], old), "the directory still works in its own cluster")
    eventually(lambda: holds_only(misplaced, new), "the node has rejoined", 60)


@pytest.mark.full
def test_node_whose_cluster_id_differs_from_that_of_its_peers_refuses_reads_and_writes(
    make_cluster: Callable[..., KvCluster],
) -> None:
    cluster = make_cluster(settings=SMALL + LEADERLESS)
    keys = write_keys(cluster, "key", 5)
    node = cluster.nodes[1]
    node.kill()
    shutil.rmtree(node.data)
    single_node_cluster(node.data, 1)
    node.launch()
    node.wait_for_line("cluster ID mismatch")
    assert not node.ready()
    with node.client() as client:
        for command in "SET key 1", "GET key", "SET any:key 1", "FLUSHALL", "EVAL redis.call('set','key',1) 0":
            with pytest.raises(redis.RedisError, match="belongs to a different cluster"):
                client.execute_command(*command.split())

    assert "move the directory away" in node.get("/conditions")[0]["advice"]
    node.stop()
    node.data.rename(node.data.with_suffix(".moved"))
    node.start()
    eventually(lambda: holds_only(node, keys), "the node has rejoined", 60)


@pytest.mark.full
def test_node_that_created_the_cluster_rejoins_after_a_disk_wipe_instead_of_accepting_writes_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The nodes are set up with `kv init` and `kv join`, so the first one's settings name no other node."""
    monkeypatch.setenv("FASTCORE_KV_GROUPS", "2")
    nodes: list[KvProcess] = []

    def add_node(*arguments: str) -> KvProcess:
        directory = tmp_path / str(len(nodes))
        monkeypatch.setattr("fastcore_services.cli.kv.setup.PORTS", tuple(free_ports(3)))
        assert main(["kv", *arguments, "--dir", str(directory)]) == 0
        lines = (directory / "kv.yaml").read_text().splitlines(keepends=True)
        own = "".join(line for line in lines if not line.startswith(("listen", "control", "data")))
        nodes.append(KvProcess(tmp_path, own + SMALL + LEADERLESS, directory / "data"))
        return nodes[-1]

    try:
        first = add_node("init", "--mode", "sharded")
        with first.client() as client:
            eventually(lambda: first.get("/status")["led_groups"] == 2)
            client.set("key", "kept")
        address = first.get("/cluster")["nodes"][0]["address"]
        others = [add_node("join", address, "--secrets", str(tmp_path / "0")) for _ in range(2)]
        eventually(lambda: all(len(group["voters"]) == 3 for group in first.get("/cluster")["groups"]), "replicas", 60)
        eventually(lambda: all(holds_only(node, {"key"}) for node in others))
        eventually(lambda: main(["kv", "status", "-c", str(first.file)]) == 0, "a healthy cluster")

        first.kill()
        shutil.rmtree(first.data)
        for node in others:
            os.killpg(node.process.pid, signal.SIGSTOP)
        first.log.clear()
        first.launch()
        assert_is_waiting(first)
        for node in others:
            os.killpg(node.process.pid, signal.SIGCONT)
        eventually(lambda: 1 not in node_ids(others[0]), "the former node has been removed", 90)
        eventually(lambda: first.ready() and holds_only(first, {"key"}), "the node has its replicas back")
        eventually(lambda: 1 not in node_ids(first), "the node has applied the removal too")
        assert len(node_ids(first)) == 3
    finally:
        for node in nodes:
            node.kill()


@pytest.mark.full
def test_cluster_recovers_after_all_nodes_change_their_addresses(make_cluster: Callable[..., KvCluster]) -> None:
    cluster = make_cluster()
    keys = write_keys(cluster, "key", 5)
    cluster.stop()
    for node in cluster.nodes.values():
        lines = node.file.read_text().splitlines(keepends=True)
        node.file.write_text("".join(x.replace("127.0.0.1", "127.0.1.1") if x.startswith("peer") else x for x in lines))
        node.file.write_text(node.file.read_text() + f"announce: 127.0.0.1:{node.port}\n")  # `listen` is unchanged.
    cluster.start()
    for node in cluster.running:
        node.wait_for_line("node 2 changed its peer address from 127.0.0.1:.* to 127.0.1.1:")
    eventually(lambda: all("127.0.1.1" in member["address"] for member in cluster.nodes[1].get("/cluster")["nodes"]))
    keys |= write_keys(cluster, "later", 1)
    eventually(lambda: all(holds_only(node, keys) for node in cluster.running))


def without_format(data: Path) -> None:
    stored = json.loads((data / node_record.NAME).read_text())
    del stored["format"]
    (data / node_record.NAME).write_text(json.dumps(stored))


DAMAGE: dict[str, tuple[Callable[[Path], object], str]] = {
    "older format": (without_format, "cluster.json has the format of another version"),
    "no record": (lambda data: (data / node_record.NAME).unlink(), "cluster.json is missing"),
    "corrupt record": (lambda data: (data / node_record.NAME).write_text("{"), "is corrupt"),
    "only the record": (lambda data: (data / node_record.SERVER_ID_FILE).unlink(), "data has been lost"),
}


@pytest.mark.parametrize("damage", DAMAGE)
def test_unusable_data_directory_is_refused_and_not_modified(tmp_path: Path, damage: str) -> None:
    data = tmp_path / "data"
    text = f"data: {data}\npeer_secret: a secret of all nodes\n{single_node_cluster(data, 1)}"
    settings = load_settings(text=text, environ={}).settings
    assert settings is not None
    node_record.save(data, replace(load_identity(settings), joined=True))
    (data / node_record.SERVER_ID_FILE).write_text("1".zfill(40))
    cause, reason = DAMAGE[damage]
    cause(data)
    before = {file: file.read_bytes() for file in data.iterdir()}
    with pytest.raises(OSError, match=reason):
        open_node(settings, print)
    assert {file: file.read_bytes() for file in data.iterdir()} == before


@pytest.mark.parametrize("has_run", [False, True])
def test_sharded_directory_is_refused_and_untouched_without_the_mode(tmp_path: Path, has_run: bool) -> None:
    node = sharded_node(tmp_path, SMALL, start=has_run)
    if has_run:
        node.stop()
    before = contents(node.data)
    node.file.write_text(node.file.read_text().replace("mode: sharded\n", ""))
    try:
        with pytest.raises(AssertionError, match="set `mode: sharded`"):
            node.start()
    finally:
        node.kill()
    assert contents(node.data) == before
