"""An epoll event loop, written in C, that runs nested in gevent or asyncio.

    class Echo(Protocol):
        def data_received(self, data):
            self.connection.write(data)

    reactor = Reactor()
    reactor.start()
    server = Server(reactor, listening_socket, Echo)

`Reactor.start()` attaches to the running asyncio loop if there is one, and otherwise to gevent's hub. Callbacks run in
that host loop and must not block; spawn a greenlet or task for slow work. An exception in a callback is reported to the
host loop and closes only that connection.
"""

import os
import sys
from enum import IntEnum

from cpython.bytes cimport PyBytes_FromStringAndSize
from cpython.ref cimport Py_DECREF, Py_INCREF
from libc.errno cimport EAGAIN, ECONNABORTED, errno
from libc.stdint cimport uint32_t, uint64_t
from posix.unistd cimport close

from fastcore._internal.cnet cimport *

__all__ = ["Connection", "Protocol", "Reactor", "Server", "Timer", "Transport", "WriteState", "connection_limit",
           "descriptor_share"]

cdef extern from "<sys/epoll.h>" nogil:
    uint32_t EPOLLIN

cdef extern from "fc/net/accept.h" nogil:
    ctypedef enum fc_fd_use:
        FC_FD_CLIENT
    uint32_t fc_fd_share()
    uint32_t fc_fd_clients_max(bint proxied)
    int fc_accept(fc_loop *loop, int listener, fc_fd_use use, const char *rejection, fc_addr *peer)
    void fc_reject(fc_loop *loop, int fd, const char *rejection)


class WriteState(IntEnum):
    """The result of `Connection.write`."""

    SENT = 0    #: The kernel accepted all data.
    QUEUED = 1  #: All data was accepted, but some is still queued.
    FULL = 2    #: Nothing was written, because the queue is full. Retry after `Protocol.drained`.
    CLOSED = 3  #: Nothing was written, because the connection is closing or closed.


