"""The endpoints of the task queue's HTTP API."""

import json
import re
import uuid
from typing import Any

import pytest

from fastcore_services.tasks.control import job_actions, store_access
from tests.tasks.support.control_plane import NOW, ControlPlane


@pytest.fixture
def api() -> ControlPlane:
    return ControlPlane()


def jids(api: ControlPlane, path: str) -> list[str]:
    return [job["jid"] for job in api.get(path)]


# --- enqueuing ---


def test_post_jobs_accepts_single_job_and_array(api: ControlPlane) -> None:
    created = api.request("POST", "/jobs", {"jobtype": "t", "args": [1]}).json
    assert created["created"] == 1 and uuid.UUID(created["jids"][0]).version == 4
    body = api.request("POST", "/jobs", [{"jid": "a", "jobtype": "t", "args": []}, {"jid": "b"}, 5]).json
    assert (body["created"], body["jids"]) == (1, ["a", None, None])
    assert "jobtype" in body["errors"]["1"] and "object" in body["errors"]["2"]
    assert jids(api, "/jobs?state=ready") == [created["jids"][0], "a"]


def test_trace_headers_reach_the_job(api: ControlPlane) -> None:
    headers = {"traceparent": f"00-{'a' * 32}-{'b' * 16}-01", "tracestate": "vendor=1", "baggage": "tenant=acme"}
    sent = b'{"jid":"a","jobtype":"t","args":[1.10]}'
    assert api.request("POST", "/jobs", sent, **headers).status_code == 200
    text = api.request("GET", "/jobs/a").text
    assert "[1.10]" in text and all(f'"{name}":"{value}"' in text for name, value in headers.items())


def test_json_numbers_are_preserved_verbatim(api: ControlPlane) -> None:
    sent = b'{"jid":"a","jobtype":"t","args":[123456789012345678901234567890,1.10,"\xc3\xa9"],"custom":{"x":1e300}}'
    assert api.request("POST", "/jobs", sent).status_code == 200
    text = api.request("GET", "/jobs/a").text
    assert '"args":[123456789012345678901234567890,1.10,"é"]' in text and '"custom":{"x":1e300}' in text


