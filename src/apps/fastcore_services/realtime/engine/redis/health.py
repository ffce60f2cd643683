"""Determines whether a worker can use Redis, for the health endpoints, the metrics and reloads."""

import logging
import math
import time
from collections.abc import Callable

import gevent
import redis

from fastcore_services.common.runtime import background
from fastcore_services.realtime.engine.base import (
    BACKBONE_STATES,
    BackboneHealth,
    BackboneState,
    EngineBusyError,
    EngineError,
)
from fastcore_services.realtime.engine.redis.diagnosis import explain
from fastcore_services.realtime.engine.redis.topics import Topics
from fastcore_services.realtime.metrics import RealtimeMetrics

log = logging.getLogger("fastcore.realtime")

CHECK_SECONDS = 0.5
STARTUP_CHECK_SECONDS = 0.02
SELF_TEST_SECONDS = 5.0
# How long a worker stays ready without Redis. A load balancer must not drop all nodes because of a short failover.
GRACE_SECONDS = 5.0
RELOAD_SECONDS = 5.0  # Time in which a new worker must become as healthy as the workers that it replaces.


class HealthMonitor:
    """Tracks the state of a worker's connections to Redis.

    A connection alone does not show that the settings are right, so `self_test` runs periodically, after each change of
    servers, and until it succeeds. It raises EngineError if Redis refuses the commands that the worker needs.
    """

    def __init__(self, topics: Topics, metrics: RealtimeMetrics, self_test: Callable[[], None]):
        self._topics = topics
        self._gauges = metrics.backbone_workers
        self._self_test = self_test
        self._connections = metrics.redis_connections
        topics.on_change.append(self._schedule_test)
        self._test_at = 0.0
        self._deployment_error = "the connection has not been tested yet"
        self._test_error = ""
        self._usable_at = -math.inf
        self._state: BackboneState | None = None
        self._greenlet = gevent.Greenlet(background.run_restarting, self._watch)

    def start(self) -> None:
        self._test()
        self._greenlet.start()

    def stop(self) -> None:
        self._greenlet.kill()
        for gauge in (self._connections, *self._gauges.values()):
            gauge.set(0)

    def health(self) -> BackboneHealth:
        """Return this worker's state: "down" if it cannot use Redis, and "degraded" if it has any other problem."""
        servers = self._topics.servers
        primaries = servers.primaries()
        problems = sorted(
            f"no connection to Redis at {link.name}: {link.error}" for link in primaries if not link.is_up
        )
        is_connected = len(problems) < len(primaries)  # At least one primary is up.
        # With some servers down, the test may fail only because its channel is on one of them.
        error = self._deployment_error
        if not error and not problems:
            error = self._test_error
        is_usable = is_connected and not error
        if is_connected and error:
            problems.append(error)
        all_problems = [*problems, *servers.problems(), *self._topics.problems()]
        problems = list(dict.fromkeys(all_problems))  # This removes duplicates, and keeps the order.
        now = time.monotonic()
        if is_usable:
            self._usable_at = now
        state: BackboneState
        if not is_usable:
            state = "down"
        elif problems:
            state = "degraded"
        else:
            state = "up"
        return BackboneHealth(state, problems, is_ready=now < self._usable_at + GRACE_SECONDS)

    def await_parity(self) -> None:
        """Wait until this worker's state is as good as that of every other worker. Raises EngineError on a timeout."""
        deadline = time.monotonic() + RELOAD_SECONDS
        # Require the best state that any other worker reaches during the wait, because a failover degrades it briefly.
        required_rank = len(BACKBONE_STATES)  # A rank is an index in BACKBONE_STATES, where lower is better.
        needs_connection = False
        while True:
            health = self.health()
            self._report(health)
            for rank, state in enumerate(BACKBONE_STATES):
                own_count = int(state == health.state)  # The gauges count workers, including this one.
                if self._gauges[state].value > own_count:
                    required_rank = min(required_rank, rank)
            # Even if a cluster is down for all workers, this one needs a connection to a node to notice its recovery.
            needs_connection |= self._connections.value > 0
            is_as_good = BACKBONE_STATES.index(health.state) <= required_rank
            if is_as_good and (self._count_connections() or not needs_connection):
                return
            if time.monotonic() > deadline:
                raise EngineError("; ".join(health.problems))
            gevent.sleep(STARTUP_CHECK_SECONDS)

    def _count_connections(self) -> int:
        return sum(link.is_up for link in self._topics.servers.links())

    def _watch(self) -> None:
        while True:
            self._report(self.health())
            gevent.sleep(CHECK_SECONDS)
            self._test()

    def _report(self, health: BackboneHealth) -> None:
        """Update the gauges, and log a change of state. A first state of "up" is not logged."""
        if health.state != (self._state or "up"):
            level = logging.INFO if health.state == "up" else logging.WARNING
            log.log(level, "%s", "; ".join([f"the backbone is {health.state}", *health.problems]))
        self._state = health.state
        self._connections.set(self._count_connections())
        for state, gauge in self._gauges.items():
            gauge.set(int(state == health.state))

    def _schedule_test(self) -> None:
        self._test_at = 0.0

    def _test(self) -> None:
        """Check the deployment and run the self-test, if that is due. After a failure, it is due again at once."""
        servers = self._topics.servers
        if time.monotonic() < self._test_at or not self._count_connections():
            return
        self._test_at = time.monotonic() + SELF_TEST_SECONDS
        deployment_error = self._error_of(servers.verify, self._deployment_error)
        self._test_error = "" if deployment_error else self._error_of(self._self_test, self._test_error)
        self._deployment_error = deployment_error
        if deployment_error or self._test_error:
            self._schedule_test()

    def _error_of(self, check: Callable[[], None], previous: str) -> str:
        """Return the error of `check`, or the `previous` one if it only waited behind work that Redis is serving."""
        try:
            check()
        except (EngineError, redis.RedisError) as error:
            recently = time.monotonic() - CHECK_SECONDS
            links = self._topics.servers.links()
            is_replying = all(link.last_reply_time > recently for link in links if link.is_busy)
            has_only_waited = isinstance(error, EngineBusyError) and is_replying
            return previous if has_only_waited else explain(error)
        return ""
