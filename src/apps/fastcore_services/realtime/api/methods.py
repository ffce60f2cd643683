"""The methods of the server API. Each returns its `result` as encoded JSON, or raises CommandError."""

import logging
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from contextvars import ContextVar
from functools import partial
from itertools import chain, groupby
from typing import Any, NamedTuple

import gevent.pool
import msgspec

from fastcore_services.common.runtime.time_slice import in_chunks, paced
from fastcore_services.realtime.api import requests
from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core import claims, codes, lenient_json, payloads
from fastcore_services.realtime.core.client_address import client_address
from fastcore_services.realtime.core.codes import CloseReason, CommandError, ErrorCode
from fastcore_services.realtime.core.messages import UNSET, encode, one_line
from fastcore_services.realtime.core.publications import USE_DELTA, Entry, stored_payload
from fastcore_services.realtime.data import messenger
from fastcore_services.realtime.data.node import Node
from fastcore_services.realtime.data.request_handlers import presence_object, publication_of, read_history, stats_object
from fastcore_services.realtime.engine.base import EngineError, Outcome, Publication
from fastcore_services.realtime.streams.writing import StreamWriter

CHUNK = 512  # Channels that are validated or reported between two checks of the time slice.
CONCURRENT_MAX = 256  # Commands of a batch that wait for Redis or for other workers at the same time.
POSITION = b'{"offset":%d,"epoch":"%08x"}'
RESPONSE = b'{"result":%s}' % POSITION
PUBLISHING = ("publish", "broadcast")
CONFIRMED = ("subscribe", "unsubscribe", "disconnect", "refresh")  # These wait until all workers have applied them.
HAS_WAITED = "fastcore.has_waited"  # The key in the environ of a request that has waited for a worker in vain.
IMPATIENT_SECONDS = 0.02  # How long its further commands wait, so that a frozen worker cannot hold up a batch for long.
NUMBERED = (  # The methods of `/api`, in the order of their numbers.
    "publish broadcast unsubscribe disconnect presence presence_stats history history_remove channels info rpc "
    "subscribe refresh"
)
FAILURES = (CommandError, EngineError, ValueError, RecursionError)

Command = tuple[str, bytes | msgspec.Raw]
"""The name of a method, and the body of its request."""
Report = Callable[[list[list[Outcome]]], bytes]
"""Returns the result of a broadcast, given the outcomes of the list of publications to which it was added."""

# The WSGI environ of the request that this greenlet executes. The caller's address is looked up only for a refusal.
_environ: ContextVar[dict[str, Any]] = ContextVar("environ")


class Method(NamedTuple):
    """An API method: its OpenAPI summary, request type and handler."""

    summary: str
    request: type[Any]
    handler: Callable[[Any], bytes]


