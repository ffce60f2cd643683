"""Fan-out of channel messages to one process's WebSocket clients. See cext/include/fc/net/fanout.h for the design.

    fanout = Fanout(reactor, Channels(region))

    class Session:
        def message(self, data, binary): ...     # the client sent a message
        def overrun(self): ...                   # the client was too slow and missed messages
        def closed(self, code): ...              # the connection has closed

    client = Client(fanout, sock, Session(), ConnectionOptions())   # after fastcore.websocket.handshake
    assert client.session.client is client
    position = client.subscribe("news")
    client.follow(position.slot, position.ring)

Messages that any process publishes to the channel then reach the client without running Python code. Callbacks run in
the reactor's loop and must not block.
"""

import os

cimport cython
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.ref cimport Py_DECREF, Py_INCREF
from libc.errno cimport EPIPE
from posix.unistd cimport getpid

from fastcore._internal.cbase cimport fc_grow_add, slice_of
from fastcore._internal.channels cimport (
    check, encode_name, fail, fc_channels_join, fc_channels_leave, fc_channels_written, position_from,
)
from fastcore.metrics cimport Histogram
from fastcore.reactor cimport Transport
from fastcore.websocket cimport fc_ws_code_valid
from fastcore.websocket.handshake cimport Deflate

__all__ = ["NO_PONG", "SLOW", "Client", "Encoding", "Fanout", "ConnectionOptions", "Reservation"]

SLOW = 3008     #: WebSocket close code for a client that reads the server's messages too slowly.
NO_PONG = 3012  #: Close code for a client that does not reply to a ping.

cdef enum:
    FIN_TEXT = 0x81
    FIN_BINARY = 0x82
    TEXT = 1
    FILTER_INPUTS_MAX = 256

FRAMINGS = {"text": FIN_TEXT, "binary": FIN_BINARY, "stream": 0}


@cython.final
cdef class Encoding:
    """A format in which published messages are sent to some clients. It lives as long as its fan-out.

    Args:
        function: Called as `function(message, previous)` once for all clients that are up to date, and separately for a
            client that has fallen behind. It returns the bytes to send and must not use the fan-out. If it raises an
            exception, the recipients' `overrun` method is called.
        framing: "text" or "binary" for WebSocket messages. With "stream", bytes are sent without framing, for example
            as the body of an HTTP response.
        uses_previous: Pass the channel's previous message as `previous` if the recipients have it, so that `function`
            can encode the difference. Otherwise `previous` is b"". It takes effect only through `Client.customize`.
        catch_up: Called as `catch_up(message)` instead of `function` for a client that has fallen behind, so that you
            can cache the result for other such clients.
    """

    def __cinit__(self, Fanout fanout not None, function, str framing not None, *, bint uses_previous=False,
                  catch_up=None):
        if framing not in FRAMINGS:
            raise ValueError(f"framing must be 'text', 'binary' or 'stream', not {framing!r}")
        self.fanout = fanout
        self.function = function
        self.byte0 = FRAMINGS[framing]
        self.catch_up = catch_up
        self.e = fc_fanout_add_encoding(fanout.require_open(), <void *>self, self.byte0, uses_previous)
        if self.e is NULL:
            raise MemoryError("out of memory while creating the Encoding object")
        fanout.encodings.append(self)


@cython.final
@cython.internal
cdef class CustomDelivery:
    cdef fc_custom_delivery d
    cdef object filter


cdef inline bint is_stream(Encoding encoding):
    return encoding is not None and not encoding.byte0


