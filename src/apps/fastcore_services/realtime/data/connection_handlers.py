"""`connect` and `refresh`: who a client is, and for how long."""

import time
from typing import TYPE_CHECKING

from fastcore import __version__
from fastcore_services.common.jwt.jws import CredentialError
from fastcore_services.realtime.core import codes
from fastcore_services.realtime.core.claims import Grant, Identity, identity
from fastcore_services.realtime.core.codes import Dismissed, Refused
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
from fastcore_services.realtime.webhooks import question

if TYPE_CHECKING:
    from fastcore_services.realtime.data.session import Session


def connect(session: "Session", request: ConnectRequest) -> bytes:
    node = session.node
    who = _identify(session, request)
    if session.client.closing:  # he did not wait for the answer
        raise Dismissed(codes.CONNECTION_CLOSED)
    session.user, session.info, session.meta, session.expires = who.user, who.info, who.meta, who.expires
    session.headers = node.webhooks.needed_later(session.headers)
    session.is_stranger = False
    node.welcome(session)
    _take_place(session)
    subs = _enter_given(session, request, who)
    session.note_expiry()
    # Who was let in by a webhook is asked about again when he comes back; he has no token to refresh.
    expires = session.expires if request.token else 0
    return encode(
        ConnectResult(
            session.id,
            __version__,
            expires=bool(expires),
            ttl=seconds_left(expires),
            data=Raw(who.data) if who.data else UNSET,
            subs=subs,
            ping=session.ping,
            pong=bool(session.ping),
            session=session.id,
            node=node.id,
            time=int(time.time() * 1000),
        )
    )


def _identify(session: "Session", request: ConnectRequest) -> Identity:
    node = session.node
    if request.token:
        return _by_token(session, request.token)
    who = Identity()
    if node.settings.webhooks.connect is not None:
        about = question(session.id, name=request.name, version=request.version, data=request.data)
        who = node.webhooks.who_is(about, session.headers)
    if not who.user and not node.settings.anonymous:
        raise Dismissed(codes.BAD_COMMAND)  # credentials not found
    return who


def _by_token(session: "Session", token: str) -> Identity:
    reader = session.node.tokens
    if reader is None:
        raise Dismissed(codes.INVALID_TOKEN)
    try:
        return identity(reader.claims(token))
    except CredentialError as refused:
        if refused.reason == "expired":
            raise Refused(codes.TOKEN_EXPIRED) from None
        raise Dismissed(codes.INVALID_TOKEN) from None
    except ValueError:
        raise Dismissed(codes.INVALID_TOKEN) from None


def _take_place(session: "Session") -> None:
    """Of those that a user has. Who came first stays, also when several come at once and each sees the others."""
    engine, limit = session.node.engine, session.node.settings.limits.user_connections
    if not limit or not session.user:
        return
    places, came = subscription_handlers.places_of(session.user), b"%d" % time.time_ns()
    engine.enter(places, session.id, came)
    if sum(int(other) < int(came) for other in engine.present(places).values()) >= limit:
        raise Dismissed(codes.CONNECTION_LIMIT)


def _enter_given(session: "Session", request: ConnectRequest, who: Identity) -> dict[str, SubscribeResult]:
    """The channels that he does not ask for."""
    settings = session.node.settings
    channels = dict(who.channels)
    if settings.user_channels and who.user:
        channels.setdefault(f"{settings.user_channels}#{who.user}", Grant())
    if len(channels) > settings.limits.channels:
        raise Dismissed(codes.CHANNEL_LIMIT)
    return {
        name: subscription_handlers.enter(
            session, name, request.subs.get(name, SubscribeRequest()), grant, is_given=True
        )
        for name, grant in channels.items()
    }


def refresh(session: "Session", request: RefreshRequest) -> bytes:
    if not request.token:
        raise Dismissed(codes.BAD_COMMAND)
    who = _by_token(session, request.token)
    if who.user != session.user:
        raise Dismissed(codes.INVALID_TOKEN)
    session.expires, session.meta = who.expires, who.meta or session.meta
    session.note_expiry()
    change_info(session, who.info)
    return encode(RefreshResult(session.id, __version__, expires=bool(who.expires), ttl=seconds_left(who.expires)))


def change_info(session: "Session", info: bytes) -> None:
    """What others see of him from now on; empty: what they have seen."""
    if info and info != session.info:
        session.info = info
        for subscription in list(session.subscriptions.values()):
            subscription_handlers.show(session, subscription)


def seconds_left(expires: int) -> int:
    """0: it does not expire."""
    return max(1, expires - int(time.time())) if expires else 0
