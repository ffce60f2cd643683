"""Periodic export of `fastcore.metrics` to a statsd server, using the `statsd` package.

Sending one datagram per event would cost more than serving the request. The values are already aggregated in shared
memory, so a flush sends only the changes since the previous one. docs/statsd.md describes the names and the types.
"""

import collections
import re
import socket
import time
import zlib
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from hashlib import blake2b
from itertools import accumulate, zip_longest
from typing import Literal, NamedTuple

from statsd import StatsClient  # type: ignore[import-untyped]
from statsd.client.udp import Pipeline  # type: ignore[import-untyped]

from fastcore.metrics import Family, HistogramValue, Metrics
from fastcore.metrics._baseline import Baseline, Totals
from fastcore.shm import Region

__all__ = ["Flusher", "Line"]

QUANTILES = (0.5, 0.95, 0.99)
LABEL_VALUE_MAX = 64
DATAGRAM_MAX = 1432  # The largest payload that common networks carry without fragmenting it.
# A flush pauses after each burst, because a default receive buffer holds fewer than 100 datagrams.
BURST_LINES = 100
BURST_PAUSE_SECONDS = 0.002

_invalid_in_name = re.compile(r"[^a-zA-Z0-9_-]+")
_invalid_in_tag = re.compile(r"[^a-zA-Z0-9_./-]+")


class Line(NamedTuple):
    """One statsd line: a counter's increase ("c") or a gauge's level ("g"). `tags` is a DogStatsD suffix, or empty."""

    kind: Literal["c", "g"]
    name: str
    value: float
    tags: str = ""


