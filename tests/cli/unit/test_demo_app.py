"""The demo application without a browser: which scripts its pages import, and what it says when something is missing."""

import json
import re
import sys

import falcon.testing
import pytest

from fastcore_services.cli.main import main
from fastcore_services.demo.app import create_app
from fastcore_services.demo.settings import Settings


@pytest.mark.parametrize("page", ["chat", "editor", "analytics"])
def test_only_what_a_page_names_may_run(page: str) -> None:
    client = falcon.testing.TestClient(create_app(Settings(connect="https://live.example")))
    answers = [client.simulate_get(f"/{page}") for _ in range(2)]
    nonces = [re.findall(r'nonce="(.+?)"', answer.text) for answer in answers]
    assert nonces[0] != nonces[1], "a nonce is good once"
    text, policy = answers[0].text, answers[0].headers["content-security-policy"]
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
        (["--realtime", "127.0.0.1:8000"], 2, "write http://127.0.0.1:8000"),
        (["--modules", "nowhere"], 66, "no nowhere/@codemirror/commands/package.json; npm install"),
    ],
)
def test_wrong_flags(flags: list[str], status: int, message: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["demo", *flags]) == status
    assert message in capsys.readouterr().err


def test_it_says_what_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    client = falcon.testing.TestClient(create_app(Settings()))
    assert client.simulate_get("/").status_code == 200
    refused = client.simulate_post("/people", json={"name": "Ann"})
    assert refused.status_code == 503 and "FASTCORE_REALTIME_TOKEN_SECRET" in refused.json["detail"]
    refused = client.simulate_get("/rooms")
    assert refused.status_code == 503 and "FASTCORE_REALTIME_URL" in refused.json["detail"]
    monkeypatch.setitem(sys.modules, "datasketches", None)
    client = falcon.testing.TestClient(create_app(Settings()))
    assert "pip install datasketches" in client.simulate_post("/views", json={}).json["detail"]
    assert "FASTCORE_REALTIME_URL" in client.simulate_get("/rooms").json["detail"], "the chat does not need it"
    assert client.simulate_get("/echo").status_code == 200
