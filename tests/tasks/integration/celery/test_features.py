"""What Celery's tasks gain on the bridge. test_differential.py has what must stay the same."""

import json
import os
import re
import signal
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from celery.exceptions import NotRegistered, SoftTimeLimitExceeded, TimeLimitExceeded, WorkerLostError
from kombu.exceptions import ContentDisallowed

from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.celery.bridge import Bridge


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Bridge]:
    with Bridge(tmp_path_factory.mktemp("bridge"), worker_concurrency=1) as bridge:
        bridge.worker = bridge.work()
        yield bridge


@pytest.fixture
def bridge(shared: Bridge) -> Bridge:
    shared.app.set_current()
    return shared


def job_state(bridge: Bridge, jid: str) -> str:
    with bridge.broker.connect() as peer:
        return str(json.loads(peer.call("TRACK", f"GET {jid}"))["state"])


@pytest.mark.parametrize(("task", "tenant"), [("flaky", None), ("flaky_in_context", "acme")])
def test_async_task_is_awaited_with_retries_and_signals(bridge: Bridge, task: str, tenant: str | None) -> None:
    task_id = bridge.send(task)
    assert bridge.result(task_id) == [2, tenant]
    assert bridge.events(task_id, "task_success") == [["task_success", [2, tenant]]]


def test_task_class_that_runs_coroutines_by_itself_still_receives_them(bridge: Bridge) -> None:
    assert bridge.result(bridge.send("with_own_loop")) == 7


def test_soft_time_limit_cancels_an_async_task(bridge: Bridge) -> None:
    task_id = bridge.send("sleep_for_ever")
    assert isinstance(bridge.result(task_id, "FAILURE"), SoftTimeLimitExceeded)
    assert ["cleaned up"] in bridge.events(task_id)


@pytest.mark.parametrize(
    ("ending", "orders"), [("crash", [1]), ("snooze", [1]), ("retry", [1]), ("retry another order", [1, 2])]
)
def test_finished_step_is_repeated_only_for_other_arguments(bridge: Bridge, ending: str, orders: list[int]) -> None:
    task_id = bridge.send("charge", 1, ending)
    assert bridge.result(task_id) == f"receipt {orders[-1]}"
    assert [event[1] for event in bridge.events(task_id) if event[0] == "charged"] == orders


def test_next_step_runs_once_if_the_process_dies_after_sending_it(bridge: Bridge) -> None:
    next_step = bridge.app.signature("jobs.note", ["chained", "ran"], immutable=True, task_id="chained step")
    bridge.result(bridge.send("crash_after", "chain", "return", chain=[next_step]))
    bridge.result(bridge.send("echo", "behind every job that has been sent"))
    assert bridge.events("chain") == [["attempt", 0], ["attempt", 0]]
    assert bridge.events("chained") == [["ran"]]


def test_retry_runs_once_if_the_process_dies_after_sending_it(bridge: Bridge) -> None:
    task_id = bridge.send("crash_after", "retry", "retry")
    bridge.result(task_id)
    eventually(lambda: job_state(bridge, task_id) == "unknown")
    bridge.result(bridge.send("echo", "behind every job that has been sent"))
    assert bridge.events("retry") == [["attempt", 0], ["attempt", 1]]


def test_failed_task_is_dead_and_reported_once_and_can_be_retried(bridge: Bridge) -> None:
    task_id = bridge.send("fail_until", "repaired")
    assert isinstance(bridge.result(task_id, "FAILURE"), OSError)
    eventually(lambda: job_state(bridge, task_id) == "dead")
    job = bridge.broker.get(f"/jobs/{task_id}")
    assert job["args"] == ["repaired"] and job["failure"]["errtype"] == "OSError"
    bridge.open_gate("repaired")
    bridge.broker.post(f"/jobs/{task_id}/retry", None)
    assert bridge.events(task_id, "task_success") == [["task_failure", "OSError"], ["task_success", "repaired"]]
    assert sum(task_id in line and " ERROR " in line for line in bridge.worker.log) == 1


