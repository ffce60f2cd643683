"""Tests that each of gunicorn's settings works with FastcoreWorker, or is rejected at start."""

import contextlib
import os
import signal
import socket
import ssl
import struct
from collections.abc import Iterator
from inspect import signature
from pathlib import Path
from typing import Any

import pytest
import trustme
from gunicorn.config import KNOWN_SETTINGS, Config

from fastcore.worker import settings as worker_settings
from fastcore.worker.proxy_protocol import parse_proxy_header
from tests.toolkit.support.gunicorn_server import FASTCORE, Client, Gunicorn, configured, request, without_date

APP = "tests.toolkit.support.wsgi_apps:app"
FALLBACK = "Serving with gunicorn's slower HTTP code"

# gunicorn applies these in its master, its logger, or the process set-up that all workers inherit. It reports itself
# that `ssl_version` is deprecated and ignored.
MASTER = """
    config wsgi_app bind backlog workers worker_class timeout reload reload_engine reload_extra_files spew check_config
    print_config preload_app reuse_port chdir daemon raw_env pidfile worker_tmp_dir user group umask initgroups errorlog
    loglevel capture_output logconfig logconfig_dict logconfig_json syslog_addr syslog syslog_prefix syslog_facility
    disable_redirect_access_to_syslog enable_stdio_inheritance enable_backlog_metric proc_name default_proc_name
    pythonpath paste raw_paste_global_conf ssl_version max_requests_jitter dirty_apps dirty_workers dirty_timeout
    dirty_threads dirty_graceful_timeout on_dirty_starting dirty_post_fork dirty_worker_init dirty_worker_exit
    control_socket control_socket_mode control_socket_disable on_reload pre_exec
"""
LIFECYCLE_HOOKS = """
    on_starting when_ready nworkers_changed pre_fork post_fork post_worker_init worker_int worker_abort worker_exit
    child_exit on_exit
"""
# The settings that the worker applies, by the name of the test of their behaviour.
WORKER = {
    "test_worker_connections_setting_limits_accepted_connections": "worker_connections",
    "test_idle_connections_are_closed_after_keepalive": "keepalive",
    "test_scheme_headers_from_untrusted_peers_are_ignored": "forwarded_allow_ips",
    "test_response_environ_hooks_and_access_log_match_the_gevent_worker": """
        pre_request post_request accesslog access_log_format""",
    "test_request_settings_have_the_same_effect_as_on_the_gevent_worker": """
        limit_request_line limit_request_fields limit_request_field_size secure_scheme_headers forwarder_headers
        header_map permit_unconventional_http_method sendfile""",
    "test_proxy_header_has_the_same_effect_as_on_the_gevent_worker": "proxy_protocol proxy_allow_ips",
    "test_statsd_gets_request_metrics_without_an_access_log": "statsd_host statsd_prefix dogstatsd_tags",
    "test_logger_class_sees_requests_until_max_requests": "logger_class max_requests",
    "test_tls_connection_looks_the_same_as_on_the_gevent_worker": "certfile keyfile ciphers do_handshake_on_connect",
    "test_client_certificate_is_required_and_visible_to_the_application": "ca_certs cert_reqs",
    "test_ssl_context_hook_configures_tls": "ssl_context",
    "test_lenient_parser_settings_accept_malformed_requests": """
        permit_obsolete_folding strip_header_spaces permit_unconventional_http_version casefold_http_method
        http_parser""",
    "test_uwsgi_protocol_is_served_to_allowed_peers": "protocol uwsgi_allow_ips",
    "test_http2_settings_are_announced": """
        http_protocols http2_cleartext http2_max_concurrent_streams http2_initial_window_size http2_max_frame_size
        http2_max_header_list_size""",
    "test_lifecycle_hooks_are_called": LIFECYCLE_HOOKS,
    "test_graceful_timeout_applies_to_a_request_whose_client_has_disconnected": "graceful_timeout",
}
REJECTED = {
    "threads": 4, "tmp_upload_dir": "/tmp", "suppress_ragged_eofs": False, "root_path": "/app", "asgi_loop": "asyncio",
    "asgi_lifespan": "on", "asgi_disconnect_grace_period": 1, "websocket_max_message_size": 1,
}  # fmt: skip


