"""A node that fills its own disk keeps room for a snapshot, so deleting keys lets it accept writes again."""

import contextlib
import itertools
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from fastcore_services.cli.kv.node_directory import bootstrap_nodes
from tests.kv.support.cluster import KvCluster
from tests.kv.support.drills import slow_disk
from tests.kv.support.process import KvProcess
from tests.support.small_disk import SmallDisk
from tests.support.waiting import SECONDS, eventually

MB = 1 << 20
VALUE = "x" * 1000
PIPELINE_LENGTH = 200
LASTING_SECONDS = 3.0  # Refusals that last this long do not just wait for a snapshot.
MODES = ["standalone", "replicated", "sharded"]


class Store:
    """One node or three with default settings, each on its own small disk."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, mode: str, disk_bytes: int, sync_ms: int = 0):
        self._stack = stack
        self._mode = mode
        if mode == "standalone":
            environment = slow_disk(directory, sync_ms) if sync_ms else None
            self.nodes = [KvProcess(directory, start=False, environment=environment)]
        else:
            cluster = KvCluster(directory, groups=16, replicated=mode == "replicated", small_log=False, start=False)
            self.nodes = list(cluster.nodes.values())
        self.disks = []
        for node in self.nodes:
            disk = stack.enter_context(SmallDisk(directory / f"disk-{node.port}", disk_bytes))
            node.file.write_text(node.file.read_text().replace(str(node.data), str(disk.path)))
            self.disks.append(disk)
        if mode != "standalone":
            bootstrap_nodes([node.file for node in self.nodes])
        self._cluster = None if mode == "standalone" else cluster
        self._start()

    def _start(self) -> None:
        for node in self.nodes:
            node.launch()
            self._stack.callback(node.kill)
        eventually(lambda: all(node.ready() for node in self.nodes), "all nodes are ready")
        if self._cluster:
            self._cluster.wait_until_balanced()
        self.client: Any = self.nodes[0].client()
        if self._mode == "sharded":
            self.client = redis.RedisCluster("127.0.0.1", self.nodes[0].port, socket_timeout=SECONDS)
        self._stack.callback(self.client.close)

    def restart(self) -> None:
        for node in self.nodes:
            node.kill()
        self._start()

    def send(self, commands: Iterable[tuple[Any, ...]]) -> list[Any]:
        """Send commands in pipelines, and return their replies and errors."""
        replies = []
        remaining = iter(commands)
        while chunk := list(itertools.islice(remaining, PIPELINE_LENGTH)):
            pipeline = self.client.pipeline(transaction=False)
            for command in chunk:
                pipeline.execute_command(*command)
            replies += pipeline.execute(raise_on_error=False)
        return replies

    def run(self, commands: Iterable[tuple[Any, ...]]) -> None:
        """Send commands that must all succeed."""
        assert not [reply for reply in self.send(commands) if isinstance(reply, Exception)][:1]

    def fill(self, write: Callable[[str], tuple[Any, ...]] = lambda key: ("SET", key, VALUE)) -> list[str]:
        """Write new keys until the refusals last, and return the keys that were stored."""
        stored = []
        names = (f"key:{number}" for number in itertools.count())
        accepted_at = time.monotonic()
        while time.monotonic() < accepted_at + LASTING_SECONDS:
            keys = list(itertools.islice(names, PIPELINE_LENGTH))
            for key, reply in zip(keys, self.send(map(write, keys)), strict=True):
                if isinstance(reply, Exception):
                    assert "disk is full" in str(reply)
                else:
                    stored.append(key)
                    accepted_at = time.monotonic()
        return stored

    def is_reported_full(self) -> bool:
        return any("disk is full" in str(node.get("/conditions")) for node in self.nodes)

    def wait_until_writable(self) -> None:
        probes = [("SET", f"probe:{number}", VALUE) for number in range(100)]
        eventually(lambda: not any(isinstance(reply, Exception) for reply in self.send(probes)), "writes are accepted")
        eventually(lambda: not self.is_reported_full(), "the disks are no longer reported")

    def check_keys(self, keys: list[str]) -> None:
        assert all(reply == 1 for reply in self.send(("EXISTS", key) for key in keys))
        assert not any("snapshot failed" in node.log_text() for node in self.nodes)


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as exits:
        yield exits


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("mode", "megabytes"),
    [("standalone", 48), ("standalone", 200), ("standalone", 256), ("replicated", 48), ("sharded", 48)],
)
def test_deleting_most_keys_frees_a_disk_that_the_node_has_filled(
    stack: contextlib.ExitStack, tmp_path: Path, mode: str, megabytes: int
) -> None:
    store = Store(stack, tmp_path, mode, megabytes * MB)
    keys = store.fill()
    assert len(keys) * len(VALUE) > megabytes * MB / 4
    eventually(lambda: any("problem DiskFull opened" in node.log_text() for node in store.nodes), "the log line")
    kept = len(keys) // 10
    store.run(("DEL", key) for key in keys[kept:])
    store.wait_until_writable()
    store.check_keys(keys[:kept])


@pytest.mark.full
@pytest.mark.parametrize("mode", MODES)
def test_each_way_to_delete_frees_a_full_disk_even_after_a_restart(
    stack: contextlib.ExitStack, tmp_path: Path, mode: str
) -> None:
    store = Store(stack, tmp_path, mode, 48 * MB)
    keys = store.fill()
    store.restart()
    store.run(("UNLINK", key) for key in keys[::2])
    store.wait_until_writable()
    store.check_keys(keys[1::2])

    store.client.flushall()
    keys = store.fill()
    store.run(("PEXPIRE", key, 1000) for key in keys[::10])
    store.wait_until_writable()

    store.fill(lambda key: ("SET", f"more {key}", VALUE))
    store.client.flushall()
    store.wait_until_writable()


@pytest.mark.full
@pytest.mark.parametrize("mode", MODES)
def test_deletions_that_free_nothing_cannot_use_up_the_room_for_the_snapshot(
    stack: contextlib.ExitStack, tmp_path: Path, mode: str
) -> None:
    store = Store(stack, tmp_path, mode, 48 * MB)
    keys = store.fill()
    store.run(("DEL", f"{number} {VALUE * 4}") for number in range(12_000))  # Their log is as large as the disk.
    store.run(("DEL", key) for key in keys[::2])
    store.wait_until_writable()
    store.check_keys(keys[1::2])


@pytest.mark.full
@pytest.mark.parametrize("mode", MODES)
def test_short_commands_that_create_large_values_leave_room_for_the_snapshot(
    stack: contextlib.ExitStack, tmp_path: Path, mode: str
) -> None:
    store = Store(stack, tmp_path, mode, 48 * MB)
    keys = store.fill(lambda key: ("SETRANGE", key, 5000, "x"))
    store.run(("DEL", key) for key in keys[::2])
    store.wait_until_writable()
    store.check_keys(keys[1::2])


@pytest.mark.full
@pytest.mark.parametrize(
    "arguments",
    [("SADD", *range(10**17, 10**17 + 200)), ("ZADD", *sorted([*range(200)] * 2))],
    ids=["larger on disk", "smaller on disk"],
)
def test_reserve_follows_the_size_of_values_on_disk_and_not_in_memory(
    stack: contextlib.ExitStack, tmp_path: Path, arguments: tuple[Any, ...]
) -> None:
    store = Store(stack, tmp_path, "standalone", 48 * MB)
    keys = store.fill(lambda key: (arguments[0], key, *arguments[1:]))
    assert sum(file.stat().st_size for file in store.disks[0].path.glob("*.copy")) > 12 * MB
    store.run(("DEL", key) for key in keys[::10])
    store.wait_until_writable()
    store.check_keys(keys[1::10])


@pytest.mark.full
@pytest.mark.parametrize("mode", MODES)
def test_overwriting_few_keys_does_not_fill_a_small_disk(
    stack: contextlib.ExitStack, tmp_path: Path, mode: str
) -> None:
    store = Store(stack, tmp_path, mode, 48 * MB)
    for _ in range(20):
        store.wait_until_writable()  # A very fast writer may have to wait for a snapshot.
        store.send(("SET", f"key:{number}", VALUE * 10) for number in range(500))
    store.wait_until_writable()
    store.check_keys([f"key:{number}" for number in range(500)])


def test_disk_is_reported_before_it_is_full(stack: contextlib.ExitStack, tmp_path: Path) -> None:
    # With slow syncs, writes arrive while the log still deletes its segments after the first snapshot.
    store = Store(stack, tmp_path, "standalone", 48 * MB, sync_ms=5)
    (node,) = store.nodes
    node.wait_for_line("MB of the disk free")
    names = (f"key:{number}" for number in itertools.count())
    while "disk is nearly full" not in str(node.get("/conditions")):
        assert not store.is_reported_full(), "writes are refused without a warning"
        assert node.get("/status")["keys"] * len(VALUE) < 24 * MB
        store.send(("SET", key, VALUE) for key in itertools.islice(names, PIPELINE_LENGTH))
    eventually(lambda: not store.is_reported_full(), "the disk is not full yet")
    assert "\nfastcore_kv_disk_reserved_bytes " in node.get("/metrics")
