"""The `redis` table, the base library, script headers and error replies of Lua scripts match a real Redis."""

from collections.abc import Iterator

import pytest
import redis

from tests.kv.support.process import KvProcess
from tests.kv.support.redis_twin import Word
from tests.kv.support.scripts import Pending, assert_same_replies
from tests.support.redis_server import RedisServer


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"), "limits: {output: 64KB}\n")
    yield process
    process.stop()


@pytest.fixture(scope="module")
def real(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    server = RedisServer(tmp_path_factory.mktemp("redis"))
    yield server
    server.close()


API_SCRIPTS = r"""
    return x
    error()
    error(true)
    error('text', 0)
    error({err = 'CODE text'})
    return (
    local function f() redis.call('incrby', 'k', 'x') end\n\nf()
    return {redis.pcall(), redis.pcall({}), redis.pcall('get')}
    return {redis.error_reply(''), redis.error_reply('-a b\\r'), redis.error_reply('a', 'b'), redis.status_reply(1)}
    return {{err = 'a\\0b'}, {ok = 'a\\rb\\0c'}, redis.sha1hex({})}
    return {_VERSION, redis.REDIS_VERSION:sub(1, 2), math.floor(redis.REDIS_VERSION_NUM / 65536), redis.LOG_WARNING, redis.REPL_ALL, redis.REPL_SLAVE}
    return {_G._G.KEYS, rawget(_G, 'ARGV'), rawget(_G, 'none') == nil, rawequal(_G.math, math), rawset({}, 1, 2)}
    local names = {} for name in pairs(redis) do names[#names + 1] = name end table.sort(names) return names
    rawset(_G, 'a', 1)
    setmetatable(redis, {})
    table.insert(math, 1)
    return {loadstring('return KEYS[1], ...')(2), select(2, loadstring('return (', 'name'))}
    local pieces = {'1', 'return '} return load(function() return table.remove(pieces) end)()
    return {collectgarbage(), collectgarbage('count') > 0, gcinfo() > 0}
    local f = coroutine.wrap(function(a) coroutine.yield(a) return redis.call('ping') end) return {f(1), f()}
    return {redis.replicate_commands(), redis.breakpoint(), redis.debug(1), redis.set_repl(redis.REPL_ALL)}
    return {cmsgpack._NAME, cmsgpack._VERSION, cjson._NAME, cjson._VERSION}
    redis.set_repl(9)
    redis.sha1hex()
    redis.log(1)
    redis.log('a', 'b')
    redis.setresp(4)
    redis.acl_check_cmd('nosuch')
    return redis.acl_check_cmd('get', 'k')
    redis.call('hset', 'h', 'f', 'v') redis.call('sadd', 's', 'm') redis.call('zadd', 'z', 1.5, 'm')
    redis.setresp(3) return {true, false, redis.call('get', 'none') == nil, redis.call('lpop', 'none', 1) == nil}
    redis.setresp(3) return {redis.call('hgetall', 'h'), redis.call('smembers', 's'), redis.call('zscore', 'z', 'm')}
    redis.setresp(3) return {redis.call('hgetall', 'h').map.f, redis.call('zrange', 'z', 0, -1, 'withscores')}
    redis.setresp(3) return redis.call('info', 'server').verbatim_string.format
    return {true, false, redis.call('hgetall', 'h'), redis.call('zscore', 'z', 'm')}
    return {type(redis.call('info')), redis.call('command', 'count') > 0, type(redis.call('lastsave'))}
    return {type(redis.call('slowlog', 'len')), type(redis.call('memory', 'stats')), #redis.call('object', 'help') > 0}
    return {redis.pcall('config', 'get', 'x'), redis.pcall('function', 'list')}
    return {redis.pcall('object', 'x'), redis.pcall('object', 'encoding'), #redis.call('config', 'help') > 0}
    return {redis.pcall('fcall', 'f', 0), redis.call('blmpop', 0, 1, 'none', 'left')}
    return redis.call('xread', 'streams', 'block', 0)
    redis.call('select', 1) return redis.call('exists', 'h')
    return {redis.pcall('publish', 'c', 1), redis.pcall('spublish', 'c', 1), redis.pcall('pfcount', 'none')}
    math.randomseed(7) return {math.random(1000000), math.random(-5, 5), tostring(math.random())}
    math.randomseed(-123456789) return math.random(1000000)
    #!lua
    #!lua\nreturn x
    #!python\nreturn 1
    #!lua a=b\nreturn 1
    #!lua "a\nreturn 1
    #!lua flags=\nreturn redis.call('del', 'none')
    #!lua flags=no-writes,\nreturn 1
    #!lua flags=no-writes\nreturn redis.call('del', 'none')
    #!lua "flags=allow-oom,allow-stale" flags=no-cluster,allow-cross-slot-keys,no-writes\nreturn ARGV
"""


@pytest.mark.parametrize("protocol", [2, 3])
def test_lua_api_replies_and_errors_match_redis_exactly(kv: KvProcess, real: RedisServer, protocol: int) -> None:
    scripts = [line.strip().replace(r"\\", "\\").replace(r"\n", "\n") for line in API_SCRIPTS.strip().splitlines()]
    commands: list[tuple[Word, ...]] = [("FLUSHALL",), ("SCRIPT", "DEBUG", "no"), ("SCRIPT", "DEBUG", "x")]
    commands += [(name, script, 1, "k", "v") for script in scripts for name in ("EVAL", "EVAL_RO")]
    assert_same_replies(kv, real, protocol, commands)


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("redis.call('blpop', 'none', 0)", None),
        ("redis.call('brpop', 'list', 0)", ["list", "x"]),
        ("redis.call('blmove', 'none', 'list', 'left', 'left', 0)", None),
        ("redis.call('brpoplpush', 'list', 'other', 0)", "x"),
        ("redis.call('bzpopmin', 'none', 0), redis.call('bzpopmax', 'none', 0)", None),
        ("redis.call('xread', 'block', 0, 'streams', 'stream', '$')", None),
        ("#redis.call('xreadgroup', 'group', 'g', 'c', 'block', 0, 'streams', 'stream', '>')", 1),
        ("{redis.call('wait', 1, 0), redis.call('waitaof', 0, 1, 0)}", [0, [0, 0]]),
        ("select(2, pcall(redis.log, 4, 'b'))", "ERR Invalid log level."),
        ("os.clock() > 0", 1),
        ("{(next(os)), next(os, 'clock') == nil}", ["clock", 1]),
    ],
)
def test_api_that_is_newer_than_redis_7_0_gives_the_results_of_7_4(
    kv: KvProcess, script: str, expected: object
) -> None:
    """The system's Redis may be 7.0, so the expected values are recorded."""
    with kv.client() as client:
        client.flushall()
        client.rpush("list", "x")
        client.xadd("stream", {"f": "v"})
        client.xgroup_create("stream", "g", 0)
        assert client.eval(f"return {script}", 0) == expected


