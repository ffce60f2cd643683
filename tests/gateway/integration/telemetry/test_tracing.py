"""Distributed tracing: context propagation, OTLP span export, and exporter and collector failures."""

import json
import os
import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from opentelemetry.proto.trace.v1.trace_pb2 import Span, Status
from opentelemetry.sdk.trace.sampling import TraceIdRatioBased

from fastcore.shm import Region
from fastcore_services.common.process.process_directory import is_alive
from fastcore_services.gateway.config import load_settings
from tests.gateway.support import http2_frames as h2
from tests.gateway.support.process import Gateway
from tests.support.http1 import build_response, get
from tests.support.otlp_collector import Collector, to_dict
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream, respond_ok_forever
from tests.support.waiting import SECONDS, eventually

TRACE = "0af7651916cd43dd8448eb211c80319c"
PARENT = "b7ad6b7169203331"
TRACEPARENT = f"traceparent: 00-{TRACE}-{PARENT}-01"
TRACEPARENT_PATTERN = re.compile(r"00-([0-9a-f]{32})-([0-9a-f]{16})-0([01])")


@pytest.fixture(scope="module")
def collector() -> Iterator[Collector]:
    collector = Collector()
    yield collector
    collector.close()


@pytest.fixture(scope="module")
def target() -> Iterator[RawUpstream]:
    upstream = RawUpstream().serve(respond_ok_forever)
    yield upstream
    upstream.close()


SETTINGS = """\
access_log: "-"
cache: {{memory: 16MB}}
tracing: {{{tracing}}}
upstreams: {{u: {{targets: ['{address}']}}, dead: {{targets: ['127.0.0.1:{dead}'], retries: {{attempts: 0}}}}}}
routes:
  - {{name: dead, path: /dead, upstream: dead}}
  - {{name: fixed, path: /fixed, respond: here}}
  - {{name: kept, path: /kept, upstream: u, cache: {{default_ttl: 1m}}}}
  - {{template: '/orders/{{id}}', upstream: u, rewrite: {{strip_prefix: /orders}}}}
  - {{path: /denied, ip_filter: {{allow: [10.0.0.0/8]}}, upstream: u}}
  - {{name: all, path: /, upstream: u}}
"""


def make_settings(target: RawUpstream, tracing: str) -> str:
    return SETTINGS.format(tracing=tracing, address=target.address, dead=free_ports(1)[0])


def received_headers(target: RawUpstream, path: str) -> dict[str, list[str]]:
    """Return the headers that the target received with the request for `path`."""
    heads = [head for wire in target.wires for head in bytes(wire.received).decode("latin-1").split("\r\n\r\n")]
    head = next(head for head in heads if f"GET {path} HTTP/1.1\r\n" in f"{head}\r\n")
    found: dict[str, list[str]] = {}
    for line in head.split("\r\n")[1:]:
        name, _, value = line.partition(": ")
        found.setdefault(name.lower(), []).append(value)
    return found


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], target: RawUpstream, collector: Collector) -> Gateway:
    tracing = f"export: '{collector.url}', export_interval: 20ms, sample: 1, export_headers: {{X-Key: secret}}"
    return start_shared_gateway(make_settings(target, tracing))


# --- The context ------------------------------------------------------------------------------------------------------


def test_trace_context_is_propagated_with_new_parent_id(gateway: Gateway, target: RawUpstream) -> None:
    assert gateway.request(get("/on", TRACEPARENT, "tracestate: a=1", "Tracestate: b=2")).status == 200
    fields = received_headers(target, "/on")
    (value,) = fields["traceparent"]
    trace, parent, sampled = TRACEPARENT_PATTERN.fullmatch(value).groups()  # type: ignore[union-attr]
    assert (trace, sampled) == (TRACE, "1")
    assert parent != PARENT
    assert fields["tracestate"] == ["a=1", "b=2"]
    assert gateway.access_of("/on")["trace_id"] == TRACE


