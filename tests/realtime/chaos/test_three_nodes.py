"""Three nodes behind a round-robin haproxy lose a node and the backbone's primary, under real clients."""

import base64
import contextlib
from pathlib import Path
from typing import Any

import pytest

from tests.realtime.support import backbones
from tests.realtime.support.delivery_checker import Publisher
from tests.realtime.support.load_balancer import haproxy
from tests.realtime.support.process import RealtimeProcess
from tests.realtime.support.recording_clients import RecordingClients
from tests.realtime.support.yjs_updates import text_of
from tests.support.chaos_report import FaultCounts, Report
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import SECONDS, eventually

SUBSCRIBERS = 1000
EDITORS = 20
ROOMS = [f"room-{number}" for number in range(4)]
KINDS = ("websocket/json", "websocket/protobuf", "http_stream/json", "http_stream/protobuf", "sse/json")
SETTINGS = """anonymous: true
channels:
  history_size: 1000
  history_ttl: 5m
  allow_recovery: true
  allow_subscribe_for_client: true
  allow_subscribe_for_anonymous: true
"""


def converged_texts(clients: RecordingClients) -> dict[str, str] | None:
    """Return each room's text if all its editors have the same one, and it has each of their edits exactly once."""
    texts = {}
    documents: list[dict[str, Any]] = clients.do("documents")
    for room in ROOMS:
        editors = [each for each in documents if each["room"] == room]
        texts[room] = editors[0]["text"]
        typed = sorted(token for editor in editors for token in editor["typed"])
        if sorted(texts[room].split()) != typed or any(editor["text"] != texts[room] for editor in editors):
            return None
    return texts


@pytest.mark.timeout(300)
@pytest.mark.parametrize("kind", backbones.KINDS if backbones.ALL else ["sentinel"])
def test_no_message_or_edit_is_lost_silently_in_a_node_kill_and_a_backbone_failover(
    tmp_path: Path, kind: str, report: Report
) -> None:
    with backbones.start(kind, tmp_path) as backbone, contextlib.ExitStack() as stack:
        database = stack.enter_context(contextlib.closing(PostgresServer()))
        collab = f"collab: {{store: 'postgresql://tester@127.0.0.1:{database.port}/postgres', anonymous: write}}\n"
        nodes = [RealtimeProcess(tmp_path, SETTINGS + collab + backbone.yaml, workers=1, start=False) for _ in range(3)]
        for node in nodes:
            node.launch()
            stack.callback(lambda node=node: print(node.log_text()))
            stack.callback(node.kill)
        eventually(lambda: all(node.ready() for node in nodes), "ready")
        clients = stack.enter_context(
            contextlib.closing(RecordingClients(stack.enter_context(haproxy(tmp_path, nodes))))
        )
        clients.subscribe(SUBSCRIBERS, KINDS)
        clients.do("edit", ROOMS * (EDITORS // len(ROOMS)))
        eventually(lambda: all(editor["synced"] for editor in clients.do("documents")), "the editors are connected")

        # At a higher rate, the one Node.js process falls behind on a busy machine and misses more than the history keeps.
        with Publisher(nodes, per_second=25) as publisher:
            publisher.wait_for_rounds(1)
            nodes[0].kill()
            clients.wait_for_delivery(publisher)
            logs = clients.do("logs")
            assert sum(log["subscriptions"] > 1 for log in logs) > SUBSCRIBERS / 10, "the node must have had clients"
            for log in logs:  # Check now, because a failed recovery after the failover excuses all earlier losses.
                expected = list(publisher.sent[log["channel"]])[: len(log["runs"][0])]
                assert log["runs"] == [expected], "the loss of a node must not lose a message or make a recovery fail"
            backbone.kill()
            clients.wait_for_delivery(publisher)
            publisher.wait_for_rounds(2)
        clients.do("stopTyping")

        scenario = f"{kind} backbone, node and primary killed"
        logs = clients.check_delivery(
            publisher.sent, lambda *counts: report(FaultCounts("realtime", scenario, 2, *counts))
        )
        assert not backbone.keeps_history or all(len(log["runs"]) == 1 for log in logs)
        texts = eventually(lambda: converged_texts(clients), "the documents have converged", 2 * SECONDS)
        for node in nodes:
            node.kill()
            assert "Traceback" not in node.log_text()
        nodes[0].start()  # It can have the documents only from PostgreSQL.
        for room, text in texts.items():
            assert text_of(base64.b64decode(nodes[0].api("collab_read", room=room)["update"])) == text
