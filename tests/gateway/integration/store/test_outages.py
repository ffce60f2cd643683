"""Gateways whose store is away, has lost commits, or whose workers are replaced meanwhile."""

import contextlib
import io
import os
import re
import resource
import signal
import socket
import time
from datetime import date
from pathlib import Path

import psycopg
import pytest

from fastcore_services.gateway.fleet.backlog import Backlog, find_files, save_file
from fastcore_services.gateway.store import backup
from fastcore_services.gateway.store.postgres import PostgresDatabase
from fastcore_services.gateway.store.usage import Batch
from tests.gateway.support.store_fleet import StoreFleet, call, create_consumer, new_database, status_with, stored_usage
from tests.support.processes import children
from tests.support.relay import Relay
from tests.support.waiting import eventually

SETTINGS = """
auth: {providers: {keys: {api_keys: {consumers: true}}}}
plans: {free: {quota: 10/month}, paid: {}}
routes: [{path: /, auth: keys, respond: ok}, {path: /public, respond: ok}]
"""
LOGGED_UNITS = r'units of [-\d]+ in batch \S+: \{\\?"acme\\?": %d\}'


@pytest.fixture
def relay(postgres):
    with contextlib.closing(Relay(postgres.port)) as instance:
        yield instance


@pytest.fixture
def fleet(tmp_path, postgres, relay):
    with StoreFleet(tmp_path, new_database(postgres, relay.port)) as instance:
        yield instance


def await_outage(gateway, is_out=True):
    eventually(lambda: gateway.metrics()["store_unavailable"] == is_out, "the state of the store")


def refuses_connections(gateway):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", gateway.port)) != 0


def test_gateway_keeps_serving_and_counting_and_refuses_changes(fleet, relay):
    gateway = fleet.start(SETTINGS)
    key = create_consumer(gateway, "acme", "free")
    unused = create_consumer(gateway, "unused", "paid")
    relay.cut()
    await_outage(gateway)
    assert [status_with(gateway, key) for _ in range(11)] == [200] * 10 + [429]
    assert (status_with(gateway, unused), status_with(gateway, "unknown-key")) == (200, 401)
    assert (gateway.get("/readyz")[0], gateway.metrics()["store_unavailable"]) == (200, 1)
    changes = [
        ("POST", "/consumers", {"name": "new", "plan": "free"}),
        ("DELETE", "/consumers/unused", None),
        ("POST", "/tokens/revoke", {"token": unused}),
        ("PUT", "/config", SETTINGS),
        ("GET", "/usage", None),
    ]
    assert {call(gateway, *change)[0] for change in changes} == {503}
    assert status_with(gateway, unused) == 200

    late = fleet.start(SETTINGS, ready=False)
    late.wait_log("all requests receive 503")
    assert (status_with(late, unused), status_with(late, None, "/public")) == (503, 503)
    status, readiness = late.get("/readyz")
    assert status == 503 and "have not been loaded yet" in readiness["reasons"][0]

    relay.restore()
    eventually(lambda: stored_usage(gateway, "acme") == (10, 10), "the usage of the outage")
    eventually(lambda: (status_with(late, unused), status_with(late, key)) == (200, 429), "the new gateway")
    await_outage(gateway, False)


@pytest.mark.full
@pytest.mark.parametrize("event", ["kill", "hup", "term"])
def test_new_workers_have_everything_while_the_store_is_away(fleet, relay, event):
    gateway = fleet.start("", workers=1 if event == "term" else 2)
    assert call(gateway, "PUT", "/config", SETTINGS)[0] == 200
    key = create_consumer(gateway, "acme", "free")
    revoked = create_consumer(gateway, "revoked", "paid")
    call(gateway, "POST", "/tokens/revoke", {"token": revoked})
    relay.cut()
    await_outage(gateway)
    assert [status_with(gateway, key) for _ in range(6)] == [200] * 6
    old_workers = set(children(gateway.process.pid))
    if event == "hup":
        gateway.process.send_signal(signal.SIGHUP)
    else:
        for pid in old_workers:
            os.kill(pid, signal.SIGKILL if event == "kill" else signal.SIGTERM)
    eventually(lambda: not old_workers & set(children(gateway.process.pid)), "the old workers to exit")
    assert [status_with(gateway, key) for _ in range(5)] == [200] * 4 + [429]
    assert status_with(gateway, revoked) == 401
    relay.restore()
    await_outage(gateway, False)
    eventually(lambda: stored_usage(gateway, "acme") == (10, 10), "the usage of the outage")


