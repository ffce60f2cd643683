"""Applies configuration changes in one worker. They come from the config file or from the store.

A worker serves its gateway's config file, overlaid with the store's version if there is one. Both reach it through the
shared directory. One worker validates an edit of the file in a helper process (`compiler`), applies it to itself, and
only then passes it to the others. For an edit that needs new workers it sends HUP to the master instead. A version
arrives from `fleet.change_follower`, and the first worker to see it compiles it for all.
"""

import contextlib
import errno
import gc
import hashlib
import logging
import os
import signal
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import gevent
import gevent.lock
from gevent.socket import wait_read
from msgspec.structs import replace

from fastcore._internal.filewatch import DirectoryWatch
from fastcore.metrics import Metrics
from fastcore.shm import RegionError
from fastcore_client._shared.exits import CommandError
from fastcore_services.common.config.damage import EMPTY_CONFIG, is_empty
from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.config.referenced_files import file_version, sync_files
from fastcore_services.common.config.settings_file import FileError, read_settings
from fastcore_services.common.process import accepted_files, listeners, reload_refusal
from fastcore_services.common.process.plan import values_of, verify_unchanged
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.file_watch import WriterCheck
from fastcore_services.common.runtime.threads import in_thread
from fastcore_services.gateway.config.model import Gateway, Route
from fastcore_services.gateway.config.restart_required import RESTART_ONLY, changes_needing_new_workers
from fastcore_services.gateway.data.plane import PREFIX, DataPlane
from fastcore_services.gateway.explain.request import Request
from fastcore_services.gateway.fleet.reports import find_lockout
from fastcore_services.gateway.reload.compiled import Compiled, no_yield
from fastcore_services.gateway.reload.compiler import Compiler
from fastcore_services.gateway.reload.exposure_audit import ExposureAudit
from fastcore_services.gateway.reload.htpasswd import find_changed_files, refresh_users
from fastcore_services.gateway.reload.shared_directory import Entry
from fastcore_services.gateway.reload.source import ConfigSource
from fastcore_services.gateway.store.instances import Report
from fastcore_services.gateway.store.records import Version
from fastcore_services.gateway.time_slicing import TimeSlicer

log = logging.getLogger("fastcore.gateway")

POLL_SECONDS = 5.0  # Polling interval for file systems without change notifications, such as NFS.
RETRY_SECONDS = 1.0
VERSION_RETRY_SECONDS = 10.0  # A version that cannot be applied may only lack a file that appears later.
HTPASSWD_POLL_SECONDS = 1.0
INCLUDE_POLL_SECONDS = 0.5
WRITER_POLL_SECONDS = 0.1
# Changing these settings rebuilds the control plane.
CONTROL_SETTINGS = (
    "control_token",
    "control_token_alternate",
    "metrics_token",
    "consumers_token",
    "control_hosts",
    "console",
    "audit_log",
)
TRANSIENT_ERRNOS = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
# A reload yields to the event loop after this much work, so that requests are still served. A proxied request waits for
# at least two slices, so they must be much shorter than its normal latency of about 0.2 ms.
TIME_SLICE_SECONDS = 0.00002
REFUSAL_MESSAGE = "new settings refused; keeping the active configuration. Fix these errors:\n%s"


