"""Validation of the webhook settings."""

import pytest

from fastcore_services.realtime.config.settings import load_settings


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("channels: {publish_webhook: true}", "requires webhooks.publish"),
        ("channels: {sub_refresh_webhook: true}", "requires webhooks.sub_refresh"),
        ("webhooks: {refresh: 'http://a/'}", "requires webhooks.connect"),
        ("webhooks: {secret: ''}", "must not be empty"),
        ("webhooks: {secret: '${file:/no/such/file}'}", "webhooks.secret: /no/such/file"),
        ('webhooks: {secret: "a\\r\\nb: c"}', "printable ASCII"),
        ("webhooks: {rpc: {url: 'http://a/', headers: x_webhook_secret}}", "controlled by the server"),
        ("webhooks: {rpc: {url: 'http://a/', headers: Transfer-Encoding}}", "controlled by the server"),
        (f"webhooks: {{ca_file: {__file__}}}", "PEM format"),
    ],
)
def test_invalid_webhook_setting_is_rejected(text: str, problem: str) -> None:
    assert problem in "\n".join(map(str, load_settings(text=text, environ={}).problems))
