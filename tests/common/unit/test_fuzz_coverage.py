"""The coverage report credits each fuzzer only with the lines that it has reached itself."""

import pytest

from tests.support.fuzz import coverage
from tests.support.fuzz.target import TARGETS

LINES = [("net/conn.c", 1), ("net/conn.c", 2), ("net/conn.c", 3), ("proxy/route.c", 1), ("unlisted.c", 1)]


def reaching(*indexes: int) -> coverage.Coverage:
    return {line: index in indexes for index, line in enumerate(LINES)}


def test_shared_lines_count_only_for_the_fuzzer_that_has_reached_them(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(coverage, "UNTRUSTED", {"gateway": "net/ proxy/", "broker": "net/"})
    summary = coverage.summarize({"gateway": reaching(0, 3, 4), "broker": reaching(1)})
    assert "75% of the 4 lines" in summary
    assert "`gateway` 50%, `broker` 33%" in summary


def test_each_fuzzer_has_a_scope() -> None:
    assert coverage.UNTRUSTED.keys() == set(TARGETS)
