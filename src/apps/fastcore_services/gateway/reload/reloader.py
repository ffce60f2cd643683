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
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import gevent
import gevent.lock
from gevent.socket import wait_read

from fastcore._internal.filewatch import DirectoryWatch
from fastcore.metrics import Metrics
from fastcore.shm import RegionError
from fastcore_client._shared.exits import CommandError
from fastcore_services.common.config.damage import EMPTY_CONFIG, is_empty
from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.config.referenced_files import file_version, sync_files
from fastcore_services.common.config.settings_file import FileError, read_settings
from fastcore_services.common.process import accepted_files, listeners
from fastcore_services.common.process.plan import values_of, verify_unchanged
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.file_watch import WriterCheck
from fastcore_services.common.runtime.threads import in_thread
from fastcore_services.gateway.config.model import Route
from fastcore_services.gateway.config.restart_required import RESTART_ONLY, changes_needing_new_workers
from fastcore_services.gateway.data.plane import PREFIX, DataPlane
from fastcore_services.gateway.explain.request import Request
from fastcore_services.gateway.reload.compiled import Compiled, verify_revocations_move
from fastcore_services.gateway.reload.compiler import Compiler
from fastcore_services.gateway.reload.editable import PLACEHOLDER
from fastcore_services.gateway.reload.exposure_audit import ExposureAudit
from fastcore_services.gateway.reload.history import ConfigConflictError, Entry, NeedsReloadError, TokenRequiredError
from fastcore_services.gateway.reload.htpasswd import find_changed_files, refresh_users
from fastcore_services.gateway.reload.saving import contents_to_save, read_if_exists, write_changed
from fastcore_services.gateway.reload.source import ConfigSource
from fastcore_services.gateway.time_slicing import TimeSlicer

log = logging.getLogger("fastcore.gateway")

# How long an admin request that changes the configuration waits for all workers to apply the change.
PROPAGATION_SECONDS = 5.0
# How long an admin request that changes the configuration waits for the master process to accept or refuse the reload.
RELOAD_SECONDS = 60.0
POLL_SECONDS = 5.0  # Polling interval for file systems without change notifications, such as NFS.
RETRY_SECONDS = 1.0
HTPASSWD_POLL_SECONDS = 1.0
INCLUDE_POLL_SECONDS = 0.5
WRITER_POLL_SECONDS = 0.1
# Changing these settings rebuilds the control plane.
CONTROL_SETTINGS = (
    "control_token",
    "control_token_alternate",
    "metrics_token",
    "control_hosts",
    "console",
    "audit_log",
)
TRANSIENT_ERRNOS = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
WORKER_POLL_SECONDS = 0.005
# A reload yields to the event loop after this much work, so that requests are still served. A proxied request waits for
# at least two slices, so they must be much shorter than its normal latency of about 0.2 ms.
TIME_SLICE_SECONDS = 0.00002
REFUSAL_MESSAGE = "new settings refused; keeping the active configuration. Fix these errors:\n%s"


