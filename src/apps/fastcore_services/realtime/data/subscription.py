"""The state of a client's subscriptions."""

from bisect import bisect_left
from operator import attrgetter

import msgspec

from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core.interning import interned
from fastcore_services.realtime.core.publications import Position
from fastcore_services.realtime.data.delivery_options import PLAIN, DeliveryOptions


class Subscription(msgspec.Struct, eq=False, gc=False):
    """An active subscription. `slot` is the channel's index in the shared channel table.

    To save memory, the garbage collector does not track it, so it must not refer to its session.
    """

    channel: str
    slot: int
    options: ChannelOptions
    info: bytes
    """Channel info (JSON) that other subscribers see in addition to the connection info."""
    expires: int
    """Expiry as Unix time in seconds. 0 means never."""
    is_positioned: bool
    """Whether a missed publication forces the client to resubscribe."""
    is_server_side: bool
    """Whether the server, rather than the client, created the subscription."""
    delivery: DeliveryOptions = PLAIN
    is_from_token: bool = False
    """Whether a token created the subscription: the connection token if `is_server_side`, or else its own token."""
    joins: int | None = None
    """The `slot` of the internal channel for join and leave events, or None if the client does not receive them."""
    is_ending: bool = False
    """Whether the server has stopped the delivery for good. The subscription's removal may still be queued."""

    @property
    def presence_set(self) -> str:
        """The name under which the client is registered in the engine's presence, or "" if it is not.

        Without `presence`, join and leave events need a hidden entry, so that a leave event also follows a crash.
        """
        if self.options.presence:
            return self.channel
        return joins_channel(self.channel) if self.options.join_leave else ""

    @property
    def forbids_gaps(self) -> bool:
        """Whether the client must receive every publication or presence event, or else be told to resubscribe."""
        return self.joins is not None or (self.is_positioned and self.options.force_recovery_mode == "stream")

    def ends_after_gap(self, slot: int) -> bool:
        """Return whether the client must resubscribe if messages are missing from the channel at `slot`."""
        return slot == self.joins or (slot == self.slot and self.is_positioned)


class SkippingSubscription(Subscription):
    """A subscription to a channel with history and `slow: latest`. Other subscriptions do not need these fields."""

    start_offset: int = 0
    start_epoch: str = ""

    def start_after(self, position: Position) -> None:
        """Record that the client must not be sent the publications up to `position` from the history."""
        self.start_offset = interned(position.offset)
        self.start_epoch = interned(position.epoch)

    def last_excluded_offset(self, epoch: str) -> int:
        """Return the last such offset in the channel's current `epoch`. A later epoch has only newer publications."""
        return self.start_offset if epoch == self.start_epoch else 0


Subscriptions = tuple[Subscription, ...]
"""A client's subscriptions, sorted by channel. A dict would take 136 bytes more for a client with one subscription."""

_channel_of = attrgetter("channel")


def find_subscription(subscriptions: Subscriptions, channel: str) -> Subscription | None:
    index = bisect_left(subscriptions, channel, key=_channel_of)
    return subscriptions[index] if index < len(subscriptions) and subscriptions[index].channel == channel else None


def with_subscription(subscriptions: Subscriptions, added: Subscription) -> Subscriptions:
    """Return `subscriptions` with `added`, whose channel must not be among them."""
    index = bisect_left(subscriptions, added.channel, key=_channel_of)
    return (*subscriptions[:index], added, *subscriptions[index:])


def without_subscription(subscriptions: Subscriptions, removed: Subscription) -> Subscriptions:
    """Return `subscriptions` without `removed`, which must be among them."""
    index = bisect_left(subscriptions, removed.channel, key=_channel_of)
    return subscriptions[:index] + subscriptions[index + 1 :]


def joins_channel(channel: str) -> str:
    """Return the name of the internal channel that carries the join and leave events of `channel`.

    The events have their own channel because only some subscribers want them.
    """
    return f"\x00joins {channel}"
