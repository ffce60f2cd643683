"""A test double of the real-time server."""

import os
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Self

import msgspec

from fastcore_client._internal import django_commits
from fastcore_client.realtime import sender, settings
from fastcore_client.realtime.server_api import ServerApi
from fastcore_client.realtime.webhooks import SECRET_HEADER


class Publication(NamedTuple):
    """What the subscribers of one channel would have received. `data` has been through JSON."""

    channel: str
    data: Any
    event: str | None = None


@dataclass
class WrittenStream:
    """What a reader of one stream would have received since its last reset."""

    events: list[tuple[str, str]] = field(default_factory=list)
    """The name and the data of each event. The default name is "message"."""
    outcome: str | None = None
    """None until the stream has ended."""

    @property
    def text(self) -> str:
        """The data of the events without a name."""
        return "".join(data for name, data in self.events if name == "message")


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
        self._streams: dict[str, WrittenStream] = {}

    def __enter__(self) -> Self:
        settings.fakes.append(self)
        django_commits.observe_atomic_blocks(self)
        return self

    def __exit__(self, *_: object) -> None:
        django_commits.stop_observing(self)
        settings.fakes.remove(self)

    def stream(self, name: object) -> WrittenStream:
        """Return what has been written so far to the stream with this job ID or name."""
        sender.flush()
        return self._streams.get(str(name), WrittenStream())

    def call(self, method: str, request: bytes) -> dict[str, Any]:
        fields = msgspec.json.decode(request)
        if method == "stream_write":  # A thread sends these at any time, so they are not among the `calls`.
            return {"receipts": [self._write(batch) for batch in fields["batches"]], "max_bytes": sender.BYTES_MAX}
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

    def _write(self, batch: dict[str, Any]) -> dict[str, int]:
        start: int = batch.get("start", 0)
        if not start:
            self._streams[batch["name"]] = WrittenStream()
        stream = self._streams[batch["name"]]
        for event in batch["events"]:
            stream.events.append(
                ("message", event) if isinstance(event, str) else (event["event"], event.get("data", ""))
            )
        stream.outcome = batch.get("outcome")
        return {"next": start + len(batch["events"])}

    def _publish(self, channel: str, fields: dict[str, Any]) -> None:
        key = fields.get("idempotency_key", "")
        if key and (channel, key) in self._used_keys:
            return
        self._used_keys.add((channel, key))
        event = fields.get("tags", {}).get("event")
        self.published.append(Publication(channel, fields.get("data"), event))
