"""The server API continues its callers' traces, and handshake webhooks receive the handshake's trace context."""

import contextlib
import json
import secrets
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import requests
from opentelemetry.proto.trace.v1.trace_pb2 import Span, Status

from tests.realtime.support.process import KEY, Client, RealtimeProcess
from tests.realtime.support.webhook_backend import WebhookBackend
from tests.support.otlp_collector import Collector, to_dict
from tests.support.waiting import SECONDS, eventually

PARENT = "b7ad6b7169203331"
PUBLICATION = {"channel": "news", "data": 1}


@pytest.fixture(scope="module")
def collector() -> Iterator[Collector]:
    with contextlib.closing(Collector()) as collector:
        yield collector


@pytest.fixture(scope="module")
def backend() -> Iterator[WebhookBackend]:
    with contextlib.closing(WebhookBackend()) as backend:
        backend.responses = {"/connect": {"result": {"user": "ann"}}, "/rpc": {"result": {}}}
        yield backend


@pytest.fixture(scope="module")
def server(
    tmp_path_factory: pytest.TempPathFactory, collector: Collector, backend: WebhookBackend
) -> Iterator[RealtimeProcess]:
    environment = {
        "OTEL_EXPORTER_OTLP_ENDPOINT": collector.endpoint,
        "OTEL_EXPORTER_OTLP_HEADERS": "x-key=secret",
        "OTEL_RESOURCE_ATTRIBUTES": "region=north",
        "OTEL_BSP_SCHEDULE_DELAY": "20",
        "FASTCORE_LOG_FORMAT": "json",
    }
    settings = f"webhooks: {{connect: '{backend.url}/connect', rpc: '{backend.url}/rpc'}}"
    server = RealtimeProcess(tmp_path_factory.mktemp("tracing"), settings, workers=1, environment=environment)
    yield server
    server.stop()


def call(server: RealtimeProcess, path: str, body: Any, suffix: str = f"{PARENT}-01", key: str = KEY) -> str:
    """Call the API in a new trace, and return the trace's ID."""
    trace = secrets.token_hex(16)
    headers = {"X-API-Key": key, "traceparent": f"00-{trace}-{suffix}"}
    response = requests.post(f"http://127.0.0.1:{server.port}{path}", json=body, headers=headers, timeout=SECONDS)
    assert response.status_code == (200 if key == KEY else 401)
    return trace


def spans_of(collector: Collector, trace: str) -> list[Span]:
    return [span for span, _, _ in collector.spans if span.trace_id.hex() == trace]


@pytest.mark.parametrize(
    ("path", "body", "channel", "error"),
    [
        ("/api/publish", PUBLICATION, "news", None),
        ("/api/broadcast", {"channels": ["a", "b"], "data": 1}, None, None),
        ("/api/batch", {"commands": [{"publish": PUBLICATION}] * 2}, None, None),
        ("/api", {"method": "publish", "params": PUBLICATION}, None, None),
        ("/api", {"id": 1, "method": "unknown"}, None, "104"),
        ("/api/publish", {"channel": "missing:news", "data": 1}, "missing:news", "102"),
        ("/api/publish", {"channel": 7}, None, "107"),
    ],
)
def test_sampled_request_has_a_span_and_a_log_line(
    server: RealtimeProcess, collector: Collector, path: str, body: Any, channel: str | None, error: str | None
) -> None:
    trace = call(server, path, body)
    (span,) = eventually(lambda: spans_of(collector, trace))
    assert (span.name, span.kind, span.parent_span_id.hex()) == (f"POST {path}", Span.SPAN_KIND_SERVER, PARENT)
    attributes = to_dict(span.attributes)
    assert (attributes.get("fastcore.channel"), attributes.get("fastcore.error")) == (channel, error)
    assert (span.status.code, attributes.get("error.type")) == (Status.STATUS_CODE_UNSET, None)
    (line,) = eventually(lambda: [json.loads(line) for line in server.log if trace in line and "handled" in line])
    assert (line["trace_id"], line.get("channel"), line.get("error")) == (trace, channel, error)
    assert collector.spans[-1][2].items() >= {"service.name": "fastcore-realtime", "region": "north"}.items()
    assert collector.fields[-1]["x-key"] == "secret"


def test_unsampled_malformed_and_unauthorized_requests_are_not_traced(
    server: RealtimeProcess, collector: Collector
) -> None:
    suffixes = f"{PARENT}-00", f"{'0' * 16}-01", f"{PARENT}-01-extra", "\xff" * 4000
    untraced = [call(server, "/api/publish", PUBLICATION, suffix) for suffix in suffixes]
    unauthorized = call(server, "/api/publish", PUBLICATION, key="wrong")
    last = call(server, "/api/publish", PUBLICATION)
    eventually(lambda: spans_of(collector, last))
    server.wait_log(last)
    assert not any(spans_of(collector, trace) for trace in [*untraced, unauthorized])
    assert not any(trace in server.log_text() for trace in untraced)


def test_only_the_connect_webhook_continues_the_trace_of_the_handshake(
    server: RealtimeProcess, backend: WebhookBackend
) -> None:
    context = {"Traceparent": f"00-{'a' * 32}-{PARENT}-01", "Tracestate": "vendor=1"}
    with contextlib.closing(Client(server.url, {}, additional_headers=context)) as client:
        client.command("rpc", method="greet", data={})
    received = {path: dict(headers.items() & context.items()) for path, _, headers in backend.requests}
    assert received == {"/connect": context, "/rpc": {}}


@pytest.mark.full
def test_spans_of_all_workers_are_exported_at_shutdown(tmp_path: Path, collector: Collector) -> None:
    server = RealtimeProcess(tmp_path, f"tracing: {{export: '{collector.url}', export_interval: 1h}}")
    try:
        traces = [call(server, "/api/publish", PUBLICATION) for _ in range(20)]
    finally:
        server.stop()
    eventually(lambda: all(len(spans_of(collector, trace)) == 1 for trace in traces))


@pytest.mark.full
def test_stalled_collector_does_not_affect_requests(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(SECONDS)
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/v1/traces"
        settings = f"tracing: {{export: '{url}', export_interval: 20ms, export_timeout: 1h}}"
        server = RealtimeProcess(tmp_path, settings, workers=1)
        try:
            call(server, "/api/publish", PUBLICATION)
            with listener.accept()[0]:
                for _ in range(20):
                    call(server, "/api/publish", PUBLICATION)
                assert "fastcore_realtime_spans_total 21\n" in server.get("/metrics")
        finally:
            server.kill()
