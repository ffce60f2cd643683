"""Runs the same commands on a Keyspace and on a real redis-server, so that tests can compare the replies."""

import socket
from typing import Any, Self

from tests.kv.support.keyspace import Keyspace

Word = bytes | str | int | float
Reply = tuple[str, Any]
"""The RESP type character and the value: bytes, an int, a float, None, or a list of replies (of pairs, for a map)."""

SCALARS = {":": int, ",": float, "#": lambda text: text == b"t"}


def read_reply(text: bytes, at: int = 0) -> tuple[Reply, int] | None:
    """Parse the reply at offset `at`. Return it with its end offset, or None if it is incomplete."""
    end = text.find(b"\r\n", at)
    if end < 0:
        return None
    kind = chr(text[at])
    line = text[at + 1 : end]
    at = end + 2
    if (kind in "$*" and line == b"-1") or kind == "_":
        return (kind, None), at
    if kind in "$=":
        end = at + int(line)
        return ((kind, text[at:end]), end + 2) if len(text) >= end + 2 else None
    if kind not in "*~%>":
        return (kind, SCALARS.get(kind, bytes)(line)), at
    items = []
    for _ in range(int(line) * (2 if kind == "%" else 1)):
        item = read_reply(text, at)
        if item is None:
            return None
        items.append(item[0])
        at = item[1]
    return (kind, list(zip(items[::2], items[1::2], strict=True)) if kind == "%" else items), at


def words_of(words: tuple[Word, ...]) -> list[bytes]:
    return [word if isinstance(word, bytes) else str(word).encode() for word in words]


class RedisTwin:
    """A Keyspace and a connection to Redis that both use the RESP version `protocol`."""

    def __init__(self, port: int, protocol: int) -> None:
        self.protocol = protocol
        self.keyspace = Keyspace()
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=20)
        self.requests: list[bytes] = []
        self.queue_for_redis("HELLO", protocol)
        self.queue_for_redis("FLUSHALL")
        self.redis_replies()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def run(self, *words: Word) -> Reply | None:
        """Run a command on the Keyspace. Return the reply, or None if the command would block."""
        text = self.keyspace.run(*words_of(words), protocol=self.protocol)  # type: ignore[arg-type]
        if text is None:
            return None
        reply = read_reply(text)
        assert reply is not None and reply[1] == len(text), f"{words}: expected exactly one reply, got {text!r}"
        return reply[0]

    def queue_for_redis(self, *words: Word) -> None:
        texts = words_of(words)
        self.requests.append(b"*%d\r\n" % len(texts) + b"".join(b"$%d\r\n%b\r\n" % (len(t), t) for t in texts))

    def redis_replies(self) -> list[Reply]:
        """Send the queued commands to Redis, and return its replies."""
        wanted = len(self.requests)
        self.socket.sendall(b"".join(self.requests))
        self.requests.clear()
        text = b""
        at = 0
        replies = list[Reply]()
        while len(replies) < wanted:
            found = read_reply(text, at)
            if found is None:
                more = self.socket.recv(1 << 20)
                assert more, "Redis has closed the connection"
                text = text[at:] + more
                at = 0
            else:
                replies.append(found[0])
                at = found[1]
        return replies
