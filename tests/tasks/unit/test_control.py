"""The control plane of the task queue: what each endpoint takes, does and answers."""

import json
import re
from typing import Any

import pytest

from fastcore_services.tasks.control import job_actions, store_access
from tests.support.tasks.control_plane import NOW, ControlPlane


@pytest.fixture
def plane() -> ControlPlane:
    return ControlPlane()


def jids(plane: ControlPlane, path: str) -> list[str]:
    return [job["jid"] for job in plane.get(path)]


# --- taking jobs ---


def test_one_job_and_many(plane: ControlPlane) -> None:
    made = plane.ask("POST", "/jobs", {"jobtype": "t", "args": [1]}).json
    assert made["created"] == 1 and re.fullmatch("[0-9a-f]{24}", made["jids"][0])
    told = plane.ask("POST", "/jobs", [{"jid": "a", "jobtype": "t", "args": []}, {"jid": "b"}, 5]).json
    assert (told["created"], told["jids"]) == (1, ["a", None, None])
    assert "jobtype" in told["errors"]["1"] and "object" in told["errors"]["2"]
    assert jids(plane, "/jobs?state=ready") == [made["jids"][0], "a"]


def test_numbers_stay_as_they_were_sent(plane: ControlPlane) -> None:
    sent = b'{"jid":"a","jobtype":"t","args":[123456789012345678901234567890,1.10,"\xc3\xa9"],"custom":{"x":1e300}}'
    assert plane.ask("POST", "/jobs", sent).status_code == 200
    text = plane.ask("GET", "/jobs/a").text
    assert '"args":[123456789012345678901234567890,1.10,"é"]' in text and '"custom":{"x":1e300}' in text


@pytest.mark.parametrize(
    ("sent", "said"),
    [
        (b'{"jid":"a"}', "jobtype"),
        (b'{"jobtype":"t","args":5}', r"\$\.args"),
        (b'{"jobtype":"t","args":[],"custom":{"priority":999}}', r"\$\.custom\.priority"),
        (b'{"jobtype":"t","args":["\xff"]}', "the request body has invalid UTF-8 at byte 24"),
        (b"[1,", "truncated"),
        (b"", "truncated"),
        (json.dumps([{}] * 1001).encode(), "at most 1000 jobs"),
    ],
)
def test_what_cannot_be_taken_is_a_problem_with_its_place(plane: ControlPlane, sent: bytes, said: str) -> None:
    answer = plane.ask("POST", "/jobs", sent)
    assert (answer.status_code, answer.headers["content-type"]) == (400, "application/problem+json")
    assert re.search(said, answer.json["detail"])
    assert plane.get("/status")["jobs"]["ready"] == 0


def test_refused_jobs_have_their_own_status() -> None:
    plane = ControlPlane(jobs_max=1)
    job = {"jobtype": "t", "args": [], "custom": {"unique_for": 60}}
    assert plane.ask("POST", "/jobs", job).status_code == 200
    assert plane.ask("POST", "/jobs", {"jobtype": "other", "args": []}).status_code == 507
    plane = ControlPlane()
    assert [plane.ask("POST", "/jobs", job).status_code for _ in range(2)] == [200, 409]


# --- finding jobs ---


def test_pages_follow_their_links(plane: ControlPlane) -> None:
    for number in range(25):
        plane.push(f"j{number:02}", queue=f"q{number % 2}")
    found: list[str] = []
    path = "/jobs?state=ready&jobtype=t&limit=10"
    while path:
        answer = plane.ask("GET", path)
        found += [job["jid"] for job in answer.json]
        link = re.fullmatch('<(.*)>; rel="?next"?', answer.headers.get("link", "<>; rel=next"))
        assert link is not None
        path = link[1]
    assert sorted(found) == [f"j{number:02}" for number in range(25)]


