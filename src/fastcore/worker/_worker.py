"""The implementation of `fastcore.worker`. Import these names from that package."""

from __future__ import annotations

import contextlib
import functools
import gc
import math
import mmap
import os
import signal
import socket
import stat
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, ClassVar, Protocol

import gevent
import gevent.event
import gevent.monkey
from gunicorn.arbiter import Arbiter
from gunicorn.config import Config
from gunicorn.workers.ggevent import GeventWorker

from fastcore._compat.gevent import scanning_plugins_once
from fastcore._internal import logstream, stackchunks
from fastcore._internal.descriptors import RejectionReporter, grow_file_table, raise_file_limit
from fastcore._internal.tls import ServerContext, TlsError
from fastcore._internal.wsgi import WSGIServer
from fastcore.metrics import SERIES_MAX, SLOTS_MAX, Metrics
from fastcore.reactor import Reactor
from fastcore.shm import DEFAULT_SIZE, Region, RegionError
from fastcore.worker.handoff import Handoff
from fastcore.worker.proxy_protocol import parse_proxy_header
from fastcore.worker.server import wsgi_server
from fastcore.worker.settings import fallback_settings, is_set, rejected_settings, service_conflicts, tls_context

__all__ = ["FastcoreWorker", "Service"]

REGION_FD = "FASTCORE_REGION_FD"
# Environment variable for the size in bytes of the memory that all workers share. Its pages use physical memory only
# once they are accessed.
REGION_BYTES = "FASTCORE_REGION_BYTES"
# Environment variable for the maximum number of processes that record metrics. It must be at least twice the worker
# count, because old and new workers overlap during a reload.
REGION_PROCESSES = "FASTCORE_REGION_PROCESSES"
# Environment variable for the maximum number of metric series.
REGION_SERIES = "FASTCORE_REGION_SERIES"
# Seconds between a stopping worker's checks of whether its service has finished its remaining work.
SERVICE_POLL = 0.02
# During a reload, the seconds between an old worker's checks of whether a new worker is accepting connections.
SUCCESSOR_POLL = 0.02
# Seconds that requests have for their cleanup code after the graceful timeout. The gevent worker allows the same.
CLEANUP_SECONDS = 1.0
# The last seconds of the graceful timeout are for a service's `stop`, because the master then kills the worker.
STOP_SECONDS = 1
# Seconds that a service which is not exclusive has for its `stop` after SIGINT or SIGQUIT.
QUIT_SECONDS = 2
# Open files to allow for each of `worker_connections`. A WebSocket over TLS uses four, and the application needs more.
FILES_PER_CONNECTION = 8
SERVICE_CLIENT_BYTES = 256 << 20  # An ordinary application gets more, because its clients share a proxy's address.


class Service(Protocol):
    """A server that handles raw sockets in the gunicorn worker, bypassing WSGI.

    A WSGI application provides one as its `fastcore_service` attribute.
    """

    exclusive: bool
    """Whether the service must stop before its replacement can start, for example because it locks a data directory.

    During a reload, new connections then wait in the listen backlog.
    """

    def start(self, worker: FastcoreWorker, reactor: Reactor, listeners: list[socket.socket]) -> list[socket.socket]:
        """Start the service, and return the sockets from `listeners` that it takes over.

        The worker serves the WSGI application on the remaining sockets.
        """

    def drain(self) -> None:
        """Stop accepting connections, and let the requests in progress finish.

        The worker then closes the listening sockets. A service that accepts for longer needs duplicates of them.
        """

    def drained(self) -> bool:
        """Return whether all work in flight has finished."""

    def stop(self) -> None:
        """Close the remaining connections and flush the logs.

        Called last, even after SIGINT or SIGQUIT. If draining has timed out, the master kills the worker after
        STOP_SECONDS.
        """

    def reopen_logs(self) -> None:
        """Reopen log files after rotation."""


