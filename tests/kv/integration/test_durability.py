"""What the store has answered is there, whatever happens to its process."""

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

from tests.support.kv.process import KvProcess
from tests.support.waiting import SECONDS, eventually

WRITERS = 8


@pytest.fixture
def kv(tmp_path: Path) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path, "snapshot: {log_size: 1MB}\n")
    yield process
    process.stop()


class Writer(threading.Thread):
    """Writes numbers, each once, until its node is gone. Keeps what was answered, and what it does not know about."""

    def __init__(self, kv: KvProcess, name: str, begin: int):
        super().__init__(daemon=True)
        self.kv, self.key = kv, name
        self.answered = begin
        self.asked = begin

    def run(self) -> None:
        with self.kv.client() as client:
            try:
                for number in itertools.count(self.answered + 1):
                    self.asked = number
                    pipe = client.pipeline(transaction=number % 2 == 0)
                    pipe.set(self.key, number)
                    pipe.rpush(f"{self.key}:all", number)
                    pipe.sadd(f"{self.key}:set", number)
                    pipe.zadd(f"{self.key}:scores", {str(number): number})
                    pipe.hset(f"{self.key}:hash", str(number), "x" * (number % 500))
                    pipe.execute()
                    self.answered = number
            except redis.ConnectionError:
                pass


def test_what_somebody_has_waited_for_is_gone(kv: KvProcess) -> None:
    """The log has his command, which was about a list behind a key of another type."""
    with kv.client() as client, kv.client() as other, ThreadPoolExecutor(1) as pool:
        item = pool.submit(other.blpop, ["a", "b"], SECONDS)
        eventually(lambda: client.info()["blocked_clients"] == 1, "waiting")
        client.set("a", "x")
        client.rpush("b", "first", "second")
        assert list(item.result()) == ["b", "first"]
    kv.kill()
    kv.start()
    with kv.client() as client:
        assert client.lrange("b", 0, -1) == ["second"]


def test_what_was_answered_survives_kill(kv: KvProcess) -> None:
    """Several times, with copies made and the log cut meanwhile."""
    answered = [0] * WRITERS
    chance = random.Random(8)
    for _ in range(3):
        writers = [Writer(kv, f"w{i}", answered[i]) for i in range(WRITERS)]
        for writer in writers:
            writer.start()
        target = min(answered) + chance.randint(100, 300)
        eventually(lambda writers=writers, target=target: min(w.answered for w in writers) >= target, "written")
        kv.kill()
        for writer in writers:
            writer.join()
        kv.start()
        with kv.client() as client:
            for i, writer in enumerate(writers):
                there = int(client.get(writer.key) or 0)
                assert writer.answered <= there <= writer.asked
                everything = [str(number) for number in range(1, there + 1)]
                found = client.lrange(f"{writer.key}:all", 0, -1)
                # Without a transaction the end of a pipeline may be missing, and nothing else.
                assert found in (everything, everything[:-1])
                assert len(found) >= writer.answered
                for count in (
                    client.scard(f"{writer.key}:set"),
                    client.zcard(f"{writer.key}:scores"),
                    client.hlen(f"{writer.key}:hash"),
                ):
                    assert writer.answered <= count <= there
                answered[i] = there
                # From here on all are alike again.
                client.delete(f"{writer.key}:all")
                if there:
                    client.rpush(f"{writer.key}:all", *everything)
    assert list(kv.data.glob("*.copy")), "no copy was made"


def test_a_restart_repeats_what_chance_has_chosen(kv: KvProcess) -> None:
    with kv.client() as client:
        client.sadd("bag", *range(1000))
        popped = {client.spop("bag") for _ in range(50)} | set(client.spop("bag", 100))
        with client.pipeline() as pipe:  # some of its commands are in the log, some are not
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


def test_a_transaction_is_there_as_a_whole_or_not_at_all(kv: KvProcess) -> None:
    """Two keys that only transactions change, based on each other."""
    stop = threading.Event()

    def transfer() -> None:
        with kv.client() as client:
            while not stop.is_set():
                try:
                    with client.pipeline() as pipe:
                        pipe.watch("a", "b")
                        a, b = int(pipe.get("a")), int(pipe.get("b"))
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


def test_memory_mode_keeps_what_was_there_at_a_graceful_end(tmp_path: Path) -> None:
    kv = KvProcess(tmp_path, "write: memory\n")
    with kv.client() as client:
        client.mset({f"k{i}": i for i in range(1000)})
    kv.stop()
    kv.start()
    with kv.client() as client:
        assert client.dbsize() == 1000 and client.get("k7") == "7"
    kv.stop()


def test_a_reload_changes_settings_and_no_key(kv: KvProcess) -> None:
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
def test_a_copy_alone_is_a_backup(kv: KvProcess, tmp_path: Path) -> None:
    with kv.client() as client:
        client.set("k", "v")
        client.bgsave()
        (copy,) = eventually(lambda: list(kv.data.glob("*.copy")), "copied")
    other = tmp_path / "other"
    data = other / "restored"
    data.mkdir(parents=True)
    shutil.copy(copy, data)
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
        eventually(lambda: set(data.glob("*.copy")).isdisjoint(before), "copied")
    restored.stop()
    for file in data.glob("*.wal"):
        file.unlink()
    with pytest.raises(AssertionError, match="the write-ahead log is missing"):
        restored.start()


def test_damage_is_told_and_nothing_is_served(kv: KvProcess) -> None:
    with kv.client() as client:
        client.set("k", "x" * 1000)
        client.bgsave()
        eventually(lambda: list(kv.data.glob("*.copy")), "copied")
    kv.kill()
    (copy,) = kv.data.glob("*.copy")
    whole = copy.read_bytes()
    copy.write_bytes(whole[:100] + bytes([whole[100] ^ 1]) + whole[101:])
    with pytest.raises(AssertionError, match=rf"a snapshot is damaged \({copy.name}, byte"):
        kv.start()
    copy.write_bytes(whole)
    kv.start()


@pytest.mark.parametrize("level", ["local", pytest.param("quorum", marks=pytest.mark.full)])
def test_standalone_node_logs_writes_at_weaker_levels(tmp_path: Path, level: str) -> None:
    node = KvProcess(tmp_path, f"write: {level}\n")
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
