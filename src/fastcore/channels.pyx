"""Publish and subscribe between the processes of a machine (cext/include/fc/shm/channels.h says how).

    channels = Channels(region, history=SharedCache(region, section="history"))
    where = channels.publish("news", b'{"data":1,"offset":', b"}", history=100, ttl=60)
    channels.entries("news", where.epoch, 1, where.offset)

What is published goes to the WebSocket clients that have subscribed in any process (`fastcore.fanout`).
"""

import os
import zlib
from collections import namedtuple

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.errno cimport errno

from fastcore.sharedcache cimport fc_monotonic_ns

__all__ = ["CHANNELS", "RING", "Channels", "ChannelsError", "Position", "section_size"]

RING = 64 << 20
CHANNELS = 1 << 16

Position = namedtuple("Position", ["offset", "epoch", "ring", "slot"])
Position.__doc__ = """Where a channel stands: offset of its last publication (0: none, or no history), the epoch that
offsets count in (0: nobody knows the channel), how far the ring was written at that instant, and the channel's number
as long as somebody subscribes to it."""


class ChannelsError(Exception):
    """Shared memory has no room for it, or another process is in the way."""


cdef int fail(int error, str subject) except -1:
    if error == FC_CHANNELS_ESYS:
        raise OSError(errno, f"{subject}: {os.strerror(errno)}")
    message = f"{subject}: {fc_channels_strerror(error).decode()}"
    if error == FC_CHANNELS_EBUSY:
        raise TimeoutError(message)
    if error == FC_CHANNELS_EBIG or error == FC_CHANNELS_ESIZE:
        raise ValueError(message)
    raise ChannelsError(message)


cdef bytes name_of(object channel, fc_slice *s):
    cdef bytes name = (<str>channel).encode() if isinstance(channel, str) else bytes(memoryview(channel))
    s.p = PyBytes_AS_STRING(name)
    s.n = PyBytes_GET_SIZE(name)
    return name


cdef object position_from(const fc_channels_position *where):
    return Position(where.offset, where.epoch, where.ring, where.slot)


cdef inline uint64_t now_ms() noexcept:
    return fc_monotonic_ns() // 1000000


cdef fc_channels_options options_of(object ring, object channels) except *:
    cdef fc_channels_options o
    o.ring = RING if ring is None else ring
    o.channels = CHANNELS if channels is None else channels
    if fc_channels_size(&o) == 0:
        raise ValueError(
            f"ring is {o.ring}, channels {o.channels}: powers of two, "
            "the ring 64 KB to 64 GB, channels 64 to 67,108,864")
    return o


def section_size(*, ring=None, channels=None) -> int:
    """Bytes of the region that channels with these sizes take."""
    cdef fc_channels_options o = options_of(ring, channels)
    return fc_channels_size(&o)


