"""A chord's body runs once, with each member's result, although processes die while the members are counted."""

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


@pytest.mark.parametrize("backend", ["redis", "unordered redis", "django", "counter", "polling"])
@pytest.mark.parametrize("environment", [OLDEST_CELERY, NEWEST_CELERY], ids=lambda environment: environment.name)
def test_body_runs_once_with_all_results(tmp_path: Path, environment: Environment, backend: str) -> None:
    inputs = dict(INPUTS)
    if backend != "polling":
        inputs |= INPUTS_IF_MEMBERS_SEND_THE_BODY
    if "redis" in backend:
        inputs |= INPUTS_ON_REDIS
    with Bridge(tmp_path, environment.install()) as bridge:
        bridge.environment["BACKEND"] = backend
        bridge.finish(bridge.start("crashing_chords.py", *inputs), 3 * SECONDS)
        bridge.start_worker("crashing_chords", ["celery"], 2)
        eventually(lambda: bridge.broker.counts().keys() <= {"dead"}, "the end of all jobs", 3 * SECONDS)
        for case, names in inputs.items():
            events = sorted(event for event in bridge.events(case) if event[0] in ("body", "crashed"))
            assert events == [["body", names], ["crashed"]], f"{case}\n{bridge.logs()}"
