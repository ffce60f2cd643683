"""Delivery, presence, connection limits, control commands and reloads through a failover of each backbone."""

import contextlib
import itertools
import signal
from pathlib import Path
from typing import Any

import pytest

from tests.realtime.support import backbones
from tests.realtime.support.delivery_checker import Publisher
from tests.realtime.support.process import OPEN, RealtimeProcess
from tests.realtime.support.recording_clients import RecordingClients
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.support.chaos_report import FaultCounts, Report
from tests.support.contracts.realtime_engine import closed_with, publish_with_retry
from tests.support.waiting import eventually

SETTINGS = f"{TOKENS}{OPEN}limits: {{user_connections: 1}}\n"
SCENARIOS = (
    list(itertools.product(backbones.KINDS, backbones.FAULTS))
    if backbones.ALL
    else [("cluster", "kill"), ("kv-sharded", "freeze"), ("kv-sharded", "switch_over")]
)


def api(server: RealtimeProcess, method: str, **request: Any) -> Any:
    """Return the result of an API call, or an empty dictionary if it fails."""
    return server.call(method, request).get("result", {})


@pytest.mark.parametrize(("kind", "fault"), SCENARIOS)
def test_service_heals_after_a_failover(tmp_path: Path, kind: str, fault: str, report: Report) -> None:
    with backbones.start(kind, tmp_path) as backbone, contextlib.ExitStack() as stack:

        def launch(redis: str = backbone.yaml) -> RealtimeProcess:
            server = RealtimeProcess(tmp_path, SETTINGS + redis, workers=1, environment=ENVIRONMENT, start=False)
            server.launch()
            stack.callback(lambda: print(server.log_text()))
            stack.callback(server.stop)
            return server

        # The listener never publishes, so no failed command tells it about the failover.
        # If its only seed node dies, new workers cannot find the cluster, and must not replace the running ones.
        loses_seed = (kind, fault) == ("cluster", "kill")
        only_seed = backbone.settings["url"][0]
        listener = launch(f"redis: {{url: '{only_seed}', cluster: true}}\n" if loses_seed else backbone.yaml)
        reloaded = launch()
        eventually(lambda: listener.ready() and reloaded.ready(), "ready")
        clients = stack.enter_context(contextlib.closing(RecordingClients(listener.port)))
        clients.subscribe(10)
        stays, leaves = (stack.enter_context(listener.connect(token=signed(sub=user))) for user in ("stays", "leaves"))
        rooms = [f"room-{number}" for number in range(8)]  # In a cluster, some of them are on the failing node.
        for client, room in itertools.product((stays, leaves), rooms):
            client.subscribe(room)
        before = publish_with_retry(reloaded, "keyed", 1)

        with Publisher([reloaded]) as publisher:
            publisher.wait_for_rounds(2)
            getattr(backbone, fault)()
            leaves.close()
            reloaded.process.send_signal(signal.SIGHUP)
            if loses_seed:
                listener.process.send_signal(signal.SIGHUP)
            fresh = launch()
            publisher.wait_for_rounds(2)
            reloaded.wait_for_output(
                lambda: "reload complete" in (log := reloaded.log_text()) or "reload refused" in log, "the reload"
            )
            eventually(fresh.ready, "a server that was started during the failover is ready")
            if loses_seed:
                listener.wait_log("reload refused")
            clients.wait_for_delivery(publisher)
            if fault == "freeze":
                backbone.thaw()
                publisher.wait_for_rounds(10)
        logs = clients.check_delivery(
            publisher.sent, lambda *counts: report(FaultCounts("realtime", f"{kind} backbone, {fault}", 1, *counts))
        )
        assert not backbone.keeps_history or all(len(log["runs"]) == 1 for log in logs)

        assert publish_with_retry(fresh, "keyed", 1) == before
        for room in rooms:
            eventually(lambda room=room: api(fresh, "presence_stats", channel=room).get("num_clients") == 1, room)
        for server in (listener, reloaded, fresh):
            eventually(lambda server=server: server.get("/status")["backbone"] == "up", "the backbone is up")
        eventually(lambda: len(api(fresh, "info").get("nodes", ())) == 3, "all workers receive control commands")
        fresh.connect(token=signed(sub="leaves")).close()
        fresh.api("disconnect", user="stays")
        assert closed_with(stays) == 3503
