"""Fixtures for tests of the SDK client against a fake broker."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.tasks.support.fake_broker import (
    FakeBroker,
    ServerConnection,
)


@pytest.fixture
def serve() -> Iterator[Callable[..., FakeBroker]]:
    brokers: list[FakeBroker] = []

    def make(serve: Callable[[ServerConnection], None], **options: Any) -> FakeBroker:
        brokers.append(FakeBroker(serve, **options))
        return brokers[-1]

    yield make
    for broker in brokers:
        broker.close()
