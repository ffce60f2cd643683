"""A client of server-sent events, which parses them as the HTML standard says and reconnects only when told to."""

import contextlib
import http.client
import json
import socket
import time
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from fastcore_client._shared import stream_grants
from tests.realtime.support.process import KEY
from tests.support.waiting import SECONDS

COMPLETE = {"outcome": "success", "complete": True}


class Event(NamedTuple):
    name: str
    data: str


def signed_path(kind: stream_grants.Kind, name: str, key: str = KEY, seconds: int = 600) -> str:
    return stream_grants.sign(stream_grants.Grant(kind, name, int(time.time()) + seconds), key.encode())


class EventReader:
    """`text` is what a page would show: the data of the unnamed events since the last `reset`.

    `events` omits the `reset` with which every stream opens.
    """

    def __init__(
        self, port: int, path: str, last_id: str = "", headers: Mapping[str, str] = {}, receive_buffer: int = 0
    ):
        self.last_id = last_id
        self.events: list[Event] = []
        self.comments = 0
        self._path = path
        self._headers = headers
        self._receive_buffer = receive_buffer
        self._connect(port)

    def _connect(self, port: int) -> None:
        self._connection = http.client.HTTPConnection("127.0.0.1", port)
        self._connection.sock = socket.socket()
        if self._receive_buffer:
            self._connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, self._receive_buffer)
        self._connection.sock.settimeout(2 * SECONDS)
        self._connection.sock.connect(("127.0.0.1", port))
        resume = {"Last-Event-ID": self.last_id} if self.last_id else {}
        self._connection.request("GET", self._path, headers={"Accept": "text/event-stream", **self._headers, **resume})
        self.response = self._connection.getresponse()

    def reconnect(self, port: int = 0) -> None:
        self.close()
        self._connect(port or self._connection.port)

    @property
    def text(self) -> str:
        resets = [index for index, event in enumerate(self.events) if event.name == "reset"]
        return "".join(data for name, data in self.events[max(resets, default=0) :] if name == "message")

    @property
    def names(self) -> list[str]:
        """The names of the events other than `message`."""
        return [name for name, _ in self.events if name != "message"]

    def read_block(self) -> Event | None:
        """Read up to the next blank line, and return the event if there is one. Raises EOFError at the end."""
        name = "message"
        data = []
        event_id = self.last_id
        while (line := self.response.readline()) != b"\n":
            if not line.endswith(b"\n"):
                raise EOFError
            field, _, value = line[:-1].decode().partition(":")
            value = value.removeprefix(" ")
            if field == "data":
                data.append(value)
            elif field == "event":
                name = value
            elif field == "id":
                event_id = value
            elif not field:
                self.comments += 1
        is_opening_reset = name == "reset" and not self.events and not self.last_id
        self.last_id = event_id
        if not data or is_opening_reset:
            return None
        self.events.append(Event(name, "\n".join(data)))
        return self.events[-1]

    def next(self) -> Event:
        deadline = time.monotonic() + 2 * SECONDS
        while (event := self.read_block()) is None:
            assert time.monotonic() < deadline, f"no event arrived after {self.events[-3:]}"
        return event

    def __iter__(self) -> Iterator[Event]:
        """Yield the events until the response ends."""
        with contextlib.suppress(EOFError, ConnectionError, http.client.IncompleteRead):
            while True:
                yield self.next()

    def await_text(self, text: str) -> None:
        while self.text != text:
            self.next()

    def await_position(self) -> None:
        """Wait until the server has sent an ID, which shows that a channel's reader is subscribed."""
        while not self.last_id:
            self.read_block()

    def read_to_end(self) -> Any:
        """Read the whole response, and return the data of its last event, which must be `end`."""
        *_, last = self
        assert last.name == "end", self.events[-3:]
        return json.loads(last.data)

    def close(self) -> None:
        self.response.close()
        self._connection.close()

    def __enter__(self) -> EventReader:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
