"""Reloads, shutdowns, replication and snapshots on full disks."""

import contextlib
import select
import signal
import socket
import urllib.error
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from fastcore_services.cli.kv.node_directory import bootstrap_nodes
from fastcore_services.cli.main import main
from fastcore_services.common.process.process_directory import is_alive
from fastcore_services.kv.service import SAVE_RETRY_SECONDS, SUCCESSOR_SECONDS
from tests.kv.support.cluster import KvCluster, single_node_cluster
from tests.kv.support.process import KvProcess
from tests.support.ports import free_ports
from tests.support.processes import children
from tests.support.service_process import ServiceProcess
from tests.support.small_disk import SmallDisk
from tests.support.stock_gunicorn import StockGunicorn
from tests.support.waiting import SECONDS, eventually

SMALL = "limits: {request: 64KB}\n"
VALUE = "x" * 10_000
REFUSAL = "cannot save its data"


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[SmallDisk]:
    with SmallDisk(tmp_path / "disk", 8 << 20) as small:
        yield small


def write_until_full(client: redis.Redis) -> None:
    with pytest.raises(redis.ResponseError, match="disk is full"):
        for number in range(10_000):
            client.set(str(number), VALUE)


def accepts_writes(node: KvProcess) -> bool:
    with node.client() as client, contextlib.suppress(redis.RedisError):
        return bool(client.set("probe", VALUE))
    return False


def log_bytes(directory: Path) -> int:
    total = 0
    for file in directory.glob("*.wal"):
        with contextlib.suppress(FileNotFoundError):  # The node may have just deleted the segment.
            total += file.stat().st_size
    return total


def is_ready(node: KvProcess) -> bool:
    with contextlib.suppress(urllib.error.HTTPError):
        return bool(node.get("/readyz"))
    return False


def test_unsaved_keys_refuse_a_reload_and_fail_a_shutdown(tmp_path: Path, disk: SmallDisk) -> None:
    node = KvProcess(tmp_path, SMALL + "write: memory\n", data=disk.path)
    try:
        with node.client() as client:
            client.set("first", VALUE)
            disk.fill()
            node.process.send_signal(signal.SIGHUP)
            eventually(lambda: REFUSAL in node.log_text(), "the refusal")
            assert client.get("first") == VALUE and client.set("first", VALUE)
        disk.free()
        node.process.send_signal(signal.SIGHUP)
        node.wait_for_line("reload complete")
        with node.client() as client:
            assert client.get("first") == VALUE
            client.set("second", VALUE)
        disk.fill()
        assert node.terminate() == 1
    finally:
        node.kill()


@pytest.mark.full
def test_unsaved_keys_survive_a_reload_of_stock_gunicorn_and_fail_its_shutdown(tmp_path: Path, disk: SmallDisk) -> None:
    node = KvProcess(tmp_path, SMALL + "write: memory\n", data=disk.path, start=False)
    server = StockGunicorn("kv", node.file, node.control, ["--preload", "-b", f"127.0.0.1:{node.control}"])
    try:
        with node.client() as client:
            client.set("key", VALUE)
        disk.fill()
        server.process.send_signal(signal.SIGHUP)
        # A shutdown would have given up before this attempt.
        server.wait_log("will be retried", times=2 + int(SUCCESSOR_SECONDS / SAVE_RETRY_SECONDS))
        disk.free()
        eventually(lambda: accepts_writes(node), "the new worker")
        with node.client() as client:
            assert client.get("key") == VALUE
        disk.fill()
        server.process.terminate()
        assert server.process.wait(SECONDS) != 0
        server.wait_log("stopped without writing all its data")
    finally:
        server.kill()


def is_write_paused(node: KvProcess) -> bool:
    with socket.create_connection(("127.0.0.1", node.port), SECONDS) as writer, node.client() as client:
        writer.sendall(b"PING\r\nINCR probe\r\n")
        reply = writer.recv(100)
        client.ping()
        return reply == b"+PONG\r\n" and not select.select([writer], [], [], 0)[0]


@pytest.mark.full
def test_refused_reload_keeps_the_pause_of_a_client(tmp_path: Path, disk: SmallDisk) -> None:
    node = KvProcess(tmp_path, SMALL + "write: memory\n", data=disk.path)
    try:
        with node.client() as client:
            client.set("key", VALUE)
            disk.fill()
            client.client_pause(600_000, all=False)
            node.process.send_signal(signal.SIGHUP)
            eventually(lambda: REFUSAL in node.log_text(), "the refusal")
            assert is_write_paused(node) and client.get("key") == VALUE
            client.client_unpause()
            assert not is_write_paused(node)
    finally:
        node.kill()


def start_under(master: str, node: KvProcess) -> ServiceProcess:
    if master == "fastcore":
        node.start()
        return node
    return StockGunicorn("kv", node.file, node.control, [*master.split()[1:], "-b", f"127.0.0.1:{node.control}"])