class FastcoreWorker(GeventWorker):  # type: ignore[misc]  # gunicorn is untyped
    """A GeventWorker that handles its connections on the C reactor."""

    region: ClassVar[Region]
    metrics: ClassVar[Metrics]
    handoff: ClassVar[Handoff]
    _next_fork_is_worker: ClassVar[bool] = False
    _stopped_while_booting: ClassVar[bool] = False
    alive: bool
    server: WSGIServer | None = None
    _other_requests = 0  # The part of `nr` that `server` has not counted.

    # --- Master process ---

    @classmethod
    def setup(cls) -> None:
        """Create the workers' shared memory region or, after a binary upgrade, attach the old gunicorn master's.

        gunicorn calls this whenever it reads its worker_class setting. The first call precedes the first fork.
        """
        if hasattr(FastcoreWorker, "region"):  # An earlier call has set it up.
            return
        logstream.install()
        cls.use_region(_inherited_region())
        _let_booting_workers_stop()

    @classmethod
    def use_region(cls, existing: Region | None) -> None:
        """Set up the workers' shared memory region, and the metrics and reload state that are stored in it.

        Args:
            existing: The shared memory region to use. None creates a new one.
        """
        if existing:
            FastcoreWorker.region = existing
            processes = None  # An existing region keeps its limits.
            series = None
        else:
            FastcoreWorker.region = Region(int(os.environ.get(REGION_BYTES, DEFAULT_SIZE)))
            processes = int(os.environ.get(REGION_PROCESSES, SLOTS_MAX))
            series = int(os.environ.get(REGION_SERIES, SERIES_MAX))
        FastcoreWorker.metrics = Metrics(FastcoreWorker.region, series_max=series, slots_max=processes)
        FastcoreWorker.handoff = Handoff(FastcoreWorker.region)

    @classmethod
    def check_config(cls, cfg: Config, log: Any) -> None:
        """Exit if the configuration is unsupported. gunicorn calls this in the master at startup."""
        if problems := rejected_settings(cfg):
            log.error("%s", "; ".join(problems))
            sys.exit(1)
        for name in cfg.secure_scheme_headers:
            if name != name.upper():
                log.warning("secure_scheme_headers: %r never matches, because names must be in upper case", name)

    def __init__(self, age: int, ppid: int, sockets: Any, app: Any, timeout: float, cfg: Config, log: Any) -> None:
        super().__init__(age, ppid, sockets, app, timeout, cfg, log)
        # If gunicorn has just started or reloaded its configuration, record that a new set of workers is starting. The
        # check is here because the master calls this constructor with the current configuration before each fork.
        _begin_generation(cfg, log)
        self.generation = FastcoreWorker.handoff.current()
        self.prepare()
        FastcoreWorker._next_fork_is_worker = True  # See `_let_booting_workers_stop`.

    def prepare(self) -> None:
        """Initialize the instance attributes that this class adds to gunicorn's GeventWorker."""
        self._stop_signals = 0
        self._is_quitting = False
        self._quit_timer: gevent.Greenlet[..., Any] | None = None
        # Whether this worker starts as part of a reload that is rolled back if the worker exits with a boot error.
        self.can_refuse_reload = False
        self._abort_start: Callable[[], None] | None = None
        self.reactor: Reactor | None = None
        self.service: Service | None = None
        # The TLS context for the listeners that serve the WSGI application. A service's `start` may set it.
        self.tls: ServerContext | None = None
        self._stopping = gevent.event.Event()
        # One byte of shared memory that the worker sets once it accepts connections, and that the master can read.
        self._started = mmap.mmap(-1, 1)
        # A shared integer through which the master can shorten the drain. -1 stands for the graceful timeout.
        self._drain_seconds = memoryview(mmap.mmap(-1, 4)).cast("i")
        self._drain_seconds[0] = -1

    def set_drain_seconds(self, seconds: int | None) -> None:
        """Set, from the master, how much longer this worker may drain. None is the graceful timeout."""
        self._drain_seconds[0] = -1 if seconds is None else seconds

    @property
    def has_started(self) -> bool:
        """Whether the worker has begun to accept connections."""
        return bool(self._started[0])

    # --- Worker process ---

    @property
    def nr(self) -> int:
        """The number of requests that this worker has passed to the application."""
        return self._other_requests + (self.server.requests if self.server else 0)

    @nr.setter
    def nr(self, value: int) -> None:
        self._other_requests += value - self.nr

    def wake(self) -> None:
        """Begin to stop now, and not at the next heartbeat, if `alive` has been cleared."""
        if not self.alive:
            self._stopping.set()

    def init_process(self) -> None:
        logstream.install()  # This opens the log outputs, so it must run before gunicorn drops privileges.
        FastcoreWorker.metrics.claim()
        stackchunks.install()
        super().init_process()

    def patch(self) -> None:
        with scanning_plugins_once():
            super().patch()

    def init_signals(self) -> None:
        super().init_signals()
        # Reinstall the SIGABRT handler that flushes the logs, because gunicorn has just replaced it.
        logstream.install()
        if FastcoreWorker._stopped_while_booting:
            sys.exit(0)
        # Python writes to gunicorn's wakeup pipe when a signal arrives. Watch the pipe, so that the event loop handles
        # the signal immediately instead of at the worker's next heartbeat.
        self._signal_watcher = gevent.get_hub().loop.io(self.PIPE[0], 1)  # 1 is gevent's READ event.
        self._signal_watcher.start(self._on_signal)

    def _on_signal(self) -> None:
        with contextlib.suppress(BlockingIOError):
            os.read(self.PIPE[0], 4096)
        self.wake()

    def handle_exit(self, sig: int, frame: Any) -> None:
        self._stop_signals += 1
        super().handle_exit(sig, frame)
        if self._abort_start is not None:
            self._abort_start()

    def handle_quit(self, sig: int, frame: Any) -> None:
        if self._abort_start is not None:
            self._abort_start()
        if self.service is None or not self.has_started:
            super().handle_quit(sig, frame)
            return
        # gunicorn would raise SystemExit at any point, even while the service saves its data. A service instead stops
        # as after a drain that has no time.
        self._is_quitting = True
        self.alive = False
        gevent.spawn(self.cfg.worker_int, self)
        # A service that is not exclusive has no data directory to close, but may wait for a server that hangs. Ctrl-C
        # arrives twice, from the terminal and from the master, and a second timer would interrupt the exit.
        if not self.service.exclusive and self._quit_timer is None:
            self._quit_timer = gevent.spawn_later(QUIT_SECONDS, sys.exit, 0)

    @contextlib.contextmanager
    def interruptible(self, before_exit: Callable[[], None] = lambda: None) -> Iterator[None]:
        """Return a context manager within which a stop signal exits the process at once, after calling `before_exit`.

        Use it around a long step of a service's `start`. No other cleanup runs, so the step must be crash-safe, such as
        replaying a log or waiting for a lock.
        """

        def abort() -> None:
            before_exit()
            os._exit(0)

        self._abort_start = abort
        try:
            if not self.alive:
                abort()
            yield
        finally:
            self._abort_start = None

    def handle_usr1(self, sig: int, frame: Any) -> None:
        super().handle_usr1(sig, frame)
        if self.service is not None:
            gevent.spawn(self.service.reopen_logs)

    def run(self) -> None:
        """Serve until a stop is requested, then drain the connections and return."""
        gc.collect()
        gc.freeze()  # Objects created by imports (about 10 MB) are never freed, so the collector can skip them.
        self.service = getattr(self.wsgi, "fastcore_service", None)
        if self.service is not None:
            raise_file_limit()
        else:
            # The C server needs more descriptors than the gevent worker for the same connections, and reserves some.
            raise_file_limit(FILES_PER_CONNECTION * self.cfg.worker_connections)
        grow_file_table()
        if fallback_names := self._apply_settings():
            self.log.info(
                "Serving with gunicorn's slower HTTP code because of these settings: %s", ", ".join(fallback_names)
            )
            self._announce_start()
            super().run()
            return
        self.reactor = Reactor(client_bytes=0 if self.service is None else SERVICE_CLIENT_BYTES)
        self.reactor.start()
        _isolate_from_forks(self.reactor)
        rejections = RejectionReporter(self.reactor, self.metrics, self.log.error_log)
        self._start_listening(self.reactor)
        logstream.publish_drops(self.metrics)
        self._announce_start()
        try:
            self._serve_until_stopped(rejections)
        except SystemExit:  # gunicorn skips the drain if the master has died, and for an application after SIGQUIT.
            if self.service is not None and self.service.exclusive:
                self.service.stop()  # The service may have data that is not yet in its data directory.
            raise
        time_left = self._drain_clock()
        try:
            self._await_successor(time.monotonic() + self.cfg.graceful_timeout)
            self._drain(time_left)
        finally:
            if self.service is not None:
                self.service.stop()
            logstream.publish_drops(self.metrics)
        if self._quit_timer is not None:
            self._quit_timer.kill()

    def _start_listening(self, reactor: Reactor) -> None:
        """Start the service, if there is one, and serve the WSGI application on the listeners that it leaves."""
        listeners: list[socket.socket] = list(self.sockets)
        wsgi_listeners = listeners
        if self.service is not None:
            service_listeners = self.service.start(self, reactor, listeners)
            # The listeners that a service does not take are its admin listeners.
            wsgi_listeners = [listener for listener in listeners if listener not in service_listeners]
            for listener in wsgi_listeners:
                _restrict_to_owner(listener, self.log)
        if not wsgi_listeners:
            return
        self.server = wsgi_server(self, reactor)
        parse = functools.partial(parse_proxy_header, self.cfg) if is_set(self.cfg, "proxy_protocol") else None
        for listener in wsgi_listeners:
            self.server.listen(listener, self.tls, admin=self.service is not None, parse_proxy_header=parse)

    def _apply_settings(self) -> list[str]:
        """Set up TLS, and return the settings that require gunicorn's HTTP code. Exit if the settings cannot work."""
        if self.service is not None:
            for problem in service_conflicts(self.cfg):
                self.log.error("%s", problem)
                sys.exit(Arbiter.WORKER_BOOT_ERROR)
            return []
        fallback_names = fallback_settings(self.cfg)
        if self.cfg.is_ssl and not fallback_names:
            try:
                self.tls = tls_context(self.cfg)
            except TlsError as error:
                return [f"certfile ({error})"]
        return fallback_names

    def _serve_until_stopped(self, rejections: RejectionReporter) -> None:
        """Send gunicorn's heartbeat and publish statistics periodically, until the worker is told to stop."""
        # A service wakes only every 2 seconds, to use less CPU when idle, unless the heartbeat timeout is too short for
        # that.
        interval = 2 if self.service is not None and self.timeout > 2 else 1
        while self.alive:
            self.notify()
            rejections.report()
            logstream.publish_drops(self.metrics)
            # Wake at a multiple of the interval, so that a service's periodic work shares the wake-up.
            self._stopping.wait(interval - time.time() % interval)

    def _announce_start(self) -> None:
        self._started[0] = 1
        FastcoreWorker.handoff.mark_serving(self.generation)

    def _await_successor(self, deadline: float) -> None:
        """During a reload, keep serving until a replacement worker is ready.

        The wait takes at most half of the time until the shutdown `deadline`, which leaves the rest for requests to
        finish. A second stop signal ends the wait, because it means that the whole server is stopping.
        """
        if self.service is not None and self.service.exclusive:  # Its successor cannot start until it has stopped.
            return
        deadline -= (deadline - time.monotonic()) / 2
        while FastcoreWorker.handoff.has_pending_successor(self.generation):
            if self._stop_signals > 1 or self._is_quitting or time.monotonic() > deadline:
                return
            self.notify()
            gevent.sleep(SUCCESSOR_POLL)

    def _drain_clock(self) -> Callable[[], float]:
        """Return a function that gives the seconds left for draining. The master may shorten them at any time."""
        deadline = math.inf

        def time_left() -> float:
            nonlocal deadline
            if self._is_quitting:
                return 0.0
            seconds = self._drain_seconds[0]
            if seconds < 0 or self.ppid != os.getppid():  # The master has set no limit, or has died.
                seconds = self.cfg.graceful_timeout
                if self.service is not None:
                    seconds = max(seconds - STOP_SECONDS, seconds / 2)
            deadline = min(deadline, time.monotonic() + seconds)
            return deadline - time.monotonic()

        time_left()  # The first call sets the deadline.
        return time_left

    def _drain(self, time_left: Callable[[], float]) -> None:
        """Stop accepting connections, and wait for the work in progress. Abort it when no time is left."""
        idle = gevent.event.Event()
        if self.server is not None:
            self.server.drain(idle.set)
        if self.service is not None:
            self.service.drain()
        # An open listener would queue connections that are never accepted, and reset them when this process exits.
        # During a reload, the master keeps the listeners open for the next worker.
        for listener in self.sockets:
            listener.close()
        while (seconds_left := time_left()) > 0:
            self.notify()
            if self._has_work():
                gevent.sleep(SERVICE_POLL)
            elif self.server is None or idle.is_set():
                return
            else:
                idle.wait(min(seconds_left, 1.0))
        if not self._is_quitting:
            self.log.warning("Worker graceful timeout (pid:%s)", self.pid)
        if self.server is not None:
            _abort_requests(self.server)

    def _has_work(self) -> bool:
        if self.service is not None:
            return not self.service.drained()
        # The application may still be running for a client that has disconnected.
        return self.server is not None and self.server.active > 0

    def limit_reached(self) -> None:
        """Begin a graceful shutdown after `max_requests`, so that the master starts a new worker."""
        if self.alive:
            self.log.info("Autorestarting worker after current request.")
            self.alive = False
            self._stopping.set()


