"""Dropping root with `user` (G32)."""

import contextlib
import json
import os
import re
import signal
import socket
import ssl
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.gateway.support.config_api import control, serving_workers, shared_directory
from tests.gateway.support.pebble import Pebble
from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.ports import free_ports
from tests.support.processes import children
from tests.support.unprivileged import NOBODY, assert_unprivileged, home_directory, issue, prepare_master
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


@pytest.fixture
def home() -> Iterator[Path]:
    with home_directory() as directory:
        yield directory


@contextlib.contextmanager
def running(directory: Path, settings: str, **options: Any) -> Iterator[Gateway]:
    gateway = Gateway(directory, settings, limit=prepare_master, **options)
    try:
        yield gateway
    finally:
        gateway.stop()


def put(gateway: Gateway, settings: str) -> int:
    headers = {"Content-Type": "application/yaml", "Authorization": "Bearer secret"}
    url = f"http://127.0.0.1:{gateway.control}/config"
    body = gateway.text(settings).encode()
    try:
        response = urllib.request.urlopen(urllib.request.Request(url, body, headers, method="PUT"), timeout=SECONDS)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return int(response.status)


def test_explain_opens_static_files_as_the_user(home: Path) -> None:
    (home / "g.yaml").write_text("user: nobody\nroutes: [{path: /, static: private}]\n")
    command = [sys.executable, "-m", "fastcore_services.cli.main", "gateway", "explain", "-cg.yaml", "GET", "/secret"]
    assert b"HTTP/1.1 403" in subprocess.check_output(command, cwd=home, preexec_fn=prepare_master, timeout=SECONDS)


def count_rejected(gateway: Gateway) -> int:
    metrics = gateway.get("/metrics", Authorization="Bearer secret")[1]
    return int(re.findall(r"config_rejected_total (\d+)", metrics)[0])


def test_workers_and_helpers_drop_root_and_root_only_files_still_reload(home: Path) -> None:
    (port,) = free_ports(1)
    pem = home / "private/site.pem"
    log = home / "own/access.log"
    first = issue(pem)
    settings = (
        f"user: nobody\ncontrol_token: '${{file:{home}/private/secret}}'\naccess_log: {log}\npid_file: {home}/pid\n"
        f"store: {home}/own/gateway.db\n"
        f"tls: {{listen: '127.0.0.1:{port}', certificate: {pem}, key: {pem}}}\nroutes: [{{path: /, respond: BODY}}]\n"
    )
    with running(home / "private", settings) as gateway:
        assert ssl.get_server_certificate(("127.0.0.1", port)) == first
        assert put(gateway, settings.replace("BODY", "{file: /etc/shadow}")) == 422
        assert put(gateway, settings.replace("BODY", "put")) == 200
        (worker,) = children(gateway.process.pid)
        helper = max(children(worker))  # On a busy machine, it has replaced a starved one that may still be exiting.
        for pid in (worker, helper):
            assert_unprivileged(pid)
        os.kill(worker, signal.SIGKILL)
        eventually(lambda: worker not in children(gateway.process.pid), "the worker has exited")
        assert gateway.request(get()).body == b"put"
        log.unlink()
        gateway.process.send_signal(signal.SIGUSR1)
        eventually(log.exists, "the log is reopened")
        second = issue(pem)
        eventually(lambda: ssl.get_server_certificate(("127.0.0.1", port)) == second, "the new certificate")
        fields = {"Content_Type": "application/json", "Authorization": "Bearer secret"}
        assert control(gateway, "POST", "/config/rollback", '{"version": 0}', **fields)[0] == 200
        gateway.write(settings.replace("BODY", "edited"))
        eventually(lambda: gateway.request(get()).body == b"edited", "the new config")
        rejected = count_rejected(gateway)
        gateway.write(settings.replace("user: nobody", ""))
        gateway.wait_log("changing user needs a restart")
        eventually(lambda: count_rejected(gateway) > rejected, "the refusal is counted")


@pytest.mark.full
def test_included_files_are_watched_and_must_not_be_writable_by_the_user(home: Path) -> None:
    (directory := home / "routes.d").mkdir()
    with running(home, "user: nobody\nroutes: [{include: routes.d/*.yaml}]") as gateway:
        workers = children(gateway.process.pid)
        (directory / "a.yaml").write_text("- {path: /, respond: included}")
        eventually(lambda: gateway.request(get()).body == b"included", "the added file is active")
        assert children(gateway.process.pid) == workers
        os.chown(directory / "a.yaml", NOBODY.pw_uid, -1)
        gateway.process.send_signal(signal.SIGHUP)
        gateway.wait_log("cannot be included, because the workers' user can modify")


