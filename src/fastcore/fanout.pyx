"""The WebSocket clients of one process and the channels they subscribe to (cext/include/fc/net/fanout.h says how).

    fanout = Fanout(reactor, Channels(region))

    class Session:
        def message(self, data, binary): ...     # from the client
        def overtaken(self): ...                 # he was too slow and has missed something
        def closed(self, code): ...              # over

    client = Client(fanout, sock, Session(), Manner())   # after the handshake: fastcore.websocket.handshake
    assert client.session.client is client
    where = client.enter("news")
    client.follow(where.slot, where.ring)

What any process publishes to the channel then reaches the client without anything of Python's in its way. Callbacks run
in the reactor's loop and must not block.
"""

import os
import sys

cimport cython
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.ref cimport Py_DECREF, Py_INCREF
from posix.unistd cimport getpid

from fastcore.channels cimport (
    fail,
    fc_channels_join,
    fc_channels_leave,
    fc_channels_written,
    name_of,
    position_from,
)
from fastcore.metrics cimport Histogram
from fastcore.reactor cimport Transport
from fastcore.websocket cimport fc_ws_code_valid
from fastcore.websocket.handshake cimport Deflate

__all__ = ["NO_PONG", "SLOW", "Client", "Fanout", "Manner"]

SLOW = 3008     #: close code for a client who does not read
NO_PONG = 3012  #: for one who does not answer a ping

cdef enum:
    FIN_TEXT = 0x81
    FIN_BINARY = 0x82
    TEXT = 1


@cython.final
cdef class Manner:
    """How clients of one kind are kept alive. ping: seconds between pings (0: none); pong: seconds for the answer;
    write: seconds after which a client who takes nothing of what is due to him is too slow; queue: bytes said to him
    alone that he may leave untaken; text: a text message that is the ping, and its own answer, instead of Ping frames,
    which scripts in browsers cannot see.

    incomplete: the total bytes of the process's incomplete messages of more than 64 KB, beyond which a sender is closed
    with 1013 (0: no limit). reads_to_end: after a reset or a failed write, deliver the messages that have arrived before
    closing; `Client.closing` is true meanwhile, and also once the peer has closed its side."""

    def __cinit__(self, *, double ping=25, double pong=8, double write=10, uint32_t queue=1 << 20,
                  bytes text=b"", uint64_t incomplete=0, bint reads_to_end=False):
        if not (0 <= ping < 1e6 and 0 < pong < 1e6 and 0 < write < 1e6):
            raise ValueError(f"ping={ping}, pong={pong}, write={write}: seconds below a million, the last two above 0")
        if queue > 1 << 30:
            raise ValueError(f"queue is {queue}; it must be a GiB at most")
        self.text = text
        self.m.ping_ms = <uint32_t>(ping * 1000)
        self.m.pong_ms = <uint32_t>(pong * 1000)
        self.m.write_ms = <uint32_t>(write * 1000)
        self.m.queue_max = queue
        self.m.incomplete_max = incomplete
        self.m.reads_to_end = reads_to_end
        self.m.ping.p = PyBytes_AS_STRING(text)
        self.m.ping.n = PyBytes_GET_SIZE(text)