@cython.final
cdef class ConnectionOptions:
    """Keepalive settings and limits shared by a group of clients.

    Args:
        ping: Seconds between pings; 0 disables them.
        pong: Seconds to wait for a pong; 0 if the client sends none.
        write: Seconds without write progress after which a client is closed with SLOW.
        queue: Maximum queued bytes from `Client.send`. A client that exceeds it is closed with SLOW.
        text: A message to use as both ping and pong, because browser scripts cannot see Ping frames. It is sent with
            the framing of `encoding`.
        encoding: How published messages are sent. By default they are sent unchanged.
        reads_to_end: After a reset or a failed write, deliver the messages already received before closing.
            `Client.closing` is true meanwhile, and also once the peer has closed its side.
        too_big_code: The close code for a client that sends a message longer than its `message_max`.
    """

    def __cinit__(self, *, double ping=25, double pong=8, double write=10, uint32_t queue=1 << 20,
                  bytes text=b"", bint reads_to_end=False, uint16_t too_big_code=1009,
                  Encoding encoding=None):
        if not (0 <= ping < 1e6 and 0 <= pong < 1e6 and 0 < write < 1e6):
            raise ValueError(
                f"invalid ping interval ({ping}), pong timeout ({pong}) or write timeout ({write}): each must be "
                "positive and below 1e6 seconds, except that the first two may be 0"
            )
        if queue > 1 << 30:
            raise ValueError(f"a client's send queue limit must be at most 1 GiB, not {queue} bytes")
        if is_stream(encoding) and ping and not text:
            raise ValueError("a stream has no Ping frames, so it requires either `text` or ping=0")
        self.text = text
        self.encoding = encoding
        self.m.encoding = encoding.e if encoding is not None else NULL
        self.m.ping_ms = <uint32_t>(ping * 1000)
        self.m.pong_ms = <uint32_t>(pong * 1000)
        self.m.write_ms = <uint32_t>(write * 1000)
        self.m.queue_max = queue
        self.m.reads_to_end = reads_to_end
        self.m.too_big_code = too_big_code
        self.m.ping = slice_of(text)