@pytest.mark.full
def test_gateway_that_stops_during_a_short_outage_waits_to_send_its_usage(fleet, relay, tmp_path):
    gateway = fleet.start(SETTINGS, state=tmp_path / "state")
    key = create_consumer(gateway, "acme", "free")
    relay.cut()
    await_outage(gateway)
    assert status_with(gateway, key) == 200
    gateway.process.terminate()
    gateway.wait_log("waiting to send the last usage")
    relay.restore()
    gateway.process.wait()
    gateway.stop()
    assert not list(tmp_path.glob("state/usage-*"))
    assert stored_usage(fleet.start(SETTINGS), "acme") == (1, 1)


@pytest.mark.full
@pytest.mark.parametrize(
    ("fault", "ending"), [("cut", "stop"), ("cut", "kill"), ("hung", "kill"), ("hung", "long request")]
)
def test_gateway_that_stops_during_a_long_outage_sends_its_usage_at_the_next_start(
    fleet, relay, postgres, tmp_path, fault, ending
):
    state = tmp_path / "state"
    gateway = fleet.start(f"{SETTINGS}timeouts: {{drain: {'2s' if ending == 'long request' else '30s'}}}", state=state)
    key = create_consumer(gateway, "acme", "free")
    assert [status_with(gateway, key) for _ in range(2)] == [200] * 2
    assert stored_usage(gateway, "acme") == (2, 2)
    with contextlib.ExitStack() as outage:
        if fault == "hung":
            connection = outage.enter_context(psycopg.connect(fleet.location))
            connection.execute("LOCK fastcore.gateway_journals")
        else:
            relay.cut()
            outage.callback(relay.restore)
        if ending == "long request":  # The master kills the worker as soon as the drain has timed out.
            outage.enter_context(gateway.connect()).send(b"GET /public HTTP/1.1\r\n")
        assert [status_with(gateway, key) for _ in range(7)] == [200] * 7
        workers = children(gateway.process.pid)
        gateway.process.terminate()
        gateway.wait_log("waiting to send the last usage")
        for pid in workers if ending == "kill" else ():
            os.kill(pid, signal.SIGKILL)
        gateway.process.wait()
        gateway.stop()
    file = next(state.glob("usage-*"))
    saved = file.read_bytes()

    with StoreFleet(tmp_path, new_database(postgres)) as unrelated:
        assert stored_usage(unrelated.start(SETTINGS, state=state), "acme") == (0, 0)
    restarted = fleet.start(SETTINGS, state=state)
    assert not file.exists()
    assert [status_with(restarted, key) for _ in range(2)] == [200, 429]
    assert stored_usage(restarted, "acme") == (10, 10)

    file.write_bytes(saved)  # As if the gateway had been killed before it deleted the file.
    file.with_suffix(".damaged").write_bytes(saved[:-1])
    again = fleet.start(SETTINGS, state=state)
    again.wait_log("cannot read the saved usage")
    assert stored_usage(again, "acme") == (10, 10)


@pytest.mark.full
def test_usage_of_a_drain_that_takes_all_its_time_is_kept_before_the_master_kills_the_worker(fleet):
    gateway = fleet.start(f"{SETTINGS}timeouts: {{drain: 2s}}", state=Path("/proc/unwritable"))
    key = create_consumer(gateway, "acme", "free")
    with psycopg.connect(fleet.location) as connection, gateway.connect() as endless, gateway.connect() as late:
        endless.send(b"GET /public HTTP/1.1\r\n")
        late.send(b"GET / HTTP/1.1\r\nHost: a\r\n")
        assert status_with(gateway, None, "/public") == 200
        connection.execute("LOCK fastcore.gateway_journals")
        gateway.process.terminate()
        eventually(lambda: refuses_connections(gateway), "the drain")
        late.send(f"Authorization: Bearer {key}\r\n\r\n".encode())
        assert late.read_response().status == 200
        gateway.process.wait()
        gateway.stop()
    assert re.search(LOGGED_UNITS % 1, "".join(gateway.log))


