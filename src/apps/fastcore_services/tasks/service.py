"""The task queue service, which runs the store, the protocol server and the control plane in one process."""

import logging
import socket
import sys
import time

import gevent
from gunicorn.arbiter import Arbiter

from fastcore import lsm
from fastcore.reactor import Reactor, connection_limit
from fastcore.worker import FastcoreWorker
from fastcore_services.common.config.credentials import accepted_values
from fastcore_services.common.problems.monitor import Monitor
from fastcore_services.common.process import live_update
from fastcore_services.common.process.listeners import assign_addresses
from fastcore_services.common.process.plan import values_of
from fastcore_services.common.process.service_app import DIRECTORY_IN_USE, ServiceApp
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.failed_logins import failed_logins
from fastcore_services.common.runtime.gitignore import make_ignored_directory
from fastcore_services.common.runtime.statsd_exporter import StatsdExporter
from fastcore_services.common.runtime.threads import in_thread
from fastcore_services.common.runtime.tls import control_context, watched_context
from fastcore_services.tasks.config import Flags, Tasks
from fastcore_services.tasks.control import create_app
from fastcore_services.tasks.control.history import History
from fastcore_services.tasks.core.timestamps import now_ms
from fastcore_services.tasks.data.server import TaskServer
from fastcore_services.tasks.metrics import MetricsPublisher
from fastcore_services.tasks.problems.broker import BrokerWatch
from fastcore_services.tasks.rpc.process import GrpcProcess, server_settings
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.interface import JobStore, StoreRules, StoreUnavailableError
from fastcore_services.tasks.summary import CachedQuery, summarize

log = logging.getLogger("fastcore.tasks")

# Seconds, in addition to `timeouts.drain`, to wait for the previous broker process to unlock the data directory.
EXIT_GRACE_SECONDS = 5.0
RECEIPTS_MIN = 10_000_000  # Receipts outlive their jobs, so a low `limits.jobs` must not limit them.
FIXED_SETTINGS = ("store", "listen", "control", "tls", "control_tls", "grpc", "statsd", "limits.history")
"""The settings that a running broker cannot change, in addition to those that are options of gunicorn."""


def _store_rules(settings: Tasks) -> StoreRules:
    limits = settings.limits
    return StoreRules(
        jobs_max=limits.jobs,
        job_bytes_max=limits.line_bytes,
        receipts_max=max(RECEIPTS_MIN, limits.jobs),
        crashes_max=limits.crashes,
        dead_days=limits.dead_days,
        history_max=limits.history,
        worker_timeout=settings.timeouts.worker,
    )


