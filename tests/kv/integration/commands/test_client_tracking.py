"""Client-side caching (CLIENT TRACKING), compared with a real Redis."""

import re
import socket
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.kv.support.process import KvProcess
from tests.support.redis_server import RedisServer
from tests.support.waiting import SECONDS


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"))
    yield process
    process.stop()


@pytest.fixture(scope="module")
def reference(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    server = RedisServer(tmp_path_factory.mktemp("redis"))
    yield server
    server.close()


def exchange(connection: socket.socket, commands: str) -> bytes:
    """Send commands that are separated by semicolons, and return all output up to the last reply."""
    connection.sendall(commands.replace("; ", "\r\n").encode() + b"\r\nPING end\r\n")
    output = b""
    while b"\r\nend\r\n" not in output:
        output += (received := connection.recv(65536))
        assert received
    return output


def transcript(port: int, steps: list[str]) -> list[bytes]:
    """Run each step on the connection that it names: `a` and `b` use RESP3, `old` and `subscriber` use RESP2."""
    with ExitStack() as stack:
        connections = {}
        ids = {}
        for name in ("a", "b", "old", "subscriber"):
            connections[name] = stack.enter_context(socket.create_connection(("127.0.0.1", port), SECONDS))
            ids[name] = int(exchange(connections[name], "CLIENT ID; FLUSHALL").split()[0][1:])
        for name in ("a", "b"):
            exchange(connections[name], "HELLO 3")
        exchange(connections["subscriber"], "SUBSCRIBE __redis__:invalidate")
        named = (step.format(**ids).split(": ") for step in steps)
        outputs = [exchange(connections[name], commands) for name, commands in named]
    # Client IDs differ between the servers.
    return [re.sub(rb"(redirect|broken)\r\n:[1-9]\d*", rb"\1 ID", output) for output in outputs]


SCENARIOS = {
    "once per read": [
        "a: CLIENT TRACKING ON; GET k",
        "b: SET k 1; SET k 2",
        "a: MGET k j",
        "b: MSET j 1 k 1",
        "a: PING",
    ],
    "own writes": ["a: CLIENT TRACKING ON; GET k; SET k 1; GET k; MULTI; INCR k; PING; EXEC; GET k; DEL k"],
    "noloop": ["a: CLIENT TRACKING ON NOLOOP; GET k; SET k 1; GET k", "b: DEL k", "a: CLIENT TRACKINGINFO"],
    "other database": ["a: CLIENT TRACKING ON; HGET k f", "b: SELECT 3; SADD k 1", "a: PING"],
    "flush": ["a: CLIENT TRACKING ON; GET k", "b: FLUSHDB; SET k 1", "a: PING"],
    "off and reset": ["a: CLIENT TRACKING ON; GET k; CLIENT TRACKING OFF; CLIENT TRACKING ON; RESET; CLIENT GETREDIR"],
    "opt in": [
        "a: CLIENT TRACKING ON OPTIN; GET i; CLIENT CACHING YES; CLIENT TRACKINGINFO; GET j; GET k",
        "a: CLIENT CACHING YES; MULTI; GET l; SET x 1; GET m; EXEC; GET n",
        "b: MSET i 1 j 1 k 1 l 1 m 1 n 1",
        "a: PING",
    ],
    "opt out": ["a: CLIENT TRACKING ON OPTOUT; CLIENT CACHING NO; GET j; GET k", "b: MSET j 1 k 1", "a: PING"],
    "broadcast": [
        "a: CLIENT TRACKING ON BCAST PREFIX k:",
        "b: SET j 1; SET k:1 1",
        "b: PING",
        "a: CLIENT TRACKINGINFO",
    ],
    "script": ["a: CLIENT TRACKING ON; EVAL return(redis.call([[get]],KEYS[1])) 1 k", "b: SET k 1", "a: PING"],
    "script after CLIENT in a transaction": [
        "a: MULTI; CLIENT TRACKING ON OPTIN; EVAL return(redis.call([[get]],KEYS[1])) 1 i; CLIENT CACHING YES; "
        "EVAL return(redis.call([[get]],KEYS[1])) 1 j; EXEC",
        "b: MSET i 1 j 1",
        "a: PING",
    ],
    "write by a script": ["a: CLIENT TRACKING ON; GET k", "b: EVAL redis.call([[incr]],KEYS[1]) 1 k", "a: PING"],
    "redirect": ["old: CLIENT TRACKING ON REDIRECT {subscriber}; GET k", "b: SET k 1", "subscriber: PING", "old: PING"],
    "broken redirect": [
        "a: CLIENT TRACKING ON REDIRECT {subscriber}; GET k",
        "b: CLIENT KILL ID {subscriber}; SET k 1",
        "a: CLIENT TRACKINGINFO",
    ],
    "errors": [
        "a: CLIENT CACHING YES; CLIENT TRACKING MAYBE; CLIENT TRACKING ON PREFIX k; CLIENT TRACKING ON OPTIN OPTOUT",
        "a: CLIENT TRACKING ON REDIRECT 999999; CLIENT TRACKING ON REDIRECT x; CLIENT TRACKING ON BCAST OPTIN",
        "a: CLIENT TRACKING ON BCAST PREFIX k PREFIX kk; CLIENT TRACKING ON OPTIN; CLIENT TRACKING ON OPTOUT",
        "a: CLIENT TRACKING ON BCAST; CLIENT CACHING NO; CLIENT CACHING MAYBE",
        "b: CLIENT TRACKING ON BCAST PREFIX k; CLIENT TRACKING ON BCAST PREFIX kk",
        "old: CLIENT TRACKINGINFO",
    ],
}


@pytest.mark.parametrize("name", SCENARIOS)
def test_invalidation_messages_match_redis(kv: KvProcess, reference: RedisServer, name: str) -> None:
    assert transcript(kv.port, SCENARIOS[name]) == transcript(reference.port, SCENARIOS[name])


def test_expiry_invalidates_a_key_that_no_client_touches(kv: KvProcess) -> None:
    with socket.create_connection(("127.0.0.1", kv.port), SECONDS) as connection:
        output = exchange(connection, "HELLO 3; CLIENT TRACKING ON; MULTI; SET brief 1 PX 20; GET brief; EXEC")
        while b"invalidate\r\n*1\r\n$5\r\nbrief" not in output:
            output += connection.recv(100)


def test_client_kill_matches_the_local_address(kv: KvProcess) -> None:
    with (
        socket.create_connection(("127.0.0.1", kv.port), SECONDS) as killer,
        socket.create_connection(("127.0.0.1", kv.port), SECONDS) as victim,
    ):
        exchange(victim, "PING")
        assert exchange(killer, f"CLIENT KILL LADDR 127.0.0.2:{kv.port}").startswith(b":0")
        exchange(killer, f"CLIENT KILL LADDR 127.0.0.1:{kv.port}")
        assert victim.recv(1) == b""


def test_broadcast_reports_only_the_keys_that_the_user_may_read(kv: KvProcess) -> None:
    steps = [
        "b: ACL SETUSER tenant reset on >secret +@all ~own:* %W~drop:* (%R~shared:*)",
        "a: AUTH tenant secret; CLIENT TRACKING ON BCAST",
        "b: MSET own:1 x session:1 x drop:1 x shared:1 x",
        "a: PING",
    ]
    invalidations = transcript(kv.port, steps)[-1]
    assert re.findall(rb"\w+:1", invalidations) == [b"own:1", b"shared:1"]