@cython.final
@cython.no_gc_clear   # __dealloc__ uses `channels`, so the garbage collector must not clear that reference.
cdef class Fanout:
    """Delivers channel messages to the clients of this process. Create it after forking.

    Args:
        latency: Histogram that records the time from publication to the last socket write.
        budget: Seconds of work before yielding to the reactor.
        compress: Minimum size in bytes of messages to compress, once for all clients that negotiated compression. None
            disables compression.
        memory: Total bytes of buffered input and output. An account gets three quarters of what the others leave.
            Beyond that, publications wait, and other messages over 4 KB close their client with 1013.
        connections: Total number of clients, which `admits` and `Client.set_account` divide by the same rule.

    Attributes:
        on_gap: Optional function that is called with a channel's slot when messages are missing from that channel,
            before any further delivery.
        filter_input: Optional function that extracts from a message what the filters of `Client.customize` examine. Its
            result is shared by all filters.
    """

    def __cinit__(self, Reactor reactor not None, Channels channels not None, *, Histogram latency=None,
                  double budget=0.002, compress=None, uint64_t memory=1 << 62, uint64_t connections=1 << 62):
        if not 0 <= budget < 1e6:
            raise ValueError(f"the delivery time budget must be at least 0 and below 1e6 seconds, not {budget}")
        if channels.c.reader >= 0:  # Another Fanout has joined as the reader.
            raise ValueError("a Channels object can have only one Fanout at a time; close the existing Fanout first")
        cdef int rc = fc_channels_join(&channels.c)
        if rc < 0:
            fail(rc, "channels")
        self.reactor = reactor
        self.channels = channels
        self.listeners = {}
        self.filter_inputs = {}
        self.encodings = []
        self.latency = latency
        self.f = fc_fanout_new(reactor.loop, &channels.c, &OPS, <void *>self, <uint64_t>(budget * 1e9))
        if self.f is NULL:
            fc_channels_leave(&channels.c)
            raise MemoryError("out of memory while creating the Fanout object")
        fc_fanout_memory(self.f).total = memory
        fc_fanout_connections(self.f).total = connections
        if latency is not None:
            fc_fanout_measure(self.f, latency.metrics.row() + latency.cell)
        if compress is not None:
            fc_fanout_compress(self.f, compress)

    def close(self):
        """Stop delivering channel messages in this process, and free the fan-out.

        Raises:
            RuntimeError: Clients are still connected, or this was called from a fan-out callback.
        """
        if self.f is NULL:
            return
        if fc_fanout_stats_of(self.f).clients:
            raise RuntimeError(
                f"cannot close the fan-out: {fc_fanout_stats_of(self.f).clients} clients are still connected"
            )
        if self.callback_depth:
            raise RuntimeError("cannot close the fan-out from one of its own callbacks")
        self.stop()

    def __dealloc__(self):
        self.stop()   # No client can still be connected here, because each Client holds a reference to its Fanout.

    cdef void stop(self) noexcept:
        # A forked child must not modify the epoll set that it shares with its parent.
        if self.f is not NULL and self.reactor.pid == getpid():
            fc_fanout_free(self.f)
            fc_channels_leave(&self.channels.c)
            self.f = NULL
            self.encodings = None   # Each encoding refers back to this object.

    cdef fc_fanout *require_open(self) except NULL:
        if self.f is NULL:
            raise RuntimeError("the fan-out is closed and cannot be used after Fanout.close()")
        return self.f

    cdef int require_not_converting(self) except -1:
        # The C code holds pointers to subscriptions and scratch buffers while it calls a filter or an encoding.
        if self.is_converting:
            raise RuntimeError("a filter or encoding function must not change the fan-out or its clients")
        return 0

    cdef int check_slot(self, uint32_t slot) except -1:
        if slot > self.channels.c.slots_mask:
            raise ValueError(
                f"channel slot {slot} is out of range; it must be an index into the channel table, from 0 to "
                f"{self.channels.c.slots_mask}"
            )
        return 0

    def listen(self, channel, callback):
        """Call `callback(data)` for each new message on `channel`. Use this to receive messages from other processes.

        Returns:
            The channel's slot (its index in the channel table). Pass it to `unlisten` to remove the callback.
        """
        cdef fc_channels_position position
        cdef bytes name = encode_name(channel)
        check(fc_fanout_listen(self.require_open(), slice_of(name), &position), channel)
        self.listeners[position.slot] = callback
        return position.slot

    def unlisten(self, uint32_t slot):
        """Remove a callback that was registered with `listen`, if any. `slot` is the number that `listen` returned."""
        self.require_not_converting()
        if self.listeners.pop(slot, None) is not None and self.f is not NULL:
            fc_fanout_unlisten(self.f, slot)

    def subscribers(self, uint32_t slot):
        """Return the session object of each client in this process that subscribes to a channel.

        `slot` identifies the channel. It is a field of the Position that `Client.subscribe` returns.
        """
        found = []
        self.check_slot(slot)
        fc_fanout_each(self.require_open(), slot, add_session, <void *>found)
        return found

    def count(self, uint32_t slot):
        """Return the number of clients in this process that subscribe to a channel.

        `slot` identifies the channel. It is a field of the Position that `Client.subscribe` returns.
        """
        self.check_slot(slot)
        return fc_fanout_subscribers(self.require_open(), slot)

    def admits(self, account):
        """Return whether `account` has room for another client in its share of `connections`."""
        return fc_budget_available(fc_fanout_connections(self.require_open()), number_of(account)) > 0

    def stats(self):
        """Return a dict of message delivery statistics for this process.

        Returns:
            deliveries: Channel messages delivered to clients.
            sends, bytes: Socket writes, and the bytes that they sent.
            messages: Messages received from clients.
            lagged: Times that a client fell behind the publishers.
            overrun: Times that a client missed messages because the shared ring buffer overwrote them.
            process_overruns: Times that this whole process missed messages for that reason.
            slow, ping_timeouts: Clients disconnected for reading too slowly, or for not replying to a ping.
            clients, lagging: The current numbers of connected clients and of clients that are behind.
            buffered: The bytes that currently count towards `memory`.
            topics, subscriptions: The current numbers of subscribed channels and of subscriptions to them.
        """
        cdef dict stats = fc_fanout_stats_of(self.require_open())[0]
        stats["buffered"] = fc_fanout_memory(self.f).used
        return stats


cdef uint16_t number_of(account) except? 0:
    return <size_t>hash(account) % FC_BUDGET_ACCOUNTS