@pytest.mark.full
def test_half_written_config_file_is_not_loaded(home: Path) -> None:
    with running(home, "user: nobody") as gateway:
        with gateway.file.open("a") as file:
            print("\nroutes:\n- path: /\n  respond: secret", file=file, flush=True)
            eventually(lambda: re.search("open for writing|reload complete", gateway.log_text()))
            assert "reload complete" not in gateway.log_text()
            print("  ip_filter: {deny: [127.0.0.1]}", file=file)
        eventually(lambda: gateway.request(get()).status == 403, "the complete file is active")


@pytest.mark.full
def test_workers_cannot_make_the_master_run_code_or_read_files(home: Path) -> None:
    own = home / "own"
    (own / "page").write_text("page")
    (own / "hook.py").write_text(
        "import os\nassert 0 not in os.getresuid() + os.getresgid()\nrun = print\n"
        f"assert os.environ['HOME'] == {NOBODY.pw_dir!r}\n"
    )
    settings = (
        f"user: nobody\nhooks: {{directory: {own}}}\n"
        f"upstreams: {{u: {{targets: '127.0.0.1:1'}}}}\nroutes:\n- {{path: /, respond: {{file: {own}/page}}}}\n"
        "- {path: /hook, upstream: u, hooks: {on_request: 'hook:run'}}\n"
    )
    with running(home, settings) as gateway:
        (shared_directory(gateway) / "1.settings").write_text(
            f"cos\nseteuid\n(I0\ntRcos\nmkdir\n(V{home}/exploited\ntR."
        )
        gateway.process.send_signal(signal.SIGHUP)
        gateway.wait_log("reload complete")
        assert not (home / "exploited").exists()
        (own / "page").unlink()
        (own / "page").symlink_to(home / "private/secret")
        gateway.process.send_signal(signal.SIGHUP)
        gateway.wait_log(f"that user can modify {own}")
        assert gateway.request(get()).body == b"page"


@pytest.mark.full
def test_unprivileged_workers_obtain_a_certificate(home: Path) -> None:
    with contextlib.closing(Pebble(home)) as pebble:
        tls = {"listen": f"unix:{home}/tls.sock", "acme": pebble.settings(home / "own/acme", "a.test")}
        with running(
            home, f"user: nobody\ntls: {json.dumps(tls)}", listeners=(f"'127.0.0.1:{pebble.http_port}'",)
        ) as gateway:
            gateway.wait_log("obtained a certificate")


@pytest.mark.full
@pytest.mark.parametrize(
    ("directory", "settings", "message"),
    [
        ("own", "", "because root loads"),
        ("", "group: no-such-group", "does not exist"),
        ("", "pid_file: HOME/own/pid", "because root creates"),
        ("", "access_log: HOME/log", "access_log.path: cannot open"),
        ("", "buffering: {directory: HOME}", "can create files"),
        ("", "audit_log: HOME/log", "must be able to write"),
        ("", "store: HOME/gateway.db", "must be able to write"),
        ("", "auth: {providers: {p: {basic: {file: HOME/private/secret}}}}", "workers must be able to read"),
        ("", "tls: {listen: ':1', acme: {domains: a.test, agree_to_terms: true, storage: HOME/a}}", "cannot write to"),
    ],
)
def test_unsafe_or_unusable_location_is_refused_at_start(
    home: Path, directory: str, settings: str, message: str
) -> None:
    gateway = Gateway(
        home / directory, "user: nobody\n" + settings.replace("HOME", str(home)), ready=False, limit=prepare_master
    )
    try:
        gateway.wait_log(message)
        assert gateway.process.wait(SECONDS) != 0
    finally:
        gateway.kill()


@pytest.mark.full
@pytest.mark.parametrize(("name", "mode"), [("account.key", 0o600), ("a.test.pem", 0o600), ("a.test.lock", 0o644)])
def test_acme_file_left_by_root_is_refused_at_start(home: Path, name: str, mode: int) -> None:
    directory = home / "own/ca.test"
    directory.mkdir()
    os.chown(directory, directory.parent.stat().st_uid, -1)
    (directory / name).touch(mode)
    acme = f"{{domains: a.test, agree_to_terms: true, storage: {home}/own, directory_url: 'https://ca.test'}}"
    settings = f"user: nobody\ntls: {{listen: 'unix:{home}/tls.sock', acme: {acme}}}"
    gateway = Gateway(home, settings, ready=False, limit=prepare_master)
    try:
        gateway.wait_log(name)
        assert gateway.process.wait(SECONDS) != 0
    finally:
        gateway.kill()


