"""The gateway and the real-time server refuse a token that its issuer marks as something else than an access token."""

import json
import time
from collections.abc import Callable
from typing import Any

import pytest

from fastcore._internal.jwt import CredentialError, KeySet
from fastcore_services.common.jwt.config import static_keys
from fastcore_services.gateway.auth.introspection import Introspector
from fastcore_services.gateway.auth.verification import JwtVerifier
from fastcore_services.gateway.config.auth import Introspection, Jwt
from fastcore_services.realtime.config.settings import Tokens
from fastcore_services.realtime.tokens import TokenVerifier
from tests.support.processes import ROOT
from tests.support.tokens import SECRET, raw

KEYCLOAK = json.loads((ROOT / "tests/support/keycloak_tokens.json").read_text())
"""The header, the claims and the introspection response of each token of Keycloak 26.7.3 for the client `orders`."""
KEYS = [{"alg": "HS256", "key": SECRET.decode()}]

Members = dict[str, Any]
Verify = Callable[..., object]


def sign(header: Members, claims: Members) -> bytes:
    """Return a token that is valid now, with the test key instead of the issuer's."""
    now = int(time.time())
    header = header | {"alg": "HS256"}
    claims = {"sub": "ann"} | claims | {"iat": now, "exp": now + 600}
    return raw(json.dumps(header).encode(), json.dumps(claims).encode())


def gateway(token: bytes, **settings: Any) -> object:
    jwt = Jwt.model_validate({"issuer": [], "audience": [], "keys": KEYS, **settings})
    return JwtVerifier(jwt, KeySet(static_keys(jwt))).verify(token, time.time())


def realtime(token: bytes, **settings: Any) -> object:
    return TokenVerifier(Tokens.model_validate({"keys": KEYS, **settings}), "tokens").claims(token.decode())


def reason(verify: Verify, *arguments: Any, **settings: Any) -> str:
    try:
        verify(*arguments, **settings)
    except CredentialError as refused:
        return refused.reason
    return "ok"


both = pytest.mark.parametrize("verify", [gateway, realtime])


@both
@pytest.mark.parametrize(
    ("settings", "accepted"),
    [
        ({"audience": "orders"}, ["access"]),
        ({}, ["access without mapper", "access"]),
        ({"required_claims": {"typ": None}}, ["access without mapper", "access"]),
        ({"required_claims": {"typ": "ID"}}, ["ID"]),
        ({"required_claims": {"typ": ["Bearer", "ID"]}, "audience": "orders"}, ["access", "ID"]),
        ({"required_claims": {"typ": "Logout"}}, ["logout"]),
    ],
)
def test_only_the_access_tokens_of_keycloak_are_accepted_unless_others_are_required(
    verify: Verify, settings: Members, accepted: list[str]
) -> None:
    tokens = {name: sign(recorded["header"], recorded["claims"]) for name, recorded in KEYCLOAK.items()}
    assert [name for name, token in tokens.items() if reason(verify, token, **settings) == "ok"] == accepted


@pytest.mark.parametrize(("required", "accepted"), [({}, "access"), ({"typ": "ID"}, "ID")])
def test_introspection_refuses_the_id_token_that_keycloak_reports_as_active(required: Members, accepted: str) -> None:
    def introspect(recorded: Members) -> object:
        server = {"url": "https://keycloak.test", "client_id": "orders", "client_secret": "s"}
        settings = Introspection.model_validate(server | {"required_claims": required})
        response = json.dumps(recorded["introspection"]).encode()
        return Introspector(settings, lambda form: response).verify(b"token", recorded["claims"]["iat"])

    assert [name for name, recorded in KEYCLOAK.items() if reason(introspect, recorded) == "ok"] == [accepted]


@both
@pytest.mark.parametrize(
    ("header", "claims"),
    [
        ({"typ": "logout+jwt"}, {}),
        ({"typ": "application/SecEvent+JWT"}, {}),
        ({"typ": "dpop+jwt"}, {"typ": "Bearer"}),
        ({}, {"events": {"http://schemas.openid.net/event/backchannel-logout": {}}}),
        ({}, {"token_use": "id"}),
        ({}, {"token_type": "refresh"}),
        ({}, {"type": "refresh"}),
        ({}, {"tokenName": "id_token", "token_type": "Bearer"}),
        ({"typ": "at+jwt"}, {"typ": "Offline"}),
        ({}, {"at_hash": "x"}),
        ({}, {"c_hash": "x"}),
    ],
)
def test_token_that_is_marked_as_another_kind_is_refused(verify: Verify, header: Members, claims: Members) -> None:
    assert reason(verify, sign(header, claims)) == "kind"


@both
@pytest.mark.parametrize(
    ("header", "claims"),
    [
        ({"typ": "jwt"}, {}),
        ({"typ": "application/okta-internal-at+jwt"}, {}),
        ({"typ": "application/at+jwt"}, {"at_hash": "x"}),
        ({}, {"token_use": "access", "nonce": "x"}),
        ({}, {"type": "customer", "typ": ["ID"]}),
        ({}, {"events": {"concert": 1}}),
    ],
)
def test_access_token_and_unmarked_token_are_accepted(verify: Verify, header: Members, claims: Members) -> None:
    assert reason(verify, sign(header, claims)) == "ok"


@both
def test_requiring_one_kind_does_not_admit_another(verify: Verify) -> None:
    required = {"required_claims": {"at_hash": None}}
    assert reason(verify, sign({}, {"at_hash": "x"}), **required) == "ok"
    assert reason(verify, sign({}, {"at_hash": "x", "typ": "Refresh"}), **required) == "kind"
    assert reason(verify, sign({}, {}), **required) == "claim"


def test_gateway_accepts_the_type_header_that_it_requires() -> None:
    assert reason(gateway, sign({"typ": "session+jwt"}, {}), type="session+jwt") == "ok"
