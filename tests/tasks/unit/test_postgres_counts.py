"""The PostgreSQL store repeats an expensive count rarely, but does not mistake a stalled database for one."""

from typing import Any

import pytest

from fastcore_services.tasks.store.postgres import ids
from fastcore_services.tasks.store.postgres.job_counts import JobCounts

pytestmark = pytest.mark.parametrize(
    ("rows", "seconds", "is_repeated"), [(30, 45, True), (1_000_000, 1, False)], ids=["stalled", "large"]
)


class SlowDatabase:
    """Answers each query with `row`, after `seconds` on its own clock."""

    def __init__(self, row: tuple[object, ...], seconds: float):
        self._row = row
        self._seconds = seconds
        self.now = 0.0
        self.queries = 0

    def monotonic(self) -> float:
        return self.now

    def run(self, *_: object) -> list[tuple[object, ...]]:
        self.now += self._seconds
        self.queries += 1
        return [self._row]


def test_slow_job_count_is_repeated_soon_unless_it_was_large(rows: int, seconds: int, is_repeated: bool) -> None:
    db: Any = SlowDatabase(("w", 1, rows, 0, 0), seconds)
    counts = JobCounts(db, db.monotonic)
    for pause in (0, 0, 15):
        db.now += pause
        counts.get(0)
    assert db.queries == 2 + is_repeated


def test_slow_receipt_count_is_repeated_soon_unless_it_was_large(
    rows: int, seconds: int, is_repeated: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    db: Any = SlowDatabase((rows,), seconds)
    monkeypatch.setattr(ids, "time", db)
    registry = ids.JobIds(db)
    for pause in (0, 15):
        db.now += pause
        registry.count_receipts(round(db.now * 1000))
    assert db.queries == 1 + is_repeated
