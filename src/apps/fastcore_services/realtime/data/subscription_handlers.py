"""Into channels and out of them: rights, recovery, and what others see of it."""

import logging
from functools import partial
from typing import TYPE_CHECKING

from fastcore_services.common.jwt.jws import CredentialError
from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core import codes
from fastcore_services.realtime.core.claims import Grant, channel_token
from fastcore_services.realtime.core.codes import Dismissed, Farewell, Refused
from fastcore_services.realtime.core.messages import (
    UNSET,
    ChannelRequest,
    Raw,
    RefreshResult,
    SubRefreshRequest,
    SubscribeRequest,
    SubscribeResult,
    encode,
    push,
)
from fastcore_services.realtime.core.publications import Position
from fastcore_services.realtime.data import connection_handlers
from fastcore_services.realtime.data.subscription import Subscription, joins_channel
from fastcore_services.realtime.engine.base import EngineFailed, Place
from fastcore_services.realtime.webhooks import question

if TYPE_CHECKING:
    from fastcore_services.realtime.data.node import Node
    from fastcore_services.realtime.data.session import Session

log = logging.getLogger("fastcore.realtime")

PLAIN = ChannelOptions()
REJECT_UNRECOVERED = 2  # a bit of `flag`


def subscribe(session: "Session", request: SubscribeRequest) -> bytes:
    node = session.node
    options = node.rules.options(request.channel)
    if request.channel in session.subscriptions:
        raise Refused(codes.ALREADY_SUBSCRIBED)
    if len(session.subscriptions) >= node.settings.limits.channels:
        raise Refused(codes.LIMIT_EXCEEDED)
    grant = _granted(session, request, options)
    result = enter(session, request.channel, request, grant, is_given=False)
    if request.token:  # who has none cannot refresh it: he subscribes again, and is asked about again
        result.expires, result.ttl = bool(grant.expires), connection_handlers.seconds_left(grant.expires)
    return encode(result)


def _granted(session: "Session", request: SubscribeRequest, options: ChannelOptions) -> Grant:
    """What lets him in: a token, a webhook, or the rules of the namespace."""
    node = session.node
    if request.token:
        return _by_token(session, request.channel, request.token)
    if not node.rules.allows("subscribe", request.channel, options, session.user, False):
        raise Refused(codes.PERMISSION_DENIED)
    if not options.subscribe_webhook:
        return Grant()
    about = question(session.id, user=session.user, channel=request.channel, data=request.data, meta=Raw(session.meta))
    session.say()
    return node.webhooks.may_subscribe(about, session.headers)


def _by_token(session: "Session", channel: str, token: str) -> Grant:
    reader = session.node.channel_tokens
    if reader is None:
        raise Refused(codes.PERMISSION_DENIED)
    try:
        grant = channel_token(reader.claims(token), channel, session.user, session.id)
    except CredentialError as refused:
        raise Refused(codes.TOKEN_EXPIRED if refused.reason == "expired" else codes.PERMISSION_DENIED) from None
    except ValueError:
        raise Refused(codes.PERMISSION_DENIED) from None
    if grant is None:
        raise Dismissed(codes.INVALID_TOKEN)
    return grant


# --- in ---------------------------------------------------------------------------------------------------------------


def enter(
    session: "Session", channel: str, request: SubscribeRequest, grant: Grant, *, is_given: bool
) -> SubscribeResult:
    """He is in, and told where the channel stands and what he missed. What comes from now on follows the answer. When
    any part of it fails he is out again."""
    node = session.node
    options = grant.applied_to(node.rules.options(channel))
    allows = partial(node.rules.allows, channel=channel, options=options, user=session.user, is_subscribed=True)
    recoverable = options.force_recovery or (request.recoverable and allows("recovery"))
    positioned = recoverable or options.force_positioning or (request.positioned and allows("positioning"))
    join_leave = options.force_push_join_leave or (request.join_leave and allows("join_leave"))
    by_stream = recoverable and request.recover and options.force_recovery_mode == "stream"
    since = Position(request.offset, request.epoch) if by_stream else None
    place = _begin(session, channel, options, since)
    subscription = Subscription(channel, place.slot, options, grant, is_positioned=positioned, is_given=is_given)
    result = SubscribeResult(
        recoverable=recoverable,
        positioned=positioned,
        data=Raw(grant.data) if grant.data else UNSET,
        was_recovering=request.recover,
    )
    try:
        if recoverable and options.force_recovery_mode == "cache":
            place = _give_latest(session, subscription, request, place, result)
        if positioned:
            result.offset, result.epoch = place.position
        if by_stream and place.missed is not None:
            result.recovered = True
            result.publications = [Raw(entry) for entry in place.missed]
            result.offset = request.offset  # he counts on with each of them
        if request.recover and recoverable:
            node.figures.recoveries[str(result.recovered).lower()].inc()
        if request.recover and recoverable and not result.recovered and request.flag & REJECT_UNRECOVERED:
            raise Refused(codes.UNRECOVERABLE_POSITION)
        _be_seen(session, subscription, join_leave)
    except Exception:
        _leave(session, subscription)
        raise
    session.subscriptions[channel] = subscription
    session.follow(place)
    session.note_expiry()
    return result


def _begin(session: "Session", channel: str, options: ChannelOptions, since: Position | None = None) -> Place:
    node = session.node
    try:
        return node.engine.subscribe(session.client, channel, options, since, node.settings.limits.history)
    except ConnectionError:  # he has gone meanwhile
        raise Dismissed(codes.CONNECTION_CLOSED) from None


