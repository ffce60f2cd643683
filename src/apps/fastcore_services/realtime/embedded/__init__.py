"""Channels of one machine, in memory that its workers share."""

from fastcore_services.realtime.embedded.engine import EmbeddedEngine, open_history
from fastcore_services.realtime.embedded.idempotency import IdempotencyKeys
from fastcore_services.realtime.embedded.presence import Presence
from fastcore_services.realtime.embedded.presence_counts import PresenceCounts

__all__ = ["EmbeddedEngine", "IdempotencyKeys", "Presence", "PresenceCounts", "open_history"]
