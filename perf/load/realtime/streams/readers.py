"""The readers of streams. They only record what arrives and when, and parse it after the measurement."""

import select
import socket
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import NamedTuple

import httptools

from perf.load.realtime.streams import model

CONNECTS_AT_ONCE = 100
TIMEOUT_SECONDS = 180
RESET_DATA = b"data: "  # Our streams begin with an event that has no data.
END_DATA = b'{"outcome":"success","complete":true}'

# These bytes occur nowhere earlier in a response. Each is a single byte, so it cannot be split between two reads.
RESPONSE = b"H"
LAST_TOKEN = model.LAST_MARK.encode()
END = b"}"


class Token(NamedTuple):
    written_at: float
    read_at: float


@dataclass
class Reader:
    job_id: str
    connection: socket.socket
    reads: list[tuple[float, bytes]] = field(default_factory=list)

    def has_read(self, mark: bytes) -> bool:
        return any(mark in data for _, data in reversed(self.reads))

    def tokens(self) -> list[Token]:
        """Return the tokens. Raises RuntimeError unless each has come once and in order, and then the end."""
        *events, (_, end_data) = self._events()
        if end_data != END_DATA or not events or not events[-1][1].endswith(LAST_TOKEN):
            raise RuntimeError(f"the stream {self.job_id} ends with {events[-1:]} and {end_data!r}")
        tokens: list[Token] = []
        for read_at, data in events:
            number, _, microseconds = data.removesuffix(LAST_TOKEN).partition(b" ")
            if number != b"%d" % len(tokens):
                raise RuntimeError(f"the stream {self.job_id} has {data!r} in place of the token {len(tokens)}")
            tokens.append(Token(int(microseconds) / 1e6, read_at))
        return tokens

    def _events(self) -> Iterator[tuple[float, bytes]]:
        """Yield the time and the data of each event."""
        body = _Body()
        parser = httptools.HttpResponseParser(body)
        for read_at, data in self.reads:
            parser.feed_data(data)
            *lines, body.unparsed = body.unparsed.split(b"\n")
            for line in lines:
                if line.startswith(b"data: ") and line != RESET_DATA:
                    yield read_at, line.removeprefix(b"data: ")


class _Body:
    unparsed = b""

    def on_body(self, data: bytes) -> None:
        self.unparsed += data


class Readers(ExitStack):
    """One connection to `port` for each stream."""

    def __init__(self, port: int):
        super().__init__()
        self._port = port
        self._poller = self.enter_context(select.epoll())
        self._by_descriptor: dict[int, Reader] = {}

    def __iter__(self) -> Iterator[Reader]:
        return iter(self._by_descriptor.values())

    def connect(self, job_ids: Sequence[str], until: bytes = RESPONSE) -> None:
        """Add readers, and wait until each has read `until`."""
        for begin in range(0, len(job_ids), CONNECTS_AT_ONCE):
            self._read([self._connect(job_id) for job_id in job_ids[begin : begin + CONNECTS_AT_ONCE]], until)

    def read_until(self, mark: bytes) -> None:
        self._read(list(self), mark)

    def check_open(self) -> None:
        """Raise RuntimeError if any response has ended."""
        self._poll(0)
        if ended := sum(reader.has_read(END) or reader.reads[-1][1] == b"" for reader in self):
            raise RuntimeError(f"{ended} responses have ended, although their jobs still run")

    def _connect(self, job_id: str) -> Reader:
        connection = self.enter_context(socket.create_connection(("127.0.0.1", self._port)))
        connection.sendall(f"GET /events/{job_id} HTTP/1.1\r\nHost: bench\r\n\r\n".encode())
        reader = Reader(job_id, connection)
        self._by_descriptor[connection.fileno()] = reader
        self._poller.register(connection, select.EPOLLIN)
        return reader

    def _read(self, readers: list[Reader], mark: bytes) -> None:
        waiting = {reader.job_id for reader in readers if not reader.has_read(mark)}
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while waiting:
            if time.monotonic() > deadline:
                raise TimeoutError(f"{len(waiting)} readers have not read {mark!r} in {TIMEOUT_SECONDS} seconds")
            for reader, data in self._poll(1):
                if mark in data:
                    waiting.discard(reader.job_id)
                elif not data and reader.job_id in waiting:
                    raise RuntimeError(f"the connection of {reader.job_id} was closed after {reader.reads[-3:]}")

    def _poll(self, seconds: float) -> list[tuple[Reader, bytes]]:
        """Read from the connections that become readable within `seconds`."""
        received = []
        for descriptor, _ in self._poller.poll(seconds, len(self._by_descriptor)):
            reader = self._by_descriptor[descriptor]
            data = reader.connection.recv(1 << 16)
            reader.reads.append((time.monotonic(), data))
            received.append((reader, data))
            if not data:
                self._poller.unregister(descriptor)
        return received
