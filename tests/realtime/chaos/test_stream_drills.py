"""In Chromium, a job's 5,000 tokens arrive exactly, whatever happens between the job and the page."""

import contextlib
import os
import signal
from collections import Counter
from pathlib import Path

import pytest

from tests.realtime.support.event_reader import COMPLETE, EventReader, signed_path
from tests.realtime.support.process import RealtimeProcess
from tests.realtime.support.stream_system import StreamSystem, tokens
from tests.support.browser import Browser
from tests.support.chaos_report import FaultCounts, Report
from tests.support.postgres_server import PostgresServer
from tests.support.redis_server import RedisServer
from tests.support.relay import Relay
from tests.support.waiting import SECONDS, eventually

TOKENS = 5000
JOB_ID = "answer"
SHOWN = "document.getElementById('answer')?.textContent ?? ''"


class Drill:
    """A job that writes 500 tokens a second from each gate to the next, a page that shows them, and their faults."""

    def __init__(self, system: StreamSystem):
        self.system = system
        self.gateway = system.start_gateway(system.start_site())
        self.network = system.enter_context(contextlib.closing(Relay(self.gateway.port)))
        self.browser = system.enter_context(contextlib.closing(Browser(system.directory / "browser")))
        self.url = f"http://127.0.0.1:{self.network.port}"
        self.browser.context.add_cookies([{"name": "user", "value": "ann", "url": self.url}])
        self.worker = system.start_worker()

    def shown(self) -> str:
        return self.browser.run(SHOWN) or ""

    def await_tokens(self, count: int) -> None:
        """Wait until the page has at least `count` tokens. At no time may it show anything but the answer's start."""

        def has_tokens() -> bool:
            shown = self.shown()
            assert tokens(TOKENS).startswith(shown)
            return len(shown) >= len(tokens(count))

        eventually(has_tokens, f"the page shows {count} tokens", 3 * SECONDS)

    def reload_page(self) -> None:
        self.browser.reload()

    def cut_connection(self) -> None:
        self.network.cut()
        self.network.restore()

    def kill_worker(self) -> None:
        """Kill the whole worker, as the loss of its machine would, and start another."""
        job_process = self.system.await_gate(JOB_ID, 0)
        resets = self.browser.run("window.resets")
        self.worker.kill()
        with contextlib.suppress(ProcessLookupError):
            os.kill(job_process, signal.SIGKILL)
        self.worker = self.system.start_worker()
        eventually(lambda: self.browser.run("window.resets") > resets, "the page is reset", 3 * SECONDS)

    def reload_gateway(self) -> None:
        self.gateway.process.send_signal(signal.SIGHUP)
        self.gateway.wait_log("reload complete")

    def kill_readers_node(self) -> None:
        """Kill the node that serves the page. It comes back, but with several nodes only after the page has moved."""
        server = eventually(self._find_readers_node, "a node serves the page")
        server.kill()
        if len(self.system.nodes) > 1:
            eventually(self._find_readers_node, "another node serves the page")
        server.start()

    def kill_each_node(self) -> None:
        """One of them is the writer's."""
        for server in self.system.nodes:
            server.kill()
            server.start()

    def _find_readers_node(self) -> RealtimeProcess | None:
        running = (server for server in self.system.nodes if server.up.is_set())
        return next((server for server in running if "fastcore_realtime_clients 1\n" in server.get("/metrics")), None)


