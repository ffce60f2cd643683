"""Talks to either our server or Centrifugo, and reduces each answer to what an application can depend on."""

import contextlib
import http.client
import json
from collections.abc import Iterator
from typing import Any

from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.sync.client import ClientConnection, connect

from tests.realtime.support.process import KEY
from tests.realtime.support.tokens import signed
from tests.realtime.support.webhook_backend import WebhookBackend
from tests.support.waiting import SECONDS

Steps = Iterator[tuple[str, Any]]
"""The name of each step of a conversation, and what the server did."""

PAYLOADS = ("data", "conn_info", "chan_info", "meta")
SERVER_DETAILS = ("version", "node", "session", "time")  # These fields of a reply describe the server itself.
APPLICATION_ERROR_MIN = 400
APPLICATION_CLOSE_MIN = 4000
YEAR_SECONDS = 365 * 24 * 3600


class Conversation:
    """One conversation with the server on `port`, whose webhooks go to `backend`."""

    def __init__(self, port: int, backend: WebhookBackend):
        self.port = port
        self.backend = backend
        self._stack = contextlib.ExitStack()
        self._clients: dict[str, str] = {}
        self._epochs: dict[str, str] = {}

    def close(self) -> None:
        self._stack.close()

    def open(self, **headers: str) -> Connection:
        """Open a WebSocket connection without sending a command."""
        url = f"ws://127.0.0.1:{self.port}/connection/websocket"
        return Connection(self._stack.enter_context(connect(url, additional_headers=headers, open_timeout=SECONDS)))

    def connect(self, user: str, **claims: Any) -> Connection:
        """Connect with a token. An empty `user` is anonymous."""
        connection = self.open()
        reply = connection.command("connect", token=signed(sub=user, **claims))
        connection.id = reply["connect"]["client"]
        self._clients[connection.id] = f"client {len(self._clients) + 1}"
        return connection

    def first_reply(self, origin: str = "", **request: Any) -> Any:
        """Return the outcome of `connect` on a new connection, or the HTTP status if the handshake is refused."""
        try:
            connection = self.open(Origin=origin) if origin else self.open()
        except InvalidStatus as refusal:
            return {"status": refusal.response.status_code}
        return connection.command("connect", **request)

    def api(self, method: str, **request: Any) -> Any:
        return self.post(f"/api/{method}", json.dumps(request), {"X-API-Key": KEY})

    def post(self, path: str, body: str, headers: dict[str, str]) -> Any:
        """Return the JSON body of the response if its status is 200, and otherwise the status."""
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=SECONDS)) as connection:
            connection.request("POST", path, body.encode(), {"Content-Type": "application/json", **headers})
            response = connection.getresponse()
            content = response.read()
        return json.loads(content) if response.status == 200 else {"status": response.status}

    def webhook_request(self) -> Any:
        """Return the path, the body and the forwarded cookie of the latest webhook call."""
        path, body, headers = self.backend.requests[-1]
        return {"path": path, "body": body, "cookie": headers.get("Cookie")}

    def normalize(self, value: Any) -> Any:
        """Replace random IDs with names, round each `ttl` to minutes, and drop the texts of the server's own codes."""
        if isinstance(value, list):
            return [self.normalize(item) for item in value]
        if not isinstance(value, dict):
            return value
        result = {}
        for name, item in value.items():
            if name in PAYLOADS:
                result[name] = item
            elif _is_incidental(name, value):
                continue
            elif name == "client":
                result[name] = self._clients.get(item, "another client")
            elif name == "epoch" and item:
                result[name] = self._epochs.setdefault(item, f"epoch {len(self._epochs) + 1}")
            elif name == "ttl":
                result[name] = f"{round(item / 60)} min" if item <= YEAR_SECONDS else "over a year"
            else:
                result[self._clients.get(name, name)] = self.normalize(item)
        return result


def _is_incidental(name: str, fields: dict[str, Any]) -> bool:
    """Return whether the field `name` of an object has no meaning for an application."""
    if name == "message":
        return bool(fields["code"] < APPLICATION_ERROR_MIN)
    if name == "reason":
        return bool(fields.get("code", fields.get("closed")) < APPLICATION_CLOSE_MIN)
    if name == "epoch":  # Centrifugo repeats the subscription's epoch in the first publication.
        return "data" in fields and "positioned" not in fields
    is_webhook_request = "transport" in fields
    return name in SERVER_DETAILS and not is_webhook_request


class Connection:
    """A JSON client. Once the server has closed it, each method returns the close code and reason."""

    def __init__(self, socket: ClientConnection):
        self.id = ""
        self._socket = socket
        self._last_id = 0
        self._received: list[dict[str, Any]] = []

    def command(self, kind: str, **request: Any) -> Any:
        self._last_id += 1
        return self.send(json.dumps({"id": self._last_id, kind: request}))

    def send(self, text: str) -> Any:
        """Send a message, and return the next reply without its ID."""
        with contextlib.suppress(ConnectionClosed):
            self._socket.send(text)
        reply = self._next("id")
        reply.pop("id", None)
        return reply

    def push(self) -> Any:
        message = self._next("push")
        return message.get("push", message)

    def close(self) -> None:
        self._socket.close()

    def _next(self, field: str) -> dict[str, Any]:
        """Return the first message that has `field`, and keep the others."""
        while True:
            for index, message in enumerate(self._received):
                if field in message:
                    return self._received.pop(index)
            try:
                lines = self._socket.recv(SECONDS).splitlines()
            except ConnectionClosed as closed:
                assert closed.rcvd is not None, "the server sent no Close frame"
                return {"closed": closed.rcvd.code, "reason": closed.rcvd.reason}
            self._received += map(json.loads, lines)
