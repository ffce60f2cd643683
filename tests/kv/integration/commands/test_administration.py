"""CONFIG, COMMAND, MONITOR, LATENCY and INFO on a standalone node, compared with Redis where possible."""

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.kv.support.command_cases import BLOCKING_POPS
from tests.kv.support.command_generator import plain
from tests.kv.support.process import KvProcess
from tests.kv.support.redis_twin import Reply
from tests.kv.support.server_cases import UNSUPPORTED
from tests.kv.support.session import CLOSED, Session
from tests.support.redis_server import RedisServer
from tools import command_reference

ROOT = Path(__file__).parents[4]
TUNING_OPTIONS = re.findall(r'^    \{"([a-z-]+)"', (ROOT / "cext/kv/admin/config/tuning.c").read_text(), re.MULTILINE)
TOPOLOGY_CHANGES = {"addslots", "addslotsrange", "bumpepoch", "delslots", "delslotsrange", "failover", "flushslots"}
TOPOLOGY_CHANGES |= {"forget", "meet", "replicate", "reset", "set-config-epoch", "setslot"}
REFUSED_SUBCOMMANDS = {
    "module|load",
    "module|loadex",
    "module|unload",
    *(f"cluster|{name}" for name in TOPOLOGY_CHANGES),
}
# The system's Redis may be older than 7.4, which has these parameters in addition to those of 7.0.
RECENT_PARAMETERS = {
    *("aof-rewrite-cpulist", "bgsave-cpulist", "bio-cpulist", "server-cpulist", "locale-collate"),
    *("cluster-announce-human-nodename", "hide-user-data-from-log", "set-max-listpack-entries"),
    *("set-max-listpack-value", "max-new-connections-per-cycle", "max-new-tls-connections-per-cycle"),
}
Ports = tuple[int, int]


@pytest.fixture(scope="module")
def ports(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ports]:
    directory = tmp_path_factory.mktemp("kv")
    with contextlib.closing(RedisServer(directory)) as reference:
        node = KvProcess(directory)
        yield node.port, reference.port
        node.stop()


@pytest.fixture
def ours(ports: Ports) -> Iterator[Session]:
    with Session(ports[0], 3) as session:
        yield session


@pytest.fixture
def theirs(ports: Ports) -> Iterator[Session]:
    with Session(ports[1], 3) as session:
        yield session


def test_config_get_lists_every_parameter_of_redis_and_accepts_its_own_values(ours: Session, theirs: Session) -> None:
    values = ours("CONFIG GET *")
    assert values.keys() == theirs("CONFIG GET *").keys() | RECENT_PARAMETERS
    assert ours("CONFIG SET " + " ".join(f"{name} '{value}'" for name, value in values.items())) == "OK"
    assert ours("CONFIG GET *") == values


def test_tuning_options_are_validated_and_remembered_as_in_redis(ours: Session, theirs: Session) -> None:
    for name in theirs("CONFIG GET *").keys() & TUNING_OPTIONS:
        for value in ("x", "-1", "01", "2kb", "7", "YES", "4294967296"):
            assert ours(f"CONFIG SET {name} {value}") == theirs(f"CONFIG SET {name} {value}"), (name, value)
        assert ours(f"CONFIG GET {name}") == theirs(f"CONFIG GET {name}"), name


def test_thresholds_for_sets_of_redis_7_4_are_remembered(ours: Session) -> None:
    assert ours("CONFIG SET set-max-listpack-entries 5 set-max-listpack-value 32") == "OK"
    assert ours("CONFIG GET set-max-listpack-*") == {"set-max-listpack-entries": "5", "set-max-listpack-value": "32"}


def test_tuning_options_are_documented() -> None:
    section = (ROOT / "docs/kv/runtime-settings.md").read_text().partition("## Tuning options")[2].partition("\n## ")[0]
    assert set(re.findall(r"`([a-z-]+)`", section)) == set(TUNING_OPTIONS)


