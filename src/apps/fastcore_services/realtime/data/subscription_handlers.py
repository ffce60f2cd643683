"""Subscribing and unsubscribing: authorization, recovery, presence, and join and leave events."""

from contextlib import suppress
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING

from fastcore._internal.jwt import CredentialError
from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core import claims, codes
from fastcore_services.realtime.core.channel_rules import Action
from fastcore_services.realtime.core.claims import Grant, channel_token, seconds_left
from fastcore_services.realtime.core.codes import CloseReason, CommandError, DisconnectError, ErrorCode
from fastcore_services.realtime.core.interning import interned
from fastcore_services.realtime.core.messages import (
    UNSET,
    ChannelRequest,
    Raw,
    RefreshRequest,
    RefreshResult,
    SubscribeRequest,
    SubscribeResult,
    encode,
    push,
    require_stream_type,
)
from fastcore_services.realtime.core.presence_events import client_of
from fastcore_services.realtime.core.publications import Position, stored_offset
from fastcore_services.realtime.core.read_budget import ReadBudget
from fastcore_services.realtime.data.delivery_options import negotiate
from fastcore_services.realtime.data.pending_commands import BackendCall, Completion
from fastcore_services.realtime.data.subscription import (
    SkippingSubscription,
    Subscription,
    joins_channel,
    with_subscription,
    without_subscription,
)
from fastcore_services.realtime.engine.base import Cursor, EngineError, Presence

if TYPE_CHECKING:
    from fastcore_services.realtime.data.node import Node
    from fastcore_services.realtime.data.session import Session

DEFAULT_OPTIONS = ChannelOptions()
TOO_MANY_CHANNELS = "the client would have more subscriptions than limits.channels allows"
REJECT_UNRECOVERED = 2  # Bit in `SubscribeRequest.flag`: fail the subscription if recovery is impossible.
DELTA_COST = 15  # Deltas are slow to compute, so they leave less of the budget for the other channels of a `connect`.


def subscribe(session: Session, request: SubscribeRequest) -> bytes | BackendCall:
    """Authorize a `subscribe` command by token, or else by the namespace's rules and webhook, and execute it."""
    node = session.node
    channel = request.channel
    received_at = session.received_at
    require_stream_type(request)
    options = node.rules.client_options(channel)
    _check_can_add(session, channel)
    if request.token:
        return _subscribe(session, request, _verify_token(session, channel, request.token), received_at)
    # The last argument is `is_subscribed`.
    node.rules.require("subscribe", channel, options, session.user, False)
    if not node.rules.needs_webhook(channel, options):
        return _subscribe(session, request, Grant(), received_at)

    def authorize() -> Completion:
        grant = node.webhooks.call("subscribe", session, claims.grant, request, received_at, channel=channel)
        return partial(complete, grant)

    def complete(grant: Grant) -> bytes:
        _check_can_add(session, channel)  # The server API may have added subscriptions in the meantime.
        return _subscribe(session, request, grant)

    # The session runs `authorize` in the background, and then the completion that it returns as an operation.
    return authorize


def _check_can_add(session: Session, channel: str) -> None:
    if session.subscription(channel) is not None:
        raise CommandError(codes.ALREADY_SUBSCRIBED)
    if len(session.subscriptions) >= session.node.settings.limits.channels:
        raise CommandError(codes.LIMIT_EXCEEDED, TOO_MANY_CHANNELS)


def _subscribe(session: Session, request: SubscribeRequest, grant: Grant, received_at: float = 0.0) -> bytes:
    """Create an authorized subscription, and return the encoded result.

    `received_at` is the arrival time of the command, for `Node.admit`. It is omitted after a webhook call.
    """
    has_token = bool(request.token)
    add = partial(
        add_subscription, session, request.channel, request, grant, is_server_side=False, is_from_token=has_token
    )
    result = session.node.admit(session, add, received_at)
    # Report the expiry time only to clients that have to refresh a subscription token. For the others, the sub_refresh
    # webhook is called on expiry. Without one, they are unsubscribed, and are authorized again when they resubscribe.
    if request.token and not session.node.rules.options(request.channel).sub_refresh_webhook:
        result.expires = bool(grant.expires)
        result.ttl = seconds_left(grant.expires)
    return encode(result)