cdef class Reactor:
    """Reactor(*, buffer_bytes=1_073_741_824, client_bytes=0, budget=0.002)\n--\n
    An event loop for raw sockets, nested in a gevent or asyncio loop.

    A reactor must be used only by the process and thread that created it, so create it after forking.

    Args:
        buffer_bytes: Maximum total size of the reactor's I/O buffers.
        client_bytes: Memory for HTTP clients, of which one address gets a share. 0 selects `buffer_bytes`.
        budget: Seconds to process events before yielding to the host loop.
    """

    def __cinit__(self, *, size_t buffer_bytes=1 << 30, size_t client_bytes=0, double budget=0.002):
        self.loop = fc_loop_new(buffer_bytes)
        if self.loop is NULL:
            raise OSError(errno, f"cannot create the event loop: {os.strerror(errno)}")
        fc_bufpool_budget(self.loop.bufs).total = client_bytes or buffer_bytes
        self.budget_ns = <uint64_t>(budget * 1e9)
        self.pid = os.getpid()

    def __dealloc__(self):
        # Nothing can still be using the loop, because every server, timer and connection holds a reference to the
        # reactor.
        if self.loop is not NULL:
            fc_loop_free(self.loop)

    def fileno(self):
        """Return the epoll descriptor, which is readable whenever there is work."""
        return fc_loop_fd(self.loop)

    cpdef int run_once(self, double timeout=0) except -1:
        """Process ready events, waiting up to `timeout` seconds for the first. Returns the number handled."""
        return fc_loop_run(self.loop, <int>(timeout * 1000), self.budget_ns)

    def start(self):
        """Attach to the running asyncio loop or, if there is none, to this thread's gevent hub."""
        if self.watcher is not None:
            return
        loop = _running_asyncio_loop()
        if loop is not None:
            loop.add_reader(self.fileno(), self.run_once)
            self.host = loop
            self.watcher = loop  # asyncio has no watcher object, so `watcher is host` identifies it.
        else:
            import gevent

            self.host = gevent.get_hub()
            self.watcher = self.host.loop.io(self.fileno(), 1)  # 1 is gevent's READ event.
            self.watcher.start(self.run_once)

    def stop(self):
        """Detach from the gevent or asyncio loop. Connections stay open, but their events are no longer processed."""
        if self.watcher is None:
            return
        if self.watcher is self.host:  # The host is an asyncio loop.
            self.host.remove_reader(self.fileno())
        else:
            self.watcher.stop()
            self.watcher.close()
        self.watcher = None
        self.host = None

    def call_later(self, double seconds, function, *args):
        """Call `function(*args)` once after `seconds`, with millisecond resolution. Returns a cancellable Timer."""
        cdef Timer timer = Timer.__new__(Timer)
        if not 0 <= seconds < 1e9:
            raise ValueError(f"the delay in seconds must be between 0 and 1e9, not {seconds!r}")
        timer.reactor = self
        timer.function = function
        timer.args = args
        timer.box.timer.fn = on_timer
        timer.box.owner = <void *>timer
        Py_INCREF(timer)  # The C event loop owns this reference until the timer fires or is cancelled.
        fc_loop_timer(self.loop, &timer.box.timer, self.ms_from_now(seconds))
        return timer

    def stats(self):
        """Return a dict of the event loop's statistics.

        Returns:
            wakeups, batches, events, timers: Counts of wakeups, epoll_wait calls, I/O events and fired timers.
            budget_exhausted: Times that the loop yielded because it had run for `budget` seconds.
            rejected: Incoming connections that were rejected.
            accept_errors, accept_errno: The number of failed accept calls, and the errno of the last one.
            fd_shortages: Upstream connections for which no file descriptor was free.
            buffers_mapped, buffers_in_use: Bytes of I/O buffers that are allocated, and that are in use.
        """
        cdef fc_loop_stats s = self.loop.stats
        return {"wakeups": s.wakeups, "batches": s.batches, "events": s.events, "timers": s.timers,
                "budget_exhausted": s.budget_exhausted, "buffers_mapped": fc_bufpool_mapped(self.loop.bufs),
                "buffers_in_use": fc_bufpool_in_use(self.loop.bufs), "rejected": s.rejected,
                "accept_errors": s.accept_errors, "accept_errno": s.accept_errno, "fd_shortages": s.fd_shortages}

    cdef void sync_clock(self) noexcept:
        """Refresh the loop's cached clock, which stands still while Python code runs."""
        fc_loop_touch(self.loop)

    cdef uint64_t ms_from_now(self, double seconds) noexcept:
        """Return the event loop's clock value, in milliseconds, `seconds` from now. It is rounded up so that timers
        never fire early.
        """
        self.sync_clock()
        return (self.loop.now_ns + <uint64_t>(seconds * 1e9) + 999_999) // 1_000_000

    cdef void report(self, context) noexcept:
        """Pass the current exception to the error handler of the gevent or asyncio loop that runs this reactor."""
        exc = sys.exc_info()
        try:
            if self.host is None:
                sys.excepthook(*exc)
            elif self.watcher is self.host:  # The host is an asyncio loop.
                self.host.call_exception_handler({"message": f"error in a callback of {context!r}",
                                                  "exception": exc[1]})
            else:
                self.host.handle_error(context, *exc)
        except BaseException:
            sys.excepthook(*exc)


cdef class Timer:
    """Timer()\n--\n
    A scheduled call, returned by `Reactor.call_later`.
    """

    def cancel(self):
        """Cancel the call. Does nothing if it has already run or been cancelled."""
        if fc_timer_armed(&self.box.timer):
            fc_loop_timer_cancel(self.reactor.loop, &self.box.timer)
            self.function = None
            self.args = None
            Py_DECREF(self)

    @property
    def active(self):
        """Whether the timer is still scheduled, that is, it has neither fired nor been cancelled."""
        return bool(fc_timer_armed(&self.box.timer))


