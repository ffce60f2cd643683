"""ACL users on a standalone node. Where Redis has the command, it is the reference."""

import contextlib
import hashlib
import random
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from fastcore.resp import pack_many
from fastcore_services.cli.main import main
from tests.kv.support.command_generator import Command, CommandGenerator, plain, read_table
from tests.kv.support.process import KvProcess
from tests.kv.support.session import CLOSED, Session
from tests.support.redis_server import RedisServer
from tests.support.seeds import SEED
from tests.support.waiting import eventually

Connect = Callable[..., Session]
HASH = hashlib.sha256(b"secret").hexdigest()

SESSIONS = {
    "definitions": f"""
        ACL SETUSER u
        ACL GETUSER u
        ACL SETUSER u on >secret >other ~a* %R~b* %W~b* %W~c %RW~d %r~e ~a* &ch* &ch* +@read -get
        ACL SETUSER u "(+set ~x)" (+get ~y &z) ()
        ACL GETUSER u
        ACL LIST
        ACL SETUSER u <other !{HASH} clearselectors resetkeys allchannels allcommands -get +get -@dangerous
        ACL LIST
        ACL SETUSER u nopass skip-sanitize-payload nocommands +CONFIG|GET allkeys ""
        ACL GETUSER u
        ACL SETUSER u reset #{HASH} +select|0
        ACL LIST
        ACL USERS
        ACL DELUSER u u nobody "a b"
        ACL DELUSER default
        CONFIG SET acl-pubsub-default allchannels
        ACL SETUSER u (+get)
        ACL LIST
        CONFIG SET acl-pubsub-default resetchannels""",
    "invalid rules change nothing": """
        ACL SETUSER u on ~* ~a
        ACL SETUSER u &* &a
        ACL SETUSER u <nosuch
        ACL SETUSER u '#abc'
        ACL SETUSER u +nosuch
        ACL SETUSER u +
        ACL SETUSER u +@nosuch
        ACL SETUSER u +config|nosuch
        ACL SETUSER u +config|get|x
        ACL SETUSER u -select|0
        ACL SETUSER u +select|
        ACL SETUSER u on nosuch
        ACL SETUSER u (+get ~a
        ACL SETUSER u (on)
        ACL SETUSER u (+nosuch)
        ACL SETUSER u "(+get (+set))"
        ACL SETUSER u %X~a
        ACL SETUSER u "~a b"
        ACL SETUSER u "on nopass"
        ACL SETUSER "u v"
        ACL SETUSER
        ACL LOG x
        ACL CAT a b
        ACL GENPASS x
        ACL DRYRUN nobody GET a
        ACL DRYRUN default NOSUCH
        ACL DRYRUN default CONFIG GET
        ACL CAT
        ACL USERS""",
    "authentication": """
        ACL SETUSER u >secret +acl|whoami
        AUTH u secret
        ACL SETUSER u on
        AUTH u wrong
        AUTH nobody secret
        HELLO 2 AUTH u wrong
        ACL WHOAMI
        AUTH u secret
        ACL WHOAMI
        PING
        RESET
        ACL WHOAMI
        CONFIG SET requirepass "a password"
        PING
        RESET
        PING
        AUTH wrong
        AUTH "a password"
        CONFIG SET requirepass ""
        AUTH x""",
    "enforcement": """
        MSET a1 1 b1 2 r1 3
        ACL SETUSER u on nopass ~a* %R~r* %W~w* &news.* +@all -@admin -flushall -select +select|0
        AUTH u x
        GET a1
        GET b1
        MGET a1 r1 b1
        SET r1 x
        SET w1 x
        SET w1 x GET
        STRLEN w1
        COPY r1 w2
        COPY w1 a2
        BITFIELD r1 GET u8 0
        BITFIELD r1 GET u8 0 SET u8 0 1
        SORT a9 BY b*
        SORT a9 BY nosort
        SORT a9 GET b*
        SORT a9 STORE a8 STORE b1
        SORT a9 LIMIT 0 1 STORE store
        GEORADIUS a9 0 0 1 m STOREDIST b1
        ZUNIONSTORE a8 2 a9 b1
        XREAD COUNT 1 STREAMS a9 b1 0 0
        OBJECT ENCODING b1
        WATCH b1
        BLPOP b1 1
        FLUSHALL
        CONFIG GET timeout
        CONFIG NOSUCH
        NOSUCH
        GET
        SELECT 0
        SELECT 1
        PUBLISH news.a x
        PUBLISH other x
        SPUBLISH other x
        SUBSCRIBE news.a other
        PSUBSCRIBE news.a*
        MULTI
        SET a1 2
        SET b1 2
        EXEC
        EVAL "return 1" 1 b1
        EVAL "return redis.pcall('get', 'b1')" 0
        EVAL "return redis.pcall('flushall')" 0
        EVAL "return redis.pcall('publish', 'other', 'x')" 0
        EVAL "return redis.call('get', 'a1')" 0""",
    "a pipelined change applies to the next request": """
        ACL SETUSER u on nopass ~* +@all
        AUTH u x
        ACL SETUSER u -set
        SET a 1
        MULTI
        ACL SETUSER u -incr
        ACL SETUSER v on
        ACL SETUSER v nopass
        ACL GETUSER v
        EXEC
        INCR a""",
}


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    node = KvProcess(tmp_path_factory.mktemp("kv"), f"control_token: {HASH}\n", start=False)
    node.token = HASH
    node.start()
    yield node
    node.stop()


