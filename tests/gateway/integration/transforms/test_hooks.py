"""Python request and response hooks. The hooks under test are in hook_functions.py."""

import gzip
import json
import os
import socket
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from fastcore.hooks import Headers
from fastcore_services.gateway.config import load_settings
from tests.gateway.support.http2_frames import Client, request
from tests.gateway.support.process import HOOKS_DIRECTORY, Gateway
from tests.support.http1 import Message, Wire, build_response, get
from tests.support.issuers import ISSUER, Issuer, bearer, make_token
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually

ROUTES = {
    "mark": "{on_request: hook_functions:mark}",
    "move": "{on_request: hook_functions:move}",
    "look": "{on_request: hook_functions:noop, request_body: 1MB}",
    "refuse": "{on_request: hook_functions:refuse}",
    "shout": "{on_request: hook_functions:uppercase_body, request_body: 100KB}",
    "grow": "{on_request: hook_functions:grow, request_body: 100KB}",
    "json": "{on_request: hook_functions:add_field, request_body: 100KB}",
    "sign": "{on_response: hook_functions:sign}",
    "rewrite": "{on_response: hook_functions:rewrite, response_body: 1MB}",
    "both": "{on_request: hook_functions:mark, on_response: hook_functions:sign}",
    "failing": "{on_request: hook_functions:fail}",
    "failing-response": "{on_response: hook_functions:fail}",
    "failing-body": "{on_request: hook_functions:fail, request_body: 100KB}",
    "passing": "{on_request: hook_functions:fail, on_failure: pass}",
    "passing-body": "{on_request: hook_functions:fail, on_failure: pass, request_body: 100KB}",
    "passing-response": "{on_response: hook_functions:fail, on_failure: pass, response_body: 1MB}",
    "slow": "{on_request: hook_functions:wait, timeout: 100ms}",
    "pause": "{on_request: hook_functions:pause}",
    "pause-response": "{on_response: hook_functions:pause}",
    "read-body": "{on_request: hook_functions:read_body}",
    "inject": "{on_request: hook_functions:inject}",
    "smuggle": "{on_request: hook_functions:smuggle}",
    "change-method": "{on_request: hook_functions:change_method}",
    "inject-path": "{on_request: hook_functions:inject_path}",
    "nonsense": "{on_request: hook_functions:return_nonsense}",
}


class Origin:
    """An upstream that sends `response` to every request and records the requests."""

    def __init__(self) -> None:
        self.response = build_response()
        self.requests: list[Message] = []
        self.raw = RawUpstream().serve(self._serve)

    def _serve(self, wire: Wire) -> None:
        while True:
            forwarded = wire.read_request()
            self.requests.append(forwarded)
            head, mark, _ = self.response.partition(b"\r\n\r\n")
            wire.send(head + mark if forwarded.start.startswith("HEAD") else self.response)
            wire.discard_read()
            if b"Connection: close" in head:
                return


@pytest.fixture(scope="module")
def origin() -> Iterator[Origin]:
    origin = Origin()
    yield origin
    origin.raw.close()


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], origin: Origin) -> Gateway:
    routes = "".join(
        f"  - {{path: /{name}, upstream: u, hooks: {hooks}, rewrite: {{strip_prefix: /{name}}}}}\n"
        for name, hooks in ROUTES.items()
    )
    return start_shared_gateway(
        f"access_log: '-'\nhooks: {{directory: {HOOKS_DIRECTORY}}}\nupstreams: {{u: {{targets: ['{origin.raw.address}']}}}}\n"
        f"routes:\n  - {{path: /plain, upstream: u}}\n{routes}"
    )


@pytest.fixture(autouse=True)
def reset_origin(origin: Origin) -> None:
    origin.response = build_response()
    origin.requests.clear()


def post(path: str, body: bytes, *lines: str) -> bytes:
    return get(path, f"Content-Length: {len(body)}", *lines, method="POST") + body


def chunked(path: str, *pieces: bytes) -> bytes:
    coded = b"".join(b"%x\r\n%s\r\n" % (len(piece), piece) for piece in (*pieces, b""))
    return get(path, "Transfer-Encoding: chunked", method="POST") + coded


