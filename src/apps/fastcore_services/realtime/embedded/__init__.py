"""Channels of one machine, in memory that its workers share."""

from fastcore_services.realtime.embedded.engine import EmbeddedEngine as EmbeddedEngine
from fastcore_services.realtime.embedded.presence import Presence as Presence
from fastcore_services.realtime.embedded.presence_counts import PresenceCounts as PresenceCounts
