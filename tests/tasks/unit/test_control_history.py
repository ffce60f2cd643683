"""The time series for the web UI's charts."""

import pytest

from fastcore_services.common.control import time_series
from tests.tasks.support.control_plane import ControlPlane


@pytest.fixture
def api() -> ControlPlane:
    control_plane = ControlPlane()
    control_plane.push("first", queue="a")
    control_plane.history.sample()
    return control_plane


def advance(api: ControlPlane, seconds: float) -> None:
    api.now += int(seconds * 1000)
    api.history.sample()


def test_statistics_sample_contains_current_job_counts_and_rates_since_the_previous_sample(api: ControlPlane) -> None:
    for number in range(6):
        api.push(f"j{number}", queue="a")
    api.push("b", queue="b", at="2027-01-16T08:00:00Z")
    api.now += 1000
    api.done(api.claim("a"))
    api.claim("a")
    advance(api, 1)
    series = api.get("/statistics?queue=a")
    assert series["at"] == ["2027-01-15T08:00:02.000Z"]
    assert (series["ready"], series["leased"], series["pushed"], series["done"], series["failed"]) == (
        [5],
        [1],
        [3],
        [0.5],
        [0],
    )
    assert series["oldest"] == [2] and series["wait"][0] == pytest.approx(1, rel=0.5) and series["service"][0] < 0.01
    everything = api.get("/statistics")
    assert (everything["ready"], everything["delayed"], everything["pushed"]) == ([5], [1], [3.5])
    advance(api, 10)
    assert api.get("/statistics?queue=a")["wait"][-1] is None, "no job was fetched in this interval"


def test_each_task_has_counts_run_times_and_charts(api: ControlPlane) -> None:
    for jid, jobtype, seconds in (("a", "mail", 1), ("b", "mail", 3), ("c", "report", 4)):
        api.push(jid, jobtype=jobtype)
        api.claim()
        api.now += seconds * 1000
        api.done(jid) if jobtype == "mail" else api.fail(jid)
    advance(api, 2)
    mail, report = api.get("/tasks")
    assert (mail["name"], mail["done"], mail["failed"], mail["run_seconds"]) == ("mail", 2, 0, 2)
    assert (mail["last_done_at"], mail["last_failed_at"]) == ("2027-01-15T08:00:04.000Z", None)
    assert (report["failed"], report["last_failed_at"]) == (1, "2027-01-15T08:00:08.000Z")
    advance(api, 1)
    series = api.get("/tasks/mail/statistics")
    assert (series["done"], series["failed"], series["run"]) == ([0.2, 0], [0, 0], [2, None])
    assert api.request("GET", "/tasks/other/statistics").status_code == 404
    assert {
        'fastcore_tasks_attempts_total{outcome="failed",task="report"} 1',
        'fastcore_tasks_run_seconds_count{task="mail"} 2',
        'fastcore_tasks_last_success_timestamp_seconds{task="mail"} 1800000004',
    } <= set(api.request("GET", "/metrics").text.splitlines())


def test_statistics_for_a_longer_time_span_have_a_longer_sample_interval(api: ControlPlane) -> None:
    for number in range(25):
        api.push(f"j{number}", queue="a")
        advance(api, 1)
    assert len(api.get("/statistics?span=5m")["at"]) == 25
    hour = api.get("/statistics?span=1h")
    assert (hour["at"], hour["pushed"]) == (["2027-01-15T08:00:10.000Z", "2027-01-15T08:00:20.000Z"], [1.0, 1.0])
    assert api.get("/statistics?span=24h")["at"] == []


def test_only_newest_300_samples_are_kept(api: ControlPlane) -> None:
    for _ in range(310):
        advance(api, 1)
    series = api.get("/statistics?queue=a")
    assert len(series["at"]) == len(series["ready"]) == 300 and series["at"][-1] == "2027-01-15T08:05:10.000Z"


def test_time_series_is_created_and_removed_with_its_queue(api: ControlPlane) -> None:
    advance(api, 1)
    api.push("b", queue="b")
    advance(api, 1)
    series = api.get("/statistics?queue=b")
    assert (series["at"], series["pushed"]) == (["2027-01-15T08:00:02.000Z"], [0.5])
    api.store.remove_queues(["b"])
    advance(api, 1)
    assert api.request("GET", "/statistics?queue=b").status_code == 404
    api.push("b2", queue="b")
    advance(api, 1)
    assert api.get("/statistics?queue=b")["pushed"] == [0.5], "each of the two pushes in four seconds counts once"


def test_total_job_count_includes_queues_that_have_no_time_series_of_their_own(
    api: ControlPlane, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(time_series, "LABELS_MAX", 2)
    for number in range(5):
        api.push(f"j{number}", queue=f"q{number}")
    advance(api, 1)
    assert api.get("/statistics")["ready"] == [6]
    assert len(api.get("/statistics/depths")["ready"]) == 2


def test_queue_depth_series_has_one_sample_at_each_multiple_of_five_seconds(api: ControlPlane) -> None:
    for number in range(30):
        advance(api, 1)
        if number == 12:
            api.push("late", queue="late")
        series = api.get("/statistics/depths")
        assert all(int(at[17:19]) % 5 == 0 for at in series["at"])
    assert (len(series["at"]), series["ready"]["a"], series["ready"]["late"]) == (6, [1.0] * 6, [1.0] * 4)


def test_clock_step_backwards_causes_no_negative_rates(api: ControlPlane) -> None:
    advance(api, 1)
    advance(api, -3600)
    advance(api, 1)
    assert all(rate >= 0 for rate in api.get("/statistics")["pushed"]) and len(api.get("/statistics")["at"]) == 2


@pytest.mark.parametrize("query", ["span=1y", "spam=5m"])
def test_invalid_statistics_query_returns_400(api: ControlPlane, query: str) -> None:
    assert api.request("GET", f"/statistics?{query}").status_code == 400
