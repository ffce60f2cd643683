"""Unmodified redis-py works with a standalone node, over RESP2 and RESP3."""

import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from tests.kv.support.process import KvProcess
from tests.support.waiting import SECONDS, eventually


@pytest.fixture(scope="module", params=["flushed", "memory"])
def kv(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"), f"write: {request.param}\nlimits: {{output: 1MB}}\n")
    yield process
    process.stop()


@pytest.fixture(params=[2, 3])
def client(kv: KvProcess, request: pytest.FixtureRequest) -> Iterator[redis.Redis]:
    with kv.client(request.param) as client:
        client.flushall()
        yield client


def test_pipeline_replies_are_in_request_order(client: redis.Redis) -> None:
    """A read sees the earlier writes of its pipeline, but not the later ones."""
    pipe = client.pipeline(transaction=False)
    for number in range(2000):
        pipe.set("k", number)
        pipe.get("k")
        pipe.echo(number)
    assert pipe.execute() == [x for number in range(2000) for x in (True, str(number), str(number))]


def test_watch_prevents_lost_updates_between_concurrent_transactions(kv: KvProcess, client: redis.Redis) -> None:
    def increment(_: int) -> None:
        with kv.client() as connection:
            for _ in range(25):
                connection.transaction(
                    lambda pipe: (value := int(pipe.get("n")), pipe.multi(), pipe.set("n", value + 1)), "n"
                )

    client.set("n", 0)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(increment, range(4)))
    assert client.get("n") == "100"


def test_channel_and_pattern_subscribers_receive_published_messages(client: redis.Redis) -> None:
    with client.pubsub(ignore_subscribe_messages=True) as first, client.pubsub() as second:
        first.subscribe("news")
        second.psubscribe("n*")
        assert first.get_message(timeout=SECONDS) is None
        assert second.get_message(timeout=SECONDS)["type"] == "psubscribe"
        assert client.pubsub_numsub("news") == [("news", 1)] and client.pubsub_numpat() == 1
        assert client.publish("news", "x" * 100_000) == 2
        assert first.get_message(timeout=SECONDS)["data"] == "x" * 100_000
        message = second.get_message(timeout=SECONDS)
        assert (message["type"], message["pattern"], message["channel"]) == ("pmessage", "n*", "news")
        assert client.publish("other", "x") == 0
    eventually(lambda: client.pubsub_channels() == [], "the subscriptions to end")


def test_blpop_serves_blocked_clients_in_arrival_order(kv: KvProcess, client: redis.Redis) -> None:
    found: list[tuple[int, object]] = []

    def wait(number: int) -> None:
        with kv.client() as connection:
            found.append((number, connection.blpop(["q", f"q{number}"], timeout=SECONDS)[1]))

    threads = []
    for number in range(6):
        threads.append(threading.Thread(target=wait, args=[number]))
        threads[-1].start()
        eventually(lambda number=number: client.info()["blocked_clients"] == number + 1, "the client to block")
    client.rpush("q5", "own")
    threads[5].join()
    client.rpush("q", "a")
    threads[0].join()
    with client.pipeline() as pipe:
        pipe.rpush("q", "b", "c")
        pipe.rpush("q", "d", "e", "f")
        pipe.execute()
    for thread in threads:
        thread.join()
    assert found[:2] == [(5, "own"), (0, "a")]
    assert sorted(found[2:]) == [(1, "b"), (2, "c"), (3, "d"), (4, "e")]
    assert client.lrange("q", 0, -1) == ["f"]


def test_xadd_wakes_all_clients_blocked_in_xread(kv: KvProcess, client: redis.Redis) -> None:
    client.xadd("s", {"n": 1})
    assert not client.xread({"s": "$"}, block=10)
    with kv.client() as other, ThreadPoolExecutor(2) as pool:
        waiting = [pool.submit(reader.xread, {"s": "$"}, block=int(SECONDS * 1000)) for reader in (client, other)]
        with kv.client() as third:
            eventually(lambda: third.info("clients")["blocked_clients"] == 2, "the client to block")
            added = third.xadd("s", {"n": 2})
        assert all(added in str(future.result()) for future in waiting)


def test_blpop_stays_blocked_when_its_key_is_created_with_a_non_list_type(kv: KvProcess, client: redis.Redis) -> None:
    with kv.client() as first, kv.client() as second, ThreadPoolExecutor(2) as pool:
        list_item = pool.submit(first.blpop, ["a", "b"], SECONDS)
        eventually(lambda: client.info()["blocked_clients"] == 1, "the client to block")
        member = pool.submit(second.bzpopmin, "b", SECONDS)
        eventually(lambda: client.info()["blocked_clients"] == 2, "the client to block")
        client.set("a", "x")
        client.zadd("b", {"m": 1})
        assert member.result()[:2] in (("b", "m"), ["b", "m"])
        assert not list_item.done()
        client.rpush("b", "i")
        assert list(list_item.result()) == ["b", "i"]


def test_client_pause_write_delays_writes_but_not_reads(kv: KvProcess, client: redis.Redis) -> None:
    client.set("k", 1)
    client.client_pause(int(SECONDS * 1000), all=False)
    with kv.client() as other, ThreadPoolExecutor(1) as pool:
        written = pool.submit(other.incr, "k")
        assert client.get("k") == "1" and client.ping() and not written.done()
        client.client_unpause()
        assert written.result() == 2