cdef int check_encoding(Encoding encoding, Fanout fanout) except -1:
    if encoding is not None and encoding.fanout is not fanout:
        raise ValueError("the encoding must belong to the client's Fanout")
    return 0


cdef void add_session(fc_client *c, void *found) noexcept with gil:
    (<list>found).append(client_of(c).session)


# These two are not methods, because a `cdef` method would add a vtable pointer to every Client.
cdef inline bint is_open(Client client) noexcept:
    return client.box.owner is not NULL


cdef bint is_usable(Client client) except -1:
    """Return whether the connection is open. Raises RuntimeError if it must not be changed now."""
    if is_open(client):
        client.fanout.require_not_converting()
    return is_open(client)


@cython.final
cdef class Client:
    """A server-side WebSocket connection after its handshake, or a stream if its encoding has that framing.

    Args:
        sock: The connected socket. The client takes ownership of its descriptor.
        session: Receives the `message`, `overrun` and `closed` callbacks. Its `client` attribute is set before the
            first one. The session of a stream also needs `close_message(code, reason)`, which returns the last bytes to
            send.
        message_max: Maximum size of a received message, in bytes.
        deflate: The negotiated compression parameters.
        rest: Input that was already read after the handshake.
        response: The handshake's HTTP response, if the caller has not sent it.
        tls: The TLS state from environ["fastcore.take_connection"]. The client takes ownership of it.
        account: A hashable value, such as a user ID. Clients with the same one have one share of the fan-out's totals.
    """

    def __init__(self, Fanout fanout not None, sock, session, ConnectionOptions options not None, *,
                 uint32_t message_max=65536,
                 Deflate deflate=None, bytes rest=b"", bytes response not None=b"", Transport tls=None, account=0):
        cdef fc_client_options settings
        if tls is not None and tls.state is NULL:
            raise ValueError("the Transport passed as `tls` cannot be reused: it already belongs to another connection")
        if self.fanout is not None:
            raise RuntimeError("this Client is already initialised")
        fanout.require_open()
        check_encoding(options.encoding, fanout)
        if is_stream(options.encoding) and (rest or deflate is not None):
            raise ValueError("a stream supports neither `rest` nor `deflate`")
        self.fanout = fanout
        self.session = session
        session.client = self
        self.options = options
        settings.message_max = message_max
        settings.account = number_of(account)
        settings.policy = &options.m
        settings.deflate = &deflate.params if deflate is not None else NULL
        settings.transport = tls.state if tls is not None else NULL
        settings.response = slice_of(response)
        if sock.getblocking():
            sock.setblocking(False)
        fanout.reactor.sync_clock()
        # Keep this object alive while the C event loop points to it. on_closed releases the reference.
        Py_INCREF(self)
        self.box.owner = <void *>self
        cdef int rc = fc_client_open(&self.box.client, fanout.f, sock.fileno(), &settings, PyBytes_AS_STRING(rest),
                                     PyBytes_GET_SIZE(rest))
        if rc < 0:
            self.box.owner = NULL
            Py_DECREF(self)
            raise OSError(-rc, os.strerror(-rc))
        sock.detach()  # The C client now owns the descriptor and the TLS state.
        if tls is not None:
            tls.state = NULL

    def send(self, data, *, bint binary=False):
        """Send a bytes-like object to this client as one WebSocket message.

        Returns False if the connection is closing, or if too much unsent data is queued for it.
        """
        cdef Py_buffer buffer
        cdef int rc
        if not is_usable(self):
            return False
        self.fanout.reactor.sync_clock()
        PyObject_GetBuffer(data, &buffer, PyBUF_SIMPLE)
        rc = fc_client_send(&self.box.client, FIN_BINARY if binary else FIN_TEXT, <const char *>buffer.buf, buffer.len)
        PyBuffer_Release(&buffer)
        return rc == 0

    def receive(self, bytes data not None, *, bint binary=False):
        """Queue a message for the session of a stream, as if the client had sent it over a WebSocket.

        If more than the `queue` option's bytes are waiting because the client is paused, it is closed with 3013.
        Returns False if the connection is closing.

        Raises:
            OSError: The client is not a stream, or this was called from its session's `message` method.
        """
        if not is_usable(self):
            return False
        self.fanout.reactor.sync_clock()
        cdef int rc = fc_client_receive(&self.box.client, FIN_BINARY if binary else FIN_TEXT, data, len(data))
        if rc < 0 and rc != -EPIPE:  # EPIPE means that the connection is closing.
            raise OSError(-rc, os.strerror(-rc))
        return rc == 0

    def subscribe(self, channel):
        """Subscribe to `channel` and return the channel's current Position.

        No messages are delivered until you call `follow(position.slot, position.ring)`.

        Raises:
            ConnectionError: The client has disconnected.
        """
        cdef fc_channels_position position
        cdef bytes name = encode_name(channel)
        if not is_usable(self):
            raise ConnectionError("cannot subscribe: the client has disconnected")
        check(fc_client_subscribe(&self.box.client, slice_of(name), &position), channel)
        return position_from(&position)

    def customize(self, uint32_t slot, *, Encoding encoding=None, filter=None):
        """Change how the subscription in `slot` is delivered. Do nothing if the client is not subscribed.

        Args:
            encoding: Replaces the client's encoding for this subscription.
            filter: Called with each message, or with the result of `Fanout.filter_input` for it. The message is sent
                only if the result is true, or if the filter raises an exception. It must not use the fan-out.
        """
        cdef CustomDelivery custom = CustomDelivery()
        if not is_usable(self):
            return
        check_encoding(encoding, self.fanout)
        if encoding is not None and is_stream(encoding) != is_stream(self.options.encoding):
            raise ValueError("a subscription's encoding must have the framing 'stream' if and only if its client's has")
        custom.filter = filter
        custom.d.filter = <void *>filter if filter is not None else NULL
        custom.d.encoding = encoding.e if encoding is not None else NULL
        if self.custom is None:
            self.custom = {}
        # The C client keeps a pointer into `custom`, so this reference keeps it alive.
        self.custom[slot] = custom
        if not fc_client_customize(&self.box.client, slot, &custom.d):
            del self.custom[slot]

    def follow(self, uint32_t slot, uint64_t ring, uint64_t offset=0):
        """Start delivering a channel's messages to this client, which must already have subscribed to it.

        Args:
            slot: Identifies the channel. Pass the `slot` field of the result of `subscribe`.
            ring: The byte position in the shared message buffer at which delivery starts. Usually the `ring` field of
                the result of `subscribe`.
            offset: Skip messages with a sequence number up to this one, for example because the client already has
                them.
        """
        if is_usable(self):
            self.fanout.reactor.sync_clock()
            fc_client_follow(&self.box.client, slot, ring, offset)

    def unsubscribe(self, uint32_t slot):
        """Unsubscribe from a channel. Return False if the client was not subscribed.

        `slot` identifies the channel. It is a field of the Position that `subscribe` returned.
        """
        cdef bint was_subscribed = is_usable(self) and fc_client_unsubscribe(&self.box.client, slot)
        if self.custom is not None:
            self.custom.pop(slot, None)
        return was_subscribed

    def close(self, uint16_t code=1000, str reason=""):
        """Start the WebSocket closing handshake with status `code`. `reason` is truncated to 123 bytes.

        Once the connection has closed, the `closed` method of this client's session object is called.
        """
        cdef bytes text = reason.encode()
        if not fc_ws_code_valid(code):
            raise ValueError(f"a WebSocket close code must be 1000-1003, 1007-1014 or 3000-4999, not {code}")
        if is_usable(self):
            self.fanout.reactor.sync_clock()
            fc_client_close(&self.box.client, code, slice_of(text))

    def set_account(self, account):
        """Move the client to `account`. Return False if it is closed, or if that account may have no more clients."""
        cdef uint16_t number = number_of(account)
        return is_open(self) and fc_client_set_account(&self.box.client, number)

    def has_room(self, size_t size):
        """Return whether the client's share of the fan-out's `memory` has room for a message of `size` bytes."""
        return is_open(self) and fc_client_has_room(&self.box.client, size)

    def set_too_big_code(self, uint16_t code):
        """Replace the `too_big_code` of this client's ConnectionOptions, for this client only."""
        self.box.client.too_big_code = code

    def pause(self):
        """Stop reading messages until `resume`, which applies back-pressure to the client."""
        if is_usable(self):
            fc_client_pause(&self.box.client)

    def resume(self):
        """Resume reading after `pause`."""
        if is_usable(self):
            self.fanout.reactor.sync_clock()
            fc_client_resume(&self.box.client)

    def pong(self):
        """Record that the client replied to a keepalive ping with an ordinary message instead of a Pong frame.

        Returns False if no ping was awaiting a reply.
        """
        if not is_usable(self):
            return False
        self.fanout.reactor.sync_clock()
        return bool(fc_client_pong(&self.box.client))

    def probe(self):
        """Ping the client now, ahead of its keepalive interval. If it is alive, `pongs` changes."""
        if is_usable(self):
            self.fanout.reactor.sync_clock()
            fc_client_probe(&self.box.client)

    @property
    def busy(self):
        """Whether a pong could be delayed, because the client's input is paused or it is reading a backlog."""
        if not is_open(self):
            return False
        self.fanout.reactor.sync_clock()
        return fc_client_is_busy(&self.box.client)

    @property
    def pongs(self):
        """The number of pongs that the client has sent, modulo 256."""
        return self.box.client.pongs if is_open(self) else 0

    @property
    def closing(self):
        """Whether the connection is closed or closing.

        If the `reads_to_end` option is set, messages already received from the client may still be delivered.
        """
        if not is_open(self) or self.box.client.closing:
            return True
        return bool(self.options.m.reads_to_end and self.box.client.conn.peer_closed)

    @property
    def lagging(self):
        """Whether delivery of published messages to this client is behind, usually because it reads too slowly."""
        return bool(is_open(self) and self.box.client.lagging)

    @property
    def unread(self):
        """The number of bytes in the client's output queue that the socket has not accepted yet."""
        return self.box.client.conn.out.bytes if is_open(self) else 0

    @property
    def lag_bytes(self):
        """How many bytes this client is behind in the message buffer that all channels share, or 0 if up to date."""
        if not self.lagging:
            return 0
        return fc_channels_written(&self.fanout.channels.c) - self.box.client.cursor


