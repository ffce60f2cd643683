"""Admin API endpoints and their access control."""

import json
import time
from datetime import datetime
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import falcon.testing
import pytest
from prometheus_client import parser as classic
from prometheus_client.openmetrics import parser as openmetrics

from fastcore._internal.wsgi import ClientDisconnectedError
from fastcore_services.common.config.loader import Loaded
from fastcore_services.common.problems.listing import Report
from fastcore_services.gateway.auth.verification import tag, token_tag
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.control.app import create_app
from fastcore_services.gateway.store import revocations
from tests.gateway.support.control_stubs import ControlOnly, FixedConfiguration, StoreOnly

TEXT = """\
upstreams:
  hello: {targets: ["127.0.0.1:9100", {address: "127.0.0.1:9101", weight: 2}]}
routes:
  - {name: root, path: "/", upstream: hello, methods: [GET]}
  - {exact: "/x", upstream: hello}
"""
PROVIDER = "auth: {providers: {p: {api_keys: {header: X-K, keys: [{sha256: '" + "0" * 64 + "', subject: a}]}}}}\n"


def load(text: str = TEXT) -> Loaded[Gateway]:
    return load_settings("g.yaml", text=text, environ={})


def settings(text: str = TEXT) -> Gateway:
    found = load(text).settings
    assert found is not None
    return found


class StubService(ControlOnly):
    """A stub service that is ready unless `reasons` is set."""

    reasons: tuple[str, ...] = ()

    def not_ready(self) -> list[str]:
        return list(self.reasons)


def service(text: str = TEXT) -> StubService:
    return StubService(settings(text))


def client(text: str = TEXT, stub: StubService | None = None) -> falcon.testing.TestClient:
    app = create_app(stub or service(text), FixedConfiguration(load(text)))
    return falcon.testing.TestClient(app, headers={"Host": "localhost:8081"})


@pytest.fixture
def running(tmp_path: Path) -> StubService:
    """Return a service with an auth provider and a store."""
    stub = service(TEXT + PROVIDER)
    stub.fleet = StoreOnly(tmp_path / "gateway.db")
    return stub


def test_livez_reports_alive() -> None:
    assert client().simulate_get("/livez").json == {"status": "alive"}


def test_readyz_returns_503_with_reasons_when_not_ready() -> None:
    running = service()
    api = client(stub=running)
    assert api.simulate_get("/readyz").status_code == 200
    running.reasons = ("draining", "upstream hello: no address")
    response = api.simulate_get("/readyz")
    assert response.status_code == 503
    assert response.json == {"status": "not ready", "reasons": ["draining", "upstream hello: no address"]}


def test_metrics_are_served_in_prometheus_and_openmetrics_formats() -> None:
    api = client()
    plain = api.simulate_get("/metrics")
    assert plain.headers["content-type"].startswith("text/plain; version=0.0.4")
    assert {family.name for family in classic.text_string_to_metric_families(plain.text)} >= {
        "fastcore_start_time_seconds"
    }
    accept = {"Host": "localhost", "Accept": "application/openmetrics-text;version=1.0.0,text/plain;q=0.5"}
    open_text = api.simulate_get("/metrics", headers=accept)
    assert open_text.headers["content-type"].startswith("application/openmetrics-text; version=1.0.0")
    assert {family.name for family in openmetrics.text_string_to_metric_families(open_text.text)} >= {
        "fastcore_build_info"
    }


def test_config_endpoint_masks_secrets_and_names_the_source_of_each_setting() -> None:
    api = client(TEXT + "control_token: tops3cret\n")
    response = api.simulate_get("/config", headers={"Host": "localhost", "Authorization": "Bearer tops3cret"})
    assert "tops3cret" not in response.text
    assert response.json["control_token"] == {"value": "**********", "origin": "g.yaml:6:1"}
    assert response.json["routes[0].path"] == {"value": "/", "origin": "g.yaml:4:18"}
    assert response.json["timeouts.header"] == {"value": "10s", "origin": "default"}


def test_routes_and_upstreams_are_listed() -> None:
    api = client()
    assert api.simulate_get("/routes").json == [
        {"name": "root", "path": "/", "methods": ["GET"], "upstream": "hello"},
        {"name": "#1", "exact": "/x", "upstream": "hello"},
    ]
    (upstream,) = api.simulate_get("/upstreams").json
    assert [target["weight"] for target in upstream["targets"]] == [1, 2]


