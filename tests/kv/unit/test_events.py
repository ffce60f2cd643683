"""Log events of many groups are merged into a bounded number of lines."""

import logging

import pytest

from fastcore_services.kv.events import LINES_MAX, log_events

INFO = logging.INFO


@pytest.fixture(autouse=True)
def capture_info(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(INFO)


def test_same_event_in_many_raft_groups_is_logged_as_one_line(caplog: pytest.LogCaptureFixture) -> None:
    log_events([(INFO, group, f"elected (term {group})") for group in (*range(1000), 1002)] + [(INFO, 7, "sent (x)")])
    assert caplog.messages == ["groups 0-999, 1002: elected", "group 7: sent (x)"]


def test_events_of_one_raft_group_are_logged_in_order(caplog: pytest.LogCaptureFixture) -> None:
    log_events([(INFO, 1, "elected"), (INFO, 1, "deposed"), (INFO, 2, "deposed"), (INFO, 1, "elected")])
    assert caplog.messages == ["group 1: elected", "groups 1-2: deposed", "group 1: elected"]


def test_excess_log_lines_are_suppressed_and_counted_unless_they_are_errors(
    caplog: pytest.LogCaptureFixture,
) -> None:
    log_events([(INFO, None, str(i)) for i in range(LINES_MAX + 5)] + [(logging.ERROR, None, "failed")])
    assert caplog.messages[LINES_MAX:] == ["failed", "suppressed 5 more log lines"]
