"""Forwards the commands of SSE and HTTP streaming clients to the worker that holds their connection.

Such a client sends each command in a separate request to `/emulation`, which may reach any worker of any node. The
request names the connection's worker (`node`) and proves that it comes from the connection's client (`session`).
"""

import hmac
import re
import secrets
from contextlib import suppress
from typing import TYPE_CHECKING

import gevent
import gevent.event
import msgspec

from fastcore.limiter import RateLimiter
from fastcore_services.realtime.core.codes import MESSAGE_TOO_LARGE
from fastcore_services.realtime.core.messages import EmulationRequest
from fastcore_services.realtime.engine.base import EngineError

if TYPE_CHECKING:
    from fastcore_services.realtime.data.node import Node
    from fastcore_services.realtime.data.session import Session

REPLY_SECONDS = 2.0  # A worker that does not reply within this time is assumed to be gone.
PENDING_MAX = 10_000  # Maximum requests per worker that wait for another worker.
# Forwarded commands pass through the ring buffer, where they displace publications that slow clients still need. More
# than UNVERIFIED_BYTES are therefore forwarded only for a session that exists, and only up to a rate.
UNVERIFIED_BYTES = 1024
SESSION_BYTES_PER_SECOND = 1 << 20

_NODE_ID = re.compile(r"[0-9a-f]{16}")
_SESSION_TOKEN = re.compile(r"[0-9a-f-]{36}\.[0-9a-f]{32}")
_NODE_FIELD = re.compile(r'(?:"node":\s*"|\n\x10)([0-9a-f]{16})')  # As encoded in JSON or Protobuf.
_OVERSIZED = b"\0oversized"  # Replaces commands that are too large. It is neither valid JSON nor valid Protobuf.


class ForwardingLimitError(Exception):
    """The commands were not forwarded, because a limit was reached."""


class _Forwarded(msgspec.Struct, tag=True, array_like=True):
    sender: str
    id: int
    session: str
    data: bytes
    is_binary: bool


class _Acknowledgement(msgspec.Struct, tag=True, array_like=True):
    id: int
    is_connected: bool | None


_decode = msgspec.msgpack.Decoder(_Forwarded | _Acknowledgement).decode


def client_id(session_token: str) -> str:
    """Return the ID of the client that received `session_token`, without verifying the token."""
    return session_token.partition(".")[0]


def _inbox(node_id: str) -> str:
    return f"\x00emulation {node_id}"


