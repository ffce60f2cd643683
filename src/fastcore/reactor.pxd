# C-level interface of the reactor, for other Cython modules.
from libc.stdint cimport uint32_t, uint64_t

from fastcore._internal.cnet cimport fc_conn, fc_io, fc_loop, fc_timer, fc_transport
from fastcore._internal.tls cimport Context


# Each struct below pairs a C object with the Python object that owns it. The C object must be the first field, so that
# a callback can cast its pointer to the enclosing struct and find `owner`.
cdef struct OwnedConn:
    fc_conn conn
    void *owner

cdef struct OwnedIo:
    fc_io io
    void *owner

cdef struct OwnedTimer:
    fc_timer timer
    void *owner


cdef class Reactor:
    cdef fc_loop *loop
    cdef uint64_t budget_ns
    cdef object host          # The gevent hub or asyncio loop that runs this reactor.
    cdef object watcher
    cdef readonly int pid     # The creating process. A reactor cannot be used after fork.
    cpdef int run_once(self, double timeout=*) except -1
    cdef void sync_clock(self) noexcept
    cdef uint64_t ms_from_now(self, double seconds) noexcept
    cdef void report(self, context) noexcept


cdef class Transport:
    cdef fc_transport *state  # The TLS state, or NULL once a connection has taken ownership of it.


cdef class Timer:
    cdef OwnedTimer box
    cdef Reactor reactor
    cdef object function, args


cdef class Server:
    cdef OwnedIo box
    cdef readonly Reactor reactor
    cdef readonly object socket
    cdef object factory, drained_callback
    cdef Context tls          # The TLS context for accepted connections, or None if the server does not use TLS.
    cdef set connections
    cdef bytes rejection      # The bytes sent to a client that is rejected because of a connection limit, or None.
    cdef uint32_t high, low
    cdef readonly Py_ssize_t connections_max
    cdef readonly bint draining
    cdef bint accepting
    cdef Timer retry
    cdef int remove_connection(self, Connection connection) except -1
    cdef int check_drained(self) except -1
    cdef void pause_accepting(self, bint on) noexcept


cdef class Connection:
    cdef OwnedConn box
    cdef readonly Reactor reactor
    cdef readonly object protocol
    cdef readonly object peername
    cdef Server server
    cdef object lost          # The exception to pass to connection_lost.
    cdef bint closing, finished
    cdef void begin(self) noexcept
    cdef void fail(self) noexcept
