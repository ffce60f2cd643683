"""Lua: the same as in a real Redis, and the same once more when the log is run again."""

from collections.abc import Iterator

import pytest
import redis

from tests.support.kv.process import KvProcess
from tests.support.redis_server import RedisServer
from tests.support.waiting import SECONDS

SCRIPTS = [
    "return 1",
    "return 3.9",
    "return -3.9",
    "return {1, 2, {3, 'x'}, nil, 4}",
    "return {ok = 'fine'}",
    "return {err = 'MY bad'}",
    "return redis.status_reply('fine')",
    "return {true, false}",
    "return {}",
    "return redis.call('set', KEYS[1], ARGV[1])",
    "return redis.call('get', KEYS[1])",
    "return redis.call('get', 'none')",
    "return redis.pcall('lpush', KEYS[1], 1).err",
    "return redis.call('lpush', KEYS[1], 1)",
    "return {redis.call('exists', KEYS[1]), redis.call('type', KEYS[1])}",
    "return redis.call('mget', KEYS[1], 'none')",
    "return redis.sha1hex('')",
    "return string.upper('abc') .. ('x'):rep(3) .. #ARGV",
    "return tonumber(redis.call('incr', 'n')) + 1",
    "return redis.call('nosuch')",
    "return redis.call('get')",
    "return redis.call()",
    "return x",
    "x = 1",
    "string.x = 1",
    "error('boom')",
    "syntax error(",
    "return math.random() < 1 and math.random(10) <= 10 and math.random(5, 6) >= 5",
    "return redis.call('blpop', 'none', 0)",
]


def outcome(client: "redis.Redis", script: str) -> object:
    """Redis adds which script it was and where; what comes before that is what clients look at."""
    try:
        return client.eval(script, 1, "k", "v", "w")
    except redis.ResponseError as error:
        return str(error).split(" script: ")[0]


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"))
    yield process
    process.stop()


def test_scripts_answer_as_in_redis(kv: KvProcess, tmp_path_factory: pytest.TempPathFactory) -> None:
    theirs = RedisServer(tmp_path_factory.mktemp("redis"))
    try:
        with kv.client() as client:
            expected = theirs.client(decode_responses=True)
            for script in SCRIPTS:
                found, wanted = outcome(client, script), outcome(expected, script)
                if script.startswith(("x = ", "syntax")):  # other words in other versions of Redis
                    assert type(found) is type(wanted) is str
                else:
                    assert found == wanted, script
    finally:
        theirs.close()


def test_scripts_come_to_the_same_again(kv: KvProcess) -> None:
    """Time, chance, and the order in which a set tells its members."""
    script = """
        for i = 1, 200 do redis.call('sadd', 's', math.random(1000000)) end
        redis.call('set', 'popped', table.concat(redis.call('spop', 's', 20), ' '))
        redis.call('set', 'members', table.concat(redis.call('smembers', 's'), ' '))
        redis.call('set', 'time', table.concat(redis.call('time'), ' '))
        local fields = {}
        for name in pairs({one = 1, two = 2, three = 3, four = 4, five = 5}) do fields[#fields + 1] = name end
        redis.call('set', 'pairs', table.concat(fields, ' '))
        return redis.call('mget', 'popped', 'members', 'time', 'pairs')
    """
    with kv.client() as client:
        first = client.register_script(script)()
        second = client.register_script(script)()
        assert first[:2] != second[:2]
        assert client.mget("popped", "members", "time", "pairs") == second
    kv.kill()
    kv.start()
    with kv.client() as client:
        assert client.mget("popped", "members", "time", "pairs") == second


def test_scripts_in_pipelines_and_transactions(kv: KvProcess) -> None:
    with kv.client() as client, client.pubsub(ignore_subscribe_messages=True) as subscriber:
        subscriber.subscribe("news")
        assert subscriber.get_message(timeout=SECONDS) is None
        add = client.register_script(
            "redis.call('publish', 'news', ARGV[1]) return redis.call('incrby', KEYS[1], ARGV[1])"
        )
        client.delete("sum")
        for transaction in (True, False):
            with client.pipeline(transaction=transaction) as pipe:
                for number in (1, 2):
                    add(keys=["sum"], args=[number], client=pipe)
                pipe.get("sum")
                assert pipe.execute()[-1] == ("3" if transaction else "6")
        assert [subscriber.get_message(timeout=SECONDS)["data"] for _ in range(4)] == ["1", "2", "1", "2"]
        assert client.evalsha(add.sha, 1, "sum", 1) == 7
        client.script_flush()
        with pytest.raises(redis.exceptions.NoScriptError):
            client.evalsha(add.sha, 1, "sum", 1)


@pytest.mark.parametrize(
    "script",
    [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local t = {} while true do t[#t + 1] = ('x'):rep(1000000) .. #t end",
        "local function f() return f() + 1 end return f()",
        "local t = {} t[1] = t return t",
        "return ('x'):rep(1e9)",
        "return getmetatable('').__index.rep",
        "return redis.call('scan', 0)",
        "\x1bLua",
    ],
)
def test_scripts_have_bounds(kv: KvProcess, script: str) -> None:
    with kv.client() as client:
        with pytest.raises(redis.ResponseError):
            client.eval(script, 0)
        assert client.eval("return 5", 0) == 5
