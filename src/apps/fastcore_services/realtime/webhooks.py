"""Webhook calls to the application backend, in the format of Centrifugo's HTTP proxy."""

import base64
import time
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Annotated, Any, TypeVar

import msgspec

from fastcore_services.common.clients.http import ConnectionPool, Response, tls_context
from fastcore_services.common.config import masking
from fastcore_services.common.runtime.budget import account_of
from fastcore_services.realtime.admission import CONNECT_SECONDS, REPLY_SECONDS, Admission, ClientLeftError
from fastcore_services.realtime.call_monitor import CallMonitor
from fastcore_services.realtime.config.webhooks import NOTIFICATIONS, SECRET_HEADER, Webhook, Webhooks
from fastcore_services.realtime.core import claims, codes, lenient_json, room_access
from fastcore_services.realtime.core.claims import Fields
from fastcore_services.realtime.core.codes import CloseReason, CommandError, DisconnectError, ErrorCode
from fastcore_services.realtime.core.messages import PayloadRequest, Raw
from fastcore_services.realtime.core.room_access import Permit
from fastcore_services.realtime.metrics import RealtimeMetrics

if TYPE_CHECKING:
    from fastcore_services.realtime.data.session import Session

RESPONSE_BYTES_MAX = 1 << 20
EXCERPT_BYTES = 100  # How much of the body of a refusal is logged.
ADDRESS_HEADERS = ("X-Real-Ip", "X-Forwarded-For")
TRACE_HEADERS = ("Traceparent", "Tracestate")
HANDSHAKE_WEBHOOKS = ("connect", "collab")
SETUP_WEBHOOKS = ("connect", "subscribe")
APPROVING = ("subscribe", "publish", "collab")
NOT_IDEMPOTENT = ("publish", "rpc")
PAYLOAD_FIELDS = ("data", "info", "meta")
NO_PAYLOAD = PayloadRequest()
NO_HEADERS: Mapping[str, str] = {}  # Shared by all sessions that keep none.

Result = TypeVar("Result")
Setup = tuple["Session", float] | None
"""For a call of SETUP_WEBHOOKS, the client and the time at which its command arrived."""


