"""A gateway that restarts during a Redis outage brings back neither purged responses nor revoked tokens."""

import contextlib
import os
import re
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore_services.common.clients.redis import Client, Deployment
from fastcore_services.common.config.redis import RedisConnection
from fastcore_services.gateway.auth.revocation_file import RevocationRecord
from fastcore_services.gateway.auth.verification import ALL_PROVIDERS, tag
from fastcore_services.gateway.sharing.change_log import HEARTBEAT_TIMEOUT_MS, RECORDS_MAX, ChangeLog, Cursor
from fastcore_services.gateway.sharing.revocations import _encode
from tests.gateway.support.fleet import Fleet, accepts, fetch, new_path, new_token, purge, revoke, settle, store
from tests.gateway.support.process import Gateway
from tests.gateway.support.rate_limits import post_control
from tests.support.http1 import get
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


def status_for(gateway: Gateway, credential: str) -> int:
    return gateway.request(get("/me", f"Authorization: Bearer {credential}")).status


def revoke_subjects_in_redis(server: RedisServer, subjects: list[str]) -> None:
    settings = RedisConnection(url=server.url)
    marks = [tag("sub", ALL_PROVIDERS, each).hex() for each in subjects]
    records = [_encode(RevocationRecord(mark, time.time(), time.time() + 3600 + n)) for n, mark in enumerate(marks)]
    ChangeLog(Client(Deployment(settings), SECONDS), settings, "revocations", is_state=True).exchange(Cursor(), records)


def expire_heartbeats(server: RedisServer) -> None:
    client = server.client()
    key = "fastcore:{purges}:meta"
    for name, _ in client.hscan_iter(key, "writer:*"):
        client.hset(key, name, "0")


def test_unsent_purge_applies_everywhere_after_a_restart_during_the_outage(
    fleet: Fleet, server: RedisServer, relay: Relay
) -> None:
    a = fleet.start({"url": server.url})
    path = new_path()
    body = store(a, path)
    relay.cut()
    b = fleet.start(through(relay), ready=False)
    purge(b, tag=path, shared=False)
    b.stop()
    b = fleet.start(through(relay), ready=False)
    relay.restore()
    settle(b, a)
    assert body not in (fetch(b, path).body, fetch(a, path).body)


def test_unsent_purge_applies_if_the_gateway_starts_after_the_outage(
    fleet: Fleet, server: RedisServer, relay: Relay
) -> None:
    a = fleet.start(through(relay))
    path = new_path()
    body = store(a, path)
    relay.cut()
    purge(a, tag=path, shared=False)
    a.stop()
    expire_heartbeats(server)
    assert fetch(fleet.start({"url": server.url}), path).body != body
    assert len(list(server.client().hscan_iter("fastcore:{purges}:meta", "writer:*"))) == 1


def test_restart_without_an_outage_keeps_the_shared_cache(fleet: Fleet, server: RedisServer) -> None:
    a = fleet.start({"url": server.url}, workers=2)
    path = new_path()
    body = store(a, path)
    a.stop()
    expire_heartbeats(server)
    assert fetch(fleet.start({"url": server.url}), path).body == body


def test_credentials_are_refused_until_the_revocations_are_loaded(fleet: Fleet, relay: Relay) -> None:
    a = fleet.start(through(relay))
    revoked = new_token()
    valid = new_token()
    revoke(a, token=revoked)
    relay.cut()
    _, unshared = post_control(a, "/tokens/revoke", {"sub": "ann"})
    a.stop()
    a = fleet.start(through(relay), ready=False)
    assert (status_for(a, revoked), status_for(a, valid)) == (503, 503)
    assert "a restart before then loses it" in unshared["detail"]
    status, health = a.get("/readyz")
    assert status == 503 and "auth.revocations" in health["reasons"][0]
    fetch(a, new_path())
    os.kill(a.worker, signal.SIGKILL)
    assert status_for(a, revoked) == 503
    relay.restore()
    settle(a)
    assert accepts(a, valid) and not accepts(a, revoked)
    relay.cut()
    os.kill(a.worker, signal.SIGKILL)
    assert accepts(a, new_token()) and not accepts(a, revoked)


