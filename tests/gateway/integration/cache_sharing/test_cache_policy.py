"""The operator's lifetimes, and how they override the upstream's."""

import pytest

from tests.gateway.support.cache_site import Origin, Site
from tests.support.http1 import build_response


@pytest.mark.parametrize(
    ("path", "status", "stored"),
    [("/ttl", 200, True), ("/ttl", 301, True), ("/ttl", 302, False), ("/ttl", 404, False), ("/ttl", 410, False),
     ("/forced", 201, True), ("/forced", 202, False), ("/forced", 302, True), ("/forced", 404, False)],
)  # fmt: skip
def test_default_lifetime_depends_on_the_status(
    site: Site, origin: Origin, path: str, status: int, stored: bool
) -> None:
    origin.handler = lambda request: build_response(status=f"{status} Reason")
    assert [site.hits(path), site.hits(path)] == [False, stored]


@pytest.mark.parametrize(
    "header", ["Cache-Control: private, no-store", "Expires: 0", "Cache-Control: max-age=1, public"]
)
def test_override_replaces_the_upstreams_rules(site: Site, origin: Origin, header: str) -> None:
    origin.headers = (header, "Age: 5")
    site.fill("/forced", "Cookie: theme=dark")


@pytest.mark.parametrize(
    "credential",
    [
        "Cookie: a=1; s_1=ann",
        "Cookie: a=1, s_1=ann",
        "Cookie: \xa0%53.1=ann",
        "Cookie: a=1 s_1=ann",
        "Authorization: ann",
        "X-Api-Key: ann",
    ],
)
def test_override_does_not_mix_up_users(site: Site, origin: Origin, credential: str) -> None:
    origin.headers = ("Cache-Control: public, max-age=600",)
    site.request("/forced", credential)
    assert "ann" not in str(site.fill("/forced"))
    assert not site.hits("/forced", credential)
