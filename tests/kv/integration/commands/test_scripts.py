"""Lua scripts behave as in a real Redis, are isolated from each other, and cannot harm the server."""

import contextlib
import random
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from tests.kv.support.process import KvProcess
from tests.kv.support.scripts import SOON_BUSY, Pending, wait_until_busy
from tests.support.redis_server import RedisServer
from tests.support.seeds import SEED
from tests.support.waiting import SECONDS, eventually

SCRIPTS = [
    "return 1",
    "return 3.9",
    "return -3.9",
    "return {1, 2, {3, 'x'}, nil, 4}",
    "return {ok = 'fine'}",
    "return {err = 'MY bad'}",
    "return redis.status_reply('fine')",
    "return {redis.error_reply('x').err, redis.error_reply('-MY x').err, redis.error_reply({}).err}",
    "return {{big_number = '123'}, {verbatim_string = {format = 'txt', string = 'x'}}, {verbatim_string = {}}}",
    "return {true, false}",
    "return {}",
    "return {{double = 1.5}, {map = {a = {map = {b = 1}}}}, {set = {a = true}}, {map = 1}, 2}",
    "local ok, message = pcall(redis.call, 'incr', 'k', 'extra') return 'failed: ' .. message",
    "return {type(select(2, pcall(error, {}))), pcall(function() return {err = 'no error'} end) and 1}",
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
    "return {redis.call('keys', 'k*'), redis.call('dbsize'), redis.call('scan', 0, 'match', 'n', 'count', 100)}",
    "return {#redis.call('randomkey'), #redis.call('time'), redis.call('publish', 'nobody', 'x')}",
    "return redis.call('publish', 'nobody')",
    "return {redis.call('ping'), redis.call('PING', 'x'), redis.call('echo', 1), redis.call('select', 0)}",
    "return {redis.pcall('select', 99).err, redis.pcall('ping', 1, 2).err, redis.pcall('echo').err}",
    "return {redis.call('spublish', 'nobody', 'x'), redis.call('pubsub', 'numsub', 'nobody')}",
    "return {redis.pcall('multi').err, redis.pcall('eval', 'return 1', 0).err, redis.pcall('subscribe', 'c').err}",
    "redis.call('set', 'partial', 1) error('later')",
    "return redis.call('get', 'partial')",
    "redis.call('flushall') redis.call('set', 'only', 1) return redis.call('keys', '*')",
    "return {1e300, -1e300, 0/0, 2^53}",
    "return {unpack({1, 2, 3}, 0, 2147483647)}",
    "return unpack({}, -2147483648, 2147483647)",
    "return {unpack({1, 2, 3}, 2)}",
    "return {xpcall(function() return 1, 2 end, type)}",
    "return {xpcall(function() error({}) end, type)}",
    "local t = {1, 2, 3} table.insert(t, 2, 9) table.insert(t, 7) return {table.remove(t, 1), table.remove(t), t}",
    "local t = {3, 1, 2} table.sort(t) local u = {1, 3, 2} table.sort(u, function(a, b) return a > b end) return {t, u}",
    "return {table.foreach({5}, function(k, v) return k + v end), table.foreachi({5, 6}, function(k) return k end)}",
    "return {('ab'):rep(5), ('ab'):rep(-1), (''):rep(3)}",
    "math.randomseed(7) local first = math.random(1000000) math.randomseed(7) return first == math.random(1000000)",
    "local t = {} for i = 1, 7999 do t[i] = i end return redis.call('lpush', 'many', unpack(t))",
    "local t = {} for i = 1, 8000 do t[i] = i end return redis.call('lpush', 'many', unpack(t))",
    r"""return {'\.\-\x41\z \65\\\'', "'\d\"", [[\d']], [=[]]\d]=]} -- it's""",
    "return {tostring(1e15), 2^53 .. '', 1/3 .. '', ('%d %5.2f %x'):format(2^53, 1.005, 2^40), math.mod(7, 4)}",
    "return type(coroutine.wrap(function() end)) .. tostring(pcall(coroutine.wrap, type))",
]


