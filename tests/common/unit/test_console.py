"""The `console` setting, and the forwarding of API requests to an instance that sends whatever a test wants."""

import contextlib
import json
import ssl
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import trustme
from falcon.testing import Result, TestClient

from fastcore_services.common.clients.http import WIRE_BYTES_MAX
from fastcore_services.common.config.console import instance_names
from fastcore_services.common.config.credentials import accepted_values
from fastcore_services.common.control.app import create_control_app
from fastcore_services.common.control.audit import AuditTrail
from fastcore_services.common.control.guard import CLIENT_HEADER, data_plane_auth
from fastcore_services.common.ui import forwarding
from fastcore_services.tasks.config import load_settings
from tests.support.http1 import Message, Wire
from tests.support.upstream import RawUpstream

TOKEN = {"Authorization": "Bearer s3cret"}
JSON = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}"
REMOTE = "192.0.2.7"


class FakeInstance(RawUpstream):
    """Records each request, and sends `response`. With a response of None, it waits until the client leaves."""

    def __init__(self, tls: ssl.SSLContext | None = None):
        super().__init__(tls=tls)
        self.requests: list[Message] = []
        self.response: bytes | None = JSON
        self.serve(self._respond)

    def _respond(self, wire: Wire) -> None:
        self.requests.append(wire.read_request())
        wire.send(self.response or wire.read_rest())


def control_plane(settings: str, audit_log: str = "off") -> Callable[..., Result]:
    """Return a function that sends a request, with its target unchanged, to a control plane with these settings."""
    loaded = load_settings(text=settings, environ={})
    assert loaded.settings, loaded.problems
    plane = Mock(settings=loaded.settings, started=0, not_ready=list, status=dict)
    auth = data_plane_auth(accepted_values(loaded.settings, "password"), None)
    client = TestClient(create_control_app("tasks", plane, [], outer=[AuditTrail(audit_log)], data_plane=auth))

    def send(target: str, method: str = "GET", **options: Any) -> Result:
        options = {"headers": TOKEN, "host": "localhost", **options}
        return client.simulate_request(method, target, extras={"RAW_URI": target}, **options)

    return send


def console_of(url: str, settings: str = "control_token: s3cret", entry: str = "") -> Callable[..., Result]:
    return control_plane(f"console: [{{service: kv, url: '{url}', {entry}}}]\n{settings}")


@pytest.fixture
def instance() -> Iterator[FakeInstance]:
    with contextlib.closing(FakeInstance()) as instance:
        yield instance


@pytest.fixture
def send(instance: FakeInstance) -> Callable[..., Result]:
    return console_of(f"http://{instance.address}")


@pytest.mark.parametrize(
    ("entries", "message"),
    [
        ("{service: kv, url: 'kv:6381'}", "must have the form http://host:port"),
        ("{service: kv, url: 'http://me:s3cret@kv'}", "must not contain credentials"),
        ("{service: kv, url: 'http://kv/admin'}", "without a path"),
        ("{service: kv, url: 'http://kv', name: ../x}", "not a valid name"),
        ("{service: kv, url: 'http://kv', ca_file: ca.pem}", "requires an https URL"),
        ("{service: kv, url: 'https://kv', ca_file: /missing.pem}", "No such file"),
        ("{service: kv, url: 'unix:/run/kv.sock'}", "requires control_token"),
        ("{service: kv, url: 'http://a'}, {service: tasks, url: 'http://b', name: kv}", "also named 'kv'"),
    ],
)
def test_invalid_instance_is_rejected(entries: str, message: str) -> None:
    [problem] = load_settings(text=f"console: [{entries}]", environ={}).problems
    assert message in str(problem) and "s3cret" not in str(problem)


def test_instances_of_one_service_are_numbered() -> None:
    entries = [{"service": service, "url": "http://[::1]"} for service in ("kv", "gateway", "kv")]
    settings = load_settings(environ={"FASTCORE_TASKS_CONSOLE": json.dumps(entries)}).settings
    assert settings and list(instance_names(settings.console)) == ["kv-1", "gateway", "kv-2"]


