"""Tests FastcoreWorker under gunicorn for PEP 3333 compliance and for parity with gunicorn's gevent worker."""

import contextlib
import hashlib
import re
import resource
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.ports import free_ports
from tests.support.processes import children
from tests.support.sanitizers.environment import ASAN
from tests.support.waiting import eventually
from tests.toolkit.support.gunicorn_server import (
    FASTCORE,
    Client,
    Gunicorn,
    body_of,
    chunks,
    request,
    with_crlf_before_error_page,
    without_date,
)
from tests.toolkit.support.wsgi_apps import FILE_BYTES

APP = "tests.toolkit.support.wsgi_apps:app"
CHUNKED = "Transfer-Encoding: chunked"


@pytest.fixture(scope="module")
def fastcore_server() -> Iterator[Gunicorn]:
    with Gunicorn(APP, "--keep-alive", "20") as server:
        yield server


@pytest.fixture(scope="module")
def gevent_server() -> Iterator[Gunicorn]:
    with Gunicorn(APP, "--keep-alive", "20", worker_class="gevent") as server:
        yield server


@pytest.fixture
def client(fastcore_server: Gunicorn) -> Iterator[Client]:
    with Client(fastcore_server.address) as connection:
        yield connection


# --- Parity with the gevent worker ---

PARITY_CASES = {
    "hello": request("GET", "/hello"),
    "falcon": request("GET", "/falcon"),
    "falcon 404": request("GET", "/falcon/nope"),
    "falcon 405": request("DELETE", "/falcon"),
    "falcon options": request("OPTIONS", "/falcon"),
    "falcon head": request("HEAD", "/falcon"),
    "falcon post": request("POST", "/falcon", body=b"posted"),
    "head": request("HEAD", "/hello"),
    "head of unknown length": request("HEAD", "/several"),
    "list": request("GET", "/several"),
    "generator": request("GET", "/generator"),
    "lazy": request("GET", "/lazy"),
    "status of a str subclass": request("GET", "/enum_status"),
    "socket timeout": request("POST", "/socket_timeout", body=b"body"),
    "write callable": request("GET", "/writer"),
    "nothing": request("GET", "/empty"),
    "204": request("GET", "/no_content"),
    "304": request("GET", "/not_modified"),
    "hop by hop fields": request("GET", "/hop_by_hop"),
    "websocket fields": request("GET", "/websocket_fields"),
    "too many bytes": request("GET", "/too_many"),
    "latin-1 in the head": request("GET", "/latin1"),
    "exc_info before the head": request("GET", "/lazy") + request("GET", "/hello"),
    "early hints": request("GET", "/hints"),
    "early hints 1.0": request("GET", "/hints", version="1.0"),
    "1.0": request("GET", "/hello", version="1.0"),
    "1.0 of unknown length": request("GET", "/several", version="1.0"),
    "1.0 keep-alive": request("GET", "/hello", "Connection: keep-alive", version="1.0"),
    "1.0 keep-alive of unknown length": request("GET", "/several", "Connection: keep-alive", version="1.0"),
    "close": request("GET", "/hello", "Connection: close"),
    "close, chunked": request("GET", "/several", "Connection: Close"),
    "echo": request("POST", "/echo", body=b"some bytes"),
    "echo chunked": request("POST", "/echo", CHUNKED, body=chunks([b"some ", b"bytes", b"x" * 5000])),
    "lines": request("POST", "/lines", body=b"first\nsecond\n\nlast without end"),
    "digest": request("POST", "/digest?1,7,100", body=b"0123456789" * 1000),
    "unread": request("POST", "/unread", body=b"not read"),
    "unread chunked": request("POST", "/unread", CHUNKED, body=chunks([b"not", b"read"])),
    "file": request("GET", "/file"),
    "file in memory": request("GET", "/file?memory"),
    "file from the middle": request("GET", "/file?offset"),
    "file of unknown length": request("GET", "/file?chunked"),
    "file cut by Content-Length": request("GET", "/file?short"),
    "file head": request("HEAD", "/file"),
    "one megabyte": request("GET", "/big?1000000"),
    "raises": request("GET", "/raises"),
    "raises after start_response": request("GET", "/started_twice"),
    "raises in the middle": request("GET", "/raises_late"),
    "not bytes": request("GET", "/bad_field?crlf"),
    "bad field name": request("GET", "/bad_field?name"),
    "empty field name": request("GET", "/bad_field?empty"),
    "bytes value": request("GET", "/bad_field?bytes"),
    "wide value": request("GET", "/bad_field?wide"),
    "nul value": request("GET", "/bad_field?nul"),
    "bad length": request("GET", "/bad_field?length"),
    "bad status": request("GET", "/bad_field?x=20%20OK"),
    "status alone": request("GET", "/bad_field?x=299"),
    "never started": request("GET", "/never_started"),
    "already handled": request("GET", "/own_response", "Connection: close"),
    "unknown method": request("BREW", "/hello"),
    "lower-case method": request("get", "/hello"),
    "repeated Content-Type": request("GET", "/hello", "Content-Type: a/b", "Content-Type: c/d"),
}


