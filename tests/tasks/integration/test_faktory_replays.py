"""Replays of the requests that Faktory's Ruby and Go clients send, written from their source code.

The clients themselves are not run. test_faktory_clients.py runs the Python and JavaScript ones.
"""

import json
import socket
from collections.abc import Iterator
from datetime import datetime
from typing import Any

import pytest

from tests.support.postgres_server import PostgresServer
from tests.tasks.support.broker_process import BrokerProcess, Peer

RUBY_HELLO = '{"wid":"","hostname":"h","pid":1,"labels":["ruby-3.1.2"],"username":null,"v":2}'
GO_HELLO = '{"hostname":"h","wid":"","pid":1,"labels":["golang"],"username":"","pwdhash":"","v":2}'
LATER = "2999-01-01T00:00:00.123456789+00:00"


@pytest.fixture(scope="module", params=["embedded", pytest.param("postgres", marks=pytest.mark.full)])
def broker(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    server = PostgresServer() if request.param == "postgres" else None
    process = BrokerProcess(
        tmp_path_factory.mktemp("tasks") / "jobs",
        f"store: postgresql://tester@127.0.0.1:{server.port}/postgres\n" if server else "",
    )
    yield process
    process.stop()
    if server is not None:
        server.close()


@pytest.fixture
def peer(broker: BrokerProcess) -> Iterator[Peer]:
    with greet(broker, RUBY_HELLO) as peer:
        assert peer.call("FLUSH") == "OK"
        yield peer


def greet(broker: BrokerProcess, hello: str) -> Peer:
    peer = Peer(broker.port, greet=False)
    assert peer.call("HELLO", hello) == "OK"
    return peer


def details(broker: BrokerProcess, jid: str) -> Any:
    return broker.get(f"/jobs/{jid}")


def test_ruby_client_pushes_fetches_and_fails_a_job(broker: BrokerProcess, peer: Peer) -> None:
    job = '{"retry":25,"queue":"default","backtrace":2,"jobtype":"Report","args":[1],"jid":"a"}'
    peer.sock.sendall(f"PUSH {job}\n".encode())  # Ruby ends its lines without a carriage return.
    assert peer.read_reply() == "OK"
    assert json.loads(peer.call("FETCH", "default"))["jid"] == "a"
    assert peer.call("TRACK", 'SET {"jid":"a","percent":10,"desc":null}') == "OK"
    with greet(broker, RUBY_HELLO) as pooled:  # An anonymous exception class has no name.
        assert pooled.call("FAIL", '{"message":"no","errtype":null,"jid":"a","backtrace":["1","2","3"]}') == "OK"
    failure = details(broker, "a")["failure"]
    assert (failure["errtype"], failure["message"], failure["backtrace"]) == ("unknown", "no", ["1", "2"])
    assert not broker.get("/workers")


def test_go_client_sends_zero_values_and_decodes_typed_replies(broker: BrokerProcess, peer: Peer) -> None:
    with greet(broker, GO_HELLO) as go:
        created = '"created_at":"2026-01-02T03:04:05.123456789Z"'
        assert go.call("PUSH", f'{{"jid":"a","queue":"","jobtype":"t","args":[],{created},"retry":null}}') == "OK"
        state = json.loads(go.call("INFO"))
        assert datetime.fromisoformat(state["now"]) and state["faktory"]["queues"] == {"default": 1}
        assert all(
            type(state["server"][name]) is int for name in ("uptime", "connections", "command_count", "used_memory_mb")
        )
        assert list(json.loads(go.call("QUEUE", "LATENCY *"))) == ["default"]
        assert json.loads(go.call("FETCH", "default"))["queue"] == "default"
        assert go.call("FAIL", '{"errtype":"unknown","jid":"a","message":"no"}') == "OK"
        assert go.call("MUTATE", '{"cmd":"requeue","target":"retries","filter":{"regexp":"*"}}') == "OK"
        failure = json.loads(go.call("FETCH", "default"))["failure"]
        assert (failure["retry_count"], failure["remaining"]) == (0, 25)
        assert peer.call("ACK", '{"jid":"a"}') == "OK"
    assert broker.counts() == {}


def test_mutate_pattern_uses_redis_glob_syntax(broker: BrokerProcess, peer: Peer) -> None:
    for jid, text in {"a": "id[1]", "b": "id1", "c": "id2"}.items():
        peer.push(jid, args=[text], at=LATER)
    for pattern, left in [('*"id[!3]"*', ["a", "b", "c"]), (r"*id\[1\]*", ["b", "c"]), ('*"id[^1]"*', ["b"])]:
        assert peer.call("MUTATE", {"cmd": "discard", "target": "scheduled", "filter": {"regexp": pattern}}) == "OK"
        assert sorted(job["jid"] for job in broker.get("/jobs?state=scheduled")) == left


@pytest.mark.parametrize(
    ("command", "argument", "message"),
    [
        ("MUTATE", {"cmd": "discard", "target": "scheduled", "filter": {"pattern": "*x*"}}, "unknown field `pattern`"),
        ("MUTATE", {"cmd": "clear", "target": "scheduled", "filter": {"jobtype": "x"}}, "must not have a filter"),
        ("PUSH", {"jid": "b", "jobtype": "t", "args": [], "priority": 200}, "must be from 1 to 9"),
        ("PUSH", {"jid": "b", "jobtype": "t", "args": None}, "must be a JSON array"),
        ("BEAT", {"wid": "w", "current_state": "asleep"}, "current_state"),
        ("QUEUE", "PAUSED default", "subcommand must be"),
    ],
)
def test_unsupported_field_is_rejected_and_changes_nothing(
    broker: BrokerProcess, peer: Peer, command: str, argument: Any, message: str
) -> None:
    peer.push("a", at=LATER)
    with pytest.raises(OSError, match=message):
        peer.call(command, argument)
    assert broker.counts() == {"scheduled": 1}


def test_fetch_serves_queues_in_strict_order(peer: Peer) -> None:
    for jid in ("low1", "high1", "low2", "high2"):
        peer.push(jid, queue=jid[:-1])
    assert [json.loads(peer.call("FETCH", "high low"))["jid"] for _ in range(4)] == ["high1", "high2", "low1", "low2"]


def test_client_without_a_worker_id_gets_no_job_after_it_hangs_up(broker: BrokerProcess, peer: Peer) -> None:
    with greet(broker, GO_HELLO) as gone:
        gone.send("FETCH", "default")
        gone.sock.shutdown(socket.SHUT_WR)
        assert gone.reader.read() == b""
    peer.push("a")
    assert broker.counts() == {"ready": 1}
