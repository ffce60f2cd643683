"""The join and leave events of the embedded engine."""

from unittest.mock import MagicMock

from fastcore.shm import Region
from fastcore_services.realtime.engine.base import EngineError
from fastcore_services.realtime.engine.embedded.presence import EmbeddedPresence
from fastcore_services.realtime.engine.embedded.presence_counts import PresenceCounts
from fastcore_services.realtime.engine.presence_table import PresenceTable

SIZE = 1 << 16


def test_latest_event_of_each_client_is_sent_once_the_channel_table_works_again() -> None:
    region = Region(1 << 23)
    send = MagicMock(side_effect=EngineError("the lock has timed out"))
    presence = EmbeddedPresence(PresenceTable(region, SIZE), PresenceCounts(region, SIZE), send)
    presence.start(MagicMock())
    presence.announce("room", "ann", b"ann joins")
    presence.announce("room", "bob", b"bob joins")
    presence.announce("room", "ann", b"ann leaves")
    send.reset_mock(side_effect=True)
    for _ in range(2):
        presence.remove_orphans()
    presence.stop()
    assert [call.args for call in send.call_args_list] == [("room", b"bob joins"), ("room", b"ann leaves")]