@pytest.mark.full
def test_gateway_that_is_interrupted_while_its_store_hangs_logs_its_usage(fleet):
    gateway = fleet.start(SETTINGS, state=Path("/proc/unwritable"))
    key = create_consumer(gateway, "acme", "free")
    with psycopg.connect(fleet.location) as connection:
        connection.execute("LOCK fastcore.gateway_journals")
        assert status_with(gateway, key) == 200
        [worker] = children(gateway.process.pid)
        os.kill(worker, signal.SIGINT)  # Ctrl-C reaches the worker twice: from the terminal, and from the master.
        gateway.process.send_signal(signal.SIGINT)
        gateway.process.wait()
        gateway.stop()
    assert re.search(LOGGED_UNITS % 1, "".join(gateway.log))
    assert "stops with unsent usage" not in "".join(gateway.log)  # It has not waited for the store as after SIGTERM.


@pytest.mark.full
def test_running_gateway_sends_the_usage_that_its_predecessor_has_saved(fleet, relay, tmp_path):
    old, new = (fleet.start(SETTINGS, state=tmp_path / "state") for _ in range(2))
    key = create_consumer(old, "acme", "free")
    relay.cut()
    await_outage(old)
    assert status_with(old, key) == 200
    workers = children(old.process.pid)
    old.process.terminate()
    old.wait_log("waiting to send the last usage")
    for pid in workers:
        os.kill(pid, signal.SIGKILL)
    old.process.wait()
    old.stop()
    relay.restore()
    eventually(lambda: stored_usage(new, "acme") == (1, 1), "the saved usage", seconds=60)


@pytest.mark.full
def test_gateway_that_can_neither_send_nor_save_its_usage_logs_it(fleet, relay):
    gateway = fleet.start(SETTINGS, state=Path("/proc/unwritable"))
    key = create_consumer(gateway, "acme", "free")
    assert status_with(gateway, key) == 200
    assert stored_usage(gateway, "acme") == (1, 1)
    relay.cut()
    await_outage(gateway)
    assert [status_with(gateway, key) for _ in range(3)] == [200] * 3
    gateway.stop()
    assert "cannot be saved" in "".join(gateway.log)
    assert re.search(LOGGED_UNITS % 3, "".join(gateway.log))


def test_saved_usage_that_the_store_may_have_forgotten_is_not_sent(tmp_path, monkeypatch, caplog):
    monkeypatch.setenv("STATE_DIRECTORY", str(tmp_path))
    for writer, days in ("recent", 29), ("old", 31):
        batch = Batch(date(2027, 1, 1), time.time() - days * 86_400, b"")
        save_file(7, [Backlog(writer, 0, [(1, batch.encode())])])
    assert [backlog.writer for _, [backlog] in find_files(7, set())] == ["recent"]
    assert "might be counted twice" in caplog.text


def test_state_directory_that_cannot_be_listed_is_reported_once(tmp_path, monkeypatch, caplog):
    (tmp_path / "file").touch()
    monkeypatch.setenv("STATE_DIRECTORY", str(tmp_path / "file"))
    unusable = set()
    assert [*find_files(7, unusable), *find_files(7, unusable)] == []
    assert caplog.text.count("cannot look for saved usage") == 1


@pytest.mark.full
def test_store_that_does_not_reply_delays_no_request_and_is_reconnected(fleet, relay):
    gateway = fleet.start(SETTINGS)
    key = create_consumer(gateway, "acme", "paid")
    relay.blackhole()
    assert {status_with(gateway, key) for _ in range(50)} == {200}
    gateway.wait_log("has not replied")
    gateway.wait_log("store: available again")
    relay.close_blackholed()
    eventually(lambda: stored_usage(gateway, "acme") == (50, 50), "the usage")


