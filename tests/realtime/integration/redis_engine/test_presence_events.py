"""A subscriber receives every join and leave event, or is told to subscribe again."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from fastcore.hashing import crc16_slot
from fastcore_services.realtime.data.subscription import joins_channel
from tests.realtime.support.process import OPEN, Client, RealtimeProcess
from tests.support.redis_cluster import SLOTS, RedisCluster
from tests.support.redis_server import RedisServer
from tests.support.relay import Relay
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full


class Deployment(NamedTuple):
    redis: RedisServer
    near: RealtimeProcess
    far: RealtimeProcess
    """The node that reaches Redis through `relay`."""
    relay: Relay


@pytest.fixture
def deployment(tmp_path: Path) -> Iterator[Deployment]:
    with contextlib.ExitStack() as stack:
        redis = stack.enter_context(contextlib.closing(RedisServer(tmp_path)))
        relay = stack.enter_context(contextlib.closing(Relay(redis.port)))
        nodes = []
        for port in (redis.port, relay.port):
            nodes.append(RealtimeProcess(tmp_path, f"{OPEN}redis: redis://127.0.0.1:{port}\n", workers=1))
            stack.callback(nodes[-1].stop)
        yield Deployment(redis, nodes[0], nodes[1], relay)


def next_event(client: Client) -> tuple[str, Any]:
    """Return the kind of the next push, and the client that it is about."""
    push = client.push()
    kind = "join" if "join" in push else "leave"
    return kind, push[kind]["info"]["client"]


def test_only_subscribers_of_the_events_resubscribe_after_their_node_was_cut_off(deployment: Deployment) -> None:
    with deployment.far.connect() as observer, deployment.far.connect() as subscriber:
        subscriber.subscribe("room")
        observer.subscribe("room", join_leave=True)
        assert "join" in observer.push()
        deployment.relay.cut()
        with deployment.near.connect() as visitor:
            visitor.subscribe("room")
        deployment.relay.restore()
        assert observer.push()["unsubscribe"]["code"] == 2500
        deployment.near.api("publish", channel="room", data=1)
        assert "pub" in subscriber.push()


def test_entry_that_redis_had_lost_is_announced_when_it_is_restored(deployment: Deployment) -> None:
    with deployment.far.connect() as member, deployment.near.connect() as observer:
        member.subscribe("room")
        deployment.relay.cut()
        deployment.redis.client().flushall()
        observer.subscribe("room", join_leave=True)
        assert next_event(observer) == ("join", observer.connect_result["client"])
        deployment.relay.restore()
        assert next_event(observer) == ("join", member.connect_result["client"])


def test_entry_that_a_rollback_had_brought_back_is_announced_when_it_is_removed(deployment: Deployment) -> None:
    store = deployment.redis.client()
    with deployment.far.connect() as member, deployment.near.connect() as observer:
        member.subscribe("room")
        snapshot = {key: store.dump(key) for key in (b"fastcore{:room}:present", b"fastcore{:room}:until")}
        member.command("unsubscribe", channel="room")
        eventually(lambda: not store.exists(*snapshot), "the member has left")
        deployment.relay.cut()
        for key, value in snapshot.items():
            store.restore(key, 0, value)
        observer.subscribe("room", join_leave=True)
        assert member.connect_result["client"] in observer.command("presence", channel="room")["presence"]["presence"]
        assert next_event(observer) == ("join", observer.connect_result["client"])
        deployment.relay.restore()
        assert next_event(observer) == ("leave", member.connect_result["client"])


def test_list_from_a_slow_shard_includes_the_events_that_have_overtaken_it(tmp_path: Path) -> None:
    room = next(name for name in map(str, range(100)) if shard_of(name) == 1 and shard_of(joins_channel(name)) == 0)
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(contextlib.closing(RedisCluster(tmp_path)))
        redis = f"redis: {{url: '{cluster.url}', cluster: true, timeout: 10s}}\n"
        server = RealtimeProcess(tmp_path, OPEN + redis, workers=1)
        stack.callback(server.stop)
        observer = stack.enter_context(server.connect())
        observer.subscribe(room, join_leave=True)
        assert "join" in observer.push()
        events, entries = (node.client() for node in cluster.nodes)

        # The event stands for a client that joins just after the list has been read.
        entries.client_pause(int(SECONDS * 1000), all=False)
        observer.socket.send(json.dumps({"id": 9, "presence": {"channel": room}}))
        server.connect().close()  # This round trip through the worker lets it begin the command.
        event = json.dumps({"push": {"channel": room, "join": {"info": {"user": "", "client": "late"}}}})
        events.execute_command("SPUBLISH", f"fastcore{{:{joins_channel(room)}}}", f"0 0 0\n{event}")

        assert next_event(observer) == ("join", "late")
        entries.client_unpause()
        assert set(observer._line()["presence"]["presence"]) == {observer.connect_result["client"], "late"}


def shard_of(channel: str) -> int:
    return crc16_slot(f"fastcore{{:{channel}}}") * 2 // SLOTS