def _verify_token(session: Session, channel: str, token: str, if_expired: ErrorCode = codes.TOKEN_EXPIRED) -> Grant:
    """Return the grant in a subscription token. Raises CommandError, with `if_expired` for an expired token."""
    verifier = session.node.channel_tokens
    if verifier is None:
        raise CommandError(codes.PERMISSION_DENIED, "the client sent a token, but the tokens setting is missing")
    try:
        return channel_token(verifier.claims(token), channel, session.user, session.id)
    except (CredentialError, ValueError) as error:
        is_expired = isinstance(error, CredentialError) and error.reason == "expired"
        raise CommandError(if_expired if is_expired else codes.PERMISSION_DENIED, f"invalid token: {error}") from None


# --- subscribing ---


def add_subscription(
    session: Session,
    channel: str,
    request: SubscribeRequest,
    grant: Grant,
    *,
    is_server_side: bool,
    is_from_token: bool = False,
    budget: ReadBudget | None = None,
) -> SubscribeResult:
    """Create an authorized subscription, and return the channel's position and any recovered publications.

    Live delivery starts after the reply has been sent. If any step fails, the subscription is rolled back. If several
    subscriptions share a `budget` and have used it up, recovery fails.
    """
    node = session.node
    budget = budget or ReadBudget()
    configured = node.rules.options(channel)
    options = grant.applied_to(configured)
    if options.presence and node.lifecycle is not None:
        node.lifecycle.check_share(session)
    recoverable, positioned, wants_joins = _features(session, channel, request, options, configured)
    recovery_mode = None
    if recoverable and not budget.is_used_up:
        recovery_mode = options.force_recovery_mode
    since = None
    if request.recover and recovery_mode == "stream":
        since = Position(request.offset, request.epoch)
    delivery = negotiate(request, options)
    budget.overhead = delivery.read_overhead
    cursor = _open_cursor(session, channel, options, since, budget)
    # The subscriptions to one channel share these two objects, which saves memory.
    channel = interned(channel)
    slot = interned(cursor.slot)
    skips_to_latest = options.slow == "latest" and options.history_size
    subscription_type = SkippingSubscription if skips_to_latest else Subscription
    subscription = subscription_type(
        channel, slot, options, grant.info, grant.expires, positioned, is_server_side, delivery, is_from_token
    )
    result = SubscribeResult(
        recoverable=recoverable,
        positioned=positioned,
        data=Raw(grant.data) if grant.data else UNSET,
        was_recovering=request.recover,
        delta=delivery.uses_delta,
    )
    try:
        delivery.apply(session, cursor.slot)
        if recovery_mode == "cache":
            cursor = _recover_latest(session, subscription, request, cursor, result, budget)
        if isinstance(subscription, SkippingSubscription):
            subscription.start_after(cursor.position)
        if positioned:
            result.offset, result.epoch = cursor.position
        if request.recover and recoverable:
            _recover_missed(session, subscription, request, cursor, result)
        if delivery.uses_delta and cursor.missed:
            budget.charge(cursor.missed, times=DELTA_COST)
        if wants_joins or options.presence or options.join_leave:
            _join(session, subscription, wants_joins)
    except Exception:
        _release(session, subscription)
        raise
    session.subscriptions = with_subscription(session.subscriptions, subscription)
    session.schedule_delivery(cursor)
    session.update_next_expiry()
    return result


def _features(
    session: Session, channel: str, request: SubscribeRequest, options: ChannelOptions, configured: ChannelOptions
) -> tuple[bool, bool, bool]:
    """Return whether the subscription is recoverable, is positioned, and receives join and leave events.

    It has a feature if its `options` force it, or if the client requests it and the `configured` options allow it.
    """
    recoverable = options.force_recovery
    if not recoverable and request.recoverable:
        recoverable = _allows(session, "recovery", channel, configured)
    positioned = recoverable or options.force_positioning
    if not positioned and request.positioned:
        positioned = _allows(session, "positioning", channel, configured)
    wants_joins = options.force_push_join_leave
    if not wants_joins and request.join_leave:
        wants_joins = _allows(session, "join_leave", channel, configured)
    return recoverable, positioned, wants_joins


