"""Streams and channels as server-sent events, written through the server API on one node and read on another."""

import contextlib
import json
import secrets
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from tests.kv.support.process import KvProcess
from tests.realtime.support import backbones
from tests.realtime.support.event_reader import COMPLETE, Event, EventReader, signed_path
from tests.realtime.support.process import ALLOWED, RealtimeProcess
from tests.support.redis_cluster import RedisCluster
from tests.support.redis_server import RedisServer

SETTINGS = f"""\
anonymous: true
channels: {{{ALLOWED}}}
namespaces: {{live: {{}}, short: {{history_size: 2, history_ttl: 5m}}}}
streams: {{max_bytes: 1MB}}
memory: {{streams: 16MB}}
"""
OTHER_BACKBONES = [
    pytest.param(kind, marks=pytest.mark.full) for kind in ("cluster", "kv", "kv-follower", "kv-sharded")
]


class Nodes:
    def __init__(self, writing: RealtimeProcess, reading: RealtimeProcess):
        self.writing = writing
        self.reading = reading
        self._next: dict[str, int] = {}

    def write(self, name: str, *events: Any, **batch: Any) -> Any:
        """Send a batch, which by default follows the previous one."""
        batch = {"name": name, "events": events, "start": self._next.get(name, 0), **batch}
        [receipt] = self.writing.api("stream_write", batches=[batch])["receipts"]
        self._next[name] = receipt.get("next", 0)
        return receipt

    def read(self, name: str, last_id: str = "", **options: Any) -> EventReader:
        return EventReader(self.reading.port, signed_path("named", name), last_id, **options)

    def read_channel(self, name: str) -> EventReader:
        reader = EventReader(self.reading.port, signed_path("channel", name))
        reader.await_position()
        return reader


