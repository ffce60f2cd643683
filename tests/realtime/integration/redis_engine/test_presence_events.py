"""A subscriber receives every join and leave event, or is told to subscribe again."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.realtime.support.process import OPEN, Client, RealtimeProcess
from tests.support.redis_server import RedisServer
from tests.support.relay import Relay
from tests.support.waiting import eventually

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
    with deployment.far.connect() as observer, deployment.far.connect() as bystander:
        bystander.subscribe("room")
        observer.subscribe("room", join_leave=True)
        assert "join" in observer.push()
        deployment.relay.cut()
        with deployment.near.connect() as visitor:
            visitor.subscribe("room")
        deployment.relay.restore()
        assert observer.push()["unsubscribe"]["code"] == 2500
        deployment.near.api("publish", channel="room", data=1)
        assert "pub" in bystander.push()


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
