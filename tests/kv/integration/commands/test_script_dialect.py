"""Scripts are written in the same dialect of Lua as those of Redis. Other interpreters differ on these snippets."""

from collections.abc import Iterator

import pytest

from tests.kv.support.process import KvProcess
from tests.kv.support.scripts import Pending
from tests.support.redis_server import RedisServer

VARIABLE_ARGUMENTS = r"""
    local function f(...) return #arg end return f(1, 2)
    local function f(...) return arg.n end return f(nil, nil, nil)
    local function f(first, ...) return {first, unpack(arg)} end return f(1, 2, 3)
    local function f(...) local all = {...} return type(arg) end return f(1)
    local function f(...) return function() return arg[2] end end return f('a', 'b')()
    return {select('#', nil, nil), select(-1, 'a', 'b')}
    return select(0, 1)
"""
SYNTAX = r"""
    return '\.\-\x41\z \65\u{41}'
    return '\256'
    local goto = 1 return goto
    goto done ::done:: return 1
    for i = 1, 2 do break local x end
    ;return 1
    return 1LL
    return 1i
    return 0b101
    return {0x10, 0xA.8, 1e2, 3 .. 4}
    return 0x1p4
    return 7 // 2
    return 1 & 2
    return [==[a]]b]==]
    local é = 1 return é
    return loadstring('local f = type\nlocal x = f\n(1)')
    return {loadstring('#!line\nreturn 1') == nil, loadstring('\239\187\191return 1') == nil}
    return select(2, loadstring('local a' .. (', a'):rep(200)))
    return #loadstring('return {' .. ('1.5, "x", '):rep(40000) .. '}')()
    return loadstring('return select("#", ' .. ('1, '):rep(240) .. '1)')()
"""
ORDER_OF_KEYS = r"""
    local keys = {} for key in pairs({one = 1, two = 2, three = 3, four = 4, five = 5}) do keys[#keys + 1] = key end return keys
    local t, keys = {}, {} for i = 1, 100 do t['field:' .. i] = i end for key in pairs(t) do keys[#keys + 1] = key end return keys
    local t, keys = {}, {} for i = 1, 40 do t[i * 37.5] = i end for _, v in pairs(t) do keys[#keys + 1] = v end return keys
    local keys = {} for key in pairs({[3] = 1, [2] = 1, [1] = 1, [0] = 1, [-1] = 1}) do keys[#keys + 1] = key end return keys
    return next({jid = 1, klass = 2, state = 3, queue = 4})
    return cjson.encode({jid = 'a', klass = 'b', state = 'c', tags = {}, data = {x = 1, y = 2, z = 3}})
    return cjson.encode(cjson.decode('{"id":1,"name":2,"email":3,"active":4,"created":5}'))
    return cmsgpack.pack({delay = 1, priority = 2, attempts = 3, backoff = 4})
    return cjson.encode(cmsgpack.unpack(cmsgpack.pack({a = 1, bb = 2, ccc = 3, dddd = 4, eeeee = 5})))
    return {map = {alpha = 1, beta = 2, gamma = 3, delta = 4}}
    redis.call('hset', 'h', 'a', 1, 'bb', 2, 'ccc', 3, 'dd', 4, 'e', 5) redis.setresp(3) return redis.call('hgetall', 'h')
"""
TABLES = r"""
    return {#{1, nil, 3}, #{1, nil, 3, nil}, #{nil, nil, 3}, #{1, 2, nil, 4, nil, 6, nil}}
    local t = {} t[1], t[2], t[4] = 1, 2, 4 return #t
    local t = {1, 2, 3, 4} t[2] = nil return {#t, select('#', unpack(t))}
    local t = {1} table.insert(t, 5, 'x') table.insert(t, 0, 'y') return {t[0], t[2], t[5]}
    return {select('#', table.remove({})), select('#', table.remove({1}, 5))}
    return {table.getn({1, 2}), table.maxn({[7.5] = 1}), type(table.setn)}
    return {type(table.move), type(table.pack), type(table.unpack), type(table.new)}
    return table.concat({1, {}, 3})
    table.insert({}, 1, 2, 3)
    table.sort({3, 1, 2, 5, 4}, function() return true end)
    table.sort({1, 'a'})
    local t = {} for i = 1, 30 do t[i] = {i % 3, i} end table.sort(t, function(a, b) return a[1] < b[1] end) return t
    return {table.foreach({a = 1}, type), table.foreachi({5}, math.max), table.foreach(math, function() return 1 end)}
    return #setmetatable({}, {__len = function() return 5 end})
    local t = {} t[0/0] = 1
    local t = {} t[nil] = 1
    return next({}, 'absent')
"""
NUMBERS = r"""
    return {('%.0f %.0f %.1f'):format(2.5, 0.5, 0.25), ('%5.2s|%-5d|%+d'):format('abc', 1, 2)}
    return {tostring(1e15), tostring(1e100), tostring(2^63), tostring(0.1), tostring(-1/0), 2^53 .. ''}
    local zero = 0 return {tostring(-zero), tostring(1 / -zero)}
    return {5 % -3, -5 % 3, tostring(5.5 % 2), tostring(2^53 % 3), tostring(1e308 % 7)}
    return {tonumber('0x1F'), tonumber(' 5 '), tonumber('z', 36), tostring(tonumber('0b11')), tostring(tonumber('1e'))}
    return {tostring(tonumber('inf')), tostring(tonumber('-ff', 16)), tostring(tonumber('5\0x'))}
    return {'10' + 1, '0x10' * 1, 10 .. 1}
    return {tostring(math.log(8, 2)), math.mod(7, 4), math.fmod(-7, 4), math.ldexp(1, 4), math.pow(2, 10)}
    return {('%d'):format(3.9), ('%x'):format(-1), ('%d'):format('12'), ('%g'):format(1e20)}
    local n = 0 for i = 1, 2, 0.1 do n = n + 1 end for i = '1', '2' do n = n + i end return n
    return {bit.band(2^40 + 5, 7), bit.tobit(2^31), bit.tohex(255, -4), bit.bor(1.5, 2.5)}
"""
STRINGS = r"""
    return ('%s'):format(nil)
    return ('%s'):format(true)
    return ('%a'):format(1)
    return ('%q'):format('a\0b\r\n\t\1"')
    return ('%s|%c'):format('a\0b', 65)
    return ('ab'):rep(3, ',')
    return {('a\0b'):find('\0'), ('a\0b'):match('a\0c'), ('a\0b'):find('%z')}
    return {('a g'):match('%g'), ('abc'):find('', 10)}
    return {('abc'):gsub('', '-'), (('abc'):gsub('b', '%y')), (('abc'):gsub('%w', '%1%1'))}
    return #('a'):rep(1000):match(('a?'):rep(1000))
    local words = {} for word in string.gfind('a b', '%a') do words[#words + 1] = word end return words
    local all = '' for i = 0, 255 do all = all .. string.char(i) end local found = {} for class in ('acdlpsuwxzACDLPSUWXZ'):gmatch('.') do found[#found + 1] = all:gsub('%' .. class, '') end return found
    return {('é'):upper(), 'a\0b' < 'a\0c', ('abc'):byte(-10, 10)}
    return getmetatable('').__index == string
    getmetatable('').__index = nil
"""
ERRORS = r"""
    return unpack(nil)
    return tonumber()
    return cjson.decode('{')
    return cjson.encode({type})
    return cjson.decode({})
    return cmsgpack.unpack('\193')
    return rawget(1, 2)
    return setmetatable(1, {})
    return setmetatable(setmetatable({}, {__metatable = 1}), {})
    return pairs(nil)
    return table.insert(nil, 1)
    return string.rep()
    return redis.call('incrby', 'k', 'x')
    local t = {} return t.a.b
    local s = 'a' return s + 1
    return {} .. 'a'
    return 1 < '2'
    local function f() error('from the caller', 2) end local function g() return f() end g()
    assert(false)
    assert(nil, {})
    error(1.5)
    return {xpcall(function(...) return select('#', ...) end, type, 1, 2)}
    return {xpcall(error, error)}
    local function f() return 1 + f() end return f()
    return {pcall(tostring, setmetatable({}, {__tostring = tostring}))}
"""
COROUTINES = r"""
    return coroutine.wrap(function() return {pcall(coroutine.yield, 1)} end)()
    return coroutine.wrap(function() for _ in function() coroutine.yield(1) end do end end)()
    coroutine.yield()
    return coroutine.create(type)
    return {coroutine.running() == nil, type(coroutine.isyieldable)}
    local co = coroutine.create(function() end) coroutine.resume(co) return {coroutine.resume(co)}
    return coroutine.wrap(function() error('inside') end)()
    local function f() return coroutine.wrap(f)() end return select(2, pcall(f)):sub(-16)
"""
TOPICS = {
    "variable arguments": VARIABLE_ARGUMENTS,
    "syntax": SYNTAX,
    "order of keys": ORDER_OF_KEYS,
    "tables": TABLES,
    "numbers": NUMBERS,
    "strings": STRINGS,
    "errors": ERRORS,
    "coroutines": COROUTINES,
}


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"))
    yield process
    process.stop()


@pytest.fixture(scope="module")
def real(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    server = RedisServer(tmp_path_factory.mktemp("redis"))
    yield server
    server.close()


@pytest.mark.parametrize("topic", TOPICS)
def test_snippets_give_the_same_results_and_errors_as_in_redis(kv: KvProcess, real: RedisServer, topic: str) -> None:
    snippets = [line.strip() for line in TOPICS[topic].strip().splitlines()]
    commands = [("EVAL", snippet, 0) for snippet in snippets]
    with Pending(kv, *commands) as ours, Pending(real, *commands) as theirs:
        actual = {snippet: ours.reply() for snippet in snippets}
        expected = {snippet: theirs.reply() for snippet in snippets}
    assert actual == expected
