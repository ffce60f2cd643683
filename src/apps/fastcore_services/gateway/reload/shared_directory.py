"""The temporary directory through which the master and the workers of a gateway pass configurations to each other.

    index.json     The last few configurations from the config file; the last is current. Workers watch for it.
    12.settings    Compiled configuration number 12.
    version        The store's current version, whose settings replace those of the file.
    loaded         Exists once the gateway has loaded everything from the store.
    overlay-a1b2   A configuration from the file, compiled together with a version.
    replica.db     See `fleet.replica`.
    running-4711   The start time of worker 4711, and the configuration that it serves.
    draining       Exists while the gateway is draining.
    seen           The versions of the config file and its includes when they were last read.
    audited        The number of the last configuration whose newly public routes have been logged.
    refusal        The reason why the master refused the last reload.
    proposal       An edit of the config file that a root master has compiled, until a worker has handled it.

The directory is in memory if the system allows that, and lasts as long as the master. It must have mode 0700, because
the settings contain secrets and are unpickled.
"""

import atexit
import contextlib
import errno
import fcntl
import itertools
import json
import os
import pickle
import shutil
import stat
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import IO

import msgspec

from fastcore_services.common.process.process_directory import (
    create_process_directory,
    is_alive,
    memory_directory,
    start_ticks,
)
from fastcore_services.gateway.reload.compiled import PROTOCOL, Compiled
from fastcore_services.gateway.store.instances import Report
from fastcore_services.gateway.store.records import Version

INDEX = "index.json"
SEEN = "seen"
DRAINING = "draining"
AUDITED = "audited"
REFUSAL = "refusal"
PROPOSAL = "proposal"
RUNNING = "running-"
PREFIX = "fastcore-gateway-"
VERSION = "version"
LOADED = "loaded"
OVERLAY = "overlay-"
KEPT = 4  # Configurations of each kind. Slow workers and the audit of public routes may still need earlier ones.


@dataclass(frozen=True, slots=True)
class Entry:
    """A configuration from the config file. `source` is "start", "reload" or "file"."""

    number: int
    source: str
    digest: str


