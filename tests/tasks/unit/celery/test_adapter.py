"""What the adapter does that cannot be compared with Celery. tests/tasks/integration/celery compares the rest."""

import contextlib
import dataclasses
import pickle
import subprocess
import sys
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from fastcore_client import ReceivedJob
from fastcore_client._internal import deploys
from fastcore_client._internal.execution import execute
from fastcore_client.celery import Celery, exceptions, group, local
from fastcore_client.celery.schedules import crontab
from fastcore_client.celery.serialization import restore_exception
from fastcore_client.outcome import Released
from fastcore_services.tasks.testing import Broker


@dataclasses.dataclass
class Document:
    path: Path


@pytest.fixture
def app() -> Iterator[Celery]:
    yield Celery("shop", backend="on")
    local.current_apps.clear()


def declare(app: Celery, function: Any = lambda *args: args, **options: Any) -> Any:
    return app.task(shared=False, **{"name": "task", **options})(function)


def test_adapter_imports_neither_celery_nor_django() -> None:
    program = "import sys, fastcore_client.celery.check; print({'celery', 'kombu', 'django'} & set(sys.modules))"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "set()\n"


@pytest.mark.parametrize(("args", "kwargs"), [((1, [{2}]), {}), ((1,), {"items": object()})])
def test_value_that_cannot_be_sent_fails_with_the_name_of_its_argument(app: Celery, args: Any, kwargs: Any) -> None:
    with pytest.raises(exceptions.EncodeError, match="task: argument 'items' cannot be sent"):
        declare(app, lambda order, items: None).delay(*args, **kwargs)


def test_annotation_may_name_a_type_that_only_a_type_checker_imports(app: Celery) -> None:
    """Python 3.14 evaluates an annotation when it is first read. Earlier versions need the future import."""
    namespace: dict[str, Any] = {"__name__": __name__}
    future = "from __future__ import annotations\n" if sys.version_info < (3, 14) else ""
    exec(future + "def f(a: Absent): return a", namespace)  # noqa: S102
    assert declare(app, namespace["f"]).apply([1]).get() == 1
    assert app.sdk.task(namespace["f"]).build_job([1], {}).args == [1]


def test_project_that_chose_pickle_keeps_its_types(app: Celery) -> None:
    def consume(document: Document, tags: Any) -> Any:
        return document, tags

    app.conf.update(task_serializer="pickle", result_serializer="pickle")
    task = declare(app, consume)
    with Broker(app.load_for_worker()):
        assert task.delay(Document(Path("a")), {1}).get() == (Document(Path("a")), {1})


@pytest.mark.parametrize(
    ("settings", "options", "expected"),
    [
        ({}, {}, {"queue": "celery", "reserve_for": 366 * 86_400, "track": 86_400, "priority": None}),
        ({"result_backend": None}, {}, {"track": None}),
        ({"CELERY_IGNORE_RESULT": True, "CELERY_DEFAULT_QUEUE": "old"}, {}, {"track": None, "queue": "old"}),
        ({"task_time_limit": 60, "result_expires": 90}, {}, {"reserve_for": 60, "track": 90}),
        ({"task_time_limit": 60}, {"soft_time_limit": 30}, {"reserve_for": 30}),
        ({}, {"priority": 9}, {"priority": 119}),
        ({"task_queue_max_priority": 10}, {"priority": 9}, {"priority": 137}),
        ({"task_queues": [SimpleNamespace(name="a", max_priority=9)]}, {"priority": 9}, {"priority": 137}),
        ({}, {"rate_limit": "10/m"}, {"limit": {"key": "task", "rate": 1, "per": 6}}),
        ({"task_routes": ([("ta*", {"queue": "pairs"})],)}, {}, {"queue": "pairs"}),
        ({"task_routes": [lambda name, *_, task: {"queue": task.name}]}, {}, {"queue": "task"}),
        ({"task_routes": {"task": "routed"}}, {"queue": "own"}, {"queue": "own"}),
    ],
)
def test_settings_and_options_become_those_of_the_job(app: Celery, settings: Any, options: Any, expected: Any) -> None:
    app.conf.update(settings)
    with app.sdk.eager(run=False) as broker:
        declare(app, **options).delay()
        (job,) = broker.jobs
    fields = {**job.custom, "queue": job.queue, "reserve_for": job.reserve_for}
    assert {name: fields.get(name) for name in expected} == expected


def test_time_limit_setting_applies_to_a_task_that_the_sender_does_not_know(app: Celery) -> None:
    app.conf.task_time_limit = 60
    with app.sdk.eager(run=False) as broker:
        app.send_task("elsewhere")
        assert broker.jobs[0].reserve_for == 60


def test_url_of_another_broker_is_refused_without_showing_its_password(monkeypatch: pytest.MonkeyPatch) -> None:
    app = Celery(broker="redis://:secret@host", set_as_current=False)
    with pytest.raises(exceptions.ImproperlyConfigured, match=r"not redis://\.\.\.;"):
        app.send_task("task")
    monkeypatch.setenv("FASTCORE_TASKS_URL", "tcp://other:1")
    assert "other" in str(app.sdk.broker.addresses[0])


def test_memory_broker_accepts_tasks_without_running_them() -> None:
    assert Celery(broker="memory://", set_as_current=False).send_task("task").state == "PENDING"


def test_unserializable_result_fails_only_the_step_that_takes_it(app: Celery) -> None:
    source = declare(app, lambda: object(), name="source", ignore_result=True)
    sink = declare(app)
    with Broker(app.load_for_worker()):
        assert (source.s() | sink.si(1)).delay().get() == [1]
        with pytest.raises(exceptions.EncodeError, match="source: the result cannot be sent"):
            (source.s() | sink.s()).delay().get()


