"""The fixtures task_broker and eager_tasks under pytest-django. No broker is running."""

import contextlib
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from django.db import connection, transaction
from django.http import HttpRequest, HttpResponse
from django.test import TestCase
from django.urls import path
from django_tasks import task
from shop.models import Order

from fastcore_client import JobFailedError, SoftTimeLimitError, shared_task
from fastcore_client.django import app

pytestmark = pytest.mark.urls(__name__)
seen: list[Any] = []


@shared_task
def count(label: str = "") -> None:
    seen.append((label, Order.objects.count()))


@shared_task
async def acount(label: str = "") -> None:
    seen.append((label, await Order.objects.acount()))


@shared_task
async def nested() -> None:
    await Order.objects.acreate()
    await (await count.aenqueue("awaited")).aget()
    acount.enqueue("blocked").get()


@shared_task
def place_order() -> None:
    with transaction.atomic():
        count.enqueue("from a task")
        Order.objects.create()


@task(queue_name="reports")
def report() -> None:
    count("Tasks API")


def order(request: HttpRequest) -> HttpResponse:
    count.enqueue("view")
    Order.objects.create()
    if "fail" in request.GET:
        raise RuntimeError("the view failed")
    return HttpResponse()


@transaction.non_atomic_requests
async def async_order(request: HttpRequest) -> HttpResponse:
    await Order.objects.acreate()
    await count.aenqueue("sync")
    await acount.aenqueue("async")
    count.enqueue("blocking")
    return HttpResponse()


urlpatterns = [path("order", order), path("async", async_order)]
Ran = Callable[[], list[Any]]


@pytest.fixture(autouse=True)
def _forget() -> None:
    seen.clear()


@pytest.fixture(params=["task_broker", "eager_tasks"])
def ran(request: pytest.FixtureRequest) -> Ran:
    """Return a function that lets the test broker run the due jobs, and returns what they have seen."""
    broker = request.getfixturevalue(request.param)

    def ran() -> list[Any]:
        if request.param == "task_broker":
            broker.run_until_idle()
        return seen

    return ran


@pytest.fixture(params=["db", "transactional_db"])
def any_db(request: pytest.FixtureRequest) -> None:
    request.getfixturevalue(request.param)


@contextlib.contextmanager
def rolled_back(**options: Any) -> Iterator[None]:
    with contextlib.suppress(KeyError), transaction.atomic(**options):
        yield
        raise KeyError


@pytest.mark.parametrize("enqueue", [count.enqueue, lambda label: count.enqueue_with(connection, label)])
def test_job_runs_when_the_outermost_block_commits(any_db: None, ran: Ran, enqueue: Any) -> None:
    enqueue("autocommit")
    assert ran() == [("autocommit", 0)]
    seen.clear()
    with rolled_back(), transaction.atomic():
        enqueue("rolled back")
    with transaction.atomic():
        enqueue("marked for rollback")
        transaction.set_rollback(True)
    with transaction.atomic(savepoint=False):
        with transaction.atomic():
            enqueue("committed")
        with rolled_back():
            enqueue("rolled back to a savepoint")
        assert ran() == []
        Order.objects.create()
    assert ran() == [("committed", 1)]


def test_failed_block_without_a_savepoint_enqueues_nothing(any_db: None, ran: Ran) -> None:
    with rolled_back(savepoint=False):
        count.enqueue()
    assert ran() == []


def test_tasks_see_the_rows_of_the_test_and_leave_its_connection_open(any_db: None, ran: Ran) -> None:
    Order.objects.create()
    opened = connection.connection
    acount.enqueue("async").get()
    nested.enqueue().get()
    place_order.enqueue()
    assert ran() == [("async", 1), ("awaited", 2), ("blocked", 2), ("from a task", 3)]
    assert connection.connection is opened and Order.objects.count() == 3


def test_task_of_the_tasks_api_runs(any_db: None, ran: Ran) -> None:
    with transaction.atomic():
        result = report.enqueue()
        Order.objects.create()
    assert ran() == [("Tasks API", 1)]
    result.refresh()
    assert result.is_finished


def test_views_enqueue_with_atomic_requests(db: None, ran: Ran, client: Any) -> None:
    with pytest.raises(RuntimeError):
        client.get("/order?fail")
    client.get("/order")
    assert ran() == [("view", 1)]


def test_async_view_enqueues(db: None, ran: Ran, client: Any, async_client: Any) -> None:
    client.get("/async")
    assert ran() == [("sync", 1), ("async", 1), ("blocking", 1)]
    async_to_sync(async_client.get)("/async")
    assert ran()[3:] == [("sync", 2), ("async", 2), ("blocking", 2)]


def test_async_task_is_cancelled_at_its_time_limit(db: None, ran: Ran) -> None:
    @app.task(timeout=0.05)
    async def poll() -> None:
        while True:
            await Order.objects.acount()

    with pytest.raises((JobFailedError, SoftTimeLimitError)) as caught:
        poll.enqueue().get()
    assert "SoftTimeLimitError" in repr(caught.value)


def test_captured_callbacks_run_each_job_once(db: None, ran: Ran, django_capture_on_commit_callbacks: Any) -> None:
    with django_capture_on_commit_callbacks(execute=True) as callbacks, transaction.atomic():
        count.enqueue("direct")
        transaction.on_commit(lambda: count.enqueue("in a callback"))
    assert len(callbacks) == 2 and ran() == [("direct", 0), ("in a callback", 0)]


def test_live_server_enqueues(live_server: Any, ran: Ran) -> None:
    urllib.request.urlopen(f"{live_server.url}/order").close()  # noqa: S310
    assert ran() == [("view", 1)]


@pytest.mark.parametrize("repetition", range(2))
def test_no_state_leaks_between_tests(db: None, ran: Ran, repetition: int) -> None:
    count.options(unique_for=3600, unique_until="end").enqueue()
    assert ran() == [("", 0)]


@pytest.mark.parametrize("repetition", range(2))
def test_no_state_leaks_between_tests_with_the_eager_setting(db: None, repetition: int) -> None:
    count.options(unique_for=3600, unique_until="end").enqueue()
    assert seen == [("", 0)]


@pytest.mark.eager_tasks(run=False)
def test_marker_passes_options(eager_tasks: Any) -> None:
    count.enqueue("recorded")
    assert [job.args for job in eager_tasks.jobs] == [["recorded"]] and seen == []


class TestWithDjangoTestCase(TestCase):
    def setUp(self) -> None:
        self.enterContext(app.eager())

    def test_atomic_block(self) -> None:
        with transaction.atomic():
            acount.enqueue()
            Order.objects.create()
        assert seen == [("", 1)]

    async def test_async(self) -> None:
        await Order.objects.acreate()
        await nested.aenqueue()
        assert seen == [("awaited", 2), ("blocked", 2)]
