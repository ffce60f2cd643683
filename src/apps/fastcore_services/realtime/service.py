"""Starts and stops the real-time server in a worker process: its pub/sub engine, client endpoints and admin API."""

import gc
import logging
import socket
import sqlite3
import sys
import time
from ipaddress import ip_address

import gevent
import gevent.event
from gunicorn.arbiter import Arbiter

from fastcore._internal import stackchunks
from fastcore._internal.channels import Channels
from fastcore._internal.fanout import Fanout
from fastcore.reactor import Reactor, descriptor_share
from fastcore.worker import FastcoreWorker, wsgi_server
from fastcore_client._shared import stream_grants
from fastcore_services.common.control.history import History
from fastcore_services.common.problems.monitor import Monitor
from fastcore_services.common.process.listeners import assign_addresses
from fastcore_services.common.process.service_app import ServiceApp
from fastcore_services.common.process.stock_gunicorn.worker import StockWorker
from fastcore_services.common.runtime.failed_logins import failed_logins
from fastcore_services.common.runtime.statsd_exporter import StatsdExporter
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.common.runtime.tls import HTTP1, control_context, watched_context
from fastcore_services.realtime.api.tracing import ApiTracer
from fastcore_services.realtime.collab.room_manager import RoomManager
from fastcore_services.realtime.config.settings import WORKERS_MAX, Flags, Realtime
from fastcore_services.realtime.control import create_app
from fastcore_services.realtime.control.query_handlers import QueryHandlers
from fastcore_services.realtime.data.http_streams import STREAM_PATHS
from fastcore_services.realtime.data.node import DRAIN_DELAY_SECONDS, Connection, Node
from fastcore_services.realtime.data.successors import Successors
from fastcore_services.realtime.data.upgrade import UpgradeHandler
from fastcore_services.realtime.data_plane import DataPlaneApp
from fastcore_services.realtime.engine.base import Engine, EngineError
from fastcore_services.realtime.engine.embedded.broker import EmbeddedBroker, open_history
from fastcore_services.realtime.engine.embedded.engine import EmbeddedEngine
from fastcore_services.realtime.engine.embedded.idempotency import IdempotencyKeys
from fastcore_services.realtime.engine.embedded.presence import EmbeddedPresence
from fastcore_services.realtime.engine.embedded.presence_counts import PresenceCounts
from fastcore_services.realtime.engine.embedded.streams import EmbeddedStreams
from fastcore_services.realtime.engine.presence_table import PresenceTable
from fastcore_services.realtime.engine.streams import StreamLimits
from fastcore_services.realtime.metrics import CHART_COLUMNS, RealtimeMetrics
from fastcore_services.realtime.problems.checks import create_checks
from fastcore_services.realtime.streams.endpoint import StreamEndpoint

log = logging.getLogger("fastcore.realtime")

SKIPLIST_BYTES_MAX = 32 << 30
CLOSING_SECONDS = 2  # The end of `timeouts.drain` is left for the last clients to close, and to store their edits.
# With the default of 700, the objects of waiting commands reach the oldest generation, whose collections then take a
# tenth of the time during a reconnect storm.
GC_THRESHOLD = 10_000
# Each command that waits for Redis or a webhook has a greenlet with a frame stack of 16 KB. In a reconnect storm,
# hundreds wait at once, and mapping new stacks for them takes up to a tenth of the time.
KEPT_STACKS = 512
BUFFER_BYTES = 128 << 20  # A worker's budget for the input and output of its clients.


def counts_bytes(settings: Realtime) -> int:
    """Return the bytes of shared memory to reserve for the per-channel counts of clients and users.

    The counts never need more space than all workers' presence tables together. The size assumes the maximum number of
    workers, because a reload can add workers but cannot resize this memory. Unused pages cost nothing.
    """
    return min(WORKERS_MAX * settings.memory.presence, SKIPLIST_BYTES_MAX)


