"""Applies configuration changes in one worker. They come from the config file, the control plane or the history.

The worker that receives a change validates it in a helper process (`compiler`), applies it to itself, and only then
adds it to the history, from which the other workers take it. For a change that needs new workers it sends HUP to the
master, which reads the config file and either adds the entry or records why it refused.
"""

import contextlib
import errno
import gc
import logging
import os
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import gevent
import gevent.lock
from gevent.socket import wait_read

from fastcore import durable
from fastcore._internal.filewatch import FolderWatch
from fastcore.metrics import Metrics
from fastcore.shm import RegionError
from fastcore_services.common.config.damage import EMPTY_CONFIG, is_empty
from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.config.referenced_files import file_version, sync_files
from fastcore_services.common.config.settings_file import FileError, read_settings
from fastcore_services.common.runtime import background, listeners
from fastcore_services.common.runtime.exits import CommandError
from fastcore_services.common.runtime.plan import values_of, verify_unchanged
from fastcore_services.common.runtime.threads import in_thread
from fastcore_services.gateway.config.model import Route
from fastcore_services.gateway.config.restart_required import RESTART_ONLY, at_start_only
from fastcore_services.gateway.data.plane import PREFIX, DataPlane
from fastcore_services.gateway.reload.compiled import Compiled, verify_revocations_move
from fastcore_services.gateway.reload.compiler import Compiler
from fastcore_services.gateway.reload.history import Entry, NeedsReloadError, Overtaken
from fastcore_services.gateway.reload.source import Origin
from fastcore_services.gateway.time_slicing import Turns

log = logging.getLogger("fastcore.gateway")

FOLLOW_SECONDS = 5.0  # that a change waits for all workers before it is answered
RELOAD_SECONDS = 60.0  # How long a change waits for the master to commit or refuse a reload.
LOOK_SECONDS = 5.0  # between looks at the file where the kernel tells nothing, as on a network's file system
RETRY_SECONDS = 1.0
CONTROL = ("control_token", "control_hosts", "audit_log")  # what the control plane is made of
PASSING = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
RUNNING_POLL = 0.005
TURN_SECONDS = (
    0.0001  # of putting in force 5,000 routes, which takes 50 ms: requests meanwhile wait no longer than this
)