def test_every_gunicorn_setting_is_classified_once() -> None:
    classified = " ".join([MASTER, *WORKER.values(), *REJECTED]).split()
    assert sorted(classified) == sorted(setting.name for setting in KNOWN_SETTINGS)
    tests = "".join(path.read_text() for path in Path(__file__).parent.glob("test_worker*.py"))
    assert [name for name in WORKER if f"def {name}(" not in tests] == []


def config_with(**values: Any) -> Config:
    cfg = Config()
    for name, value in values.items():
        cfg.set(name, value)
    return cfg


@pytest.mark.parametrize("name", REJECTED)
def test_setting_without_an_effect_is_rejected(name: str) -> None:
    assert worker_settings.rejected_settings(Config()) == []
    (problem,) = worker_settings.rejected_settings(config_with(**{name: REJECTED[name]}))
    assert name in problem


@pytest.mark.full
def test_start_with_a_rejected_setting_fails() -> None:
    server = Gunicorn(APP, "--threads", "4")
    server.wait_for("setting threads is not supported")
    assert server.close() == 1


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("protocol", "uwsgi"), ("http_protocols", "h2,h1"), ("http_parser", "python"), ("strip_header_spaces", True),
        ("permit_obsolete_folding", True), ("permit_unconventional_http_version", True), ("casefold_http_method", True),
        ("limit_request_fields", 0), ("limit_request_fields", 3000), ("limit_request_field_size", 100_000),
    ],
)  # fmt: skip
def test_value_that_the_c_server_cannot_apply_selects_gunicorns_code_and_is_rejected_for_a_service(
    name: str, value: object
) -> None:
    assert worker_settings.fallback_settings(Config()) == worker_settings.service_conflicts(Config()) == []
    cfg = config_with(**{name: value})
    assert worker_settings.fallback_settings(cfg) == [name]
    assert name in worker_settings.service_conflicts(cfg)[0]


# --- Settings that the C server applies ---


@pytest.fixture(scope="module")
def statsd() -> Iterator[socket.socket]:
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind(("127.0.0.1", 0))
        sock.settimeout(20)
        yield sock


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory, statsd: socket.socket) -> Iterator[list[Gunicorn]]:
    settings = f"""
        keepalive = 60
        limit_request_line, limit_request_fields, limit_request_field_size = 100, 5, 50
        secure_scheme_headers = {{"X-SECURE": "yes", "X-Mixed-Case": "yes", "X_UNDERSCORE": "yes"}}
        forwarder_headers, header_map = "REMOTE_USER", "refuse"
        permit_unconventional_http_method, sendfile = True, False
        proxy_protocol, proxy_allow_ips = "auto", "127.0.0.1"
        statsd_host, statsd_prefix, dogstatsd_tags = "127.0.0.1:{statsd.getsockname()[1]}", "site", "a:b"
    """
    with configured(APP, tmp_path_factory.mktemp("settings"), settings, FASTCORE, "gevent") as started:
        yield started
        assert FALLBACK not in started[0].log_text()


def exchange(server: Gunicorn, *messages: bytes, source: str = "127.0.0.1") -> list[bytes]:
    """Send each message on one connection, and return the lines of the responses that do not name a local port."""
    with Client(server.address) as client:
        client.sock.close()
        client.sock = socket.create_connection(("127.0.0.1", int(server.address[1])), 20, (source, 0))
        ports = (b"REMOTE_PORT='%d'" % client.sock.getsockname()[1], b"SERVER_PORT=")
        lines = []
        for message in messages:
            client.send(message)
            lines += without_date(client.read_response()).splitlines()
    return [line for line in lines if not line.startswith(ports)]


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        (request("GET", "/" + "x" * 86), b"HTTP/1.1 200"),
        (request("GET", "/" + "x" * 87), b"HTTP/1.1 414"),
        (request("GET", "/", *["A: b"] * 4), b"HTTP/1.1 200"),
        (request("GET", "/", *["A: b"] * 5), b"HTTP/1.1 431"),
        (request("GET", "/", "A: " + "b" * 45), b"HTTP/1.1 200"),
        (request("GET", "/", "A: " + "b" * 46), b"HTTP/1.1 431"),
        (request("GET", "/", "X-Secure: yes"), b"wsgi.url_scheme='https'"),
        (request("GET", "/", "X-Forwarded-Proto: https"), b"wsgi.url_scheme='http'"),
        (request("GET", "/", "X-Mixed-Case: yes"), b"wsgi.url_scheme='http'"),
        (request("GET", "/", "X_Underscore: yes"), b"HTTP/1.1 400"),
        (request("GET", "/", "REMOTE_USER: me"), b"HTTP_REMOTE_USER='me'"),
        (request("GET", "/", "Other_Name: 1"), b"HTTP/1.1 400"),
        (request("brew", "/"), b"REQUEST_METHOD='brew'"),
        (request("GET", "/file?chunked"), b"10000"),  # The file is read in blocks, and not sent as one chunk.
        (request("GET", "/socket_details"), b"['http', True, '127.0.0.1']"),
    ],
    ids=lambda value: value[:20].decode().strip(),
)
def test_request_settings_have_the_same_effect_as_on_the_gevent_worker(
    servers: list[Gunicorn], message: bytes, expected: bytes
) -> None:
    ours, theirs = (exchange(server, message) for server in servers)
    assert any(line == expected or line.startswith(expected + b" ") for line in ours), ours[:20]
    assert ours == theirs if ours[0].endswith(b"200 OK") else ours[0] == theirs[0]


