"""Runs an instance's checks, and makes the result available to all of its workers.

One worker, the metrics leader, does the work. Its state is in shared memory, so that the next leader continues without
reporting a problem again. Readers never wait for a check.
"""

import logging
import secrets
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from typing import Any

import gevent
import gevent.event
import msgspec

from fastcore.metrics import Metrics
from fastcore.sharedcache import SharedCache
from fastcore.shm import Region, RegionError
from fastcore_services.common.config.console import own_name
from fastcore_services.common.config.service_settings import ProcessSettings
from fastcore_services.common.problems import conditions, wording
from fastcore_services.common.problems.checks import Check, Current, Occurrences, Series
from fastcore_services.common.problems.conditions import CRITICAL, Observation
from fastcore_services.common.problems.gauges import ProblemGauges
from fastcore_services.common.problems.instances import ListedInstances
from fastcore_services.common.problems.listing import Problem, Report, merge
from fastcore_services.common.problems.notifier import Notifier
from fastcore_services.common.problems.tracker import Changes, Tracker, describe
from fastcore_services.common.problems.webhook import Lease, Webhook, sole_lease
from fastcore_services.common.process import reload_refusal
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.time_slice import checkpoint, periodic

log = logging.getLogger("fastcore")

INTERVAL_SECONDS = 5.0
POLL_DELAY_SECONDS = 1.0  # All instances check at the same moment, so a console asks them a little later.
STALLED_SECONDS = 30.0
WARM_UP_SECONDS = 25.0  # A new leader has no rates yet, so it closes no problem for this long.
STORE_BYTES = 4 << 20
LISTED_MAX = 200


class _State(msgspec.Struct):
    checked_at: float
    tracker: Tracker = msgspec.field(default_factory=Tracker)
    others: dict[str, Report] = {}
    """The reports of the console's other instances, by name."""


