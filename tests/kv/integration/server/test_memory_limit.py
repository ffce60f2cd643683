"""No pipeline or transaction can exhaust the server's memory, and replaying the log does not depend on the limits."""

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.kv.support.scripts import Pending
from tests.support.sanitizers.environment import ASAN
from tests.support.waiting import eventually

MB = 1_000_000
KEYS = [f"{{a}}{i}" for i in range(20)]


def grow(client: redis.Redis, size: int, transaction: bool = False, prefix: tuple[Any, ...] = ()) -> list[bool]:
    """Send one SETRANGE for each key in a single write, and return which of them succeeded."""
    pipeline = client.pipeline(transaction=transaction)
    for key in KEYS:
        pipeline.execute_command(*[key if word == "token" else word for word in prefix], "SETRANGE", key, size - 1, "x")
    replies = pipeline.execute(raise_on_error=False)
    assert all(reply == size or isinstance(reply, redis.OutOfMemoryError) for reply in replies), replies
    return [reply == size for reply in replies]


def existing(node: KvProcess) -> list[bool]:
    with node.client() as client:
        client.execute_command("CONSISTENCY", "READ", "any")
        return [client.exists(key) == 1 for key in KEYS]


def restart_with(node: KvProcess, old: str, new: str) -> None:
    node.kill()
    node.file.write_text(node.file.read_text().replace(old, new))
    node.start()