def test_gateway_with_a_revocation_file_starts_without_redis(fleet: Fleet, relay: Relay) -> None:
    auth = f"revocations: {fleet.directory}/revoked"
    a = fleet.start(through(relay), auth=auth)
    revoked = new_token()
    relay.cut()
    revoke(a, token=revoked, shared=False)
    a.stop()
    a = fleet.start(through(relay), auth=auth)
    assert accepts(a, new_token()) and not accepts(a, revoked)


def test_reload_that_adds_an_unreachable_redis_keeps_accepting_credentials(fleet: Fleet, relay: Relay) -> None:
    relay.cut()
    settings = fleet.settings(through(relay))
    a = Gateway(fleet.directory, settings.replace("\nredis:", "\n# redis:").replace("shared: true", "shared: false"))
    fleet.callback(a.stop)
    worker = a.worker
    a.write(settings)
    eventually(lambda: not Path(f"/proc/{worker}").exists(), "the old worker has exited")
    assert accepts(a, new_token())


def test_new_worker_refuses_credentials_if_revocations_did_not_fit_in_shared_memory(
    fleet: Fleet, server: RedisServer, relay: Relay
) -> None:
    a = fleet.start(through(relay))
    revoke_subjects_in_redis(server, [*map(str, range(9000)), "ann"])
    eventually(lambda: not accepts(a, new_token(sub="ann")), "the revocation")
    relay.cut()
    os.kill(a.worker, signal.SIGKILL)
    assert status_for(a, new_token(sub="ann")) == 503


def test_repeated_revocations_do_not_displace_others_from_redis(fleet: Fleet, server: RedisServer) -> None:
    a = fleet.start({"url": server.url})
    revoked = new_token()
    revoke(a, token=revoked)
    for batch in range(11):
        revoke_subjects_in_redis(server, [*["ann"] * (RECORDS_MAX // 10), str(batch)])
        eventually(lambda last=str(batch): not accepts(a, new_token(sub=last)), "the revocations")
    a.stop()
    a = fleet.start({"url": server.url})
    assert not accepts(a, revoked) and not accepts(a, new_token(sub="ann"))


def test_waiting_gateway_gives_the_others_a_second_to_refill_an_empty_redis(fleet: Fleet, relay: Relay) -> None:
    relay.cut()
    a = fleet.start(through(relay), ready=False)
    restored = time.monotonic()
    relay.restore()
    eventually(lambda: status_for(a, new_token()) == 200, "credentials are accepted")
    assert time.monotonic() - restored >= 1


def test_gateway_that_starts_with_an_empty_redis_waits_for_the_refill(fleet: Fleet, server: RedisServer) -> None:
    assert accepts(fleet.start({"url": server.url}), new_token())
    assert time.time() - int(server.client().hget("fastcore:{revocations}:meta", "began")) / 1000 >= 1


def test_sweep_keeps_a_revocation_that_no_single_other_one_covers(fleet: Fleet, server: RedisServer) -> None:
    now = time.time()
    mark = tag("sub", ALL_PROVIDERS, "ann").hex()
    settings = RedisConnection(url=server.url)
    records = [_encode(RevocationRecord(mark, now - hours * 3600, now + hours * 3600)) for hours in (3, 2, 1)]
    changes = ChangeLog(Client(Deployment(settings), SECONDS), settings, "revocations", is_state=True)
    changes.exchange(Cursor(), records)
    fleet.start({"url": server.url}).stop()
    changes.discard(records[-1:])  # The latest revocation expires first.
    assert not accepts(fleet.start({"url": server.url}), new_token(sub="ann", iat=now - 2.5 * 3600))


def test_heartbeat_has_expired_once_a_gateway_has_stopped_with_unsent_purges(
    fleet: Fleet, server: RedisServer, relay: Relay
) -> None:
    a = fleet.start(through(relay))
    relay.cut()
    purge(a, tag="unsent", shared=False)
    a.stop()
    ((_, heartbeat),) = server.client().hscan_iter("fastcore:{purges}:meta", "writer:*")
    assert time.time() * 1000 - int(heartbeat) > HEARTBEAT_TIMEOUT_MS


def test_readiness_does_not_depend_on_revocations_while_auth_is_not_configured(fleet: Fleet, relay: Relay) -> None:
    relay.cut()
    a = fleet.start(through(relay), ready=False)
    a.write(re.sub(r".*auth:.*\n", "", fleet.settings(through(relay))))
    eventually(lambda: a.request(get("/me")).status == 200, "the reload")
    assert a.get("/readyz")[0] == 200