@cython.final
@cython.no_gc_clear   # __dealloc__ needs the channels
cdef class Fanout:
    """Follows the channels for the clients of this process. Make it after fork.

    on_gap: None, or a function of a slot: something is missing between what subscribers of the channel with that number
    got and what comes next. Called before they get any more. latency: a metrics.Histogram of the time from publishing
    to the last socket. budget: seconds of work before others on the reactor get their turn. compress: messages of so
    many bytes are compressed for clients who agreed to it, once for all of them (None: none are).
    """

    def __cinit__(self, Reactor reactor not None, Channels channels not None, *, Histogram latency=None,
                  double budget=0.002, compress=None):
        if not 0 <= budget < 1e6:
            raise ValueError(f"budget is {budget}; it must be 0 to a million seconds")
        if channels.c.reader >= 0:
            raise ValueError("these channels have a fan-out in this process")
        cdef int rc = fc_channels_join(&channels.c)
        if rc < 0:
            fail(rc, "channels")
        self.reactor = reactor
        self.channels = channels
        self.listeners = {}
        self.latency = latency
        self.f = fc_fanout_new(reactor.loop, &channels.c, &OPS, <void *>self, <uint64_t>(budget * 1e9))
        if self.f is NULL:
            fc_channels_leave(&channels.c)
            raise MemoryError("no memory for the fan-out")
        if latency is not None:
            fc_fanout_measure(self.f, latency.metrics.row() + latency.cell)
        if compress is not None:
            fc_fanout_compress(self.f, compress)

    def close(self):
        """Follow no more. All clients must be gone."""
        if self.f is NULL:
            return
        if fc_fanout_stats_of(self.f).clients:
            raise RuntimeError(f"{fc_fanout_stats_of(self.f).clients} clients are left")
        if self.calls:
            raise RuntimeError("the fan-out is closed by a function that it calls")
        self.stop()

    def __dealloc__(self):
        self.stop()   # clients hold a reference to us: there is none

    cdef void stop(self) noexcept:
        if self.f is not NULL and self.reactor.pid == getpid():   # a forked child shares what the kernel watches for us
            fc_fanout_free(self.f)
            fc_channels_leave(&self.channels.c)
            self.f = NULL

    cdef fc_fanout *living(self) except NULL:
        if self.f is NULL:
            raise RuntimeError("the fan-out is closed")
        return self.f

    cdef int check_slot(self, uint32_t slot) except -1:
        if slot > self.channels.c.slots_mask:
            raise ValueError(f"no channel has the number {slot}")
        return 0

    def listen(self, channel, heard):
        """Call heard(data) for each message to the channel from now on: for what processes tell each other. Returns the
        channel's number, for `unlisten`."""
        cdef fc_channels_position where
        cdef fc_slice name
        cdef bytes held = name_of(channel, &name)
        cdef int rc = fc_fanout_listen(self.living(), name, &where)
        if rc < 0:
            fail(rc, f"channel {channel!r}")
        self.listeners[where.slot] = heard
        return where.slot

    def unlisten(self, uint32_t slot):
        """No more of it."""
        if self.listeners.pop(slot, None) is not None and self.f is not NULL:
            fc_fanout_unlisten(self.f, slot)

    def subscribers(self, uint32_t slot):
        """The sessions of this process's clients that have subscribed to the channel with this number."""
        found = []
        self.check_slot(slot)
        fc_fanout_each(self.living(), slot, add_session, <void *>found)
        return found

    def count(self, uint32_t slot):
        """How many they are."""
        self.check_slot(slot)
        return fc_fanout_subscribers(self.living(), slot)

    def stats(self):
        """Counts since the start: deliveries, sends (calls of the kernel for them), bytes, messages (received), lagged
        (times that a client could not take all), overtaken, slow and silent (clients closed for it), lost (times that
        the ring overtook this process). And now: clients, lagging, topics, subscriptions."""
        return fc_fanout_stats_of(self.living())[0]

    cdef void report(self, object context) noexcept:
        self.reactor.report(context)


cdef void add_session(fc_client *c, void *found) noexcept with gil:
    (<list>found).append((<Client>(<OwnedClient *>c).owner).session)