@pytest.fixture
def node(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[KvProcess]:
    node = KvProcess(tmp_path, f"limits: {{memory: 5MB}}\n{getattr(request, 'param', '')}")
    yield node
    node.kill()


def test_writes_rejected_at_the_memory_limit_stay_rejected_when_the_log_is_replayed_without_a_limit(
    node: KvProcess,
) -> None:
    with node.client() as client:
        assert grow(client, 10 * MB) == [True] + [False] * 19
        client.flushall()
        assert grow(client, 10 * MB, prefix=("ONCE", "token", 600_000)) == [True] + [False] * 19
        client.delete(KEYS[0])
        assert client.execute_command("ONCE", KEYS[1], 600_000, "SETRANGE", KEYS[1], 0, "x") == 1
        client.flushall()
        succeeded = grow(client, 10 * MB)
    restart_with(node, "memory: 5MB", "memory: 0")
    assert existing(node) == succeeded


@pytest.mark.parametrize("node", ["", pytest.param("write: memory\n", marks=pytest.mark.full)], indirect=True)
def test_transaction_may_exceed_the_memory_limit_but_is_refused_as_a_whole_above_it(node: KvProcess) -> None:
    with node.client() as client, Pending(node, ("MULTI",), ("DEL", KEYS[0]), ("SET", "late", 1)) as late:
        assert [late.reply()[1] for _ in range(3)] == [b"OK", b"QUEUED", b"QUEUED"]
        assert grow(client, MB, transaction=True) == [True] * 20
        late.send(("EXEC",))
        assert re.match("EXECABORT.*maxmemory", late.error())
        assert client.dbsize() == 20


@pytest.mark.full
def test_log_replay_keeps_accepted_writes_after_limits_are_lowered(node: KvProcess) -> None:
    with node.client() as client:
        client.set("big", "x" * 2 * MB)
        assert len(client.execute_command("ONCE", "token", 600_000, "GETSET", "big", "y")) == 2 * MB
        client.set("last", 1)
    restart_with(node, "memory: 5MB", "memory: 1MB, request: 1MB, output: 1MB")
    with node.client() as client:
        assert client.mget("big", "last") == ["y", "1"]
        assert client.strlen("fastcore:once:token") > 2 * MB


def test_requests_that_only_read_or_delete_work_at_the_memory_limit(node: KvProcess) -> None:
    delete = "return redis.call('del', KEYS[1])"
    write = "return redis.call('set', KEYS[1], 1)"
    with node.client(2) as client:
        client.mset({"a": 1, "b": 1, "c": 1, "d": 1})
        client.rpush("list", 2, 1)
        client.geoadd("places", (1, 1, "here"))
        client.setrange("big", 6 * MB, "x")
        assert client.pipeline().eval(delete, 1, "a").get("b").execute() == [1, "1"]
        assert client.execute_command("ONCE", "first", 600_000, "DEL", "b") == 1
        assert client.execute_command("ONCE", "second", 600_000, "EVAL", delete, 1, "c") == 1
        assert client.sort("list") == ["1", "2"]
        assert client.eval("return redis.call('sort', KEYS[1])", 1, "list") == ["1", "2"]
        assert client.georadius("places", 1, 1, 1, "km") == ["here"]
        assert client.execute_command("BITFIELD", "d", "GET", "u8", 0) == [ord("1")]
        for command in (
            ("SORT", "list", "STORE", "new"),
            ("BITFIELD", "new", "SET", "u8", 0, 1),
            ("ONCE", "third", 600_000, "SET", "new", 1),
        ):
            with pytest.raises(redis.OutOfMemoryError):
                client.execute_command(*command)
        [error] = client.pipeline().eval(write, 1, "new").execute(raise_on_error=False)
        assert isinstance(error, redis.OutOfMemoryError) and not client.exists("new")


class SmallProcess(KvProcess):
    def command_line(self) -> list[str]:
        if ASAN:
            pytest.skip("ASan needs terabytes of address space")
        return ["prlimit", f"--as={1200 * MB}", "--core=0", *super().command_line()]


@pytest.mark.full
def test_writes_that_exceed_the_process_memory_are_rejected(tmp_path: Path) -> None:
    node = SmallProcess(tmp_path)
    try:
        with node.client() as client:
            with pytest.raises(redis.ResponseError, match=r"Transaction discarded.*server's memory"):
                grow(client, 100 * MB, transaction=True)
            assert client.dbsize() == 0
            for _ in range(4):
                succeeded = grow(client, 100 * MB)
            with pytest.raises(redis.OutOfMemoryError):
                client.setrange("huge", 500 * MB, "x")
        assert succeeded[0] and not succeeded[-1]
        node.kill()
        node.start()
        assert existing(node) == succeeded
    finally:
        node.kill()


@pytest.mark.full
def test_script_whose_values_exceed_the_process_memory_has_no_effect(tmp_path: Path) -> None:
    wide = "local t = {('x'):rep(1000)} for i = 1, 15 do t = {t, t, t, t, t, t} end "
    node = SmallProcess(tmp_path)
    try:
        with node.client() as client:
            for script in [
                "local t = {} while true do t[#t + 1] = ('x'):rep(1000000) .. #t end",
                "pcall(string.rep, 'x', 2^30)",
                "coroutine.wrap(function() return ('x'):rep(2^30) end)()",
                "local t, f = {}, function() coroutine.yield() end "
                "for i = 1, 1e6 do t[i] = coroutine.wrap(f) t[i](unpack({}, 1, 7000)) end",
                wide + "cjson.encode(t)",
                wide + "cmsgpack.pack(t)",
                "cjson.encode_sparse_array(false, 0) cjson.encode({[2^31 - 1] = 1})",
                "cjson.decode('[' .. ('[],'):rep(1e7) .. '1]')",
            ]:
                with pytest.raises(redis.ResponseError, match=r"server's memory.*no effect"):
                    client.eval("redis.call('set', 'written', 1) " + script, 0)
                assert client.eval("return redis.call('exists', 'written')", 0) == 0
            with pytest.raises(redis.ResponseError, match="server's memory"):
                client.function_load("#!lua name=l\nlocal s = ('x'):rep(1e9)")
    finally:
        node.kill()


@pytest.mark.full
def test_consumer_groups_cannot_exhaust_the_process_memory(tmp_path: Path) -> None:
    def read(client: redis.Redis, number: int) -> bool:
        try:
            return bool(client.xreadgroup("g", str(number) * (5 * MB), {"s": "0"}))
        except redis.OutOfMemoryError:
            return False

    node = SmallProcess(tmp_path)
    try:
        with node.client() as client:
            client.xgroup_create("s", "g", "0", mkstream=True)
            for size in (100 * MB, 10 * MB, MB):
                with contextlib.suppress(redis.OutOfMemoryError):
                    for number in range(40):
                        client.setrange(f"{size}:{number}", size, "x")
            assert not all(read(client, number) for number in range(10))
            assert client.xreadgroup("g", "alice", {"s": "0"})
    finally:
        node.kill()


@pytest.mark.full
def test_replicas_reject_the_same_commands_as_their_leader(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, settings="limits: {memory: 5MB}\n")
    try:
        restart_with(cluster.followers()[0], "memory: 5MB", "memory: 0")
        with cluster.leader().client() as client:
            succeeded = grow(client, 10 * MB)
        assert sum(succeeded) == 1
        eventually(lambda: all(existing(node) == succeeded for node in cluster.running), "equal replicas")
    finally:
        cluster.stop()


@pytest.mark.full
@pytest.mark.parametrize("commands", [1, 100], ids=["command", "transaction"])
def test_unit_that_would_not_fit_in_the_process_memory_is_refused_without_effect(tmp_path: Path, commands: int) -> None:
    node = SmallProcess(tmp_path)
    try:
        with node.client() as client:
            target = client.pipeline() if commands > 1 else client
            with pytest.raises(redis.ResponseError, match="would not fit in the server's memory"):
                for number in range(commands):
                    target.set(str(number), b"x" * (280 * MB // commands))
                target.execute()  # type: ignore[attr-defined]
            with pytest.raises(redis.ResponseError, match=r"server's memory.*no effect"):
                client.eval("for i = 1, 1000 do redis.pcall('setrange', i, 20000000, 'x') end", 0)
            assert client.dbsize() == 0
    finally:
        node.kill()