@pytest.mark.parametrize(
    ("sent", "message"),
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
def test_invalid_job_returns_400_with_error_location(api: ControlPlane, sent: bytes, message: str) -> None:
    response = api.request("POST", "/jobs", sent)
    assert (response.status_code, response.headers["content-type"]) == (400, "application/problem+json")
    assert re.search(message, response.json["detail"])
    assert api.get("/status")["jobs"]["ready"] == 0


def test_full_queue_returns_507_and_non_unique_job_returns_409() -> None:
    api = ControlPlane(jobs_max=1)
    job = {"jobtype": "t", "args": [], "custom": {"unique_for": 60}}
    assert api.request("POST", "/jobs", job).status_code == 200
    assert api.request("POST", "/jobs", {"jobtype": "other", "args": []}).status_code == 507
    api = ControlPlane()
    assert [api.request("POST", "/jobs", job).status_code for _ in range(2)] == [200, 409]


# --- finding jobs ---


def test_job_list_is_paginated_with_link_header(api: ControlPlane) -> None:
    for number in range(25):
        api.push(f"j{number:02}", queue=f"q{number % 2}")
    found: list[str] = []
    path = "/jobs?state=ready&jobtype=t&limit=10"
    while path:
        response = api.request("GET", path)
        found += [job["jid"] for job in response.json]
        link = re.fullmatch('<(.*)>; rel="?next"?', response.headers.get("link", "<>; rel=next"))
        assert link is not None
        path = link[1]
    assert sorted(found) == [f"j{number:02}" for number in range(25)]


def test_job_list_filters_by_queue_type_and_text(api: ControlPlane) -> None:
    api.push("a", queue="x", args=["50% [off]*"])
    api.push("b", queue="x", jobtype="other")
    api.push("c", queue="y")
    api.push("d", queue="x", at="2027-01-15T09:00:00Z")
    for query, expected in {
        "queue=x": ["a", "b"],
        "jobtype=other": ["b"],
        "queue=y&jobtype=other": [],
        "text=%25%20%5Boff%5D*": ["a"],
        "text=o*f": [],
    }.items():
        assert jids(api, f"/jobs?state=ready&{query}") == expected, query
    assert jids(api, "/jobs?state=scheduled&queue=x") == ["d"]


@pytest.mark.parametrize(
    "query", ["", "state=all", "state=ready&limit=0", "state=ready&queu=x", "state=ready&after=x", "state=dead&after=x"]
)
def test_invalid_job_list_query_returns_400(api: ControlPlane, query: str) -> None:
    assert api.request("GET", f"/jobs?{query}").status_code == 400


def test_search_returns_cursor_when_time_budget_is_exhausted(
    api: ControlPlane, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(1500):
        api.push(f"j{number}")
    api.push("last", jobtype="rare")
    assert jids(api, "/jobs?state=ready&jobtype=rare") == ["last"]
    monkeypatch.setattr(store_access, "TIME_BUDGET_SECONDS", 1e-9)
    response = api.request("GET", "/jobs?state=ready&jobtype=rare")
    assert response.json == [] and "after=" in response.headers["link"]


def test_job_details_include_failure_progress_lease_and_result(api: ControlPlane) -> None:
    api.push("a/b", args=[{"x": 1}], custom={"track": 60, "tenant": 5}, backtrace=20)
    assert api.claim() == "a/b"
    api.fail("a/b")
    api.now += 3_600_000
    assert api.claim() == "a/b"
    api.store.progress("a/b", 40, "half", api.now)
    body = api.get("/jobs/a%2Fb")
    assert (body["state"], body["args"], body["custom"]["tenant"], body["extra_fields"]) == (
        "leased",
        [{"x": 1}],
        5,
        {"backtrace": 20},
    )
    assert (body["failures"], body["failure"]["message"], body["failure"]["backtrace"][0]) == (1, "broke", "line 1")
    assert (body["percent"], body["desc"], body["wid"], body["started_at"]) == (
        40,
        "half",
        "w",
        "2027-01-15T09:00:00.000Z",
    )
    assert body["reserve_until"] == "2027-01-15T09:30:00.000Z" and "leased to worker w" in body["reasons"][0]
    assert api.get("/jobs?state=leased")[0]["wid"] == "w"
    api.done("a/b", {"sum": 3})
    body = api.get("/jobs/a%2Fb")
    assert (body["state"], body["result"], "args" in body) == ("success", {"sum": 3}, False)
    assert api.request("GET", "/jobs/never").status_code == 404
    assert api.request("GET", "/why?jid=never").status_code == 404


# --- changing jobs ---


def test_http_status_of_retry_kill_cancel_and_delete_depends_on_the_job_state(api: ControlPlane) -> None:
    api.create_dead_job("dead")
    api.push("waits", at="2027-01-15T09:00:00Z")
    api.push("runs", queue="r")
    api.claim("r")

    def status(method: str, path: str) -> int:
        return api.request(method, path, {} if method == "POST" else None).status_code

    assert status("POST", "/jobs/dead/cancel") == 409
    assert status("POST", "/jobs/dead/retry") == 200
    assert status("POST", "/jobs/waits/retry") == 200
    assert jids(api, "/jobs?state=ready") == ["dead", "waits"]
    assert status("POST", "/jobs/waits/kill") == 200
    assert jids(api, "/jobs?state=dead") == ["waits"]
    assert status("DELETE", "/jobs/waits") == 204
    assert status("POST", "/jobs/dead/cancel") == 200
    assert [status("POST", f"/jobs/runs/{action}") for action in ("retry", "kill", "cancel")] == [409, 202, 202]
    assert status("DELETE", "/jobs/runs") == 202
    assert api.store.beat(api.store.workers.by_wid["w"], NOW) == ["runs"]
    assert {status("POST", f"/jobs/none/{action}") for action in ("retry", "kill", "cancel")} == {404}
    assert status("DELETE", "/jobs/none") == 404


def test_dead_jobs_are_replayed_and_purged_by_filter(api: ControlPlane, monkeypatch: pytest.MonkeyPatch) -> None:
    for number in range(5):
        api.create_dead_job(f"a{number}", jobtype="a")
        api.create_dead_job(f"b{number}", jobtype="b", queue="q")
    selection: dict[str, Any] = {"state": "dead", "jobtype": "a"}
    assert api.request("POST", "/bulk/retry", {**selection, "jids": ["a1", "b1"]}).json == {"changed": 1, "after": None}
    monkeypatch.setattr(store_access, "TIME_BUDGET_SECONDS", 1e-9)
    monkeypatch.setattr(job_actions, "CHUNK_SIZE", 3)
    first = api.request("POST", "/bulk/retry", selection).json
    assert first["changed"] == 3 and first["after"]
    second = api.request("POST", "/bulk/retry", {**selection, "after": first["after"]}).json
    assert second == {"changed": 1, "after": None}
    assert jids(api, "/jobs?state=ready") == ["a1", "a0", "a2", "a3", "a4"]
    monkeypatch.undo()
    assert api.request("POST", "/bulk/discard", {"state": "dead"}).json["changed"] == 5
    assert api.request("POST", "/bulk/kill", {"state": "ready"}).json["changed"] == 5
    assert api.get("/status")["jobs"]["dead"] == 5
    killed = jids(api, "/jobs?state=dead")
    assert jids(api, "/jobs?state=dead&order=newest&limit=2") == killed[:-3:-1]
    assert api.request("GET", "/jobs?state=ready&order=newest").status_code == 400


@pytest.mark.parametrize("action", ["discard", "kill"])
def test_bulk_action_spares_jobs_that_become_ready_between_its_requests(
    api: ControlPlane, monkeypatch: pytest.MonkeyPatch, action: str
) -> None:
    monkeypatch.setattr(store_access, "TIME_BUDGET_SECONDS", 1e-9)
    monkeypatch.setattr(job_actions, "CHUNK_SIZE", 1)
    for jid in "abcde":
        api.push(jid, custom={"limit": {"key": "k", "concurrency": 2}})
    body: dict[str, Any] = {"state": "ready"}
    while after := api.request("POST", f"/bulk/{action}", body).json["after"]:
        body["after"] = after
        api.now += 5
    assert (jids(api, "/jobs?state=ready"), jids(api, "/jobs?state=held_back")) == (["c", "d"], ["e"])
    assert api.request("POST", f"/bulk/{action}", {"state": "ready", "after": "x"}).status_code == 400


def test_bulk_retry_changes_each_held_back_job_once(api: ControlPlane, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(job_actions, "CHUNK_SIZE", 1)
    for jid in "abcd":
        api.push(jid, custom={"limit": {"key": "k", "concurrency": 1}})
    assert api.request("POST", "/bulk/retry", {"state": "held_back"}).json == {"changed": 3, "after": None}


@pytest.mark.parametrize(
    "wrong", [{}, {"state": "leased"}, {"state": "dead", "jobtyp": "a"}, {"state": "dead", "after": "x"}, []]
)
def test_invalid_bulk_filter_returns_400_and_changes_nothing(api: ControlPlane, wrong: Any) -> None:
    api.create_dead_job("a")
    assert api.request("POST", "/bulk/discard", wrong).status_code == 400
    assert jids(api, "/jobs?state=dead") == ["a"]


# --- queues, workers, schedules, batches ---


def test_deleting_the_queue_named_asterisk_spares_other_queues(api: ControlPlane) -> None:
    api.push("a", queue="*")
    api.push("b", queue="mail")
    assert api.request("DELETE", "/queues/%2A").status_code == 204
    assert [job["jid"] for job in api.get("/jobs?state=ready")] == ["b"]


def test_equals_sign_escapes_only_the_names_that_are_dot_segments(api: ControlPlane) -> None:
    names = {"=.": ".", "=..": "..", "%2E": ".", "%3D.": "=.", "=...": "=...", "a=.": "a=."}
    for number, name in enumerate(names.values()):
        api.push(str(number), queue=name)
    assert {segment: api.get(f"/queues/{segment}")["name"] for segment in names} == names


def test_queue_can_be_inspected_paused_limited_and_deleted(api: ControlPlane) -> None:
    name = "a/b é?"
    path = "/queues/a%2Fb%20%C3%A9%3F"
    api.push("a", queue=name)
    api.push("b", queue=name, custom={"limit": {"key": "k", "concurrency": 1}})
    api.push("c", queue=name, custom={"limit": {"key": "k", "concurrency": 1}})
    api.now += 2500
    body = api.get(path)
    assert (body["name"], body["ready"], body["held_back"], body["oldest_seconds"]) == (name, 2, 1, 2.5)
    assert api.request("PUT", f"{path}/pause").status_code == 204
    assert api.get(path)["paused"] is True and "paused" in api.get("/why?jid=a")["reasons"][0]
    assert api.request("DELETE", f"{path}/pause").status_code == 204
    assert api.request("PUT", f"{path}/limit", {"concurrency": 1}).status_code == 204
    assert api.get("/queues")[0]["limit"] == {"concurrency": 1, "rate": None, "per": 1.0}
    api.claim(name)
    body = api.get(path)
    assert (body["leased"], body["workers"], body["ready"]) == (1, 1, 1)
    for wrong in ({}, {"rate": 0}, {"rates": 5}):
        assert api.request("PUT", f"{path}/limit", wrong).status_code == 400
    assert api.request("DELETE", f"{path}/limit").status_code == 204
    assert "limit" not in api.get(path)
    assert api.request("DELETE", path).status_code == 204
    empty = dict.fromkeys(("ready", "held_back", "scheduled", "retries", "dead"), 0)
    assert api.get("/status")["jobs"] == {**empty, "leased": 1}
    api.done("a")
    assert api.get("/queues") == [] and api.request("GET", path).status_code == 404
    assert api.request("DELETE", path).status_code == 404


def test_worker_can_be_quieted_and_terminated(api: ControlPlane) -> None:
    api.push("a")
    api.claim(wid="w/1")
    [body] = api.get("/workers")
    assert (body["wid"], body["pid"], body["queues"], body["jobs"], body["state"]) == (
        "w/1",
        5,
        ["default"],
        ["a"],
        "running",
    )
    for state, becomes in (("quiet", "quiet"), ("terminate", "terminate"), ("quiet", "terminate")):
        response = api.request("POST", f"/workers/w%2F1/{state}", {})
        assert (response.status_code, response.json["state"]) == (202, becomes)
    assert api.get("/queues")[0]["workers"] == 0, "a terminating worker must not be counted"
    assert api.request("POST", "/workers/none/quiet", {}).status_code == 404
    assert api.request("GET", "/workers/none").status_code == 404


def test_schedule_can_be_created_run_paused_and_deleted(api: ControlPlane) -> None:
    path = "/schedules/every%20night"
    sent = {"cron": "30 2 * * *", "tz": "Europe/Berlin", "job": {"jobtype": "t", "args": [1]}}
    assert api.request("PUT", path, sent).status_code == 204
    body = api.get(path)
    assert (body["name"], body["next_at"], body["tz"]) == ("every night", "2027-01-16T01:30:00.000Z", "Europe/Berlin")
    assert api.request("PUT", path, body | {"tz": "UTC"}).status_code == 204, "a GET response must be valid PUT input"
    assert api.get("/schedules")[0]["next_at"] == "2027-01-16T02:30:00.000Z"
    created = api.request("POST", f"{path}/run", {}).json
    assert jids(api, "/jobs?state=ready") == [created["jid"]]
    assert api.request("PUT", f"{path}/pause").status_code == 204
    assert api.get(path)["paused"] is True and "next_at" not in api.get(path)
    api.now += 7 * 86_400_000
    assert api.request("DELETE", f"{path}/pause").status_code == 204
    api.store.tick(api.now)
    assert api.get("/status")["jobs"]["ready"] == 1, "ticks during the pause must be skipped"
    assert [api.request("DELETE", path).status_code for _ in range(2)] == [204, 404]
    assert {api.request("PUT", f"{path}/pause").status_code, api.request("POST", f"{path}/run", {}).status_code} == {
        404
    }


@pytest.mark.parametrize(
    "wrong",
    [{"cron": "* * * * *"}, {"job": {"jobtype": "t", "args": []}}, {"every": 0, "job": {"jobtype": "t", "args": []}},
     {"every": 5, "job": {"args": []}}, {"every": 5, "job": 5}, {"cron": "x", "job": {"jobtype": "t", "args": []}},
     {"evry": 5, "every": 5, "job": {"jobtype": "t", "args": []}}, {"every": 5, "tz": "Mars", "job": {"jobtype": "t", "args": []}}],
)  # fmt: skip
def test_invalid_schedule_returns_400(api: ControlPlane, wrong: Any) -> None:
    response = api.request("PUT", "/schedules/s", wrong)
    assert response.status_code == 400 and response.json["detail"]
    assert api.get("/schedules") == []