class Reloader:
    """Keeps one worker's configuration up to date.

    Args:
        on_control_change: Called after a change to the control plane's settings has been applied.
    """

    def __init__(
        self, config_source: ConfigSource, plane: DataPlane, metrics: Metrics, on_control_change: Callable[[], None]
    ):
        self._config_source = config_source
        self._plane = plane
        self._metrics = metrics
        self._on_control_change = on_control_change
        self._history = config_source.history
        self._compiler = Compiler(config_source.file, config_source.flags)
        self._audit = ExposureAudit(self._history, self._compiler)
        self.number = config_source.entry.number
        self._last_attempted = self.number  # The newest configuration that this worker has applied or failed to apply.
        self._route_cache: dict[bytes, Route] = config_source.route_cache
        self._loaded: tuple[Entry, Compiled] | None = None
        self._greenlets: list[Any] = []
        self._writers = WriterCheck()
        self._applying = gevent.lock.RLock()
        self._is_following = False
        self._changes = metrics.counter(f"{PREFIX}_config_changes", "Configuration changes applied by workers")
        self._failures = metrics.counter(f"{PREFIX}_config_failures", "Configurations that a worker failed to apply")
        self._rejected = metrics.counter(f"{PREFIX}_config_rejected", "Configurations rejected as invalid")
        self._number = metrics.gauge(f"{PREFIX}_config_number", "Number of the leader worker's active configuration")

    def start(self) -> None:
        """Start watching for configurations that other workers activate, and for file edits if `reload.watch` is
        set.
        """
        watch = DirectoryWatch(self._history.directory)
        self._history.record_running(self.number)
        _freeze_gc()
        self._is_following = True
        self._greenlets = [
            background.spawn(self._watch_history, watch),
            background.spawn(self._watch_htpasswd),
            background.spawn(self._audit.run),
        ]
        source = self._config_source
        # If the workers have dropped root, the master watches the file instead.
        if source.file is not None and self._plane.settings.reload.watch and not source.drops_root:
            self._greenlets.append(background.spawn(self._watch_file, Path(source.file)))

    def stop_following(self) -> None:
        """Stop watching for configuration changes, and remove this worker from the list of running workers.

        The child process that validates configurations keeps running, because unfinished admin requests may need it.
        """
        self._is_following = False
        for greenlet in self._greenlets:
            greenlet.kill(block=False)
        self._history.record_stopped()

    def stop(self) -> None:
        self.stop_following()
        self._compiler.stop()

    # --- Control plane ---

    def put(self, text: str, *, by: str, save: bool = True, expect: int | None = None) -> dict[str, Any]:
        """Validate the settings in `text` and apply them in all workers. After an error, nothing has changed.

        Args:
            by: The client's address, for the history.
            save: Also write `text` to the config file.
            expect: Apply the change only if this configuration number is active.

        Raises:
            InvalidSettingsError: The settings are invalid.
            ConfigConflictError: The active configuration is not `expect`.
            NeedsReloadError: The change needs new workers, which cannot be started.
            OSError: A write or the validation process failed.
        """
        # PLACEHOLDER stands for a masked secret. Without a token, skip restoring them, because `_change` refuses the
        # request.
        if PLACEHOLDER in text and self._plane.settings.control_token is not None:
            text = self._compiler.restore_secrets(text, self._active())
        return self._change(text, included={}, source="put", by=by, save=save, expect=expect)

    def roll_back(self, number: int, *, by: str, save: bool = True, expect: int | None = None) -> dict[str, Any]:
        """Apply the earlier configuration `number` in all workers. Raises KeyError if it is not in the history.

        Args:
            by: The address of the requesting client, which is recorded in the history.
            save: Also write the restored configuration to the config file and to the files that it includes.
            expect: Apply the change only if this configuration number is active.
        """
        compiled = in_thread(self._history.load, number)
        # An empty text means that the gateway started without a config file, so restore the default settings.
        text = "{}\n" if is_empty(compiled.text) else compiled.text
        return self._change(text, compiled.included, f"rollback to {number}", by, save, expect)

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
        """Return the value and source of each setting, with secrets masked.

        `number` defaults to this worker's configuration. Raises KeyError if it is not in the history.
        """
        if number is None:
            number = self.number
        compiled = in_thread(self._history.load, number)
        return self._compiler.describe(compiled)

    def editable(self, number: int) -> Any:
        """Return the config file of configuration `number` in the form that `put` accepts. Raises KeyError."""
        return self._compiler.editable(in_thread(self._history.load, number))

    def compare(self, before: int, after: int) -> dict[str, dict[str, Any]]:
        """Return the settings that differ between the configurations numbered `before` and `after`.

        The result is {setting path: {"from": old value, "to": new value}}. An absent setting has the value None.

        Raises KeyError if either configuration is not in the history.
        """
        return self._compiler.compare(*(in_thread(self._history.load, number) for number in (before, after)))

    def explain(self, request: Request) -> dict[str, Any]:
        """Return how the active configuration would handle `request`. Raises OSError if the helper process fails."""
        return self._compiler.explain(self._active(), request)

    # --- Making changes ---

    def _change(
        self, text: str, included: dict[str, bytes], source: str, by: str, save: bool, expect: int | None
    ) -> dict[str, Any]:
        """Validate and activate the configuration `text`, and return the reply of the control plane.

        With `save`, also write it to the config files. `expect` is the number of the configuration that it replaces.
        """
        # A configuration can read files and load code, so not every local user may change it.
        if self._plane.settings.control_token is None:
            raise TokenRequiredError(
                "changing the configuration through the API requires a token; set control_token in the config file or "
                "FASTCORE_GATEWAY_CONTROL_TOKEN, or edit the config file instead"
            )
        started = time.monotonic()
        file = None
        if save and self._config_source.file is not None:
            file = Path(self._config_source.file).resolve()
        if file is not None and self._config_source.drops_root:
            raise NeedsReloadError("with `user`, workers cannot write the config file; edit it, or send save=false")
        try:
            # Reject an empty config. It usually comes from a failed deployment script, and applying it would remove
            # every route.
            if is_empty(text):
                raise InvalidSettingsError("the settings must not be empty; send {} to use the defaults")
            compiled = self._compiler.compile(text, included)
            with in_thread(self._history.lock_changes):
                current = self._history.current()
                if expect is not None and current and expect != current.number:
                    raise ConfigConflictError(
                        f"the change is based on configuration {expect}, but configuration {current.number} is "
                        "active; fetch the active one with GET /config and retry"
                    )
                restart_keys = self._verify_change(compiled, has_file=file is not None)
                contents = in_thread(contents_to_save, file, text, included) if file else {}
                with self._saved(contents):
                    if restart_keys:
                        entry = self._reload_master(compiled, restart_keys)
                    else:
                        entry = self._apply(compiled, source, by)
        except InvalidSettingsError:
            self._rejected.inc()
            raise
        details: dict[str, Any] = {"saved": file is not None}
        if restart_keys:
            details["worker_restart_keys"] = restart_keys
        if entry is None:  # The master has not finished the reload in time, so the outcome is unknown.
            return {"active": False, **details}
        committed = time.monotonic()
        running = self._await_workers(entry.number)
        return {
            "active": all(number >= entry.number for number in running.values()),
            "number": entry.number,
            **details,
            "workers": {str(pid): number for pid, number in running.items()},
            "validation_ms": round((committed - started) * 1000, 1),
            "propagation_ms": round((time.monotonic() - committed) * 1000, 1),
        }

    def _active(self) -> Compiled:
        """Return the newest configuration in the shared history, which this worker may not have applied yet."""
        try:
            return self._load(self._history.current() or self._config_source.entry)
        except KeyError:  # The history entry is unreadable, for example because another fastcore version wrote it.
            return self._config_source.compiled

    def _load(self, entry: Entry) -> Compiled:
        """Return a configuration from the history, or raise KeyError. The last is kept, as unpickling holds the GIL."""
        if self._loaded is None or self._loaded[0] != entry:
            self._loaded = entry, in_thread(self._history.load, entry.number)
        return self._loaded[1]

    def _verify_change(self, compiled: Compiled, *, has_file: bool) -> list[str]:
        """Check that the configuration `compiled` can be applied, and return the changed settings that need new
        workers.

        Raises InvalidSettingsError or NeedsReloadError if it cannot. The master process repeats these checks, but
        failing here avoids a refused reload, which can block the master for a long time when run by the `gunicorn`
        command.
        """
        old = self._active().general_settings()
        new = compiled.general_settings()
        restart_keys = changes_needing_new_workers(old, new)
        if restart_keys:
            verify_unchanged(values_of(old, RESTART_ONLY), values_of(new, RESTART_ONLY))
            in_thread(verify_revocations_move, old, new)
            if not has_file:
                raise NeedsReloadError(
                    f"changing {', '.join(restart_keys)} needs new workers, but the change would not be saved to a "
                    "file for them to read; run the gateway with a config file, and omit save=false from the request"
                )
            _verify_master_can_be_signalled(restart_keys)
            try:
                listeners.probe_added(new.addresses(), old.addresses())
            except CommandError as error:
                raise InvalidSettingsError(str(error)) from None
        return restart_keys

    @contextlib.contextmanager
    def _saved(self, contents: dict[Path, bytes | None]) -> Iterator[None]:
        """Write `contents` to the config files, and restore the previous ones if the block fails."""
        previous = {file: in_thread(read_if_exists, file) for file in contents}
        try:
            in_thread(write_changed, contents)
            yield
        except Exception:
            if any(in_thread(read_if_exists, file) != data for file, data in previous.items()):
                try:
                    in_thread(write_changed, previous)
                finally:
                    # Restoring the files must not look like an edit, which would cause another reload.
                    in_thread(self._record_current_versions, self._history.last_versions())
            raise

    def _record_current_versions(self, listings: Iterable[str]) -> None:
        if (file := self._config_source.file) is not None:
            self._history.record_versions({each: file_version(each) for each in (file, *listings)})

    def _apply(self, compiled: Compiled, source: str, by: str) -> Entry:
        """Apply a change in this worker, and then publish it to the others. The caller holds the history's change lock.

        Raises:
            InvalidSettingsError, OSError: The change cannot be applied or recorded. The old settings stay.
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
                # Record the files' versions, so that the watcher does not take this change for another edit.
                in_thread(self._record_current_versions, compiled.versions)
                entry = in_thread(self._history.activate, compiled, source=source, by=by)
            except OSError:
                if is_applied:
                    self._switch_to(previous)
                raise
            # Keep a copy of the accepted files for a restart after a crash. A root master does that itself.
            if self._config_source.file is not None and not self._config_source.drops_root:
                in_thread(accepted_files.save, compiled.files(self._config_source.file))
            if is_applied:
                self._loaded = entry, compiled
                self._record_applied(entry)
        if previous.digest != compiled.digest:
            for warning in compiled.warnings:
                log.warning("%s", warning)
        return entry

    def _start_workers(self, restart_keys: list[str]) -> None:
        log.info("settings: starting new workers to apply %s", ", ".join(restart_keys))
        os.kill(os.getppid(), signal.SIGHUP)

    def _reload_master(self, compiled: Compiled, restart_keys: list[str]) -> Entry | None:
        """Send SIGHUP to the master process, so that it reloads the config file and starts new workers.

        Returns the new config history entry, or None if the master has not finished within RELOAD_SECONDS.

        Raises:
            InvalidSettingsError: The master refused the reload.
        """
        last_seen_entry = self._history.current()
        self._history.take_refusal()  # Discard the refusal of an earlier reload.
        self._start_workers(restart_keys)
        deadline = time.monotonic() + RELOAD_SECONDS
        while time.monotonic() < deadline:
            gevent.sleep(WORKER_POLL_SECONDS)
            if (reason := self._history.take_refusal()) is not None:
                raise InvalidSettingsError(reason)
            if (entry := self._history.current()) != last_seen_entry:
                last_seen_entry = entry
                # A new configuration became active. Check that it is the one requested here, because the master may
                # have been finishing an earlier reload.
                if self._active().text == compiled.text:
                    return entry
        return None

    def _await_workers(self, number: int) -> dict[int, int]:
        """Wait up to PROPAGATION_SECONDS for all workers to apply configuration `number`.

        Returns the number of each worker's active configuration, by process ID.
        """
        deadline = time.monotonic() + PROPAGATION_SECONDS
        while True:
            running = self._history.running()
            if all(applied >= number for applied in running.values()) or time.monotonic() > deadline:
                return running
            gevent.sleep(WORKER_POLL_SECONDS)

    # --- Watching files ---

    def _watch_htpasswd(self) -> None:
        """Poll the htpasswd files, and apply changed users in this worker. A file that is being written must wait."""
        writers = WriterCheck()
        while True:
            background.wait_for_tick(HTPASSWD_POLL_SECONDS)
            with self._applying:
                files = set(find_changed_files(self._plane.settings).values())
                files -= writers.find_incomplete(files)
                if not files:
                    continue
                try:
                    settings = in_thread(refresh_users, self._plane.settings, files)
                    if settings is not self._plane.settings:
                        self._plane.reconfigure(settings, TimeSlicer(TIME_SLICE_SECONDS))
                except (OSError, ValueError, RegionError) as error:
                    log.error("cannot apply the changes in %s: %s; retrying", ", ".join(files), error)

    def _watch_file(self, file: Path) -> None:
        """Reload the config file whenever it or an included file is edited. This never returns."""
        watch: DirectoryWatch | None = None
        while True:
            seconds = POLL_SECONDS
            try:
                watch = watch or DirectoryWatch(file.parent)
                if watch.read() is None:  # The directory is gone, so poll until it can be watched again.
                    watch = None
                # Only one worker applies an edit. It retries for as long as a file is still being written.
                while in_thread(self._is_edited) and self._handles_edits() and not self._check_file():
                    gevent.sleep(WRITER_POLL_SECONDS)
                # Included files may be in other directories, which are not watched, so poll more often.
                if len(self._history.last_versions()) > 1:
                    seconds = INCLUDE_POLL_SECONDS
            except OSError as error:  # The error may be transient, such as EMFILE, so retry later.
                log.error("cannot watch the config file: %s", error)
                watch = None
            if watch is None:
                gevent.sleep(seconds)
            else:
                with contextlib.suppress(TimeoutError):
                    # The timeout ends at the next multiple of `seconds` on the clock.
                    wait_read(watch.fileno(), timeout=seconds - time.time() % seconds)

    def _is_edited(self) -> bool:
        versions = self._history.last_versions()
        return not versions or _differ(versions)

    def _handles_edits(self) -> bool:
        """Return whether this worker applies edits of the config file. The metrics leader may be draining."""
        return min(self.running(), default=os.getpid()) == os.getpid()

    def _check_file(self) -> bool:
        """Reload the config file if it or an included file has changed. Return False if one is still being written.

        The files' last versions are stored in the history, so that another worker can take over watching them.
        """
        file = self._config_source.file
        assert file is not None
        with in_thread(self._history.lock_changes):
            versions = {each: file_version(each) for each in (file, *self._history.last_versions())}
            # The version of a missing file is empty.
            if versions[file] and versions != self._history.last_versions():
                if self._writers.must_wait(versions):
                    return False
                self._reload_file(file, versions)
                in_thread(self._history.record_versions, versions)
        return True

    def _reload_file(self, file: str, versions: dict[str, str]) -> None:
        """Apply the files, which have these `versions`. Adds the versions of files that were not included before."""
        try:
            text = in_thread(read_settings, file)
            if _differ(versions):  # Another write has begun, which the next check will find.
                return
            if is_empty(text):  # An editor may have truncated the file; its next write triggers another reload.
                log.error(REFUSAL_MESSAGE, f"{file}: {EMPTY_CONFIG}")
                return
            in_thread(sync_files, [file])
            compiled = self._compiler.compile(text)
            # Add the newly included files to `versions`. A known one with another version has been edited meanwhile.
            is_stale = any(versions.setdefault(key, version) != version for key, version in compiled.versions.items())
            # Forget the files that are no longer included.
            for key in versions.keys() - {file, *compiled.versions}:
                del versions[key]
            # Skip these versions if a write has begun, or if the master has just loaded them after a SIGHUP.
            if is_stale or self._history.last_versions() == versions:
                return
            if restart_keys := self._verify_change(compiled, has_file=True):
                self._start_workers(restart_keys)
            else:
                self._apply(compiled, source="file", by="")
        except (InvalidSettingsError, FileError, NeedsReloadError) as error:
            # An InvalidSettingsError lists the files that were read. Watch them, so that a correction causes a reload.
            file_versions = getattr(error, "versions", {})
            for key, version in file_versions.items():
                versions.setdefault(key, version)
            self._rejected.inc()
            log.error(REFUSAL_MESSAGE, error)
        except OSError as error:
            log.error("cannot load the new settings: %s; keeping the active configuration", error)

    # --- Applying changes from the history ---

    def _watch_history(self, watch: DirectoryWatch) -> None:
        """Apply each configuration that another process adds to the history, until its directory is deleted."""
        while True:
            try:
                with self._applying:
                    if self._catch_up():
                        continue
                # A root master validates edits of the config file itself. It has no metrics, so it leaves a refusal
                # for a worker to count. It leaves an accepted edit, a proposal, for a worker to apply.
                if self._config_source.drops_root:
                    if self._history.take_refusal():
                        self._rejected.inc()
                    if self._history.has_proposal() and self._handles_edits():
                        self._apply_proposal()
            except OSError as error:
                log.error("cannot reload the settings: %s; retrying", error)
                gevent.sleep(RETRY_SECONDS)
                continue
            # Gauges are summed over the workers, so only the leader reports the `config_number` metric.
            self._number.set(self.number if self._metrics.is_leader() else 0)
            # Wait for a new configuration, but wake up periodically, because this worker may have become the leader.
            with contextlib.suppress(TimeoutError):
                wait_read(watch.fileno(), timeout=POLL_SECONDS - time.time() % POLL_SECONDS)
            # Stop watching if the config history directory has been deleted, which happens during shutdown.
            if watch.read() is None:
                return

    def _apply_proposal(self) -> None:
        """Apply or refuse the edit that a root master has passed on, and then remove it."""
        with in_thread(self._history.lock_changes):
            if not self._history.has_proposal():  # It was handled or withdrawn during the wait for the lock.
                return
            try:
                self._apply(in_thread(self._history.load_proposal), source="file", by="")
            except InvalidSettingsError as error:
                self._rejected.inc()
                log.error(REFUSAL_MESSAGE, error)
            self._history.remove_proposal()

    def _catch_up(self) -> bool:
        """Try to apply the newest configuration in the shared history. Return False if this worker has already tried
        it.

        A lack of memory or file descriptors raises OSError, so that the caller can retry. Other failures are logged.
        """
        entry = self._history.current()
        if entry is None or entry.number <= self._last_attempted:
            return False
        try:
            if self._switch_to(self._load(entry)):
                self._record_applied(entry)
            else:
                log.info("settings: configuration %d needs new workers", entry.number)
        except Exception as error:
            if isinstance(error, OSError) and error.errno in TRANSIENT_ERRNOS:
                raise
            self._failures.inc()
            log.exception(
                "settings: failed to apply configuration %d; this worker still runs %d", entry.number, self.number
            )
        self._last_attempted = entry.number
        return True

    def _switch_to(self, compiled: Compiled) -> bool:
        """Apply the configuration `compiled` in this worker. Return False, changing nothing, if it needs new
        workers.
        """
        maybe_yield = TimeSlicer(TIME_SLICE_SECONDS)
        settings, route_cache = compiled.settings(self._route_cache, maybe_yield)
        before = self._plane.settings
        if changes_needing_new_workers(before, settings):
            return False
        # The htpasswd files may have changed since this configuration was compiled.
        self._plane.reconfigure(in_thread(refresh_users, settings), maybe_yield)
        self._route_cache = route_cache
        _freeze_gc()
        if any(getattr(before, name) != getattr(settings, name) for name in CONTROL_SETTINGS):
            self._on_control_change()
        return True

    def _record_applied(self, entry: Entry) -> None:
        """Note that this worker now runs `entry`, in its own state, the metrics and the shared history."""
        self.number = entry.number
        self._last_attempted = self.number
        self._changes.inc()
        self._audit.request()
        if self._is_following:  # A worker that is stopping must not return to the list of running workers.
            self._history.record_running(entry.number)
        log.info("settings: configuration %d is active (%s)", entry.number, entry.source)


def _verify_master_can_be_signalled(restart_keys: list[str]) -> None:
    """Raise NeedsReloadError if the master runs as another user, as it does under `gunicorn --user`."""
    try:
        os.kill(os.getppid(), 0)  # Signal 0 only checks the permission.
    except PermissionError:
        raise NeedsReloadError(
            f"changing {', '.join(restart_keys)} needs new workers, but this worker cannot request them because the "
            f"master runs as another user; make the change in the config file and send HUP to process {os.getppid()}"
        ) from None


def _freeze_gc() -> None:
    """Exclude all live objects from future garbage collections. Reference counting still frees them.

    Scanning 5,000 routes would otherwise block requests for 60 ms in every full collection.
    """
    gc.collect()
    gc.freeze()


def _differ(versions: dict[str, str]) -> bool:
    return any(file_version(file) != version for file, version in versions.items())
