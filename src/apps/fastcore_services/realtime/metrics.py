"""Prometheus metrics of the real-time server, and per-channel publication rates."""

import time
from collections.abc import Callable

from fastcore._internal.channels import Channels
from fastcore._internal.fanout import Fanout
from fastcore.metrics import Counter, Histogram, Layout, Metrics
from fastcore_services.common.control.history import Columns
from fastcore_services.realtime.config import webhooks
from fastcore_services.realtime.core import codes
from fastcore_services.realtime.core.channel_rules import split_namespace
from fastcore_services.realtime.engine.base import BACKBONE_STATES

PREFIX = "fastcore_realtime"
CHART_COLUMNS = Columns(
    PREFIX,
    ("clients", "lagging_clients", "subscriptions"),
    ("publications", "deliveries", "sent_bytes", "commands", "errors", "connects", "disconnects"),
    "delivery_seconds",
)

# Maps each counter in `Fanout.stats()` to its metric name and help text.
FANOUT_COUNTERS = {
    "deliveries": ("deliveries", "Messages delivered to subscribers"),
    "sends": ("sends", "System calls made to deliver messages"),
    "bytes": ("sent_bytes", "Bytes delivered to subscribers"),
    "messages": ("received_messages", "WebSocket messages received from clients"),
    "lagged": ("client_lag_events", "Times that a client started lagging because its socket buffer was full"),
    "overrun": (
        "client_overruns",
        "Times that the ring buffer overwrote messages before a slow client received them",
    ),
    "slow": ("slow_client_disconnects", "Clients disconnected because they stopped reading"),
    "ping_timeouts": ("ping_timeouts", "Clients disconnected because they did not reply to a ping"),
    "process_overruns": ("worker_overruns", "Times that the ring buffer overwrote messages before a worker read them"),
}
FANOUT_GAUGES = {
    "clients": ("clients", "Open WebSocket connections"),
    "lagging": ("lagging_clients", "Clients that are lagging because their socket buffer is full"),
    "buffered": ("buffered_bytes", "Unprocessed input and unread output of clients"),
    "subscriptions": ("subscriptions", "Active client subscriptions"),
    "topics": ("active_channels", "Channels with subscribers, counted once per worker, including internal channels"),
}
SHARED_GAUGES = {
    "ring_bytes": "Size of the ring buffer for outgoing messages",
    "history_bytes": "Memory used by channel history",
    "history_capacity_bytes": "Memory available for channel history",
    "history_entries": "Entries in the history store, including metadata entries",
    "idempotency_used_percent": "Use of memory.idempotency. New keys fail from 90%, and in broadcasts from 70%",
    "streams_used_percent": "Use of memory.streams. At 100%, streams are evicted before streams.keep has passed",
}
SHARED_COUNTERS = {
    "ring_written_bytes": "Bytes written to the ring buffer",
    "history_evictions": "History entries evicted because memory.history was full",
}
KNOWN_CLOSE_CODES = {
    close_reason.code for close_reason in vars(codes).values() if isinstance(close_reason, codes.CloseReason)
}
KNOWN_CLOSE_CODES |= set(range(1000, 1012))  # The standard close codes (RFC 6455, section 7.4.1).
CALL_BUCKETS = Layout(0, 10, 26)  # Powers of two, from about 1 ms to about a minute.
RATE_WINDOW_SECONDS = 10.0  # Window over which a channel's publication rate is averaged.
CHANNELS_MAX = 100_000  # Maximum number of channels whose rate is tracked per window.


class LabelledCounters(dict[str, Counter]):
    """The counters of one metric by label value. Each is created on first use."""

    def __init__(self, create: Callable[[str], Counter]):
        self._create = create

    def __missing__(self, value: str) -> Counter:
        counter = self._create(value)
        self[value] = counter
        return counter


