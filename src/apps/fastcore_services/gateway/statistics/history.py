"""Records the traffic of each route for the charts.

One worker, the metrics leader, takes the samples. The time series and the samples from which their next steps are
computed are in shared memory, so the next leader continues without a gap after a reload or a crash.
"""

import time
from array import array
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from fastcore.sharedcache import SharedCache
from fastcore_services.common.control.time_series import Recorder, Rows, TimeSeries
from fastcore_services.common.runtime.time_slice import checkpoint
from fastcore_services.gateway.statistics.counts import PackedCounts, RouteCounts, pack_counts, unpack_counts

Sample = dict[str, PackedCounts]
"""The counts of each route that has had a request, by route ID."""


class _Step(msgspec.Struct, array_like=True):
    at: float
    total: bytes
    routes: msgspec.Raw
    """The rows of the routes that had requests, by route ID. They are decoded only on demand."""


class SharedTimeSeries(TimeSeries):
    """A time series whose ring buffer is in `store`. A label that is missing from a step has the row `idle`."""

    def __init__(self, like: TimeSeries, store: SharedCache, idle: Sequence[float], clock: Callable[[], float]):
        assert like.times.maxlen is not None
        super().__init__(like.step, like.times.maxlen)
        self._length = like.times.maxlen
        self._store = store
        self._idle = _pack(idle)
        self._clock = clock

    def append(self, at: float, total: Sequence[float], labelled: Mapping[str, Sequence[float]]) -> None:
        packed_rows = {}
        for label, row in labelled.items():
            packed_rows[label] = _pack(row)
            checkpoint()
        routes = msgspec.msgpack.encode(packed_rows)
        step = _Step(at, _pack(total), msgspec.Raw(routes))
        number = int(at // self.step)
        self._store.set(self._key(number), msgspec.msgpack.encode(step))

    def to_columns(self, names: Sequence[str], digits: int, label: str | None = None) -> dict[str, Any]:
        """Return the stored steps as columns: those of the route with the ID `label`, or else the totals."""
        series = TimeSeries(self.step, self._length)
        newest = int(self._clock() // self.step)
        for number in range(newest - self._length + 1, newest + 1):
            if (step := self._load(number)) is not None:
                if label is None:
                    row = step.total
                else:
                    rows_by_route = msgspec.msgpack.decode(step.routes)
                    row = rows_by_route.get(label, self._idle)
                series.append(step.at, array("f", row), {})
            checkpoint()
        return series.to_columns(names, digits)

    def latest(self) -> dict[str, Sequence[float]]:
        """Return the rows of the labels in the newest step, or nothing if it is more than a minute old."""
        newest = int(self._clock() // self.step)
        steps_per_minute = 60 // self.step
        for number in range(newest, newest - steps_per_minute - 1, -1):
            if step := self._load(number):
                rows: dict[str, Sequence[float]] = {}
                for label, row in msgspec.msgpack.decode(step.routes).items():
                    rows[label] = array("f", row)
                    checkpoint()
                return rows
        return {}

    def _key(self, number: int) -> bytes:
        return b"step:%d:%d" % (self.step, number % self._length)

    def _load(self, number: int) -> _Step | None:
        data = self._store.get(self._key(number))
        if not data:
            return None
        step = msgspec.msgpack.decode(data, type=_Step)
        # The keys are reused, so this one may still hold an older step.
        return step if step.at // self.step == number else None


class TrafficHistory(Recorder[Sample]):
    """Records the gateway's traffic, in total and by route ID, for the last 5 minutes, hour and day."""

    # A sample does a bounded amount of work and yields to requests, so it takes long only if the gateway is busy. That
    # is when the charts matter most.
    time_fraction_max = 0.5

    def __init__(
        self,
        counts: RouteCounts,
        store: SharedCache,
        is_leader: Callable[[], bool],
        clock: Callable[[], float] = time.time,
    ):
        super().__init__(clock)
        self.counts = counts
        self._store = store
        self._is_leader = is_leader
        idle = counts.row(counts.zero)
        shared = {name: SharedTimeSeries(span, store, idle, clock) for name, span in self.spans.items()}
        self.spans.update(shared)
        self.latest = shared["5m"].latest
        self._encoded: dict[str, bytes] = {}  # The entries of `_previous` as they were last loaded or stored.

    def sample(self) -> None:
        """Record the counts of all routes, if this worker is the leader.

        The previous sample of each span is also kept in the shared store, so that a new leader can continue from it.
        """
        if not self._is_leader():
            return
        sample = {}
        for route, counts in self.counts.read().items():
            route_id = self.counts.id_of(route)
            if route_id is not None:  # Otherwise a reload has removed the route since it was read.
                sample[route_id] = counts
            checkpoint()
        for name in self.spans:
            data = self._store.get(b"previous:" + name.encode())
            # A stored sample that this worker did not write comes from an earlier leader, so continue from it.
            if data and data != self._encoded.get(name):
                self._encoded[name] = data
                self._previous[name] = _decode_sample(data)
        self._record(self._clock(), sample)
        encoded = b""
        for name, (at, previous) in self._previous.items():
            # This span has just started a new step from `sample`, so a later leader needs it.
            if previous is sample:
                encoded = encoded or _encode_sample(at, sample)
                self._encoded[name] = encoded
                self._store.set(b"previous:" + name.encode(), encoded)

    def _make_rows(self, previous: Sample, current: Sample, seconds: float) -> Rows:
        """Return the row of all traffic between two samples, and the rows of the routes that had any."""
        zero = pack_counts(self.counts.zero)
        increases = []
        rows = {}
        for route, counts in current.items():
            before = previous.get(route, zero)
            if counts != before:
                pairs = zip(unpack_counts(counts), unpack_counts(before), strict=True)
                # During a change of leader, the stored sample may be slightly newer than this one.
                increase = [new - old if new > old else 0 for new, old in pairs]
                increases.append(pack_counts(increase))
                rows[route] = self.counts.row(increase, seconds)
            checkpoint()
        total = self.counts.total(increases)
        return self.counts.row(total, seconds), rows


def _encode_sample(at: float, sample: Sample) -> bytes:
    routes = {}
    for route, counts in sample.items():
        routes[route] = msgspec.Raw(msgspec.msgpack.encode(unpack_counts(counts)))
        checkpoint()
    return msgspec.msgpack.encode((at, routes))


def _decode_sample(data: bytes) -> tuple[float, Sample]:
    at, routes = msgspec.msgpack.decode(data, type=tuple[float, dict[str, msgspec.Raw]])
    sample = {}
    for route, counts in routes.items():
        sample[route] = pack_counts(msgspec.msgpack.decode(counts))
        checkpoint()
    return at, sample


def _pack(row: Sequence[float]) -> bytes:
    return array("f", row).tobytes()