def outcome(client: redis.Redis, script: str) -> object:
    """Return the script's result, or its error without the script hash and line number that Redis appends."""
    try:
        return client.eval(script, 1, "k", "v", "w")
    except redis.ResponseError as error:
        return str(error).split(" script: ")[0]


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"), SOON_BUSY + "limits: {request: 2MB, output: 8MB}\n")
    yield process
    process.stop()


@pytest.fixture
def client(kv: KvProcess) -> Iterator[redis.Redis]:
    with kv.client() as connection:
        connection.flushall()
        yield connection


@pytest.fixture(scope="module")
def real(tmp_path_factory: pytest.TempPathFactory) -> Iterator[redis.Redis]:
    server = RedisServer(tmp_path_factory.mktemp("redis"))
    yield server.client(decode_responses=True)
    server.close()


def test_script_results_match_redis(client: redis.Redis, real: redis.Redis) -> None:
    for script in SCRIPTS:
        actual = outcome(client, script)
        expected = outcome(real, script)
        if script.startswith("syntax"):  # The wording differs between Redis versions.
            assert type(actual) is type(expected) is str
        else:
            assert actual == expected, script


def test_lua_numbers_become_the_same_arguments_as_in_recent_versions_of_redis(client: redis.Redis) -> None:
    script = "local t = {} for i, v in ipairs{0.1, math.ceil(-0.2), 1e17, 1e300} do t[i] = redis.call('echo', v) end"
    assert client.eval(script + " return t", 0) == ["0.1", "0", "100000000000000000", "1e+300"]


@pytest.mark.parametrize("number", ["1798194185171391", "2^53", "-100000000000000", "0.1", "1/3", "1e300"])
def test_lua_numbers_passed_to_redis_call_lose_no_precision(
    client: redis.Redis, real: redis.Redis, number: str
) -> None:
    script = f"""
        redis.call('del', 'z', 'c')
        redis.call('set', 'n', {number})
        redis.call('zadd', 'z', {number}, 'm')
        local exact = tonumber(redis.call('get', 'n')) == {number} and tonumber(redis.call('zscore', 'z', 'm')) == {number}
        return {{exact, redis.pcall('incrby', 'c', {number}) == {number}}}
    """
    assert client.eval(script, 0)[0] == 1
    if number != "1e17":  # Redis 7.0 writes an exponent, and later versions all digits.
        assert client.eval(script, 0) == real.eval(script, 0)


def test_lua_string_pattern_functions_return_the_same_results_as_in_redis(
    client: redis.Redis, real: redis.Redis
) -> None:
    script = """
        local function show(...)
            local parts = {...}
            if not parts[1] then return (tostring(parts[2]):gsub('^.*: ', '')) end
            for i = 1, select('#', ...) do parts[i] = tostring(parts[i]) end
            return table.concat(parts, '|')
        end
        local function all(s, p)
            local found = {}
            for a, b in s:gmatch(p) do found[#found + 1] = tostring(a) .. tostring(b) end
            return table.concat(found, ',')
        end
        local results = {}
        for i = 1, #ARGV, 4 do
            local s, p, r, n = ARGV[i], ARGV[i + 1], ARGV[i + 2], tonumber(ARGV[i + 3])
            results[#results + 1] = table.concat({
                show(pcall(string.find, s, p)), show(pcall(string.find, s, p, n)), show(pcall(string.find, s, p, n, true)),
                show(pcall(string.match, s, p, n)), show(pcall(all, s, p)), show(pcall(string.gsub, s, p, r)),
                show(pcall(string.gsub, s, p, r, n)), show(pcall(string.gsub, s, p, {a = 'A', b = false, [1] = {}})),
                show(pcall(string.gsub, s, p, string.upper))}, ' ')
        end
        return results
    """
    items = [*"aab1 ..()()[]^$*+-?%\0", "%a", "%D", "%s", "%w", "%z", "%1", "%2", "%b()", "%baa", "%f[%a]", "%f[%z]"]
    items += ["[ab]", "[^a]", "[a-c]", "[%d-]", "[]]", "[a%]]", "(a*)", "(.-)", "(%w+)", "%.", "%p", "%U", "%x", "%c"]
    rng = random.Random(SEED)
    cases = [
        (
            "".join(rng.choices("aaabb1 ()]-.A\0", k=rng.randrange(9))),
            "".join(rng.choices(items, k=rng.randrange(6))),
            "".join(rng.choices(["x", "%0", "%1", "%2", "%%", "%y"], k=rng.randrange(3))),
            rng.randint(-4, 9),
        )
        for _ in range(5000)
    ]
    args = [word for case in cases for word in case]
    for case, actual, expected in zip(cases, client.eval(script, 0, *args), real.eval(script, 0, *args), strict=True):
        assert actual == expected, case