class RealtimeMetrics:
    """The Prometheus metrics of one real-time worker process.

    Rare events update the metrics directly. Frequent ones, such as message deliveries, are counted in C, and `flush`
    copies those totals to the metrics.
    """

    def __init__(self, metrics: Metrics):
        def labelled(name: str, text: str, label: str, *known: object) -> LabelledCounters:
            """Create a counter metric with one label.

            The series for the label values in `known` are exported as 0 from the start. Otherwise Prometheus's rate()
            would miss their first increment.
            """
            counters = LabelledCounters(lambda value: metrics.counter(f"{PREFIX}_{name}", text, **{label: value}))
            for value in known:
                counters[str(value)]  # The lookup creates the series.
            return counters

        self._metrics = metrics
        self.latency: Histogram = metrics.histogram(
            f"{PREFIX}_delivery_seconds",
            "Time from publishing a message to writing it to a worker's last subscriber",
        )
        self.connects = metrics.counter(f"{PREFIX}_connects", "WebSocket connections opened")
        server_reasons = (codes.SHUTDOWN, codes.SERVER_ERROR, codes.SLOW, codes.NO_PONG)
        self.disconnects = labelled(
            "disconnects",
            "WebSocket connections closed, by close code",
            "code",
            *(reason.code for reason in server_reasons),
        )
        self.connections_rejected = labelled(
            "connections_rejected", "WebSocket and stream handshakes rejected, by HTTP status", "status", 403, 503
        )
        self.commands = labelled("commands", "Client commands received, by type", "command")
        self.errors = labelled("errors", "Client commands that failed, by error code", "code", codes.INTERNAL.code)
        self.recoveries = labelled(
            "recoveries", "Attempts to recover missed publications, by outcome", "recovered", "true", "false"
        )
        for webhook in webhooks.NAMES:
            self.backend_calls(webhook)  # The call creates the webhook's series.
        self.lifecycle_drops = metrics.counter(f"{PREFIX}_lifecycle_drops", "Lifecycle events that were dropped")
        self.publications = labelled("publications", "Messages published, by namespace", "namespace")
        self.stream_bytes = metrics.counter(f"{PREFIX}_stream_written_bytes", "Bytes of events written to streams")
        self.full_streams = metrics.counter(f"{PREFIX}_full_streams", "Streams that have reached streams.max_bytes")
        self.updates = metrics.counter(f"{PREFIX}_document_updates", "Document updates stored and relayed")
        self.document_sync_failures = metrics.counter(
            f"{PREFIX}_document_sync_failures", "Failed disk syncs, each of which made a worker's documents read-only"
        )
        self.document_store_errors = metrics.counter(
            f"{PREFIX}_document_store_errors",
            "Operations on documents that failed because PostgreSQL could not be used",
        )
        self.serving_workers = metrics.gauge(f"{PREFIX}_serving_workers", "Workers that accept clients")
        self.editors = metrics.gauge(f"{PREFIX}_editors", "Open connections to documents")
        self.rooms = metrics.gauge(f"{PREFIX}_rooms", "Documents with connected editors, counted once per worker")
        self.redis_lost_subscriptions = metrics.gauge(
            f"{PREFIX}_redis_lost_subscriptions", "Channels whose Redis subscription is lost and not yet restored"
        )
        self.backbone_workers = {
            state: metrics.gauge(
                f"{PREFIX}_backbone_workers", "Workers by the state of their Redis backbone", state=state
            )
            for state in BACKBONE_STATES
        }
        self.redis_connections = metrics.gauge(f"{PREFIX}_redis_connections", "Open connections to Redis servers")
        self.redis_disconnects = metrics.counter(f"{PREFIX}_redis_disconnects", "Connections to Redis that were lost")
        self._counters = {
            key: metrics.counter(f"{PREFIX}_{name}", text) for key, (name, text) in FANOUT_COUNTERS.items()
        }
        self._gauges = {key: metrics.gauge(f"{PREFIX}_{name}", text) for key, (name, text) in FANOUT_GAUGES.items()}
        self._last_flushed = dict.fromkeys(FANOUT_COUNTERS, 0)
        self._shared_gauges = [metrics.gauge(f"{PREFIX}_{name}", text) for name, text in SHARED_GAUGES.items()]
        self._shared_counters = [metrics.counter(f"{PREFIX}_{name}", text) for name, text in SHARED_COUNTERS.items()]
        self.rates = Rates()
        self.idempotency_fill: Callable[[], float] = lambda: 0.0
        self.streams_fill: Callable[[], float] = lambda: 0.0

    def backend_calls(self, name: str) -> LabelledCounters:
        """Return the counters of a webhook by outcome. Those of failures are exported as 0 at once."""
        metric = f"{PREFIX}_backend_calls"
        text = "Calls of webhooks, by outcome"
        counters = LabelledCounters(lambda value: self._metrics.counter(metric, text, name=name, outcome=value))
        for outcome in ("failed", "overloaded"):
            counters[outcome]  # The lookup creates the series.
        return counters

    def backend_duration(self, name: str) -> Histogram:
        """Return the histogram of a webhook."""
        text = "Duration of calls of webhooks, including the time in the queue"
        return self._metrics.histogram(f"{PREFIX}_backend_call_seconds", text, layout=CALL_BUCKETS, name=name)

    def published(self, channels: list[str]) -> None:
        """Count a publication to each of `channels`, which must be in the same namespace."""
        namespace, _ = split_namespace(channels[0])
        self.publications[namespace or ""].inc(len(channels))
        self.rates.count(channels)

    def disconnected(self, code: int) -> None:
        """Count a disconnect, labelled with its WebSocket close code.

        Unknown codes share labels such as `4xxx`, so that clients cannot create thousands of time series.
        """
        label = str(code) if code in KNOWN_CLOSE_CODES else f"{code // 1000}xxx"
        self.disconnects[label].inc()

    def flush(self, fanout: Fanout) -> None:
        """Copy the connection and delivery statistics of `fanout` to the Prometheus metrics.

        This is called once a second and at shutdown.
        """
        stats = fanout.stats()
        for key, counter in self._counters.items():
            counter.inc(stats[key] - self._last_flushed[key])
            self._last_flushed[key] = stats[key]
        for key, gauge in self._gauges.items():
            gauge.set(stats[key])
        self.rates.rotate()
        self._flush_shared(fanout.channels)

    def _flush_shared(self, channels: Channels) -> None:
        """Update the metrics of the ring buffer and channel history, which all workers share.

        Only one worker reports them. Metrics are summed across workers, so they would otherwise be counted repeatedly.
        """
        is_reporter = self._metrics.is_leader()
        history = channels.history
        assert history is not None, "the service must create the channels with a history"
        stats = history.stats()
        size, written = channels.ring
        # The values are in the order of SHARED_GAUGES.
        percentages = [round(100 * fill()) for fill in (self.idempotency_fill, self.streams_fill)]
        values = (size, stats.bytes, stats.capacity, stats.entries, *percentages)
        for gauge, value in zip(self._shared_gauges, values, strict=True):
            gauge.set(value if is_reporter else 0)
        for counter, total in zip(self._shared_counters, (written, stats.evictions), strict=True):
            # Raise the counter to `total`. Its current value includes what any worker has reported before.
            counter.inc(max(0, total - counter.value) if is_reporter else 0)


