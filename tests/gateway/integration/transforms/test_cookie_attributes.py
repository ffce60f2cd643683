"""`response_cookies` changes the attributes of the upstream's cookies."""

from collections.abc import Callable

import pytest

from fastcore_services.gateway.config import load_settings
from tests.gateway.support.echo import echo_requests
from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.upstream import RawUpstream

COOKIES = {
    "a=1": "a=1; Secure; SameSite=Lax",
    "b=x=y;secure;  samesite=None; Expires=Wed, 21 Oct 2099 07:28:00 GMT": "b=x=y; Expires=Wed, 21 Oct 2099 07:28:00 GMT; Secure; SameSite=Lax",
    "sid=Secure; Domain=app.internal; Path=/": "sid=Secure; Secure; SameSite=Strict; HttpOnly; Path=/shop",
    "sid2=1; Domain=a.test": "sid2=1; Domain=a.test; Secure; SameSite=Lax",
    "pref_a=1; Secure;": "pref_a=1; SameSite=Lax",
}


def test_most_specific_rule_sets_or_removes_each_attribute(
    start_gateway: Callable[..., Gateway], make_upstream: Callable[..., RawUpstream]
) -> None:
    gateway = start_gateway(f"""
upstreams: {{u: {{targets: ['{make_upstream().serve(echo_requests).address}']}}}}
routes:
- path: /
  upstream: u
  response_cookies:
    sid: {{SameSite: Strict, HttpOnly: true, Domain: false, Path: /shop}}
    pref_*: {{Secure: false}}
    "*": {{Secure: true, SameSite: Lax}}
""")
    response = gateway.request(get("/", *(f"X-Reply: Set-Cookie: {cookie}" for cookie in COOKIES)))
    assert response.fields.all("set-cookie") == list(COOKIES.values())


@pytest.mark.parametrize(
    ("attributes", "message"),
    [
        ("{secure: true}", "must be one of Secure"),
        ("{SameSite: true}", "Strict|Lax|None"),
        ("{Path: '/;a'}", "Path must"),
    ],
)
def test_invalid_attribute_is_rejected(attributes: str, message: str) -> None:
    text = f"routes: [{{path: /, respond: ok, response_cookies: {{a: {attributes}}}}}]"
    (problem,) = load_settings("g.yaml", text=text, environ={}).problems
    assert message in str(problem)