def _abort_requests(server: WSGIServer) -> None:
    """Close the connections, kill the requests that are still running, and give them CLEANUP_SECONDS to end."""
    server.stop()
    gevent.sleep(0)  # Let blocked request greenlets see the disconnect.
    for greenlet in server.greenlets:
        gevent.kill(greenlet)
    deadline = time.monotonic() + CLEANUP_SECONDS
    while server.greenlets and time.monotonic() < deadline:
        gevent.sleep(SERVICE_POLL)


def _isolate_from_forks(reactor: Reactor) -> None:
    """Install a fork hook that gives the child's reactor an empty epoll set.

    The child inherits gevent's hub, which keeps running the reactor. With the worker's epoll set, it would consume the
    worker's events, and each process would receive pointers that are valid only in the other.
    """
    inherited = [reactor]

    def replace_epoll_set() -> None:
        # The hook also runs when a child forks again. It must do nothing then, because the child may have closed the
        # descriptor and reused its number for another file.
        if inherited:
            with gevent.monkey.get_original("select", "epoll")() as empty:
                os.dup2(empty.fileno(), inherited[0].fileno(), inheritable=False)
            inherited.clear()

    os.register_at_fork(after_in_child=replace_epoll_set)


def _restrict_to_owner(listener: socket.socket, log: Any) -> None:
    """Change the mode of a Unix socket to 0600 if every user may connect to it, which is gunicorn's default."""
    name = listener.getsockname()
    if not isinstance(name, str):  # It is a TCP socket or an abstract Unix socket, which has no file.
        return
    try:
        if not Path(name).stat().st_mode & stat.S_IWOTH:
            return
        Path(name).chmod(0o600)
    except OSError as error:
        log.warning("cannot restrict the admin socket %s to its owner: %s", name, error.strerror)
        return
    listener.setblocking(False)
    with contextlib.suppress(OSError):
        # Close the connections that are already waiting to be accepted. Other users could have opened them before the
        # socket's permissions were restricted.
        while True:
            listener.accept()[0].close()


