"""Handlers for the `connect` and `refresh` commands, which authenticate a client and set its expiry."""

import time
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING

from fastcore import __version__
from fastcore._internal.jwt import CredentialError
from fastcore_services.realtime.core import codes
from fastcore_services.realtime.core.claims import Fields, Grant, Identity, identity, seconds_left, webhook_identity
from fastcore_services.realtime.core.codes import CommandError, DisconnectError
from fastcore_services.realtime.core.messages import (
    UNSET,
    ConnectRequest,
    ConnectResult,
    Raw,
    RefreshRequest,
    RefreshResult,
    SubscribeRequest,
    SubscribeResult,
    encode,
)
from fastcore_services.realtime.core.read_budget import ReadBudget
from fastcore_services.realtime.data import subscription_handlers
from fastcore_services.realtime.webhooks import caller_key

if TYPE_CHECKING:
    from fastcore_services.realtime.data.session import Session


def connect(session: Session, request: ConnectRequest) -> bytes:
    """Authenticate the client, create its server-side subscriptions, and return the encoded result."""
    node = session.node
    if request.name == "python":
        # Unlike the other libraries, centrifuge-python reconnects after close code 1009 and sends the message again.
        session.client.set_too_big_code(codes.MESSAGE_TOO_LARGE.code)
    if request.headers:
        # The real headers of the handshake take precedence over the emulated ones.
        session.headers = {**_emulated_headers(session, request), **session.headers}
    if node.admission and node.admission.is_congested:
        session.client.resume()  # Keep reading the socket, to notice if the client leaves while it waits.
        # The user is not known yet, so the client waits under its address.
        node.admission.await_turn(caller_key("", session.address, session.id), session.received_at)
    principal = _authenticate(session, request)
    if session.client.closing:  # The client disconnected during authentication.
        raise DisconnectError(codes.CONNECTION_CLOSED)
    session.user = principal.user
    if session.user and not session.client.set_account(caller_key(session.user, session.address, session.id)):
        raise DisconnectError(codes.TRY_LATER, "the user has used its share of limits.connections")
    session.info = principal.info
    session.meta = principal.meta
    session.expires = principal.expires
    session.is_from_webhook = not request.token and node.settings.webhooks.connect is not None
    session.headers = node.webhooks.headers_to_retain(session.headers)
    session.awaits_connect = False
    node.add_session(session)
    node.user_limit.add(session)
    subscribe_results = _subscribe_server_side(session, request, principal)
    session.update_next_expiry()
    # Report the expiry time only to clients that have a token to refresh. For the others, the refresh webhook is
    # called on expiry. Without one, they are disconnected, and are authenticated again when they reconnect.
    expires = session.expires if request.token else 0
    return encode(
        ConnectResult(
            session.id,
            __version__,
            expires=bool(expires),
            ttl=seconds_left(expires),
            data=Raw(principal.data) if principal.data else UNSET,
            subs=subscribe_results,
            ping=session.ping,
            pong=bool(session.ping),
            session=node.emulation.session_token(session),
            node=node.id,
            time=int(time.time() * 1000),
        )
    )


def _emulated_headers(session: Session, request: ConnectRequest) -> dict[str, str]:
    """Validate and return the `headers` of a connect command, which browsers use because they cannot set real ones."""
    allowed_spellings = {name.lower(): name.title() for name in session.node.settings.webhooks.client_emulated_headers}
    ignored = [name for name in request.headers if name.lower() not in allowed_spellings]
    if ignored:
        detail = f"{ignored[0]!r} is ignored, because it is not in webhooks.client_emulated_headers"
        session.log_refusal("header", codes.BAD_REQUEST.code, detail)
    headers = {
        allowed_spellings[name.lower()]: value
        for name, value in request.headers.items()
        if name.lower() in allowed_spellings
    }
    if not all(value.isascii() and value.isprintable() for value in headers.values()):
        raise CommandError(codes.BAD_REQUEST, "the headers of the connect command must be printable ASCII")
    return {name: value.strip() for name, value in headers.items()}


def _authenticate(session: Session, request: ConnectRequest) -> Identity:
    """Identify the client by its token, or else through the connect webhook, or else as anonymous."""
    node = session.node
    if request.token:
        return _verify_token(session, request.token)
    if node.settings.webhooks.connect is None:
        _require_anonymous_access(session, "the client sent no token")
        return Identity()

    def parse(result: Fields) -> Identity:
        # An empty `user` admits a guest on purpose, whereas a missing one may be a mistake in the backend.
        if result.get("user") is None:
            _require_anonymous_access(session, "the webhook's result has no `user`")
        return webhook_identity(result)

    fields = {"name": request.name, "version": request.version, "channels": list(request.subs)}
    if node.webhooks.setup.is_congested:
        session.client.resume()  # Keep reading the socket, to notice if the client leaves while it waits.
    return node.webhooks.call("connect", session, parse, request, session.received_at, **fields)


def _require_anonymous_access(session: Session, cause: str) -> None:
    if not session.node.settings.anonymous:
        raise DisconnectError(codes.BAD_COMMAND, f"{cause}, and the anonymous setting is false")


