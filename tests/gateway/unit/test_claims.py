"""Validation of claims and API keys, and their conversion to headers (RFC 7519; RFC 8725, sections 3.8 to 3.12)."""

import hashlib
import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fastcore._internal.jwt import CredentialError
from fastcore_services.gateway.auth.api_key_verifier import ApiKeyVerifier
from fastcore_services.gateway.auth.verification import header_lines, subject_bytes
from fastcore_services.gateway.config.auth import ApiKeys
from tests.gateway.support.verifiers import accepted, jwt_verifier, reason
from tests.support.tokens import ISSUER, NOW, claims, raw, token

HEADER = b'{"alg":"HS256"}'


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"iss": None}, "issuer"),
        ({"iss": "https://issuer.test/"}, "issuer"),
        ({"iss": "https://ISSUER.test"}, "issuer"),
        ({"iss": [ISSUER]}, "issuer"),
        ({"iss": "https://mallory.test"}, "issuer"),
        ({"aud": None}, "audience"),
        ({"aud": "other"}, "audience"),
        ({"aud": []}, "audience"),
        ({"aud": ["other", 1]}, "audience"),
        ({"aud": ["api", 1]}, "audience"),
        ({"aud": {"api": 1}}, "audience"),
        ({"aud": "api "}, "audience"),
        ({"exp": None}, "claim"),
        ({"exp": NOW - 30}, "expired"),
        ({"exp": 0}, "expired"),
        ({"exp": -1e300}, "expired"),
        ({"exp": str(int(NOW + 600))}, "malformed"),
        ({"exp": True}, "malformed"),
        ({"exp": [NOW + 600]}, "malformed"),
        ({"nbf": NOW + 31}, "early"),
        ({"nbf": "0"}, "malformed"),
        ({"nbf": False}, "malformed"),
        ({"iat": NOW + 31}, "early"),
        ({"iat": {}}, "malformed"),
        ({"sub": None}, "claim"),
        ({"sub": ""}, "claim"),
        ({"sub": ["alice"]}, "claim"),
        ({"sub": True}, "claim"),
        ({"jti": 1}, "claim"),
    ],
)
def test_invalid_claim_is_rejected_with_reason(changes: dict[str, Any], expected: str) -> None:
    assert reason(token(**changes)) == expected


@pytest.mark.parametrize("value", ["1e999", "-1e999", "1" + "0" * 400, "null"])
def test_infinite_or_null_exp_is_malformed(value: str) -> None:
    payload = json.dumps(claims(exp=None)).encode()[:-1] + f',"exp":{value}}}'.encode()
    assert reason(raw(HEADER, payload)) == "malformed"


@pytest.mark.parametrize(
    "changes",
    [
        {"exp": NOW - 29},  # within the leeway
        {"exp": NOW + 0.5},
        {"exp": int(NOW) + 10**15},
        {"nbf": NOW + 29, "iat": NOW + 29},
        {"aud": ["other", "api"]},
        {"sub": 42},
    ],
)
def test_valid_edge_case_claims_are_accepted(changes: dict[str, Any]) -> None:
    assert reason(token(**changes)) == "ok"


def test_audience_check_can_be_disabled_or_accept_several_values() -> None:
    assert reason(token(aud=None), jwt_verifier(audience=[])) == "ok"
    assert reason(token(aud="other"), jwt_verifier(audience=["a", "other"])) == "ok"


def test_required_claims_must_be_present_and_match() -> None:
    verifier = jwt_verifier(
        required_claims={"tenant": "a", "level": [1, 2], "realm.roles": "admin", "email": None, "ok": True}
    )
    good = {"tenant": "a", "level": 2, "realm": {"roles": ["user", "admin"]}, "email": "a@b", "ok": True}
    assert reason(token(**good), verifier) == "ok"
    for name, value in (("tenant", "b"), ("tenant", ["b"]), ("level", True), ("level", "1"), ("realm", {}), ("realm", 1),
                        ("email", None), ("ok", 1)):  # fmt: skip
        assert reason(token(**{**good, name: value}), verifier) == "claim", (name, value)


