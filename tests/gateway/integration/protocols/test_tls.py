"""TLS termination, tested with Python's ssl module and curl, and TLS to upstream targets."""

import contextlib
import datetime
import hashlib
import os
import signal
import socket
import ssl
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import trustme

from fastcore_services.gateway.config import load_settings
from tests.gateway.support.http2_frames import PREFACE, Client, request
from tests.gateway.support.process import Gateway
from tests.support.http1 import EndOfStreamError, Wire, get
from tests.support.ports import free_ports
from tests.support.sanitizers.environment import ASAN
from tests.support.upstream import Handler, RawUpstream, respond_ok_forever
from tests.support.waiting import SECONDS, eventually

REQUEST = b"GET / HTTP/1.1\r\nHost: api.test\r\n\r\n"


class Pki:
    """A test CA, the certificate files that it has issued, and a port for the TLS listener."""

    def __init__(self, directory: Path):
        self.directory = directory
        self.ca = trustme.CA()
        self.other_ca = trustme.CA()
        (self.port,) = free_ports(1)
        self.ca_file = str(directory / "authorities.pem")
        self.ca.cert_pem.write_to_path(self.ca_file)

    def issue(self, stem: str, *names: str, ca: trustme.CA | None = None, **options: Any) -> str:
        """Issue a certificate and return its `{file, key}` setting as YAML. Files with the same stem are replaced."""
        cert = (ca or self.ca).issue_cert(*names, **options)
        chain = self.directory / f"{stem}.pem"
        key = self.directory / f"{stem}.key"
        for path, blobs in ((chain, cert.cert_chain_pems), (key, [cert.private_key_pem])):
            fresh = path.with_suffix(".new")
            fresh.write_bytes(b"".join(blob.bytes() for blob in blobs))
            fresh.replace(path)
        return f"{{file: {chain}, key: {key}}}"

    def pair(self, stem: str) -> tuple[str, str]:
        return str(self.directory / f"{stem}.pem"), str(self.directory / f"{stem}.key")

    def client(self, stem: str | None = None) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.ca_file)
        if stem:
            context.load_cert_chain(*self.pair(stem))
        return context

    def connect(
        self, name: str = "api.test", context: ssl.SSLContext | None = None, session: ssl.SSLSession | None = None
    ) -> Wire:
        plain = socket.create_connection(("127.0.0.1", self.port), timeout=SECONDS)
        try:
            return Wire(
                (context or self.client()).wrap_socket(
                    plain, server_hostname=name, session=session, suppress_ragged_eofs=False
                )
            )
        except BaseException:
            plain.close()
            raise


@pytest.fixture
def pki(tmp_path: Path) -> Pki:
    return Pki(tmp_path)


@pytest.fixture
def serving() -> Iterator[RawUpstream]:
    upstream = RawUpstream().serve(respond_ok_forever)
    yield upstream
    upstream.close()


def settings(pki: Pki, upstream: RawUpstream, *certificates: str, tls: str = "", more: str = "") -> str:
    presented = ", ".join(certificates or (pki.issue("server", "api.test", "127.0.0.1"),))
    return (
        f'access_log: "-"\nupstreams: {{u: {{targets: ["{upstream.address}"]}}}}\nroutes: [{{path: /, upstream: u}}]\n'
        f"tls: {{listen: ['127.0.0.1:{pki.port}'], certificates: [{presented}]{tls}}}\n{more}"
    )