cdef void on_timer(fc_timer *timer, void *ctx) noexcept with gil:
    cdef Timer fired = <Timer>(<OwnedTimer *>timer).owner
    function = fired.function
    args = fired.args
    fired.function = None
    fired.args = None
    Py_DECREF(fired)  # Release the reference that `call_later` took for the event loop.
    try:
        function(*args)
    except BaseException:
        fired.reactor.report(function)
    fired.reactor.sync_clock()  # The loop's cached clock stood still during the callback.


cdef class Transport:
    """Transport()\n--\n
    Holds a connection's TLS session while it passes between owners, such as from HTTP to WebSocket.
    """

    def __dealloc__(self):
        if self.state is not NULL:
            fc_transport_free(self.state)


class Protocol:
    """Base class for connection callbacks. A Server creates one instance per connection."""

    connection = None  # The protocol's Connection. It is None until `connection_made` is called.

    def connection_made(self, connection):
        """Handle a new connection. The default stores it in `self.connection`."""
        self.connection = connection

    def data_received(self, data):
        """Handle received bytes. `data` is never empty."""

    def eof_received(self):
        """Handle the end of input. Return True to keep the connection open for writing; otherwise it is closed."""

    def drained(self):
        """Called when a full output queue has fallen to its low watermark. Override it to resume writing."""

    def deadline_passed(self):
        """Called when the deadline set with `Connection.set_deadline` expires.

        Return True to keep the connection open. Otherwise, the connection is reset.
        """

    def connection_lost(self, exc):
        """Handle the end of the connection.

        Args:
            exc: None after a normal close; otherwise an OSError, a TimeoutError or the exception that a callback
                raised.
        """


cdef class Connection:
    """Connection(reactor, sock, protocol, *, high=262_144, low=65_536)\n--\n
    A connected stream socket with a bounded output queue and one deadline.

    Server creates these for accepted sockets. To wrap another socket, construct one directly.

    Args:
        sock: A connected socket. The connection takes ownership of its descriptor.
        high: Queue size in bytes at which `write` returns FULL.
        low: Queue size in bytes at which `Protocol.drained` is called.
    """

    def __init__(self, Reactor reactor not None, sock, protocol, *, high=256 * 1024, low=64 * 1024):
        if not 0 <= low < high:
            raise ValueError(f"the output buffer's watermarks must satisfy 0 <= low < high, not low={low}, high={high}")
        peername = sock.getpeername()
        sock.setblocking(False)
        open_connection(self, reactor, sock.fileno(), protocol, high, low, peername)
        sock.detach()
        self.begin()

    def write(self, data):
        """Send a copy of `data`, which may be any contiguous buffer, and return a WriteState.

        Nothing is written if the result is FULL or CLOSED. FULL means that the output queue has already reached its
        high watermark (the constructor's `high`), so the queue exceeds that size by at most one write.
        """
        cdef const unsigned char[::1] view = data
        cdef size_t n = view.shape[0]
        cdef int rc
        if self.closing or self.box.conn.dead:
            return WriteState.CLOSED
        if fc_conn_full(&self.box.conn):
            return WriteState.FULL
        if n:
            rc = fc_conn_write_copy(&self.box.conn, <const char *>&view[0], n)
            if rc == 0:
                rc = fc_conn_flush(&self.box.conn)
            if rc < 0:
                self.lost = OSError(-rc, os.strerror(-rc))
                fc_conn_abort(&self.box.conn)
                return WriteState.CLOSED
        return WriteState.QUEUED if self.box.conn.out.len else WriteState.SENT

    @property
    def queued(self):
        """The number of bytes in the output queue."""
        return self.box.conn.out.bytes

    @property
    def closed(self):
        """Whether the connection was closed, aborted or lost."""
        return bool(self.closing or self.box.conn.dead)

    def pause_reading(self):
        """Stop reading from the socket until `resume_reading` is called. Pausing applies back-pressure to the peer."""
        fc_conn_pause(&self.box.conn)

    def resume_reading(self):
        """Resume reading after `pause_reading`."""
        if not self.closing and not self.box.conn.dead:
            fc_conn_resume(&self.box.conn)

    def set_deadline(self, seconds):
        """Schedule `Protocol.deadline_passed` after `seconds`, replacing any previous deadline. None clears it."""
        if self.box.conn.dead:
            return
        if seconds is None:
            fc_conn_deadline(&self.box.conn, 0)
        else:
            fc_conn_deadline(&self.box.conn, self.reactor.ms_from_now(max(seconds, 0)))

    def close(self):
        """Stop reading, send the queued output, then close the connection."""
        if self.closing or self.box.conn.dead:
            return
        self.closing = True
        fc_conn_pause(&self.box.conn)
        if not self.box.conn.out.len:  # Otherwise the connection closes once its output is sent.
            fc_conn_close(&self.box.conn)

    def abort(self):
        """Reset the connection immediately, discarding queued output."""
        self.closing = True
        fc_conn_abort(&self.box.conn)

    cdef void fail(self) noexcept:
        """Report the exception that a callback raised and abort the connection."""
        self.reactor.report(self.protocol)
        self.lost = sys.exc_info()[1]
        fc_conn_abort(&self.box.conn)

    cdef void begin(self) noexcept:
        try:
            self.protocol.connection_made(self)
        except BaseException:
            self.fail()


