"""The engine interfaces: a broker for publications and history, presence, and control messages between workers.

`embedded` implements them for one machine and `redis` for several. An engine with `may_block` set must be called only
from greenlets.
"""

import logging
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Literal, NamedTuple, Protocol

import msgspec

from fastcore._internal.fanout import Client
from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core.publications import Entry, Position
from fastcore_services.realtime.core.read_budget import ReadBudget
from fastcore_services.realtime.engine.streams import StreamStore

LEASE_SECONDS = 6.0
"""How long a command can have to wait for a worker that has lost its backend, is frozen or has been killed."""
CONTROL_CHANNEL = "\x00workers"  # The NUL prefix makes this channel inaccessible to clients.
IDEMPOTENCY_SECONDS = 300
"""How long an idempotency key is remembered."""


class Publication(msgspec.Struct):
    """A message for one or more channels of the same namespace."""

    channels: list[str]
    entry: Entry
    options: ChannelOptions
    key: str = ""
    """An idempotency key. A channel that got a publication with it within IDEMPOTENCY_SECONDS gets nothing, and reports
    the position of that one.
    """
    version: int = 0
    """An optional number from the publisher. The entry is dropped as outdated unless this exceeds the last one."""
    version_epoch: str = ""
    """Identifies the publisher's version sequence. Different sequences are not compared."""
    skip_history: bool = False

    @property
    def history_size(self) -> int:
        return 0 if self.skip_history else self.options.history_size


Outcome = tuple[int, int] | Exception
"""A channel's (offset, epoch) after a publication, or (0, 0) without history. A failure is an EngineError, or a
ValueError if the entry is too long for the ring buffer or the history.
"""


class Cursor(NamedTuple):
    """The point at which message delivery to a new subscriber starts.

    `slot` is the channel's numeric ID, `ring` is a position in the shared buffer of outgoing messages, and `position`
    is the corresponding position in the channel's history.
    """

    slot: int
    ring: int
    position: Position
    missed: Sequence[bytes] | None
    """The publications that a resubscribing client has missed, up to `position`. None if the client did not request
    recovery, or if they cannot all be recovered.
    """


BackboneState = Literal["up", "degraded", "down"]
BACKBONE_STATES: tuple[BackboneState, ...] = ("up", "degraded", "down")


class BackboneHealth(NamedTuple):
    """Whether a worker can use the store through which it shares channels with other workers."""

    state: BackboneState = "up"
    """"down" if no channel works, and "degraded" if there is any other problem."""
    problems: Sequence[str] = ()
    is_ready: bool = True
    """False if the backbone has been down for so long that the worker should get no new clients."""


OrphanHandler = Callable[[str, bytes], object]
"""Called with the channel and encoded ClientInfo of each presence entry that is removed without a client."""


class EngineError(Exception):
    """An operation on the pub/sub backend (shared memory or Redis) failed. A retry may succeed."""

    level = logging.ERROR
    """The level at which callers log this error."""


class EngineBusyError(EngineError):
    """A command got no reply in time, or too many earlier ones have none. Redis itself may be healthy."""


class EngineUnavailableError(EngineError):
    """Redis is unreachable. The outage is logged once, so callers log this error only at debug level."""

    level = logging.DEBUG


class Broker(Protocol):
    """Delivers publications and stores their history. Operations raise EngineError if the store fails."""

    def publish(self, publications: list[Publication]) -> list[list[Outcome]]:
        """Send the publications in order, add them to the histories, and return the outcome in each of their channels.

        With more than one channel in total, or with an idempotency key, this may let other greenlets run.
        """

    def send(self, channel: str, message: bytes) -> None:
        """Send bytes to the channel's subscribers and listeners on all workers, without adding them to the history.

        Raises ValueError if they are too long.
        """

    def listen(self, channel: str, on_message: Callable[[bytes], None]) -> Callable[[], None]:
        """Call `on_message` with each message that any worker passes to `send`, and return a function that stops it.

        This never blocks, and `on_message` must not block either. A worker can have one listener per channel. Messages
        are lost during an outage, after which the subscription is restored.
        """

    def subscribe(
        self, client: Client, channel: str, options: ChannelOptions, since: Position | None, budget: ReadBudget
    ) -> Cursor:
        """Subscribe `client` to `channel`, and return its starting position and any publications that it has missed.

        No message is delivered until the caller passes that position to `Client.follow`. `Client.unsubscribe` ends
        the subscription.

        Args:
            since: The client's last position, if it requests recovery.
            budget: Recovery fails if the missed publications exceed it.
        """

    def history(
        self,
        channel: str,
        options: ChannelOptions,
        since: Position | None,
        limit: int,
        reverse: bool,
        budget: ReadBudget | None = None,
    ) -> tuple[list[bytes], Position]:
        """Return up to `limit` publications and the channel's current position.

        The publications are those after `since`, or the oldest ones if it is None. With `reverse`, they are those
        before `since`, newest first. The caller must check that `since` belongs to the current epoch.
        The list ends early if it uses up `budget`.
        """

    def remove_history(self, channel: str) -> None:
        """Delete the channel's stored publications. Its epoch and offset continue, so subscribers notice nothing."""


FIRST_ENTRY = b'\x00{"type":"reset","user":"","time_ms":%d}'
"""The workers of version 0.1.0 can share a schedule during an upgrade, and require the prefix and `user`."""

ScheduleChange = tuple[bytes, int, int | None]
"""An entry's name, its new state, and the milliseconds after which it is due again, or None to delete it."""


