"""JWKS fetching from an issuer that rotates keys, fails or hangs, and token introspection."""

import base64
import threading
import time
from collections.abc import Callable
from pathlib import Path

from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.issuers import (
    KEY,
    Issuer,
    auth_metrics,
    bearer,
    last_request,
    make_token,
    revoke,
    send_tagged,
    settings,
)
from tests.support.tokens import jwk, rsa_key
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually


def test_jwks_rotation_accepts_new_key_and_rejects_removed_key(
    start_gateway: Callable[..., Gateway], issuer: Issuer, upstream: RawUpstream
) -> None:
    gateway = start_gateway(settings(issuer, upstream, jwt="jwks_refresh: 200ms"), workers=2)
    old = bearer(make_token())
    new = bearer(make_token(1, "b"))
    assert send_tagged(gateway, "/token", old).status == 200
    assert send_tagged(gateway, "/token", new).status == 401
    issuer.keys = [jwk(rsa_key(0), kid="a"), jwk(rsa_key(1), kid="b")]
    eventually(lambda: send_tagged(gateway, "/token", bearer(make_token(1, "b", jti=str(time.time())))).status == 200)
    assert send_tagged(gateway, "/token", old).status == 200
    issuer.keys = [jwk(rsa_key(1), kid="b")]
    # Once both workers see that the key was removed, they reject its tokens, including cached ones.
    eventually(lambda: [send_tagged(gateway, "/token", old).status for _ in range(8)] == [401] * 8)
    assert send_tagged(gateway, "/token", bearer(make_token(1, "b"))).status == 200


def test_unknown_kid_triggers_jwks_fetch(
    start_gateway: Callable[..., Gateway], issuer: Issuer, upstream: RawUpstream
) -> None:
    gateway = start_gateway(settings(issuer, upstream, jwt="jwks_refresh: 1m"))
    assert send_tagged(gateway, "/token", bearer(make_token())).status == 200
    issuer.keys.append(jwk(rsa_key(1), kid="b"))
    before = issuer.fetches
    threading.Event().wait(1.01)  # The minimum time between fetches is a sixtieth of jwks_refresh.
    assert send_tagged(gateway, "/token", bearer(make_token(1, "b"))).status == 200
    assert issuer.fetches == before + 1


def test_jwks_fetches_for_unknown_kids_are_rate_limited(
    start_gateway: Callable[..., Gateway], issuer: Issuer, upstream: RawUpstream
) -> None:
    started = time.monotonic()
    gateway = start_gateway(settings(issuer, upstream, jwt=""), workers=2)
    eventually(lambda: issuer.fetches >= 2)
    for number in range(30):
        assert send_tagged(gateway, "/token", bearer(make_token(0, f"made-up-{number}"))).status == 401
    assert issuer.fetches <= 2 * (1 + (time.monotonic() - started) // 10)  # Once per worker in 10 seconds.
    assert auth_metrics(gateway)['auth_refused_total{reason="unknown_key"}'] == 30


def test_previous_keys_stay_in_use_while_jwks_fetch_fails(
    start_gateway: Callable[..., Gateway], issuer: Issuer, upstream: RawUpstream
) -> None:
    gateway = start_gateway(settings(issuer, upstream, jwt="jwks_refresh: 100ms"))
    assert send_tagged(gateway, "/token", bearer(make_token())).status == 200
    issuer.mode = "fail"
    gateway.wait_log("the previous keys stay in use")
    assert send_tagged(gateway, "/token", bearer(make_token(jti="never seen"))).status == 200
    response = send_tagged(
        gateway, "/token", bearer(make_token(1, "b"))
    )  # The issuer may have added this key, so the gateway cannot call the token invalid.
    assert (
        response.status == 503
        and response["retry-after"] == "1"
        and response.problem["type"].endswith("auth-unavailable")
    )
    provider = gateway.get("/auth")[1][0]
    assert "500" in provider["error"] and provider["keys"] == [{"kid": "a", "alg": "RS256"}]
    issuer.mode = "ok"
    gateway.wait_log("keys can be fetched again")


def test_hanging_issuer_does_not_block_other_requests(
    start_gateway: Callable[..., Gateway], issuer: Issuer, upstream: RawUpstream
) -> None:
    issuer.mode = "hang"
    gateway = start_gateway(settings(issuer, upstream))
    with gateway.connect() as parked:
        parked.send(get("/token", bearer(make_token())))
        eventually(lambda: gateway.metrics()["auth_parked_total"] == 1)
        for _ in range(20):
            assert send_tagged(gateway, "/open").status == 200
            assert send_tagged(gateway, "/either", f"X-API-Key: {KEY}").status == 200
        assert parked.pending() == b""
        issuer.release()
        assert parked.read_response().status == 200


def test_token_gets_503_until_first_jwks_fetch_succeeds(
    start_gateway: Callable[..., Gateway], issuer: Issuer, upstream: RawUpstream
) -> None:
    issuer.mode = "hang"
    gateway = start_gateway(settings(issuer, upstream, jwt="jwks_refresh: 6s, jwks_timeout: 300ms"))
    response = send_tagged(gateway, "/token", bearer(make_token()))
    assert response.status == 503 and response["www-authenticate"] is None
    issuer.release()
    eventually(lambda: send_tagged(gateway, "/token", bearer(make_token())).status == 200)


def test_introspection_results_are_cached_but_server_errors_are_not(
    start_gateway: Callable[..., Gateway], issuer: Issuer, upstream: RawUpstream, tmp_path: Path
) -> None:
    (tmp_path / "secret").write_text("s:cret\n")
    text = settings(issuer, upstream, more="- {path: /opaque, upstream: u, auth: {providers: opaque, scopes: read}}")
    provider = f"{{url: '{issuer.url}', client_id: gw, client_secret: '${{file:{tmp_path / 'secret'}}}'}}"
    text = text.replace(
        "  providers:\n", f"  providers:\n    opaque: {{introspection: {provider}, headers: {{X-User: sub}}}}\n", 1
    )
    gateway = start_gateway(text, workers=2)
    for _ in range(20):
        assert send_tagged(gateway, "/opaque", bearer("opaque+token/1==")).status == 200
    assert issuer.introspection_requests == [
        (
            "Basic " + base64.b64encode(b"gw:s%3Acret").decode(),
            b"token=opaque%2Btoken%2F1%3D%3D&token_type_hint=access_token",
        )
    ]
    assert "\r\nX-User: alice\r\n" in last_request(upstream)
    issuer.introspection_response = {"active": False}
    for _ in range(5):
        response = send_tagged(gateway, "/opaque", bearer("other"))
        assert response.status == 401 and "not active" in response.problem["detail"]
    assert len(issuer.introspection_requests) == 2
    issuer.mode = "fail"
    assert send_tagged(gateway, "/opaque", bearer("third")).status == 503
    issuer.mode = "ok"
    issuer.introspection_response = {"active": True, "sub": "bob"}
    assert send_tagged(gateway, "/opaque", bearer("third")).status == 403  # The earlier 503 was not cached.
    assert revoke(gateway, token="opaque+token/1==")[0] == 200
    assert send_tagged(gateway, "/opaque", bearer("opaque+token/1==")).status == 401
