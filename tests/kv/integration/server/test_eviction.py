"""maxmemory and its eviction policies on a standalone node, and the accounting that they rest on."""

import itertools
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.kv.support.process import KvProcess
from tests.support.sanitizers.environment import ASAN
from tests.support.waiting import SECONDS, eventually

LIMIT = 500_000
VALUE = "v" * 1000
POLICIES = [f"{keys}-{order}" for keys in ("allkeys", "volatile") for order in ("lru", "lfu", "random")]
POLICIES.append("volatile-ttl")


@pytest.fixture(scope="module", params=["flushed", "memory", pytest.param("quorum", marks=pytest.mark.full)])
def node(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Iterator[KvProcess]:
    node = KvProcess(tmp_path_factory.mktemp("kv"), f"write: {request.param}\n")
    yield node
    node.kill()


@pytest.fixture
def client(node: KvProcess) -> Iterator[redis.Redis]:
    with node.client(2) as client:
        client.flushall()
        client.config_set("maxmemory", LIMIT, "maxmemory-policy", "allkeys-lru")
        yield client


def names(prefix: str, count: int) -> list[str]:
    return [f"{prefix}{i}" for i in range(count)]


def fill(client: redis.Redis, keys: Iterable[str], value: str = VALUE, **options: Any) -> None:
    pipeline = client.pipeline(transaction=False)
    for key in keys:
        pipeline.set(key, value, **options)
    pipeline.execute()


def used(client: redis.Redis) -> int:
    return int(client.info("memory")["used_memory"])


def wait_until_within(client: redis.Redis, limit: int = LIMIT) -> None:
    eventually(lambda: used(client) <= limit, "memory use within the limit")
    assert used(client) > 0.8 * limit


@pytest.mark.parametrize("policy", POLICIES)
def test_pipeline_larger_than_the_limit_evicts_keys_instead_of_failing(client: redis.Redis, policy: str) -> None:
    client.config_set("maxmemory-policy", policy)
    before = client.info("stats")["evicted_keys"]
    fill(client, names("kept", 50))
    fill(client, names("key", 2000), ex=3600)
    wait_until_within(client)
    assert client.info("memory")["maxmemory_policy"] == policy
    assert client.info("stats")["evicted_keys"] - before == 2050 - client.dbsize()
    assert policy.startswith("allkeys") or client.exists(*names("kept", 50)) == 50


WRITES: dict[str, Callable[[Any, str], Any]] = {
    "transaction": lambda p, key: p.execute_command("MULTI").set(key, VALUE * 10).execute_command("EXEC"),
    "script": lambda p, key: p.eval("redis.call('set', KEYS[1], string.rep('v', 10000))", 1, key),
    "short request for a large value": lambda p, key: p.setrange(key, 10_000, "v"),
}


@pytest.mark.parametrize("kind", WRITES)
def test_other_kinds_of_writes_evict_keys_too(client: redis.Redis, kind: str) -> None:
    pipeline = client.pipeline(transaction=False)
    for key in names("key", 300):
        WRITES[kind](pipeline, key)
    pipeline.execute()
    eventually(lambda: 0 < used(client) <= LIMIT, "memory use within the limit")


# Each script is a few bytes long, so that its size does not reveal how much memory it needs.
GROWING_SCRIPTS = {
    "one large value": (200, "redis.call('setrange', ARGV[1], 100000, 'v')"),
    "more keys than a round of eviction": (6, "for i = 1, 4000 do redis.call('set', ARGV[1] .. ':' .. i, 1) end"),
}


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-lru"])
@pytest.mark.parametrize("kind", GROWING_SCRIPTS)
def test_pipelined_scripts_exceed_the_limit_by_one_script_at_most(client: redis.Redis, kind: str, policy: str) -> None:
    count, script = GROWING_SCRIPTS[kind]
    client.config_set("maxmemory-policy", policy)
    client.eval(script, 0, "first")
    most = 2 * LIMIT // used(client) * client.dbsize()
    pipeline = client.pipeline(transaction=False)
    for i in range(count):
        pipeline.eval(f"local keys = redis.call('dbsize') {script} return keys", 0, i)
    replies = pipeline.execute(raise_on_error=False)
    keys_before = [reply for reply in replies if not isinstance(reply, redis.OutOfMemoryError)]
    assert max(keys_before) <= most
    assert (len(keys_before) == count) == (policy == "allkeys-lru")


@pytest.mark.parametrize("command", ["BITOP NOT key{} source", "COPY source key{}"])
def test_pipelined_copies_of_a_new_value_succeed_and_are_then_evicted(client: redis.Redis, command: str) -> None:
    size = LIMIT // 5
    pipeline = client.pipeline(transaction=False).setrange("source", size, "v")
    for i in range(30):
        pipeline.execute_command(*command.format(i).split())
    pipeline.execute()
    eventually(lambda: client.dbsize() <= LIMIT // size, "the excess is evicted")


def test_nothing_is_evicted_while_many_writes_that_fit_wait_for_the_log(client: redis.Redis) -> None:
    keys = names("key", 410)
    connection = client.connection_pool.get_connection()
    for _ in range(30):
        client.flushall()
        for key in keys:  # Each write tends to become a log entry of its own.
            connection.send_command("SET", key, VALUE)
        assert all(connection.read_response() for _ in keys)
        assert client.dbsize() == len(keys)


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu"])
def test_keys_that_are_read_outlive_those_that_are_not(client: redis.Redis, policy: str) -> None:
    client.config_set("maxmemory-policy", policy)
    hot = names("hot", 10)
    fill(client, hot + names("idle", 400))
    eventually(lambda: policy.endswith("lfu") or client.object("idletime", "idle399") >= 1, "idle keys")
    for _ in range(10):
        client.mget(hot)
    fill(client, names("new", 200))
    assert client.exists(*hot) == len(hot) and client.exists(*names("idle", 400)) < 300


def test_volatile_ttl_evicts_the_keys_that_expire_first(client: redis.Redis) -> None:
    client.config_set("maxmemory-policy", "volatile-ttl")
    fill(client, names("late", 20), ex=7200)
    fill(client, names("soon", 2000), ex=3600)
    assert client.exists(*names("late", 20)) == 20


def test_volatile_policy_rejects_writes_once_no_key_with_a_ttl_is_left(client: redis.Redis) -> None:
    client.config_set("maxmemory-policy", "volatile-lru")
    fill(client, names("volatile", 10), ex=3600)
    with pytest.raises(redis.OutOfMemoryError):
        fill(client, names("key", 600))
    assert client.exists(*names("volatile", 10)) == 0 and LIMIT < used(client) < 1.1 * LIMIT
    with pytest.raises(redis.OutOfMemoryError):
        client.eval("return redis.call('set', 'new', 1)", 0)
    assert client.delete(*names("key", 100)) == 100 and client.set("new", 1)


def test_stored_replies_of_once_are_never_evicted(client: redis.Redis) -> None:
    assert client.execute_command("ONCE", "token", 600_000, "INCRBY", "counter", 5) == 5
    fill(client, names("key", 3000))
    assert client.execute_command("ONCE", "token", 600_000, "INCRBY", "counter", 7) == 5


def test_lowering_the_limit_evicts_from_all_databases_and_notifies_subscribers(
    node: KvProcess, client: redis.Redis
) -> None:
    client.config_set("maxmemory", 0, "maxmemory-policy", "allkeys-random", "notify-keyspace-events", "Ee")
    with node.client(2, db=5) as other, client.pubsub() as events:
        fill(client, names("key", 500))
        fill(other, names("key", 500))
        events.subscribe("__keyevent@5__:evicted")
        assert events.get_message(timeout=SECONDS)
        client.config_set("maxmemory", LIMIT)
        wait_until_within(client)
        assert 100 < client.dbsize() < 400 and 100 < other.dbsize() < 400
        event = events.get_message(timeout=SECONDS)
        assert event and not other.exists(event["data"])
    client.config_set("notify-keyspace-events", "")
    eventually(lambda: "\nfastcore_kv_evicted_keys_total 0" not in node.get("/metrics"), "the metric")


def test_only_commands_that_use_a_key_raise_its_frequency(client: redis.Redis) -> None:
    client.config_set("maxmemory-policy", "allkeys-lfu", "lfu-log-factor", 0, "lfu-decay-time", 0)
    client.set("key", 1)
    for command in ("EXISTS", "TYPE", "TTL", "MEMORY USAGE", "OBJECT ENCODING"):
        client.execute_command(*command.split(), "key")
    assert client.object("freq", "key") == 5
    client.get("key")
    client.incr("key")
    client.client_no_touch("ON")
    client.get("key")
    client.touch("key")
    assert client.object("freq", "key") == 8
    with pytest.raises(redis.ResponseError, match="An LFU maxmemory policy is selected, idle time not tracked"):
        client.object("idletime", "key")
    client.config_set("lfu-log-factor", 10)


def test_restore_sets_the_idle_time_or_the_frequency(client: redis.Redis) -> None:
    client.set("key", 1)
    client.restore("idle", 0, client.dump("key"), idletime=1000)
    assert client.object("idletime", "idle") >= 999
    client.config_set("maxmemory-policy", "allkeys-lfu", "lfu-decay-time", 0)
    client.restore("frequent", 0, client.dump("key"), frequency=100)
    assert client.object("freq", "frequent") == 100


def test_evicted_keys_stay_evicted_after_a_restart_with_other_settings(tmp_path: Path) -> None:
    settings = f"limits: {{memory: {LIMIT}}}\neviction: {{policy: allkeys-random}}\n"
    node = KvProcess(tmp_path, settings)
    try:
        with node.client() as client:
            fill(client, names("key", 2000))
            wait_until_within(client)
            client.delete("key0")  # Waits for any eviction that is still in the log.
            keys = sorted(client.keys())
        node.kill()
        node.file.write_text(node.file.read_text().replace(settings, ""))
        node.start()
        with node.client() as client:
            assert sorted(client.keys()) == keys
    finally:
        node.kill()


# --- resident memory --------------------------------------------------------------------------------------------------

FILL = "for i = ARGV[1], ARGV[1] + 999 do redis.call(ARGV[2], 'key:' .. i, unpack(ARGV, 3)) end"


def resident(client: redis.Redis) -> int:
    return int(client.info("memory")["used_memory_rss"])


@pytest.mark.full
@pytest.mark.skipif(ASAN, reason="the sanitizer's own memory would be measured")
def test_used_memory_follows_resident_memory_which_is_returned_after_deletion(tmp_path: Path) -> None:
    removals: list[Callable[[redis.Redis], Any]] = [
        lambda client: client.flushall(),
        lambda client: client.config_set("maxmemory-policy", "allkeys-lru", "maxmemory", 1),
    ]
    shapes = [("RPUSH", *"abcde"), ("HSET", "a", VALUE[:100], "b", 2), ("ZADD", 1, "a", 2, "b"), ("SET", VALUE[:100])]
    node = KvProcess(tmp_path, "write: memory\n")
    try:
        with node.client() as client:
            # Lists are also measured alone, because the larger values would hide an error in their size.
            for remove, mix in zip(removals, (shapes[:1], shapes), strict=True):
                empty = resident(client)
                for start, shape in zip(range(0, 200_000, 1000), itertools.cycle(mix)):
                    client.eval(FILL, 0, start, *shape)
                growth = resident(client) - empty
                assert used(client) == pytest.approx(growth, rel=0.15)
                remove(client)
                eventually(lambda most=empty + growth / 4: resident(client) < most, "less resident memory")  # type: ignore[misc]
    finally:
        node.kill()
