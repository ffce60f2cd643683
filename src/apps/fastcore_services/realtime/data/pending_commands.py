"""Runs a client's calls to the application in order, and lets the commands that do not depend on them overtake."""

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any

from fastcore._internal.fanout import Reservation
from fastcore_services.realtime.core.codes import PERMISSION_DENIED, CommandError
from fastcore_services.realtime.core.messages import Command

if TYPE_CHECKING:
    from fastcore_services.realtime.data.session import Session

CONCURRENT_MAX = 8  # Concurrent `subscribe` commands per client.
ACTIONS = ("publish", "rpc")  # The commands with which a client changes the application's state.
# Only this many unfinished commands are considered for execution. The socket is not read while a client has more.
WINDOW = 128
COMMAND_BYTES = 512  # Estimated size of the objects of a parsed command.

Completion = Callable[[], bytes]
"""The last part of a command. It runs as an operation of the session, and returns the encoded result."""
BackendCall = Callable[[], bytes | Completion]
"""What a handler returns instead of a result if it has to wait for the application. The call runs in its own greenlet,
concurrently with the session's operations, so only its `Completion` may change the session.
"""
Handler = Callable[["Session", Any], bytes | BackendCall]


@dataclass(slots=True, eq=False)
class PendingCommand:
    kind: str
    command: Command
    channel: str
    reservation: Reservation | None
    received_at: float
    is_started: bool = False
    completion: Completion | None = None
    """Set once the command's backend call has ended."""
    is_revoked: bool = False


class PendingCommands:
    """The unfinished commands of a session, in order of arrival. A session has this object only while there are any.

    A command waits for the earlier ones on its channel. The commands that can call the application run one at a time,
    except that consecutive subscriptions run together. An RPC also waits for all other commands on channels. A
    `refresh` waits for earlier subscriptions, and all later commands wait for it, because webhooks receive its `meta`.
    """

    __slots__ = ("_commands", "_session", "starting")

    def __init__(self, session: Session):
        self._session = session
        self._commands: deque[PendingCommand] = deque()
        self.starting: PendingCommand | None = None

    @property
    def blocks_reading(self) -> bool:
        """Whether the socket must not be read. Reading a Close frame would discard the actions that wait."""
        if len(self._commands) >= WINDOW:
            return True
        return any(pending.kind in ACTIONS and not pending.is_started for pending in self._commands)

    def add(self, kind: str, command: Command) -> PendingCommand:
        """Append a command to the unfinished ones, and charge its memory to the client."""
        if reservation := self._session.reservation:
            reservation.add(COMMAND_BYTES)
        request = getattr(command, kind)
        channel = getattr(request, "channel", "")
        pending = PendingCommand(kind, command, channel, reservation, self._session.received_at)
        self._commands.append(pending)
        return pending

    def execute(self, pending: PendingCommand, handler: Handler) -> bytes:
        """Start or complete a command that `find_ready` has returned. Return its result, or b"" if it has none yet."""
        self.starting = pending
        try:
            if pending.completion is not None:
                return pending.completion()
            result = handler(self._session, getattr(pending.command, pending.kind))
            if isinstance(result, bytes):
                return result
            self.start(pending, call=result)
            return b""
        finally:
            self.starting = None
            # Only a command whose backend call is still running stays pending.
            is_finished = pending.completion is not None or not pending.is_started
            if is_finished:
                self._commands.remove(pending)
                if not self._commands:
                    self._session.pending = None

    def start(self, pending: PendingCommand, call: BackendCall) -> None:
        """Run a command's backend call, and wake the session when the command can be completed."""
        pending.is_started = True
        self._session.node.backend_calls.spawn(self._run, pending, call)

    def _run(self, pending: PendingCommand, call: BackendCall) -> None:
        """Make a backend call, and leave its result or exception for the session to complete the command with."""
        outcome: bytes | Completion | Exception
        try:
            outcome = call()
        except Exception as error:
            outcome = error
        pending.reservation = None  # The next line creates a reference cycle, which would delay the release.
        pending.completion = partial(_complete, pending, outcome)
        if not self._session.is_closed:
            self._session.execute_pending()

    def revoke(self, channel: str) -> None:
        """Fail the subscriptions to `channel` that the application may already have granted. "" means all channels."""
        for pending in self._commands:
            if pending.kind == "subscribe" and pending.is_started and channel in ("", pending.channel):
                pending.is_revoked = True

    def find_ready(self) -> PendingCommand | None:
        """Return the first command that can be started or completed now."""
        earlier_channels: set[str] = set()
        earlier_kinds: Counter[str] = Counter()
        for pending in islice(self._commands, WINDOW):
            if pending.completion is not None:
                return pending
            if not pending.is_started and not self._must_wait(pending, earlier_channels, earlier_kinds):
                return pending
            if pending.channel:
                earlier_channels.add(pending.channel)
            earlier_kinds[pending.kind] += 1
        return None

    def _must_wait(self, pending: PendingCommand, earlier_channels: set[str], earlier_kinds: Counter[str]) -> bool:
        """Return whether `pending` depends on an earlier unfinished command. The class's docstring has the rules."""
        if pending.channel in earlier_channels or "refresh" in earlier_kinds:
            return True
        follows_action = any(kind in earlier_kinds for kind in ACTIONS)
        match pending.kind:
            case "refresh":
                return "subscribe" in earlier_kinds
            case "publish":
                return follows_action or "subscribe" in earlier_kinds
            case "rpc":
                return follows_action or bool(earlier_channels)
            case "subscribe" if follows_action:
                return True
            case "subscribe":
                # Near the channel limit, the outcome depends on that of the earlier commands.
                free_channels = self._session.node.settings.limits.channels - len(self._session.subscriptions)
                return bool(earlier_channels) and earlier_kinds["subscribe"] >= min(CONCURRENT_MAX, free_channels)
        return False


def _complete(pending: PendingCommand, outcome: bytes | Completion | Exception) -> bytes:
    if isinstance(outcome, Exception):
        raise outcome
    if pending.is_revoked:
        raise CommandError(PERMISSION_DENIED, "the server API unsubscribed the client during the authorization")
    return outcome if isinstance(outcome, bytes) else outcome()