class SharedGateway:
    """A gateway for tests that need only a route. Each target in `upstreams` belongs to one test.

    The routes /ws and /close lead to plaintext targets. Every other target uses TLS and has four routes, each with its own
    upstream: /NAME/verified, /NAME/named (sets `server_name`), /NAME/mutual (presents a client certificate) and
    /NAME/unverified.
    """

    def __init__(self, start: Callable[..., Gateway], pki: Pki):
        self.pki = pki
        names = ("valid", "wrong-host", "untrusted", "outdated", "mtls", "truncated")
        self.contexts = {name: ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER) for name in names}
        self.upstreams = {name: RawUpstream(tls=self.contexts.get(name)) for name in ("ws", "close", *names)}
        variants = {
            "verified": f"ca_file: {pki.ca_file}",
            "named": f"ca_file: {pki.ca_file}, server_name: inside.test",
            "mutual": f"ca_file: {pki.ca_file}, certificate: {pki.issue('gateway', 'gateway.test')}",
            "unverified": "verify: false",
        }
        by_path = {name: f"targets: ['{self.upstreams[name].address}']" for name in ("ws", "close")} | {
            f"{name}/{variant}": f"targets: ['{self.upstreams[name].address}'], tls: {{{tls}}}"
            for name in names
            for variant, tls in variants.items()
        }
        upstreams = ", ".join(f"u{number}: {{{text}}}" for number, text in enumerate(by_path.values()))
        routes = ", ".join(f"{{path: /{path}, upstream: u{number}}}" for number, path in enumerate(by_path))
        self.gateway = start(
            f'access_log: "-"\nupstreams: {{{upstreams}}}\nroutes: [{routes}]\n'
            f"tls: {{listen: ['127.0.0.1:{pki.port}'], certificates: [{pki.issue('server', 'api.test')}]}}\n"
        )

    def serve_tls(self, name: str, handler: Handler = respond_ok_forever) -> RawUpstream:
        """Start the TLS target `name` with the certificate that the test has issued under the same name."""
        self.contexts[name].load_cert_chain(*self.pki.pair(name))
        return self.upstreams[name].serve(handler)


