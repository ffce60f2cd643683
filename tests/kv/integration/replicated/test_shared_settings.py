"""Users, parameters and MONITOR in replicated mode."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from urllib.error import HTTPError

import pytest

from tests.kv.integration.replicated.test_failover import Network
from tests.kv.support.cluster import KvCluster
from tests.kv.support.command_generator import plain
from tests.kv.support.process import KvProcess
from tests.kv.support.session import CLOSED, Session
from tests.support.waiting import eventually

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    with contextlib.ExitStack() as stack:
        yield Network(tmp_path_factory.mktemp("kv"), stack)


def test_a_change_through_one_follower_is_visible_at_once_on_the_other(network: Network) -> None:
    first, second = network.cluster.followers()
    with Session(first.port) as admin, Session(second.port) as other:
        for i in range(20):
            assert admin(f"ACL SETUSER u on resetpass >password{i} +config +get ~a") == "OK"
            assert other(f"AUTH u password{i}") == "OK"
            assert admin(f"CONFIG SET slowlog-max-len {i}") == "OK"
            assert other("CONFIG GET slowlog-max-len") == ["slowlog-max-len", str(i)]
        assert other("GET b").startswith("NOPERM")
        admin("ACL DELUSER u")
        assert other.receive() == CLOSED


@pytest.mark.parametrize("change", ["ACL SETUSER u resetkeys", "ACL DELUSER u"])
@pytest.mark.parametrize("line", ["SET k stolen", "GET k", """EVAL "return redis.call('getset', KEYS[1], 1)" 1 k"""])
def test_lagging_follower_does_not_use_a_revoked_permission(network: Network, change: str, line: str) -> None:
    leader = network.cluster.leader()
    follower = network.cluster.followers()[0]
    with Session(leader.port) as admin, Session(follower.port) as user, Session(follower.port) as other:
        admin("SET k secret")
        admin("ACL SETUSER u on nopass ~k +@all")
        assert user("AUTH u x") == "OK"
        network.deafen(follower)
        admin(change)
        before = admin("INCR count")
        other.send("INCR count")
        user.send(line)
        with Session(follower.port) as probe:
            eventually(lambda: f"cmd={line.split()[0].lower()} user=u" in probe("CLIENT LIST"))
        network.heal()
        reply = user.receive()
        assert reply == CLOSED or reply[1].startswith(b"NOPERM")
        assert plain(other.receive()) == before + 1
        assert admin("MGET k count") == ["secret", str(before + 1)]


def test_monitor_sees_the_commands_of_all_nodes(network: Network) -> None:
    first, second = network.cluster.followers()
    with Session(first.port) as monitor, Session(second.port) as client:
        monitor("MONITOR")
        monitor("SUBSCRIBE c")  # The nodes learn of monitors and subscribers in order.
        eventually(lambda: client("PUBSUB NUMSUB c") == ["c", 1])
        client("""EVAL "redis.call('set', 'seen', 1)" 0""")
        while b'lua] "set" "seen"' not in monitor.receive()[1]:
            pass


def test_settings_survive_a_failover_and_bind_a_node_that_was_down(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, replicated=True)
    try:
        leader = cluster.leader()
        (absent, survivor) = cluster.followers()
        absent.kill()
        with Session(survivor.port) as admin:
            assert [admin("SET k value"), admin("CONFIG SET requirepass secret timeout 500")] == ["OK", "OK"]
        leader.kill()
        absent.start()
        for node in (absent, survivor):
            with Session(node.port) as session:
                assert session("GET k") != "value"
            with Session(node.port) as session:
                assert [session("AUTH secret"), session("CONFIG GET timeout")] == ["OK", ["timeout", "500"]]
    finally:
        cluster.kill()


def test_editing_one_node_replaces_an_earlier_config_set_on_all(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, settings="slowlog: {max_len: 10}\n", replicated=True)
    try:
        edited = cluster.followers()[0]
        with Session(edited.port) as session, Session(cluster.leader().port) as other:
            assert session("CONFIG SET slowlog-max-len 20") == "OK"
            edited.kill()
            edited.file.write_text(edited.file.read_text().replace("max_len: 10", "max_len: 30"))
            edited.start()
            eventually(lambda: other("CONFIG GET slowlog-max-len") == ["slowlog-max-len", "30"])
    finally:
        cluster.kill()


def try_requests(node: KvProcess, *lines: str) -> list[object]:
    """Return the replies to `lines`, or nothing if one of them is missing or an error."""
    with contextlib.suppress(OSError), Session(node.port) as session:
        replies = [session.typed(line) for line in lines]
        if all(reply[0] in "+$" for reply in replies):
            return [plain(reply) for reply in replies]
    return []


def test_node_that_restarts_without_a_majority_does_not_use_the_rules_of_its_snapshot(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, replicated=True)
    try:
        node = cluster.followers()[0]
        with Session(node.port) as admin:
            assert [admin("SET k secret"), admin("SAVE"), admin("CONFIG SET requirepass new")] == ["OK"] * 3
        cluster.kill()
        node.launch()
        eventually(lambda: try_requests(node, "PING"))
        for line in ("GET k", "ACL LIST", "MONITOR", "SUBSCRIBE c"):
            with Session(node.port) as session:
                assert session("CONSISTENCY READ any") == "OK"
                assert session(line).startswith("LOADING")
        for path in ("/livez", "/metrics", "/conditions", "/cluster"):
            node.get(path)
        for path in ("/slowlog", "/clients"):
            with pytest.raises(HTTPError) as refusal:
                node.get(path)
            with refusal.value as response:
                assert b"control_token" in response.read()
        cluster.start()
        assert eventually(lambda: try_requests(node, "AUTH new", "GET k")) == ["OK", "secret"]
    finally:
        cluster.kill()


@pytest.mark.parametrize("removal", ["ACL DELUSER u", "ACL LOAD"])
def test_removed_user_does_not_survive_in_the_acl_file_of_another_node(tmp_path: Path, removal: str) -> None:
    files = {number: tmp_path / f"{number}.acl" for number in (1, 2, 3)}
    for file in files.values():
        file.write_text("user default on nopass ~* &* +@all\n")
    environments = {number: {"FASTCORE_KV_ACL_FILE": str(file)} for number, file in files.items()}
    cluster = KvCluster(tmp_path, replicated=True, environments=environments)
    try:
        with Session(cluster.nodes[1].port) as first, Session(cluster.nodes[2].port) as second:
            assert [first("ACL SETUSER u on >old +@all"), second("ACL SAVE")] == ["OK", "OK"]
            first(removal)
            assert second("ACL USERS") == ["default"]
            second("ACL SETUSER u on")
            assert second("AUTH u old").startswith("WRONGPASS")
    finally:
        cluster.kill()
