"""Publish/subscribe between the processes of one machine, through shared memory.

    channels = Channels(region, history=SharedCache(region, section="history"))
    [(offset, epoch)] = channels.append(["news"], b'{"data":1,"offset":', b"}", history=100, ttl=60)
    channels.entries("news", epoch, 1, offset)

`fanout` delivers the messages to WebSocket subscribers in all processes. See fc/shm/channels.h for the design.
"""

import os
import zlib
from collections import namedtuple

cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.errno cimport errno
from libc.string cimport memset

from fastcore._internal.cbase cimport fc_monotonic_ns, slice_of

__all__ = ["CHANNELS", "RING", "Channels", "ChannelsError", "Position", "section_size"]

RING = 64 << 20
CHANNELS = 1 << 16

Position = namedtuple("Position", ["offset", "epoch", "ring", "slot"], module=__name__)
Position.__doc__ = """A channel's current stream position.

Attributes:
    offset: Offset of the last publication, or 0 if there is none or history is disabled.
    epoch: Identifies the sequence that offsets belong to. 0 if the channel does not exist.
    ring: The ring buffer's write position at the same instant.
    slot: Index in the channel table. It is stable while the channel has subscribers.
"""


class ChannelsError(Exception):
    """An operation on the shared-memory channels failed.

    Either there are too many channels, too many processes read from them, or the memory has an incompatible layout.
    """


cdef int fail(int error, str subject) except -1:
    """Raise the exception for an FC_CHANNELS_* error code. `subject` starts its message."""
    if error == FC_CHANNELS_ESYS:
        raise OSError(errno, f"{subject}: {os.strerror(errno)}")
    message = f"{subject}: {fc_channels_strerror(error).decode()}"
    if error == FC_CHANNELS_EBUSY:
        raise TimeoutError(message)
    if error == FC_CHANNELS_EBIG or error == FC_CHANNELS_ESIZE:
        raise ValueError(message)
    raise ChannelsError(message)


cdef int check(int result, object channel) except -1:
    if result < 0:
        fail(result, f"channel {channel!r}")
    return result


cdef bytes encode_name(object name):
    return (<str>name).encode() if isinstance(name, str) else bytes(memoryview(name))


cdef object position_from(const fc_channels_position *position):
    return tuple.__new__(Position, (position.offset, position.epoch, position.ring, position.slot))


cdef inline uint64_t now_ms() noexcept:
    return fc_monotonic_ns() // 1000000


cdef fc_publication describe(bytes before, bytes after, uint32_t tail, double ttl, bytes publisher) except *:
    """Return a publication that borrows the bytes. See `Channels.append`."""
    cdef fc_publication publication
    if tail > len(after):
        raise ValueError(f"tail must be at most the {len(after)} bytes of `after`, not {tail}")
    if not 0 <= ttl < 1e9:
        raise ValueError(f"ttl must be at least 0 and less than 1e9 seconds, not {ttl}")
    memset(&publication, 0, sizeof(publication))
    publication.before = slice_of(before)
    publication.after = slice_of(after)
    publication.tail = tail
    publication.byte0 = 0x81  # The first byte of a final WebSocket text frame.
    publication.history_ms = <uint64_t>(ttl * 1000)
    publication.publisher = slice_of(publisher)
    return publication


cdef fc_channels_options options_of(object ring, object channels) except *:
    cdef fc_channels_options options
    options.ring = RING if ring is None else ring
    options.channels = CHANNELS if channels is None else channels
    if fc_channels_size(&options) == 0:  # The options are invalid.
        raise ValueError(
            f"the ring buffer size ({options.ring}) must be a power of two from 64 KiB to 64 GiB, and the number of "
            f"channels ({options.channels}) must be a power of two from 64 to 2**26"
        )
    return options


def section_size(*, ring=None, channels=None) -> int:
    """Return the number of bytes of shared memory that a Channels object with these options needs.

    Args:
        ring: Size of the message ring buffer in bytes.
        channels: Maximum number of channels.
    """
    cdef fc_channels_options options = options_of(ring, channels)
    return fc_channels_size(&options)


