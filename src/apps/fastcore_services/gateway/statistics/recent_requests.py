"""Shares each worker's latest failed and slow requests, so that any worker can list those of all.

The engine overwrites a small ring, and the worker empties it once per second. A flood of errors therefore causes a
fixed amount of work here.
"""

import logging
from typing import Literal, get_args

import msgspec

from fastcore._internal.proxy import Proxy
from fastcore.metrics import Metrics
from fastcore.sharedcache import SharedCache

log = logging.getLogger("fastcore.gateway")

Kind = Literal["failed", "slow"]
KEPT = 100
MASKED_PATH = "***"  # Replaces a path that contains a secret.
LOGGED = 10  # The maximum number of log lines for each call of `publish`.


class RecentRequest(msgspec.Struct, omit_defaults=True):
    """A request, with the fields of the access log. An upgrade or an event stream lasts until its response head."""

    time: str
    method: str
    path: str
    status: int
    duration_us: int
    request_id: str
    trace_id: str = ""
    route: str = ""
    upstream: str = ""
    error: str = ""
    grpc_status: int = 0


class RecentRequests:
    """The lists are stored under the workers' slots in the metrics registry, where the next worker continues them."""

    def __init__(self, proxy: Proxy, store: SharedCache, metrics: Metrics):
        self._proxy = proxy
        self._store = store
        self._slots = metrics.slots_max
        self._slot = metrics.claim()

    def publish(self, *, log_failures: bool) -> None:
        """Move this worker's new requests to shared memory."""
        for kind in get_args(Kind):
            lines = self._proxy.take_recent(slow=kind == "slow")
            if not lines:
                continue
            new = [msgspec.json.decode(line, type=RecentRequest) for line in lines]
            kept = _newest(new + self._load(kind, self._slot))[:KEPT]
            self._store.set(f"{kind}:{self._slot}".encode(), msgspec.msgpack.encode(kept))
            if not log_failures or kind != "failed":
                continue
            for request in new[:LOGGED]:
                outcome = f"{request.status} ({request.error})" if request.error else request.status
                log.warning(
                    "%s %r failed with status %s; request ID %s",
                    request.method,
                    request.path,
                    outcome,
                    request.request_id,
                )

    def read(self, kind: Kind) -> list[RecentRequest]:
        """Return the last KEPT requests of all workers, newest first."""
        requests: list[RecentRequest] = []
        for slot in range(self._slots):
            requests += self._load(kind, slot)
        return _newest(requests)[:KEPT]

    def _load(self, kind: Kind, slot: int) -> list[RecentRequest]:
        data = self._store.get(f"{kind}:{slot}".encode())
        return msgspec.msgpack.decode(data, type=list[RecentRequest]) if data else []


def _newest(requests: list[RecentRequest]) -> list[RecentRequest]:
    return sorted(requests, key=lambda request: request.time, reverse=True)