def test_writes_of_a_script_that_uses_randomness_are_the_same_after_a_restart(kv: KvProcess) -> None:
    """The script depends on the time, random numbers, and the iteration order of sets and Lua tables."""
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


def test_scripts_run_in_pipelines_and_transactions(kv: KvProcess) -> None:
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


def test_a_script_publishes_to_shard_channels(kv: KvProcess, client: redis.Redis) -> None:
    with Pending(kv, ("SSUBSCRIBE", "news"), ("PSUBSCRIBE", "n*")) as subscriber:
        subscriber.reply(), subscriber.reply()
        script = "return {redis.call('SPUBLISH', 'news', 'shard'), redis.call('spublish', 'none', 'x')}"
        assert client.eval(script, 0) == [1, 0]
        client.publish("news", "last")
        assert subscriber.reply() == ("*", [("$", b"smessage"), ("$", b"news"), ("$", b"shard")])
        assert subscriber.reply()[1][-1] == ("$", b"last")


def test_a_transaction_can_load_the_script_that_it_calls(kv: KvProcess, client: redis.Redis) -> None:
    script = "return redis.call('incr', 'loaded')"
    name = client.script_load(script)
    client.script_flush()
    calls = ("EVALSHA", name, 0), ("SCRIPT", "LOAD", script), ("EVALSHA", name.upper(), 0), ("GET", "loaded")
    with Pending(kv, ("MULTI",), *calls, ("EXEC",)) as sent:
        missing, _, called, read = [sent.reply() for _ in range(6)][-1][1]
    assert missing[1].startswith(b"NOSCRIPT") and (called, read) == ((":", 1), ("$", b"1"))


def test_replies_stay_in_order_when_a_pipeline_needs_several_log_entries(kv: KvProcess, client: redis.Redis) -> None:
    script = "redis.call('set', 'large', ('x'):rep(400000)) return redis.call('incr', 'n')"
    with client.pipeline(transaction=False) as pipe:
        for _ in range(20):
            pipe.incr("n").eval(script, 0).set("plain", "y" * 300_000).get("n")
        replies = pipe.execute()
    assert replies == [reply for n in range(1, 41, 2) for reply in (n, n + 1, True, str(n + 1))]


def test_watch_is_triggered_only_by_a_script_that_changes_the_key(kv: KvProcess, client: redis.Redis) -> None:
    client.set("watched", 1)
    transaction = ("MULTI",), ("EVAL", "return redis.call('incr', 'n')", 0), ("EXEC",)
    for script, expected in [
        ("redis.call('set', 'watched', 2, 'nx')", [(":", 1)]),
        ("redis.call('incr', 'watched')", None),
    ]:
        with Pending(kv, ("WATCH", "watched")) as watcher:
            watcher.reply()
            client.eval(script, 0)
            watcher.send(*transaction)
            assert [watcher.reply() for _ in transaction][-1] == ("*", expected)
    assert client.get("n") == "1"


