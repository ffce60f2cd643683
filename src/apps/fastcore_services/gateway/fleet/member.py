"""One worker's part in keeping its gateway in step with the store.

All state is shared, so any worker can do a round: follow the changes, exchange usage, and report. The metrics leader
does that periodically. Another worker does it if the leader has not, and after it has written to the store, so that the
change applies by the time of its response.
"""

import contextlib
import functools
import logging
import socket
import sqlite3
import struct
import time
from collections.abc import Callable, Iterator
from typing import Any

import gevent
import gevent.lock
from msgspec.structs import replace

from fastcore._internal.proxy.meter import Meter
from fastcore.metrics import Metrics
from fastcore.shm import Region, RegionError
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.common.runtime.threads import in_thread
from fastcore_services.gateway.config.limits import ACCOUNTS_PER_LIMIT_KEY
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.fleet.change_follower import LOST_BY_OTHERS, ChangeFollower, StoreReplacedError
from fastcore_services.gateway.fleet.last_usage import LastUsage
from fastcore_services.gateway.fleet.locks import CollectorLock, Turn
from fastcore_services.gateway.fleet.replica import Replica
from fastcore_services.gateway.fleet.reports import combine, describe_missing_plans
from fastcore_services.gateway.fleet.usage_exchange import TIME_SLICE_SECONDS, UsageExchange
from fastcore_services.gateway.legacy.importer import import_at_start
from fastcore_services.gateway.reload.shared_directory import SharedDirectory
from fastcore_services.gateway.store import instances, leases, maintenance, usage
from fastcore_services.gateway.store.database import TIMEOUT_SECONDS, Session
from fastcore_services.gateway.store.instances import Instance, Report
from fastcore_services.gateway.store.opening import open_database, sqlite_path
from fastcore_services.gateway.store.records import Version
from fastcore_services.gateway.time_slicing import TimeSlicer

log = logging.getLogger("fastcore.gateway")

ROUND_SECONDS = 0.25
USAGE_SECONDS = 0.5  # A batch reaches the other gateways' meters within twice this time.
IDLE_SECONDS = 1.0  # The interval of the other workers, and of the leader while the default store does not exist.
MAINTENANCE_SECONDS = maintenance.INTERVAL_SECONDS / 4
TURN_SECONDS = 3.0  # How long an admin request waits for another worker's round.
NOT_LOADED = "store: the configuration, consumers and revocations have not been loaded yet, so all requests receive 503"
NO_COPY = "cannot update the gateway's copy of the store"
# The errors with which this gateway differs from the others. In an outage, all of them have the same state.
DIVERGENCES = (NO_COPY, LOST_BY_OTHERS)
_TIME = struct.Struct("d")


