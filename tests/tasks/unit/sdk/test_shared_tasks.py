"""`shared_task` in a program that does not use Django."""

import weakref

import pytest

from fastcore_client import App, shared, shared_task


@pytest.fixture(autouse=True)
def no_apps_or_shared_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared, "_declarations", [])
    monkeypatch.setattr(shared, "_apps", weakref.WeakValueDictionary())


def test_task_declared_before_the_app_can_be_enqueued_once_one_exists() -> None:
    @shared_task(name="add", track=True)
    def add(a: int, b: int) -> int:
        return a + b

    assert add(1, 2) == 3
    with pytest.raises(AttributeError, match=r"requires a fastcore_client\.App"):
        add.enqueue(1, 2)
    app = App()
    with app.eager():
        assert add.enqueue(2, 3).get() == 5
        assert add.options(priority=200).enqueue(3, 4).get() == 7


def test_task_is_registered_with_every_app_and_enqueued_through_the_latest() -> None:
    first = App()
    second = App()

    @shared_task
    def noop() -> None: ...

    assert noop.name in first.tasks
    with second.eager(run=False) as broker:
        noop.enqueue()
        assert [job.jobtype for job in broker.jobs] == [noop.name]
