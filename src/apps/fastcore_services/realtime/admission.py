"""Limits the work that clients may start on a dependency, which is the application or Redis, to what it completes.

A call that times out still occupies the application, and a client that gets no reply to `subscribe` reconnects and
repeats all of its calls. Excess work therefore waits here, where it costs nothing, and is refused while the client is
still listening. It waits for as long as possible, because each refusal doubles the client's back-off.
"""

import time
from collections.abc import Callable
from typing import TypeVar

from fastcore_services.common.runtime.budget import Permits
from fastcore_services.realtime.core.codes import CONNECTION_CLOSED, TOO_MANY_REQUESTS, CommandError, DisconnectError

REPLY_SECONDS = 4.5  # Client libraries wait 5 s for the reply to a command.
# centrifuge-js sends its subscriptions together with `connect`, so they need a part of that time.
CONNECT_SECONDS = 3.4
WAITING_MAX = 4096
LIMIT_INITIAL = 16
LIMIT_MIN = 4  # One client can take all permits of a lower limit.
QUEUED_CALLS = 2
UNLOADED_MAX = 8  # The latency of a call that starts beside fewer others than this is a sample of the base latency.
QUEUE_SECONDS = 0.1  # The tolerated latency is twice the base latency plus this.
TOLERATED_TIMEOUT_SHARE = 0.6  # The tolerated latency is at most this fraction of a call's timeout.
SMOOTHING = 1 / 8

Result = TypeVar("Result")


class OverloadedError(CommandError):
    """A call was not made, because it could not have finished in time."""

    def __str__(self) -> str:
        return self.detail


class ClientLeftError(DisconnectError):
    """A call was not made, because its client has disconnected."""

    def __init__(self) -> None:
        super().__init__(CONNECTION_CLOSED)


class Admission:
    """Bounds one worker's concurrent calls to `dependency`. Each user or address gets a share of them.

    Args:
        timeout: The time limit of a call in seconds. If it is given, the limit follows the latency, up to `limit_max`.
        burst: The concurrent calls that the dependency is presumed to take, until its latency shows otherwise.
    """

    def __init__(self, dependency: str, limit_max: int, timeout: float | None = None, burst: int = LIMIT_INITIAL):
        self._refusal = f"too many earlier calls to {dependency} have not finished"
        self._limit_max = limit_max
        self._timeout = timeout
        self._burst = burst
        self._limit: float = limit_max if timeout is None else min(burst, limit_max)
        self._permits = Permits(int(self._limit), WAITING_MAX)
        self._latency = 0.0
        self._base_latency = 0.0

    @property
    def is_congested(self) -> bool:
        """Whether a further call may have to wait."""
        running = self._permits.running
        return self._permits.waiting.used > 0 or running.used >= running.total - running.total // 4

    def run(
        self, call: Callable[[], Result], key: str, since: float, seconds: float, is_urgent: bool = False
    ) -> Result:
        """Wait for the turn of the client `key`, and return the result of `call`.

        Args:
            call: May raise ClientLeftError instead of using the dependency.
            since: The monotonic time at which the client began to wait.
            seconds: The time after `since` within which the call must finish.
            is_urgent: Whether the call continues the work of an admitted client. It then overtakes other calls.

        Raises:
            OverloadedError: The call was not made, because it was unlikely to finish in time.
        """
        self._acquire(key, since, seconds, is_urgent)
        began = time.monotonic()
        has_called = True
        is_unloaded = self._permits.running.used <= UNLOADED_MAX
        try:
            return call()
        except ClientLeftError:
            has_called = False
            raise
        finally:
            if has_called:
                latency = max(time.monotonic() - began, 1e-6)  # `_adapt` divides by it.
                self._adapt(latency, is_unloaded)
            self._permits.release(key)

    def await_turn(self, key: str, since: float) -> None:
        """Hold back a new client while the calls of admitted clients are waiting. Raises OverloadedError."""
        self._acquire(key, since, CONNECT_SECONDS, is_urgent=False)
        self._permits.release(key)

    def _acquire(self, key: str, since: float, seconds: float, is_urgent: bool) -> None:
        """Wait for a permit while the call can still finish in time. Raises OverloadedError otherwise."""
        patience = self._patience(since, seconds)
        if patience > 0 and self._permits.acquire(key, patience, is_urgent):
            if self._patience(since, seconds) > 0:  # The latency may have risen during the wait.
                return
            self._permits.release(key)
        raise OverloadedError(TOO_MANY_REQUESTS, self._refusal)

    def _patience(self, since: float, seconds: float) -> float:
        """Return how much longer a call may wait. A new call may always start, so that the latency stays known."""
        # Leave the call 1.5 times the usual latency, but allow between an eighth and three quarters of the time.
        spare_seconds = max(seconds - 1.5 * self._latency, seconds / 8)
        wait_seconds = min(spare_seconds, 0.75 * seconds)
        return since + wait_seconds - time.monotonic()

    def _adapt(self, latency: float, is_unloaded: bool) -> None:
        """Move the limit to `limit * tolerated / latency + QUEUED_CALLS` in each round of calls, as FAST TCP does.

        The constant term gives equal limits to the workers that share the dependency.
        """
        self._latency += SMOOTHING * (latency - self._latency)
        timeout = self._timeout
        if timeout is None:  # Without a timeout, the limit is fixed.
            return
        if is_unloaded and latency < timeout:
            weight = SMOOTHING if self._base_latency else 1  # The first sample is taken as it is.
            self._base_latency += weight * (latency - self._base_latency)
        tolerated = min(2 * self._base_latency + QUEUE_SECONDS, TOLERATED_TIMEOUT_SHARE * timeout)
        # A round has `limit` calls, so each call contributes that fraction of the round's change, at most 1.
        change = min(1, tolerated / latency - 1 + QUEUED_CALLS / self._limit)
        running = self._permits.running
        # A limit far above the current use has not been shown to be safe, and would let a burst flood the dependency.
        proven_limit = max(self._burst, 2 * running.used)
        wanted = max(LIMIT_MIN, self._limit + change)
        self._limit = min(wanted, self._limit_max, proven_limit)
        running.total = int(self._limit)