@pytest.mark.full
def test_gateways_follow_a_store_that_has_gone_back_in_time_and_send_their_usage_again(fleet, relay, postgres):
    one, two, three = fleet.start_three(SETTINGS)
    key = create_consumer(one, "acme", "free")
    other = create_consumer(one, "other", "paid")
    assert [status_with(one, key) for _ in range(2)] == [200] * 2
    assert stored_usage(one, "acme") == (2, 2)
    name = fleet.location.rpartition("/")[2]

    def while_disconnected(*statements):
        relay.cut()
        for statement in statements:
            eventually(lambda each=statement: succeeds(each), statement)
        relay.restore()

    def succeeds(statement):
        with contextlib.suppress(psycopg.errors.ObjectInUse):
            return postgres.run(statement) == []

    while_disconnected(f"CREATE DATABASE earlier TEMPLATE {name}")
    eventually(lambda: call(one, "GET", "/usage")[0] == 200, "the store")
    lost = create_consumer(one, "lost", "paid")
    assert call(one, "POST", "/tokens/revoke", {"token": other})[0] == 200
    eventually(lambda: (status_with(three, lost), status_with(three, other)) == (200, 401), "the changes")
    assert [status_with(two, key) for _ in range(5)] == [200] * 5
    eventually(lambda: stored_usage(one, "acme") == (7, 7), "the usage")

    while_disconnected(f"DROP DATABASE {name}", f"ALTER DATABASE earlier RENAME TO {name}")
    eventually(lambda: status_with(three, lost) == 401, "the gateway to agree with the store")
    assert status_with(three, other) == 401
    eventually(lambda: stored_usage(three, "acme") == (7, 7), "the usage to be sent again")
    eventually(lambda: call(three, "GET", "/consumers/acme")[1]["usage"]["month"] == 7, "the meter")
    assert [status_with(three, key) for _ in range(4)] == [200] * 3 + [429]


@pytest.mark.full
def test_upgrade_in_place_counts_each_request_once(fleet):
    gateway, other = (fleet.start(SETTINGS) for _ in range(2))
    key = create_consumer(other, "acme", "free")
    eventually(lambda: status_with(gateway, key) == 200, "the key")
    before = set(children(gateway.process.pid))
    gateway.process.send_signal(signal.SIGUSR2)
    eventually(lambda: len(call(other, "GET", "/gateways")[1]["gateways"]) == 3, "the new master")
    [new_master] = set(children(gateway.process.pid)) - before
    try:
        assert [status_with(each, key) for each in (gateway, other) * 4] == [200] * 8
        eventually(lambda: stored_usage(other, "acme") == (9, 9), "the usage")
        eventually(lambda: call(gateway, "GET", "/consumers/acme")[1]["usage"]["month"] == 9, "the meter")
        assert [status_with(gateway, key) for _ in range(2)] == [200, 429]
    finally:
        os.kill(new_master, signal.SIGTERM)
    eventually(lambda: len(call(other, "GET", "/gateways")[1]["gateways"]) == 2, "the new master to stop")


@pytest.mark.full
def test_gateway_keeps_its_state_if_the_database_is_emptied_until_a_backup_is_restored(fleet):
    gateway = fleet.start("routes: [{path: /, respond: open}]\n")
    assert call(gateway, "PUT", "/config", SETTINGS)[0] == 200
    key = create_consumer(gateway, "acme", "free")
    assert status_with(gateway, key) == 200
    assert stored_usage(gateway, "acme") == (1, 1)
    saved = io.BytesIO()
    old = PostgresDatabase(fleet.location)
    new = PostgresDatabase(fleet.location)
    backup.write(old, saved, lambda written: None)
    old.run("DROP SCHEMA fastcore CASCADE")
    new.run("SELECT 1")  # This creates the tables again, as a new worker would.
    eventually(lambda: "emptied or replaced" in str(gateway.get("/conditions")), "the reason")
    assert (status_with(gateway, None), status_with(gateway, key)) == (401, 200)
    assert call(gateway, "POST", "/consumers", {"name": "new", "plan": "free"})[0] == 503
    backup.restore(new, saved, lambda restored, total: None)
    await_outage(gateway, False)
    assert stored_usage(gateway, "acme") == (2, 2)
    old.disconnect()
    new.disconnect()