class RealtimeService:
    """Implements `fastcore.worker.Service` for the real-time server. The worker starts it after fork."""

    exclusive = False

    def __init__(self, settings: Realtime, file: str | None = None, flags: Flags | None = None):
        self.settings = settings
        self.file = file
        self.flags = flags
        self.started = time.time()
        self.node: Node | None = None
        self.history: History | None = None
        self.rooms: RoomManager | None = None
        self.draining = False
        self.monitor: Monitor | None = None

    def start(self, worker: FastcoreWorker, reactor: Reactor, listeners: list[socket.socket]) -> list[socket.socket]:
        """Start serving WebSocket clients and the server API in this worker.

        Returns the sockets in `listeners` that belong to the `listen` setting. This service accepts connections on
        them, so the worker must not.
        """
        settings = self.settings
        memory = self.settings.memory
        gc.set_threshold(GC_THRESHOLD)
        stackchunks.install(KEPT_STACKS)
        self.metrics = worker.metrics
        failed_logins.export_to(worker.metrics)
        history = open_history(worker.region, memory.history)
        channels = Channels(worker.region, ring=memory.ring, channels=memory.channels, history=history)
        metrics = RealtimeMetrics(worker.metrics)
        # The ring bounds the size of publications. Larger publications and documents need more buffer memory.
        document_bytes = settings.collab.limits.document if settings.collab else 0
        buffers = max(BUFFER_BYTES, 2 * memory.ring, 4 * document_bytes)
        self.fanout = Fanout(
            reactor,
            channels,
            latency=metrics.latency,
            compress=settings.compress,
            memory=buffers,
            connections=settings.limits.connections,
        )
        engine = self._create_engine(worker, metrics)
        metrics.streams_fill = engine.streams.fill
        self.node = Node(settings, self.fanout, engine, metrics)
        QueryHandlers(self.node)  # It registers its handlers with the node's messenger.
        # During a reload, stock gunicorn stops the old workers before the new ones have started.
        are_starting = worker.has_starting_successor if isinstance(worker, StockWorker) else lambda: False
        self._successors = Successors(self.node, are_starting)
        self.node.start()
        if worker.can_refuse_reload:
            try:
                engine.await_parity()
            except EngineError as error:
                log.critical("the running workers can use Redis, but their replacement cannot: %s", error)
                self.node.stop()
                sys.exit(Arbiter.WORKER_BOOT_ERROR)
        self.history = History(worker.metrics, CHART_COLUMNS)
        self.history.start()
        upgrade_handler = UpgradeHandler(settings, self.fanout)
        if settings.collab is not None:
            self._open_rooms(self.node, upgrade_handler)
        self._tracer = ApiTracer(settings, worker.region, worker.metrics)
        self._streams = StreamEndpoint(self.node, upgrade_handler)
        app = DataPlaneApp(self.node, upgrade_handler, self._tracer, self._streams, self.rooms)
        self._server = wsgi_server(worker, reactor, app)
        self._server.stream_paths = STREAM_PATHS | {stream_grants.PATH}
        self._server.is_proxy = lambda peer: any(ip_address(peer) in each for each in settings.trusted_proxies)
        # Every stream client can keep a second connection for `/emulation`, which `limits.connections` does not count.
        self._server.idle_max = max(1, descriptor_share() // 2)
        assigned = assign_addresses(listeners, settings.addresses())
        taken = [sock for sock, address in assigned.items() if address in settings.listen]
        tls = watched_context(settings.tls, worker.region, protocols=HTTP1)
        worker.tls = control_context(settings.control_tls, worker.region)
        for listener in taken:
            self._server.listen(listener, None if listener.family == socket.AF_UNIX else tls)
        self._statsd = StatsdExporter("realtime", settings.statsd, worker, lambda: metrics.flush(self.fanout))
        checks = create_checks(self.node, worker.metrics)
        self.monitor = Monitor("realtime", lambda: settings, worker.region, worker.metrics, checks, engine.lease)
        self.monitor.start()
        metrics.serving_workers.set(1)
        return taken

    def _create_engine(self, worker: FastcoreWorker, metrics: RealtimeMetrics) -> Engine:
        """Return the Redis engine if `redis` is set, or else the shared-memory engine for a single machine."""
        presence = PresenceTable(worker.region, self.settings.memory.presence)
        stream_limits = StreamLimits(self.settings.memory.streams, self.settings.streams.keep)
        if self.settings.redis is None:
            counts = PresenceCounts(worker.region, counts_bytes(self.settings))
            keys = IdempotencyKeys(worker.region, self.settings.memory.idempotency)
            metrics.idempotency_fill = keys.fill
            broker = EmbeddedBroker(self.fanout, keys)
            streams = EmbeddedStreams(worker.region, self.fanout.channels, stream_limits)
            return EmbeddedEngine(self.fanout, broker, EmbeddedPresence(presence, counts, broker.send), streams)
        from fastcore_services.realtime.engine.redis import RedisEngine  # redis-py is an optional dependency.

        namespaces = [self.settings.channels, *self.settings.namespaces.values()]
        return RedisEngine(self.fanout, self.settings.redis, presence, metrics, namespaces, stream_limits)

    def drain(self) -> None:
        """Stop accepting connections, and disconnect the existing clients gradually to avoid a reconnect storm."""
        self.draining = True
        self._requests_finished = gevent.event.Event()
        self._server.drain(self._requests_finished.set)
        gevent.spawn(self._disconnect_clients)

    def _open_rooms(self, node: Node, upgrade_handler: UpgradeHandler) -> None:
        """Start collaborative editing. If its store cannot be opened, exit with a status that also stops the master."""
        collab = self.settings.collab
        assert collab is not None
        try:
            self.rooms = RoomManager(node, upgrade_handler, collab)
        except (OSError, sqlite3.Error) as error:
            reason = getattr(error, "strerror", None) or error
            log.critical("collab.directory: %s: %s", collab.directory, reason)
            sys.exit(Arbiter.WORKER_BOOT_ERROR)
        except StoreUnavailableError as error:
            log.critical("collab.store: %s", error)
            sys.exit(Arbiter.WORKER_BOOT_ERROR)

    def _disconnect_clients(self) -> None:
        """Disconnect this worker's clients, spread over `timeouts.drain` while another worker can take them over."""
        assert self.node is not None
        self._successors.withdraw()
        # Let the master signal all exiting workers, so that clients do not reconnect to one of them.
        gevent.sleep(DRAIN_DELAY_SECONDS)
        seconds = self.settings.timeouts.drain / 1000
        # The end of the time, at most a third of it, is left for the last connections to close.
        closing_seconds = min(seconds / 3, CLOSING_SECONDS)
        self.node.drain(seconds - closing_seconds, self._successors, self._other_connections)

    def _other_connections(self) -> list[Connection]:
        """Return the connections that have no session: the readers of streams, and the editors of documents."""
        editors = self.rooms.editors() if self.rooms else ()
        return [*self._streams.readers(), *editors]

    def drained(self) -> bool:
        """Return whether all requests and connections have finished after `drain`."""
        if not self._requests_finished.is_set() or self.fanout.stats()["clients"]:
            return False
        if self.node is not None and self.node.backend_calls:
            return False
        # Also wait until all Yjs editors have left their rooms. A disconnected editor leaves only after its edits have
        # been stored.
        return self.rooms is None or not self.rooms.editors()

    def stop(self) -> None:
        """Stop the parts that have been started. The node stops after the rooms, which use its engine."""
        if self.monitor is not None:
            self.monitor.stop()
        if self.history is not None:
            self.history.stop()
        if self.node is not None:
            self._server.stop()
            if self.rooms is not None:
                self.rooms.stop()
            self._streams.stop()
            self._statsd.stop()
            self.node.stop()
            self._tracer.stop()

    def reopen_logs(self) -> None:
        pass  # There are no log files to reopen, because this service logs only to standard error.


class RealtimeApp(ServiceApp[RealtimeService]):
    """The WSGI application that gunicorn loads for the real-time server.

    It handles control plane requests (health checks, metrics and the admin API). It also creates the `RealtimeService`
    that serves WebSocket clients, which each gunicorn worker starts after it has been forked.
    """

    def __init__(self, settings: Realtime, file: str | None = None, flags: Flags | None = None):
        super().__init__(RealtimeService(settings, file, flags), create_app)
