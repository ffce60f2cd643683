"""What Redis added after 7.0, the version that the other tests compare with. The replies are those of Redis 8.8."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
from redis.cache import CacheConfig

from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.kv.support.session import Session
from tests.support.waiting import eventually


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    node = KvProcess(tmp_path_factory.mktemp("kv"))
    yield node
    node.stop()


@pytest.fixture
def session(kv: KvProcess) -> Iterator[Session]:
    with Session(kv.port, 2) as session:
        session("FLUSHALL")
        yield session


def test_options(session: Session) -> None:
    expected = {
        "ZADD z 1.5 a 2 b": 2,
        "ZRANK z b WITHSCORE": [1, "2"],
        "ZREVRANK z a WITHSCORE": [1, "1.5"],
        "ZRANK z c WITHSCORE": None,
        "HSET h a 1 b 2": 2,
        "HSCAN h 0 NOVALUES MATCH a": ["0", ["a"]],
        "ZSCAN z 0 NOVALUES": "ERR NOVALUES option can only be used in HSCAN",
        "XADD s 1-1 a 1": "1-1",
        "XADD s 2-1 b 2": "2-1",
        "XREAD STREAMS s missing + +": [["s", [["2-1", ["b", "2"]]]]],
        "CLIENT KILL MAXAGE 100000": 0,
        "WAITAOF 1 0 0": [1, 0],
        "CONSISTENCY WRITE quorum": "OK",
        "WAITAOF 0 0 0": [0, 0],
    }
    assert {line: session(line) for line in expected} == expected
    assert session("WAITAOF 1 0 0").startswith("ERR WAITAOF cannot be used")
    assert 0 <= time.time() - session("LASTSAVE") < 3600


def test_blocked_read_of_the_last_entry_gets_the_first_new_one(kv: KvProcess, session: Session) -> None:
    with kv.client() as client:
        connection = client.connection_pool.get_connection()
        connection.send_command("XREAD", "BLOCK", 0, "STREAMS", "s", "+")
        eventually(lambda: "blocked_clients:1" in session("INFO clients"), "the reader")
        session("XADD s 1-1 a 1")
        assert "1-1" in str(connection.read_response())


@pytest.mark.parametrize(
    "text",
    [
        "1798694400123450",
        "4611686018427387904",
        "9e+18",
        "123456789012345680000",
        "1e+21",
        "0.1",
        "-2.5",
        "0.30000000000000004",
        "0.000015",
        "1e-7",
        "1.234567125e-6",
        "1.2345678901234e-4",
        "0.0012345678901234",
        "1798694400.123456",
        "6.415042857142857e+4",
        "5e-324",
        "-inf",
        "1.7976931348623157e+308",
    ],
)
def test_score_is_formatted_as_in_redis(session: Session, text: str) -> None:
    session(f"ZADD z {float(text)!r} a")
    assert session("ZSCORE z a") == text


def test_expiry_of_a_field_is_published_and_aborts_transactions(kv: KvProcess, session: Session) -> None:
    session("CONFIG SET notify-keyspace-events Kgh")
    with kv.client() as client, client.pubsub(ignore_subscribe_messages=True) as events:
        events.subscribe("__keyspace@0__:h")
        eventually(client.pubsub_channels, "the subscription")
        for line in ("HSET h a 1 b 2", "HEXPIRE h 99 FIELDS 1 b", "HPERSIST h FIELDS 1 b", "HPEXPIRE h 200 FIELDS 1 a"):
            session(line)
        session("WATCH h")
        watched_in_time = session("HLEN h") == 2
        names = [eventually(events.get_message, "an event")["data"] for _ in range(5)]
        assert names == ["hset", "hexpire", "hpersist", "hexpire", "hexpired"]
        session("MULTI")
        assert session("EXEC") is None or not watched_in_time
    session("CONFIG SET notify-keyspace-events ''")


def test_client_side_cache_of_redis_py_sees_a_field_expire(kv: KvProcess, session: Session) -> None:
    session("HSETEX h PX 200 FIELDS 1 a 1")
    session("HSET h b 2")
    with redis.Redis(port=kv.port, protocol=3, cache_config=CacheConfig()) as client:
        eventually(lambda: client.hgetall("h") == {b"b": b"2"}, "the invalidation")


def test_every_replica_confirms_syncs_and_expires_fields(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, replicated=True)
    try:
        cluster.wait_until_replicated()
        for node in cluster.running:
            with Session(node.port, 2) as session:
                assert session(f"HSETEX h PX 50 FIELDS 1 {node.port} 1") == 1
                assert session("WAITAOF 1 2 0") == [1, 2]
                eventually(lambda: session("DBSIZE") == 0, "the expiry")
    finally:
        cluster.stop()