@cython.final
# __dealloc__ calls self.region.unpin(), so the garbage collector must not clear self.region first.
@cython.no_gc_clear
cdef class Channels:
    """Publish/subscribe channels shared by all processes that open the same section of a region.

    Args:
        region: The shared memory. By default a new region is created and shared with children forked later.
        ring: Size of the message ring buffer in bytes (default 64 MiB). Readers can lag by at most this much.
        channels: Maximum number of channels with subscribers or history (default 65,536).
        history: The cache that stores past publications. None disables history.
        section: Name of the section in `region`.
    """

    def __cinit__(self, Region region=None, *, ring=None, channels=None, SharedCache history=None, section="channels"):
        cdef fc_channels_options options = options_of(ring, channels)
        cdef uint64_t size = fc_channels_size(&options)
        # This process has not joined as a reader yet, and has no descriptor to wait on.
        self.c.reader = -1
        self.c.fd = -1
        if region is None:
            region = Region(size + (1 << 16))  # The extra 64 KiB are for the region's header and for alignment.
        cdef char *base = region.address(section, size, align=4096)
        self.region = region
        self.history = history
        self.pinned = True
        cdef int rc = fc_channels_open(&self.c, base, size, &options, &history.c if history is not None else NULL)
        if rc < 0:
            fail(rc, f"section {section!r}")

    def __dealloc__(self):
        if self.pinned:
            fc_channels_leave(&self.c)
            self.region.unpin()

    @property
    def reader_id(self):
        """This process's index (0 to 63) among the processes that read published messages from shared memory.

        The value is None unless this process has an open `fastcore._internal.fanout.Fanout` for these channels.
        """
        return None if self.c.reader < 0 else self.c.reader

    @property
    def reader_count(self):
        """The number of processes that currently read published messages from shared memory."""
        return fc_channels_readers(&self.c)

    @property
    def frame_max(self):
        """The maximum message size in bytes, including the WebSocket frame header."""
        return fc_channels_frame_max(&self.c)

    @property
    def ring(self):
        """A tuple (capacity in bytes, total bytes ever written) for the ring buffer that carries published messages."""
        return self.c.mask + 1, fc_channels_written(&self.c)

    def is_congested(self):
        """Return whether a reader is a quarter of the ring buffer behind, so that a large publisher should wait."""
        return fc_channels_congested(&self.c)

    def publish(self, channel, bytes message not None, *, bint binary=False, uint32_t delay=0, uint64_t offset=0,
                uint32_t epoch=0):
        """Send a message to all subscribers of a channel, without adding it to the history.

        Args:
            delay: Milliseconds for which delivery may be delayed to batch the message with others.
            offset: With `epoch`, the stream position assigned by an external broker such as Redis, which then also
                keeps the history.

        Raises:
            ValueError: The message is too large for the ring buffer.
            TimeoutError: Another process has stalled while holding the channels' lock.
        """
        cdef fc_publication publication = describe(message, after=b"", tail=0, ttl=0, publisher=b"")
        cdef fc_channels_position position
        cdef bytes name = encode_name(channel)
        publication.delay_ms = delay
        publication.offset = offset
        publication.epoch = epoch
        publication.byte0 = 0x82 if binary else 0x81  # The first byte of a final WebSocket binary or text frame.
        check(fc_channels_publish(&self.c, slice_of(name), &publication, now_ms(), &position), channel)

    def append(self, list channels not None, bytes before not None, bytes after not None=b"", *, list heads=None,
               uint32_t tail=0, uint32_t history=0, double ttl=0, uint32_t delay=0, uint64_t version=0,
               str version_epoch="", publisher="", bint anonymous=False, uint32_t shared=0):
        """Send a text message to the subscribers of each channel, and append it to the channel's history.

        Args:
            before: The message. If `after` is given, the message's offset in decimal and `after` follow.
            heads: For each channel, bytes that precede the message. The history does not keep them.
            tail: The number of bytes at the end of `after` that the history does not keep.
            history: The number of recent messages that each channel keeps. With 0, it does not number them either.
            ttl: Seconds for which this message is kept.
            delay: As for `publish`.
            version: The message is sent only if `version` exceeds the last one published with the same `version_epoch`.
            publisher: The user that the stored message is accounted to. When the history is full, it evicts messages of
                the user that occupies the most space.
            anonymous: True if the `publisher` name is not authenticated. All such publishers are accounted as one user.
            shared: The result of `share` for this message. Without it, each history stores a copy.

        Returns:
            For each channel, its (offset, epoch) afterwards, or (0, 0) without `history`. In place of that, an
            exception that `publish` would raise, or ChannelsError if there are too many channels.
        """
        cdef fc_channels_position position
        cdef bytes name, head
        cdef bytes publisher_name = encode_name(publisher)
        cdef fc_publication publication = describe(before, after, tail, ttl, publisher_name)
        cdef uint64_t now = now_ms()
        publication.history = history
        publication.delay_ms = delay
        publication.is_anonymous = anonymous
        publication.shared = shared
        publication.version = version
        publication.version_epoch = zlib.crc32(version_epoch.encode()) if version else 0
        outcomes = []
        for index, channel in enumerate(channels):
            name = encode_name(channel)
            if heads is not None:
                head = heads[index]
                publication.head = slice_of(head)
            try:
                check(fc_channels_publish(&self.c, slice_of(name), &publication, now, &position), channel)
                if history:
                    outcomes.append((position.offset, position.epoch))
                else:
                    outcomes.append((0, 0))
            except (ChannelsError, TimeoutError, ValueError) as error:
                outcomes.append(error)
        return outcomes

    def share(self, bytes before not None, bytes after not None, uint32_t tail, double ttl, publisher):
        """Store a message once for the histories of many channels, and return its ID. See `append`."""
        cdef bytes publisher_name = encode_name(publisher)
        cdef fc_publication p = describe(before, after, tail, ttl, publisher_name)
        return fc_channels_share(&self.c, &p, now_ms())

    def position(self, channel):
        """Return the Position of the channel's latest message, including its sequence number (`offset`)."""
        cdef fc_channels_position position
        cdef bytes name = encode_name(channel)
        check(fc_channels_lookup(&self.c, slice_of(name), now_ms(), &position), channel)
        return position_from(&position)

    def entries(self, channel, uint32_t epoch, uint64_t first, uint64_t last, *, bint reverse=False, max_bytes=None):
        """Return the channel's stored messages with offsets `first` to `last` inclusive, or None if any is unavailable.

        `epoch` identifies the message stream that the offsets belong to. Take it from `Position.epoch`. With `reverse`,
        the newest message comes first. The list ends early with the message that brings its size to `max_bytes`.
        """
        cdef fc_grow entry
        cdef bytes name = encode_name(channel)
        cdef uint64_t now = now_ms()
        cdef uint64_t offset = last if reverse else first
        cdef size_t size = 0
        cdef size_t size_max = <size_t>-1 if max_bytes is None else max_bytes
        found = []
        fc_grow_init(&entry, <size_t>-1)
        try:
            while first <= offset <= last and size < size_max:
                entry.len = 0
                if not fc_channels_entry(&self.c, slice_of(name), epoch, offset, now, &entry):
                    return None
                found.append(PyBytes_FromStringAndSize(entry.p, entry.len))
                size += entry.len
                offset = offset - 1 if reverse else offset + 1
        finally:
            fc_grow_reset(&entry, 0)
        return found

    def oldest(self, channel, uint32_t epoch, uint64_t first, uint64_t last):
        """Return the lowest offset of at least `first` from which all messages up to `last` are stored.

        That is `last + 1` if the message at `last` is not stored.
        """
        cdef bytes name = encode_name(channel)
        cdef uint64_t now = now_ms()
        # Search backwards until a message is missing. Offsets start at 1, and NULL only tests for the message.
        while last and last >= first and fc_channels_entry(&self.c, slice_of(name), epoch, last, now, NULL):
            last -= 1
        return last + 1

    def remove_history(self, channel):
        """Delete the channel's stored messages. Its Position does not change."""
        cdef bytes name = encode_name(channel)
        check(fc_channels_remove_history(&self.c, slice_of(name), now_ms()), channel)

    def set_position(self, channel, uint64_t offset, uint32_t epoch):
        """Make the channel's message numbering match that of an external broker such as Redis.

        Subscribers at any other position are considered to have missed messages.

        Args:
            offset: The sequence number of the broker's latest message.
            epoch: The broker's ID for the stream, which changes whenever the numbering restarts.
        """
        cdef bytes name = encode_name(channel)
        check(fc_channels_set_position(&self.c, slice_of(name), offset, epoch, now_ms()), channel)
