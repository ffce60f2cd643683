"""The endpoints of the key browser: data, access control and clusters."""

import functools
import json
from collections.abc import Iterator
from pathlib import Path
from urllib.error import HTTPError

import pytest
import redis
import trustme

from fastcore_services.common.clients.http import WIRE_BYTES_MAX
from fastcore_services.kv.config import load_settings
from tests.kv.support.cluster import SMALL_LOG, KvCluster, sharded_node
from tests.kv.support.data_api import call, read_pages, read_rows, scan
from tests.kv.support.process import KvProcess
from tests.support.sanitizers.environment import ASAN
from tests.support.waiting import eventually

LEADERLESS = (
    "leaderless: [{prefix: 'tags:', kind: set, n: 2, r: 1, w: 2}, {prefix: 'cart:', kind: siblings, n: 2, r: 2, w: 1},"
    " {prefix: 'views:', kind: counter, n: 1}]\n"
)
REQUESTS = {
    "/login": {},
    "/keys/scan": {},
    "/keys/value": {"key": "k"},
    "/keys/delete": {"key": "k"},
    "/keys/expire": {"key": "k", "seconds": 1},
}


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"), SMALL_LOG)
    yield process
    process.stop()


@pytest.fixture
def client(node: KvProcess) -> Iterator[redis.Redis]:
    with node.client() as connection:
        connection.flushall()
        yield connection


def statuses(node: KvProcess, headers: dict[str, str] | None = None, **body: object) -> set[int]:
    return {call(node, path, headers, **fields, **body)[0] for path, fields in REQUESTS.items()}


def read_status(node: KvProcess, key: str, **body: object) -> int:
    """Return the status of a request for a key's value. 404 means that the user may read the key, which is absent."""
    return call(node, "/keys/value", None, key=key, **body)[0]


def test_scan_pages_through_the_keys_of_a_pattern_type_and_database(node: KvProcess, client: redis.Redis) -> None:
    names = sorted(f"user:{number}" for number in range(350))
    client.mset(dict.fromkeys(names, "x"))
    client.hset("user:hash", "a", "b")
    with node.client(db=3) as third_database:
        third_database.set("user:elsewhere", 1)
    assert len(read_pages(node, "/keys/scan", pattern="user:*")) > 1
    assert scan(node, pattern="user:*", type="string") == names
    assert scan(node, type="hash") == ["user:hash"]
    assert scan(node, db=3) == ["user:elsewhere"]
    for invalid in {"db": 16}, {"type": "tree"}, {"cursor": "9999:0:"}, {"cursor": "x"}, {"count": 1}:
        assert call(node, "/keys/scan", **invalid)[0] == 400


@pytest.mark.parametrize(
    ("pattern", "counts"),
    [("", {"user:": 4, "a*:": 1, "\\xff:": 1}), ("user:*", {"user:1:": 2, "user:2:": 1}), ("a\\*:*", {"a*:b:": 1})],
)
def test_keys_are_counted_by_their_next_prefix(
    node: KvProcess, client: redis.Redis, pattern: str, counts: object
) -> None:
    client.mset(dict.fromkeys([b"user:1:a", b"user:1:b:c", b"user:2:a", b"user:3", b"a*:b:c", b"\xff:1", b"plain"], 1))
    assert call(node, "/keys/prefixes", pattern=pattern) == (200, {"counts": counts, "cursor": None})


def test_counting_of_many_prefixes_is_bounded_and_can_continue(node: KvProcess, client: redis.Redis) -> None:
    client.mset({f"{number}:key": 1 for number in range(15_000)})
    assert [len(page["counts"]) for page in read_pages(node, "/keys/prefixes")] == [100, 100]


def test_any_key_name_can_be_listed_read_and_deleted(node: KvProcess, client: redis.Redis) -> None:
    names = [b"", b".", b"..", b"a/b?c#d", b"\xff\x00\n", rb"\xff\x00", b"<b>", "né\u202e".encode(), b"k" * 60_000]
    client.mset({name: number for number, name in enumerate(names)})
    listed = scan(node, type="string")
    assert sorted(int(read_rows(node, key)[0][0]) for key in listed) == list(range(len(names)))
    assert scan(node, pattern=r"\xff*") == [r"\xff\x00\x0a"]
    assert [call(node, "/keys/delete", key=key)[0] for key in listed] == [200] * len(names)
    assert client.dbsize() == 0
    assert call(node, "/keys/delete", key="")[0] == call(node, "/keys/value", key="")[0] == 404
    client.set("k" * 100_000, 1)
    assert "longer than" in call(node, "/keys/scan", pattern="k*")[1]["keys"][0]["error"]