def _verify_token(session: Session, token: str) -> Identity:
    """Return the identity in a connection token. Raises CommandError or DisconnectError if it is not accepted."""
    verifier = session.node.tokens
    if verifier is None:
        raise DisconnectError(codes.INVALID_TOKEN, "the client sent a token, but the tokens setting is missing")
    try:
        return identity(verifier.claims(token))
    except (CredentialError, ValueError) as error:
        detail = f"invalid token: {error}"
        if not isinstance(error, CredentialError) or error.reason != "expired":
            raise DisconnectError(codes.INVALID_TOKEN, detail) from None
        if session.awaits_connect:
            raise CommandError(codes.TOKEN_EXPIRED, detail) from None
        # Clients give up if a refresh fails with TOKEN_EXPIRED, but reconnect with a new token after this close code.
        raise DisconnectError(codes.CONNECTION_EXPIRED, detail) from None


def _subscribe_server_side(
    session: Session, request: ConnectRequest, principal: Identity
) -> dict[str, SubscribeResult]:
    """Create the client's server-side subscriptions, including its personal channel."""
    settings = session.node.settings
    channels = dict(principal.channels)
    if settings.user_channels is not None and principal.user:
        channels.setdefault(f"{settings.user_channels}#{principal.user}", Grant())
    for name in islice(request.subs, settings.limits.channels):
        if name not in channels and _may_request(session, name):
            channels[name] = Grant()
    if not channels:
        return {}
    if len(channels) > settings.limits.channels:
        raise DisconnectError(codes.CHANNEL_LIMIT, subscription_handlers.TOO_MANY_CHANNELS)
    return session.node.admit(session, partial(_subscribe_all, session, request, principal, channels))


def _subscribe_all(
    session: Session, request: ConnectRequest, principal: Identity, channels: dict[str, Grant]
) -> dict[str, SubscribeResult]:
    """Create the server-side subscriptions to `channels`, which share one budget for recovery."""
    results = {}
    budget = ReadBudget()
    for name, grant in channels.items():
        subscribe_request = request.subs.get(name, SubscribeRequest())
        is_from_token = bool(request.token) and name in principal.channels
        try:
            results[name] = subscription_handlers.add_subscription(
                session, name, subscribe_request, grant, is_server_side=True, is_from_token=is_from_token, budget=budget
            )
        except CommandError as error:
            raise CommandError(error.error, f"server-side subscription to {name!r}: {error.detail}") from None
    return results


def _may_request(session: Session, channel: str) -> bool:
    """Return whether the client gets a channel that it lists in the `subs` of `connect`, but that was not granted.

    As in Centrifugo, it does if it could subscribe without a token or webhook. Otherwise the reply omits the channel.
    """
    rules = session.node.rules
    try:
        options = rules.client_options(channel)
        # The last argument is `is_subscribed`.
        rules.require("subscribe", channel, options, session.user, False)
        if rules.needs_webhook(channel, options):
            raise CommandError(codes.PERMISSION_DENIED, "the subscribe webhook is not called for the subs of connect")
    except CommandError as error:
        session.log_refusal("subscribe", error.error.code, error.detail, channel)
        return False
    return True


def refresh(session: Session, request: RefreshRequest) -> bytes:
    """Execute a `refresh` command: replace the connection's claims with a new token's, and return the JSON result.

    The client is disconnected if the token belongs to another user. If a new connection with the token could have
    other subscriptions, the client has to reconnect with it.
    """
    if not request.token:
        raise DisconnectError(codes.BAD_COMMAND, "the command must have a token")
    if session.is_from_webhook:  # The client would keep the channels and `meta` that the webhook granted for a time.
        raise DisconnectError(codes.BAD_COMMAND, "a token cannot extend a connection that the connect webhook accepted")
    principal = _verify_token(session, request.token)
    if principal.user != session.user:
        raise DisconnectError(codes.INVALID_TOKEN, f"the new token is for another user, {principal.user!r}")
    token_subscriptions = [each for each in session.subscriptions if each.is_server_side and each.is_from_token]
    if {subscription.channel for subscription in token_subscriptions} != principal.channels.keys():
        raise DisconnectError(codes.MISSED, "the new token has other server-side subscriptions; the client reconnects")
    for subscription in token_subscriptions:
        subscription_handlers.require_same_overrides(session, subscription, principal.channels[subscription.channel])
    if principal.meta != session.meta and _has_webhook_subscription(session):
        raise DisconnectError(
            codes.MISSED, "the subscribe webhook must see the new token's meta; the client reconnects"
        )
    session.expires = principal.expires
    session.meta = principal.meta
    session.update_next_expiry()
    change_info(session, principal.info)
    for subscription in token_subscriptions:
        grant = principal.channels[subscription.channel]
        expires = grant.expires
        if subscription.options.sub_refresh_webhook:  # Only the webhook may postpone the expiry.
            finite_expiries = [expiry for expiry in (expires, subscription.expires) if expiry]  # 0 means never.
            expires = min(finite_expiries, default=0)
        subscription_handlers.extend(session, subscription, expires, grant.info)
    return encode(
        RefreshResult(session.id, __version__, expires=bool(principal.expires), ttl=seconds_left(principal.expires))
    )


def _has_webhook_subscription(session: Session) -> bool:
    """Return whether the subscribe webhook, which receives the client's `meta`, authorized any of its subscriptions."""
    for subscription in session.subscriptions:
        if subscription.is_server_side or subscription.is_from_token:
            continue
        if session.node.rules.needs_webhook(subscription.channel, subscription.options):
            return True
    return False


def change_info(session: Session, info: bytes) -> None:
    """Replace the client's `info`, the JSON that other clients see about it, and update its presence entries."""
    if info != session.info:
        session.info = info
        for subscription in session.subscriptions:
            subscription_handlers.update_presence(session, subscription)