def test_status_reports_readiness_workers_and_uptime() -> None:
    status = client().simulate_get("/status").json
    assert status["ready"] is True
    assert len(status["workers"]) == 1
    assert status["uptime_seconds"] >= 0


def test_openapi_document_lists_endpoints_that_all_respond(running: StubService) -> None:
    consumers = "plans: {free: {}}\nauth: {providers: {p: {api_keys: {consumers: true}}}}"
    running.settings = settings(f"{TEXT}control_token: secret\n{consumers}")
    running.monitor = Mock(report=lambda own_only: Report(service="gateway"), holding=list)
    api = client(stub=running)
    token = {"Authorization": "Bearer secret"}
    document = api.simulate_get("/openapi.json", headers=token).json
    assert document["openapi"] == "3.1.0"
    assert {"/livez", "/readyz", "/metrics", "/config", "/routes", "/upstreams", "/openapi.json", "/"} <= set(
        document["paths"]
    )
    for path, operations in document["paths"].items():
        if "post" in operations or "{" in path or path == "/requests/details":  # That one requires an ID.
            continue
        assert api.simulate_get(path, headers=token).status_code == 200, path
        head = api.simulate_head(path, headers=token)
        assert (head.status_code, head.content) == (200, b""), path


def test_openapi_document_lists_the_statuses_of_drain() -> None:
    responses = client().simulate_get("/openapi.json").json["paths"]["/drain"]["post"]["responses"]
    assert "400" in responses and "409" not in responses


def test_web_ui_has_strict_content_security_policy() -> None:
    response = client().simulate_get("/")
    assert response.headers["content-type"] == "text/html; charset=utf-8"
    policy = response.headers["content-security-policy"]
    assert "default-src 'none'" in policy
    assert "script-src 'self'; style-src 'self';" in policy and "require-trusted-types-for 'script'" in policy
    assert "unsafe" not in policy
    assert "http://" not in response.text
    assert "https://" not in response.text
    assert "innerHTML" not in response.text


@pytest.mark.parametrize(("path", "method", "status"), [("/nope", "GET", 404), ("/config", "POST", 405)])
def test_admin_api_errors_have_problem_json_bodies(path: str, method: str, status: int) -> None:
    response = client().simulate_request(method, path)
    assert response.status_code == status
    assert response.headers["content-type"] == "application/problem+json"
    assert response.json["status"] == status
    assert response.json["type"] == "about:blank"
    assert response.json["title"]


def test_unexpected_error_is_logged_but_not_leaked_to_client(caplog: pytest.LogCaptureFixture) -> None:
    class Broken(StubService):
        def routes(self) -> list[dict[str, Any]]:
            raise RuntimeError("private")

    response = client(stub=Broken(settings())).simulate_get("/routes")
    assert response.status_code == 500
    assert json.loads(response.text)["title"] == "Internal Server Error"
    assert "private" not in response.text
    assert "private" in caplog.text


def test_client_that_disconnects_is_not_logged_as_an_error(caplog: pytest.LogCaptureFixture) -> None:
    class Abandoned(StubService):
        def routes(self) -> list[dict[str, Any]]:
            raise ClientDisconnectedError("the client closed the connection")

    assert client(stub=Abandoned(settings())).simulate_get("/routes").status_code == 400
    assert not caplog.text


def test_every_response_has_security_headers() -> None:
    for path in ("/livez", "/nope", "/"):
        headers = client().simulate_get(path).headers
        assert headers["x-content-type-options"] == "nosniff"
        assert headers["cache-control"] == "no-store"
        assert "frame-ancestors 'none'" in headers["content-security-policy"]


@pytest.mark.parametrize(
    "given", [None, "", "Bearer", "Bearer wrong", "Bearer tops3cre", "Basic tops3cret", "Bearer tøps"]
)
def test_missing_or_wrong_token_gets_401_except_on_public_endpoints(given: str | None) -> None:
    api = client(TEXT + "control_token: tops3cret\n")
    headers = {"Host": "localhost"} | ({"Authorization": given} if given is not None else {})
    for path in ("/config", "/metrics", "/routes", "/upstreams", "/status", "/openapi.json"):
        response = api.simulate_get(path, headers=headers)
        assert response.status_code == 401, path
        assert response.headers["www-authenticate"] == "Bearer"
    for path in ("/livez", "/readyz", "/"):
        assert api.simulate_get(path, headers=headers).status_code == 200, path