def test_patterns_match_leaderless_keys_like_other_keys(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    node = sharded_node(tmp_path, SMALL_LOG + LEADERLESS)
    request.addfinalizer(node.kill)
    client = node.client()
    request.addfinalizer(client.close)
    for name in b"a", b"b", b"c", b"!", b"]", b"-", b"*", b"\n", b"\\", b"abcab":
        client.sadd(b"tags:" + name, 1)
        client.sadd(b"tagz:" + name, 1)
    eventually(lambda: scan(node, pattern="tagz:a"), "the control plane knows the group's leader")
    for pattern in "[!a]", "[^a]", "[c-a]", r"[a\]]", "[ab", "[^]", "[]", r"\x2a", "\\", "?", "a*c*b", "*a*ab":
        names = [key.split(":") for key in scan(node, pattern=f"tag?:{pattern}")]
        assert [n for prefix, n in names if prefix == "tags"] == [n for prefix, n in names if prefix == "tagz"], pattern
    assert scan(node, pattern=r"tag?:[\x00-\x1f]") == [r"tags:\x0a", r"tagz:\x0a"]
    for key in scan(node, pattern="tags:*"):
        assert call(node, "/keys/delete", key=key)[0] == 200


def test_scan_warns_a_user_who_may_not_list_leaderless_keys(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    (tmp_path / "users").write_text("user ann on >pw %R~open:* +@read\n")
    settings = f"{SMALL_LOG}{LEADERLESS}acl_file: {tmp_path}/users\ncontrol_token: the-token-of-prometheus\n"
    node = sharded_node(tmp_path, settings, start=False)
    node.token = "the-token-of-prometheus"
    node.start()
    request.addfinalizer(node.kill)
    assert "+backup" in call(node, "/keys/scan", login={"username": "ann", "password": "pw"})[1]["warnings"][-1]


@pytest.mark.skipif(ASAN, reason="str.translate calls realloc for each byte, and under ASan each call copies")
def test_pages_of_binary_data_are_small_enough_to_be_forwarded(node: KvProcess, client: redis.Redis) -> None:
    for number in range(20):
        client.set(b"%02d" % number + b"\xff" * 60_000, 1)
        client.xadd("stream", dict.fromkeys(range(25), b"\xff" * 2000))
    [listed] = read_pages(node, "/keys/scan")
    values = read_pages(node, "/keys/value", key="stream")
    assert max(len(json.dumps(page)) for page in [listed, *values]) < WIRE_BYTES_MAX
    assert sum(len(page["rows"]) for page in values) == 20 * 25
    assert len(listed["keys"]) == 21 and listed["keys"][-1]["type"] == "stream"
    shortened = next(info["key"] for info in listed["keys"] if info["error"])
    assert read_rows(node, *scan(node, pattern=f"{shortened[:2]}*")) == [["1"]]


def test_values_of_every_type_are_paged_completely(node: KvProcess, client: redis.Redis) -> None:
    items = [f"{number:03}" for number in range(300)]
    client.set("string", "a" + "é" * 20_000)
    client.rpush("list", *items)
    client.sadd("set", *items)
    client.hset("hash", mapping=dict.fromkeys(items, "v"))
    client.zadd("zset", {item: int(item) for item in items})
    with client.pipeline() as pipe:
        for item in items:
            pipe.xadd("stream", {"f": item}, f"{2**64 - 1}-{int(item)}")
        pipe.execute()
    assert "".join(text for [text] in read_rows(node, "string")) == "a" + "é" * 20_000
    assert read_rows(node, "list") == [[str(int(item)), item] for item in items]
    assert sorted(read_rows(node, "set")) == [[item] for item in items]
    assert sorted(read_rows(node, "hash")) == [[item, "v"] for item in items]
    assert read_rows(node, "zset") == [[item, str(int(item))] for item in items]
    assert read_rows(node, "stream") == [[f"{2**64 - 1}-{int(item)}", "f", item] for item in items]
    client.rpush("large", b"\xff" * 1_000_000)
    [[_, cell]] = call(node, "/keys/value", key="large")[1]["rows"]
    assert cell == {"text": r"\xff" * 2048, "is_escaped": True, "omitted_bytes": 1_000_000 - 2048}


@pytest.mark.parametrize("number", ["0", "123456", "9" * 30, "%D9%A3", "-1"])
def test_closing_an_unknown_client_gives_404(node: KvProcess, number: str) -> None:
    with pytest.raises(HTTPError, match="404") as raised:
        node.request("DELETE", f"/clients/{number}")
    raised.value.close()


def test_ttl_can_be_set_and_removed(node: KvProcess, client: redis.Redis) -> None:
    client.set("k", "value")
    assert call(node, "/keys/expire", key="k", seconds="1000")[0] == 200
    info = call(node, "/keys/value", key="k")[1]["info"]
    assert client.pttl("k") <= int(info["ttl_ms"]) <= 1_000_000
    assert (info["type"], info["length"], info["memory_bytes"]) == ("string", 5, client.memory_usage("k"))
    assert [call(node, "/keys/expire", key="k", seconds=bad)[0] for bad in (0, -1, "x", 2**63 - 1)] == [400] * 3 + [409]
    assert [call(node, "/keys/expire", key="k", seconds=None)[0] for _ in range(2)] == [200, 200]
    assert client.ttl("k") == -1
    assert call(node, "/keys/expire", key="missing", seconds=None)[0] == 404


def test_oversized_names_cursors_and_patterns_are_rejected(node: KvProcess) -> None:
    assert call(node, "/keys/value", key=r"\xff" * 65_536)[0] == 404
    for path in "/keys/value", "/keys/delete":
        assert call(node, path, key=r"\xff" * 65_537)[0] == 400
    for cursor in "0:0:" + "00" * 100_000, "0:0:0":
        assert call(node, "/keys/scan", cursor=cursor)[0] == 400
    assert call(node, "/keys/scan", pattern="a" * 800 + "*" + "a" * 128)[0] == 200
    for pattern in "*" + "a" * 129, "*[" + "a*" * 64 + "]":
        status, problem = call(node, "/keys/scan", pattern=pattern)
        assert status == 400 and "at most 128 bytes" in problem["detail"]


def test_expensive_pattern_is_matched_against_few_keys_at_a_time(node: KvProcess, client: redis.Redis) -> None:
    names = sorted(f"{number}{'a' * 100}" for number in range(200))
    client.mset(dict.fromkeys(names, 1))
    client.config_resetstat()
    assert scan(node, pattern="*" + "a" * 100) == names
    assert client.info("commandstats")["cmdstat_scan"]["calls"] > 10


def test_huge_elements_among_small_ones_are_not_read_at_once(node: KvProcess, client: redis.Redis) -> None:
    for _ in range(12):
        client.rpush("list", "x" * 500_000)
    client.rpush("list", *range(2000))
    first = call(node, "/keys/value", key="list")[1]
    assert 1 < len(first["rows"]) < 12
    second = call(node, "/keys/value", key="list", cursor=first["cursor"])[1]
    assert [int(row[0]["text"]) for row in first["rows"] + second["rows"]] == list(range(len(first["rows"]) + 100))


def test_changes_are_logged_without_values_or_secrets(node: KvProcess, client: redis.Redis) -> None:
    client.set("logged", "hush1")
    call(node, "/keys/delete", key="logged", login={"username": "hush2", "password": "hush3"})
    call(node, "/keys/expire", key="logged", seconds=1000)
    call(node, "/keys/delete", key="logged")
    node.wait_for_line('"command": "DEL", "keys": ."logged"')
    assert '"user": "default", "db": 0, "command": "EXPIRE", "keys": ["logged"]' in node.log_text()
    assert "hush" not in node.log_text()


def test_failed_logins_are_logged_but_other_reads_are_not(node: KvProcess) -> None:
    call(node, "/keys/value", key="missing", db=9)
    for path in "/login", "/keys/scan", "/keys/value":
        assert call(node, path, login={"username": "hush1", "password": "hush2"}, **REQUESTS[path])[0] == 403
        node.wait_for_line(f'"path": "{path}", "status": 403, "login_failed": true')
    assert "hush" not in node.log_text() and '"db": 9' not in node.log_text()


def test_store_without_a_password_is_closed_to_web_pages_and_proxied_callers(node: KvProcess) -> None:
    assert statuses(node, {"Content-Type": "text/plain"}) == {415}
    assert statuses(node, {"Host": "evil.example"}) == {421}
    for name, value in {
        "Sec-Fetch-Site": "cross-site",
        "X-Forwarded-For": "192.0.2.1, 127.0.0.1",
        "Forwarded": "for=192.0.2.1",
        "Fastcore-Console-Client": "192.0.2.1",
    }.items():
        assert statuses(node, {name: value}) == {403}, name


def test_control_token_grants_only_the_permissions_of_a_user_with_a_password(tmp_path: Path) -> None:
    node = KvProcess(tmp_path, f"{SMALL_LOG}control_token: the-token-of-prometheus\n")
    node.token = "the-token-of-prometheus"
    try:
        with node.client() as client:
            client.mset({"k": "secret", "open:1": "public"})
            client.execute_command("ACL", "SETUSER", "ann", "on", ">pw", "%R~open:*", "+@read")
            client.execute_command("ACL", "SETUSER", "guest", "on", "nopass", "~*", "+@all")
            ann = {"username": "ann", "password": "pw"}
            for login in None, {"password": "any"}, {"username": "guest"}, ann | {"password": "wrong"}:
                assert statuses(node, login=login) == {403}, login
            assert statuses(node, {"Authorization": ""}, login=ann) == {401}
            assert read_rows(node, "open:1", login=ann) == [["public"]]
            assert call(node, "/keys/value", key="k", login=ann)[0] == 403
            assert call(node, "/keys/delete", key="open:1", login=ann)[0] == 403
            page = call(node, "/keys/scan", login=ann)[1]
            assert [(info["key"], info["length"]) for info in page["keys"]] == [("k", None), ("open:1", 6)]
            client.execute_command("ACL", "SETUSER", "ann", "off")
            assert statuses(node, login=ann) == {403}
    finally:
        node.stop()


@pytest.mark.full
def test_password_as_bearer_token_has_the_permissions_of_the_default_user(tmp_path: Path) -> None:
    (tmp_path / "users").write_text("user default on ~open:* +@all -@admin\n")
    node = KvProcess(tmp_path, f"{SMALL_LOG}password: pw\nacl_file: {tmp_path}/users\n")
    try:
        assert statuses(node) == {401}
        node.token = "pw"
        assert [read_status(node, key) for key in ("open:1", "k")] == [404, 403]
    finally:
        node.stop()


@pytest.mark.full
def test_trusted_access_still_applies_the_rules_of_the_default_user(tmp_path: Path) -> None:
    node = KvProcess(tmp_path, f"{SMALL_LOG}control_token: the-operators-token\ndata_api: {{access: trusted}}\n")
    node.token = "the-operators-token"
    try:
        with node.client() as client:
            client.execute_command("ACL", "SETUSER", "default", "resetkeys", "~open:*")
            assert [read_status(node, key) for key in ("open:1", "k")] == [404, 403]
            client.config_set("requirepass", "pw")
        assert read_status(node, "open:1") == 403
        assert call(node, "/login")[0] == call(node, "/keys/scan")[0] == 403
        assert read_status(node, "open:1", login={"password": "pw"}) == 404
    finally:
        node.stop()


@pytest.mark.full
def test_token_access_signs_the_holder_of_the_token_in_as_the_default_user(tmp_path: Path) -> None:
    [problem] = load_settings(text="data_api: {access: token}", environ={}).problems
    assert "requires control_token" in str(problem)
    node = KvProcess(tmp_path, f"{SMALL_LOG}password: pw\ncontrol_token: the-token\ndata_api: {{access: token}}\n")
    try:
        assert statuses(node) == statuses(node, {"Authorization": "Bearer pw"}) == {401}
        node.token = "the-token"
        assert statuses(node, login={"password": "wrong"}) == {403}
        with node.client(password="pw") as client:
            client.execute_command("ACL", "SETUSER", "admin", "on", "nopass", "~*", "+@all")
            assert statuses(node, login={"username": "admin"}) == {403}
            client.execute_command("ACL", "SETUSER", "default", "resetkeys", "~open:*")
        assert [read_status(node, key) for key in ("open:1", "k")] == [404, 403]
    finally:
        node.stop()


def write_certificates(directory: Path) -> str:
    """Write a CA and a certificate, and return a `tls` setting that requires client certificates."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(directory / "ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(directory / "node.pem")
    return f"tls: {{certificate: {directory}/node.pem, key: {directory}/node.pem, ca_file: {directory}/ca.pem}}\n"


def execute_with_certificate(directory: Path, port: int, *command: str) -> object:
    """Run a command on a new connection with the files of `write_certificates`, and follow a redirect.

    Return None if the node replies with an error.
    """
    files = {"ssl_ca_certs": str(directory / "ca.pem"), "ssl_certfile": str(directory / "node.pem")}
    with redis.Redis("127.0.0.1", port, password="pw", ssl=True, **files) as client:
        try:
            return client.execute_command(*command)
        except redis.exceptions.MovedError as redirect:
            return execute_with_certificate(directory, redirect.port, *command)
        except redis.ResponseError:
            return None


@pytest.mark.full
@pytest.mark.parametrize("has_certificates", [True, False])
def test_endpoints_are_disabled_by_client_certificates_or_the_setting(tmp_path: Path, has_certificates: bool) -> None:
    setting = write_certificates(tmp_path) if has_certificates else "data_api: {access: disabled}\n"
    node = KvProcess(tmp_path, f"{SMALL_LOG}password: pw\n{setting}")
    node.token = "pw"
    try:
        assert statuses(node, login={"password": "pw"}) == {404}
    finally:
        node.stop()


@pytest.mark.full
@pytest.mark.parametrize("mode", ["sharded", "replicated"])
def test_every_node_of_a_cluster_serves_all_keys(tmp_path: Path, mode: str) -> None:
    settings = write_certificates(tmp_path) + "password: pw\n" + f"{LEADERLESS}replicas: 2\n" * (mode == "sharded")
    settings += f"data_api: {{access: trusted, ca_file: {tmp_path}/ca.pem}}\n"
    execute = functools.partial(execute_with_certificate, tmp_path)
    cluster = KvCluster(tmp_path, 3, settings, groups=5, replicated=mode == "replicated")
    try:
        nodes = list(cluster.nodes.values())
        for node in nodes:
            node.token = "pw"
        if mode == "sharded":
            cluster.wait_until_balanced()
        names = [f"{{{tag}}}{number}" for tag in range(10) for number in range(150)]
        for start in range(0, len(names), 150):
            pairs = [word for name in names[start : start + 150] for word in (name, "v")]
            assert execute(nodes[0].port, "MSET", *pairs)
        leaderless = []
        if mode == "sharded":
            leaderless = [f"{prefix}:{number}" for prefix in ("tags", "views") for number in range(6)]
            for name in leaderless:
                command = f"SADD {name} a" if name.startswith("tags") else f"INCR {name}"
                eventually(lambda command=command: execute(nodes[1].port, *command.split()) == 1, command)
            assert all(execute(nodes[2].port, "SET", "cart:1", value) for value in "ab")
            leaderless.append("cart:1")
        for node in nodes:
            eventually(lambda node=node: scan(node) == sorted([*names, *leaderless]), "all keys")
            assert [read_rows(node, name) for name in names[::150]] == [[["v"]]] * 10
            if leaderless:
                assert scan(node, pattern="*s:[1]") == ["tags:1", "views:1"]
                assert sorted(read_rows(node, "cart:1")) == [["a"], ["b"]]
                assert (read_rows(node, "tags:1"), read_rows(node, "views:1")) == ([["a"]], [["1"]])
        assert {call(nodes[2], "/keys/delete", key=name)[0] for name in [*names[::150], *leaderless[:1]]} == {200}
        assert len(scan(nodes[0], pattern="{*")) == len(names) - 10
        if mode == "sharded":
            assert call(nodes[0], "/keys/scan", db=1)[0] == 409
            nodes[2].kill()
            eventually(lambda: any(page["warnings"] for page in read_pages(nodes[0], "/keys/scan")), "a warning")
    finally:
        cluster.kill()
