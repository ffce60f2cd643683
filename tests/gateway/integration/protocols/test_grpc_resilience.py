"""G27: gRPC statuses feed health tracking and telemetry, and quiet streams stay open. TLS is on both sides."""

import contextlib
import multiprocessing
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass

import pytest

from tests.gateway.support import grpc_scenarios
from tests.gateway.support import http2_frames as h2
from tests.gateway.support.http2_target import Http2Target, ReceivedRequest
from tests.gateway.support.process import HOOKS_DIRECTORY, Gateway
from tests.support.fragmenting import Pki
from tests.support.http1 import get
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

GRPC = (("content-type", "application/grpc"), ("te", "trailers"))
LARGE_TRAILERS = {"grpc-status": "5"} | {f"detail-{n}": "x" * 300 for n in range(40)}


@dataclass
class Site:
    gateway: Gateway
    call: Callable[..., str]
    http1: RawUpstream


def stall(request: ReceivedRequest) -> None:
    if str(request[":path"]).endswith("/page"):
        request.head(("content-type", "text/html"))
    elif str(request[":path"]).endswith("/trailers"):
        request.head(GRPC[0])
        request.session.h2.send_headers(request.stream, list(LARGE_TRAILERS.items()), end_stream=True)
        request.session.flush()
    elif str(request[":path"]).endswith("/ok"):
        request.respond()
    elif str(request[":path"]).endswith("/freeze"):
        request.session.wire.read_rest()


