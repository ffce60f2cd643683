"""The state of one client's subscription to one channel."""

from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core.claims import Grant


class Subscription:
    """An active subscription. `slot` is the channel's index in the shared channel table."""

    __slots__ = (
        "channel",
        "expires",
        "info",
        "is_positioned",
        "is_present",
        "is_server_side",
        "joins",
        "options",
        "slot",
    )

    def __init__(
        self,
        channel: str,
        slot: int,
        options: ChannelOptions,
        grant: Grant,
        *,
        is_positioned: bool,
        is_server_side: bool,
    ):
        self.channel = channel
        self.slot = slot
        self.options = options
        self.info = grant.info
        """Channel info (JSON) that other subscribers see in addition to the connection info."""
        self.expires = grant.expires
        """Expiry as Unix time in seconds. 0 means never."""
        self.is_positioned = is_positioned
        """Whether a missed publication forces the client to resubscribe."""
        self.is_server_side = is_server_side
        """Whether the server, rather than the client, created the subscription."""
        self.is_present = False
        """Whether the client is in the channel's presence set."""
        self.joins: int | None = None
        """Channel table index of the internal channel that carries this channel's join and leave events. None if the
        client does not receive these events.
        """


def joins_channel(channel: str) -> str:
    """Return the internal channel for join and leave events. It is separate because only some subscribers want them."""
    return f"\x00joins {channel}"
