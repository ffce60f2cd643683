"""`metrics_token` authorizes reading /metrics, and nothing else."""

import importlib
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from falcon.testing import TestClient

from fastcore_services.common.config.loader import describe_settings
from fastcore_services.common.config.masking import MASK
from fastcore_services.common.control.app import create_control_app
from fastcore_services.common.control.guard import CLIENT_HEADER

SERVICES = ["gateway", "tasks", "realtime", "kv"]


def load(service: str, text: str) -> Any:
    return importlib.import_module(f"fastcore_services.{service}.config").load_settings(text=text, environ={})


@pytest.mark.parametrize("service", SERVICES)
def test_metrics_token_authorizes_only_reading_metrics(service: str, tmp_path: Path) -> None:
    (file := tmp_path / "token").write_text("scraper\n")
    console = "console: [{service: kv, name: a, url: 'http://127.0.0.1:1'}]"
    loaded = load(service, f"control_token: admin\nmetrics_token: '${{file:{file}}}'\n{console}")
    assert describe_settings(loaded)["metrics_token"]["value"] == MASK
    plane = Mock(settings=loaded.settings, not_ready=lambda: ["reason"], exposition=lambda accept: ("text/plain", b""))
    client = TestClient(create_control_app(service, plane, [], loaded=lambda: loaded))

    def send(path: str, method: str = "GET", bearer: str = "scraper", **headers: str) -> Any:
        headers["Authorization"] = f"Bearer {bearer}"
        return client.simulate_request(method, path, host="localhost", headers=headers)

    assert [send("/metrics", bearer=token).status_code for token in ("scraper", "admin", "scrape", "")] == [
        200,
        200,
        401,
        401,
    ]
    for method in ("POST", "PUT", "DELETE", "PATCH", "OPTIONS"):
        assert send("/metrics", method).status_code == 401
    for path in (
        "/status",
        "/config",
        "/instances",
        "/instances/a/metrics",
        "/metrics/",
        "/metrics/../config",
        "/jobs",
    ):
        assert send(path).status_code == 401
    assert send("/metrics", **{CLIENT_HEADER: "127.0.0.1"}).status_code == 401
    assert "reasons" not in send("/readyz").json


@pytest.mark.parametrize(
    ("service", "text", "message"),
    [
        *((service, "control_token: ' same'", "must differ from control_token") for service in SERVICES),
        *((service, "", "requires control_token") for service in SERVICES),
        ("gateway", "control_token: '${file:FILE}'", "must differ from control_token"),
        ("tasks", "control_token: a\npassword: same", "must differ from password"),
        ("kv", "control_token: a\npassword: '${file:FILE}'", "must differ from password"),
        ("realtime", "control_token: a\napi_key: same", "must differ from api_key"),
        ("realtime", "control_token: a\nwebhooks: {secret: same}", "must differ from webhooks.secret"),
    ],
)
def test_metrics_token_that_would_allow_more_than_metrics_is_rejected(
    service: str, text: str, message: str, tmp_path: Path
) -> None:
    (file := tmp_path / "token").write_text("same\n")
    problems = load(service, f"metrics_token: same\n{text.replace('FILE', str(file))}").problems
    assert any(problem.path == ("metrics_token",) and message in problem.message for problem in problems), problems


def test_blank_metrics_token_is_rejected() -> None:
    (problem,) = load("kv", "control_token: a\nmetrics_token: ' '").problems
    assert "must not be empty" in problem.message
