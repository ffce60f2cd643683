# The state that the requests of one connection share. Included by _wsgi.pyx.

@cython.final
cdef class ConnectionState:
    """Created on demand, and owned by the C connection. With `connection_greenlets`, its greenlet calls this object."""
    cdef WSGIServer server
    cdef object proxy_header
    cdef object greenlet
    cdef Request pending     # The request that the greenlet runs next.
    cdef bint parked, closed

    cdef int dispatch(self, Request request) except -1:
        """Pass `request` to the connection's greenlet, which is created or woken if necessary."""
        self.pending = request
        if self.greenlet is None:
            self.greenlet = self.server.greenlet(self, self.server.hub)
        elif not self.parked:  # The greenlet is still running, and will find the request by itself.
            return 0
        return self.server.resume(self.greenlet)

    def __call__(self, _):
        """Run the connection's requests one after another. This is the main function of its greenlet."""
        cdef Request request
        cdef bint keep_alive = True
        self.server.greenlets.add(self.greenlet)
        try:
            while keep_alive and self.await_request():
                request = self.pending
                self.pending = None
                if self.await_capacity(request):
                    try:
                        request.run()
                    finally:
                        self.wake_queued()
                keep_alive = request.keep
                request = None  # An idle connection must not keep its last request alive.
        finally:
            self.server.greenlets.discard(self.greenlet)
            self.greenlet = None
            if self.pending is not None:
                self.pending.abort()

    cdef bint await_capacity(self, Request request) except -1:
        """Wait until `request` may run. Return False if its client disconnects or the greenlet is killed first.

        The connection limit alone does not bound the running requests, because they continue after a disconnect.
        """
        cdef WSGIServer server = self.server
        while server.active >= <uint64_t>server.settings.connections_max * len(server.listeners):
            if request.req is NULL:
                return False
            server.queued[request] = None  # The dict serves as an ordered set.
            try:
                request.park()
            except BaseException:   # A timeout or kill that the application has left behind must not reach the hub.
                request.abort()
                return False
            finally:
                server.queued.pop(request, None)
        return True

    cdef int wake_queued(self) except -1:
        """Wake the request that has waited longest in `await_capacity`."""
        cdef Request request
        if self.server.queued:
            request = next(iter(self.server.queued))
            del self.server.queued[request]
            request.wake_soon()
        return 0

    cdef bint await_request(self) noexcept:
        """Suspend the greenlet until the next request. Return False if it is killed or the connection closes first."""
        self.parked = True
        try:
            while self.pending is None and not self.closed:
                self.server.switch_to_hub()
        except BaseException:   # A timeout or kill that the application has left behind must not reach the hub.
            pass
        self.parked = False
        return self.pending is not None


cdef ConnectionState state_of(WSGIServer server, fc_http_conn *conn):
    """Return the state of `conn`, creating it if necessary. The connection owns a reference until `on_closed`."""
    cdef ConnectionState state
    if conn.app is NULL:
        state = ConnectionState.__new__(ConnectionState)
        state.server = server
        Py_INCREF(state)
        conn.app = <void *>state
    return <ConnectionState>conn.app


cdef void on_closed(fc_http_conn *conn) noexcept with gil:
    """Release the connection's reference to its state, and wake its idle greenlet so that it exits."""
    cdef ConnectionState state = <ConnectionState>conn.app
    Py_DECREF(state)
    state.closed = True
    if state.parked:
        try:
            state.server.resume(state.greenlet)
        except BaseException:
            state.server.hub.handle_error(state, *sys.exc_info())


cdef int on_proxy_header(fc_http_conn *conn, const char *p, size_t n) noexcept with gil:
    """Parse a connection's first bytes as a PROXY header.

    Return its length, 0 if there is none, -EAGAIN if it is incomplete, or -EINVAL to reject the connection.
    """
    cdef Listener listener = <Listener>conn.server.app
    try:
        header = listener.parse_proxy_header(p[:n], peer_address(&conn.peer))
        state_of(listener.server, conn).proxy_header = header
        return 0 if header is None else min(<size_t>header.length, n)
    except EOFError:
        return -EAGAIN
    except (PermissionError, ValueError) as error:
        listener.server.error_log.warning("Invalid request from ip=%s: %s", ip_text(&conn.peer), error)
        page = error_page(403 if isinstance(error, PermissionError) else 400, str(error))
        fc_conn_write_copy(&conn.conn, PyBytes_AS_STRING(page), PyBytes_GET_SIZE(page))
    except BaseException:
        listener.server.hub.handle_error(listener, *sys.exc_info())
    return -EINVAL