@pytest.fixture(scope="module")
def reference(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    with contextlib.closing(RedisServer(tmp_path_factory.mktemp("redis"))) as server:
        yield server


@pytest.fixture
def connect(kv: KvProcess, reference: RedisServer) -> Iterator[Connect]:
    """Opens sessions, by default to fastcore. Afterwards, resets both servers."""
    with contextlib.ExitStack() as stack:
        cleaners = [stack.enter_context(Session(port)) for port in (kv.port, reference.port)]
        yield lambda port=kv.port, protocol=2: stack.enter_context(Session(port, protocol))
        for session in cleaners:
            for line in ("ACL DELUSER u v", "ACL SETUSER default on nopass", "ACL LOG RESET", "FLUSHALL"):
                session(line)


def log_in(connect: Connect, rules: str, *arguments: Any) -> tuple[Session, Session]:
    """Return sessions of the default user and of a user `u` with the given rules."""
    admin = connect(*arguments)
    user = connect(*arguments)
    assert admin(f"ACL SETUSER u on nopass {rules}") == "OK"
    assert user("AUTH u x") == "OK"
    return admin, user


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("name", SESSIONS)
def test_replies_match_redis(connect: Connect, kv: KvProcess, reference: RedisServer, name: str, protocol: int) -> None:
    lines = SESSIONS[name].strip().splitlines()
    ours = connect(kv.port, protocol)
    theirs = connect(reference.port, protocol)
    ours.send(*lines)
    for line in lines:
        assert ours.receive() == theirs.typed(line), line


def test_random_rules_allow_the_same_requests_as_in_redis(connect: Connect, reference: RedisServer) -> None:
    rng = random.Random(SEED)
    names = ["get", "set", "copy", "config", "config|get", "select", "@all", "@read", "@write", "@admin", "@slow"]
    rules = [sign + name for sign in "++-" for name in [*names, "@pubsub", "@keyspace", "publish"]]
    rules += ["+select|1", "resetkeys", "resetchannels", "allkeys", "allchannels", "&a*", "&b"]
    rules += [access + pattern for access in ("~", "%R~", "%W~") for pattern in ("a*", "b", "?b")]
    requests = ["GET a", "GET b", "SET ab 1", "SET b 1 GET", "COPY a b", "EXISTS b", "CONFIG GET a", "CONFIG SET a b"]
    requests += ["SELECT 1", "SELECT 2", "PUBLISH ab x", "SUBSCRIBE a b", "PSUBSCRIBE a*", "PSUBSCRIBE ab", "AUTH x"]
    ours = connect()
    theirs = connect(reference.port)
    for _ in range(100):
        selectors = [f"({' '.join(rng.choices(rules, k=4))})" for _ in range(rng.randrange(3))]
        lines = ["ACL SETUSER u reset", *(f"ACL SETUSER u {rule}" for rule in [*rng.choices(rules, k=6), *selectors])]
        lines += [f"ACL DRYRUN u {request}" for request in requests]
        ours.send(*lines)
        theirs.send(*lines)
        for line in lines:
            assert ours.receive() == theirs.receive(), f"seed {SEED}: {line} after {lines[: -len(requests)]}"


def is_comparable(command: Command) -> bool:
    """Return whether Redis 7.0 finds the command's keys. It checks none at all in a request that it cannot parse."""
    counts = command.values("numkeys")
    if not all(count.isdigit() and 0 < int(count) <= len(command.values("key")) for count in counts):
        return False
    if command.spec.name == "pfmerge":
        return len(command.words) > 2
    # Its DRYRUN ignores the patterns of SORT, and it has no IFEQ.
    if command.spec.name.startswith("sort"):
        return not command.has_token(b"BY", b"GET")
    return bool(command.values("key")) and not command.has_token(b"IFEQ")


def with_each_key_restricted(command: Command) -> Iterator[list[bytes]]:
    """Yield copies of a command in which one key at a time is read-only, write-only or forbidden."""
    positions = [i for i, role in enumerate(command.roles) if role == "key"]
    permitted = [b"full:%d" % i if i in positions else word for i, word in enumerate(command.words)]
    yield permitted
    for position in positions[:3] + positions[3:][-1:]:
        for key in (b"read:1", b"write:1", b"none:1"):
            yield [*permitted[:position], key, *permitted[position + 1 :]]


def test_every_command_needs_the_same_key_permissions_as_in_redis(connect: Connect, reference: RedisServer) -> None:
    ours = connect(protocol=3)
    theirs = connect(reference.port, 3)
    for session in (ours, theirs):
        assert session("ACL SETUSER u +@all &* ~full:* %R~read:* %W~write:*") == "OK"
    in_redis = set(theirs("COMMAND LIST"))
    specs = [spec for spec in read_table(ours.typed("COMMAND"), ours.typed("COMMAND DOCS")) if spec.name in in_redis]
    generator = CommandGenerator(SEED)
    compared = set()
    for spec in specs:
        commands = filter(is_comparable, (generator.generate(spec) for _ in range(30)))
        requests = [request for command in commands for request in with_each_key_restricted(command)]
        for session in (ours, theirs):
            session.socket.sendall(pack_many([["ACL", "DRYRUN", "u", *request] for request in requests]))
        for request in requests:
            decision = ours.receive()
            expected = theirs.receive()
            if expected[0] != "-":  # An error means that Redis has not decided, as for a wrong number of arguments.
                assert decision[0] == expected[0], f"seed {SEED}: {request}"  # A refusal is a bulk string.
                compared.add(spec.name)
    with_keys = {name for name in in_redis if theirs(f"COMMAND INFO {name}")[0][8]}
    without_access_to_keys = {"spublish", "ssubscribe", "sunsubscribe"}
    unsupported = {"migrate", "pfdebug"}
    assert with_keys.intersection(spec.name for spec in specs) - compared == without_access_to_keys | unsupported


def test_permission_to_write_all_keys_does_not_allow_reading_them_through_sort(connect: Connect) -> None:
    admin, user = log_in(connect, "+@all ~list %W~*")
    admin("RPUSH list secret")
    admin("SET secret 1234")
    assert "denied" in user("SORT list BY nosort GET *")


def test_new_connection_must_log_in_while_the_default_user_is_disabled(connect: Connect) -> None:
    admin = connect()
    assert admin("ACL SETUSER default off") == "OK"
    assert connect()("GET a").startswith("NOAUTH")


def test_log_and_revocation_during_a_transaction_match_redis(
    connect: Connect, kv: KvProcess, reference: RedisServer
) -> None:
    def run(port: int) -> Any:
        admin, user = log_in(connect, "~a* +@all", port, 3)
        for line in ("GET b", "GET b", "AUTH u2 x", "PUBLISH c x", """EVAL "redis.call('get', 'c')" 0"""):
            user(line)
        for line in ("MULTI", "SET a1 1", "INCR a2", "GET a1"):
            user(line)
        admin("ACL SETUSER u -incr")
        executed = user.typed("EXEC")
        log = admin("ACL LOG")
        assert all(" user=u " in entry.pop("client-info") and entry.pop("age-seconds") >= 0 for entry in log)
        for entry in log if port == kv.port else ():  # Redis 7.2 added these.
            assert entry.pop("entry-id") >= 0 < entry.pop("timestamp-created") <= entry.pop("timestamp-last-updated")
        return executed, log, admin("EXISTS a2")

    assert run(kv.port) == run(reference.port)


@pytest.mark.parametrize(
    "request_line",
    [
        "ONCE token 1000 SET b 1",
        "ONCE token 1000 DEL a",
        "ONCE token 1000 SORT a STORE b",
        "ONCE token 1000 EVAL 'return 1' 1 b",
        "DELIFEQ b old",
        "RESTOREFROM a 0 b",
        "SET w new IFEQ guess",
        "BACKUP BEGIN 0",
        "XREADGROUP COUNT 1 GROUP streams a STREAMS b >",
        "GEORADIUS a 0 0 1 m STOREDIST STORE STORE b",
    ],
)
def test_requests_that_redis_lacks_or_misparses_are_checked(connect: Connect, request_line: str) -> None:
    _, user = log_in(connect, "~a* ~S* %W~w +@all -del")
    assert user(request_line).startswith("NOPERM")


def test_own_commands_work_on_permitted_keys(connect: Connect) -> None:
    _, user = log_in(connect, "~a %R~* +@all")
    assert user("ONCE t 1000 SET a 1") == "OK"


def test_once_does_not_return_the_reply_stored_by_another_user(connect: Connect) -> None:
    admin, user = log_in(connect, "~a +@all")
    admin("SET b confidential")
    assert admin("ONCE shared 60000 GETDEL b") == "confidential"
    assert [user("ONCE shared 60000 INCR a") for _ in range(2)] == [1, 1]


def test_default_user_cannot_name_the_once_token_of_another_user(connect: Connect) -> None:
    default, user = log_in(connect, "~b +@all")
    user("SET b confidential")
    assert user("ONCE token 60000 GETDEL b") == "confidential"
    (key,) = default("KEYS fastcore:once:*")
    assert [default(f"ONCE {key.removeprefix('fastcore:once:')} 60000 INCR a") for _ in range(2)] == [1, 1]


def test_subscription_that_starts_just_after_its_permission_was_revoked_is_ended(connect: Connect) -> None:
    _, user = log_in(connect, "&secret +@all")
    for line in ("MULTI", "ACL SETUSER u resetchannels", "SUBSCRIBE secret", "EXEC"):
        user(line)
    assert user.typed("PING") == CLOSED


@pytest.mark.parametrize("login", ["AUTH u x", "HELLO 2 AUTH u x"])
def test_transaction_runs_no_command_after_a_login_with_the_previous_permissions(connect: Connect, login: str) -> None:
    session = connect()
    for line in ("ACL SETUSER u on nopass +@transaction", "MULTI", login):
        session(line)
    assert "must be the last command" in session("SET k v")
    assert session("EXEC").startswith("EXECABORT")
    assert [session(line) for line in ("MULTI", "HELLO 2", "GET k")] == ["OK", "QUEUED", "QUEUED"]
    assert session("EXEC")[1] is None


def test_the_logged_form_of_a_change_is_not_a_command(connect: Connect) -> None:
    assert connect()("fastcore:change a acl setuser").startswith("ERR unknown command")


@pytest.mark.parametrize(
    ("listening", "change"),
    [
        ("SUBSCRIBE news", "ACL SETUSER u resetchannels &other"),
        ("PSUBSCRIBE n*", "ACL SETUSER u resetchannels &news"),
        ("MONITOR", "ACL SETUSER u -monitor"),
        ("PING", "ACL DELUSER u"),
        ("PING", "CLIENT KILL USER u"),
    ],
)
def test_client_is_disconnected_when_it_loses_its_permission(connect: Connect, listening: str, change: str) -> None:
    admin, user = log_in(connect, "&* +@all")
    user(listening)
    admin(change)
    assert user.receive() == CLOSED


def test_subscriber_stays_connected_while_its_channel_is_allowed(connect: Connect) -> None:
    admin, user = log_in(connect, "&* +@all")
    user("SUBSCRIBE news")
    admin("ACL SETUSER u off resetpass resetchannels &n*")
    assert admin("PUBLISH news x") == 1


@pytest.mark.parametrize("change", ["ACL SETUSER u resetkeys", "ACL DELUSER u"])
def test_blocked_client_takes_no_element_after_losing_its_permission(connect: Connect, change: str) -> None:
    admin, user = log_in(connect, "~q +@all")
    user.send("BLPOP q 0")
    eventually(lambda: "blocked_clients:1" in admin("INFO clients"))
    admin.send(change, "RPUSH q job", "LLEN q")
    assert [plain(admin.receive()) for _ in range(3)][-1] == 1
    reply = user.receive()
    assert reply == CLOSED or reply[1].startswith(b"NOPERM")


def test_user_that_deletes_itself_receives_the_reply(connect: Connect) -> None:
    _, user = log_in(connect, "+@all")
    user.send("ACL DELUSER u", "PING")
    assert (user.receive(), user.receive()) == ((":", 1), CLOSED)


def test_passwords_reach_neither_the_disk_nor_slowlog_nor_monitors(connect: Connect, kv: KvProcess) -> None:
    admin = connect()
    monitor = connect()
    monitor("MONITOR")
    admin("CONFIG SET slowlog-log-slower-than 0")
    for line in (
        "ACL SETUSER u on >hunter2 <hunter2 >hunter2 +@all",
        "ACL SETUSER u >hunter2 nosuch",
        "CONFIG SET timeout 0 requirepass hunter2",
        "AUTH u hunter2",
        "HELLO 2 AUTH default hunter2",
        "SAVE",
        "ECHO end",
    ):
        admin(line)
    seen = [str(admin("SLOWLOG GET 20")), str(admin("CONFIG GET requirepass"))]
    admin("CONFIG SET slowlog-log-slower-than 10000")
    while "ECHO" not in seen[-1] or len(seen) < 3:
        seen.append(str(monitor.receive()))
    assert "(redacted)" in seen[0] and "(redacted)" in seen[2]
    assert "hunter2" not in "".join(seen)
    for path in filter(Path.is_file, kv.data.rglob("*")):
        with path.open("rb") as file:
            assert b"hunter2" not in file.read(1 << 22), path


def test_control_plane_works_while_the_default_user_is_disabled(connect: Connect, kv: KvProcess) -> None:
    connect()("ACL SETUSER default off")
    assert connect()("PING").startswith("NOAUTH")
    assert "127.0.0.1" in str(kv.get("/clients"))


def test_backup_connects_as_the_given_user(connect: Connect, kv: KvProcess, tmp_path: Path) -> None:
    admin = connect()
    admin("ACL SETUSER u on nopass %R~* +@read +@connection +backup +info +cluster")
    admin("ACL SETUSER default off")
    assert main(["kv", "backup", str(tmp_path / "backup"), "--port", str(kv.port), "--user", "u"]) == 0


def test_oversized_rules_are_rejected(connect: Connect) -> None:
    admin = connect()
    assert admin(f"ACL SETUSER u ~{'a' * 20_000}") == "OK"
    assert "32 KB" in admin(f"ACL SETUSER u ~{'b' * 20_000}")
    assert "64 selectors" in admin("ACL SETUSER v" + " (+get)" * 65)
    assert admin("ACL USERS") == ["default", "u"]