def test_unsampled_trace_stays_unsampled_and_is_not_exported(
    gateway: Gateway, target: RawUpstream, collector: Collector
) -> None:
    gateway.request(get("/unsampled", TRACEPARENT[:-1] + "0"))
    assert received_headers(target, "/unsampled")["traceparent"][0].endswith("-00")
    gateway.request(get("/after-unsampled", TRACEPARENT))
    collector.wait_for_spans("/after-unsampled")
    assert collector.spans_for("/unsampled") == []


@pytest.mark.parametrize(
    ("name", "lines"),
    [
        ("none", []),
        ("bad", [TRACEPARENT.replace("b7ad", "B7AD"), "tracestate: a=1"]),
        ("zeros", [f"traceparent: 00-{'0' * 32}-{PARENT}-01", "tracestate: a=1"]),
        ("two", [TRACEPARENT, TRACEPARENT, "tracestate: a=1"]),
    ],
)
def test_missing_or_invalid_traceparent_starts_new_trace(
    gateway: Gateway, target: RawUpstream, name: str, lines: list[str]
) -> None:
    path = f"/begins/{name}"
    gateway.request(get(path, *lines))
    fields = received_headers(target, path)
    (value,) = fields["traceparent"]
    trace, _, sampled = TRACEPARENT_PATTERN.fullmatch(value).groups()  # type: ignore[union-attr]
    assert trace not in (TRACE, "0" * 32)
    assert sampled == "1"
    assert "tracestate" not in fields
    assert gateway.access_of(path)["trace_id"] == trace


def test_trace_context_from_untrusted_client_is_ignored(
    start_gateway: Callable[..., Gateway], target: RawUpstream
) -> None:
    settings = make_settings(target, "trust: false, sample: 0") + "trusted_proxies: [127.0.0.7]\n"
    gateway = start_gateway(settings)
    for source, path in (("127.0.0.8", "/stranger"), ("127.0.0.7", "/known")):
        with gateway.connect(source) as wire:
            wire.send(get(path, TRACEPARENT))
            assert wire.read_response().status == 200
    trace, _, sampled = TRACEPARENT_PATTERN.fullmatch(received_headers(target, "/stranger")["traceparent"][0]).groups()  # type: ignore[union-attr]
    assert (trace != TRACE, sampled) == (True, "0")
    assert received_headers(target, "/known")["traceparent"][0].startswith(f"00-{TRACE}-")


def test_sampling_agrees_with_the_ratio_sampler_of_the_sdk(
    start_gateway: Callable[..., Gateway], target: RawUpstream
) -> None:
    """With OTEL_TRACES_SAMPLER=traceidratio, an application decides by the trace ID and ignores the sampled flag."""
    gateway = start_gateway(make_settings(target, "sample: 0.5"))
    for number in range(30):
        gateway.request(get(f"/ratio/{number}"))
        _, trace, _, flags = received_headers(target, f"/ratio/{number}")["traceparent"][0].split("-")
        assert TraceIdRatioBased(0.5).should_sample(None, int(trace, 16), "").decision.is_sampled() == (flags == "01")


def test_trace_headers_pass_unchanged_when_tracing_is_disabled(
    start_gateway: Callable[..., Gateway], target: RawUpstream
) -> None:
    settings = make_settings(target, "").replace("tracing: {}\n", "")
    gateway = start_gateway(settings)
    gateway.request(get("/off", TRACEPARENT, "tracestate: a=1"))
    fields = received_headers(target, "/off")
    assert (fields["traceparent"], fields["tracestate"]) == ([TRACEPARENT.partition(": ")[2]], ["a=1"])
    assert gateway.access_of("/off")["trace_id"] == TRACE


# --- Spans ------------------------------------------------------------------------------------------------------------


