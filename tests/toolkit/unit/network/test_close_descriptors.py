"""close() releases every file descriptor, even while the closed object and its iterators are still referenced."""

import contextlib
import gc
import threading
from collections.abc import Iterator
from pathlib import Path

import gevent
import pytest

from fastcore import lsm, wal
from fastcore.disk import Disk


def descriptors() -> set[tuple[str, str]]:
    found = set()
    for link in list(Path("/proc/self/fd").iterdir()):
        with contextlib.suppress(FileNotFoundError):
            found.add((link.name, str(link.readlink())))
    return found


@contextlib.contextmanager
def assert_no_descriptor_leak() -> Iterator[None]:
    gevent.get_hub().threadpool.apply(int)  # With a hub, stores and logs also open eventfds.
    gc.collect()
    before = descriptors()
    yield
    assert descriptors() - before == set()


def fill(store: lsm.Store) -> None:
    for number in range(2000):
        store.put(b"%06d" % number, bytes(100))
    store.flush()


def test_store_close_releases_descriptors_despite_open_iterator_and_snapshot(tmp_path: Path) -> None:
    with assert_no_descriptor_leak(), lsm.Store(tmp_path, segment_bytes=1 << 20) as store:
        fill(store)
        iterator = store.iterator()
        snapshot = store.snapshot()
        next(iterator)
    with pytest.raises(lsm.ClosedError):
        list(iterator)
    with pytest.raises(lsm.ClosedError):
        snapshot.get(b"000001")


def test_store_close_releases_descriptors_while_other_threads_read(tmp_path: Path) -> None:
    errors: list[type[Exception]] = []
    reading = threading.Barrier(4)

    def read() -> None:
        reading.wait()
        try:
            while True:
                assert sum(1 for _ in store.iterator(fill_cache=False)) == 2000
        except Exception as error:
            errors.append(type(error))

    threads = [threading.Thread(target=read) for _ in range(3)]
    with assert_no_descriptor_leak(), lsm.Store(tmp_path, segment_bytes=1 << 20) as store:
        fill(store)
        for thread in threads:
            thread.start()
        reading.wait()
        assert len(list(store.iterator(fill_cache=False))) == 2000
    for thread in threads:
        thread.join()
    assert errors == [lsm.ClosedError] * 3


def test_log_close_releases_descriptors_despite_unfinished_iterator(tmp_path: Path) -> None:
    with assert_no_descriptor_leak(), wal.Log(tmp_path, segment_bytes=1 << 20) as log:
        for _ in range(5000):
            log.append(bytes(100))
        log.sync()
        records = log.read_from(0)
        next(records)


def test_disk_close_releases_descriptors(tmp_path: Path) -> None:
    with assert_no_descriptor_leak(), Disk(tmp_path) as disk:
        with lsm.Store(disk, segment_bytes=1 << 20) as store:
            fill(store)
        disk.write("file", b"data")
        with pytest.raises(FileNotFoundError):
            disk.read("missing")


@pytest.mark.parametrize("kind", [lsm.Store, wal.Log], ids=["store", "log"])
def test_failed_open_leaks_no_descriptors(tmp_path: Path, kind: type) -> None:
    with (
        kind(tmp_path, segment_bytes=1 << 20, threaded=False),
        assert_no_descriptor_leak(),
        pytest.raises((lsm.LockedError, wal.LockedError)),
    ):
        kind(tmp_path, segment_bytes=1 << 20)
