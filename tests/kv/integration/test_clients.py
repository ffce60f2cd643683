"""A client that was written for Redis, unmodified: redis-py in both protocols."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis

from tests.support.kv.process import KvProcess
from tests.support.waiting import SECONDS, eventually


@pytest.fixture(scope="module", params=["flushed", "memory"])
def kv(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"), f"write: {request.param}\nlimits: {{output: 1MB}}\n")
    yield process
    process.stop()


@pytest.fixture(params=[2, 3])
def client(kv: KvProcess, request: pytest.FixtureRequest) -> Iterator["redis.Redis"]:
    with kv.client(request.param) as client:
        client.flushall()
        yield client


def test_a_pipeline_answers_in_order(client: "redis.Redis") -> None:
    """Reads between writes see what was written before them, and not what comes after."""
    pipe = client.pipeline(transaction=False)
    for number in range(2000):
        pipe.set("k", number)
        pipe.get("k")
        pipe.echo(number)
    assert pipe.execute() == [x for number in range(2000) for x in (True, str(number), str(number))]


def test_a_transaction_sees_what_was_watched(kv: KvProcess, client: "redis.Redis") -> None:
    def increment(_: int) -> None:
        with kv.client() as mine:
            for _ in range(25):
                mine.transaction(
                    lambda pipe: (value := int(pipe.get("n")), pipe.multi(), pipe.set("n", value + 1)), "n"
                )

    client.set("n", 0)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(increment, range(4)))
    assert client.get("n") == "100"


def test_subscribers_get_what_is_published(client: "redis.Redis") -> None:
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
    eventually(lambda: client.pubsub_channels() == [], "left")


def test_who_waits_for_a_key_is_served_in_turn(kv: KvProcess, client: "redis.Redis") -> None:
    found: list[tuple[int, object]] = []

    def wait(number: int) -> None:
        with kv.client() as mine:
            found.append((number, mine.blpop(["q", f"q{number}"], timeout=SECONDS)[1]))

    threads = []
    for number in range(6):
        threads.append(threading.Thread(target=wait, args=[number]))
        threads[-1].start()
        eventually(lambda number=number: client.info()["blocked_clients"] == number + 1, "waiting")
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


def test_who_reads_a_stream_waits_for_more(kv: KvProcess, client: "redis.Redis") -> None:
    client.xadd("s", {"n": 1})
    assert not client.xread({"s": "$"}, block=10)
    with kv.client() as other, ThreadPoolExecutor(2) as pool:
        waiting = [pool.submit(one.xread, {"s": "$"}, block=int(SECONDS * 1000)) for one in (client, other)]
        with kv.client() as third:
            eventually(lambda: third.info("clients")["blocked_clients"] == 2, "waiting")
            added = third.xadd("s", {"n": 2})
        assert all(added in str(one.result()) for one in waiting)


def test_keys_of_other_types_do_not_count_for_who_waits(kv: KvProcess, client: "redis.Redis") -> None:
    with kv.client() as first, kv.client() as second, ThreadPoolExecutor(2) as pool:
        list_item = pool.submit(first.blpop, ["a", "b"], SECONDS)
        eventually(lambda: client.info()["blocked_clients"] == 1, "waiting")
        member = pool.submit(second.bzpopmin, "b", SECONDS)
        eventually(lambda: client.info()["blocked_clients"] == 2, "waiting")
        client.set("a", "x")
        client.zadd("b", {"m": 1})
        assert member.result()[:2] in (("b", "m"), ["b", "m"])
        assert not list_item.done()
        client.rpush("b", "i")
        assert list(list_item.result()) == ["b", "i"]


def test_pausing(kv: KvProcess, client: "redis.Redis") -> None:
    client.set("k", 1)
    client.client_pause(int(SECONDS * 1000), all=False)
    with kv.client() as other, ThreadPoolExecutor(1) as pool:
        written = pool.submit(other.incr, "k")
        assert client.get("k") == "1" and client.ping() and not written.done()
        client.client_unpause()
        assert written.result() == 2


def test_commands_and_errors_are_counted(client: "redis.Redis") -> None:
    client.config_resetstat()
    client.set("k", "x")
    for command in (("INCR", "k"), ("LPUSH", "k", "x"), ("INCR",), ("NOSUCH",)):
        with pytest.raises(redis.ResponseError):
            client.execute_command(*command)
    counts, errors = client.info("commandstats"), client.info("errorstats")
    assert [counts["cmdstat_incr"][what] for what in ("calls", "failed_calls", "rejected_calls")] == [1, 1, 1]
    assert counts["cmdstat_set"]["calls"] == 1
    assert errors == {"errorstat_ERR": {"count": 3}, "errorstat_WRONGTYPE": {"count": 1}}


def test_waiting_ends_with_its_time_or_by_command(kv: KvProcess, client: "redis.Redis") -> None:
    assert client.blpop("nothing", timeout=0.05) is None
    assert client.bzpopmin("nothing", timeout=0.05) is None
    with kv.client() as other, ThreadPoolExecutor(1) as pool:
        number = other.client_id()
        waiting = pool.submit(other.blpop, "nothing", SECONDS)
        eventually(lambda: client.info()["blocked_clients"] == 1, "waiting")
        assert client.client_unblock(number, error=True)
        with pytest.raises(redis.ResponseError, match="UNBLOCKED"):
            waiting.result()


def test_who_has_gone_gets_nothing(kv: KvProcess, client: "redis.Redis") -> None:
    """An element goes to the next client, not to one whose connection ended while it waited."""
    gone = kv.client()
    connection = gone.connection_pool.get_connection()
    connection.send_command("BLPOP", "q", 0)
    eventually(lambda: client.info()["blocked_clients"] == 1, "waiting")
    connection.disconnect()
    gone.close()
    eventually(lambda: client.info()["blocked_clients"] == 0, "gone")
    client.rpush("q", "x")
    assert client.lrange("q", 0, -1) == ["x"]


def test_connections_tell_of_themselves(kv: KvProcess, client: "redis.Redis") -> None:
    client.client_setname("me")
    (mine,) = [entry for entry in client.client_list() if entry["name"] == "me"]
    assert mine["lib-name"].startswith("redis-py") and int(mine["id"]) == client.client_id()
    with kv.client(client_name="victim") as victim:
        number = victim.client_id()
        assert client.client_kill_filter(_id=number) == 1
    assert client.info("server")["redis_version"].startswith("7.0.")
    assert client.command_getkeys("MSET", "a", "1", "b", "2") == ["a", "b"]
    assert client.command_getkeys("XREAD", "COUNT", "1", "STREAMS", "a", "b", "0", "0") == ["a", "b"]
    assert {"get", "exec", "publish"} <= set(client.command())


def test_a_client_that_does_not_read_is_closed(kv: KvProcess, client: "redis.Redis") -> None:
    with kv.client() as lazy:
        subscriber = lazy.pubsub()
        subscriber.subscribe("flood")
        subscriber.get_message(timeout=SECONDS)
        eventually(lambda: client.publish("flood", "x" * 500_000) == 0, "closed")
        subscriber.close()


def test_locks_belong_to_who_has_taken_them(client: "redis.Redis") -> None:
    mine, other = (client.lock("lock", timeout=SECONDS, blocking=False) for _ in range(2))
    assert mine.acquire() and not other.acquire()
    assert mine.extend(SECONDS) and SECONDS < client.ttl("lock") <= 2 * SECONDS
    assert mine.reacquire() and client.ttl("lock") <= SECONDS
    client.set("lock", "somebody else's")
    with pytest.raises(redis.exceptions.LockNotOwnedError):
        mine.release()
    client.delete("lock")
    assert other.acquire()
    other.release()
    assert not client.exists("lock")
