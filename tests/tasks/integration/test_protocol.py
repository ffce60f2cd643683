"""The wire protocol of a real broker, with both stores and over TLS."""

import hashlib
import json
import signal
import ssl
import threading
import time
import urllib.error
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import trustme

from fastcore_client.client import Client
from fastcore_services.tasks.core.timestamps import format_time
from tests.support.fragmenting import OVER_TLS, Pki, fragmented
from tests.support.ports import peer_uses_keepalive
from tests.support.postgres_server import PostgresServer
from tests.support.processes import children
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.broker_process import BrokerProcess, Peer

LONG_FETCH_SECONDS = SECONDS + 10
"""Longer than the socket timeout, so that such a fetch succeeds only if the broker wakes it for a job."""


@pytest.fixture(scope="module", params=["embedded", "postgres", OVER_TLS])
def shared(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    directory = tmp_path_factory.mktemp("tasks") / "jobs"
    if request.param == "embedded":
        process = BrokerProcess(directory)
        yield process
        process.stop()
        return
    if request.param == "tls":
        pki = Pki(directory.parent)
        process = BrokerProcess(directory, f"tls: {pki.block()}\n")
        with fragmented(process, pki):
            yield process
        process.stop()
        return
    database = PostgresServer()
    process = BrokerProcess(directory, f"store: postgresql://tester@127.0.0.1:{database.port}/postgres\n")
    yield process
    process.stop()
    database.close()


@pytest.fixture
def broker(shared: BrokerProcess) -> BrokerProcess:
    with shared.connect() as peer:
        assert peer.call("FLUSH") == "OK"
    return shared


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., BrokerProcess]]:
    brokers: list[BrokerProcess] = []

    def start_one(settings: str = "") -> BrokerProcess:
        brokers.append(BrokerProcess(tmp_path / f"jobs{len(brokers)}", settings))
        return brokers[-1]

    yield start_one
    for each in brokers:
        each.stop()


def test_pushed_job_is_fetched_and_removed_by_ack(broker: BrokerProcess) -> None:
    with broker.connect() as producer, broker.connect("w") as worker:
        assert json.loads(producer.greeting[3:]) == {
            "v": 2,
            "fastcore": 1,
            "line_bytes": 16 << 20,
            "result_bytes": 5 << 20,
        }
        producer.push("a", args=[1, "é"], queue="q")
        got = worker.fetch("other", "q")
        assert got is not None and got["args"] == [1, "é"]
        assert broker.counts() == {"leased": 1}
        assert worker.call("ACK", {"jid": "a"}) == "OK"
        assert broker.counts() == {}


@pytest.mark.parametrize("seconds", [-1e308, -1, 1e13, 1e308])
def test_out_of_range_duration_in_a_bulk_acknowledgement_does_not_affect_the_other_jobs(
    broker: BrokerProcess, seconds: float
) -> None:
    with broker.connect("w") as worker:
        for jid in "abcd":
            worker.push(jid)
            assert worker.fetch("default") is not None
        report = {
            "done": [{"jid": "a"}, {"jid": "b", "ran": seconds}],
            "failed": [{"jid": "c", "retry_in": seconds}],
            "released": [{"jid": "d", "delay": seconds}],
        }
        assert worker.call("REPORT", report) == b"{}"
        counts = broker.counts()
        assert "leased" not in counts and sum(counts.values()) == 2


def test_extreme_heartbeat_timeout_gives_an_error_naming_the_field(broker: BrokerProcess) -> None:
    with pytest.raises(OSError, match="beat_timeout must be"):
        broker.connect("w", beat_timeout=1e308)


def test_fetch_blocks_until_job_is_ready_or_timeout(broker: BrokerProcess) -> None:
    with broker.connect() as producer, broker.connect("w1") as first, broker.connect("w2") as second:
        first.send("FETCH", "q")
        eventually(lambda: [w for w in broker.get("/workers") if w["wid"] == "w1" and "q" in w["queues"]])
        second.send("FETCH", "q")
        producer.push("a", queue="q")
        replies = [first.read_reply(), second.read_reply()]
        assert [json.loads(reply)["jid"] for reply in replies if reply is not None] == ["a"]
        # The embedded store serves the longest-waiting fetch. On PostgreSQL, both fetches claim concurrently.
        assert replies[0] is not None or "store: postgresql" in broker.file.read_text()
        producer.push("b", queue="q", at=format_time(int(time.time() * 1000) + 300))
        assert second.fetch("q") is not None
        # A job in a paused queue must not mask the due time of a job in another queue.
        producer.push("held", queue="paused")
        assert producer.call("QUEUE", "PAUSE paused") == "OK"
        producer.push("c", queue="q", at=format_time(int(time.time() * 1000) + 300))
        [job] = json.loads(second.call("FETCHB", {"queues": ["paused", "q"], "wait": LONG_FETCH_SECONDS}))
        assert job["jid"] == "c"


