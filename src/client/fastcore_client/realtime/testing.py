"""A test double of the real-time server."""

import os
from typing import Any, NamedTuple, Self

import msgspec

from fastcore_client._internal import django_commits
from fastcore_client.realtime import settings
from fastcore_client.realtime.server_api import ServerApi
from fastcore_client.realtime.webhooks import SECRET_HEADER


class Publication(NamedTuple):
    """What the subscribers of one channel would have received. `data` has been through JSON."""

    channel: str
    data: Any
    event: str | None = None


class FakeServer(ServerApi):
    """Replaces the server, and the environment variables that describe it, during a `with` block."""

    def __init__(self) -> None:
        self.secret = os.urandom(32).hex()
        """Serves as the API key, the token secret and the webhook secret."""
        super().__init__(["http://realtime.invalid"], self.secret)
        self.webhook_headers = {SECRET_HEADER: self.secret}
        """The HTTP headers with which a test calls the application's webhooks."""
        self.published: list[Publication] = []
        self.calls: list[tuple[str, dict[str, Any]]] = []
        """The method and the request of each call."""
        self.results: dict[str, dict[str, Any] | Exception] = {}
        """What a method returns or raises. The default is an empty result."""
        self._used_keys: set[tuple[str, str]] = set()

    def __enter__(self) -> Self:
        settings.fakes.append(self)
        django_commits.observe_atomic_blocks(self)
        return self

    def __exit__(self, *_: object) -> None:
        django_commits.stop_observing(self)
        settings.fakes.remove(self)

    def call(self, method: str, request: bytes) -> dict[str, Any]:
        fields = msgspec.json.decode(request)
        self.calls.append((method, fields))
        result = self.results.get(method, {})
        if isinstance(result, Exception):
            raise result
        if method == "publish":
            self._publish(fields["channel"], fields)
        elif method == "broadcast":
            for channel in fields["channels"]:
                self._publish(channel, fields)
        return result

    def _publish(self, channel: str, fields: dict[str, Any]) -> None:
        key = fields.get("idempotency_key", "")
        if key and (channel, key) in self._used_keys:
            return
        self._used_keys.add((channel, key))
        event = fields.get("tags", {}).get("event")
        self.published.append(Publication(channel, fields.get("data"), event))
