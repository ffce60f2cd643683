"""Durations may be seconds or timedeltas, and invalid values are rejected before anything is sent."""

import math
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime, timedelta
from typing import Any

import pytest

from fastcore_client import App, DelayList, Exponential, Fixed, Linear, Retry, Snooze, Task, TooLargeError
from fastcore_client._shared.requests import to_json
from fastcore_services.tasks.testing import Broker

START = datetime(2030, 1, 1, tzinfo=UTC)


@pytest.fixture(scope="module")
def task() -> Iterator[Task[..., Any]]:
    app = App()
    task = app.task(name="repeat", track=True)(lambda text="", times=1: text * times)
    with Broker(app, START):
        yield task


def job_with(task: Task[..., Any], **options: Any) -> bytes:
    job = task.options(**options).build_job((), {})
    return to_json([job.reserve_for and float(job.reserve_for), job.custom]).replace(b".0", b"")


USES: dict[str, Callable[[Task[..., Any], Any], Any]] = {
    **{
        name: lambda task, value, name=name: job_with(task, **{name: value})  # type: ignore[misc]
        for name in ("timeout", "expires", "unique_for", "dedupe_for", "track", "backoff")
    },
    "backoff list": lambda task, value: job_with(task, backoff=[value]),
    "Exponential": lambda task, value: Exponential(first=value, cap=value, max_age=value),
    "Linear": lambda task, value: Linear(step=value),
    "Fixed": lambda task, value: Fixed(delay=value),
    "DelayList": lambda task, value: DelayList(delays=[value]),
    "Retry": lambda task, value: Retry(in_=value).in_,
    "Snooze": lambda task, value: Snooze(value).seconds,
    "enqueue_in": lambda task, value: task.enqueue_in(value).state,
    "in_": lambda task, value: task.job().enqueue(in_=value).state,
    "get": lambda task, value: task.enqueue("a").get(value),
}


@pytest.mark.parametrize("use", USES)
def test_timedelta_is_equivalent_to_seconds(task: Task[..., Any], use: str) -> None:
    assert USES[use](task, timedelta(days=2)) == USES[use](task, 172_800)


@pytest.mark.parametrize("use", USES)
def test_invalid_duration_is_rejected(task: Task[..., Any], use: str) -> None:
    for value in (math.nan, -math.inf, *([] if use == "get" else [math.inf])):
        with pytest.raises(ValueError, match="must be a finite number of seconds"):
            USES[use](task, value)
    for wrong in ("60", date(2030, 1, 1)):
        with pytest.raises(TypeError, match="must be a number of seconds or a timedelta"):
            USES[use](task, wrong)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"timeout": timedelta(days=367)}, "timeout must be from 0.001 to 31622400 seconds"),
        ({"priority": 1.5}, "priority must be an integer"),
        ({"id": "x" * 256}, "job id must be printable text of 1 to 255 bytes"),
        ({"rate": "1/400 days"}, "rate must allow at most 1000000 jobs in a period of at most 366 days"),
        ({"rate": 2e6}, "rate must allow at most 1000000 jobs"),
        ({"id": 5}, "job id must be a string"),
        ({"queue": "a\nb"}, "queue name must be printable"),
        ({"backoff": []}, "1 to 1000 delays"),
        ({"backoff": -1}, "from 0 to 31622400 seconds"),
        ({"unique_for": 5, "unique_key": lambda: "x" * 256}, "unique_key must have 1 to 255 characters"),
        ({"concurrency": 5, "limit_key": lambda: 7}, "limit_key must be a string"),
        ({"expires": 1e18}, "expires must end before the year 9999"),
    ],
)
def test_option_outside_its_limit_is_rejected(task: Task[..., Any], options: Any, message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        task.options(**options).build_job((), {})


def test_invalid_start_time_is_rejected(task: Any) -> None:
    with pytest.raises(TypeError, match="must be a datetime"):
        task.enqueue_at(60)
    with pytest.raises(ValueError, match="years 1970 to 9998"):
        task.enqueue_at(datetime.min.replace(tzinfo=UTC))
    with pytest.raises(ValueError, match="before the year 9999"):
        task.enqueue_in(timedelta.max)


def test_in_process_broker_has_the_size_limits_of_a_real_one(task: Task[..., Any]) -> None:
    assert len(task.enqueue("x", 2_500_000).get()) == 2_500_000
    with pytest.raises(TooLargeError, match=r"limits\.line_bytes"):
        task.enqueue("x" * 17_000_000)