def test_request_hook_can_change_headers(gateway: Gateway, origin: Origin) -> None:
    response = gateway.request(get("/mark/a", "X-Secret: s", "x-twice: 0"))
    assert response.body == b"ok"
    (request,) = origin.requests
    assert request["x-marked"] == "GET /a 127.0.0.1 None"
    assert request["x-secret"] is None
    assert request.fields.all("x-twice") == ["0", "1", "2"]
    assert request["via"] == "1.1 fastcore"


def test_request_hook_can_change_path_and_query(gateway: Gateway, origin: Origin) -> None:
    assert gateway.request(get("/move/a?old=1")).status == 200
    assert origin.requests[0].target == "/moved/a?a=1&b=%20"


def test_request_hook_can_respond_without_upstream(gateway: Gateway, origin: Origin) -> None:
    with gateway.connect() as wire:
        wire.send(get("/refuse/no"))
        response = wire.read_response()
        assert (response.status, response.body, response["x-why"]) == (403, b"not you\n", "because")
        assert response["content-type"] == "text/plain; charset=utf-8"
        wire.send(get("/refuse/no", method="HEAD"))
        response = wire.read_response("HEAD")
        assert (response.status, response["content-length"]) == (403, "8")
        wire.send(get("/refuse/empty"))
        assert wire.read_response().status == 204
        assert origin.requests == []
        wire.send(get("/refuse/yes"))
        assert wire.read_response().body == b"ok"
    assert gateway.access_of("/refuse/no")["status"] == 403


