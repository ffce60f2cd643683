"""Moving a standalone node's keys to a cluster in replicated mode, and growing and shrinking that cluster."""

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from fastcore_services.cli.kv.node_directory import read_settings
from fastcore_services.cli.main import main
from tests.kv.support.process import KvProcess
from tests.support.ports import free_ports
from tests.support.service_process import ServiceProcess
from tests.support.waiting import SECONDS, eventually

SMALL = {"FASTCORE_KV_LIMITS_REQUEST": "16KB"}


@pytest.fixture(autouse=True)
def private_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fastcore_services.cli.kv.setup.PORTS", tuple(free_ports(3)))


@pytest.fixture
def backup(tmp_path: Path) -> str:
    """The directory of a backup of a standalone node."""
    (tmp_path / "old").mkdir()
    node = KvProcess(tmp_path / "old", environment=SMALL)
    try:
        with node.client() as client:
            client.hset("hash", "field", "value")
            client.set("expiring", "value", exat=1 << 33)
        assert main(["kv", "backup", str(tmp_path / "backup"), "--port", str(node.port)]) == 0
    finally:
        node.kill()
    return str(tmp_path / "backup")


class Member(ServiceProcess):
    """The running node whose settings are in `directory`."""

    def __init__(self, directory: Path):
        self.settings = read_settings(str(directory / "kv.yaml"))
        environment = {**SMALL, "FASTCORE_KV_TIMEOUTS_STALL": "10s"}
        super().__init__("kv", directory / "kv.yaml", self.settings.control.port, environment)

    def check_keys(self) -> None:
        """Check that this node's own replica has the standalone node's keys."""
        with self.client() as client:
            client.execute_command("CONSISTENCY", "READ", "any")
            eventually(lambda: client.hgetall("hash") == {"field": "value"}, "the node has its replica")
            assert (client.get("expiring"), client.expiretime("expiring")) == ("value", 1 << 33)

    def client(self) -> redis.Redis:
        port = self.settings.listen[0].port
        return redis.Redis(port=port, decode_responses=True, socket_timeout=SECONDS)


@pytest.fixture
def start() -> Iterator[Callable[[Path], Member]]:
    with contextlib.ExitStack() as stack:

        def start_member(directory: Path) -> Member:
            member = Member(directory)
            stack.callback(member.kill)
            return member

        yield start_member


def start_first(backup: str, directory: Path, start: Callable[[Path], Member]) -> Member:
    assert main(["kv", "init", "--dir", str(directory)]) == 0
    node = start(directory)
    assert main(["kv", "restore", backup, "--port", str(node.settings.listen[0].port)]) == 0
    return node


def test_first_node_takes_the_keys_of_a_standalone_node(
    backup: str, tmp_path: Path, start: Callable[[Path], Member], capsys: Any
) -> None:
    node = start_first(backup, tmp_path / "new", start)
    node.check_keys()
    eventually(lambda: main(["kv", "status", "-c", str(node.file)]) == 0, "a healthy cluster")
    output = capsys.readouterr().out
    assert "Replicated mode, 1 node(s)" in output and "leader" in output and "the loss of any node" in output


@pytest.mark.full
def test_cluster_grows_to_five_replicas_and_shrinks_again(
    backup: str, tmp_path: Path, start: Callable[[Path], Member], monkeypatch: pytest.MonkeyPatch, capsys: Any
) -> None:
    first = start_first(backup, tmp_path / "new", start)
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
    nodes[4].check_keys()

    ids = [node.get("/cluster")["node"] for node in nodes]
    for node in nodes[3:]:
        node.kill()
    eventually(lambda: [node["state"] for node in first.get("/cluster")["nodes"]].count("down") == 2, "two are down")
    assert remove(ids[1]) == 1 and "would have no majority" in capsys.readouterr().err
    for number in ids[4], ids[3], ids[2]:
        eventually(lambda: all(group["leader"] for group in first.get("/cluster")["groups"]), "leaders")
        assert remove(number) == 0
    eventually(lambda: voters() == 2 and main(["kv", "status", "-c", str(first.file)]) == 0, "two replicas")
    first.check_keys()
