"""The configurations that were in force, in a folder that the workers of one gateway share: what runs, and what ran.

    <folder>/index.json     their list, the last one in force; replaced whole, which is what workers watch for
    <folder>/12.settings    number 12, compiled
    <folder>/running-4711   the number that worker 4711 runs, and when that worker started
    <folder>/draining       there while no more traffic is to come
    <folder>/seen           what tells the settings file as it was last read from a changed one
    <folder>/refusal        why the master refused the last reload

The folder is ours alone (0700), because settings hold secrets and because compiled ones are unpickled. All calls touch
files: they belong into a thread where the folder may lie on a disk.
"""

import atexit
import contextlib
import errno
import fcntl
import itertools
import json
import logging
import os
import pickle
import shutil
import stat
import time
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import IO

from fastcore import durable
from fastcore_services.common.runtime.process_directory import (
    create_process_directory,
    is_alive,
    memory_directory,
    start_ticks,
)
from fastcore_services.gateway.reload.compiled import PROTOCOL, Compiled

log = logging.getLogger("fastcore.gateway")

INDEX = "index.json"
SEEN = "seen"
DRAINING = "draining"
REFUSAL = "refusal"
RUNNING = "running-"
PREFIX = "fastcore-gateway-"


class Overtaken(Exception):
    """Somebody else changed the settings meanwhile."""


class NeedsReloadError(Exception):
    """The change needs new workers, but there is no config file to read or the master cannot be signalled."""


@dataclass(frozen=True, slots=True)
class Entry:
    """One configuration. at: seconds since 1970. source: start, file, put or rollback; by: whose doing, if known."""

    number: int
    at: float
    source: str
    by: str
    routes: int
    digest: str


class History:
    """Raises OSError when the folder cannot be made or belongs to somebody else."""

    def __init__(self, folder: Path):
        durable.make_directory(folder)
        found = folder.stat()
        if found.st_uid != os.geteuid() or stat.S_IMODE(found.st_mode) & 0o077:
            raise PermissionError(1, "must be ours, and closed to everybody else (mode 0700)", str(folder))
        self.folder = folder
        self._parts = itertools.count()

    def __reduce__(self) -> tuple[type["History"], tuple[Path]]:
        return History, (self.folder,)

    def add(self, compiled: Compiled, *, source: str, by: str = "", keep: int) -> Entry:
        """Puts it in force, in all workers that watch."""
        with self._lock("index"):
            entries = self.entries()
            last = entries[-1].number if entries else 0
            entry = Entry(last + 1, time.time(), source, by, len(compiled.routes), compiled.digest)
            durable.write(self.folder / f"{entry.number}.settings", pickle.dumps(compiled, PROTOCOL))
            kept = [*entries, entry][-keep:]
            try:
                durable.write(self.folder / INDEX, json.dumps([asdict(each) for each in kept]).encode())
            except OSError as error:
                if self.current() != entry:
                    raise
                # The workers follow the new index already, and a restart reads the config file, not the history.
                log.error("reload.directory: %s; a power cut may remove number %d from it", error, entry.number)
            for gone in {each.number for each in entries} - {each.number for each in kept}:
                (self.folder / f"{gone}.settings").unlink(missing_ok=True)
        return entry

    def activate(self, compiled: Compiled, *, source: str, by: str = "") -> Entry:
        """Add `compiled` unless it is the active configuration already, and return its entry."""
        current = self.current()
        if current is not None and current.digest == compiled.digest:
            return current
        return self.add(compiled, source=source, by=by, keep=compiled.general_settings().reload.keep)

    def change(self) -> IO[bytes]:
        """Nobody else brings new settings, from when this returns until the answer is closed."""
        return self._lock("change")

    def entries(self) -> list[Entry]:
        """The oldest first; the last is in force."""
        try:
            return [Entry(**each) for each in json.loads((self.folder / INDEX).read_bytes())]
        except FileNotFoundError:
            return []
        except ValueError:
            reason = "the file is damaged; delete it to start without earlier configurations"
            raise OSError(errno.EBADMSG, reason, str(self.folder / INDEX)) from None

    def current(self) -> Entry | None:
        entries = self.entries()
        return entries[-1] if entries else None

    def load(self, number: int) -> Compiled:
        """Raises KeyError for one that is not remembered."""
        try:
            data = (self.folder / f"{number:d}.settings").read_bytes()
        except FileNotFoundError:
            raise KeyError(number) from None
        try:
            made: Compiled = pickle.loads(data)  # noqa: S301
        except (ImportError, AttributeError, EOFError, pickle.UnpicklingError):  # From another release, or damaged.
            raise KeyError(number) from None
        return made

    def saw(self, place: str) -> None:
        """The settings file has been read, as it stood there."""
        self._write(SEEN, place.encode())

    def seen(self) -> str:
        try:
            return (self.folder / SEEN).read_text()
        except FileNotFoundError:
            return ""

    def record_refusal(self, reason: str) -> None:
        """Leave the reason for a refused reload for the worker that requested it. Never raises."""
        with contextlib.suppress(OSError):
            self._write(REFUSAL, reason.encode())

    def take_refusal(self) -> str | None:
        """Return and delete the recorded reason, if there is one."""
        try:
            reason = (self.folder / REFUSAL).read_text()
        except FileNotFoundError:
            return None
        (self.folder / REFUSAL).unlink()
        return reason

    # --- no more traffic ---

    def drain(self, on: bool) -> None:
        """All workers say that no more traffic is to come, or that it may."""
        if on:
            self._write(DRAINING, b"")
        else:
            (self.folder / DRAINING).unlink(missing_ok=True)

    @property
    def draining(self) -> bool:
        return (self.folder / DRAINING).exists()

    # --- who runs what ---

    def runs(self, number: int) -> None:
        """This worker runs it now."""
        self._write(f"{RUNNING}{os.getpid()}", f"{number} {start_ticks(os.getpid())}".encode())

    def stopped(self) -> None:
        """This worker runs no more."""
        (self.folder / f"{RUNNING}{os.getpid()}").unlink(missing_ok=True)

    def running(self) -> dict[int, int]:
        """Return the configuration number of each live worker, by process ID."""
        found = {}
        for file in self.folder.glob(f"{RUNNING}*"):
            with contextlib.suppress(OSError, ValueError):
                pid = int(file.name.removeprefix(RUNNING))
                if not is_alive(pid):
                    file.unlink()
                    continue
                number, started = map(int, file.read_bytes().split())
                if started == start_ticks(pid):  # After a reboot or a container restart, another process has the ID.
                    found[pid] = number
        return found

    # --- inside ---

    def _lock(self, name: str) -> IO[bytes]:
        path = self.folder / f"{name}.lock"
        path.touch(0o600)  # Not durable: a lock file.
        lock = path.open("wb")
        fcntl.flock(lock, fcntl.LOCK_EX)
        return lock

    def _write(self, name: str, data: bytes) -> None:
        """Replace a file atomically."""
        # Not durable: the state of running processes, which every start writes again.
        part = self.folder / f".{name}.{os.getpid()}.{next(self._parts)}"
        part.touch(0o600)
        part.write_bytes(data)
        part.replace(self.folder / name)


def private_history() -> History:
    """In memory, for as long as this process lives; what killed ones have left is taken away."""
    owner = os.getpid()
    history = History(create_process_directory(PREFIX, memory_directory()))

    def remove() -> None:
        if os.getpid() == owner:  # workers inherit what is registered, and end before their master
            shutil.rmtree(history.folder, ignore_errors=True)

    atexit.register(remove)
    return history
