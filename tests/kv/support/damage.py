"""Ways to damage the data directory of a stopped node, and to follow the advice that it prints."""

import contextlib
import os
import re
import shlex
import signal
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore._internal.kvserver import LogScan, Replay
from fastcore.disk import Disk
from fastcore.hashing import crc32c, crc32c_mask
from fastcore.wal import Log
from fastcore_services.kv.repair.directory import RepairError
from fastcore_services.kv.repair.procedures import Options, repair
from tests.kv.support.process import KvProcess
from tests.support.fork_server import FASTCORE
from tests.support.logged_process import LoggedProcess
from tests.support.sanitizers.environment import ASAN
from tests.support.waiting import SECONDS, eventually

SNAPSHOT_HEADER = 368
POISON = "p" * 77_777
"""A value that crashes the processes that start after `preload_poison`."""


def build_poison(directory: Path) -> Path:
    """Compile poison.c, and return the library."""
    library = directory / "poison.so"
    subprocess.run(["gcc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("poison.c")], check=True)
    return library


def preload_poison(directory: Path, monkeypatch: pytest.MonkeyPatch, mode: str = "crash") -> None:
    if ASAN:
        pytest.skip("the library must replace realloc, which ASan has replaced first")
    monkeypatch.setenv("LD_PRELOAD", str(build_poison(directory)))
    monkeypatch.setenv("FASTCORE_POISON", mode)


def kill_replay_at(monkeypatch: pytest.MonkeyPatch, marker: bytes) -> None:
    """Kill a repair's child process at each entry that contains `marker`, as the kernel does when memory runs out."""

    class KilledReplay:
        def __init__(self, group: int):
            self._keys = Replay(group)

        def __getattr__(self, name: str) -> object:
            return getattr(self._keys, name)

        def apply(self, entry: bytes) -> bool:
            if marker in entry:
                os.kill(os.getpid(), signal.SIGKILL)
            return self._keys.apply(entry)

    monkeypatch.setattr("fastcore_services.kv.repair.replay.Replay", KilledReplay)


def fail_second_replay(directory: Path, marker: bytes) -> None:
    """Run a repair in which an entry fails only after the diagnosis, and check that it changes nothing."""
    before = contents(directory)
    with pytest.MonkeyPatch.context() as patch, pytest.raises(RepairError, match="second replay; run the repair again"):
        repair(directory, Options(), lambda _: kill_replay_at(patch, marker))
    assert contents(directory) == before


def kv_command(*arguments: object) -> subprocess.CompletedProcess[str]:
    """Run `fastcore kv ...`. The result's `stdout` includes standard error."""
    command = [*FASTCORE, "kv", *map(str, arguments)]
    running = LoggedProcess()
    running.spawn(command)
    try:
        status = running.process.wait(120)
    finally:
        running.kill()
    return subprocess.CompletedProcess(command, status, running.log_text())


def follow_advice(text: str, containing: str = "--data") -> subprocess.CompletedProcess[str]:
    """Run the last `fastcore kv repair` command that `text` quotes, exactly as it is written."""
    quoted = [line for line in re.findall(r"`fastcore kv (repair[^`]*)`", text) if containing in line]
    assert quoted, text
    return kv_command(*shlex.split(quoted[-1]))


def log_after_exit(node: KvProcess) -> str:
    """Wait until a node exits with an error, and return its log."""
    assert node.process.wait(2 * SECONDS) != 0
    node.kill()
    return "".join(node.log)


def failed_start(node: KvProcess) -> str:
    """Start a node that must refuse to run, and return its log."""
    node.log.clear()
    with pytest.raises(AssertionError, match="did not start"):
        node.start()
    return "".join(node.log)


def take_snapshot(node: KvProcess, containing: bytes) -> Path:
    with node.client() as client:

        def found() -> Path | None:
            client.save()
            try:
                return next((file for file in node.data.glob("*.copy") if containing in file.read_bytes()), None)
            except FileNotFoundError:  # A newer snapshot has replaced it.
                return None

        file = eventually(found, "a snapshot")
    assert file is not None
    return file


def flip_byte(directory: Path, pattern: str, marker: bytes) -> Path:
    """Damage the first occurrence of `marker` in the files that match `pattern`, and return the file."""
    file = next(file for file in sorted(directory.glob(pattern)) if marker in file.read_bytes())
    with file.open("r+b") as stream:
        stream.seek(file.read_bytes().index(marker))
        stream.write(bytes([marker[0] ^ 1]))
    return file


def forge_snapshots(directory: Path, old: bytes, new: bytes) -> None:
    """Replace bytes in snapshots and correct their CRCs, as if memory had been corrupted before they were written."""
    for file in directory.glob("*.copy"):
        data = bytearray(file.read_bytes().replace(old, new))
        offset = SNAPSHOT_HEADER
        crc = crc32c(data[:SNAPSHOT_HEADER])
        while offset < len(data):
            (length,) = struct.unpack_from("<I", data, offset)
            crc = crc32c(data[offset + 8 : offset + 8 + length], crc)
            struct.pack_into("<I", data, offset + 4, crc32c_mask(crc))
            offset += 8 + length
        file.write_bytes(data)


@contextlib.contextmanager
def open_log(directory: Path) -> Iterator[Log]:
    """Open a node's log. `Log` would refuse the path, because the directory belongs to a node."""
    with Disk(directory) as disk, Log(disk, segment_bytes=4 << 20, record_bytes_max=1 << 20) as log:
        yield log


def forge_log(directory: Path, old: bytes, new: bytes) -> None:
    """Write the log again with some bytes replaced, so that its checksums are valid."""
    records = list(LogScan(directory).records())
    for file in [*directory.glob("*.wal"), *directory.glob("*.tmp"), *directory.glob("wal.state")]:
        file.unlink()
    with open_log(directory) as log:
        for _, kind, payload in records:
            log.append(payload.replace(old, new), kind)


def contents(directory: Path) -> dict[str, int]:
    """Return the CRC of each file, by its relative path."""
    return {
        str(file.relative_to(directory)): crc32c(file.read_bytes()) for file in directory.rglob("*") if file.is_file()
    }