@pytest.mark.full
def test_gateway_that_starts_on_an_emptied_database_does_not_fall_back_to_its_own_file(fleet):
    own = "routes: [{path: /, respond: open}]\n"
    running = fleet.start(own)
    assert call(running, "PUT", "/config", SETTINGS)[0] == 200
    key = create_consumer(running, "acme", "free")
    saved = io.BytesIO()
    old = PostgresDatabase(fleet.location)
    new = PostgresDatabase(fleet.location)
    backup.write(old, saved, lambda written: None)
    old.run("DROP SCHEMA fastcore CASCADE")

    restarted = fleet.start(own, ready=False)
    restarted.wait_log("all requests receive 503")
    assert status_with(restarted, None) == 503
    status, readiness = restarted.get("/readyz")
    assert status == 503 and f"127.0.0.1:{running.control} still serves" in readiness["reasons"][0]
    assert call(restarted, "PUT", "/config", own)[0] == 503

    backup.restore(new, saved, lambda restored, total: None)
    eventually(lambda: status_with(restarted, key) == 200, "the restored store")
    assert status_with(restarted, None) == 401
    old.disconnect()
    new.disconnect()


@pytest.mark.full
def test_gateway_that_has_loaded_an_emptied_database_stops_serving_once_another_notices(fleet):
    own = "routes: [{path: /, respond: open}]\n"
    slow = fleet.start(own)
    assert call(slow, "PUT", "/config", SETTINGS)[0] == 200
    [worker] = children(slow.process.pid)
    os.kill(worker, signal.SIGSTOP)
    try:
        with psycopg.connect(fleet.location) as connection:
            connection.execute(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
                " WHERE datname = current_database() AND pid != pg_backend_pid()"
            )
            connection.execute("DROP SCHEMA fastcore CASCADE")
        restarted = fleet.start(own)
        eventually(lambda: status_with(restarted, None) == 200, "the empty store")
    finally:
        os.kill(worker, signal.SIGCONT)
    eventually(lambda: status_with(restarted, None) == 503, "the other gateway's report")
    assert restarted.get("/readyz")[0] == 503
    slow.stop()
    eventually(lambda: status_with(restarted, None) == 200, "the new store to be accepted")
    eventually(lambda: restarted.get("/readyz")[0] == 200, "readiness")


def limit_file_size(gateway, limit):
    for worker in children(gateway.process.pid):
        resource.prlimit(worker, resource.RLIMIT_FSIZE, (limit, resource.RLIM_INFINITY))


def test_gateway_that_cannot_update_its_copy_is_not_ready_until_it_has_caught_up(fleet, relay):
    full = fleet.start(SETTINGS)
    other = fleet.start(SETTINGS)
    key = create_consumer(full, "acme", "paid")
    limit_file_size(full, 0)
    assert call(other, "DELETE", "/consumers/acme")[0] < 300
    eventually(lambda: "cannot update the gateway's copy" in str(full.get("/readyz")), "the reason")
    relay.cut()
    assert call(full, "GET", "/usage")[0] == 503  # This does a round, which fails.
    assert full.get("/readyz")[0] == 503
    relay.restore()
    limit_file_size(full, resource.RLIM_INFINITY)
    eventually(lambda: full.get("/readyz")[0] == 200, "readiness")
    assert status_with(full, key) == 401


@pytest.mark.full
def test_gateway_that_cannot_update_its_copy_still_sends_its_usage_when_it_stops(fleet):
    full = fleet.start(SETTINGS)
    key = create_consumer(full, "acme", "paid")
    limit_file_size(full, 0)
    assert status_with(full, key) == 200
    eventually(lambda: "cannot update the gateway's copy" in str(full.get("/readyz")), "the reason")
    assert status_with(full, key) == 200
    full.stop()
    assert stored_usage(fleet.start(SETTINGS), "acme") == (2, 2)