class Rates:
    """This worker's publications per second by channel, estimated with a sliding window counter.

    The previous window's count is weighted by its overlap with the last ten seconds.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic):
        self._clock = clock
        self._window_start = clock()
        self._current: dict[str, int] = {}
        self._previous: dict[str, int] = {}

    def count(self, channels: list[str]) -> None:
        counts = self._current
        for channel in channels:
            if channel in counts:
                counts[channel] += 1
            elif len(counts) < CHANNELS_MAX:
                counts[channel] = 1

    def rotate(self) -> None:
        """Start a new window for counting publications if the current one is RATE_WINDOW_SECONDS old.

        Call this at least every few seconds.
        """
        elapsed = self._clock() - self._window_start
        if elapsed >= RATE_WINDOW_SECONDS:
            # After more than two windows, the counts are too old to serve as the previous window.
            self._previous = self._current if elapsed < 2 * RATE_WINDOW_SECONDS else {}
            self._current = {}
            self._window_start = self._clock()

    def of(self, channel: str) -> float:
        """Return the channel's publications per second."""
        overlap = max(0.0, 1 - (self._clock() - self._window_start) / RATE_WINDOW_SECONDS)
        return (self._current.get(channel, 0) + self._previous.get(channel, 0) * overlap) / RATE_WINDOW_SECONDS

    def channels(self) -> set[str]:
        """Return the channels to which this worker has published in the last two rate measurement intervals."""
        return self._current.keys() | self._previous.keys()
