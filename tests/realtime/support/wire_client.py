"""A minimal protocol client for every transport and encoding. It uses the Protobuf schema of centrifuge-python."""

import base64
import contextlib
import http.client
import io
import json
from typing import Any
from urllib.parse import quote

from centrifuge.protocol import client_pb2
from google.protobuf import json_format, proto
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from tests.realtime.support.raw_sessions import CONTENT_TYPES, prefixed
from tests.support.waiting import SECONDS

WIRE_FORMATS = ["websocket/json", "websocket/protobuf", "http_stream/json", "http_stream/protobuf", "sse/json"]


class ClosedError(Exception):
    """The server has closed the connection. The only argument is the close code."""


class WireClient:
    """Replies and pushes are dictionaries as in JSON. For Protobuf, each payload is bytes."""

    def __init__(self, port: int, wire: str, *, emulation_port: int = 0, **request: Any):
        self.transport, _, protocol = wire.partition("/")
        self.is_binary = protocol == "protobuf"
        self.emulation_port = emulation_port or port
        self.pushes: list[dict[str, Any]] = []
        self._stack = contextlib.ExitStack()
        self._last_id = 1
        self._received = []  # type: ignore[var-annotated]
        first = self.encode({"id": 1, "connect": request})
        if self.transport == "websocket":
            url = f"ws://127.0.0.1:{port}/connection/websocket"
            self.socket = self._stack.enter_context(
                connect(url, subprotocols=[f"centrifuge-{protocol}"], max_size=None)
            )
            assert self.socket.subprotocol == f"centrifuge-{protocol}"
            self.send(first)
        else:
            connection = self._stack.enter_context(_connection(port))
            if self.transport == "sse":
                connection.request("GET", f"/connection/sse?cf_connect={quote(first)}")
            else:
                connection.request("POST", "/connection/http_stream", first, self._content_type())
            self.response = self._stack.enter_context(connection.getresponse())
            assert self.response.status == 200
        try:
            self.connect_result = self._next()["connect"]
        except ClosedError:
            self.close()
            raise

    def payload(self, value: Any) -> Any:
        """Return a JSON value in the form in which this client sends and receives it."""
        return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode() if self.is_binary else value

    def encode(self, command: dict[str, Any]) -> bytes:
        if not self.is_binary:
            return json.dumps(command, separators=(",", ":"), ensure_ascii=False).encode()
        return prefixed(client_pb2.Command(**command).SerializeToString())

    def send(self, data: bytes) -> None:
        if self.transport == "websocket":
            self.socket.send(data, text=not self.is_binary)
        else:
            assert self.emulate(data) == 204

    def emulate(self, data: bytes, **address: str) -> int:
        """Post commands to the emulation endpoint and return the status. `address` replaces `node` or `session`."""
        fields = {"node": self.connect_result["node"], "session": self.connect_result["session"], **address}
        if self.is_binary:
            body = client_pb2.EmulationRequest(**fields, data=data).SerializeToString()
        else:
            body = json.dumps({**fields, "data": data.decode()}).encode()
        with _connection(self.emulation_port) as connection:
            connection.request("POST", "/emulation", body, self._content_type())
            with connection.getresponse() as response:
                return response.status

    def command(self, kind: str, **request: Any) -> dict[str, Any]:
        """Send a command and return its reply, which may be an error. Earlier pushes are queued in `pushes`."""
        self._last_id += 1
        self.send(self.encode({"id": self._last_id, kind: request}))
        while (message := self._next()).get("id") != self._last_id:
            self.pushes.append(message["push"])
        return message

    def push(self) -> dict[str, Any]:
        return self.pushes.pop(0) if self.pushes else self._next()["push"]

    def receive(self) -> dict[str, Any]:
        """Return the next message, which may be a ping. Raises ClosedError."""
        while not self._received:
            self._read()
        message: dict[str, Any] = self._received.pop(0)
        if "disconnect" in message.get("push", {}):
            assert not self.response.read().strip()
            raise ClosedError(message["push"]["disconnect"]["code"])
        return message

    def _next(self) -> dict[str, Any]:
        while not (message := self.receive()):
            self.send(self.encode({}))  # Reply to a ping.
        return message

    def _read(self) -> None:
        if self.transport != "websocket":
            if self.is_binary:
                self._received.append(_as_dict(proto.parse_length_prefixed(client_pb2.Reply, self.response)))
                return
            line = self.response.readline()
            assert line, "the stream ended without a disconnect push"
            if line.strip():
                self._received.append(json.loads(line.removeprefix(b"data: ") if self.transport == "sse" else line))
            return
        try:
            message = self.socket.recv(SECONDS)
        except ConnectionClosed as closed:
            raise ClosedError(closed.rcvd and closed.rcvd.code) from None
        assert isinstance(message, bytes) == self.is_binary
        if isinstance(message, str):
            self._received += map(json.loads, message.split("\n"))
            return
        stream = io.BytesIO(message)
        while (reply := proto.parse_length_prefixed(client_pb2.Reply, stream)) is not None:
            self._received.append(_as_dict(reply))

    def _content_type(self) -> dict[str, str]:
        return {"Content-Type": CONTENT_TYPES["protobuf" if self.is_binary else "json"]}

    def close(self) -> None:
        self._stack.close()

    def __enter__(self) -> WireClient:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _connection(port: int) -> contextlib.closing[http.client.HTTPConnection]:
    return contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=SECONDS))


def _as_dict(reply: Any) -> dict[str, Any]:
    def restore(fields: dict[str, Any]) -> dict[str, Any]:
        converters = {"offset": int, **dict.fromkeys(("data", "conn_info", "chan_info"), base64.b64decode)}
        return {name: converters[name](value) if name in converters else value for name, value in fields.items()}

    text = json_format.MessageToJson(reply, preserving_proto_field_name=True)
    return dict(json.loads(text, object_hook=restore))
