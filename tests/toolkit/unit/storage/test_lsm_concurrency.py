"""Tests for the store's blocking behavior with greenlets, threads, multiple hubs and forks."""

import gc
import random
import statistics
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any

import gevent
import pytest

from fastcore.disk import SimDisk
from fastcore.lsm import (
    ConflictError,
    ForkedError,
    Store,
)
from tests.support.clock import unloaded_time
from tests.support.forks import expect_error_in_child
from tests.support.threads import in_thread
from tests.toolkit.support.lsm_stores import SMALL, fill

# --- greenlets and threads ---


def test_try_sync_is_true_only_once_the_writes_are_durable() -> None:
    disk = SimDisk(1)
    with Store(disk, threaded=True, segment_bytes=1 << 20) as store:
        store.sync()
        disk.faults(sync_stall=2)
        store.put(b"key", b"", durability="memory")
        assert not store.try_sync(0.001)
        disk.faults()
        store.sync()
        assert store.try_sync(0)
        with pytest.raises(ValueError, match="timeout must be from 0 to 1"):
            store.try_sync(-1)


def test_stalled_sync_does_not_block_reads_or_unsynced_writes() -> None:
    disk = SimDisk(1)
    store = Store(disk, threaded=True, segment_bytes=1 << 20)
    fill(store, 1000)
    store.sync()
    syncs = disk.stats().syncs
    disk.faults(sync_stall=2)
    writers = [gevent.spawn(store.put, b"%d" % i, b"", sync=True) for i in range(20)]
    with gevent.Timeout(10):
        while disk.stats().syncs == syncs:  # A sync is counted when it starts.
            gevent.sleep(0)
    for _ in range(1000):
        assert store.get(b"key000500")
        store.put(b"unsynced", b"")
        gevent.sleep(0)
    assert not any(writer.ready() for writer in writers)
    disk.faults()
    gevent.joinall(writers, raise_error=True)
    store.close()


