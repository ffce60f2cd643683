"""A standalone node keeps acknowledged writes across crashes and restarts."""

import itertools
import random
import shutil
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from tests.kv.support.process import KvProcess
from tests.support.waiting import SECONDS, eventually

WRITERS = 8


@pytest.fixture
def kv(tmp_path: Path) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path, "snapshot: {log_size: 1MB}\n")
    yield process
    process.stop()


class Writer(threading.Thread):
    """Writes increasing numbers until the connection fails, and tracks the last one sent and the last one
    acknowledged.
    """

    def __init__(self, kv: KvProcess, name: str, begin: int):
        super().__init__(daemon=True)
        self.kv = kv
        self.key = name
        self.acknowledged = begin
        self.sent = begin

    def run(self) -> None:
        with self.kv.client() as client:
            try:
                for number in itertools.count(self.acknowledged + 1):
                    self.sent = number
                    pipe = client.pipeline(transaction=number % 2 == 0)
                    pipe.set(self.key, number)
                    pipe.rpush(f"{self.key}:all", number)
                    pipe.sadd(f"{self.key}:set", number)
                    pipe.zadd(f"{self.key}:scores", {str(number): number})
                    pipe.hset(f"{self.key}:hash", str(number), "x" * (number % 500))
                    pipe.execute()
                    self.acknowledged = number
            except redis.ConnectionError:
                pass


def test_element_popped_by_a_blocked_client_stays_removed_after_a_crash(kv: KvProcess) -> None:
    """The logged BLPOP must replay correctly, although its first key has become a string in the meantime."""
    with kv.client() as client, kv.client() as other, ThreadPoolExecutor(1) as pool:
        item = pool.submit(other.blpop, ["a", "b"], SECONDS)
        eventually(lambda: client.info()["blocked_clients"] == 1, "the client to block")
        client.set("a", "x")
        client.rpush("b", "first", "second")
        assert list(item.result()) == ["b", "first"]
    kv.kill()
    kv.start()
    with kv.client() as client:
        assert client.lrange("b", 0, -1) == ["second"]


def test_acknowledged_writes_survive_sigkill(kv: KvProcess) -> None:
    """The node is killed three times, while it takes snapshots and truncates its log."""
    acknowledged = [0] * WRITERS
    rng = random.Random(8)
    for _ in range(3):
        writers = [Writer(kv, f"w{i}", acknowledged[i]) for i in range(WRITERS)]
        for writer in writers:
            writer.start()
        target = min(acknowledged) + rng.randint(100, 300)
        eventually(lambda writers=writers, target=target: min(w.acknowledged for w in writers) >= target, "written")
        kv.kill()
        for writer in writers:
            writer.join()
        kv.start()
        with kv.client() as client:
            for i, writer in enumerate(writers):
                stored = int(client.get(writer.key) or 0)
                assert writer.acknowledged <= stored <= writer.sent
                everything = [str(number) for number in range(1, stored + 1)]
                found = client.lrange(f"{writer.key}:all", 0, -1)
                # Without a transaction the end of a pipeline may be missing, and nothing else.
                assert found in (everything, everything[:-1])
                assert len(found) >= writer.acknowledged
                for count in (
                    client.scard(f"{writer.key}:set"),
                    client.zcard(f"{writer.key}:scores"),
                    client.hlen(f"{writer.key}:hash"),
                ):
                    assert writer.acknowledged <= count <= stored
                acknowledged[i] = stored
                # Complete the list, so that the next round starts from a consistent state.
                client.delete(f"{writer.key}:all")
                if stored:
                    client.rpush(f"{writer.key}:all", *everything)
    assert list(kv.data.glob("*.copy")), "no snapshot was written"


def test_log_replay_reproduces_the_random_choices_of_spop(kv: KvProcess) -> None:
    with kv.client() as client:
        client.sadd("bag", *range(1000))
        popped = {client.spop("bag") for _ in range(50)} | set(client.spop("bag", 100))
        with client.pipeline() as pipe:  # Only the writes of this transaction are logged.
            for _ in range(50):
                pipe.scard("bag").spop("bag").echo("x")
            popped |= set(pipe.execute()[1::3])
        client.set("short", "lived", px=1)
        client.set("long", "lived", ex=1000)
        rest = client.smembers("bag")
        assert len(popped) == 200 and not popped & rest
    kv.kill()
    kv.start()
    with kv.client() as client:
        assert client.smembers("bag") == rest
        assert client.get("short") is None and 0 < client.ttl("long") <= 1000


