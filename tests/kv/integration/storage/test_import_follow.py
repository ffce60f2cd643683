"""`fastcore kv import --follow`, and the pause of expiry that it relies on."""

import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import pytest
import redis

from fastcore.resp import pack
from fastcore_services.cli.main import main
from fastcore_services.common.runtime.progress import Progress
from fastcore_services.kv.transfer.client import Connection, StoreClient
from fastcore_services.kv.transfer.follow import CAUGHT_UP, SAFE, Follower
from fastcore_services.kv.transfer.source import RedisSource
from fastcore_services.kv.transfer.stream import Stream
from fastcore_services.kv.transfer.writer import MARKER, TransferError, Writer, join_requests
from tests.kv.support.follow import NO_DELAY, SERVERS, Importer, migrate
from tests.kv.support.process import KvProcess
from tests.kv.support.rdb import read_all, read_key
from tests.support.fragmenting import Pki
from tests.support.redis_server import RedisServer
from tests.support.waiting import eventually

LIBRARY = "#!lua name=%s\nredis.register_function('%s', function() return 42 end)"
WRITES = """\
flushall|set a 1 ex 900|set a 2 ifeq 1|set a 3 ifne 1 keepttl|incrbyfloat a 1.5|set gone 1|delex gone|increx n ex 900
msetex 2 b 1 c 2 nx ex 900|getex b persist|expire c 1000 gt|rpush l 1 2 3 4|blpop l 1|lmpop 1 l left|sadd s 1 2 3|spop s 2
hset h f 1 g 2 i 3 j 4|hexpire h 900 fields 2 f j|hincrbyfloat h f 1.5|hsetex h ex 900 fields 1 k 1|hgetdel h fields 1 i
hgetex h persist fields 1 j|xadd x maxlen ~ 10 * f v|xadd x * f v|xgroup create x g 0|xreadgroup group g c streams x >
zadd z 1 a 2 b|bzpopmin z 1|copy z y db 1|move s 1|swapdb 0 1|publish news hello|set brief 1 px 1
eval redis.call('incr','e')redis.call('select',1)redis.call('incr','e') 0|set last 1"""
Follow = Callable[..., Importer]


@pytest.fixture(scope="module")
def running_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("follow"))
    yield process
    process.kill()


@pytest.fixture
def node(running_node: KvProcess) -> KvProcess:
    with running_node.client() as client:
        client.flushall(), client.function_flush(), client.execute_command("PAUSEEXPIRY", 0)
    return running_node


@pytest.fixture
def ours(node: KvProcess) -> Iterator[redis.Redis]:
    with node.client(2, decode_responses=False) as client:
        yield client


@pytest.fixture
def source(tmp_path: Path) -> Iterator[RedisServer]:
    with closing(RedisServer(tmp_path, NO_DELAY)) as server:
        yield server


@pytest.fixture
def follow(node: KvProcess, tmp_path: Path) -> Iterator[Follow]:
    """Return a function that starts an importer."""
    with ExitStack() as stack:
        yield lambda url, *flags, **options: stack.enter_context(
            closing(Importer(tmp_path, url, "--port", node.port, *flags, **options))
        )