def test_pipelined_pushes_get_their_own_replies_and_keep_their_order(broker: BrokerProcess) -> None:
    jids = [f"j{number}" for number in range(450, 0, -1)]
    with broker.connect("w") as peer:
        for jid in jids:
            peer.send("PUSH", {"jid": jid, "jobtype": "t", "args": 5 if jid == "j300" else []})
        for jid in jids:
            if jid == "j300":
                with pytest.raises(OSError, match="must be a JSON array"):
                    peer.read_reply()
            else:
                assert peer.read_reply() == "OK"
        jids.remove("j300")
        assert [job["jid"] for job in json.loads(peer.call("FETCHB", {"n": 500, "queues": ["default"]}))] == jids


def test_pipelined_requests_get_replies_in_order(broker: BrokerProcess) -> None:
    with broker.connect("w") as peer:
        for number in range(300):
            peer.send("PUSH", {"jid": f"j{number}", "jobtype": "t", "args": [], "queue": "q"})
            peer.send("FETCH", "q")
            peer.send("ACK", {"jid": f"j{number}"})
        for number in range(300):
            assert peer.read_reply() == "OK"
            assert json.loads(peer.read_reply())["jid"] == f"j{number}"
            assert peer.read_reply() == "OK"


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("PUSH {", "truncated"),
        ("PUSH []", "Expected `object`"),
        ('PUSH {"jid":"x","jobtype":"t"}', "missing required field `args`"),
        ('PUSH {"jid":"x","jobtype":"t","args":[NaN]}', r"malformed.*byte 33"),
        ("PUSH " + '{"jid":"x","jobtype":"t","args":' + "[" * 5000 + "]" * 5000 + "}", "nested more than"),
        ('PUSH {"jid":"x","jobtype":"t","args":["\\xff"]}', "invalid escaped"),
        ('PUSH {"jid":"x","jobtype":"t","args":5}', "args.*must be a JSON array"),
        ("PUSHB {}", "Expected `array`"),
        ("FETCHB {}", "HELLO must include a wid"),
        ("ACK {}", "missing required field `jid`"),
        ('BEAT {"wid":"nobody"}', "send HELLO again"),
        ("QUEUE PAUSE", "followed by queue names"),
        ("QUEUE BREAK q", "PAUSE, RESUME, REMOVE"),
        ('MUTATE {"cmd":"eat","target":"dead"}', "cmd must be one of"),
        ('MUTATE {"cmd":"kill","target":"dead","filter":5}', r"Expected `object.*filter"),
        ("DANCE", "unknown command DANCE"),
        ("", "unknown command"),
        ("\x00\x01", "unknown command"),
    ],
)
def test_malformed_request_returns_error_and_keeps_connection(broker: BrokerProcess, line: str, message: str) -> None:
    with broker.connect() as peer:
        peer.sock.sendall(line.encode() + b"\n")  # A bare LF also terminates a request.
        with pytest.raises(OSError, match=message):
            peer.read_reply()
        peer.push("fine")


@pytest.mark.parametrize(
    "first", ["INFO", "PUSH {}", "HELLO {", "HELLO []", 'HELLO {"wid":5}', 'HELLO {"wid":"w","beat_timeout":0}']
)
def test_connection_is_closed_without_valid_hello(broker: BrokerProcess, first: str) -> None:
    with Peer(broker.port, greet=False) as peer:
        peer.sock.sendall(f"{first}\r\nINFO\r\n".encode())
        with pytest.raises(OSError, match="ERR"):
            peer.read_reply()
        # The kernel resets the connection if INFO is still unread when the broker closes it.
        with pytest.raises((EOFError, ConnectionResetError)):
            peer.read_reply()


