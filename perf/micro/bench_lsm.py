"""Compare the LSM store with plyvel (LevelDB), rocksdict (RocksDB) and lmdb. A ratio above 1 favors fastcore.

    python -m perf.micro.bench_lsm [--rounds N] [--quick] [--directory DIR] [--only NAMES]

One Python thread uses a million random 16-byte keys with 100-byte values. Rates are in wall-clock time, so they include
background work. Runs are interleaved and use the same directory.

  put      Unsynced single puts into a new store, with 64 MiB memtables and no compression.
           The three LSM stores use their default: one write(2) per put, which survives a process crash.
           durability="memory" has no equivalent peer, so it has no ratio.
  get      Present and absent keys in random order, after a full compaction and a restart, with 64 MiB caches.
  scan     All keys, forwards and backwards.
  durable  Synced puts from 1, 16 and 64 greenlets (fastcore), or from 64 threads (plyvel and rocksdict).

lmdb has no log and no concurrent writers. It uses one transaction for all puts and another for all reads. Its puts are
lost if the process dies before the commit, so they have no ratio either.

The p99 latency of durable puts is also reported as a multiple of the median and p99 sync times of the same run. With 64
greenlets, scheduling all of them takes longer than a sync on a fast disk. "syncs per put" is the log's own count. If
strace is installed, it also counts fdatasync calls, which include those for segments, tables and the manifest.

--quick only checks that the benchmark runs: its 20,000 puts overlap with the growth of the log's segments.

DIR selects the disk to measure. The default is build/, because /tmp may be in memory.
"""

import argparse
import gc
import random
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable
from importlib.metadata import version
from pathlib import Path
from typing import Any

import gevent
import lmdb
import plyvel
from rocksdict import BlockBasedOptions, Cache, DBCompressionType, Options, Rdict, WriteOptions

from fastcore.lsm import Store
from perf.support import loadlib, microbench
from perf.support.loadlib import ROOT
from perf.support.microbench import Bench

VALUE = b"v" * 100
BUFFER = 64 << 20
CACHE = 64 << 20
GREENLETS = 64
FEW_GREENLETS = 16
COUNTED_PUTS = 16_000
LMDB_MAP_BYTES = 4 << 30
PARTS = ["put", "get", "scan", "durable"]


class Ours:
    name = "ours"

    def __init__(self, directory: Path, buffer: int = BUFFER) -> None:
        log = max(1 << 30, 2 * buffer)  # Keep the log size from triggering flushes.
        self.db = Store(directory, memtable_bytes=buffer, cache_bytes=CACHE, log_bytes_max=log)
        self.put = self.db.put
        self.get = self.db.get
        self.close = self.db.close

    def items(self, reverse: bool) -> Iterable[Any]:
        return self.db.scan(reverse=reverse)

    def compact(self) -> None:
        self.db.flush()
        self.db.compact()

    def durable(self, key: bytes) -> None:
        self.db.put(key, VALUE, durability="flushed")

    def commit(self) -> None:
        pass


class OursInMemory(Ours):
    name = "ours, durability=memory"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.put = lambda key, value: self.db.put(key, value, durability="memory")  # type: ignore[assignment,misc]


class Plyvel:
    name = "plyvel"

    def __init__(self, directory: Path, buffer: int = BUFFER) -> None:
        self.db = plyvel.DB(
            str(directory),
            create_if_missing=True,
            write_buffer_size=buffer,
            lru_cache_size=CACHE,
            bloom_filter_bits=10,
            compression=None,
        )
        self.put = self.db.put
        self.get = self.db.get
        self.close = self.db.close

    def items(self, reverse: bool) -> Iterable[Any]:
        return self.db.iterator(reverse=reverse)

    def compact(self) -> None:
        self.db.compact_range(start=b"", stop=b"\xff" * 17)  # Without bounds, plyvel compacts an empty range.

    def durable(self, key: bytes) -> None:
        self.db.put(key, VALUE, sync=True)

    def commit(self) -> None:
        pass


class Rocksdict:
    name = "rocksdict"

    def __init__(self, directory: Path, buffer: int = BUFFER) -> None:
        options = Options(raw_mode=True)
        options.create_if_missing(True)
        options.set_write_buffer_size(buffer)
        options.set_compression_type(DBCompressionType.none())
        tables = BlockBasedOptions()
        tables.set_block_cache(Cache(CACHE))
        tables.set_bloom_filter(10, False)
        options.set_block_based_table_factory(tables)
        self.db = Rdict(str(directory), options)
        self.put = self.db.put
        self.get = self.db.get
        self.close = self.db.close
        self.sync = WriteOptions()
        self.sync.sync = True

    def items(self, reverse: bool) -> Iterable[Any]:
        return self.db.items(backwards=reverse)

    def compact(self) -> None:
        self.db.flush()
        self.db.compact_range(None, None)

    def durable(self, key: bytes) -> None:
        self.db.put(key, VALUE, write_opt=self.sync)

    def commit(self) -> None:
        pass