def test_request_is_forwarded_with_its_encoded_path_token_and_client_address(
    instance: FakeInstance, send: Callable[..., Result]
) -> None:
    headers = {**TOKEN, "Content-Type": "text/plain", "Cookie": "a=b"}
    result = send("/instances/kv/keys/a%2F..%2Fb?x=%20", "POST", headers=headers, body="text", remote_addr=REMOTE)
    assert (result.status_code, result.json) == (200, {})
    [request] = instance.requests
    assert (request.start, request.body) == ("POST /keys/a%2F..%2Fb?x=%20 HTTP/1.1", b"text")
    assert dict(request.fields) == {
        **TOKEN,
        "Content-Type": "text/plain",
        "Content-Length": "4",
        "Host": instance.address,
        CLIENT_HEADER: REMOTE,
        "Forwarded": "for=unknown",
    }


def test_console_does_not_hide_a_proxy_in_front_of_it(instance: FakeInstance) -> None:
    send = console_of(f"http://{instance.address}", "control_hosts: [ops.test]")
    send("/instances/kv/status", headers={"X-Forwarded-For": REMOTE})
    send("/instances/kv/status", host="ops.test")
    assert (instance.requests[0]["X-Forwarded-For"], instance.requests[1]["Forwarded"]) == (REMOTE, "for=unknown")


@pytest.mark.parametrize(
    ("target", "options", "status"),
    [
        ("/instances", {"headers": {}}, 401),
        ("/instances/kv/status", {"headers": {}}, 401),
        ("/instances/kv/readyz", {"headers": {}}, 401),
        ("/instances/kv/page/other.js", {"headers": {}}, 401),
        ("/instances/kv/page/main.js", {"headers": {}, "method": "DELETE"}, 405),
        ("/instances/kv/status", {"host": "attacker.test"}, 421),
        ("/instances/kv/x", {"method": "POST", "headers": {**TOKEN, "Sec-Fetch-Site": "cross-site"}}, 403),
        ("/instances/kv/status", {"headers": {**TOKEN, CLIENT_HEADER: "127.0.0.1"}}, 403),
        ("/instances/kv/x", {"method": "OPTIONS"}, 405),
        ("/instances/kv/x", {"method": "POST", "headers": {**TOKEN, "Transfer-Encoding": "chunked"}}, 411),
        ("/instances/kv/x", {"method": "POST", "headers": {**TOKEN, "Content-Length": str(WIRE_BYTES_MAX + 1)}}, 413),
        ("/instances/other/status", {}, 404),
        ("/instances/kv//attacker.test/", {}, 400),
        ("/instances/kv/../other/status", {}, 400),
        ("/instances/kv/%2e%2E/status", {}, 400),
        ("/instances/kv%2Fstatus", {}, 400),
        ("/instances/%6Bv/status", {}, 400),
        ("/instances/kv/a\\b", {}, 400),
        ("/instances/kv/a HTTP/1.1\r\nX: y", {}, 400),
    ],
)
def test_rejected_request_does_not_reach_the_instance(
    instance: FakeInstance, send: Callable[..., Result], target: str, options: dict[str, Any], status: int
) -> None:
    assert send(target, **options).status_code == status
    assert not instance.wires


def test_console_without_a_token_requires_a_local_client_and_its_data_plane_password(instance: FakeInstance) -> None:
    send = console_of(f"http://{instance.address}", "password: s3cret")
    assert send("/instances/kv/status", remote_addr=REMOTE).status_code == 403
    assert send("/instances/kv/status", headers={}).status_code == 401
    assert not instance.wires
    assert send("/instances/kv/status").status_code == 200


@pytest.mark.parametrize(
    ("client", "status"), [("127.0.0.1", 200), ("unix", 200), (REMOTE, 403), ("", 403), ("x", 403)]
)
def test_instance_without_a_token_serves_only_local_clients_of_a_console(client: str, status: int) -> None:
    assert control_plane("")("/status", headers={CLIENT_HEADER: client}).status_code == status


def test_client_header_cannot_make_a_remote_peer_local() -> None:
    assert control_plane("")("/status", headers={CLIENT_HEADER: "::1"}, remote_addr=REMOTE).status_code == 403


def test_audit_log_has_both_the_console_and_its_client(tmp_path: Path) -> None:
    send = control_plane("control_token: s3cret", str(tmp_path / "audit"))
    send("/status", "POST", headers={**TOKEN, CLIENT_HEADER: REMOTE}, remote_addr="10.0.0.1")
    entry = json.loads((tmp_path / "audit").read_text())
    assert (entry["by"], entry["forwarded_for"]) == ("10.0.0.1", REMOTE)