class Reloader:
    """Of one worker. changed: called after other settings of the control plane have come into force."""

    def __init__(self, origin: Origin, plane: DataPlane, metrics: Metrics, changed: Callable[[], None]):
        self._origin, self._plane, self._metrics, self._changed = origin, plane, metrics, changed
        self._history = origin.history
        self._compiler = Compiler(origin.file, origin.flags)
        self.number = origin.entry.number
        self._tried = self.number
        self._known: dict[bytes, Route] = origin.known
        self._greenlets: list[Any] = []
        self._applying = gevent.lock.RLock()
        self._is_following = False
        self._changes = metrics.counter(f"{PREFIX}_config_changes", "Configurations this worker put in force")
        self._failures = metrics.counter(f"{PREFIX}_config_failures", "Configurations a worker could not put in force")
        self._rejected = metrics.counter(
            f"{PREFIX}_config_rejected", "Settings that were refused for what is wrong in them"
        )
        self._number = metrics.gauge(f"{PREFIX}_config_number", "The configuration in force, as one worker runs it")

    def start(self) -> None:
        watch = FolderWatch(self._history.folder)
        self._history.runs(self.number)
        _settle()
        self._is_following = True
        self._greenlets = [background.spawn(self._follow, watch)]
        if self._origin.file is not None and self._plane.settings.reload.watch:
            self._greenlets.append(background.spawn(self._watch_file, Path(self._origin.file)))

    def stop_following(self) -> None:
        """Apply no more changes. Control requests in flight still need the compiler."""
        self._is_following = False
        for greenlet in self._greenlets:
            greenlet.kill(block=False)
        self._history.stopped()

    def stop(self) -> None:
        self.stop_following()
        self._compiler.stop()

    # --- for the control plane ---

    def put(self, text: str, *, by: str, save: bool = True, expect: int | None = None) -> dict[str, Any]:
        """Check it, save it in the settings file, put it in force in all workers.

        Raises InvalidSettingsError, Overtaken, NeedsReloadError, or OSError if a write or the check failed. Nothing has
        changed after an error.
        """
        return self._change(text, "put", by, save, expect)

    def roll_back(self, number: int, *, by: str, save: bool = True) -> dict[str, Any]:
        """Apply the text of an earlier configuration, as `put` does. Raises KeyError if it is not in the history."""
        text = in_thread(self._history.load, number).text
        if is_empty(text):  # The gateway started without a config file.
            text = "{}\n"
        return self._change(text, f"rollback to {number}", by, save, None)

    def entries(self) -> list[Entry]:
        return in_thread(self._history.entries)

    def running(self) -> dict[int, int]:
        return in_thread(self._history.running)

    @property
    def draining(self) -> bool:
        return self._history.draining

    def drain(self, on: bool) -> None:
        in_thread(self._history.drain, on)

    def describe(self, number: int | None = None) -> dict[str, Any]:
        """Every setting of a configuration with its origin, secrets masked; of what runs here if none is named. Raises
        KeyError."""
        compiled: Compiled = in_thread(self._history.load, self.number if number is None else number)
        return self._compiler.describe(compiled.text)

    def compare(self, before: int, after: int) -> dict[str, dict[str, Any]]:
        """Settings that differ: {path: {"from", "to"}}; None for what is not there. Raises KeyError."""
        old, new = self.describe(before), self.describe(after)
        none: dict[str, Any] = {"value": None}
        found = {
            path: {"from": old.get(path, none)["value"], "to": new.get(path, none)["value"]} for path in {**old, **new}
        }
        return {path: change for path, change in found.items() if change["from"] != change["to"]}

    # --- new settings ---

    def _change(self, text: str, source: str, by: str, save: bool, expect: int | None) -> dict[str, Any]:
        began = time.monotonic()
        file = Path(self._origin.file).resolve() if save and self._origin.file is not None else None
        try:
            if is_empty(text):  # A failed template or download would otherwise remove every route.
                raise InvalidSettingsError("the settings must not be empty; send {} to use the defaults")
            if self._plane.settings.control_token is None:
                self._compiler.check_unprivileged(text, self._active().text)
            compiled = self._compiler.compile(text)
            with in_thread(self._history.change):
                current = self._history.current()
                if expect is not None and current and expect != current.number:
                    raise Overtaken(f"number {current.number} is in force, not {expect}")
                needs = self._verify_change(compiled, has_file=file is not None)
                with self._saved(file, text):
                    entry = self._reload_master(compiled, needs) if needs else self._apply(compiled, source, by)
        except InvalidSettingsError:
            self._rejected.inc()
            raise
        result = {"saved": file is not None, **({"new_workers_for": needs} if needs else {})}
        if entry is None:
            return {"in_force": False, **result}
        decided = time.monotonic()
        running = self._await_workers(entry.number)
        return {
            "in_force": all(number >= entry.number for number in running.values()),
            "number": entry.number,
            **result,
            "workers": {str(pid): number for pid, number in running.items()},
            "checked_ms": round((decided - began) * 1000, 1),
            "spread_ms": round((time.monotonic() - decided) * 1000, 1),
        }

    def _active(self) -> Compiled:
        """Return the active configuration. This worker may still run an older one."""
        try:
            return in_thread(self._history.load, (self._history.current() or self._origin.entry).number)
        except KeyError:  # Another release wrote the entry.
            return self._origin.compiled

    def _verify_change(self, compiled: Compiled, *, has_file: bool) -> list[str]:
        """Return the changed settings that need new workers. Raises InvalidSettingsError or NeedsReloadError.

        The master would refuse the same changes, but a refusal can keep a stock gunicorn master busy for a long time.
        """
        old, new = self._active().general_settings(), compiled.general_settings()
        needs = at_start_only(old, new)
        if needs:
            verify_unchanged(values_of(old, RESTART_ONLY), values_of(new, RESTART_ONLY))
            in_thread(verify_revocations_move, old, new)
            if not has_file:
                raise NeedsReloadError(
                    f"new workers are needed for {', '.join(needs)}, and they read the settings file"
                )
            _verify_master_can_be_signalled(needs)
            try:
                listeners.probe_added(new.addresses(), old.addresses())
            except CommandError as error:
                raise InvalidSettingsError(str(error)) from None
        return needs

    @contextlib.contextmanager
    def _saved(self, file: Path | None, text: str) -> Iterator[None]:
        """Write `text` to the config file, if one is given, and restore the previous text if the block fails."""
        if file is None:
            yield
            return
        previous = in_thread(_read_if_exists, file)
        try:
            in_thread(durable.write, file, text.encode())
            yield
        except Exception:
            # A failed write has changed the file only if the sync of its directory failed.
            if previous is not None and in_thread(_read_if_exists, file) != previous:
                try:
                    in_thread(durable.write, file, previous)
                finally:
                    in_thread(self._history.saw, file_version(str(file)))
            raise

    def _apply(self, compiled: Compiled, source: str, by: str) -> Entry:
        """Apply a change in this worker, and then publish it to the others. The caller holds the history's change lock.

        Raises:
            InvalidSettingsError, OSError: The change cannot be applied or recorded. The previous settings stay.
        """
        with self._applying:
            previous = self._active()
            is_applied = False
            if self._is_following and previous.digest != compiled.digest:
                try:
                    is_applied = self._switch_to(compiled)
                except (ValueError, RegionError) as error:
                    raise InvalidSettingsError(str(error)) from None
            try:
                if self._origin.file is not None:
                    in_thread(self._history.saw, file_version(self._origin.file))
                entry = in_thread(self._history.activate, compiled, source=source, by=by)
            except OSError:
                if is_applied:
                    self._switch_to(previous)
                raise
            if is_applied:
                self._now_running(entry)
        if previous.digest != compiled.digest:
            for warning in compiled.warnings:
                log.warning("%s", warning)
        return entry

    def _start_workers(self, needs: list[str]) -> None:
        log.info("settings: new workers start for %s", ", ".join(needs))
        os.kill(os.getppid(), signal.SIGHUP)

    def _reload_master(self, compiled: Compiled, needs: list[str]) -> Entry | None:
        """Have the master reload the config file. Return the new entry, or None if the outcome is not known in time.

        Raises:
            InvalidSettingsError: The master refused the reload.
        """
        checked = self._history.current()
        self._history.take_refusal()
        self._start_workers(needs)
        until = time.monotonic() + RELOAD_SECONDS
        while time.monotonic() < until:
            gevent.sleep(RUNNING_POLL)
            if (reason := self._history.take_refusal()) is not None:
                raise InvalidSettingsError(reason)
            if (entry := self._history.current()) != checked:
                checked = entry
                if self._active().text == compiled.text:  # Otherwise it comes from an earlier HUP.
                    return entry
        return None

    def _await_workers(self, number: int) -> dict[int, int]:
        """What each worker runs, once all run this; or after FOLLOW_SECONDS."""
        until = time.monotonic() + FOLLOW_SECONDS
        while True:
            running = self._history.running()
            if all(runs >= number for runs in running.values()) or time.monotonic() > until:
                return running
            gevent.sleep(RUNNING_POLL)

    # --- the settings file ---

    def _watch_file(self, file: Path) -> None:
        watch: FolderWatch | None = None
        while True:
            try:
                watch = watch or FolderWatch(file.parent)
                if watch.read() is None:
                    watch = None
                if self._metrics.leads():
                    self._look(file)
            except OSError as error:  # no descriptors left, perhaps: it is looked at again
                log.error("settings file: %s", error)
                watch = None
            if watch is None:
                gevent.sleep(LOOK_SECONDS)
            else:
                with contextlib.suppress(TimeoutError):
                    wait_read(watch.fileno(), timeout=LOOK_SECONDS)

    def _look(self, file: Path) -> None:
        """One worker does it for all; the history says what was seen, so that another can take over."""
        with in_thread(self._history.change):
            place = file_version(str(file))
            if place and place != self._history.seen():
                self._take(file, place)
                in_thread(self._history.saw, place)

    def _take(self, file: Path, place: str) -> None:
        try:
            text = in_thread(read_settings, str(file))
            if is_empty(text):  # An editor may have truncated the file; its next write triggers another reload.
                log.error("settings refused, the running ones stay:\n%s: %s", file, EMPTY_CONFIG)
                return
            in_thread(sync_files, [str(file)])
            compiled = self._compiler.compile(text)
            if self._history.seen() == place:  # A HUP has made the master read the same file in the meantime.
                return
            if needs := self._verify_change(compiled, has_file=True):
                self._start_workers(needs)
            else:
                self._apply(compiled, "file", "")
        except (InvalidSettingsError, FileError, NeedsReloadError) as error:
            self._rejected.inc()
            log.error("settings refused, the running ones stay:\n%s", error)
        except OSError as error:
            log.error("settings: %s; the running ones stay", error)

    # --- what the history says ---

    def _follow(self, watch: FolderWatch) -> None:
        while True:
            try:
                with self._applying:
                    if self._catch_up():
                        continue
            except OSError as error:
                log.error("settings: %s; tried again", error)
                gevent.sleep(RETRY_SECONDS)
                continue
            self._number.set(self.number if self._metrics.leads() else 0)
            with contextlib.suppress(TimeoutError):  # now and then without a reason: another worker may lead
                wait_read(watch.fileno(), timeout=LOOK_SECONDS)
            if watch.read() is None:  # the folder is gone, and the gateway with it
                return

    def _catch_up(self) -> bool:
        """Put in force what the history says; false if it is. Raises OSError for what may be over in a moment."""
        entry = self._history.current()
        if entry is None or entry.number <= self._tried:
            return False
        try:
            self._put_in_force(entry)
        except Exception as error:
            if isinstance(error, OSError) and error.errno in PASSING:
                raise
            self._failures.inc()
            log.exception("settings: number %d cannot be put in force; this worker runs %d", entry.number, self.number)
        self._tried = entry.number
        return True

    def _put_in_force(self, entry: Entry) -> None:
        if self._switch_to(in_thread(self._history.load, entry.number)):
            self._now_running(entry)
        else:
            log.info("settings: number %d is for new workers", entry.number)

    def _switch_to(self, compiled: Compiled) -> bool:
        """Serve with `compiled`. Return False, and change nothing, if that needs a new worker."""
        turn = Turns(TURN_SECONDS)
        turn.begin()
        settings, known = compiled.settings(self._known, turn)
        before = self._plane.settings
        if at_start_only(before, settings):
            return False
        self._plane.follow(settings, turn)
        self._known = known
        _settle()
        if any(getattr(before, name) != getattr(settings, name) for name in CONTROL):
            self._changed()
        return True

    def _now_running(self, entry: Entry) -> None:
        self.number = self._tried = entry.number
        self._changes.inc()
        if self._is_following:
            self._history.runs(entry.number)
        log.info("settings: number %d in force (%s)", entry.number, entry.source)


def _verify_master_can_be_signalled(needs: list[str]) -> None:
    """Raise NeedsReloadError if the master runs as another user, as it does under `gunicorn --user`."""
    try:
        os.kill(os.getppid(), 0)
    except PermissionError:
        raise NeedsReloadError(
            f"changing {', '.join(needs)} needs new workers, and the master runs as another user; "
            f"make the change in the config file and send HUP to process {os.getppid()}"
        ) from None


def _settle() -> None:
    """What is there now is there to stay: the garbage collector need not look through thousands of routes again and
    again (60 ms for 5,000, in which no request moves). Reference counts free them all the same when they go."""
    gc.collect()
    gc.freeze()


def _read_if_exists(file: Path) -> bytes | None:
    return file.read_bytes() if file.exists() else None