def _allows(session: Session, feature: Action, channel: str, options: ChannelOptions) -> bool:
    """Return whether the client may use a feature. As in Centrifugo, a denial does not fail the subscription."""
    reason = session.node.rules.denial(feature, channel, options, session.user, is_subscribed=True)
    if reason:
        session.log_refusal(feature, codes.PERMISSION_DENIED.code, reason, channel)
    return not reason


def _open_cursor(
    session: Session,
    channel: str,
    options: ChannelOptions,
    since: Position | None = None,
    budget: ReadBudget | None = None,
) -> Cursor:
    try:
        return session.node.engine.broker.subscribe(session.client, channel, options, since, budget or ReadBudget())
    except ConnectionError:  # The client has disconnected in the meantime.
        raise DisconnectError(codes.CONNECTION_CLOSED) from None


def _recover_missed(
    session: Session,
    subscription: Subscription,
    request: SubscribeRequest,
    cursor: Cursor,
    result: SubscribeResult,
) -> None:
    """Add the publications that the client has missed, if `cursor` has them, to the subscribe reply `result`.

    Raises CommandError if the recovery has failed and the client does not want to subscribe without it.
    """
    if cursor.missed is not None:
        delivery = subscription.delivery
        result.recovered = True
        missed = list(delivery.select(cursor.missed))
        result.publications = [Raw(entry) for entry in delivery.rewrite(missed, session, subscription.options)]
        # Reply with the offset that the client sent instead of the channel's latest. The client advances its offset
        # itself as it processes the recovered publications.
        if missed:
            result.offset = request.offset
    session.node.metrics.recoveries[str(result.recovered).lower()].inc()
    if not result.recovered and request.flag & REJECT_UNRECOVERED:
        raise CommandError(codes.UNRECOVERABLE_POSITION, "the missed publications are incomplete or too large")


def _recover_latest(
    session: Session,
    subscription: Subscription,
    request: SubscribeRequest,
    cursor: Cursor,
    result: SubscribeResult,
    budget: ReadBudget,
) -> Cursor:
    """Add the channel's latest publication to the subscribe reply `result`, unless the client already has it.

    This implements `force_recovery_mode: cache`.

    Returns `cursor`, updated so that live delivery starts after that publication.
    """
    latest, position = _latest_publication(session, subscription, budget)
    is_up_to_date = request.recover and (request.offset, request.epoch) == position
    result.recovered = is_up_to_date or bool(latest)
    result.publications = [] if is_up_to_date else [Raw(entry) for entry in latest]
    return cursor._replace(position=position)


def _latest_publication(
    session: Session, subscription: Subscription, budget: ReadBudget
) -> tuple[list[bytes], Position]:
    """Return the latest publication that passes the subscription's filter, if any, and the channel's position.

    A SkippingSubscription gets none from before its start, because the client may not be allowed to read the history.
    """
    node = session.node
    delivery = subscription.delivery
    # With a filter, the latest match may be any publication in the history.
    limit = 1 if delivery.tag_filter is None else subscription.options.history_size
    budget.overhead = delivery.read_overhead
    newest, position = node.engine.broker.history(
        subscription.channel, subscription.options, since=None, limit=limit, reverse=True, budget=budget
    )
    if isinstance(subscription, SkippingSubscription):
        excluded = subscription.last_excluded_offset(position.epoch)
        newest = [entry for entry in newest if stored_offset(entry) > excluded]
    latest = list(islice(delivery.select(newest), 1))
    return delivery.rewrite(latest, session, subscription.options), position


