"""The task control plane's OpenAPI document, access control, error handling, metrics and audit log."""

import json
import re
from pathlib import Path
from typing import Any

import falcon.testing
import pytest
from prometheus_client.openmetrics import parser as openmetrics

from fastcore_client._shared.masking import MASKED, SECRET_PREFIX
from fastcore_services.tasks.config import load_settings
from fastcore_services.tasks.service import TasksApp
from tests.tasks.support.control_plane import ControlPlane


def operations(document: dict[str, Any]) -> list[tuple[str, str, dict[str, Any]]]:
    return [
        (path, method, operation)
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
    ]


def test_openapi_document_is_consistent_with_endpoints() -> None:
    api = ControlPlane()
    document = api.get("/openapi.json")
    text = json.dumps(document)
    assert set(re.findall(r'"#/components/schemas/(\w+)"', text)) <= set(document["components"]["schemas"])
    assert "$defs" not in text
    names = [operation["operationId"] for _, _, operation in operations(document)]
    assert len(set(names)) == len(names)
    for path, method, operation in operations(document):
        in_path = [one["name"] for one in operation.get("parameters", ()) if one["in"] == "path"]
        assert in_path == re.findall(r"{(\w+)}", path)
        if method == "get" and not in_path and path not in ("/jobs", "/why"):
            response = api.request("GET", path, Accept="application/openmetrics-text, */*;q=0.1")
            assert response.status_code == 200, path
            assert (
                response.headers["content-type"].partition(";")[0]
                == next(iter(operation["responses"]["200"]["content"])).partition(";")[0]
            )


def test_cross_site_requests_are_rejected() -> None:
    """Browsers send these content types without a CORS preflight."""
    api = ControlPlane()
    api.create_dead_job("a")
    for path, method, _ in operations(api.get("/openapi.json")):
        if method == "post":
            for kind in ("text/plain", "application/x-www-form-urlencoded", ""):
                response = api.request("POST", re.sub("{.*?}", "a", path), b"{}", **{"Content-Type": kind})
                assert response.status_code == 415, path
    assert api.get("/status")["jobs"]["dead"] == 1
    assert api.request("DELETE", "/jobs/a", Host="evil.example").status_code == 421


def test_operation_without_a_body_needs_a_content_type_only_from_a_web_page() -> None:
    api = ControlPlane()
    client = falcon.testing.TestClient(api.client.app, headers={"Host": "localhost"})
    posts = [(path, one) for path, method, one in operations(api.get("/openapi.json")) if method == "post"]
    for path in (re.sub("{.*?}", "a", path) for path, one in posts if "requestBody" not in one and "{" in path):
        assert client.simulate_post(path).status_code == 404, path
        assert client.simulate_post(path, headers={"Origin": "http://evil.example"}).status_code == 415, path


def test_document_gives_the_types_of_query_parameters() -> None:
    parameters = {
        one["name"]: one for one in ControlPlane().get("/openapi.json")["paths"]["/jobs"]["get"]["parameters"]
    }
    assert parameters["state"]["required"] and "dead" in parameters["state"]["schema"]["enum"]
    assert parameters["limit"]["schema"] == {"type": "integer", "minimum": 1, "maximum": 1000, "default": 100}


def test_all_endpoints_except_probes_and_ui_require_token() -> None:
    api = ControlPlane("control_token: tops3cret\n")
    bearer = {"Authorization": "Bearer tops3cret"}
    document = api.request("GET", "/openapi.json", **bearer).json
    for path, method, operation in operations(document):
        response = api.request(method.upper(), re.sub("{.*?}", "a", path), {})
        assert (response.status_code == 401) == (
            path not in ("/livez", "/readyz", "/") and not path.startswith("/page/")
        ), path
        assert bool(operation["security"]) == (response.status_code == 401)
    # Decoding these paths twice would bypass authentication.
    for path in ("/%6Civez/../jobs", "/page%2F..%2Fjobs", "/livez%2F..%2Fstatus"):
        assert api.request("GET", path).status_code in (401, 404), path
    assert api.request("GET", "/queues", **bearer).json == []