@pytest.fixture(scope="module")
def shared(
    start_shared_gateway: Callable[..., Gateway], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[SharedGateway]:
    shared = SharedGateway(start_shared_gateway, Pki(tmp_path_factory.mktemp("pki")))
    yield shared
    for upstream in shared.upstreams.values():
        upstream.close()


def request_status(wire: Wire) -> int:
    wire.send(REQUEST)
    return wire.read_response().status


def test_tls_and_plaintext_listeners_set_x_forwarded_proto(
    start_gateway: Callable[..., Gateway], pki: Pki, serving: RawUpstream
) -> None:
    gateway = start_gateway(settings(pki, serving))
    with pki.connect() as wire:
        assert wire.sock.selected_alpn_protocol() is None  # The client offered no ALPN protocols.
        for _ in range(3):
            assert request_status(wire) == 200
    assert b"X-Forwarded-Proto: https\r\n" in serving.received
    with gateway.connect() as plain:
        plain.send(b"GET /plain HTTP/1.1\r\nHost: a\r\n\r\n")
        assert plain.read_response().status == 200
    assert b"X-Forwarded-Proto: http\r\n" in serving.received
    metrics = eventually(lambda: gateway.metrics() if gateway.metrics()["tls_handshakes_total"] else None)
    assert metrics["tls_failures_total"] == 0


def test_certificate_expiry_metric_is_not_multiplied_by_worker_count(
    start_gateway: Callable[..., Gateway], pki: Pki, serving: RawUpstream
) -> None:
    """Gauges are summed over workers."""
    end = datetime.datetime(2035, 1, 1, tzinfo=datetime.UTC)
    presented = pki.issue("ends", "api.test", not_after=end.replace(tzinfo=None))
    gateway = start_gateway(settings(pki, serving, presented), workers=3)
    name = f'tls_certificate_not_after_seconds{{file="{pki.directory}/ends.pem"}}'
    eventually(
        lambda: len(gateway.get("/status")[1]["workers"]) and gateway.metrics().get(name), "the metric is exported"
    )
    assert eventually(lambda: gateway.metrics()[name] == end.timestamp())


def test_minimum_tls_version_is_enforced_and_alpn_is_negotiated(
    start_gateway: Callable[..., Gateway], pki: Pki, serving: RawUpstream
) -> None:
    start_gateway(settings(pki, serving, tls=", minimum_version: '1.3'"))
    command = ["curl", "-sS", "--cacert", pki.ca_file, "--resolve", f"api.test:{pki.port}:127.0.0.1"]
    url = f"https://api.test:{pki.port}/"
    done = subprocess.run([*command, "-w", "%{http_code}", url], capture_output=True, text=True, timeout=SECONDS)
    assert done.stdout == "ok200", done
    done = subprocess.run([*command, "--tls-max", "1.2", url], capture_output=True, text=True, timeout=SECONDS)
    assert done.returncode == 35, done  # curl's exit code for a failed handshake.
    context = pki.client()
    context.set_alpn_protocols(["h2", "http/1.1"])
    with pki.connect(context=context) as wire:
        assert wire.sock.selected_alpn_protocol() == "h2"
    context.set_alpn_protocols(["http/1.0"])  # As `curl --http1.0` does.
    with pki.connect(context=context) as wire:
        wire.send(b"GET / HTTP/1.0\r\n\r\n")
        assert wire.read_response().status == 200
    context.set_alpn_protocols(["http/1.0", "http/1.1"])
    with pki.connect(context=context) as wire:
        assert wire.sock.selected_alpn_protocol() == "http/1.1"
        assert wire.sock.version() == "TLSv1.3"
        assert request_status(wire) == 200


def test_http2_over_tls_is_used_exactly_when_alpn_selects_it(start_gateway: Callable[..., Gateway], pki: Pki) -> None:
    """See RFC 9113, sections 3.2 and 3.3."""
    upstream = RawUpstream().serve(respond_ok_forever)
    with contextlib.closing(upstream):
        gateway = start_gateway(settings(pki, upstream))
        command = ["curl", "-sS", "--cacert", pki.ca_file, "--resolve", f"api.test:{pki.port}:127.0.0.1"]
        url = f"https://api.test:{pki.port}/"
        command += ["-w", " %{http_version} %{http_code}", "--http2", url, url]
        done = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS)
        assert done.stdout == "ok 2 200" * 2, done
        assert b"X-Forwarded-Proto: https\r\n" in upstream.received and b"Via: 2.0 fastcore\r\n" in upstream.received
        assert gateway.next_access()["protocol"] == "HTTP/2.0"
        context = pki.client()
        context.set_alpn_protocols(["h2"])
        with Client(pki.connect(context=context)) as client:
            assert client.get().body == b"ok"
        with pki.connect(context=context) as wire:
            wire.send(REQUEST)
            assert wire.read(9)[3] == 4  # The gateway sends SETTINGS, then closes because the preface is invalid.
            with contextlib.suppress(EndOfStreamError, ssl.SSLError, ConnectionResetError):
                wire.read_rest()
        context.set_alpn_protocols(["http/1.1"])
        with pki.connect(context=context) as wire:
            wire.send(PREFACE)
            assert wire.read_response().status == 505


def test_client_certificate_authenticates_every_http2_stream(start_gateway: Callable[..., Gateway], pki: Pki) -> None:
    pki.issue("alice", "alice.test", common_name="alice")
    upstream = RawUpstream().serve(respond_ok_forever)
    more = "auth: {providers: {mutual: {certificates: {}, headers: {X-User: sub}}}}\n"
    with contextlib.closing(upstream):
        text = settings(
            pki,
            upstream,
            tls=f", ca_file: {pki.ca_file}, client_certificates: optional",
            more=more,
        ).replace("{path: /, upstream: u}", "{path: /, upstream: u, auth: mutual}")
        start_gateway(text)
        for stem, status in (("alice", 200), (None, 401)):
            context = pki.client(stem)
            context.set_alpn_protocols(["h2"])
            with Client(pki.connect(context=context)) as client:
                streams = [client.send_request(request(f"/{number}")) for number in range(5)]
                assert [client.read_response(stream).status for stream in streams] == [status] * 5
        assert upstream.received.count(b"X-User: alice\r\n") == 5