@pytest.mark.parametrize(
    "lines",
    [
        ["CONFIG SET timeout 100 slowlog-max-len x", "CONFIG GET timeout"],
        ["CONFIG SET timeout 100 TIMEOUT 200", "CONFIG SET timeout x nosuch 1", "CONFIG SET timeout 1 a"],
        ["CONFIG SET zset-max-ziplist-entries 9 lua-time-limit 4000", "CONFIG GET zset-max-*-entries *-reply-thr*"],
        ["CONFIG GET TimeOut", "CONFIG SET daemonize yes", "CONFIG SET dir /", "CONFIG SET", "CONFIG GET"],
        ["MULTI", "CONFIG SET acllog-max-len 7", "CONFIG GET acllog-max-len", "EXEC"],
        [f"CONFIG SET client-output-buffer-limit '{value}'" for value in ("pubsub", "x 1 1 1", "normal x 1 1")],
        ["MULTI", "SAVE", "EXEC", "MULTI", "SHUTDOWN", "EXEC", "BGSAVE x"],
        ["SHUTDOWN ABORT", "SHUTDOWN x", "SHUTDOWN SAVE NOSAVE", "SHUTDOWN ABORT NOW"],
        ["CLUSTER MEET 127.0.0.1 1", "CLUSTER FAILOVER"],
        ["CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER KEYSLOT a", "CLUSTER HELP", "READONLY", "READWRITE", "ASKING"],
        ["LATENCY GRAPH x", "LATENCY HISTORY x", "LATENCY HISTOGRAM nosuch", "COMMAND LIST x"],
        ["COMMAND INFO get config|get config|nosuch", "COMMAND DOCS nosuch get|x", "COMMAND GETKEYS get"],
        [
            f"COMMAND GETKEYSANDFLAGS {request}"
            for request in (
                *("SET a 1", "SET a 1 GET", "LMOVE a b LEFT LEFT", "EVAL x 0", "EVAL x 2 a b c", "ZUNION 0 a"),
                *("SORT a BY b STORE c", "XREAD COUNT 1 STREAMS a b 0 0", "BITFIELD a GET u8 0", "OBJECT FREQ a"),
                *("GEORADIUS a 0 0 1 m STORE b", "SPUBLISH a b", "NOSUCH a", "BLMPOP 0 2 a b LEFT", "MSET a 1 b 2"),
            )
        ],
    ],
    ids=lambda lines: lines[0],
)
def test_replies_match_redis(ours: Session, theirs: Session, lines: list[str]) -> None:
    for line in lines:
        assert ours(line) == theirs(line), line


@pytest.mark.parametrize(
    "setting", ["appendonly no", "save '60 1'", "min-replicas-to-write 1", "activedefrag yes", "maxmemory-clients 1gb"]
)
def test_parameter_that_promises_missing_behaviour_is_rejected_with_the_whole_command(
    ours: Session, setting: str
) -> None:
    assert ours(f"CONFIG SET timeout 77 {setting}").startswith("ERR CONFIG SET failed")
    assert ours("CONFIG GET timeout") == {"timeout": "0"}


def test_output_limit_disconnects_a_subscriber_that_does_not_read(ports: Ports, ours: Session) -> None:
    with Session(ports[0]) as subscriber:
        subscriber("SUBSCRIBE c")
        assert ours("CONFIG SET client-output-buffer-limit 'pubsub 1mb 0 0'") == "OK"
        publish = """EVAL "return redis.call('publish', 'c', string.rep('x', 2^20))" 0"""
        assert any(ours(publish) == 0 for _ in range(100))
        ours("CONFIG SET client-output-buffer-limit 'pubsub 0 0 0'")


def without_notes(reply: Reply) -> Any:
    """Return a COMMAND INFO entry with its RESP types, but without prose and subcommands."""
    kind, value = reply
    if kind == "%":
        return kind, [(name, without_notes(item)) for name, item in value if name[1] != b"notes"]
    return (kind, [without_notes(item) for item in value]) if isinstance(value, list) else reply


def command_table(session: Session) -> dict[str, Any]:
    commands = [entry[1] for entry in session.typed("COMMAND")[1]]
    entries = commands + [subcommand[1] for command in commands for subcommand in command[9][1]]
    return {plain(entry[0]): without_notes(("*", entry[:9])) for entry in entries}


def test_flags_categories_and_key_specifications_match_redis(ours: Session, theirs: Session) -> None:
    table = command_table(ours)
    expected = command_table(theirs)
    for name in BLOCKING_POPS | {"wait"}:  # Redis 7.2 has allowed these in scripts.
        flags = expected[name][1][2][1]
        flags[:] = [flag for flag in flags if flag[1] != b"noscript"]
    for name in table.keys() & expected.keys() - {"zrank", "zrevrank"}:  # Redis 7.2 changed their arity.
        assert table[name] == expected[name]


def test_every_implemented_command_has_a_specification(ours: Session) -> None:
    """Without one, it would be missing from COMMAND and denied to restricted users."""
    documented = ours("COMMAND DOCS")
    listed = set(ours("COMMAND LIST"))
    assert documented.keys() == {name for name in listed if "|" not in name}
    assert len(documented) == ours("COMMAND COUNT")
    for name, doc in documented.items():
        if f"{name}|help" in listed:
            assert doc["subcommands"].keys() <= listed


def test_every_command_of_redis_is_supported_or_a_listed_exception(ours: Session, theirs: Session) -> None:
    docs = ours("COMMAND DOCS")
    refused = {name for name, doc in docs.items() if command_reference.UNSUPPORTED in doc["summary"]}
    implemented = {name for command, doc in docs.items() for name in (command, *doc.get("subcommands", ()))}
    assert refused == UNSUPPORTED
    assert set(theirs("COMMAND LIST")) - implemented == REFUSED_SUBCOMMANDS
    for name in UNSUPPORTED | REFUSED_SUBCOMMANDS:
        words = name.split("|")
        words += ["1"] * (abs(theirs(f"COMMAND INFO {name}")[0][1]) - len(words))
        assert re.match("ERR .*(not supported|cluster support disabled)", ours(" ".join(words))), name


