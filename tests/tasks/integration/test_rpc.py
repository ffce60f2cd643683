"""The gRPC API, tested with a client generated from the shipped .proto file."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.ports import free_ports
from tests.support.processes import ROOT
from tests.support.waiting import eventually
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.rpc import Client, RpcError, generate, lease


@pytest.fixture(scope="module")
def generated(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return generate(tmp_path_factory.mktemp("generated"))


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory, generated: Path) -> Iterator[tuple[BrokerProcess, Client]]:
    [port] = free_ports(1)
    broker = BrokerProcess(
        tmp_path_factory.mktemp("tasks") / "jobs", f"grpc: 127.0.0.1:{port}\nlimits: {{jobs: 5000}}\n"
    )
    client = Client(generated, port)
    yield broker, client
    try:
        client.close()
    finally:
        broker.stop()


@pytest.fixture
def broker(running: tuple[BrokerProcess, Client]) -> BrokerProcess:
    with running[0].connect() as peer:
        assert peer.call("FLUSH") == "OK"
    return running[0]


@pytest.fixture
def client(broker: BrokerProcess, running: tuple[BrokerProcess, Client]) -> Iterator[Client]:
    yield running[1]
    running[1].end_streams()


def test_job_is_enqueued_streamed_and_completed_over_grpc(client: Client) -> None:
    args = b'[12345678901234567890, 1.50, "\xc3\xa9", {"a": null}]'
    client.enqueue("a", args=args, queue="q", custom=b'{"tenant": 5}', track={"seconds": 60})
    assert client.call("Queue/GetJob", id="a")["state"] == "JOB_STATE_READY"
    work = client.work(queues=["other", "q"])
    job = work.job()
    assert (job["id"], job["job_type"], job["queue"], job["attempt"]) == ("a", "t", "q", 1)
    assert job["args"] == b'[12345678901234567890,1.50,"\xc3\xa9",{"a":null}]'
    assert json.loads(job["custom"])["tenant"] == 5
    assert job["reserve_for"] == {"seconds": 1800}
    waiting = client.submit("call", "Queue/GetJob", {"id": "a", "wait": {"seconds": 20}}, True)
    work.send(progress=[{"id": "a", "percent": 50, "description": "half"}])
    assert eventually(lambda: client.call("Queue/GetJob", id="a").get("percent")) == 50
    work.send(done=[{**lease(job), "result": b'{"sum": 9}'}])
    done = client.result(waiting)
    assert (done["state"], done["result"]) == ("JOB_STATE_SUCCEEDED", b'{"sum":9}')
    assert work.end() == "OK"


def test_trace_context_in_the_metadata_reaches_the_job(client: Client, generated: Path) -> None:
    headers = {"traceparent": f"00-{'a' * 32}-{'b' * 16}-01", "baggage": "tenant=acme"}
    traced = Client(generated, client.port, **headers)
    try:
        traced.enqueue("a")
    finally:
        traced.close()
    assert json.loads(client.work().job()["custom"]).items() >= headers.items()


def test_failed_workflow_is_described_and_resumed_until_it_succeeds(client: Client) -> None:
    steps = [
        {"job": {"id": "a", "job_type": "t", "retries": -1}},
        {"join": {"steps": [0]}},
        {"job": {"id": "b", "job_type": "t", "takes_result": True}, "after": 1},
        {"job": {"job_type": "alert", "queue": "alerts"}, "on_failure": 0},
    ]
    request = {"id": "w", "name": "n", "steps": steps, "result_step": 2}
    assert client.call("Queue/EnqueueWorkflow", **request) == {"id": "w"}
    assert client.call("Queue/EnqueueWorkflow", **request) == {"id": "w", "duplicate": True}
    assert client.call("Queue/GetJob", id="b")["workflow"] == "w"
    work = client.work()
    work.send(failed=[{**lease(work.job()), "error_type": "E", "message": "broke"}])
    assert client.call("Queue/GetJob", id="w", wait={"seconds": 20})["state"] == "JOB_STATE_DEAD"
    workflow = client.call("Queue/GetWorkflow", id="w")
    assert (workflow["name"], workflow["state"], workflow["resumable"]) == ("n", "WORKFLOW_STATE_FAILED", True)
    states = [step["state"].removeprefix("JOB_STATE_") for step in workflow["steps"]]
    assert states == ["DEAD", "BLOCKED", "BLOCKED", "READY"]
    assert (workflow["steps"][0]["failure"]["message"], workflow["steps"][3]["on_failure"]) == ("broke", 0)
    assert client.call("Queue/ResumeWorkflow", id="w") == {"resumed": 1}
    for args in (b"[]", b"[[7]]"):
        job = work.job()
        assert job["args"] == args
        work.send(done=[{**lease(job), "result": b"7"}])
    assert client.call("Queue/GetJob", id="w", wait={"seconds": 20})["result"] == b"7"
    with pytest.raises(RpcError, match="FAILED_PRECONDITION REASON_OVER"):
        client.call("Queue/CancelWorkflow", id="w")


def test_large_workflow_is_enqueued_and_cancelled(client: Client, broker: BrokerProcess) -> None:
    step = {"job": {"job_type": "t", "args": b'["%b"]' % (b"x" * 600_000)}}
    with pytest.raises(RpcError, match=r"INVALID_ARGUMENT .* a workflow must have at most"):
        client.call("Queue/EnqueueWorkflow", steps=[step] * 28)
    id = client.call("Queue/EnqueueWorkflow", steps=[step] * 3)["id"]
    assert [step["number"] for step in client.call("Queue/GetWorkflow", id=id, start=1, limit=1)["steps"]] == [1]
    client.call("Queue/CancelWorkflow", id=id)
    assert client.call("Queue/GetWorkflow", id=id)["state"] == "WORKFLOW_STATE_CANCELLED" and broker.counts() == {}
    with pytest.raises(RpcError, match="FAILED_PRECONDITION REASON_OVER"):
        client.call("Queue/ResumeWorkflow", id=id)
    for method in ("GetWorkflow", "CancelWorkflow", "ResumeWorkflow"):
        with pytest.raises(RpcError, match="NOT_FOUND"):
            client.call(f"Queue/{method}", id="never enqueued")


def test_all_job_options_reach_the_broker(client: Client, broker: BrokerProcess) -> None:
    job: dict[str, Any] = {
        "args_list": [1, 2.5, "x", None, True, {"a": [2**53 - 1]}],
        "run_at": {"seconds": 4_000_000_000, "nanos": 5_000_000},
        "reserve_for": {"seconds": 90},
        "retries": 3,
        "backoff": {
            "exponential": {"first": {"seconds": 2}, "cap": {"seconds": 60}, "exact": True},
            "max_age": {"seconds": 9},
        },
        "priority": 200,
        "fairness_key": "tenant",
        "expires_at": {"seconds": 4_000_000_100},
        "unique": {"window": {"seconds": 60}, "until": "UNTIL_START", "key": "k"},
        "limit": {"key": "tenant", "concurrency": 2, "rate": 5, "per": {"nanos": 500_000_000}},
        "track": {"nanos": 1},
        "custom": b'{"mine": 1}',
    }
    client.enqueue("a", **job)
    response = broker.get("/jobs/a")
    assert json.dumps(response["args"]) == '[1, 2.5, "x", null, true, {"a": [9007199254740991]}]'
    custom = response["custom"]
    del custom["enqueue_token"], custom["enqueue_token_ttl"]
    assert custom == {
        "mine": 1,
        "fairness_key": "tenant",
        "priority": 200,
        "backoff": {"kind": "exponential", "first": 2, "cap": 60, "jitter": False, "max_age": 9},
        "expires_at": "2096-10-02T07:08:20.000Z",
        "unique_for": 60,
        "unique_until": "start",
        "unique_key": "k",
        "limit": {"key": "tenant", "concurrency": 2, "rate": 5, "per": 0.5},
        "track": 2,
    }
    assert response["state"] == "scheduled"
    assert response["run_at"] == "2096-10-02T07:06:40.005Z" and "not due" in response["reasons"][0]


@pytest.mark.parametrize(
    ("backoff", "kept"),
    [
        ({"linear": {"step": {"seconds": 3}}}, {"kind": "linear", "step": 3}),
        ({"fixed": {"seconds": 3}}, {"kind": "fixed", "delay": 3}),
        ({"delays": {"delays": [{"seconds": 1}, {"seconds": 5}]}}, {"kind": "list", "delays": [1, 5]}),
        ({"exponential": {"base": 3}}, {"kind": "exponential", "base": 3, "jitter": True}),
    ],
)
def test_backoff_policy_is_converted_to_json(
    client: Client, broker: BrokerProcess, backoff: dict[str, Any], kept: dict[str, Any]
) -> None:
    client.enqueue("a", backoff=backoff)
    assert broker.get("/jobs/a")["custom"]["backoff"] == kept


@pytest.mark.parametrize(
    ("job", "message"),
    [
        ({"job_type": ""}, "jobtype"),
        ({"args": b"[1"}, "args: .*truncated"),
        ({"args": b"[1], 2"}, "args: .*trailing"),
        ({"args": b'["\xff"]'}, "args: a value in the request has invalid UTF-8"),
        ({"args": b"{}"}, "must be a JSON array"),
        ({"args_list": [2**53 + 1]}, "args_list cannot represent"),
        ({"args_list": [float("inf")]}, "args_list cannot represent"),
        ({"custom": b"[]"}, "custom: Expected `object`"),
        ({"backoff": {"max_age": {"seconds": 1}}}, "backoff: the kind must be set"),
        ({"priority": 256}, "priority"),
        ({"expires_at": {"seconds": 1 << 50}}, "a timestamp must be between"),
        ({"args": b'["' + b"x" * (16 << 20) + b'"]'}, "limits.line_bytes"),
        ({"id": "a\r\nFLUSH"}, "printable"),
    ],
)
def test_invalid_job_returns_invalid_argument(client: Client, job: dict[str, Any], message: str) -> None:
    with pytest.raises(RpcError, match=f"INVALID_ARGUMENT REASON_INVALID: .*{message}"):
        client.call("Queue/Enqueue", job={"id": "a", "job_type": "t", **job})


def test_line_break_in_job_id_cannot_inject_command(client: Client) -> None:
    client.enqueue("safe")
    for name in ("x\nFLUSH", "x\r\nFLUSH"):
        with pytest.raises(RpcError, match="line break"):
            client.call("Queue/GetJob", id=name)
    assert client.call("Queue/GetJob", id="safe")["state"] == "JOB_STATE_READY"


def test_broker_errors_map_to_grpc_status_codes(client: Client) -> None:
    once = {"unique": {"window": {"seconds": 60}}}
    client.enqueue("a", **once)
    assert client.call("Queue/Enqueue", job={"id": "a", "job_type": "t", **once})["duplicate"]
    with pytest.raises(RpcError, match="ALREADY_EXISTS REASON_NOT_UNIQUE"):
        client.enqueue("b", **once)
    with pytest.raises(RpcError, match="NOT_FOUND REASON_NOT_FOUND"):
        client.call("Queue/GetJob", id="never enqueued")
    many = client.call("Queue/EnqueueMany", jobs=[{"job_type": "t"}] * 5001)
    assert len(many["ids"]) == len(set(many["ids"])) == 5001
    assert {refused["reason"] for refused in many["refused"]} == {"REASON_FULL"} and len(many["refused"]) == 2
    with pytest.raises(RpcError, match="RESOURCE_EXHAUSTED REASON_FULL"):
        client.enqueue("c")


def test_enqueue_many_splits_large_request_and_reports_invalid_jobs(client: Client, broker: BrokerProcess) -> None:
    large = b'["' + b"x" * 300_000 + b'"]'  # Four such jobs exceed the broker's request size limit.
    jobs: list[dict[str, Any]] = [{"id": f"j{number}", "job_type": "t", "args": large} for number in range(10)]
    jobs += [
        {"id": "bad", "job_type": "t", "args": b"{"},
        {"id": "worse"},
        {"id": "huge", "job_type": "t", "args": large * 4},
    ]
    response = client.call("Queue/EnqueueMany", jobs=jobs)
    assert response["ids"] == [job["id"] for job in jobs]
    assert {refused["id"] for refused in response["refused"]} == {"bad", "worse", "huge"}
    assert broker.counts() == {"ready": 10}


@pytest.mark.parametrize(
    ("fields", "order"),
    [({}, "ababab"), ({"weights": {"a": 2}}, "abaabb"), ({"strict_order": True}, "aaabbb")],
)
def test_work_stream_serves_its_queues_round_robin_unless_told_otherwise(
    client: Client, fields: dict[str, Any], order: str
) -> None:
    for number, queue in enumerate("aaabbb"):
        client.enqueue(str(number), queue=queue)
    work = client.work(capacity=6, queues=["a", "b"], **fields)
    assert "".join(work.job()["queue"] for _ in order) == order
    assert work.end() == "OK"


def test_work_stream_respects_worker_capacity(client: Client) -> None:
    for jid in "abcde":
        client.enqueue(jid)
    work = client.work(capacity=2)
    first = work.job()
    second = work.job()
    work.send(released=[{**lease(first), "delay": {"seconds": 3600}}])
    assert [first["id"], second["id"], work.job()["id"]] == ["a", "b", "c"]
    work.send(capacity=0)
    work.send(done=[lease(second)])
    assert [work.next("confirmed") for _ in range(4)][-1] == 4
    assert client.call("Queue/GetJob", id="d")["state"] == "JOB_STATE_READY"
    work.send(capacity=3)
    assert [work.job()["id"], work.job()["id"]] == ["d", "e"]
    assert work.end() == "OK"
    for jid in "cde":  # Closing the stream requeues its jobs without a failure.
        response = client.call("Queue/GetJob", id=jid)
        assert response["state"] == "JOB_STATE_READY" and "failure" not in response


def test_failed_job_is_retried_unless_failure_is_final(client: Client) -> None:
    client.enqueue("a", retries=5)
    client.enqueue("b", retries=5)
    work = client.work()
    error = {"error_type": "ValueError", "message": "no\nsuch", "backtrace": ["one", "two"]}
    work.send(failed=[{**lease(work.job()), **error, "retry_in": {"nanos": 1_000_000}}])
    work.send(failed=[{**lease(work.job()), **error, "final": True}])
    again = work.job()
    assert (again["id"], again["attempt"]) == ("a", 2)
    assert {name: again["failure"][name] for name in error} == error
    assert client.call("Queue/GetJob", id="b")["state"] == "JOB_STATE_DEAD"
    assert work.end() == "OK"


@pytest.mark.full
def test_largest_job_reaches_a_worker(client: Client) -> None:
    client.enqueue("a", args=b'["%b"]' % (b"x" * ((16 << 20) - 1000)))
    work = client.work()
    work.send(done=[lease(work.job())])
    assert work.end() == "OK"


def test_oversized_result_fails_the_job_permanently(client: Client) -> None:
    client.enqueue("a", retries=5)
    work = client.work()
    work.send(done=[{**lease(work.job()), "result": b'"%b"' % (b"x" * (5 << 20))}])
    assert work.end() == "OK"
    job = client.call("Queue/GetJob", id="a")
    assert (job["state"], job["failure"]["error_type"]) == ("JOB_STATE_DEAD", "ResultTooLarge")
    assert "limits.result_bytes" in job["failure"]["message"]


def test_invalid_and_stale_job_outcomes_are_rejected_without_ending_the_grpc_stream(client: Client) -> None:
    client.enqueue("a")
    work = client.work()
    job = work.job()
    work.send(done=[{**lease(job), "result": b"{"}], progress=[{"id": "a", "percent": 101}])
    refused = [work.next("refused"), work.next("refused")]
    assert {response["reason"] for response in refused} == {"REASON_INVALID"}
    work.send(done=[{"id": "a", "token": job["token"] + 1}])
    assert work.next("refused")["reason"] == "REASON_STALE"
    work.send(done=[lease(job)])
    assert work.end() == "OK"
    with pytest.raises(RpcError, match="NOT_FOUND"):
        client.call("Queue/GetJob", id="a")


@pytest.mark.parametrize("seconds", [2**63 - 1, -(2**63)])
def test_out_of_range_lease_extension_does_not_abort_the_workers_grpc_stream(client: Client, seconds: int) -> None:
    client.enqueue("a")
    work = client.work()
    work.job()
    work.send(progress=[{"id": "a", "reserve_for": {"seconds": seconds}}])
    assert work.end() == "OK"


def test_worker_may_identify_itself_only_in_the_first_message_of_a_stream(client: Client) -> None:
    work = client.work()
    work.send(worker={"id": "another"})
    with pytest.raises(RpcError, match=r"INVALID_ARGUMENT.*only the first"):
        work.next("jobs")


def test_cancel_removes_waiting_job_and_notifies_worker_of_running_job(client: Client) -> None:
    client.enqueue("runs")
    work = client.work()
    job = work.job()
    client.enqueue("with a space")
    response = client.call("Queue/Cancel", ids=["runs", "with a space", "unknown"])["outcomes"]
    assert response == {"runs": "OUTCOME_TOLD", "with a space": "OUTCOME_CANCELLED", "unknown": "OUTCOME_UNKNOWN"}
    assert work.next("cancelled") == "runs"
    work.send(failed=[lease(job)])
    assert work.end() == "OK"
    with pytest.raises(RpcError, match="NOT_FOUND"):
        client.call("Queue/GetJob", id="runs")


def test_grpc_worker_is_listed_and_receives_the_operators_directives(client: Client, broker: BrokerProcess) -> None:
    client.enqueue("a")
    work = client.work(capacity=5, id="w", hostname="h", pid=7, labels=["x"], queues=["default", "other"])
    job = work.job()
    [response] = [worker for worker in broker.get("/workers") if worker["wid"] == "w"]
    assert (response["hostname"], response["pid"], response["labels"], response["jobs"]) == (
        "h",
        7,
        ["grpc", "x"],
        ["a"],
    )
    broker.post("/workers/w/quiet", {})
    assert work.next("directive") == "DIRECTIVE_QUIET"
    client.enqueue("b")
    broker.post("/workers/w/terminate", {})
    assert work.next("directive") == "DIRECTIVE_TERMINATE"
    work.send(done=[lease(job)])
    assert work.end() == "OK"
    assert client.call("Queue/GetJob", id="b")["state"] == "JOB_STATE_READY"
    assert "w" not in [worker["wid"] for worker in broker.get("/workers")]


def test_health_and_reflection_services_are_available(client: Client) -> None:
    assert eventually(lambda: client.result(client.submit("health")) == "SERVING")
    services, found = client.result(client.submit("reflection"))
    assert found == ["Queue"]
    assert set(services) >= {"fastcore.tasks.v1.Queue", "grpc.health.v1.Health"}


def test_malformed_health_check_logs_no_traceback(broker: BrokerProcess, client: Client) -> None:
    client.enqueue("the server is up")
    program = (
        f"import grpc; channel = grpc.insecure_channel('127.0.0.1:{client.port}');"
        "print(channel.unary_unary('/grpc.health.v1.Health/Check').future(b'\\x08').code().name)"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "UNKNOWN\n"
    assert "DecodeError" not in broker.log_text()


def test_documented_grpc_worker_example_runs_jobs(broker: BrokerProcess, client: Client, generated: Path) -> None:
    [program] = re.findall(
        r"^```python\n(.*?)^```", (ROOT / "docs/tasks/grpc.md").read_text(), re.DOTALL | re.MULTILINE
    )
    program = program.replace("127.0.0.1:7421", f"127.0.0.1:{client.port}")
    worker = subprocess.Popen([sys.executable, "-c", program], env={**os.environ, "PYTHONPATH": str(generated)})
    try:
        client.enqueue("good", args_list=[2, 3], track={"seconds": 60})
        client.enqueue("bad", args_list=["x"], track={"seconds": 60}, retries=-1)
        assert client.call("Queue/GetJob", id="good", wait={"seconds": 20})["result"] == b"5"
        assert "unsupported" in client.call("Queue/GetJob", id="bad", wait={"seconds": 20})["failure"]["message"]
    finally:
        worker.kill()
        worker.wait()


def test_enqueue_reports_duplicates_and_rejects_the_id_of_a_dead_lettered_job(
    client: Client, broker: BrokerProcess
) -> None:
    def job(jid: str) -> dict[str, Any]:
        return {"id": jid, "job_type": "t", "dedupe_for": {"seconds": 60}}

    assert [client.call("Queue/Enqueue", job=job("a")).get("duplicate", False) for _ in range(2)] == [False, True]
    assert client.call("Queue/EnqueueMany", jobs=[job(jid) for jid in "abbc"])["duplicates"] == [0, 2]
    assert broker.get("/jobs/a")["custom"]["dedupe_for"] == 60
    broker.post("/jobs/a/kill", {})
    with pytest.raises(RpcError, match="job a is dead"):
        client.call("Queue/Enqueue", job=job("a"))