def test_expected_exception_leaves_no_dead_job_and_no_error_in_the_log(bridge: Bridge) -> None:
    task_id = bridge.send("fail_until", "never", True)
    assert isinstance(bridge.result(task_id, "FAILURE"), LookupError)
    eventually(lambda: job_state(bridge, task_id) == "unknown")
    bridge.worker.wait_log(f"[{task_id}] raised expected")
    assert not any(task_id in line and " ERROR " in line for line in bridge.worker.log)


def test_task_that_neither_side_knows_fails_at_once(bridge: Bridge) -> None:
    assert isinstance(bridge.result(bridge.send("misspelt"), "FAILURE"), NotRegistered)


def test_task_of_a_newer_release_waits_for_its_worker(bridge: Bridge) -> None:
    newer = bridge.producer(bridge.url, task_ignore_result=True)

    @newer.task(name="jobs.added", shared=False)
    def added() -> None: ...

    @newer.task(name="jobs.echo", shared=False)
    def extended(value: int, unit: str) -> None: ...

    for result in (added.delay(), extended.delay(1, unit="kg")):
        bridge.worker.wait_log(f"{result.id} is requeued for 1 s, for another release to run")
        result.revoke()


def test_console_shows_the_description_of_hidden_arguments_instead_of_them(bridge: Bridge) -> None:
    task_id = bridge.send("echo", "4111-1111", argsrepr="(card number)", countdown=3600)
    job = bridge.broker.get(f"/jobs/{task_id}")
    assert job["args"] == ["(card number)", "{}"]
    assert job["custom"]["celery"]["body"] == "$fastcore-secret:**********"


def test_pickle_is_not_loaded_unless_the_worker_accepts_it(bridge: Bridge) -> None:
    class Exploit:
        def __reduce__(self) -> tuple[object, ...]:
            return os.mkdir, (str(bridge.directory / "exploited"),)

    task_id = bridge.send("echo", Exploit(), serializer="pickle")
    assert isinstance(bridge.result(task_id, "FAILURE"), ContentDisallowed)
    assert not (bridge.directory / "exploited").exists()


@pytest.mark.parametrize(("method", "action"), [("POST", "/cancel"), ("POST", "/kill"), ("DELETE", "")])
def test_waiting_task_that_an_operator_removes_is_revoked(bridge: Bridge, method: str, action: str) -> None:
    task_id = bridge.send("echo", 1, countdown=3600)
    bridge.broker.request(method, f"/jobs/{task_id}{action}")
    assert bridge.events(task_id, "task_revoked") == [["task_revoked", False]]
    bridge.result(task_id, "REVOKED")


def test_revocation_is_stored_while_no_slot_is_free(bridge: Bridge) -> None:
    running = bridge.send("hold", "never")
    bridge.events(running, "started")
    waiting = bridge.send("note", "revoked", "ran")
    bridge.app.control.revoke(waiting)
    assert bridge.app.backend.get_state(waiting) == "REVOKED"
    bridge.app.control.terminate(running)
    assert bridge.events(running, "task_revoked")[-1] == ["task_revoked", True]
    assert bridge.events(waiting, "task_revoked") == [["task_revoked", False]]
    assert bridge.events("revoked") == []


def test_sender_does_not_overwrite_the_fuller_record_of_a_revocation(
    bridge: Bridge, monkeypatch: pytest.MonkeyPatch
) -> None:
    task_id = bridge.send("echo", 1, countdown=3600)
    states_at_write = []
    monkeypatch.setattr(
        bridge.app.backend, "mark_as_revoked", lambda *_: states_at_write.append(job_state(bridge, task_id))
    )
    monkeypatch.setattr(bridge.app.backend, "get_state", lambda _: "PENDING")
    state_before = job_state(bridge, task_id)
    bridge.app.control.revoke(task_id)
    assert states_at_write == [state_before]  # So no worker has had the broker's notice yet.
    assert bridge.events(task_id, "task_revoked") == [["task_revoked", False]]