def wait_until_passed(client: redis.Redis, at_ms: int) -> None:
    eventually(lambda: (now := client.time())[0] * 1000 + now[1] // 1000 > at_ms, "the expiry time")


def write_everything(source: RedisServer) -> None:
    client = source.client(protocol=2)
    client.response_callbacks.clear()
    for line in WRITES.replace("\n", "|").split("|"):
        with suppress(redis.ResponseError):  # Each server lacks some of the commands.
            client.execute_command(*line.split())


def read_everything(port: int) -> dict[tuple[int, bytes], Any]:
    found: dict[tuple[int, bytes], Any] = {}
    for db in (0, 1):
        with redis.Redis(port=port, db=db, protocol=2) as client:
            for key in set(client.keys()) - {MARKER, b"brief"}:
                is_stream = key == b"x"  # The fields of XINFO depend on the version.
                found[db, key] = (client.xrange(key), client.xpending(key, "g")) if is_stream else read_key(client, key)
            with suppress(redis.ResponseError):  # Redis 7.0 has no such command.
                found |= {(db, b"h.%d" % n): at for n, at in enumerate(client.hpexpiretime("h", *"fgjk")) if at > 0}
    return found


def test_keys_move_under_constant_writes_through_a_dropped_link(source: RedisServer, node: KvProcess) -> None:
    assert migrate(source, [node.port], 2000, lambda: None)[0] > 1000


def test_stream_returns_whole_transactions_with_their_offset_and_database() -> None:
    first = pack("INCR", "a")
    second = [pack("SELECT", 2), pack("INCR", "b")]
    data = b"".join([first, pack("PING"), pack("MULTI"), *second, pack("EXEC")])
    for cut in range(data.index(b"MULTI"), len(data)):
        stream = Stream(100, 1)
        assert (stream.parse(data[:cut]), stream.offset, stream.db) == ([first], 100 + len(first + pack("PING")), 1)
        assert (stream.parse(data[cut:]), stream.offset, stream.db) == (second, 100 + len(data), 2)


@pytest.mark.parametrize("is_delivered", [False, True])
def test_batch_is_applied_once_if_its_connection_fails(
    is_delivered: bool, node: KvProcess, ours: redis.Redis, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = Connection.send

    def fail_once(connection: Connection, requests: bytes) -> None:
        if b"INCR" not in requests:
            return send(connection, requests)
        monkeypatch.undo()
        send(connection, requests if is_delivered else requests[:-5])
        eventually(lambda: ours.exists("n") == is_delivered, "the write")
        raise ConnectionResetError

    with closing(StoreClient(("127.0.0.1", node.port))) as store:
        monkeypatch.setattr(Connection, "send", fail_once)
        has_replies = Writer(store, "source").commit(join_requests([pack("INCR", "n")]), "position")
        assert has_replies != is_delivered
        assert (ours.get("n"), Writer(store, "source").position) == (b"1", "position")


@pytest.mark.parametrize("restart", [False, pytest.param(True, marks=pytest.mark.full)])
def test_nothing_expires_until_the_pause_ends(restart: bool, node: KvProcess, ours: redis.Redis) -> None:
    ours.execute_command("PAUSEEXPIRY", 10**6)
    assert ours.info("persistence")["expiry_paused"] == 1
    ours.set("early", 1, px=20)
    at_ms = ours.pexpiretime("early")
    wait_until_passed(ours, at_ms)
    ours.set("set", 1, pxat=at_ms), ours.set("expire", 1), ours.pexpireat("expire", at_ms)
    ours.restore("restore", at_ms, ours.dump("set"), absttl=True)
    ours.hset("hash", "f", 1), ours.hpexpireat("hash", at_ms, "f")
    ours.execute_command("HSETEX", "hash", "PXAT", at_ms, "FIELDS", 1, "g", 1)
    ours.restore("fields", 0, ours.dump("hash"))
    if restart:
        ours.save(), ours.close(), node.kill(), node.start()
    assert (len(ours.keys()), ours.hlen("hash"), ours.hlen("fields"), ours.pttl("early")) == (6, 2, 2, 0)
    ours.execute_command("PAUSEEXPIRY", 20)
    eventually(lambda: ours.dbsize() == 0, "the end of the pause")


@pytest.mark.full
@pytest.mark.parametrize("diskless", ["yes", "no"])
@pytest.mark.parametrize("command", SERVERS)
def test_propagated_commands_have_the_same_effect(
    command: str, diskless: str, node: KvProcess, ours: redis.Redis, follow: Follow, tmp_path: Path
) -> None:
    pki = Pki(tmp_path)
    tls = {"tls-cert-file": str(pki.pem), "tls-key-file": str(pki.pem), "tls-ca-cert-file": str(pki.ca_file)}
    with closing(RedisServer(tmp_path, tls | NO_DELAY | {"repl-diskless-sync": diskless}, command=command)) as source:
        theirs = source.client(protocol=2)
        theirs.execute_command("ACL", "SETUSER", "copier", "on", ">secret", "+psync", "+replconf", "+info")
        theirs.function_load(LIBRARY % ("old", "old")), write_everything(source), theirs.set("flushed", 1)
        url = f"rediss://copier:secret@127.0.0.1:{source.public_port}"
        importer = follow(url, "--source-ca", pki.ca_file, "--source-cert", pki.pem, is_never_safe=True)
        importer.wait_for("caught up")
        assert (read_everything(node.port), ours.fcall("old", 0)) == (read_everything(source.port), 42)
        theirs.function_load(LIBRARY % ("new", "new")), write_everything(source), theirs.function_delete("old")
        assert theirs.wait(1, 600) == 0
        importer.finish()
        assert read_everything(node.port) == read_everything(source.port)
        assert [library[1] for library in ours.function_list()] == [b"new"]


@pytest.mark.full
def test_second_run_resumes_and_keeps_a_key_whose_ttl_was_extended_meanwhile(
    source: RedisServer, ours: redis.Redis, follow: Follow
) -> None:
    theirs = source.client(protocol=2)
    other = source.client(db=2)
    importer = follow(source.url)
    importer.wait_for("caught up")
    theirs.set("session", 1, px=3000), other.incr("n")
    eventually(lambda: ours.info("keyspace").get("db2") and b"?" not in ours.get(MARKER), "the writes and their end")
    importer.close()
    other.incr("n"), theirs.expire("session", 900)
    wait_until_passed(ours, ours.pexpiretime("session"))
    importer = follow(source.url.removesuffix("/0"))
    importer.wait_for("safe to switch")
    importer.finish()
    assert (read_all(ours), theirs.info("stats")["sync_full"]) == (read_all(theirs), 1)
    assert ours.pipeline().select(2).get("n").select(0).execute()[1] == b"2"


@pytest.mark.full
def test_full_resynchronization_removes_deleted_keys_unless_the_source_has_lost_all(
    source: RedisServer, ours: redis.Redis, follow: Follow
) -> None:
    theirs = source.client(protocol=2)
    theirs.config_set("repl-backlog-size", 16384), theirs.mset({"kept": 1, "deleted": 1})
    importer = follow(source.url, is_never_safe=True)
    importer.wait_for("caught up")
    importer.process.send_signal(signal.SIGSTOP)
    theirs.client_kill_filter(_type="replica"), theirs.delete("deleted")
    for _ in range(20):
        theirs.append("long", "x" * 50_000)
    importer.process.send_signal(signal.SIGCONT)
    importer.wait_for("replacing the store's keys"), importer.wait_for("caught up")
    assert set(ours.keys()) == {b"kept", b"long", MARKER}
    source.stop(), source.start()
    importer.wait_for("the store may have the only copy")
    assert ours.exists("kept", "long") == 2


@pytest.mark.parametrize("event", ["flush", pytest.param("restart", marks=pytest.mark.full)])
def test_store_is_not_emptied_after_it_was_safe_to_switch(
    event: str, source: RedisServer, ours: redis.Redis, follow: Follow
) -> None:
    source.client().set("old", 1)
    importer = follow(source.url)
    importer.wait_for("safe to switch")
    ours.set("new", 1)
    if event == "flush":
        source.client().flushall()
    else:
        importer.process.send_signal(signal.SIGSTOP)
        source.stop()
        source.start()
        source.client().set("heartbeat", 1)
        importer.process.send_signal(signal.SIGCONT)
    importer.check_refuses_to_empty(lambda: ours.exists("old", "new") == 2)
    follow(source.url).check_refuses_to_empty(lambda: ours.exists("old", "new") == 2)
    assert follow(source.url, "--accept").process.wait(60) == 0
    assert set(ours.keys()) == {b"old", b"new"}


@pytest.mark.full
def test_replica_is_followed_in_the_database_that_its_stream_had_selected(
    source: RedisServer, node: KvProcess, follow: Follow, tmp_path: Path
) -> None:
    (tmp_path / "replica").mkdir()
    with closing(RedisServer(tmp_path / "replica", NO_DELAY)) as replica, node.client(db=5) as client:
        theirs = source.client(db=5)
        replica.client().replicaof("127.0.0.1", source.port)
        eventually(lambda: theirs.set("first", 1) and theirs.wait(1, 100), "the replica")
        importer = follow(replica.url.removesuffix("/0"))
        importer.wait_for("caught up")
        theirs.set("second", 1), theirs.wait(1, 0)
        importer.finish()
        assert client.exists("first", "second") == 2


@pytest.mark.full
@pytest.mark.parametrize("fault", ["rejected write", "active writer", "other keys"])
def test_switch_is_refused(fault: str, source: RedisServer, ours: redis.Redis, follow: Follow) -> None:
    theirs: Any = source.client()
    if fault == "other keys":
        ours.set("precious", 1)
        follow(source.url).wait_for("requires an empty store")
        return
    importer = follow(source.url, is_never_safe=fault == "rejected write")
    importer.wait_for("caught up")
    if fault == "rejected write":
        ours.set("visits", "text"), theirs.incr("visits")
        importer.wait_for("rejected INCRBY of the key 'visits' (database 0)")
        assert importer.process.wait(60) == 1
        follow(source.url).wait_for("replacing the store's keys")
    else:
        theirs.incr("visits"), importer.process.send_signal(signal.SIGTERM)
        eventually(lambda: theirs.incr("visits") and importer.process.poll() == 1, "the refusal")
        assert "not safe to switch" in importer.output


def check_accepted(node: KvProcess, ours: redis.Redis) -> None:
    """Check that the store has only the source's key, and that keys expire."""
    ours.set("lock", 1, px=1)
    eventually(lambda: ours.keys() == [b"a"], "the expiry of the lock")
    assert node.get("/conditions") == []


def test_copy_is_accepted_if_the_source_stops_when_it_is_safe_to_switch(
    source: RedisServer, node: KvProcess, ours: redis.Redis, follow: Follow
) -> None:
    source.client().set("a", 1)
    importer = follow(source.url)
    importer.wait_for("safe to switch")
    [condition] = node.get("/conditions")
    assert "No key expires" in condition["summary"]
    source.stop()
    importer.finish()
    assert "accepted as it is" in importer.output and "complete" not in importer.output
    check_accepted(node, ours)


@pytest.mark.full
def test_source_that_stops_during_writes_is_accepted_only_on_request(
    source: RedisServer, node: KvProcess, ours: redis.Redis, follow: Follow
) -> None:
    importer = follow(source.url)
    importer.wait_for("safe to switch")
    importer.process.send_signal(signal.SIGSTOP)
    source.client().set("a", 1)
    source.client().ping()  # Redis has sent the write to its replicas by now.
    source.stop()
    importer.process.send_signal(signal.SIGCONT)
    importer.wait_for("reconnecting to the source")
    assert importer.stop() == 1 and "add --accept" in importer.output
    importer = follow(source.url)
    assert importer.process.wait(60) != 0 and "add --accept" in importer.output
    assert "kv import --accept" in node.get("/conditions")[0]["advice"]
    importer = follow(source.url, "--accept")
    assert importer.process.wait(60) == 0 and "may lack the source's last writes" in importer.output
    check_accepted(node, ours)


def test_accepting_a_partly_loaded_snapshot_says_that_keys_are_missing(
    node: KvProcess, ours: redis.Redis, capsys: pytest.CaptureFixture[str]
) -> None:
    with closing(StoreClient(("127.0.0.1", node.port))) as store:
        Writer(store, "source", pause_ms=10**6).write(join_requests([pack("SET", "a", 1)]))
    assert main(["kv", "import", "--accept", "--port", str(node.port)]) == 0
    assert "any key may be missing" in capsys.readouterr().err
    check_accepted(node, ours)


def lose_reply(monkeypatch: pytest.MonkeyPatch, word: bytes, error: type[BaseException]) -> None:
    """Raise `error` instead of returning the replies to the first transaction that contains `word`."""
    send = Connection.send

    def fail_once(connection: Connection, requests: bytes) -> None:
        send(connection, requests)
        if word in requests and b"EXEC" in requests:
            monkeypatch.undo()
            while not isinstance(connection.read_reply(), list):
                pass
            raise error

    monkeypatch.setattr(Connection, "send", fail_once)


def test_rejected_key_is_reported_although_the_first_reply_was_lost(
    node: KvProcess, monkeypatch: pytest.MonkeyPatch
) -> None:
    lose_reply(monkeypatch, b"RESTORE", ConnectionResetError)
    with closing(StoreClient(("127.0.0.1", node.port))) as store, pytest.raises(TransferError, match="key 'a'"):
        Writer(store, "source").write(join_requests([pack("RESTORE", "a", 0, "corrupt", "REPLACE")]))


@pytest.mark.parametrize("error", [ConnectionResetError, KeyboardInterrupt], ids=["lost link", "stopped importer"])
def test_write_that_failed_unnoticed_is_not_missing_in_the_end(
    error: type[BaseException],
    source: RedisServer,
    node: KvProcess,
    ours: redis.Redis,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    theirs = source.client()
    theirs.set("other", 1)
    lose_reply(monkeypatch, b"INCR", error)

    def run(store: StoreClient) -> None:
        def react(line: str) -> None:
            if line in (CAUGHT_UP, SAFE) and not theirs.exists("visits"):
                ours.set("visits", "text"), theirs.incr("visits")
            elif line == SAFE:
                follower.stop()

        follower = Follower(RedisSource(("127.0.0.1", source.port)), store, "source", tmp_path, Progress, react)
        assert follower.run()

    with closing(StoreClient(("127.0.0.1", node.port))) as store:
        if error is KeyboardInterrupt:
            with pytest.raises(KeyboardInterrupt):
                run(store)
        run(store)
    assert ours.get("visits") == b"1"
