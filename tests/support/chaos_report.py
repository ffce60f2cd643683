"""A pytest plugin that prints the results of the fault tests as one table. `make chaos` uses it."""

from collections.abc import Callable
from typing import NamedTuple

import pytest

PROPERTY = "fault_counts"
HEADER = ("service", "scenario", "faults", "acknowledged", "lost", "duplicated", "result")
LEGEND = """\
Jobs are delivered at least once, so a fault may make them run twice. Other operations must not be duplicated.
A question mark means that a test failed before it could count. docs/testing.md defines the operations."""


class FaultCounts(NamedTuple):
    """The outcome of one fault scenario. A count is None if it could not be determined."""

    service: str
    scenario: str
    faults: int | None
    acknowledged: int | None
    lost: int | None
    duplicated: int | None


Report = Callable[[FaultCounts], None]


@pytest.fixture
def report(record_property: Callable[[str, object], None]) -> Report:
    """Return a function that adds a row to the table. Call it before the assertions, so that failures have counts too."""
    return lambda counts: record_property(PROPERTY, tuple(counts))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    tests = {}
    for outcome in "passed", "skipped", "failed", "error":  # A teardown error replaces the test's earlier outcome.
        for test in terminalreporter.stats.get(outcome, ()):
            found = [FaultCounts(*value) for name, value in getattr(test, "user_properties", ()) if name == PROPERTY]
            path, _, name = test.nodeid.partition("::")
            if not found and outcome != "passed" and "/chaos/" in path:
                found = [FaultCounts(path.split("/")[-3], name, None, None, None, None)]
            tests[test.nodeid] = [(counts, outcome) for counts in found]
    if rows := [row for each in tests.values() for row in each]:
        terminalreporter.section("faults")
        terminalreporter.write_line(f"{format_table(rows)}\n\n{LEGEND}")


def format_table(rows: list[tuple[FaultCounts, str]]) -> str:
    """Return a table of counts and test outcomes, sorted by service, with a row of totals."""
    rows = sorted(rows, key=lambda row: row[0].service)
    columns = zip(*(counts[2:] for counts, _ in rows), strict=True)
    totals = [None if None in column else sum(column) for column in columns]
    passed = sum(outcome == "passed" for _, outcome in rows)
    rows.append((FaultCounts("total", "", *totals), f"{passed} of {len(rows)} passed"))
    cells = [HEADER] + [
        (*counts[:2], *("?" if count is None else f"{count:,}" for count in counts[2:]), outcome)
        for counts, outcome in rows
    ]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    return "\n".join(
        "  ".join(f"{cell:{side}{width}}" for cell, side, width in zip(row, "<<>>>><", widths, strict=True)).rstrip()
        for row in cells
    )
