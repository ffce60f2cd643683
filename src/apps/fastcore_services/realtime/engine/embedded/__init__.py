"""Channels of one machine, in memory that its workers share."""

from fastcore_services.realtime.engine.embedded.engine import EmbeddedEngine, open_history
from fastcore_services.realtime.engine.embedded.idempotency import IdempotencyKeys
from fastcore_services.realtime.engine.embedded.presence import Presence
from fastcore_services.realtime.engine.embedded.presence_counts import PresenceCounts

__all__ = ["EmbeddedEngine", "IdempotencyKeys", "Presence", "PresenceCounts", "open_history"]
