"""Compatibility with plyvel: a stateful differential test, and the store's use with threads, pickle and asyncio."""

import asyncio
import contextlib
import os
import pickle
import tempfile
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import plyvel
import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, initialize, multiple, rule

from fastcore import lsm
from fastcore.disk import SimDisk
from fastcore.lsm import Store
from tests.support.short_runs import runs
from tests.toolkit.support.lsm_stores import SMALL, fill

KEYS = st.lists(st.sampled_from(b"\0a\xff"), max_size=3).map(bytes)
VALUES = st.binary(max_size=4)
READ_OPTIONS = st.fixed_dictionaries({}, optional={"verify_checksums": st.booleans(), "fill_cache": st.booleans()})
OPTIONS: dict[str, Any] = {
    "create_if_missing": True,
    "paranoid_checks": True,
    "write_buffer_size": 1024,
    "lru_cache_size": 1024,
    "block_size": 1024,
    "block_restart_interval": 2,
    "max_file_size": 1 << 20,
    "max_open_files": None,
    "bloom_filter_bits": 10,
    "compression": None,
}
Pair = tuple[Any, Any]
"""An object of the store and the corresponding object of plyvel."""


def outcome(target: Any, action: Callable[[Any], Any]) -> Any:
    try:
        return action(target)
    except lsm.IteratorInvalidError, plyvel.IteratorInvalidError:
        return "invalid"
    except StopIteration:
        return "exhausted"
    except RuntimeError:
        return "closed"


def compare(pair: Pair, action: Callable[[Any], Any]) -> None:
    assert outcome(pair[0], action) == outcome(pair[1], action)


def derive(pair: Pair, action: Callable[[Any], Any]) -> Any:
    """Return the pair of objects that `action` creates, or no value if both sides are closed."""
    ours, theirs = (outcome(target, action) for target in pair)
    assert (ours == "closed") == (theirs == "closed")
    return multiple() if ours == "closed" else (ours, theirs)


