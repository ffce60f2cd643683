"""A node cannot join with less access control than the cluster has, but members can change theirs one at a time."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore_services.cli.kv.node_directory import bootstrap_nodes, read_settings
from fastcore_services.cli.main import main
from tests.kv.support.cluster import SMALL_LOG, KvCluster
from tests.kv.support.process import KvProcess
from tests.kv.support.session import CLOSED, Session
from tests.support.ports import free_ports
from tests.support.service_process import ServiceProcess
from tests.support.waiting import eventually

USERS = "user default off\nuser app on >pw ~* &* +@all\n"
SHARED = f"peer_secret: a secret of all nodes\ncontrol_token: a token of all nodes\n{SMALL_LOG}"


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as opened:
        yield opened


@pytest.fixture
def users(tmp_path: Path) -> Path:
    file = tmp_path / "users.acl"
    file.write_text(USERS)
    return file


def prepare_node(stack: contextlib.ExitStack, directory: Path, settings: str) -> KvProcess:
    """Return a stopped node. In `settings`, PEER stands for its peer address."""
    (port,) = free_ports(1)
    text = f"peer_listen: PEER\n{SHARED}{settings}".replace("PEER", f"127.0.0.1:{port}")
    node = KvProcess(directory, text, start=False)
    node.token = "a token of all nodes"
    stack.callback(node.kill)
    return node


def start_first_node(stack: contextlib.ExitStack, directory: Path, settings: str) -> tuple[KvProcess, str]:
    """Return the only node of a new cluster, and its peer address."""
    node = prepare_node(stack, directory, f"node: 1\npeers: ['1=PEER']\n{settings}")
    bootstrap_nodes([node.file])
    node.start()
    return node, str(read_settings(str(node.file)).peer_listen)


@pytest.mark.parametrize(
    ("mode", "required", "given", "reason"),
    [
        ("replicated", "acl_file: users.acl", "password: pw", "`acl_file`"),
        pytest.param("sharded", "acl_file: users.acl", "", "`acl_file`", marks=pytest.mark.full),
        pytest.param("replicated", "password: pw", "", "`password`", marks=pytest.mark.full),
        pytest.param("sharded", "password: pw", "", "`password`", marks=pytest.mark.full),
        pytest.param("replicated", "acl_file: users.acl", "acl_file: open.acl", "default user", marks=pytest.mark.full),
    ],
)
def test_node_with_less_access_control_joins_only_once_it_has_the_same(
    mode: str, required: str, given: str, reason: str, users: Path, tmp_path: Path, stack: contextlib.ExitStack
) -> None:
    (tmp_path / "open.acl").write_text("user app on >pw ~* &* +@all\n")
    required, given = (text.replace("acl_file: ", f"acl_file: {tmp_path}/") for text in (required, given))
    login = "AUTH app pw" if "acl_file" in required else "AUTH pw"
    groups = "groups: 1\n" if mode == "sharded" else ""
    first, address = start_first_node(stack, tmp_path, f"mode: {mode}\n{groups}{required}\n")
    with Session(first.port) as session:
        assert [session(login), session("SET key secret")] == ["OK", "OK"]

    second = prepare_node(stack, tmp_path, f"mode: {mode}\njoin: ['{address}']\n")
    settings = second.file.read_text()
    second.file.write_text(settings + given)
    second.launch()
    eventually(lambda: "cannot join" in second.log_text() or second.ready(), "the node's decision")
    assert not second.ready()
    assert reason in second.get("/conditions")[0]["summary"]
    # Without the cluster's ID, the node has no connection over which it could receive keys or messages.
    assert second.get("/cluster")["cluster_id"] == ""
    assert len(first.get("/cluster")["nodes"]) == 1

    second.kill()
    second.file.write_text(settings + required)
    second.start()
    with Session(second.port) as session:
        assert session("GET key").startswith("NOAUTH")
        assert session(login) == "OK"


@pytest.mark.full
def test_bootstrap_is_refused_if_only_some_nodes_have_users(
    users: Path, tmp_path: Path, stack: contextlib.ExitStack, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = KvCluster(tmp_path, 2, start=False, environments={2: {"FASTCORE_KV_ACL_FILE": str(users)}})
    stack.callback(cluster.kill)
    cluster.launch()
    for node in cluster.nodes.values():
        node.wait_for_line("waiting for a cluster")
    assert main(["kv", "bootstrap", "-c", str(cluster.nodes[1].file)]) != 0
    assert "node 1 lacks `acl_file`" in capsys.readouterr().err


@pytest.mark.full
def test_password_is_removed_and_added_by_rolling_restarts_with_a_warning_meanwhile(
    tmp_path: Path, stack: contextlib.ExitStack
) -> None:
    environments = {number: {"FASTCORE_KV_PASSWORD": "pw"} for number in (1, 2, 3)}
    cluster = KvCluster(tmp_path, replicated=True, environments=environments)
    stack.callback(cluster.kill)
    for node in cluster.nodes.values():
        node.token = "pw"

    def list_problems() -> str:
        return " ".join(condition["summary"] for condition in cluster.nodes[3].get("/conditions"))

    for password, warning in (("", "Node 1 lacks `password`"), ("pw", "Node 3 lacks `password`")):
        for number, node in cluster.nodes.items():
            node.stop()
            environments[number].clear()
            if password:
                environments[number]["FASTCORE_KV_PASSWORD"] = password
            node.start()
            if number == 2:
                eventually(lambda warning=warning: warning in list_problems(), "the warning")  # type: ignore[misc]
        eventually(lambda: "lacks" not in list_problems(), "the end of the warning")


def join(address: str, secrets: Path, directory: Path, *flags: str) -> int:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("fastcore_services.cli.kv.setup.PORTS", tuple(free_ports(3)))
        return main(["kv", "join", address, "--secrets", str(secrets), "--dir", str(directory), *flags])


def start_directory(stack: contextlib.ExitStack, directory: Path) -> int:
    """Start the node that a command has prepared in `directory`, and return its port for clients."""
    settings = read_settings(str(directory / "kv.yaml"))
    node = ServiceProcess("kv", directory / "kv.yaml", settings.control.port, {"FASTCORE_KV_LIMITS_REQUEST": "2MB"})
    stack.callback(node.kill)
    return settings.listen[0].port


@pytest.mark.full
@pytest.mark.parametrize(
    ("commands", "login"),
    [
        ([], "AUTH app pw"),
        (["CONFIG SET requirepass pw"], "AUTH pw"),
        (["ACL SETUSER app on >pw ~* +@all", "ACL SETUSER default off"], "AUTH app pw"),
    ],
    ids=["acl_file", "requirepass", "ACL SETUSER"],
)
def test_node_that_joins_a_converted_one_has_its_users(
    commands: list[str], login: str, users: Path, tmp_path: Path, stack: contextlib.ExitStack
) -> None:
    old = KvProcess(tmp_path, SMALL_LOG + ("" if commands else f"acl_file: {users}\n"))
    stack.callback(old.kill)
    with Session(old.port) as session:
        for command in commands or [login]:
            assert session(command) == "OK"
        assert session("SET key secret") == "OK"
    old.stop()
    one = tmp_path / "one"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("fastcore_services.cli.kv.setup.PORTS", tuple(free_ports(3)))
        assert main(["kv", "convert", "-c", str(old.file), "--dir", str(one)]) == 0
    start_directory(stack, one)

    two = tmp_path / "two"
    assert join(str(read_settings(str(one / "kv.yaml")).peer_listen), one, two) == 0
    port = start_directory(stack, two)
    with Session(port) as session:
        # A node closes the connections that it has accepted before it learned that the default user needs a login.
        reply = session.typed("GET key")
        assert reply == CLOSED or reply[1].startswith(b"NOAUTH")
    with Session(port) as session:
        assert [session(login), session("GET key")] == ["OK", "secret"]
    eventually(lambda: main(["kv", "status", "-c", str(one / "kv.yaml")]) == 0, "the first node's status")
    eventually(lambda: main(["kv", "status", "-c", str(two / "kv.yaml")]) == 0, "the second node's status")


def test_join_says_what_to_copy_before_it_writes_anything(
    users: Path, tmp_path: Path, stack: contextlib.ExitStack, capsys: pytest.CaptureFixture[str]
) -> None:
    _, address = start_first_node(stack, tmp_path, f"acl_file: {users}\npassword: pw\n")
    (tmp_path / "peers.secret").write_text("a secret of all nodes")
    for name, contents in (("clients.secret", "pw"), ("users.secret", USERS)):
        assert join(address, tmp_path, tmp_path / "two") != 0
        assert str(tmp_path / name) in capsys.readouterr().err
        assert not (tmp_path / "two").exists()
        (tmp_path / name).write_text(contents)
    assert join(address, tmp_path, tmp_path / "two") == 0


def test_join_gives_no_public_address_to_a_node_without_access_control(
    tmp_path: Path, stack: contextlib.ExitStack, capsys: pytest.CaptureFixture[str]
) -> None:
    _, address = start_first_node(stack, tmp_path, "")
    (tmp_path / "peers.secret").write_text("a secret of all nodes")
    assert join(address, tmp_path, tmp_path / "two", "--host", "kv2.example") != 0
    assert "needs this password file" in capsys.readouterr().err
    assert not (tmp_path / "two").exists()