@pytest.mark.parametrize(
    ("mode", "command", "delayed"),
    [("WRITE", b"DEL k", True), ("ALL", b"EXISTS k", True), ("WRITE", b"EXISTS k", False)],
)
def test_client_pause_applies_to_exec_of_commands_queued_before_the_pause(
    kv: KvProcess, client: redis.Redis, mode: str, command: bytes, delayed: bool
) -> None:
    with socket.create_connection(("127.0.0.1", kv.port), SECONDS) as sock, sock.makefile("rb") as replies:
        sock.sendall(b"CLIENT ID\r\nMULTI\r\n" + command + b"\r\n")
        client_id = str(int(replies.readline()[1:]))
        assert replies.readline() + replies.readline() == b"+OK\r\n+QUEUED\r\n"
        client.execute_command("CLIENT", "PAUSE", 600_000, mode)
        try:
            sock.sendall(b"PING\r\nEXEC\r\n")
            assert replies.readline() == b"+QUEUED\r\n"
            last_commands = {entry["id"]: entry["cmd"] for entry in client.client_list()}
            assert last_commands[client_id] == ("ping" if delayed else "exec")
        finally:
            client.client_unpause()
        assert [replies.readline() for _ in range(3)] == [b"*2\r\n", b":0\r\n", b"+PONG\r\n"]


def test_commands_and_errors_are_counted(client: redis.Redis) -> None:
    client.config_resetstat()
    client.set("k", "x")
    for command in (("INCR", "k"), ("LPUSH", "k", "x"), ("INCR",), ("NOSUCH",)):
        with pytest.raises(redis.ResponseError):
            client.execute_command(*command)
    counts = client.info("commandstats")
    errors = client.info("errorstats")
    assert [counts["cmdstat_incr"][field] for field in ("calls", "failed_calls", "rejected_calls")] == [1, 1, 1]
    assert counts["cmdstat_set"]["calls"] == 1
    assert errors == {"errorstat_ERR": {"count": 3}, "errorstat_WRONGTYPE": {"count": 1}}


def test_blocking_command_ends_on_timeout_or_client_unblock(kv: KvProcess, client: redis.Redis) -> None:
    assert client.blpop("nothing", timeout=0.05) is None
    assert client.bzpopmin("nothing", timeout=0.05) is None
    with kv.client() as other, ThreadPoolExecutor(1) as pool:
        number = other.client_id()
        waiting = pool.submit(other.blpop, "nothing", SECONDS)
        eventually(lambda: client.info()["blocked_clients"] == 1, "the client to block")
        assert client.client_unblock(number, error=True)
        with pytest.raises(redis.ResponseError, match="UNBLOCKED"):
            waiting.result()


def test_blpop_skips_disconnected_client(kv: KvProcess, client: redis.Redis) -> None:
    disconnected = kv.client()
    connection = disconnected.connection_pool.get_connection()
    connection.send_command("BLPOP", "q", 0)
    eventually(lambda: client.info()["blocked_clients"] == 1, "the client to block")
    connection.disconnect()
    disconnected.close()
    eventually(lambda: client.info()["blocked_clients"] == 0, "the disconnect")
    client.rpush("q", "x")
    assert client.lrange("q", 0, -1) == ["x"]


def test_redis_py_can_list_and_kill_clients_and_query_server_and_command_metadata(
    kv: KvProcess, client: redis.Redis
) -> None:
    client.client_setname("me")
    (info,) = [entry for entry in client.client_list() if entry["name"] == "me"]
    assert info["lib-name"].startswith("redis-py") and int(info["id"]) == client.client_id()
    with kv.client(client_name="victim") as victim:
        number = victim.client_id()
        assert client.client_kill_filter(_id=number) == 1
    assert client.info("server")["redis_version"].startswith("7.4.")
    assert client.command_getkeys("MSET", "a", "1", "b", "2") == ["a", "b"]
    assert client.command_getkeys("XREAD", "COUNT", "1", "STREAMS", "a", "b", "0", "0") == ["a", "b"]
    assert {"get", "exec", "publish"} <= set(client.command())


def test_subscriber_that_does_not_read_is_disconnected(kv: KvProcess, client: redis.Redis) -> None:
    with kv.client() as lazy:
        subscriber = lazy.pubsub()
        subscriber.subscribe("flood")
        subscriber.get_message(timeout=SECONDS)
        eventually(lambda: client.publish("flood", "x" * 500_000) == 0, "closed")
        subscriber.close()


def test_redis_py_lock_can_only_be_released_by_its_owner(client: redis.Redis) -> None:
    lock, other = (client.lock("lock", timeout=SECONDS, blocking=False) for _ in range(2))
    assert lock.acquire() and not other.acquire()
    assert lock.extend(SECONDS) and SECONDS < client.ttl("lock") <= 2 * SECONDS
    assert lock.reacquire() and client.ttl("lock") <= SECONDS
    client.set("lock", "another owner")
    with pytest.raises(redis.exceptions.LockNotOwnedError):
        lock.release()
    client.delete("lock")
    assert other.acquire()
    other.release()
    assert not client.exists("lock")