@pytest.mark.parametrize("raw_request", PARITY_CASES.values(), ids=PARITY_CASES.keys())
def test_response_bytes_match_gunicorns_gevent_worker(
    fastcore_server: Gunicorn, gevent_server: Gunicorn, raw_request: bytes
) -> None:
    responses = []
    for server in (fastcore_server, gevent_server):
        with Client(server.address) as connection:
            connection.send(raw_request)
            # A second request shows whether the connection is in the same state afterwards.
            head_only = raw_request.startswith(b"HEAD")
            response = connection.read_response(head_only)
            if response.startswith(b"HTTP/1.1 103"):
                response += connection.read_response()
            if b"Connection: close" in response or (
                not response.endswith(b"\r\n0\r\n\r\n") and b"chunked\r\n" in response and not head_only
            ):
                response += connection.rest()
            else:
                connection.send(request("GET", "/hello", "Connection: close"))
                response += connection.rest()
            responses.append(without_date(response))
    assert responses[0] == with_crlf_before_error_page(responses[1])


ENVIRONS = {
    "plain": request("GET", "/env"),
    "query": request("GET", "/env?a=b&c=%20"),
    "empty query": request("GET", "/env?"),
    "quoted path": request("GET", "/env/%7Euser/%E2%82%AC/%2F/%zz/%"),
    "double slash": request("GET", "//env//x"),
    "absolute form": request("GET", "http://other:81/env?x=y"),
    "asterisk": request("OPTIONS", "*"),
    "fields": request("GET", "/env", "Accept: */*", "X-Two: a", "x-two: b", "X-EMPTY:", "X-Spaced: \t padded \t"),
    "latin-1 value": request("GET", "/env", "X-Name: caf\xe9"),
    "underscore dropped": request("GET", "/env", "X_Under: a", "X-Under: b"),
    "script name": request("GET", "/env/rest", "SCRIPT_NAME: /env"),
    "path info": request("GET", "/env", "PATH_INFO: /forged"),
    "body fields": request("POST", "/env", "Content-Type: text/x", body=b"x"),
    "chunked": request("POST", "/env", CHUNKED, body=chunks([b"x"])),
    "scheme": request("GET", "/env", "X-Forwarded-Proto: https"),
    "scheme not https": request("GET", "/env", "X-Forwarded-Proto: ftp"),
    "1.0 without host": b"GET /env HTTP/1.0\r\n\r\n",
    "proxy": request("GET", "/env", "X-Forwarded-For: 1.2.3.4", "Proxy: evil"),
}


def environ_lines(server: Gunicorn, raw_request: bytes) -> list[str]:
    with Client(server.address) as connection:
        connection.send(raw_request)
        response = connection.read_response()
    assert re.match(rb"HTTP/1.[01] 200 ", response), response
    text = re.sub(rb"(?m)^[0-9A-F]+\r\n|\r\n0\r\n\r\n$", b"", body_of(response)).decode("latin-1")
    return [line for line in text.split("\n") if not line.startswith(("REMOTE_PORT=", "SERVER_PORT="))]


@pytest.mark.parametrize("raw_request", ENVIRONS.values(), ids=ENVIRONS.keys())
def test_wsgi_environ_matches_gunicorns_gevent_worker(
    fastcore_server: Gunicorn, gevent_server: Gunicorn, raw_request: bytes
) -> None:
    assert environ_lines(fastcore_server, raw_request) == environ_lines(gevent_server, raw_request)


