"""Tests the span queue's Python interface and the conversion to OpenTelemetry spans.

See also cext/test/shm/test_records.c and tests/gateway/integration/telemetry/test_tracing.py.
"""

from typing import Any

import pytest
from opentelemetry.exporter.otlp.proto.common import trace_encoder
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.util.instrumentation import InstrumentationScope
from opentelemetry.trace import SpanContext, SpanKind, Status, StatusCode

from fastcore import __version__
from fastcore._internal.proxy.spans import Span, SpanQueue, encode_span
from fastcore.shm import Region, RegionError
from fastcore_services.common.tracing.exporter import encode_request
from fastcore_services.gateway.telemetry.span_exporter import encode_spans
from tests.support.otlp_collector import to_dict

SPAN = Span(
    trace=0xABC,
    span=0x1,
    parent=0x2,
    client=0x3,
    start=10,
    end=40,
    upstream_start=15,
    upstream_status=200,
    upstream_path="/v1/x",
    pattern="/*",
    sent_bytes=99,
    status=200,
    tries=1,
    protocol="1.1",
    scheme="https",
    cached=False,
    method="GET",
    error="",
    route="all",
    upstream="u",
    endpoint="[::1]:9100",
    authority="a.test",
    client_address="::1",
    path="/x",
)


def test_span_queue_can_be_reopened_only_with_the_same_size() -> None:
    region = Region(1 << 22)
    assert SpanQueue(region, slots=64).take() == []
    assert SpanQueue(region, slots=64).take(0) == []
    with pytest.raises(RegionError):
        SpanQueue(region, slots=128)
    with pytest.raises(RegionError):
        SpanQueue(Region(1 << 20))  # Too small for the default number of slots.


@pytest.mark.parametrize("slots", [0, 3, -1, 1 << 21])
def test_span_queue_slot_count_must_be_a_power_of_two(slots: int) -> None:
    with pytest.raises(ValueError, match="power of two"):
        SpanQueue(Region(1 << 20), slots=slots)


def exported(span: Span) -> Any:
    request = ExportTraceServiceRequest.FromString(encode_request(Resource.get_empty(), "a", encode_spans(span)))
    return request.resource_spans[0].scope_spans[0].spans


@pytest.mark.parametrize("is_client", [False, True])
def test_span_is_encoded_as_by_the_sdk(is_client: bool) -> None:
    resource = Resource({"service.name": "é", "ids": [1, 2]})
    (own, parent) = (3, 1) if is_client else (1, 2)
    attributes: Any = {"short": "é", "long": "x" * 20_000, "zero": 0, "edge": 128, "large": 1 << 62, "flag": True}
    expected = ReadableSpan(
        "GET é",
        SpanContext(SPAN.trace, own, is_remote=False),
        SpanContext(SPAN.trace, parent, is_remote=not is_client),
        resource,
        attributes,
        kind=SpanKind.CLIENT if is_client else SpanKind.SERVER,
        status=Status(StatusCode.ERROR if is_client else StatusCode.UNSET),
        start_time=15 if is_client else 10,
        end_time=40,
        instrumentation_scope=InstrumentationScope("scope", __version__),
    )
    encoded = encode_span(SPAN, "GET é", attributes | {"a": None, "b": ""}, is_client=is_client, failed=is_client)
    request = ExportTraceServiceRequest.FromString(encode_request(resource, "scope", encoded))
    assert request == trace_encoder.encode_spans([expected])


def test_proxied_request_yields_server_and_client_spans() -> None:
    server, client = exported(SPAN)
    assert (server.kind, client.kind) == (server.SPAN_KIND_SERVER, client.SPAN_KIND_CLIENT)
    assert [(span.span_id[-1], span.parent_span_id[-1]) for span in (server, client)] == [(1, 2), (3, 1)]
    assert (client.start_time_unix_nano, client.end_time_unix_nano) == (15, 40)
    assert to_dict(client.attributes).items() >= {("server.address", "::1"), ("server.port", 9100)}


@pytest.mark.parametrize(
    ("change", "server", "client"),
    [
        ({"status": 404, "upstream_status": 404}, StatusCode.UNSET, StatusCode.ERROR),
        ({"status": 503, "upstream_status": 503}, StatusCode.ERROR, StatusCode.ERROR),
        ({"error": "response_truncated"}, StatusCode.ERROR, StatusCode.ERROR),
        ({"error": "client_closed"}, StatusCode.UNSET, StatusCode.UNSET),
        ({"error": "tunnel_idle", "status": 101}, StatusCode.UNSET, StatusCode.UNSET),
        ({"status": 500, "error": "hook"}, StatusCode.ERROR, StatusCode.UNSET),
        ({"upstream_status": 503}, StatusCode.UNSET, StatusCode.ERROR),  # The cache has served a stale entry.
        ({"client": 0, "status": 429, "error": "rate_limit"}, StatusCode.UNSET, None),
        ({"client": 0, "status": 401, "error": "token_expired"}, StatusCode.UNSET, None),
    ],
)
def test_span_status_reflects_http_status_and_error(
    change: dict[str, object], server: StatusCode, client: StatusCode | None
) -> None:
    found = [span.status.code for span in exported(SPAN._replace(**change))]
    assert found == [code.value for code in (server, client) if code is not None]


def test_root_span_has_no_parent() -> None:
    assert exported(SPAN._replace(parent=0))[0].parent_span_id == b""


def test_unix_socket_endpoint_has_no_port_attribute() -> None:
    client = exported(SPAN._replace(endpoint="unix:/run/x.sock"))[1]
    attributes = to_dict(client.attributes)
    assert "server.port" not in attributes
    assert (attributes["server.address"], attributes["url.full"]) == ("/run/x.sock", "http://localhost/v1/x")


def test_unknown_method_does_not_name_a_span() -> None:
    server, client = exported(SPAN._replace(method="X7"))
    assert (server.name, client.name) == ("HTTP /*", "HTTP")
    expected = {"http.request.method": "_OTHER", "http.request.method_original": "X7"}
    assert to_dict(server.attributes).items() >= expected.items()


def test_queue_returns_the_spans_that_were_put_until_it_is_full() -> None:
    queue = SpanQueue(Region(1 << 20), slots=2)
    long = SPAN._replace(upstream="x" * 100, grpc_status=0)
    assert [queue.put(span) for span in (SPAN, long, SPAN)] == [True, True, False]
    assert queue.pending == 2
    assert queue.take() == [SPAN, long._replace(upstream="x" * 63)]
    assert queue.pending == 0
