"""Reserves quota from Redis for rate limits that are shared between gateways.

One round trip serves all waiting requests of a worker. It also reserves extra quota, which later requests can use for a
short time (a lease) without calling Redis. The extra amount doubles if a rate limit key uses it up before the lease
expires, and halves otherwise. A busy key therefore costs about one Redis call per lease, and a quiet key wastes no
quota. A sliding window reserves no extra quota.

While Redis is unreachable, requests do not wait: `on_redis_error` applies, and one greenlet tries to reconnect.
"""

import hashlib
import logging
import time
from typing import Any

import gevent
import gevent.event

from fastcore._internal.proxy import Proxy
from fastcore._internal.proxy.limits import QuotaQueue, QuotaRequest
from fastcore.cache import LRUCache
from fastcore.metrics import Metrics
from fastcore.reactor import Reactor
from fastcore.shm import Region
from fastcore_services.common.clients.redis import Client, Deployment, RedisUnavailableError
from fastcore_services.common.runtime import background
from fastcore_services.gateway.config.redis import PENDING_MAX, Redis
from fastcore_services.gateway.ratelimit.quota_script import GRANT, GRANT_WINDOW, NS, reset_key

log = logging.getLogger("fastcore.gateway")

CONNECT_SECONDS = 1.0
TRACKED_KEYS_MAX = 65536
UNITS_MAX = 1 << 18  # Maximum number of rate limit units that one call to Redis reserves for future requests.
# Maximum time for which an "over the limit" reply from Redis is cached. If another gateway resets the limit's counter,
# this gateway notices within this time.
REJECTION_TTL_NS = 1_000_000_000


