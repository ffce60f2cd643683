"""Encoding of publications. A publication is encoded once, for all subscribers and for the history."""

import base64
from typing import NamedTuple

import msgspec

from fastcore_services.realtime.core import payloads
from fastcore_services.realtime.core.messages import encode, one_line

PUSH_TAIL = 2
USE_DELTA = b',"use_delta":true'
"""Marks a publication for which the publisher has requested delta compression."""


class Position(NamedTuple):
    """A position in a channel's history.

    `offset` is a publication's sequence number. `epoch` identifies the history and changes whenever it is lost, so
    offsets from different epochs cannot be compared.
    """

    offset: int = 0
    epoch: str = ""

    def belongs_to(self, epoch: str) -> bool:
        """Return whether this position refers to the channel history with the ID `epoch`.

        The initial position (offset 0 and no epoch) belongs to every history.
        """
        return self.epoch == epoch or self == (0, "")


class Entry(msgspec.Struct, frozen=True):
    """A message to publish. `data`, `info` and `tags` are JSON without line breaks.

    Raises ValueError if the data is nested too deeply.
    """

    data: bytes
    info: bytes = b""
    """The publisher's encoded ClientInfo."""
    tags: bytes = b""
    publisher: str = ""
    """The publishing user, or the connection's id if `is_anonymous`. Empty for the server API."""
    is_anonymous: bool = False
    extra: bytes = b""
    """Further members of the publication's JSON object, each with a leading comma."""

    def __post_init__(self) -> None:
        if len(self.data) > payloads.DEPTH_MAX:
            payloads.check_nesting(self.data)


def stored_payload(data: bytes, binary: bool) -> tuple[bytes, bytes]:
    """Return `Entry.data` and `Entry.extra` for a payload that Protobuf clients must receive byte for byte.

    JSON clients cannot receive line breaks, and parsers drop the white space around a value. If either changes the
    payload, the original is kept in `b64data`.
    """
    if binary:
        return data, b',"binary":true'
    text = one_line(data).strip()
    if text == data:
        return text, b""
    return text, b',"b64data":"%s"' % base64.b64encode(data)


def epoch_text(epoch: int) -> str:
    """Format an epoch (the ID of a channel's history) as eight hexadecimal digits. 0 means none and becomes ""."""
    return f"{epoch:08x}" if epoch else ""


def stored_offset(publication: bytes) -> int:
    """Return the offset of a publication from the history. `push_body` makes it the object's last member."""
    return int(publication[publication.rindex(b":") + 1 : -1])


def push_head(channel: str) -> bytes:
    """Encode the start of the message that delivers a publication. `push_body` supplies the rest."""
    return b'{"push":{"channel":%s,"pub":' % encode(channel)


def push_body(entry: Entry, is_numbered: bool) -> tuple[bytes, bytes]:
    """Encode the part of a message that is the same in all channels.

    Returns the parts before and after the offset. The second is empty unless `is_numbered`. The history stores them
    without the last PUSH_TAIL bytes.
    """
    body = b'{"data":' + entry.data + entry.extra
    if entry.info:
        body += b',"info":' + entry.info
    if entry.tags:
        body += b',"tags":' + entry.tags
    closing_braces = b"}}}"  # They close the publication, the push and the reply.
    if is_numbered:
        return body + b',"offset":', closing_braces
    return body + closing_braces, b""
