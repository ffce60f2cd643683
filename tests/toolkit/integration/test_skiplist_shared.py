"""Multi-process tests for SharedSkipList, including killed writers and readers."""

import gc
import os
import select
import signal
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from fastcore.shm import Region
from fastcore.skiplist import SharedSkipList
from tests.support.endurance import SOAK_SECONDS, SOAK_TIMEOUT

pytestmark = SOAK_TIMEOUT

SIZE = 8 << 20
KEYS = 2000


def start(fn: Callable[[], object]) -> int:
    """Fork a child that runs `fn` and exits with status 0 unless it raises. Return its PID."""
    pid = os.fork()
    if pid == 0:
        try:
            fn()
        except BaseException as error:
            sys.stderr.write(f"child: {error!r}\n")
            os._exit(1)
        os._exit(0)
    return pid


def reap(pid: int, *, kill: bool = False) -> int:
    if kill:
        os.kill(pid, signal.SIGKILL)
    return os.waitpid(pid, 0)[1]


class Event:
    """A cross-process event, implemented with a pipe."""

    def __init__(self) -> None:
        self.out, self.into = os.pipe()

    def set(self) -> None:
        os.write(self.into, b"x")

    def is_set(self, timeout: float = 0.0) -> bool:
        return bool(select.select([self.out], [], [], timeout)[0])

    def close(self) -> None:
        os.close(self.out)
        os.close(self.into)


def value_of(n: int, round: int) -> bytes:
    return (b"%d:%d;" % (n, round)) * (1 + round % 5)


def is_intact(n: int, value: bytes) -> bool:
    first, _, _ = value.partition(b";")
    number, _, round = first.partition(b":")
    return int(number) == n and value == value_of(n, int(round))


def write_forever(region: Region, ready: Event) -> None:
    """Become the writer, then keep replacing even keys and inserting and removing odd keys."""
    shared = SharedSkipList(region, "list", SIZE, key=(str, int), writer=True, timeout=10)
    ready.set()
    round = os.getpid()
    while True:
        round += 1
        for n in range(KEYS):
            key = f"a long name for key {n:06}", n
            if n % 2 == 0 or (n // 300 + round) % 2:
                shared[key] = value_of(n, round)
            else:
                shared.pop(key, None)


def read_until(region: Region, stop: Event) -> None:
    """Check with scans and lookups that all even keys are present, ordered and intact, until `stop` is set."""
    shared = SharedSkipList(region, "list", SIZE, key=(str, int))
    iteration = 0
    while iteration == 0 or not stop.is_set():
        iteration += 1
        seen = []
        for (_, n), value in shared.range(reverse=bool(iteration % 2)):
            assert is_intact(n, value), (n, value)
            seen.append(n)
        assert [n for n in seen if n % 2 == 0] == sorted(range(0, KEYS, 2), reverse=bool(iteration % 2))
        assert seen == sorted(set(seen), reverse=bool(iteration % 2))
        for n in range(0, KEYS, 14):
            key = f"a long name for key {n:06}", n
            assert is_intact(n, shared[key]) and shared.floor(key) is not None and shared.ceiling(key)[0] == key


@pytest.fixture
def region():
    with Region(SIZE + (1 << 20)) as region:
        with SharedSkipList(region, "list", SIZE, key=(str, int), writer=True) as shared:
            for n in range(0, KEYS, 2):
                shared[f"a long name for key {n:06}", n] = value_of(n, 0)
        yield region


def test_readers_see_consistent_list_while_writers_are_killed(region: Region) -> None:
    stop = Event()
    readers = [start(lambda: read_until(region, stop)) for _ in range(2)]
    deadline = time.monotonic() + SOAK_SECONDS
    kills = 0
    while kills < 5 or time.monotonic() < deadline:
        ready = Event()
        writer = start(lambda ready=ready: write_forever(region, ready))
        assert ready.is_set(10)
        with SharedSkipList(region, "list", SIZE, key=(str, int)) as shared:
            assert shared.writer_pid == writer
            if kills == 0:
                with pytest.raises(TimeoutError, match="another process holds the write lock"):
                    shared.become_writer(timeout=0.01)
        time.sleep(kills % 17 / 500)  # Vary the time of the kill, deliberately without synchronization.
        reap(writer, kill=True)
        ready.close()
        kills += 1
    stop.set()
    assert [reap(reader) for reader in readers] == [0, 0]
    stop.close()
    with SharedSkipList(region, "list", SIZE, key=(str, int), writer=True) as shared:
        stopped = Event()
        stopped.set()
        read_until(region, stopped)
        stopped.close()
        for n in range(KEYS):
            shared.pop((f"a long name for key {n:06}", n), None)
        assert len(shared) == 0 and shared.nbytes < 2000, "memory allocated by dead writers should be reclaimed"


def test_readers_killed_during_scan_do_not_prevent_memory_reuse(region: Region) -> None:
    with SharedSkipList(region, "list", SIZE, key=(str, int), writer=True) as shared:
        used = shared.nbytes
        for iteration in range(20):
            ready = Event()

            def scan(ready: Event = ready) -> None:
                child_list = SharedSkipList(region, "list", SIZE, key=(str, int))
                iterator = iter(child_list)
                next(iterator)
                ready.set()
                while True:
                    list(child_list)

            reader = start(scan)
            assert ready.is_set(10)
            for n in range(0, KEYS, 2):
                shared[f"a long name for key {n:06}", n] = value_of(n, iteration * 5)
            reap(reader, kill=True)
            ready.close()
        assert shared.nbytes == used


def test_forked_child_does_not_inherit_write_lock(region: Region) -> None:
    with SharedSkipList(region, "list", SIZE, key=(str, int), writer=True) as shared:

        def fn() -> None:
            assert not shared.is_writer and len(shared) == KEYS // 2
            with pytest.raises(RuntimeError, match="not the writer"):
                shared.clear()
            with pytest.raises(TimeoutError):
                shared.become_writer()
            shared.close()

        assert reap(start(fn)) == 0
        assert shared.is_writer and shared.writer_pid == os.getpid()
        shared.release_writer()

        def take_over_writing() -> None:
            shared.become_writer()
            shared["new", 1] = b"by the child"
            os._exit(0)  # Exit without releasing the write lock.

        assert reap(start(take_over_writing)) == 0
        assert shared["new", 1] == b"by the child"
        shared.become_writer()
        assert shared.pop(("new", 1)) == b"by the child"


def test_other_threads_run_while_become_writer_waits(region: Region) -> None:
    with SharedSkipList(region, "list", SIZE, key=(str, int), writer=True) as shared:

        def close_while_waiting() -> None:
            sys.setswitchinterval(1000)  # The main thread then runs only when the waiting thread releases the GIL.
            with ThreadPoolExecutor(1) as pool:
                waiter = pool.submit(shared.become_writer, timeout=20)
                shared.close()
                with pytest.raises(ValueError, match="the list is closed"):
                    waiter.result()

        assert reap(start(close_while_waiting)) == 0


def test_writer_collected_in_reference_cycle_releases_write_lock(region: Region) -> None:
    gc.collect()  # The next collection then clears objects in creation order, starting with the writer.
    cycle: list[object] = [SharedSkipList(region, "list", SIZE, key=(str, int), writer=True)]
    cycle.append(cycle)
    del cycle
    gc.collect()
    SharedSkipList(region, "list", SIZE, key=(str, int), writer=True).close()
