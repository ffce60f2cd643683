"""FUNCTION and FCALL behave as in a real Redis, and libraries are as durable as keys."""

import random
from collections.abc import Iterator

import pytest
import redis

from tests.kv.support.process import KvProcess
from tests.kv.support.redis_twin import Word
from tests.kv.support.scripts import SOON_BUSY, Pending, assert_same_replies, wait_until_busy
from tests.support.redis_server import RedisServer
from tests.support.seeds import SEED


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"), SOON_BUSY)
    yield process
    process.stop()


@pytest.fixture(scope="module")
def real(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    server = RedisServer(tmp_path_factory.mktemp("redis"))
    yield server
    server.close()


@pytest.fixture
def client(kv: KvProcess) -> Iterator[redis.Redis]:
    with kv.client() as connection:
        connection.function_flush()
        connection.flushall()
        yield connection


def library(name: str, function: str, body: str, flags: str = "") -> str:
    return (
        f"#!lua name={name}\nlocal calls = 0\nredis.register_function{{function_name = '{function}', "
        f"description = 'two words', flags = {{{flags}}}, callback = function(keys, args) {body} end}}"
    )


HEADERS = ["x", "#!lua", "#!lua\n", "#!py name=a\n", "#!lua name=a name=b\n", "#!lua name=a x\n", "#!lua name=a-b\n"]
HEADERS += ["#!lua name=\n", '#!lua "a\n', '#!LUA NAME="a"\n']
INVALID_CODE = """
    return (
    x = 1
    local m = math
    local call = redis.call
    redis.x = 1
    redis.log(redis.LOG_DEBUG, redis.REDIS_VERSION)
    redis.register_function()
    redis.register_function('a')
    redis.register_function({}, function() end)
    redis.register_function('a', 1)
    redis.register_function('a-', function() end)
    redis.register_function('a', function() end) redis.register_function('a', function() end)
    redis.register_function{[{}] = 1}
    redis.register_function{other = 1}
    redis.register_function{function_name = {}}
    redis.register_function{description = {}}
    redis.register_function{callback = 1}
    redis.register_function{flags = 1}
    redis.register_function{flags = {'x'}}
    redis.register_function{}
    redis.register_function{function_name = 'a'}
"""
BODIES = [
    "return {keys, args}",
    "calls = calls + 1 return calls",
    "return redis.call('incr', 'n')",
    "redis.call('incrby', 'n', 'x')",
    "return KEYS",
    "return cjson.encode({math.floor(1.5)})",
]
FLAGS = ["", "'no-writes'", "'NO-WRITES', 'allow-oom', 'allow-stale', 'no-cluster', 'allow-cross-slot-keys'"]


@pytest.mark.parametrize("protocol", [2, 3])
def test_function_commands_match_redis(kv: KvProcess, real: RedisServer, protocol: int) -> None:
    """Each library has one function, and each listing one library, because Redis lists them in hash order."""
    rng = random.Random(SEED + protocol)
    commands: list[tuple[Word, ...]] = [("FLUSHALL",), ("FUNCTION", "FLUSH"), ("FUNCTION", "DUMP")]
    commands += [("FUNCTION", "LOAD", header) for header in HEADERS]
    commands += [("FUNCTION", "LOAD", f"#!lua name=l\n{code}") for code in INVALID_CODE.strip().splitlines()]
    malformed = "x,load,load x y,delete,list x,list libraryname,list withcode withcode,flush x,flush a b,kill,dump x"
    malformed += ",stats x,restore x,restore x y,restore x y z"
    commands += [("FUNCTION", *words.split()) for words in malformed.split(",")]
    for _ in range(400):
        name = rng.choice("abc")
        function = rng.choice("fFgh")
        code = library(name, function, rng.choice(BODIES), rng.choice(FLAGS))
        call = (rng.choice(["FCALL", "FCALL_RO"]), function, rng.choice([0, 1, 1, 2, 3, -1, "x"]), "k", "v")
        choices: list[tuple[Word, ...]] = [
            *[call] * 6,
            ("FUNCTION", "LOAD", code),
            ("FUNCTION", "LOAD", "REPLACE", code),
            ("FUNCTION", "DELETE", name),
            ("FUNCTION", "LIST", "LIBRARYNAME", name.upper() + "*", *["WITHCODE"] * rng.randrange(2)),
            rng.choice([("FUNCTION", "STATS"), ("FLUSHALL",), ("SCRIPT", "FLUSH"), ("DBSIZE",)]),
        ]
        command = rng.choice(choices)
        commands += [("MULTI",), command, call, ("EXEC",)] if rng.random() < 0.1 else [command]
    assert_same_replies(kv, real, protocol, commands)


def test_function_dump_payloads_are_interchangeable_with_redis(kv: KvProcess, real: RedisServer) -> None:
    theirs = real.client()
    theirs.function_flush()
    for name in "ab":
        theirs.function_load(library(name, name, f"return #'{name * 1000}'"))
    with redis.Redis(port=kv.port) as ours:
        ours.function_restore(theirs.function_dump(), "FLUSH")
        theirs.function_restore(ours.function_dump(), "FLUSH")
        assert [side.fcall(name, 0) for side in (ours, theirs) for name in "ab"] == [1000] * 4


@pytest.mark.parametrize(
    ("existing", "policy", "error"),
    [("b", "APPEND", "Library b already exists"), ("other", "REPLACE", "Function b already exists")],
)
def test_failed_function_restore_changes_nothing(client: redis.Redis, existing: str, policy: str, error: str) -> None:
    for name in "abc":
        client.function_load(library(name, name, "return 'restored'"))
    payload = client.function_dump()
    client.function_flush()
    client.function_load(library(existing, "b", "return 'old'"))
    before = client.function_dump()
    with pytest.raises(redis.ResponseError, match=error):
        client.function_restore(payload, policy)
    with pytest.raises(redis.ResponseError, match="checksum"):
        client.function_restore(payload[1:], "FLUSH")
    assert client.function_dump() == before and client.fcall("b", 0) == "old"


@pytest.mark.parametrize(
    ("code", "error"),
    [
        ("while true do end", "FUNCTION LOAD timeout"),
        ("local s = ('a'):rep(100):find(('a*'):rep(20) .. 'b')", "FUNCTION LOAD timeout"),
        ("local function f() f() end f()", "stack overflow"),
        ("redis.register_function{1}", "is not a string"),
    ],
)
def test_hostile_library_is_rejected_and_the_old_one_stays(client: redis.Redis, code: str, error: str) -> None:
    client.function_load(library("l", "f", "return 'old'"))
    with pytest.raises(redis.ResponseError, match=error):
        client.function_load(f"{library('l', 'f', 'return 1')} {code}", replace=True)
    assert client.fcall("f", 0) == "old"


def test_function_cannot_register_another_function(client: redis.Redis) -> None:
    client.function_load("#!lua name=l\nlocal add = redis.register_function add('f', function() add('g', type) end)")
    with pytest.raises(redis.ResponseError, match="only be called on FUNCTION LOAD"):
        client.fcall("f", 0)


def test_function_kill_undoes_the_transaction_that_loaded_the_function(kv: KvProcess, client: redis.Redis) -> None:
    client.function_load(library("l", "f", "return 'old'"))
    endless = library("l", "f", "redis.call('set', 'k', 1) while true do end")
    with Pending(kv, ("MULTI",), ("FUNCTION", "LOAD", "REPLACE", endless), ("FCALL", "f", 0, "x"), ("EXEC",)) as sent:
        wait_until_busy(client)
        for refused in (client.function_list, client.function_flush):
            with pytest.raises(redis.ResponseError, match=r"^BUSY"):
                refused()
        with Pending(kv, ("FUNCTION", "STATS"), ("SCRIPT", "KILL"), ("FUNCTION", "KILL")) as other:
            running = other.reply()[1][1][1]
            assert running[1] == ("$", b"f") and len(running[3][1]) == 4
            assert "only call FUNCTION KILL" in other.error()
            assert other.reply() == ("+", b"OK")
        assert [sent.reply() for _ in range(4)][-1][1].startswith(b"EXECABORT")
    assert client.fcall("f", 0) == "old" and not client.exists("k")


def test_libraries_survive_a_crash_in_the_snapshot_and_in_the_log(kv: KvProcess, client: redis.Redis) -> None:
    client.function_load(library("saved", "f", "return redis.call('incr', 'n')"))
    client.function_load(library("deleted", "g", "return 1"))
    client.save()
    client.function_delete("deleted")
    client.function_load(library("logged", "g", "return 2"))
    once = "ONCE", "token", 600_000, "FCALL", "f", 0
    assert client.execute_command(*once) == 1
    before = client.function_list(withcode=True)
    kv.kill()
    kv.start()
    with kv.client() as again:
        assert again.function_list(withcode=True) == before
        assert [again.execute_command(*once), again.fcall("f", 0), again.fcall("g", 0)] == [1, 2, 2]
