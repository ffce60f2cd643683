"""The multi-machine engine, which uses Redis for Pub/Sub, history and presence."""

from collections.abc import Callable, Iterable

from fastcore._internal.fanout import Fanout
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.realtime.config.redis import Redis
from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core.publications import Entry
from fastcore_services.realtime.engine.base import (
    CONTROL_CHANNEL,
    BackboneHealth,
    EngineError,
    OrphanHandler,
    Publication,
)
from fastcore_services.realtime.engine.presence_table import PresenceTable
from fastcore_services.realtime.engine.redis import scripts
from fastcore_services.realtime.engine.redis.broker import RedisBroker
from fastcore_services.realtime.engine.redis.control import RedisControl
from fastcore_services.realtime.engine.redis.health import HealthMonitor
from fastcore_services.realtime.engine.redis.presence import RedisPresence
from fastcore_services.realtime.engine.redis.streams import RedisStreams
from fastcore_services.realtime.engine.redis.topics import Topics
from fastcore_services.realtime.engine.streams import StreamLimits
from fastcore_services.realtime.metrics import RealtimeMetrics

SELF_TEST_CHANNEL = "\x00self-test"


class RedisEngine:
    """Implements `Engine` with one or more Redis servers, or with a Redis Cluster.

    Args:
        namespaces: The options of all namespaces, which determine the Redis commands that must be allowed.
    """

    may_block = True

    def __init__(
        self,
        fanout: Fanout,
        settings: Redis,
        presence: PresenceTable,
        metrics: RealtimeMetrics,
        namespaces: Iterable[ChannelOptions],
        stream_limits: StreamLimits,
    ):
        self._topics = Topics(fanout, settings, metrics)
        self.control = RedisControl(self._topics)
        self.presence = RedisPresence(self._topics, presence)
        self.broker = RedisBroker(fanout, self._topics, settings.cluster)
        self.streams = RedisStreams(self._topics, stream_limits)
        # The self-test uses a namespace with history if there is one, because history needs more Redis commands.
        self._tested_options = max(namespaces, key=lambda options: options.history_size)
        self._monitor = HealthMonitor(self._topics, metrics, self._self_test)

    def start(self, on_control: Callable[[bytes], None], on_orphan: OrphanHandler) -> None:
        self.control.start(on_control)
        self._monitor.start()
        self.presence.start(on_orphan)

    def stop(self) -> None:
        self._monitor.stop()
        self.broker.stop()
        self.control.leases.stop()
        self._topics.wait_for_replies()  # Let the last removals and leave events reach Redis.
        self.control.stop()
        self._topics.close()

    def health(self) -> BackboneHealth:
        return self._monitor.health()

    def lease(self, name: str, holder: str, seconds: float) -> bool:
        key = self._topics.key(CONTROL_CHANNEL, f":problem:{name}")
        milliseconds = int(seconds * 1000)
        try:
            self._topics.execute(CONTROL_CHANNEL, "SET", key, holder, "NX", "PX", milliseconds)
            is_held: bool = self._topics.execute(CONTROL_CHANNEL, "GET", key) == holder.encode()
            if is_held:
                self._topics.execute(CONTROL_CHANNEL, "PEXPIRE", key, milliseconds)
        except EngineError as error:
            raise StoreUnavailableError(str(error)) from None
        return is_held

    def await_parity(self) -> None:
        self._monitor.await_parity()

    def _self_test(self) -> None:
        """Subscribe and publish as clients would. Raises EngineError."""
        self.control.await_subscriptions()
        [[outcome]] = self.broker.publish([Publication([SELF_TEST_CHANNEL], Entry(b"0"), self._tested_options)])
        if isinstance(outcome, Exception):
            raise outcome
        self.control.leases.verify()
        if self._tested_options.history_size:  # Delete the history that the test has created.
            keys = (self._topics.key(SELF_TEST_CHANNEL, kind) for kind in (":meta", ":history"))
            self._topics.execute(SELF_TEST_CHANNEL, "DEL", *keys)
            # Check that this Redis user may load scripts. Another user may have loaded them, which would hide the
            # missing permission until a failover.
            self._topics.execute(SELF_TEST_CHANNEL, "SCRIPT", "LOAD", scripts.RENEW.text)
