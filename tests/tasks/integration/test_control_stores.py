"""The HTTP API of a real broker behaves the same with the embedded and PostgreSQL stores."""

import json
import random
import urllib.error
import urllib.request
from collections.abc import Iterator

import pytest

from tests.support.postgres_server import PostgresServer
from tests.support.tasks.broker_process import BrokerProcess
from tests.support.waiting import SECONDS, eventually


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


def test_http_api_reports_a_workflow_and_its_later_steps_as_pending(broker: BrokerProcess) -> None:
    steps = [{"job": {"jobtype": "t", "args": []}}, {"job": {"jid": "later", "jobtype": "t", "args": []}, "after": 0}]
    broker.post("/jobs", {"jid": "flow", "jobtype": "fastcore.workflow", "args": steps})
    assert [broker.get(f"/jobs/{id}")["state"] for id in ("flow", "later")] == ["pending", "pending"]
    broker.request("DELETE", "/queues/default")


def test_http_api_reports_a_chained_job_as_pending_while_it_waits_for_the_previous_job(broker: BrokerProcess) -> None:
    last = {"jid": "last", "jobtype": "t", "args": []}
    broker.post("/jobs", {**last, "jid": "first", "custom": {"then": [last]}})
    assert broker.get("/jobs/last") == {"jid": "last", "state": "pending", "waits_for": "first"}
    assert broker.get("/why?jid=last")["reasons"] == ["the job is a workflow step that waits for first"]
    with pytest.raises(urllib.error.HTTPError, match="409"):
        broker.post("/jobs/last/cancel", {})
    broker.request("DELETE", "/jobs/first")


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
            "BATCH COMMIT S",
            "BATCH OPEN S",
            "CRON REMOVE S",
        ),
        *('BEAT {"wid":"S"}', 'FETCHB {"queues":["S"],"wait":0}', 'BATCH NEW {"description":"S"}'),
        f'PUSH {{"jid":"S",{job}}}',
        *(
            f'PUSH {{"jid":"J",{job},"custom":{{{custom}}}}}'
            for custom in ('"bid":"S"', '"limit":{"key":"S","rate":1}')
        ),
    ]
    with_value = [
        *('BEAT {"wid":"w","rss_kb":V}', 'REPORT {"failed":[{"jid":"J","token":V,"retry_in":V}]}'),
        'PUSH {"jid":"J","jobtype":"t","queue":"hostile","args":[V],"custom":{"unique_for":1}}',
        *(f'PUSH {{"jid":"J",{job},{member}}}' for member in ('"other":V', '"reserve_for":V', '"custom":{"mine":V}')),
        'BATCH NEW {"success":{"jobtype":"t","args":[V]}}',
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
                url, headers = f"http://127.0.0.1:{broker.control}/jobs", {"Content-Type": "application/json"}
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
