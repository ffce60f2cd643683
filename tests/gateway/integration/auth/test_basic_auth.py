"""Basic auth with files that the real htpasswd writes (G32)."""

import base64
import contextlib
import os
import signal
import subprocess
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from fastcore._internal.jwt import CredentialError
from fastcore_services.gateway.auth.basic_verifier import BasicVerifier
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.reload.htpasswd import refresh_users
from tests.gateway.support.config_api import put
from tests.gateway.support.echo import echo_requests, echoed
from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.processes import children, command_line
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

SCHEMES = "Bm25s"  # The options of htpasswd for bcrypt, apr1, SHA-256, SHA-512 and SHA-1.
PASSWORD = "pä:ss " + "x" * 80


def htpasswd(user: str, password: str = PASSWORD, scheme: str = "B") -> str:
    return subprocess.check_output(["htpasswd", f"-nb{scheme}", user, password], text=True).strip()


def basic(user: str, password: str = PASSWORD) -> str:
    return "Authorization: Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


@pytest.fixture(scope="module")
def users(tmp_path_factory: pytest.TempPathFactory) -> Path:
    file = tmp_path_factory.mktemp("basic") / "htpasswd"
    lines = [htpasswd(scheme, scheme=scheme) for scheme in SCHEMES]
    file.write_text("\r\n".join(["# Staff", "", *lines, htpasswd("zoë") + ":comment", *map(htpasswd, "wxyz")]))
    return file


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], users: Path) -> Iterator[Gateway]:
    with contextlib.closing(RawUpstream().serve(echo_requests)) as upstream:
        yield start_shared_gateway(f"""
# constant: auth.Auth.PENDING_MAX = 16
auth:
  providers:
    staff:
      basic: {{file: {users}, realm: Staff area, users: {{{htpasswd("inline").replace(":", ": ")}}}}}
      headers: {{X-User: sub}}
    keys: {{api_keys: {{header: X-Key, keys: [{{sha256: '{"0" * 64}', subject: a}}]}}}}
upstreams: {{u: {{targets: ['{upstream.address}']}}}}
routes:
- {{path: /, upstream: u, auth: staff, cache: {{default_ttl: 1h}}}}
- {{path: /either, upstream: u, auth: [keys, staff]}}
""")


def hasher_pid(gateway: Gateway) -> int:
    assert gateway.request(get("/", basic(uuid.uuid4().hex))).status == 401
    (pid,) = (pid for pid in children(gateway.worker) if "password_hashes" in command_line(pid))
    return pid


@pytest.mark.parametrize("user", [*SCHEMES, "zoë", "inline"])
def test_only_correct_password_is_accepted(gateway: Gateway, user: str) -> None:
    request = echoed(gateway.request(get("/", basic(user), "X-User: root")))
    assert (request["x-user"], request["authorization"]) == (user.replace("ë", "%C3%AB"), None)
    assert gateway.request(get("/", basic(user, "wrong"))).status == 401


def test_missing_or_invalid_credential_gets_challenge(gateway: Gateway) -> None:
    malformed = [[f"Authorization: Basic {text}"] for text in ("", "!", "a", "YQ==", "/zph")]
    for lines in [], [basic("nobody")], [basic("B", "\0")], [basic("5", "x" * 9000)], [basic("B")] * 2, *malformed:
        response = gateway.request(get("/", *lines))
        assert (response.status, response["www-authenticate"]) == (401, 'Basic realm="Staff area", charset="UTF-8"')
    challenges = gateway.request(get("/either")).fields.all("www-authenticate")
    assert [each.split()[0] for each in challenges] == ["Basic", "ApiKey"]


def test_config_shows_no_hash(gateway: Gateway) -> None:
    assert "$2y$" not in str(gateway.get("/config")[1])


def test_killed_hasher_is_replaced(gateway: Gateway) -> None:
    os.kill(hasher_pid(gateway), signal.SIGKILL)
    assert gateway.request(get("/", basic("x"))).status == 200


