"""Runs a key-value node in a gunicorn worker: the C server that handles clients, and the Python control plane."""

import contextlib
import errno
import logging
import math
import socket
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import gevent
from gunicorn.arbiter import Arbiter

from fastcore._internal.kvserver import Node, use_one_heap
from fastcore.reactor import Reactor, connection_limit
from fastcore.worker import FastcoreWorker
from fastcore_services.common.control.history import History
from fastcore_services.common.problems.monitor import Monitor
from fastcore_services.common.process import unsaved_data
from fastcore_services.common.process.listeners import assign_addresses
from fastcore_services.common.process.service_app import DIRECTORY_IN_USE, ServiceApp
from fastcore_services.common.process.shutdown_request import request_shutdown
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.failed_logins import failed_logins
from fastcore_services.common.runtime.gitignore import make_ignored_directory
from fastcore_services.common.runtime.statsd_exporter import StatsdExporter
from fastcore_services.common.runtime.threads import in_thread
from fastcore_services.common.runtime.tls import control_context, watched_context
from fastcore_services.kv.apply_monitor import ApplyMonitor
from fastcore_services.kv.cluster.discovery import DISCOVERY_SECONDS
from fastcore_services.kv.cluster.grace_period import RECONNECT_SECONDS
from fastcore_services.kv.cluster.runtime import ClusterRuntime
from fastcore_services.kv.cluster.startup import client_address, create_runtime, load_identity
from fastcore_services.kv.config import Flags, Kv
from fastcore_services.kv.config.leaderless import SIBLINGS_MAX
from fastcore_services.kv.config.peer_tls import PeerTlsWatcher
from fastcore_services.kv.control.app import create_app
from fastcore_services.kv.control.local_client import LocalCommandError, execute
from fastcore_services.kv.events import flush_events, forward_events
from fastcore_services.kv.limits import log_limits, log_refusals, measure_disk
from fastcore_services.kv.load_log import log_evictions, log_slowness
from fastcore_services.kv.loading import reject_clients
from fastcore_services.kv.metrics import CHARTED, NodeMetrics
from fastcore_services.kv.problems.monitor import create_monitor
from fastcore_services.kv.repair.directory import check_no_pending_repair, check_snapshot_versions, repair_command
from fastcore_services.kv.storage_errors import log_storage_errors

log = logging.getLogger("fastcore.kv")

WORKER_EXIT_SECONDS = 5.0  # An upper bound on the time that a drained worker needs to exit.
HEARTBEAT_INTERVAL = 0.5
"""Seconds between worker heartbeats while the data loads, which may take longer than gunicorn's worker timeout."""
DRAIN_POLL_SECONDS = 0.1
HANDOVER_SECONDS = 2.0  # An upper bound on the time in which the planner moves the leaderships of a leaving node.
SAVE_POLL_SECONDS = 0.1
SAVE_RETRY_SECONDS = 2.0
SUCCESSOR_SECONDS = 10.0  # An upper bound on the time from a reload's SIGTERM until the next worker has registered.
SAVE_TIMEOUT = 600.0  # Seconds after which a reload stops waiting for its snapshot, and is refused.


