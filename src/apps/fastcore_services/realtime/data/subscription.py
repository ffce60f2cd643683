"""One channel of one client."""

from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core.claims import Grant


class Subscription:
    __slots__ = (
        "channel",
        "expires",
        "info",
        "is_given",
        "is_positioned",
        "is_present",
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
        is_given: bool,
    ):
        self.channel = channel
        self.slot = slot
        self.options = options
        self.info = grant.info
        """What others see of him here, besides what they see everywhere."""
        self.expires = grant.expires
        """Seconds since 1970; 0: it does not."""
        self.is_positioned = is_positioned
        """Nothing may be missing."""
        self.is_given = is_given
        """By the server: he did not ask."""
        self.is_present = False
        """Others can see that he is here."""
        self.joins: int | None = None
        """Slot of the channel that says who comes and goes, if he wants to know."""


def joins_channel(channel: str) -> str:
    """Who comes and goes is said here: only some subscribers want to know."""
    return f"\x00joins {channel}"
