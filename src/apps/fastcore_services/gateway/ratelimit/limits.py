"""Sets up one worker's rate limits in shared memory and reports their state.

The proxy engine enforces the limits. Their counters are in shared memory, so a limit whose settings are unchanged keeps
its counts across configuration reloads and live upgrades.
"""

import logging
import time
from collections.abc import Mapping
from typing import Any

from fastcore._internal.proxy.limits import OUTCOMES, Limits
from fastcore.hooks import fold_header_name
from fastcore.metrics import Metrics
from fastcore.shm import Region
from fastcore_services.common.config import masking
from fastcore_services.common.runtime.time_slice import checkpoint
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.config.route_claims import plans_of
from fastcore_services.gateway.config.route_table import route_limit_key, route_name

log = logging.getLogger("fastcore.gateway")

FULL_WARNING_SECONDS = 60.0


def describe_limits(settings: Gateway) -> list[dict[str, Any]]:
    """Return each rate limit as plain data, with the names of the routes that it applies to."""
    routes: dict[str, list[str]] = {name: [] for name in settings.rate_limits}
    for index, route in enumerate(settings.routes):
        names = set(route.rate_limits)
        for plan in plans_of(settings, route):
            names.update(plan.rate_limits)
        for name in names:
            routes[name].append(route_name(index, route))
        checkpoint()
    shared = {name: {"shared": True} for name in settings.shared_limits()}  # This may be so by default.
    return [
        {"name": name, **masking.dump(limit, exclude_defaults=True), **shared.get(name, {}), "routes": routes[name]}
        for name, limit in settings.rate_limits.items()
    ]


