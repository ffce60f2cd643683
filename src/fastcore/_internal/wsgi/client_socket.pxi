# `environ["gunicorn.socket"]`, and the access to the connection that it needs. Included by _wsgi.pyx.

@cython.final
@cython.freelist(64)
cdef class ClientSocket:
    """A proxy for the client's socket. Few requests use the socket, so it is created on the first attribute access."""
    cdef Request request

    @property
    def __class__(self):
        return ssl.SSLSocket if self.request.secure else socket.socket

    def __getattr__(self, name):
        cdef Request request = self.request
        cdef RawConnection connection
        if request.socket is None:
            from fastcore._internal.wsgi._socket import PlainSocket, TlsSocket

            if request.req is NULL:   # Behave like a closed socket.
                with socket.socket() as closed:
                    return getattr(closed, name)
            connection = RawConnection.__new__(RawConnection)
            connection.request = request
            request.socket = TlsSocket(connection) if request.secure else PlainSocket.of(connection)
        return getattr(request.socket, name)

    def __enter__(self):
        return self

    def __exit__(self, *exc_info):
        self.close()


cdef inline ClientSocket client_socket_for(Request request):
    cdef ClientSocket proxy = ClientSocket.__new__(ClientSocket)
    proxy.request = request
    return proxy


@cython.final
cdef class RawConnection:
    """The connection of a request, below HTTP. The C server still owns it, so limits and draining apply."""
    cdef Request request
    cdef Input tunnel

    def duplicate(self):
        """Return a new file descriptor for the socket, once the responses to earlier requests have been sent."""
        self.request.wait_until_sent()
        self.request.require_active()
        return os.dup(self.request.req.conn.conn.io.fd)

    def cipher(self):
        """Return the cipher, the protocol version and the secret bits of a TLS connection."""
        self.request.require_active()
        return negotiated_cipher(&self.request.req.conn.conn)

    def open_tunnel(self):
        """Pass all further input to `receive`, instead of parsing it as HTTP."""
        cdef Request request = self.request
        request.require_active()
        if not request.req.body_done:
            raise OSError(errno.EBUSY, "the request body must be read before the socket of a TLS connection is used")
        if request.input is not None:  # The tunnel replaces `wsgi.input` as the receiver of input.
            request.input.request = None
        self.tunnel = Input.__new__(Input)
        request.input = self.tunnel
        self.tunnel.request = request
        self.tunnel.chunks = []
        request.must_close = True
        fc_http_tunnel(request.req)

    def receive(self):
        """Wait for input from the tunnel, and return it. The result is empty at the end of the input."""
        self.tunnel.wait(1)
        return self.tunnel.take(PY_SSIZE_T_MAX) if self.tunnel.available else b""

    def send(self, bytes data not None):
        """Send `data`, blocking while the output queue is full."""
        self.request.put_bytes(PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))
        self.request.flush()

    def close(self):
        """End the request, and close the connection after the queued output."""
        self.request.end(keep=False)
