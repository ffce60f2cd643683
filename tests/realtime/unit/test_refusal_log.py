"""The refusal log's rate limit, and its handling of text that clients control."""

import logging

import pytest

from fastcore_services.realtime.refusal_log import LINES_PER_REASON, REASONS_PER_CODE, WINDOW_SECONDS, RefusalLog
from tests.realtime.support.tokens import signed


@pytest.fixture(autouse=True)
def _log_at_info(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)


def test_flood_of_one_reason_hides_no_other_and_is_counted(caplog: pytest.LogCaptureFixture) -> None:
    now = 0.0
    refusals = RefusalLog(lambda: now)
    for n in range(1000):
        value = f"key{n}'\"\\" + "x" * n
        refusals.record("connect", 3500, f"the token's kid {value!r} is unknown since {n} s", address="192.0.2.1")
    refusals.record("connect", 3500, "the signature is wrong", address="192.0.2.2")
    assert len(caplog.messages) == LINES_PER_REASON + 1
    assert caplog.messages[-1] == "connect refused: the signature is wrong"
    logged = len(caplog.records) - 1
    caplog.clear()
    now = WINDOW_SECONDS
    refusals.flush_if_due()
    assert sum(vars(record)["fields"]["suppressed"] for record in caplog.records) == 1000 - logged
    refusals.record("connect", 3500, "the token's kid 'a' is unknown since 1 s", address="192.0.2.1")
    assert "kid 'a'" in caplog.messages[-1]


def test_number_of_lines_is_bounded_even_if_every_reason_differs(caplog: pytest.LogCaptureFixture) -> None:
    refusals = RefusalLog(lambda: 0)
    for n in range(1000):
        refusals.record("rpc", 400, f"order{n} does not exist", address="")
    assert len(caplog.messages) == REASONS_PER_CODE + LINES_PER_REASON


def test_client_text_cannot_forge_lines_fill_the_log_or_leak_a_token(caplog: pytest.LogCaptureFixture) -> None:
    token = signed(sub="ann")
    hostile = f"a\nERROR forged\r\x1b[2J\u2028\ud83d {token} " + "x" * 100_000
    RefusalLog().record("subscribe", 103, hostile, address="", channel=hostile)
    (record,) = caplog.records
    for text in (record.getMessage(), vars(record)["fields"]["channel"]):
        assert text.isprintable() and len(text) < 500
        assert not any(part in text for part in token.split("."))


def test_only_server_faults_are_logged_if_the_log_level_is_warning(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING)
    refusals = RefusalLog()
    refusals.record("subscribe", 103, "permission denied", address="")
    refusals.record("subscribe", 100, "the table is full", address="", level=logging.ERROR)
    assert caplog.messages == ["subscribe refused: the table is full"]
