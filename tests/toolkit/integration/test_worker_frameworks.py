"""Runs Flask and Django on FastcoreWorker and on gunicorn's gevent worker, and compares what can be observed."""

import os
import random
import re
import ssl
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
import trustme
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import ClientConnection, connect

from tests.support.seeds import SEED
from tests.toolkit.support.gunicorn_server import (
    FASTCORE,
    Client,
    Gunicorn,
    chunks,
    configured,
    request,
    with_crlf_before_error_page,
    without_date,
)

APP = "tests.toolkit.support.framework_apps:app"
SETTINGS = """
    keepalive = 60
    accesslog = "-"
    access_log_format = 'access %({x-id}i)s %(h)s %(u)s "%(r)s" %(s)s %(U)s %(q)s "%(a)s" %({content-type}o)s %(B)s'

    def pre_request(worker, req):
        req.requests_before = worker.nr
        headers = dict(req.headers)
        if "X-EDIT" in headers:
            req.headers = [pair for pair in req.headers if pair[0] != "X-EDIT"] + [("X-ADDED", "by the hook")]
            req.query = "edited"
        if "X-CLOSE" in headers:
            req.force_close()
        if "X-FAIL" in headers:
            raise ValueError("the hook failed")

    def post_request(worker, req, environ, resp):
        headers = [pair for pair in req.headers if pair[0] != "X-ID"]
        seen = [req.method, req.uri, req.path, req.query, req.version, req.scheme, req.req_number, headers]
        seen += [req.peer_addr[0], worker.nr - req.requests_before, environ.get("PATH_INFO")]
        if resp is not None:
            seen += [resp.status, getattr(resp, "status_code", None), resp.headers_sent, resp.response_length]
            seen += [pair for pair in resp.headers if pair[0] != "Date"]
        worker.log.info("hook %s %r", dict(req.headers).get("X-ID"), seen)
"""
FORM = (
    b'--b\r\nContent-Disposition: form-data; name="name"\r\n\r\nvalue\r\n'
    b'--b\r\nContent-Disposition: form-data; name="file"; filename="f"\r\n\r\n' + b"x" * 600_000 + b"\r\n--b--\r\n"
)
# Each case has a method, a path, headers and a body. The path is relative to the framework's prefix.
CASES: dict[str, tuple[str, str, list[str], bytes]] = {
    "environ": ("GET", "environ?a=%20&b", ["User-Agent: test", "X-Two: a", "X-Two: b", "X_Under: c"], b""),
    "user": ("GET", "environ", ["Authorization: Basic YTpi"], b""),
    "forwarded": ("GET", "environ", ["X-Forwarded-Proto: https", "X-Forwarded-For: 192.0.2.1"], b""),
    "head": ("HEAD", "environ", [], b""),
    "close": ("GET", "environ", ["Connection: close"], b""),
    "upgrade that is ignored": ("GET", "stream", ["Connection: Upgrade", "Upgrade: h2c"], b""),
    "body": ("POST", "body", [], b"x" * 100_000),
    "chunked body": ("POST", "body", ["Transfer-Encoding: chunked"], chunks([b"a", b"b" * 5000])),
    "expect": ("POST", "body", ["Expect: 100-continue"], b"body"),
    "expect without reading": ("POST", "stream", ["Expect: 100-continue"], b"body"),
    "upload": ("POST", "form", ["Content-Type: multipart/form-data; boundary=b"], FORM),
    "stream": ("GET", "stream", [], b""),
    "head of stream": ("HEAD", "stream", [], b""),
    "error in stream": ("GET", "stream?fail", [], b""),
    "error": ("GET", "error", [], b""),
    "not found": ("GET", "not/found", [], b""),
    "redirect": ("GET", "redirect", [], b""),
    "file": ("GET", "file", [], b""),
    "file range": ("GET", "file", ["Range: bytes=10-19"], b""),
    "hook edits request": ("POST", "environ", ["X-Edit: 1"], b"body"),
    "hook closes connection": ("GET", "stream", ["X-Close: 1"], b""),
    "hook fails": ("GET", "stream", ["X-Fail: 1"], b""),
    "script name": ("GET", "environ", ["SCRIPT_NAME: /mounted"], b""),
}


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Gunicorn]]:
    with configured(APP, tmp_path_factory.mktemp("frameworks"), SETTINGS, FASTCORE, "gevent") as started:
        yield started


def observe(server: Gunicorn, framework: str, case: str) -> tuple[bytes, bool, str, str]:
    """Return the response, whether the connection stays open, what the hooks saw, and the access log line."""
    method, path, headers, body = CASES[case]
    name = f"{framework}-{case.replace(' ', '-')}"
    target = f"{'/mounted' if case == 'script name' else ''}/{framework}/{path}"
    with Client(server.address) as client:
        client.send(request(method, target, f"X-Id: {name}", *headers, body=body))
        response = client.read_response(method == "HEAD")
        if response.startswith(b"HTTP/1.1 100"):
            response += client.read_response()
        hook = server.wait_for(rf"hook {name} (.*)")[0][1]
        is_open = client.get("/flask/stream").startswith(b"HTTP/1.1 200")
    access = server.wait_for(rf"access {name} (.*)")[0][1]
    if case.startswith("file"):  # gunicorn logs 0 bytes for a file that it sends with sendfile(2).
        access = access.rpartition(" ")[0]
    if case == "hook fails":  # gunicorn logs its own error pages without most of the environ.
        access = access.partition(" 500 ")[0]
    return without_date(response), is_open, hook, access


