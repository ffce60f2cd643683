"""The HTTP API of a real broker behaves the same with the embedded and PostgreSQL stores."""

import json
import random
import urllib.error
import urllib.request
from collections.abc import Iterator
from email.message import Message
from typing import Any

import pytest

from fastcore_client._shared.masking import MASKED
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.broker_process import BrokerProcess


@pytest.fixture(scope="module", params=["embedded", "postgres"])
def broker(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    directory = tmp_path_factory.mktemp("tasks")
    if request.param == "embedded":
        process = BrokerProcess(directory / "jobs")
        yield process
        process.stop()
        return
    database = PostgresServer()
    try:
        process = BrokerProcess(directory / "jobs", f"store: postgresql://tester@127.0.0.1:{database.port}/postgres\n")
        yield process
        process.stop()
    finally:
        database.close()


@pytest.mark.sampled
def test_http_api_manages_jobs_queues_and_schedules_end_to_end(broker: BrokerProcess) -> None:
    with broker.connect("w", hostname="h") as peer:
        peer.send("FETCH", "mail")
        eventually(lambda: [worker for worker in broker.get("/workers") if "mail" in worker["queues"]])
        [jid] = broker.post("/jobs", {"jobtype": "mail", "args": ["a"], "queue": "mail", "custom": {"track": 60}})[
            "jids"
        ]
        assert f'"jid":"{jid}"' in peer.read_reply().decode()
        details = broker.get(f"/jobs/{jid}")
        assert (details["state"], details["wid"], details["args"]) == ("leased", "w", ["a"])
        assert details["reserve_until"] > details["started_at"] >= details["created_at"]
        assert broker.get("/jobs?state=leased")[0]["wid"] == "w"
        assert peer.call("FAIL", {"jid": jid, "errtype": "E", "message": "broke", "backtrace": ["line"]}) == "OK"
        assert broker.get(f"/jobs/{jid}")["failure"]["backtrace"] == ["line"]
        assert broker.post(f"/jobs/{jid}/kill", {})["state"] == "dead"
        assert [job["jid"] for job in broker.get("/jobs?state=dead&order=newest&text=broke")] == [jid]
        broker.request("PUT", "/queues/mail/pause")
        assert broker.post("/bulk/retry", {"state": "dead", "queue": "mail"}) == {"changed": 1, "after": None}
        assert "paused" in broker.get(f"/jobs/{jid}")["reasons"][0]
        [queue] = [queue for queue in broker.get("/queues") if queue["name"] == "mail"]
        assert (queue["ready"], queue["paused"], queue["workers"], queue["failed"]) == (1, True, 1, 1)
        broker.request("DELETE", "/queues/mail/pause")
        broker.request("PUT", "/queues/mail/limit", {"concurrency": 2})
        assert broker.get("/queues/mail")["limit"]["concurrency"] == 2
        assert peer.fetch("mail") is not None
        assert peer.call("REPORT", {"done": [{"jid": jid, "result": 5}]}) == b"{}"
        assert (broker.get(f"/jobs/{jid}")["state"], broker.get(f"/jobs/{jid}")["result"]) == ("success", 5)
        broker.request("PUT", "/schedules/s", {"every": 86_400, "job": {"jobtype": "t", "args": []}})
        scheduled_jid = broker.post("/schedules/s/run", {})["jid"]
        assert broker.post(f"/jobs/{scheduled_jid}/cancel", {})["state"] == "cancelled"
        broker.request("DELETE", "/schedules/s")
        assert broker.get("/schedules") == [] and broker.counts() == {}
        eventually(lambda: sum(broker.get("/statistics")["done"]) > 0, "the completed job in the statistics")
        assert 'fastcore_tasks_done_jobs_total{queue="mail"} 1' in broker.get("/metrics")
        assert 'fastcore_tasks_wait_seconds_count{queue="mail"} 2' in broker.get("/metrics")
        broker.post("/jobs", [{"jobtype": "t", "args": [number], "queue": "mail"} for number in range(120)])
        broker.request("DELETE", "/queues/mail")
        assert broker.counts() == {}


@pytest.mark.usefixtures("flushed")
def test_discarding_ready_jobs_spares_held_back_jobs(broker: BrokerProcess) -> None:
    job = {"jobtype": "t", "args": [], "queue": "limited", "custom": {"limit": {"key": "bulk", "concurrency": 60}}}
    broker.post("/jobs", [job] * 200)

    def listed(state: str) -> set[str]:
        return {job["jid"] for job in broker.get(f"/jobs?state={state}&queue=limited&limit=200")}

    with broker.connect("bulk") as peer, broker.connect("blocked") as blocked:
        running = [json.loads(peer.call("FETCH", "limited"))["jid"] for _ in range(60)]
        blocked.send("FETCH", "limited")  # PostgreSQL holds jobs back once a fetch finds their limit exhausted.
        eventually(lambda: len(listed("held_back")) == 140, "the jobs to be held back")
        broker.request("PUT", "/queues/limited/pause")
        assert peer.call("REPORT", {"done": [{"jid": jid} for jid in running]}) == b"{}"
    eventually(lambda: len(listed("ready")) == 60, "the limit to admit the next jobs")
    held_back = listed("held_back")
    assert broker.post("/bulk/discard", {"state": "ready", "queue": "limited"})["changed"] == 60
    eventually(lambda: listed("ready") | listed("held_back") == held_back, "the held-back jobs to remain")


def test_http_api_reports_a_workflow_and_its_later_steps_as_pending(broker: BrokerProcess) -> None:
    steps = [{"job": {"jobtype": "t", "args": []}}, {"job": {"jid": "later", "jobtype": "t", "args": []}, "after": 0}]
    broker.post("/jobs", {"jid": "flow", "jobtype": "fastcore.workflow", "args": steps})
    assert [broker.get(f"/jobs/{id}")["state"] for id in ("flow", "later")] == ["pending", "pending"]
    broker.request("DELETE", "/queues/default")


def step(jid: str, **edges: int) -> dict[str, Any]:
    return {"job": {"jid": jid, "jobtype": "t", "args": [], "queue": "steps", "retry": -1}, **edges}


def call(broker: BrokerProcess, path: str, body: Any = None, **headers: str) -> tuple[int, Any, Message]:
    """Send a GET request, or a POST request with `body`. Return the status, the JSON and the headers."""
    request = urllib.request.Request(
        f"http://127.0.0.1:{broker.control}{path}",
        None if body is None else json.dumps(body).encode(),
        {"Content-Type": "application/json", **{name.replace("_", "-"): value for name, value in headers.items()}},
    )
    try:
        response = urllib.request.urlopen(request, timeout=SECONDS)  # noqa: S310
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, json.load(response), response.headers


def follow_links(broker: BrokerProcess, path: str) -> list[Any]:
    _, page, headers = call(broker, path)
    return [page, *(follow_links(broker, headers["Link"][1:].partition(">")[0]) if "Link" in headers else ())]


@pytest.fixture
def flushed(broker: BrokerProcess) -> Iterator[None]:
    """Remove the test's jobs and workflows afterwards."""
    yield
    with broker.connect() as peer:
        assert peer.call("FLUSH") == "OK"


@pytest.mark.usefixtures("flushed")
def test_failed_workflow_is_described_and_resumed_until_it_succeeds(broker: BrokerProcess) -> None:
    request = {"id": "a/b", "custom": {"name": "n"}, "steps": [step("one"), step("two", after=0)]}
    assert broker.post("/workflows", request) == {"id": "a/b", "duplicate": False}
    assert broker.post("/workflows", request) == {"id": "a/b", "duplicate": True}
    assert [(job["jid"], job["workflow"]) for job in broker.get("/jobs?state=ready")] == [("one", "a/b")]
    for jid, state in (("one", "ready"), ("two", "pending"), ("a%2Fb", "pending")):
        job = broker.get(f"/jobs/{jid}")
        assert (job["state"], job["workflow"]) == (state, "a/b")
    assert broker.get("/why?jid=two")["reasons"] == ["the job waits for earlier steps of workflow a/b"]
    pages = follow_links(broker, "/workflows/a%2Fb?limit=1")
    assert [[one["state"] for one in page["steps"]] for page in pages] == [["ready"], ["pending"]]
    with broker.connect("w") as peer:
        assert peer.fetch("steps") is not None
        assert peer.call("FAIL", {"jid": "one", "errtype": "E", "message": "broke"}) == "OK"
        workflow = broker.get("/workflows/a%2Fb")
        assert (workflow["name"], workflow["state"], workflow["resumable"]) == ("n", "failed", True)
        assert [(one["state"], one.get("message")) for one in workflow["steps"]] == [
            ("dead", "broke"),
            ("blocked", None),
        ]
        assert call(broker, "/workflows", request)[0] == 409
        assert broker.post("/workflows/a%2Fb/resume", {}) == {"id": "a/b", "resumed": 1}
        for jid in ("one", "two"):
            assert peer.fetch("steps") is not None
            assert peer.call("REPORT", {"done": [{"jid": jid, "result": 5}]}) == b"{}"
    assert (broker.get("/workflows/a%2Fb")["state"], broker.get("/jobs/a%2Fb")["result"]) == ("success", 5)
    assert call(broker, "/workflows/a%2Fb/cancel", {})[0] == 409


@pytest.mark.usefixtures("flushed")
def test_cancelled_workflows_are_listed_by_state_and_cannot_be_resumed(broker: BrokerProcess) -> None:
    for id in "abcde":
        broker.post("/workflows", {"id": id, "steps": [step(id + "1"), step(id + "2", after=0)]})
    with broker.connect("w") as peer:
        assert peer.fetch("steps") is not None
        assert [call(broker, f"/workflows/{id}/cancel", {})[0] for id in "acee"] == [202, 200, 200, 200]
    for query, expected in (
        ("", "edcba"),
        ("&state=cancelled", "eca"),
        ("&state=running", "db"),
        ("&state=failed", ""),
    ):
        pages = follow_links(broker, "/workflows?limit=2" + query)
        assert "".join(workflow["id"] for page in pages for workflow in page) == expected
        assert max(map(len, pages)) <= 2
    assert call(broker, "/workflows/c/resume", {})[0] == 409
    assert [call(broker, f"/workflows/b1/{action}", {})[0] for action in ("cancel", "resume")] == [404, 404]
    assert broker.get("/jobs/b1")["state"] == "ready"


@pytest.mark.usefixtures("flushed")
def test_workflow_with_an_idempotency_key_is_created_once_and_its_steps_are_traced(broker: BrokerProcess) -> None:
    traceparent = f"00-{'a' * 32}-{'b' * 16}-01"
    request = {"steps": [{"job": {"jobtype": "t", "args": [10**25]}}]}
    first, second = (call(broker, "/workflows", request, Idempotency_Key="w", traceparent=traceparent) for _ in "12")
    assert (second[1], second[2]["Idempotent-Replayed"]) == (first[1], "true")
    [workflow] = broker.get("/workflows")
    job = broker.get("/jobs/" + broker.get(f"/workflows/{workflow['id']}")["steps"][0]["jid"])
    assert (job["args"], job["custom"]["traceparent"]) == ([10**25], traceparent)


def test_invalid_workflow_requests_are_rejected_and_create_nothing(broker: BrokerProcess) -> None:
    for request, message in (
        ({"steps": []}, "1 to 25000 steps"),
        ({"steps": [step("a")], "queue": "q"}, "unknown field `queue`"),
        ({"steps": [step("a"), step("b", after=1)]}, "`$.steps[1]`"),
        ({"steps": [step("a"), 5]}, "`$.steps[1]`"),
        ({"steps": [{"job": {"jobtype": "t", "args": [], "priority": 1}}]}, "unknown field 'priority'"),
        ({"steps": [{"job": {"jobtype": "t", "args": [MASKED]}}]}, "masked secret"),
    ):
        status, problem, _ = call(broker, "/workflows", request)
        assert status == 400 and message in problem["detail"], problem
    for query in ("state=dead", "stat=failed", "limit=0", "after=x", "after=-1:a", f"after={10**30}:a"):
        assert call(broker, "/workflows?" + query)[0] == 400, query
    assert [call(broker, f"/workflows/{id}")[0] for id in ("never", "a%00b", "x" * 3000)] == [404] * 3
    assert broker.get("/workflows?after=5:%00") == broker.get("/workflows") == [] and broker.counts() == {}


def test_malicious_input_causes_no_internal_error_and_leaves_the_store_available(broker: BrokerProcess) -> None:
    """Each request may fail or succeed, but neither as an internal error nor by taking the store down."""
    strings = ["a\\u0000b", "a\0b", "\\ud800", *(random.Random(0).randbytes(n).hex() for n in (200, 40_000))]
    values = ["1e999", "-1e308", "9" * 400, "null", *("[" * depth + "]" * depth for depth in (505, 960, 3000))]
    job = '"jobtype":"t","args":[],"queue":"hostile"'
    with_string = [
        *("TRACK GET S", "TRACK WAIT S", 'TRACK SET {"jid":"S","percent":1}', 'CANCEL ["S"]', 'ACK {"jid":"S"}'),
        *(
            "QUEUE PAUSE S",
            'QUEUE LIMIT S {"rate":1}',
            "QUEUE REMOVE S",
            "CRON REMOVE S",
        ),
        *('BEAT {"wid":"S"}', 'FETCHB {"queues":["S"],"wait":0}'),
        f'PUSH {{"jid":"S",{job}}}',
        *(
            f'PUSH {{"jid":"J",{job},"custom":{{{custom}}}}}'
            for custom in ('"fairness_key":"S"', '"limit":{"key":"S","rate":1}')
        ),
    ]
    with_value = [
        *('BEAT {"wid":"w","rss_kb":V}', 'REPORT {"failed":[{"jid":"J","token":V,"retry_in":V}]}'),
        'PUSH {"jid":"J","jobtype":"t","queue":"hostile","args":[V],"custom":{"unique_for":1}}',
        *(f'PUSH {{"jid":"J",{job},{member}}}' for member in ('"other":V', '"reserve_for":V', '"custom":{"mine":V}')),
        *(
            'CRON SET {"name":"s","every":86400,"job":V}',
            'CRON SET {"name":"s","every":86400,"job":{"jobtype":"t","args":[V]}}',
        ),
    ]
    requests = [
        request.replace('"S"', f'"{text}"').replace(" S ", f" {text} ")
        for request in (f"{one} " for one in with_string)
        for text in strings
    ]
    requests += [
        request.replace(":V", f":{value}").replace("[V", f"[{value}") for request in with_value for value in values
    ]
    failures = []
    with broker.connect("w") as peer:
        for number, request in enumerate(requests):
            command, _, argument = request.strip().replace('"J"', f'"job{number}"').partition(" ")
            try:
                peer.call(command, argument)
            except OSError as error:
                if not str(error).startswith("ERR") or "internal error" in str(error):
                    failures.append((request[:40], str(error)[:100]))
        assert failures == []
        with pytest.raises(OSError, match="queue name must"):
            peer.fetch("q" * 256)
        for value in values:
            body = f'{{"jobtype":"t","queue":"hostile","args":[{value}]}}'.encode()
            try:
                url = f"http://127.0.0.1:{broker.control}/jobs"
                headers = {"Content-Type": "application/json"}
                urllib.request.urlopen(urllib.request.Request(url, body, headers), timeout=SECONDS).close()
            except urllib.error.HTTPError as error:
                with error:
                    assert error.code == 400
        for listed in broker.get("/jobs?state=ready"):
            broker.get(f"/jobs/{listed['jid']}")
        assert json.loads(peer.call("FETCHB", {"queues": ["hostile"], "n": 1000}))
        assert broker.get("/workers") and broker.get("/schedules") and broker.ready()
        assert not [line for line in broker.log if "Traceback" in line or "the store" in line or "job store" in line]
        peer.call("CRON", "REMOVE s")
        peer.call("FLUSH")


def test_invalid_rss_in_heartbeat_does_not_break_worker_list(broker: BrokerProcess) -> None:
    with broker.connect("odd") as peer:
        assert peer.call("BEAT", {"wid": "odd", "rss_kb": True}) == "OK"
        assert "odd" in [worker["wid"] for worker in broker.get("/workers")]


def test_status_queues_metrics_and_info_agree_about_rate_limited_jobs(broker: BrokerProcess) -> None:
    with broker.connect("limited") as peer:
        assert peer.call("FLUSH") == "OK"
        limit = {"limit": {"key": "hourly", "rate": 1, "per": 3600}}
        broker.post("/jobs", [{"jobtype": "t", "args": [], "queue": "q", "custom": limit}] * 51)
        [job] = json.loads(peer.call("FETCHB", {"queues": ["q"], "n": 5}))
        assert peer.call("ACK", {"jid": job["jid"]}) == "OK"
        queue = broker.get("/queues/q")
        info = json.loads(peer.call("INFO"))["faktory"]
    assert broker.counts() == {"held_back": 50} and len(broker.get("/jobs?state=held_back")) == 50
    assert (queue["ready"], queue["delayed"], queue["held_back"]) == (0, 0, 50)
    assert (info["queues"]["q"], info["total_enqueued"], info["total_held_back"]) == (0, 0, 50)
    metrics = broker.get("/metrics")
    assert 'fastcore_tasks_jobs{state="held_back"} 50' in metrics
    assert 'fastcore_tasks_queue_jobs{queue="q",state="held_back"} 50' in metrics
    broker.request("DELETE", "/queues/q")
    assert broker.counts() == {} and len(broker.get("/history?outcome=discarded")) == 50
