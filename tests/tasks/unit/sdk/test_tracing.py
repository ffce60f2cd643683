"""OpenTelemetry spans, and the propagation of W3C Trace Context and Baggage."""

import asyncio
import json
import logging
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from opentelemetry import baggage, context, trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

from fastcore_client import App, Retry, Snooze, chain, chord, group
from fastcore_client._internal import eventloop
from fastcore_client._internal.tracing import _propagator
from fastcore_client.errors import WorkerShutdown
from fastcore_services.tasks.core.trace_context import read_trace_context, with_trace_context
from fastcore_services.tasks.testing import Broker

TRACE_ID = "a" * 32
HEADERS = {"traceparent": f"00-{TRACE_ID}-{'b' * 16}-01", "tracestate": "vendor=1", "baggage": "tenant=acme"}

app = App()
seen: list[tuple[str, str, object]] = []
ended: set[str] = set()


@app.task(queue="q", takes_result=False)
def observe() -> None:
    span = trace.get_current_span().get_span_context()
    seen.append((f"{span.trace_id:032x}", span.trace_state.to_header(), baggage.get_baggage("tenant")))


@app.task
async def outer() -> None:
    await observe.aenqueue()


@app.task(retry=0, track=True)
def end(how: str) -> object:
    is_first = how not in ended
    ended.add(how)
    if how == "snooze" and is_first:
        raise Snooze(1)
    if how == "shutdown" and is_first:
        raise WorkerShutdown
    if how == "retry":
        raise Retry
    if how == "raise":
        json.loads("{")
    return object() if how == "unserializable" else None


@pytest.fixture
def exporter(monkeypatch: pytest.MonkeyPatch) -> Iterator[InMemorySpanExporter]:
    exporter = InMemorySpanExporter()
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "get_tracer", provider.get_tracer)
    seen.clear()
    yield exporter
    eventloop.stop()


def run_in_request(enqueue: Callable[[], object]) -> None:
    with Broker(app) as broker:
        token = context.attach(_propagator().extract(HEADERS))
        enqueue()
        context.detach(token)
        broker.clock.forward(minutes=1)


@pytest.mark.parametrize(
    ("enqueue", "count"),
    [
        pytest.param(observe.enqueue, 1, id="sync"),
        pytest.param(lambda: asyncio.run(observe.aenqueue_in(1)), 1, id="async"),
        pytest.param(lambda: observe.enqueue_many([(), ()]), 2, id="bulk"),
        pytest.param(lambda: chain(observe.job(), observe.job()).enqueue(), 2, id="chain"),
        pytest.param(lambda: chord([observe.job()], observe.job()).enqueue(), 2, id="chord"),
    ],
)
def test_each_job_runs_in_a_child_of_its_producer_span(
    exporter: InMemorySpanExporter, caplog: pytest.LogCaptureFixture, enqueue: Callable[[], object], count: int
) -> None:
    caplog.set_level(logging.INFO, "fastcore.trace")
    run_in_request(enqueue)
    assert sum(message.startswith("enqueued ") for message in caplog.messages) == 1
    assert seen == [(TRACE_ID, "vendor=1", "acme")] * count
    spans = exporter.get_finished_spans()
    producer, *consumers = spans
    assert [span.kind for span in spans] == [SpanKind.PRODUCER] + [SpanKind.CONSUMER] * count
    assert {(span.name, span.parent and span.parent.span_id) for span in consumers} == {
        ("process q", producer.context.span_id)
    }


def test_baggage_of_a_client_cannot_make_a_workflow_too_large(exporter: InMemorySpanExporter) -> None:
    headers = HEADERS | {"baggage": ",".join(f"{key}={'x' * 4000}" for key in "ab")}
    with Broker(app):
        token = context.attach(_propagator().extract(headers))
        try:
            group(observe.job() for _ in range(1100)).enqueue()
        finally:
            context.detach(token)


def test_trace_context_propagates_through_nested_jobs(exporter: InMemorySpanExporter) -> None:
    run_in_request(outer.enqueue)
    assert seen == [(TRACE_ID, "vendor=1", "acme")]
    spans: dict[str, Any] = {span.name: span for span in exporter.get_finished_spans()}
    parent = int("b" * 16, 16)
    for name in ("send default", "process default", "send q", "process q"):
        assert spans[name].parent.span_id == parent
        parent = spans[name].context.span_id
    assert spans["process q"].attributes["messaging.destination.name"] == "q"
    assert spans["process q"].attributes["messaging.fastcore.task"] == observe.name


@pytest.mark.parametrize(
    ("how", "error_type"),
    [
        ("return", None),
        ("snooze", None),
        ("shutdown", None),
        ("retry", "Retry"),
        ("raise", "json.decoder.JSONDecodeError"),
        ("unserializable", "SerializationError"),
    ],
)
def test_span_of_an_attempt_has_an_error_if_and_only_if_the_broker_records_a_failure(
    exporter: InMemorySpanExporter, how: str, error_type: str | None
) -> None:
    run_in_request(lambda: end.enqueue(how))
    producer, attempt, *_ = exporter.get_finished_spans()
    assert (attempt.attributes or {}).get("error.type") == error_type
    assert attempt.status.status_code == (StatusCode.ERROR if error_type else StatusCode.UNSET)
    assert [event.name for event in attempt.events] == (["exception"] if error_type else [])
    assert [link.context.span_id for link in attempt.links] == [producer.context.span_id]


def test_schedule_does_not_keep_the_trace_in_which_it_was_created(exporter: InMemorySpanExporter) -> None:
    run_in_request(lambda: app.schedule("tick", observe, every=20))
    assert len({trace_id for trace_id, _, _ in seen} - {TRACE_ID}) == len(seen) == 3


def test_request_headers_reach_the_steps_of_a_job_and_invalid_ones_are_dropped() -> None:
    step: dict[str, Any] = {"jobtype": "t", "args": []}
    assert json.loads(with_trace_context(json.dumps(step).encode(), HEADERS))["custom"] == HEADERS
    workflow = json.dumps({"jobtype": "fastcore.workflow", "args": [{"job": step}]}).encode()
    assert json.loads(with_trace_context(workflow, HEADERS))["args"][0]["job"]["custom"] == HEADERS
    own = json.dumps(step | {"custom": {"traceparent": "its own"}}).encode()
    assert with_trace_context(own, HEADERS) == own
    assert read_trace_context((HEADERS | {"traceparent": "bad"}).get) == {"baggage": "tenant=acme"}
    assert "baggage" not in read_trace_context((HEADERS | {"baggage": "x" * 9000}).get)