class Methods:
    """Decodes and executes server API requests. `table` maps method names to methods."""

    def __init__(self, node: Node, extra_methods: Mapping[str, Method]):
        self._node = node
        self._stream_writer = StreamWriter(node.engine.streams, node.settings.streams, node.metrics)
        self.table = {
            "publish": Method("Publish a message to a channel.", requests.Publish, self.publish),
            "broadcast": Method("Publish one message to several channels.", requests.Broadcast, self.broadcast),
            "stream_write": Method("Append events to streams.", requests.StreamWrite, self.stream_write),
            "subscribe": Method("Subscribe a user's clients to a channel.", requests.Subscribe, self.subscribe),
            "unsubscribe": Method("Unsubscribe a user's clients.", requests.Unsubscribe, self.unsubscribe),
            "disconnect": Method("Disconnect a user's clients.", requests.Disconnect, self.disconnect),
            "refresh": Method("Update the expiry or info of a user's clients.", requests.Refresh, self.refresh),
            "presence": Method("List the clients in a channel.", requests.Channel, self.presence),
            "presence_stats": Method("Count a channel's clients and users.", requests.Channel, self.presence_stats),
            "history": Method("Read a channel's history.", requests.History, self.history),
            "history_remove": Method("Delete a channel's history.", requests.Channel, self.history_remove),
            "channels": Method("List the channels that have subscribers.", requests.Channels, self.channels),
            "info": Method("Return statistics for each worker.", requests.Info, self.info),
            "batch": Method("Execute several methods in one request.", requests.Batch, self.batch),
            **extra_methods,
        }
        self._sequential = {
            "batch",
            "stream_write",
            *extra_methods,
        }  # Their commands take several steps, which must not overlap.
        self._batchable = self.table.keys() - {"batch"}
        self._decoders = {name: msgspec.json.Decoder(method.request) for name, method in self.table.items()}

    def handle(self, name: str, body: bytes, environ: dict[str, Any]) -> bytes:
        """Execute a method, and return the response body: `{"result":...}`, `{"error":...}` or a batch's replies."""
        _environ.set(environ)
        try:
            # Validate the UTF-8. Payloads are forwarded unparsed in WebSocket text frames, and clients disconnect on
            # invalid text.
            body.decode()
        except UnicodeDecodeError as error:
            return _error(self._refuse(name, error))
        result = self._execute((name, body))
        if isinstance(result, ErrorCode):
            return _error(result)
        return result if name == "batch" else b'{"result":%s}' % result

    def handle_legacy(self, body: bytes, environ: dict[str, Any]) -> bytes:
        """Execute the commands of a request to `/api`, and return one line per reply.

        Raises ValueError or RecursionError if the body is malformed. No command is executed in that case.
        """
        body.decode()  # This validates the UTF-8, as in `handle`.
        commands = lenient_json.decode_lines(msgspec.json.Decoder(requests.LegacyCommand), body)
        if not commands:
            raise ValueError("the body must have at least one command")
        _environ.set(environ)
        # A command may give its method as a name or as a number.
        names_by_number: dict[int | str, str] = dict(enumerate(NUMBERED.split()))
        calls: list[Command] = []
        for command in commands:
            name = names_by_number.get(command.method, str(command.method).lower())
            calls.append((name, encode(command.params)))
        replies = []
        for command, result in zip(commands, self._execute_all(calls), strict=True):
            reply = _error(result) if isinstance(result, ErrorCode) else b'{"result":%s}' % result
            if command.id:
                reply = b'{"id":%d,%s' % (command.id, reply[1:])  # The ID becomes the first member.
            replies.append(reply)
        return b"\n".join(replies)

    def _decode(self, name: str, body: bytes | msgspec.Raw) -> Any:
        if not name:
            raise CommandError(codes.BAD_REQUEST, "a command must name only one method")
        if name not in self.table:
            raise CommandError(codes.METHOD_NOT_FOUND, f"the method {name!r} does not exist")
        return lenient_json.decode(self._decoders[name], body)

    def _execute(self, command: Command) -> bytes | ErrorCode:
        """Decode and execute one command. Return its encoded result, or the error with which it was refused."""
        name, _ = command
        request = None
        try:
            request = self._decode(*command)
            return self.table[name].handler(request)
        except FAILURES as error:
            # The refusal is logged with the channel and user, if the request was decoded and has them.
            channel = getattr(request, "channel", "")
            user = getattr(request, "user", "") or ""
            return self._refuse(name, error, channel, user)

    def _execute_in_greenlet(self, environ: dict[str, Any], command: Command) -> bytes | ErrorCode:
        _environ.set(environ)
        return self._execute(command)

    def _execute_all(self, commands: list[Command]) -> list[bytes | ErrorCode]:
        """Execute the commands in order. Consecutive ones of the same method do not wait for each other's replies."""
        results: list[bytes | ErrorCode] = []
        for name, consecutive in groupby(paced(commands), _run_name):
            if name == "publish":
                results += self._publish_all(consecutive)
            elif name in CONFIRMED or (self._node.engine.may_block and name not in self._sequential):
                # These commands wait for other workers or for Redis, so they run concurrently.
                execute = partial(self._execute_in_greenlet, _environ.get())
                results += gevent.pool.Pool(CONCURRENT_MAX).map(execute, list(consecutive))
            else:
                results += map(self._execute, consecutive)
        return results

    def _refuse(self, name: str, cause: Exception, channel: str = "", user: str = "") -> ErrorCode:
        """Log why the method `name` failed, and return the error for the response."""
        level = logging.INFO
        name = name if name in self.table else "batch"  # An unknown name is the caller's text, so it is not logged.
        if isinstance(cause, CommandError):
            error = cause.error
            detail = cause.detail
        elif isinstance(cause, EngineError):
            error = codes.INTERNAL._replace(message=str(cause))
            detail = str(cause)
            level = cause.level
        else:
            error = codes.BAD_REQUEST.because(cause)
            detail = str(cause)
        address = client_address(_environ.get(), self._node.settings.trusted_proxies)
        self._node.refusals.record(
            f"api.{name}", error.code, detail, address=address, level=level, channel=channel, user=user
        )
        return error

    # --- publishing ---

    def publish(self, request: requests.Publish) -> bytes:
        publication = self._single(request)
        [[outcome]] = self._node.engine.broker.publish([publication])
        return self._position(publication, outcome)

    def _single(self, request: requests.Publish) -> Publication:
        return publication_of(request, [request.channel], _entry(request), self._node.rules.options(request.channel))

    def _position(self, publication: Publication, outcome: Outcome) -> bytes:
        if isinstance(outcome, Exception):
            raise outcome
        self._node.metrics.published(publication.channels)
        _, epoch = outcome
        return POSITION % outcome if epoch else b"{}"

    def broadcast(self, request: requests.Broadcast) -> bytes:
        publications: list[Publication] = []
        report = self._plan(request, publications)
        return report(self._node.engine.broker.publish(publications))

    def _publish_all(self, commands: Iterable[Command]) -> list[bytes | ErrorCode]:
        """Execute `publish` and `broadcast` commands with one call of the broker, and return their results in order."""
        publications: list[Publication] = []
        # Each command gets a plan: the index of its publication for `publish`, the function that builds the result for
        # `broadcast`, or the error if the command is invalid.
        plans: list[int | Report | ErrorCode] = []
        for name, body in commands:
            try:
                if name == "broadcast":
                    plans.append(self._plan(self._decode(name, body), publications))
                else:
                    publications.append(self._single(self._decode(name, body)))
                    plans.append(len(publications) - 1)
            except FAILURES as error:
                plans.append(self._refuse(name, error))
        outcomes = self._node.engine.broker.publish(publications)
        results: list[bytes | ErrorCode] = []
        for plan in paced(plans):
            if isinstance(plan, int):
                publication = publications[plan]
                outcome = outcomes[plan][0]  # The publication has one channel.
                if isinstance(outcome, Exception):
                    results.append(self._refuse("publish", outcome, publication.channels[0]))
                else:
                    results.append(self._position(publication, outcome))
            elif isinstance(plan, ErrorCode):
                results.append(plan)
            else:
                results.append(plan(outcomes))
        return results

    def _plan(self, request: requests.Broadcast, publications: list[Publication]) -> Report:
        """Validate a broadcast, and append one publication per namespace to `publications`.

        Returns the function that builds the broadcast's result from the outcomes of all `publications`.
        """
        if not request.channels:
            raise ValueError("channels must not be empty in a broadcast request")
        entry = _entry(request)
        options_of = self._node.rules.options
        index_by_options: dict[int, int] = {}  # By the `id` of a namespace's options.
        channel_plans: list[int | ErrorCode] = []  # For each channel, the index of its publication, or why it has none.
        # `in_chunks` lets other greenlets run between the chunks of a long list.
        for channel in chain.from_iterable(in_chunks(request.channels, CHUNK)):
            try:
                options = options_of(channel)
            except CommandError as error:
                channel_plans.append(self._refuse("broadcast", error, channel))
                continue
            index = index_by_options.get(id(options))
            if index is None:
                index = len(publications)
                index_by_options[id(options)] = index
                publications.append(publication_of(request, [], entry, options))
            publications[index].channels.append(channel)
            channel_plans.append(index)

        def report(outcomes: list[list[Outcome]]) -> bytes:
            responses = {
                index: iter(self._responses(publications[index], outcomes[index]))
                for index in index_by_options.values()
            }
            # The responses are grouped by publication. Merge them back into the order of the request. Each channel's
            # plan is the index of its publication, or the error with which it was refused.
            ordered = [next(responses[plan]) if isinstance(plan, int) else _error(plan) for plan in channel_plans]
            return b'{"responses":[%s]}' % b",".join(ordered)

        return report

    def _responses(self, publication: Publication, outcomes: list[Outcome]) -> list[bytes]:
        """Return the encoded response for each channel of a broadcast, and count the successful ones in the metrics."""
        results: list[bytes] = []
        for chunk in in_chunks(publication.channels, CHUNK):
            published = []
            start = len(results)
            for channel, outcome in zip(chunk, outcomes[start : start + CHUNK], strict=True):
                if isinstance(outcome, tuple):  # A success is (offset, epoch). Without history, the epoch is 0.
                    _, epoch = outcome
                    results.append(RESPONSE % outcome if epoch else b'{"result":{}}')
                    published.append(channel)
                else:
                    results.append(_error(self._refuse("broadcast", outcome, channel)))
            if published:
                self._node.metrics.published(published)
        return results

    def stream_write(self, request: requests.StreamWrite) -> bytes:
        receipts = self._stream_writer.write(request.batches)
        return encode({"receipts": receipts, "max_bytes": self._node.settings.streams.max_bytes})

    # --- queries ---

    def presence(self, request: requests.Channel) -> bytes:
        self._options(request.channel, "presence")
        return b'{"presence":%s}' % presence_object(self._node.engine.presence.get(request.channel))

    def presence_stats(self, request: requests.Channel) -> bytes:
        self._options(request.channel, "presence")
        return stats_object(*self._node.engine.presence.stats(request.channel))

    def history(self, request: requests.History) -> bytes:
        options = self._options(request.channel, "history_size")
        return read_history(self._node, request.channel, options, request.since, request.limit, request.reverse)

    def history_remove(self, request: requests.Channel) -> bytes:
        self._options(request.channel, "history_size")
        self._node.engine.broker.remove_history(request.channel)
        return b"{}"

    def channels(self, request: requests.Channels) -> bytes:
        totals: Counter[str] = Counter()
        for counts in self._node.messenger.query("channels", pattern=request.pattern):
            totals.update(counts)
        return encode({"channels": {name: {"num_clients": count} for name, count in totals.items()}})

    def info(self, request: requests.Info) -> bytes:
        nodes = self._node.messenger.query("info")
        return encode({"nodes": sorted(nodes, key=lambda node: str(node["name"]))})

    # --- clients ---

    def subscribe(self, request: requests.Subscribe) -> bytes:
        details = msgspec.to_builtins(request)
        # The next three calls only validate the request, so that the caller gets the error.
        claims.check_not_expired(details, time.time())
        claims.grant(details)
        self._node.rules.options(request.channel)
        if request.label_filter or not (request.user or request.client or request.session):
            raise ValueError("the request must select its clients with `user`, `client` or `session`, and no filter")
        return self._apply([_client_command("subscribe", request)])

    def unsubscribe(self, request: requests.Unsubscribe) -> bytes:
        if request.channel:
            self._node.rules.options(request.channel)
        return self._apply([_client_command("unsubscribe", request)])

    def refresh(self, request: requests.Refresh) -> bytes:
        """Change the expiry or info of the selected clients, or disconnect them if the request expires them now."""
        if request.expired or (request.expire_at and request.expire_at <= time.time()):
            return self._disconnect(request, codes.CONNECTION_EXPIRED, whitelist=[])
        if request.expire_at is None and request.info is None:
            lenient_json.log_ignored("a refresh request without `expired`, `expire_at` or `info`")
        commands = [_client_command("refresh", request)]
        if request.expire_at is not None and self._selects_editors(request):
            commands.append(("collab_refresh", {"user": request.user, "expire_at": request.expire_at}))
        return self._apply(commands)

    def disconnect(self, request: requests.Disconnect) -> bytes:
        close_reason = CloseReason.requested(request.disconnect.code, request.disconnect.reason)
        return self._disconnect(request, close_reason, request.whitelist)

    def _disconnect(self, request: requests.ClientSelector, close_reason: CloseReason, whitelist: list[str]) -> bytes:
        commands = [_client_command("disconnect", request, disconnect=close_reason._asdict(), whitelist=whitelist)]
        if self._selects_editors(request):
            commands.append(("collab_disconnect", {"user": request.user, **close_reason._asdict()}))
        return self._apply(commands)

    def _selects_editors(self, request: requests.ClientSelector) -> bool:
        """Return whether a disconnect or refresh request also applies to collaborative editing (Yjs) connections.

        Those connections have no client ID, so only a request for all of a user's connections includes them.
        """
        if self._node.settings.collab is None:
            return False
        return bool(request.user) and not request.client and not request.session

    def _apply(self, commands: list[messenger.Command]) -> bytes:
        """Return once all workers have applied the commands. Raises EngineError if that is not known."""
        environ = _environ.get()
        # After one command of this request has timed out, the others get only a short timeout. A stuck worker would
        # otherwise delay a batch once for each command.
        seconds = IMPATIENT_SECONDS if HAS_WAITED in environ else messenger.CONFIRM_SECONDS
        try:
            self._node.messenger.execute(commands, seconds)
        except messenger.UnconfirmedError:
            environ[HAS_WAITED] = True
            raise
        return b"{}"

    def batch(self, request: requests.Batch) -> bytes:
        """Execute a batch of commands, and return their replies as JSON. `parallel` lets them be grouped by method."""
        # `in_chunks` lets other greenlets run during a long batch.
        commands = [self._batch_command(each) for (each,) in in_chunks(request.commands, 1)]
        order = list(range(len(commands)))
        if request.parallel:
            # The methods run in the order of their first appearance.
            names = [name for name, _ in commands]
            ranks = {name: rank for rank, name in enumerate(dict.fromkeys(names))}
            order.sort(key=lambda index: ranks[names[index]])
        results = self._execute_all([commands[index] for index in order])
        replies = [b""] * len(commands)
        for index, result in zip(order, results, strict=True):
            name = commands[index][0].encode()
            replies[index] = _error(result) if isinstance(result, ErrorCode) else b'{"%s":%s}' % (name, result)
        return b'{"replies":[%s]}' % b",".join(replies)

    def _batch_command(self, members: dict[str, msgspec.Raw]) -> Command:
        """Return the command in an entry of a batch. Several are an error, because all but one would be lost."""
        named = lenient_json.lowercase_names(members).items()
        found = [(name, body) for name, body in named if name in self._batchable and bytes(body) != b"null"]
        # An invalid entry becomes a command that `_decode` refuses. It reports the empty name as ambiguous, and the
        # list of members in parentheses as an unknown method.
        if len(found) > 1:
            return "", b""
        if not found:
            return f"({', '.join(members)})", b""
        return found[0]

    def _options(self, channel: str, setting: str) -> ChannelOptions:
        options = self._node.rules.options(channel)
        if not getattr(options, setting):
            raise CommandError(codes.NOT_AVAILABLE, f"{setting} is not set for the channel")
        return options


def _client_command(kind: str, request: requests.ClientSelector, **details: Any) -> messenger.Command:
    """Return the command that makes each worker apply `request` to the clients that it selects."""
    if request.user is None and not (request.client or request.session):  # A misspelled name must not cancel a ban.
        raise ValueError("the request must set `user`, `client` or `session` to select the connections")
    return kind, msgspec.to_builtins(request) | details


def _run_name(command: Command) -> str:
    """Return the name by which consecutive commands are grouped. All publishing methods share one."""
    name, _ = command
    return "publish" if name in PUBLISHING else name


def _entry(request: requests.Publish | requests.Broadcast) -> Entry:
    """Build the publication from a request. Raises ValueError if its data is missing or invalid."""
    if request.b64data:
        data, extra = stored_payload(*payloads.from_bytes(request.b64data))
    elif request.data is not UNSET:
        data = one_line(bytes(request.data))
        extra = b""
    else:
        raise ValueError("data or b64data is required to publish a message")
    tags = encode(request.tags) if request.tags else b""
    if request.delta:
        extra += USE_DELTA
    return Entry(data, info=b"", tags=tags, extra=extra)


def _error(error: ErrorCode) -> bytes:
    return b'{"error":%s}' % encode({"code": error.code, "message": error.message})
