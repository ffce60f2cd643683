"""Checks the access log against its schema in PROTOCOL.md."""

import hashlib
import itertools
import json
import re
import signal
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.gateway.support.process import Gateway
from tests.support.http1 import build_response, get
from tests.support.ports import free_ports
from tests.support.processes import ROOT
from tests.support.upstream import RawUpstream, respond_ok_forever
from tests.support.waiting import eventually

PROTOCOL = (ROOT / "src/apps/fastcore_services/gateway/PROTOCOL.md").read_text()
SCHEMA = re.findall(r"^\| `(\w+)` \| (string|number)(, optional)? \|", PROTOCOL, re.MULTILINE)
ERROR_CODES = set(
    re.findall(r"`(\w+)`", " ".join(re.findall(r"^\|(?: \d{3}| none) \|.*\|([^|]*)\|$", PROTOCOL, re.MULTILINE)))
)
TRUSTED = "127.0.0.2"


@pytest.fixture(scope="module")
def target() -> Iterator[RawUpstream]:
    upstream = RawUpstream()
    yield upstream
    upstream.close()


@pytest.fixture(scope="module")
def serving() -> Iterator[RawUpstream]:
    upstream = RawUpstream().serve(respond_ok_forever)
    yield upstream
    upstream.close()


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], target: RawUpstream, serving: RawUpstream) -> Gateway:
    return start_shared_gateway(
        f"""
access_log: {{path: "-", subject: true}}
trusted_proxies: [{TRUSTED}]
auth:
  providers:
    keys: {{api_keys: {{header: X-API-Key, keys: [{{sha256: '{hashlib.sha256(b"key").hexdigest()}', subject: alice}}]}}}}
upstreams:
  pair: {{targets: ['127.0.0.1:{free_ports(1)[0]}', '{target.address}'], keepalive: 0}}
  plain: {{targets: ['{target.address}'], keepalive: 0}}
  serving: {{targets: ['{serving.address}']}}
routes:
  - {{name: pair, path: /pair, upstream: pair, auth: keys}}
  - {{name: plain, path: /plain, upstream: plain}}
  - {{name: quiet, path: /quiet, upstream: serving, access_log: false}}
  - {{name: serving, path: /, upstream: serving}}
"""
    )


def test_documented_access_log_schema_has_25_fields_and_the_common_error_codes() -> None:
    assert len(SCHEMA) == 25
    assert {
        "bad_request",
        "no_route",
        "response_truncated",
        "client_closed",
        "connect_timeout",
        "overload",
        "loop",
    } <= ERROR_CODES