def _join(session: Session, subscription: Subscription, wants_joins: bool) -> None:
    """Add the client to the channel's presence, and announce it. With `wants_joins`, it receives such events itself."""
    presence = session.node.engine.presence
    channel = subscription.channel
    if wants_joins:
        cursor = _open_cursor(session, joins_channel(channel), DEFAULT_OPTIONS)
        subscription.joins = cursor.slot
    if presence_set := subscription.presence_set:
        info = session.client_info(subscription)
        presence.add(presence_set, session.id, info, account=session.account)
        if subscription.options.join_leave:
            _announce(presence, channel, session.id, "join", info)
            presence.flush(joins_channel(channel))
    if wants_joins:
        session.schedule_delivery(cursor)


def update_presence(session: Session, subscription: Subscription) -> None:
    """Store the client's current info in its presence entry, if it has one."""
    if presence_set := subscription.presence_set:
        info = session.client_info(subscription)
        try:
            session.node.engine.presence.add(presence_set, session.id, info, wait=False, account=session.account)
        except EngineError as error:  # The entry would keep the old info, so the client must reconnect.
            raise DisconnectError(codes.SERVER_ERROR, str(error)) from None


def _announce(presence: Presence, channel: str, client: str, event: str, info: bytes) -> None:
    presence.announce(joins_channel(channel), client, push(channel, event, b'{"info":%s}' % info))


# --- unsubscribing ---


def _release(session: Session, subscription: Subscription) -> None:
    """Stop a subscription's delivery, remove its presence entry, and publish a leave event.

    This never blocks or fails. It also follows a failed subscription, because adding the entry may have succeeded after
    a timeout, and other clients may have read it.
    """
    stop_delivery(session, subscription)
    presence = session.node.engine.presence

    def announce() -> None:
        if subscription.options.join_leave:
            _announce(presence, subscription.channel, session.id, "leave", session.client_info(subscription))

    if presence_set := subscription.presence_set:
        presence.remove(presence_set, session.id, account=session.account, announce=announce)


def announce_repair(node: Node, event: str, presence_set: str, info: bytes) -> None:
    """Publish the "join" or "leave" `event` for a change of presence that the engine has made by itself."""
    channel = presence_set.removeprefix(joins_channel(""))
    with suppress(CommandError):  # The channel is internal, or a configuration change has made its name invalid.
        if node.rules.options(channel).join_leave:
            _announce(node.engine.presence, channel, client_of(info), event, info)


def unsubscribe_all(session: Session) -> None:
    """Remove all subscriptions of a closed session, and stop counting it against its user's connection limit."""
    subscriptions = session.subscriptions
    session.subscriptions = ()
    for subscription in subscriptions:
        _release(session, subscription)
    session.node.user_limit.remove(session)


def unsubscribe(session: Session, request: ChannelRequest) -> bytes:
    """Execute an `unsubscribe` command. It succeeds even if the client is not subscribed."""
    subscription = session.subscription(request.channel)
    if subscription is not None:
        session.subscriptions = without_subscription(session.subscriptions, subscription)
        _release(session, subscription)
        session.update_next_expiry()
        if presence_set := subscription.presence_set:
            session.node.engine.presence.flush(presence_set)
    return b"{}"


def end(session: Session, subscription: Subscription, close_reason: CloseReason) -> None:
    """Unsubscribe the client at the server's initiative, giving it `close_reason`.

    Message delivery stops at once. The remaining cleanup runs after the session's pending operations.
    """
    stop_delivery(session, subscription)
    session.submit(_end, session, subscription, close_reason)


def expire(session: Session, subscription: Subscription) -> None:
    """End an expired subscription with a code that makes the client resubscribe or reconnect.

    Clients renew a server-side subscription only by reconnecting. That would not help if the connection token set the
    expiry, because the same token would be refused.
    """
    if subscription.is_server_side and not subscription.is_from_token:
        detail = f"the server-side subscription to {subscription.channel!r} expired"
        session.disconnect(codes.SERVER_SUBSCRIPTION_EXPIRED, detail)
    else:
        end(session, subscription, codes.SUBSCRIPTION_EXPIRED)