class Reloader:
    """Keeps one worker's configuration up to date.

    Args:
        on_control_change: Called after a change to the control plane's settings has been applied.

    Attributes:
        own: The configuration from the gateway's own file.
        active: What this worker serves: `own` with the store's version. It is None until a version is known and has
            been applied, and the worker answers all requests with 503 meanwhile.
    """

    def __init__(
        self, config_source: ConfigSource, plane: DataPlane, metrics: Metrics, on_control_change: Callable[[], None]
    ):
        self._config_source = config_source
        self._plane = plane
        self._region = metrics.region
        self._on_control_change = on_control_change
        self._directory = config_source.directory
        self.compiler = Compiler(config_source.file, config_source.flags)
        self._audit = ExposureAudit(self._directory, self.compiler)
        self.own = config_source.compiled
        self.active: Compiled | None = None
        self._own_number = config_source.entry.number
        self._last_attempted = self._own_number  # The newest entry that this worker has applied or failed to apply.
        self._failed_version: Version | None = None
        self._failure = ""
        self._retry_at = 0.0
        self._route_cache: dict[bytes, Route] = config_source.route_cache
        self._greenlets: list[Any] = []
        self._writers = WriterCheck()
        self._applying = gevent.lock.RLock()
        self._is_following = False
        self._changes = metrics.counter(f"{PREFIX}_config_changes", "Configuration changes applied by workers")
        self._failures = metrics.counter(f"{PREFIX}_config_failures", "Configurations that a worker failed to apply")
        self.rejected = metrics.counter(f"{PREFIX}_config_rejected", "Configurations rejected as invalid")

    # --- Lifecycle ---

    def initial_settings(self, *, can_refuse: bool) -> Gateway:
        """Return the settings with which the worker starts.

        With `can_refuse`, the worker is part of a reload. This then raises InvalidSettingsError if the new config file
        does not go with the store's version or consumers.
        """
        version = self._directory.version()
        if version is None:
            return _closed(self._config_source.settings)
        try:
            compiled = self.overlay(self.own, version)
        except (InvalidSettingsError, OSError) as error:
            if can_refuse:
                raise InvalidSettingsError(str(error)) from None
            self._record_failure(version, error)
            return _closed(self._config_source.settings)
        for running in self._directory.reports().values() if can_refuse else ():
            if running.version == version.number:
                self._verify_no_lockout(running, compiled)
        self.active = compiled
        settings, self._route_cache = compiled.settings(self._route_cache, no_yield)
        return settings

    def start(self) -> None:
        """Start watching the shared directory, and the config file if `watch_files` is set."""
        watch = DirectoryWatch(self._directory.path)
        _freeze_gc()
        self._is_following = True
        self._report()
        self._greenlets = [
            background.spawn(self._watch_directory, watch),
            background.spawn(self._watch_htpasswd),
            background.spawn(self._audit.run),
        ]
        source = self._config_source
        # If the workers have dropped root, the master watches the file instead.
        if source.file is not None and self._plane.settings.watch_files and not source.drops_root:
            self._greenlets.append(background.spawn(self._watch_file, Path(source.file)))

    def stop_following(self) -> None:
        """Stop watching for configuration changes, and remove this worker from the list of running workers.

        The child process that validates configurations keeps running, because unfinished admin requests may need it.
        """
        self._is_following = False
        for greenlet in self._greenlets:
            greenlet.kill(block=False)
        self._directory.record_stopped()

    def stop(self) -> None:
        self.stop_following()
        self.compiler.stop()

    # --- Control plane ---

    @property
    def file(self) -> str | None:
        return self._config_source.file

    @property
    def draining(self) -> bool:
        return self._directory.draining

    def drain(self, on: bool) -> None:
        in_thread(self._directory.drain, on)

    def explain(self, request: Request) -> dict[str, Any]:
        """Return how the active configuration would handle `request`. Raises OSError if the helper process fails."""
        return self.compiler.explain(self.active or self.own, request)

    def verify(self, compiled: Compiled) -> None:
        """Raise InvalidSettingsError if this worker could not apply `compiled`, although it is valid."""
        maybe_yield = TimeSlicer(TIME_SLICE_SECONDS)
        settings, _ = compiled.settings(self._route_cache, maybe_yield)
        try:
            self._plane.verify(settings, maybe_yield)
        except (ValueError, RegionError) as error:
            raise InvalidSettingsError(str(error)) from None

    def overlay(self, own: Compiled, version: Version) -> Compiled:
        """Return `own` with the settings of `version`. Raises InvalidSettingsError or OSError."""
        if version.document is None:
            return own.with_version(version)
        inputs = (self._config_source.launch_id, own.digest, version.number, version.document)
        key = hashlib.sha256(repr(inputs).encode()).hexdigest()
        with in_thread(self._directory.lock, "overlay"):
            compiled = in_thread(self._directory.load_overlay, key)
            if compiled is None:
                compiled = self.compiler.overlay(own, version)
                in_thread(self._directory.save_overlay, key, compiled)
                if own.stored_hash and own.stored_hash != compiled.stored_hash:
                    log.warning(
                        "settings: the routes, upstreams and access rules in %s are not used, because the store has "
                        "version %d; `fastcore gateway apply` stores them, and `fastcore gateway rollback 0` returns "
                        "to the config files",
                        self._config_source.file or "the environment",
                        version.number,
                    )
        return compiled

    # --- Edits of the config file ---

    def _verify_change(self, compiled: Compiled) -> list[str]:
        """Check that the config file `compiled` can be applied, and return the changed settings that need new workers.

        Raises InvalidSettingsError if it cannot. The master process repeats these checks, but failing here avoids a
        refused reload, which can block the master for a long time when run by the `gunicorn` command.
        """
        old = self.own.general_settings()
        new = compiled.general_settings()
        restart_keys = changes_needing_new_workers(old, new)
        if restart_keys:
            verify_unchanged(values_of(old, RESTART_ONLY), values_of(new, RESTART_ONLY))
            _verify_master_can_be_signalled(restart_keys)
            try:
                listeners.probe_added(new.addresses(), old.addresses())
            except CommandError as error:
                raise InvalidSettingsError(str(error)) from None
        return restart_keys

    def _verify_no_lockout(self, old: Report, new: Compiled) -> None:
        consumers_by_plan = self._plane.fleet.replica.consumers_by_plan()
        if reason := find_lockout(old, new.report, consumers_by_plan):
            raise InvalidSettingsError(reason)

    def _record_current_versions(self, listings: Iterable[str]) -> None:
        if (file := self._config_source.file) is not None:
            self._directory.record_versions({each: file_version(each) for each in (file, *listings)})

    def _apply(self, compiled: Compiled) -> None:
        """Apply an edit in this worker, and then pass it to the others. The caller holds the directory's change lock.

        Raises:
            InvalidSettingsError, OSError: The edit cannot be applied or passed on. The old settings stay.
        """
        with self._applying:
            self._follow_file()  # Otherwise an edit that undoes one that this worker has yet to see would be missed.
            previous = self.own
            is_changed = previous.digest != compiled.digest
            is_applied = False
            if self._is_following and is_changed:
                if self.active is not None:
                    overlaid = self.overlay(compiled, self.active.version)
                    self._verify_no_lockout(self.active.report, overlaid)
                is_applied = self._switch_own(compiled)
            try:
                # Record the files' versions, so that the watcher does not take this change for another edit.
                in_thread(self._record_current_versions, compiled.versions)
                entry = in_thread(self._directory.activate, compiled, source="file")
            except OSError:
                if is_applied:
                    self._switch_own(previous)
                raise
            # Keep a copy of the accepted files for a restart after a crash. A root master does that itself.
            if self._config_source.file is not None and not self._config_source.drops_root:
                in_thread(accepted_files.save, compiled.files(self._config_source.file))
            if is_applied:
                self._record_entry(entry)
        reload_refusal.record(self._region, "")
        if is_changed:
            for warning in compiled.warnings:
                log.warning("%s", warning)

    def _start_workers(self, restart_keys: list[str]) -> None:
        log.info("settings: starting new workers to apply %s", ", ".join(restart_keys))
        os.kill(os.getppid(), signal.SIGHUP)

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
                if len(self._directory.last_versions()) > 1:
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
        versions = self._directory.last_versions()
        return not versions or _differ(versions)

    def _handles_edits(self) -> bool:
        """Return whether this worker applies edits of the config file. The metrics leader may be draining."""
        return min(self._directory.reports(), default=os.getpid()) == os.getpid()

    def _check_file(self) -> bool:
        """Reload the config file if it or an included file has changed. Return False if one is still being written.

        The files' last versions are stored in the shared directory, so that another worker can take over watching them.
        """
        file = self._config_source.file
        assert file is not None
        with in_thread(self._directory.lock_changes):
            versions = {each: file_version(each) for each in (file, *self._directory.last_versions())}
            # The version of a missing file is empty.
            if versions[file] and versions != self._directory.last_versions():
                if self._writers.must_wait(versions):
                    return False
                self._reload_file(file, versions)
                in_thread(self._directory.record_versions, versions)
        return True

    def _reload_file(self, file: str, versions: dict[str, str]) -> None:
        """Apply the files, which have these `versions`. Adds the versions of files that were not included before."""
        try:
            text = in_thread(read_settings, file)
            if _differ(versions):  # Another write has begun, which the next check will find.
                return
            if is_empty(text):  # An editor may have truncated the file; its next write triggers another reload.
                log.error(REFUSAL_MESSAGE, f"{file}: {EMPTY_CONFIG}")
                reload_refusal.record(self._region, f"{file}: {EMPTY_CONFIG}")
                return
            in_thread(sync_files, [file])
            compiled = self.compiler.compile(text)
            # Add the newly included files to `versions`. A known one with another version has been edited meanwhile.
            is_stale = any(versions.setdefault(key, version) != version for key, version in compiled.versions.items())
            # Forget the files that are no longer included.
            for key in versions.keys() - {file, *compiled.versions}:
                del versions[key]
            # Skip these versions if a write has begun, or if the master has just loaded them after a SIGHUP.
            if is_stale or self._directory.last_versions() == versions:
                return
            if restart_keys := self._verify_change(compiled):
                self._start_workers(restart_keys)
            else:
                self._apply(compiled)
        except (InvalidSettingsError, FileError) as error:
            # An InvalidSettingsError lists the files that were read. Watch them, so that a correction causes a reload.
            file_versions = getattr(error, "versions", {})
            for key, version in file_versions.items():
                versions.setdefault(key, version)
            self._refuse(error)
        except OSError as error:
            log.error("cannot load the new settings: %s; keeping the active configuration", error)
            reload_refusal.record(self._region, str(error))

    def _refuse(self, error: Exception) -> None:
        self.rejected.inc()
        log.error(REFUSAL_MESSAGE, error)
        reload_refusal.record(self._region, str(error))

    # --- Following the shared directory ---

    def _watch_directory(self, watch: DirectoryWatch) -> None:
        """Apply each configuration and version that another process activates, until the directory is deleted."""
        while True:
            try:
                with self._applying:
                    if self._follow_file() or self._follow_store():
                        continue
                # A root master validates edits of the config file itself. It has no metrics, so it leaves a refusal
                # for a worker to count. It leaves an accepted edit, a proposal, for a worker to apply.
                if self._config_source.drops_root:
                    if self._directory.take_refusal():
                        self.rejected.inc()
                    if self._directory.has_proposal() and self._handles_edits():
                        self._apply_proposal()
            except OSError as error:
                log.error("cannot reload the settings: %s; retrying", error)
                gevent.sleep(RETRY_SECONDS)
                continue
            # Wait for a new configuration, but wake up periodically to retry a version.
            with contextlib.suppress(TimeoutError):
                wait_read(watch.fileno(), timeout=POLL_SECONDS - time.time() % POLL_SECONDS)
            # Stop watching if the directory has been deleted, which happens during shutdown.
            if watch.read() is None:
                return

    def _apply_proposal(self) -> None:
        """Apply or refuse the edit that a root master has passed on, and then remove it."""
        with in_thread(self._directory.lock_changes):
            if not self._directory.has_proposal():  # It was handled or withdrawn during the wait for the lock.
                return
            try:
                self._apply(in_thread(self._directory.load_proposal))
            except InvalidSettingsError as error:
                self._refuse(error)
            self._directory.remove_proposal()

    def _follow_file(self) -> bool:
        """Try to apply the newest configuration from the config file. Return False if this worker has tried it before.

        A lack of memory or file descriptors raises OSError, so that the caller can retry. Other failures are logged.
        """
        entry = self._directory.current()
        if entry is None or entry.number <= self._last_attempted:
            return False
        try:
            if self._switch_own(in_thread(self._directory.load, entry.number)):
                self._record_entry(entry)
            else:
                log.info("settings: configuration %d needs new workers", entry.number)
        except Exception as error:
            if isinstance(error, OSError) and error.errno in TRANSIENT_ERRNOS:
                raise
            self._failures.inc()
            reload_refusal.record(self._region, f"a worker cannot apply it, although others may have: {error}")
            log.exception(
                "settings: failed to apply configuration %d; this worker still runs %d", entry.number, self._own_number
            )
        self._last_attempted = entry.number
        return True

    def _follow_store(self) -> bool:
        """Try to apply the store's version. Return False if there is nothing to try."""
        version = self._directory.version()
        if version is None:
            return self._close()
        if self.active is not None and version == self.active.version:
            if self._failed_version is not None:  # A failover has lost the version that this worker could not apply.
                self._failed_version = None
                self._report()
            return False
        if version == self._failed_version and time.monotonic() < self._retry_at:
            return False
        try:
            self._switch_to(self.overlay(self.own, version))
        except (InvalidSettingsError, OSError) as error:
            self._record_failure(version, error)
        else:
            self._failed_version = None
            self._changes.inc()
            log.info("settings: %s is active", f"version {version.number}" if version.document else "the config file")
        self._report()
        return True

    def _close(self) -> bool:
        """Respond to all requests with 503. Return False if the worker does that already."""
        if self.active is None:
            return False
        self._reconfigure(_closed(self.own.general_settings()), no_yield)
        self.active = None
        self._report()
        return True

    def _record_failure(self, version: Version, error: Exception) -> None:
        if (version, str(error)) != (self._failed_version, self._failure):
            self._failures.inc()
            log.error("settings: cannot apply version %d, so this gateway is not ready:\n%s", version.number, error)
        self._failed_version = version
        self._failure = str(error)
        self._retry_at = time.monotonic() + VERSION_RETRY_SECONDS

    # --- Switching ---

    def _switch_own(self, own: Compiled) -> bool:
        """Apply the config file `own` in this worker. Return False, changing nothing, if it needs new workers."""
        if changes_needing_new_workers(self._plane.settings, own.general_settings()):
            return False
        if self.active is None:
            self._reconfigure(_closed(own.general_settings()), no_yield)
        else:
            self._switch_to(self.overlay(own, self.active.version))
        self.own = own
        self._retry_at = 0.0  # The edit may have added what a version lacks, such as a listener.
        return True

    def _switch_to(self, compiled: Compiled) -> None:
        """Serve `compiled`. Raises InvalidSettingsError or OSError, and then nothing has changed."""
        maybe_yield = TimeSlicer(TIME_SLICE_SECONDS)
        settings, route_cache = compiled.settings(self._route_cache, maybe_yield)
        self._reconfigure(settings, maybe_yield)
        self.active = compiled
        self._route_cache = route_cache
        _freeze_gc()

    def _reconfigure(self, settings: Gateway, maybe_yield: Callable[[], None]) -> None:
        before = self._plane.settings
        try:
            # The htpasswd files may have changed since this configuration was compiled.
            self._plane.reconfigure(in_thread(refresh_users, settings), maybe_yield)
        except (ValueError, RegionError) as error:
            raise InvalidSettingsError(str(error)) from None
        if any(getattr(before, name) != getattr(settings, name) for name in CONTROL_SETTINGS):
            self._on_control_change()

    def _record_entry(self, entry: Entry) -> None:
        """Note that this worker now runs the config file `entry`."""
        self._own_number = entry.number
        self._last_attempted = entry.number
        self._changes.inc()
        self._audit.request()
        self._report()
        log.info("settings: configuration %d is active (%s)", entry.number, entry.source)

    def _report(self) -> None:
        """Tell the other workers, and through the store the other gateways, what this worker serves."""
        if not self._is_following:  # A worker that is stopping must not return to the list of running workers.
            return
        report = Report()
        if self.active is not None:
            report = replace(self.active.report, version=self.active.version.number, hash=self.active.hash)
        if self._failed_version is not None:
            report = replace(report, failed_version=self._failed_version.number, error=self._failure)
        self._plane.fleet.own_report = report
        try:
            self._directory.record_running(report)
        except OSError as error:  # A worker that exited instead would take the usage that is in memory with it.
            log.error("cannot tell the other workers which configuration this one serves: %s", error)
        gevent.spawn(self._plane.fleet.catch_up, with_report=True)