class TaskService:
    """The task queue broker, as a `fastcore.worker.Service` that the gunicorn worker process starts after forking."""

    def __init__(self, settings: Tasks, file: str | None = None, flags: Flags | None = None):
        self.settings = settings
        self.file = file
        self.flags = flags
        self.exclusive = settings.store is None
        self.started = time.time()
        self.server: TaskServer | None = None
        self.history: History | None = None
        self.grpc: GrpcProcess | None = None
        self.draining = False
        self.monitor: Monitor | None = None

    def start(self, worker: FastcoreWorker, reactor: Reactor, listeners: list[socket.socket]) -> list[socket.socket]:
        """Open the store, start serving, and return the listeners used for the Faktory protocol.

        If the store cannot be opened, the process exits with a boot error, which also stops the gunicorn master.
        """
        settings = self.settings
        limits = self.settings.limits
        # gunicorn numbers its workers from 1 in `age`. Only the first has no predecessor that may hold the store.
        with worker.interruptible():
            self._store = self._open_store(_store_rules(settings), is_first=worker.age == 1)
        self.server = TaskServer(
            self._store,
            passwords=accepted_values(settings, "password"),
            line_bytes=limits.line_bytes,
            result_bytes=limits.result_bytes,
            hello_seconds=settings.timeouts.hello / 1000,
            connections=min(limits.connections, connection_limit()),
            tls=watched_context(settings.tls, worker.region),
        )
        worker.tls = control_context(settings.control_tls, worker.region)
        self.metrics = worker.metrics
        failed_logins.export_to(worker.metrics)
        self.publisher = MetricsPublisher(self._store, worker.metrics)
        assigned = assign_addresses(listeners, settings.addresses())
        data_listeners = [sock for sock, address in assigned.items() if address in settings.listen]
        if settings.grpc.listen:
            self.grpc = GrpcProcess(settings, worker.metrics)
        sockets = list(data_listeners)
        if self.grpc is not None:  # The gRPC process reaches this broker as an ordinary client, through this socket.
            sockets.append(self.grpc.socket)
        self.server.start(reactor, sockets)
        self.history = History(self._store, self.server.executor.lock, self.server.clock)
        self.history.start()
        self.summary = CachedQuery(summarize, self._store, self.server.executor.lock, self.server.clock)
        self._watch = BrokerWatch(self.server, self.summary, lambda: self.settings, worker.region, worker.metrics)
        self.monitor = self._watch.monitor
        self.monitor.start()
        self._statsd = StatsdExporter("tasks", settings.statsd, worker, self.publish_metrics)
        background.spawn(live_update.serve, worker)
        return data_listeners

    def update(self, settings: Tasks) -> bool:
        """Apply reloaded settings without reopening the store. Return False if that needs a new process."""
        server = self.server
        store = self._store
        if server is None or server.executor.failed or self.draining:
            return False
        if not isinstance(store, EmbeddedStore):
            return False
        if values_of(settings, FIXED_SETTINGS) != values_of(self.settings, FIXED_SETTINGS):
            return False
        # The gRPC process reads its settings only when it starts. The socket's path does not matter for the comparison.
        if self.grpc is not None and server_settings(settings, "") != server_settings(self.settings, ""):
            return False
        self.settings = settings
        store.set_rules(_store_rules(settings))
        server.line_bytes = settings.limits.line_bytes
        server.result_bytes = settings.limits.result_bytes
        server.hello_seconds = settings.timeouts.hello / 1000
        server.set_passwords(accepted_values(settings, "password"))
        return True

    def publish_metrics(self) -> None:
        """Update the metrics that are computed from the store. During an outage, they keep their last values."""
        assert self.server is not None
        self.publisher.publish(self.summary.refresh(), is_store_up=self.server.is_store_available)

    def _open_store(self, rules: StoreRules, is_first: bool) -> JobStore:
        """Open the configured job store, or exit the process if that fails.

        Unless this is gunicorn's first worker process (`is_first`), wait for the previous one to unlock the data
        directory.
        """
        settings = self.settings
        try:
            if settings.store is not None:
                from fastcore_services.tasks.store.postgres import PostgresStore  # psycopg is an optional dependency.

                return PostgresStore(settings.store.get_secret_value(), rules, schema=settings.store_schema)
            in_thread(make_ignored_directory, settings.data)
            lock_timeout = 0.0 if is_first else settings.timeouts.drain / 1000 + EXIT_GRACE_SECONDS
            return self._open_embedded(rules, lock_timeout)
        except lsm.LockedError:
            log.critical(DIRECTORY_IN_USE, settings.data)
        except OSError as error:
            log.critical("data: %s: %s", settings.data, error.strerror or error)
        except ImportError as error:
            log.critical("store: %s; pip install 'fastcore-services[postgres]'", error)
        except StoreUnavailableError as error:
            log.critical("store: %s", error)
        # This exit status stops gunicorn. A replacement worker process would also fail to open the store.
        sys.exit(Arbiter.WORKER_BOOT_ERROR)

    def _open_embedded(self, rules: StoreRules, timeout: float) -> EmbeddedStore:
        """Open the embedded store, waiting up to `timeout` seconds for the previous process to release its lock."""
        until = time.monotonic() + timeout
        while True:
            try:
                # Opening the store scans all jobs. Use a thread for that, because the event loop's thread would hand
                # the read of every uncached block to another thread and wait for it.
                store = in_thread(EmbeddedStore, self.settings.data, rules, now_ms())
                store.prepare_thread()
                return store
            except lsm.LockedError:
                if time.monotonic() > until:
                    raise
                gevent.sleep(0.02)

    def drain(self) -> None:
        self.draining = True
        if self.server is not None:
            self.server.stop_accepting()

    def drained(self) -> bool:
        """Return whether the process may exit, which is always true.

        Every change is stored before it is acknowledged, so shutdown need not wait for clients to disconnect.
        """
        return True

    def stop(self) -> None:
        """Stop serving and close the store. The gRPC process stops last, so that its workers keep their jobs."""
        if self.monitor is not None:
            self._watch.stop()
        if self.history is not None:
            self.history.stop()
        if self.server is not None:
            self.server.stop()
            self._statsd.stop()
            self.summary.stop()
            self._store.close()
        if self.grpc is not None:
            self.grpc.stop()

    def reopen_logs(self) -> None:
        pass  # There are no log files to reopen, because all logs go to standard error.


class TasksApp(ServiceApp[TaskService]):
    """The WSGI application that gunicorn loads to run the task queue."""

    def __init__(self, settings: Tasks, file: str | None = None, flags: Flags | None = None):
        super().__init__(TaskService(settings, file, flags), create_app)

    def update(self, settings: Tasks) -> bool:
        """Apply reloaded settings, and return whether that was possible."""
        self._app = None  # The control plane is built again, with the new tokens.
        return self.service.update(settings)
