"""Validation of the `redis` section and of `cache.shared`."""

import pytest

from fastcore_services.gateway.config import load_settings


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("cache: {shared: true}", "cache.shared: a shared cache requires Redis"),
        ("redis: {url: []}", "redis.url: must have 1 to 64 URLs"),
        ("redis: redis://a,redis://b", "redis.url: several URLs require"),
        ("redis: {url: redis://a, sentinel: m, cluster: true}", "redis.cluster: cluster cannot be combined"),
        ("redis: {url: [redis://a, rediss://b], sentinel: m}", "must differ only in host and port"),
        ("redis: {url: unix:///a, sentinel: m}", "require redis:// or rediss://"),
        ("redis: {url: redis://a/1, cluster: true}", "must be 0"),
        ("redis: {url: redis://a, ca_file: ca.pem}", "redis.ca_file: ca_file requires TLS"),
        ("redis: {url: rediss://a, certificate: /missing}", "redis.certificate: /missing"),
    ],
)
def test_invalid_combination_is_rejected_with_its_location(text: str, expected: str) -> None:
    (problem,) = load_settings("g.yaml", text=text + "\n", environ={}).problems
    assert expected in str(problem)
