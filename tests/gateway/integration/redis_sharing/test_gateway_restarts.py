"""A gateway that crashes or restarts costs the others no cache entries, and brings back no revoked tokens."""

import contextlib
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.gateway.support.fleet import Fleet, accepts, fetch, new_path, new_token, purge, revoke, settle, store
from tests.gateway.support.process import Gateway
from tests.support.redis_server import RedisServer
from tests.support.relay import Relay
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full


@pytest.fixture
def server(tmp_path: Path) -> Iterator[RedisServer]:
    with contextlib.closing(RedisServer(tmp_path)) as running:
        yield running


@pytest.fixture
def relay(server: RedisServer) -> Iterator[Relay]:
    with contextlib.closing(Relay(server.port)) as running:
        yield running


@pytest.fixture
def fleet(tmp_path: Path, relay: Relay) -> Iterator[Fleet]:
    with Fleet(tmp_path) as running:
        yield running


def through(relay: Relay) -> dict[str, str]:
    return {"url": f"redis://127.0.0.1:{relay.port}"}


def count_hits(gateway: Gateway, bodies: dict[str, bytes]) -> int:
    """Return how many of the paths still get their cached body. Each response of the upstream is different."""
    return sum(fetch(gateway, path).body == body for path, body in bodies.items())


def test_killed_and_restarted_gateway_costs_the_others_no_cache_entries(fleet: Fleet, server: RedisServer) -> None:
    a, b, killed = (fleet.start({"url": server.url}) for _ in range(3))
    settle(a, b, killed)
    bodies = {path: store(a, path) for path in (new_path() for _ in range(30))}
    assert [count_hits(each, bodies) for each in (a, b, killed)] == [30, 30, 30]
    resets = [each.metrics()["cache_resets_total"] for each in (a, b)]

    os.killpg(killed.process.pid, signal.SIGKILL)
    killed.process.wait(SECONDS)
    killed.kill()
    eventually(lambda: "silent" in {each["state"] for each in a.get("/gateways")[1]["gateways"]}, "a long absence")
    settle(a, b)
    assert [count_hits(each, bodies) for each in (a, b)] == [30, 30]

    restarted = fleet.start({"url": server.url})
    settle(restarted, a, b)
    assert [count_hits(each, bodies) for each in (a, b, restarted)] == [30, 30, 30]
    assert [each.metrics()["cache_resets_total"] for each in (a, b)] == resets


def test_start_during_an_outage_costs_the_others_no_cache_entries(
    fleet: Fleet, server: RedisServer, relay: Relay
) -> None:
    a = fleet.start({"url": server.url})
    settle(a)
    path = new_path()
    body = store(a, path)
    relay.cut()
    b = fleet.start(through(relay))
    relay.restore()
    settle(b, a)
    assert fetch(a, path).body == fetch(b, path).body == body


def test_purge_on_a_gateway_that_started_during_an_outage_applies_everywhere(
    fleet: Fleet, server: RedisServer, relay: Relay
) -> None:
    a = fleet.start({"url": server.url})
    path = new_path()
    body = store(a, path)
    relay.cut()
    b = fleet.start(through(relay))
    purge(b, tag=path, shared=False)
    relay.restore()
    settle(b, a)
    assert body not in (fetch(b, path).body, fetch(a, path).body)


def test_restart_without_an_outage_keeps_the_shared_cache(fleet: Fleet, server: RedisServer) -> None:
    a = fleet.start({"url": server.url}, workers=2)
    path = new_path()
    body = store(a, path)
    a.stop()
    assert fetch(fleet.start({"url": server.url}), path).body == body


def test_revocations_survive_restarts_of_the_gateway_and_its_worker_without_redis(fleet: Fleet, relay: Relay) -> None:
    a = fleet.start(through(relay))
    revoked = [new_token(), new_token()]
    revoke(a, token=revoked[0])
    relay.cut()
    revoke(a, token=revoked[1])
    a.stop()
    a = fleet.start(through(relay))
    assert [accepts(a, each) for each in (*revoked, new_token())] == [False, False, True]
    os.kill(a.worker, signal.SIGKILL)
    assert [accepts(a, each) for each in (*revoked, new_token())] == [False, False, True]


def test_reload_that_adds_an_unreachable_redis_keeps_accepting_credentials(fleet: Fleet, relay: Relay) -> None:
    relay.cut()
    settings = fleet.settings(through(relay))
    a = Gateway(fleet.directory, settings.replace("\nredis:", "\n# redis:").replace("shared: true", "shared: false"))
    fleet.callback(a.stop)
    worker = a.worker
    a.write(settings)
    eventually(lambda: not Path(f"/proc/{worker}").exists(), "the old worker has exited")
    assert accepts(a, new_token())
