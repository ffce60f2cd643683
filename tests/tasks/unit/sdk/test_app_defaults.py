"""The options that an App sets for all its tasks, and its handles for the jobs of any task."""

from decimal import Decimal
from typing import Any

import pytest

from fastcore_client import App, JobFailedError
from fastcore_services.tasks.testing import Broker


def test_defaults_apply_unless_the_decorator_or_the_call_overrides_them() -> None:
    app = App(defaults={"queue": "slow", "priority": 5})
    plain = app.task(name="plain")(lambda: None)
    urgent = app.task(name="urgent", priority=200)(lambda: None)
    with app.eager(run=False) as broker:
        for task in (plain, urgent, plain.options(queue="fast")):
            task.enqueue()
    assert [(job.queue, job.custom["priority"]) for job in broker.jobs] == [("slow", 5), ("slow", 200), ("fast", 5)]


@pytest.mark.parametrize(
    ("defaults", "message"), [({"id": "a"}, "must not have a default"), ({"max_retries": 1}, "max_retries")]
)
def test_invalid_defaults_are_rejected(defaults: Any, message: str) -> None:
    with pytest.raises((ValueError, TypeError), match=message):
        App(defaults=defaults)


def test_handle_of_the_app_reads_and_cancels_the_jobs_of_any_task() -> None:
    app = App(defaults={"track": True})

    @app.task(codec="msgpack")
    def price() -> Decimal:
        return Decimal("9.50")

    with Broker(app):
        assert app.handle(price.enqueue().id).get(timeout=60) == Decimal("9.50")
        later = price.enqueue_in(3600)
        assert (app.handle(later.id).cancel(), later.state) == ("cancelled", "cancelled")
        with pytest.raises(JobFailedError, match="unknown"):
            app.handle("none").get()