def test_server_span_is_a_child_of_the_incoming_traceparent_and_the_parent_of_the_client_span(
    gateway: Gateway, target: RawUpstream, collector: Collector
) -> None:
    gateway.request(get("/span?secret=1", TRACEPARENT, "Host: shop.test:81"))
    server, client = collector.wait_for_spans("/span")
    assert {server.trace_id.hex(), client.trace_id.hex()} == {TRACE}
    assert server.parent_span_id.hex() == PARENT
    assert client.parent_span_id == server.span_id
    assert received_headers(target, "/span?secret=1")["traceparent"] == [f"00-{TRACE}-{client.span_id.hex()}-01"]
    assert (server.kind, client.kind) == (Span.SPAN_KIND_SERVER, Span.SPAN_KIND_CLIENT)
    assert (server.name, client.name) == ("GET /*", "GET")
    assert to_dict(server.attributes) | {"http.response.size": 0} == {
        "http.request.method": "GET",
        "url.scheme": "http",
        "url.path": "/span",
        "http.route": "/*",
        "server.address": "shop.test",
        "server.port": 81,
        "client.address": "127.0.0.1",
        "network.protocol.version": "1.1",
        "http.response.status_code": 200,
        "http.response.size": 0,
        "fastcore.route": "all",
    }
    host, _, port = target.address.rpartition(":")
    assert to_dict(client.attributes) == {
        "http.request.method": "GET",
        "server.address": host,
        "server.port": int(port),
        "url.full": f"http://{target.address}/span",
        "http.response.status_code": 200,
        "fastcore.upstream": "u",
    }
    assert server.status.code == client.status.code == Status.STATUS_CODE_UNSET
    assert server.start_time_unix_nano <= client.start_time_unix_nano <= client.end_time_unix_nano
    assert client.end_time_unix_nano <= server.end_time_unix_nano
    assert abs(server.end_time_unix_nano / 1e9 - time.time()) < 60
    resource = next(resource for span, _, resource in collector.spans if span.span_id == server.span_id)
    assert resource["service.name"] == "fastcore-gateway"
    assert collector.fields[-1]["x-key"] == "secret"


def test_unnamed_route_is_called_after_its_template(gateway: Gateway, collector: Collector) -> None:
    gateway.request(get("/orders/7", TRACEPARENT))
    server, client = collector.wait_for_spans("/orders/7")
    attributes = to_dict(server.attributes)
    assert (server.name, attributes["http.route"]) == ("GET /orders/{id}", "/orders/{id}")
    assert "fastcore.route" not in attributes
    assert re.fullmatch(r"http://[\d.:]+/7", to_dict(client.attributes)["url.full"])


def test_refusal_by_the_gateway_is_no_error_of_its_span(gateway: Gateway, collector: Collector) -> None:
    assert gateway.request(get("/denied", TRACEPARENT)).status == 403
    (server,) = eventually(lambda: collector.spans_for("/denied"))
    attributes = to_dict(server.attributes)
    assert server.status.code == Status.STATUS_CODE_UNSET
    assert (attributes.get("error.type"), attributes["fastcore.error"]) == (None, "ip_filter")


def test_refused_connection_has_a_client_span_that_names_the_target(gateway: Gateway, collector: Collector) -> None:
    gateway.request(get("/dead", TRACEPARENT))
    server, client = collector.wait_for_spans("/dead")
    assert server.status.code == client.status.code == Status.STATUS_CODE_ERROR
    assert to_dict(server.attributes).items() >= {"http.response.status_code": 502, "error.type": "connect"}.items()
    attributes = to_dict(client.attributes)
    expected = {"error.type": "connect", "fastcore.upstream": "dead", "server.address": "127.0.0.1"}
    assert attributes.items() >= expected.items()
    assert "http.response.status_code" not in attributes
    assert server.start_time_unix_nano <= client.start_time_unix_nano <= client.end_time_unix_nano


def test_static_and_cached_responses_have_only_a_server_span(gateway: Gateway, collector: Collector) -> None:
    for path in ("/fixed", "/kept/a", "/kept/a?again", "/kept/a"):
        gateway.request(get(path, TRACEPARENT))
    (fixed,) = eventually(lambda: collector.spans_for("/fixed"))
    assert fixed.name == "GET /fixed/*"
    eventually(lambda: len(collector.spans_for("/kept/a")) == 5)
    kept = collector.spans_for("/kept/a")
    assert [to_dict(span.attributes).get("fastcore.cached", False) for span in kept[:3]] == [False, False, True]


