"""The control plane over a real broker, on a directory and on a database: the same answers."""

from collections.abc import Iterator

import pytest

from tests.support.postgres_server import PostgresServer
from tests.support.tasks.broker_process import BrokerProcess
from tests.support.waiting import eventually


@pytest.fixture(scope="module", params=["embedded", "postgres"])
def broker(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    folder = tmp_path_factory.mktemp("tasks")
    if request.param == "embedded":
        made = BrokerProcess(folder / "jobs")
        yield made
        made.stop()
        return
    database = PostgresServer()
    try:
        made = BrokerProcess(folder / "jobs", f"store: postgresql://tester@127.0.0.1:{database.port}/postgres\n")
        yield made
        made.stop()
    finally:
        database.close()


def test_a_day_at_the_control_plane(broker: BrokerProcess) -> None:
    with broker.connect("w", hostname="h") as peer:
        peer.send("FETCH", "mail")
        eventually(lambda: [worker for worker in broker.get("/workers") if "mail" in worker["queues"]])
        [jid] = broker.post("/jobs", {"jobtype": "mail", "args": ["a"], "queue": "mail", "custom": {"track": 60}})[
            "jids"
        ]
        assert f'"jid":"{jid}"' in peer.answer().decode()
        told = broker.get(f"/jobs/{jid}")
        assert (told["state"], told["wid"], told["args"]) == ("leased", "w", ["a"])
        assert told["reserve_until"] > told["started_at"] >= told["created_at"]
        assert broker.get("/jobs?state=leased")[0]["wid"] == "w"
        assert peer.ask("FAIL", {"jid": jid, "errtype": "E", "message": "broke", "backtrace": ["line"]}) == "OK"
        assert broker.get(f"/jobs/{jid}")["failure"]["backtrace"] == ["line"]
        assert broker.post(f"/jobs/{jid}/kill", {})["state"] == "dead"
        assert [job["jid"] for job in broker.get("/jobs?state=dead&order=newest&text=broke")] == [jid]
        broker.ask("PUT", "/queues/mail/pause")
        assert broker.post("/bulk/retry", {"state": "dead", "queue": "mail"}) == {"changed": 1, "after": None}
        assert "paused" in broker.get(f"/jobs/{jid}")["reasons"][0]
        [queue] = [queue for queue in broker.get("/queues") if queue["name"] == "mail"]
        assert (queue["ready"], queue["paused"], queue["workers"], queue["failed"]) == (1, True, 1, 1)
        broker.ask("DELETE", "/queues/mail/pause")
        broker.ask("PUT", "/queues/mail/limit", {"concurrency": 2})
        assert broker.get("/queues/mail")["limit"]["concurrency"] == 2
        assert peer.fetch("mail") is not None
        assert peer.ask("REPORT", {"done": [{"jid": jid, "result": 5}]}) == b"{}"
        assert (broker.get(f"/jobs/{jid}")["state"], broker.get(f"/jobs/{jid}")["result"]) == ("success", 5)
        broker.ask("PUT", "/schedules/s", {"every": 86_400, "job": {"jobtype": "t", "args": []}})
        made = broker.post("/schedules/s/run", {})["jid"]
        assert broker.post(f"/jobs/{made}/cancel", {})["state"] == "cancelled"
        broker.ask("DELETE", "/schedules/s")
        assert broker.get("/schedules") == [] and broker.counts() == {}
        eventually(lambda: sum(broker.get("/statistics")["done"]) > 0, "what was")
        assert 'fastcore_tasks_done_jobs_total{queue="mail"} 1' in broker.get("/metrics")
        assert 'fastcore_tasks_wait_seconds_count{queue="mail"} 2' in broker.get("/metrics")
        broker.post("/jobs", [{"jobtype": "t", "args": [number], "queue": "mail"} for number in range(120)])
        broker.ask("DELETE", "/queues/mail")
        assert broker.counts() == {}
