"""A pytest plugin that sets up Django, and empties the broker before each test."""

from collections.abc import Iterator

import django
import pytest

from fastcore_client.client import Client
from fastcore_client.django import app

django.setup()


@pytest.fixture(autouse=True)
def broker() -> Iterator[Client]:
    """A worker's connection to the broker."""
    with Client(app.settings.url, wid="test") as client:
        client.call("FLUSH")
        yield client