def test_task_that_is_revoked_while_it_runs_is_not_redelivered(bridge: Bridge) -> None:
    task_id = bridge.send("hold", "never")
    [(_, pid)] = bridge.events(task_id, "started")
    bridge.app.control.revoke(task_id)
    os.kill(pid, signal.SIGKILL)
    assert bridge.events(task_id, "task_revoked") == [["started", pid], ["task_revoked", False]]


def test_rate_limit_applies_although_the_sender_does_not_know_it(bridge: Bridge) -> None:
    first = bridge.send("hourly")
    bridge.result(first)
    second = bridge.send("hourly")
    eventually(lambda: bridge.broker.counts().get("held_back") == 1)
    assert bridge.app.backend.get_state(second) == "PENDING"


@pytest.mark.parametrize(("task", "old_limit"), [("slowed_down", "1/s"), ("echo", "1/h")])
def test_rate_limit_of_the_worker_replaces_that_of_queued_tasks(bridge: Bridge, task: str, old_limit: str) -> None:
    older = bridge.producer(bridge.url, task_ignore_result=True)

    @older.task(name=f"jobs.{task}", rate_limit=old_limit, shared=False)
    def outdated(number: int) -> None: ...

    with bridge.broker.connect() as peer:
        peer.call("QUEUE", "PAUSE celery")
        task_ids = [outdated.delay(number).id for number in range(3)]
        peer.call("QUEUE", "RESUME celery")
    if task == "echo":
        assert [bridge.events(task_id, "task_success")[0][1] for task_id in task_ids] == [0, 1, 2]
    else:
        listing = f"/jobs?state=held_back&jobtype=jobs.{task}"
        eventually(lambda: any(job["jid"] not in task_ids for job in bridge.broker.get(listing)), "the correction")
        assert len(bridge.events(task)) <= 1
        held_back = bridge.broker.get(listing)[0]["jid"]
        until = re.search(r"until (\S+?Z)", str(bridge.broker.get(f"/jobs/{held_back}")))
        assert until and datetime.fromisoformat(until[1]) > datetime.now(UTC) + timedelta(minutes=30)


def test_task_does_not_get_the_rate_limit_of_its_namesake_in_another_application(bridge: Bridge) -> None:
    other = bridge.producer("memory://")

    @other.task(name="jobs.echo", rate_limit="1/h", shared=False, lazy=False)
    def namesake() -> None: ...

    bridge.app.set_current()
    task_id = bridge.send("echo", 1, countdown=3600)
    assert "limit" not in bridge.broker.get(f"/jobs/{task_id}")["custom"]


@pytest.mark.parametrize(("settings", "order"), [({}, [0, 5, 9]), ({"task_queue_max_priority": 9}, [9, 5, 0])])
def test_priorities_follow_redis_unless_the_queue_has_a_maximum(
    bridge: Bridge, settings: dict[str, int], order: list[int]
) -> None:
    app = bridge.producer(bridge.url, task_default_queue=f"unserved{order[0]}", **settings)
    for priority in (5, 9, 0):
        app.send_task("jobs.echo", [priority], priority=priority, ignore_result=True)
    with app.connection() as connection:
        queue = app.conf.task_default_queue
        assert connection.default_channel.queue_declare(queue, passive=True).message_count == 3
    with bridge.broker.connect() as peer:
        page = json.loads(peer.call("JOBS", {"state": "ready", "queue": queue}))
    assert [job["args"][0] for job in page["jobs"]] == order
    assert app.control.purge() == 3
    assert bridge.broker.get(f"/jobs?state=ready&queue={queue}") == []


def test_plain_job_from_the_http_api_runs_a_celery_task(bridge: Bridge) -> None:
    bridge.broker.post("/jobs", {"jid": "from-http", "jobtype": "jobs.echo", "queue": "celery", "args": [5]})
    assert bridge.result("from-http") == 5


def test_worker_follows_the_settings_and_names_the_bootstep_that_does_not_run(bridge: Bridge) -> None:
    bridge.result(bridge.send("echo", 1))
    (stats,) = bridge.app.control.inspect().stats().values()
    assert stats["pool"]["max-concurrency"] == 1
    assert bridge.events("worker") == [["bootstep", "jobs"]]
    assert "Timed" in bridge.worker.log_text()