def test_filters(plane: ControlPlane) -> None:
    plane.push("a", queue="x", args=["50% [off]*"])
    plane.push("b", queue="x", jobtype="other")
    plane.push("c", queue="y")
    plane.push("d", queue="x", at="2027-01-15T09:00:00Z")
    for query, expected in {
        "queue=x": ["a", "b"],
        "jobtype=other": ["b"],
        "queue=y&jobtype=other": [],
        "text=%25%20%5Boff%5D*": ["a"],
        "text=o*f": [],
    }.items():
        assert jids(plane, f"/jobs?state=ready&{query}") == expected, query
    assert jids(plane, "/jobs?state=scheduled&queue=x") == ["d"]


@pytest.mark.parametrize(
    "query", ["", "state=all", "state=ready&limit=0", "state=ready&queu=x", "state=ready&after=x", "state=dead&after=x"]
)
def test_a_list_that_cannot_be(plane: ControlPlane, query: str) -> None:
    assert plane.ask("GET", f"/jobs?{query}").status_code == 400


def test_a_search_goes_on_in_pieces(plane: ControlPlane, monkeypatch: pytest.MonkeyPatch) -> None:
    """Between which others get their turn: after a time it says where to go on."""
    for number in range(1500):
        plane.push(f"j{number}")
    plane.push("last", jobtype="rare")
    assert jids(plane, "/jobs?state=ready&jobtype=rare") == ["last"]
    monkeypatch.setattr(store_access, "TIME_BUDGET_SECONDS", 1e-9)
    answer = plane.ask("GET", "/jobs?state=ready&jobtype=rare")
    assert answer.json == [] and "after=" in answer.headers["link"]


def test_a_job_whole(plane: ControlPlane) -> None:
    plane.push("a/b", args=[{"x": 1}], custom={"track": 60, "tenant": 5}, backtrace=20)
    assert plane.take() == "a/b"
    plane.fail("a/b")
    plane.now += 3_600_000
    assert plane.take() == "a/b"
    plane.store.progress("a/b", 40, "half", plane.now)
    told = plane.get("/jobs/a%2Fb")
    assert (told["state"], told["args"], told["custom"]["tenant"], told["extra_fields"]) == (
        "leased",
        [{"x": 1}],
        5,
        {"backtrace": 20},
    )
    assert (told["failures"], told["failure"]["message"], told["failure"]["backtrace"][0]) == (1, "broke", "line 1")
    assert (told["percent"], told["desc"], told["wid"], told["started_at"]) == (
        40,
        "half",
        "w",
        "2027-01-15T09:00:00.000Z",
    )
    assert told["reserve_until"] == "2027-01-15T09:30:00.000Z" and "leased to worker w" in told["reasons"][0]
    assert plane.get("/jobs?state=leased")[0]["wid"] == "w"
    plane.done("a/b", {"sum": 3})
    told = plane.get("/jobs/a%2Fb")
    assert (told["state"], told["result"], "args" in told) == ("success", {"sum": 3}, False)
    assert plane.ask("GET", "/jobs/never").status_code == 404
    assert plane.ask("GET", "/why?jid=never").status_code == 404


# --- changing jobs ---


def test_what_can_be_done_with_a_job(plane: ControlPlane) -> None:
    plane.bury("dead")
    plane.push("waits", at="2027-01-15T09:00:00Z")
    plane.push("runs", queue="r")
    plane.take("r")

    def status(method: str, path: str) -> int:
        return plane.ask(method, path, {} if method == "POST" else None).status_code

    assert status("POST", "/jobs/dead/cancel") == 409
    assert status("POST", "/jobs/dead/retry") == 200
    assert status("POST", "/jobs/waits/retry") == 200
    assert jids(plane, "/jobs?state=ready") == ["dead", "waits"]
    assert status("POST", "/jobs/waits/kill") == 200
    assert jids(plane, "/jobs?state=dead") == ["waits"]
    assert status("DELETE", "/jobs/waits") == 204
    assert status("POST", "/jobs/dead/cancel") == 200
    assert [status("POST", f"/jobs/runs/{action}") for action in ("retry", "kill", "cancel")] == [409, 409, 202]
    assert status("DELETE", "/jobs/runs") == 409
    assert plane.store.beat(plane.store.workers.by_wid["w"], NOW) == ["runs"]
    assert {status("POST", f"/jobs/none/{action}") for action in ("retry", "kill", "cancel")} == {404}
    assert status("DELETE", "/jobs/none") == 404