class _Error(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    code: Annotated[int, msgspec.Meta(ge=1, le=(1 << 32) - 1)]
    message: str = ""
    temporary: bool = False


class _Disconnect(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    code: int = 0
    reason: str = ""


class _WebhookReply(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    result: dict[str, Raw] | None = None
    error: _Error | None = None
    disconnect: _Disconnect | None = None


_reply_decoder = msgspec.json.Decoder(_WebhookReply)
_subs_decoder = msgspec.json.Decoder(dict[str, dict[str, Raw]])


def _has_values(body: bytes) -> bool:
    return any(value is not None for value in msgspec.json.decode(body, type=dict).values())


def _decode_result(result: dict[str, Raw]) -> Fields:
    """Decode the fields of a result. Payloads stay JSON text, also in `subs`, because decoding would round numbers."""
    return {name: _decode_field(name, text) for name, text in lenient_json.lowercase_names(result).items()}


def _decode_field(name: str, text: Raw) -> Any:
    if name == "subs":
        return {channel: _decode_result(each) for channel, each in lenient_json.decode(_subs_decoder, text).items()}
    if name in PAYLOAD_FIELDS and bytes(text) != b"null":
        return Raw(claims.validate_json(bytes(text)))
    return msgspec.json.decode(text)


class WebhookClient:
    """Calls the configured webhooks."""

    def __init__(self, settings: Webhooks, metrics: RealtimeMetrics, *, is_traced: bool = False):
        configured = settings.configured()
        setup_timeouts = [configured[name].timeout for name in SETUP_WEBHOOKS if name in configured]
        timeout = min(setup_timeouts, default=0) / 1000
        self.setup = Admission("the application", settings.max_concurrent, timeout)
        """SETUP_WEBHOOKS share this, so that the subscriptions of admitted clients overtake new clients."""
        self._endpoints: dict[str, _Endpoint] = {}
        self.headers: set[str] = set()
        """The names of the handshake headers that any webhook receives."""
        self._retained: set[str] = set()
        """The names of the headers that are still needed after the handshake."""
        for name, webhook in configured.items():
            admission = self.setup if name in SETUP_WEBHOOKS else None
            endpoint = _Endpoint(name, webhook, settings, metrics, admission)
            self._endpoints[name] = endpoint
            # The other webhooks are called up to days after the handshake, so they are not part of its trace.
            if is_traced and name in HANDSHAKE_WEBHOOKS:
                endpoint.forwarded += TRACE_HEADERS
            self.headers.update(endpoint.forwarded)
            if name not in HANDSHAKE_WEBHOOKS + NOTIFICATIONS:
                self._retained.update(endpoint.forwarded)

    def close(self) -> None:
        for endpoint in self._endpoints.values():
            endpoint.connections.close()

    def headers_to_retain(self, headers: Mapping[str, str]) -> Mapping[str, str]:
        """Return the client's HTTP headers that must be kept for webhook calls after `connect`.

        The session discards all other headers to save memory.
        """
        return {name: headers[name] for name in self._retained if name in headers} or NO_HEADERS

    def call(
        self,
        name: str,
        session: Session,
        parse: Callable[[Fields], Result],
        request: PayloadRequest = NO_PAYLOAD,
        /,
        since: float = 0.0,
        **fields: Any,
    ) -> Result:
        """Call the webhook `name` about `session`, and return the `result` of its response, converted by `parse`.

        The body contains the payload of the client's `request`, and those of the `fields` that are not empty.
        For SETUP_WEBHOOKS, `since` is the monotonic time at which the client's command arrived.

        Raises:
            CommandError: The webhook cannot take the payload, refused the client, or failed.
            DisconnectError: The webhook requested a disconnect.
        """
        endpoint = self._endpoints[name]
        is_binary = endpoint.settings.binary_encoding
        if request.binary and not is_binary:  # A backend that checks only `data` would accept `b64data` unchecked.
            reason = f"the data must be JSON, because webhooks.{name}.binary_encoding is not set"
            raise CommandError(codes.BAD_REQUEST.because(reason))
        if is_binary:
            fields["b64data"] = base64.b64encode(request.payload()).decode()
        else:
            fields["data"] = request.data
        fields["meta"] = Raw(session.meta)
        payload = {
            "client": session.id,
            "transport": session.wire.transport,
            "protocol": session.wire.protocol,
            "encoding": "binary" if is_binary else "json",
        }
        if name != "connect":  # The connect webhook is the one that determines the user.
            payload["user"] = session.user
        payload |= {field: value for field, value in fields.items() if value}
        setup = (session, since) if name in SETUP_WEBHOOKS else None
        return endpoint.call(payload, session.headers, session.address, parse, setup)

    def authorize_editor(self, client: str, room: str, user: str, headers: Mapping[str, str], address: str) -> Permit:
        """Call the collab webhook and return the Yjs editor's access rights to `room`.

        Raises CommandError or DisconnectError if the webhook rejects the editor.
        """
        payload = {"client": client, "transport": "websocket", "protocol": "yjs", "encoding": "binary", "room": room}
        payload |= {"user": user} if user else {}
        return self._endpoints["collab"].call(
            payload, headers, address, lambda result: room_access.from_webhook(result, user)
        )

    def report_change(self, room: str) -> bool:
        return self.notify("collab_change", {"room": room}, room)

    def notify(self, name: str, payload: Fields, key: str = "") -> bool:
        """Call one of the NOTIFICATIONS webhooks, and return whether it has responded with a 2xx status."""
        endpoint = self._endpoints[name]
        try:
            with endpoint.monitor.observe():
                endpoint.post(payload, headers={}, address="", key=key)
        except (CommandError, OSError, ValueError) as failure:
            endpoint.monitor.log_failure(failure)  # No client is refused, so the refusal log would not show it.
            return False
        return True


class _Endpoint:
    """One webhook. It has its own connections, and its own limit unless that is `shared`, so it starves no other."""

    def __init__(
        self, name: str, webhook: Webhook, settings: Webhooks, metrics: RealtimeMetrics, shared: Admission | None
    ):
        self._name = name
        self.settings = webhook
        self._refusal_statuses = settings.refusal_statuses
        tls = tls_context(webhook.url, settings.ca_file)
        self.connections = ConnectionPool(webhook.url, tls, is_idempotent=name not in NOT_IDEMPOTENT)
        # A timeout makes the limit on concurrent calls adapt to the latency. The collab webhook needs that like the
        # setup webhooks, because editors also reconnect all at once.
        timeout = webhook.timeout / 1000 if name == "collab" else None
        self._admission = shared or Admission("the application", settings.max_concurrent, timeout)
        self.monitor = CallMonitor(metrics, name, f"the {name} webhook {masking.dump(webhook)['url']}")
        self._has_succeeded = False
        secrets = dict(webhook.static_headers)
        if settings.secret:
            secrets[SECRET_HEADER] = settings.secret
        self._static = {header.title(): value.get_secret_value() for header, value in secrets.items()}
        self._static["Content-Type"] = "application/json"
        # WSGI servers treat "_" like "-", so neither spelling may let a client supply a header that this server sets.
        own = {header.replace("_", "-") for header in (*self._static, *ADDRESS_HEADERS)}
        self.forwarded = [header for header in map(str.title, webhook.headers) if header.replace("_", "-") not in own]

    def call(
        self,
        payload: Fields,
        headers: Mapping[str, str],
        address: str,
        parse: Callable[[Fields], Result],
        setup: Setup = None,
    ) -> Result:
        """Post `payload`, and return the reply's `result` as converted by `parse`. A failure becomes INTERNAL."""
        key = caller_key(payload.get("user", ""), address, payload["client"])
        try:
            with self.monitor.observe():
                body = self.post(payload, headers, address, key, setup)
                return parse(self._read_result(body))
        except (OSError, ValueError, RecursionError) as failure:
            self.monitor.log_failure(failure)
            raise CommandError(codes.INTERNAL, f"the {self._name} webhook failed: {failure}") from None

    def _read_result(self, body: bytes) -> Fields:
        """Return the `result` in a webhook's reply. Raises the error or disconnect that the reply has instead."""
        response = lenient_json.decode(_reply_decoder, body)
        disconnect = response.disconnect
        if disconnect is not None:
            detail = f"the {self._name} webhook requested a disconnect: {disconnect.reason!r}"
            raise DisconnectError(CloseReason.requested(disconnect.code, disconnect.reason), detail)
        error = response.error
        if error is not None:
            detail = f"the {self._name} webhook returned the error {error.message!r}"
            raise CommandError(ErrorCode(error.code, error.message, error.temporary), detail)
        # For the APPROVING webhooks, even an empty result grants access, so it must be explicit. The others may send
        # an empty reply instead, but not one like {"detail":"forbidden"}, which may be meant as a refusal.
        if response.result is None and (self._name in APPROVING or _has_values(body)):
            raise ValueError("the webhook's reply must contain one of the fields `result`, `error` or `disconnect`")
        result = _decode_result(response.result or {})
        claims.check_not_expired(result, time.time())
        return result

    def post(self, payload: Fields, headers: Mapping[str, str], address: str, key: str, setup: Setup = None) -> bytes:
        """POST `payload` to the webhook and return the body of a successful response.

        Time spent waiting behind other calls counts towards the timeout. With `setup`, it counts towards the time for
        which the client waits instead, which is usually longer.
        """
        timeout = self.settings.timeout / 1000
        session, since = setup or (None, time.monotonic())
        total_seconds = REPLY_SECONDS if session else timeout
        request_headers = {name: headers[name] for name in self.forwarded if name in headers}
        if address:
            request_headers |= dict.fromkeys(ADDRESS_HEADERS, address)
        request_headers |= self._static

        def request() -> Response:
            if session and session.is_closed:
                raise ClientLeftError
            seconds_left = min(timeout, since + total_seconds - time.monotonic())
            return self.connections.request(
                "POST", request_headers.items(), msgspec.json.encode(payload), seconds_left, RESPONSE_BYTES_MAX
            )

        # A client that has already been admitted overtakes new ones, so that the work spent on it is not lost.
        is_urgent = session is not None and (session.is_from_webhook or bool(session.subscriptions))
        budget = CONNECT_SECONDS if self._name == "connect" else total_seconds
        status, _, body = self._admission.run(request, key, since, budget, is_urgent)
        if status in self._refusal_statuses:
            error = codes.UNAUTHORIZED if status == 401 else codes.PERMISSION_DENIED
            raise CommandError(error, self._describe_refusal(status, body))
        if not 200 <= status < 300:
            raise OSError(f"the response has status {status}")
        self._has_succeeded = True
        return body

    def _describe_refusal(self, status: int, body: bytes) -> str:
        # A backend that rejects the server itself often uses the same status as for a client that is not logged in.
        hint = "" if self._has_succeeded else " (it has accepted no call yet; check webhooks.secret and CSRF exemption)"
        excerpt = body[:EXCERPT_BYTES].decode(errors="replace")
        return f"the {self._name} webhook responded with status {status}{hint}: {excerpt!r}"


def caller_key(user: str, address: str, client: str) -> str:
    """Return the key of a client in the worker's budgets. More connections do not give a user a larger share."""
    return f"user {user}" if user else account_of(address) or client
