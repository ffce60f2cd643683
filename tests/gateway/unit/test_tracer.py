"""The tracer reads the reports of its exporter process. Here the test writes those reports itself."""

import os
from collections.abc import Iterator
from unittest.mock import Mock

import gevent
import pytest
from gevent.fileobject import FileObjectPosix

from fastcore.metrics import Metrics
from fastcore.shm import Region
from fastcore_services.common.tracing import tracer as tracing
from fastcore_services.gateway.config.tracing import Tracing

REPORT = b'{"sent": 3, "lost": 0}\n'


class Exporter:
    """A stand-in for the exporter process, with a real pipe as its standard output."""

    def __init__(self) -> None:
        read_end, write_end = os.pipe()
        self.stdout = FileObjectPosix(read_end, "rb")
        self.output = os.fdopen(write_end, "wb", buffering=0)
        self.stdin = Mock()
        self.send_settings = Mock()

    def poll(self) -> None:
        return None

    def wait(self) -> int:
        return 0

    def exit_after(self, output: bytes) -> None:
        self.output.write(output)
        self.output.close()


@pytest.fixture
def exporter(monkeypatch: pytest.MonkeyPatch) -> Iterator[Exporter]:
    exporter = Exporter()
    monkeypatch.setattr(tracing, "HelperProcess", lambda *_, **__: exporter)
    with exporter.stdout, exporter.output:
        yield exporter


@pytest.mark.parametrize(
    ("before_stop", "after_stop"),
    [(REPORT + REPORT[:-1], b"\n"), (REPORT * 2, REPORT[:5])],
    ids=["stop arrives in the middle of a report", "exporter dies in the middle of a report"],
)
def test_sent_spans_metric_includes_spans_that_the_exporter_reports_during_shutdown(
    exporter: Exporter, before_stop: bytes, after_stop: bytes
) -> None:
    region = Region(64 << 20)
    metrics = Metrics(region)
    metrics.claim()
    tracer = tracing.Tracer(Tracing(export="http://127.0.0.1:1/v1/traces"), region, metrics, "test", "exporter")
    sent = metrics.counter("test_spans_sent")
    exporter.output.write(before_stop)
    with gevent.Timeout(20):
        while not sent.value:
            gevent.idle()

    exporter.stdin.close = lambda: exporter.exit_after(after_stop)
    tracer.stop()

    assert sent.value == 6
