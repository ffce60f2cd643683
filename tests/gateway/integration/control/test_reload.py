"""Configuration reloads through the admin API and the file: validation, history, rollback and preserved state."""

import contextlib
import json
import os
import signal
import socket
import threading
from collections.abc import Callable, Iterator
from http import HTTPStatus
from pathlib import Path

import pytest

from tests.gateway.support.config_api import control, post, put, serving_workers, shared_directory
from tests.gateway.support.process import Gateway
from tests.support.http1 import Wire, build_response, get
from tests.support.issuers import ISSUER, Issuer, make_token
from tests.support.ports import free_ports
from tests.support.processes import children
from tests.support.service_process import ServiceProcess
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually

ROUTES = """\
timeouts: {{upstream_idle: 1m}}
upstreams: {{a: {{targets: ["{a}"]}}, b: {{targets: ["{b}"]}}}}
routes:
  - {{name: first, path: /first, upstream: a}}
  - {{name: other, path: /other, upstream: b}}
"""


def respond_with_name(name: bytes) -> Callable[[Wire], None]:
    def serve(wire: Wire) -> None:
        while True:
            request = wire.read_request()
            if request["upgrade"]:
                wire.send(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
                while data := wire.sock.recv(4096):
                    wire.send(data)
                return
            wire.send(build_response(name))

    return serve


@pytest.fixture(scope="module")
def targets() -> Iterator[dict[str, str]]:
    upstreams = {name: RawUpstream().serve(respond_with_name(name.encode())) for name in ("a", "b", "c")}
    yield {name: upstream.address for name, upstream in upstreams.items()}
    for upstream in upstreams.values():
        upstream.close()


@pytest.fixture
def gateway(start_gateway: Callable[..., Gateway], targets: dict[str, str]) -> Gateway:
    return start_with_two_workers(start_gateway, targets, token=True)


def start_with_two_workers(start: Callable[..., Gateway], targets: dict[str, str], token: bool = False) -> Gateway:
    gateway = start(ROUTES.format(**targets), workers=2, token=token)
    eventually(lambda: len(serving_workers(gateway)) == 2, "both workers serve")
    return gateway


def active_version(gateway: Gateway) -> int:
    number: int = gateway.get("/status")[1]["config_version"]
    return number


def body(gateway: Gateway, path: str) -> bytes:
    return gateway.request(get(path)).body


def test_put_config_activates_in_every_worker_and_leaves_the_file_alone(
    gateway: Gateway, targets: dict[str, str]
) -> None:
    before = gateway.file.read_text()
    settings = ROUTES.format(**{**targets, "b": targets["c"]}) + "  - {name: new, path: /new, upstream: a}\n"
    status, result = put(gateway, settings)
    assert status == 200, result
    assert result["active"] and result["changed"] and result["version"] == 1
    assert [(each["state"], each["version"]) for each in result["gateways"]] == [("current", 1)]
    for _ in range(8):  # New connections reach either worker.
        assert [body(gateway, path) for path in ("/first", "/other", "/new")] == [b"a", b"c", b"a"]
    assert gateway.file.read_text() == before
    gateway.wait_log("version 1 is active", times=2)


@pytest.mark.full
def test_sighup_keeps_a_config_that_was_applied_through_the_api(gateway: Gateway, targets: dict[str, str]) -> None:
    assert put(gateway, ROUTES.format(**{**targets, "a": targets["c"]}))[0] == 200
    old_workers = serving_workers(gateway)
    gateway.process.send_signal(signal.SIGHUP)
    eventually(lambda: old_workers.isdisjoint(children(gateway.process.pid)), "the old workers have exited")
    assert body(gateway, "/first") == b"c"


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ("routes: [{path: /x, upstream: nobody}]\n", "<request>:4:21: routes[0].upstream: "),
        ("routes: [\n", "<request>:5:1: "),
        ("routs: []\n", "<request>:4:1: routs: unknown key; did you mean routes?"),
    ],
)
def test_invalid_config_is_rejected_and_changes_nothing(gateway: Gateway, settings: str, problem: str) -> None:
    before = gateway.file.read_text()
    status, result = put(gateway, settings)
    assert (status, result["title"]) == (422, HTTPStatus(422).phrase)
    assert problem in result["detail"]
    assert gateway.file.read_text() == before
    assert active_version(gateway) == 0
    assert [body(gateway, path) for path in ("/first", "/other")] == [b"a", b"b"]
    assert gateway.metrics()["config_rejected_total"] == 1