class KvService:
    """Runs a key-value node in a gunicorn worker, which starts it through the `fastcore.worker.Service` interface."""

    exclusive = True

    def __init__(self, settings: Kv, file: str | None = None, flags: Flags | None = None):
        self.settings = settings
        self.file = file
        self.flags = flags
        self.started = time.time()
        self.node: Node | None = None
        self.cluster: ClusterRuntime | None = None
        self.history: History | None = None
        self.monitor: Monitor | None = None
        self.draining = False
        self._are_writes_paused = False
        self._is_pacing_drain = False
        self._peer_tls: PeerTlsWatcher | None = None
        self._greenlets: list[Any] = []

    def start(self, worker: FastcoreWorker, reactor: Reactor, listeners: list[socket.socket]) -> list[socket.socket]:
        """Load the data, start serving, and return the listeners that the node has taken over.

        If the data directory is unusable, exit with a status that also stops the gunicorn master.
        """
        assigned = assign_addresses(listeners, self.settings.addresses())
        clients = [sock for sock, address in assigned.items() if address in self.settings.listen]
        clustered = self.settings.is_clustered
        peers = [sock for sock, address in assigned.items() if clustered and address == self.settings.peer_listen]
        self.metrics = worker.metrics
        self._worker = worker
        failed_logins.export_to(worker.metrics)
        use_one_heap()
        tls = watched_context(self.settings.tls, worker.region)
        worker.tls = control_context(self.settings.control_tls, worker.region)
        if self.settings.peer_tls is not None:
            self._peer_tls = PeerTlsWatcher(self.settings.peer_tls, worker.region)
        repair = repair_command(self.settings.data)
        self._apply_monitor = ApplyMonitor(worker.region, repair)
        # Loading the data can take long. Until it ends, these greenlets keep gunicorn from timing out the worker,
        # forward the server's log events, and warn about an entry that hangs.
        startup_tasks = [background.spawn(_send_heartbeats, worker), background.spawn(forward_events)]
        startup_tasks.append(background.spawn(self._apply_monitor.watch_startup))
        if clustered:
            uses_tls = tls is not None
            startup_tasks.append(background.spawn(reject_clients, clients, uses_tls))
        try:
            in_thread(make_ignored_directory, self.settings.data)
            check_no_pending_repair(Path(self.settings.data))
            check_snapshot_versions(Path(self.settings.data))
            self._apply_monitor.check_predecessor()
            with worker.interruptible(before_exit=self._apply_monitor.record_interruption):
                self.node = self._open(self._lock_timeout(worker))
            self.cluster = create_runtime(self.settings, self.node) if clustered else None
        except BlockingIOError:  # Another process holds the directory's lock.
            log.critical(DIRECTORY_IN_USE, self.settings.data)
            sys.exit(Arbiter.WORKER_BOOT_ERROR)
        except OSError as error:
            is_damaged = error.errno == errno.EILSEQ
            advice = f". To recover what is left, run {repair}" if is_damaged else ""
            log.critical("data: %s: %s%s", self.settings.data, error.strerror or error, advice)
            # This exit status also stops the gunicorn master, because a new worker would hit the same error.
            sys.exit(Arbiter.WORKER_BOOT_ERROR)
        finally:
            gevent.killall(startup_tasks)
            flush_events()
        self.node_metrics = NodeMetrics(self.node, self.cluster, worker.metrics)
        self.history = History(worker.metrics, CHARTED, self.node_metrics.publish_local)
        self._statsd = StatsdExporter("kv", self.settings.statsd, worker, self.node_metrics.publish)
        self.node.watch_shutdown(self._shut_down)
        self.node.start(reactor)
        log_limits(self.node)
        for sock in peers:
            self.node.listen_peers(sock)
        if self.cluster is not None:
            self.cluster.start()
        for sock in clients:
            self.node.listen(sock, None if sock.family == socket.AF_UNIX else tls)
        self.history.start()
        self.monitor = create_monitor(self.node, self.cluster, self.settings, worker.region, worker.metrics)
        self.monitor.start()
        self._greenlets = [
            background.spawn(log_storage_errors, self.node, self.settings.data),
            background.spawn(log_refusals, self.node),
            background.spawn(forward_events),
            background.spawn(log_slowness, self.node),
            background.spawn(log_evictions, self.node),
        ]
        unsaved_data.set_at_risk(False)
        if self.settings.write == "memory":
            self._greenlets.append(background.spawn(self._serve_save_requests))
        return [*clients, *peers]

    def save_data(self) -> bool:
        """Pause writes, take a snapshot while reads are being served, and return whether that succeeded.

        After a success, writes stay paused until `resume_writes`, because another snapshot might not fit on the disk.
        """
        heartbeats = background.spawn(_send_heartbeats, self._worker)
        self._hold_writes(True)
        try:
            execute(self, "SAVE", timeout=SAVE_TIMEOUT)
        except LocalCommandError as error:
            log.error("cannot save the keys in %s before a reload: %s", self.settings.data, error)
            self.resume_writes()
            return False
        finally:
            heartbeats.kill(block=False)
        return True

    def resume_writes(self) -> None:
        """End the pause that `save_data` has begun."""
        self._hold_writes(False)

    def _hold_writes(self, hold: bool) -> None:
        self._are_writes_paused = hold
        if self.node is not None and not self.draining:
            self.node.hold_writes(hold)

    def _shut_down(self) -> bool:
        self._are_writes_paused = self.settings.write == "memory"  # SHUTDOWN has paused them for its snapshot.
        request_shutdown(self._worker.ppid)
        return True

    def _serve_save_requests(self) -> None:
        """Save the keys whenever that is requested. If the save is later marked as failed, accept writes again."""
        is_saved = False
        while True:
            if unsaved_data.save_state() is unsaved_data.Save.REQUESTED:
                is_saved = self.save_data()
                unsaved_data.set_save_state(unsaved_data.Save.DONE if is_saved else unsaved_data.Save.FAILED)
            elif is_saved and unsaved_data.save_state() is unsaved_data.Save.FAILED:
                is_saved = False
                self.resume_writes()
            gevent.sleep(SAVE_POLL_SECONDS)

    def _on_message(self, sender: int, payload: bytes) -> None:
        if self.cluster is not None:
            self.cluster.receive(sender, payload)

    def _lock_timeout(self, worker: FastcoreWorker) -> float:
        """Return how many seconds `worker` may wait for its predecessor to release the data directory."""
        if worker.age == 1:  # The first worker has no predecessor.
            return 0.0
        if self.settings.write == "memory":  # The previous worker stays until it has saved the keys.
            return math.inf
        return self.settings.timeouts.drain / 1000 + WORKER_EXIT_SECONDS

    def _open(self, lock_timeout: float) -> Node:
        """Open the data directory, waiting up to `lock_timeout` seconds for a previous worker to unlock it."""
        until = time.monotonic() + lock_timeout
        while True:
            try:
                return in_thread(
                    open_node, self.settings, self._on_message, self._peer_tls, self._apply_monitor.current
                )
            except BlockingIOError:  # The directory is still locked.
                if time.monotonic() > until:
                    raise
                gevent.sleep(0.02)

    def drain(self) -> None:
        """Transfer the leadership of this node's Raft groups to other nodes, and then stop accepting clients."""
        if self.node is not None and self._are_writes_paused:
            # Close the connections, because the worker would wait for HTTP requests whose writes never run. Stop
            # accepting first, so that clients that reconnect wait for the next worker.
            self.node.drain()
            with contextlib.suppress(LocalCommandError):
                execute(self, "CLIENT", "KILL", "TYPE", "normal")
        self.draining = True
        # In memory mode, the keys are lost if the master kills this worker before its final snapshot, so flag that.
        unsaved_data.set_at_risk(self.settings.write == "memory")
        if self.node is None:
            return
        if self.cluster is None:
            self.node.drain()
        elif self.cluster.agent.discovery.is_polled or self.node.stats()["polling_clients"]:
            self._is_pacing_drain = True
            self._greenlets.append(background.spawn(self._drain_slowly, self.node, self.cluster))
        elif self.cluster.agent.find_nodes_in_grace_period() - {self.cluster.agent.me.id}:
            self._is_pacing_drain = True
            self._greenlets.append(background.spawn(self._drain_by_plan, self.node, self.cluster))
        else:
            self.cluster.announce_leave()
            self.node.drain()

    def _drain_slowly(self, node: Node, cluster: ClusterRuntime) -> None:
        """Drain `node` at the pace of the clients that poll CLUSTER NODES (cluster/discovery.py)."""
        drain_seconds = self.settings.timeouts.drain / 1000
        agent = cluster.agent
        # In a rolling restart, the previous node has only just returned. It must be known before it takes over.
        _wait_until(lambda: agent.discovery.unlisted_nodes <= {agent.me.id}, drain_seconds / 2)
        # The planner spreads the groups evenly, whereas those that the node hands over itself may have to move again.
        cluster.announce_leave()
        _wait_until(lambda: not node.stats()["led_groups"], min(HANDOVER_SECONDS, drain_seconds / 10))
        node.drain()
        # A redirect does not make these clients poll, so they keep sending commands here until they do.
        gevent.sleep(min(DISCOVERY_SECONDS, drain_seconds / 3))
        self._is_pacing_drain = False

    def _drain_by_plan(self, node: Node, cluster: ClusterRuntime) -> None:
        """Let the planner move the leaderships, because `node` itself would also pick a node in its grace period."""
        drain_seconds = self.settings.timeouts.drain / 1000
        cluster.announce_leave()
        _wait_until(lambda: not node.stats()["led_groups"], min(RECONNECT_SECONDS, drain_seconds / 5))
        node.drain()
        self._is_pacing_drain = False

    def drained(self) -> bool:
        """Return whether the node is ready to shut down: its pending writes and leadership transfers have finished.

        Idle client connections may still be open.
        """
        if self._is_pacing_drain:
            return False
        return self.node is None or self.node.drained

    def stop(self) -> None:
        """Stop the background work and close the node."""
        if self.monitor is not None:
            self.monitor.stop()
        if self.history is not None:
            self.history.stop()
            self._statsd.stop()
        gevent.killall(self._greenlets, block=False)
        if self.cluster is not None:
            self.cluster.stop()
        if self.node is not None:
            try:
                self._close(self.node)
            except OSError as error:
                log.error("cannot close the data directory %s cleanly: %s", self.settings.data, error.strerror)
                unsaved_data.set_at_risk(True)
            else:
                unsaved_data.set_at_risk(False)
        flush_events()

    def _close(self, node: Node) -> None:
        """Stop `node`, and retry a failed final snapshot for as long as another worker waits for the keys.

        A stock gunicorn master cannot refuse a reload, and this process has the only copy of the keys.
        """
        deadline = time.monotonic() + SUCCESSOR_SECONDS
        while True:
            try:
                return node.stop()
            except OSError as error:
                # Keep retrying until no successor has been seen for SUCCESSOR_SECONDS.
                if self._worker.handoff.has_pending_successor(self._worker.generation):
                    deadline = time.monotonic() + SUCCESSOR_SECONDS
                # In the other write modes, the keys can be recovered from the log without a final snapshot.
                if self.settings.write != "memory" or time.monotonic() > deadline:
                    raise
                log.error("the final snapshot failed, and will be retried: %s", error)
            self._worker.notify()
            gevent.sleep(SAVE_RETRY_SECONDS)

    def reopen_logs(self) -> None:
        pass  # This service logs only to standard error.


