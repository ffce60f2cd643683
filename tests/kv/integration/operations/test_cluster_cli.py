"""`fastcore kv init`, `join`, `status` and `remove` against an in-process cluster and its control plane."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import gevent
import pytest
from gevent.pywsgi import WSGIServer

from fastcore_services.cli.main import main
from fastcore_services.kv.config import checked, load_settings
from fastcore_services.kv.control.app import create_app
from fastcore_services.kv.service import KvService
from tests.support.models.kv_in_process import SECRET, InProcessCluster
from tests.support.ports import free_ports


@pytest.fixture(autouse=True)
def private_default_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep `kv init` and `kv join` from probing the real default ports, which `fastcore up` uses in another test."""
    monkeypatch.setattr("fastcore_services.cli.kv.setup.PORTS", tuple(free_ports(3)))


@pytest.fixture(scope="module")
def live(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessCluster]:
    live = InProcessCluster(tmp_path_factory.mktemp("kv"))
    live.start_cluster(3)
    live.wait(live.world.is_settled)
    yield live
    live.close()


@pytest.fixture(scope="module")
def control(live: InProcessCluster) -> Iterator[str]:
    """Serve the control plane of node 1, and yield its address."""
    settings = load_settings(
        text="{mode: sharded, node: 1, peers: ['1=h:1'], peer_secret: sixteen bytes or more}", environ={}
    ).settings
    assert settings is not None
    service = KvService(settings)
    service.cluster = live.nodes[1]
    server = WSGIServer(("127.0.0.1", 0), create_app(service), log=None)
    server.start()
    yield f"127.0.0.1:{server.server_port}"
    server.stop()


def run(*arguments: str) -> int:
    """Run `fastcore kv` in a thread, so that the greenlets of the cluster keep running."""
    status: int = gevent.get_hub().threadpool.apply(main, (["kv", *arguments],))
    return status


def test_status_reports_a_healthy_cluster_as_text_and_json(live: InProcessCluster, control: str, capsys: Any) -> None:
    live.wait(lambda: run("status", "--control", control) == 0)
    out = capsys.readouterr().out
    assert "3 nodes, 2 groups of keys, 2 replicas of each" in out and out.endswith("The cluster is healthy.\n")
    assert "node2:6380" in out
    assert run("status", "--control", control, "--json") == 0
    output = json.loads(capsys.readouterr().out)
    assert [node["state"] for node in output["nodes"]] == ["up"] * 3
    assert {group["number"] for group in output["groups"]} == {0, 1, 2}


def test_remove_command_removes_a_node_unless_it_is_unknown_or_too_few_nodes_would_remain(
    live: InProcessCluster, control: str, capsys: Any
) -> None:
    assert run("remove", "--control", control, "9") == 1
    assert "there is no node 9" in capsys.readouterr().err
    assert run("remove", "--control", control, "node3:6380") == 0
    output = capsys.readouterr()
    assert "Node 3 has been removed" in output.out and "groups left" in output.err
    live.wait(lambda: set(live.nodes[1].agent.cluster.nodes) == {1, 2})
    assert run("remove", "--control", control, "2") == 1
    assert "too few nodes would remain to hold 2 replicas" in capsys.readouterr().err


def test_status_fails_when_the_control_plane_is_unreachable(capsys: Any) -> None:
    assert run("status", "--control", "127.0.0.1:1") == 69
    assert "select a running node with -c" in capsys.readouterr().err


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_init_writes_a_config_file_and_refuses_a_directory_that_is_already_initialized(
    tmp_path: Path, capsys: Any, host: str
) -> None:
    assert run("init", "--dir", str(tmp_path / "a"), "--host", host) == 0
    out = capsys.readouterr().out
    file = tmp_path / "a" / "kv.yaml"
    assert f"fastcore kv -c {file}" in out and "fastcore kv join" in out
    settings = checked(str(file)).settings
    assert settings and settings.peers[0].address == settings.peer_listen and settings.node == 1
    assert settings.is_replicated
    assert (tmp_path / "a" / "peers.secret").stat().st_mode & 0o077 == 0
    assert run("init", "--dir", str(tmp_path / "a")) == 78
    assert "already contains a node" in capsys.readouterr().err


def test_join_writes_settings_only_with_the_correct_secrets(
    live: InProcessCluster, tmp_path: Path, capsys: Any
) -> None:
    address = f"localhost:{live.nodes[1].agent.me.port}"
    assert run("join", address, "--dir", str(tmp_path / "b"), "--secrets", str(tmp_path)) == 66
    assert "copy it from the directory of a running node" in capsys.readouterr().err
    (tmp_path / "peers.secret").write_text("another secret that is long")
    assert run("join", address, "--dir", str(tmp_path / "b"), "--secrets", str(tmp_path)) == 69
    assert "the peer secret matches" in capsys.readouterr().err
    assert not (tmp_path / "b").exists()
    (tmp_path / "peers.secret").write_text(SECRET.decode() + "\n")
    (tmp_path / "clients.secret").write_text("password\n")
    assert run("join", address, "--dir", str(tmp_path / "b"), "--secrets", str(tmp_path), "--zone", "z") == 0
    settings = checked(str(tmp_path / "b" / "kv.yaml")).settings
    assert settings and str(settings.join[0]) == address and settings.zone == "z"
    assert settings.mode == "sharded"
    assert settings.password and settings.password.get_secret_value() == "password"
    assert settings.peer_listen.host == "127.0.0.1"
    (tmp_path / "clients.secret").unlink()
    assert run("join", address, "--dir", str(tmp_path / "c"), "--secrets", str(tmp_path), "--host", "10.0.0.9") == 66
    assert "clients.secret is missing" in capsys.readouterr().err