@pytest.mark.full
@pytest.mark.parametrize(
    ("master", "action"), [("fastcore", "reload"), ("gunicorn", "reload"), ("fastcore", "SHUTDOWN")]
)
def test_no_write_is_lost_if_the_disk_fills_after_the_snapshot(
    tmp_path: Path, disk: SmallDisk, master: str, action: str
) -> None:
    node = KvProcess(tmp_path, SMALL + "write: memory\n", data=disk.path, start=False)
    server = start_under(master, node)
    try:
        # redis-py would reconnect, and continue to write to the next worker.
        with socket.create_connection(("127.0.0.1", node.port), SECONDS) as writer, node.client() as client:

            def increment() -> int:
                with contextlib.suppress(ConnectionError):
                    writer.sendall(b"INCR counter\r\n")
                    return int(writer.recv(100)[1:] or 0)
                return 0

            acknowledged = increment()
            if action == "reload":
                server.process.send_signal(signal.SIGHUP)
            else:
                client.connection_pool.get_connection().send_command(action)
            eventually(lambda: any(disk.path.glob("*.copy")), "the snapshot")
            disk.fill()
            while value := increment():
                acknowledged = value
        if action == "SHUTDOWN":
            assert server.process.wait(SECONDS) == 0
            disk.free()
            server.start()
        with node.client() as client:
            assert client.incr("counter") == acknowledged + 1
    finally:
        server.kill()


@pytest.mark.full
@pytest.mark.parametrize("master", ["fastcore", "gunicorn"])
def test_worker_saves_its_keys_if_the_master_is_killed(tmp_path: Path, master: str) -> None:
    node = KvProcess(tmp_path, SMALL + "write: memory\n", start=False)
    server = start_under(master, node)
    try:
        with node.client() as client:
            client.set("key", VALUE)
        processes = children(server.process.pid)
        server.process.kill()
        server.process.wait(SECONDS)
        eventually(lambda: not any(map(is_alive, processes)), "the worker has exited")
        node.start()
        with node.client() as client:
            assert client.get("key") == VALUE
    finally:
        server.kill()
        node.kill()


@pytest.mark.full
@pytest.mark.parametrize("master", ["gunicorn", "gunicorn --preload"])
def test_unsaved_keys_fail_a_shutdown_of_stock_gunicorn(tmp_path: Path, disk: SmallDisk, master: str) -> None:
    node = KvProcess(tmp_path, SMALL + "write: memory\n", data=disk.path, start=False)
    server = start_under(master, node)
    try:
        with node.client() as client:
            client.set("key", VALUE)
        disk.fill()
        assert server.terminate() == 1
    finally:
        server.kill()


@pytest.mark.full
@pytest.mark.parametrize("clustered", [False, True], ids=["standalone", "cluster"])
def test_full_disk_is_reported_until_writes_are_accepted(tmp_path: Path, disk: SmallDisk, clustered: bool) -> None:
    cluster = (
        single_node_cluster(disk.path, *free_ports(1)) + "peer_secret: a secret of all nodes\n" if clustered else ""
    )
    node = KvProcess(tmp_path, SMALL + cluster, data=disk.path)

    def has_recovered() -> bool:
        is_reported = "The disk is full" in str(node.get("/conditions"))
        is_accepted = accepts_writes(node)
        assert is_reported or is_accepted
        return is_accepted

    try:
        disk.fill()
        with node.client() as client:
            write_until_full(client)
        disk.free()
        eventually(has_recovered, "a write")
    finally:
        node.kill()


@pytest.mark.full
def test_reads_succeed_among_writes_that_a_full_disk_rejects(tmp_path: Path, disk: SmallDisk) -> None:
    node = KvProcess(tmp_path, SMALL, data=disk.path)
    try:
        with node.client() as client:
            client.set("kept", 1)
            disk.fill()
            for _ in range(10_000):  # redis-py would send a larger value separately from the next command.
                pipeline = client.pipeline(transaction=False).set("new", VALUE[:4000]).get("kept")
                written, read = pipeline.execute(raise_on_error=False)
                assert read == "1"
                if written is not True:
                    break
            assert "disk is full" in str(written)
    finally:
        node.kill()