@cython.final
@cython.no_gc_clear
cdef class Reservation:
    """Charges `size` bytes that a session holds to its client's account, for as long as this object exists."""

    cdef Fanout fanout
    cdef uint16_t account
    cdef readonly Py_ssize_t size

    def __cinit__(self, Client client not None, Py_ssize_t size):
        self.fanout = client.fanout
        self.account = client.box.client.account
        self.add(size)

    def __dealloc__(self):
        self.add(-self.size)

    cpdef add(self, Py_ssize_t size):
        """Change the size by a positive or negative number of bytes, even beyond the account's share."""
        if self.fanout is not None and self.fanout.f is not NULL:
            fc_budget_release(fc_fanout_memory(self.fanout.f), self.account, self.size)
            self.size = max(0, self.size + size)
            fc_budget_charge(fc_fanout_memory(self.fanout.f), self.account, self.size)


# --- fan-out callbacks ---

cdef inline Client client_of(fc_client *c):
    return <Client>(<OwnedClient *>c).owner


cdef void on_message(fc_client *c, int opcode, const char *p, size_t n) noexcept with gil:
    cdef Client client = client_of(c)
    try:
        client.session.message(PyBytes_FromStringAndSize(p, n), opcode != TEXT)  # The second argument is `is_binary`.
    except BaseException:
        client.fanout.reactor.report(client.session)
        client.close(1011, "internal error")
    client.fanout.reactor.sync_clock()  # The loop's cached clock stood still during the callback.