class Schedule(Protocol):
    """Named entries with a state (0 to 3) and a due time, which all workers share. Operations raise EngineError.

    A schedule begins with one entry that is due, whose name is FIRST_ENTRY with the time of that beginning. If the
    store loses the schedule, the next operation begins a new one, and `Presence.on_change` reports all channels again.
    """

    def touch(self, delays: Mapping[bytes, int]) -> None:
        """Mark each entry as touched, and make it due within its delay in milliseconds. A new entry has state 0."""

    def lag(self) -> int:
        """Return for how many milliseconds the oldest entry has been due, or 0 if none is."""

    def claim(self, limit: int) -> tuple[int, list[tuple[bytes, int, bool]]]:
        """Take the lease on the schedule, unless nothing is due or another worker has it.

        Returns the Unix time in milliseconds, and the name, state and mark of up to `limit` entries that have been due
        longest. Their marks are cleared.
        """

    def update(self, changes: Iterable[ScheduleChange], *, release: bool) -> None:
        """Change claimed entries, and renew or `release` the lease. An entry that was touched meanwhile stays due."""


class Presence(Protocol):
    """Records which clients are in each channel. Operations raise EngineError if the store fails.

    A change takes effect in this worker's table at once. The engine brings its store in line with that table, however
    often the store fails.
    """

    on_change: Callable[[str, str], object]
    """Called with each channel that this worker may have made occupied or empty, and the `account` that was passed to
    `add` or `remove`, or else "". It must not block.
    """
    on_restore: Callable[[str, bytes], object]
    """Called with the channel and encoded ClientInfo of each entry that the store had lost, once it is back."""

    def add(self, channel: str, client: str, info: bytes, *, wait: bool = True, account: str = "") -> None:
        """Add the client to the channel's presence set, or replace its `info`, which is an encoded ClientInfo.

        With `wait`, all workers see the entry when this returns. Without, it fails only if the table is full. After
        an error the entry may exist, so the caller must remove it.
        """

    def remove(self, channel: str, client: str, *, account: str = "", announce: Callable[[], object] = bool) -> None:
        """Remove the client from the channel's presence set. This never blocks or fails.

        If there was an entry, `announce` is called once `get` no longer returns it, or the store has failed.
        """

    def announce(self, channel: str, client: str, message: bytes) -> None:
        """Send a join or leave event to the subscribers of `channel`. This never blocks or fails.

        The event is retried until it has been sent, or until a later one about the same client replaces it.
        """

    def record_events(self, channel: str) -> AbstractContextManager[list[bytes]]:
        """Collect the events that this worker receives for the subscribers of `channel` during a `with` block."""

    def flush(self, channel: str) -> None:
        """Wait until the store has processed this worker's changes and events for the channel, or has failed."""

    def remove_orphans(self) -> None:
        """Remove the entries of this machine's dead workers. This never blocks or fails."""

    def get(self, channel: str) -> dict[str, bytes]:
        """Return the encoded ClientInfo of each client in the channel, by client ID."""

    def stats(self, channel: str) -> tuple[int, int]:
        """Return the numbers of clients and of distinct users in the channel. This is cheaper than `get`."""

    def lifetimes(self, channels: Sequence[str]) -> dict[str, int]:
        """Return 0 for each empty channel, and for the others the milliseconds after which a crash could empty them."""

    def open_schedule(self, lease_ms: int) -> Schedule:
        """Return the schedule that is stored with presence. A dead worker keeps its lease for at most `lease_ms`."""

    def stop(self) -> None:
        """Remove this worker's entries. Call it before `Engine.stop`."""


class Recipients(NamedTuple):
    """The workers whose replies are awaited, by number or by ID."""

    number: int = 0
    ids: frozenset[str] = frozenset()

    def are_among(self, workers: Collection[str]) -> bool:
        return len(workers) >= self.number and self.ids.issubset(workers)


class Control(Protocol):
    """Carries messages between the workers of all machines. Operations raise EngineError if the store fails."""

    worker: str
    """This worker's ID in `Recipients`."""
    address: str
    """The name under which `reply` reaches this worker."""

    def broadcast(self, message: bytes) -> None:
        """Send a control message to all workers on all machines, including this one."""

    def broadcast_command(self, command: bytes, revokes: bool) -> None:
        """Like `broadcast`, but a worker that is cut off receives `command`, a JSON object, when it reconnects.

        If the command `revokes` access, it also survives a failover, but may then arrive after later commands.
        """

    def reply(self, address: str, message: bytes) -> None:
        """Send a control message to the worker at `address`, or to all if that is empty. This never blocks."""

    def await_workers(self) -> None:
        """Wait until this worker receives control messages, and the others have had time to return from an outage."""

    def delivering_workers(self) -> Recipients:
        """Return the workers that may be delivering publications, and this one.

        Any other worker executes the commands that have been sent so far before it delivers one again.
        """


class Engine(Protocol):
    """The four parts of one backend, and the health and lifetime that they share."""

    may_block: bool
    """Whether a call can block on network I/O."""

    @property
    def broker(self) -> Broker: ...

    @property
    def presence(self) -> Presence: ...

    @property
    def control(self) -> Control: ...

    @property
    def streams(self) -> StreamStore: ...

    def health(self) -> BackboneHealth:
        """Return the state of this worker's backbone. This never blocks."""

    def lease(self, name: str, holder: str, seconds: float) -> bool:
        """Implement `problems.webhook.Lease` for the servers that share this backbone."""

    def await_parity(self) -> None:
        """Wait until this worker's backbone is in as good a state as that of the machine's other workers.

        Raises:
            EngineError: That takes too long, so this worker should not replace them.
        """

    def start(self, on_control: Callable[[bytes], None], on_orphan: OrphanHandler) -> None:
        """Start the pub/sub backend and register its event callbacks.

        Args:
            on_control: Called with each message from `Control.broadcast`.
            on_orphan: Called for each presence entry that is removed because its worker has died, or because the
                store had lost its removal.
        """

    def stop(self) -> None:
        """Release the engine's resources."""