def test_hello_timeout_job_limit_and_line_limit_are_enforced(start: Callable[..., BrokerProcess]) -> None:
    broker = start("timeouts: {hello: 1s}\nlimits: {line_bytes: 1000, jobs: 2, connections: 3}\n")
    idle = Peer(broker.port, greet=False)
    with pytest.raises((EOFError, ConnectionResetError)):
        idle.read_reply()
    idle.close()
    with broker.connect() as peer:
        peer.push("a")
        peer.push("b")
        with pytest.raises(OSError, match=r"^ERR FULL "):  # Faktory's Ruby client raises for no other code.
            peer.push("c")
        peer.sock.sendall(b'PUSH {"jid":"a","jobtype":"t","args":[]}\r\n' + b"x" * 1500 + b"\r\nINFO\r\n")
        assert peer.read_reply() == "OK"  # The request before the oversized line is still executed.
        with pytest.raises(OSError, match="at most 1000 bytes"):
            peer.read_reply()
        with pytest.raises((EOFError, ConnectionResetError)):
            peer.read_reply()


@pytest.mark.parametrize("version", [1, 2])
def test_hello_requires_correct_password_hash(start: Callable[..., BrokerProcess], version: int) -> None:
    broker = start("password: open sesame\n")
    peer = Peer(broker.port, greet=False)
    challenge = json.loads(peer.greeting[3:])
    digest = b"open sesame" + challenge["s"].encode()
    for _ in range(challenge["i"] if version == 2 else 1):
        digest = hashlib.sha256(digest).digest()
    assert peer.call("HELLO", {**({"v": 2} if version == 2 else {}), "pwdhash": digest.hex()}) == "OK"
    peer.close()
    for wrong in ({}, {"pwdhash": 5}, {"pwdhash": "0" * 64}):
        peer = Peer(broker.port, greet=False)
        with pytest.raises(OSError, match="wrong password"):
            peer.call("HELLO", {"v": 2, **wrong})
        peer.close()
    assert "sesame" not in json.dumps(broker.get("/config"))


def test_job_is_dead_after_its_last_retry_and_the_faktory_mutate_command_can_requeue_it(broker: BrokerProcess) -> None:
    with broker.connect("w") as peer:
        peer.push("a", retry=1, custom={"backoff": {"kind": "fixed", "delay": 0}})
        for _ in range(2):
            assert peer.fetch() is not None
            assert peer.call("FAIL", {"jid": "a", "errtype": "E", "message": "m", "backtrace": ["x"]}) == "OK"
        [dead] = broker.get("/jobs?state=dead")
        assert (dead["jid"], dead["failures"], dead["failure"]["message"]) == ("a", 2, "m")
        assert peer.call("MUTATE", {"cmd": "requeue", "target": "dead", "filter": {"jobtype": "other"}}) == "OK"
        assert broker.counts() == {"dead": 1}
        assert (
            peer.call("MUTATE", {"cmd": "requeue", "target": "dead", "filter": {"jids": ["a"], "regexp": '*"t"*'}})
            == "OK"
        )
        got = peer.fetch()
        assert got is not None and got["failure"]["retry_count"] == 0
        info = json.loads(peer.call("INFO"))["faktory"]
        assert (info["tasks"]["Working"]["size"], info["total_failures"] >= 2) == (1, True)


def test_queue_command_pauses_resumes_and_removes_queue(broker: BrokerProcess) -> None:
    with broker.connect("w") as peer:
        peer.push("a", queue="q")
        assert peer.call("QUEUE", "PAUSE q") == "OK"
        assert peer.fetch("q") is None
        [info] = broker.get("/queues")
        assert (info["name"], info["ready"], info["delayed"], info["paused"]) == ("q", 1, 0, True)
        assert "paused" in broker.get("/why?jid=a")["reasons"][0]
        peer.send("FETCH", "q")
        with broker.connect() as other:
            assert other.call("QUEUE", "RESUME *") == "OK"
        assert json.loads(peer.read_reply())["jid"] == "a"
        peer.push("b", queue="q")
        assert peer.call("QUEUE", "REMOVE q") == "OK"
        assert broker.counts() == {"leased": 1}


