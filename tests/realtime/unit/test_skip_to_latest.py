"""A subscription that the server ends while `slow: latest` is resubscribing it."""

from unittest.mock import Mock

import pytest

from fastcore_services.realtime.config.settings import ChannelOptions
from fastcore_services.realtime.core.publications import Position
from fastcore_services.realtime.data import subscription_handlers
from fastcore_services.realtime.data.subscription import SkippingSubscription
from fastcore_services.realtime.engine.base import Cursor


@pytest.mark.parametrize("revoked", ["never", "while queued", "while reading the history"])
def test_revoked_subscription_receives_no_further_publication(revoked: str) -> None:
    subscription = SkippingSubscription("news", 1, ChannelOptions(), b"", 0, False, False)
    session = Mock(subscriptions=(subscription,))  # Its `submit` runs nothing, as if the operations were still queued.
    session.subscription.return_value = subscription
    session.node.engine.broker.subscribe.return_value = Cursor(1, 0, Position(1, "epoch"), None)

    def read_history(*arguments: object, **options: object) -> tuple[list[bytes], Position]:
        if revoked == "while reading the history":
            subscription_handlers.revoke(session, "news")
        return [b'{"data":1,"offset":1}'], Position(1, "epoch")

    session.node.engine.broker.history = read_history
    if revoked == "while queued":
        subscription_handlers.revoke(session, "news")
    subscription_handlers.skip_to_latest(session, subscription)
    assert session.push.called == session.schedule_delivery.called == (revoked == "never")