@pytest.mark.parametrize("case", CASES)
@pytest.mark.parametrize("framework", ["flask", "django"])
def test_response_environ_hooks_and_access_log_match_the_gevent_worker(
    servers: list[Gunicorn], framework: str, case: str
) -> None:
    ours, (response, *rest) = (observe(server, framework, case) for server in servers)
    assert ours == (with_crlf_before_error_page(response), *rest)


@pytest.mark.full
def test_frameworks_respond_alike_on_a_unix_socket_without_hooks(tmp_path: Path) -> None:
    seen = []
    for worker_class in (FASTCORE, "gevent"):
        with Gunicorn(APP, "--keep-alive", "60", bind=f"unix:{tmp_path}/socket", worker_class=worker_class) as server:
            responses = []
            for framework in ("flask", "django"):
                for case in ("environ", "forwarded", "head", "chunked body", "upload", "stream", "redirect", "file"):
                    method, path, headers, body = CASES[case]
                    with Client(server.address) as client:
                        client.send(request(method, f"/{framework}/{path}", *headers, body=body))
                        responses.append(without_date(client.read_response(method == "HEAD")))
        seen.append(responses)
    assert seen[0] == seen[1]


@pytest.mark.parametrize("kind", ["204", "302", "chunked", "large"])
def test_response_is_complete_before_close_blocks_the_process(
    servers: list[Gunicorn], tmp_path: Path, kind: str
) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    with Client(servers[0].address) as client:
        try:
            response = client.get(f"/block_on_close/{kind}?pipe={pipe}")
        finally:
            pipe.write_bytes(b"")
    assert response.endswith(b"x" * 20_000_000 if kind == "large" else b"\r\n\r\n")


# --- WebSockets ---

Endpoint = tuple[Gunicorn, ssl.SSLContext | None]


@pytest.fixture(
    scope="module",
    params=["plain", pytest.param("tls", marks=pytest.mark.full), pytest.param("ca_certs", marks=pytest.mark.full)],
)
def endpoint(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Endpoint]:
    """A server without TLS, one with the C server's TLS, and one with gunicorn's TLS."""
    if request.param == "plain":
        yield request.getfixturevalue("servers")[0], None
        return
    directory = tmp_path_factory.mktemp("tls")
    authority = trustme.CA()
    context = ssl.create_default_context()
    authority.configure_trust(context)
    pem = directory / "server.pem"
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    # The websockets client can lose a race between its two threads when TLS 1.3 session tickets arrive.
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    settings = f"certfile = '{pem}'\n" + (f"ca_certs = '{pem}'" if request.param == "ca_certs" else "")
    with configured(APP, directory, settings, FASTCORE) as (server,):
        yield server, context
        assert ("slower HTTP code" in server.log_text()) == (request.param == "ca_certs")
        assert "Traceback" not in server.log_text()


def open_websocket(endpoint: Endpoint, path: str) -> ClientConnection:
    server, context = endpoint
    url = server.url.replace("http", "wss" if context else "ws") + path
    return connect(url, ssl=context, open_timeout=60, compression=None, proxy=None)


def test_flask_sock_echoes_messages_and_closes_with_its_code(endpoint: Endpoint) -> None:
    messages: list[str | bytes] = ["text", *(random.Random(SEED).randbytes(size) for size in (1, 70_000, 900_000))]
    with open_websocket(endpoint, "/echo") as websocket:
        for message in messages:
            websocket.send(message)
            assert websocket.recv(20) == message
        websocket.send("close")
        with pytest.raises(ConnectionClosed, match="received 4000"):
            websocket.recv(20)


def test_flask_socketio_acknowledges_an_event_over_a_websocket(endpoint: Endpoint) -> None:
    with open_websocket(endpoint, "/socket.io/?EIO=4&transport=websocket") as websocket:
        assert str(websocket.recv(20)).startswith('0{"sid"')
        websocket.send("40")
        assert str(websocket.recv(20)).startswith('40{"sid"')
        websocket.send('421["double",21]')
        assert websocket.recv(20) == "431[42]"


def test_request_ends_without_an_error_when_a_websocket_client_disconnects(servers: list[Gunicorn]) -> None:
    name = uuid.uuid4().hex
    upgrade = ["Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", f"X-Id: {name}"]
    server = servers[0]
    with Client(server.address) as client:
        assert client.get("/echo", *upgrade, "Sec-WebSocket-Key: " + "A" * 22 + "==").startswith(b"HTTP/1.1 101")
    server.wait_for(f"hook {name}")
    assert not re.search(f"Error handling request GET /echo|access {name}", server.log_text())
