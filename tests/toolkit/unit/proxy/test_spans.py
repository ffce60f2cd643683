"""Tests the span queue's Python interface and the conversion to OpenTelemetry spans.

See also cext/test/shm/test_records.c and tests/gateway/integration/telemetry/test_tracing.py.
"""

import pytest
from opentelemetry.sdk.resources import Resource
from opentelemetry.trace import SpanKind, StatusCode

from fastcore._internal.proxy.spans import Span, SpanQueue
from fastcore.shm import Region, RegionError
from fastcore_services.gateway.telemetry.span_exporter import to_otel_spans

SPAN = Span(
    trace=0xABC,
    span=0x1,
    parent=0x2,
    client=0x3,
    start=10,
    end=40,
    upstream_start=15,
    upstream_response=20,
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
    host="a.test",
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


def test_proxied_request_yields_server_and_client_spans() -> None:
    server, client = to_otel_spans(SPAN, Resource.get_empty())
    assert (server.kind, client.kind) == (SpanKind.SERVER, SpanKind.CLIENT)
    assert (server.context.span_id, server.parent.span_id, server.parent.is_remote) == (1, 2, True)
    assert (client.context.span_id, client.parent.span_id, client.parent.is_remote) == (3, 1, False)
    assert (client.start_time, client.end_time) == (15, 40)
    assert (client.attributes["server.address"], client.attributes["server.port"]) == ("::1", 9100)


@pytest.mark.parametrize(
    ("change", "server", "client"),
    [
        ({"status": 404}, StatusCode.UNSET, StatusCode.ERROR),
        ({"status": 503}, StatusCode.ERROR, StatusCode.ERROR),
        ({"status": 200, "error": "client_aborted"}, StatusCode.ERROR, StatusCode.ERROR),
        ({"client": 0, "status": 429}, StatusCode.UNSET, None),
    ],
)
def test_span_status_reflects_http_status_and_error(
    change: dict[str, object], server: StatusCode, client: StatusCode | None
) -> None:
    found = list(to_otel_spans(SPAN._replace(**change), Resource.get_empty()))
    assert found[0].status.status_code is server
    assert [span.status.status_code for span in found[1:]] == ([client] if client else [])


def test_root_span_has_no_parent() -> None:
    assert next(to_otel_spans(SPAN._replace(parent=0), Resource.get_empty())).parent is None


def test_unix_socket_endpoint_has_no_port_attribute() -> None:
    client = list(to_otel_spans(SPAN._replace(endpoint="unix:/run/x.sock"), Resource.get_empty()))[1]
    assert "server.port" not in client.attributes


def test_queue_returns_the_spans_that_were_put_until_it_is_full() -> None:
    queue = SpanQueue(Region(1 << 20), slots=2)
    long = SPAN._replace(upstream="x" * 100, grpc_status=0)
    assert [queue.put(span) for span in (SPAN, long, SPAN)] == [True, True, False]
    assert queue.pending == 2
    assert queue.take() == [SPAN, long._replace(upstream="x" * 63)]
    assert queue.pending == 0
