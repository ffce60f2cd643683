"""The pytest plugin of `make test-asan`: it sanitizes the processes that tests start, and fails on any report."""

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.sanitizers.environment import SLOWDOWN, sanitized_environment, take_reports


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Extend the timeouts that long tests set for themselves, and that take precedence over `--timeout`."""
    for item in items:
        if marker := item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(SLOWDOWN * marker.args[0]), append=False)


def fail_on_reports(reports: Path) -> None:
    if errors := take_reports(reports):
        pytest.fail(errors, pytrace=False)


@pytest.fixture(scope="session", autouse=True)
def sanitizer_reports() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as name:
        reports = Path(name)
        reports.chmod(0o1777)  # Some servers run as another user.
        os.environ.update(sanitized_environment(reports))
        os.environ["ASAN_OPTIONS"] += ":allocator_may_return_null=1"  # Some tests exhaust the address space on purpose.
        yield reports
        fail_on_reports(reports)


@pytest.fixture(scope="module", autouse=True)
def no_sanitizer_report(sanitizer_reports: Path) -> Iterator[None]:
    yield
    fail_on_reports(sanitizer_reports)
