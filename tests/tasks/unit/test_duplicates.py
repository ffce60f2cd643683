"""How the SDK, the wire protocol and the HTTP API report an id that is in use."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from fastcore_client import (
    App,
    BulkEnqueueError,
    IdInUseError,
    Job,
    RejectedError,
    Snooze,
    chain,
    chord,
    current,
    group,
)
from fastcore_services.tasks.control import idempotency
from fastcore_services.tasks.store.interface import StoreUnavailableError
from fastcore_services.tasks.testing import Broker
from tests.tasks.support.control_plane import ControlPlane

JOB = {"jobtype": "t", "args": []}


@pytest.fixture
def app() -> App:
    return App()


@pytest.fixture
def ran() -> list[Any]:
    return []


@pytest.fixture
def task(app: App, ran: list[Any]) -> Any:
    @app.task(track=True, retry=0)
    def record(value: Any = None) -> Any:
        ran.append(value)
        if value == "fail":
            raise ValueError
        return value

    return record


@pytest.fixture
def broker(app: App, task: Any) -> Iterator[Broker]:
    with Broker(app) as broker:
        yield broker


def test_created_attribute_of_job_handle_is_false_for_duplicate(
    app: App, task: Any, broker: Broker, ran: list[Any]
) -> None:
    a, b, c = (task.options(id=jid) for jid in "abc")
    assert [handle.created for handle in (task.enqueue(0), a.enqueue(1), a.enqueue(2))] == [True, True, False]
    handles = app.enqueue_many([a.job(3), b.job(4), b.job(5), task.job(6)])
    assert [handle.created for handle in handles] == [False, True, False, True]
    assert [handle.created for handle in c.enqueue_many([(7,), (8,)])] == [True, False]
    with pytest.raises(IdInUseError, match="the id a belongs to a job outside this workflow"):
        chain(a.job(9), task.job()).enqueue()
    assert task.handle("a").created is None
    broker.run_until_idle()
    assert ran == [0, 1, 4, 6, 7]


def test_second_enqueue_with_the_same_middleware_assigned_job_id_is_a_duplicate(
    app: App, task: Any, broker: Broker
) -> None:
    @app.around_enqueue
    def name(job: Job) -> Iterator[None]:
        job.jid = "named"
        yield

    assert [task.enqueue().created for _ in range(2)] == [True, False]


class Resending:
    """Sends every push twice and returns the second reply, as the client does when it has lost the first."""

    def __init__(self, broker: Broker, runs_in_between: bool):
        self._broker = broker
        self._runs_in_between = runs_in_between

    def call(self, command: str, argument: bytes = b"") -> bytes | None:
        if command in ("PUSH", "PUSHB"):
            self._broker.call(command, argument)
            if self._runs_in_between:
                self._broker.run_until_idle()
        return self._broker.call(command, argument)


@pytest.mark.parametrize("runs_in_between", [False, True], ids=["waiting", "ended"])
def test_automatically_resent_enqueue_reports_the_job_as_created_and_runs_it_once(
    app: App, task: Any, broker: Broker, ran: list[Any], runs_in_between: bool
) -> None:
    with app.using(Resending(broker, runs_in_between)):
        handles = [
            task.options(id="a").enqueue(1),
            *app.enqueue_many([task.options(id="b").job(2), task.job("fail")]),
            group(task.options(id="c").job(7)).enqueue(),
            task.enqueue("fail"),
            task.options(dedupe_for=60).enqueue(6),
            chain(task.job(3), task.job()).enqueue(),
            chord([task.job(4), task.job(5)], task.job()).enqueue(),
        ]
    assert all(handle.created for handle in handles)
    broker.run_until_idle()
    assert sorted(map(str, ran)) == ["1", "2", "3", "3", "4", "5", "6", "7", "[4, 5]", "fail", "fail"]


@pytest.mark.parametrize("mode", ["broker", "eager"])
def test_id_of_dead_job_is_rejected_and_id_of_finished_job_is_deduplicated(
    app: App, task: Any, ran: list[Any], mode: str
) -> None:
    with Broker(app) if mode == "broker" else app.eager(raises=False) as broker:
        for jid, value, window in (("dead", "fail", None), ("once", 1, 60), ("again", 2, None)):
            task.options(id=jid, dedupe_for=window).enqueue(value)
        if mode == "broker":
            broker.run_until_idle()
        with pytest.raises(IdInUseError, match="job dead is dead"):
            task.options(id="dead").enqueue()
        with pytest.raises(BulkEnqueueError, match="job dead is dead"):
            task.options(id="dead").enqueue_many([()])
        assert [task.options(id=jid).enqueue().created for jid in ("once", "again")] == [False, True]


def test_job_enqueuing_own_id_raises_error_that_suggests_snooze(app: App, broker: Broker) -> None:
    errors = []

    @app.task
    def poll() -> None:
        if len(errors) < 2:
            try:
                poll.options(id=current().id).enqueue_in(5)
            except IdInUseError as error:
                errors.append(str(error))
                raise Snooze(5) from None

    poll.enqueue()
    broker.clock.forward(seconds=10)
    assert len(errors) == 2 and "raise Snooze(seconds)" in errors[0]


def test_no_job_of_a_chord_runs_if_the_id_of_one_is_in_use(task: Any, broker: Broker, ran: list[Any]) -> None:
    task.options(id="x").enqueue_in(3600, "other")
    with pytest.raises(IdInUseError, match=r"the id x .* use another id"):
        chord([task.job(1), task.options(id="x").job(2)], task.job()).enqueue()
    broker.run_until_idle()
    assert ran == []
    assert chord([task.job(1), task.options(id="y").job(2)], task.job()).enqueue().get() == [1, 2]


def test_workflow_with_a_repeated_id_is_rejected(task: Any, broker: Broker) -> None:
    same = task.options(id="x")
    for workflow in (chain(same.job(), same.job()), chord([same.job(1), same.job(2)], task.job())):
        with pytest.raises(ValueError, match="distinct ids"):
            workflow.enqueue()


# --- wire protocol ---


def push(broker: Broker, command: str, jobs: Any) -> Any:
    reply = broker.call(command, json.dumps(jobs).encode())
    return reply if command == "PUSH" else {jid: text.split()[0] for jid, text in json.loads(reply or b"").items()}


def test_repeated_job_id_is_reported_as_a_duplicate_to_clients_with_protocol_extensions(broker: Broker) -> None:
    a = {"jid": "a", **JOB}
    b = {"jid": "b", **JOB}
    assert [push(broker, "PUSH", a) for _ in range(2)] == [b"OK", b"DUPLICATE"]
    assert push(broker, "PUSHB", [a, {"jid": "c", **JOB}]) == {"a": "DUPLICATE"}
    assert push(broker, "PUSHB", [b | {"args": [1]}, b]) == {"b": "DUPLICATE"}
    assert [(job.jid, job.args) for job in broker.jobs()] == [("a", []), ("c", []), ("b", [1])]


def test_faktory_push_with_a_used_id_succeeds_unless_a_dead_or_different_running_job_has_that_id(
    broker: Broker,
) -> None:
    broker._client.supports_extensions = False
    a = {"jid": "a", **JOB}
    assert [push(broker, "PUSH", a), push(broker, "PUSH", a), push(broker, "PUSHB", [a])] == [b"OK", b"OK", {}]
    broker.fetch(["default"])
    assert push(broker, "PUSH", a) == b"OK"
    successor = a | {"at": "2099-01-01T00:00:00Z"}
    with pytest.raises(RejectedError, match="a different job with this id is running"):
        push(broker, "PUSH", successor)
    assert push(broker, "PUSHB", [successor]) == {"a": "DUPLICATE"}
    broker.call("FAIL", b'{"jid":"a","final":true}')
    assert push(broker, "PUSHB", [a]) == {"a": "IDINUSE"}


def test_two_pushes_of_the_same_job_id_in_one_store_call_create_one_job(broker: Broker) -> None:
    text = json.dumps({"jid": "a", **JOB}).encode()
    first, second = broker._store.push_texts([text, text], broker.clock.ms)
    assert first is None and second.code == "DUPLICATE"


# --- HTTP ---


@pytest.fixture
def api() -> ControlPlane:
    return ControlPlane()


def post(api: ControlPlane, body: Any, key: str = "k", path: str = "/jobs") -> Any:
    return api.request("POST", path, body, **{"Idempotency-Key": key})


def ready(api: ControlPlane) -> int:
    return api.get("/status")["jobs"]["ready"]


def test_bulk_enqueue_over_http_returns_the_indexes_of_duplicate_jobs(api: ControlPlane) -> None:
    response = api.request("POST", "/jobs", [{"jid": jid, **JOB} for jid in "aba"]).json
    assert response == {"created": 2, "jids": ["a", "b", "a"], "errors": {}, "duplicates": [2]}


@pytest.mark.parametrize("remedy", ["retry", "delete"])
def test_reusing_the_id_of_a_dead_job_returns_409_with_a_remedy_that_works(api: ControlPlane, remedy: str) -> None:
    api.create_dead_job("invoice-7")
    response = api.request("POST", "/jobs", {"jid": "invoice-7", **JOB})
    assert response.status_code == 409 and remedy in response.json["detail"]
    if remedy == "retry":
        api.request("POST", "/jobs/invoice-7/retry", {})
    else:
        api.request("DELETE", "/jobs/invoice-7")
        assert api.request("POST", "/jobs", {"jid": "invoice-7", **JOB}).json["created"] == 1
    assert api.claim() == "invoice-7"


def test_idempotency_key_replays_the_response_until_it_expires(api: ControlPlane) -> None:
    first = post(api, [JOB, {"jobtype": "t"}])
    api.done(api.claim())
    api.now += 86_399_000
    replay = post(api, [JOB, {"jobtype": "t"}], '"k"')
    assert (replay.status_code, replay.content, ready(api)) == (200, first.content, 0)
    assert "Idempotent-Replayed" in replay.headers and "Idempotent-Replayed" not in first.headers
    api.now += 2000
    assert post(api, [JOB, {"jobtype": "t"}]).json["jids"][0] != first.json["jids"][0]
    assert ready(api) == 1


def test_reusing_an_idempotency_key_for_a_different_request_returns_422(api: ControlPlane) -> None:
    post(api, JOB)
    assert post(api, JOB | {"args": [1]}).status_code == post(api, JOB, path="/workflows").status_code == 422
    assert post(api, JOB | {"args": [1]}, "new key").json["created"] == 1
    assert [post(api, JOB, key).status_code for key in ("", '""', "x" * 256, "é")] == [400] * 4
    assert ready(api) == 2


def test_idempotency_key_deduplicates_requests_that_run_a_schedule(api: ControlPlane) -> None:
    api.request("PUT", "/schedules/s", {"every": 60, "job": JOB})
    path = "/schedules/s/run"
    assert post(api, {}, path, path).json == post(api, {}, path, path).json
    assert ready(api) == 1


def test_idempotency_key_stores_a_409_response_for_replay_but_not_a_400(api: ControlPlane) -> None:
    assert [post(api, body).status_code for body in ({"jobtype": "t"}, JOB)] == [400, 200]
    api.done(api.claim())
    api.create_dead_job("a")
    refused = post(api, {"jid": "a", **JOB}, "second")
    api.request("DELETE", "/jobs/a")
    replay = post(api, {"jid": "a", **JOB}, "second")
    assert (replay.status_code, replay.json) == (409, refused.json)


def test_request_rejected_by_a_full_queue_can_be_retried_with_the_same_idempotency_key() -> None:
    api = ControlPlane(jobs_max=1)
    api.push("a")
    assert post(api, JOB).status_code == 507
    api.done(api.claim())
    assert post(api, JOB).json["created"] == 1


@pytest.mark.parametrize("body", [JOB, {"jid": "a", **JOB}], ids=["random id", "chosen id"])
def test_idempotent_post_creates_no_second_job_when_retried_after_a_broker_crash(
    api: ControlPlane, monkeypatch: pytest.MonkeyPatch, body: Any
) -> None:
    swap = api.store.swap_idempotency_record

    def crash_on_response(key: str, expected: bytes | None, *rest: Any) -> Any:
        if expected is not None:
            raise StoreUnavailableError("killed")
        return swap(key, expected, *rest)

    with monkeypatch.context() as patched:
        patched.setattr(api.store, "swap_idempotency_record", crash_on_response)
        patched.setattr(api.server.executor, "fail", lambda why: None)
        assert post(api, body).status_code == 503
    api.done(jid := api.claim())
    busy = post(api, body)
    assert (busy.status_code, busy.headers["Retry-After"]) == (409, "1")
    api.now += idempotency.LOCK_MS
    assert post(api, body).json == {"created": 1, "jids": [jid], "errors": {}}
    assert ready(api) == 0
