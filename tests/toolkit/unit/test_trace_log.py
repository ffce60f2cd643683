"""The log lines of sampled traces."""

import logging
from types import SimpleNamespace

import pytest
from opentelemetry import trace

from fastcore_client._shared import logformat, trace_log

TRACE = "a" * 32
SPAN = "b" * 16


@pytest.mark.parametrize("value", [f"00-{TRACE}-{SPAN}-01", f"00-{TRACE}-{SPAN}-03", f"01-{TRACE}-{SPAN}-01-more"])
def test_sampled_traceparent_is_parsed(value: str) -> None:
    assert trace_log.sampled_parent(value) == (TRACE, SPAN)


@pytest.mark.parametrize(
    "value",
    [
        7,
        f"00-{TRACE}-{SPAN}-02",
        f"ff-{TRACE}-{SPAN}-01",
        f"00-{'0' * 32}-{SPAN}-01",
        f"00-{TRACE}-{'0' * 16}-01",
        f"00-{TRACE.upper()}-{SPAN}-01",
        f"00-{TRACE}-{SPAN}-01-",
        f"00-{TRACE}-{SPAN}-01,00-{TRACE}-{SPAN}-01",
    ],
)
def test_unsampled_or_invalid_traceparent_is_ignored(value: object) -> None:
    assert trace_log.sampled_parent(value) is None


def test_excess_lines_are_only_counted(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    for second, count in ((-3, 1), (-2, trace_log.LINES_PER_SECOND + 7), (-1, 1)):
        monkeypatch.setattr(trace_log, "time", SimpleNamespace(monotonic=lambda second=second: second))
        for _ in range(count):
            trace_log.log_step(TRACE, "step")
    assert len(caplog.records) == trace_log.LINES_PER_SECOND + 2
    assert vars(caplog.records[-1])["fields"] == {"trace_id": TRACE, "suppressed": 7}


def test_log_format_has_the_trace_id_of_the_current_span() -> None:
    record = logging.makeLogRecord({"msg": "paid"})
    formatter = logformat.LogFormatter()
    with trace.use_span(trace.NonRecordingSpan(trace.SpanContext(int(TRACE, 16), 1, is_remote=False))):
        assert formatter.format(record).endswith(f"paid trace_id={TRACE}")
    assert formatter.format(record).endswith("paid")
