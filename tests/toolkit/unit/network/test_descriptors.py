"""Tests `raise_file_limit` with mocked resource limits."""

import resource
from pathlib import Path

import pytest

from fastcore._internal import descriptors

HUGE = 1_073_741_816


@pytest.mark.parametrize(
    ("before", "nr_open", "after"),
    [
        ((1024, 16384), HUGE, (16384, 16384)),
        ((1024, HUGE), HUGE, (1 << 20, HUGE)),
        ((1024, HUGE), 500_000, (500_000, 500_000)),
        ((HUGE, HUGE), HUGE, (HUGE, HUGE)),
    ],
    ids=["hard-limit", "ceiling", "nr-open", "never-lowered"],
)
def test_soft_file_descriptor_limit_is_increased_without_exceeding_the_hard_or_kernel_limit(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, before: tuple[int, int], nr_open: int, after: tuple[int, int]
) -> None:
    limits = {resource.RLIMIT_NOFILE: before}
    (tmp_path / "nr_open").write_text(f"{nr_open}\n")
    monkeypatch.setattr(descriptors, "NR_OPEN", tmp_path / "nr_open")
    monkeypatch.setattr(resource, "getrlimit", limits.get)
    monkeypatch.setattr(resource, "setrlimit", limits.__setitem__)
    assert descriptors.raise_file_limit() == after[0]
    assert limits[resource.RLIMIT_NOFILE] == after