class PlyvelMachine(RuleBasedStateMachine):
    writers = Bundle[Pair]("writers")
    snapshots = Bundle[Pair]("snapshots")
    batches = Bundle[Pair]("batches")
    iterators = Bundle[Pair]("iterators")
    raw_iterators = Bundle[Pair]("raw_iterators")

    def __init__(self) -> None:
        super().__init__()
        self.directory = tempfile.TemporaryDirectory()
        self.disk = SimDisk()
        self.stores: Pair = (Store(self.disk, **OPTIONS), plyvel.DB(self.directory.name, **OPTIONS))

    def teardown(self) -> None:
        compare(self.stores, list)
        compare(self.stores, lambda db: db.close())
        self.directory.cleanup()

    @initialize(target=writers, keys=st.sets(KEYS, min_size=8))
    def load(self, keys: set[bytes]) -> Pair:
        for key in sorted(keys):
            self.put(self.stores, key, key)
        return self.stores

    @rule(target=writers, writer=writers, prefix=st.sampled_from([b"", b"a", b"\0"]))
    def prefixed_db(self, writer: Pair, prefix: bytes) -> Any:
        return multiple() if self.stores[0].closed else derive(writer, lambda db: db.prefixed_db(prefix))

    @rule(writer=writers, key=KEYS, value=VALUES)
    def put(self, writer: Pair, key: bytes, value: bytes) -> None:
        compare(writer, lambda db: db.put(key, value))

    @rule(writer=writers, key=KEYS)
    def delete(self, writer: Pair, key: bytes) -> None:
        compare(writer, lambda db: db.delete(key))

    @rule(reader=writers | snapshots, key=KEYS, options=READ_OPTIONS)
    def get(self, reader: Pair, key: bytes, options: dict[str, bool]) -> None:
        compare(reader, lambda db: db.get(key, b"default", **options))

    @rule(start=KEYS, stop=KEYS)
    def compact_range(self, start: bytes, stop: bytes) -> None:
        compare(self.stores, lambda db: db.compact_range(start=start, stop=stop))

    @rule(target=snapshots, writer=writers)
    def snapshot(self, writer: Pair) -> Any:
        return derive(writer, lambda db: db.snapshot())

    @rule(target=batches, writer=writers)
    def write_batch(self, writer: Pair) -> Any:
        return multiple() if self.stores[0].closed else derive(writer, lambda db: db.write_batch())

    @rule(batch=batches, key=KEYS, value=st.none() | VALUES, then=st.sampled_from(["write", "clear", None]))
    def use_batch(self, batch: Pair, key: bytes, value: bytes | None, then: str | None) -> None:
        compare(batch, lambda b: b.delete(key) if value is None else b.put(key, value))
        if then:
            compare(batch, lambda b: getattr(b, then)())

    @rule(batch=batches, other=batches)
    def append_batch(self, batch: Pair, other: Pair) -> None:
        if batch[0] is not other[0]:
            compare(((batch[0], other[0]), (batch[1], other[1])), lambda both: both[0].append(both[1]))

    @rule(reader=writers | snapshots, start=st.none() | KEYS, stop=st.none() | KEYS, flags=st.integers(0, 15))
    def scan(self, reader: Pair, start: bytes | None, stop: bytes | None, flags: int) -> None:
        names = ("include_start", "include_stop", "include_key", "include_value")
        options = {name: bool(flags >> i & 1) for i, name in enumerate(names)}
        compare(reader, lambda db: list(db.iterator(start=start, stop=stop, **options)))
        compare(reader, lambda db: list(db.iterator(prefix=start, **options)))

    @rule(target=iterators, reverse=st.booleans(), options=READ_OPTIONS)
    def iterator(self, reverse: bool, options: dict[str, bool]) -> Any:
        """Create an unbounded iterator. `test_lsm_ranges` checks moves at bounds, where plyvel is inconsistent."""
        return derive(self.stores, lambda db: db.iterator(reverse=reverse, **options))

    @rule(
        iterator=iterators,
        moves=st.lists(KEYS | st.sampled_from(["__next__", "prev"] * 3 + ["seek_to_start", "seek_to_stop", "close"])),
    )
    def move_iterator(self, iterator: Pair, moves: list[bytes | str]) -> None:
        for move in moves:
            compare(iterator, self.action_of(move))

    @rule(target=raw_iterators, options=READ_OPTIONS)
    def raw_iterator(self, options: dict[str, bool]) -> Any:
        return derive(self.stores, lambda db: db.raw_iterator(**options))

    @rule(
        iterator=raw_iterators,
        moves=st.lists(KEYS | st.sampled_from(["next", "prev"] * 3 + ["seek_to_first", "seek_to_last", "close"])),
    )
    def move_raw_iterator(self, iterator: Pair, moves: list[bytes | str]) -> None:
        for move in moves:
            for call in (move, "valid", "key", "value", "item"):
                compare(iterator, self.action_of(call))

    @rule(snapshot=snapshots)
    def close_snapshot(self, snapshot: Pair) -> None:
        compare(snapshot, lambda each: each.close())

    @rule(chance=st.integers(0, 9))
    def sometimes_close_store(self, chance: int) -> None:
        if chance == 7:
            compare(self.stores, lambda db: db.close())
        compare(self.stores, lambda db: (db.closed, db.get_property(b"unknown"), db.approximate_sizes((b"a", b"a"))))

    @staticmethod
    def action_of(move: bytes | str) -> Callable[[Any], Any]:
        return lambda iterator: iterator.seek(move) if isinstance(move, bytes) else getattr(iterator, move)()


TestPlyvel = pytest.mark.full(PlyvelMachine.TestCase)
TestPlyvel.settings = settings(max_examples=runs(30), stateful_step_count=40, deadline=None)


def test_every_public_attribute_of_plyvel_exists(tmp_path: Path) -> None:
    def objects(db: Any) -> list[Any]:
        return [db, db.prefixed_db(b"a"), db.write_batch(), db.iterator(), db.raw_iterator(), db.snapshot()]

    with Store(tmp_path / "ours") as store, plyvel.DB(str(tmp_path / "theirs"), create_if_missing=True) as reference:
        for ours, theirs in zip(objects(store), objects(reference), strict=True):
            assert [name for name in dir(theirs) if not name.startswith("_") and not hasattr(ours, name)] == []
        view = store.prefixed_db(b"a").prefixed_db(b"b")
        assert (store.name, view.prefix, view.db) == (str(tmp_path / "ours"), b"ab", store)


def test_closed_store_rejects_calls_that_have_nothing_to_do() -> None:
    store = Store(SimDisk())
    store.close()
    calls: list[Callable[[], object]] = [
        lambda: store.compact_range(b"", b""),
        lambda: store.delete_range(b"b", b"a"),
        lambda: store.approximate_size(b"a", b"a"),
        lambda: store.multi_get([]),
    ]
    for call in calls:
        with pytest.raises(lsm.ClosedError):
            call()


@pytest.mark.parametrize(
    "options", [{"comparator": max}, {"max_open_files": 10}, {"compression": "snappy"}, {"block_size": -1}]
)
def test_unsupported_option_is_rejected_by_name(options: dict[str, Any], tmp_path: Path) -> None:
    with pytest.raises(ValueError, match=next(iter(options))):
        Store(tmp_path / "store", **options)
    assert not (tmp_path / "store").exists()