def test_group_may_be_larger_than_a_workflow(app: Celery, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fastcore_client.workflow.WORKFLOW_STEPS_MAX", 2)
    task = declare(app)
    with Broker(app.load_for_worker()) as broker:
        assert group(task.s(number) for number in range(3)).delay().get() == [[0], [1], [2]]
        delayed = group(task.s(number) for number in range(3)).apply_async(countdown=3600)
        broker.clock.forward(seconds=60)
        assert delayed.completed_count() == 0


def test_job_of_another_release_waits_during_a_deploy_and_fails_afterwards(
    app: Celery, monkeypatch: pytest.MonkeyPatch
) -> None:
    declare(app, lambda: None)
    sdk = app.load_for_worker()
    jobs = [ReceivedJob("1", "unknown", []), ReceivedJob("2", "task", ["new argument"])]
    monkeypatch.setattr(deploys, "loaded_at", time.time())
    assert [type(execute(sdk, job)) for job in jobs] == [Released, Released]
    monkeypatch.setattr(deploys, "loaded_at", time.time() - deploys.DEPLOY_SECONDS)
    assert [execute(sdk, job).final for job in jobs] == [True, True]


def test_crontab_needs_both_of_its_days_to_match_in_the_time_zone(app: Celery) -> None:
    runs: list[datetime] = []
    app.conf.timezone = "Asia/Tokyo"
    app.add_periodic_task(crontab(0, 4, "mon", "1-7"), declare(app, lambda: runs.append(broker.clock.now())))
    with Broker(app.load_for_worker(), start=datetime(2030, 1, 1, tzinfo=UTC)) as broker:
        app.sdk.set_schedules()
        broker.clock.forward(days=40)
    assert runs == [datetime(2030, 1, 6, 19, tzinfo=UTC), datetime(2030, 2, 3, 19, tzinfo=UTC)]


def test_custom_schedule_keeps_the_worker_from_starting(app: Celery) -> None:
    class Conditional(crontab):
        def is_due(self, last_run_at: datetime) -> None: ...

    app.conf.beat_schedule["sync"] = {"task": "task", "schedule": Conditional()}
    with pytest.raises(exceptions.ImproperlyConfigured, match="the schedule 'sync' must be"):
        app.load_for_worker()


@pytest.mark.parametrize(
    ("errtype", "expected"),
    [("this.Error", "Error"), ("os.system", "system"), ("Segfault", "WorkerLostError"), ("KeyError", "KeyError")],
)
def test_exception_is_restored_without_imports_or_calls_of_other_objects(errtype: str, expected: str) -> None:
    error = restore_exception({"errtype": errtype, "message": "exit 1"}, "id")
    assert (type(error).__name__, error.args, "this" in sys.modules) == (expected, ("exit 1",), False)


@pytest.mark.parametrize("target", ["found", "found.celery", "found.celery:queue", "found.celery.queue"])
def test_worker_finds_the_application_like_celery(target: str, tmp_path: Path) -> None:
    (tmp_path / "found").mkdir()
    (tmp_path / "found/celery.py").write_text("from fastcore_client.celery import Celery\nqueue = Celery('mine')")
    program = f"from fastcore_client import App; app = App.load({target!r}); print(app.name, *app.queues)"
    assert subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, text=True) == "mine celery\n"


def test_tasks_signatures_and_results_can_be_pickled(app: Celery) -> None:
    task = declare(app)
    values = [task, task.s(1), task.s(1) | task.s(), group(task.s(1)), app.AsyncResult("id")]
    assert pickle.loads(pickle.dumps(values)) == values  # noqa: S301


def test_every_scheme_of_the_sdk_is_a_broker_url(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FASTCORE_TASKS_URL", "tcp://127.0.0.1:1")
    [address] = Celery(broker="tcp+tls://queue:7419", set_as_current=False).sdk.broker.addresses
    assert address.host == "queue" and address.tls is not None


def test_retries_with_changing_arguments_are_not_limited_like_checkpoints(app: Celery) -> None:
    def page(self: Any, text: str, number: int) -> int:
        if number < 30:
            raise self.retry((text, number + 1), countdown=0)
        return number

    task = declare(app, page, bind=True, max_retries=None)
    with Broker(app.load_for_worker()):
        assert task.delay("x" * 200_000, 0).get() == 30


def test_step_that_splits_into_several_retries_fails_instead_of_losing_later_steps(app: Celery) -> None:
    def split(self: Any, items: list[int]) -> None:
        for item in () if self.request.retries else items:
            with contextlib.suppress(Exception):
                self.retry(([item],), countdown=0)

    task = declare(app, split, bind=True)
    later = declare(app, name="later")
    with Broker(app.load_for_worker()):
        with pytest.raises(NotImplementedError, match="later steps"):
            (task.s([1, 2]) | later.s())().get()
        with pytest.raises(exceptions.ChordError):
            (group(task.s([1, 2]), task.s([])) | later.s())().get()
        assert (task.s([1, 1]) | later.s())().get() == [None]


def test_additional_retries_keep_the_time_limits(app: Celery) -> None:
    limits = []

    def twice(self: Any) -> None:
        limits.append(list(self.request.timelimit))
        for _ in range(0 if self.request.retries else 2):
            self.retry(countdown=0, throw=False)

    task = declare(app, twice, bind=True)
    with Broker(app.load_for_worker()):
        task.apply_async(time_limit=9, soft_time_limit=5).get()
    assert limits == [[9, 5]] * 3