def test_environ_has_joined_cookies_addresses_and_raw_uri(fastcore_server: Gunicorn, client: Client) -> None:
    text = client.get("/env", "Cookie: a=1", "Cookie: b=2").decode("latin-1")
    assert "HTTP_COOKIE='a=1; b=2'" in text
    assert "REMOTE_ADDR='127.0.0.1'" in text
    assert f"REMOTE_PORT='{client.sock.getsockname()[1]}'" in text
    assert f"SERVER_PORT='{fastcore_server.address[1]}'" in text
    assert "wsgi.multithread=True" in text
    assert "RAW_URI='/env'" in text


@pytest.mark.parametrize("value", ["", "1", "12"])
def test_environ_joins_identical_values_of_repeated_header(client: Client, value: str) -> None:
    text = client.get("/env", f"X-Twice: {value}", f"X-Twice: {value}").decode("latin-1")
    assert f"HTTP_X_TWICE='{value},{value}'" in text


def test_unix_socket_environ_matches_gevent_worker(tmp_path: Path) -> None:
    raw_requests = [request("GET", "/env", f"X: {i}") for i in range(2)]
    raw_requests += [b"GET /env HTTP/1.1\r\nHost: named:99\r\n\r\n", b"GET /env HTTP/1.0\r\n\r\n"]
    seen = []
    for worker_class in (FASTCORE, "gevent"):
        with Gunicorn(APP, bind=f"unix:{tmp_path}/socket", worker_class=worker_class) as server:
            seen.append([environ_lines(server, raw_request) for raw_request in raw_requests])
    assert seen[0] == seen[1]


