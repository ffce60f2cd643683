"""What the API's methods do. Each answers its `result` as JSON, or raises Refused."""

import time
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from fastcore_services.realtime.api import requests
from fastcore_services.realtime.core import claims, codes
from fastcore_services.realtime.core.codes import ErrorCode, Refused
from fastcore_services.realtime.core.messages import UNSET, ClientInfo, encode, one_line
from fastcore_services.realtime.core.publications import Entry, Position
from fastcore_services.realtime.data.request_handlers import history_object, presence_object, run_function, stats_object
from fastcore_services.realtime.engine.base import EngineFailed

if TYPE_CHECKING:
    from fastcore_services.realtime.config.settings import ChannelOptions
    from fastcore_services.realtime.data.node import Node

COMMANDS_MAX = 1_000  # of a batch


class Method(NamedTuple):
    summary: str
    request: type[Any]
    carry_out: Callable[[Any], bytes]


class Methods:
    def __init__(self, node: "Node", more: Mapping[str, Method]):
        self._node = node
        table = {
            "publish": Method("To all subscribers of a channel.", requests.Publish, self.publish),
            "broadcast": Method("The same to many channels.", requests.Broadcast, self.broadcast),
            "subscribe": Method("A user's clients get a channel.", requests.Subscribe, self.subscribe),
            "unsubscribe": Method("They have it no more.", requests.Unsubscribe, self.unsubscribe),
            "disconnect": Method("Send a user's clients away.", requests.Disconnect, self.disconnect),
            "refresh": Method("For how long they may stay.", requests.Refresh, self.refresh),
            "presence": Method("Who is in a channel.", requests.Channel, self.presence),
            "presence_stats": Method("How many they are.", requests.Channel, self.presence_stats),
            "history": Method("What was published to a channel.", requests.History, self.history),
            "history_remove": Method("Forget it.", requests.Channel, self.history_remove),
            "channels": Method("Channels with subscribers.", requests.Channels, self.channels),
            "rpc": Method("Call one of `functions`.", requests.Rpc, self.rpc),
            "info": Method("The workers, and how much they have to do.", requests.Info, self.info),
            "batch": Method("Many of these at once.", requests.Batch, self.batch),
            **more,
        }
        self.table: Mapping[str, Method] = table
        self._decoders = {name: msgspec.json.Decoder(method.request) for name, method in table.items()}

    def answer(self, name: str, body: bytes) -> bytes:
        """`{"result":...}` or `{"error":...}`; a batch has no result but its `replies`."""
        try:
            body.decode()  # what is passed on unread would be text to clients, who must hang up on anything else
            if name == "batch":
                return self._carry_out(name, body)
            return b'{"result":%s}' % self._carry_out(name, body)
        except UnicodeDecodeError as error:
            return _error(_bad(error))
        except Refused as refused:
            return _error(refused.error)

    def _carry_out(self, name: str, body: bytes | msgspec.Raw) -> bytes:
        method = self.table.get(name)
        if method is None:
            raise Refused(codes.METHOD_NOT_FOUND)
        try:
            return method.carry_out(self._decoders[name].decode(body))
        except (ValueError, RecursionError) as error:
            raise Refused(_bad(error)) from None
        except EngineFailed as error:
            raise Refused(ErrorCode(codes.INTERNAL.code, str(error), True)) from None

    # --- publishing ---

    def publish(self, request: requests.Publish) -> bytes:
        return self._publish(request.channel, _entry(request), request)

    def broadcast(self, request: requests.Broadcast) -> bytes:
        if not request.channels:
            raise ValueError("channels must not be empty")
        entry = _entry(request)
        answers = []
        for channel in request.channels:
            try:
                answers.append(b'{"result":%s}' % self._publish(channel, entry, request))
            except Refused as refused:
                answers.append(_error(refused.error))
            except EngineFailed as error:
                answers.append(_error(ErrorCode(codes.INTERNAL.code, str(error), True)))
        return b'{"responses":[%s]}' % b",".join(answers)

    def _publish(self, channel: str, entry: Entry, request: requests.Publish | requests.Broadcast) -> bytes:
        position = self._node.engine.publish(
            channel,
            entry,
            self._node.rules.options(channel),
            key=request.idempotency_key,
            version=request.version,
            version_epoch=request.version_epoch,
            history=not request.skip_history,
        )
        self._node.figures.published(channel)
        return _position_object(position)

    # --- asking ---

    def presence(self, request: requests.Channel) -> bytes:
        self._options(request.channel, "presence")
        return b'{"presence":%s}' % presence_object(self._node.engine.present(request.channel))

    def presence_stats(self, request: requests.Channel) -> bytes:
        self._options(request.channel, "presence")
        return stats_object(*self._node.engine.presence_stats(request.channel))

    def history(self, request: requests.History) -> bytes:
        options = self._options(request.channel, "history_size")
        limit = options.history_size if request.limit < 0 else min(request.limit, options.history_size)
        since = Position(request.since.offset, request.since.epoch) if request.since is not None else None
        publications, position = self._node.engine.history(request.channel, options, since, limit, request.reverse)
        if since is not None and since.epoch not in ("", position.epoch):
            raise Refused(codes.UNRECOVERABLE_POSITION)
        return history_object(publications, position)

    def history_remove(self, request: requests.Channel) -> bytes:
        self._options(request.channel, "history_size")
        self._node.engine.forget(request.channel)
        return b"{}"

    def channels(self, request: requests.Channels) -> bytes:
        found: dict[str, int] = {}
        for answer in self._node.ask("channels", pattern=request.pattern):
            for channel, count in answer.items():
                found[channel] = found.get(channel, 0) + count
        return encode({"channels": {name: {"num_clients": count} for name, count in found.items()}})

    def info(self, request: requests.Info) -> bytes:
        return encode({"nodes": sorted(self._node.ask("info"), key=lambda node: str(node["name"]))})

    def rpc(self, request: requests.Rpc) -> bytes:
        text = b"" if request.params is UNSET else bytes(request.params)
        return run_function(self._node, request.method, text, ClientInfo("", ""))

    # --- clients ---

    def subscribe(self, request: requests.Subscribe) -> bytes:
        details = msgspec.to_builtins(request)
        claims.check_not_expired(details, time.time())
        options = claims.grant(details).applied_to(self._node.rules.options(request.channel))
        needs_history = request.recover_since is not None or options.force_recovery or options.force_positioning
        if needs_history and not options.history_size:
            raise Refused(codes.NOT_AVAILABLE)
        return self._order("subscribe", request)

    def unsubscribe(self, request: requests.Unsubscribe) -> bytes:
        if request.channel:
            self._node.rules.options(request.channel)
        return self._order("unsubscribe", request)

    def refresh(self, request: requests.Refresh) -> bytes:
        if request.expired or (request.expire_at and request.expire_at <= time.time()):
            expired = requests.Farewell(*codes.CONNECTION_EXPIRED)
            return self.disconnect(
                requests.Disconnect(
                    user=request.user, client=request.client, session=request.session, disconnect=expired
                )
            )
        if request.expire_at is None and request.info is None:
            raise ValueError("one of expired, expire_at and info is required")
        if request.expire_at is not None and self._selects_editors(request):
            self._node.order("collab_refresh", user=request.user, expire_at=request.expire_at)
        return self._order("refresh", request)

    def disconnect(self, request: requests.Disconnect) -> bytes:
        farewell = request.disconnect
        if farewell is None or not farewell.code:
            reason = (farewell and farewell.reason) or codes.FORCE_DISCONNECT.reason
            farewell = requests.Farewell(codes.FORCE_DISCONNECT.code, reason)
        if not 3000 <= farewell.code <= 4999:
            raise ValueError("disconnect.code: 3000 to 4999")
        if self._selects_editors(request):
            self._node.order("collab_disconnect", user=request.user, code=farewell.code, reason=farewell.reason)
        return self._order("disconnect", msgspec.structs.replace(request, disconnect=farewell))

    def _selects_editors(self, request: requests.Disconnect | requests.Refresh) -> bool:
        """Return whether the request applies to a user's collaboration connections, which have no client id."""
        return self._node.settings.collab is not None and bool(request.user) and not (request.client or request.session)

    def _order(self, kind: str, request: requests.ClientSelector) -> bytes:
        """Send a control command to all workers, which execute it (`fastcore_services.realtime.data.control_commands`)."""
        if not (request.user or request.client or request.session):
            raise ValueError("user or client is required")
        if request.client and request.session and request.client != request.session:
            raise ValueError("client and session must name the same connection")
        self._node.order(kind, **msgspec.to_builtins(request))
        return b"{}"

    def batch(self, request: requests.Batch) -> bytes:
        """One after the other, also when `parallel` is asked for: none waits for anything but the store of channels."""
        if len(request.commands) > COMMANDS_MAX:
            raise Refused(codes.LIMIT_EXCEEDED)
        replies = []
        for command in request.commands:
            name, body = next(iter(command.items()), ("", msgspec.Raw(b"{}")))
            try:
                if name == "batch" or len(command) > 1:
                    raise Refused(codes.BAD_REQUEST)
                replies.append(b'{"%s":%s}' % (name.encode(), self._carry_out(name, body)))
            except Refused as refused:
                replies.append(_error(refused.error))
        return b'{"replies":[%s]}' % b",".join(replies)

    def _options(self, channel: str, setting: str) -> "ChannelOptions":
        options = self._node.rules.options(channel)
        if not getattr(options, setting):
            raise Refused(codes.NOT_AVAILABLE)
        return options


def _entry(request: requests.Publish | requests.Broadcast) -> Entry:
    """Raises ValueError."""
    data = claims.json_of({"b64data": request.b64data}, "data")
    if not data:
        if request.data is UNSET:
            raise ValueError("no data")
        data = one_line(bytes(request.data))
    return Entry(data, b"", encode(request.tags) if request.tags else b"")


def _position_object(position: Position) -> bytes:
    return encode({"offset": position.offset, "epoch": position.epoch}) if position.epoch else b"{}"


def _error(error: ErrorCode) -> bytes:
    return b'{"error":%s}' % encode({"code": error.code, "message": error.message})


def _bad(error: Exception) -> ErrorCode:
    return ErrorCode(codes.BAD_REQUEST.code, f"{codes.BAD_REQUEST.message}: {error}")
