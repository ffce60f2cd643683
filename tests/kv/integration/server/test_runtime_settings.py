"""Users and parameters across restarts, their precedence against the configuration, the ACL file, and SHUTDOWN."""

import urllib.error
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore._internal.kvserver import Node
from tests.kv.support.cluster import single_node_cluster
from tests.kv.support.process import KvProcess
from tests.kv.support.session import CLOSED, Session
from tests.support.ports import free_ports
from tests.support.waiting import SECONDS


@pytest.fixture
def users(tmp_path: Path) -> Path:
    file = tmp_path / "users.acl"
    file.write_text("# Applications\nuser app on >one ~app:* +@all\n\nuser old on nopass +ping\n")
    return file


@pytest.fixture
def kv(tmp_path: Path, users: Path) -> Iterator[KvProcess]:
    node = KvProcess(tmp_path, f"acl_file: {users}\nslowlog: {{max_len: 10}}\n")
    yield node
    node.kill()


def run(node: KvProcess, *lines: str) -> list[object]:
    with Session(node.port) as session:
        return [session(line) for line in lines]


def restart(node: KvProcess, old: str = "", new: str = "") -> None:
    node.kill()
    node.file.write_text(node.file.read_text().replace(old, new))
    node.start()


def test_changes_survive_a_crash_until_the_same_setting_is_edited(kv: KvProcess, users: Path) -> None:
    run(kv, "CONFIG SET slowlog-max-len 20 hz 50", "ACL SETUSER new on", "SAVE")
    run(kv, "ACL DELUSER old", "ACL SETUSER app >two", "FLUSHALL")
    restart(kv)
    assert run(kv, "CONFIG GET slowlog-max-len", "ACL USERS", "AUTH app two") == [
        ["slowlog-max-len", "20"],
        ["app", "default", "new"],
        "OK",
    ]
    kv.wait_for_line("slowlog-max-len differs from this node's configuration")
    users.write_text(users.read_text().replace(">one", ">three"))
    restart(kv, "max_len: 10", "max_len: 30")
    assert run(kv, "CONFIG GET slowlog-max-len", "CONFIG GET hz", "AUTH app two", "AUTH app three") == [
        ["slowlog-max-len", "30"],
        ["hz", "50"],
        "WRONGPASS invalid username-password pair or user is disabled.",
        "OK",
    ]


@pytest.mark.full
def test_reverting_an_edit_does_not_revive_an_older_change(kv: KvProcess) -> None:
    run(kv, "CONFIG SET requirepass forgotten")
    restart(kv, "slowlog:", "password: recovered\nslowlog:")
    assert run(kv, "AUTH recovered") == ["OK"]
    restart(kv, "password: recovered\n", "")
    assert run(kv, "PING", "CONFIG SET requirepass later") == ["PONG", "OK"]
    assert run(kv, "AUTH later") == ["OK"]


@pytest.mark.full
def test_change_after_acl_load_wins_over_the_loaded_file_after_a_restart(kv: KvProcess, users: Path) -> None:
    users.write_text(users.read_text().replace(">one", ">two"))
    assert run(kv, "ACL LOAD", "ACL SETUSER app resetpass >three") == ["OK", "OK"]
    restart(kv)
    assert run(kv, "AUTH app three") == ["OK"]


def test_acl_save_and_load_use_the_file_and_shutdown_stops_the_service(kv: KvProcess, users: Path) -> None:
    assert run(kv, "ACL SETUSER new on >two", "ACL SAVE") == ["OK", "OK"]
    saved = users.read_text()
    assert [saved.splitlines()] == run(kv, "ACL LIST")
    users.write_text(saved + "user broken on hunter2\n")
    assert run(kv, "ACL SETUSER unsaved", "ACL LOAD")[1] == (
        f"ERR ACL file {users}, line 5: Syntax error. The users were not changed"
    )
    users.write_text(saved.replace("user old", "user renamed"))
    assert run(kv, "ACL LOAD", "ACL USERS") == ["OK", ["app", "default", "new", "renamed"]]
    with Session(kv.port) as session:
        assert session.typed("SHUTDOWN") == CLOSED
    assert kv.process.wait(SECONDS) == 0


@pytest.mark.parametrize(
    "text", ["app on", "user app +nosuch", "user a on\nuser a off", "user app (+get", "user app on\0", "user"]
)
def test_invalid_acl_file_prevents_the_start(tmp_path: Path, users: Path, text: str) -> None:
    users.write_text(text)
    with pytest.raises(OSError, match=r"users\.acl, line \d"):
        Node(tmp_path / "data", acl_file=str(users), write="memory")


@pytest.mark.full
@pytest.mark.parametrize(("option", "kept"), [("", "1"), ("NOSAVE", None)])
def test_shutdown_without_a_log_saves_unless_told_not_to(tmp_path: Path, option: str, kept: str | None) -> None:
    node = KvProcess(tmp_path, "write: memory\n")
    try:
        run(node, "SET a 1", "ACL SETUSER u", f"SHUTDOWN {option}")
        assert node.process.wait(SECONDS) == 0
        restart(node)
        assert run(node, "GET a", "ACL DELUSER u") == [kept, int(bool(kept))]
    finally:
        node.kill()


@pytest.mark.full
def test_sharded_cluster_takes_users_only_from_the_acl_file(tmp_path: Path, users: Path) -> None:
    membership = single_node_cluster(tmp_path / "data", free_ports(1)[0])
    node = KvProcess(tmp_path, f"{membership}peer_secret: {'s' * 32}\nacl_file: {users}\n", tmp_path / "data")
    try:
        for reply in run(node, "ACL SETUSER u", "ACL DELUSER app", "CONFIG SET hz 20 requirepass x"):
            assert "acl_file" in str(reply)
        assert run(node, "CONFIG SET timeout 500", "CONFIG GET hz timeout") == ["OK", ["timeout", "500", "hz", "10"]]
        users.write_text("user app on >one ~other:* +@all\n")
        loaded, _, denied, allowed = run(node, "ACL LOAD", "AUTH app one", "GET app:1", "SET other:1 x")
        assert (loaded, str(denied)[:6], allowed) == ("OK", "NOPERM", "OK")
    finally:
        node.kill()


def test_password_set_at_run_time_closes_the_control_plane_to_local_users(tmp_path: Path) -> None:
    node = KvProcess(tmp_path)
    try:
        for change in ("CONFIG SET requirepass secret", "ACL SETUSER default resetkeys"):
            with Session(node.port) as admin:
                admin(change)
                with pytest.raises(urllib.error.HTTPError) as denied:
                    node.get("/slowlog")
                with denied.value as response:
                    assert response.code == 403
                assert node.get("/status")["mode"] == "standalone"
                admin("ACL SETUSER default nopass allkeys")
            node.get("/slowlog")
    finally:
        node.kill()