@cython.final
cdef class Client:
    """A WebSocket connection after its handshake; `session` hears of it, and has it as `client` from before the first
    message, which may have come with the handshake.

    sock: the connected socket, which is taken over. message_max: bytes of a message he may send. deflate: what the
    handshake agreed on. rest: bytes that were read behind the handshake. response: the handshake's HTTP response,
    if the caller has not sent it. tls: the TLS state from environ["fastcore.take_connection"], which is taken over.
    """

    def __init__(self, Fanout fanout not None, sock, session, Manner manner not None, *, uint32_t message_max=65536,
                 Deflate deflate=None, bytes rest=b"", bytes response not None=b"", Transport tls=None):
        cdef fc_client_options o
        if tls is not None and tls.state is NULL:
            raise ValueError("the TLS state already belongs to another connection")
        if self.fanout is not None:
            raise RuntimeError("already initialised")
        fanout.living()
        self.fanout = fanout
        self.session = session
        session.client = self
        self.manner = manner
        self.box.owner = <void *>self
        o.message_max = message_max
        o.manner = &manner.m
        o.deflate = &deflate.params if deflate is not None else NULL
        o.transport = tls.state if tls is not None else NULL
        o.response.p, o.response.n = PyBytes_AS_STRING(response), PyBytes_GET_SIZE(response)
        sock.setblocking(False)
        fanout.reactor.sync_clock()
        Py_INCREF(self)   # until on_closed: the loop points at us
        self.open = True
        cdef int rc = fc_client_open(&self.box.client, fanout.f, sock.fileno(), &o, PyBytes_AS_STRING(rest),
                                     PyBytes_GET_SIZE(rest))
        if rc < 0:
            self.open = False
            Py_DECREF(self)
            raise OSError(-rc, os.strerror(-rc))
        sock.detach()
        if tls is not None:
            tls.state = NULL

    def send(self, data, *, bint binary=False):
        """A message for this client alone (bytes-like). False: he is closing, or too slow and closed for it."""
        cdef Py_buffer buffer
        cdef int rc
        if not self.open:
            return False
        self.fanout.reactor.sync_clock()
        PyObject_GetBuffer(data, &buffer, PyBUF_SIMPLE)
        rc = fc_client_send(&self.box.client, FIN_BINARY if binary else FIN_TEXT, <const char *>buffer.buf, buffer.len)
        PyBuffer_Release(&buffer)
        return rc == 0

    def enter(self, channel):
        """Subscribe. Returns the Position from which on what is published is kept for him, until `follow`."""
        cdef fc_channels_position where
        cdef fc_slice name
        cdef bytes held = name_of(channel, &name)
        if not self.open:
            raise ConnectionError("the client has gone")
        cdef int rc = fc_client_enter(&self.box.client, name, &where)
        if rc < 0:
            fail(rc, f"channel {channel!r}")
        return position_from(&where)

    def follow(self, uint32_t slot, uint64_t ring, uint64_t offset=0):
        """Send him what lies behind this place of the ring, but for publications up to `offset`."""
        if self.open:
            self.fanout.reactor.sync_clock()
            fc_client_follow(&self.box.client, slot, ring, offset)

    def leave(self, uint32_t slot):
        """Unsubscribe from the channel with this number. False: he was not subscribed."""
        return bool(self.open and fc_client_exit(&self.box.client, slot))

    def close(self, uint16_t code=1000, str reason=""):
        """Send a Close frame, wait for his a moment, and close. `session.closed` follows. Of a long reason he gets 123
        bytes."""
        cdef fc_slice why
        cdef bytes text = reason.encode()
        why.p = PyBytes_AS_STRING(text)
        why.n = PyBytes_GET_SIZE(text)
        if not fc_ws_code_valid(code):
            raise ValueError(f"{code} is no code that a Close frame may have")
        if self.open:
            self.fanout.reactor.sync_clock()
            fc_client_close(&self.box.client, code, why)

    def pause(self):
        """No message until `resume`: he is slowed down by his own full socket."""
        if self.open:
            fc_client_pause(&self.box.client)

    def resume(self):
        """Go on after `pause`."""
        if self.open:
            self.fanout.reactor.sync_clock()
            fc_client_resume(&self.box.client)

    def pong(self):
        """He has answered the ping in another way. False: there was none to answer."""
        if not self.open:
            return False
        self.fanout.reactor.sync_clock()
        return bool(fc_client_pong(&self.box.client))

    @property
    def closing(self):
        """Whether the connection has ended or is ending. With `reads_to_end`, messages may still be delivered."""
        if not self.open or self.box.client.closing:
            return True
        return bool(self.manner.m.reads_to_end and self.box.client.conn.peer_closed)

    @property
    def lagging(self):
        """Is there something due to him that his socket had no room for?"""
        return bool(self.open and self.box.client.lagging)

    @property
    def unread(self):
        """Bytes of what was said to him alone that his socket had no room for."""
        return self.box.client.conn.out.bytes if self.open else 0

    @property
    def behind(self):
        """How many bytes were published, to whomever, since he last took all that was due to him; 0: he has it."""
        if not self.lagging:
            return 0
        return fc_channels_written(&self.fanout.channels.c) - self.box.client.cursor


# --- what the fan-out calls -------------------------------------------------------------------------------------------

cdef inline Client of(fc_client *c):
    return <Client>(<OwnedClient *>c).owner


cdef void on_message(fc_client *c, int opcode, const char *p, size_t n) noexcept with gil:
    cdef Client client = of(c)
    try:
        client.session.message(PyBytes_FromStringAndSize(p, n), opcode != TEXT)
    except BaseException:
        client.fanout.report(client.session)
        client.close(1011, "internal error")
    client.fanout.reactor.sync_clock()


cdef void on_overtaken(fc_client *c) noexcept with gil:
    cdef Client client = of(c)
    try:
        client.session.overtaken()
    except BaseException:
        client.fanout.report(client.session)
        client.close(1011, "internal error")


cdef void on_gap(void *owner, uint32_t slot) noexcept with gil:
    cdef Fanout fanout = <Fanout>owner
    if fanout.on_gap is None:
        return
    fanout.calls += 1
    try:
        fanout.on_gap(slot)
    except BaseException:
        fanout.report(fanout)
    fanout.reactor.sync_clock()
    fanout.calls -= 1


cdef void on_heard(void *owner, uint32_t slot, const char *p, size_t n) noexcept with gil:
    cdef Fanout fanout = <Fanout>owner
    fanout.calls += 1
    try:
        fanout.listeners[slot](PyBytes_FromStringAndSize(p, n))
    except BaseException:
        fanout.report(fanout)
    fanout.reactor.sync_clock()
    fanout.calls -= 1


cdef void on_closed(fc_client *c, uint16_t code) noexcept with gil:
    cdef Client client = of(c)
    session, client.session = client.session, None
    client.open = False
    Py_DECREF(client)
    try:
        session.closed(code)
    except BaseException:
        client.fanout.report(session)


cdef fc_fanout_ops OPS
OPS.message = on_message
OPS.overtaken = on_overtaken
OPS.gap = on_gap
OPS.heard = on_heard
OPS.closed = on_closed