def test_process_has_its_index_and_serves_the_queue_that_a_receiver_has_added(bridge: Bridge) -> None:
    assert bridge.result(bridge.send("describe_process", queue="added")) == [False, 0]


@pytest.mark.full
def test_shutdown_is_announced_while_tasks_still_run(tmp_path: Path) -> None:
    with Bridge(tmp_path) as bridge:
        worker = bridge.work("--concurrency=1")
        task_id = bridge.send("hold", "gate")
        bridge.events(task_id, "started")
        worker.process.terminate()
        bridge.events("shutdown", "begun")
        bridge.open_gate("gate")
        assert bridge.result(task_id) is False


@pytest.mark.full
def test_task_of_a_killed_worker_runs_again_and_its_chain_outlasts_an_outage(tmp_path: Path) -> None:
    with Bridge(tmp_path, worker_max_tasks_per_child=1) as bridge:
        worker = bridge.work("--concurrency=1")
        pids = [bridge.result(bridge.send("pid")) for _ in range(2)]
        assert pids[0] != pids[1]
        next_step = bridge.app.signature("jobs.echo", task_id="next step")
        task_id = bridge.send("hold", "gate", chain=[next_step])
        bridge.events(task_id, "started")
        worker.kill()
        worker = bridge.work("--concurrency=1")
        eventually(lambda: len(bridge.events(task_id)) == 2, "the redelivery")
        bridge.broker.kill()
        bridge.open_gate("gate")
        worker.wait_log("no response from the task queue")
        bridge.broker.start()
        assert bridge.result("next step") is True


@pytest.mark.full
@pytest.mark.parametrize("pool", ["threads", "greenlets", "asyncio"])
def test_tasks_run_concurrently_in_each_pool(tmp_path: Path, pool: str) -> None:
    with Bridge(tmp_path) as bridge:
        worker = bridge.work(f"--pool={pool}", "--concurrency=6")
        assert bridge.result(bridge.send("describe_process", queue="added")) == [True, None]
        sharing = [bridge.send("share_a_semaphore") for _ in range(12)]
        assert [bridge.result(task_id) for task_id in sharing] == [[task_id] * 3 for task_id in sharing]
        held = [bridge.send("hold", "never") for _ in range(2)]
        flaky = [bridge.send(task) for task in ("flaky", "flaky_in_context") * 10]
        assert [bridge.result(task_id) for task_id in flaky] == [[2, None], [2, "acme"]] * 10
        assert isinstance(bridge.result(bridge.send("sleep_for_ever"), "FAILURE"), SoftTimeLimitExceeded)
        assert isinstance(bridge.result(bridge.send("overstay", 2), "FAILURE"), TimeLimitExceeded)
        bridge.app.control.terminate(held[0])
        assert bridge.events(held[0], "task_revoked")[-1] == ["task_revoked", True]
        bridge.open_gate("never")
        assert bridge.result(held[1]) is False, "the other tasks must not have interrupted it"
        cooperative = bridge.send("run_until_shutdown")
        bridge.events(cooperative, "started")
        assert worker.terminate() == 0 and bridge.result(cooperative) is True


@pytest.mark.full
def test_task_whose_workers_keep_dying_is_reported(tmp_path: Path) -> None:
    with Bridge(tmp_path) as bridge:
        bridge.broker.stop()
        bridge.broker.file.write_text(bridge.broker.file.read_text() + "limits: {crashes: 1}\n")
        bridge.broker.start()
        worker = bridge.work("--concurrency=1")
        task_id = bridge.send("hold", "never")
        bridge.events(task_id, "started")
        worker.kill()
        eventually(lambda: job_state(bridge, task_id) == "dead", seconds=2 * SECONDS)
        bridge.work("--concurrency=1")
        assert isinstance(bridge.result(task_id, "FAILURE"), WorkerLostError)
        assert bridge.events(task_id, "task_failure")[1:] == [["task_failure", "WorkerLostError"]]
