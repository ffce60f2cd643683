"""The periods that a request for usage covers."""

from datetime import date

import pytest

from fastcore_services.gateway.control.usage import list_periods

TODAY = date(2027, 1, 3)


@pytest.mark.parametrize(
    ("by", "first", "last", "periods"),
    [
        ("month", None, None, ["2027-01"]),
        ("day", None, None, ["2027-01-01", "2027-01-02", "2027-01-03"]),
        ("month", "2026-12", None, ["2026-12"]),
        ("month", "2026-11-01", None, ["2026-11", "2026-12", "2027-01"]),
        ("month", None, "2026-02", ["2026-02"]),
        ("day", "2026-12-31", "2027-01-01", ["2026-12-31", "2027-01-01"]),
        ("day", "2024-02-28", "2024-02", ["2024-02-28", "2024-02-29"]),
    ],
)
def test_range_covers_its_days_or_months(by, first, last, periods):
    assert list_periods(by, first, last, TODAY) == periods


@pytest.mark.parametrize(
    ("by", "first", "last", "error"),
    [
        ("month", "2026-12-15", "2027-01", "whole months"),
        ("month", "2026-12", "2026-12-15", "whole months"),
        ("day", "2027-02", "2027-01", "must not be before"),
        ("day", "2027-02-30", None, "not a day or month"),
        ("day", "2020-01", "2027-01", "at most"),
    ],
)
def test_range_that_would_give_a_wrong_or_partial_answer_is_refused(by, first, last, error):
    with pytest.raises(ValueError, match=error):
        list_periods(by, first, last, TODAY)