def test_spans_of_a_grpc_call_have_its_status(gateway: Gateway, collector: Collector) -> None:
    """G27. The target responds with 200 but without grpc-status, which means UNKNOWN."""
    headers = ("content-type", "application/grpc"), ("traceparent", f"00-{TRACE}-{PARENT}-01")
    with h2.Client(gateway.connect()) as client:
        client.read_response(client.send_request(h2.request("/shop.Cart/Add", *headers, method="POST")))
    for span in collector.wait_for_spans("/shop.Cart/Add"):
        attributes = to_dict(span.attributes)
        assert [attributes[f"rpc.{key}"] for key in ("service", "method", "grpc.status_code")] == [
            "shop.Cart",
            "Add",
            2,
        ]
        assert span.status.code == Status.STATUS_CODE_ERROR


def test_long_span_attributes_are_truncated(gateway: Gateway, collector: Collector) -> None:
    path = "/" + "%C3%A9" * 100
    assert gateway.request(get(path, f"Host: {'h' * 200}.test", TRACEPARENT)).status == 200
    found = eventually(lambda: [(s, a) for s, a, _ in collector.spans if a.get("server.address", "").startswith("hhh")])
    assert found[0][1]["url.path"] == path[:129]
    assert found[0][1]["server.address"] == "h" * 63


def test_span_metrics_match_the_number_of_server_spans_that_the_collector_received(
    gateway: Gateway, collector: Collector
) -> None:
    eventually(lambda: (f := gateway.metrics())["spans_total"] == f["spans_sent_total"] > 0)
    metrics = gateway.metrics()
    servers = [span for span, _, _ in collector.spans if span.kind == Span.SPAN_KIND_SERVER]
    assert len(servers) == metrics["spans_total"]
    assert len({span.span_id for span in servers}) == len(servers)
    assert metrics["spans_dropped_total"] == metrics["spans_lost_total"] == 0


# --- Faults -----------------------------------------------------------------------------------------------------------


@pytest.mark.full
def test_buffered_spans_are_exported_at_shutdown(
    start_gateway: Callable[..., Gateway], target: RawUpstream, collector: Collector
) -> None:
    gateway = start_gateway(
        make_settings(target, f"export: '{collector.url}', export_interval: 1h, sample: 1"), workers=2
    )
    for number in range(20):
        gateway.request(get(f"/last/{number}"))
    gateway.stop()
    for number in range(20):
        collector.wait_for_spans(f"/last/{number}")


def test_invalid_headers_variable_is_reported_without_its_value(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "x-api-key: CANARY")
    region = Region(1 << 24)
    settings = {"region": region.fd, "export": "http://127.0.0.1/", "headers": {}, "service_name": "gateway"}
    log = subprocess.run(
        [sys.executable, "-m", "fastcore_services.gateway.telemetry.span_exporter"],
        input=json.dumps(settings | {"timeout": 1, "interval": 1}) + "\n",
        pass_fds=[region.fd],
        capture_output=True,
        check=True,
        text=True,
        timeout=SECONDS,
    ).stderr
    assert "Header format invalid" in log and "CANARY" not in log


def test_exporter_exits_if_stdin_closes_before_settings_arrive() -> None:
    """This happens if the worker dies between starting the exporter and sending it the settings."""
    program = [sys.executable, "-m", "fastcore_services.gateway.telemetry.span_exporter"]
    assert subprocess.run(program, input=b'{"region":', timeout=SECONDS).returncode == 0