class RouteLimits:
    """A worker's access to the configured rate limits.

    The attribute `engine` is the limiter that enforces them, or None if no limits are configured.
    """

    def __init__(
        self,
        settings: Gateway,
        region: Region,
        metrics: Metrics,
        prefix: str,
        previous: RouteLimits | None = None,
    ):
        self._settings = settings
        self._region = region
        self._metrics = metrics
        self._prefix = prefix
        self._seen_full = 0
        self._next_warning: float = previous._next_warning if previous else 0.0
        self.engine: Limits | None = None
        if not settings.rate_limits:
            return
        # A reload that changes neither the limits nor the plans keeps the running engine.
        if previous is not None and (previous._settings.rate_limits, previous._settings.plans) == (
            settings.rate_limits,
            settings.plans,
        ):
            self.engine = previous.engine
            self._seen_full = previous._seen_full
        if self.engine is None:
            shared = settings.shared_limits()
            specs = [limit.limit(name, shared=name in shared) for name, limit in settings.rate_limits.items()]
            plans = [settings.plans[name].rate_limits for name in sorted(settings.plans)]
            self.engine = Limits(
                region, specs, plans=plans, capacity=settings.rate_limit_keys, metrics=metrics, prefix=prefix
            )
        if self.engine.capacity < settings.rate_limit_keys:
            log.warning(
                "rate_limit_keys: the table's capacity stays at %d keys until the next restart", self.engine.capacity
            )
        self._full = metrics.counter(
            f"{prefix}_limit_table_full", "Requests whose key did not fit the rate limit table"
        )
        self._reclaimed = metrics.counter(
            f"{prefix}_limit_reclaimed", "Concurrency permits reclaimed from dead workers"
        )
        self._concurrent = any(limit.concurrent for limit in settings.rate_limits.values())
        self.reclaim()

    def with_settings(self, settings: Gateway) -> RouteLimits:
        """Return the rate limits to use once the configuration has changed to `settings`.

        Requests that are already in flight still count against the limits that admitted them.
        """
        if settings is self._settings:
            return self
        return RouteLimits(settings, self._region, self._metrics, self._prefix, previous=self)

    @property
    def shared(self) -> bool:
        """Whether any limit is shared through Redis."""
        return bool(self._settings.shared_limits())

    def reclaim(self) -> None:
        """Release the concurrency permits held by dead workers."""
        if self.engine is not None and self._concurrent:
            self._reclaimed.inc(self.engine.reclaim())

    def publish(self) -> None:
        """Count the requests whose key did not fit into the table since the last call, and warn once a minute."""
        if self.engine is not None:
            full_count = self.engine.full
            self._full.inc(full_count - self._seen_full)
            if full_count > self._seen_full and time.monotonic() >= self._next_warning:
                self._next_warning = time.monotonic() + FULL_WARNING_SECONDS
                log.warning(
                    "rate limits: the table is full, so on_table_full has decided %d requests in this worker; raise "
                    "rate_limit_keys (%d)",
                    full_count,
                    self.engine.capacity,
                )
            self._seen_full = full_count

    def view(self) -> dict[str, Any]:
        """Return the data for the /limits endpoint, with counters summed over all workers."""
        limits = describe_limits(self._settings)
        if self.engine is None:
            return {"limits": limits, "table": None}
        for limit in limits:
            limit["requests"] = {outcome: self._request_count(limit["name"], outcome) for outcome in OUTCOMES}
        table = self.engine.table()
        return {"limits": limits, "table": {key: table[key] for key in ("capacity", "live", "in_flight")}}

    def _request_count(self, name: str, outcome: str) -> int | None:
        counter = self._metrics.counter(f"{self._prefix}_limit_requests", "", limit=name, outcome=outcome)
        return None if counter.overflowed else int(counter.value)  # An overflow series combines several limits.

    def reset(self, name: str, key: Mapping[str, str]) -> bool:
        """Clear the usage of `key` under rate limit `name` on this machine, and return whether there was any.

        Raises:
            KeyError: The limit does not exist.
            ValueError: `key` does not match the limit's `by` setting.
        """
        if self.engine is None:
            raise KeyError(name)
        return self.engine.reset(name, key)

    def shared_key(self, name: str, key: Mapping[str, str]) -> tuple[bytes, bytes, int, bool] | None:
        """Return the arguments for `QuotaClient.reset`, or None if rate limit `name` is not shared through Redis.

        They are the encoded name, the encoded key, the nanoseconds that a full quota takes to refill, and whether the
        limit is a sliding window. Raises KeyError for an unknown limit, and ValueError if `key` does not match the
        limit's `by` setting.
        """
        if self.engine is None:
            raise KeyError(name)
        found = self.engine.shared_key(name, key)
        if found is None:
            return None
        is_window = not self._settings.rate_limits[name].burst  # `burst` selects a token bucket instead.
        return (*found, is_window)

    def expand_key(self, key: Mapping[str, str], provider: str | None) -> list[dict[str, str]]:
        """Return the keys for `reset` and `shared_key` that an operator means by `key`.

        A user or claim is unique only within its auth provider, so there is one key for `provider`, or else for each
        provider. Raises ValueError if `provider` does not exist.
        """
        values = {}
        for source, value in key.items():
            is_header = source.lower().startswith("header:")
            values[source.lower() if is_header else source] = value
        # The operator gives the name that a route is shown with, but the limit counts by the route's key.
        for index, route in enumerate(self._settings.routes):
            if route_name(index, route) == key.get("route"):
                values["route"] = route_limit_key(route)
        providers = self._settings.auth.providers
        if provider is not None and provider not in providers:
            raise ValueError(f"unknown auth provider {provider!r}")
        identity_sources = [source for source in values if self._is_verified(source)]
        if not identity_sources:
            return [values]
        names = list(providers) if provider is None else [provider]
        # The engine puts the provider's name and the byte 3 before each identity value, except for consumers. See
        # identity_value in cext/proxy/limits/rate_limit.c.
        prefixes = [f"{name}\3" for name in names]
        if not names or self._settings.plans:
            prefixes.append("")
        keys = []
        for prefix in prefixes:
            prefixed = {source: prefix + values[source] for source in identity_sources}
            keys.append(values | prefixed)
        return keys

    def _is_verified(self, source: str) -> bool:
        """Return whether the value of a key's component comes from the user's identity."""
        kind, _, name = source.partition(":")
        if kind != "header":
            return kind in ("user", "claim")
        # A header comes from the identity if an auth provider sets it.
        folded = fold_header_name(name)
        for provider in self._settings.auth.providers.values():
            if folded in map(fold_header_name, provider.identity_headers):
                return True
        return False
