"""Runs one contender of perf.load.store.endurance in its own process, so that /proc counts only its I/O.

    python -m perf.load.store.store_process fill|abandon|reopen ours|plyvel|rocksdict DIRECTORY BYTES VALUE_BYTES

Prints one line of JSON. `abandon` then waits to be killed.
"""

import gc
import json
import os
import random
import shutil
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from perf.micro.bench_lsm import Ours, Plyvel, Rocksdict
from perf.support.call_times import LatencyHistogram

KINDS: dict[str, Any] = {kind.name: kind for kind in (Ours, Plyvel, Rocksdict)}
KEY_BYTES = 16
CHUNK = 10_000  # Keys generated per batch.
GET_EVERY = 100  # Puts per get.
QUIET_SECONDS = 3.0  # Background work counts as finished after this long without writes.
BASELINE_SECONDS = 3.0  # Duration of the puts without a checkpoint or backup.
# LevelDB's maximum write buffer size, which lets one memtable hold the whole log.
LARGE_BUFFER = 1 << 30
OURS_LARGE_BUFFER = 2 << 30  # fastcore's limit also covers the memtable's indexes.
PAGE = 4096
PEER_RECORD_BYTES = 22  # LevelDB's overhead: log header (7), batch header (12), type and lengths (3).
LOG_ZEROED = 16 << 26  # Upper bound on zero-filled log bytes: 16 segments, which are recycled.


def written_bytes() -> int:
    """Return the bytes that this process has submitted to the storage layer."""
    for line in Path("/proc/self/io").read_text().splitlines():
        if line.startswith("write_bytes:"):
            return int(line.split()[1])
    raise RuntimeError("no write_bytes in /proc/self/io")


def disk_usage(directory: Path) -> int:
    return sum(name.stat().st_blocks * 512 for name in directory.rglob("*") if name.is_file())


def key_chunks(rng: random.Random) -> Iterator[list[bytes]]:
    while True:
        block = rng.randbytes(KEY_BYTES * CHUNK)
        yield [block[i : i + KEY_BYTES] for i in range(0, len(block), KEY_BYTES)]


def fill(kind: str, directory: Path, size: int, value_bytes: int) -> dict[str, Any]:
    """Put random keys with one get per 100 puts, then measure disk usage once background work has finished."""
    db = KINDS[kind](directory)
    value = b"v" * value_bytes
    puts = LatencyHistogram()
    gets = LatencyHistogram()
    rng = random.Random(1)
    pick = random.Random(2)
    keys_wanted = size // (KEY_BYTES + value_bytes)
    known: list[bytes] = []  # Sample of the written keys, for the gets.
    put = db.put
    get = db.get
    clock = time.perf_counter_ns
    before = written_bytes()
    begin = time.perf_counter()
    done = 0
    for keys in key_chunks(rng):
        for i, key in enumerate(keys):
            at = clock()
            put(key, value)
            puts.add(clock() - at)
            if i % GET_EVERY == 0:
                known.append(key)
                wanted = known[int(pick.random() * len(known))]
                at = clock()
                found = get(wanted)
                gets.add(clock() - at)
                if found != value:
                    raise RuntimeError(f"{kind} has lost a key")
        done += len(keys)
        if done >= keys_wanted:
            break
    seconds = time.perf_counter() - begin
    user = done * (KEY_BYTES + value_bytes)
    during = written_bytes() - before
    wait_until_idle()
    result: dict[str, Any] = {
        "puts": puts.summary(),
        "gets": gets.summary(),
        "seconds": seconds,
        "user_bytes": user,
        "written_during": during,
        "written": written_bytes() - before,
    }
    if kind == "ours":
        result["counters"] = store_counters(db.db)
    db.compact()
    wait_until_idle()
    result["settled_bytes"] = disk_usage(directory)
    result["backups"] = measure_backups(kind, db, directory, value, rng)
    db.close()
    return result


def store_counters(store: Any) -> dict[str, Any]:
    stats = store.stats()
    tables = stats.keyspaces["default"]
    zeros = min(stats.log.end, LOG_ZEROED)
    log = stats.log.end + zeros + stats.log.syncs * PAGE  # Each batch rewrites the previous one's last page.
    written = tables.flushed_bytes + tables.compacted_written_bytes + log + stats.manifest_bytes
    return {
        "written": written,
        "flushed": tables.flushed_bytes,
        "compacted": tables.compacted_written_bytes,
        "log": log,
        "delayed_seconds": stats.delayed_seconds,
        "busy": stats.busy,
        "longest_sync_ms": stats.log.sync_seconds_max * 1e3,
    }


