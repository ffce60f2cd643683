"""A request through the gateway, the application, a job and a publication is one trace, which every service logs."""

import contextlib
import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests
from opentelemetry.proto.trace.v1.trace_pb2 import Span

from fastcore_services.cli.up.tracing import application_variables
from tests.support.otlp_collector import Collector
from tests.support.processes import ROOT
from tests.support.up_command import Up
from tests.support.waiting import SECONDS, eventually

PAGE = (ROOT / "docs/tracing.md").read_text()
(EXAMPLE,) = re.findall(r"In `shop.py`:\n\n```python\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)
(TREE,) = re.findall(r'```text title="Spans"\n(.*?)^```', PAGE, re.DOTALL | re.MULTILINE)
(PROCFILE,) = re.findall(r'```yaml title="Procfile"\n(.*?)^```', PAGE, re.DOTALL | re.MULTILINE)
UNSAMPLED = "c" * 32


def outline(collector: Collector, trace: bytes, parent: bytes = b"", depth: int = 0) -> Iterator[str]:
    """Yield a line for each descendant of the span `parent`, in the format of the documentation."""
    for span, _, resource in sorted(collector.spans, key=lambda entry: entry[0].start_time_unix_nano):
        if (span.trace_id, span.parent_span_id) == (trace, parent):
            kind = Span.SpanKind.Name(span.kind).removeprefix("SPAN_KIND_").lower()
            yield f"{'  ' * depth}{resource['service.name']}: {span.name} ({kind})"
            yield from outline(collector, trace, span.span_id, depth + 1)


def services_that_logged(up: Up, trace: str) -> set[str]:
    records = [json.loads(line) for line in up.lines if trace in line]
    return {record["service"] for record in records if record["trace_id"] == trace}


def test_service_name_variable_names_the_application_and_its_worker(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTEL_SERVICE_NAME", "store")
    assert application_variables("mysite") == {}
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", "http://127.0.0.1:4318")
    assert application_variables("mysite", "-worker")["OTEL_SERVICE_NAME"] == "store-worker"
    monkeypatch.delenv("OTEL_SERVICE_NAME")
    assert application_variables("mysite")["OTEL_SERVICE_NAME"] == "mysite"


@pytest.mark.full
def test_documented_example_produces_one_trace(tmp_path: Path) -> None:
    # Many projects configure the root logger like this, which must not hide the worker's step.
    (tmp_path / "shop.py").write_text(f"{EXAMPLE}\nimport logging\nlogging.basicConfig(level=logging.WARNING)\n")
    (tmp_path / "Procfile").write_text(PROCFILE)
    with contextlib.closing(Collector()) as collector:
        up = Up(
            tmp_path,
            "--production",
            "--workers=1",
            OTEL_EXPORTER_OTLP_ENDPOINT=collector.endpoint,
            FASTCORE_LOG_FORMAT="json",
            FASTCORE_REALTIME_WORKERS="1",
            FASTCORE_WORKER_CONCURRENCY="1",
            OTEL_SERVICE_NAME="shop",  # The services must keep their own names.
        )
        try:
            for headers in ({"traceparent": f"00-{UNSAMPLED}-{'d' * 16}-00"}, {"traceparent": "malformed"}):
                assert requests.post(f"{up.front}/orders", headers=headers, timeout=SECONDS).ok
            (line,) = eventually(lambda: [line for line in up.lines if "handled /api/publish" in line])
        finally:
            status = up.stop()  # This must flush the spans that are still buffered.
            print("\n".join(up.lines))  # pytest shows it if the test fails.
    trace = json.loads(line)["trace_id"]
    assert list(outline(collector, bytes.fromhex(trace))) == TREE.splitlines()
    assert sum(span.trace_id.hex() == trace for span, _, _ in collector.spans) == len(TREE.splitlines())
    assert services_that_logged(up, trace) == {"gateway", "tasks", "worker", "realtime"}
    assert UNSAMPLED not in {span.trace_id.hex() for span, _, _ in collector.spans}
    assert services_that_logged(up, UNSAMPLED) == {"gateway"}
    assert status == 0 and not any("Traceback" in line for line in up.lines)