def test_flood_of_wrong_passwords_does_not_lock_others_out(gateway: Gateway) -> None:
    assert gateway.request(get("/", basic("B"))).status == 200
    pid = hasher_pid(gateway)
    with contextlib.ExitStack() as stack:
        os.kill(pid, signal.SIGSTOP)
        stack.callback(os.kill, pid, signal.SIGCONT)
        flood = [stack.enter_context(gateway.connect("127.0.0.2")) for _ in range(24)]
        for number, client in enumerate(flood):
            client.send(get("/", basic(f"guess{number}", str(number))))
            assert gateway.request(get("/", basic("B"))).status == 200
        assert gateway.request(get("/either", "X-Key: y")).status == 401
        parked = gateway.metrics()["auth_parked_total"]
        other = stack.enter_context(gateway.connect())
        other.send(get("/", basic("y")))
        eventually(lambda: gateway.metrics()["auth_parked_total"] > parked)
        os.kill(pid, signal.SIGCONT)
        assert other.read_response().status == 200
        assert {client.read_response().status for client in flood} == {401, 503}


def test_queued_password_is_not_hashed_after_client_has_left(gateway: Gateway) -> None:
    pid = hasher_pid(gateway)
    before = gateway.metrics()
    os.kill(pid, signal.SIGSTOP)
    try:
        # The first client leaves last. Otherwise its own password could be skipped, and the second would not be queued.
        clients = [gateway.connect(), gateway.connect()]
        for parked, (client, user) in enumerate(zip(clients, ["blocker", "w"], strict=True), 1):
            client.send(get("/", basic(user)))
            eventually(lambda n=parked: gateway.metrics()["auth_parked_total"] == before["auth_parked_total"] + n)
        for client in reversed(clients):
            client.reset()
        gateway.wait_idle()
    finally:
        os.kill(pid, signal.SIGCONT)
    assert gateway.request(get("/", basic("last"))).status == 401
    assert gateway.metrics()["auth_verified_total"] == before["auth_verified_total"]


def test_rejection_computes_same_kinds_of_hashes_for_every_user(users: Path) -> None:
    loaded = load_settings("g.yaml", text=f"auth: {{providers: {{p: {{basic: {{file: {users}}}}}}}}}", environ={})
    hasher = Mock(**{"matches.return_value": False})
    verifier = BasicVerifier(loaded.settings.auth.providers["p"].basic, hasher)
    for user in *SCHEMES, "nobody":
        with pytest.raises(CredentialError):
            verifier.verify(base64.b64encode(f"{user}:wrong".encode()), 0)
        _, own, decoys = hasher.matches.call_args.args
        assert sorted(each[:2] for each in (own, *decoys) if each) == ["$2", "$5", "$6", "$a", "{S"]


@pytest.mark.parametrize("line", ["bob:hunter2", "hunter2", "bob:{PLAIN}hunter2", "bob:hunter2abcdef", "ann:hunter2"])
def test_unsupported_line_is_reported_without_its_text(tmp_path: Path, line: str) -> None:
    (tmp_path / "users").write_text(f"{htpasswd('ann')}\n{line}\n")
    text = f"auth: {{providers: {{p: {{basic: {{file: {tmp_path}/users}}}}}}}}"
    (problem,) = map(str, load_settings("g.yaml", text=text, environ={}).problems)
    assert "users:2: " in problem and "hunter2" not in problem


def test_reload_invalidates_changed_and_removed_passwords(
    start_gateway: Callable[..., Gateway], tmp_path: Path
) -> None:
    file = tmp_path / "users"
    file.write_text(htpasswd("ann", "old"))
    text = f"auth: {{providers: {{p: {{basic: {{file: {file}}}}}}}}}\nroutes: [{{path: /, respond: ok, auth: p}}]"
    gateway = start_gateway(text, token=True)

    def statuses() -> list[int]:
        return [gateway.request(get("/", basic("ann", password))).status for password in ("old", "new")]

    assert statuses() == [200, 401]
    file.write_text(htpasswd("ann", "new"))
    assert put(gateway, text)[0] == 200
    assert statuses() == [401, 200]
    file.write_text("")
    gateway.process.send_signal(signal.SIGHUP)
    eventually(lambda: statuses() == [401, 401])


