"""Frees the metric series of removed routes, limits, upstreams and targets, and reports how full the registry is."""

import logging
from collections.abc import Collection, Iterable, Mapping

from fastcore.metrics import Metrics
from fastcore_services.common.runtime.time_slice import checkpoint
from fastcore_services.gateway.statistics.counts import OTHER_ROUTES
from fastcore_services.gateway.upstreams.upstream_set import ManagedUpstream

log = logging.getLogger("fastcore.gateway")

FULL_PERCENT = 99


class SeriesCleanup:
    """The leader removes what its configuration lacks. The registry keeps any series that another worker still uses."""

    def __init__(self, metrics: Metrics, prefix: str):
        self._metrics = metrics
        self._used = metrics.gauge(f"{prefix}_metrics_used_percent", "How much of metric_series is in use")
        self._percent = 0
        self._cleaned: object = None  # The state for which nothing is left to remove.

    def run(self, names: Mapping[str, Collection[str]], upstreams: Iterable[ManagedUpstream]) -> bool:
        """Remove obsolete series, and return whether the registry has gained space.

        Args:
            names: The current values of the labels other than `upstream` and `endpoint`, by label.
        """
        is_leader = self._metrics.is_leader()
        if is_leader:
            self._remove(names, {member.engine.name: member.resolver.names for member in upstreams})
        before = self._percent
        self._percent = int(self._metrics.usage * 100)
        # Gauges are summed over the workers, so only the leader reports the value.
        self._used.set(self._percent if is_leader else 0)
        has_become_full = before < FULL_PERCENT <= self._percent
        if has_become_full and is_leader:
            log.warning(
                'the metrics are full, so further routes are counted together as route="%s"; raise metric_series (%d) '
                "and restart the gateway",
                OTHER_ROUTES,
                self._metrics.series_max,
            )
        return self._percent < before

    def _remove(self, names: Mapping[str, Collection[str]], targets: dict[str, frozenset[str] | None]) -> None:
        """Remove the series whose labels name something that no longer exists.

        `targets` has the endpoints of each upstream, or None while they are not known.
        """

        def is_obsolete(labels: dict[str, str]) -> bool:
            checkpoint()
            if "upstream" not in labels:
                return any(value not in names[label] for label, value in labels.items() if label in names)
            if labels["upstream"] not in targets:
                return True
            endpoints = targets[labels["upstream"]]  # This is None until the upstream's host names are resolved.
            return endpoints is not None and "endpoint" in labels and labels["endpoint"] not in endpoints

        state = (self._metrics.changes, names, targets)
        # Once a search has removed nothing, skip further ones until the state changes.
        if state != self._cleaned and not self._metrics.remove(is_obsolete):
            self._cleaned = state