def test_every_subcommand_is_dispatched(ours: Session, theirs: Session) -> None:
    disruptive = {"client|reply", "client|pause"}
    for name in {name for name in theirs("COMMAND LIST") if "|" in name} - disruptive:
        words = name.split("|")
        words += ["x"] * (abs(theirs(f"COMMAND INFO {name}")[0][1]) - len(words))
        kind, value = ours.typed(" ".join(words))
        assert kind != "-" or b"unknown subcommand" not in value, name
    ours("ACL DELUSER x")


def test_the_list_of_commands_in_the_documentation_is_current() -> None:
    text = (ROOT / "docs/kv/compatibility.md").read_text()
    assert text == command_reference.updated(text), "run: make format"


def test_monitor_shows_the_same_lines_as_redis(ports: Ports) -> None:
    lines = [
        "SET 'a b' 'é\"\\\n\t'",
        "GET",
        "NOSUCH",
        "SELECT 2",
        "AUTH u p",
        "CONFIG GET x",
        "MULTI",
        "INCR n",
        "EXEC",
    ]
    lines += ["WATCH n", "DEL n", "MULTI", "INCR n", "EXEC"]
    lines += ["""EVAL "redis.call('set', 'k', 1) redis.call('publish', 'c', 'm')" 0""", "ECHO end"]

    def observe(port: int) -> list[str]:
        with Session(port) as monitor, Session(port) as client:
            seen = [monitor("MONITOR")]
            for line in lines:
                client(line)
            while "ECHO" not in seen[-1]:
                seen.append(re.sub(r"^\d+\.\d{6} |(?<=127.0.0.1:)\d+", "", plain(monitor.receive())))
            return [*seen, monitor("GET k"), monitor("RESET"), monitor("PING")]

    assert observe(ports[0]) == observe(ports[1])


def test_monitor_that_does_not_read_is_disconnected(ports: Ports, ours: Session) -> None:
    with Session(ports[0]) as monitor:
        monitor("MONITOR")
        ours("CONFIG SET client-output-buffer-limit 'normal 1mb 0 0'")
        large = """EVAL "redis.call('exists', string.rep('x', 2^21))" 0"""
        assert any(ours(large) is None and " flags=O " not in ours("CLIENT LIST") for _ in range(100))
        ours("CONFIG SET client-output-buffer-limit 'normal 0 0 0'")
        while monitor.receive() != CLOSED:
            pass


def test_slowlog_with_threshold_zero_records_each_command_once(ours: Session) -> None:
    for line in ("CONFIG SET slowlog-log-slower-than 0", "SLOWLOG RESET", "SET a 1", "GET a"):
        ours(line)
    entries = ours("SLOWLOG GET")
    ours("CONFIG SET slowlog-log-slower-than 10000")
    assert [entry[3] for entry in entries] == [["GET", "a"], ["SET", "a", "1"], ["SLOWLOG", "RESET"]]


def test_slowlog_keeps_its_newest_entries_when_it_is_resized(ours: Session) -> None:
    ours("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 5")
    for line in (*(f"ECHO {number}" for number in range(7)), "CONFIG SET slowlog-max-len 3", "ECHO last"):
        ours(line)
    entries = ours("SLOWLOG GET")
    ours("CONFIG SET slowlog-log-slower-than 10000 slowlog-max-len 128")
    assert [entry[3][-1] for entry in entries] == ["last", "3", "6"]


def test_latency_reports_spikes_and_histograms(ours: Session) -> None:
    ours("CONFIG SET latency-monitor-threshold 5 latency-tracking yes")
    now = "(function() local t = redis.call('time') return t[1] * 1e6 + t[2] end)()"
    ours(f'EVAL "local start = {now} while {now} < start + 6000 do end" 0')
    for _ in range(3):
        ours("SETNX a 1")
    ours("CONFIG SET latency-monitor-threshold 0 latency-tracking no")
    assert max(ms for _, ms in ours("LATENCY HISTORY command")) >= 5
    assert "command" in [event[0] for event in ours("LATENCY LATEST")]
    assert "#" in ours("LATENCY GRAPH command") and "spikes" in ours("LATENCY DOCTOR")
    assert ours("LATENCY HISTOGRAM setnx")["setnx"]["calls"] == 3
    assert "latency_percentiles_usec_setnx:p50=" in ours("INFO latencystats")
    assert (ours("LATENCY RESET command"), ours("LATENCY HISTORY command")) == (1, [])


def test_config_resetstat_resets_the_keyspace_counters(ours: Session) -> None:
    for line in ("GET missing", "CONFIG RESETSTAT", "GET missing"):
        ours(line)
    assert "keyspace_misses:1\r" in ours("INFO stats")