def test_cache_options_sizes_and_properties_take_effect() -> None:
    with pytest.raises(TypeError, match="same option"):
        Store(SimDisk(), lru_cache_size=1 << 20, cache_bytes=1 << 20)
    with Store(SimDisk(), lru_cache_size=100_000) as store:
        expected = fill(store, 3000)
        store.flush()
        assert all(store.get(key, fill_cache=False) == value for key, value in expected.items())
        assert store.stats().cache.bytes == 0
        assert all(store.get(key) == value for key, value in expected.items())
        assert 50_000 < store.stats().cache.bytes <= 100_000
        assert int(store.get_property(b"leveldb.approximate-memory-usage") or 0) > 50_000
        assert sum(int(store.get_property(b"leveldb.num-files-at-level%d" % i) or 0) for i in range(7)) == 1
        assert len((store.get_property(b"leveldb.stats") or b"").splitlines()) == 2
        batch = store.write_batch()
        batch.put(b"key", bytes(1000))
        assert 1003 <= batch.approximate_size() < 1050


def test_destroy_db_removes_only_a_closed_store(tmp_path: Path) -> None:
    path = tmp_path / "store"
    with Store(path, **SMALL) as store:
        fill(store, 1000)
        with pytest.raises(lsm.LockedError):
            lsm.destroy_db(path)
    next(path.glob("MANIFEST-*")).unlink()
    lsm.repair_db(str(path))
    with Store(path) as store:
        assert len(list(store)) == 1000
    (path / "notes").touch()
    lsm.destroy_db(path)
    assert {entry.name for entry in path.iterdir()} - {"lost"} == {"notes"}
    with pytest.raises(lsm.FormatError):
        lsm.destroy_db(path)
    Store(tmp_path / "other").close()
    for _ in range(2):
        lsm.destroy_db(tmp_path / "other")
        assert not (tmp_path / "other").exists()


def test_plain_values_can_be_pickled_and_handles_cannot(tmp_path: Path) -> None:
    with Store(tmp_path) as store:
        store.put(b"key", b"value")
        for value in (store.stats(), store.get_entry(b"key"), store.verify()):
            assert pickle.loads(pickle.dumps(value)) == value  # noqa: S301
            assert type(value).__module__.startswith("fastcore.lsm")
        with pytest.raises(lsm.ConflictError) as conflict, store.write_batch() as batch:
            batch.expect(b"key", None)
        error = pickle.loads(pickle.dumps(conflict.value))  # noqa: S301
        assert (type(error), str(error), error.key) == (lsm.ConflictError, str(conflict.value), b"key")
        for handle in (store, store.prefixed_db(b"a"), store.snapshot(), batch, iter(store), store.raw_iterator()):
            with pytest.raises(TypeError, match="belongs to a store that is open"):
                pickle.dumps(handle)


def test_threads_get_correct_results_or_closed_error_while_another_closes_the_store(tmp_path: Path) -> None:
    def use(store: Store, started: threading.Barrier, action: Callable[[Store], bool]) -> None:
        started.wait()
        with contextlib.suppress(lsm.ClosedError):
            while True:
                assert action(store)

    with Store(tmp_path, **SMALL) as store:
        expected = fill(store, 2000)
    actions: list[Callable[[Store], bool]] = [
        lambda store: all(store.get(key) == value for key, value in expected.items()),
        lambda store: dict(store.scan(prefix=b"key")) == expected,
        lambda store: store.snapshot().multi_get(expected) == list(expected.values()),
        lambda store: store.compare_and_set(os.urandom(8).hex().encode(), None, b"", sync=True),
    ]
    for _ in range(5):
        started = threading.Barrier(len(actions) + 1)
        with ThreadPoolExecutor(len(actions)) as pool, Store(tmp_path, **SMALL) as store:
            futures = [pool.submit(use, store, started, action) for action in actions]
            started.wait()
            store.put(b"other", b"", sync=True)
        for future in futures:
            future.result()


def test_event_loop_runs_while_a_worker_thread_waits_for_a_durable_write() -> None:
    async def write(store: Store) -> None:
        task = asyncio.create_task(asyncio.to_thread(store.put, b"key", b"value", sync=True))
        while store.get(b"key") is None:
            await asyncio.sleep(0)
        assert not task.done()
        await task

    disk = SimDisk(1)
    with Store(disk, threaded=True) as store:
        disk.faults(sync_stall=0.3)
        asyncio.run(write(store))
        assert store.stats().log.durable == store.stats().log.end
        disk.faults()