def test_heartbeat_updates_worker_info_and_quiet_state(broker: BrokerProcess) -> None:
    with broker.connect("w", pid=5, hostname="h", labels=["x"]) as peer:
        assert peer.call("BEAT", {"wid": "w", "rss_kb": 77}) == "OK"
        [info] = [worker for worker in broker.get("/workers") if worker["wid"] == "w"]
        assert (info["pid"], info["hostname"], info["labels"], info["rss_kb"]) == (5, "h", ["x"], 77)
        with pytest.raises(OSError, match="at most 1000 queues"):
            peer.fetch(*(f"q{n}" for n in range(1001)))
        assert json.loads(peer.call("BEAT", {"wid": "w", "current_state": "quiet"})) == {"state": "quiet"}
        peer.push("a")
        assert peer.fetch() is None


def test_job_of_a_killed_worker_goes_to_a_waiting_worker(broker: BrokerProcess) -> None:
    with broker.connect() as producer, broker.connect("alive") as alive:
        dying = broker.connect("dying", beat_timeout=15)
        producer.push("a")
        assert dying.fetch() is not None
        alive.send("FETCHB", {"wait": LONG_FETCH_SECONDS})
        eventually(
            lambda: [w for w in broker.get("/workers") if w["wid"] == "alive" and "default" in w["queues"]],
            "the fetch to be waiting",
        )
        dying.close()
        [got] = json.loads(alive.read_reply())
        assert got["custom"]["fencing_token"] > 0
        with broker.connect("dying") as late, pytest.raises(OSError, match="STALE"):
            late.call("ACK", {"jid": "a"})


def test_pushb_stores_valid_jobs_and_reports_invalid_ones(broker: BrokerProcess) -> None:
    with broker.connect() as peer:
        jobs: list[Any] = [{"jid": f"j{n}", "jobtype": "t", "args": [n]} for n in range(2000)]
        jobs += [{"jid": "bad", "jobtype": "t"}, 5]
        errors = json.loads(peer.call("PUSHB", jobs))
        assert set(errors) == {"bad", "2001"}
        assert broker.counts() == {"ready": 2000}


def test_http_enqueue_wakes_fetch_and_status_endpoints_respond(broker: BrokerProcess) -> None:
    with broker.connect("w") as peer:
        peer.send("FETCH", "q")
        assert broker.post("/jobs", {"jid": "a", "jobtype": "t", "args": [], "queue": "q"}) == {
            "created": 1,
            "jids": ["a"],
            "errors": {},
        }
        assert json.loads(peer.read_reply())["jid"] == "a"
    info = broker.post("/jobs", [{"jid": "b", "jobtype": "t", "args": []}, {"jid": "c"}])
    assert info["created"] == 1 and "jobtype" in info["errors"]["1"]
    for wrong in ({"jid": "c"}, 5):
        with pytest.raises(urllib.error.HTTPError, match="400"):
            broker.post("/jobs", wrong)
    with pytest.raises(urllib.error.HTTPError, match="404"):
        broker.get("/why?jid=none")
    with pytest.raises(urllib.error.HTTPError, match="400"):
        broker.get("/jobs?state=all")
    assert 'fastcore_tasks_jobs{state="ready"}' in broker.get("/metrics")
    assert broker.get("/config")["limits.jobs"] == {"value": 10_000_000, "origin": "default"}
    assert "/why" in broker.get("/openapi.json")["paths"]


def test_job_states_survive_kill_and_graceful_restart(start: Callable[..., BrokerProcess]) -> None:
    broker = start()
    with broker.connect("w") as peer:
        for jid in "abcd":
            peer.push(jid)
        peer.push("later", at=format_time(int(time.time() * 1000) + 3_600_000))
        first = peer.fetch()
        second = peer.fetch()
        assert first is not None and second is not None
        assert peer.call("ACK", {"jid": first["jid"]}) == "OK"
        assert peer.call("FAIL", {"jid": second["jid"]}) == "OK"
        third = peer.fetch()
        broker.kill()
    broker.start()
    assert broker.counts() == {"ready": 1, "leased": 1, "scheduled": 1, "retries": 1}
    with broker.connect("w") as peer:  # The worker reconnects and completes its job.
        assert third is not None and peer.call("ACK", {"jid": third["jid"]}) == "OK"
        broker.process.terminate()
        assert broker.process.wait(SECONDS) == 0
    broker.start()
    assert broker.counts() == {"ready": 1, "scheduled": 1, "retries": 1}