@pytest.mark.full
def test_exporter_that_outlives_its_worker_exits_without_traceback(
    start_gateway: Callable[..., Gateway], target: RawUpstream
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(SECONDS)
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/v1/traces"
        gateway = start_gateway(make_settings(target, f"export: '{url}', export_interval: 20ms, sample: 1"))
        gateway.request(get("/orphan"))
        with listener.accept()[0] as connection:
            (exporter,) = children(worker := gateway.worker)
            os.kill(worker, signal.SIGKILL)
            gateway.wait_log("Booting worker", times=2)
            connection.sendall(build_response(b""))
            eventually(lambda: not is_alive(exporter), "the exporter has exited")
    eventually(lambda: gateway.get("/readyz")[0] == 200)
    gateway.stop()  # This fails if the log contains a traceback.


@pytest.mark.full
def test_exporter_does_not_outlive_a_shutdown_while_the_collector_hangs(
    start_gateway: Callable[..., Gateway], target: RawUpstream
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(SECONDS)
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/v1/traces"
        gateway = start_gateway(make_settings(target, f"export: '{url}', export_timeout: 1h, sample: 1"))
        gateway.request(get("/hangs"))
        with listener.accept()[0]:
            (exporter,) = children(gateway.worker)
            gateway.process.terminate()
            gateway.process.wait(SECONDS)
            eventually(lambda: not is_alive(exporter), "the exporter has exited")
    gateway.wait_log("the remaining spans are dropped")


@pytest.mark.full
def test_span_exporter_moves_to_the_worker_that_becomes_the_leader(
    start_gateway: Callable[..., Gateway], target: RawUpstream, collector: Collector
) -> None:
    """The worker in the lowest slot is the leader, and a new worker takes the lowest free slot."""
    gateway = start_gateway(make_settings(target, f"export: '{collector.url}', export_interval: 20ms, sample: 1"))
    master = gateway.process.pid
    first = gateway.worker
    os.kill(master, signal.SIGTTIN)
    eventually(lambda: len(gateway.get("/config")[1]["workers"]) == 2, "the second worker has started")
    (second,) = set(children(master)) - {first}
    os.kill(master, signal.SIGTTOU)  # Gunicorn stops its oldest worker.
    eventually(lambda: exporting_workers(master) == [second])
    os.kill(master, signal.SIGTTIN)
    eventually(lambda: len(workers := exporting_workers(master)) == 1 and workers != [second])
    gateway.request(get("/handed-over"))
    collector.wait_for_spans("/handed-over")


@pytest.mark.full
def test_spans_are_exported_after_workers_are_killed(
    start_gateway: Callable[..., Gateway], target: RawUpstream, collector: Collector
) -> None:
    gateway = start_gateway(
        make_settings(target, f"export: '{collector.url}', export_interval: 20ms, sample: 1"), workers=2
    )
    for round in range(3):
        gateway.request(get(f"/lead/{round}"))
        collector.wait_for_spans(f"/lead/{round}")
        eventually(lambda: len(exporting_workers(gateway.process.pid)) == 1)
        workers = [pid for pid in children(gateway.process.pid) if "span_exporter" not in command(pid)]
        os.kill(min(workers), signal.SIGKILL)
        gateway.wait_log("Booting worker", times=3 + round)
        eventually(lambda: gateway.get("/readyz")[0] == 200)


@pytest.mark.full
def test_unreachable_collector_loses_spans_without_affecting_requests(
    start_gateway: Callable[..., Gateway], target: RawUpstream
) -> None:
    port = free_ports(1)[0]
    tracing = f"export: 'http://127.0.0.1:{port}/v1/traces', export_interval: 20ms, export_timeout: 200ms, sample: 1"
    gateway = start_gateway(make_settings(target, tracing))
    assert gateway.request(get("/away")).status == 200
    eventually(lambda: gateway.metrics()["spans_lost_total"] == 1)
    restarted = Collector(port)
    gateway.request(get("/back"))
    restarted.wait_for_spans("/back")
    restarted.close()


def exporting_workers(master: int) -> list[int]:
    """Return the process ID of the parent of each running exporter."""
    return [worker for worker in children(master) for child in children(worker) if "span_exporter" in command(child)]


def children(pid: int) -> list[int]:
    try:
        return [int(text) for text in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]
    except OSError:
        return []


def command(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/cmdline").read_text()
    except OSError:
        return ""


def test_invalid_tracing_settings_are_rejected() -> None:
    for tracing, problem in (
        ("export: 'http://a'", "must be an OTLP/HTTP URL"),
        ("sample: 2", "must be at most 1.0, not 2"),
        ("exprot: x", "did you mean export?"),
    ):
        (found,) = load_settings(text=f"tracing: {{{tracing}}}\n").problems
        assert problem in str(found)
