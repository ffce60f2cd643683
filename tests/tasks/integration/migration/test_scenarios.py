"""The same scenarios for a Django and a FastAPI shop, each on Celery and on fastcore.

The tests use only a shop's HTTP API, the service that its tasks call, and signals. `shop.outcome` marks every
difference between the two queues, and docs/tasks/celery.md explains each of them.
"""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest

from fastcore_client import App
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.migration.deployment import Deployment, kill

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def database() -> Iterator[PostgresServer]:
    server = PostgresServer()
    server.run("CREATE TABLE shop_order (id bigserial PRIMARY KEY, total numeric(8, 2), status text)")
    yield server
    server.close()


@pytest.fixture(scope="module", params=["django-celery", "django-fastcore", "fastapi-celery", "fastapi-fastcore"])
def deployment(
    request: pytest.FixtureRequest, database: PostgresServer, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Deployment]:
    with Deployment(*request.param.split("-"), tmp_path_factory.mktemp(request.param), database) as deployment:
        try:
            deployment.start()
        except AssertionError:
            print_logs(deployment)
            raise
        yield deployment


@pytest.fixture
def shop(deployment: Deployment) -> Iterator[Deployment]:
    yield deployment
    print_logs(deployment)


def print_logs(shop: Deployment) -> None:
    """Print the end of each process's output, which pytest shows if the test fails."""
    for process in shop.processes:
        print(process.process.args, "\n", *process.log[-40:], sep="")


def new_order(shop: Deployment) -> int:
    return shop.database.run("INSERT INTO shop_order (total, status) VALUES (9.5, 'new') RETURNING id")[0][0]


def success(shop: Deployment, result: object) -> dict[str, Any]:
    return {"state": shop.outcome(celery="SUCCESS", fastcore="success"), "result": result}


def failure(shop: Deployment, error: str) -> dict[str, Any]:
    """Celery raises the task's exception again, whereas fastcore reports the qualified name of its class."""
    return shop.outcome(
        celery={"state": "FAILURE", "error": error.rpartition(".")[2]}, fastcore={"state": "dead", "error": error}
    )


def test_job_is_enqueued_only_when_its_transaction_commits(shop: Deployment) -> None:
    shop.partner.fail("screen", "1.00", 503)
    rolled_back = shop.request("POST", "/orders", total="1.00")
    assert rolled_back["status"] == "rolled back"
    with ThreadPoolExecutor() as threads, shop.partner.holding("screen", "2.00"):
        response = threads.submit(shop.request, "POST", "/orders", total="2.00")
        shop.partner.wait("screen", "2.00")
        shop.drain()  # A job that ran now would not find its order.
    shop.partner.wait("confirm", response.result()["id"])
    assert not any("DoesNotExist" in line or "NoResultFound" in line for line in shop.worker.log)
    assert shop.partner.actions(rolled_back["id"]) == []


def test_transient_errors_are_retried_until_success(shop: Deployment) -> None:
    order = new_order(shop)
    shop.partner.fail("charge", order, 503, 503)
    assert shop.final_status(shop.start_job(order, "charge")) == success(shop, "9.50")
    assert shop.partner.count("charge", order) == 3
    assert shop.request("GET", f"/orders/{order}") == {"status": "paid"}


@pytest.mark.parametrize(
    ("status", "attempts", "error"), [(503, 3, "partner.UnavailableError"), (402, 1, "requests.exceptions.HTTPError")]
)
def test_job_fails_after_its_last_retry_or_a_permanent_error(
    shop: Deployment, status: int, attempts: int, error: str
) -> None:
    order = new_order(shop)
    shop.partner.fail("charge", order, *[status] * 5)
    assert shop.final_status(shop.start_job(order, "charge")) == failure(shop, error)
    assert shop.partner.count("charge", order) == attempts


def test_running_and_unknown_jobs_are_distinguished_only_by_fastcore(shop: Deployment) -> None:
    order = new_order(shop)
    with shop.partner.holding("charge", order):
        job = shop.start_job(order, "charge")
        shop.partner.wait("charge", order)
        eventually(lambda: shop.status(job) == {"state": shop.outcome(celery="PENDING", fastcore="working")})
    assert shop.status("/jobs/none")["state"] == shop.outcome(celery="PENDING", fastcore="unknown")
    assert shop.final_status(job) == success(shop, "9.50")


def test_soft_time_limit_allows_cleanup_and_hard_limit_kills(shop: Deployment) -> None:
    slow, stuck = new_order(shop), new_order(shop)
    hold = shop.partner.holding
    with hold("export", slow), hold("export", stuck), hold("abort-export", stuck):
        soft, hard = shop.start_job(slow, "export"), shop.start_job(stuck, "export")
        error = shop.outcome(celery="SoftTimeLimitExceeded", fastcore="SoftTimeLimitError")
        assert shop.final_status(soft) == failure(shop, error)
        assert shop.final_status(hard) == failure(
            shop, shop.outcome(celery="TimeLimitExceeded", fastcore="HardTimeLimit")
        )
        shop.drain()
    assert shop.partner.actions(slow) == shop.partner.actions(stuck) == ["export", "abort-export"]