@pytest.fixture(scope="module", params=["memory", "redis", *OTHER_BACKBONES])
def nodes(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    directory = tmp_path_factory.mktemp("streams")
    with contextlib.ExitStack() as stack:
        if request.param == "memory":
            settings = ""
        elif request.param == "redis":
            settings = f"redis: '{stack.enter_context(contextlib.closing(RedisServer(directory))).url}'\n"
        elif request.param == "cluster":
            cluster = stack.enter_context(contextlib.closing(RedisCluster(directory)))
            settings = f"redis: {{urls: '{cluster.url}', cluster: true}}\n"
        elif request.param == "kv":
            store = KvProcess(directory)
            stack.callback(store.stop)
            settings = f"redis: {backbones.url(store)}\n"
        else:
            settings = stack.enter_context(backbones.start(request.param, directory)).yaml
        servers = []
        for workers in (1, 1) if settings else (2,):
            servers.append(RealtimeProcess(directory, SETTINGS + settings, workers=workers))
            stack.callback(servers[-1].stop)
        yield Nodes(servers[0], servers[-1])


@pytest.fixture
def name() -> str:
    return secrets.token_hex(8)


def test_reader_that_connects_first_gets_each_event_and_then_204(nodes: Nodes, name: str) -> None:
    with nodes.read(name) as reader:
        assert reader.response.getheader("Content-Type") == "text/event-stream; charset=utf-8"
        nodes.write(name, " one", "two\n\nid: 7\r\nlines\n", "", "größe 🙂")
        assert [reader.next().data for _ in range(4)] == [" one", "two\n\nid: 7\nlines\n", "", "größe 🙂"]
        nodes.write(name, {"event": "table", "data": "{}"}, outcome="success")
        assert reader.next() == Event("table", "{}")
        assert reader.read_to_end() == COMPLETE
        reader.reconnect()
        assert reader.response.status == 204


def test_reader_resumes_exactly_after_any_event(nodes: Nodes, name: str) -> None:
    # The lengths put the ends of events at many places in a page. One event is longer than a read.
    events = [f"{number}:{'x' * (number * 37 % 700)}" for number in range(120)] + ["y" * 200_000, "last"]
    nodes.write(name, *events, outcome="success")
    with nodes.read(name) as reader:
        for event in events:
            assert reader.next().data == event
            reader.reconnect()
        assert reader.read_to_end() == COMPLETE


def test_readers_that_join_during_the_writes_get_everything_once(nodes: Nodes, name: str) -> None:
    with contextlib.ExitStack() as stack:
        readers = []
        for number in range(0, 2000, 20):
            readers.append(stack.enter_context(nodes.read(name)))
            nodes.write(name, *(f"{each} " for each in range(number, number + 20)))
        nodes.write(name, outcome="success")
        for reader in readers:
            assert reader.read_to_end() == COMPLETE
            assert reader.text == "".join(f"{number} " for number in range(2000))


def test_reader_that_stalls_gets_everything_later(nodes: Nodes, name: str) -> None:
    events = [f"{number:05}" * 200 for number in range(900)]
    with nodes.read(name, receive_buffer=4096) as reader:
        for begin in range(0, len(events), 3):
            nodes.write(name, *events[begin : begin + 3])
        nodes.write(name, outcome="success")
        assert reader.read_to_end() == COMPLETE
        assert reader.text == "".join(events)


def test_repeated_batch_adds_nothing(nodes: Nodes, name: str) -> None:
    assert nodes.write(name, "a", "b") == {"next": 2}
    assert nodes.write(name, "a", "b", "c", start=0) == {"next": 3}
    assert nodes.write(name, "a", start=0) == {"next": 3}
    for _ in range(2):
        assert nodes.write(name, "d", start=3, outcome="success") == {"next": 4}
    assert nodes.write(name, "late") == {"refused": "the stream has ended"}
    with nodes.read(name) as reader:
        assert (reader.read_to_end(), reader.text) == (COMPLETE, "abcd")


def test_batches_that_race_their_repetitions_on_other_workers_add_nothing(nodes: Nodes, name: str) -> None:
    def write_all(server: RealtimeProcess) -> None:
        for number in range(100):
            while "error" in server.call(
                "stream_write", {"batches": [{"name": name, "start": number, "events": [f"{number} "]}]}
            ):
                pass

    with nodes.read(name) as reader, ThreadPoolExecutor(4) as pool:
        list(pool.map(write_all, [nodes.writing, nodes.reading] * 2))
        nodes.write(name, start=100, outcome="success")
        assert (reader.read_to_end(), reader.text) == (COMPLETE, "".join(f"{number} " for number in range(100)))


def test_reader_that_returns_without_its_position_is_reset(nodes: Nodes, name: str) -> None:
    nodes.write(name, "one")
    with nodes.read(name) as reader:
        reader.next()
        reader.last_id = ""
        reader.reconnect()
        nodes.write(name, "two", outcome="success")
        assert (reader.read_to_end(), reader.text) == (COMPLETE, "onetwo")


def test_later_attempt_resets_readers_and_fences_off_the_earlier_one(nodes: Nodes, name: str) -> None:
    nodes.write(name, "draft " * 500, attempt=1)
    with nodes.read(name) as live, nodes.read(name) as away:
        live.next()
        away.next()
        nodes.write(name, "final", attempt=2, start=0)
        assert "refused" in nodes.write(name, "zombie", attempt=1, start=1)
        nodes.write(name, attempt=2, start=1, outcome="success")
        away.reconnect()
        for reader in (live, away):
            assert (reader.read_to_end(), reader.names, reader.text) == (COMPLETE, ["reset", "end"], "final")
    with nodes.read(name) as late:
        assert (late.read_to_end(), late.names, late.text) == (COMPLETE, ["end"], "final")


@pytest.mark.parametrize(
    "forged", ["{epoch}-3", "{epoch}-999999", "{epoch}--1", "other-0", "7", "-", "é-" + "9" * 5000]
)
def test_position_that_is_not_in_the_stream_causes_a_reset(nodes: Nodes, name: str, forged: str) -> None:
    nodes.write(name, "one", "two", outcome="success")
    with nodes.read(name) as first:
        first.next()
    with nodes.read(name, forged.format(epoch=first.last_id.partition("-")[0])) as reader:
        assert (reader.read_to_end(), reader.names, reader.text) == (COMPLETE, ["reset", "end"], "onetwo")


def test_stream_at_its_limit_tells_its_readers(nodes: Nodes, name: str) -> None:
    nodes.write(name, "x" * 900_000, "y" * 900_000, "z")
    nodes.write(name, "z", outcome="success")
    with nodes.read(name) as reader:
        assert reader.read_to_end() == {"outcome": "success", "complete": False}
        assert (reader.names, reader.text) == (["gone", "end"], "x" * 900_000)
    nodes.writing.wait_log("has reached streams.max_bytes")


def test_full_store_evicts_old_streams_and_asks_their_writers_to_send_again(nodes: Nodes, name: str) -> None:
    nodes.write(name, "old" * 1000, attempt=1)
    for number in range(200):
        nodes.write(f"{name}-{number}", "x" * 200_000, outcome="success")
    assert nodes.write(name, "new", attempt=1, start=1) == {"next": 0}
    with nodes.read(f"{name}-199") as reader:
        assert reader.read_to_end() == COMPLETE


def test_channel_is_read_from_its_start_or_the_reader_is_told(nodes: Nodes, name: str) -> None:
    for number in range(3):
        nodes.writing.api("broadcast", channels=[name, f"short:{name}"], data=number)
    with (
        EventReader(nodes.reading.port, signed_path("history", name)) as whole,
        EventReader(nodes.reading.port, signed_path("history", f"short:{name}")) as cut,
    ):
        whole.await_text("012")
        cut.await_text("12")
        assert cut.names == ["gone"]
        nodes.writing.api("publish", channel=name, data=3)
        whole.reconnect()
        whole.await_text("0123")
        assert whole.names == []
    with EventReader(nodes.reading.port, signed_path("history", f"live:{name}")) as refused:
        assert b"from_start requires history" in refused.response.read()


def test_channel_reader_gets_the_payloads_and_recovers_its_whole_history(nodes: Nodes, name: str) -> None:
    nodes.writing.api("publish", channel=name, data="before")
    with nodes.read_channel(name) as reader:
        reader.close()  # It has a position, although it has had no event.
        commands = [{"publish": {"channel": name, "data": {"number": number}}} for number in range(800)]
        nodes.writing.call("batch", {"commands": commands})
        reader.reconnect()
        nodes.writing.api("publish", channel=name, data="<li>\n</li>", tags={"event": "item"})
        assert [json.loads(reader.next().data)["number"] for _ in range(800)] == list(range(800))
        assert reader.next() == Event("item", "<li>\n</li>")
        reader.reconnect()
        nodes.writing.api("publish", channel=name, data="after", tags={"event": "end"})
        assert reader.next() == Event("message", "after")
        assert nodes.writing.api("channels", pattern=name)["channels"][name]["num_clients"] >= 1


@pytest.mark.parametrize("namespace", ["short", "live"])
def test_channel_reader_is_told_that_its_position_is_gone(nodes: Nodes, name: str, namespace: str) -> None:
    channel = f"{namespace}:{name}"
    with nodes.read_channel(channel) as reader:
        reader.close()
        for number in range(50):
            nodes.writing.api("publish", channel=channel, data=number)
        reader.reconnect()
        assert reader.next().name == "gone"
        nodes.writing.api("publish", channel=channel, data="live")
        while reader.next().data != "live":
            pass
        assert reader.names == ["gone"]