class Flusher:
    """Sends metric changes to a statsd server over UDP.

    Any process that shares `metrics` may flush, from one thread at a time. The totals that were last sent are kept in
    shared memory, so an increase is never sent twice, and is sent even if the process that counted it has died.

    Args:
        region: The shared memory for those totals. By default a new region is created and shared with children
            forked later.
        prefix: Starts every name, followed by a dot.
        strip: Prefixes to remove from the names of the metrics. The first one that matches is removed.
        tags: None appends the labels to the name. A mapping, even an empty one, selects the DogStatsD format: the
            labels become tags, and the mapping's tags are added to every line.

    Raises:
        ValueError: `prefix` contains characters other than ASCII letters, digits, `.`, `-` and `_`.
        RegionError: `region` has no free space for the totals.
    """

    def __init__(
        self,
        metrics: Metrics,
        *,
        region: Region | None = None,
        host: str = "127.0.0.1",
        port: int = 8125,
        prefix: str = "fastcore",
        strip: Sequence[str] = (),
        tags: Mapping[str, str] | None = None,
        datagram_max: int = DATAGRAM_MAX,
        quantiles: Sequence[float] = QUANTILES,
    ) -> None:
        if _invalid_in_name.search(prefix.replace(".", "")):
            raise ValueError(f"statsd prefix {prefix!r} must contain only letters, digits, '.', '-' and '_'")
        self._metrics = metrics
        self._baseline = Baseline(metrics, region)
        self._host = host
        self._port = port
        self._datagram_max = datagram_max
        self._prefix = prefix
        self._strip = strip
        self._tags = tags
        self._quantiles = quantiles

    def flush(self) -> int:
        """Send the changes since the last flush, and return the number of lines. See `take` and `send` for errors."""
        lines = self.take()
        self.send(lines)
        return len(lines)

    def claim(self, due: float) -> bool:
        """Return True in only one of the processes that ask to perform the flush at the monotonic time `due`.

        Raises:
            TimeoutError: Another process has held the lock for too long.
        """
        return self._baseline.claim(due)

    def take(self) -> list[Line]:
        """Return the lines for all gauges and for the changes since the last call, and record them as sent.

        Raises:
            TimeoutError: Another process has held the lock for too long. The next call includes the changes.
        """
        lines: list[Line] = []
        with self._baseline.update() as totals:
            removed_keys = set(totals)
            for family in self._metrics.collect():
                for sample, (name, tags) in zip(family.samples, self._names(family), strict=True):
                    if isinstance(sample.value, int) and family.type == "gauge":
                        lines.append(Line("g", name, sample.value, tags))
                        continue
                    # A counter or histogram is sent as its change since the total that is stored under this key.
                    identity = repr((family.name, sample.labels)).encode()
                    key = blake2b(identity, digest_size=8).digest()
                    removed_keys.discard(key)
                    for kind, suffix, value in self._advance(totals, key, sample.value):
                        lines.append(Line(kind, name + suffix, value, tags))
            for key in removed_keys:
                del totals[key]
        return lines

    def send(self, lines: Sequence[Line]) -> None:
        """Send `lines`. The host name is resolved each time, because the server's address may change.

        Raises:
            OSError: The host name could not be resolved. A datagram that cannot be delivered is not an error.
        """
        # Prefer IPv4, because `localhost` also resolves to ::1, on which statsd servers do not listen by default.
        found = socket.getaddrinfo(self._host, self._port, type=socket.SOCK_DGRAM)
        family, *_, address = min(found, key=lambda entry: entry[0] != socket.AF_INET)
        is_ipv6 = family == socket.AF_INET6
        with closing(StatsClient(address[0], self._port, self._prefix, self._datagram_max, is_ipv6)) as client:
            for start in range(0, len(lines), BURST_LINES):
                if start:
                    time.sleep(BURST_PAUSE_SECONDS)
                with _TaggingPipeline(client) as pipeline:
                    for line in lines[start : start + BURST_LINES]:
                        pipeline.add(line)

    def _names(self, family: Family) -> list[tuple[str, str]]:
        """Return the name and the tags of each series. Series whose escaped labels are equal get a checksum."""
        name = family.name
        for prefix in self._strip:
            if name.startswith(prefix):
                name = name.removeprefix(prefix)
                break
        name = _invalid_in_name.sub("_", name)
        names = [self._name(name, sample.labels, unique=False) for sample in family.samples]
        name_counts = collections.Counter(names)
        return [
            name_and_tags if name_counts[name_and_tags] == 1 else self._name(name, sample.labels, unique=True)
            for name_and_tags, sample in zip(names, family.samples, strict=True)
        ]

    def _name(self, name: str, labels: Mapping[str, str], unique: bool) -> tuple[str, str]:
        if self._tags is None:
            parts = (f".{label}.{_escape(value, _invalid_in_name, unique)}" for label, value in labels.items())
            return name + "".join(parts), ""
        tags = [f"{tag}:{_escape(value, _invalid_in_tag, unique)}" for tag, value in {**self._tags, **labels}.items()]
        return name, f"|#{','.join(tags)}" if tags else ""

    def _advance(
        self, totals: Totals, key: bytes, value: int | HistogramValue
    ) -> Iterator[tuple[Literal["c", "g"], str, float]]:
        """Store the total of a counter or histogram, and yield the kind, name suffix and value of each change."""
        total = value if isinstance(value, int) else value.count
        sent_total, sent_sum, sent_buckets = totals.get(key, (0, 0, ()))
        if total < sent_total:  # The series was removed and has been created again.
            del totals[key]
            sent_total = 0
            sent_sum = 0
            sent_buckets = ()
        if total == sent_total:
            return
        if isinstance(value, int):
            totals[key] = (total, 0, ())
            yield "c", "", total - sent_total
            return
        bounds, buckets = zip(*value.buckets(), strict=True)
        totals[key] = (total, value.sum, buckets)
        yield "c", ".count", total - sent_total
        yield "c", ".sum", value.sum - sent_sum
        increases = [now - before for now, before in zip_longest(buckets, sent_buckets, fillvalue=0)]
        cumulative_counts = list(accumulate(increases))
        for quantile in self._quantiles:
            # Find the first bucket that reaches this quantile of the observations since the last flush.
            rank = quantile * cumulative_counts[-1]
            index = next(i for i, count in enumerate(cumulative_counts) if count and count >= rank)
            # The last bucket has no upper bound, so its lower bound is reported.
            index = min(index, len(bounds) - 2)
            percentile = f"{quantile * 100:g}".replace(".", "_")
            yield "g", f".p{percentile}", bounds[index]


def _escape(value: str, invalid: re.Pattern[str], unique: bool) -> str:
    """Return a label value without the characters that match `invalid`.

    An altered value gets a checksum if `unique` is true, or if the result no longer identifies the value.
    """
    if 0 < len(value) <= LABEL_VALUE_MAX and not invalid.search(value):
        return value
    escaped = invalid.sub("_", value).strip("_")[:LABEL_VALUE_MAX]
    if unique or len(value) > LABEL_VALUE_MAX or not value.isascii():
        # If nothing of the value is left, the checksum stands alone.
        return f"{escaped}-{zlib.crc32(value.encode()):08x}".removeprefix("-")
    return escaped or "none"


class _TaggingPipeline(Pipeline):  # type: ignore[misc]  # statsd is untyped
    """Adds DogStatsD tags, which the `statsd` package does not support, to its lines."""

    _tags = ""

    def add(self, line: Line) -> None:
        self._tags = line.tags
        if line.value < 0:
            self.gauge(line.name, line.value)  # This sends 0 first, because statsd reads a sign as a relative change.
        else:
            # Python writes small floats with an exponent, which not every server parses.
            number = line.value if isinstance(line.value, int) else f"{line.value:.6f}".rstrip("0").rstrip(".")
            self._send_stat(line.name, f"{number}|{line.kind}", rate=1)

    def _after(self, data: str) -> None:
        super()._after("\n".join(line + self._tags for line in data.split("\n")))