def test_file_watcher_applies_valid_changes_and_rejects_invalid_ones(gateway: Gateway, targets: dict[str, str]) -> None:
    gateway.write(ROUTES.format(**{**targets, "a": targets["c"]}))
    gateway.wait_log("configuration 2 is active (file)", times=2)
    assert body(gateway, "/first") == b"c"
    gateway.write("routes: [{path: /x, upstream: nobody}]\n")
    gateway.wait_log("settings refused; keeping the active configuration. Fix these errors:")
    gateway.wait_log(f"{gateway.file}:4:21: routes[0].upstream: ")
    assert body(gateway, "/first") == b"c"
    other = gateway.file.with_suffix(".new")  # Save by atomic rename, as editors and deployment tools do.
    other.write_text(gateway.text(ROUTES.format(**targets)))
    other.replace(gateway.file)
    gateway.wait_log("configuration 3 is active (file)", times=2)
    assert body(gateway, "/first") == b"a"
    before = gateway.file.read_text()
    gateway.file.write_text("")  # A file that is rewritten in place is briefly empty.
    gateway.wait_log(f"{gateway.file}: the file must not be empty")
    gateway.file.write_text("# the same in other words\n" + before)
    gateway.file.write_text(gateway.text(ROUTES.format(**targets) + "  - {name: new, path: /new, upstream: b}\n"))
    # The comment-only change did not create a configuration.
    gateway.wait_log("configuration 4 is active (file)", times=2)
    assert body(gateway, "/new") == b"b"


@pytest.mark.full
def test_file_change_needs_sighup_when_watch_is_disabled(
    start_gateway: Callable[..., Gateway], targets: dict[str, str]
) -> None:
    gateway = start_gateway("watch_files: false\n" + ROUTES.format(**targets), token=True)
    gateway.write("watch_files: false\n" + ROUTES.format(**{**targets, "a": targets["c"]}))
    # A watcher would apply the edit while this request is being checked.
    assert put(gateway, ROUTES.format(**targets), "?dry_run=true")[1]["diff"] == []
    assert body(gateway, "/first") == b"a"
    gateway.process.send_signal(signal.SIGHUP)
    eventually(lambda: body(gateway, "/first") == b"c")


@pytest.mark.full
def test_setting_that_needs_new_workers_is_refused_by_put_and_applied_by_an_edit(
    gateway: Gateway, targets: dict[str, str]
) -> None:
    settings = "server_name: other\n" + ROUTES.format(**targets)
    status, result = put(gateway, settings)
    assert status == 422
    assert "server_name: this setting is not stored" in result["detail"]
    before = children(gateway.process.pid)
    gateway.write(settings)
    gateway.wait_log("starting new workers to apply server_name")
    eventually(lambda: before.isdisjoint(children(gateway.process.pid)), "the old workers have exited")
    assert len(serving_workers(gateway)) == 2
    setting = control(gateway, "GET", "/config")[1]["server_name"]
    assert (setting["value"], setting["origin"]) == ("other", f"{gateway.file}:4:1")


@pytest.mark.full
@pytest.mark.parametrize(
    ("setting", "reason"),
    [
        ("pid_file: /nonexistent/gateway.pid", "pid_file: cannot create the PID file: /nonexistent doesn't exist"),
        (
            "hooks: {directory: %(directory)s}\nroutes: [{path: /, upstream: a, hooks: {on_request: 'picky:run'}}]",
            "failed to start",
        ),
    ],
    ids=["refused by the master", "worker fails"],
)
def test_old_workers_keep_serving_and_accept_further_edits_if_a_reload_fails(
    start_gateway: Callable[..., Gateway], targets: dict[str, str], tmp_path: Path, setting: str, reason: str
) -> None:
    gateway = start_gateway(ROUTES.format(**targets))
    # A hook that passes validation, but ends any worker that loads it.
    (tmp_path / "picky.py").write_text(
        "import os, sys\ndef __getattr__(name):\n    if 'fastcore.worker' in sys.modules:\n"
        "        os._exit(1)\n    return lambda request: None\n"
    )
    workers = children(gateway.process.pid)
    changed = f"upstreams: {{a: {{targets: ['{targets['c']}']}}}}\n" + setting % {"directory": tmp_path}
    gateway.write(changed)
    gateway.wait_log(reason)
    eventually(lambda: children(gateway.process.pid) == workers, "only the old workers are left")
    assert body(gateway, "/first") == b"a"
    gateway.write("server_name: other\n" + ROUTES.format(**{**targets, "a": targets["b"]}))
    eventually(lambda: body(gateway, "/first") == b"b", "the next edit")


