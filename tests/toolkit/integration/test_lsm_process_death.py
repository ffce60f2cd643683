"""A write that has returned survives the death of its process."""

import os
import signal
from collections.abc import Callable
from pathlib import Path

import gevent
import pytest

from fastcore.lsm import Store

KEYS = [b"key%04d" % i for i in range(1000)]
OPTIONS = {"segment_bytes": 1 << 18}


def put(store: Store) -> None:
    for key in KEYS:
        store.put(key, b"v" * 500)


def put_large(store: Store) -> None:
    for key in KEYS[:20]:
        store.put(key, b"v" * 20_000)


def delete(store: Store) -> None:
    put(store)
    for key in KEYS[20:]:
        store.delete(key)


def delete_range(store: Store) -> None:
    put(store)
    store.delete_range(KEYS[20])


def write_batches(store: Store) -> None:
    for key in KEYS:
        with store.write_batch() as batch:
            batch.put(key, b"v")


def compare_and_set(store: Store) -> None:
    for key in KEYS:
        assert store.compare_and_set(key, None, b"v")


def put_after_memory_writes(store: Store) -> None:
    for key in KEYS[:-1]:
        store.put(key, b"v", durability="memory")
    store.put(KEYS[-1], b"v")


@pytest.mark.parametrize(
    ("write", "expected"),
    [
        pytest.param(write, expected, id=write.__name__)
        for expected, writes in [
            (KEYS, [put, write_batches, compare_and_set, put_after_memory_writes]),
            (KEYS[:20], [put_large, delete, delete_range]),
        ]
        for write in writes
    ],
)
@pytest.mark.parametrize("killed", [False, True], ids=["exit", "kill"])
def test_write_with_default_durability_survives_process_death(
    write: Callable[[Store], None], expected: list[bytes], killed: bool, tmp_path: Path
) -> None:
    gevent.get_hub().threadpool.apply(object)  # The child must cope with a pool whose threads it does not inherit.
    pid = os.fork()
    if pid == 0:
        try:
            store = Store(tmp_path, **OPTIONS)
            store.hold()  # Keep the log thread from writing the records first and masking a failure.
            write(store)
            if killed:
                os.kill(os.getpid(), signal.SIGKILL)
            os._exit(0)
        finally:
            os._exit(1)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == (-signal.SIGKILL if killed else 0)
    with Store(tmp_path, **OPTIONS) as store:
        assert list(store.scan(include_value=False)) == expected
        assert store.stats().log.torn_bytes == 0
