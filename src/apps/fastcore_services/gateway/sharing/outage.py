"""Reports that a feature cannot use Redis, in the log and the metrics."""

import logging

from fastcore.metrics import Metrics

log = logging.getLogger("fastcore.gateway")

CONSEQUENCES = {
    "purges": "purges are neither sent to nor received from other gateways",
    "cache": "responses are cached on this machine only",
}


class Outage:
    """Whether one feature can use Redis in this worker."""

    def __init__(self, feature: str, metrics: Metrics, prefix: str):
        self._feature = feature
        self._workers = metrics.gauge(f"{prefix}_redis_unavailable", "Workers that cannot use Redis", feature=feature)
        self.error = ""

    def report(self, error: str) -> None:
        """Record the result of using Redis: a description of the failure, or "" after a success."""
        if error and not self.error:
            log.warning("%s: Redis is unavailable: %s; %s", self._feature, error, CONSEQUENCES[self._feature])
        elif self.error and not error:
            log.info("%s: Redis is available again", self._feature)
        self.error = error
        self._workers.set(int(bool(error)))
