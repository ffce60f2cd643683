"""Interpretation of token introspection responses (RFC 7662)."""

import json
from typing import Any
from urllib.parse import parse_qs

import pytest

from fastcore._internal.jwt import CredentialError
from fastcore_services.gateway.auth.introspection import Introspector
from fastcore_services.gateway.config.auth import Introspection
from tests.support.tokens import NOW


def make_introspector(response: Any, **settings: Any) -> Introspector:
    def post(form: bytes) -> bytes:
        assert parse_qs(form.decode()) == {"token": ["to+k/en=="], "token_type_hint": ["access_token"]}
        if isinstance(response, Exception):
            raise response
        return response if isinstance(response, bytes) else json.dumps(response).encode()

    return Introspector(
        Introspection(url="https://as.test/introspect", client_id="gw", client_secret="s", **settings), post
    )


def reason(response: Any, **settings: Any) -> str:
    try:
        make_introspector(response, **settings).verify(b"to+k/en==", NOW)
    except CredentialError as refused:
        return refused.reason
    return "ok"


GOOD = {"active": True, "sub": "alice", "scope": "read write", "jti": "1", "iat": NOW - 5}


def test_active_token_is_valid_until_exp_or_cache_ttl() -> None:
    identity = make_introspector(GOOD).verify(b"to+k/en==", NOW)
    assert (identity.subject, identity.scopes, identity.jti, identity.issued) == (
        "alice",
        {"read", "write"},
        "1",
        NOW - 5,
    )
    assert identity.expires == NOW + 60
    assert make_introspector({**GOOD, "exp": NOW + 5}).verify(b"to+k/en==", NOW).expires == NOW + 5
    assert make_introspector({**GOOD, "exp": NOW + 500}, cache_ttl="1s").verify(b"to+k/en==", NOW).expires == NOW + 1


@pytest.mark.parametrize(
    ("response", "expected"),
    [
        ({"active": False}, "inactive"),
        ({**GOOD, "active": "true"}, "inactive"),
        ({**GOOD, "active": 1}, "inactive"),
        ({"sub": "alice"}, "inactive"),
        ({"active": True}, "claim"),
        ({**GOOD, "sub": 1}, "claim"),
        ({**GOOD, "jti": 1}, "claim"),
        ({**GOOD, "exp": NOW}, "expired"),
        ({**GOOD, "exp": "never"}, "malformed"),
        ({**GOOD, "nbf": NOW + 1}, "early"),
        (b"", "unavailable"),
        (b"[]", "unavailable"),
        (b'{"active":false,"active":true,"sub":"alice"}', "unavailable"),
        (OSError("refused"), "unavailable"),
        (TimeoutError("late"), "unavailable"),
    ],
)
def test_inactive_or_invalid_introspection_response_is_rejected(response: Any, expected: str) -> None:
    assert reason(response) == expected


def test_issuer_and_audience_are_checked_when_configured() -> None:
    assert reason({**GOOD, "iss": "i", "aud": ["x", "api"]}, issuer="i", audience="api") == "ok"
    assert reason(GOOD, issuer="i") == "issuer"
    assert reason({**GOOD, "iss": ["i"]}, issuer="i") == "issuer"
    assert reason({**GOOD, "aud": "x"}, audience="api") == "audience"


@pytest.mark.parametrize("field", ["token_type", "token_use", "token_usage", "typ"])
def test_response_that_describes_a_refresh_token_is_rejected(field: str) -> None:
    kinds = "refresh_token", "Refresh", "Offline", "access_token", "Bearer"
    assert [reason({**GOOD, field: kind}) for kind in kinds] == ["kind"] * 3 + ["ok"] * 2


def test_required_claims_reject_a_refresh_token_without_a_type() -> None:
    required = {"token_type": "Bearer"}
    assert reason(GOOD, required_claims=required) == "claim"
    assert reason(GOOD | required, required_claims=required) == "ok"


@pytest.mark.parametrize("binding", [{"cnf": {"x5t#S256": "thumbprint"}}, {"token_type": "DPoP"}])
def test_bound_token_is_not_accepted_as_a_bearer_token(binding: dict[str, Any]) -> None:
    assert reason(GOOD | binding) == "claim"
    assert reason(GOOD | binding, allow_bound_tokens=True) == "ok"
