"""A subscription's tag filter and delta compression, for both live and recovered publications."""

import time
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, NamedTuple

from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core import codes, delta
from fastcore_services.realtime.core.codes import CommandError
from fastcore_services.realtime.core.messages import SubscribeRequest
from fastcore_services.realtime.core.read_budget import FILTERED_OVERHEAD_BYTES, OVERHEAD_BYTES
from fastcore_services.realtime.core.tag_filter import TagFilter, compile_filter, publication_tags

if TYPE_CHECKING:
    from fastcore_services.realtime.data.session import Session

# Recovery computes its deltas for a single client. After this time, it sends the remaining payloads in full.
DELTA_SECONDS = 0.01


class DeliveryOptions(NamedTuple):
    """How a subscriber has asked to receive a channel's publications."""

    tag_filter: TagFilter | None = None
    uses_delta: bool = False

    @property
    def read_overhead(self) -> int:
        """The `ReadBudget.overhead` of this subscriber's recovery."""
        return OVERHEAD_BYTES if self.tag_filter is None else FILTERED_OVERHEAD_BYTES

    def apply(self, session: Session, slot: int) -> None:
        """Apply the options to the live publications of the session's subscription in `slot`."""
        if self is not PLAIN:
            encoding = session.node.encodings.delta_encoding(session.wire) if self.uses_delta else None
            session.client.customize(slot, encoding=encoding, filter=self.tag_filter)

    def select(self, publications: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the publications that pass the tag filter."""
        accepts = self.tag_filter
        return (entry for entry in publications if accepts is None or accepts(publication_tags(entry)))

    def rewrite(self, publications: list[bytes], session: Session, options: ChannelOptions) -> list[bytes]:
        """Return consecutive publications from the history in the form that the subscriber expects."""
        if not self.uses_delta:
            return publications
        deadline = time.monotonic() + DELTA_SECONDS
        rewritten = []
        previous = b""
        for entry in publications:
            # Deltas are slow to compute, so the publications after the deadline are sent in full.
            base = previous if time.monotonic() < deadline else b""
            rewritten.append(delta.rewrite_publication(entry, base, session.wire.is_binary, options.delta_publish))
            previous = entry
        return rewritten


PLAIN = DeliveryOptions()


def negotiate(request: SubscribeRequest, options: ChannelOptions) -> DeliveryOptions:
    """Return the delivery options for a subscribe request. Raises CommandError if they are invalid or not allowed.

    Delta compression is only an offer. If the channel does not allow it, the reply tells the client that it is off.
    """
    try:
        if request.delta not in ("", "fossil"):
            raise ValueError(f"`delta` must be fossil, not {request.delta[:20]!r}")
        if request.tf is None:
            return DeliveryOptions(uses_delta=True) if request.delta in options.allowed_delta_types else PLAIN
        if request.delta:
            raise ValueError("a tag filter cannot be combined with delta compression")
        if not options.allow_tags_filter:
            raise ValueError("a tag filter requires the channel option allow_tags_filter")
        return DeliveryOptions(compile_filter(request.tf))
    except ValueError as error:
        raise CommandError(codes.BAD_REQUEST.because(error)) from None