def test_blocked_client_gets_only_elements_left_after_a_script_ends(kv: KvProcess, client: redis.Redis) -> None:
    with Pending(kv, ("BLPOP", "queue", 0)) as blocked:
        eventually(lambda: client.info("clients")["blocked_clients"] == 1, "the client is blocked")
        assert client.eval("redis.call('rpush', 'queue', 'a', 'b') return redis.call('lpop', 'queue')", 0) == "a"
        assert blocked.reply() == ("*", [("$", b"queue"), ("$", b"b")])


def test_blpop_woken_by_a_script_is_durable_once_acknowledged(kv: KvProcess, client: redis.Redis) -> None:
    with Pending(kv, ("BLPOP", "jobs", 0)) as blocked:
        eventually(lambda: client.info("clients")["blocked_clients"] == 1, "the client is blocked")
        client.eval("redis.call('rpush', 'jobs', 'a', 'b')", 0)
        blocked.reply()
        kv.kill()
    kv.start()
    with kv.client() as again:
        assert again.lrange("jobs", 0, -1) == ["b"]


def test_a_script_does_not_see_keys_expire_while_it_runs(client: redis.Redis) -> None:
    script = """
        local function now() local time = redis.call('time') return time[1] * 1000 + time[2] / 1000 end
        local start = now()
        redis.call('set', 'brief', 1, 'px', 1)
        while now() < start + 30 do end
        return redis.call('get', 'brief')
    """
    assert client.eval(script, 0) == "1"
    assert client.eval("return redis.call('get', 'brief')", 0) is None and client.get("brief") is None


@pytest.mark.parametrize(
    "write", [("INCR", "n"), ("EVAL", "return redis.call('incr', 'n')", 0)], ids=["plain", "script"]
)
def test_write_that_needs_no_fsync_is_acknowledged_while_a_snapshot_is_pending(
    kv: KvProcess, client: redis.Redis, write: tuple[str | int, ...]
) -> None:
    with Pending(kv, ("CONSISTENCY", "WRITE", "quorum"), ("BGSAVE",), write) as sent:
        assert [sent.reply() for _ in range(3)][-1] == (":", 1)


def test_evalsha_retried_with_the_same_idempotency_token_runs_only_once(kv: KvProcess, client: redis.Redis) -> None:
    script = "return redis.call('incr', 'once')"
    once = "ONCE", "token", 600_000, "EVALSHA", client.script_load(script), 0
    client.script_flush()
    with pytest.raises(redis.exceptions.NoScriptError):
        client.execute_command(*once)
    client.script_load(script)
    assert [client.execute_command(*once) for _ in range(2)] == [1, 1]
    kv.kill()
    kv.start()
    with kv.client() as again:
        assert again.execute_command(*once) == 1 and again.get("once") == "1"


@pytest.mark.parametrize(
    "script",
    [
        "table.insert(math, 1)",
        "table.insert(redis, 1, 1)",
        "math.pi = 3",
        "string.len = nil",
        "tostring = nil",
        "leak = 1",
        "setmetatable(table, {})",
        "getmetatable('').__index.len = nil",
        "getmetatable(string).__index.len = nil",
        "rawset(_G, 'tostring', nil)",
        "rawset(math, 'pi', 3)",
        "rawget(_G, 'math').pi = 3",
        "select(2, pairs(math)).pi = 3",
        "for name, value in next, _G do if name == 'math' then value.pi = 3 end end",
        "loadstring('tostring = nil')()",
        "coroutine.wrap(function() loadstring('math.pi = 3')() end)()",
        "cjson.encode = nil",
        "collectgarbage('stop')",
        "table.foreach(_G, function(name, value) if name == 'math' then value.pi = 3 end end)",
        "getmetatable(_G).__index = {}",
        "getmetatable('').__index = {}",
        "os.clock = nil",
    ],
)
def test_a_script_cannot_leave_state_for_the_next_script(client: redis.Redis, script: str) -> None:
    with pytest.raises(redis.ResponseError):
        client.execute_command("EVAL_RO", script, 0)
    assert client.eval("return {#math, #redis, ('abc'):len(), tostring(math.pi > 3)}", 0) == [0, 0, 3, "true"]