@pytest.mark.full
def test_gateway_stays_ready_after_a_reload_adds_unresolvable_or_unresponsive_upstreams(
    gateway: Gateway, targets: dict[str, str], make_upstream: Callable[..., RawUpstream]
) -> None:
    added = (
        "unknown: {targets: ['nowhere.invalid:80']}, "
        f"silent: {{targets: ['{make_upstream().address}'], health_check: {{timeout: 1m, interval: 2m}}}}, "
    )
    settings = ROUTES.format(**targets).replace("upstreams: {", "upstreams: {" + added)
    settings += "  - {path: /unknown, upstream: unknown}\n"
    for more, message in (("", "configuration 2 is active"), ("server_name: other\n", "reload complete")):
        gateway.write(more + settings)
        gateway.wait_log(message, times=1 if more else 2)
        assert gateway.get("/readyz")[0] == 200
        assert (gateway.request(get("/unknown")).status, body(gateway, "/first")) == (503, b"a")


def test_metrics_token_is_rotated_without_new_workers(
    start_gateway: Callable[..., Gateway], targets: dict[str, str]
) -> None:
    gateway = start_with_two_workers(start_gateway, targets)
    for number in (2, 3):
        gateway.write(f"control_token: admin\nmetrics_token: scraper-{number}\n" + ROUTES.format(**targets))
        gateway.wait_log(f"configuration {number} is active (file)", times=2)
    assert control(gateway, "GET", "/metrics", Authorization="Bearer scraper-2")[0] == 401
    assert control(gateway, "GET", "/routes", Authorization="Bearer scraper-3")[0] == 401
    with Wire(socket.create_connection(("127.0.0.1", gateway.control), SECONDS)) as client:
        client.send(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer scraper-3\r\n\r\n")
        assert client.read_response().status == 200


@pytest.mark.full
def test_config_versions_can_be_listed_compared_and_rolled_back(
    start_gateway: Callable[..., Gateway], targets: dict[str, str]
) -> None:
    gateway = start_with_two_workers(start_gateway, targets)
    settings = "control_token: first-secret\n" + ROUTES.format(**{**targets, "a": targets["c"]})
    gateway.write(settings)  # Only the file can set the first token.
    token = {"Authorization": "Bearer first-secret"}
    gateway.wait_log("configuration 2 is active (file)", times=2)
    assert control(gateway, "GET", "/config/history")[0] == 401
    assert control(gateway, "GET", "/config/history", **token)[1] == []
    assert put(gateway, ROUTES.format(**{**targets, "a": targets["b"]}), **token)[0] == 200
    status, result, _ = control(gateway, "GET", "/config/compare?from=0&to=1", **token)
    assert status == 200
    removed, added = result["diff"]
    assert removed.startswith("-upstreams.a: ") and targets["c"] in removed
    assert added.startswith("+upstreams.a: ") and targets["b"] in added
    assert control(gateway, "GET", "/config/compare?from=1&to=7", **token)[0] == 404
    status, result, tag = control(gateway, "GET", "/config", **token)
    assert status == 200 and tag.startswith('"1-')
    assert result["control_token"]["value"] == "**********"
    assert result["control_token"]["origin"].startswith(f"{gateway.file}:")
    assert result["upstreams.a.targets[0].address"]["origin"].startswith("version 1")
    status, result, tag = control(gateway, "GET", "/config?version=0", **token)
    assert result["upstreams.a.targets[0].address"]["value"] == targets["c"] and tag.startswith('"0-')

    def roll_back(document: dict[str, object]) -> int:
        fields = {"Content_Type": "application/json", **token}
        return control(gateway, "POST", "/config/rollback", json.dumps(document), **fields)[0]

    assert (roll_back({"version": 0}), body(gateway, "/first")) == (200, b"c")
    assert (roll_back({}), body(gateway, "/first")) == (200, b"b")
    assert roll_back({"version": 9}) == 404
    for invalid in ({"version": "1"}, {"version": 1, "safe": True}, {"version": True}):
        assert roll_back(invalid) == 400, invalid
    history = control(gateway, "GET", "/config/history", **token)[1]
    assert [(each["version"], each["source"], each["by"], each["uses_files"]) for each in history] == [
        (1, "apply <request>", "127.0.0.1", False),
        (2, "rollback to 0", "127.0.0.1", True),
        (3, "rollback to 1", "127.0.0.1", False),
    ]
    gateway.write(ROUTES.format(**targets))
    gateway.wait_log("configuration 3 is active (file)", times=2)
    for status, refusal in (post(gateway, "/config/rollback", version=1), put(gateway, ROUTES.format(**targets))):
        assert status == 403 and "set control_token" in refusal["detail"]


@pytest.mark.full
def test_rollback_restores_the_initial_config_of_a_gateway_started_without_config_file(tmp_path: Path) -> None:
    listen, admin = free_ports(2)

    class WithoutFile(ServiceProcess):
        token = "secret"

        def command_line(self) -> list[str]:
            return super().command_line()[:-2]

    environment = {
        "FASTCORE_GATEWAY_LISTEN": f"127.0.0.1:{listen}",
        "FASTCORE_GATEWAY_CONTROL": f"127.0.0.1:{admin}",
        "FASTCORE_GATEWAY_WORKERS": "1",
        "STATE_DIRECTORY": str(tmp_path),
        "FASTCORE_GATEWAY_CONTROL_TOKEN": WithoutFile.token,
    }
    gateway = WithoutFile("gateway", tmp_path, admin, environment)
    try:
        gateway.request("PUT", "/config", {"routes": [{"path": "/", "respond": "hello"}]})
        assert len(gateway.get("/routes")) == 1
        assert gateway.post("/config/rollback", {"version": 0})["active"]
        assert gateway.get("/routes") == []
    finally:
        gateway.stop()


@pytest.mark.full
def test_put_config_with_outdated_if_match_gets_412(gateway: Gateway, targets: dict[str, str]) -> None:
    tag = control(gateway, "GET", "/config")[2]
    assert put(gateway, ROUTES.format(**targets) + "  - {path: /mine, upstream: a}\n", If_Match=tag)[0] == 200
    status, result = put(gateway, ROUTES.format(**targets) + "  - {path: /yours, upstream: a}\n", If_Match=tag)
    assert status == 412
    assert "based on version 0, but 1 is current" in result["detail"]
    assert gateway.request(get("/yours")).status == 404
    assert put(gateway, ROUTES.format(**targets), If_Match='"x"')[0] == 412


def test_put_config_validates_content_type_and_body(gateway: Gateway) -> None:
    assert control(gateway, "PUT", "/config", "a", Content_Type="text/plain")[0] == 415
    assert control(gateway, "PUT", "/config", "{}", Content_Type="application/x-www-form-urlencoded")[0] == 415
    status, result, _ = control(gateway, "PUT", "/config", "[]")
    assert (status, "the file must be a mapping" in result["detail"]) == (422, True)
    status, result, _ = control(gateway, "PUT", "/config", "\n")
    assert (status, "must not be empty" in result["detail"]) == (422, True)
    settings = {
        "listen": [f"127.0.0.1:{gateway.port}"],
        "control": f"127.0.0.1:{gateway.control}",
        "workers": 2,
        "routes": [{"path": "/", "respond": "json"}],
    }
    assert control(gateway, "PUT", "/config", json.dumps(settings), Content_Type="application/json")[0] == 200
    assert body(gateway, "/") == b"json"


@pytest.mark.full
def test_reload_preserves_open_tunnels_and_partial_requests(gateway: Gateway, targets: dict[str, str]) -> None:
    """In-flight requests finish with the configuration that they started with."""
    with contextlib.ExitStack() as stack:
        tunnels = [stack.enter_context(gateway.connect()) for _ in range(6)]
        for tunnel in tunnels:
            tunnel.send(get("/first", "Connection: Upgrade", "Upgrade: websocket"))
            assert tunnel.read_response().status == 101
        uploads = [stack.enter_context(gateway.connect()) for _ in range(6)]
        for upload in uploads:
            upload.send(b"POST /other HTTP/1.1\r\nHost: a.test\r\nContent-Length: 4\r\n\r\nha")
        eventually(lambda: gateway.metrics()["active_requests"] == 12)
        connects = gateway.metrics()['endpoint_connects_total{endpoint="' + targets["a"] + '",upstream="a"}']
        # First change only the upstream of the partial requests, then remove both upstreams.
        changed = ROUTES.replace("b: {{targets", "b: {{keepalive: 3, targets").format(**{**targets, "b": targets["c"]})
        assert put(gateway, changed)[0] == 200
        assert body(gateway, "/other") == b"c"
        assert put(gateway, "routes: [{path: /other, respond: gone}]\n")[0] == 200
        assert body(gateway, "/other") == b"gone"
        for upload in uploads:
            upload.send(b"lf")
            assert upload.read_response().body == b"b"
        for tunnel in tunnels:
            tunnel.send(b"still here")
            assert tunnel.read(10) == b"still here"
        assert put(gateway, ROUTES.format(**targets))[0] == 200
        # Nothing is counted twice. The series starts at zero again if it was freed while the upstream was absent.
        assert gateway.metrics()['endpoint_connects_total{endpoint="' + targets["a"] + '",upstream="a"}'] <= connects
    gateway.wait_idle()


@pytest.mark.full
def test_upstream_keeps_its_pool_when_only_its_targets_change(gateway: Gateway, targets: dict[str, str]) -> None:
    with gateway.connect() as client:
        client.send(get("/first"))
        assert client.read_response().body == b"a"
        more = ROUTES.replace('["{a}"]', '["{a}", {{address: "{c}", weight: 0}}]').format(**targets)
        assert put(gateway, more)[0] == 200
        client.send(get("/first"))
        assert client.read_response().body == b"a"
    eventually(lambda: gateway.metrics()["endpoint_reuses_total"] == 1)
    assert gateway.metrics()['endpoint_connects_total{endpoint="' + targets["a"] + '",upstream="a"}'] == 1


@pytest.mark.full
def test_hostnames_of_new_upstream_are_resolved_before_activation(gateway: Gateway, targets: dict[str, str]) -> None:
    for number in range(5):
        name = targets["c"].replace("127.0.0.1", "localhost")
        text = f"upstreams: {{n{number}: {{targets: ['{name}']}}}}\nroutes: [{{path: /, upstream: n{number}}}]\n"
        assert put(gateway, text)[0] == 200
        assert body(gateway, "/") == b"c"


@pytest.mark.full
def test_replacement_worker_uses_the_stored_version(gateway: Gateway, targets: dict[str, str]) -> None:
    settings = ROUTES.format(**{**targets, "a": targets["c"]})
    assert put(gateway, settings)[0] == 200
    for pid in serving_workers(gateway):
        os.kill(pid, signal.SIGKILL)
    gateway.wait_log("Booting worker", times=4)
    eventually(lambda: gateway.get("/readyz")[0] == 200)
    assert {body(gateway, "/first") for _ in range(20)} == {b"c"}
    assert active_version(gateway) == 1


def test_reload_adds_changes_and_removes_route_authentication(
    start_gateway: Callable[..., Gateway], targets: dict[str, str], issuer: Issuer
) -> None:
    gateway = start_gateway(ROUTES.format(**targets), workers=2, token=True)
    jwt = f"issuer: '{ISSUER}', audience: api, jwks_url: '{issuer.url}', jwks_refresh: 6s"
    provider = f"auth: {{providers: {{main: {{jwt: {{{jwt}}}}}}}}}\n"

    def status_with_scopes(scopes: str, *lines: str) -> int:
        text = provider + ROUTES.format(**targets).replace(
            "path: /first,", f"path: /first, auth: {{providers: [main], scopes: [{scopes}]}},"
        )
        assert put(gateway, text)[0] == 200
        return gateway.request(get("/first", *lines)).status

    bearer = f"Authorization: Bearer {make_token(scope='read')}"
    assert status_with_scopes("read", bearer) == 200
    assert status_with_scopes("read") == 401
    assert status_with_scopes("write", bearer) == 403
    assert status_with_scopes("read, write", bearer) == 403
    assert status_with_scopes("read", bearer) == 200
    assert put(gateway, ROUTES.format(**targets))[0] == 200
    assert gateway.request(get("/first")).status == 200


@pytest.mark.full
def test_reload_adds_rate_limits_and_keeps_usage_of_unchanged_ones(gateway: Gateway, targets: dict[str, str]) -> None:
    limits = "rate_limits: {{few: {{rate: 2, period: 1h, by: ip}}{more}}}\n"
    routes = ROUTES.format(**targets).replace("path: /first,", "path: /first, rate_limits: [few],")
    assert put(gateway, limits.format(more="") + routes)[0] == 200
    assert [gateway.request(get("/first")).status for _ in range(3)] == [200, 200, 429]
    assert put(gateway, limits.format(more=", many: {rate: 9, period: 1h, by: ip}") + routes)[0] == 200
    assert gateway.request(get("/first")).status == 429


@pytest.mark.full
def test_no_request_fails_during_repeated_reloads(gateway: Gateway, targets: dict[str, str]) -> None:
    """Clients send requests continuously while other routes and upstreams change."""
    stop = threading.Event()
    failures: list[object] = []
    counts = [0, 0]

    def client(index: int) -> None:
        with gateway.connect() as wire:
            while not stop.is_set():
                wire.send(get("/first"))
                response = wire.read_response()
                if (response.status, response.body) != (200, b"a"):
                    failures.append((response.status, response.body))
                counts[index] += 1

    threads = [threading.Thread(target=client, args=(index,)) for index in range(2)]
    for thread in threads:
        thread.start()
    try:
        for number in range(20):
            keepalive = f"b: {{{{keepalive: {number}, targets"
            text = ROUTES.replace("b: {{targets", keepalive).format(**targets)
            status, result = put(gateway, text + f"  - {{name: n{number % 3}, path: /{number}, upstream: b}}\n")
            assert status == 200, result
            assert body(gateway, f"/{number}") == b"b"
    finally:
        stop.set()
        for thread in threads:
            thread.join(SECONDS)
    assert not failures
    assert min(counts) > 0


@pytest.mark.full
def test_versions_survive_a_restart_in_a_file_that_other_users_cannot_read(
    start_gateway: Callable[..., Gateway], targets: dict[str, str], tmp_path: Path
) -> None:
    """A configuration can contain secrets."""
    state = tmp_path / "state"
    gateway = start_gateway(ROUTES.format(**targets), token=True, state=state)
    assert put(gateway, ROUTES.format(**targets) + "  - {path: /x, upstream: a}\n")[0] == 200
    assert {file.stat().st_mode & 0o777 for file in state.glob("gateway.db*")} == {0o600}
    gateway.stop()
    restarted = start_gateway(ROUTES.format(**targets), state=state)
    assert body(restarted, "/x") == b"a"
    assert [each["version"] for each in control(restarted, "GET", "/config/history")[1]] == [1]


@pytest.mark.full
def test_startup_removes_the_shared_directory_left_by_a_killed_gateway(
    start_gateway: Callable[..., Gateway], targets: dict[str, str], tmp_path: Path
) -> None:
    gateway = start_gateway(ROUTES.format(**targets))
    directory = shared_directory(gateway)
    killed = Gateway(tmp_path, ROUTES.format(**targets))
    assert directory.is_dir()
    assert gateway.stop() == 0
    assert not directory.exists()
    directory = shared_directory(killed)
    assert directory.is_dir()  # Checked before the kill, because afterwards any other test's gateway may remove it.
    os.killpg(killed.process.pid, signal.SIGKILL)
    killed.process.wait(SECONDS)
    with pytest.raises(AssertionError, match="exited with status -9"):
        killed.stop()
    start_gateway(ROUTES.format(**targets))
    assert not directory.exists()


@pytest.mark.full
def test_half_written_config_file_is_not_loaded(start_gateway: Callable[..., Gateway]) -> None:
    gateway = start_gateway("")
    with gateway.file.open("a") as file:
        print("\nroutes:\n- path: /\n  respond: secret", file=file, flush=True)
        gateway.file.with_name("unrelated").touch()  # Any change in the directory wakes the watcher.
        eventually(lambda: "open for writing" in gateway.log_text() or gateway.request(get()).status != 404)
        assert gateway.request(get()).status == 404
        print("  ip_filter: {deny: [127.0.0.1]}", file=file)
    eventually(lambda: gateway.request(get()).status == 403, "the complete file is active")


@pytest.mark.full
def test_rollback_honors_if_match(start_gateway: Callable[..., Gateway]) -> None:
    gateway = start_gateway("routes: [{path: /, respond: old}]", token=True)
    assert put(gateway, "routes: [{path: /, respond: new}]")[0] == 200
    saved = gateway.file.read_text()
    for tag, status, expected in (('"0"', 412, b"new"), ('"1"', 200, b"old")):
        headers = {"Content_Type": "application/json", "If_Match": tag}
        assert control(gateway, "POST", "/config/rollback", '{"version": 0}', **headers)[0] == status
        assert (body(gateway, "/"), gateway.file.read_text()) == (expected, saved)