def test_ui_has_strict_csp_and_no_external_resources() -> None:
    api = ControlPlane()
    page = api.request("GET", "/")
    assert page.headers["content-type"] == "text/html; charset=utf-8"
    parts = re.findall(r'(?:src|href)="(/page/[^"]*)"', page.text)
    assert len(set(parts)) == 3
    for path in [path for path, _, _ in operations(api.get("/openapi.json")) if path.startswith("/page/")]:
        response = api.request("GET", path)
        policy = response.headers["content-security-policy"]
        assert "default-src 'none'" in policy and "unsafe" not in policy and "*" not in policy
        assert not re.search(r"innerHTML|insertAdjacentHTML|document\.write|eval\(", response.text), path
        outside = set(re.findall(r"https?://[\w.]+", response.text)) - {"http://www.w3.org"}
        assert not outside, path
        parts += re.findall(r'from "\./(.*)"', response.text)
        assert "<" not in response.headers["content-type"]


def test_read_only_store_is_reported_by_write_errors_readiness_and_metrics() -> None:
    api = ControlPlane()
    api.push("a")
    api.store.sync()
    api.disk.faults(sync_fail=1.0)
    response = api.request("POST", "/jobs", {"jobtype": "t", "args": []})
    assert response.status_code == 503 and "read-only" in response.json["detail"]
    assert api.request("DELETE", "/jobs/a").status_code == 503
    response = api.request("GET", "/readyz")
    assert response.status_code == 503 and "read-only" in response.json["reasons"][0]
    assert "fastcore_tasks_store_up 0" in api.request("GET", "/metrics").text
    assert api.get("/jobs?state=ready")[0]["jid"] == "a", "reads must still work"


def test_endpoints_return_503_before_broker_starts() -> None:
    import falcon.testing

    settings = load_settings(text="", environ={}).settings
    assert settings is not None
    client = falcon.testing.TestClient(TasksApp(settings), headers={"Host": "localhost"})
    assert client.simulate_get("/livez").status_code == 200
    assert "not started" in client.simulate_get("/readyz").json["reasons"][0]
    for path in ("/queues", "/workers", "/statistics", "/metrics", "/jobs?state=ready"):
        assert client.simulate_get(path).status_code == 503, path


def scrape_metrics(api: ControlPlane) -> dict[str, float]:
    text = api.request("GET", "/metrics", Accept="application/openmetrics-text").text
    return {
        sample.name
        + "".join(f" {value}" for name, value in sorted(sample.labels.items()) if name != "le"): sample.value
        for family in openmetrics.text_string_to_metric_families(text)
        for sample in family.samples
    }


def test_metrics_track_queue_depth_latency_and_job_counts() -> None:
    api = ControlPlane()
    api.push("a", queue="q")
    api.push("b", queue="q")
    api.push("c", queue="q", at="2027-01-15T09:00:00Z")
    api.now += 3000
    api.claim("q")
    found = scrape_metrics(api)
    assert [found[f"fastcore_tasks_queue_jobs q {state}"] for state in ("ready", "delayed", "held_back", "leased")] == [
        1,
        1,
        0,
        1,
    ]
    assert (found["fastcore_tasks_queue_oldest_seconds q"], found["fastcore_tasks_queue_workers q"]) == (3, 1)
    assert found["fastcore_tasks_wait_seconds_sum q"] == pytest.approx(3.0, rel=0.01)
    api.now += 500
    api.fail("a")
    api.claim("q")
    api.store.disconnect(api.store.workers.by_wid["w"], api.now)
    api.store.remove_queues(["q"])
    found = scrape_metrics(api)
    assert found["fastcore_tasks_service_seconds_sum q"] == pytest.approx(0.5, rel=0.01)
    assert [found[f"fastcore_tasks_{name}_jobs_total q"] for name in ("pushed", "done", "failed", "lost")] == [
        3,
        0,
        1,
        1,
    ]
    assert (found["fastcore_tasks_queue_jobs q ready"], found["fastcore_tasks_queue_workers q"]) == (0, 0), (
        "the gauges of a removed queue must be zero"
    )