class Lmdb:
    name = "lmdb"

    def __init__(self, directory: Path) -> None:
        self.env = lmdb.open(str(directory), map_size=LMDB_MAP_BYTES, sync=False)
        self.transaction = self.env.begin(write=True)
        self.put = self.transaction.put
        self.get = self.transaction.get
        self.close = self.env.close

    def items(self, reverse: bool) -> Iterable[Any]:
        return self.transaction.cursor().iterprev() if reverse else self.transaction.cursor()

    def commit(self) -> None:
        self.transaction.commit()

    def compact(self) -> None:
        self.transaction = self.env.begin()
        self.get = self.transaction.get


KINDS: tuple[Callable[[Path], Any], ...] = (Ours, Plyvel, Rocksdict, Lmdb)


def schedule(bench: Bench, names: list[str]) -> Iterable[tuple[bool, str]]:
    """Yield (is measured, contender name) for each run. The first round is a warm-up, and the order alternates."""
    for round_number in range(0 if bench.quick else -1, bench.rounds):
        for name in names if round_number % 2 == 0 else reversed(names):
            gc.collect()
            yield round_number >= 0, name


def table(bench: Bench, label: str, rates: dict[str, list[float]]) -> None:
    bench.raw[label] = rates
    for name in rates:
        if name != "ours":
            bench.add(loadlib.row(f"{label} (peer: {name})", "k/s", rates["ours"], rates[name]))


def puts(bench: Bench, directory: Path, keys: list[bytes]) -> None:
    kinds = {kind.name: kind for kind in (*KINDS, OursInMemory)}  # type: ignore[attr-defined]
    rates: dict[str, list[float]] = {name: [] for name in kinds}
    slowest: dict[str, list[float]] = {name: [] for name in kinds}
    clock = time.perf_counter
    for is_measured, name in schedule(bench, list(kinds)):
        path = directory / "put"
        db = kinds[name](path)
        put = db.put
        longest = 0.0
        begin = clock()
        last = begin
        for key in keys:
            put(key, VALUE)
            now = clock()
            if now - last > longest:
                longest = now - last
            last = now
        db.commit()
        seconds = clock() - begin
        db.close()
        shutil.rmtree(path)
        if is_measured:
            rates[name].append(len(keys) / seconds / 1e3)
            slowest[name].append(longest * 1e3)
    weaker = {name: rates.pop(name) for name in (OursInMemory.name, Lmdb.name)}
    table(bench, "put, survives a process crash", rates)
    for name, found in weaker.items():
        bench.report(f"put, lost in a process crash, {name}", "k/s", statistics.median(found))
    for name, found in slowest.items():
        bench.report(f"slowest put, {name}", "ms", statistics.median(found))


def reads(bench: Bench, directory: Path, keys: list[bytes], absent: list[bytes], parts: list[str]) -> None:
    stores: dict[str, Any] = {}
    for kind in KINDS:
        db = kind(directory / f"read {kind.name}")  # type: ignore[attr-defined]
        for key in keys:
            db.put(key, VALUE)
        db.commit()
        db.compact()
        if not isinstance(db, Lmdb):  # Reopen the store, so that no read is served from a memtable.
            db.close()
            db = kind(directory / f"read {db.name}")
        stores[db.name] = db

    def get_all(db: Any, wanted: list[bytes]) -> None:
        get = db.get
        for key in wanted:
            get(key)

    shuffled = random.Random(2).sample(keys, len(keys))
    for label, work in (
        ("get, present", lambda db: get_all(db, shuffled)),
        ("get, absent", lambda db: get_all(db, absent)),
        ("scan, forwards", lambda db: [None for _ in db.items(False)] and None),
        ("scan, backwards", lambda db: [None for _ in db.items(True)] and None),
    ):
        if label.partition(",")[0] not in parts:
            continue
        rates: dict[str, list[float]] = {name: [] for name in stores}
        for is_measured, name in schedule(bench, list(stores)):
            begin = time.perf_counter()
            work(stores[name])
            seconds = time.perf_counter() - begin
            if is_measured:
                rates[name].append(len(keys) / seconds / 1e3)
        table(bench, label, rates)
    for db in stores.values():
        db.close()


def by_greenlets(db: Any, keys: list[bytes], concurrency: int) -> list[float]:
    workers = [gevent.spawn(durable_puts, db, keys[i::concurrency]) for i in range(concurrency)]
    gevent.joinall(workers, raise_error=True)
    return [durations for worker in workers for durations in worker.value]