V1 = b"PROXY TCP4 192.0.2.1 192.0.2.2 1111 443\r\n"
V2 = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c" + bytes([192, 0, 2, 1, 192, 0, 2, 2]) + struct.pack(">HH", 1111, 443)


@pytest.mark.parametrize(
    ("header", "source", "expected"),
    [
        (V1, "127.0.0.1", b"REMOTE_ADDR='192.0.2.1'"),
        (b"PROXY TCP6 2001:db8::1 ::1 1 2\r\n", "127.0.0.1", b"REMOTE_ADDR='2001:db8::1'"),
        (V2, "127.0.0.1", b"REMOTE_ADDR='192.0.2.1'"),
        (b"", "127.0.0.1", b"REMOTE_ADDR='127.0.0.1'"),
        (V1, "127.0.0.2", b"HTTP/1.1 403 Forbidden"),
        (V2, "127.0.0.2", b"HTTP/1.1 403 Forbidden"),
        (b"PROXY TCP4 nonsense\r\n", "127.0.0.1", b"HTTP/1.1 400 Bad Request"),
    ],
    ids=["v1", "v1 IPv6", "v2", "none", "v1 untrusted", "v2 untrusted", "invalid"],
)
def test_proxy_header_has_the_same_effect_as_on_the_gevent_worker(
    servers: list[Gunicorn], header: bytes, source: str, expected: bytes
) -> None:
    message = request("GET", "/", "X-Secure: yes")
    if expected.startswith(b"HTTP"):
        assert [exchange(server, header + message, source=source)[0] for server in servers] == [expected] * 2
    else:
        ours, theirs = (exchange(server, header + message, message) for server in servers)
        assert ours.count(expected) == 2
        assert ours == theirs


def test_proxy_header_may_arrive_in_pieces_but_only_before_the_first_request(servers: list[Gunicorn]) -> None:
    with Client(servers[0].address) as client, Client(servers[0].address) as other:
        client.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for piece in (V1[:3], V1[3:20], V1[20:]):
            client.send(piece)
            assert b"REMOTE_ADDR='127.0.0.1'" in other.get("/")  # The server has now read the piece.
        assert b"REMOTE_ADDR='192.0.2.1'" in client.get("/")
        other.send(V1)
        assert other.get("/").startswith(b"HTTP/1.1 400")


def test_statsd_gets_request_metrics_without_an_access_log(servers: list[Gunicorn], statsd: socket.socket) -> None:
    with socket.socket(fileno=socket.dup(statsd.fileno())) as reader, pytest.raises(BlockingIOError):
        while True:  # Empty the receive buffer, which earlier tests may have filled.
            reader.recv(1000, socket.MSG_DONTWAIT)
    exchange(servers[0], request("GET", "/no_content"))
    received = [statsd.recv(1000)]
    while received[-1] != b"site.gunicorn.request.status.204:1|c|@1.0|#a:b":
        received.append(statsd.recv(1000))
    assert b"site.gunicorn.requests:1|c|@1.0|#a:b" in received
    assert any(line.startswith(b"site.gunicorn.request.duration:") for line in received)
    for message, level in [(request("GET", "/raises"), b"exception"), (b"no request line\r\n\r\n", b"warning")]:
        exchange(servers[0], message)
        while not statsd.recv(1000).startswith(b"site.gunicorn.log.%b:1|c" % level):
            pass


