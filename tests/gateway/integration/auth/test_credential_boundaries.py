"""A credential reaches only the upstream that it was meant for."""

import contextlib
import hashlib
import json
from collections.abc import Callable, Iterator

import pytest

from tests.gateway.support.echo import echo_requests, echoed
from tests.gateway.support.process import Gateway
from tests.support.http1 import Message, get
from tests.support.upstream import RawUpstream

KEY = "imported-key"
GENERATED_KEY = "fc_generated-key"
KEYS = json.dumps(
    [{"sha256": hashlib.sha256(key.encode()).hexdigest(), "subject": key} for key in (KEY, GENERATED_KEY)]
)
SESSION = ("Cookie: sessionid=secret", "Authorization: Token secret", "Proxy-Authorization: Basic secret")


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway]) -> Iterator[Gateway]:
    with contextlib.closing(RawUpstream().serve(echo_requests)) as upstream:
        yield start_shared_gateway(f"""
auth:
  providers:
    header: {{api_keys: {{keys: {KEYS}}}}}
    query: {{api_keys: {{query: key, keys: {KEYS}}}}}
    forwarded: {{api_keys: {{keys: {KEYS}}}, forward: true, headers: {{X-User: sub}}}}
upstreams:
  app: {{targets: '{upstream.address}'}}
  store: {{targets: '{upstream.address}'}}
  down: {{targets: 'unix:/nonexistent'}}
routes:
- {{path: /header, upstream: app, auth: header}}
- {{path: /query, upstream: app, auth: query}}
- {{path: /forwarded, upstream: app, auth: forwarded}}
- {{path: /both, upstream: app, auth: [forwarded, query]}}
- {{path: /app, upstream: app}}
- {{path: /down, upstream: down, error_pages: {{5xx: /store/page}}}}
- {{path: /store, internal: true, request_headers: {{remove: X-Reply}}, upstream: store}}
- {{path: /same, internal: true, request_headers: {{remove: X-Reply}}, upstream: app}}
- {{path: /checked, internal: true, request_headers: {{remove: X-Reply}}, upstream: store, auth: header}}
- {{path: /passed, internal: true, upstream: store, request_headers: {{remove: X-Reply, set: {{Cookie: "{{header.Cookie}}"}}}}}}
""")


def forwarded(gateway: Gateway, path: str, *headers: str) -> Message:
    return echoed(gateway.request(get(path, *headers)))


def download(gateway: Gateway, path: str, location: str, *headers: str) -> Message:
    return forwarded(gateway, path, f"X-Reply: X-Accel-Redirect: {location}", *headers)


@pytest.mark.parametrize(
    "authorization", [f"Bearer {KEY}", f"bearer  {KEY}", f"Token {KEY}", f"Bearer {GENERATED_KEY}"]
)
@pytest.mark.parametrize(("path", "header"), [("/header", f"X-API-Key: {KEY}"), (f"/query?key={KEY}", "X-Other: 1")])
def test_api_key_is_removed_from_every_place(gateway: Gateway, path: str, header: str, authorization: str) -> None:
    request = forwarded(gateway, path, header, f"Authorization: {authorization}")
    assert "-key" not in f"{request.target} {list(request.fields)}".lower()


def test_token_for_the_upstream_is_kept_beside_an_api_key(gateway: Gateway) -> None:
    request = forwarded(gateway, "/header", f"X-API-Key: {KEY}", "Authorization: Bearer for-the-app")
    assert request["authorization"] == "Bearer for-the-app"


@pytest.mark.parametrize("path", ["/forwarded", "/both"])
def test_forwarded_api_key_stays_in_both_places(gateway: Gateway, path: str) -> None:
    request = forwarded(gateway, path, f"X-API-Key: {GENERATED_KEY}", f"Authorization: Bearer {GENERATED_KEY}")
    assert (request["x-api-key"], request["authorization"]) == (GENERATED_KEY, f"Bearer {GENERATED_KEY}")


def test_error_page_of_another_upstream_gets_no_credentials(gateway: Gateway) -> None:
    response = gateway.request(get("/down", *SESSION))
    assert response.status == 502
    assert b"/store/page" in response.body and b"secret" not in response.body


def test_download_from_another_upstream_gets_no_credentials(gateway: Gateway) -> None:
    request = download(gateway, "/forwarded", "/store/file", f"X-API-Key: {KEY}", *SESSION)
    assert request.target == "/store/file"
    assert "secret" not in str(list(request.fields)) and KEY not in str(list(request.fields))


def test_download_from_the_same_upstream_keeps_the_session(gateway: Gateway) -> None:
    request = download(gateway, "/app", "/same/file", *SESSION)
    assert (request["cookie"], request["authorization"]) == ("sessionid=secret", "Token secret")


def test_second_route_still_verifies_the_credential_that_it_does_not_forward(gateway: Gateway) -> None:
    request = download(gateway, "/app", "/checked/file", f"Authorization: Bearer {KEY}")
    assert request.target == "/checked/file" and request["authorization"] is None


def test_second_route_can_ask_for_a_credential(gateway: Gateway) -> None:
    request = download(gateway, "/app", "/passed/file", *SESSION)
    assert (request["cookie"], request["authorization"]) == ("sessionid=secret", None)
