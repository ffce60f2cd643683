"""Starts and stops the features of one worker that use Redis, and reports their health."""

import hashlib
import logging
from collections.abc import Callable

import gevent

from fastcore._internal.proxy import CachePeers, Proxy
from fastcore.metrics import Metrics
from fastcore_services.common.clients.redis import Client, Deployment
from fastcore_services.common.runtime import background
from fastcore_services.gateway.config.redis import Redis
from fastcore_services.gateway.sharing.cache_tier import CacheTier
from fastcore_services.gateway.sharing.change_log import ChangeLog
from fastcore_services.gateway.sharing.outage import CONSEQUENCES, Outage
from fastcore_services.gateway.sharing.purges import PurgeExchange

log = logging.getLogger("fastcore.gateway")

BACKGROUND_TIMEOUT_SECONDS = 0.5  # Lower bound of the Redis timeout for calls that no proxied request waits for.
FLUSH_SECONDS = 2.0  # How long the admin API, and a worker that starts or stops, wait for an exchange.


class Coordinator:
    """Shares this worker's purges and cached responses with other gateways."""

    def __init__(self, settings: Redis, metrics: Metrics, prefix: str):
        self._settings = settings
        self._metrics = metrics
        self._prefix = prefix
        self.deployment = Deployment(settings)
        self._outages = {feature: Outage(feature, metrics, prefix) for feature in CONSEQUENCES}
        self._purges: PurgeExchange | None = None
        self._greenlets: list[gevent.Greenlet[..., None]] = []

    def share_cache(self, proxy: Proxy, *, entries: bool) -> None:
        """Start sharing the purges of the proxy's cache, and with `entries` also its responses."""
        settings = self._settings
        metrics = self._metrics
        peers = CachePeers(proxy)
        # The saved progress is keyed by this digest, because a position in the purge log is valid only for one Redis.
        identity = [settings.prefix, settings.sentinel, *(url.get_secret_value() for url in settings.url)]
        identity_digest = hashlib.sha256(repr(identity).encode()).digest()
        changes = ChangeLog(self._client(), settings)
        resets = metrics.counter(
            f"{self._prefix}_cache_resets", "Times that the purge log made the gateway clear its cache"
        )
        purges = PurgeExchange(changes, peers, identity_digest, self._outages["purges"], resets)
        self._purges = purges
        error = self.flush_purges()
        self._spawn(purges.run)
        if entries:
            tier = CacheTier(settings, self._client(), peers, purges, self._outages["cache"], metrics, self._prefix)
            # Wait briefly for the connection, unless the exchange of purges has just shown that Redis is unreachable.
            if not error:
                gevent.spawn(tier.connect).join(FLUSH_SECONDS)
            self._spawn(tier.run_lookups, tier.run_stores)

    def flush_purges(self) -> str:
        """Send the pending purges to Redis. Return "", or the reason why they are still pending."""
        assert self._purges is not None
        # The exchange runs in its own greenlet, so that the timeout does not interrupt it.
        attempt = gevent.spawn(_error_of, self._purges.flush)
        attempt.join(FLUSH_SECONDS)
        return str(attempt.get()) if attempt.ready() else f"no reply within {FLUSH_SECONDS:g} s"

    def stop(self) -> None:
        """Try to send the remaining purges, and then stop all exchanges and close the connections."""
        if self._purges is not None and self._purges.has_unsent() and (error := self.flush_purges()):
            log.warning(
                "purges: a worker is stopping with unsent purges (%s); if the whole gateway stops, repeat the purges "
                "that were answered with 202",
                error,
            )
        gevent.killall(self._greenlets, block=False)
        self.deployment.close()

    def _client(self) -> Client:
        return Client(self.deployment, max(self._settings.timeout / 1000, BACKGROUND_TIMEOUT_SECONDS))

    def _spawn(self, *loops: Callable[[], None]) -> None:
        self._greenlets += map(background.spawn, loops)


def _error_of(flush: Callable[[], None]) -> str:
    try:
        flush()
    except OSError as error:
        return str(error)
    return ""
