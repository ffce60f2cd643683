"""Runs `fastcore kv import --follow` under constant writes, and compares the two servers afterwards."""

import contextlib
import random
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import redis

from fastcore.resp import pack
from fastcore_services.kv.transfer.client import Connection
from perf.load.kv.import_cpu import fill
from perf.support import programs
from tests.support.redis_server import RedisServer
from tests.support.waiting import eventually

NO_DELAY = {"repl-diskless-sync-delay": "0"}
SERVERS = sorted(
    {*filter(None, [programs.find_system("redis-server"), *map(programs.find, ["redis-server", "valkey-server"])])}
)
"""The system's Redis, and the current Redis and Valkey if tools/benchmark-peers has installed them."""
SESSIONS = 20
SESSION_MS = 3000
READS: dict[bytes, tuple[Any, ...]] = {
    b"string": ("GET",),
    b"list": ("LRANGE", 0, -1),
    b"set": ("SMEMBERS",),
    b"hash": ("HGETALL",),
    b"zset": ("ZRANGE", 0, -1, "WITHSCORES"),
    b"stream": ("XRANGE", "-", "+"),
}
WITHOUT_SAFE = """
from fastcore_services.cli.main import main
from fastcore_services.kv.transfer.follow import Follower
Follower._announce_safe = lambda self: None
raise SystemExit(main())
"""


class Importer:
    """The command as a process, which is killed at the end of a `closing` block.

    Args:
        is_never_safe: Whether it acts as if clients wrote until it is stopped, even if the test is slow to do so.
    """

    def __init__(self, directory: Path, url: str, *flags: object, is_never_safe: bool = False) -> None:
        self._log = directory / "import.log"
        self._seen = 0
        command = ["kv", "import", url, "--follow", "--work-dir", directory, *flags]
        program = ["-c", WITHOUT_SAFE] if is_never_safe else ["-m", "fastcore_services.cli.main"]
        with self._log.open("w") as log:
            self.process = subprocess.Popen([sys.executable, *program, *map(str, command)], stdout=log, stderr=log)

    @property
    def output(self) -> str:
        return self._log.read_text()

    def wait_for(self, text: str, seconds: float = 60) -> None:
        """Wait until `text` follows what the previous call found."""
        eventually(lambda: self.process.poll() is not None or text in self.output[self._seen :], text, seconds)
        assert text in self.output[self._seen :], self.output
        self._seen = self.output.index(text, self._seen) + len(text)

    def check_refuses_to_empty(self, is_intact: Callable[[], bool]) -> None:
        """Check that the command fails with both ways out, and that the store's keys stay intact."""
        eventually(lambda: self.process.poll() is not None or not is_intact(), "the importer's decision", 60)
        assert is_intact(), self.output
        assert self.process.returncode == 1
        assert "--accept" in self.output and "FLUSHALL" in self.output
        assert "same command again" not in self.output

    def stop(self) -> int:
        self.process.send_signal(signal.SIGINT)
        return self.process.wait(60)

    def finish(self) -> None:
        assert self.stop() == 0, self.output

    def close(self) -> None:
        self.process.kill()
        self.process.wait()


@contextlib.contextmanager
def writing(source: RedisServer, keys: int) -> Iterator[None]:
    """Change the keys of `fill` with writes that must not be repeated, and keep extending short TTLs."""
    stopped = threading.Event()

    def write(client: redis.Redis, other: redis.Redis) -> None:
        choose = random.Random(1).randrange
        while not stopped.wait(0.005):
            n = choose(keys)
            pipeline = client.pipeline(transaction=choose(2) == 0)
            pipeline.append(f"string:{n}", "+").rpush(f"list:{n}", n).hincrby(f"hash:{n}", "n", 1).spop(f"set:{n}")
            pipeline.zincrby(f"zset:{n}", 1, "a").xadd(f"stream:{n}", {"n": n}).delete(f"string:{choose(keys)}")
            pipeline.incr("string:count").pexpire(f"hash:{choose(keys)}", 10**7)
            for number in range(SESSIONS):
                pipeline.pexpire(f"string:session:{number}", SESSION_MS)
            pipeline.execute()
            other.incr("string:count")
        for number in range(SESSIONS):
            client.pexpire(f"string:session:{number}", 10**7)

    thread = threading.Thread(target=write, args=(source.client(), source.client(db=3)))
    for number in range(SESSIONS):
        source.client().set(f"string:session:{number}", number, px=SESSION_MS)
    thread.start()
    try:
        yield
    finally:
        stopped.set()
        thread.join()


def read_values(server: Connection, keys: list[bytes]) -> list[Any]:
    """Return the value and the expiry time of each key, whose name starts with its type."""
    reads = [READS[key.partition(b":")[0]] for key in keys]
    server.send(b"".join(pack(r[0], k, *r[1:]) + pack("PEXPIRETIME", k) for k, r in zip(keys, reads, strict=True)))
    replies = server.read_replies(2 * len(keys))
    for number, (command, *_) in enumerate(reads):
        value = replies[2 * number]
        if command in ("SMEMBERS", "HGETALL"):
            replies[2 * number] = set(value if command == "SMEMBERS" else zip(value[::2], value[1::2], strict=True))
    return replies


def compare(*ports: int) -> int:
    """Check that two servers have the same keys, values and expiry times, and return the number of keys."""
    with contextlib.ExitStack() as stack:
        ours, theirs = (stack.enter_context(contextlib.closing(Connection(("127.0.0.1", p), "", None))) for p in ports)
        total = 0
        for db in (0, 3):
            ours.execute("SELECT", db), theirs.execute("SELECT", db)
            keys = theirs.execute("KEYS", "*")
            assert ours.execute("DBSIZE") == len(keys)
            for start in range(0, len(keys), 5000):
                assert read_values(ours, keys[start : start + 5000]) == read_values(theirs, keys[start : start + 5000])
            total += len(keys)
    return total


def migrate(source: RedisServer, ports: list[int], keys: int, fault: Callable[[], object]) -> tuple[int, float]:
    """Move `keys` keys under constant writes. Return the number that were compared, and the writers' pause in seconds.

    Args:
        ports: The store's nodes. The last one must survive `fault`, which happens once the store has caught up.
    """
    fill(source.port, keys)
    hosts = ",".join(f"127.0.0.1:{port}" for port in ports)
    with contextlib.ExitStack() as stack:
        with writing(source, keys):
            importer = Importer(source.directory, source.url.removesuffix("/0"), "--host", hosts, is_never_safe=True)
            stack.callback(importer.close)
            importer.wait_for("caught up", 300)
            source.client().client_kill_filter(_type="replica")
            fault()
            count = int(source.client().get("string:count"))

            def has_recovered() -> bool:
                with contextlib.suppress(redis.RedisError), redis.Redis(port=ports[-1]) as client:
                    return int(client.get("string:count") or 0) > count
                return False

            eventually(has_recovered, "the writes after the fault", 60)
        paused_at = time.monotonic()
        importer.finish()
        pause = time.monotonic() - paused_at
        assert "cannot continue" not in importer.output or "reply was lost" in importer.output
    return compare(ports[-1], source.port), pause
