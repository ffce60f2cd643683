"""A cached token is valid only while its key is in the current set."""

import json
import signal
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.issuers import Issuer, bearer, make_token, settings
from tests.support.tokens import ISSUER, SECRET, jwk, rsa_key, token
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

Start = Callable[..., Gateway]
RARELY = "jwks_refresh: 1h"


def status(gateway: Gateway, credential: str) -> int:
    return gateway.request(get("/token", bearer(credential))).status


def replace_workers(gateway: Gateway) -> None:
    old = gateway.worker
    gateway.process.send_signal(signal.SIGHUP)
    eventually(lambda: not Path(f"/proc/{old}").exists(), "the old worker has exited")


def test_new_worker_refuses_the_cached_token_of_a_withdrawn_key(
    start_gateway: Start, issuer: Issuer, upstream: RawUpstream
) -> None:
    issuer.keys.append(jwk(rsa_key(1), kid="b"))
    gateway = start_gateway(settings(issuer, upstream, jwt=RARELY))
    stolen = make_token(0, "a")
    other = make_token(1, "b")
    # The first request may wait for the keys, and its result then takes another path into the cache.
    assert (status(gateway, other), status(gateway, stolen)) == (200, 200)
    del issuer.keys[0]
    replace_workers(gateway)
    assert (status(gateway, stolen), status(gateway, other)) == (401, 200)


def test_token_that_caused_its_key_to_be_fetched_is_refused_when_the_earlier_set_returns(
    start_gateway: Start, issuer: Issuer, upstream: RawUpstream
) -> None:
    gateway = start_gateway(settings(issuer, upstream, jwt="jwks_refresh: 1m"))
    assert status(gateway, make_token(0, "a")) == 200
    fetched = gateway.get("/auth")[1][0]["fetches"]
    eventually(lambda: gateway.get("/auth")[1][0]["age_seconds"] > 1.1, "an unknown key may cause a fetch")
    issuer.keys.append(jwk(rsa_key(1), kid="b"))
    stolen = make_token(1, "b")
    assert status(gateway, stolen) == 200 and issuer.fetches > fetched
    del issuer.keys[1]
    replace_workers(gateway)
    assert status(gateway, stolen) == 401


def test_new_worker_accepts_cached_tokens_while_the_issuer_is_down(
    start_gateway: Start, issuer: Issuer, upstream: RawUpstream
) -> None:
    gateway = start_gateway(settings(issuer, upstream, jwt=RARELY))
    cached = make_token()
    assert status(gateway, cached) == 200
    issuer.mode = "fail"
    replace_workers(gateway)
    eventually(lambda: gateway.get("/auth")[1][0]["failures"], "the new worker has asked the issuer")
    assert (status(gateway, cached), status(gateway, make_token(jti="new"))) == (200, 503)


def test_withdrawal_of_the_last_key_refuses_its_cached_tokens(
    start_gateway: Start, issuer: Issuer, upstream: RawUpstream
) -> None:
    gateway = start_gateway(settings(issuer, upstream, jwt="jwks_refresh: 300ms"))
    cached = make_token()
    assert status(gateway, cached) == 200
    issuer.keys = []
    gateway.wait_log("the JWK Set has no usable key")
    assert status(gateway, cached) == 503


@pytest.mark.parametrize("source", ["keys", "jwks_file"])
def test_reload_that_replaces_a_configured_key_refuses_its_cached_tokens(
    start_gateway: Start, tmp_path: Path, source: str
) -> None:
    file = tmp_path / "key"
    if source == "keys":
        setting = f"keys: [{{alg: HS256, key: '${{file:{file}}}'}}]"
        contents = ["1" * len(SECRET), "2" * len(SECRET)]
        cached = token("HS256", contents[0].encode(), exp=time.time() + 600).decode()
    else:
        setting = f"jwks_file: {file}"
        contents = [json.dumps({"keys": [jwk(rsa_key(number), kid="a")]}) for number in (0, 1)]
        cached = make_token()
    file.write_text(contents[0])
    gateway = start_gateway(
        f"auth: {{providers: {{p: {{jwt: {{issuer: '{ISSUER}', audience: api, {setting}}}}}}}}}\n"
        "routes: [{path: /, respond: ok, auth: p}]"
    )
    assert status(gateway, cached) == 200
    file.write_text(contents[1])
    replace_workers(gateway)
    assert status(gateway, cached) == 401