def test_nested_workflow_runs_in_order_and_is_polled_by_id(shop: Deployment) -> None:
    order = new_order(shop)
    with shop.partner.holding("pack", order):
        workflow = shop.start_job(order, "fulfil")
        shop.partner.wait("pack", order)
        shop.partner.wait("invoice", order)
        assert shop.status(workflow) == {"state": shop.outcome(celery="PENDING", fastcore="running")}
    assert shop.final_status(workflow) == success(shop, ["label", "invoice"])
    first, *parallel, label, last = shop.partner.actions(order)
    assert (first, sorted(parallel), label, last) == ("reserve", ["invoice", "pack"], "label", "ship")
    assert shop.request("GET", f"/orders/{order}") == {"status": "shipped"}


def test_failed_step_stops_the_workflow_and_only_fastcore_resumes_it(shop: Deployment) -> None:
    order = new_order(shop)
    shop.partner.fail("label", order, 400)
    workflow = shop.start_job(order, "fulfil")
    assert shop.final_status(workflow) == shop.outcome(
        celery={"state": "FAILURE", "error": "ChordError"},
        fastcore={"state": "failed", "error": "requests.exceptions.HTTPError"},
    )
    shop.partner.wait("invoice", order)
    assert sorted(shop.partner.actions(order)) == ["invoice", "label", "pack", "reserve"]
    if shop.queue == "fastcore":
        with closing(App(shop.broker_url)) as app:
            assert app.workflow(workflow.removeprefix("/workflows/")).resume() == 1
        assert shop.final_status(workflow) == success(shop, ["label", "invoice"])
        assert shop.partner.actions(order)[4:] == ["label", "ship"]


def test_cancelling_by_id_skips_the_last_step_on_celery_and_all_steps_on_fastcore(shop: Deployment) -> None:
    order = new_order(shop)
    with shop.partner.holding("reserve", order):
        workflow = shop.start_job(order, "fulfil")
        shop.partner.wait("reserve", order)
        shop.request("DELETE", workflow)
        assert shop.final_status(workflow)["state"] == shop.outcome(celery="REVOKED", fastcore="cancelled")
    if shop.queue == "celery":
        shop.worker.wait_log(f"Discarding revoked task: shop.tasks.ship[{workflow.removeprefix('/workflows/')}]")
    shop.drain()
    expected = shop.outcome(celery=["invoice", "label", "pack", "reserve"], fastcore=["reserve"])
    assert sorted(shop.partner.actions(order)) == expected


def test_schedule_runs_at_most_once_per_interval(shop: Deployment) -> None:
    shop.partner.wait("stock", "north", 3)
    assert shop.partner.count("stock", "north") <= time.time() - shop.started + 1


def test_jobs_and_schedules_survive_a_database_restart(shop: Deployment) -> None:
    order = new_order(shop)
    with ThreadPoolExecutor() as threads, shop.partner.holding("charge", order):
        interrupted = shop.start_job(order, "charge")
        shop.partner.wait("charge", order)
        with shop.partner.holding("stock", "east"):
            ends_in_outage = shop.sync_stock("east")
            shop.partner.wait("stock", "east")
            shop.database.stop()
        try:
            # If the database is also the broker's store, this request waits for it.
            enqueued_in_outage = threads.submit(shop.sync_stock, "west")
            if (shop.framework, shop.queue) == ("fastapi", "fastcore"):
                eventually(lambda: not shop.broker.ready(), "the broker to notice the outage")
                assert not enqueued_in_outage.done()
            else:
                shop.partner.wait("stock", "west")
        finally:
            shop.database.start()

    assert shop.final_status(ends_in_outage) == success(shop, "stock")
    assert shop.final_status(enqueued_in_outage.result()) == success(shop, "stock")
    assert shop.partner.count("stock", "east") == shop.partner.count("stock", "west") == 1
    # The first attempt lost its connection, and the retry got a new one.
    assert shop.final_status(interrupted) == success(shop, "9.50")
    assert shop.partner.count("charge", order) == 2
    # These tasks have no retries, so a stale connection in any process would fail them.
    for workflow in [shop.start_job(new_order(shop), "fulfil") for _ in range(3)]:
        assert shop.final_status(workflow) == success(shop, ["label", "invoice"])
    shop.partner.wait("stock", "north", shop.partner.count("stock", "north") + 1)


def test_deploy_lets_the_running_step_finish_and_the_new_release_continue(shop: Deployment) -> None:
    order, old = new_order(shop), shop.release
    with shop.partner.holding("reserve", order):
        workflow = shop.start_job(order, "fulfil")
        shop.partner.wait("reserve", order)
        worker = shop.begin_shutdown()
        shop.deploy()
        shop.wait_for_worker()
    assert worker.process.wait(SECONDS) == 0
    assert shop.final_status(workflow) == success(shop, ["label", "invoice"])
    assert shop.partner.releases("reserve", order) == [old]
    assert shop.partner.releases("ship", order) == [old + 1]


def test_deploy_that_kills_a_job_loses_it_only_on_celery_and_applies_the_new_schedule(shop: Deployment) -> None:
    order, old = new_order(shop), shop.release
    with shop.partner.holding("charge", order):
        job = shop.start_job(order, "charge")
        shop.partner.wait("charge", order)
        kill(shop.begin_shutdown())
    shop.deploy(edit=('"north"', '"south"'))
    shop.wait_for_worker()
    eventually(lambda: shop.partner.subjects("stock")[-3:] == ["south"] * 3, "the new schedule to replace the old")
    shop.drain()
    expected = shop.outcome(celery={"state": "PENDING"}, fastcore=success(shop, "9.50"))
    eventually(lambda: shop.status(job) == expected, f"{expected}")
    assert shop.partner.releases("charge", order) == shop.outcome(celery=[old], fastcore=[old, old + 1])
