"""Handlers for the `publish`, `presence`, `presence_stats`, `history` and `rpc` commands."""

from functools import partial
from typing import TYPE_CHECKING

from fastcore_services.realtime.core import channel_rules, codes, webhook_results
from fastcore_services.realtime.core.codes import CommandError
from fastcore_services.realtime.core.messages import (
    ChannelRequest,
    HistoryRequest,
    PublishOptions,
    PublishRequest,
    RpcRequest,
    Since,
    encode,
    require_stream_type,
)
from fastcore_services.realtime.core.presence_events import apply_events
from fastcore_services.realtime.core.publications import Entry, Position, epoch_text, stored_payload
from fastcore_services.realtime.core.read_budget import ReadBudget
from fastcore_services.realtime.data.pending_commands import BackendCall
from fastcore_services.realtime.data.subscription import joins_channel
from fastcore_services.realtime.engine.base import Publication

if TYPE_CHECKING:
    from fastcore_services.realtime.config.settings import ChannelOptions
    from fastcore_services.realtime.data.node import Node
    from fastcore_services.realtime.data.session import Session


def _options(session: Session, channel: str, action: channel_rules.Action, *, requires: str = "") -> ChannelOptions:
    """Check that the client may perform `action` in `channel`, and return the channel's options.

    `requires` names a channel option that must be enabled, such as "presence". Raises CommandError if a check fails.
    """
    rules = session.node.rules
    is_subscribed = session.subscription(channel) is not None
    # The rules for a client's channel names do not apply once it is subscribed, because the application may have chosen
    # the name.
    options = rules.options(channel) if is_subscribed else rules.client_options(channel)
    if requires and not getattr(options, requires):
        raise CommandError(codes.NOT_AVAILABLE, f"{requires} is not set for the channel")
    rules.require(action, channel, options, session.user, is_subscribed)
    return options


def publish(session: Session, request: PublishRequest) -> bytes | BackendCall:
    """Check the client's permission and publish its message, with its ClientInfo attached."""
    require_stream_type(request)
    options = _options(session, request.channel, "publish")
    data, extra = stored_payload(bytes(request.data), request.binary)
    if not data:
        raise CommandError(codes.BAD_REQUEST, "a publication must have data")
    info = session.client_info(session.subscription(request.channel))
    try:
        entry = Entry(data, info, publisher=session.user or session.id, is_anonymous=not session.user, extra=extra)
    except ValueError as error:
        raise CommandError(codes.BAD_REQUEST.because(error)) from None
    if options.publish_webhook:
        return partial(_publish_through_webhook, session, request, entry, options)
    publish_one(session.node, Publication([request.channel], entry, options))
    return b"{}"


def _publish_through_webhook(session: Session, request: PublishRequest, entry: Entry, options: ChannelOptions) -> bytes:
    """Publish what the webhook accepts, even if the client has left, because the backend may have stored it."""
    node = session.node
    channel = request.channel
    parse_result = partial(webhook_results.publication, entry)
    entry, publish_options = node.webhooks.call("publish", session, parse_result, request, channel=channel)
    if not session.is_closed:
        # Check the permission again, because the subscription to a private channel may have been revoked.
        _options(session, channel, "publish")
    publish_one(node, publication_of(publish_options, [channel], entry, options))
    return b"{}"


def publication_of(wanted: PublishOptions, channels: list[str], entry: Entry, options: ChannelOptions) -> Publication:
    key = wanted.idempotency_key
    version = wanted.version
    return Publication(channels, entry, options, key, version, wanted.version_epoch, wanted.skip_history)


def publish_one(node: Node, publication: Publication) -> Position:
    """Publish to a single channel. Raises EngineError, or CommandError if the entry is too long."""
    [[outcome]] = node.engine.broker.publish([publication])
    if isinstance(outcome, ValueError):
        raise CommandError(codes.BAD_REQUEST.because(outcome))
    if isinstance(outcome, Exception):
        raise outcome
    node.metrics.published(publication.channels)
    offset, epoch = outcome
    return Position(offset, epoch_text(epoch))


def presence(session: Session, request: ChannelRequest) -> bytes:
    """Check the client's permission and return the channel's presence set as JSON."""
    _options(session, request.channel, "presence", requires="presence")
    store = session.node.engine.presence
    with store.record_events(joins_channel(request.channel)) as events:
        present = store.get(request.channel)
    # The client may have received these events already, and would undo them if it got an older list.
    apply_events(present, events)
    return b'{"presence":%s}' % presence_object(present)


def presence_object(present: dict[str, bytes]) -> bytes:
    """Encode a mapping from client IDs to encoded ClientInfo as a JSON object."""
    members = [encode(client) + b":" + info for client, info in present.items()]
    return b"{" + b",".join(members) + b"}"


def presence_stats(session: Session, request: ChannelRequest) -> bytes:
    """Check the client's permission and return the channel's client and user counts as JSON."""
    _options(session, request.channel, "presence", requires="presence")
    return stats_object(*session.node.engine.presence.stats(request.channel))


def stats_object(clients: int, users: int) -> bytes:
    """Encode the result of a `presence_stats` request."""
    return b'{"num_clients":%d,"num_users":%d}' % (clients, users)


def history(session: Session, request: HistoryRequest) -> bytes:
    """Check the client's permission and return the requested publications as JSON."""
    options = _options(session, request.channel, "history", requires="history_size")
    return read_history(
        session.node, request.channel, options, request.since, request.limit, request.reverse, ReadBudget()
    )


def read_history(
    node: Node,
    channel: str,
    options: ChannelOptions,
    since: Since | None,
    limit: int,
    reverse: bool,
    budget: ReadBudget | None = None,
) -> bytes:
    """Return up to `limit` publications from a channel's history as JSON. A negative `limit` means all.

    Raises CommandError if the epoch has changed since the position `since` was issued, or if the publications
    exceed `budget`.
    """
    if not 0 <= limit <= options.history_size:
        limit = options.history_size
    start = Position(since.offset, since.epoch) if since is not None else None
    publications, position = node.engine.broker.history(channel, options, start, limit, reverse, budget)
    if since is not None and since.epoch not in ("", position.epoch):
        raise CommandError(codes.UNRECOVERABLE_POSITION, "since.epoch is not the current epoch of the channel")
    if budget is not None and budget.is_used_up and len(publications) < limit:
        reason = "the publications are too large for one reply; read them in pages with `limit` and `since`"
        raise CommandError(codes.LIMIT_EXCEEDED.because(reason))
    return b'{"publications":[%s],"offset":%d,"epoch":%s}' % (
        b",".join(publications),
        position.offset,
        encode(position.epoch),
    )


def call(session: Session, request: RpcRequest) -> BackendCall:
    """Execute an `rpc` command with the rpc webhook."""
    node = session.node
    if node.settings.webhooks.rpc is None:
        raise CommandError(codes.METHOD_NOT_FOUND, "webhooks.rpc is not set")
    return partial(node.webhooks.call, "rpc", session, webhook_results.rpc_result, request, method=request.method)
