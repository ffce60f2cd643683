"""A chord's body runs once, with each member's result, although processes die while the members are counted."""

import contextlib
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest

from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.celery.bridge import Bridge
from tests.tasks.support.celery.environments import NEWEST_CELERY, OLDEST_CELERY, Environment

pytestmark = [pytest.mark.full, pytest.mark.timeout(1200)]  # The first run installs the packages.

INPUTS = {
    "first member, before counting": ["late", "other", "x"],
    "first member, at the end": ["late", "other", "x"],
    "replaced member, after sending": ["late", "other", "second"],
    "step before, after sending": ["late", "other"],
    "step before, at the end": ["late", "other"],
    "last member, at the end": ["other", "x"],
}
"""The names of the results that the body must get, by the place of the task that crashes and the moment."""
INPUTS_IF_MEMBERS_SEND_THE_BODY = {
    "last member, before sending": ["other", "x"],
    "last member, after sending": ["other", "x"],
    "last member of an inner chord, before sending": ["inner", "late", "other"],
    "last member of an inner chord, after sending": ["inner", "late", "other"],
}
INPUTS_ON_REDIS = {"member without a result, at the end": ["late", "other", "x"]}


@contextlib.contextmanager
def start_chords(directory: Path, environment: Environment, backend: str, cases: Iterable[str]) -> Iterator[Bridge]:
    with Bridge(directory, environment.install()) as bridge:
        bridge.environment["BACKEND"] = backend
        bridge.start_worker("crashing_chords", ["celery"], 2)
        bridge.finish(bridge.start("crashing_chords.py", *cases), 3 * SECONDS)
        yield bridge


def check_bodies(bridge: Bridge, inputs: dict[str, list[str]]) -> None:
    for case, names in inputs.items():
        events = sorted(event for event in bridge.events(case) if event[0] in ("body", "crashed"))
        assert events == [["body", names], ["crashed"]], f"{case}\n{bridge.logs()}"


@pytest.mark.parametrize("backend", ["redis", "unordered redis", "django", "counter", "polling"])
@pytest.mark.parametrize("environment", [OLDEST_CELERY, NEWEST_CELERY], ids=lambda environment: environment.name)
def test_body_runs_once_with_all_results(tmp_path: Path, environment: Environment, backend: str) -> None:
    inputs = dict(INPUTS)
    if backend != "polling":
        inputs |= INPUTS_IF_MEMBERS_SEND_THE_BODY
    if "redis" in backend:
        inputs |= INPUTS_ON_REDIS
    with start_chords(tmp_path, environment, backend, inputs) as bridge:
        eventually(lambda: bridge.broker.counts().keys() <= {"dead"}, "the end of all jobs", 3 * SECONDS)
        check_bodies(bridge, inputs)


@pytest.mark.parametrize("backend", ["redis", "django"])
def test_chord_goes_on_after_the_retry_of_a_dead_member(tmp_path: Path, backend: str) -> None:
    inputs = {
        "first member, by an exception": ["late", "other", "x"],
        "step before a member group, by an exception": ["first", "late", "other", "second"],
    }
    with start_chords(tmp_path, NEWEST_CELERY, backend, inputs) as bridge:
        eventually(lambda: bridge.broker.counts().get("dead") == len(inputs), "the failures", 3 * SECONDS)
        bridge.broker.post("/bulk/retry", {"state": "dead"})
        eventually(lambda: not bridge.broker.counts(), "the end of all jobs", 3 * SECONDS)
        check_bodies(bridge, inputs)


@pytest.mark.parametrize("backend", ["redis", "django"])
def test_frozen_chord_that_is_sent_twice_runs_its_body_twice(tmp_path: Path, backend: str) -> None:
    case = "last member, sent twice"
    with start_chords(tmp_path, NEWEST_CELERY, backend, [case]) as bridge:
        eventually(lambda: not bridge.broker.counts(), "the end of all jobs", 3 * SECONDS)
        assert bridge.events(case).count(["body", ["other", "x"]]) == 2


def test_error_callback_runs_outside_the_transaction_of_the_counter(tmp_path: Path) -> None:
    with start_chords(tmp_path, NEWEST_CELERY, "django", ["failing member, by an exception"]) as bridge:
        assert bridge.events("error callback", "called") == [["called", False]]