def test_workflow_changes_are_audited_and_its_secrets_are_masked(tmp_path: Path) -> None:
    trail = tmp_path / "audit"
    api = ControlPlane(f"audit_log: {trail}\n")
    steps = [{"job": {"jid": "a", "jobtype": "t", "args": []}}]
    api.request("POST", "/workflows", {"id": "w", "custom": {"name": SECRET_PREFIX + "c2VjcmV0"}, "steps": steps})
    assert api.get("/workflows/w")["name"] == api.get("/workflows")[0]["name"] == MASKED
    for path in ("/jobs/a/kill", "/workflows/w/resume", "/workflows/w/cancel"):
        api.request("POST", path, {})
    entries = [json.loads(line) for line in trail.read_text().splitlines()]
    assert [(one["path"], one["status"], one.get("resumed")) for one in entries] == [
        ("/jobs/a/kill", 200, None),
        ("/workflows/w/resume", 200, 1),
        ("/workflows/w/cancel", 200, None),
    ]


def test_links_and_audit_entries_keep_the_escape_of_a_dot_segment(tmp_path: Path) -> None:
    trail = tmp_path / "audit"
    api = ControlPlane(f"audit_log: {trail}\n")
    api.request("POST", "/workflows", {"id": "..", "steps": [{"job": {"jobtype": "t", "args": []}}] * 2})
    assert api.request("GET", "/workflows/=..?limit=1").headers["Link"].startswith("</workflows/=..?")
    assert api.request("POST", "/workflows/=../cancel", {}).status_code == 200
    assert json.loads(trail.read_text())["path"] == "/workflows/=../cancel"


def test_cancelling_a_workflow_again_spares_a_job_that_has_reused_its_id() -> None:
    api = ControlPlane()
    api.request("POST", "/workflows", {"id": "w", "steps": [{"job": {"jobtype": "t", "args": []}}]})
    api.request("POST", "/workflows/w/cancel", {})
    api.push("w")
    api.request("POST", "/workflows/w/cancel", {})
    assert (api.get("/workflows/w")["state"], api.get("/jobs/w")["state"]) == ("cancelled", "ready")


def test_audit_log_records_admin_changes_and_never_contains_the_bearer_token(tmp_path: Path) -> None:
    trail = tmp_path / "audit"
    api = ControlPlane(f"audit_log: {trail}\ncontrol_token: tops3cret\n")
    bearer = {"Authorization": "Bearer tops3cret"}
    api.create_dead_job("a")
    api.request("POST", "/jobs", {"jobtype": "t", "args": []}, **bearer)  # Enqueuing is not audited.
    api.request("GET", "/queues", **bearer)
    assert not trail.exists()
    api.request("PUT", "/queues/q/pause")
    api.request("PUT", "/queues/q/limit", {"concurrency": 5}, **bearer)
    api.request("POST", "/bulk/discard", {"state": "dead", "jobtype": "t"}, **bearer)
    entries = [json.loads(line) for line in trail.read_text().splitlines()]
    assert [(one["method"], one["path"], one["status"]) for one in entries] == [
        ("PUT", "/queues/q/pause", 401),
        ("PUT", "/queues/q/limit", 204),
        ("POST", "/bulk/discard", 200),
    ]
    assert entries[1]["concurrency"] == 5
    assert (entries[2]["state"], entries[2]["jobtype"], entries[2]["changed"]) == ("dead", "t", 1)
    assert "tops3cret" not in trail.read_text()


def test_excess_queues_share_one_metric_label_when_there_are_too_many_queues() -> None:
    api = ControlPlane()
    for number in range(1000):
        api.push(str(number), queue=f"q{number:03}")
    api.request("GET", "/metrics")
    api.now += 5000
    for _ in range(2):
        api.done(api.claim("q000", "q999"))
    text = api.request("GET", "/metrics", Accept="application/openmetrics-text").text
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
