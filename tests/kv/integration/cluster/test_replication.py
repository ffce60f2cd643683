"""Replication and failover in a three-node cluster with one data group."""

import os
import random
import signal
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis
from redis.cluster import RedisCluster

from fastcore_services.cli.main import main
from fastcore_services.kv.cluster import node_record
from fastcore_services.kv.transfer.client import StoreClient
from tests.kv.support.cluster import KvCluster, RedirectingClient
from tests.kv.support.process import KvProcess
from tests.support.models.linearizable import Operation, non_linearizable_keys
from tests.support.waiting import SECONDS, eventually

WRITERS = 6
KEYS = [f"k{i}" for i in range(4)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    cluster = KvCluster(tmp_path_factory.mktemp("kv"), settings="snapshot: {log_size: 1MB}\n")
    yield cluster
    cluster.stop()


class Worker(threading.Thread):
    """Reads and writes keys that it shares with other workers, and records each operation in `history`."""

    def __init__(self, cluster: KvCluster, seed: int, stop: threading.Event):
        super().__init__(daemon=True)
        self.send = RedirectingClient(cluster)
        self.stop = stop
        self.rng = random.Random(seed)
        self.seed = seed
        self.count = 0
        self.history: list[Operation] = []

    def run(self) -> None:
        while not self.stop.is_set():
            key = self.rng.choice(KEYS)
            kind = self.rng.choice(["get", "get", "set", "swap"])
            self.count += 1
            value = f"{self.seed}.{self.count}"
            command = {"get": ("GET", key), "set": ("SET", key, value), "swap": ("GETSET", key, value)}[kind]
            called = time.monotonic()
            try:
                reply = self.send(*command)
            except redis.RedisError as error:
                assert isinstance(error, redis.ConnectionError | redis.TimeoutError) or "UNKNOWN" in str(error), error
                self.history.append(Operation(key, kind, value, called=called))
            else:
                self.history.append(Operation(key, kind, value, reply, called, time.monotonic()))
        self.send.close()


def test_history_stays_linearizable_when_the_leader_is_killed(cluster: KvCluster) -> None:
    leader = cluster.leader()
    stop = threading.Event()
    workers = [Worker(cluster, seed, stop) for seed in range(WRITERS)]
    for worker in workers:
        worker.start()
    eventually(lambda: all(len(worker.history) > 100 for worker in workers), "written")
    killed = time.monotonic()
    leader.kill()

    def written_again() -> list[float]:
        operations = [operation for worker in workers for operation in list(worker.history)]
        return [
            operation.returned
            for operation in operations
            if operation.kind == "set" and operation.called > killed and operation.is_known
        ]

    # The failover time depends on the disk, because votes are synced. perf/load/kv/failover.py measures it.
    eventually(written_again, "a write after the failover")
    counts = [len(worker.history) for worker in workers]
    eventually(
        lambda: all(len(worker.history) > count + 100 for worker, count in zip(workers, counts, strict=True)), "more"
    )
    stop.set()
    for worker in workers:
        worker.join(SECONDS)
    leader.start()
    history = [operation for worker in workers for operation in worker.history]
    assert len(history) > 1000
    assert not non_linearizable_keys(history)


def test_status_reports_a_dead_node_as_degraded(cluster: KvCluster, capsys: pytest.CaptureFixture[str]) -> None:
    cluster.start()
    status = ["kv", "status", "-c", str(cluster.leader().file)]
    eventually(lambda: main(status) == 0, "a healthy cluster")
    victim = next(node for node in cluster.running if str(node.file) not in status)
    victim.kill()
    eventually(lambda: main(status) == 1 and "is down." in capsys.readouterr().out, "the failure is reported")
    assert main(status) == 1 and "The cluster is healthy" not in capsys.readouterr().out
    cluster.start()
    eventually(lambda: main(status) == 0, "a healthy cluster")


def test_deposed_leader_serves_no_stale_read_after_a_pause(cluster: KvCluster) -> None:
    """The read is already waiting when the old leader resumes, before it has learned of the new leader."""
    paused = cluster.leader()
    others = cluster.followers()
    with paused.client() as client, ThreadPoolExecutor() as pool:
        client.set("k", "old")
        os.killpg(paused.process.pid, signal.SIGSTOP)
        try:
            reply = pool.submit(client.get, "k")
            new = eventually(lambda: next((node for node in others if is_leader(node)), None), "a new leader")
            with new.client() as other:
                other.set("k", "new")
        finally:
            os.killpg(paused.process.pid, signal.SIGCONT)
        with pytest.raises((redis.exceptions.MovedError, redis.exceptions.TryAgainError)):
            reply.result(SECONDS)


def is_leader(node: KvProcess) -> bool:
    return bool(node.get("/status")["led_groups"])


@pytest.mark.full
def test_cluster_client_sees_no_errors_during_graceful_restarts(cluster: KvCluster) -> None:
    with RedisCluster(host="127.0.0.1", port=cluster.leader().port, decode_responses=True) as client:
        stop = threading.Event()
        done = [0]
        failed: list[Exception] = []

        def count() -> None:
            while not stop.is_set():
                try:
                    done[0] = client.incr("counter")
                except redis.RedisError as error:
                    failed.append(error)
                    return

        client.delete("counter")
        thread = threading.Thread(target=count, daemon=True)
        thread.start()
        for node in [cluster.leader(), cluster.followers()[0]]:
            before = done[0]
            eventually(lambda before=before: failed or done[0] > before + 20, "counted")
            node.stop()
            node.start()
        stop.set()
        thread.join(SECONDS)
        assert not failed
        assert int(client.get("counter")) == done[0]


def test_redirects_transactions_pubsub_and_blocking_commands_work_in_a_cluster(cluster: KvCluster) -> None:
    leader = cluster.leader()
    follower = cluster.followers()[0]
    with leader.client() as client, follower.client() as other, ThreadPoolExecutor() as pool:
        with pytest.raises(redis.exceptions.MovedError) as moved:
            other.set("k", 1)
        assert (moved.value.port, moved.value.slot_id) == (leader.port, client.cluster("KEYSLOT", "k"))
        # Redisson sends WAIT for as many replicas as INFO reports, which must therefore agree with CLUSTER NODES.
        assert client.info("replication")["connected_slaves"] == 0 and other.info("replication")["role"] == "master"
        client.set("k", 1)
        assert client.wait(2, 5000) == 2
        with client.pipeline() as pipe:
            pipe.watch("k")
            pipe.multi()
            pipe.incr("k")
            pipe.get("k")
            assert pipe.execute() == [2, "2"]

        with other.pubsub(ignore_subscribe_messages=True) as listener:
            listener.subscribe("news")
            eventually(lambda: other.pubsub_numsub("news")[0][1])
            listener.get_message(timeout=SECONDS)
            client.publish("news", "of all nodes")
            assert listener.get_message(timeout=SECONDS)["data"] == "of all nodes"

        client.delete("queue")
        served = pool.submit(client.blpop, ["queue"], SECONDS)
        eventually(lambda: client.info("clients")["blocked_clients"], "the client to block")
        client.rpush("queue", "job")
        assert served.result(SECONDS) == ["queue", "job"]
        assert client.blpop(["queue"], 0.05) is None
        blocked = pool.submit(client.blpop, ["queue"], SECONDS)
        eventually(lambda: client.info("clients")["blocked_clients"], "the client to block")
        leader.stop()
        with pytest.raises(redis.exceptions.MovedError):
            blocked.result(SECONDS)
    leader.start()


def test_restarted_follower_catches_up_by_snapshot_and_minority_rejects_commands(cluster: KvCluster) -> None:
    lagging = cluster.followers()[0]
    lagging.kill()
    leader = cluster.leader()
    with leader.client() as client:
        client.flushall()
        for part in range(30):
            client.mset({f"{{key:{part}}}:{i}": f"{i}" * 100 for i in range(500)})
        client.set("short", "lived", px=1)
        eventually(lambda: "kv_snapshots_written_total 0" not in leader.get("/metrics"), "a snapshot")
        client.set("last", "one")
    lagging.start()
    with lagging.client() as client:
        client.readonly()
        eventually(lambda: client.get("last") == "one", "caught up")
        eventually(lambda: lagging.get("/status")["keys"] == 30 * 500 + 1, "the expired key to be removed")
        assert client.get("{key:7}:77") == "77" * 100
    assert "kv_snapshots_received_total 1" in lagging.get("/metrics")

    for node in cluster.running:
        node.kill()
    cluster.start()
    with cluster.leader().client() as client:
        eventually(lambda: client.dbsize() == 30 * 500 + 1, "the expired key to be removed")
        assert client.get("{key:29}:499") == "499" * 100

    follower, *others = cluster.followers()
    for node in [cluster.leader(), *others]:
        node.kill()
    with follower.client() as client:
        eventually(lambda: follower.get("/status")["groups_without_leader"], "the loss of the leader")
        for command in (["SET", "k", "1"], ["GET", "last"]):
            with pytest.raises(redis.exceptions.ClusterDownError):
                client.execute_command(*command)
        client.readonly()
        assert client.get("last") == "one"


def test_wait_command_does_not_count_replicas_that_missed_a_write(cluster: KvCluster) -> None:
    cluster.start()
    leader = cluster.leader()
    followers = cluster.followers()
    with leader.client() as client:
        client.set("replicated", 1)
        assert client.wait(2, int(SECONDS * 1000)) == 2
        os.killpg(followers[0].process.pid, signal.SIGKILL)
        client.set("on two nodes", 1)
        assert client.wait(2, 100) == 1
    for node in cluster.nodes.values():
        node.kill()


def test_write_that_only_the_leader_has_logged_is_discarded_after_failover(cluster: KvCluster) -> None:
    cluster.start()
    leader = cluster.leader()
    followers = cluster.followers()
    with leader.client() as client:
        client.set("kept", "replicated")
        assert client.wait(2, int(SECONDS * 1000)) == 2
        for node in followers:
            os.killpg(node.process.pid, signal.SIGKILL)
        with pytest.raises(redis.ResponseError, match="UNKNOWN The leader changed"):
            client.mset({"{kept}lost": "leader only", "kept": "leader only"})
        client.execute_command("CONSISTENCY", "READ", "any")
        os.killpg(leader.process.pid, signal.SIGSTOP)
        for node in followers:
            node.kill()
        cluster.start()
        new = eventually(lambda: next((node for node in followers if is_leader(node)), None), "a new leader")
        with new.client() as other:
            assert other.get("{kept}lost") is None and other.get("kept") == "replicated"
            other.set("later", 1)
        os.killpg(leader.process.pid, signal.SIGCONT)
        eventually(lambda: client.get("later") == "1", "the old leader to catch up")
        assert client.get("{kept}lost") is None and client.get("kept") == "replicated"
        assert client.wait(1, 0) == 0, "no replica is known to have the uncommitted write"
    eventually(lambda: "truncated Raft log entries" in "".join(leader.log), "the truncation is logged")


@pytest.mark.full
def test_node_replies_with_loading_error_while_it_starts(tmp_path: Path) -> None:
    """The first file that the node reads is replaced by a FIFO, so the test controls how long loading takes."""
    node = KvCluster(tmp_path, 1, "replicas: 1\n").nodes[1]
    node.stop()
    file = node.data / node_record.NAME
    file.rename(kept := tmp_path / "kept")
    os.mkfifo(file)

    def is_loading() -> bool:
        try:
            client.get("a")
        except redis.ConnectionError as error:
            return isinstance(error, redis.BusyLoadingError)
        return False

    with ThreadPoolExecutor() as pool, node.client() as client:
        started = pool.submit(node.start)
        eventually(is_loading, "LOADING")
        with pytest.raises(ConnectionError):  # The backup client treats a loading node as unreachable.
            StoreClient(("127.0.0.1", node.port))
        with file.open("wb") as pipe:
            pipe.write(kept.read_bytes())
            kept.rename(file)
        started.result()
        assert client.get("a") is None
    node.stop()