class FleetMember:
    """A worker's access to the store, and to the gateway's copies of it.

    Args:
        has_plans: Returns whether the active settings have plans, which require a store even if it is still empty.
    """

    def __init__(
        self,
        settings: Gateway,
        directory: SharedDirectory,
        region: Region,
        metrics: Metrics,
        prefix: str,
        has_plans: Callable[[], bool],
    ):
        self.database = open_database(settings.store)
        self.path = sqlite_path(settings.store)
        """The store's file, or None if it is in PostgreSQL."""
        self.members: list[Instance] = []
        """The gateways that used the store when this worker last reported to it."""
        with in_thread(directory.lock, "replica"):
            self.replica = Replica(directory.path / "replica.db", region)
        self.meter = _open_meter(region, ACCOUNTS_PER_LIMIT_KEY * settings.rate_limit_keys)
        self.own_report = Report()
        """What this worker serves. The metrics use it, because reading the reports of many workers takes a while."""
        self._name = f"{socket.gethostname()}/{settings.control}"
        self._initial_settings = settings
        self._is_default_store = settings.store is None
        self._has_plans = has_plans
        self._directory = directory
        self._metrics = metrics
        self._turn = Turn(region)
        self._changes = ChangeFollower(self.database, self.replica, directory, region)
        self._usage = UsageExchange(self.database, self.replica, self.meter, self._turn.notes, CollectorLock(region))
        self._last_usage = LastUsage(self.database, self.replica, self._changes)
        # During an upgrade, two gateways share the notes.
        self._error_key = f"error {self.replica.id}".encode()
        self._round_key = f"round {self.replica.id}".encode()
        # A transaction that waits for another holds a connection or a thread, of which the other may need one. So each
        # worker has at most one change, one folding and one round in progress.
        self._changing = gevent.lock.Semaphore()
        self._folding = gevent.lock.Semaphore()
        self._next_exchange = 0.0
        self._next_report = 0.0
        self._version = metrics.gauge(f"{prefix}_config_version", "The store's version that the gateway serves")
        self._hash = metrics.gauge(f"{prefix}_config_hash", "Hash of the configuration, equal on gateways that agree")
        self._unavailable = metrics.gauge(f"{prefix}_store_unavailable", "1 while the gateway cannot use its store")
        self._fullness = metrics.gauge(f"{prefix}_meter_used_percent", "Share of the usage meter's room that is in use")
        self._is_stopping = False

    # --- Lifecycle ---

    def start(self, seconds: float) -> None:
        """Start following the store. Wait up to `seconds` for the gateway's first load, unless that fails sooner."""
        deadline = time.monotonic() + seconds
        if not self._directory.is_loaded:
            first_round = gevent.spawn(self.catch_up, seconds, with_usage=True)
            while not (self._directory.is_loaded or first_round.ready()) and time.monotonic() < deadline:
                first_round.join(0.01)
        # These are never killed, because a statement may be running in a thread.
        background.spawn(self._run_rounds)
        background.spawn(self._maintain)

    def drain(self) -> None:
        """Deliver the usage so far, because a drain that takes all its time leaves `stopping` only a moment."""
        self._deliver_last_usage()

    @contextlib.contextmanager
    def stopping(self) -> Iterator[None]:
        """Stop following the store, and deliver the last usage while the block runs.

        If the whole gateway stops, leave the register.
        """
        self._is_stopping = True
        self._usage.may_collect = False
        self._deliver_last_usage()
        yield
        self._last_usage.finish()
        if self._uses_store() and not self._directory.reports() and not self.error:
            gevent.spawn(self._leave_register).join(IDLE_SECONDS)

    def _deliver_last_usage(self) -> None:
        set_aside = functools.partial(self._usage.set_aside, of_all_workers=not self._directory.reports())
        self._last_usage.deliver(set_aside, is_store_away=bool(self.error))

    def _leave_register(self) -> None:
        # A round in progress could register the gateway again.
        with (
            self._turn.take(IDLE_SECONDS),
            contextlib.suppress(StoreUnavailableError),
            self.database.writing(is_durable=False) as session,
        ):
            instances.remove(session, self.replica.id)

    # --- Rounds ---

    def catch_up(self, seconds: float = TURN_SECONDS, *, with_usage: bool = False, with_report: bool = False) -> bool:
        """Do a round, after waiting up to `seconds` for the turn. Return whether it has succeeded."""
        with self._turn.take(seconds) as has_turn:
            if not has_turn:
                return False
            error = ""
            try:
                self._do_round(with_usage=with_usage or not self._directory.is_loaded, with_report=with_report)
            except StoreReplacedError as failure:
                error = str(failure)
                with contextlib.suppress(StoreUnavailableError):
                    self._register(replace(self.own_report, has_lost_store=True))
            except StoreUnavailableError as failure:
                # An outage does not bring back the changes that this gateway has missed.
                error = self.error if self.error.startswith(DIVERGENCES) else str(failure)
            except (OSError, sqlite3.Error) as failure:
                error = f"{NO_COPY} in {self._directory.path.parent}, which may be full: {failure}"
            self._turn.notes.set(self._round_key, _TIME.pack(time.monotonic()))
            self._record_error(error)
            return not error

    def _do_round(self, *, with_usage: bool, with_report: bool) -> None:
        self._usage.follow_calendar()
        if self.database.exists():
            self._changes.verify_new_store()
        if not self._directory.is_loaded:
            import_at_start(self.database, self._initial_settings)
        if self._uses_store():
            self._changes.catch_up()
            if not self._directory.is_loaded:
                self._last_usage.send_saved()
            if with_usage:
                self._usage.exchange()
            if with_report and (reports := in_thread(self._directory.reports)):
                self._register(combine(reports.values()))
                self.members = instances.list_all(self.database)
        elif not self._directory.is_loaded:
            self._directory.set_version(Version())
        if not self._directory.is_loaded and self._uses_store():
            log.info("store: loaded %s", self.database.name)
        self._directory.mark_loaded()

    def _register(self, report: Report) -> None:
        with self.database.writing(is_durable=False) as session:
            instances.report(session, self.replica.id, self._name, report)

    def _uses_store(self) -> bool:
        """Return False while the default store is neither there nor needed. Most gateways never create it."""
        return not self._is_default_store or self._has_plans() or self.database.exists()

    def _run_rounds(self) -> None:
        while True:
            is_leader = self._metrics.is_leader()
            background.wait_for_tick(ROUND_SECONDS if is_leader and self._uses_store() else IDLE_SECONDS)
            if self._is_stopping:
                return
            now = time.monotonic()
            # No worker is the leader while the gateway drains.
            if is_leader or now - self._last_round() > IDLE_SECONDS / 2:
                self._do_periodic_round(now)
            else:
                self.database.disconnect()

    def _do_periodic_round(self, now: float) -> None:
        # A tick can come a little early.
        with_usage = now + ROUND_SECONDS / 2 >= self._next_exchange
        with_report = now + ROUND_SECONDS / 2 >= self._next_report
        has_succeeded = self.catch_up(ROUND_SECONDS, with_usage=with_usage, with_report=with_report)
        if has_succeeded and with_usage:
            self._next_exchange = now + USAGE_SECONDS
        if has_succeeded and with_report:
            self._next_report = now + instances.REPORT_SECONDS

    def _last_round(self) -> float:
        noted = self._turn.notes.get(self._round_key)
        return float(_TIME.unpack(noted)[0]) if noted else 0.0

    def _maintain(self) -> None:
        while True:
            background.wait_for_tick(MAINTENANCE_SECONDS)
            if self._is_stopping:
                return
            if self._metrics.is_leader() and self._uses_store() and not self.error:
                try:
                    # A predecessor may have saved its usage after this gateway's start.
                    if self._directory.is_loaded:
                        self._last_usage.send_saved()
                    with _waiting_for(self._folding):
                        maintenance.maintain(self.database, TimeSlicer(TIME_SLICE_SECONDS))
                except StoreUnavailableError as error:
                    log.warning("store: cannot add up the usage and delete old entries: %s; retrying later", error)

    # --- Admin requests ---

    @contextlib.contextmanager
    def change(self) -> Iterator[Session]:
        """Run a transaction, whose block must not use `database` itself.

        A StoreUnavailableError says whether the transaction may have been committed nevertheless.
        """
        is_committing = False
        try:
            with _waiting_for(self._changing), self.database.writing() as session:
                self._changes.verify_store(session)
                yield session
                is_committing = True
        except StoreUnavailableError as error:
            outcome = "the change may have been saved" if is_committing else "nothing has changed"
            raise StoreUnavailableError(f"{error}; {outcome}") from None

    def instances(self) -> list[Instance]:
        """Return the gateways that use the store. This one is always among them, with what it serves right now."""
        own = Instance(self.replica.id, self._name, 0.0, self._report())
        registered = instances.list_all(self.database) if self._uses_store() else []
        # An entry of the same name that has fallen silent is that of an earlier run.
        others = [each for each in registered if each.id != own.id and not (each.is_silent and each.name == own.name)]
        return sorted([own, *others], key=lambda instance: instance.name)

    def fold_usage(self) -> None:
        """Make the store's tables include this gateway's usage so far, and all that the others have sent."""
        self.catch_up(TIMEOUT_SECONDS, with_usage=True)
        with _waiting_for(self._folding):
            usage.fold(self.database, TimeSlicer(TIME_SLICE_SECONDS))

    # --- Health ---

    @property
    def error(self) -> str:
        """Why the last round of any worker has failed, or "" if it has succeeded."""
        return self._turn.notes.get(self._error_key, b"").decode(errors="replace")

    def not_ready(self) -> list[str]:
        """Return the reasons why this gateway cannot decide access as the others do."""
        if not self._directory.is_loaded:
            return [f"{NOT_LOADED}: {self.error}" if self.error else NOT_LOADED]
        if self.error.startswith(DIVERGENCES):
            return [f"store: {self.error}"]
        reports = self._directory.reports().values()
        report = combine(reports)
        if report.failed_version is not None:
            return [f"store: cannot apply version {report.failed_version} of the configuration: {report.error}"]
        if reports and report.version is None:
            return ["store: the configuration is being applied"]
        return self._missing_plans(report)

    def _missing_plans(self, report: Report) -> list[str]:
        # A gateway without any plans has nothing to do with consumers.
        missing = report.plans and describe_missing_plans(report.plans, self.replica.consumers_by_plan())
        return [f"plans: the configuration lacks {missing}, whose requests receive 503"] if missing else []

    def lease(self, name: str, holder: str, seconds: float) -> bool:
        """Implement `problems.webhook.Lease`."""
        if not self._uses_store():
            return True
        if self.error:
            raise StoreUnavailableError(self.error)
        with self.database.writing(is_durable=False) as session:
            return leases.take(session, name, holder, seconds)

    def status(self) -> dict[str, Any]:
        report = self._report()
        return {"config_version": report.version, "config_hash": report.hash}

    def publish(self) -> None:
        """Update the metrics. Gauges are summed over the workers, so only the leader sets them."""
        is_leader = self._metrics.is_leader()
        report = self.own_report if is_leader else Report()
        self._version.set(report.version or 0)
        self._hash.set(int(report.hash or "0", 16))
        self._unavailable.set(int(is_leader and bool(self.error)))
        self._fullness.set(int(100 * self.meter.fullness) if is_leader else 0)

    def _report(self) -> Report:
        return combine(self._directory.reports().values())

    def _record_error(self, error: str) -> None:
        previous = self.error
        if error.startswith(DIVERGENCES) and not previous.startswith(DIVERGENCES):
            effect = "this gateway is not ready" if error.startswith(NO_COPY) else "all requests receive 503"
            log.error("store: %s; meanwhile, %s", error, effect)
        elif error and not previous:
            is_loaded = self._directory.is_loaded
            effect = (
                "requests are served from memory, and changes are refused" if is_loaded else "all requests receive 503"
            )
            log.error("store: %s; %s until it is available", error, effect)
        elif previous and not error:
            log.info("store: available again")
        if error != previous:
            self._turn.notes.set(self._error_key, error.encode()[:2000])


@contextlib.contextmanager
def _waiting_for(lock: gevent.lock.Semaphore) -> Iterator[None]:
    if not lock.acquire(timeout=TIMEOUT_SECONDS):
        raise StoreUnavailableError(f"earlier transactions have kept the database busy for {TIMEOUT_SECONDS} s")
    try:
        yield
    finally:
        lock.release()


def _open_meter(region: Region, capacity: int) -> Meter:
    """Open the meter. After an upgrade in place, the shared memory has the size that the earlier release gave it."""
    try:
        return Meter(region, capacity)
    except RegionError:
        log.warning("the usage meter has room for only %d consumers until the next restart", capacity // 8)
        return Meter(region, capacity // 8)