cdef void on_overrun(fc_client *c) noexcept with gil:
    cdef Client client = client_of(c)
    try:
        client.session.overrun()
    except BaseException:
        client.fanout.reactor.report(client.session)
        client.close(1011, "internal error")


cdef void on_gap(void *owner, uint32_t slot) noexcept with gil:
    """Tell the application that messages are missing from the channel in `slot`."""
    cdef Fanout fanout = <Fanout>owner
    if fanout.on_gap is None:
        return
    fanout.callback_depth += 1  # `Fanout.close` refuses to run during a callback.
    try:
        fanout.on_gap(slot)
    except BaseException:
        fanout.reactor.report(fanout)
    fanout.reactor.sync_clock()  # The loop's cached clock stood still during the callback.
    fanout.callback_depth -= 1


cdef void on_channel_message(void *owner, uint32_t slot, const char *p, size_t n) noexcept with gil:
    """Pass a published message to the callback that `Fanout.listen` registered for the channel in `slot`."""
    cdef Fanout fanout = <Fanout>owner
    fanout.callback_depth += 1  # `Fanout.close` refuses to run during a callback.
    try:
        fanout.listeners[slot](PyBytes_FromStringAndSize(p, n))
    except BaseException:
        fanout.reactor.report(fanout)
    fanout.reactor.sync_clock()  # The loop's cached clock stood still during the callback.
    fanout.callback_depth -= 1