@pytest.mark.full
@pytest.mark.parametrize("clustered", [False, True], ids=["standalone", "cluster"])
@pytest.mark.parametrize(
    "write",
    [["SET", "{a}new"], ["EVAL", "return redis.call('set', KEYS[1], ARGV[1])", 1, "{a}new"]],
    ids=["set", "eval"],
)
def test_deletions_succeed_among_writes_that_a_full_disk_rejects(
    tmp_path: Path, disk: SmallDisk, clustered: bool, write: list[str | int]
) -> None:
    cluster = (
        single_node_cluster(disk.path, *free_ports(1)) + "peer_secret: a secret of all nodes\n" if clustered else ""
    )
    node = KvProcess(tmp_path, SMALL + cluster, data=disk.path)
    try:
        with node.client() as client:
            client.rpush("{a}list", *range(5000))
            disk.fill()
            for number in range(0, 5000, 2):
                pipeline = client.pipeline(transaction=False).lpop("{a}list").delete("{a}new")
                pipeline.execute_command(*write, VALUE[:4000]).exists("{a}new").lpop("{a}list")
                first, deleted, written, exists, second = pipeline.execute(raise_on_error=False)
                assert (first, deleted, second) == (str(number), int(number > 0), str(number + 1))
                if not exists:
                    break
            assert "disk is full" in str(written) and exists == 0
        node.kill()
        disk.free()
        node.start()
        with node.client() as client:
            assert client.lindex("{a}list", 0) == str(number + 2) and not client.exists("{a}new")
    finally:
        node.kill()


@pytest.mark.full
@pytest.mark.parametrize("clustered", [False, True], ids=["standalone", "cluster"])
def test_flushall_frees_a_full_disk(tmp_path: Path, disk: SmallDisk, clustered: bool) -> None:
    cluster = (
        single_node_cluster(disk.path, *free_ports(1)) + "peer_secret: a secret of all nodes\n" if clustered else ""
    )
    (reserve := disk.path.with_name("reserve")).write_bytes(bytes(16_000))  # Space for the empty snapshot.
    node = KvProcess(tmp_path, SMALL + cluster, data=disk.path)
    try:
        with node.client() as client:
            write_until_full(client)
            client.flushall()
            reserve.unlink()
        eventually(lambda: log_bytes(disk.path) < 4 << 20, "a shorter log")
        eventually(lambda: accepts_writes(node), "a write")
    finally:
        node.kill()


@pytest.mark.full
def test_leader_with_a_full_disk_hands_over_and_writes_continue(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        cluster = KvCluster(tmp_path, settings=SMALL, replicated=True, start=False)
        disks = {}
        for number, node in cluster.nodes.items():
            disks[node] = stack.enter_context(SmallDisk(tmp_path / f"disk-{number}", 32 << 20))
            node.file.write_text(node.file.read_text().replace(str(node.data), str(disks[node].path)))
        bootstrap_nodes([node.file for node in disks])
        cluster.launch()
        stack.callback(cluster.kill)
        eventually(lambda: all(node.ready() for node in disks), "the cluster is ready")
        cluster.wait_until_balanced()
        full = cluster.leader()

        disks[full].fill()
        eventually(lambda: cluster.leader() is not full, "another leader")
        eventually(lambda: all(map(accepts_writes, disks)), "a write through each node")


@pytest.mark.full
def test_full_followers_cause_errors_instead_of_hanging_clients(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with contextlib.ExitStack() as stack:
        cluster = KvCluster(tmp_path, settings=SMALL, replicated=True, start=False)
        disks = {}
        for number, node in cluster.nodes.items():
            disks[node] = stack.enter_context(SmallDisk(tmp_path / f"disk-{number}", 32 << 20))
            node.file.write_text(node.file.read_text().replace(str(node.data), str(disks[node].path)))
        bootstrap_nodes([node.file for node in disks])
        cluster.launch()
        stack.callback(cluster.kill)
        eventually(lambda: all(node.ready() for node in disks), "the cluster is ready")
        cluster.wait_until_balanced()
        leader = cluster.leader()
        (first, second) = cluster.followers()
        client = stack.enter_context(leader.client())
        client.mset({"kept": 1, "deleted": 1})

        # Without a quorum that has space, the cluster behaves like one node with a full disk.
        disks[first].fill()
        disks[second].fill()
        write_until_full(client)
        assert client.delete("deleted") == 1
        for node in disks:
            with node.client() as reader:
                assert reader.get("kept") == "1" and is_ready(node)
            assert not accepts_writes(node)
        eventually(lambda: sum(node["disk_full"] for node in leader.get("/cluster")["nodes"]) == 2, "the reports")
        assert main(["kv", "status", "-c", str(leader.file)]) == 1
        assert "have a full disk" in capsys.readouterr().out

        # A follower that has used up its reserved space counts as down.
        disks[second].free()
        eventually(lambda: accepts_writes(leader), "a write")
        for number in range(100):
            client.set(str(number), VALUE)
        eventually(lambda: not is_ready(first), "the full follower is not ready")
        second.kill()
        with pytest.raises((redis.ResponseError, redis.ConnectionError)):
            client.set("lost", VALUE)
        assert not is_ready(leader)

        disks[first].free()
        eventually(lambda: accepts_writes(first), "a write")
