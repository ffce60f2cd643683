"""The web UI of the KV service in a real browser."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
from redis.exceptions import ClusterDownError, MovedError, TryAgainError

from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.support.browser import Browser, audit
from tests.support.waiting import eventually

SMALL = "limits: {request: 1MB}\n"
HOSTILE = "<img src=x onerror=\"window.owned='yes'\">"
BUSY = "for i = 1, tonumber(ARGV[2]) do end"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvCluster]:
    # The metadata group counts in leader balancing. With six groups, each node also leads at least one data group.
    cluster = KvCluster(tmp_path_factory.mktemp("kv"), 3, f"replicas: 2\n{SMALL}", groups=6)
    yield cluster
    cluster.stop()


@pytest.fixture(scope="module")
def browser(cluster: KvCluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    browser = Browser(tmp_path_factory.mktemp("browser"))
    browser.open(f"http://127.0.0.1:{cluster.nodes[1].control}/")
    browser.wait_for("Log entries per second")
    yield browser
    errors = browser.errors
    browser.close()
    assert errors == []


def navigate(browser: Browser, to: str) -> None:
    browser.run(f"location.hash = {json.dumps('#/' + to)}")


def press(browser: Browser, text: str, within: str) -> None:
    """Focus the button with the label `text`, and press Enter."""
    wanted = f"[...document.querySelectorAll({json.dumps(within + ' button')})].find((b) => b.innerText === {json.dumps(text)})"
    eventually(lambda: browser.run(f"!!{wanted} && ({wanted}.focus(), true)"), text)
    browser.press("Enter")


def run_slow_script(client: redis.Redis) -> None:
    """Put a long line in the node's slow log, by doubling a script's work until it is slow on this machine."""
    iterations = 100_000

    def is_logged() -> bool:
        nonlocal iterations
        try:
            client.eval(BUSY, 0, HOSTILE, iterations)
        except MovedError, TryAgainError, ClusterDownError:  # The node does not lead a group yet.
            return False
        iterations *= 2
        return BUSY in str(client.slowlog_get())

    eventually(is_logged, "the script to appear in the slow log", 60)


def test_key_can_be_found_changed_and_deleted(browser: Browser, cluster: KvCluster) -> None:
    cluster.wait_until_balanced()
    name = f"../{HOSTILE}?#%"
    cluster.retry("HSET", name, HOSTILE, 9007199254740993)
    navigate(browser, "keys")
    browser.page.fill("[name=pattern]", "../*")
    browser.press("Enter")
    browser.page.wait_for_url("**/*pattern=*")
    browser.wait_for("1 field")
    browser.page.get_by_role("link", name=name).click()
    browser.click("Change TTL…")
    browser.page.fill("[name=seconds]", "36000")
    browser.press("Enter")
    browser.wait_for("10 h")
    assert browser.sees("9007199254740993")
    assert browser.run("window.owned") is None
    browser.click("Delete…")
    browser.click("Delete", "dialog")
    browser.wait_for("No keys match.")


@pytest.mark.full
def test_keys_are_grouped_by_prefix_and_json_is_indented_exactly(browser: Browser, cluster: KvCluster) -> None:
    cluster.wait_until_balanced()
    names = ["[a]*:x:1", "[a]*:x:2", "[a]*:y"]
    for name in names:
        cluster.retry("SET", name, '{"id":9007199254740993,"a":[1.10,"b, {\\"c"],"d":{}}')
    navigate(browser, "keys")
    browser.wait_for("[a]*:\n\t\n3")
    browser.click("[a]*:")
    browser.click("[a]*:x:")
    browser.wait_for("All keys / [a]*: / x:")
    audit(browser.page)
    browser.click("[a]*:x:1")
    browser.wait_for('{\n  "id": 9007199254740993,\n  "a": [\n    1.10,\n    "b, {\\"c"\n  ],\n  "d": {}\n}')
    for name in names:
        cluster.retry("DEL", name)


@pytest.mark.full
def test_views_pass_the_audit(browser: Browser, cluster: KvCluster) -> None:
    cluster.wait_until_balanced()
    navigate(browser, "overview")
    for number, node in cluster.nodes.items():
        cells = browser.page.locator(f"tr[data-key='{number}'] [data-title='Groups led']")
        eventually(
            lambda cells=cells, node=node: cells.inner_text() == str(node.get("/status")["led_groups"]), "a count"
        )
    cluster.retry("RPUSH", "k" * 300, "", b"\xff\x00", "x" * 3000, *range(100))
    cluster.retry("SET", "", HOSTILE * 1000, "EX", 1000)
    with cluster.nodes[1].client(client_name="c" * 100) as client:
        run_slow_script(client)
        for page, text in {
            "overview": "Fsync latency",
            "groups": "cluster metadata",
            "slow": "for i = 1",
            "clients": "Disconnect…",
            "keys": "(empty name)",
            "key": "Value, from byte 0",
            f"key?name={'k' * 300}": "952 more bytes",
            "key?name=missing": "the key does not exist",
        }.items():
            navigate(browser, page)
            browser.wait_for(text)
            audit(browser.page)


@pytest.mark.full
def test_node_can_be_drained_and_resumed_from_the_ui(browser: Browser, cluster: KvCluster) -> None:
    navigate(browser, "overview")
    browser.wait_for("No replica moves are pending.")
    press(browser, "Drain…", "tr[data-key='3']")
    browser.wait_for("It serves until then")
    press(browser, "Drain", "dialog")
    browser.wait_for("Node 3 drained")
    assert cluster.nodes[2].get("/status")["groups"] == 6
    press(browser, "Resume", "tr[data-key='3']")
    eventually(lambda: cluster.nodes[3].get("/status")["groups"], "node 3 to receive replicas")
    navigate(browser, "groups")
    browser.wait_for("slots 0 to 2729")


@pytest.mark.full
def test_replica_count_can_be_changed_from_the_ui(browser: Browser, cluster: KvCluster) -> None:
    navigate(browser, "overview")
    browser.click("2 replicas of each key…")
    browser.run("document.querySelector('dialog [name=replicas]').select()")
    browser.type("3")
    browser.press("Enter")
    browser.wait_for("3 replicas of each key…")
    eventually(lambda: cluster.nodes[3].get("/status")["groups"] == 6, "node 3 to hold all groups")


def test_ui_escapes_client_input_and_can_disconnect_a_client(browser: Browser, cluster: KvCluster) -> None:
    with cluster.nodes[1].client(client_name=HOSTILE.replace(" ", "/")) as client:
        run_slow_script(client)
        navigate(browser, "slow")
        browser.wait_for(HOSTILE)
        navigate(browser, "clients")
        browser.wait_for(HOSTILE.replace(" ", "/"))
        assert browser.run("window.owned") is None
        assert browser.run("document.querySelectorAll('main img, [onerror]').length") == 0
        press(browser, "Disconnect…", "main")
        browser.wait_for("reconnect automatically")
        assert browser.run("document.activeElement.innerText") == "Cancel", "Cancel must be the default button"
        browser.click("Disconnect", "dialog")
        browser.wait_for("No clients are connected.")


@pytest.mark.full
def test_down_node_can_be_marked_as_failed_from_the_ui(browser: Browser, cluster: KvCluster) -> None:
    navigate(browser, "overview")
    cluster.nodes[3].kill()
    browser.wait_for("Node 3 down")
    browser.click("Mark as failed…", "tr[data-key='3']")
    browser.click("Mark as failed", "dialog")
    browser.wait_for("Node 3 failed")


@pytest.mark.full
def test_standalone_ui_requires_login_and_hides_the_groups_page(tmp_path: Path) -> None:
    standalone = KvProcess(tmp_path, f"password: secret\n{SMALL}")
    browser = Browser(tmp_path / "browser")
    try:
        with standalone.client(password="secret") as client:
            client.set("k", "v")
            browser.open(f"http://127.0.0.1:{standalone.control}/#/clients")
            browser.wait_for("Enter the control plane token")
            browser.run("document.querySelector('[name=token]').select()")
            browser.type("secret")
            browser.press("Enter")
            browser.wait_for("Disconnect…")
            browser.errors.clear()  # The 401 before the login.
            assert not browser.sees("Groups")
            navigate(browser, "overview")
            browser.wait_for("Fsync latency")
            browser.wait_for("1\nkey")
            audit(browser.page)
            client.execute_command("ACL", "SETUSER", "ann", "on", ">pw", "+@read")
            with standalone.client(password="secret", db=2) as second_database:
                second_database.set("in-two", 2)
            navigate(browser, "keys")
            browser.page.select_option("[name=db]", "2")
            browser.click("Scan")
            browser.click("in-two")
            browser.wait_for("1 byte")
            browser.click("← Keys")
            browser.click("Switch user…")
            browser.page.fill("dialog [name=username]", "ann")
            browser.page.fill("dialog [name=password]", "pw")
            browser.press("Enter")
            browser.wait_for("NOPERM")
            audit(browser.page)
            navigate(browser, "keys")
            browser.click("Forget password")
            browser.wait_for("User: default")
        assert browser.errors == []
    finally:
        browser.close()
        standalone.stop()


@pytest.mark.full
def test_replicated_ui_shows_roles_and_removes_a_node_that_is_down(tmp_path: Path) -> None:
    cluster = KvCluster(tmp_path, settings=SMALL, replicated=True)
    browser = Browser(tmp_path / "browser")
    try:
        browser.open(f"http://127.0.0.1:{cluster.nodes[1].control}/")
        for role in "leader", "follower":
            browser.wait_for(role)
        assert not browser.sees("Groups") and not browser.sees("replicas of each key")
        audit(browser.page)
        cluster.nodes[3].kill()
        for action in "Mark as failed", "Drain", "Remove":
            eventually(lambda: all(group["leader"] for group in cluster.nodes[1].get("/cluster")["groups"]), "leaders")
            press(browser, f"{action}…", "tr[data-key='3']")
            press(browser, action, "dialog")
        eventually(lambda: not browser.sees("Node 3"), "the node's row has gone")
        eventually(lambda: len(cluster.nodes[1].get("/cluster")["nodes"]) == 2, "the node has been removed")
        assert browser.errors == []
    finally:
        browser.close()
        cluster.kill()
