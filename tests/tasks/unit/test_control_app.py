"""The control plane of the task queue as a whole: its document, who may ask, and what it says when the store is broken."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
from prometheus_client.openmetrics import parser as openmetrics

from fastcore_services.tasks.config import load_settings
from fastcore_services.tasks.service import TasksApp
from tests.support.tasks.control_plane import ControlPlane


def operations(document: dict[str, Any]) -> list[tuple[str, str, dict[str, Any]]]:
    return [(path, method, told) for path, methods in document["paths"].items() for method, told in methods.items()]


def test_the_document_is_whole() -> None:
    plane = ControlPlane()
    document = plane.get("/openapi.json")
    text = json.dumps(document)
    assert set(re.findall(r'"#/components/schemas/(\w+)"', text)) <= set(document["components"]["schemas"])
    assert "$defs" not in text
    names = [told["operationId"] for _, _, told in operations(document)]
    assert len(set(names)) == len(names)
    for path, method, told in operations(document):
        in_path = [one["name"] for one in told.get("parameters", ()) if one["in"] == "path"]
        assert in_path == re.findall(r"{(\w+)}", path)
        if method == "get" and not in_path and path not in ("/jobs", "/why"):
            answer = plane.ask("GET", path, Accept="application/openmetrics-text, */*;q=0.1")
            assert answer.status_code == 200, path
            assert (
                answer.headers["content-type"].partition(";")[0]
                == next(iter(told["responses"]["200"]["content"])).partition(";")[0]
            )


def test_a_page_of_a_foreign_site_changes_nothing() -> None:
    """A browser sends these for it without asking us first."""
    plane = ControlPlane()
    plane.bury("a")
    for path, method, _ in operations(plane.get("/openapi.json")):
        if method == "post":
            for kind in ("text/plain", "application/x-www-form-urlencoded", ""):
                answer = plane.ask("POST", re.sub("{.*?}", "a", path), b"{}", **{"Content-Type": kind})
                assert answer.status_code == 415, path
    assert plane.get("/status")["jobs"]["dead"] == 1
    assert plane.ask("DELETE", "/jobs/a", Host="evil.example").status_code == 421


def test_everything_but_probes_and_pages_needs_the_token() -> None:
    plane = ControlPlane("control_token: tops3cret\n")
    bearer = {"Authorization": "Bearer tops3cret"}
    document = plane.ask("GET", "/openapi.json", **bearer).json
    for path, method, told in operations(document):
        answer = plane.ask(method.upper(), re.sub("{.*?}", "a", path), {})
        assert (answer.status_code == 401) == (
            path not in ("/livez", "/readyz", "/") and not path.startswith("/page/")
        ), path
        assert bool(told["security"]) == (answer.status_code == 401)
    # What is decoded once more somewhere would open doors.
    for path in ("/%6Civez/../jobs", "/page%2F..%2Fjobs", "/livez%2F..%2Fstatus"):
        assert plane.ask("GET", path).status_code in (401, 404), path
    assert plane.ask("GET", "/queues", **bearer).json == []


def test_pages_run_only_what_is_theirs() -> None:
    plane = ControlPlane()
    page = plane.ask("GET", "/")
    assert page.headers["content-type"] == "text/html; charset=utf-8"
    parts = re.findall(r'(?:src|href)="(/page/[^"]*)"', page.text)
    assert len(set(parts)) == 3
    for path in [path for path, _, _ in operations(plane.get("/openapi.json")) if path.startswith("/page/")]:
        answer = plane.ask("GET", path)
        policy = answer.headers["content-security-policy"]
        assert "default-src 'none'" in policy and "unsafe" not in policy and "*" not in policy
        assert not re.search(r"innerHTML|insertAdjacentHTML|document\.write|eval\(", answer.text), path
        outside = set(re.findall(r"https?://[\w.]+", answer.text)) - {"http://www.w3.org"}
        assert not outside, path
        parts += re.findall(r'from "\./(.*)"', answer.text)
        assert "<" not in answer.headers["content-type"]


def test_a_broken_store_is_said_everywhere() -> None:
    plane = ControlPlane()
    plane.push("a")
    plane.store.sync()
    plane.disk.faults(sync_fail=1.0)
    answer = plane.ask("POST", "/jobs", {"jobtype": "t", "args": []})
    assert answer.status_code == 503 and "read-only" in answer.json["detail"]
    assert plane.ask("DELETE", "/jobs/a").status_code == 503
    answer = plane.ask("GET", "/readyz")
    assert answer.status_code == 503 and "read-only" in answer.json["reasons"][0]
    assert "fastcore_tasks_store_read_only 1" in plane.ask("GET", "/metrics").text
    assert plane.get("/jobs?state=ready")[0]["jid"] == "a", "what is there can be looked at"


def test_without_a_broker_it_says_so() -> None:
    import falcon.testing

    settings = load_settings(text="", environ={}).settings
    assert settings is not None
    client = falcon.testing.TestClient(TasksApp(settings), headers={"Host": "localhost"})
    assert client.simulate_get("/livez").status_code == 200
    assert "not started" in client.simulate_get("/readyz").json["reasons"][0]
    for path in ("/queues", "/workers", "/statistics", "/metrics", "/jobs?state=ready"):
        assert client.simulate_get(path).status_code == 503, path


def figures(plane: ControlPlane) -> dict[str, float]:
    text = plane.ask("GET", "/metrics", Accept="application/openmetrics-text").text
    return {
        sample.name
        + "".join(f" {value}" for name, value in sorted(sample.labels.items()) if name != "le"): sample.value
        for family in openmetrics.text_string_to_metric_families(text)
        for sample in family.samples
    }


def test_figures() -> None:
    plane = ControlPlane()
    plane.push("a", queue="q")
    plane.push("b", queue="q")
    plane.push("c", queue="q", at="2027-01-15T09:00:00Z")
    plane.now += 3000
    plane.take("q")
    found = figures(plane)
    assert [found[f"fastcore_tasks_queue_jobs q {state}"] for state in ("ready", "delayed", "held_back", "leased")] == [
        1,
        1,
        0,
        1,
    ]
    assert (found["fastcore_tasks_queue_oldest_seconds q"], found["fastcore_tasks_queue_workers q"]) == (3, 1)
    assert found["fastcore_tasks_wait_seconds_sum q"] == pytest.approx(3.0, rel=0.01)
    plane.now += 500
    plane.fail("a")
    plane.take("q")
    plane.store.disconnect(plane.store.workers.by_wid["w"], plane.now)
    plane.store.remove_queues(["q"])
    found = figures(plane)
    assert found["fastcore_tasks_service_seconds_sum q"] == pytest.approx(0.5, rel=0.01)
    assert [found[f"fastcore_tasks_{name}_jobs_total q"] for name in ("pushed", "done", "failed", "lost")] == [
        3,
        0,
        1,
        1,
    ]
    assert (found["fastcore_tasks_queue_jobs q ready"], found["fastcore_tasks_queue_workers q"]) == (0, 0), "it is gone"


def test_who_changed_what_is_told(tmp_path: Path) -> None:
    trail = tmp_path / "audit"
    plane = ControlPlane(f"audit_log: {trail}\ncontrol_token: tops3cret\n")
    bearer = {"Authorization": "Bearer tops3cret"}
    plane.bury("a")
    plane.ask("POST", "/jobs", {"jobtype": "t", "args": []}, **bearer)  # a producer's
    plane.ask("GET", "/queues", **bearer)
    assert not trail.exists()
    plane.ask("PUT", "/queues/q/pause")
    plane.ask("PUT", "/queues/q/limit", {"concurrency": 5}, **bearer)
    plane.ask("POST", "/bulk/discard", {"state": "dead", "jobtype": "t"}, **bearer)
    told = [json.loads(line) for line in trail.read_text().splitlines()]
    assert [(one["method"], one["path"], one["status"]) for one in told] == [
        ("PUT", "/queues/q/pause", 401),
        ("PUT", "/queues/q/limit", 204),
        ("POST", "/bulk/discard", 200),
    ]
    assert told[1]["concurrency"] == 5
    assert (told[2]["state"], told[2]["jobtype"], told[2]["changed"]) == ("dead", "t", 1)
    assert "tops3cret" not in trail.read_text()


def test_of_very_many_queues_the_last_are_told_together() -> None:
    plane = ControlPlane()
    for number in range(1000):
        plane.push(str(number), queue=f"q{number:03}")
    plane.ask("GET", "/metrics")
    plane.now += 5000
    for _ in range(2):
        plane.done(plane.take("q000", "q999"))
    text = plane.ask("GET", "/metrics", Accept="application/openmetrics-text").text
    assert "overflow" not in text
    found = {
        (
            sample.name.removeprefix("fastcore_tasks_"),
            sample.labels.get("queue"),
            sample.labels.get("state"),
        ): sample.value
        for family in openmetrics.text_string_to_metric_families(text)
        for sample in family.samples
        if "le" not in sample.labels
    }
    assert len({queue for _, queue, _ in found if queue}) == 251
    assert (found["queue_jobs", "q001", "ready"], found["queue_jobs", "(others)", "ready"]) == (1, 749)
    for name in ("done_jobs_total", "queue_workers", "service_seconds_count"):
        assert found[name, "q000", None] == found[name, "(others)", None] == 1
    assert found["queue_oldest_seconds", "(others)", None] == 5
