"""A worker with OpenTelemetry's automatic instrumentation logs and exports the jobs of sampled traces."""

import contextlib
import secrets
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.otlp_collector import Collector
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_process import WorkerProcess

pytestmark = pytest.mark.full

PARENT = "b7ad6b7169203331"
JOBS = """
import logging
import redis
from fastcore_client import App

app = App()
# The instrumentations of SQLAlchemy and psycopg affect only the connections that are created after they have started.
assert hasattr(redis.Redis.execute_command, "__wrapped__")

@app.task(name="note")
def note():
    logging.info("noted")
"""


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    broker = BrokerProcess(tmp_path_factory.mktemp("tracing") / "data")
    yield broker
    broker.stop()


@pytest.mark.parametrize("pool", ["processes", "greenlets"])
def test_spans_are_exported_at_shutdown(
    broker: BrokerProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, pool: str
) -> None:
    (tmp_path / "jobs.py").write_text(JOBS)
    sampled = secrets.token_hex(16)
    unsampled = secrets.token_hex(16)
    with contextlib.closing(broker.connect()) as producer:
        for trace, flags in ((unsampled, "00"), (sampled, "01")):
            custom = {"traceparent": f"00-{trace}-{PARENT}-{flags}"}
            producer.call("PUSH", {"jid": trace[:8], "jobtype": "note", "args": [], "custom": custom})
    with contextlib.closing(Collector()) as collector:
        monkeypatch.setenv("FASTCORE_OTEL_INSTRUMENT", "true")
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", collector.endpoint)
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "x-api-key: CANARY")
        monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "3600000")
        worker = WorkerProcess(broker.port, tmp_path / "ran", "--pool", pool, "--concurrency=2", app="jobs:app")
        try:
            for trace in (sampled, unsampled):
                worker.wait_for_log(f"noted job_id={trace[:8]} trace_id={trace}")
            assert worker.stop() == 0
        finally:
            worker.end()
    assert [(span.trace_id.hex(), span.parent_span_id.hex()) for span, _, _ in collector.spans] == [(sampled, PARENT)]
    assert f"note {sampled[:8]} started attempt 1" in worker.text
    assert worker.text.count("started attempt") == 1 and "Traceback" not in worker.text
    assert "CANARY" not in worker.text
    broker.wait_log(sampled)
    assert unsampled not in broker.log_text()