cdef int open_connection(Connection connection, Reactor reactor, int fd, protocol, uint32_t high, uint32_t low,
                         peername) except -1:
    """Initialize `connection` and register `fd` with the event loop. `high` and `low` are output watermarks."""
    cdef int rc
    connection.box.owner = <void *>connection
    connection.reactor = reactor
    connection.protocol = protocol
    connection.peername = peername
    connection.box.conn.out_high = high
    connection.box.conn.out_low = low
    rc = fc_conn_open(&connection.box.conn, reactor.loop, fd, &OPS)
    if rc < 0:
        raise OSError(-rc, os.strerror(-rc))
    # Keep the connection alive while the C event loop points to it. on_closed releases the reference.
    Py_INCREF(connection)
    return 0


# --- event loop callbacks ---

cdef inline Connection connection_of(fc_conn *conn):
    return <Connection>(<OwnedConn *>conn).owner


cdef enum:
    READ_BYTES = 65536      # Buffer size for one recv.
    READS_PER_EVENT = 4      # Maximum recv calls on one connection before other connections are served.


cdef void on_read(fc_conn *conn) noexcept with gil:
    """Pass received bytes, or the end of input, to the protocol."""
    cdef Connection connection = connection_of(conn)
    cdef char buffer[READ_BYTES]
    cdef ssize_t n
    cdef int i
    try:
        for i in range(READS_PER_EVENT):
            if conn.dead or conn.paused or not conn.readable or connection.finished:
                return
            n = fc_conn_recv(conn, buffer, READ_BYTES)
            if n > 0:
                connection.protocol.data_received(PyBytes_FromStringAndSize(buffer, n))
            elif n == 0:
                connection.finished = True
                # The protocol returns True to keep the connection open for writing.
                if not connection.protocol.eof_received() and not conn.dead:
                    connection.close()
                return
            elif n == -EAGAIN:
                return
            else:
                on_broken(conn, <int>n)
                return
        # More input may be waiting. It is read after the other connections have had their turn.
        fc_conn_schedule_read(conn)
    except BaseException:
        connection.fail()


cdef void on_conn_drain(fc_conn *conn) noexcept with gil:
    cdef Connection connection = connection_of(conn)
    if connection.closing:
        return
    try:
        connection.protocol.drained()
    except BaseException:
        connection.fail()


cdef void on_sent(fc_conn *conn) noexcept with gil:
    if connection_of(conn).closing:
        fc_conn_close(conn)


