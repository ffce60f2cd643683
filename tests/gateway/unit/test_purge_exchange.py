"""Applying the purge records of other gateways."""

from unittest import mock

from fastcore_services.gateway.sharing import purges
from fastcore_services.gateway.sharing.change_log import Cursor, Page


def test_withdrawal_invalidates_no_local_tag() -> None:
    changes = mock.Mock()
    peers = mock.Mock(outbox_end=0)
    tag = bytes(24)
    peers.stamp.return_value = (0, 0)
    peers.read_outbox.return_value = []
    changes.exchange.side_effect = [
        Page(Cursor(), records, False) for records in ([purges.WITHDRAWN + bytes(16), purges.HARD + tag], [])
    ]
    with mock.patch.object(purges, "SharedCache") as shared:
        shared.return_value.get.return_value = None
        purges.PurgeExchange(changes, peers, b"redis", mock.Mock(), mock.Mock()).flush()
    peers.cache.invalidate_tag.assert_called_once_with(tag, soft=False)