INVALID_REQUESTS = {
    "not http": (b"hello there\r\n\r\n", 400),
    "http/2": (b"GET / HTTP/2.0\r\nHost: x\r\n\r\n", 505),
    "no host": (b"GET / HTTP/1.1\r\n\r\n", 400),
    "bare lf": (b"GET / HTTP/1.1\nHost: x\n\n", 400),
    "two lengths": (b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n", 400),
    "length and chunked": (
        b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n",
        400,
    ),
    "unknown coding": (b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: zip, chunked\r\n\r\n", 501),
    "long line": (request("GET", "/" + "x" * 5000), 414),
    "many fields": (request("GET", "/", *["A: b"] * 110), 431),
    "long field": (request("GET", "/", "A: " + "b" * 9000), 431),
    "expectation": (request("GET", "/", "Expect: miracles"), 417),
    "two content types": (request("GET", "/", "Content-Type: a", "Content-Type: b"), 400),
    "lower-case method": (request("get", "/"), 400),
    "scheme conflict": (request("GET", "/", "X-Forwarded-Proto: https", "X-Forwarded-Ssl: off"), 400),
    "script name elsewhere": (request("GET", "/a", "SCRIPT_NAME: /b"), 500),
    "bad chunk": (request("POST", "/echo", CHUNKED) + b"xyz\r\n", 400),
}


@pytest.mark.parametrize(("raw_request", "status"), INVALID_REQUESTS.values(), ids=INVALID_REQUESTS.keys())
def test_invalid_request_gets_error_status_and_closes_connection(
    client: Client, raw_request: bytes, status: int
) -> None:
    client.send(raw_request + request("GET", "/hello"))
    response = client.rest()
    assert response.startswith(b"HTTP/1.1 %d " % status), response
    assert response.count(b"HTTP/1.1 ") == 1 + (status == 505)  # The body of a 505 also names the version.
    assert b"Connection: close" in response


# --- bodies -----------------------------------------------------------------------------------------------------------


def test_server_passes_wsgiref_validator() -> None:
    with Gunicorn("tests.toolkit.support.wsgi_apps:validated") as server, Client(server.address) as client:
        for raw_request in (
            request("GET", "/"),
            request("HEAD", "/"),
            request("GET", "/nope"),
            request("POST", "/", body=b"x" * 100),
        ):
            client.send(raw_request)
            response = client.read_response(raw_request.startswith(b"HEAD"))
            assert re.match(rb"HTTP/1.1 (200|404|405) ", response), server.log_text()
        assert "AssertionError" not in server.log_text()


@pytest.mark.parametrize("sizes", ["1000", "65536", "1,5,100000", "1000000000"])
@pytest.mark.parametrize("framing", ["length", "chunked"])
def test_large_uploads_arrive_intact(client: Client, sizes: str, framing: str) -> None:
    blocks = [bytes([i % 251]) * (1 + i * 37 % 50_000) for i in range(80)]
    whole = b"".join(blocks)
    if framing == "length":
        client.send(request("POST", f"/digest?{sizes}", f"Content-Length: {len(whole)}"))
        for block in blocks:
            client.send(block)
    else:
        client.send(request("POST", f"/digest?{sizes}", CHUNKED) + chunks(blocks))
    assert f"{len(whole)} {hashlib.sha256(whole).hexdigest()}".encode() in client.read_response()
    assert client.get("/hello").endswith(b"hello")


def test_unread_request_body_applies_backpressure(fastcore_server: Gunicorn) -> None:
    with Client(fastcore_server.address) as client:
        client.send(request("POST", "/slow?2", "Content-Length: 100000000"))
        client.sock.settimeout(0.2)
        sent = 0
        with pytest.raises(TimeoutError):
            while True:
                sent += client.sock.send(b"x" * 65536)
        assert sent < 20_000_000  # Only the kernel's socket buffers were filled.


def test_100_continue_is_sent_whether_or_not_application_reads_body(client: Client) -> None:
    client.send(request("POST", "/echo", "Expect: 100-continue", "Content-Length: 4"))
    assert client.head() == b"HTTP/1.1 100 Continue\r\n\r\n"
    client.send(b"body")
    assert client.read_response().endswith(b"\r\n\r\nbody")
    client.send(request("POST", "/unread", "Expect: 100-continue", "Content-Length: 4"))
    assert client.head() == b"HTTP/1.1 100 Continue\r\n\r\n"
    client.send(b"body")
    assert client.read_response().endswith(b"unread")
    assert client.get("/hello").endswith(b"hello")


def test_client_can_finish_a_large_upload_that_the_application_does_not_read(client: Client) -> None:
    client.send(request("POST", "/unread", body=b"x" * 20_000_000))
    assert client.read_response().endswith(b"unread")


def test_thread_local_data_lasts_as_long_as_the_connection(fastcore_server: Gunicorn, client: Client) -> None:
    with Client(fastcore_server.address) as other:
        assert [body_of(each.get("/visits?freed")) for each in (other, other, client, other)] == [
            b"1",
            b"2",
            b"1",
            b"3",
        ]
    eventually(lambda: b"freed" in client.get("/closed"), "the closed connection's data is freed")


def test_pipelined_requests_are_answered_in_order(client: Client) -> None:
    paths = ["/hello", "/several", "/echo", "/slow?0.01", "/unread", "/big?100000", "/hello"] * 5
    client.send(b"".join(request("POST", path, body=b"body") for path in paths))
    for path in paths:
        response = client.read_response()
        expected = {"/hello": b"hello", "/echo": b"body", "/unread": b"unread", "/slow?0.01": b"slow"}.get(path)
        assert response.startswith(b"HTTP/1.1 200 OK")
        assert expected is None or body_of(response) == expected
    client.sock.settimeout(0.1)
    with pytest.raises(TimeoutError):
        client.sock.recv(1)


def test_take_socket_hands_upgraded_connection_to_application(fastcore_server: Gunicorn) -> None:
    upgrade = ("Connection: Upgrade", "Upgrade: own")
    with Client(fastcore_server.address) as client:
        client.send(request("GET", "/take_over", *upgrade) + b"early ")
        assert client.head() == b"HTTP/1.1 101 Switching Protocols\r\n\r\n"
        assert client.take(6) == b"early "
        client.send(b"late")
        assert client.rest() == b"LATE"
    with Client(fastcore_server.address) as client:  # A pending body would be mistaken for data of the new protocol.
        client.send(request("POST", "/take_over", *upgrade, "Content-Length: 4"))
        assert client.head().startswith(b"HTTP/1.1 400")


def test_half_closed_client_receives_response(fastcore_server: Gunicorn) -> None:
    with Client(fastcore_server.address) as client:
        client.send(request("GET", "/slow?0.05"))
        client.sock.shutdown(1)
        assert client.rest().endswith(b"slow")


def test_server_survives_disconnect_during_upload(fastcore_server: Gunicorn) -> None:
    with Client(fastcore_server.address) as client:
        client.send(request("POST", "/echo", "Content-Length: 10") + b"123")
    with Client(fastcore_server.address) as client:
        assert client.get("/hello").endswith(b"hello")


def test_file_wrapper_sends_complete_file(client: Client) -> None:
    for mode in ("", "chunked", "memory"):
        response = client.get(f"/file?{mode}")
        got = body_of(response)
        if mode == "chunked":
            assert got.startswith(b"100000\r\n")  # one chunk, as gunicorn writes it
            got = got[8:-7]
        assert got == FILE_BYTES


@pytest.mark.parametrize("path", ["/proc/version", "/sys/devices/system/cpu/online"])
def test_file_wrapper_sends_the_content_of_a_file_that_reports_another_size(client: Client, path: str) -> None:
    content = Path(path).read_bytes()
    assert body_of(client.get(f"/named_file?{path}")) == b"%X\r\n%s\r\n0\r\n\r\n" % (len(content), content)


def test_response_head_larger_than_an_output_buffer_is_sent(client: Client) -> None:
    for size in (65_000, 66_000, 1_000_000):
        response = client.get(f"/large_head?{size}")
        assert response.endswith(b"X-Large: %s\r\nContent-Length: 5\r\n\r\nhello" % (b"x" * size))


def test_output_buffer_is_bounded_for_slow_reader(fastcore_server: Gunicorn) -> None:
    pid = fastcore_server.pids()[-1]

    def rss() -> int:
        return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * 4096

    size = 200_000_000
    with Client(fastcore_server.address) as warm:
        warm.get("/hello")
    with Client(fastcore_server.address) as client:
        client.send(request("GET", "/closing?slow-reader"))  # an endless stream, 64 KB a block
        assert b"chunked" in client.head()
        before = rss()
        for _ in range(20):
            client.take(2_000_000)
        assert ASAN or rss() - before < 4_000_000, "the output queue is unbounded"
    # After the client disconnects, the server must close the iterable.
    end = time.monotonic() + 10
    while True:
        with Client(fastcore_server.address) as other:
            if b"slow-reader" in other.get("/closed"):
                break
        assert time.monotonic() < end
    with Client(fastcore_server.address) as client:
        client.send(request("GET", f"/big?{size // 10}"))
        head = client.head()
        assert b"Content-Length: 20000000" in head
        assert len(client.take(size // 10)) == size // 10


def test_body_shorter_than_content_length_closes_connection(fastcore_server: Gunicorn, client: Client) -> None:
    response = client.get("/too_few")
    assert body_of(response) == b"short"
    assert client.rest() == b""
    fastcore_server.wait_for(r"sent only 5 bytes with a Content-Length of 50")
    with Client(fastcore_server.address) as other:
        other.get("/too_many")
    fastcore_server.wait_for(r"sent more than its Content-Length of 5")


def test_non_string_response_header_logs_a_type_error_without_revealing_the_header_value(
    fastcore_server: Gunicorn, client: Client
) -> None:
    client.get("/bad_field?bytes")
    fastcore_server.wait_for("TypeError: .* must be a str")
    assert "b'a'" not in fastcore_server.log_text()


def test_application_errors_are_logged_but_not_sent_to_client(fastcore_server: Gunicorn) -> None:
    for path in ("/raises", "/raises_after_start", "/bad_field?crlf", "/not_bytes"):
        with Client(fastcore_server.address) as client:
            response = client.get(path)
        assert response.startswith(b"HTTP/1.1 500 Internal Server Error\r\n")
        assert b"secret" not in response
        assert b"Traceback" not in response
        fastcore_server.wait_for(rf"Error handling request GET {re.escape(path)}")
    fastcore_server.wait_for("RuntimeError: secret detail")
    fastcore_server.wait_for("SystemExit: secret detail")
    with Client(fastcore_server.address) as client:
        response = client.get("/raises_late")
        assert response.endswith(b"begun\r\n")  # The missing last chunk marks the response as incomplete.
        assert client.rest() == b""


def test_second_start_response_with_exc_info_replaces_the_status_and_headers(client: Client) -> None:
    response = client.get("/replaced")
    assert response.startswith(b"HTTP/1.1 503 Service Unavailable\r\n")
    assert b"X-Second" in response
    assert b"X-First" not in response


def test_wsgi_errors_reach_the_error_log(fastcore_server: Gunicorn, client: Client) -> None:
    client.get("/log_error")
    fastcore_server.wait_for("written to wsgi.errors")


def test_curl_can_upload_and_download(fastcore_server: Gunicorn, tmp_path: Path) -> None:
    def curl(*args: str) -> str:
        return subprocess.run(
            ["curl", "-sS", "--max-time", "20", *args], check=True, capture_output=True, text=True
        ).stdout

    upload = tmp_path / "upload"
    upload.write_bytes(b"u" * 3_000_000)
    digest = hashlib.sha256(upload.read_bytes()).hexdigest()
    assert curl(f"{fastcore_server.url}/hello", f"{fastcore_server.url}/several") == "helloone two three"
    assert digest in curl("-T", str(upload), "-H", CHUNKED, "-X", "POST", f"{fastcore_server.url}/digest?10000")
    assert digest in curl(
        "-T", str(upload), "-H", "Expect: 100-continue", "-X", "POST", f"{fastcore_server.url}/digest?10000"
    )
    assert "Content-Length: 5" in curl("-I", f"{fastcore_server.url}/hello")
    assert curl("-0", f"{fastcore_server.url}/several") == "one two three"


# --- settings ---------------------------------------------------------------------------------------------------------


@pytest.mark.full
def test_wsgi_errors_stream_writes_to_the_new_file_after_log_rotation(tmp_path: Path) -> None:
    log = tmp_path / "errors"
    address = ("127.0.0.1", free_ports(1)[0])
    server = Gunicorn(APP, "--error-logfile", str(log), bind="{}:{}".format(*address))

    def is_logged() -> bool:
        with contextlib.suppress(ConnectionError), Client(address) as client:
            client.get("/log_error")
        return log.exists() and "written to wsgi.errors" in log.read_text().splitlines()

    with server.process:
        try:
            eventually(is_logged, "the line is in the first file")
            log.rename(tmp_path / "rotated")
            server.process.send_signal(signal.SIGUSR1)
            eventually(is_logged, "the line is in the new file")
        finally:
            server.process.terminate()
            server.reader.join()


def test_access_log_and_hooks_see_each_request(tmp_path: Path) -> None:
    conf = tmp_path / "conf.py"
    conf.write_text(
        "def pre_request(worker, req): worker.log.info('before %s %s', req.method, req.path)\n"
        "def post_request(worker, req, environ, resp): worker.log.info('after %s %s', req.uri, resp.status)\n"
        "def child_exit(server, worker): server.log.info('user child_exit %s', worker.pid)\n"
    )
    form = '%(h)s "%(r)s" %(s)s %(b)s %({x-asked}i)s %({content-length}o)s'
    log = tmp_path / "access"
    with Gunicorn(APP, "-c", str(conf), "--access-logfile", str(log), "--access-logformat", form) as server:
        with Client(server.address) as client:
            client.get("/hello?q", "X-Asked: yes")
            client.get("/raises")
        server.wait_for("before GET /raises")
        server.wait_for(r"after /hello\?q 200 OK")
        server.wait_for("after /raises None")
        pid = server.pids()[0]
    assert f"user child_exit {pid}" in server.log_text()
    lines = log.read_text().splitlines()
    assert '127.0.0.1 "GET /hello?q HTTP/1.1" 200 5 yes 5' in lines
    assert any(line.startswith('127.0.0.1 "GET /raises HTTP/1.1" 500') for line in lines)


def test_scheme_headers_from_untrusted_peers_are_ignored() -> None:
    with Gunicorn(APP, "--forwarded-allow-ips", "10.0.0.1") as server, Client(server.address) as client:
        text = client.get("/env", "X-Forwarded-Proto: https", "SCRIPT_NAME: /env")
        assert b"wsgi.url_scheme='http'" in text
        assert b"SCRIPT_NAME=''" in text


@pytest.mark.full
@pytest.mark.skipif(not Path("/proc/net/if_inet6").exists(), reason="needs IPv6")
@pytest.mark.parametrize("proxy", ["127.0.0.1", "::ffff:127.0.0.1"])
def test_forwarded_proto_header_from_a_trusted_ipv4_proxy_is_honored_on_a_dual_stack_listener(proxy: str) -> None:
    with Gunicorn(APP, "--forwarded-allow-ips", proxy, "-b", "[::]:0") as server:
        port = int(server.wait_for(r"\[::\]:(\d+)")[0][1])
        with Client(("127.0.0.1", port)) as client:
            assert b"wsgi.url_scheme='https'" in client.get("/env", "X-Forwarded-Proto: https")


def test_keepalive_zero_closes_after_each_response() -> None:
    with Gunicorn(APP, "--keep-alive", "0") as server, Client(server.address) as client:
        response = client.get("/hello")
        assert b"Connection: close" in response
        assert client.rest() == b""


def test_idle_connections_are_closed_after_keepalive() -> None:
    with Gunicorn(APP, "--keep-alive", "1") as server, Client(server.address) as client:
        started = time.monotonic()
        assert b"keep-alive" in client.get("/hello")
        assert client.rest() == b""
        assert 0.8 < time.monotonic() - started < 5


def test_worker_connections_setting_limits_accepted_connections() -> None:
    with (
        Gunicorn(APP, "--worker-connections", "2") as server,
        Client(server.address) as a,
        Client(server.address) as b,
        Client(server.address) as c,
    ):
        assert a.get("/hello")
        assert b.get("/hello")
        c.send(request("GET", "/hello"))
        c.sock.settimeout(0.2)
        with pytest.raises(TimeoutError):
            c.sock.recv(1)
        c.sock.settimeout(10)
        a.sock.close()
        assert c.read_response().endswith(b"hello")


@pytest.mark.full
@pytest.mark.parametrize(("connections", "expected"), [(10, 256), (1000, 512)])
def test_open_file_limit_is_increased_only_if_worker_connections_needs_it(
    tmp_path: Path, connections: int, expected: int
) -> None:
    config = tmp_path / "config.py"
    config.write_text("import resource\nresource.setrlimit(resource.RLIMIT_NOFILE, (256, 512))\n")
    with (
        Gunicorn(APP, "-c", str(config), "--worker-connections", str(connections)) as server,
        Client(server.address) as client,
    ):
        assert client.get("/hello")
        (worker,) = children(server.process.pid)
        assert resource.prlimit(worker, resource.RLIMIT_NOFILE)[0] == expected


def test_worker_is_replaced_after_max_requests() -> None:
    with Gunicorn(APP, "--max-requests", "5") as server:
        responses = 1  # Gunicorn.__enter__ has sent one request.
        # A draining worker still serves accepted connections, so its total request count varies.
        while server.log_text().count("Autorestarting worker") < 3:
            with Client(server.address) as client:
                assert client.get("/pid").startswith(b"HTTP/1.1 200")
            responses += 1
        assert responses >= 15
        server.wait_for("Booting worker", 4)


def test_worker_serves_a_custom_protocol_on_one_port_and_wsgi_on_another() -> None:
    with Gunicorn("tests.toolkit.support.service_app:app", "-b", "127.0.0.1:0") as server:
        addresses = re.findall(r"http://([\d.]+):(\d+)", server.log_text())
        wsgi, raw = [(host, int(port)) for host, port in addresses[:2]]
        with Client(raw) as client:
            client.send(b"over raw bytes")
            assert client.take(14) == b"OVER RAW BYTES"
        with Client(wsgi) as client:
            assert client.get("/").endswith(b"control")
            server.signal(10)  # USR1
            server.wait_for("service reopens its logs")
        with Client(raw) as client:
            client.send(b"x")
            assert client.take(1) == b"X"
            server.signal(15)
            server.wait_for("service drains")
            client.send(b"still")
            assert client.take(5) == b"STILL"
        assert server.process.wait(10) == 0
        server.wait_for("service stops")  # stop() is always called, so that the service can flush its logs.