def test_admin_token_is_accepted_whether_or_not_the_word_bearer_is_capitalized() -> None:
    api = client(TEXT + "control_token: tops3cret\n")
    for scheme in ("Bearer", "bearer"):
        headers = {"Host": "localhost", "Authorization": f"{scheme} tops3cret"}
        assert api.simulate_get("/config", headers=headers).status_code == 200


def test_readyz_explains_why_the_gateway_is_not_ready_only_to_authenticated_clients() -> None:
    running = service(TEXT + "control_token: tops3cret\n")
    running.reasons = ("upstream hello: no address",)
    api = client(stub=running)
    assert api.simulate_get("/readyz").json == {"status": "not ready"}
    authorized = api.simulate_get("/readyz", headers={"Host": "localhost", "Authorization": "Bearer tops3cret"})
    assert "reasons" in authorized.json


@pytest.mark.parametrize(
    ("host", "status"),
    [
        ("localhost", 200), ("LOCALHOST:8081", 200), ("127.0.0.1:9", 200), ("[::1]:80", 200), ("ops.internal:1", 200),
        ("evil.example", 421), ("localhost.evil.example", 421), ("127.0.0.1.evil.example:8081", 421), ("", 421), ("[::2]", 421),
    ],
)  # fmt: skip
def test_unknown_host_gets_421_to_prevent_dns_rebinding(host: str, status: int) -> None:
    api = client(TEXT + "control_hosts: [ops.internal]\n")
    assert api.simulate_get("/livez", headers={"Host": host}).status_code == status


@pytest.mark.parametrize(
    ("peer", "status"),
    [
        ("127.0.0.1", 200),
        ("127.1.2.3", 200),
        ("::1", 200),
        ("::ffff:127.0.0.1", 200),
        ("192.0.2.1", 403),
        ("2001:db8::1", 403),
        ("bad", 403),
    ],
)
def test_only_loopback_clients_are_allowed_when_no_token_is_configured(peer: str, status: int) -> None:
    assert client().simulate_get("/livez", remote_addr=peer).status_code == status


def stored_revocations(stub: StubService) -> dict[bytes, float]:
    """Return the duration of each revocation in seconds, by its mark."""
    stored = revocations.page(stub.fleet.database, "", 10)
    return {bytes.fromhex(each.mark): round(each.expires - each.revoked) for each in stored}


def post_revoke(stub: StubService, document: Any, **headers: str) -> falcon.testing.Result:
    body = document if isinstance(document, str) else json.dumps(document)
    return client(stub=stub).simulate_post(
        "/tokens/revoke", body=body, headers={"Content-Type": "application/json", **headers}
    )


def test_revoke_returns_expiry_of_revocation(running: StubService) -> None:
    started = int(time.time())
    response = post_revoke(running, {"jti": "1", "provider": "p", "for": "1h"})
    assert (response.status_code, response.json["revoked"]) == (200, "jti")
    assert started <= datetime.fromisoformat(response.json["until"]).timestamp() - 3600 <= time.time()
    assert post_revoke(running, {"token": "abc"}).status_code == 200
    assert stored_revocations(running) == {tag("jti", "p", "1"): 3600, token_tag(b"abc"): 366 * 86_400}


@pytest.mark.parametrize(
    "document",
    [{}, [], "no JSON", {"jti": ""}, {"jti": 1}, {"jti": "1", "sub": "2"}, {"jti": "1", "x": "y"}, {"provider": "p"},
     {"jti": "1", "for": "soon"}, {"token": "a" * 20_000}],
)  # fmt: skip
def test_invalid_revoke_request_gets_400(running: StubService, document: Any) -> None:
    response = post_revoke(running, document)
    assert response.status_code == 400 and not stored_revocations(running)
    assert response.headers["content-type"] == "application/problem+json"


def test_revocation_errors_map_to_http_statuses(running: StubService, tmp_path: Path) -> None:
    assert post_revoke(running, {"jti": "1", "provider": "unknown"}).status_code == 400
    assert post_revoke(service(), {"jti": "1"}).status_code == 409
    running.fleet = StoreOnly(tmp_path)  # SQLite cannot open a directory.
    assert post_revoke(running, {"jti": "1"}).status_code == 503


def test_cross_site_request_cannot_revoke_credentials(running: StubService) -> None:
    assert post_revoke(running, {"jti": "1"}, **{"Content-Type": "text/plain"}).status_code == 415
    assert post_revoke(running, {"jti": "1"}, Host="evil.test").status_code == 421
    assert not stored_revocations(running)


def test_auth_providers_are_listed() -> None:
    assert client(TEXT + PROVIDER).simulate_get("/auth").json == [{"name": "p"}]
