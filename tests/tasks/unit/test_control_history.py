"""What the charts are made of."""

import pytest

from fastcore_services.common.control import time_series
from tests.support.tasks.control_plane import ControlPlane


@pytest.fixture
def plane() -> ControlPlane:
    made = ControlPlane()
    made.push("first", queue="a")
    made.history.sample()
    return made


def later(plane: ControlPlane, seconds: float) -> None:
    plane.now += int(seconds * 1000)
    plane.history.sample()


def test_a_row_is_what_there_is_and_what_came_since_the_last(plane: ControlPlane) -> None:
    for number in range(6):
        plane.push(f"j{number}", queue="a")
    plane.push("b", queue="b", at="2027-01-16T08:00:00Z")
    plane.now += 1000
    plane.done(plane.take("a"))
    plane.take("a")
    later(plane, 1)
    told = plane.get("/statistics?queue=a")
    assert told["at"] == ["2027-01-15T08:00:02.000Z"]
    assert (told["ready"], told["leased"], told["pushed"], told["done"], told["failed"]) == ([5], [1], [3], [0.5], [0])
    assert told["oldest"] == [2] and told["wait"][0] == pytest.approx(1, rel=0.5) and told["service"][0] < 0.01
    everything = plane.get("/statistics")
    assert (everything["ready"], everything["delayed"], everything["pushed"]) == ([5], [1], [3.5])
    later(plane, 1)
    assert plane.get("/statistics?queue=a")["wait"][1] is None, "no job was taken"


def test_longer_spans_have_wider_steps(plane: ControlPlane) -> None:
    for number in range(25):
        plane.push(f"j{number}", queue="a")
        later(plane, 1)
    assert len(plane.get("/statistics?span=5m")["at"]) == 25
    hour = plane.get("/statistics?span=1h")
    assert (hour["at"], hour["pushed"]) == (["2027-01-15T08:00:10.000Z", "2027-01-15T08:00:20.000Z"], [1.0, 1.0])
    assert plane.get("/statistics?span=24h")["at"] == []


def test_only_the_newest_are_kept(plane: ControlPlane) -> None:
    for _ in range(310):
        later(plane, 1)
    told = plane.get("/statistics?queue=a")
    assert len(told["at"]) == len(told["ready"]) == 300 and told["at"][-1] == "2027-01-15T08:05:10.000Z"


def test_queues_that_come_and_go(plane: ControlPlane) -> None:
    later(plane, 1)
    plane.push("b", queue="b")
    later(plane, 1)
    told = plane.get("/statistics?queue=b")
    assert (told["at"], told["pushed"]) == (["2027-01-15T08:00:02.000Z"], [1.0])
    plane.store.remove_queues(["b"])
    later(plane, 1)
    assert plane.ask("GET", "/statistics?queue=b").status_code == 404
    plane.push("b2", queue="b")
    later(plane, 1)
    assert plane.get("/statistics?queue=b")["pushed"] == [1.0], "what came before it went is not told again"


def test_many_queues_are_remembered_together(plane: ControlPlane, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time_series, "LABELS_MAX", 2)
    for number in range(5):
        plane.push(f"j{number}", queue=f"q{number}")
    later(plane, 1)
    assert plane.get("/statistics")["ready"] == [6]
    assert len(plane.get("/statistics/depths")["ready"]) == 2


def test_depths_are_thinned_in_the_same_places(plane: ControlPlane) -> None:
    for number in range(30):
        later(plane, 1)
        if number == 12:
            plane.push("late", queue="late")
        told = plane.get("/statistics/depths")
        assert all(int(at[17:19]) % 5 == 0 for at in told["at"])
    assert (len(told["at"]), told["ready"]["a"], told["ready"]["late"]) == (6, [1.0] * 6, [1.0] * 4)


def test_a_clock_that_is_set_back(plane: ControlPlane) -> None:
    later(plane, 1)
    later(plane, -3600)
    later(plane, 1)
    assert all(rate >= 0 for rate in plane.get("/statistics")["pushed"]) and len(plane.get("/statistics")["at"]) == 2


@pytest.mark.parametrize("query", ["span=1y", "spam=5m"])
def test_a_span_that_is_not_kept(plane: ControlPlane, query: str) -> None:
    assert plane.ask("GET", f"/statistics?{query}").status_code == 400