class Emulation:
    """Issues the session tokens of this worker's stream clients, and routes commands between workers."""

    def __init__(self, node: Node):
        self._node = node
        self._key = secrets.token_bytes(32)
        self._pending: dict[int, gevent.event.AsyncResult[bool | None]] = {}
        self._last_id = 0
        self._is_listening = False
        self._acknowledgements = 0
        """Number of acknowledgements that are being sent."""
        burst = max(SESSION_BYTES_PER_SECOND, node.settings.limits.message_bytes)
        self._forwarded_bytes = RateLimiter(SESSION_BYTES_PER_SECOND, 1.0, burst)

    def listen(self) -> None:
        """Ensure that this worker receives forwarded messages. Raises EngineError if the channel table is full."""
        if not self._is_listening:
            self._node.engine.broker.listen(_inbox(self._node.id), self._on_message)
            self._is_listening = True

    def session_token(self, session: Session) -> str:
        """Return the `session` field of the connect reply. A stream needs a secret, because others can see its ID."""
        return self._sign(session.id) if session.wire.is_stream else session.id

    def _sign(self, session_id: str) -> str:
        return f"{session_id}.{hmac.digest(self._key, session_id.encode(), 'sha256')[:16].hex()}"

    def deliver(self, request: EmulationRequest, is_binary: bool) -> bool | None:
        """Pass the request's commands to its session. Return whether it is still connected, or None if it is unknown.

        Raises:
            ForwardingLimitError: Too many commands are being forwarded.
            EngineError: The other workers cannot be reached.
        """
        if not (_NODE_ID.fullmatch(request.node) and _SESSION_TOKEN.fullmatch(request.session)):
            return None
        if request.node == self._node.id:
            return self._deliver_locally(request.session, request.data, is_binary)
        if len(request.data) > UNVERIFIED_BYTES:
            # Only the session's worker can verify the token, so probe it with empty data before forwarding much.
            is_connected = self._forward(request, b"", is_binary)
            if not is_connected:
                return is_connected
            if not self._forwarded_bytes.hit(request.session, len(request.data)):
                raise ForwardingLimitError(f"a session must send at most {SESSION_BYTES_PER_SECOND} bytes per second")
        return self._forward(request, request.data, is_binary)

    def close_oversized(self, body_start: bytes) -> None:
        """Disconnect the sender of a request that is too large, as a WebSocket client would be.

        Otherwise its command would time out, and after a `subscribe` the client would reconnect and send it again. The
        body cannot be parsed because it is incomplete, but clients put the session and the node before the data.
        """
        text = body_start.decode("latin-1")
        node_match = _NODE_FIELD.search(text)
        token_match = _SESSION_TOKEN.search(text) if node_match else None
        if node_match and token_match:
            with suppress(ForwardingLimitError, EngineError):
                self.deliver(EmulationRequest(node_match[1], token_match[0], _OVERSIZED), is_binary=False)

    def _deliver_locally(self, token: str, data: bytes, is_binary: bool) -> bool | None:
        """Queue the commands in `data` for the session of this worker that `token` names.

        Returns True if the session was connected, False if it has closed, and None if this worker did not issue the
        token.
        """
        if not hmac.compare_digest(token, self._sign(client_id(token))):
            return None
        session = self._node.sessions.get(client_id(token))
        if session is None:
            return False
        # `close_oversized` sends this marker in place of commands that were too large to read.
        if data == _OVERSIZED:
            session.disconnect(MESSAGE_TOO_LARGE, "a message is larger than limits.message_bytes")
            return True
        if not data:  # The sender only asks whether the session exists.
            return True
        return session.client.receive(data, binary=is_binary)  # This is False if the connection is closing.

    def _forward(self, request: EmulationRequest, data: bytes, is_binary: bool) -> bool | None:
        """Send `data` to the session's worker, and return its result of `_deliver_locally`, or None on a timeout."""
        self.listen()
        if len(self._pending) >= PENDING_MAX:
            raise ForwardingLimitError("too many commands are waiting for other workers")
        request_id = self._last_id + 1
        self._last_id = request_id
        acknowledgement: gevent.event.AsyncResult[bool | None] = gevent.event.AsyncResult()
        self._pending[request_id] = acknowledgement
        try:
            self._send(request.node, _Forwarded(self._node.id, request_id, request.session, data, is_binary))
            return acknowledgement.wait(REPLY_SECONDS)
        finally:
            del self._pending[request_id]

    def _send(self, node_id: str, message: _Forwarded | _Acknowledgement) -> None:
        try:
            self._node.engine.broker.send(_inbox(node_id), msgspec.msgpack.encode(message))
        except ValueError as error:  # The ring buffer is too small for the message.
            raise EngineError(str(error)) from None

    def _on_message(self, encoded: bytes) -> None:
        """Handle a message from another worker: forwarded commands, or the acknowledgement of ours."""
        message = _decode(encoded)
        if isinstance(message, _Acknowledgement):
            result = self._pending.get(message.id)
            if result is not None:
                result.set(message.is_connected)
        elif self._acknowledgements < PENDING_MAX:  # Otherwise the commands are dropped, and their sender times out.
            is_connected = self._deliver_locally(message.session, message.data, message.is_binary)
            self._acknowledgements += 1
            # Sending may block, which a listener must not do.
            gevent.spawn(self._acknowledge, message.sender, _Acknowledgement(message.id, is_connected))

    def _acknowledge(self, node_id: str, acknowledgement: _Acknowledgement) -> None:
        with suppress(EngineError):  # The sender then times out, and its client reconnects.
            self._send(node_id, acknowledgement)
        self._acknowledgements -= 1