def test_log_line_with_optional_fields_matches_schema(gateway: Gateway, target: RawUpstream) -> None:
    trace = "4bf92f3577b34da6a3ce929d0e0e4736"
    request = get(
        "/pair/x?full=1", "Host: API.Test:8080", "X-Forwarded-For: 192.0.2.7", "X-Request-Id: id-7",
        f"traceparent: 00-{trace}-00f067aa0ba902b7-01", "User-Agent: test/1", "Referer: https://a.test/b?secret=1",
        "X-API-Key: key",
    )  # fmt: skip
    for _ in range(2):  # Round robin sends one of the two requests to the dead target first.
        with gateway.connect(TRUSTED) as client:
            client.send(request)
            with target.accept() as wire:
                wire.read_request()
                wire.send(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf")
                wire.finish()
                assert client.was_reset()
            line = gateway.access_of("/pair/x")
            if "tries" in line:
                break
    # The limit and gRPC fields are covered by test_local_limits.py and test_grpc.py.
    schema = [(name, kind) for name, kind, _ in SCHEMA if not name.startswith(("limit", "grpc", "cache"))]
    assert list(line) == [name for name, _ in schema]
    for name, kind in schema:
        assert type(line[name]) is (str if kind == "string" else int), name
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", line["time"])
    del line["time"], line["duration_us"], line["upstream_us"], line["bytes_out"]
    assert line == {
        "client": "192.0.2.7",
        "method": "GET",
        "host": "api.test",
        "path": "/pair/x",
        "query": "full=1",
        "protocol": "HTTP/1.1",
        "status": 200,
        "bytes_in": len(request),
        "route": "pair",
        "upstream": f"pair/{target.address}",
        "tries": 2,
        "request_id": "id-7",
        "subject": "alice",
        "trace_id": trace,
        "user_agent": "test/1",
        "referer": "https://a.test/b",
        "error": "response_truncated",
    }
    assert line["error"] in ERROR_CODES


def test_minimal_request_logs_required_fields(gateway: Gateway) -> None:
    with gateway.connect() as client:
        client.send(b"GET /min HTTP/1.0\r\n\r\n")
        client.read_response()
        sent = len(client.received)
    line = gateway.access_of("/min")
    optional = {name for name, _, optional in SCHEMA if optional}
    assert [name for name in line if name not in optional] == [name for name, _, optional in SCHEMA if not optional]
    assert (line["host"], line["protocol"], line["bytes_in"], line["bytes_out"]) == ("", "HTTP/1.0", 21, sent)
    assert not {"query", "tries", "subject", "trace_id", "user_agent", "referer", "error"} & set(line)


def test_log_line_reports_byte_counts_and_durations(gateway: Gateway, target: RawUpstream) -> None:
    head = b"POST /plain HTTP/1.1\r\nHost: a\r\nContent-Length: 1000\r\n\r\n"
    with gateway.connect() as client:
        client.send(head + b"x" * 1000)
        with target.accept() as wire:
            wire.read_request()
            threading.Event().wait(0.05)
            wire.send(build_response(b"y" * 5000))
            client.read_response()
        received = len(client.received)
    line = gateway.access_of("/plain")
    assert (line["bytes_in"], line["bytes_out"]) == (len(head) + 1000, received)
    assert line["duration_us"] >= line["upstream_us"] >= 50_000


def test_quotes_and_invalid_utf8_are_escaped_in_log(gateway: Gateway) -> None:
    agent = b'\xff\x80 "quoted" back\\slash \xc3\xa9 \xed\xa0\x80 \xf4\x90\x80\x80 \xc0\xaf tab\there'
    with gateway.connect() as client:
        client.send(b"GET /nasty?a=%22%0a HTTP/1.1\r\nHost: a\r\nUser-Agent: " + agent + b"\r\nReferer: \xfe\r\n\r\n")
        client.read_response()
    line = gateway.access_of("/nasty")
    expected = agent.replace(b"\xc3\xa9", b"@").decode("latin-1").replace("@", "é")
    assert line["user_agent"] == expected, "valid UTF-8 must be kept and other bytes read as Latin-1"
    assert line["referer"] == "\xfe"
    assert line["query"] == "a=%22%0a"


def test_log_truncates_long_values_and_uses_first_of_repeated_headers(gateway: Gateway) -> None:
    agents = [f"User-Agent: {letter * 400}" for letter in "abcdefghijklmnop"]
    referers = ["Referer: \xff" + "r" * 400] * 16
    path = "/" + "p" * 3000
    request = get(
        f"{path}?{'q' * 3000}", *agents, *referers, *["traceparent: 00-" + "1" * 32 + "-" + "2" * 16 + "-01"] * 2
    )
    with gateway.connect() as client:
        client.send(request.replace(b"GET", b"M" * 300, 1))
        client.read_response()
    line = gateway.access_of(path[:1024])
    assert (line["user_agent"], line["query"], line["method"]) == ("a" * 256, "q" * 1024, "M" * 64)
    assert line["referer"] == "\xff" + "r" * 255
    assert "trace_id" not in line, "a repeated traceparent must be ignored"


@pytest.mark.parametrize(
    "bad",
    [
        "00-" + "0" * 32 + "-" + "2" * 16 + "-01", "00-" + "1" * 32 + "-" + "0" * 16 + "-01",
        "ff-" + "1" * 32 + "-" + "2" * 16 + "-01", "00-" + "A" * 32 + "-" + "2" * 16 + "-01",
        "00-" + "1" * 32 + "-" + "2" * 16 + "-01-x", "00-" + "1" * 31, "",
    ],
)  # fmt: skip
def test_invalid_traceparent_is_not_logged(gateway: Gateway, bad: str) -> None:
    gateway.request(get("/trace", f"traceparent: {bad}"))
    assert "trace_id" not in gateway.access_of("/trace")
    gateway.request(get("/trace", "traceparent: cc-" + "1" * 32 + "-" + "2" * 16 + "-01-future"))
    assert gateway.access_of("/trace")["trace_id"] == "1" * 32


def test_route_can_disable_access_log(gateway: Gateway) -> None:
    gateway.access.clear()
    gateway.request(get("/quiet"))
    gateway.request(get("/after"))
    assert gateway.next_access()["path"] == "/after"


def test_log_sampling_is_evenly_spaced_and_always_keeps_failed_requests(
    start_gateway: Callable[..., Gateway], serving: RawUpstream
) -> None:
    gateway = start_gateway(
        f"""
access_log: {{path: "-", sample: 0.25}}
upstreams: {{u: {{targets: ['{serving.address}']}}, dead: {{targets: ['127.0.0.1:{free_ports(1)[0]}']}}}}
routes: [{{path: /dead, upstream: dead}}, {{path: /, upstream: u}}]
"""
    )
    with gateway.connect() as client:
        for number in range(40):
            client.send(get(f"/{number}"))
            client.read_response()
            if number % 10 == 9:
                client.send(get("/dead"))
                client.read_response()
    paths = []
    while paths.count("/dead") < 4:
        paths.append(gateway.next_access()["path"])
    sampled = [int(path[1:]) for path in paths if path != "/dead"]
    assert len(sampled) == 10
    assert {b - a for a, b in itertools.pairwise(sampled)} == {4}


def test_log_rotation_loses_no_lines(
    start_gateway: Callable[..., Gateway], serving: RawUpstream, tmp_path: Path
) -> None:
    log = tmp_path / "access.log"
    gateway = start_gateway(
        f"access_log: {log}\nupstreams: {{u: {{targets: ['{serving.address}']}}}}\nroutes: [{{path: /, upstream: u}}]\n"
    )
    total = 0
    with gateway.connect() as client:
        for rotation in range(3):
            for _ in range(20):
                client.send(get(f"/{total}"))
                client.read_response()
                total += 1
            if rotation < 2:
                eventually(lambda: log.stat().st_size)
                log.rename(tmp_path / f"access.log.{rotation}")
                gateway.process.send_signal(signal.SIGUSR1)
                eventually(log.exists, "the new file")
    gateway.stop()
    files = [tmp_path / "access.log.0", tmp_path / "access.log.1", log]
    assert all(file.stat().st_size for file in files)
    lines = [json.loads(line) for file in files for line in file.read_text().splitlines()]
    assert [line["path"] for line in lines] == [f"/{number}" for number in range(total)]
    assert log.stat().st_mode & 0o007 == 0, "the log contains client addresses and must not be world-readable"