cdef void on_timeout(fc_conn *conn) noexcept with gil:
    cdef Connection connection = connection_of(conn)
    try:
        # The protocol returns True to keep the connection open. It may also have closed the connection itself.
        if not connection.protocol.deadline_passed() and not conn.dead:
            connection.lost = TimeoutError("the connection's deadline has passed")
            connection.abort()
    except BaseException:
        connection.fail()


cdef void on_broken(fc_conn *conn, int err) noexcept with gil:
    cdef Connection connection = connection_of(conn)
    if connection.lost is None:
        connection.lost = OSError(-err, os.strerror(-err))
    fc_conn_close(conn)


cdef void on_closed(fc_conn *conn) noexcept with gil:
    """Tell the protocol and the server that the connection has closed."""
    cdef Connection connection = connection_of(conn)
    Py_DECREF(connection)  # Release the reference that `open_connection` took for the event loop.
    connection.closing = True
    try:
        connection.protocol.connection_lost(connection.lost)
    except BaseException:
        connection.reactor.report(connection.protocol)
    connection.lost = None
    if connection.server is not None:
        try:
            connection.server.remove_connection(connection)
        except BaseException:
            connection.reactor.report(connection.server)


cdef fc_conn_ops OPS
OPS.read = on_read
OPS.drain = on_conn_drain
OPS.sent = on_sent
OPS.timeout = on_timeout
OPS.broken = on_broken
OPS.closed = on_closed


# --- accepting --------------------------------------------------------------------------------------------------------

cdef double ACCEPT_BACKOFF = 0.1   # Seconds to pause after an accept error. Clients wait in the listen backlog.
cdef int ACCEPT_BATCH = 16


cdef class Server:
    """Server(reactor, sock, factory, *, connections_max=65536, high=262_144, low=65_536, tls=None,
        rejection=None)\n--\n
    Accepts connections on a listening socket and creates a Protocol for each.

    A client that would use a reserved file descriptor is always rejected (see `descriptor_share`).

    Args:
        sock: The listening socket, which is made non-blocking. The caller must close it after `drain` or `close`.
        factory: Called without arguments to create each Protocol.
        connections_max: Connection limit. Further clients wait in the listen backlog.
        high: High watermark of each Connection, in bytes.
        low: Low watermark of each Connection, in bytes.
        tls: A `tls.ServerContext`. Protocols see plaintext; a failed handshake calls `connection_lost`.
        rejection: If set, clients beyond `connections_max` are closed instead of waiting. Plaintext clients receive
            these bytes first.
    """

    def __init__(self, Reactor reactor not None, sock, factory, *, connections_max=65536, high=256 * 1024,
                 low=64 * 1024, Context tls=None, bytes rejection=None):
        if not 0 <= low < high:
            raise ValueError(f"the output buffer's watermarks must satisfy 0 <= low < high, not low={low}, high={high}")
        if connections_max < 1:
            raise ValueError(f"connections_max must be at least 1, not {connections_max}")
        sock.setblocking(False)
        self.reactor = reactor
        self.socket = sock
        self.factory = factory
        self.connections = set()
        self.connections_max = connections_max
        self.rejection = rejection
        self.high = high
        self.low = low
        self.tls = tls
        self.box.owner = <void *>self
        self.box.io.fn = on_accept
        self.box.io.fd = sock.fileno()
        cdef int rc = fc_loop_watch(reactor.loop, &self.box.io, EPOLLIN)
        if rc < 0:
            raise OSError(-rc, f"cannot watch the listening socket: {os.strerror(-rc)}")
        self.accepting = True
        # Take a reference so that the server is not freed while the C event loop points to it. The reference is
        # released shortly after `stop_accepting` is called.
        Py_INCREF(self)

    def __len__(self):
        return len(self.connections)

    def stop_accepting(self):
        """Stop accepting connections. Existing ones stay open."""
        if not self.draining:
            self.draining = True
            fc_loop_unwatch(self.reactor.loop, &self.box.io)
            if self.retry is not None:
                self.retry.cancel()
            # Release the event loop's reference to this server later, because epoll events that were already fetched
            # may still point to the server.
            self.reactor.call_later(0, self._release_loop_reference)

    def _release_loop_reference(self):
        Py_DECREF(self)
        self.check_drained()

    def drain(self, drained=None):
        """Stop accepting and call `drained()` once the last connection has closed. Does not close any connection."""
        self.drained_callback = drained
        if self.draining:
            self.check_drained()
        else:
            self.stop_accepting()

    def close(self):
        """Stop accepting, and close each connection after its queued output is sent."""
        self.stop_accepting()
        cdef Connection connection
        for connection in list(self.connections):
            connection.close()

    cdef int check_drained(self) except -1:
        if not self.connections:
            callback = self.drained_callback
            self.drained_callback = None
            if callback is not None:
                callback()
        return 0

    cdef void pause_accepting(self, bint on) noexcept:
        if self.accepting == on and not self.draining:
            self.accepting = not on
            fc_loop_rewatch(self.reactor.loop, &self.box.io, 0 if on else EPOLLIN)

    def _retry_accepting(self):
        self.retry = None
        self.pause_accepting(False)

    cdef int remove_connection(self, Connection connection) except -1:
        self.connections.discard(connection)
        if self.draining:
            self.check_drained()
        elif self.retry is None and len(self.connections) < self.connections_max:
            self.pause_accepting(False)
        return 0


