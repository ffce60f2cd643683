"""Stand-ins for the data plane and the stored versions, for unit tests of the gateway's control plane."""

import contextlib
import os
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from fastcore import __version__
from fastcore.metrics import Metrics
from fastcore.sharedcache import SharedCache
from fastcore_services.common.config.loader import Loaded, describe_settings
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.data.routing import describe_routes
from fastcore_services.gateway.explain.request import Request
from fastcore_services.gateway.ratelimit.limits import describe_limits
from fastcore_services.gateway.reload.compiled import Compiled
from fastcore_services.gateway.statistics.counts import RouteCounts
from fastcore_services.gateway.statistics.history import TrafficHistory
from fastcore_services.gateway.store.database import Session
from fastcore_services.gateway.store.sqlite import SqliteDatabase


class StoreOnly:
    """A `FleetMember` that has an SQLite store, but neither a replica nor a meter."""

    def __init__(self, file: Path):
        self.database = SqliteDatabase(file)

    def change(self) -> contextlib.AbstractContextManager[Session]:
        return self.database.writing()

    def catch_up(self) -> bool:
        return True

    def fold_usage(self) -> None:
        pass


class ControlOnly:
    """A data plane that has settings but no traffic. A test that needs a store sets `fleet`."""

    fleet: StoreOnly
    monitor = None

    def __init__(self, settings: Gateway):
        self.settings = settings
        self.started = time.time()
        counts = RouteCounts(Metrics(series_max=64, slots_max=1), "fastcore_gateway")
        self.history = TrafficHistory(counts, SharedCache(capacity=1 << 20), lambda: True)

    def not_ready(self) -> list[str]:
        return []

    def share(self, feature: str) -> str | None:
        return None

    def status(self) -> dict[str, Any]:
        return {"workers": [{"pid": os.getpid(), "draining": False}]}

    def recent_requests(self, kind: str) -> list[Any]:
        return []

    def routes(self) -> list[dict[str, Any]]:
        return describe_routes(self.settings)

    def upstreams(self) -> list[dict[str, Any]]:
        return [
            {
                "name": name,
                "balance": upstream.balance,
                "targets": [
                    {"address": str(t.address), "weight": t.weight, "health": "unknown"} for t in upstream.targets
                ],
            }
            for name, upstream in self.settings.upstreams.items()
        ]

    def limits(self) -> dict[str, Any]:
        return {"limits": describe_limits(self.settings), "table": None}

    def reset_limit(self, name: str, key: Mapping[str, str], provider: str | None) -> bool:
        return False

    def cache_statistics(self) -> dict[str, Any] | None:
        return None

    def purge_cache(self, selector: dict[str, str], soft: bool) -> bool:
        return False

    def auth_providers(self) -> list[dict[str, Any]]:
        return [{"name": name} for name in self.settings.auth.providers]

    def exposition(self, accept: str | None) -> tuple[str, bytes]:
        metrics = Metrics(series_max=64, slots_max=1)
        metrics.gauge("fastcore_build_info", "Workers by version of fastcore", version=__version__).set(1)
        metrics.gauge("fastcore_start_time_seconds", "When this process started").set(int(self.started))
        return metrics.exposition(accept)


class FixedConfiguration:
    """Stands in for `Rollouts` and its `Reloader`, with a configuration that never changes."""

    draining = False

    def __init__(self, loaded: Loaded[Gateway]):
        self._loaded = loaded
        self.reloader = self

    def describe(self, number: int | None) -> tuple[dict[str, Any], Compiled]:
        return describe_settings(self._loaded), Compiled("", b"", (), "")

    def history(self) -> list[Any]:
        return []

    def gateways(self) -> dict[str, Any]:
        return {"version": 0, "gateways": []}

    def compare(self, before: int | None, after: int | None) -> dict[str, Any]:
        return {"from": 0, "to": 0, "diff": []}

    def explain(self, request: Request) -> dict[str, Any]:
        raise OSError("the helper process died")
