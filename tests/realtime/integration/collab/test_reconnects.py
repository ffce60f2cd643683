"""A refused editor does not reconnect in a tight loop, even with a release of y-websocket that ignores close codes."""

import contextlib
import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore_services.realtime.collab.backoff import DELAY_SECONDS
from tests.realtime.support.process import RealtimeProcess
from tests.realtime.support.webhook_backend import WebhookBackend
from tests.support import node
from tests.support.waiting import SECONDS

# For each room: the webhook's response, the editor's options and the close code.
WRITE = {"result": {"access": "write"}}
REFUSALS = {
    "forbidden": (403, {}, 4403),
    "bad-gateway": (502, {}, 4503),
    "bad-token": (WRITE, {"params": {"token": "x"}}, 4401),
    "origin": (WRITE, {"origin": "https://evil.example"}, 4403),
    "long-name" * 30: (WRITE, {}, 4414),
    "full-document": (WRITE, {"size": 100_000}, 4413),
    "long-message": (WRITE, {"size": 1_100_000}, 4413),
    "full-store": (WRITE, {"size": 1}, 4507),
}
ATTEMPTS = 3


@pytest.fixture
def server(tmp_path: Path) -> Iterator[RealtimeProcess]:
    with contextlib.closing(WebhookBackend()) as backend:
        backend.responses["/"] = lambda request: REFUSALS[request["room"]][0]
        settings = f"webhooks: {{collab: '{backend.url}/'}}\n"
        settings += f"collab: {{directory: {tmp_path}/documents, limits: {{document: 64k, rooms: 1}}}}\n"
        running = RealtimeProcess(tmp_path, settings, workers=1)
        try:
            running.api("collab_write", room="other", update="AQEBAAABAA==")
            yield running
        finally:
            running.stop()


@pytest.mark.full
@pytest.mark.parametrize("package", ["y-websocket-3.0", "y-websocket"])
def test_editor_that_was_refused_waits_for_its_next_handshake(server: RealtimeProcess, package: str) -> None:
    rooms = json.dumps({room: options for room, (_, options, _) in REFUSALS.items()})
    command = node.command("yjs_refused.js", package, f"ws://127.0.0.1:{server.port}/collab", rooms, str(ATTEMPTS))
    results = json.loads(subprocess.check_output(command, env=node.environment(), timeout=SECONDS))
    for room, (_, _, code) in REFUSALS.items():
        is_final = package == "y-websocket" and code < 4500
        assert results[room]["codes"] == [code] * (1 if is_final else ATTEMPTS), room
        # A slow machine can only lengthen this time.
        assert is_final or results[room]["seconds"] >= (ATTEMPTS - 1) * DELAY_SECONDS, room