def _let_booting_workers_stop() -> None:
    """Install fork hooks so that a new worker does not lose a stop signal that arrives while it boots.

    Until `init_signals` runs, a worker has the master's signal handlers, which queue signals for a loop that runs only
    in the master. A reload or shutdown would then wait for the graceful timeout. The hooks record the signal instead,
    and `init_signals` exits the worker.
    """
    stop_signals = (signal.SIGTERM, signal.SIGQUIT, signal.SIGINT)
    saved_masks = []

    def block() -> None:
        # Block the stop signals during the fork. Otherwise Python would discard any that the child receives before
        # `fork` returns.
        if FastcoreWorker._next_fork_is_worker:
            FastcoreWorker._next_fork_is_worker = False
            saved_masks.append(signal.pthread_sigmask(signal.SIG_BLOCK, stop_signals))

    def unblock() -> None:
        if saved_masks:
            signal.pthread_sigmask(signal.SIG_SETMASK, saved_masks.pop())

    def record(number: int, frame: object) -> None:
        # Set a flag so that `init_signals` exits later. Calling sys.exit() here is unreliable: Python ignores the
        # SystemExit if the signal interrupted a finalizer or a weak reference's callback.
        FastcoreWorker._stopped_while_booting = True

    def install_handlers() -> None:
        if saved_masks:  # The child is a worker, because `block` acts only on such forks.
            for number in stop_signals:
                signal.signal(number, record)
        unblock()

    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=install_handlers)