def test_typ_header_must_match_configured_type() -> None:
    """RFC 8725, 3.11: "Use Explicit Typing"."""
    verifier = jwt_verifier(type="at+jwt")
    for typ in ("at+jwt", "AT+JWT", "application/at+jwt"):
        assert reason(token(header={"typ": typ}), verifier) == "ok"
    for header in ({}, {"typ": "JWT"}, {"typ": ""}, {"typ": "at+jwt "}):
        assert reason(token(header=header), verifier) == "claim"


def test_scopes_are_parsed_from_string_or_list() -> None:
    assert accepted(token(scope="a  b")).scopes == {"a", "b"}
    assert accepted(token(scope=["a", "b", 1])).scopes == {"a", "b"}
    assert accepted(token(scope=7)).scopes == frozenset()
    assert accepted(token(scp=["a"], scope="b"), jwt_verifier(scopes="scp")).scopes == {"a"}


def test_expiry_time_includes_leeway() -> None:
    assert accepted(token(exp=NOW + 5)).expires == NOW + 35


# --- Identity headers -------------------------------------------------------------------------------------------------


def test_claims_are_formatted_as_headers() -> None:
    encoded = header_lines(
        {"X-User": "sub", "X-Roles": "realm.roles", "X-No": "missing", "X-Ok": "ok", "X-N": "n", "X-O": "realm"},
        {"sub": "a", "realm": {"roles": ["x", "y,z", 1]}, "ok": True, "n": 1.5},
    )
    assert encoded == b"X-User: a\r\nX-Roles: x,y%2Cz,1\r\nX-Ok: true\r\nX-N: 1.5\r\n"


@given(st.text(max_size=300))
def test_claim_value_cannot_inject_header_lines(text: str) -> None:
    try:
        encoded = header_lines({"X-User": "sub"}, {"sub": text})
    except CredentialError:
        return
    assert encoded.startswith(b"X-User: ") and encoded.endswith(b"\r\n")
    assert all(0x20 <= byte < 0x7F for byte in encoded[:-2])


def test_different_sub_claims_stay_different_after_percent_encoding() -> None:
    encoded = [subject_bytes(text) for text in ("a", " a", "a ", "  a", "%20a", " ", "a b")]
    assert len(set(encoded)) == len(encoded)
    assert encoded[1:3] == [b"%20a", b"a%20"] and encoded[6] == b"a b"
    assert all(text == text.strip() and text for text in encoded)


def test_oversized_or_unencodable_claim_is_rejected() -> None:
    with pytest.raises(CredentialError):
        header_lines({"X-A": "a"}, {"a": "x" * 17_000})
    with pytest.raises(CredentialError):
        subject_bytes("x" * 257)
    with pytest.raises(CredentialError):
        header_lines({"X-A": "a"}, {"a": "\ud800"})
    with pytest.raises(CredentialError):
        header_lines({"X-A": "a"}, {"a": [["\ud800"]]})


# --- API keys ---------------------------------------------------------------------------------------------------------


def test_api_key_is_looked_up_by_sha256() -> None:
    digest = hashlib.sha256(b"fc_key").hexdigest()
    verifier = ApiKeyVerifier(
        ApiKeys(header="X-API-Key", keys=[{"sha256": digest.upper(), "subject": "bob", "scopes": "read,write"}])
    )
    identity = verifier.verify(b"fc_key", NOW)
    assert (identity.subject, identity.scopes, dict(identity.claims)) == (
        "bob", {"read", "write"}, {"sub": "bob", "scope": "read write"},
    )  # fmt: skip
    for invalid in (b"", b"fc_kez", b"FC_KEY", b"fc_key ", digest.encode(), bytes.fromhex(digest)):
        with pytest.raises(CredentialError) as refused:
            verifier.verify(invalid, NOW)
        assert refused.value.reason == "unknown"


@pytest.mark.parametrize("method", ["jkt", "x5t#S256"])
def test_bound_token_is_not_accepted_as_a_bearer_token(method: str) -> None:
    bound = token(cnf={method: "thumbprint"})
    assert reason(bound, jwt_verifier()) == "claim"
    assert reason(bound, jwt_verifier(allow_bound_tokens=True)) == "ok"
