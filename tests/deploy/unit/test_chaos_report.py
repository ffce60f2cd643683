"""The table that `make chaos` prints."""

from types import SimpleNamespace
from unittest.mock import Mock

from tests.support.chaos_report import PROPERTY, pytest_terminal_summary


def pytest_report(name: str, *counts: int) -> SimpleNamespace:
    properties = [(PROPERTY, ("kv", name, *counts))] if counts else []
    return SimpleNamespace(nodeid=f"tests/kv/chaos/test_kills.py::{name}", user_properties=properties)


def total_row(**stats: list[SimpleNamespace]) -> str:
    reporter = Mock(stats=stats)
    pytest_terminal_summary(reporter)
    (row,) = (line for line in reporter.write_line.call_args.args[0].splitlines() if line.startswith("total"))
    return " ".join(row.split())


def test_total_does_not_claim_zero_losses_if_a_scenario_could_not_count() -> None:
    row = total_row(passed=[pytest_report("a", 2, 50, 0, 1)], failed=[pytest_report("b")])
    assert row == "total ? ? ? ? 1 of 2 passed"


def test_scenario_with_a_teardown_error_is_counted_once_and_does_not_pass() -> None:
    report = pytest_report("a", 2, 50, 0, 1)
    assert total_row(passed=[report], error=[report]) == "total 2 50 0 1 0 of 1 passed"