def test_scheme_header_name_that_cannot_match_is_reported(servers: list[Gunicorn]) -> None:
    servers[0].wait_for("'X-Mixed-Case' never matches")


@pytest.mark.parametrize(
    ("allowed", "expected"), [("192.0.2.0/24", True), ("::ffff:192.0.2.9", True), ("::/0", False), ("192.0.2.8", False)]
)
def test_proxy_allow_ips_matches_an_ipv4_peer_in_either_notation(allowed: str, expected: bool) -> None:
    with contextlib.nullcontext() if expected else pytest.raises(PermissionError):
        assert parse_proxy_header(config_with(proxy_protocol="auto", proxy_allow_ips=allowed), V1, ("192.0.2.9", 1))


@pytest.mark.full
def test_logger_class_sees_requests_until_max_requests(tmp_path: Path) -> None:
    settings = """
        from gunicorn import glogging

        class logger_class(glogging.Logger):
            def access(self, resp, req, environ, duration):
                self.info("logged %s", resp.status)

        max_requests, keepalive = 2, 60

        def worker_exit(server, worker):
            server.log.info("served %s", worker.nr)
    """
    with configured(APP, tmp_path, settings, FASTCORE) as (server,), Client(server.address) as client:
        assert b"Connection: keep-alive" in client.get("/hello")
        assert b"Connection: close" in client.get("/hello")
        server.wait_for("logged 200 OK", 2)
        server.wait_for("served 2")


@pytest.mark.full
def test_lifecycle_hooks_are_called(tmp_path: Path) -> None:
    hooks = {name: signature(getattr(Config(), name)) for name in LIFECYCLE_HOOKS.split()}
    settings = "".join(f"def {name}{hooks[name]}: print('called {name}', flush=True)\n" for name in hooks)
    with configured(APP, tmp_path, settings, FASTCORE) as (server,):
        exchange(server, request("GET", "/"))
        os.kill(server.pids()[0], signal.SIGABRT)
        server.wait_for("called child_exit")
        exchange(server, request("GET", "/"))
        server.terminate(signal.SIGINT)
        assert [name for name in hooks if f"called {name}" not in server.log_text()] == []


@pytest.mark.full
def test_graceful_timeout_applies_to_a_request_whose_client_has_disconnected(tmp_path: Path) -> None:
    settings = """
        def pre_request(worker, req):
            worker.cfg.set("graceful_timeout", 1)  # The master must not kill the worker first.
            worker.log.info("started")
    """
    with configured(APP, tmp_path, settings, FASTCORE) as (server,):
        with Client(server.address) as client:
            client.send(request("GET", "/slow?600"))
            server.wait_for("started")
            client.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        server.signal(signal.SIGTERM)
        server.wait_for("Worker graceful timeout")


# --- TLS ---


class Certificates:
    """A certificate authority, and the gunicorn settings and client context for a server that it has signed."""

    def __init__(self, directory: Path) -> None:
        self.authority = trustme.CA()
        issued = self.authority.issue_cert("127.0.0.1")
        issued.cert_chain_pems[0].write_to_path(directory / "cert.pem")
        issued.private_key_pem.write_to_path(directory / "key.pem")
        self.authority.cert_pem.write_to_path(directory / "ca.pem")
        self.settings = f"certfile, keyfile = '{directory}/cert.pem', '{directory}/key.pem'\n"
        self.client = ssl.create_default_context(cafile=directory / "ca.pem")

    def details(self, server: Gunicorn) -> bytes:
        """Return what the application sees of a new connection."""
        with Client(server.address, self.client) as client:
            return without_date(client.get("/socket_details"))