def test_dead_jobs_are_replayed_and_purged_by_filter(plane: ControlPlane, monkeypatch: pytest.MonkeyPatch) -> None:
    for number in range(5):
        plane.bury(f"a{number}", jobtype="a")
        plane.bury(f"b{number}", jobtype="b", queue="q")
    chosen: dict[str, Any] = {"state": "dead", "jobtype": "a"}
    assert plane.ask("POST", "/bulk/retry", {**chosen, "jids": ["a1", "b1"]}).json == {"changed": 1, "after": None}
    monkeypatch.setattr(store_access, "TIME_BUDGET_SECONDS", 1e-9)
    monkeypatch.setattr(job_actions, "CHUNK_SIZE", 3)
    first = plane.ask("POST", "/bulk/retry", chosen).json
    assert first["changed"] == 3 and first["after"]
    second = plane.ask("POST", "/bulk/retry", {**chosen, "after": first["after"]}).json
    assert second == {"changed": 1, "after": None}
    assert jids(plane, "/jobs?state=ready") == ["a1", "a0", "a2", "a3", "a4"]
    monkeypatch.undo()
    assert plane.ask("POST", "/bulk/discard", {"state": "dead"}).json["changed"] == 5
    assert plane.ask("POST", "/bulk/kill", {"state": "ready"}).json["changed"] == 5
    assert plane.get("/status")["jobs"]["dead"] == 5
    killed = jids(plane, "/jobs?state=dead")
    assert jids(plane, "/jobs?state=dead&order=newest&limit=2") == killed[:-3:-1]
    assert plane.ask("GET", "/jobs?state=ready&order=newest").status_code == 400


@pytest.mark.parametrize(
    "wrong", [{}, {"state": "leased"}, {"state": "dead", "jobtyp": "a"}, {"state": "dead", "after": "x"}, []]
)
def test_a_choice_with_a_slip_of_the_pen_chooses_nothing(plane: ControlPlane, wrong: Any) -> None:
    plane.bury("a")
    assert plane.ask("POST", "/bulk/discard", wrong).status_code == 400
    assert jids(plane, "/jobs?state=dead") == ["a"]


# --- queues, workers, schedules, batches ---


def test_queues(plane: ControlPlane) -> None:
    name, path = "a/b é?", "/queues/a%2Fb%20%C3%A9%3F"
    plane.push("a", queue=name)
    plane.push("b", queue=name, custom={"limit": {"key": "k", "concurrency": 1}})
    plane.push("c", queue=name, custom={"limit": {"key": "k", "concurrency": 1}})
    plane.now += 2500
    told = plane.get(path)
    assert (told["name"], told["ready"], told["held_back"], told["oldest_seconds"]) == (name, 2, 1, 2.5)
    assert plane.ask("PUT", f"{path}/pause").status_code == 204
    assert plane.get(path)["paused"] is True and "paused" in plane.get("/why?jid=a")["reasons"][0]
    assert plane.ask("DELETE", f"{path}/pause").status_code == 204
    assert plane.ask("PUT", f"{path}/limit", {"concurrency": 1}).status_code == 204
    assert plane.get("/queues")[0]["limit"] == {"concurrency": 1, "rate": None, "per": 1.0}
    plane.take(name)
    told = plane.get(path)
    assert (told["leased"], told["workers"], told["ready"]) == (1, 1, 1)
    for wrong in ({}, {"rate": 0}, {"rates": 5}):
        assert plane.ask("PUT", f"{path}/limit", wrong).status_code == 400
    assert plane.ask("DELETE", f"{path}/limit").status_code == 204
    assert "limit" not in plane.get(path)
    assert plane.ask("DELETE", path).status_code == 204
    assert plane.get("/status")["jobs"] == {"ready": 0, "scheduled": 0, "retries": 0, "leased": 1, "dead": 0}
    plane.done("a")
    assert plane.get("/queues") == [] and plane.ask("GET", path).status_code == 404
    assert plane.ask("DELETE", path).status_code == 404