def test_pages_come_from_the_console_and_need_no_token(instance: FakeInstance, send: Callable[..., Result]) -> None:
    page = send("/instances/kv/", headers={})
    assert '"/instances/kv/page/main.js"' in page.text
    assert "script-src 'self'" in page.headers["Content-Security-Policy"]
    assert "fastcore kv" in send("/instances/kv/page/main.js", headers={}).text
    assert send("/instances/kv", headers={}).headers["Location"] == "/instances/kv/"
    assert not instance.wires


@pytest.mark.parametrize(
    "head",
    [
        b"200 OK\r\nContent-Type: text/html",
        b"404 Not Found\r\nContent-Type: text/javascript",
        b"200 OK\r\nContent-Type: image/svg+xml",
        b"200 OK\r\nContent-Type: text/plain\r\nContent-Type: text/html",
        b"200 OK",
        b"302 Found\r\nContent-Type: text/plain\r\nLocation: /status",
        b"101 Switching Protocols",
        b"200 OK\r\nContent-Type: text/plain\r\nContent-Length: 100",
        b"nonsense",
    ],
)
def test_response_that_is_not_complete_data_is_replaced_by_an_error(
    instance: FakeInstance, send: Callable[..., Result], head: bytes
) -> None:
    instance.response = b"HTTP/1.1 " + head + b"\r\n\r\n<script>"
    result = send("/instances/kv/page/other.js")
    assert result.status_code == 502 and "<script>" not in result.text and "Location" not in result.headers
    assert len(instance.requests) == 1


def test_instance_cannot_set_headers_that_a_browser_acts_on(
    instance: FakeInstance, send: Callable[..., Result]
) -> None:
    instance.response = (
        b"HTTP/1.1 200 OK\r\nContent-Type: text/plain; a=b, text/html\r\nSet-Cookie: a=b\r\nRefresh: 0\r\n"
        b"Access-Control-Allow-Origin: *\r\nLink: </jobs?after=1>; rel=next\r\n\r\ntext"
    )
    headers = send("/instances/kv/jobs").headers
    assert headers["Content-Type"] == "text/plain; charset=utf-8" and headers["X-Content-Type-Options"] == "nosniff"
    assert headers["Link"] == "</instances/kv/jobs?after=1>; rel=next"
    assert not any(name in headers for name in ("Set-Cookie", "Refresh", "Access-Control-Allow-Origin"))


def test_rejected_token_asks_for_a_login_only_if_the_console_has_not_checked_it(
    instance: FakeInstance, send: Callable[..., Result]
) -> None:
    instance.response = JSON.replace(b"200 OK", b"401 Unauthorized")
    result = send("/instances/kv/status")
    assert result.status_code == 403 and "same control_token" in result.json["detail"]
    assert console_of(f"http://{instance.address}", "")("/instances/kv/status").status_code == 401


def test_oversized_and_late_responses_fail_and_release_their_permits(
    instance: FakeInstance, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(forwarding, "CONCURRENT_MAX", 1)
    monkeypatch.setattr(forwarding, "STATUS_SECONDS", 0.05)
    send = console_of(f"http://{instance.address}")
    instance.response = b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n\r\n" + b"x" * WIRE_BYTES_MAX
    assert "longer than" in send("/instances/kv/metrics").json["detail"]
    instance.response = JSON
    assert send("/instances/kv/metrics").status_code == 200
    instance.response = None
    assert [send("/instances/kv/status").status_code for _ in range(2)] == [504, 504]


def test_https_instance_must_have_a_certificate_for_its_name_from_the_ca_file(tmp_path: Path) -> None:
    authority = trustme.CA()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("localhost").configure_cert(context)
    authority.cert_pem.write_to_path(str(tmp_path / "ca.pem"))
    trusted = f"ca_file: {tmp_path}/ca.pem"
    with contextlib.closing(FakeInstance(context)) as instance:
        for host, entry, status in (("localhost", "", 502), ("127.0.0.1", trusted, 502), ("localhost", trusted, 200)):
            send = console_of(f"https://{host}:{instance.port}", entry=entry)
            assert send("/instances/kv/metrics").status_code == status
        assert len(instance.requests) == 1