def revoke(session: Session, channel: str) -> None:
    """Unsubscribe the client from `channel` immediately, even if it is still subscribing. An empty name means all
    channels.
    """
    for subscription in _selected(session, channel):
        stop_delivery(session, subscription)
    if session.pending is not None:
        session.pending.revoke(channel)
    session.submit(_revoke, session, channel)


def _revoke(session: Session, channel: str) -> None:
    for subscription in _selected(session, channel):
        _end(session, subscription, codes.UNSUBSCRIBED_BY_SERVER)


def _selected(session: Session, channel: str) -> list[Subscription]:
    return [subscription for subscription in session.subscriptions if channel in ("", subscription.channel)]


def stop_delivery(session: Session, subscription: Subscription) -> None:
    subscription.is_ending = True
    session.client.unsubscribe(subscription.slot)
    if subscription.joins is not None:
        session.client.unsubscribe(subscription.joins)


def _end(session: Session, subscription: Subscription, close_reason: CloseReason) -> None:
    """Remove the subscription and notify the client, unless it has been removed or replaced in the meantime."""
    if session.subscription(subscription.channel) is subscription:
        session.subscriptions = without_subscription(session.subscriptions, subscription)
        _release(session, subscription)
        session.push(subscription.channel, "unsubscribe", encode(close_reason._asdict()))
        session.update_next_expiry()


# --- existing subscriptions ---


def skip_to_latest(session: Session, subscription: Subscription) -> None:
    """Resubscribe a slow client at the channel's latest publication, skipping those that it has missed."""
    channel = subscription.channel
    options = subscription.options
    if session.subscription(channel) is not subscription:
        return
    session.client.unsubscribe(subscription.slot)
    cursor = _open_cursor(session, channel, options)
    subscription.slot = cursor.slot
    subscription.delivery.apply(session, cursor.slot)
    latest: list[bytes] = []
    if isinstance(subscription, SkippingSubscription):
        latest, position = _latest_publication(session, subscription, ReadBudget())
        if position.epoch:  # Otherwise Redis has no history for the channel.
            subscription.start_after(position)
            cursor = cursor._replace(position=position)
    if subscription.is_ending:  # It was ended while this call was queued, or was waiting for Redis.
        return
    for entry in latest:
        session.push(channel, "pub", entry)
    session.schedule_delivery(cursor)
    session.start_delivery()


def refresh(session: Session, request: RefreshRequest) -> bytes:
    """Execute a `sub_refresh` command: apply a new subscription token, and return the JSON result."""
    subscription = session.subscription(request.channel)
    if subscription is None:
        raise CommandError(codes.PERMISSION_DENIED, "the client is not subscribed to the channel")
    if not request.token:
        raise DisconnectError(codes.BAD_COMMAND, "the command must have a token")
    if subscription.options.sub_refresh_webhook:
        raise DisconnectError(codes.BAD_COMMAND, "a token cannot extend a subscription with sub_refresh_webhook")
    # Clients get another token after a failed refresh only if the error is marked as temporary.
    grant = _verify_token(session, request.channel, request.token, codes.TOKEN_EXPIRED._replace(temporary=True))
    require_same_overrides(session, subscription, grant)
    extend(session, subscription, grant.expires, grant.info)
    return encode(RefreshResult(expires=bool(grant.expires), ttl=seconds_left(grant.expires)))


def require_same_overrides(session: Session, subscription: Subscription, grant: Grant) -> None:
    """Make the client reconnect if a refreshed token's `grant` would give the subscription other options."""
    if not grant.results_in(subscription.options, session.node.rules.options(subscription.channel)):
        detail = f"the new token has another override for {subscription.channel!r}; the client reconnects"
        raise DisconnectError(codes.MISSED, detail)


def extend(session: Session, subscription: Subscription, expires: int, info: bytes) -> None:
    """Replace a subscription's expiry time and channel info."""
    subscription.expires = expires
    session.update_next_expiry()
    if info != subscription.info:
        subscription.info = info
        update_presence(session, subscription)