@pytest.mark.timeout(300)
@pytest.mark.parametrize("deployment", ["one node", "three nodes, Redis and PostgreSQL"])
def test_page_shows_the_exact_answer_through_every_fault(tmp_path: Path, deployment: str, report: Report) -> None:
    with contextlib.ExitStack() as stack:
        if deployment == "one node":
            redis = None
            system = stack.enter_context(StreamSystem(tmp_path))
        else:
            redis = stack.enter_context(contextlib.closing(RedisServer(tmp_path)))
            postgres = stack.enter_context(contextlib.closing(PostgresServer()))
            store = f"store: postgresql://tester@127.0.0.1:{postgres.port}/postgres\ntimeouts: {{worker: 6s}}"
            system = stack.enter_context(StreamSystem(tmp_path, f"redis: '{redis.url}'", 3, store))
        drill = Drill(system)
        faults = [drill.reload_page, drill.cut_connection, drill.kill_worker, drill.reload_gateway]
        faults += [drill.kill_readers_node, drill.kill_each_node, drill.reload_page]
        if redis is not None:
            faults.append(lambda: _restart(redis))
        step = TOKENS // (len(faults) + 1)
        gates = [number * step for number in range(len(faults) + 1)]
        drill.browser.open(f"{drill.url}/pages/{JOB_ID}")
        drill.reload_page()
        system.enqueue("answer", TOKENS, gates, 0.002, jid=JOB_ID)
        for gate, fault in zip(gates, faults, strict=False):
            system.open_gate(JOB_ID, gate)
            drill.await_tokens(gate + 50)  # Each fault strikes while tokens are flowing.
            fault()
            drill.await_tokens(gate + step)
        system.open_gate(JOB_ID, gates[-1])
        texts = []
        for _ in ("live", "after the end"):
            end = eventually(lambda: drill.browser.run("window.end"), "the end")
            assert end == COMPLETE
            texts.append(drill.shown())
            eventually(lambda: drill.browser.run("source.readyState === EventSource.CLOSED"), "the reconnects end")
            drill.reload_page()
        counts = Counter(texts[0].split())
        duplicated = counts.total() - len(counts)
        report(FaultCounts("realtime", f"stream, {deployment}", len(faults), TOKENS, TOKENS - len(counts), duplicated))
        assert texts == [tokens(TOKENS)] * 2
        assert not drill.browser.errors


def _restart(redis: RedisServer) -> None:
    redis.stop()
    redis.start()


def test_htmx_shows_the_payload_and_starts_again_after_a_reset(tmp_path: Path) -> None:
    with StreamSystem(tmp_path) as system:
        drill = Drill(system)
        jid = system.enqueue("fail_once", True)
        drill.browser.open(f"{drill.url}/htmx/{jid}")
        eventually(lambda: drill.shown() == "draft", "the first attempt's text")
        system.open_gate(jid, "fail")
        eventually(lambda: drill.shown() == "final", "the second attempt's text")
        assert not drill.browser.errors


def test_plain_event_source_misses_no_publication_of_a_channel(tmp_path: Path, report: Report) -> None:
    with StreamSystem(tmp_path, "timeouts: {ping: 100ms, pong: 100ms}") as system:
        drill = Drill(system)
        drill.browser.open(f"{drill.url}/pages/none")
        drill.browser.run("source.close(); new EventSource('/news').addEventListener('message', source.onmessage)")
        [server] = system.nodes
        eventually(lambda: server.api("channels")["channels"], "the page has subscribed")
        for number in range(400):
            server.api("publish", channel="news", data=f"{number} ")
            if number % 100 == 50:
                drill.await_tokens(number - 40)
                drill.cut_connection()
        drill.await_tokens(400)
        report(FaultCounts("realtime", "EventSource on a channel", 4, 400, 0, 0))


@pytest.mark.timeout(300)
def test_killed_server_workers_neither_lose_nor_repeat_a_token(tmp_path: Path, report: Report) -> None:
    """Kill the worker that stores the batches, at any instruction. Shared memory keeps the streams."""
    with StreamSystem(tmp_path) as system:
        [server] = system.nodes
        system.start_worker("--pool=threads", "--concurrency=20")
        jids = [system.enqueue("answer", TOKENS, [], 0.003) for _ in range(20)]
        readers = [system.enter_context(EventReader(server.port, signed_path("job", jid))) for jid in jids]
        kills = 0
        while readers[0].last_id != "end":
            if readers[0].next().name != "end":
                for pid in server.workers():
                    os.kill(pid, signal.SIGKILL)
                kills += 1
            for reader in readers:
                list(reader)
            for reader in readers:
                reader.reconnect()
        for reader in readers:
            list(reader)
        exact = sum(reader.text == tokens(TOKENS) and reader.names == ["end"] for reader in readers)
        wrong = (len(readers) - exact) * TOKENS
        report(FaultCounts("realtime", "streams, killed workers", kills, len(readers) * TOKENS, wrong, 0))
        assert exact == len(readers)