@pytest.mark.parametrize("name", ["io", "debug", "require", "dofile", "getfenv", "setfenv", "newproxy", "package"])
def test_functions_that_escape_the_sandbox_are_absent(client: redis.Redis, name: str) -> None:
    with pytest.raises(redis.ResponseError, match="nonexistent global"):
        client.eval(f"return {name}", 0)


NESTED_SORTS = """
    local f = function() end
    for c = 1, 24 do
        local t = {f, {1, 2}}
        for i = 1, 5000 do t = {table.sort, t} end
        f = coroutine.wrap(function() table.sort(t, table.sort) end)
    end
    return f()
"""


@pytest.mark.parametrize(
    ("script", "error"),
    [
        ("return {unpack({1,2,3},0,2147483647)}", "too many results to unpack"),
        ("return unpack({},0,2147483647)", "too many results to unpack"),
        ("return string.find(string.rep('a',300000),string.rep('a?',300000))", "pattern too complex"),
        ("return ('a'):rep(300000):gsub(('a-'):rep(300000), '')", "pattern too complex"),
        ("error(setmetatable({},{__index=function() error('x') end}))", "unknown error"),
        ("local function f() return f() + 1 end return f()", "stack overflow"),
        ("local function f() return ('x'):gsub('.', f) end return f()", "stack overflow"),
        ("local function f() return coroutine.wrap(f)() end return f()", "stack overflow"),
        ("local t = {} t[1], t[2] = table.sort, t table.sort(t, table.sort)", "stack overflow"),
        ("assert(loadstring('\\27Lua'))", "must be source text"),
        ("return tostring(setmetatable({}, {__tostring = tostring}))", "C stack overflow"),
        pytest.param(NESTED_SORTS, "C stack overflow", id="nested sorts in coroutines"),
        ("assert(load(coroutine.wrap(function() coroutine.yield('\\27Lua') end)))", "must be source text"),
        ("os.execute('true')", "attempt to call field 'execute'"),
        ("redis.set_repl(redis.REPL_NONE)", "must be given REPL_ALL"),
        ("local t = {} t[1] = t return t", "must not nest"),
        ("local t={} for i=1,30 do t={t,t,t} end return t", "limits.output"),
        pytest.param("return " + "(" * 10_000, "too many syntax levels", id="nested parentheses"),
        pytest.param("\x1bLua", "must be source text", id="bytecode"),
    ],
)
def test_malicious_script_gets_an_error_and_later_scripts_still_run(
    client: redis.Redis, script: str, error: str
) -> None:
    with pytest.raises(redis.ResponseError, match=error):
        client.eval(script, 0)
    assert client.eval("return 5", 0) == 5


@pytest.mark.parametrize(
    ("script", "setting"),
    [
        ("while true do pcall(redis.call, 'incr', 'n') end", "limits.request"),
        ("while true do redis.pcall('publish', 'c', ('x'):rep(1000)) end", "limits.request"),
    ],
)
def test_a_script_that_exceeds_a_limit_has_no_effect(client: redis.Redis, script: str, setting: str) -> None:
    with pytest.raises(redis.ResponseError, match=f"{setting}.*no effect"):
        client.eval("redis.call('set', 'written', 1) " + script, 0)
    assert client.dbsize() == 0


