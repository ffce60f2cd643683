"""An argument that is passed by name is bound by name, even if a deploy changes the task while the job waits."""

from collections.abc import Callable
from datetime import date
from typing import Any

import pytest

from fastcore_client import App, JobFailedError, NotUniqueError, Task, chain
from fastcore_services.tasks.testing import Broker

DAY = date(2027, 1, 1)


def before(user: int, dry_run: bool = False, day: date | None = None) -> Any: ...


def deploy(app: App, function: Callable[..., Any], **options: Any) -> Task[..., Any]:
    app.tasks.pop("purge", None)
    return app.task(name="purge", track=True, retry=0, **options)(function)


@pytest.mark.parametrize("codec", [None, "msgpack"])
def test_waiting_jobs_keep_their_meaning_when_parameters_move(codec: str | None) -> None:
    app = App()
    calls = []

    def after(user: int, hard: bool = False, day: date | None = None, dry_run: bool = False) -> None:
        calls.append((user, hard, day, dry_run))

    purge = deploy(app, before, codec=codec)
    find_user = app.task(name="find_user")(lambda: 4)
    with Broker(app) as broker:
        purge.enqueue(user=1, dry_run=True, day=DAY)
        purge.enqueue_in(30, 2, dry_run=True, day=DAY)
        app.enqueue_many([purge.job(3, dry_run=True, day=DAY)])
        chain(find_user.job(), purge.job(dry_run=True, day=DAY)).enqueue()
        app.schedule("purge", purge.job(5, dry_run=True, day=DAY), every=60)
        deploy(app, after, codec=codec)
        broker.clock.forward(seconds=60)
    assert sorted(calls) == [(user, False, DAY, True) for user in range(1, 6)]


def test_job_fails_if_its_keyword_no_longer_exists() -> None:
    app = App()
    purge = deploy(app, before)
    with Broker(app):
        handle = purge.enqueue(7, dry_run=True)
        deploy(app, lambda user, hard=False: None)
        with pytest.raises(JobFailedError, match="dry_run"):
            handle.get()


def test_uniqueness_does_not_depend_on_how_arguments_are_passed() -> None:
    app = App()
    purge = deploy(app, before, unique_for=60)
    with Broker(app):
        for args, kwargs in (((7, True), {}), ((7,), {"dry_run": False}), ((7,), {"day": DAY}), ((7,), {"day": None})):
            purge.enqueue(*args, **kwargs)
        for args, kwargs in (((), {"dry_run": True, "user": 7}), ((7, False), {}), ((), {"day": DAY, "user": 7})):
            with pytest.raises(NotUniqueError):
                purge.enqueue(*args, **kwargs)


def test_uniqueness_compares_by_name_after_parameters_move() -> None:
    app = App()
    old = deploy(app, before, unique_for=60)
    with Broker(app):
        old.enqueue(user=7, dry_run=True)
        new = deploy(app, lambda user, hard=False, dry_run=False: None, unique_for=60)
        new.enqueue(user=7, hard=True)
        with pytest.raises(NotUniqueError):
            new.enqueue(7, dry_run=True)


def test_key_function_gets_named_arguments_by_position() -> None:
    purge = deploy(App(), before, fairness_key=lambda first, *_: f"user-{first}")
    assert purge.build_job((), {"dry_run": True, "user": 7}).custom["fairness_key"] == "user-7"
