"""One worker's figures, in the registry that all workers share."""

import time
from collections.abc import Callable

from fastcore.channels import Channels
from fastcore.fanout import Fanout
from fastcore.metrics import Counter, Histogram, Metrics
from fastcore_services.common.control.history import Columns
from fastcore_services.realtime.core import codes
from fastcore_services.realtime.core.channel_rules import parts

PREFIX = "fastcore_realtime"
CHARTED = Columns(
    PREFIX,
    ("clients", "lagging_clients", "subscriptions"),
    ("publications", "deliveries", "sent_bytes", "commands", "errors", "connects", "disconnects"),
    "delivery_seconds",
)

#: What the fan-out counts by itself: its name there, ours, help.
TOTALS = {
    "deliveries": ("deliveries", "Messages sent to clients who had subscribed to them"),
    "sends": ("sends", "Calls of the kernel for that"),
    "bytes": ("sent_bytes", "Bytes of them"),
    "messages": ("received_messages", "WebSocket messages from clients"),
    "lagged": ("lags", "Times a client's socket had no room for all that was due to him"),
    "overtaken": ("overtaken", "Times a client read so slowly that what he was due had gone"),
    "slow": ("slow_clients", "Clients closed because they took nothing"),
    "silent": ("silent_clients", "Clients closed because they did not answer a ping"),
    "lost": ("overtaken_workers", "Times a worker was so late that messages had gone before it saw them"),
}
LEVELS = {
    "clients": ("clients", "Open WebSocket connections"),
    "lagging": ("lagging_clients", "Clients for whose messages their socket has no room"),
    "subscriptions": ("subscriptions", "Subscriptions of clients"),
    "topics": ("followed_channels", "Channels that workers follow, each for itself; some are the backend's own"),
}
SHARED_LEVELS = {
    "ring_bytes": "Memory for messages on their way",
    "history_bytes": "Memory that kept publications take",
    "history_capacity": "Bytes there are for them",
    "history_entries": "How many are kept, and what is remembered beside them",
}
SHARED_TOTALS = {
    "ring_written_bytes": "Bytes that went through the ring: a client can be behind by one ring",
    "history_evictions": "Times the history had no room, and lost some",
}
CODES = {farewell.code for farewell in vars(codes).values() if isinstance(farewell, codes.Farewell)}
CODES |= set(range(1000, 1012))  # RFC 6455, 7.4.1
PERIOD = 10.0  # seconds over which a channel's rate is taken
CHANNELS_MAX = 100_000  # whose rates are known at a time


class Labelled(dict[str, Counter]):
    """Counters of one name by a label's value, each made when it is first asked for."""

    def __init__(self, made: Callable[[str], Counter]):
        self._made = made

    def __missing__(self, value: str) -> Counter:
        counter = self[value] = self._made(value)
        return counter