ENDLESS = [
    "while true do end",
    "while true do pcall(function() while true do end end) end",
    "while #redis.call('lrange','q',0,-1)>0 do end",
    "local function f() while true do end end xpcall(f,f)",
    "local function f() while true do end end while true do xpcall(error,f) end",
    "while true do pcall(coroutine.wrap(function() while true do pcall(error) end end)) end",
    "string.gsub('x', '.', function() table.sort({1, 2}, function() while true do end end) end)",
    "local function f() return f() end f()",
    "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
    "while true do pcall(load, math.random) collectgarbage() end",
    "local function f() pcall(string.gsub, 'xx', '.', f) f() end f()",
    # These reach the hook rarely or never.
    "return string.find(string.rep('a', 5000), '.-.-.-.-b')",
    "return ('('):rep(3000000):gsub('%b()', '')",
    "while true do table.insert({}, -2147483647, 1) end",
    "local t, s = {}, ('\\0'):rep(100000) for i = 1, 100000 do t[i] = s end table.sort(t)",
    "while true do (''):rep(2147483647) end",
    "local function f(n) for i = 1, n > 0 and 2 or 0 do coroutine.resume(coroutine.create(f), n - 1) end end f(60)",
    "local t = {} for i = 1, 60 do t = {[t] = table.foreach, [{[t] = table.foreach}] = table.foreach} end "
    "table.foreach(t, table.foreach)",
    "loadstring('return a' .. (' and a'):rep(1e6))",
    # Lua does not hash the first bytes of these strings, so each is compared with all earlier ones.
    "local t, rest = {}, ('-'):rep(1000) for i = 1000000, 9000000 do t[i] = i .. rest end",
]


@pytest.mark.parametrize("script", ENDLESS)
def test_script_kill_stops_a_script_and_discards_its_writes(kv: KvProcess, client: redis.Redis, script: str) -> None:
    client.rpush("q", *range(10_000))
    with Pending(kv, ("EVAL", "redis.call('lpop', 'q') redis.call('set', 'written', 1) " + script, 0)) as running:
        wait_until_busy(client)
        assert kv.ready() and kv.get("/livez")
        with pytest.raises(redis.ResponseError, match=r"^BUSY"):
            client.get("written")
        with kv.client() as newcomer:
            assert newcomer.script_kill()
        assert running.error().startswith("ERR Script killed by user with SCRIPT KILL")
    assert client.get("written") is None and client.llen("q") == 10_000
    with pytest.raises(redis.ResponseError, match="NOTBUSY"):
        client.script_kill()


def test_script_kill_stops_the_conversion_of_a_reply_with_many_similar_strings(
    kv: KvProcess, client: redis.Redis
) -> None:
    """Lua does not hash the first bytes of these strings, so converting them takes quadratic time."""
    for first in range(0, 30_000, 5000):
        client.rpush("similar", *(f"{number:06}{'-' * 220}" for number in range(first, first + 5000)))
    with Pending(kv, ("EVAL", "while true do redis.call('lrange', 'similar', 0, -1) end", 0)) as running:
        wait_until_busy(client)
        assert client.script_kill()
        assert running.error().startswith("ERR Script killed")


def test_script_kill_keeps_the_cached_scripts(kv: KvProcess, client: redis.Redis) -> None:
    name = client.script_load("return 7")
    with Pending(kv, ("EVAL", "while true do local t = {} end", 0)) as running:
        wait_until_busy(client)
        client.script_kill()
        running.error()
    assert client.evalsha(name, 0) == 7


def test_script_kill_aborts_the_enclosing_transaction_but_not_other_pipelined_commands(
    kv: KvProcess, client: redis.Redis
) -> None:
    loop = "EVAL", "redis.call('publish', 'news', 'killed') while true do end", 0
    with Pending(kv, ("SUBSCRIBE", "news")) as subscriber:
        subscriber.reply()
        with Pending(kv, ("INCR", "before"), loop, ("INCR", "after")) as sent:
            wait_until_busy(client)
            client.script_kill()
            assert [sent.reply()[0] for _ in range(3)] == [":", "-", ":"]
        with Pending(kv, ("MULTI",), ("INCR", "inside"), loop, ("EXEC",)) as sent:
            wait_until_busy(client)
            client.script_kill()
            assert [sent.reply() for _ in range(4)][-1][1].startswith(b"EXECABORT")
        assert client.eval("return redis.call('publish', 'news', 'committed')", 0) == 1
        assert subscriber.reply()[1][2] == ("$", b"committed")
    assert client.mget("before", "inside", "after") == ["1", None, "1"]