@pytest.mark.full
def test_write_stall_does_not_block_gevent_hub(request: pytest.FixtureRequest) -> None:
    """All syncs are slow, so segment rotation, writes to full memtables, flush() and close() must each wait."""
    disk = SimDisk(1)
    store = Store(disk, threaded=True, **SMALL)
    fill(store, 100)
    store.flush()
    disk.faults(sync_stall=0.5)
    tick_seconds: list[float] = []
    gc.disable()  # A long collection would look like a blocked hub.
    request.addfinalizer(gc.enable)

    def tick() -> None:
        while True:
            begin = unloaded_time()
            gevent.sleep(0.001)
            tick_seconds.append(unloaded_time() - begin)

    def write() -> None:
        end = time.monotonic() + 1
        while time.monotonic() < end or not store.stats().busy:
            store.put(b"key000001", b"x" * 1000, durability="memory")

    def start_segments() -> None:
        for _ in range(SMALL["segment_bytes"] // 1000 + 1):
            store.put(b"key000001", b"x" * 1000)

    def flush() -> None:
        store.put(b"key000001", b"")
        store.flush()

    def close() -> None:
        store.put(b"key000001", b"")
        store.close()

    helper = gevent.spawn(tick)
    for workloads in ([start_segments], [write] * 5, [flush], [close]):
        tick_seconds.clear()
        begin = time.monotonic()
        gevent.joinall([gevent.spawn(work) for work in workloads], raise_error=True)
        assert time.monotonic() - begin > 0.4
        recorded = len(tick_seconds)
        while len(tick_seconds) == recorded:  # Include the tick that was in progress.
            gevent.sleep(0.001)
        assert max(tick_seconds) < 0.25, "the hub was blocked for at least half a sync"
        assert statistics.median_low(tick_seconds) < 0.005
    helper.kill()


def test_concurrent_disk_reads_return_correct_values(tmp_path: Path) -> None:
    with Store(tmp_path, **SMALL) as store:
        expected = fill(store, 5000)
        store.flush()
        store.compact()
        keys = list(expected)

        def read(seed: int) -> None:
            rng = random.Random(seed)
            for _ in range(100):
                key = rng.choice(keys)
                assert store.get(key) == expected[key]
            some = rng.sample(keys, 50)
            assert store.multi_get(some) == [expected[key] for key in some]
            assert list(store.scan(b"key001000", b"key001500", reverse=seed % 2 == 0)) == sorted(
                list(expected.items())[1000:1500], reverse=seed % 2 == 0
            )
            entry = store.get_entry(keys[seed])
            assert not store.compare_and_set(keys[seed], entry.version + 1, b"")

        gevent.joinall([gevent.spawn(read, seed) for seed in range(10)], raise_error=True)
        threads = [threading.Thread(target=in_thread, args=(lambda seed=seed: read(seed),)) for seed in range(3)]
        for thread in threads:
            thread.start()
        gevent.joinall([gevent.spawn(read, seed) for seed in range(10)], raise_error=True)
        for thread in threads:
            thread.join(60)
            assert not thread.is_alive()


def test_only_uncached_reads_yield_to_other_greenlets() -> None:
    disk = SimDisk(1)  # A simulated disk has no page cache.
    with Store(disk, threaded=True, **SMALL) as store:
        fill(store, 100)
        store.flush()
    with Store(disk, threaded=True, **SMALL) as store:
        entry = store.get_entry(b"key000099")
        ran = []
        gevent.spawn(ran.append, 1)
        for _ in range(2):
            store.put(b"a", b"1")
            assert store.get(b"a") == b"1" and store.get(b"key000099") == entry.value
            assert store.multi_get([b"a", b"absent"]) == [b"1", None]
            assert store.compare_and_set(b"b", None, b"") and store.compare_and_set(
                b"b", store.get_entry(b"b").version, None
            )
            assert next(store.scan(b"key000099"))[0] == b"key000099"
        assert ran == [], "an in-memory operation yielded to another greenlet"

        def conflict() -> None:
            batch = store.write_batch()
            batch.expect(b"key000020", 1)
            with pytest.raises(ConflictError):
                store.write(batch)

        for call in (
            lambda: store.get(b"key000000"),
            lambda: store.multi_get([b"a", b"key000050"]),
            lambda: list(store.scan(b"key000010", b"key000015")),
            conflict,
        ):
            gevent.sleep(0)
            ran.clear()
            gevent.spawn(ran.append, 1)
            call()
            assert ran == [1], "no greenlet ran, so the hub was blocked"


def test_writes_made_while_group_commit_is_deferred_share_one_fsync() -> None:
    with Store(SimDisk(1), threaded=True) as store:
        before = store.stats().log.syncs
        for _ in range(20):
            store.hold()
            for _ in range(10):
                store.put(b"a", b"")
            store.release()
            store.sync()
        assert store.stats().log.syncs == before + 20


def test_explicit_sync_does_not_hang_while_the_store_postpones_fsyncs_to_batch_writes() -> None:
    with Store(SimDisk(1), threaded=True) as store, gevent.Timeout(10):
        store.hold()
        store.put(b"a", b"", sync=True)
        store.put(b"b", b"")
        store.sync()
        in_thread(lambda: store.put(b"c", b"", sync=True))
        store.release()


def test_killing_waiting_greenlet_does_not_affect_other_reads() -> None:
    with Store(SimDisk(1), threaded=True, **SMALL) as store:
        expected = fill(store, 5000)
        store.flush()
        store.compact()
        keys = list(expected)
        iterator = iter(store)
        for iteration in range(200):
            batch = store.write_batch()
            batch.expect(keys[iteration * 7], 1)
            victims = [
                gevent.spawn(store.get, keys[iteration * 3]),
                gevent.spawn(store.multi_get, keys[iteration * 5 :: 100]),
                gevent.spawn(next, iterator, None),
                gevent.spawn(store.write, batch),
            ]
            other = gevent.spawn(store.get, keys[iteration * 11])
            gevent.sleep(0)
            gevent.killall(victims)
            assert other.get(timeout=10) == expected[keys[iteration * 11]]
            try:
                iterator.seek(keys[iteration])
            except ValueError as error:
                assert "used by another" in str(error)
        with gevent.Timeout(10):
            while True:
                try:
                    iterator.seek(keys[7])
                    break
                except ValueError:
                    gevent.sleep(0.001)
        assert next(iterator) == (keys[7], expected[keys[7]])


@pytest.mark.full
def test_concurrent_use_of_iterator_raises_without_losing_entries() -> None:
    with Store(SimDisk(1), threaded=True, **SMALL) as store:
        fill(store, 3000)
        store.flush()
        store.compact()
        iterator = store.iterator()
        seen = 0
        refused = 0

        def walk() -> None:
            nonlocal seen, refused
            while True:
                try:
                    next(iterator)
                    seen += 1
                except StopIteration:
                    return
                except ValueError:
                    refused += 1
                    gevent.sleep(0)

        gevent.joinall([gevent.spawn(walk) for _ in range(3)], raise_error=True)
        assert seen == 3000 and refused > 0


def test_no_writes_are_lost_when_memtables_fill_up() -> None:
    store = Store(SimDisk(1, sync_stall=0.005), threaded=True, **SMALL)

    def work(name: bytes) -> None:
        for i in range(300):
            store.put(name + b"%d" % i, b"x" * 1000)

    thread = threading.Thread(target=in_thread, args=(lambda: work(b"thread"),))
    thread.start()
    gevent.joinall([gevent.spawn(work, b"greenlet%d " % i) for i in range(5)], raise_error=True)
    thread.join(60)
    assert not thread.is_alive()
    assert len(list(store)) == 1800
    store.close()


@pytest.mark.parametrize("greenlets", [0, 100])
def test_write_throttling_delays_add_up_whether_there_is_one_writer_or_many(greenlets: int) -> None:
    """Delays add up across writers, so many greenlets are throttled to the same rate as one thread."""
    disk = SimDisk(1)
    options = {**SMALL, "segment_bytes": 32 << 20, "memtable_bytes": 1 << 20, "memtables_max": 16}
    store = Store(disk, threaded=True, **options)
    filler = store.keyspace("filler", memtable_bytes=64 << 20)
    for _ in range(4):  # Grow the log, because a write that starts a segment would wait for the slow syncs.
        filler.put(b"", bytes(7 << 20), sync=True)
    store.drop_keyspace("filler")
    before = store.stats()
    disk.faults(sync_stall=1)  # Slow syncs make unflushed memtables accumulate.

    def work(n: int) -> None:
        for i in range(n):
            store.put(b"%d" % i, b"x" * 1000)

    begin = time.monotonic()
    if greenlets:
        gevent.joinall([gevent.spawn(work, 13000 // greenlets) for _ in range(greenlets)], raise_error=True)
    else:
        in_thread(lambda: work(13000))
    seconds = time.monotonic() - begin
    stats = store.stats()
    disk.faults()
    store.close()
    delayed_seconds = stats.delayed_seconds - before.delayed_seconds
    assert stats.busy == before.busy and delayed_seconds > 0.05
    assert seconds > delayed_seconds - 0.003, "shortfall exceeds CREDIT_NS + MIN_SLEEP_NS"


def test_synced_writes_from_threads_and_greenlets_share_fsync_calls(tmp_path: Path) -> None:
    store = Store(tmp_path, **SMALL)

    def work(name: bytes) -> None:
        for i in range(20):
            store.put(name + b"%d" % i, b"", sync=True)

    def hub(name: bytes) -> None:
        gevent.joinall([gevent.spawn(work, name + b"%d " % i) for i in range(5)], raise_error=True)
        gevent.get_hub().destroy(destroy_loop=True)

    threads = [threading.Thread(target=target, args=(b"%d " % i,)) for i, target in enumerate((hub, hub, work, work))]
    for thread in threads:
        thread.start()
    greenlets = [gevent.spawn(work, b"main%d " % i) for i in range(5)]
    gevent.joinall(greenlets, raise_error=True)
    for thread in threads:
        thread.join(60)
        assert not thread.is_alive()
    stats = store.stats()
    assert stats.writes == 20 * 17 == len(list(store))
    assert stats.log.syncs < stats.writes
    store.close()


def test_close_wakes_waiting_writers() -> None:
    disk = SimDisk(1)
    store = Store(disk, threaded=True, **SMALL)
    disk.faults(sync_stall=0.2)
    waiting = [gevent.spawn(store.put, b"%d" % i, b"", sync=True) for i in range(5)]
    gevent.sleep(0.02)
    store.close()
    gevent.joinall(waiting, timeout=10)
    assert all(greenlet.ready() and not isinstance(greenlet.exception, TimeoutError) for greenlet in waiting)


def test_maintenance_calls_do_not_block_gevent_hub(tmp_path: Path) -> None:
    disk = SimDisk(1)
    store = Store(disk, threaded=True, **SMALL)
    fill(store, 500)
    disk.faults(sync_stall=0.05)
    for call in (
        store.flush,
        store.compact,
        lambda: store.checkpoint("copy"),
        lambda: store.keyspace("x"),
        store.close,
    ):
        store.put(b"a", b"")
        other = gevent.spawn(lambda: None)
        call()
        assert other.ready(), call


def test_garbage_collection_releases_store_lock(tmp_path: Path) -> None:
    """References are dropped in random order and include a reference cycle."""
    for iteration in range(6):
        store = Store(tmp_path / str(iteration), **SMALL)
        fill(store, 10)
        objects: list[Any] = [store, store.snapshot(), iter(store), store.keyspace("x"), store.write_batch()]
        gevent.spawn(store.put, b"a", b"", sync=True).get()
        cycle: list[Any] = [objects, store]
        cycle.append(cycle)
        random.Random(iteration).shuffle(objects)
        del store, cycle
        while objects:
            objects.pop()
    gc.collect()
    for iteration in range(6):
        Store(tmp_path / str(iteration), **SMALL).close()


# --- fork ---


def test_child_can_sync_its_own_store_if_only_the_wal_module_was_imported_before_the_fork(tmp_path: Path) -> None:
    program = """
import os, sys
import fastcore.wal
if os.fork():
    sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
from fastcore.lsm import Store
with Store(sys.argv[1], segment_bytes=1 << 16) as store:
    store.put(b"key", b"value", sync=True)
"""
    subprocess.run([sys.executable, "-c", program, tmp_path], check=True, timeout=60)


def test_store_raises_forked_error_in_child(tmp_path: Path) -> None:
    store = Store(tmp_path, **SMALL)
    fill(store, 1000)
    iterator = iter(store)
    snapshot = store.snapshot()
    batch = store.write_batch()
    for call in (
        lambda: store.get(b"a"),
        lambda: store.put(b"a", b""),
        lambda: list(iterator),
        lambda: snapshot.get(b"a"),
        lambda: batch.put(b"a", b""),
        store.sync,
        store.flush,
        store.stats,
    ):
        assert expect_error_in_child(call, ForkedError) == 0

    def close_in_child() -> None:
        nonlocal store, iterator, snapshot, batch
        snapshot.close()
        iterator.close()
        store.close()
        del store, iterator, snapshot, batch
        gc.collect()
        raise ForkedError

    assert expect_error_in_child(close_in_child, ForkedError) == 0
    store.put(b"y", b"", sync=True)
    assert store.get(b"y") == b""
    store.close()