class Monitor:
    """One worker's part in watching an instance of `service`.

    Args:
        settings: Returns the settings in effect, which a reload may replace.
        checks: The service's own checks.
        lease: Coordinates the posts of the fleet to which the instance belongs.
        clock: The monotonic clock.
    """

    def __init__(
        self,
        service: str,
        settings: Callable[[], ProcessSettings],
        region: Region,
        metrics: Metrics,
        checks: Sequence[Check],
        lease: Lease = sole_lease,
        clock: Callable[[], float] = time.monotonic,
    ):
        self._service = service
        self._settings = settings
        self._region = region
        self._metrics = metrics
        self._clock = clock
        self._name = f"{service} on {socket.gethostname()}:{settings().control.port or settings().control.path}"
        self._store = _open_store(region)
        self._store.add(b"id", secrets.token_hex(8).encode())
        self._store.add(b"state", msgspec.msgpack.encode(_State(clock())))
        self._gauges = ProblemGauges(metrics, service)
        self._instances = ListedInstances(service)
        self._webhook = Webhook(lease, self._store.get(b"id", b"").decode(), f"fastcore {self._name}")
        dropped_lines = Occurrences(
            conditions.LOG_LINES_DROPPED,
            Series(metrics, "fastcore_log_lines_dropped"),
            f"The {self._name} has dropped {{number}} lines of its log, because its output did not accept them.",
        )
        self._checks = [*checks, self._instances, self._webhook, Current(self._observe_process), dropped_lines]
        self._closes_from: float | None = None
        """When this worker may begin to close problems, or None while it is not the leader."""
        self._has_checked = gevent.event.Event()
        self._greenlets: list[gevent.Greenlet[..., Any]] = []

    def start(self) -> None:
        self._greenlets = [background.spawn(self._check_forever), background.spawn(self._notify_forever)]

    def stop(self) -> None:
        gevent.killall(self._greenlets, block=False)

    # --- Reading, in any worker ---

    def report(self, *, own_only: bool = False) -> Report:
        """Return the open problems of this instance and, unless `own_only` is set, of the console's other instances."""
        state = self._load_state()
        others = {} if own_only else state.others
        has_webhook = self._settings().problems.webhook is not None
        return Report(service=self._service, problems=self._merge(state, others), has_webhook=has_webhook)

    def holding(self) -> list[Problem]:
        """Return this instance's conditions that hold now or, in a worker that is not the leader, at the last check."""
        if not self._metrics.is_leader():
            return merge({self._own_name(): self._load_state().tracker.holding()})
        date = datetime.now(UTC)
        return merge({self._own_name(): [describe(observation, date) for observation in self._observe()]})

    def _merge(self, state: _State, others: dict[str, Report]) -> list[Problem]:
        own = state.tracker.problems()
        age = self._clock() - state.checked_at
        if age > STALLED_SECONDS:
            summary = f"The {self._name} has not checked for problems for {wording.duration(age)}."
            own.append(describe(conditions.CHECKS_STALLED.observed(summary, self._name), datetime.now(UTC)))
        return merge({self._own_name(): own} | {name: report.problems for name, report in others.items()})

    def _own_name(self) -> str:
        return own_name(self._service, self._settings().console)

    def _load_state(self) -> _State:
        return self._load(b"state", _State) or _State(self._clock())

    def _load[Value](self, key: bytes, kind: type[Value]) -> Value | None:
        try:
            return msgspec.msgpack.decode(self._store.get(key, b""), type=kind)
        except msgspec.DecodeError:  # There is no value yet, or an earlier release has written it.
            return None

    # --- Checking, in the leader ---

    def check(self) -> None:
        """Run all checks once, and log and export the changes. This takes seconds if a listed instance hangs."""
        now = self._clock()
        settings = self._settings()
        if self._closes_from is None:
            has_inherited = bool(self._load_state().tracker.entries)
            self._closes_from = now + WARM_UP_SECONDS if has_inherited else now
        self._instances.poll(settings.console, settings.control_token, now)
        for check in self._checks:
            check.sample(now)
            checkpoint()
        observations = self._observe()
        state = self._load_state()
        changes = state.tracker.update(observations, now, datetime.now(UTC), may_close=now >= self._closes_from)
        state.checked_at = self._clock()
        state.others = _truncate(self._instances.reports())
        self._store.set(b"state", msgspec.msgpack.encode(state))
        _log_changes(changes)
        self._gauges.publish(state.tracker.problems())
        self._gauges.checks.inc()

    def notify(self) -> None:
        """Post the changes since the last call to the webhook, if there is one."""
        url = self._settings().problems.webhook
        if url is None:
            return
        state = self._load_state()
        others = {name: self._left_to_us(report) for name, report in state.others.items()}
        notifier = self._load(b"notifier", Notifier) or Notifier()
        self._webhook.notify(notifier, self._merge(state, others), url, self._clock())
        self._store.set(b"notifier", msgspec.msgpack.encode(notifier))

    def _left_to_us(self, report: Report) -> Report:
        """Return `report` with those of its problems that this instance may have to post.

        An instance with a webhook posts its local problems itself. It can agree with us on the others only if it runs
        the same service, and so shares our leases.
        """
        if not report.has_webhook:
            # Every console that lists the instance sees its local problems, so they need a lease here.
            problems = [msgspec.structs.replace(problem, is_local=False) for problem in report.problems]
        elif report.service == self._service:
            problems = [problem for problem in report.problems if not problem.is_local]
        else:
            problems = []
        return msgspec.structs.replace(report, problems=problems)

    def _check_forever(self) -> None:
        while True:
            background.wait_for_tick(INTERVAL_SECONDS)
            if self._settings().console:
                background.wait_for_tick(POLL_DELAY_SECONDS)
            if self._metrics.is_leader():
                with periodic():
                    self.check()
                self._has_checked.set()
            else:
                self._closes_from = None
                self._gauges.publish(())

    def _notify_forever(self) -> None:
        """Post after each check. A slow receiver or store delays only this loop."""
        while True:
            self._has_checked.wait()
            self._has_checked.clear()
            self.notify()

    def _observe(self) -> list[Observation]:
        """Return what all checks observe, except what the settings ignore."""
        ignored = self._settings().problems.ignore
        observations = []
        for check in self._checks:
            for observation in check.observe():
                name = observation.condition.name
                if name in ignored or f"{name}:{observation.subject}" in ignored:
                    continue
                if observation.condition.is_local and not observation.subject:
                    observation = observation._replace(subject=self._name)
                observations.append(observation)
            checkpoint()
        return observations

    def _observe_process(self) -> Iterator[Observation]:
        if reason := reload_refusal.read(self._region):
            summary = f"The {self._name} has refused a reload, and keeps its previous settings."
            yield conditions.RELOAD_REFUSED.observed(summary, detail=f"The reason: {reason}")
        if failures := background.failures():
            yield conditions.BACKGROUND_TASK_FAILING.observed(f"In the {self._name}, the {failures[0]}.")


def _open_store(region: Region) -> SharedCache:
    """Return the store in `region`. After an upgrade in place, there may be room only for a private one."""
    try:
        return SharedCache(region, section="problems", capacity=STORE_BYTES, item_max=STORE_BYTES // 4, shards=1)
    except RegionError as error:
        log.error("cannot use shared memory for problems: %s; only one worker lists them until the next restart", error)
        return SharedCache(capacity=STORE_BYTES, item_max=STORE_BYTES // 4, shards=1)


def _truncate(reports: dict[str, Report]) -> dict[str, Report]:
    """Keep the first problems of each report, which are its worst, so that all of them fit in the store."""
    length = max(1, LISTED_MAX // max(1, sum(bool(report.problems) for report in reports.values())))
    return {name: msgspec.structs.replace(each, problems=each.problems[:length]) for name, each in reports.items()}


def _log_changes(changes: Changes) -> None:
    for problem in changes.opened:
        level = logging.ERROR if problem.severity == CRITICAL else logging.WARNING
        log.log(level, "problem %s opened: %s %s", problem.name, problem.summary, problem.advice)
    for problem in changes.closed:
        lasted = wording.duration((datetime.now(UTC) - problem.since).total_seconds())
        log.warning("problem %s closed after %s; it was: %s", problem.name, lasted, problem.summary)