cdef void on_closed(fc_client *c, uint16_t code) noexcept with gil:
    """Mark the client as closed, release the event loop's reference to it, and notify its session."""
    cdef Client client = client_of(c)
    session = client.session
    client.session = None
    client.box.owner = NULL
    client.custom = None
    Py_DECREF(client)
    try:
        session.closed(code)
    except BaseException:
        client.fanout.reactor.report(session)


cdef inline bytes bytes_of(fc_slice s):
    return PyBytes_FromStringAndSize(s.p, s.n)


cdef inline bint append(fc_grow *out, bytes data) except -1:
    return fc_grow_add(out, data, len(data))


cdef cbool on_encode(void *arg, fc_slice message, fc_slice previous, cbool is_shared,
                     fc_grow *out) noexcept with gil:
    """Append the encoded `message` to `out`, and return whether that succeeded.

    `is_shared` is false if the only recipient is a client that has fallen behind.
    """
    cdef Encoding encoding = <Encoding>arg
    encoding.fanout.is_converting = True  # Meanwhile, attempts to change the fan-out raise RuntimeError.
    try:
        if not is_shared and encoding.catch_up is not None:
            return append(out, encoding.catch_up(bytes_of(message)))
        return append(out, encoding.function(bytes_of(message), bytes_of(previous)))
    except BaseException:
        encoding.fanout.reactor.report(encoding)
        return False
    finally:
        encoding.fanout.is_converting = False


cdef cbool on_accepts(void *owner, void *filter, uint64_t position, fc_slice message) noexcept with gil:
    """Return whether a subscription's filter accepts `message`. A filter that raises an exception accepts it."""
    cdef Fanout fanout = <Fanout>owner
    fanout.is_converting = True  # Until the filter returns, attempts to change the fan-out raise RuntimeError.
    try:
        if fanout.filter_input is None:
            return <bint>(<object>filter)(bytes_of(message))
        # The ring position identifies the message, so its input is extracted once for all filters.
        if position not in fanout.filter_inputs:
            if len(fanout.filter_inputs) >= FILTER_INPUTS_MAX:
                fanout.filter_inputs.clear()
            fanout.filter_inputs[position] = fanout.filter_input(bytes_of(message))
        return <bint>(<object>filter)(fanout.filter_inputs[position])
    except BaseException:
        fanout.reactor.report(<object>filter)
        return True
    finally:
        fanout.is_converting = False


cdef void on_close_message(fc_client *c, uint16_t code, fc_slice reason, fc_grow *out) noexcept with gil:
    cdef Client client = client_of(c)
    try:
        append(out, client.session.close_message(code, bytes_of(reason).decode()))
    except BaseException:
        client.fanout.reactor.report(client.session)


cdef fc_fanout_ops OPS
OPS.message = on_message
OPS.overrun = on_overrun
OPS.gap = on_gap
OPS.channel_message = on_channel_message
OPS.closed = on_closed
OPS.encode = on_encode
OPS.accepts = on_accepts
OPS.close_message = on_close_message