def _wait_until(is_done: Callable[[], bool], seconds: float) -> None:
    """Wait until `is_done` returns true, but for at most `seconds`."""
    deadline = time.monotonic() + seconds
    while not is_done() and time.monotonic() < deadline:
        gevent.sleep(DRAIN_POLL_SECONDS)


def _send_heartbeats(worker: FastcoreWorker) -> None:
    while True:
        worker.notify()
        gevent.sleep(HEARTBEAT_INTERVAL)


def open_node(
    settings: Kv,
    on_message: Callable[[int, bytes], None],
    tls: PeerTlsWatcher | None = None,
    progress: memoryview | None = None,
) -> Node:
    """Open the data directory, block until its keys are loaded, and return the node that serves them.

    Raises OSError if the directory cannot be opened or its data cannot be loaded.

    Args:
        on_message: Called with the sender's ID and the payload of each message from another node.
        tls: The TLS contexts for connections between nodes.
        progress: A buffer that receives the ID of the log entry being applied.
    """
    limits = settings.limits
    announced = client_address(settings)
    identity = load_identity(settings) if settings.is_clustered else None
    return Node(
        settings.data,
        write=settings.write,
        clients_max=min(limits.clients, connection_limit()),
        request_bytes=limits.request,
        output_bytes=limits.output,
        memory_bytes=limits.memory,
        eviction=settings.eviction.policy,
        idle=settings.timeouts.idle / 1000,
        auth_timeout=settings.timeouts.auth / 1000,
        segment_bytes=limits.segment_bytes,
        disk_bytes=measure_disk(Path(settings.data)),
        snapshot_log_bytes=settings.snapshot.log_size,
        snapshot_interval=settings.snapshot.interval / 1000,
        slowlog_threshold=settings.slowlog.threshold / 1000,
        slowlog_max_len=settings.slowlog.max_len,
        scripting=settings.scripting.enabled,
        script_busy=settings.scripting.busy_threshold / 1000,
        host=announced.host,
        port=announced.port,
        master_name=settings.master_name,
        followers_are_masters=settings.follower_role == "master",
        password=settings.password.get_secret_value() if settings.password else None,
        alternate_password=settings.password_alternate.get_secret_value() if settings.password_alternate else None,
        acl_file=settings.acl_file,
        id=identity.node if identity else 0,
        cluster_id=identity.cluster_id if identity else "",
        replicated=settings.is_replicated,
        on_message=on_message,
        progress=progress,
        outgoing=tls.outgoing if tls else None,
        incoming=tls.context if tls else None,
        secret=settings.peer_secret.get_secret_value() if settings.peer_secret else None,
        alternate_secret=settings.peer_secret_alternate.get_secret_value() if settings.peer_secret_alternate else None,
        notify_events=settings.notify_keyspace_events,
        stall=settings.timeouts.stall / 1000,
        election=settings.timeouts.election / 1000,
        failover=settings.timeouts.failover / 1000,
        read=settings.read,
        rules=[(rule.prefix, rule.read, rule.write) for rule in settings.rules],
        leaderless=[
            (entry.prefix, entry.kind, entry.n, entry.r, entry.w, SIBLINGS_MAX) for entry in settings.leaderless
        ],
    )


class KvApp(ServiceApp[KvService]):
    """The control plane's WSGI application, with the service that the worker starts."""

    def __init__(self, settings: Kv, file: str | None = None, flags: Flags | None = None):
        super().__init__(KvService(settings, file, flags), create_app)