@pytest.mark.parametrize("size", [0, 1, 1000, 90_000])
def test_request_hook_can_replace_body(gateway: Gateway, origin: Origin, size: int) -> None:
    body = (b"abcdefghij" * (size // 10 + 1))[:size]
    with gateway.connect() as wire:
        for sent in (
            post("/shout/", body),
            chunked("/shout/", body[:5], body[5:]) if size > 5 else post("/shout/", body),
        ):
            wire.send(sent)
            assert wire.read_response().body == b"ok"
            request = origin.requests.pop()
            assert request.body == body.upper()
            assert (request["content-length"], request["transfer-encoding"]) == (str(size), None)
    if size:
        assert gateway.request(post("/grow/", body[:1000])).status == 200
        assert origin.requests.pop().body == body[:1000] * 100


def test_request_hook_can_edit_json_body(gateway: Gateway, origin: Origin) -> None:
    assert gateway.request(post("/json/", b'{"a": [1, 2]}', "Content-Type: application/json")).status == 200
    assert json.loads(origin.requests[0].body) == {"a": [1, 2], "added": "ü"}
    assert gateway.request(post("/json/", b"{")).status == 500


def test_body_buffered_for_hook_is_forwarded_unchanged(gateway: Gateway, origin: Origin) -> None:
    body = os.urandom(200_000)
    assert gateway.request(post("/look/", body)).status == 200
    assert origin.requests.pop().body == body
    assert gateway.request(chunked("/look/", body[:70_000], body[70_000:])).status == 200
    assert origin.requests.pop().body == body
    with gateway.connect() as wire:  # The gateway sends 100 Continue itself, because the hook needs the body.
        wire.send(get("/look/", "Content-Length: 5", "Expect: 100-continue", method="POST"))
        assert wire.read_head().status == 100
        wire.send(b"hello")
        assert wire.read_response().body == b"ok"
    assert origin.requests.pop().body == b"hello"


def test_body_above_hook_limit_is_rejected(gateway: Gateway, origin: Origin) -> None:
    assert gateway.request(post("/shout/", bytes(200_000))).status == 413
    assert gateway.request(chunked("/shout/", bytes(60_000), bytes(60_000))).status == 413
    assert origin.requests == []
    origin.response = build_response(bytes(2_000_000))
    response = gateway.request(get("/rewrite/"))
    assert (response.status, response.problem["type"]) == (500, "urn:fastcore:problem:hook-failed")


def test_response_hook_can_change_status_and_headers(gateway: Gateway, origin: Origin) -> None:
    body = os.urandom(500_000)
    head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
    for reply in (build_response(b""), build_response(b"short"), build_response(body), head + b"3\r\nabc\r\n0\r\n\r\n"):
        origin.response = reply
        response = gateway.request(get("/sign/"))
        assert response["x-signed"] == "200 127.0.0.1"
        assert response.body in (b"", b"short", body, b"abc")
    origin.response = b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nto the end"
    assert gateway.request(get("/sign/")).body == b"to the end"
    origin.response = build_response(b"tea", "X-Teapot: 1")
    response = gateway.request(get("/sign/"))
    assert (response.status, response.body) == (418, b"tea")
    origin.response = build_response(b"12345")
    response = gateway.request(get("/sign/", method="HEAD"), "HEAD")
    assert (response["x-signed"], response["content-length"]) == ("200 127.0.0.1", "5")


@pytest.mark.parametrize("framing", ["length", "chunked", "close"])
def test_response_hook_can_replace_body(gateway: Gateway, origin: Origin, framing: str) -> None:
    body = b"a secret " * 20_000
    if framing == "length":
        origin.response = build_response(body)
    elif framing == "chunked":
        pieces = b"".join(b"%x\r\n%s\r\n" % (len(piece), piece) for piece in (body[:7], body[7:], b""))
        origin.response = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + pieces
    else:
        origin.response = b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n" + body
    with gateway.connect() as wire:
        for _ in range(2):
            wire.send(get("/rewrite/"))
            response = wire.read_response()
            assert response.body == body.replace(b"secret", b"******")
            assert response["x-length"] == response["content-length"] == str(len(body))
    origin.response = build_response(b"")
    assert gateway.request(get("/rewrite/")).body == b""


def test_request_and_response_hooks_run_for_http2_client(gateway: Gateway, origin: Origin) -> None:
    with Client(gateway.connect()) as client:
        response = client.get("/both/a")
        assert response["x-signed"] == "200 127.0.0.1"
        stream = client.send_request(request("/shout/", method="POST"), ends=False)
        client.body(stream, b"abc" * 20_000)
        assert client.read_response(stream).body == b"ok"
    assert origin.requests[1].body == b"ABC" * 20_000


@pytest.mark.parametrize(
    "path",
    [
        "failing",
        "failing-body",
        "failing-response",
        "read-body",
        "inject",
        "smuggle",
        "inject-path",
        "nonsense",
        "change-method",
    ],
)
def test_failing_hook_gives_500(gateway: Gateway, origin: Origin, path: str) -> None:
    response = gateway.request(post(f"/{path}/", b"body"))
    assert (response.status, response.problem["type"]) == (500, "urn:fastcore:problem:hook-failed")
    assert len(origin.requests) == (path == "failing-response")
    assert gateway.access_of(f"/{path}/")["error"] == "hook"
    assert gateway.request(get("/plain")).status == 200


@pytest.mark.parametrize("path", ["passing", "passing-body", "passing-response"])
def test_request_succeeds_despite_a_failing_hook_if_the_route_is_set_to_ignore_hook_failures(
    gateway: Gateway, origin: Origin, path: str
) -> None:
    body = os.urandom(50_000)
    for sent in (post(f"/{path}/", body), chunked(f"/{path}/", body[:9], body[9:]), chunked(f"/{path}/")):
        assert gateway.request(sent).body == b"ok"
        assert origin.requests.pop().body in (body, b"")
    origin.response = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n"
    with gateway.connect() as wire:
        for _ in range(2):
            wire.send(get(f"/{path}/"))
            assert wire.read_response().body == b"abcde"


def test_hook_timeout_gives_500_and_is_counted(gateway: Gateway, origin: Origin) -> None:
    before = gateway.metrics()['hook_failures_total{reason="timeout"}']
    began = time.monotonic()
    assert gateway.request(get("/slow/")).status == 500
    assert time.monotonic() - began < 10
    assert origin.requests == []
    eventually(lambda: gateway.metrics()['hook_failures_total{reason="timeout"}'] == before + 1)


@pytest.fixture
def gate() -> Iterator[socket.socket]:
    """Yield the listener that the `pause` hook connects to. The hook resumes when its connection is closed."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(SECONDS)
        yield listener


def gate_header(gate: socket.socket) -> str:
    return f"X-Gate: {gate.getsockname()[1]}"


def test_waiting_hook_does_not_block_other_requests(gateway: Gateway, origin: Origin, gate: socket.socket) -> None:
    """Each hook call runs in its own greenlet."""
    origin.response = build_response(b"ok", gate_header(gate))
    with gateway.connect() as one, gateway.connect() as two, gateway.connect() as plain:
        one.send(get("/pause/", gate_header(gate)))
        two.send(get("/pause-response/"))
        with gate.accept()[0], gate.accept()[0]:  # Both hooks are now waiting.
            plain.send(get("/plain"))
            assert plain.read_response().status == 200
            assert one.received == two.received == b""
        assert one.read_response().status == two.read_response().status == 200


@pytest.mark.parametrize("path", ["pause", "pause-response", "look"])
def test_client_disconnect_during_a_hook_does_not_leave_the_request_in_flight(
    gateway: Gateway, origin: Origin, gate: socket.socket, path: str
) -> None:
    origin.response = build_response(b"ok", gate_header(gate))
    with gateway.connect() as wire:
        if path == "look":
            wire.send(get("/look/", "Content-Length: 100", method="POST") + b"half")
            wire.reset()
        else:
            wire.send(get(f"/{path}/", gate_header(gate)))
            with gate.accept()[0]:
                wire.reset()
                gateway.wait_idle()
    gateway.wait_idle()
    assert gateway.request(get("/plain")).status == 200


def test_target_disconnect_during_response_hook_truncates_response(
    start_gateway: Callable[..., Gateway], make_upstream: Any, gate: socket.socket
) -> None:
    """The client receives the partial body, followed by a connection reset."""
    upstream = make_upstream()
    gateway = start_gateway(
        f"hooks: {{directory: {HOOKS_DIRECTORY}}}\nupstreams: {{u: {{targets: ['{upstream.address}']}}}}\n"
        "routes: [{path: /, upstream: u, hooks: {on_response: 'hook_functions:pause'}}]\n"
    )
    with gateway.connect() as wire:
        wire.send(get())
        with upstream.accept() as target:
            target.read_request()
            head = f"HTTP/1.1 200 OK\r\n{gate_header(gate)}\r\nContent-Length: 100\r\n\r\n"
            target.send(head.encode() + b"half")
            function = gate.accept()[0]
        function.close()
        assert wire.read_head().status == 200
        assert wire.read(4) == b"half"
        assert wire.was_reset()


def test_route_without_hooks_makes_no_hook_calls(gateway: Gateway) -> None:
    gateway.wait_idle()
    before = gateway.metrics()["hook_calls_total"]
    for _ in range(100):
        gateway.request(get("/plain"))
    assert gateway.metrics()["hook_calls_total"] == before
    gateway.request(get("/both/"))
    eventually(lambda: gateway.metrics()["hook_calls_total"] == before + 2)


def test_only_the_address_beyond_its_share_of_pending_hook_calls_gets_503(
    start_gateway: Callable[..., Gateway], origin: Origin, gate: socket.socket
) -> None:
    gateway = start_gateway(
        "# constant: hooks.HookSettings.PENDING_MAX = 4\n"
        f"hooks: {{directory: {HOOKS_DIRECTORY}}}\nupstreams: {{u: {{targets: ['{origin.raw.address}']}}}}\n"
        "routes: [{path: /, upstream: u, hooks: {on_request: 'hook_functions:pause'}}]\n"
    )
    with gateway.connect() as one, gateway.connect() as two, gateway.connect() as three:
        for wire in (one, two, three):
            wire.send(get("/", gate_header(gate)))
        with gate.accept()[0], gate.accept()[0], gate.accept()[0], gateway.connect("127.0.0.2") as other:
            assert gateway.request(get("/", gate_header(gate))).status == 503
            other.send(get("/", gate_header(gate)))
            gate.accept()[0].close()
            assert other.read_response().status == 200
        assert {wire.read_response().status for wire in (one, two, three)} == {200}
        one.send(get("/", gate_header(gate)))
        gate.accept()[0].close()
        assert one.read_response().status == 200


def test_hook_sees_authenticated_user(start_gateway: Callable[..., Gateway], origin: Origin) -> None:
    issuer = Issuer()
    gateway = start_gateway(
        f"hooks: {{directory: {HOOKS_DIRECTORY}}}\nauth: {{providers: {{m: {{jwt: {{issuer: '{ISSUER}', audience: api, jwks_url: '{issuer.url}'}}}}}}}}\n"
        f"upstreams: {{u: {{targets: ['{origin.raw.address}'], retries: {{attempts: 0}}}}}}\n"
        "routes: [{path: /, upstream: u, auth: m, hooks: {on_request: 'hook_functions:mark'}}]\n"
    )
    token = make_token(iss=ISSUER, aud="api", sub="alice")
    assert gateway.request(get("/", bearer(token))).status == 200
    assert origin.requests[0]["x-marked"] == "GET / 127.0.0.1 alice"
    issuer.close()


def test_json_transforms_run_after_the_request_hook_and_before_the_response_hook(
    start_gateway: Callable[..., Gateway], origin: Origin
) -> None:
    """Request hooks run before the JSON transform, and response hooks after it."""
    gateway = start_gateway(
        f"hooks: {{directory: {HOOKS_DIRECTORY}}}\nupstreams: {{u: {{targets: ['{origin.raw.address}']}}}}\nroutes:\n"
        "  - path: /\n    upstream: u\n    request_json: {remove: /secret, set: {/from: gateway}, max_bytes: 1KB}\n"
        "    response_json: {project: [/id, /name], rename: {/name: label}}\n"
        "    hooks: {on_request: 'hook_functions:add_field', on_response: 'hook_functions:sign'}\n"
    )
    kind = "Content-Type: application/json"
    origin.response = build_response(b'{"id": 1, "name": "x", "hidden": true}', kind)
    response = gateway.request(post("/", b'{"secret": 1, "a": 2}', kind))
    assert json.loads(origin.requests[0].body) == {"a": 2, "added": "ü", "from": "gateway"}
    assert json.loads(response.body) == {"id": 1, "label": "x"}
    assert response["x-signed"] == "200 127.0.0.1"
    origin.response = build_response(b"no json", "Content-Type: text/plain")
    assert gateway.request(post("/", b'{"a": 2}', kind)).body == b"no json"
    origin.response = build_response(b"no json", kind)
    assert gateway.request(post("/", b'{"a": 2}', kind)).status == 500
    origin.response = build_response(gzip.compress(b'{"id": 1, "hidden": true}'), kind, "Content-Encoding: gzip")
    response = gateway.request(post("/", b'{"a": 2}', kind, "Accept-Encoding: gzip, br"))
    assert origin.requests[-1]["accept-encoding"] == "identity", "the gateway must request an uncompressed body"
    assert (response.body, response["content-encoding"]) == (b'{"id":1}', None)
    origin.response = build_response(b"\x8b", kind, "Content-Encoding: br")
    assert gateway.request(post("/", b'{"a": 2}', kind)).status == 500, (
        "a body that cannot be decoded must not bypass the transform"
    )
    assert gateway.request(post("/", b'{"a": "' + b"x" * 2000 + b'"}', kind)).status == 413


@pytest.mark.parametrize(
    ("route", "message"),
    [
        ("{}", "must set on_request, on_response or both"),
        ("{on_request: nowhere:f}", "No module named 'nowhere'"),
        ("{on_request: 'hook_functions:nothing'}", "has no function nothing"),
        ("{on_request: 'hook_functions:not_callable'}", "has no function not_callable"),
        ("{on_request: mark}", "must have the form module:function"),
        ("{on_request: 'hook_functions:mark', response_body: 1KB}", "no effect without the corresponding hook"),
        ("{on_response: 'hook_functions:sign'}, cache: {default_ttl: 1m}", "cannot be combined with `cache`"),
    ],
)
def test_invalid_hook_settings_are_rejected(route: str, message: str) -> None:
    text = (
        f"hooks: {{directory: {HOOKS_DIRECTORY}}}\ncache: {{memory: 16MB}}\nupstreams: {{u: {{targets: ['127.0.0.1:1']}}}}\n"
        f"routes: [{{path: /, upstream: u, hooks: {route}}}]\n"
    )
    problems = [str(problem) for problem in load_settings("x.yaml", text=text, environ={}).problems]
    assert len(problems) == 1 and message in problems[0], problems


def test_error_for_an_invalid_header_names_the_header_without_revealing_its_value() -> None:
    with pytest.raises(ValueError, match="Authorization") as error:
        Headers().add("Authorization", "hunter2\n")
    assert "hunter2" not in str(error.value)