def _give_latest(
    session: "Session", subscription: Subscription, request: SubscribeRequest, place: Place, result: SubscribeResult
) -> Place:
    """The latest publication, if he does not have it, also to who is new. He follows from there."""
    latest, position = session.node.engine.history(subscription.channel, subscription.options, None, 1, True)
    has_it = request.recover and (request.offset, request.epoch) == position
    result.recovered = has_it or bool(latest)
    result.publications = [] if has_it else [Raw(entry) for entry in latest]
    return place._replace(position=position)


def _be_seen(session: "Session", subscription: Subscription, join_leave: bool) -> None:
    """Add the client to the channel's presence. With `join_leave`, it also receives join and leave events."""
    if join_leave:
        place = _begin(session, joins_channel(subscription.channel), PLAIN)
        subscription.joins = place.slot
        session.follow(place)
    if subscription.options.presence:
        show(session, subscription)
        subscription.is_present = True
        _tell(session, subscription, "join")


def show(session: "Session", subscription: Subscription) -> None:
    """To whoever asks who is there: him, as he is now."""
    if subscription.options.presence:
        session.node.engine.enter(subscription.channel, session.id, session.client_info(subscription))


def _tell(session: "Session", subscription: Subscription, what: str) -> None:
    """`join` or `leave`, to those who want to know."""
    if subscription.options.join_leave or subscription.options.force_push_join_leave:
        tell(session.node, subscription.channel, what, session.client_info(subscription))


def tell(node: "Node", channel: str, what: str, info: bytes) -> None:
    node.engine.push(joins_channel(channel), push(channel, what, b'{"info":%s}' % info))


# --- out --------------------------------------------------------------------------------------------------------------


def _leave(session: "Session", subscription: Subscription) -> None:
    """A store that does not answer keeps nobody: what it has of him expires there."""
    engine, channel = session.node.engine, subscription.channel
    try:
        engine.unsubscribe(session.client, subscription.slot, channel)
        if subscription.joins is not None:
            engine.unsubscribe(session.client, subscription.joins, joins_channel(channel))
        if subscription.is_present:
            engine.leave(channel, session.id)
            _tell(session, subscription, "leave")
    except EngineFailed as failure:
        log.log(failure.level, "client %s: leaving %s: %s", session.id, channel, failure)


def tell_left(node: "Node", channel: str, info: bytes) -> None:
    """A worker died, and a client with it."""
    try:
        options = node.rules.options(channel)
    except Refused:
        return  # of our own making, or from before a change of the settings
    if options.join_leave or options.force_push_join_leave:
        tell(node, channel, "leave", info)


def leave_all(session: "Session") -> None:
    """He has gone."""
    gone, session.subscriptions = session.subscriptions, {}
    for subscription in gone.values():
        _leave(session, subscription)
    if session.node.settings.limits.user_connections and session.user:
        session.node.engine.leave(places_of(session.user), session.id)


def places_of(user: str) -> str:
    """Who is there is connected as this user, for `limits.user_connections`. No client's channel has such a name."""
    return f"\x00user {user}"


def unsubscribe(session: "Session", request: ChannelRequest) -> bytes:
    if (subscription := session.subscriptions.pop(request.channel, None)) is not None:
        _leave(session, subscription)
        session.note_expiry()
    return b"{}"


def end(session: "Session", subscription: Subscription, farewell: Farewell) -> None:
    """End a subscription from the server's side. Delivery stops at once, even if the session has work queued."""
    _stop_delivery(session, subscription)
    session.do(_end, session, subscription, farewell)


def revoke(session: "Session", channel: str) -> None:
    """End the subscription to `channel` as `end` does, including one in progress. An empty name means all channels."""
    for subscription in _selected(session, channel):
        _stop_delivery(session, subscription)
    session.do(_revoke, session, channel)


def _revoke(session: "Session", channel: str) -> None:
    for subscription in _selected(session, channel):
        _end(session, subscription, codes.UNSUBSCRIBED_BY_SERVER)


def _selected(session: "Session", channel: str) -> list[Subscription]:
    return [subscription for name, subscription in session.subscriptions.items() if channel in ("", name)]


def _stop_delivery(session: "Session", subscription: Subscription) -> None:
    session.client.leave(subscription.slot)
    if subscription.joins is not None:
        session.client.leave(subscription.joins)


def _end(session: "Session", subscription: Subscription, farewell: Farewell) -> None:
    if session.subscriptions.get(subscription.channel) is subscription:
        del session.subscriptions[subscription.channel]
        _leave(session, subscription)
        session.push(subscription.channel, "unsubscribe", encode({"code": farewell.code, "reason": farewell.reason}))
        session.note_expiry()


# --- on ---------------------------------------------------------------------------------------------------------------


def skip_to_latest(session: "Session", subscription: Subscription) -> None:
    """He was too slow for what lies between. He enters anew, so that numbers go on from that publication."""
    engine, channel, options = session.node.engine, subscription.channel, subscription.options
    if session.subscriptions.get(channel) is not subscription:
        return
    engine.unsubscribe(session.client, subscription.slot, channel)
    place = _begin(session, channel, options)
    subscription.slot = place.slot
    latest, position = engine.history(channel, options, None, 1, True)
    for entry in latest:
        session.push(channel, "pub", entry)
    session.follow(place._replace(position=position))
    session.begin_following()


def refresh(session: "Session", request: SubRefreshRequest) -> bytes:
    subscription = session.subscriptions.get(request.channel)
    if subscription is None:
        raise Refused(codes.PERMISSION_DENIED)
    if not request.token:
        raise Dismissed(codes.BAD_COMMAND)
    grant = _by_token(session, request.channel, request.token)
    subscription.expires = grant.expires
    session.note_expiry()
    if grant.info != subscription.info:
        subscription.info = grant.info
        show(session, subscription)
    return encode(RefreshResult(expires=bool(grant.expires), ttl=connection_handlers.seconds_left(grant.expires)))