class Figures:
    """What happens rarely is counted where it happens; what the fan-out counts is put here by `publish`."""

    def __init__(self, metrics: Metrics):
        def labelled(name: str, text: str, label: str, *known: object) -> Labelled:
            """known: values that are there from the start, as 0: only so the first time shows in a rate."""
            made = Labelled(lambda value: metrics.counter(f"{PREFIX}_{name}", text, **{label: value}))
            for value in known:
                made[str(value)]
            return made

        self._metrics = metrics
        self.latency: Histogram = metrics.histogram(
            f"{PREFIX}_delivery_seconds",
            "From publishing a message to the last of its subscribers' sockets in a worker",
        )
        self.connects = metrics.counter(f"{PREFIX}_connects", "WebSocket connections opened")
        ours = (codes.SHUTDOWN, codes.SERVER_ERROR, codes.SLOW, codes.NO_PONG)
        self.disconnects = labelled(
            "disconnects", "WebSocket connections that ended, by close code", "code", *(one.code for one in ours)
        )
        self.turned_away = labelled(
            "turned_away", "Requests for a connection that were refused, by status", "status", 403, 503
        )
        self.commands = labelled("commands", "Commands of clients", "command")
        self.errors = labelled("errors", "Commands that were answered with an error", "code", codes.INTERNAL.code)
        self.recoveries = labelled(
            "recoveries", "Times a client came back and asked for what he missed", "recovered", "true", "false"
        )
        self.publications = labelled("publications", "Messages published, by namespace", "namespace")
        self.updates = metrics.counter(f"{PREFIX}_document_updates", "Changes of documents that were kept")
        self.document_sync_failures = metrics.counter(
            f"{PREFIX}_document_sync_failures", "Failed disk syncs, each of which made a worker's documents read-only"
        )
        self.editors = metrics.gauge(f"{PREFIX}_editors", "Open connections to documents")
        self.rooms = metrics.gauge(f"{PREFIX}_rooms", "Documents with editors, in each worker that has some")
        self.redis_unheard = metrics.gauge(
            f"{PREFIX}_redis_unheard_channels", "Channels that workers should hear from Redis, and do not"
        )
        self.redis_losses = metrics.counter(f"{PREFIX}_redis_losses", "Times a connection to Redis was lost")
        self._totals = {key: metrics.counter(f"{PREFIX}_{name}", text) for key, (name, text) in TOTALS.items()}
        self._levels = {key: metrics.gauge(f"{PREFIX}_{name}", text) for key, (name, text) in LEVELS.items()}
        self._seen = dict.fromkeys(TOTALS, 0)
        self._shared_levels = [metrics.gauge(f"{PREFIX}_{name}", text) for name, text in SHARED_LEVELS.items()]
        self._shared_totals = [metrics.counter(f"{PREFIX}_{name}", text) for name, text in SHARED_TOTALS.items()]
        self.rates = Rates()

    def published(self, channel: str) -> None:
        self.publications[parts(channel)[0] or ""].inc()
        self.rates.count(channel)

    def disconnected(self, code: int) -> None:
        """Clients may say any code: not each gets a series."""
        self.disconnects[str(code) if code in CODES else f"{code // 1000}xxx"].inc()

    def publish(self, fanout: Fanout) -> None:
        """Once a second, and when the worker ends."""
        stats = fanout.stats()
        for key, counter in self._totals.items():
            counter.inc(stats[key] - self._seen[key])
            self._seen[key] = stats[key]
        for key, gauge in self._levels.items():
            gauge.set(stats[key])
        self.rates.turn()
        self._publish_shared(fanout.channels)

    def _publish_shared(self, channels: Channels) -> None:
        """Memory of all workers: one tells, the others have no part in the sum."""
        leads, history = self._metrics.leads(), channels.history
        assert history is not None, "the service made it"
        kept = history.stats()
        size, written = channels.ring
        levels = (size, kept.bytes, kept.capacity, kept.entries)
        for gauge, value in zip(self._shared_levels, levels, strict=True):
            gauge.set(value if leads else 0)
        for counter, total in zip(self._shared_totals, (written, kept.evictions), strict=True):
            counter.inc(max(0, total - counter.value) if leads else 0)  # some of it may have been told by another


class Rates:
    """How many messages a second this worker publishes to each channel: over the last ten seconds, of which those that
    are in the window before count by the part of it that is left."""

    def __init__(self, clock: Callable[[], float] = time.monotonic):
        self._clock = clock
        self._begin = clock()
        self._now: dict[str, int] = {}
        self._before: dict[str, int] = {}

    def count(self, channel: str) -> None:
        number = self._now.get(channel, 0)
        if number or len(self._now) < CHANNELS_MAX:
            self._now[channel] = number + 1

    def turn(self) -> None:
        """At least every few seconds."""
        passed = self._clock() - self._begin
        if passed >= PERIOD:
            self._before, self._now = self._now if passed < 2 * PERIOD else {}, {}
            self._begin = self._clock()

    def of(self, channel: str) -> float:
        left = max(0.0, 1 - (self._clock() - self._begin) / PERIOD)
        return (self._now.get(channel, 0) + self._before.get(channel, 0) * left) / PERIOD

    def channels(self) -> set[str]:
        """All that something was published to."""
        return self._now.keys() | self._before.keys()