def test_transaction_is_atomic_across_a_crash(kv: KvProcess) -> None:
    """Concurrent transactions move units from one key to another, so the sum must not change."""
    stop = threading.Event()

    def transfer() -> None:
        with kv.client() as client:
            while not stop.is_set():
                try:
                    with client.pipeline() as pipe:
                        pipe.watch("a", "b")
                        a = int(pipe.get("a"))
                        b = int(pipe.get("b"))
                        pipe.multi()
                        pipe.set("a", a - 1)
                        pipe.set("b", b + 1)
                        pipe.execute()
                except redis.WatchError:
                    pass
                except redis.ConnectionError:
                    return

    with kv.client() as client:
        client.mset({"a": 1000, "b": 0})
        threads = [threading.Thread(target=transfer) for _ in range(4)]
        for thread in threads:
            thread.start()
        eventually(lambda: int(client.get("b")) > 100, "transferred")
    kv.kill()
    stop.set()
    for thread in threads:
        thread.join()
    kv.start()
    with kv.client() as client:
        a, b = map(int, client.mget("a", "b"))
        assert a + b == 1000 and b > 100


def test_keys_written_only_to_memory_survive_a_graceful_restart(tmp_path: Path) -> None:
    kv = KvProcess(tmp_path, "write: memory\n")
    with kv.client() as client:
        client.mset({f"k{i}": i for i in range(1000)})
    kv.stop()
    kv.start()
    with kv.client() as client:
        assert client.dbsize() == 1000 and client.get("k7") == "7"
    kv.stop()


def test_reload_applies_new_settings_and_keeps_keys(kv: KvProcess) -> None:
    with kv.client() as client:
        client.set("k", "v")
        kv.file.write_text(kv.file.read_text() + "limits: {clients: 77}\n")
        kv.process.send_signal(signal.SIGHUP)

    def changed() -> bool:
        try:
            with kv.client() as client:
                return client.config_get("maxclients") == {"maxclients": "77"} and client.get("k") == "v"
        except redis.ConnectionError:
            return False

    eventually(changed, "reloaded")


@pytest.mark.full
def test_node_starts_from_a_directory_with_only_a_snapshot(kv: KvProcess, tmp_path: Path) -> None:
    with kv.client() as client:
        client.set("k", "v")
        client.bgsave()
        (snapshot,) = eventually(lambda: list(kv.data.glob("*.copy")), "a snapshot")
    other = tmp_path / "other"
    data = other / "restored"
    data.mkdir(parents=True)
    shutil.copy(snapshot, data)
    restored = KvProcess(other, "write: flushed\n", data=data)
    for _ in range(2):
        with restored.client() as client:
            assert client.get("k") == "v" and client.incr("n") > 0
        restored.kill()
        restored.start()
    with restored.client() as client:
        assert client.mget("k", "n") == ["v", "2"]
        before = set(data.glob("*.copy"))
        client.bgsave()
        eventually(lambda: set(data.glob("*.copy")).isdisjoint(before), "a snapshot")
    restored.stop()
    for file in data.glob("*.wal"):
        file.unlink()
    with pytest.raises(AssertionError, match="the write-ahead log is missing"):
        restored.start()


def test_node_refuses_to_start_with_a_damaged_snapshot(kv: KvProcess) -> None:
    with kv.client() as client:
        client.set("k", "x" * 1000)
        client.bgsave()
        eventually(lambda: list(kv.data.glob("*.copy")), "a snapshot")
    kv.kill()
    (snapshot,) = kv.data.glob("*.copy")
    original = snapshot.read_bytes()
    snapshot.write_bytes(original[:100] + bytes([original[100] ^ 1]) + original[101:])
    with pytest.raises(AssertionError, match=rf"a snapshot is damaged \({snapshot.name}, byte"):
        kv.start()
    snapshot.write_bytes(original)
    kv.start()


def test_standalone_node_appends_a_write_to_its_wal_even_if_the_write_needs_no_fsync(tmp_path: Path) -> None:
    node = KvProcess(tmp_path, "write: quorum\n")
    try:
        with node.client() as client:
            client.set("key", "value")
            client.execute_command("CONSISTENCY", "WRITE", "flushed")
            client.set("barrier", 1)
        node.kill()
        node.start()
        with node.client() as client:
            assert client.get("key") == "value"
    finally:
        node.kill()