def test_exec_aborts_the_transaction_while_the_server_is_busy_with_another_clients_script(
    kv: KvProcess, client: redis.Redis
) -> None:
    with Pending(kv, ("MULTI",), ("INCR", "n")) as other:
        other.reply(), other.reply()
        with Pending(kv, ("EVAL", "while true do end", 0)) as running:
            wait_until_busy(client)
            other.send(("EXEC",))
            assert other.error().startswith("EXECABORT Transaction discarded because of: BUSY")
            client.script_kill()
            running.error()
        other.send(("GET", "n"))
        assert other.reply() == ("$", None)


def test_other_clients_wait_for_a_script_that_runs_shorter_than_busy_reply_threshold(
    kv: KvProcess, client: redis.Redis
) -> None:
    script = "redis.call('set', 'k', 'during') for i = 1, 2e7 do end redis.call('set', 'k', 'after')"
    client.config_set("busy-reply-threshold", 600_000)
    try:
        with Pending(kv, ("EVAL", script, 0)):
            assert eventually(lambda: client.get("k"), "the script has run") == "after"
    finally:
        client.config_set("busy-reply-threshold", 100)


def test_a_crash_during_a_script_leaves_the_earlier_data_intact(kv: KvProcess, client: redis.Redis) -> None:
    client.rpush("q", *range(10_000))
    with Pending(kv, ("EVAL", "redis.call('lpop', 'q') while #redis.call('lrange','q',0,-1)>0 do end", 0)):
        wait_until_busy(client)
        kv.kill()
    kv.start()
    with kv.client() as again:
        assert again.llen("q") == 10_000


def test_script_writes_are_recovered_at_restart_without_running_the_scripts_again(tmp_path: Path) -> None:
    """Nothing that a script depended on exists at the restart: its cache, its addresses, its limits, or Lua itself."""
    allocating = "local t={} for i=1,500000 do t[i]={i} end return redis.call('incr',KEYS[1])"
    padded = [f"return {number} --" + "x" * 1_900_000 for number in range(12)]
    keys = "length", "address", "order", "library", "full-cache", "flushed-cache"
    node = KvProcess(tmp_path)
    try:
        with node.client() as client:
            client.set("big", "x" * 1_900_000)
            client.eval("redis.call('set','length',#redis.call('get','big'))", 0)
            client.eval("redis.call('set','address',tostring({}))", 0)
            client.eval(
                "local t={} for i=1,30 do t[{i}]=1 end for k in pairs(t) do redis.call('append','order',k[1]) end", 0
            )
            with contextlib.suppress(redis.ResponseError):
                client.execute_command("EVAL_RO", "table.insert(math,'x')", 0)
            client.eval("redis.call('set','library',#math)", 0)
            for script in padded:
                client.script_load(script)
            with contextlib.suppress(redis.ResponseError):
                client.eval(allocating, 1, "full-cache")
            for script in padded:
                client.eval(script, 0)
            client.script_flush()
            client.eval(allocating, 1, "flushed-cache")
            before = {key: client.get(key) for key in keys}
        node.kill()
        node.file.write_text(
            node.file.read_text() + "limits: {request: 1MB, output: 1MB}\nscripting: {enabled: false}\n"
        )
        node.start()
        with node.client() as client:
            assert {key: client.get(key) for key in keys} == before
            assert all(before.values())
            for command in [
                ("EVAL", "return 1", 0),
                ("SCRIPT LOAD", "return 1"),
                ("ONCE", "t", 1, "EVAL", "return 1", 0),
            ]:
                with pytest.raises(redis.ResponseError, match="Scripting is disabled"):
                    client.execute_command(*command)
    finally:
        node.stop()


