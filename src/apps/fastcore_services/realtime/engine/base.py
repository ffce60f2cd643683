"""What carries publications to all who have subscribed, remembers them, and knows who is where: one interface for one
machine (`embedded`) and for several (`redis`).

Who calls may have to wait: an engine that `waits` is called from greenlets only.
"""

import logging
from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from fastcore.fanout import Client
from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core.publications import Entry, Position

IDEMPOTENCY_SECONDS = 300
"""How long an idempotency key is remembered."""


class Place(NamedTuple):
    """Where a subscription begins: for `Client.follow`."""

    slot: int
    ring: int
    position: Position
    missed: Sequence[bytes] | None
    """Publications between the client's position and this one, if they are all there; else None."""


Gone = Callable[[str, bytes], object]
"""Told of a client whom nobody has said goodbye for, as his worker has died: the channel, and his ClientInfo."""


class EngineFailed(Exception):
    """The store of channels does not answer; it may in a moment."""

    level = logging.ERROR
    """For the log, with whose wish it was."""


class EngineAway(EngineFailed):
    """Nobody reaches it. The log says so once, not for every client."""

    level = logging.DEBUG


class Engine(Protocol):
    waits: bool
    """Whether a call may wait for another machine."""

    def publish(
        self,
        channel: str,
        entry: Entry,
        options: ChannelOptions,
        *,
        key: str = "",
        version: int = 0,
        version_epoch: str = "",
        history: bool = True,
    ) -> Position:
        """Send `entry` to all subscribers, add it to the history if the channel has one, and return its position.

        Args:
            key: An idempotency key. If a publication with it succeeded within IDEMPOTENCY_SECONDS, nothing is sent
                and that publication's position is returned.
            version: The entry is sent only if this exceeds the channel's last version with the same `version_epoch`.

        Raises:
            ValueError: The entry is too long for the ring buffer or the history.
        """

    def push(self, channel: str, message: bytes) -> None:
        """A finished message to all subscribers; nobody remembers it."""

    def subscribe(
        self, client: Client, channel: str, options: ChannelOptions, since: Position | None, limit: int
    ) -> Place:
        """From the place that is answered on, what comes is kept for the client until he follows. since: his position
        when he comes back; at most `limit` publications are fetched."""

    def unsubscribe(self, client: Client, slot: int, channel: str) -> None: ...

    def history(
        self, channel: str, options: ChannelOptions, since: Position | None, limit: int, reverse: bool
    ) -> tuple[list[bytes], Position]:
        """Publications behind `since`, or the first that are left (reverse: before it, the latest first), at most
        `limit`; and where the channel stands. An epoch that is over is for the caller to see."""

    def forget(self, channel: str) -> None:
        """Remove the history; the channel begins a new epoch."""

    def enter(self, channel: str, client: str, info: bytes) -> None:
        """Somebody is there."""

    def leave(self, channel: str, client: str) -> None: ...

    def present(self, channel: str) -> dict[str, bytes]:
        """Client id and ClientInfo of everybody there."""

    def presence_stats(self, channel: str) -> tuple[int, int]:
        """Return the numbers of clients and of distinct users in the channel, without reading its members."""

    def tell(self, message: bytes) -> None:
        """To all workers of all machines, this one included: `heard`."""

    def workers(self) -> int:
        """How many hear what is told."""

    def start(self, heard: Callable[[bytes], None], gap: Callable[[int], None], gone: Gone) -> None:
        """gap: subscribers of the channel with this slot have missed something; it must not wait."""

    def stop(self) -> None: ...
