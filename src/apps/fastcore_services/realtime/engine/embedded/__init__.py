"""The embedded engine, which keeps channels in memory shared by the workers of one machine."""

from fastcore_services.realtime.engine.embedded.engine import EmbeddedEngine, open_history
from fastcore_services.realtime.engine.embedded.idempotency import IdempotencyKeys
from fastcore_services.realtime.engine.embedded.presence import Presence
from fastcore_services.realtime.engine.embedded.presence_counts import PresenceCounts

__all__ = ["EmbeddedEngine", "IdempotencyKeys", "Presence", "PresenceCounts", "open_history"]
