"""Publications as they go over the wire: one text for all subscribers and for the history."""

from typing import NamedTuple

from fastcore_services.realtime.core.messages import encode


class Position(NamedTuple):
    """Of a channel with history: number of its last publication, and the epoch that numbers count in."""

    offset: int = 0
    epoch: str = ""

    def belongs_to(self, epoch: str) -> bool:
        """Return whether recovery from this position is possible in `epoch`.

        An offset without an epoch could be from an earlier epoch, so it is accepted only if it is 0.
        """
        return self.epoch == epoch or self == (0, "")


class Entry(NamedTuple):
    """A publication. `data`, `info` and `tags` are JSON without line breaks."""

    data: bytes
    info: bytes = b""
    """The ClientInfo of who published."""
    tags: bytes = b""
    publisher: str = ""
    """The publishing user, or the connection's id if `is_anonymous`. Empty for the server API."""
    is_anonymous: bool = False


def epoch_text(epoch: int) -> str:
    """Of the number that it is to `fastcore.channels`; 0: there is none."""
    return f"{epoch:08x}" if epoch else ""


def push_parts(channel: str, entry: Entry, numbered: bool) -> tuple[bytes, bytes, tuple[int, int]]:
    """The push, cut where the publication's number goes in (a second part that is empty: it has none); and how many
    bytes at its beginning and end are not the publication's own."""
    head = b'{"push":{"channel":%s,"pub":' % encode(channel)
    body = b'{"data":' + entry.data
    if entry.info:
        body += b',"info":' + entry.info
    if entry.tags:
        body += b',"tags":' + entry.tags
    if numbered:
        return head + body + b',"offset":', b"}}}", (len(head), 2)
    return head + body + b"}}}", b"", (len(head), 2)