def test_redis_log_writes_a_limited_number_of_single_lines_to_the_server_log(kv: KvProcess) -> None:
    script = r"""
        redis.log(redis.LOG_DEBUG, 'hidden')
        for i = 1, 1000 do redis.log(redis.LOG_WARNING, 'line\nbreak', i) end
    """
    with kv.client() as client:
        client.eval(script, 0)
    kv.wait_for_line("further messages are dropped")
    log = "".join(kv.log)
    assert "script: line?break 1" in log and "hidden" not in log and "break 1000" not in log


def test_output_limit_applies_to_exactly_the_reply_of_one_script(kv: KvProcess) -> None:
    script = "for i = 1, ARGV[2] do redis.call('publish', 'c', ('m'):rep(60000)) end return ('x'):rep(ARGV[1])"
    fitting = 65536 - len(b"$65526\r\n\r\n")
    with kv.client() as client:
        assert len(client.eval(script, 0, fitting, 0)) == fitting
        assert client.eval(script, 0, 1, 30) == "x"
        with pytest.raises(redis.ResponseError, match=r"limits\.output"):
            client.eval(script, 0, fitting + 1, 0)


def test_short_once_request_in_a_pipeline_is_rejected_before_its_keys_are_checked(kv: KvProcess) -> None:
    user = "ACL", "SETUSER", "short", "on", "nopass", "~own*", "~mget", "+@all"
    with Pending(kv, user, ("AUTH", "short", "any")) as client:
        client.reply(), client.reply()
        client.send(("DEL", "own", "own", "mget", "own"), ("ONCE", "token"), ("PING",))
        assert [client.reply()[0] for _ in range(3)] == [":", "-", "+"]


def test_acl_applies_to_scripts_and_functions_as_in_redis(kv: KvProcess, real: RedisServer) -> None:
    calls = ["'get', 'own'", "'get', 'other'", "'set', 'own', 1", "'publish', 'c', 1", "'object', 'x'"]
    library = "#!lua name=l\nredis.register_function('f', function(_, args) return loadstring(args[1])() end)"
    commands: list[tuple[Word, ...]] = [
        ("FLUSHALL",),
        ("FUNCTION", "LOAD", library),
        ("ACL", "SETUSER", "limited", "on", ">secret", "~own", "+@read", "+sort", "+publish", "+eval", "+fcall"),
        ("AUTH", "limited", "secret"),
        ("FUNCTION", "FLUSH"),
    ]
    for script in (f"return redis.{function}({call})" for call in calls for function in ("acl_check_cmd", "call")):
        commands += [("EVAL", script, 0), ("FCALL", "f", 0, script)]
    assert_same_replies(kv, real, 2, commands)
