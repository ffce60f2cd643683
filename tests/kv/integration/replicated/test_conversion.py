"""`fastcore kv convert`, and growing and shrinking a cluster in replicated mode."""

import contextlib
import itertools
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from fastcore_services.cli.kv.node_directory import read_settings
from fastcore_services.cli.main import main
from fastcore_services.kv.repair.diagnosis import Diagnosis
from fastcore_services.kv.repair.directory import PENDING
from tests.kv.support.damage import contents, flip_byte
from tests.kv.support.process import KvProcess
from tests.support.ports import free_ports
from tests.support.service_process import ServiceProcess
from tests.support.waiting import SECONDS, eventually

SMALL = {"FASTCORE_KV_LIMITS_REQUEST": "16KB"}
SETTINGS = "password: old password\n"
ONCE = ("ONCE", "token", 600_000, "INCR", "counter")
LIBRARY = "#!lua name=answers\nredis.register_function('answer', function() return 42 end)"


@pytest.fixture(autouse=True)
def private_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fastcore_services.cli.kv.setup.PORTS", tuple(free_ports(3)))


@pytest.fixture(scope="module")
def crashed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The data directory of a killed standalone node, with keys in its snapshot and in its log."""
    node = KvProcess(tmp_path_factory.mktemp("kv"), SETTINGS, environment=SMALL)
    try:
        with node.client(password="old password") as client:
            client.hset("hash", "field", "in the snapshot")
            client.function_load(LIBRARY)
            client.execute_command("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@read", "+@connection")
            client.save()
            client.config_set("maxmemory-policy", "volatile-lru")
            client.set("expiring", "in the log", exat=1 << 33)
            client.execute_command(*ONCE)
            client.copy("hash", "hash", destination_db=3)
    finally:
        node.kill()
    return node.data


def copy_of(crashed: Path, directory: Path, settings: str = SETTINGS) -> KvProcess:
    """Return a stopped standalone node with a copy of the directory `crashed`."""
    data = shutil.copytree(crashed, directory / "old", ignore=shutil.ignore_patterns("*.tmp"))
    return KvProcess(directory, settings, data, start=False)


def convert(old: KvProcess) -> int:
    return main(["kv", "convert", "-c", str(old.file), "--dir", str(old.file.parent / "new")])


class Member(ServiceProcess):
    """The running node whose settings are in `directory`."""

    token = "old password"

    def __init__(self, directory: Path):
        self.settings = read_settings(str(directory / "kv.yaml"))
        environment = {**SMALL, "FASTCORE_KV_TIMEOUTS_STALL": "10s"}
        super().__init__("kv", directory / "kv.yaml", self.settings.control.port, environment)

    def check_data(self) -> None:
        """Check that this node's own replica has the standalone node's keys, functions, users and settings."""
        with self.client() as client:
            client.execute_command("CONSISTENCY", "READ", "any")
            eventually(lambda: client.hgetall("hash") == {"field": "in the snapshot"}, "the node has its replica")
            assert (client.get("expiring"), client.expiretime("expiring")) == ("in the log", 1 << 33)
            assert client.info("keyspace")["db3"]["keys"] == 1
            assert client.config_get("maxmemory-policy") == {"maxmemory-policy": "volatile-lru"}
        with self.client() as client:
            assert client.fcall("answer", 0) == 42
            assert client.auth("secret", "reader")

    def client(self) -> redis.Redis:
        port = self.settings.listen[0].port
        return redis.Redis(port=port, password=self.token, decode_responses=True, socket_timeout=SECONDS)


@pytest.fixture
def start() -> Iterator[Callable[[Path], Member]]:
    with contextlib.ExitStack() as stack:

        def start_member(directory: Path) -> Member:
            member = Member(directory)
            stack.callback(member.kill)
            return member

        yield start_member


def test_converted_node_keeps_its_keys_and_settings(
    crashed: Path, tmp_path: Path, start: Callable[[Path], Member], capsys: Any
) -> None:
    old = copy_of(crashed, tmp_path)
    assert convert(old) == 0
    node = start(tmp_path / "new")
    assert (node.settings.listen[0].port, node.get("/status")["mode"]) == (old.port, "replicated")
    assert node.file.stat().st_mode & 0o077 == 0
    node.check_data()
    with node.client() as client:
        assert client.execute_command(*ONCE) == 1
    assert convert(old) == 1 and "stop the node first" in capsys.readouterr().err
    eventually(lambda: main(["kv", "status", "-c", str(node.file)]) == 0, "a healthy cluster")
    output = capsys.readouterr().out
    assert "Replicated mode, 1 node(s)" in output and "leader" in output and "the loss of any node" in output


@pytest.mark.full
def test_converted_node_grows_to_five_replicas_and_shrinks_again(
    crashed: Path, tmp_path: Path, start: Callable[[Path], Member], monkeypatch: pytest.MonkeyPatch, capsys: Any
) -> None:
    assert convert(copy_of(crashed, tmp_path)) == 0
    first = start(tmp_path / "new")
    nodes = [first]

    def voters() -> int:
        return len(first.get("/cluster")["groups"][1]["voters"])

    def remove(node: int) -> int:
        return main(["kv", "remove", str(node), "-c", str(first.file)])

    for number in range(4):
        monkeypatch.setattr("fastcore_services.cli.kv.setup.PORTS", tuple(free_ports(3)))
        directory = tmp_path / str(number)
        secrets = str(first.file.parent)
        assert main(["kv", "join", str(first.settings.peer_listen), "--secrets", secrets, "--dir", str(directory)]) == 0
        nodes.append(start(directory))
    eventually(lambda: voters() == 5 and main(["kv", "status", "-c", str(first.file)]) == 0, "five replicas", 90)
    nodes[4].check_data()

    ids = [node.get("/cluster")["node"] for node in nodes]
    for node in nodes[3:]:
        node.kill()
    eventually(lambda: [node["state"] for node in first.get("/cluster")["nodes"]].count("down") == 2, "two are down")
    assert remove(ids[1]) == 1 and "would have no majority" in capsys.readouterr().err
    for number in ids[4], ids[3], ids[2]:
        eventually(lambda: all(group["leader"] for group in first.get("/cluster")["groups"]), "leaders")
        assert remove(number) == 0
    eventually(lambda: voters() == 2 and main(["kv", "status", "-c", str(first.file)]) == 0, "two replicas")
    first.check_data()


@pytest.mark.full
def test_conversion_can_be_interrupted_at_any_step(crashed: Path, tmp_path: Path) -> None:
    def summarize(data: Path) -> tuple[int, int]:
        diagnosis = Diagnosis(data, SECONDS)
        assert not diagnosis.damage
        outcome = diagnosis.outcomes[1 if diagnosis.is_clustered else 0]
        return outcome.keys, outcome.applied

    expected = summarize(crashed)
    pending = 0
    for step in itertools.count():
        old = copy_of(crashed, tmp_path / "node")
        calls = itertools.count()

        def interrupting(function: Any, step: int = step, calls: Iterator[int] = calls) -> Any:
            def call(*arguments: Any, **options: Any) -> Any:
                if next(calls) >= step:
                    raise SystemExit
                return function(*arguments, **options)

            return call

        with pytest.MonkeyPatch.context() as patch, contextlib.suppress(SystemExit):
            for name in "rename", "replace", "unlink", "rmdir":
                patch.setattr(os, name, interrupting(getattr(os, name)))
            assert convert(old) == 0
            break
        if (old.data / PENDING).exists():
            pending += 1
        else:
            assert summarize(old.data) == expected
        assert convert(old) == 0
        assert (old.data / "cluster.json").exists() and summarize(old.data) == expected
        assert read_settings(str(tmp_path / "node/new/kv.yaml")).is_replicated
        shutil.rmtree(tmp_path / "node")
    assert pending > 5


def test_node_without_a_config_file_gets_a_password_if_other_machines_can_reach_it(
    crashed: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Any
) -> None:
    monkeypatch.setattr("fastcore_services.cli.kv.convert.free_ports", lambda host, count, preferred: [7000])
    data = copy_of(crashed, tmp_path).data
    new = tmp_path / "new"
    assert main(["kv", "convert", "--data", str(data), "--host", "10.0.0.1", "--dir", str(new)]) == 0
    assert f"clients need the password in {new / 'clients.secret'}" in capsys.readouterr().out
    settings = read_settings(str(new / "kv.yaml"))
    assert settings.password and [str(each) for each in settings.listen] == ["127.0.0.1:6380", "10.0.0.1:6380"]


def test_node_with_an_acl_file_gets_no_password_that_would_replace_the_files(
    crashed: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("fastcore_services.cli.kv.convert.free_ports", lambda host, count, preferred: [7000])
    users = tmp_path / "users.acl"
    users.write_text("user default on >pw ~* +@all\n")
    old = copy_of(crashed, tmp_path, f"acl_file: {users}\n")
    new = tmp_path / "new"
    assert main(["kv", "convert", "-c", str(old.file), "--host", "10.0.0.1", "--dir", str(new)]) == 0
    assert read_settings(str(new / "kv.yaml")).password is None
    users.write_text("user default off\n")
    assert (new / "users.secret").read_text() == "user default off\n"


def test_password_from_the_environment_is_kept_without_that_variable(crashed: Path, tmp_path: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("FASTCORE_KV_PASSWORD", "old password")
        assert convert(copy_of(crashed, tmp_path, settings="")) == 0
    password = read_settings(str(tmp_path / "new/kv.yaml")).password
    assert password and password.get_secret_value() == "old password"


def test_prepared_cluster_settings_are_used_as_they_are(crashed: Path, tmp_path: Path) -> None:
    settings = "node: 7\npeers: ['7=kv.internal:6382']\npeer_secret: sixteen bytes or more\n"
    old = copy_of(crashed, tmp_path, settings)
    assert main(["kv", "convert", "-c", str(old.file)]) == 0
    cluster = Diagnosis(old.data, SECONDS).cluster
    assert cluster and cluster.replicated and cluster.nodes[7].host == "kv.internal"


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("write: memory\n", "cluster mode does not support `memory`"),
        ("mode: sharded\nnode: 1\npeers: ['1=a:1']\npeer_secret: sixteen bytes or more\n", "or of replicated mode"),
        ("", "run `fastcore kv repair"),
    ],
    ids=["unsuitable settings", "sharded", "damaged"],
)
def test_refused_conversion_changes_nothing(
    crashed: Path, tmp_path: Path, capsys: Any, settings: str, message: str
) -> None:
    old = copy_of(crashed, tmp_path, settings)
    if not settings:
        flip_byte(old.data, "*.copy", b"in the snapshot")
    before = contents(old.data)
    assert convert(old) != 0 and message in capsys.readouterr().err
    assert contents(old.data) == before and not (tmp_path / "new/kv.yaml").exists()