def _verify_master_can_be_signalled(restart_keys: list[str]) -> None:
    """Raise InvalidSettingsError if the master runs as another user, as it does under `gunicorn --user`."""
    try:
        os.kill(os.getppid(), 0)  # Signal 0 only checks the permission.
    except PermissionError:
        raise InvalidSettingsError(
            f"changing {', '.join(restart_keys)} needs new workers, but this worker cannot request them because the "
            f"master runs as another user; send HUP to process {os.getppid()}"
        ) from None


def _closed(settings: Gateway) -> Gateway:
    """Return settings that answer every request with 503. The store may have stricter rules than the config file."""
    body = "the gateway does not have its configuration yet\n"
    route = {
        "name": "not-ready",
        "path": "/",
        "respond": {"status": 503, "body": body},
        "response_headers": {"set": {"Retry-After": "1"}},
    }
    return settings.model_copy(update={"routes": (Route.model_validate(route),)})


def _freeze_gc() -> None:
    """Exclude all live objects from future garbage collections. Reference counting still frees them.

    Scanning 5,000 routes would otherwise block requests for 60 ms in every full collection.
    """
    gc.collect()
    gc.freeze()


def _differ(versions: dict[str, str]) -> bool:
    return any(file_version(file) != version for file, version in versions.items())