def by_threads(db: Any, keys: list[bytes], concurrency: int) -> list[float]:
    durations: list[float] = []
    threads = [
        threading.Thread(target=lambda part=keys[i::concurrency]: durations.extend(durable_puts(db, part)))
        for i in range(concurrency)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return durations


def durable_puts(db: Any, keys: list[bytes]) -> list[float]:
    durations = []
    put = db.durable
    clock = time.perf_counter
    for key in keys:
        begin = clock()
        put(key)
        durations.append(clock() - begin)
    return durations


def quantile(counts: Counter[float], q: float) -> float:
    """Return quantile `q` of a histogram that maps values to counts."""
    rank = q * counts.total()
    for value in sorted(counts):
        rank -= counts[value]
        if rank <= 0:
            return value
    return 0.0


def durable(bench: Bench, directory: Path, keys: list[bytes]) -> None:
    ours = Ours(directory / "durable")
    leveldb = Plyvel(directory / "durable p")
    rocks = Rocksdict(directory / "durable r")
    few = keys[: 128 if bench.quick else 2000]
    many = keys[: 640 if bench.quick else 16000]
    contenders: dict[str, Callable[[], list[float]]] = {
        "1 greenlet": lambda: by_greenlets(ours, few, 1),
        "64 greenlets": lambda: by_greenlets(ours, many, GREENLETS),
        "16 greenlets": lambda: by_greenlets(ours, many, FEW_GREENLETS),
        "plyvel, 64 threads": lambda: by_threads(leveldb, many, GREENLETS),
        "rocksdict, 64 threads": lambda: by_threads(rocks, many, GREENLETS),
    }
    one, many_ours, few_ours, *peers = contenders
    rates: dict[str, list[float]] = {name: [] for name in contenders}
    p99: dict[str, list[float]] = {name: [] for name in contenders}
    syncs: dict[str, list[Counter[float]]] = {name: [] for name in contenders}
    for is_measured, name in schedule(bench, list(contenders)):
        before = ours.db.stats().log
        begin = time.perf_counter()
        durations = sorted(contenders[name]())
        seconds = time.perf_counter() - begin
        if is_measured:
            rates[name].append(len(durations) / seconds)
            p99[name].append(durations[int(len(durations) * 0.99)])
            syncs[name].append(Counter(dict(ours.db.stats().log.sync_times)) - Counter(dict(before.sync_times)))
    bench.raw["durable"] = {
        "puts_per_second": rates,
        "p99_seconds": p99,
        "sync_seconds": {name: [sorted(found.items()) for found in syncs[name]] for name in (one, many_ours, few_ours)},
    }
    for peer in (one, *peers):
        kind = "baseline" if peer == one else "peer"
        bench.add(
            loadlib.row(f"durable puts, {many_ours} ({kind}: {peer})", "/s", rates[many_ours], rates[peer], kind=kind)
        )
    for name in (one, many_ours):
        per_run = len(few) if name == one else len(many)
        bench.report(f"syncs per put, {name}", "", sum(found.total() for found in syncs[name]) / per_run / bench.rounds)
    for name in (many_ours, few_ours):
        bench.report(f"put p99, {name}", "ms", statistics.median(p99[name]) * 1e3)
        for statistic, q in (("median", 0.5), ("p99", 0.99)):
            sync_times = [quantile(found, q) for found in syncs[name]]
            quotients = [put / max(sync, 1e-9) for put, sync in zip(p99[name], sync_times, strict=True)]
            bench.report(f"sync {statistic}, {name}", "ms", statistics.median(sync_times) * 1e3)
            bench.report(f"put p99 / sync {statistic}, {name}", "", statistics.median(quotients))
    for db in (ours, leveldb, rocks):
        db.close()


def counted_puts(directory: str) -> None:
    """Run COUNTED_PUTS durable puts and print the log's sync count. Runs in a subprocess under strace."""
    db = Ours(Path(directory))
    rng = random.Random(1)
    by_greenlets(db, [rng.randbytes(16) for _ in range(COUNTED_PUTS)], GREENLETS)
    print(db.db.stats().log.syncs)
    db.close()


def counted_syncs(bench: Bench, directory: Path) -> None:
    if shutil.which("strace") is None:
        return
    counts = directory / "strace"
    code = f"from perf.micro.bench_lsm import counted_puts; counted_puts({str(directory / 'counted')!r})"
    strace = ["strace", "-f", "-c", "-e", "trace=fdatasync", "-o", str(counts)]
    result = subprocess.run([*strace, sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    found = re.search(r"(\d+)\s+fdatasync$", counts.read_text(), re.MULTILINE)
    bench.report(f"fdatasync calls for {COUNTED_PUTS} durable puts, counted by the log", "", int(result.stdout))
    bench.report(
        f"fdatasync calls for {COUNTED_PUTS} durable puts, counted by strace", "", int(found[1]) if found else 0
    )


def main() -> None:
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--directory", type=Path, default=ROOT / "build")
    loadlib.add_only_option(parser, PARTS)
    args, rest = parser.parse_known_args()
    sys.argv[1:] = rest
    versions = {name: version(name) for name in ("plyvel", "rocksdict", "lmdb")}
    bench = microbench.start("lsm" if args.only == PARTS else f"lsm: {','.join(args.only)}", __doc__ or "", versions)
    rng = random.Random(1)
    n = 20_000 if bench.quick else 1_000_000
    keys = [rng.randbytes(16) for _ in range(n)]
    absent = [rng.randbytes(16) for _ in range(n)]
    args.directory.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=args.directory) as name:
        if "put" in args.only:
            puts(bench, Path(name), keys)
        if "get" in args.only or "scan" in args.only:
            reads(bench, Path(name), keys, absent, args.only)
        if "durable" in args.only:
            durable(bench, Path(name), keys)
            counted_syncs(bench, Path(name))
    microbench.finish(bench)


if __name__ == "__main__":
    main()
