"""A pytest plugin that lists the test files which took the longest, so that a tier does not get slower unnoticed."""

from collections import Counter

import pytest

SHOWN = 10


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    seconds: Counter[str] = Counter()
    for reports in terminalreporter.stats.values():
        for report in reports:
            if isinstance(report, pytest.TestReport):
                seconds[report.nodeid.partition("::")[0]] += report.duration
    if len(seconds) > SHOWN:
        terminalreporter.section(f"slowest files ({seconds.total():.0f} s in {len(seconds)} files)")
        for file, total in seconds.most_common(SHOWN):
            terminalreporter.line(f"{total:6.1f} s  {file}")
