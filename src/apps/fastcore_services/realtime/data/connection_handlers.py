"""Handlers for the `connect` and `refresh` commands, which authenticate a client and set its expiry."""

import time
from typing import TYPE_CHECKING

from fastcore import __version__
from fastcore_services.common.jwt.parser import CredentialError
from fastcore_services.realtime.core import codes
from fastcore_services.realtime.core.claims import Grant, Identity, identity, seconds_left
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
from fastcore_services.realtime.data import subscription_handlers
from fastcore_services.realtime.webhooks import webhook_payload

if TYPE_CHECKING:
    from fastcore_services.realtime.data.session import Session


def connect(session: "Session", request: ConnectRequest) -> bytes:
    """Authenticate the client, create its server-side subscriptions, and return the encoded result."""
    node = session.node
    principal = _authenticate(session, request)
    if session.client.closing:  # The client disconnected during authentication.
        raise DisconnectError(codes.CONNECTION_CLOSED)
    session.user = principal.user
    session.info = principal.info
    session.meta = principal.meta
    session.expires = principal.expires
    session.headers = node.webhooks.headers_to_retain(session.headers)
    session.awaits_connect = False
    node.add_session(session)
    _enforce_user_limit(session)
    subs = _subscribe_server_side(session, request, principal)
    session.update_next_expiry()
    # Report the expiry time only to clients that have a token to refresh. A client authenticated by webhook is
    # disconnected on expiry instead, and is authenticated again when it reconnects.
    expires = session.expires if request.token else 0
    return encode(
        ConnectResult(
            session.id,
            __version__,
            expires=bool(expires),
            ttl=seconds_left(expires),
            data=Raw(principal.data) if principal.data else UNSET,
            subs=subs,
            ping=session.ping,
            pong=bool(session.ping),
            session=session.id,
            node=node.id,
            time=int(time.time() * 1000),
        )
    )


def _authenticate(session: "Session", request: ConnectRequest) -> Identity:
    node = session.node
    if request.token:
        return _verify_token(session, request.token)
    principal = Identity()
    if node.settings.webhooks.connect is not None:
        payload = webhook_payload(session.id, name=request.name, version=request.version, data=request.data)
        principal = node.webhooks.authenticate(payload, session.headers)
    if not principal.user and not node.settings.anonymous:
        raise DisconnectError(codes.BAD_COMMAND)  # The client has no credentials.
    return principal


def _verify_token(session: "Session", token: str) -> Identity:
    verifier = session.node.tokens
    if verifier is None:
        raise DisconnectError(codes.INVALID_TOKEN)
    try:
        return identity(verifier.claims(token))
    except CredentialError as rejection:
        if rejection.reason == "expired":
            raise CommandError(codes.TOKEN_EXPIRED) from None
        raise DisconnectError(codes.INVALID_TOKEN) from None
    except ValueError:
        raise DisconnectError(codes.INVALID_TOKEN) from None


def _enforce_user_limit(session: "Session") -> None:
    """Raise DisconnectError if the session's user already has `limits.user_connections` older connections."""
    engine, limit = session.node.engine, session.node.settings.limits.user_connections
    if not limit or not session.user:
        return
    channel, connected_at = subscription_handlers.user_connections_channel(session.user), b"%d" % time.time_ns()
    engine.add_presence(channel, session.id, connected_at)
    if sum(int(other) < int(connected_at) for other in engine.get_presence(channel).values()) >= limit:
        raise DisconnectError(codes.CONNECTION_LIMIT)


def _subscribe_server_side(
    session: "Session", request: ConnectRequest, principal: Identity
) -> dict[str, SubscribeResult]:
    """Create the client's server-side subscriptions, including its personal channel."""
    settings = session.node.settings
    channels = dict(principal.channels)
    if settings.user_channels and principal.user:
        channels.setdefault(f"{settings.user_channels}#{principal.user}", Grant())
    if len(channels) > settings.limits.channels:
        raise DisconnectError(codes.CHANNEL_LIMIT)
    return {
        name: subscription_handlers.add_subscription(
            session, name, request.subs.get(name, SubscribeRequest()), grant, is_server_side=True
        )
        for name, grant in channels.items()
    }


def refresh(session: "Session", request: RefreshRequest) -> bytes:
    """Execute a `refresh` command: take the connection's expiry time from a new token, and return the JSON result.

    The client is disconnected if the token belongs to another user.
    """
    if not request.token:
        raise DisconnectError(codes.BAD_COMMAND)
    principal = _verify_token(session, request.token)
    if principal.user != session.user:
        raise DisconnectError(codes.INVALID_TOKEN)
    session.expires, session.meta = principal.expires, principal.meta or session.meta
    session.update_next_expiry()
    change_info(session, principal.info)
    return encode(
        RefreshResult(session.id, __version__, expires=bool(principal.expires), ttl=seconds_left(principal.expires))
    )


def change_info(session: "Session", info: bytes) -> None:
    """Replace the client's `info`, the JSON that other clients see about it, and update its presence entries.

    An empty `info` changes nothing.
    """
    if info and info != session.info:
        session.info = info
        for subscription in list(session.subscriptions.values()):
            subscription_handlers.update_presence(session, subscription)
