"""Periodic export of `fastcore.metrics` to a StatsD server, using the `statsd` package.

Sending one datagram per event would cost more than serving the request. The values are already aggregated in shared
memory, so one process sends the changes since the last flush:

    counter      name.label-values             |c  increase since the last flush
    gauge        name.label-values             |g  current value
    histogram    name.label-values.count       |c  number of observations since the last flush
                 name.label-values.p50 (...)   |g  their quantiles, in milliseconds if the unit is seconds

StatsD has no labels, so label values are appended to the name, sorted by label name. Characters other than letters,
digits, `-` and `_` are replaced by `_`.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from typing import Literal, NamedTuple

from statsd import StatsClient  # type: ignore[import-untyped]

from fastcore.metrics import Family, HistogramValue, Metrics

__all__ = ["Flusher", "Line", "lines"]

QUANTILES = (0.5, 0.95, 0.99)
NAME_MAX = 200  # StatsD metric names are truncated to this many bytes.
LINES_MAX = 10_000  # Default limit on the number of StatsD lines sent per reporting interval.

_invalid_char = re.compile(r"[^a-zA-Z0-9_-]")


class Line(NamedTuple):
    """One statsd line: a counter's increase ("c") or a gauge's level ("g")."""

    kind: Literal["c", "g"]
    name: str
    value: float


def _name(family: str, labels: dict[str, str]) -> str:
    parts = [family, *(labels[label] or "none" for label in sorted(labels))]
    return ".".join(_invalid_char.sub("_", part) for part in parts)[:NAME_MAX]


def _histogram(name: str, unit: str, delta: HistogramValue, quantiles: Sequence[float]) -> Iterator[Line]:
    yield Line("c", f"{name}.count", delta.count)
    factor = 1000.0 if unit == "seconds" else 1.0
    for q in quantiles:
        yield Line("g", f"{name}.p{f'{q * 100:g}'.replace('.', '_')}", round(delta.quantile(q) * factor, 3))


def lines(
    earlier: list[Family], later: list[Family], *, quantiles: Sequence[float] = QUANTILES, lines_max: int = LINES_MAX
) -> tuple[list[Line], int]:
    """Compute the StatsD lines for the interval between two `Metrics.collect` snapshots.

    Unchanged counters and histograms are omitted; gauges are always included. New series start from 0.

    Returns:
        The first `lines_max` lines, and the number of further lines that were dropped.
    """
    before = {
        (family.name, tuple(sample.labels.items())): sample.value for family in earlier for sample in family.samples
    }
    found: list[Line] = []
    for family in later:
        for sample in family.samples:
            name, now = _name(family.name, sample.labels), sample.value
            then = before.get((family.name, tuple(sample.labels.items())))
            if isinstance(now, HistogramValue):
                delta = now.since(then) if isinstance(then, HistogramValue) else now
                if delta.count > 0:
                    found.extend(_histogram(name, family.unit, delta, quantiles))
            elif family.type == "gauge":
                found.append(Line("g", name, now))
            else:
                increase = now - then if isinstance(then, int) else now
                if increase > 0:
                    found.append(Line("c", name, increase))
    return found[:lines_max], max(0, len(found) - lines_max)


class Flusher:
    """Sends metric changes to a StatsD server over UDP.

    Every worker may call `flush()` periodically, but only the leader (`Metrics.is_leader`) sends. A new leader's first
    flush only takes a baseline, so changes since the previous leader's last flush are not sent.

    Attributes:
        dropped: Total number of lines dropped because of `lines_max`.

    Raises:
        ValueError: `prefix` contains characters other than ASCII letters, digits, `.`, `-` and `_`.
    """

    def __init__(
        self,
        metrics: Metrics,
        *,
        host: str = "127.0.0.1",
        port: int = 8125,
        prefix: str = "fastcore",
        datagram_max: int = 1432,
        ipv6: bool = False,
        quantiles: Sequence[float] = QUANTILES,
        lines_max: int = LINES_MAX,
    ) -> None:
        if _invalid_char.search(prefix.replace(".", "")):
            raise ValueError(f"statsd prefix {prefix!r} must contain only letters, digits, '.', '-' and '_'")
        self.dropped = 0
        self._metrics = metrics
        self._connect: Callable[[], StatsClient] = lambda: StatsClient(
            host, port, prefix=prefix or None, maxudpsize=datagram_max, ipv6=ipv6
        )
        self._client: StatsClient | None = None
        self._quantiles = quantiles
        self._lines_max = lines_max
        self._last: list[Family] | None = None

    def flush(self) -> int:
        """Send the changes since the last flush and return the number of lines sent (0 in non-leaders).

        Raises:
            OSError: The host name could not be resolved. The next flush retries. Send errors are ignored.
        """
        self._metrics.claim()
        if not self._metrics.is_leader():
            self._last = None
            return 0
        if self._client is None:
            self._client = self._connect()
        last, now = self._last, self._metrics.collect()
        self._last = now
        if last is None:
            return 0
        due, dropped = lines(last, now, quantiles=self._quantiles, lines_max=self._lines_max)
        self.dropped += dropped
        with self._client.pipeline() as pipe:
            for line in due:
                if line.kind == "c":
                    pipe.incr(line.name, line.value)
                else:
                    pipe.gauge(line.name, line.value)
        return len(due)

    def close(self) -> None:
        """Close the socket."""
        if self._client is not None:
            self._client.close()
            self._client = None