@pytest.mark.full
@pytest.mark.parametrize("level", ["flushed", "quorum", "memory"])
def test_script_writes_made_during_snapshots_survive_a_restart_at_every_durability_level(
    tmp_path: Path, level: str
) -> None:
    script = """
        local n = redis.call('incr', 'n')
        redis.call('hset', 'hash', n % 5000, n .. ARGV[1])
        redis.call('rpush', 'list', n .. ARGV[1])
        if n % 3 == 0 then redis.call('lpop', 'list') end
        if n % 1000 == 0 then for i = 1, 5e6 do end end
        return n
    """
    node = KvProcess(tmp_path, f"write: {level}\n")
    try:
        with node.client() as client:
            name = client.script_load(script)
            for first in range(1, 20_000, 1000):
                client.bgsave()
                with client.pipeline(transaction=False) as pipe:
                    for _ in range(1000):
                        pipe.evalsha(name, 0, "x" * 200)
                    assert pipe.execute() == list(range(first, first + 1000))
            before = client.hgetall("hash"), client.lrange("list", 0, -1)
        node.kill() if level == "flushed" else node.stop()
        node.start()
        with node.client() as client:
            assert (client.hgetall("hash"), client.lrange("list", 0, -1)) == before
    finally:
        node.stop()


@pytest.mark.full
def test_writes_rejected_with_oom_in_a_pipeline_with_scripts_stay_rejected_after_restart(tmp_path: Path) -> None:
    node = KvProcess(tmp_path, "limits: {memory: 1MB}\n")
    fill = "EVAL", "redis.call('setrange', 'a', 2000000, 'x') return redis.call('incr', 'n')", 0
    try:
        with Pending(node, fill, ("INCR", "n"), fill, ("DEL", "a"), ("INCR", "n")) as sent:
            replies = [sent.reply() for _ in range(5)]
        assert [value if kind == ":" else value[:3] for kind, value in replies[:4]] == [1, b"OOM", b"OOM", 1]
        node.kill()
        node.start()
        with node.client() as client:
            assert client.get("n") == ("2" if replies[4][0] == ":" else "1") and not client.exists("a")
    finally:
        node.stop()


@pytest.mark.full
def test_a_server_shuts_down_during_an_endless_script(tmp_path: Path) -> None:
    node = KvProcess(tmp_path, SOON_BUSY + "timeouts: {drain: 600s}\n")
    try:
        with (
            node.client() as client,
            Pending(node, ("EVAL", "redis.call('set', 'k', 1) while true do end", 0)) as running,
        ):
            wait_until_busy(client)
            node.stop()
            assert "shutting down" in running.error()
        node.start()
        with node.client() as client:
            assert client.get("k") is None
    finally:
        node.stop()


def test_server_at_the_memory_limit_runs_scripts_that_add_no_data(tmp_path: Path) -> None:
    node = KvProcess(tmp_path, "limits: {memory: 1MB}\n")
    try:
        with node.client() as client:
            lock = client.lock("lock")
            assert lock.acquire()
            client.setrange("big", 2_000_000, "x")
            assert client.eval("return 1", 0) == 1
            lock.release()  # redis-py does this with a script.
            with pytest.raises(redis.exceptions.OutOfMemoryError):
                client.eval("redis.call('set', 'more', 1)", 0)
            for refused in [
                ("EVAL", "#!lua\nreturn 1", 0),
                ("FUNCTION LOAD", "#!lua name=l\nredis.register_function('f', function() end)"),
            ]:
                with pytest.raises(redis.exceptions.OutOfMemoryError):
                    client.execute_command(*refused)
            assert client.keys() == ["big"]
            assert client.eval("#!lua flags=no-writes\nreturn 1", 0) == 1
            assert client.eval("#!lua flags=allow-oom\nreturn redis.call('incr', 'more')", 0) == 1
    finally:
        node.stop()


def test_script_with_an_idempotency_token_does_not_change_the_resp_version_of_later_scripts(
    kv: KvProcess, client: redis.Redis
) -> None:
    script = "EVAL", "return nil", 0
    with Pending(kv, ("HELLO", 3), ("MULTI",), ("ONCE", "nil", 60_000, *script), script, ("EXEC",)) as sent:
        replies = [sent.reply() for _ in range(5)]
    assert replies[-1][1][1][0] == "_"