cdef void on_accept(fc_loop *loop, fc_io *io, uint32_t events) noexcept with gil:
    """Accept up to ACCEPT_BATCH connections. A full server rejects them, or else stops accepting."""
    cdef Server server = <Server>(<OwnedIo *>io).owner
    cdef Connection connection
    cdef int fd, i, error
    cdef fc_addr peer
    cdef char address_text[64]
    cdef const char *rejection = NULL
    # The rejection message is plaintext, which a TLS client could not read.
    if server.rejection is not None and server.tls is None:
        rejection = server.rejection
    for i in range(ACCEPT_BATCH):
        if server.draining:
            return
        full = len(server.connections) >= server.connections_max
        if full and server.rejection is None:
            server.pause_accepting(True)
            return
        fd = fc_accept(loop, io.fd, FC_FD_CLIENT, rejection, &peer)
        if fd == -ECONNABORTED:
            continue
        if fd < 0:
            if fd != -EAGAIN:  # The error, such as EMFILE, would recur at once, so back off.
                server.pause_accepting(True)
                server.retry = server.reactor.call_later(ACCEPT_BACKOFF, server._retry_accepting)
            return
        if full:
            fc_reject(loop, fd, rejection)
            continue
        if peer.port:
            peername = (address_text[:fc_addr_text(&peer, address_text)].decode("ascii"), <int>peer.port)
        else:  # The peer of a Unix socket has no address.
            peername = ""
        connection = Connection.__new__(Connection)
        try:
            open_connection(connection, server.reactor, fd, server.factory(), server.high, server.low, peername)
        except BaseException:
            close(fd)
            server.reactor.report(server)
            continue
        connection.server = server
        server.connections.add(connection)
        if server.tls is not None:
            error = server.tls.slot.securer.secure(&server.tls.slot.securer, &connection.box.conn, NULL, 0)
            if error < 0:
                on_broken(&connection.box.conn, error)
                continue
        connection.begin()


def connection_limit(*, proxied=False):
    """Return the maximum number of client connections that the limit on open files allows.

    If `proxied` is true, descriptors are also set aside for the clients' upstream connections.
    """
    return fc_fd_clients_max(proxied)


def descriptor_share():
    """Return the number of file descriptors in one reserved share: 1/16 of the open file limit, but at most 1,024.

    Servers reject new clients as needed to keep four times this many descriptors available for storage, logs, admin
    ports, cluster peers and upstream connections.
    """
    return fc_fd_share()


def _running_asyncio_loop():
    """Return the running asyncio loop, or None. A program that does not use asyncio is spared its import."""
    if "asyncio" not in sys.modules:
        return None
    import asyncio

    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None