@pytest.fixture(scope="module")
def site(start_shared_gateway: Callable[..., Gateway], tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    pki = Pki(tmp_path_factory.mktemp("pki"))
    [port] = free_ports(1)
    with (
        ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process,
        contextlib.closing(RawUpstream()) as http1,
        contextlib.closing(Http2Target(stall)) as http2,
    ):
        good, bad = process.map(grpc_scenarios.serve, [pki.pem.read_bytes()] * 2, [False, True])
        secure = f"http2: true, tls: {{ca_file: {pki.ca_file}}}"
        one, two = (f"targets: {targets}, {secure}, grpc: true" for targets in ([bad], [good, bad]))
        upstreams = {
            "plain": one,
            "early": two + ", outlier: {failures: 3, ejection: 5m}",
            "late": two + ", outlier: {failures: 3, ejection: 5m}",
            "retried": two + ", retries: {on: [unavailable]}",
            "guarded": one + ", breaker: {failures: 1, open: 1h}",
            "custom": f"targets: [{bad}], {secure}, grpc: {{failure_statuses: [13]}}, breaker: {{failures: 1, open: 100ms}}",
            "http1": f"targets: ['{http1.address}'], keepalive: 0",
            "http2": f"targets: ['{http2.address}'], http2: true, grpc: true",
            "pinged": f"targets: ['{http2.address}'], http2: true, grpc: true",
            "declared": f"targets: ['{http2.address}'], http2: true, grpc: true",
            "ordinary": f"targets: ['{http2.address}'], http2: true",
        }
        gateway = start_shared_gateway(f"""
access_log: {{path: '-', sample: 0}}
tls: {pki.block(f"listen: 127.0.0.1:{port}")}
timeouts: {{body: 200ms}}
# constant: grpc.Grpc.PING_SECONDS = 1
defaults: {{timeouts: {{first_byte: 200ms, between_bytes: 200ms}}}}
hooks: {{directory: '{HOOKS_DIRECTORY}'}}
upstreams: {{{", ".join(f"{name}: {{{settings}}}" for name, settings in upstreams.items())}}}
routes: [
  {{path: /limited, upstream: http2, timeouts: {{first_byte: 100ms}}}},
  {{path: /detached, upstream: declared, ignore_client_abort: true}},
  {{path: /small, upstream: plain, limits: {{body_bytes: 10}}}},
  {{path: /unlimited, upstream: http1, timeouts: {{first_byte: 0, between_bytes: 0}}}},
  {{path: /hooked, upstream: plain, compress: true, mirror: http2, hooks: {{on_request: 'hook_functions:noop'}}}},
  {", ".join(f"{{path: /{name}, upstream: {name}}}" for name in upstreams)}]
""")
        ca = pki.ca_file.read_bytes()
        yield Site(gateway, lambda *args: process.submit(grpc_scenarios.call, port, ca, *args).result(), http1)


@pytest.mark.parametrize(("name", "script"), [("early", "UNAVAILABLE"), ("late", "echo UNAVAILABLE")])
def test_unavailable_target_is_ejected_logged_and_counted(site: Site, name: str, script: str) -> None:
    results = [site.call(f"/{name}/Run", script) for _ in range(12)]
    assert (results.count(script), results.count(f"{script} OK")) == (3, 9)
    assert site.gateway.access_of(f"/{name}/Run")["grpc_status"] == 14
    series = [f'grpc_calls_total{{code="{code}",upstream="{name}"}}' for code in ("UNAVAILABLE", "OK")]
    eventually(lambda: [site.gateway.metrics()[each] for each in series] == [3, 9])


def test_statuses_that_a_client_can_provoke_do_not_open_the_breaker(site: Site) -> None:
    assert site.call("/guarded/Missing", "echo") == "UNIMPLEMENTED"
    assert site.call("/guarded/Run", "wait wait", 0.2) == "DEADLINE_EXCEEDED"
    assert site.call("/guarded/Cancel", "echo wait wait wait") == "echo CANCELLED"
    assert site.gateway.access_of("/guarded/Cancel")["grpc_status"] == 1
    for status in ("UNKNOWN", "INTERNAL", "RESOURCE_EXHAUSTED", "DEADLINE_EXCEEDED", "DATA_LOSS"):
        assert site.call("/guarded/Run", status) == status
    assert site.call("/guarded/Rejected", "echo") == "UNAVAILABLE"
    assert site.gateway.access_of("/guarded/Rejected")["error"] == "breaker_open"


def test_configured_status_opens_the_breaker_and_a_successful_trial_closes_it(site: Site) -> None:
    site.call("/custom/Run", "echo INTERNAL")
    site.gateway.wait_log("upstream custom: breaker opened")
    eventually(lambda: site.call("/custom/Run", "echo") == "echo OK")
    eventually(lambda: site.gateway.metrics()['upstream_breaker_open{upstream="custom"}'] == 0)


def test_unavailable_is_retried_only_before_the_response_has_begun(site: Site) -> None:
    assert {site.call("/retried/Run", "UNAVAILABLE echo echo") for _ in range(6)} == {"UNAVAILABLE echo echo OK"}
    assert "echo UNAVAILABLE" in {site.call("/retried/Run", "echo UNAVAILABLE") for _ in range(4)}


def test_status_survives_large_trailers(site: Site) -> None:
    with h2.Client(site.gateway.connect()) as client:
        stream = client.send_request(h2.request("/http2/trailers", *GRPC, method="POST"))
        assert client.read_response(stream).trailers == LARGE_TRAILERS


def test_call_above_the_body_limit_ends_with_resource_exhausted(site: Site) -> None:
    assert site.call("/small/Early", "too-long") == "RESOURCE_EXHAUSTED"
    with h2.Client(site.gateway.connect()) as client:
        stream = client.send_request(h2.request("/small/Late", *GRPC, method="POST"), ends=False)
        client.data(stream, b"\0\0\0\0\4echo")
        client.until(lambda frame: frame.type == h2.DATA)
        client.data(stream, b"\0\0\0\0\4echo")
        assert client.read_response(stream).trailers["grpc-status"] == "8"
    assert site.gateway.access_of("/small/Late")["error"] == "body_limit"


@pytest.mark.full
def test_default_body_limit_does_not_end_a_client_stream(site: Site) -> None:
    assert site.call("/plain/Upload", "megabyte " * 1030 + "echo", 120) == "echo OK"


def test_status_survives_hooks_compression_and_mirroring(site: Site) -> None:
    for script in ("ABORTED", "echo ABORTED"):
        assert site.call("/hooked/Run", script) == script


@pytest.mark.parametrize(
    "script", ["wait echo wait echo", pytest.param("pause echo pause echo", marks=pytest.mark.full)]
)
def test_quiet_stream_outlasts_the_top_level_timeouts(site: Site, script: str) -> None:
    assert site.call("/plain/Run", script) == "echo echo OK"


@pytest.mark.parametrize(
    ("path", "ends", "error"),
    [
        ("/http1/upload", False, "body_timeout"),
        ("/http1/call", True, "first_byte_timeout"),
        ("/ordinary/upload", False, "body_timeout"),
        ("/ordinary/call", True, "first_byte_timeout"),
        ("/http2/page", True, "response_truncated"),
        ("/detached/call", True, "first_byte_timeout"),
        ("/limited/call", True, "first_byte_timeout"),
    ],
)
def test_grpc_content_type_does_not_lift_other_timeouts(site: Site, path: str, ends: bool, error: str) -> None:
    with h2.Client(site.gateway.connect()) as client:
        client.send_request(h2.request(path, *GRPC, method="POST"), ends=ends)
        assert site.gateway.access_of(path)["error"] == error
    site.http1.no_pending_connection()  # Discard the abandoned connection.


def test_plain_http_response_does_not_impose_timeouts_on_later_calls(site: Site) -> None:
    def stalled_call(path: str) -> str:
        with h2.Client(site.gateway.connect()) as client:
            client.send_request(h2.request(path, *GRPC, ("grpc-timeout", "600m"), method="POST"), ends=False)
            return str(site.gateway.access_of(path)["error"])

    assert site.gateway.request(get("/declared/ok")).status == 200
    assert stalled_call("/declared/Call") == "total_timeout"


def test_quiet_calls_give_up_their_adaptive_permits_and_stay_open(start_gateway: Callable[..., Gateway]) -> None:
    with contextlib.closing(Http2Target(stall)) as target:
        gateway = start_gateway(f"""
access_log: '-'
defaults: {{timeouts: {{first_byte: 0}}}}
upstreams: {{u: {{targets: ['{target.address}'], http2: true, grpc: true, adaptive: true}}}}
routes: [{{path: /, upstream: u}}]
""")
        with h2.Client(gateway.connect()) as client:
            for number in range(25):
                client.send_request(h2.request(f"/Watch{number}", *GRPC, method="POST"))
            eventually(lambda: client.get("/ok").status == 200)
        assert gateway.access_of("/Watch0")["status"] == 499


def test_zero_timeouts_are_replaced_by_tcp_keepalive(site: Site) -> None:
    def outlast_default_timeouts() -> None:
        assert site.gateway.request(get("/ordinary/call")).status == 504

    with site.gateway.connect() as client:
        client.send(get("/unlimited"))
        with site.http1.accept() as target:
            target.read_request()
            outlast_default_timeouts()
            for wire in (client, target):
                ports = f"sport = {wire.sock.getpeername()[1]} and dport = {wire.sock.getsockname()[1]}"
                assert "keepalive" in subprocess.check_output(["ss", "-tno", ports], text=True)
            target.send(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\no")
            outlast_default_timeouts()
            target.send(b"k")
        assert client.read_response().body == b"ok"


@pytest.mark.full
def test_pings_keep_a_quiet_target_and_detect_a_frozen_one(site: Site) -> None:
    assert site.call("/pinged/quiet", "echo", 3) == "DEADLINE_EXCEEDED"
    assert site.call("/pinged/freeze", "echo") == "UNAVAILABLE"
    site.gateway.wait_log("did not reply to a PING")
    assert site.gateway.metrics()["upstream_ping_timeouts_total"] == 1
