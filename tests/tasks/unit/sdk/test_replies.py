"""The SDK's parser of the broker's replies."""

import pytest

from fastcore_client import NotUniqueError
from fastcore_client._shared.replies import LINE_MAX, PENDING, ProtocolError, ReplyReader

STREAM = b"+OK\r\n$4\r\na\r\nb\r\n$-1\r\n$0\r\n\r\n-NOTUNIQUE held\r\n"


@pytest.mark.parametrize("size", [1, 2, 5, len(STREAM)])
def test_replies_are_the_same_however_the_stream_is_split(size: int) -> None:
    reader = ReplyReader()
    replies = []
    for start in range(0, len(STREAM), size):
        reader.feed(STREAM[start : start + size])
        replies += iter(reader.next_reply, PENDING)
    assert replies[:-1] == [b"OK", b"a\r\nb", None, b""]
    assert isinstance(replies[-1], NotUniqueError) and str(replies[-1]) == "held"


@pytest.mark.parametrize(
    "data", [b"H", b"$x\r\n", b"$-2\r\n", b"$9999999999\r\n", b"$1\r\nab\r\n", b"+" * LINE_MAX], ids=range(6)
)
def test_malformed_reply_is_refused(data: bytes) -> None:
    reader = ReplyReader()
    reader.feed(data)
    with pytest.raises(ProtocolError):
        reader.next_reply()