@cython.final
@cython.no_gc_clear   # unpins its region when it goes, which a collected cycle would have taken away before
cdef class Channels:
    """The channels in a section of a region; all processes that open it share them.

    region: made when None, for one process and its children. ring: bytes that readers may be behind by. channels: how
    many there may be with subscribers or history. history: where publications are kept, or None.
    """

    def __cinit__(self, Region region=None, *, ring=None, channels=None, SharedCache history=None, section="channels"):
        cdef fc_channels_options o = options_of(ring, channels)
        cdef uint64_t size = fc_channels_size(&o)
        self.c.reader = self.c.fd = -1
        if region is None:
            region = Region(size + (1 << 16))
        cdef char *base = region.address(section, size, 4096)
        self.region = region
        self.history = history
        self.pinned = True
        cdef int rc = fc_channels_open(&self.c, base, size, &o, &history.c if history is not None else NULL)
        if rc < 0:
            fail(rc, f"section {section!r}")

    def __dealloc__(self):
        if self.pinned:
            fc_channels_leave(&self.c)
            self.region.unpin()

    @property
    def place(self):
        """This process's number among those that follow the channels (`fastcore.fanout`), below 64; None: it does
        not."""
        return None if self.c.reader < 0 else self.c.reader

    @property
    def followers(self):
        """How many processes follow the channels now."""
        return fc_channels_readers(&self.c)

    @property
    def frame_max(self):
        """Bytes of the longest message, frame and all."""
        return fc_channels_frame_max(&self.c)

    @property
    def ring(self):
        """Bytes of the ring, and how many were ever written to it: a client can be behind by one ring."""
        return self.c.mask + 1, fc_channels_written(&self.c)

    def publish(self, channel, bytes before not None, bytes after not None=b"", *, bint binary=False,
                uint32_t history=0, double ttl=0, entry=(0, 0), uint32_t delay=0, uint64_t version=0, version_epoch="",
                uint64_t offset=0, uint32_t epoch=0, publisher="", bint anonymous=False):
        """Send a message to all subscribers of a channel.

        Args:
            before: The message. If `after` is given, the message is `before`, the decimal offset, then `after`.
            history: The number of publications that the channel's history keeps.
            ttl: Seconds for which the history keeps them.
            entry: The numbers of leading and trailing bytes of the message that the history omits.
            delay: Milliseconds for which delivery may be delayed to batch the message with others.
            version: The message is sent only if this exceeds the channel's last version with the same `version_epoch`.
            offset: With `epoch`, the position assigned by an external engine, which then also keeps the history.
            publisher: The user whose share of the history the message occupies. A full history evicts from the largest
                share.
            anonymous: The publisher can choose its name freely, so all anonymous publishers count as one share.

        Returns:
            The channel's new position, or None if `version` is outdated.

        Raises:
            ValueError: The message is too large for the ring buffer.
            ChannelsError: The channel table is full.
            TimeoutError: A process that holds the channels' lock is not running.
        """
        cdef fc_publication p
        cdef fc_slice name
        cdef fc_channels_position where
        cdef bytes held = name_of(channel, &name)
        p.before.p = PyBytes_AS_STRING(before)
        p.before.n = PyBytes_GET_SIZE(before)
        p.after.p = PyBytes_AS_STRING(after)
        p.after.n = PyBytes_GET_SIZE(after)
        p.byte0 = 0x82 if binary else 0x81
        p.entry_at, p.entry_tail = entry
        if <uint64_t>p.entry_at + p.entry_tail > p.before.n + p.after.n:
            raise ValueError(f"entry is {entry}, more than the message has")
        if not 0 <= ttl < 1e9:
            raise ValueError(f"ttl is {ttl}; it must be 0 to a billion seconds")
        p.history = history
        p.history_ms = <uint64_t>(ttl * 1000)
        p.delay_ms = delay
        p.version = version
        p.version_epoch = zlib.crc32(version_epoch.encode())
        p.offset = offset
        p.epoch = epoch
        cdef bytes publisher_held = name_of(publisher, &p.publisher)
        p.is_anonymous = anonymous
        cdef int rc = fc_channels_publish(&self.c, name, &p, now_ms(), &where)
        if rc < 0:
            fail(rc, f"channel {channel!r}")
        return position_from(&where) if rc else None

    def position(self, channel):
        """Where the channel stands."""
        cdef fc_slice name
        cdef fc_channels_position where
        cdef bytes held = name_of(channel, &name)
        cdef int rc = fc_channels_lookup(&self.c, name, now_ms(), &where)
        if rc < 0:
            fail(rc, f"channel {channel!r}")
        return position_from(&where)

    def entries(self, channel, uint32_t epoch, uint64_t first, uint64_t last):
        """What history keeps of the publications first to last, both included; None when one of them is gone."""
        cdef fc_slice name
        cdef fc_grow entry
        cdef bytes held = name_of(channel, &name)
        cdef uint64_t now = now_ms(), offset = first
        found = []
        fc_grow_init(&entry, <size_t>-1)
        try:
            while offset <= last:
                entry.len = 0
                if not fc_channels_entry(&self.c, name, epoch, offset, now, &entry):
                    return None
                found.append(PyBytes_FromStringAndSize(entry.p, entry.len))
                offset += 1
        finally:
            fc_grow_reset(&entry, 0)
        return found

    def forget(self, channel):
        """The channel begins again: offset 0 in a new epoch, and no history."""
        cdef fc_slice name
        cdef bytes held = name_of(channel, &name)
        cdef int rc = fc_channels_reset_history(&self.c, name, now_ms())
        if rc < 0:
            fail(rc, f"channel {channel!r}")

    def move(self, channel, uint64_t offset, uint32_t epoch):
        """The channel stands at this offset, says somebody else who counts. Subscribers who have got to another place
        have missed something."""
        cdef fc_slice name
        cdef bytes held = name_of(channel, &name)
        cdef int rc = fc_channels_set_position(&self.c, name, offset, epoch, now_ms())
        if rc < 0:
            fail(rc, f"channel {channel!r}")