def wait_until_idle() -> None:
    last = written_bytes()
    since = time.monotonic()
    while time.monotonic() - since < QUIET_SECONDS:
        time.sleep(0.1)
        if (now := written_bytes()) != last:
            last = now
            since = time.monotonic()


# --- Checkpoints and backups ---


def measure_backups(kind: str, db: Any, directory: Path, value: bytes, rng: random.Random) -> dict[str, Any]:
    """Measure put latency with no other work, during a checkpoint, and during a backup."""
    result: dict[str, Any] = {"baseline": puts_while(db, value, rng, lambda: time.sleep(BASELINE_SECONDS))}
    copy = directory.with_name(f"{directory.name} copy")
    if kind == "ours":
        result["checkpoint"] = puts_while(db, value, rng, lambda: db.db.checkpoint(copy))
        shutil.rmtree(copy)
        result["backup"] = puts_while(db, value, rng, lambda: db.db.backup(copy))
    elif kind == "rocksdict":
        from rocksdict import Checkpoint

        result["checkpoint"] = puts_while(db, value, rng, lambda: Checkpoint(db.db).create_checkpoint(str(copy)))
    shutil.rmtree(copy, ignore_errors=True)
    return result


def puts_while(db: Any, value: bytes, rng: random.Random, work: Callable[[], object]) -> dict[str, Any]:
    durations: list[float] = []

    def timed() -> None:
        begin = time.perf_counter()
        work()
        durations.append(time.perf_counter() - begin)

    times = LatencyHistogram()
    clock = time.perf_counter_ns
    thread = threading.Thread(target=timed)
    thread.start()
    for keys in key_chunks(rng):
        for key in keys:
            at = clock()
            db.put(key, value)
            times.add(clock() - at)
        if not thread.is_alive():
            break
    thread.join()
    if not durations:
        raise RuntimeError("the concurrent checkpoint or backup failed")
    return {"seconds": durations[0], "puts": times.summary()}


# --- Log recovery ---


def open_with_large_memtable(kind: str, directory: Path) -> Any:
    return KINDS[kind](directory, OURS_LARGE_BUFFER if kind == "ours" else LARGE_BUFFER)


def abandon(kind: str, directory: Path, size: int, value_bytes: int) -> dict[str, Any]:
    """Write until the log has `size` bytes, then wait to be killed."""
    db = open_with_large_memtable(kind, directory)
    value = b"v" * value_bytes
    count = 0
    for keys in key_chunks(random.Random(1)):
        for key in keys:
            db.put(key, value)
        count += len(keys)
        if log_bytes(kind, db, count, value_bytes) >= size:
            break
    if kind == "ours":
        db.db.sync()
    print(json.dumps({"log_bytes": log_bytes(kind, db, count, value_bytes), "puts": count}), flush=True)
    sys.stdin.read()
    raise SystemExit("stdin was closed before the parent killed this process")


def log_bytes(kind: str, db: Any, count: int, value_bytes: int) -> int:
    """Return the log size. For the peers it is an estimate; `reopen` measures the actual size."""
    if kind == "ours":
        report = db.db.stats().log
        return int(report.end - report.first)
    return count * (KEY_BYTES + value_bytes + PEER_RECORD_BYTES)


def reopen(kind: str, directory: Path, size: int, value_bytes: int) -> dict[str, Any]:
    key = random.Random(1).randbytes(KEY_BYTES * CHUNK)[:KEY_BYTES]
    log = sum(name.stat().st_size for name in (*directory.glob("*.log"), *directory.glob("*.wal")))
    begin = time.perf_counter()
    cpu_before = time.process_time()
    db = open_with_large_memtable(kind, directory)
    opened = time.perf_counter()
    cpu = time.process_time() - cpu_before
    found = db.get(key)
    first = time.perf_counter()
    if found != b"v" * value_bytes:
        raise RuntimeError(f"{kind} has lost a key")
    db.close()
    return {"open": opened - begin, "first_get": first - begin, "cpu": cpu, "log_bytes": log}


def main() -> None:
    action, kind, directory, size, value_bytes = sys.argv[1:]
    work = {"fill": fill, "abandon": abandon, "reopen": reopen}[action]
    gc.disable()
    print(json.dumps(work(kind, Path(directory), int(size), int(value_bytes))), flush=True)
    os._exit(0)  # Skip the slow cleanup.


if __name__ == "__main__":
    main()
