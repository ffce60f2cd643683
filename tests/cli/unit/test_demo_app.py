"""The demo application without a browser: its Content-Security-Policy and its configuration errors."""

import json
import re
import subprocess
import sys
import threading

import falcon.testing
import pytest

from fastcore_services.cli.main import main
from fastcore_services.demo.app import create_app
from fastcore_services.demo.settings import Settings


@pytest.mark.parametrize("page", ["chat", "editor", "analytics", "answer"])
def test_csp_allows_only_pinned_scripts_and_a_fresh_nonce(page: str) -> None:
    client = falcon.testing.TestClient(create_app(Settings(connect="https://live.example")))
    responses = [client.simulate_get(f"/{page}") for _ in range(2)]
    nonces = [re.findall(r'nonce="(.+?)"', response.text) for response in responses]
    assert nonces[0] != nonces[1], "each response must have a new nonce"
    text = responses[0].text
    policy = responses[0].headers["content-security-policy"]
    assert f"'nonce-{nonces[0][0]}'" in policy and "'unsafe-inline'" not in policy.replace(
        "style-src-attr 'unsafe-inline'", ""
    )
    assert "connect-src 'self' https://live.example wss://live.example;" in policy
    [imports] = re.findall(r'<script type="importmap"[^>]*>(.*?)</script>', text)
    imports = json.loads(imports)
    for url in (*imports["imports"].values(), *imports["integrity"]):
        [version] = re.findall(r"^https://cdn.jsdelivr.net/npm/(?:@[\w-]+/)?[\w.-]+@\d+\.\d+\.\d+/", url)
        assert f" {version}" in policy


@pytest.mark.parametrize(
    ("flags", "status", "message"),
    [
        (["--realtime", "127.0.0.1:8000"], 2, "must be an http or https URL, such as http://127.0.0.1:8000"),
        (["--modules", "nowhere"], 66, "cannot read nowhere/@codemirror/commands/package.json; run npm install"),
    ],
)
def test_invalid_demo_flags_are_rejected(
    flags: list[str], status: int, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["demo", *flags]) == status
    assert message in capsys.readouterr().err


def test_demo_endpoint_that_lacks_a_required_setting_or_package_names_it_in_the_error_response(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    client = falcon.testing.TestClient(create_app(Settings()))
    assert client.simulate_get("/").status_code == 200
    response = client.simulate_post("/people", json={"name": "Ann"})
    assert response.status_code == 503 and "FASTCORE_REALTIME_TOKEN_SECRET" in response.json["detail"]
    response = client.simulate_get("/rooms")
    assert response.status_code == 503 and "FASTCORE_REALTIME_URL" in response.json["detail"]
    monkeypatch.setitem(sys.modules, "datasketches", None)
    client = falcon.testing.TestClient(create_app(Settings()))
    assert "pip install datasketches" in client.simulate_post("/views", json={}).json["detail"]
    assert "FASTCORE_REALTIME_URL" in client.simulate_get("/rooms").json["detail"], (
        "the chat must not need datasketches"
    )
    assert client.simulate_get("/echo").status_code == 200


def test_demo_simulates_no_traffic_before_the_analytics_page_is_used() -> None:
    threads = set(threading.enumerate())
    client = falcon.testing.TestClient(create_app(Settings(api="http://127.0.0.1:1")))
    assert client.simulate_get("/").status_code == 200
    assert set(threading.enumerate()) <= threads


def test_unused_demo_loads_no_large_package() -> None:
    code = (
        "import sys; from fastcore_services.demo import app, settings;"
        "app.create_app(settings.Settings(api='http://127.0.0.1:1', kv='redis://127.0.0.1:1'));"
        "print(*sys.modules)"
    )
    modules = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert not {"cryptography", "numpy", "redis"} & set(modules)