def test_tls_connection_looks_the_same_as_on_the_gevent_worker(tmp_path: Path) -> None:
    tls = Certificates(tmp_path)
    cipher = "ECDHE-ECDSA-CHACHA20-POLY1305"
    settings = tls.settings + f"ciphers, do_handshake_on_connect = '{cipher}', True"
    with configured(APP, tmp_path, settings, FASTCORE, "gevent") as (ours, theirs):
        assert b"['https', True, '127.0.0.1', 'TLSv1.3'" in tls.details(ours)
        tls.client.maximum_version = ssl.TLSVersion.TLSv1_2
        assert cipher.encode() in tls.details(ours)
        assert tls.details(ours) == tls.details(theirs)
        for server in (ours, theirs):
            with Client(server.address, tls.client) as client:
                client.send(request("POST", "/socket_timeout", body=b"body"))
                assert b"(None, b'body')" in client.read_response()
        for path in ("/file", "/gzip_file", "/own_response"):
            with Client(ours.address, tls.client) as first, Client(theirs.address, tls.client) as second:
                assert without_date(first.get(path)) == without_date(second.get(path))
        assert FALLBACK not in ours.log_text()


@pytest.mark.full
def test_client_certificate_is_required_and_visible_to_the_application(tmp_path: Path) -> None:
    tls = Certificates(tmp_path)
    settings = tls.settings + f"ca_certs, cert_reqs = '{tmp_path}/ca.pem', 2"
    with configured(APP, tmp_path, settings, FASTCORE) as (server,):
        tls.client.maximum_version = ssl.TLSVersion.TLSv1_2  # The handshake itself then fails.
        with pytest.raises(OSError, match=r"SSL|EOF|reset"):
            tls.details(server)
        tls.authority.issue_cert("client.example").configure_cert(tls.client)
        assert b"('DNS', 'client.example')" in tls.details(server)
        server.wait_for(f"{FALLBACK}.*ca_certs, cert_reqs")


@pytest.mark.full
def test_ssl_context_hook_configures_tls(tmp_path: Path) -> None:
    tls = Certificates(tmp_path)
    hook = "def ssl_context(cfg, default):\n context = default()\n context.maximum_version = 0x303\n return context"
    with configured(APP, tmp_path, tls.settings + hook, FASTCORE) as (server,):
        assert b"'TLSv1.2'" in tls.details(server)


# --- Settings that select gunicorn's HTTP code ---


@pytest.mark.full
def test_lenient_parser_settings_accept_malformed_requests(tmp_path: Path) -> None:
    settings = """
        permit_obsolete_folding = strip_header_spaces = permit_unconventional_http_version = True
        casefold_http_method = permit_unconventional_http_method = True
        http_parser, limit_request_line = "python", 0
    """
    with configured(APP, tmp_path, settings, FASTCORE) as (server,):
        lines = exchange(server, request("get", "/" + "x" * 100_000, "A : b", " c", version="3.0"))
        assert {b"REQUEST_METHOD='GET'", b"HTTP_A='b c'", b"SERVER_PROTOCOL='HTTP/3.0'"} <= set(lines)


@pytest.mark.full
def test_uwsgi_protocol_is_served_to_allowed_peers(tmp_path: Path) -> None:
    texts = [b"REQUEST_METHOD", b"GET", b"PATH_INFO", b"/hello"]
    variables = b"".join(struct.pack("<H", len(text)) + text for text in texts)
    packet = struct.pack("<BHB", 0, len(variables), 0) + variables
    with configured(APP, tmp_path, "protocol, uwsgi_allow_ips = 'uwsgi', '127.0.0.2'", FASTCORE) as (server,):
        assert exchange(server, packet, source="127.0.0.2")[-1] == b"hello"
        assert b"hello" not in exchange(server, packet)


@pytest.mark.full
def test_http2_settings_are_announced(tmp_path: Path) -> None:
    settings = """
        http_protocols, http2_cleartext = "h2,h1", "prior-knowledge"
        http2_max_concurrent_streams, http2_initial_window_size = 7, 70000
        http2_max_frame_size, http2_max_header_list_size = 20000, 30000
    """
    with configured(APP, tmp_path, settings, FASTCORE) as (server,), Client(server.address) as client:
        client.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0")
        announced: dict[int, int] = {}
        while [announced.get(identifier) for identifier in (3, 4, 5, 6)] != [7, 70000, 20000, 30000]:
            frame = client.take(9)
            payload = client.take(int.from_bytes(frame[:3]))
            announced.update(struct.iter_unpack(">HI", payload) if frame[3] == 4 else ())