class QuotaClient:
    """Fetches quota from Redis for requests that are waiting on a rate limit shared between gateways."""

    def __init__(
        self,
        settings: Redis,
        deployment: Deployment,
        reactor: Reactor,
        region: Region,
        proxy: Proxy,
        metrics: Metrics,
        prefix: str,
    ) -> None:
        self._settings = settings
        self._timeout = settings.timeout / 1000
        self._client = Client(deployment, self._timeout)
        self._extra: LRUCache[tuple[bytes, bytes], tuple[int, int]] = LRUCache(TRACKED_KEYS_MAX)
        """Maps (limit name, key) to (expiry in monotonic nanoseconds, amount) of the quota last reserved in advance."""
        self._wakeup = gevent.event.Event()
        self.queue = QuotaQueue(
            reactor, region, self._wakeup.set, max_pending=PENDING_MAX, retry=settings.RETRY_SECONDS
        )
        proxy.use_quotas(self.queue)
        self._unreachable = metrics.gauge(f"{prefix}_limit_redis_unreachable", "Workers that cannot reach Redis")
        self._requested = metrics.counter(f"{prefix}_limit_redis_requests", "Quota requests sent to Redis, one per key")
        self._failed = metrics.counter(f"{prefix}_limit_redis_failures", "Failed round trips to Redis")
        # Connect now, because discovering a cluster or a TLS handshake can take longer than a request may wait.
        gevent.spawn(self._probe).join(CONNECT_SECONDS)
        self._greenlet = background.spawn(self._run)

    def stop(self) -> None:
        self._greenlet.kill(block=False)

    def reset(self, name: bytes, key: bytes, span: int, is_window: bool) -> bool:
        """Clear the usage of `key` under rate limit `name` in Redis, and return whether there was any.

        `span` is the time in nanoseconds that a full quota takes to refill. Raises OSError if Redis is unreachable.
        """
        try:
            return reset_key(self._client, self._key(name, key), span, is_window)
        except RedisUnavailableError as error:
            raise OSError(f"cannot reset the rate limit in Redis: {error}") from None

    @property
    def view(self) -> dict[str, Any]:
        return {"unreachable": self.queue.unreachable, "waiting": self.queue.waiting}

    def _run(self) -> None:
        while True:
            # Wait for requests that need quota. Even if none arrive, wake up periodically to check whether another
            # worker has marked Redis unreachable. If so, this worker also probes Redis until it is back.
            self._wakeup.wait(self._settings.RETRY_SECONDS)
            self._wakeup.clear()
            # `epoch` counts how often Redis has gone down or come back, so it is odd while Redis is down. Read it
            # before taking the queued requests: if it has changed when Redis replies, the replies are discarded.
            epoch = self.queue.epoch
            batch = self.queue.take()
            try:
                if batch.requests and not epoch & 1:
                    self._request_units(batch.requests, epoch)
            finally:
                batch.done()
            if self.queue.unreachable:
                # Redis is down, so wake the client requests that are still queued for quota. Doing this once is enough,
                # because no new requests are queued until Redis is back.
                self.queue.take().done()
                self._await_redis()

    def _request_units(self, requests: list[QuotaRequest], epoch: int) -> None:
        started = time.monotonic_ns()
        self._requested.inc(len(requests))
        timeout_ns = self._settings.timeout * 1_000_000
        calls = []
        for request in requests:
            arguments = [self._units_to_request(request, started), request.cost]
            if request.window:
                # The key outlives this machine's summary of it, so that it is missing only if Redis has lost it.
                arguments += request.burst, request.used, int(request.charged_locally), timeout_ns // NS + 2
                script, times = GRANT_WINDOW, [request.window, request.debt, request.refund]
            else:
                script, times = GRANT, [request.interval, request.span, request.debt, timeout_ns]
            for nanoseconds in times:
                arguments += divmod(nanoseconds, NS)
            calls.append(("EVAL", script, 1, self._key(request.name, request.key), *arguments))
        try:
            replies = self._client.execute(*calls, deadline=self._timeout)
        except RedisUnavailableError as error:
            self._mark_unreachable(error, epoch)
            return
        if self.queue.epoch != epoch:
            # Discard the replies: during the call, another worker marked Redis unreachable, so they may be out of date.
            return
        for request, reply in zip(requests, replies, strict=True):
            if request.window:
                apply_window_reply(request, reply, started)
            else:
                apply_reply(request, reply, started, timeout_ns)

    def _units_to_request(self, request: QuotaRequest, now: int) -> int:
        needed = request.waiting * request.cost
        if not request.lease:
            return needed
        until, extra = self._extra.get((request.name, request.key), (0, 0))
        # Reserve at most a quarter of the rate limit's burst for future requests, so that other gateways still get
        # quota.
        max_extra = min(UNITS_MAX, request.burst // 4) // request.cost * request.cost
        extra = min(2 * extra + needed, max_extra) if now < until else extra // 2 // request.cost * request.cost
        self._extra[request.name, request.key] = (now + request.lease, extra)
        return needed + extra

    def _key(self, name: bytes, key: bytes) -> bytes:
        """Return the Redis key for `key` of rate limit `name`. `key` is hashed because it can be long or secret."""
        digest = hashlib.sha256(key).hexdigest()[:32].encode()
        return b"%b:limit:%b:%b" % (self._settings.prefix.encode(), name, digest)

    def _mark_unreachable(self, error: BaseException, epoch: int) -> None:
        log.warning("rate limits: Redis is unreachable: %s; applying each limit's on_redis_error policy", error)
        self._failed.inc()
        self.queue.mark_unreachable(epoch)

    def _probe(self) -> bool:
        try:
            self._client.probe()
        except RedisUnavailableError:
            return False
        return True

    def _await_redis(self) -> None:
        self._unreachable.set(1)
        while self.queue.unreachable:
            epoch = self.queue.epoch
            gevent.sleep(self._settings.RETRY_SECONDS)
            if self._probe():
                self.queue.mark_reachable(epoch)
        self._unreachable.set(0)
        log.info("rate limits: Redis is reachable again")


def apply_window_reply(request: QuotaRequest, reply: list[int], started: int) -> None:
    """Record the reply of `GRANT_WINDOW`. `started` is the monotonic time of the call in nanoseconds."""
    units, used, oldest_units = reply[:3]
    stamp, oldest, newest, wait = (s * NS + n for s, n in zip(reply[3::2], reply[4::2], strict=True))
    refuse_until = started + min(wait, REJECTION_TTL_NS) if wait else 0
    request.settle(units, stamp, refuse_until, (used, oldest_units, oldest, newest))


def apply_reply(request: QuotaRequest, reply: list[int], started: int, timeout: int) -> None:
    """Grant or refuse a request for rate limit quota according to Redis's reply. All times are in nanoseconds.

    Unused quota expires `request.lease` (or `timeout`, if that is 0) after `started`, the time at which the call to
    Redis began. Counting from the start of the call ensures that a slow reply cannot extend the quota's validity.
    """
    units, debt_s, debt_n, wait_s, wait_n = reply
    debt = debt_s * NS + debt_n
    if units:
        request.grant(units, started + (request.lease or timeout), debt)
    else:
        request.refuse(started + min(wait_s * NS + wait_n, REJECTION_TTL_NS), debt)