def test_sni_selects_certificate(start_gateway: Callable[..., Gateway], pki: Pki, serving: RawUpstream) -> None:
    first = pki.issue("first", "api.test")
    second = pki.issue("second", "shop.test", "*.shop.test")
    start_gateway(settings(pki, serving, first, second))

    def presented(name: str) -> set[str]:
        context = pki.client()
        context.check_hostname = False
        with pki.connect(name, context) as wire:
            return {value for kind, value in wire.sock.getpeercert()["subjectAltName"] if kind == "DNS"}

    assert presented("api.test") == {"api.test"}
    assert (
        presented("shop.test") == presented("a.shop.test") == presented("A.SHOP.test") == {"shop.test", "*.shop.test"}
    )
    assert (
        presented("a.b.shop.test") == presented("elsewhere.test") == {"api.test"}
    )  # The first certificate is the default.


def test_sessions_are_resumed_in_any_worker(
    start_gateway: Callable[..., Gateway], pki: Pki, serving: RawUpstream
) -> None:
    start_gateway(settings(pki, serving), workers=3)
    context = pki.client()
    reused = 0
    # With TLS 1.2, the ssl module can reuse one session object many times.
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    with pki.connect(context=context) as wire:
        assert request_status(wire) == 200
        session = wire.sock.session
    for _ in range(12):
        with pki.connect(context=context, session=session) as wire:
            assert request_status(wire) == 200
            reused += wire.sock.session_reused
    assert reused == 12


def test_plain_http_on_tls_port_gets_400(shared: SharedGateway) -> None:
    with Wire(socket.create_connection(("127.0.0.1", shared.pki.port), timeout=SECONDS)) as wire:
        wire.send(REQUEST)
        response = wire.read_response()
        assert response.status == 400
        assert b"HTTPS" in response.body


def test_stalled_tls_handshake_times_out(start_gateway: Callable[..., Gateway], pki: Pki, serving: RawUpstream) -> None:
    gateway = start_gateway(settings(pki, serving, more="timeouts: {header: 300ms}\n"))
    with Wire(socket.create_connection(("127.0.0.1", pki.port), timeout=SECONDS)) as wire:
        wire.send(b"\x16\x03\x01\x02\x00\x01")  # An incomplete ClientHello.
        assert wire.ended()
    assert gateway.process.poll() is None


@pytest.mark.full
def test_large_body_round_trips_over_tls_with_bounded_memory(start_gateway: Callable[..., Gateway], pki: Pki) -> None:
    body = os.urandom(1 << 20) * 48

    def echo(wire: Wire) -> None:
        request = wire.read_request()
        wire.send(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(request.body))
        wire.send(request.body)
        wire.received.clear()

    with contextlib.closing(RawUpstream().serve(echo)) as upstream:
        gateway = start_gateway(settings(pki, upstream))
        before = gateway.resident(gateway.worker)
        with pki.connect() as wire:
            head = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % len(body)
            # Read only after sending, because SSL objects are not thread-safe before Python 3.13.
            wire.send(head + body)
            response = wire.read_response()
            assert hashlib.sha256(response.body).digest() == hashlib.sha256(body).digest()
        assert ASAN or gateway.resident(gateway.worker) - before < 16 << 20