class SharedDirectory:
    """The directory at `path`. The constructor raises OSError if another user owns it or can access it."""

    def __init__(self, path: Path):
        info = path.stat()
        is_open_to_others = stat.S_IMODE(info.st_mode) & (stat.S_IRWXG | stat.S_IRWXO)
        if info.st_uid != os.geteuid() or is_open_to_others:
            raise PermissionError(
                errno.EPERM,
                "the directory must be owned by the user that runs the gateway and have mode 0700",
                str(path),
            )
        self.path = path
        self._temp_ids = itertools.count()
        self._is_loaded = False

    def __reduce__(self) -> tuple[type[SharedDirectory], tuple[Path]]:
        return SharedDirectory, (self.path,)

    # --- Configurations from the config file ---

    def activate(self, compiled: Compiled, *, source: str) -> Entry:
        """Activate `compiled` for all workers, unless it is already active, and return its entry."""
        with self.lock("index"):
            entries = self.entries()
            if entries and entries[-1].digest == compiled.digest:
                return entries[-1]
            entry = Entry(entries[-1].number + 1 if entries else 1, source, compiled.digest)
            self._write(f"{entry.number}.settings", pickle.dumps(compiled, PROTOCOL))
            entries.append(entry)
            self._write(INDEX, json.dumps([asdict(kept) for kept in entries[-KEPT:]]).encode())
            for expired in entries[:-KEPT]:
                (self.path / f"{expired.number}.settings").unlink(missing_ok=True)
        return entry

    def lock_changes(self) -> IO[bytes]:
        """Acquire the lock that serializes configuration changes. Close the returned file to release it."""
        return self.lock("change")

    def entries(self) -> list[Entry]:
        """Return the kept configurations, oldest first."""
        try:
            index = json.loads((self.path / INDEX).read_bytes())
            return [Entry(**fields) for fields in index]
        except FileNotFoundError:
            return []

    def current(self) -> Entry | None:
        """Return the current configuration, or None before the first."""
        entries = self.entries()
        return entries[-1] if entries else None

    def load(self, number: int) -> Compiled:
        """Return configuration `number`. Raises KeyError if it is missing or unreadable."""
        try:
            data = (self.path / f"{number:d}.settings").read_bytes()
            compiled: Compiled = pickle.loads(data)  # noqa: S301
        except FileNotFoundError, ImportError, AttributeError, EOFError, pickle.UnpicklingError:
            # The file is missing or damaged, or its classes have changed.
            raise KeyError(number) from None
        return compiled

    def record_versions(self, versions: Mapping[str, str]) -> None:
        """Record the `file_version` of the config files that were last read, so that they are not reloaded again."""
        self._write(SEEN, json.dumps(versions).encode())

    def last_versions(self) -> dict[str, str]:
        """Return what `record_versions` has recorded."""
        try:
            return dict(json.loads((self.path / SEEN).read_bytes()))
        except FileNotFoundError, ValueError:
            return {}

    def record_refusal(self, reason: str) -> None:
        """Save the reason why the master refused a reload, so that the requesting worker can read it. Never raises."""
        with contextlib.suppress(OSError):
            self._write(REFUSAL, reason.encode())

    def take_refusal(self) -> str | None:
        """Return and delete the saved reason why the master refused the last reload. Return None if there is none."""
        try:
            reason = (self.path / REFUSAL).read_text()
            (self.path / REFUSAL).unlink()  # Succeeds in only one worker.
        except FileNotFoundError:
            return None
        return reason

    # --- Audits of public routes ---

    def lock_audit(self) -> IO[bytes] | None:
        """Acquire the right to audit, or return None if another worker has it. Close the file to release it."""
        try:
            return self.lock("audit", fcntl.LOCK_NB)
        except BlockingIOError:
            return None

    def record_audited(self, number: int) -> None:
        self._write(AUDITED, b"%d" % number)

    def last_audited(self) -> int:
        """Return what `record_audited` has recorded, or 0."""
        try:
            return int((self.path / AUDITED).read_bytes())
        except FileNotFoundError, ValueError:
            return 0

    # --- Proposals ---

    def propose(self, compiled: Compiled) -> None:
        """Pass a configuration from a root master to one worker, which applies or refuses it."""
        self._write(PROPOSAL, pickle.dumps(compiled, PROTOCOL))

    def has_proposal(self) -> bool:
        return os.path.lexists(self.path / PROPOSAL)

    def load_proposal(self) -> Compiled:
        """Return the proposed configuration. A root master must never call this, because workers can replace it."""
        compiled: Compiled = pickle.loads((self.path / PROPOSAL).read_bytes())  # noqa: S301
        return compiled

    def remove_proposal(self) -> None:
        (self.path / PROPOSAL).unlink(missing_ok=True)

    # --- Draining ---

    def drain(self, on: bool) -> None:
        """Set or clear the marker that makes /readyz fail in all workers."""
        if on:
            self._write(DRAINING, b"")
        else:
            (self.path / DRAINING).unlink(missing_ok=True)

    @property
    def draining(self) -> bool:
        return (self.path / DRAINING).exists()

    # --- The store's version ---

    def set_version(self, version: Version | None) -> None:
        """Make the workers serve `version`. With None, they respond to all requests with 503."""
        self._write(VERSION, msgspec.json.encode(version))

    def version(self) -> Version | None:
        """Return the current version, or None while the gateway has not loaded the store or cannot trust it."""
        if not self.is_loaded:
            return None
        version: Version | None = msgspec.json.decode((self.path / VERSION).read_bytes(), type=Version | None)
        return version

    def mark_loaded(self) -> None:
        if not self.is_loaded:
            self._write(LOADED, b"")

    @property
    def is_loaded(self) -> bool:
        self._is_loaded = self._is_loaded or (self.path / LOADED).exists()
        return self._is_loaded

    def load_overlay(self, key: str) -> Compiled | None:
        """Return what `save_overlay` has saved. A root master must never call this, because workers write the file."""
        try:
            compiled: Compiled = pickle.loads((self.path / f"{OVERLAY}{key}").read_bytes())  # noqa: S301
        except FileNotFoundError:
            return None
        return compiled

    def save_overlay(self, key: str, compiled: Compiled) -> None:
        """Save a configuration for the other workers, and delete the oldest. The caller holds the lock "overlay"."""
        self._write(f"{OVERLAY}{key}", pickle.dumps(compiled, PROTOCOL))
        oldest_first = sorted(self.path.glob(f"{OVERLAY}*"), key=lambda file: file.stat().st_mtime_ns)
        for expired in oldest_first[:-KEPT]:
            expired.unlink()

    # --- Workers ---

    def record_running(self, report: Report) -> None:
        """Record what this worker now serves."""
        pid = os.getpid()
        self._write(f"{RUNNING}{pid}", msgspec.json.encode((start_ticks(pid), report)))

    def record_stopped(self) -> None:
        """Remove this worker from the list of running workers."""
        (self.path / f"{RUNNING}{os.getpid()}").unlink(missing_ok=True)

    def reports(self) -> dict[int, Report]:
        """Return what each live worker serves, by process ID. Workers that drain are not included."""
        reports = {}
        for file in self.path.glob(f"{RUNNING}*"):
            with contextlib.suppress(OSError):
                pid = int(file.name.removeprefix(RUNNING))
                if not is_alive(pid):
                    file.unlink()
                    continue
                started, report = msgspec.json.decode(file.read_bytes(), type=tuple[int, Report])
                if started == start_ticks(pid):  # Otherwise another process has the ID of a worker that was killed.
                    reports[pid] = report
        return reports

    # --- Files ---

    def lock(self, name: str, flags: int = 0) -> IO[bytes]:
        """Take the exclusive lock `name`, and return the file whose closing releases it. `flags` may be LOCK_NB."""
        path = self.path / f"{name}.lock"
        path.touch(0o600)  # Not durable: a lock file has no contents, so it needs no fsync.
        lock = path.open("wb")
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | flags)
        except OSError:
            lock.close()
            raise
        return lock

    def _write(self, name: str, data: bytes) -> None:
        """Replace a file atomically."""
        # Not durable: the files written here hold runtime state that is recreated at every start, so they need no
        # fsync.
        temporary = self.path / f".{name}.{os.getpid()}.{next(self._temp_ids)}"
        temporary.touch(0o600)
        temporary.write_bytes(data)
        temporary.replace(self.path / name)


def private_directory() -> SharedDirectory:
    """Create a directory that is deleted when this process exits, and remove those of gateways that were killed."""
    owner = os.getpid()
    directory = SharedDirectory(create_process_directory(PREFIX, memory_directory()))

    def remove() -> None:
        if os.getpid() == owner:  # Workers inherit this exit handler, but only the master may delete the directory.
            shutil.rmtree(directory.path, ignore_errors=True)

    atexit.register(remove)
    return directory