@pytest.mark.full
def test_large_upload_is_buffered_although_tmpdir_belongs_to_root(
    home: Path, upstream: RawUpstream, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TMPDIR", str(home / "private"))
    routes = f"upstreams: {{u: {{targets: ['{upstream.address}']}}}}\nroutes: [{{path: /, upstream: u}}]"
    with running(home, f"user: nobody\n{routes}") as gateway:
        assert gateway.request(get("/", "Content-Length: 2000000", method="POST") + bytes(2_000_000)).status == 200


@pytest.mark.full
def test_user_removed_from_htpasswd_file_loses_access(home: Path) -> None:
    file = home / "users"
    request = get("/", "Authorization: Basic YTpi")
    subprocess.run(["htpasswd", "-cb", file, "a", "b"], check=True)
    auth = f"auth: {{providers: {{p: {{basic: {{file: {file}}}}}}}}}"
    with running(home, f"user: nobody\n{auth}\nroutes: [{{path: /, respond: ok, auth: p}}]") as gateway:
        assert gateway.request(request).status == 200
        file.write_text("")
        eventually(lambda: gateway.request(request).status == 401)


@pytest.mark.full
def test_edit_replaces_workers_only_if_they_cannot_apply_it(home: Path) -> None:
    (home / "private/page").write_text("page")
    settings = f"user: nobody\ncontrol_token: '${{file:{home}/private/secret}}'\nroutes: [{{path: /, respond: BODY}}]\n"
    with running(home / "private", settings) as gateway:

        def edit(body: str, expected: bytes, more: str = "") -> set[int]:
            gateway.write(settings.replace("BODY", body) + more)
            eventually(lambda: gateway.request(get()).body == expected)
            eventually(lambda: len(children(gateway.process.pid)) == 1)
            return set(children(gateway.process.pid))

        (worker,) = children(gateway.process.pid)
        with gateway.connect() as client:
            for body in ("one", "two"):
                assert edit(body, body.encode()) == {worker}
                client.send(get())
                assert client.read_response().body == body.encode()
        gateway.wait_log("is active (file)", 2)  # The worker serves a change before it has stored it.
        os.kill(worker, signal.SIGKILL)
        eventually(lambda: worker not in children(gateway.process.pid))
        assert gateway.request(get()).body == b"two"
        generations = [
            set(children(gateway.process.pid)),
            edit(f"{{file: {home}/private/page}}", b"page"),
            edit("three", b"three"),  # The workers must lose their copy of the root-only page.
            edit("four", b"four", "server_name: other"),
        ]
        assert len(set.union(*generations)) == 4


@pytest.mark.full
def test_edit_that_workers_refuse_changes_nothing(home: Path, upstream: RawUpstream) -> None:
    settings = (
        f"user: nobody\ncache: {{memory: 128MB}}\nupstreams: {{u: {{targets: ['{upstream.address}']}}}}\n"
        "routes: [{path: /, respond: %s}, {path: /cached, upstream: u, cache: {max_body: %s}}]"
    )
    with running(home, settings % ("old", "1KB")) as gateway:
        gateway.write(settings % ("refused", "16MB"))
        gateway.wait_log("new settings refused")
        assert (gateway.request(get()).body, count_rejected(gateway)) == (b"old", 1)
        gateway.write(settings % ("new", "1KB"))
        eventually(lambda: gateway.request(get()).body == b"new")


@pytest.mark.full
@pytest.mark.parametrize("user", ["user: nobody", ""])
def test_edit_applies_while_an_old_worker_is_draining(home: Path, user: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as backend:
        backend.settimeout(SECONDS)
        settings = (
            f"{user}\ntimeouts: {{drain: 1h}}\ndefaults: {{timeouts: {{first_byte: 1h}}}}\n"
            f"upstreams: {{u: {{targets: '127.0.0.1:{backend.getsockname()[1]}'}}}}\n"
            "routes: [{path: /, respond: BODY}, {path: /slow, upstream: u}]"
        )
        with running(home, settings) as gateway, gateway.connect() as client:
            old = gateway.worker
            client.send(get("/slow"))
            with backend.accept()[0]:
                gateway.process.send_signal(signal.SIGHUP)
                eventually(lambda: old not in serving_workers(gateway), "the old worker drains")
                new = gateway.worker
                gateway.write(settings.replace("BODY", "edited"))
                eventually(lambda: gateway.request(get()).body == b"edited")
                assert gateway.worker == new