def test_websocket_tunnel_works_over_tls(shared: SharedGateway) -> None:
    upstream = shared.upstreams["ws"]
    with shared.pki.connect() as wire:
        wire.send(b"GET /ws HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
        target = upstream.accept()
        target.read_head()
        target.send(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nhello")
        assert wire.read_head().status == 101
        assert wire.read(5) == b"hello"
        wire.send(b"x" * 100_000)
        assert target.read(100_000) == b"x" * 100_000
        target.send(b"bye")
        target.close()
        assert wire.read_rest() == b"bye"  # The ssl module would raise if close_notify were missing.


def test_close_notify_is_sent_only_after_complete_response(shared: SharedGateway) -> None:
    """An HTTP/1.0 client relies on close_notify to detect truncation (RFC 9112, section 9.8)."""
    upstream = shared.upstreams["close"]

    def begin() -> tuple[Wire, Wire]:
        wire = shared.pki.connect()
        wire.send(b"GET /close HTTP/1.0\r\nHost: a\r\n\r\n")
        target = upstream.accept()
        target.read_head()
        return wire, target

    wire, target = begin()
    with wire:
        target.send(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n" + b"y" * 200_000)
        target.close()
        assert len(wire.read_response().body) == 200_000
    wire, target = begin()
    with wire:
        target.send(b"HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\nhalf")
        wire.read_until(b"half")
        target.reset()
        with pytest.raises((ssl.SSLError, ConnectionResetError)):
            wire.read_rest()


# --- Certificate reloading --------------------------------------------------------------------------------------------


def serial(pki: Pki) -> str:
    with pki.connect() as wire:
        return str(wire.sock.getpeercert()["serialNumber"])


def test_renewed_certificate_is_reloaded_and_invalid_key_is_ignored(
    start_gateway: Callable[..., Gateway], pki: Pki, serving: RawUpstream
) -> None:
    gateway = start_gateway(settings(pki, serving))
    first = serial(pki)
    with pki.connect() as kept:
        assert request_status(kept) == 200
        pki.issue("server", "api.test")
        gateway.wait_log("reloaded the certificates")
        assert serial(pki) != first
        assert request_status(kept) == 200  # Existing connections stay open.
    second = serial(pki)
    (pki.directory / "server.key").write_text("this is no key")
    gateway.wait_log("the previous certificates stay in use")
    assert serial(pki) == second
    assert eventually(lambda: gateway.metrics()["tls_reload_failing"] == 1)
    pki.issue("server", "api.test")
    # Counting log lines would not work: a renewal is loaded twice if the watcher polls between its two files.
    assert eventually(lambda: serial(pki) != second)
    assert eventually(lambda: gateway.metrics()["tls_reload_failing"] == 0)
    gateway.process.send_signal(signal.SIGHUP)  # TLS must also work after a full reload.
    assert eventually(lambda: serial(pki))


# --- Clients with certificates ----------------------------------------------------------------------------------------


def test_missing_untrusted_or_expired_client_certificate_is_rejected(
    start_gateway: Callable[..., Gateway], pki: Pki, serving: RawUpstream
) -> None:
    for stem, options in {
        "alice": {"common_name": "alice"},
        "stranger": {"common_name": "alice", "ca": pki.other_ca},
        "late": {"common_name": "alice", "not_after": datetime.datetime(2021, 1, 1), "not_before": None},
    }.items():
        options = {key: value for key, value in options.items() if value is not None}
        if stem == "late":
            options["not_before"] = datetime.datetime(2020, 1, 1)
        pki.issue(stem, f"{stem}.client.test", **options)
    gateway = start_gateway(settings(pki, serving, tls=f", ca_file: {pki.ca_file}"), workers=2)
    with pki.connect(context=pki.client("alice")) as wire:
        assert request_status(wire) == 200
    for stem in (None, "stranger", "late"):
        with (
            pytest.raises((ssl.SSLError, ConnectionResetError, AssertionError)),
            pki.connect(context=pki.client(stem)) as wire,
        ):  # With TLS 1.3, the client sees the rejection only when it reads.
            request_status(wire)
    assert eventually(lambda: gateway.metrics()["tls_failures_total"] >= 3)


def test_client_certificate_auth_admits_only_allowed_names_and_forwards_the_identity_in_headers(
    start_gateway: Callable[..., Gateway], pki: Pki, serving: RawUpstream
) -> None:
    pki.issue("alice", "alice.client.test", common_name="alice")
    pki.issue("bob", "bob.client.test", common_name="bob")
    more = """\
auth:
  providers:
    mutual: {certificates: {allowed: [alice, carol]}, headers: {X-User: sub, X-Dns: dns, X-Print: fingerprint}}
"""
    text = settings(
        pki,
        serving,
        tls=f", ca_file: {pki.ca_file}, client_certificates: optional",
        more=more,
    ).replace("routes: [{path: /, upstream: u}]", "routes: [{path: /, upstream: u, auth: mutual}]")
    gateway = start_gateway(text)
    with pki.connect(context=pki.client("alice")) as wire:
        assert request_status(wire) == 200
        assert request_status(wire) == 200
    assert serving.received.count(b"X-User: alice\r\n") == 2
    assert serving.received.count(b"X-Dns: alice.client.test\r\n") == 2
    with pki.connect(context=pki.client("bob")) as wire:
        wire.send(REQUEST)
        assert wire.read_response().status == 401
    with pki.connect() as wire:
        wire.send(REQUEST)
        response = wire.read_response()
        assert response.status == 401
        assert response["WWW-Authenticate"] == 'Certificate realm="fastcore"'
    with gateway.connect() as wire:  # A plaintext client has no certificate, and a header cannot replace it.
        wire.send(REQUEST.replace(b"\r\n\r\n", b"\r\nX-User: alice\r\n\r\n"))
        assert wire.read_response().status == 401
    assert serving.received.count(b"X-User") == 2


# --- TLS to targets ---------------------------------------------------------------------------------------------------


def target_context(pki: Pki, stem: str, **options: Any) -> ssl.SSLContext:
    pki.issue(stem, **options) if options else None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*pki.pair(stem))
    return context


def upstream_settings(upstream: RawUpstream, tls: str) -> str:
    return (
        f'access_log: "-"\nupstreams: {{u: {{targets: ["{upstream.address}"], tls: {tls}}}}}\n'
        "routes: [{path: /, upstream: u}]\n"
    )


def send_request(gateway: Gateway) -> Any:
    with gateway.connect() as wire:
        wire.send(REQUEST)
        return wire.read_response()


def test_tls_connection_to_target_is_verified_and_reused(shared: SharedGateway) -> None:
    shared.pki.issue("valid", "127.0.0.1", "inside.test")
    upstream = shared.serve_tls("valid")
    with shared.gateway.connect() as wire:
        for _ in range(5):
            wire.send(get("/valid/verified"))
            assert wire.read_response().status == 200
    # Session tickets must not be mistaken for unsolicited data on the pooled connection.
    assert len(upstream.wires) == 1
    assert shared.gateway.request(get("/valid/named")).status == 200


@pytest.mark.parametrize(
    ("name", "names", "trusted", "message"),
    [
        ("wrong-host", ("elsewhere.test",), True, "mismatch"),
        ("untrusted", ("127.0.0.1",), False, "certificate"),
        ("outdated", (), True, "expired"),
    ],
)
def test_target_with_invalid_certificate_gives_502_unless_verification_is_off(
    shared: SharedGateway, name: str, names: tuple[str, ...], trusted: bool, message: str
) -> None:
    old = {"not_before": datetime.datetime(2020, 1, 1), "not_after": datetime.datetime(2021, 1, 1)}
    ca = shared.pki.ca if trusted else shared.pki.other_ca
    shared.pki.issue(name, *(names or ("127.0.0.1",)), ca=ca, **({} if names else old))
    upstream = shared.serve_tls(name)
    response = shared.gateway.request(get(f"/{name}/verified"))
    assert response.status == 502
    assert "handshake failed" in response.problem["detail"]
    assert message in response.problem["detail"]
    assert not upstream.received
    assert shared.gateway.request(get(f"/{name}/unverified")).status == 200


def test_tls_to_plaintext_target_gives_502(start_gateway: Callable[..., Gateway]) -> None:
    def reply_in_plaintext(wire: Wire) -> None:
        wire.send(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n")
        wire.ended()

    with contextlib.closing(RawUpstream().serve(reply_in_plaintext)) as upstream:
        gateway = start_gateway(upstream_settings(upstream, "true"))
        response = send_request(gateway)
        assert response.status == 502
        assert "handshake failed" in response.problem["detail"]


def test_gateway_presents_client_certificate_to_target(shared: SharedGateway) -> None:
    shared.pki.issue("mtls", "127.0.0.1")
    context = shared.contexts["mtls"]
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(shared.pki.ca_file)
    shared.serve_tls("mtls")
    assert shared.gateway.request(get("/mtls/mutual")).status == 200
    assert shared.gateway.request(get("/mtls/verified")).status == 502


def test_health_checks_use_tls(start_gateway: Callable[..., Gateway], pki: Pki) -> None:
    pki.issue("target", "127.0.0.1")
    with contextlib.closing(RawUpstream(tls=target_context(pki, "target")).serve(respond_ok_forever)) as upstream:
        text = upstream_settings(upstream, f"{{ca_file: {pki.ca_file}}}, health_check: {{path: /well}}")
        start_gateway(text)
        assert b"GET /well " in upstream.received


def test_close_delimited_response_without_close_notify_is_treated_as_truncated(shared: SharedGateway) -> None:
    """An on-path attacker could have forged the TCP FIN."""
    shared.pki.issue("truncated", "127.0.0.1")

    def truncate(wire: Wire) -> None:
        wire.read_head()
        wire.send(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nhalf of it")
        raw = socket.socket(fileno=os.dup(wire.sock.fileno()))
        raw.shutdown(socket.SHUT_WR)
        raw.close()

    shared.serve_tls("truncated", truncate)
    with shared.gateway.connect() as wire:
        wire.send(get("/truncated/verified"))
        assert wire.read_head().status == 200
        wire.read_until(b"half of it")
        with pytest.raises((ConnectionResetError, AssertionError)):
            wire.read_until(b"0\r\n\r\n")
    assert shared.gateway.access_of("/truncated/verified")["error"] == "response_truncated"


# --- Settings ---------------------------------------------------------------------------------------------------------


def test_invalid_tls_settings_are_rejected(pki: Pki) -> None:
    pki.issue("one", "a.test")
    pki.issue("two", "b.test")
    swapped = f"{{file: {pki.directory}/one.pem, key: {pki.directory}/two.key}}"
    listen = f"listen: ['127.0.0.1:{pki.port}']"
    good = f"{{file: {pki.directory}/one.pem, key: {pki.directory}/one.key}}"
    for tls, message in (
        (f"{{{listen}}}", "required key certificate"),
        (f"{{certificates: [{good}]}}", "tls.listen must have an address"),
        (f"{{{listen}, certificates: [{swapped}]}}", "the private key does not match the certificate"),
        (f"{{{listen}, certificates: [{{file: /nowhere, key: /nowhere}}]}}", "/nowhere: No such file"),
        (f"{{{listen}, certificates: [{good}], ciphers: NONSENSE}}", "ciphers"),
        (f"{{{listen}, certificates: [{good}], client_certificates: optional}}", "requires ca_file"),
        (f"{{{listen}, certificates: [{good}], ca_file: /nowhere}}", "/nowhere"),
    ):
        problems = load_settings(text=f"tls: {tls}\n").problems
        assert len(problems) == 1, (tls, problems)
        assert message in str(problems[0])
        assert str(problems[0]).startswith("<text>:1:"), "the error must include its location"
    taken = load_settings(text=f"listen: ['127.0.0.1:{pki.port}']\ntls: {{{listen}, certificates: [{good}]}}\n")
    assert ["collides" in str(problem) for problem in taken.problems] == [True]
    assert load_settings(text="listen: []\n").problems
    unused = "upstreams: {u: {targets: ['a:1'], tls: {verify: false, server_name: b.test}}}\n"
    assert "no effect" in str(load_settings(text=unused).problems[0])