def test_workers_are_asked_to_end(plane: ControlPlane) -> None:
    plane.push("a")
    plane.take(wid="w/1")
    [told] = plane.get("/workers")
    assert (told["wid"], told["pid"], told["queues"], told["jobs"], told["state"]) == (
        "w/1",
        5,
        ["default"],
        ["a"],
        "running",
    )
    for state, becomes in (("quiet", "quiet"), ("terminate", "terminate"), ("quiet", "terminate")):
        answer = plane.ask("POST", f"/workers/w%2F1/{state}", {})
        assert (answer.status_code, answer.json["state"]) == (202, becomes)
    assert plane.get("/queues")[0]["workers"] == 0, "it takes nothing more"
    assert plane.ask("POST", "/workers/none/quiet", {}).status_code == 404
    assert plane.ask("GET", "/workers/none").status_code == 404


def test_schedules(plane: ControlPlane) -> None:
    path = "/schedules/every%20night"
    sent = {"cron": "30 2 * * *", "tz": "Europe/Berlin", "job": {"jobtype": "t", "args": [1]}}
    assert plane.ask("PUT", path, sent).status_code == 204
    told = plane.get(path)
    assert (told["name"], told["next_at"], told["tz"]) == ("every night", "2027-01-16T01:30:00.000Z", "Europe/Berlin")
    assert plane.ask("PUT", path, told | {"tz": "UTC"}).status_code == 204, "what was answered can be sent back"
    assert plane.get("/schedules")[0]["next_at"] == "2027-01-16T02:30:00.000Z"
    made = plane.ask("POST", f"{path}/run", {}).json
    assert jids(plane, "/jobs?state=ready") == [made["jid"]]
    assert plane.ask("PUT", f"{path}/pause").status_code == 204
    assert plane.get(path)["paused"] is True and "next_at" not in plane.get(path)
    plane.now += 7 * 86_400_000
    assert plane.ask("DELETE", f"{path}/pause").status_code == 204
    plane.store.tick(plane.now)
    assert plane.get("/status")["jobs"]["ready"] == 1, "ticks while it was paused are over"
    assert [plane.ask("DELETE", path).status_code for _ in range(2)] == [204, 404]
    assert {plane.ask("PUT", f"{path}/pause").status_code, plane.ask("POST", f"{path}/run", {}).status_code} == {404}


@pytest.mark.parametrize(
    "wrong",
    [{"cron": "* * * * *"}, {"job": {"jobtype": "t", "args": []}}, {"every": 0, "job": {"jobtype": "t", "args": []}},
     {"every": 5, "job": {"args": []}}, {"every": 5, "job": 5}, {"cron": "x", "job": {"jobtype": "t", "args": []}},
     {"evry": 5, "every": 5, "job": {"jobtype": "t", "args": []}}, {"every": 5, "tz": "Mars", "job": {"jobtype": "t", "args": []}}],
)  # fmt: skip
def test_a_schedule_that_cannot_be(plane: ControlPlane, wrong: Any) -> None:
    answer = plane.ask("PUT", "/schedules/s", wrong)
    assert answer.status_code == 400 and answer.json["detail"]
    assert plane.get("/schedules") == []


def test_batches(plane: ControlPlane) -> None:
    bid = plane.ask("POST", "/batches", {"description": "d", "success": {"jobtype": "then", "args": []}}).json["bid"]
    plane.ask("POST", "/jobs", {"jid": "a", "jobtype": "t", "args": [], "custom": {"bid": bid}})
    assert plane.ask("POST", f"/batches/{bid}/commit", {}).json["pending"] == 1
    plane.done(plane.take())
    told = plane.get(f"/batches/{bid}")
    assert (told["total"], told["pending"], told["success_st"]) == (1, 0, "1")
    assert plane.get("/jobs?state=ready")[0]["jobtype"] == "then"
    assert plane.ask("POST", "/batches", {"success": {"args": []}}).status_code == 400
    assert (
        plane.ask("GET", "/batches/none").status_code
        == plane.ask("POST", "/batches/none/commit", {}).status_code
        == 404
    )