@pytest.mark.full
def test_edited_file_applies_without_a_reload(start_gateway: Callable[..., Gateway], tmp_path: Path) -> None:
    file = tmp_path / "users"
    file.write_text(f"{htpasswd('ann')}\n{htpasswd('bob')}\n")
    gateway = start_gateway(
        f"auth: {{providers: {{p: {{basic: {{file: {file}}}}}}}}}\nroutes: [{{path: /, respond: ok, auth: p}}]"
    )

    def accepted() -> list[str]:
        return [user for user in ("ann", "bob") if gateway.request(get("/", basic(user))).status == 200]

    assert accepted() == ["ann", "bob"]
    gateway.write("routes: invalid")
    gateway.wait_log("new settings refused")
    subprocess.run(["htpasswd", "-D", file, "ann"], check=True)
    eventually(lambda: accepted() == ["bob"], "the cached result is not used")
    os.kill(worker := gateway.worker, signal.SIGKILL)
    eventually(lambda: worker not in children(gateway.process.pid))
    assert accepted() == ["bob"]
    file.unlink()
    eventually(lambda: accepted() == [], "a missing file has no users")
    file.write_text(f"bob:hunter2\n{htpasswd('ann')}\n")
    eventually(lambda: accepted() == ["ann"], "only the invalid line is skipped")
    gateway.wait_log("users:1: ")
    assert "hunter2" not in gateway.log_text() and gateway.log_text().count("No such file") == 1


@pytest.mark.parametrize(
    ("line", "expected"),
    [("# Jürgen", {"ann", "bob"}), ("jürgen:{SHA}" + "A" * 27 + "=", {"ann", "bob"}), ("ann:!", {"bob"})],
)
def test_invalid_line_in_an_edit_locks_out_exactly_its_user(tmp_path: Path, line: str, expected: set[str]) -> None:
    (file := tmp_path / "users").touch()
    settings = load_settings(text=f"auth: {{providers: {{p: {{basic: {{file: {file}}}}}}}}}").settings
    file.write_text(f"{line}\n{htpasswd('ann')}\n{htpasswd('bob')}\n", encoding="latin-1")
    assert refresh_users(settings).auth.providers["p"].basic._hashes.keys() == expected


@pytest.mark.full
@pytest.mark.parametrize("obstacle", ["writer", "fifo"])
def test_edit_applies_while_another_file_cannot_be_read(
    start_gateway: Callable[..., Gateway], tmp_path: Path, obstacle: str
) -> None:
    blocked = tmp_path / "blocked"
    edited = tmp_path / "edited"
    for file in blocked, edited:
        file.write_text(htpasswd("ann"))
    gateway = start_gateway(
        f"auth: {{providers: {{a: {{basic: {{file: {blocked}}}}}, b: {{basic: {{file: {edited}}}}}}}}}\n"
        "routes: [{path: /blocked, respond: ok, auth: a}, {path: /edited, respond: ok, auth: b}]"
    )
    with blocked.open("w"):
        gateway.wait_log("open for writing")
        if obstacle == "fifo":
            os.mkfifo(fifo := tmp_path / "fifo")
            fifo.replace(blocked)
            gateway.wait_log("must be a regular file")
        edited.write_text("")
        eventually(lambda: gateway.request(get("/edited", basic("ann"))).status == 401)
        assert gateway.request(get("/blocked", basic("ann"))).status == (200 if obstacle == "writer" else 401)


def test_edit_that_preserves_size_and_modification_time_applies(tmp_path: Path) -> None:
    (file := tmp_path / "users").write_text(htpasswd("ann"))
    before = file.stat()
    settings = load_settings(text=f"auth: {{providers: {{p: {{basic: {{file: {file}}}}}}}}}").settings
    file.write_text(htpasswd("bob"))

    def restore_times() -> bool:
        os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
        return file.stat().st_ctime_ns != before.st_ctime_ns

    eventually(restore_times, "the file system's clock has advanced")
    assert refresh_users(settings).auth.providers["p"].basic._hashes.keys() == {"bob"}
