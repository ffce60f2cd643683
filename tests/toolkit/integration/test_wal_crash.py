"""Tests that acknowledged log records survive SIGKILL of the appending process.

FASTCORE_SOAK_RUNS (default 8) sets the number of runs. They share one directory, so each recovers from the last crash.
"""

import os
import random
import signal
import struct
import subprocess
import sys
from pathlib import Path

from fastcore.wal import Log

RUNS = int(os.environ.get("FASTCORE_SOAK_RUNS", "8"))
OPTIONS = {"segment_bytes": 65536, "record_bytes_max": 8192, "buffer_bytes_max": 32768}
ACK = struct.Struct("<QQ")  # position, and the number that the record begins with

#: Arguments: directory, greenlets or threads, seed. Writes an ACK to standard output after each durable record.
APPENDER = f"""
import os, random, struct, sys, threading
import gevent
from fastcore.wal import Log

path, kind, seed = sys.argv[1], sys.argv[2], int(sys.argv[3])
log = Log(path, **{OPTIONS!r})
ack = struct.Struct("<QQ")

def work(number):
    rng = random.Random(seed * 1000 + number)
    while True:
        value = rng.getrandbits(63)
        data = value.to_bytes(8, "little") * rng.choice([1, 2, 10, 100, 800])
        if rng.random() < 0.3:
            position = log.append_many([data[:8], data])[1]
            log.wait(position)
        else:
            position = log.append(data, 1 + value % 254, sync=True)
        os.write(1, ack.pack(position, value))

if kind == "greenlets":
    gevent.joinall([gevent.spawn(work, i) for i in range(16)], raise_error=True)
else:
    threads = [threading.Thread(target=work, args=(i,)) for i in range(4)]
    for thread in threads:
        thread.start()
"""


def append_until_killed(path: Path, kind: str, seed: int, rng: random.Random) -> dict[int, int]:
    """Run an appender, kill it, and return its acknowledged records as {position: number}."""
    acks: dict[int, int] = {}
    with subprocess.Popen(
        [sys.executable, "-c", APPENDER, str(path), kind, str(seed)], stdout=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        target_count = rng.randrange(1, 120)
        while len(acks) < target_count:
            ack = process.stdout.read(ACK.size)
            assert len(ack) == ACK.size, "the appender exited before it was killed"
            position, value = ACK.unpack(ack)
            acks[position] = value
        process.send_signal(signal.SIGKILL)
        for at in range(0, len(rest := process.stdout.read()) - ACK.size + 1, ACK.size):
            position, value = ACK.unpack_from(rest, at)
            acks[position] = value
    assert process.returncode == -signal.SIGKILL
    return acks


def test_acknowledged_records_survive_sigkill(tmp_path: Path) -> None:
    seed = int.from_bytes(os.urandom(4), "little")
    print("seed", seed)
    rng = random.Random(seed)
    acks: dict[int, int] = {}
    truncated = 0
    for run in range(RUNS):
        acks |= append_until_killed(tmp_path, ("greenlets", "threads")[run % 2], rng.getrandbits(32), rng)
        with Log(tmp_path, **OPTIONS) as log:
            found = {record.position: record.data for record in log.read_from()}
            assert list(found) == sorted(found)
            for data in found.values():
                assert data == data[:8] * (len(data) // 8), "found a record that was never appended"
            for position, value in acks.items():
                if position > truncated:
                    assert found[position][:8] == value.to_bytes(8, "little")
            if run % 3 == 2:
                truncated = sorted(acks)[len(acks) // 2]
                log.truncate_before(truncated)
    assert len(acks) >= RUNS


def test_killed_process_releases_log_lock(tmp_path: Path) -> None:
    append_until_killed(tmp_path, "threads", 1, random.Random(1))
    Log(tmp_path, **OPTIONS).close()
