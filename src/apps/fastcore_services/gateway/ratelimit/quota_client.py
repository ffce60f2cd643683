"""Reserves quota from Redis for rate limits that are shared between gateways.

One round trip serves all waiting requests of a worker. It also reserves extra quota, which later requests can use for a
short time (a lease) without calling Redis. The extra amount doubles if a rate limit key uses it up before the lease
expires, and halves otherwise. A busy key therefore costs about one Redis call per lease, and a quiet key wastes no
quota. A sliding window reserves no extra quota.

While Redis is unreachable, requests do not wait: `on_redis_error` applies, and one greenlet tries to reconnect.
"""

import logging
from typing import Any

import gevent
import gevent.event

from fastcore._internal.proxy import Proxy
from fastcore._internal.proxy.limits import Batch, QuotaQueue, redis_digest
from fastcore.metrics import Metrics
from fastcore.reactor import Reactor
from fastcore.shm import Region
from fastcore_services.common.clients.redis import Client, Deployment, RedisUnavailableError, script_hash
from fastcore_services.common.runtime import background
from fastcore_services.gateway.config.redis import PENDING_MAX, Redis
from fastcore_services.gateway.ratelimit.quota_script import GRANT, GRANT_WINDOW, reset_key

log = logging.getLogger("fastcore.gateway")

CONNECT_SECONDS = 1.0
FORMAT = 2  # The version of the values in Redis. It is part of their keys, so that scripts never read another one.
BUCKET_HASH = script_hash(GRANT)
WINDOW_HASH = script_hash(GRANT_WINDOW)
SCRIPTS = {BUCKET_HASH: GRANT, WINDOW_HASH: GRANT_WINDOW}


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
        self._prefix = f"{settings.prefix}:limit:{FORMAT}:".encode()
        self._client = Client(deployment, settings.timeout / 1000)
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
            redis_key = b"%b%b:%b" % (self._prefix, name, redis_digest(key))
            return reset_key(self._client, redis_key, span, is_window)
        except RedisUnavailableError as error:
            raise OSError(f"cannot reset the rate limit in Redis: {error}") from None

    @property
    def view(self) -> dict[str, Any]:
        return {"unreachable": self.queue.unreachable, "waiting": self.queue.waiting}

    def _run(self) -> None:
        """Fetch quota for the queued requests in batches, and wait out Redis outages. This never returns."""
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
                is_redis_down = epoch & 1
                if batch.count and not is_redis_down:
                    self._request_units(batch, epoch)
            finally:
                batch.done()
            if self.queue.unreachable:
                # Redis is down, so wake the client requests that are still queued for quota. Doing this once is enough,
                # because no new requests are queued until Redis is back.
                self.queue.take().done()
                self._await_redis()

    def _request_units(self, batch: Batch, epoch: int) -> None:
        """Ask Redis for the quota that `batch` needs, and record the grants. `epoch` was read before the batch."""
        timeout_ns = self._settings.timeout * 1_000_000
        commands = batch.commands(self._prefix, BUCKET_HASH, WINDOW_HASH, timeout_ns)
        self._requested.inc(batch.count)
        try:
            replies = self._client.evaluate(commands, batch.count, SCRIPTS)
        except RedisUnavailableError as error:
            log.warning("rate limits: Redis is unreachable: %s; applying each limit's on_redis_error policy", error)
            self._failed.inc()
            self.queue.mark_unreachable(epoch)
            return
        # If another worker has marked Redis unreachable during the call, the replies may be out of date.
        if self.queue.epoch == epoch:
            batch.record(replies)

    def _probe(self) -> bool:
        try:
            self._client.probe()
        except RedisUnavailableError:
            return False
        return True

    def _await_redis(self) -> None:
        """Probe Redis until this or another worker has marked it as reachable."""
        self._unreachable.set(1)
        while self.queue.unreachable:
            # The epoch counts changes of reachability. If it advances during the probe, the result is ignored.
            epoch = self.queue.epoch
            gevent.sleep(self._settings.RETRY_SECONDS)
            if self._probe():
                self.queue.mark_reachable(epoch)
        self._unreachable.set(0)
        log.info("rate limits: Redis is reachable again")
