"""The configuration history, stored in a directory that all workers of a gateway share.

    index.json     The list of configurations; the last is active. Workers watch for its replacement.
    12.settings    Compiled configuration number 12.
    running-4711   The configuration number and start time of worker 4711.
    draining       Exists while the gateway is draining.
    seen           The versions of the config file and its includes when they were last read.
    audited        The number of the last configuration whose newly public routes have been logged.
    refusal        The reason why the master refused the last reload.
    proposal       An edit of the config file that a root master has compiled, until a worker has handled it.

The directory must have mode 0700, because the settings contain secrets and are unpickled. All methods do blocking file
I/O, so call them in a thread if the directory may be on a disk.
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
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import IO

from fastcore._internal import durable
from fastcore_services.common.process.process_directory import (
    create_process_directory,
    is_alive,
    memory_directory,
    start_ticks,
)
from fastcore_services.common.runtime.gitignore import make_ignored_directory
from fastcore_services.gateway.reload.compiled import PROTOCOL, Compiled

log = logging.getLogger("fastcore.gateway")

INDEX = "index.json"
SEEN = "seen"
DRAINING = "draining"
AUDITED = "audited"
REFUSAL = "refusal"
PROPOSAL = "proposal"
RUNNING = "running-"
PREFIX = "fastcore-gateway-"


class TokenRequiredError(Exception):
    """The API cannot change the configuration, because no `control_token` is set."""


class ConfigConflictError(Exception):
    """The active configuration is not the expected one, because of a concurrent change."""


class NeedsReloadError(Exception):
    """A configuration change requires new worker processes, but they cannot be started.

    Either the gunicorn master would have no config file from which to read the change, or it cannot be signalled.
    """


@dataclass(frozen=True, slots=True)
class Entry:
    """The metadata of one configuration in the history.

    Attributes:
        at: Unix time of activation.
        source: "start", "reload", "file", "put" or "rollback to N".
        by: Address of the client that made the change, if known.
    """

    number: int
    at: float
    source: str
    by: str
    routes: int
    digest: str


class History:
    """Stores the gateway's active and earlier configurations in a directory, numbered in order of activation.

    The constructor raises OSError if the directory cannot be created, or if another user owns it or can access it.
    """

    def __init__(self, directory: Path):
        make_ignored_directory(directory)
        info = directory.stat()
        # The history is unpickled, so no other user may write to it.
        is_open_to_others = stat.S_IMODE(info.st_mode) & (stat.S_IRWXG | stat.S_IRWXO)
        if info.st_uid != os.geteuid() or is_open_to_others:
            raise PermissionError(
                errno.EPERM,
                "the directory must be owned by the user that runs the gateway and have mode 0700",
                str(directory),
            )
        self.directory = directory
        self._temp_ids = itertools.count()

    def __reduce__(self) -> tuple[type["History"], tuple[Path]]:
        return History, (self.directory,)

    def add(self, compiled: Compiled, *, source: str, by: str = "", keep: int = 10) -> Entry:
        """Add `compiled` to the history as the active configuration, and return its entry.

        Args:
            source: What caused the change, such as "start" or "reload".
            by: The address of the client that made the change, if known.
            keep: The number of configurations to retain. Older ones are deleted.
        """
        with self._lock("index"):
            entries = self.entries()
            last_number = entries[-1].number if entries else 0
            entry = Entry(last_number + 1, time.time(), source, by, len(compiled.routes), compiled.digest)
            durable.write(self.directory / f"{entry.number}.settings", pickle.dumps(compiled, PROTOCOL))
            kept = [*entries, entry][-keep:]
            index = json.dumps([asdict(kept_entry) for kept_entry in kept])
            try:
                durable.write(self.directory / INDEX, index.encode())
            except OSError as error:
                if self.current() != entry:
                    raise
                # The new index.json is in place and only its fsync failed, so log the error and continue. Workers
                # already see the new file, and losing it in a crash is harmless because a restart reads the config
                # file.
                log.error(
                    "reload.directory: cannot sync the configuration history to disk: %s; a power cut may remove "
                    "configuration number %d from the history",
                    error,
                    entry.number,
                )
            expired = {old.number for old in entries} - {kept_entry.number for kept_entry in kept}
            for number in expired:
                (self.directory / f"{number}.settings").unlink(missing_ok=True)
        return entry

    def activate(self, compiled: Compiled, *, source: str, by: str = "") -> Entry:
        """Make `compiled` the active configuration, adding it to the history unless it is already active.

        Returns its history entry. `source` and `by` record how and by which client the change was made.
        """
        current = self.current()
        if current is not None and current.digest == compiled.digest:
            return current
        return self.add(compiled, source=source, by=by)

    def lock_changes(self) -> IO[bytes]:
        """Acquire the lock that serializes configuration changes. Close the returned file to release it."""
        return self._lock("change")

    def entries(self) -> list[Entry]:
        """Return the metadata of all stored configurations, oldest first. The last is the active configuration."""
        try:
            index = json.loads((self.directory / INDEX).read_bytes())
            return [Entry(**fields) for fields in index]
        except FileNotFoundError:
            return []
        except ValueError:
            reason = "the file is damaged; delete it to start without earlier configurations"
            raise OSError(errno.EBADMSG, reason, str(self.directory / INDEX)) from None

    def current(self) -> Entry | None:
        """Return the metadata of the active configuration, or None if the history is empty."""
        entries = self.entries()
        return entries[-1] if entries else None

    def load(self, number: int) -> Compiled:
        """Return configuration `number`. Raises KeyError if it is missing or unreadable."""
        try:
            data = (self.directory / f"{number:d}.settings").read_bytes()
            compiled: Compiled = pickle.loads(data)  # noqa: S301
        except (FileNotFoundError, ImportError, AttributeError, EOFError, pickle.UnpicklingError):
            # The file is missing or damaged, or its classes have changed.
            raise KeyError(number) from None
        return compiled

    def record_versions(self, versions: Mapping[str, str]) -> None:
        """Record the `file_version` of the config files that were last read, so that they are not reloaded again."""
        self._write(SEEN, json.dumps(versions).encode())

    def last_versions(self) -> dict[str, str]:
        """Return what `record_versions` has recorded."""
        try:
            return dict(json.loads((self.directory / SEEN).read_bytes()))
        except (FileNotFoundError, ValueError):
            return {}

    def record_refusal(self, reason: str) -> None:
        """Save the reason why the master refused a reload, so that the requesting worker can read it. Never raises."""
        with contextlib.suppress(OSError):
            self._write(REFUSAL, reason.encode())

    def take_refusal(self) -> str | None:
        """Return and delete the saved reason why the master refused the last reload. Return None if there is none."""
        try:
            reason = (self.directory / REFUSAL).read_text()
            (self.directory / REFUSAL).unlink()  # Succeeds in only one worker.
        except FileNotFoundError:
            return None
        return reason

    # --- Audits of public routes ---

    def lock_audit(self) -> IO[bytes] | None:
        """Acquire the right to audit, or return None if another worker has it. Close the file to release it."""
        try:
            return self._lock("audit", fcntl.LOCK_NB)
        except BlockingIOError:
            return None

    def record_audited(self, number: int) -> None:
        self._write(AUDITED, b"%d" % number)

    def last_audited(self) -> int:
        """Return what `record_audited` has recorded, or 0."""
        try:
            return int((self.directory / AUDITED).read_bytes())
        except (FileNotFoundError, ValueError):
            return 0

    # --- Proposals ---

    def propose(self, compiled: Compiled) -> None:
        """Pass a configuration from a root master to one worker, which applies or refuses it."""
        self._write(PROPOSAL, pickle.dumps(compiled, PROTOCOL))

    def has_proposal(self) -> bool:
        return os.path.lexists(self.directory / PROPOSAL)

    def load_proposal(self) -> Compiled:
        """Return the proposed configuration. A root master must never call this, because workers can replace it."""
        compiled: Compiled = pickle.loads((self.directory / PROPOSAL).read_bytes())  # noqa: S301
        return compiled

    def remove_proposal(self) -> None:
        (self.directory / PROPOSAL).unlink(missing_ok=True)

    # --- Draining ---

    def drain(self, on: bool) -> None:
        """Set or clear the marker that makes /readyz fail in all workers."""
        if on:
            self._write(DRAINING, b"")
        else:
            (self.directory / DRAINING).unlink(missing_ok=True)

    @property
    def draining(self) -> bool:
        return (self.directory / DRAINING).exists()

    # --- Worker state ---

    def record_running(self, number: int) -> None:
        """Record that this worker now runs configuration `number`."""
        pid = os.getpid()
        self._write(f"{RUNNING}{pid}", f"{number} {start_ticks(pid)}".encode())

    def record_stopped(self) -> None:
        """Remove this worker from the list of running workers."""
        (self.directory / f"{RUNNING}{os.getpid()}").unlink(missing_ok=True)

    def running(self) -> dict[int, int]:
        """Return the configuration number of each live worker, by process ID."""
        numbers = {}
        for file in self.directory.glob(f"{RUNNING}*"):
            with contextlib.suppress(OSError, ValueError):
                pid = int(file.name.removeprefix(RUNNING))
                if not is_alive(pid):
                    file.unlink()
                    continue
                number, started = map(int, file.read_bytes().split())
                # Compare start times, because the PID may have been reused after a reboot or a container restart.
                if started == start_ticks(pid):
                    numbers[pid] = number
        return numbers

    # --- Internals ---

    def _lock(self, name: str, flags: int = 0) -> IO[bytes]:
        """Take the exclusive lock `name`, and return the file whose closing releases it. `flags` may be LOCK_NB."""
        path = self.directory / f"{name}.lock"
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
        temporary = self.directory / f".{name}.{os.getpid()}.{next(self._temp_ids)}"
        temporary.touch(0o600)
        temporary.write_bytes(data)
        temporary.replace(self.directory / name)


def private_history() -> History:
    """Create a config history in a temporary, memory-backed directory that is deleted when this process exits.

    Also removes such directories that killed gateways have left behind.
    """
    owner = os.getpid()
    history = History(create_process_directory(PREFIX, memory_directory()))

    def remove() -> None:
        if os.getpid() == owner:  # Workers inherit this exit handler, but only the master may delete the directory.
            shutil.rmtree(history.directory, ignore_errors=True)

    atexit.register(remove)
    return history
