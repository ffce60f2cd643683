"""The Python helper refuses missing settings, wrong secrets and values that would grant access by accident."""

import subprocess
import sys
from typing import Any

import jwt
import pytest

from fastcore_client import realtime
from fastcore_client.realtime import RealtimeError, WebhookError, settings
from fastcore_client.realtime.webhooks import ALTERNATE_VARIABLE

SECRET = "s" * 32


@pytest.fixture(autouse=True)
def _configure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(settings.URL_VARIABLE, "http://127.0.0.1:1")
    for variable in (settings.API_KEY_VARIABLE, settings.TOKEN_VARIABLE, settings.WEBHOOK_VARIABLE):
        monkeypatch.setenv(variable, SECRET)


@pytest.mark.parametrize("variable", [settings.URL_VARIABLE, settings.API_KEY_VARIABLE])
def test_publishing_without_a_server_is_an_error(monkeypatch: pytest.MonkeyPatch, variable: str) -> None:
    monkeypatch.delenv(variable)
    assert not settings.is_configured()
    with pytest.raises(RealtimeError, match=variable):
        realtime.publish("news", 1)


@pytest.mark.parametrize("url", ["host:8000", "ws://host", "http://", "http://a:b@host", "http://host:x", "http://a,"])
def test_invalid_url_is_refused(monkeypatch: pytest.MonkeyPatch, url: str) -> None:
    monkeypatch.setenv(settings.URL_VARIABLE, url)
    with pytest.raises(RealtimeError, match="must have the form"):
        settings.server_api()


def test_key_that_cannot_be_sent_is_refused_without_being_quoted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(settings.API_KEY_VARIABLE, SECRET + "\n")
    with pytest.raises(RealtimeError, match="printable ASCII") as raised:
        realtime.call("info")
    assert SECRET not in str(raised.value)


def test_token_is_not_signed_with_an_empty_secret(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(settings.TOKEN_VARIABLE, "")
    with pytest.raises(RealtimeError, match=settings.TOKEN_VARIABLE):
        realtime.connection_token("ann")


@pytest.mark.parametrize("user", [None, False, object()])
def test_value_that_is_no_id_does_not_become_a_user(user: Any) -> None:
    with pytest.raises(TypeError, match="must be an ID"):
        realtime.connection_token(user)
    with pytest.raises(TypeError, match="must be an ID"):
        realtime.allow(user=user)


def test_subscription_token_needs_a_channel() -> None:
    with pytest.raises(ValueError, match="must not be empty"):
        realtime.subscription_token("ann", "")


def test_further_claims_cannot_replace_the_user_or_the_expiry() -> None:
    claims = jwt.decode(realtime.connection_token("ann", sub="bob", exp=0), jwt.Key.load(SECRET, "HS256"))
    assert claims["sub"] == "ann"
    assert claims["exp"] > 0


@pytest.mark.parametrize("presented", [None, "", SECRET[:-1], SECRET + "s", "wröng", "\udc80"])
def test_webhook_with_a_wrong_secret_is_refused(presented: str | None) -> None:
    with pytest.raises(WebhookError):
        realtime.verify_webhook({} if presented is None else {"X-Webhook-Secret": presented})


@pytest.mark.parametrize("headers", [{}, {"X-Webhook-Secret": ""}])
def test_no_webhook_is_accepted_while_the_secret_is_not_set(
    monkeypatch: pytest.MonkeyPatch, headers: dict[str, str]
) -> None:
    monkeypatch.delenv(settings.WEBHOOK_VARIABLE)
    with pytest.raises(RealtimeError, match=settings.WEBHOOK_VARIABLE):
        realtime.verify_webhook(headers)


def test_alternate_webhook_secret_is_also_accepted_unless_it_is_empty(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(ALTERNATE_VARIABLE, "next")
    realtime.verify_webhook({"x-webhook-secret": "next"})
    realtime.verify_webhook({"X-WEBHOOK-SECRET": SECRET})
    monkeypatch.setenv(ALTERNATE_VARIABLE, "")
    with pytest.raises(WebhookError):
        realtime.verify_webhook({})


def test_import_loads_no_framework_and_nothing_slow() -> None:
    program = "import sys, fastcore_client.realtime; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    assert {"asyncio", "ssl", "django", "sqlalchemy", "fastapi", "fastcore", "fastcore_client.app"}.isdisjoint(loaded)