def _inherited_region() -> Region | None:
    """Attach the shared memory that the old master has passed on in a binary upgrade. Return None if there is none."""
    fd_text = os.environ.pop(REGION_FD, None)
    if fd_text is None:
        return None
    try:
        region = Region.attach(int(fd_text))
        region.set_inheritable(False)
    except (RegionError, OSError, ValueError) as error:
        print(
            f"fastcore: cannot attach the inherited shared memory region, creating a new one: {error}", file=sys.stderr
        )
        return None
    return region


def _begin_generation(cfg: Config, log: Any) -> None:
    """Record in shared memory that a new set of workers is starting, once per startup or configuration reload.

    Runs in the gunicorn master. It also wraps the child_exit hook to free a dead worker's shared memory resources, and
    the pre_exec hook to pass the shared memory to a new master.
    """
    if getattr(cfg, "_fastcore_seen", False):  # Each reload creates a new Config object.
        return
    cfg._fastcore_seen = True
    # gunicorn calls `check_config` only at startup, and has no way to refuse a reload.
    for problem in rejected_settings(cfg):
        log.error("%s", problem)
    FastcoreWorker.handoff.begin()
    child_exit = cfg.child_exit
    pre_exec = cfg.pre_exec

    def release(server: Any, worker: Any) -> None:
        """Release the shared memory resources of a dead worker."""
        FastcoreWorker.metrics.release(worker.pid)
        FastcoreWorker.region.release(worker.pid)
        child_exit(server, worker)

    def pass_region(server: Any) -> None:
        """Pass the shared memory region to the new gunicorn master during a binary upgrade (SIGUSR2).

        The new master inherits the region's file descriptor, and finds its number in an environment variable.
        """
        FastcoreWorker.region.set_inheritable(True)
        server.cfg.env_orig[REGION_FD] = str(FastcoreWorker.region.fd)
        pre_exec(server)
        logstream.drain()  # The exec that follows would discard buffered log lines.

    cfg.set("child_exit", release)
    cfg.set("pre_exec", pass_region)