def test_second_broker_cannot_open_same_directory(start: Callable[..., BrokerProcess], tmp_path: Path) -> None:
    broker = start()
    with pytest.raises(AssertionError, match="another process is using this directory"):
        BrokerProcess(broker.data)


def test_all_jobs_of_concurrent_producers_are_stored(broker: BrokerProcess) -> None:
    def produce(name: str) -> None:
        with broker.connect() as peer:
            for number in range(50):
                peer.push(f"{name}-{number}", queue="many")

    threads = [threading.Thread(target=produce, args=[f"p{n}"]) for n in range(16)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert broker.counts() == {"ready": 800}


@pytest.mark.full
def test_tls_listener_accepts_tls_and_rejects_plaintext(start: Callable[..., BrokerProcess], tmp_path: Path) -> None:
    authority = trustme.CA()
    certificate = authority.issue_cert("localhost")
    chain = tmp_path / "chain.pem"
    key = tmp_path / "key.pem"
    certificate.private_key_pem.write_to_path(str(key))
    for blob in certificate.cert_chain_pems:
        blob.write_to_path(str(chain), append=True)
    broker = start(f"tls: {{certificate: {chain}, key: {key}}}\n")
    trusting = ssl.create_default_context()
    authority.configure_trust(trusting)
    client = Client(f"tcp+tls://localhost:{broker.port}", tls=trusting)
    try:
        assert client.call("PUSH", b'{"jid":"a","jobtype":"t","args":[]}') == b"OK"
    finally:
        client.close()
    assert broker.counts() == {"ready": 1}
    with pytest.raises((EOFError, OSError)):
        Peer(broker.port)


def test_client_sockets_use_tcp_keepalive(start: Callable[..., BrokerProcess]) -> None:
    with start().connect("w") as peer:
        eventually(lambda: peer_uses_keepalive(peer.sock), "the keepalive timer")


def test_reload_changes_limits_and_passwords_without_reopening_the_store(start: Callable[..., BrokerProcess]) -> None:
    broker = start()
    settings = broker.file.read_text()
    workers = children(broker.process.pid)

    def reload(changes: str) -> None:
        done = "".join(broker.log).count("reload complete")
        broker.file.write_text(settings + changes)
        broker.process.send_signal(signal.SIGHUP)
        eventually(lambda: "".join(broker.log).count("reload complete") > done)

    with broker.connect("w") as peer:
        peer.push("a")
        reload("limits: {jobs: 1}\n")
        with pytest.raises(OSError, match="FULL"):
            peer.push("b")
        reload("password: first\n")
        with pytest.raises((EOFError, OSError)):
            peer.call("INFO")
    with Client(f"tcp://:first@127.0.0.1:{broker.port}") as client:
        client.call("INFO")
        broker.token = "first"
        reload("password: second\npassword_alternate: first\n")
        assert broker.get("/status")["connections"] == 1
        broker.token = "second"
        reload("password: second\n")
        assert broker.get("/status")["connections"] == 0
    assert children(broker.process.pid) == workers and broker.counts() == {"ready": 1}


def test_jobs_survive_a_reload_that_replaces_the_worker(start: Callable[..., BrokerProcess]) -> None:
    broker = start()
    broker.file.write_text(broker.file.read_text() + "limits: {history: 5}\n")
    with broker.connect("w") as peer:
        peer.push("a")
        broker.process.send_signal(signal.SIGHUP)
        with pytest.raises((EOFError, OSError)):
            while True:  # Loop until the old process closes the connection.
                peer.call("INFO")
    eventually(lambda: broker.counts() == {"ready": 1})
    with broker.connect("w") as peer:
        assert peer.fetch() is not None


def test_track_job_returns_a_stored_job_without_leasing_it(broker: BrokerProcess) -> None:
    with broker.connect("worker") as peer:
        assert peer.call("TRACK", "JOB inspected") is None
        peer.push("inspected", args=[1], custom={"tenant": 5})
        job = json.loads(peer.call("TRACK", "JOB inspected"))
        assert (job["args"], job["custom"]) == ([1], {"tenant": 5, "fencing_token": 0})
        assert json.loads(peer.call("TRACK", "GET inspected"))["state"] == "enqueued"
