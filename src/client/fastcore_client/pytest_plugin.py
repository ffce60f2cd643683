"""The pytest fixtures `task_broker`, `eager_tasks` (docs/tasks/testing.md) and `fake_realtime`.

Every pytest run loads this module, so it must import the task queue only inside the fixtures.
"""

import importlib.util
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from fastcore_client import App
    from fastcore_client.realtime.testing import FakeServer
    from fastcore_client.testing import EagerMode


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini(
        "task_app", "the fastcore_client.App for the task_broker and eager_tasks fixtures, as module:attribute"
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "task_broker(start=None, queues=None): options for the task_broker fixture")
    config.addinivalue_line("markers", "eager_tasks(run=True, raises=True): options for the eager_tasks fixture")


@pytest.fixture
def task_app(pytestconfig: pytest.Config) -> "App":
    """The App under test: the one named by the ini option `task_app`, or a Django project's. Override it otherwise."""
    from fastcore_client import App

    if target := pytestconfig.getini("task_app"):
        return App.load(target)
    if (django := sys.modules.get("fastcore_client.django")) is None:
        pytest.fail(
            "cannot find the task application: set `task_app = module:attribute` in the pytest configuration, override "
            "the fixture task_app, or add fastcore_client.django to INSTALLED_APPS",
            pytrace=False,
        )
    app: App = django.app
    return app


@pytest.fixture
def task_broker(request: pytest.FixtureRequest, task_app: "App") -> Iterator[Any]:
    """An empty in-process broker with a simulated clock. Jobs run when the test waits or advances the clock."""
    if importlib.util.find_spec("fastcore_services") is None:
        pytest.fail("task_broker requires fastcore-services; with fastcore-client, use eager_tasks", pytrace=False)
    args, kwargs = _marker_arguments(request, "task_broker")
    with importlib.import_module("fastcore_services.tasks.testing").Broker(task_app, *args, **kwargs) as broker:
        yield broker


@pytest.fixture
def eager_tasks(request: pytest.FixtureRequest, task_app: "App") -> "Iterator[EagerMode]":
    """Eager mode, as with `app.eager()`: jobs run as soon as they are enqueued, and `jobs` lists them."""
    args, kwargs = _marker_arguments(request, "eager_tasks")
    with task_app.eager(*args, **kwargs) as broker:
        yield broker


@pytest.fixture
def fake_realtime() -> "Iterator[FakeServer]":
    """A stand-in for the real-time server, whose `published` lists the publications. See docs/realtime/python.md."""
    from fastcore_client.realtime.testing import FakeServer

    with FakeServer() as server:
        yield server


@pytest.fixture(autouse=True)
def _isolate_tasks(request: pytest.FixtureRequest) -> Iterator[None]:
    """Activate the fixture that a marker names, and empty the broker of Django's EAGER setting after each test."""
    for name in ("task_broker", "eager_tasks"):
        if request.node.get_closest_marker(name) is not None:
            request.getfixturevalue(name)
    yield
    if (django := sys.modules.get("fastcore_client.django")) is not None:
        django.app.reset_eager_mode()


def _marker_arguments(request: pytest.FixtureRequest, name: str) -> tuple[Any, Any]:
    marker = request.node.get_closest_marker(name)
    return ((), {}) if marker is None else (marker.args, marker.kwargs)
