"""The revocations in a gateway's replica: matching and expiry."""

import hashlib
import time
from pathlib import Path

import pytest

from fastcore.shm import Region
from fastcore_services.gateway.auth.verification import tag, token_tag
from fastcore_services.gateway.fleet.replica import Replica
from fastcore_services.gateway.store.records import Revocation
from tests.support.tokens import b64, private, token


@pytest.fixture
def replica(tmp_path: Path) -> Replica:
    return Replica(tmp_path / "replica.db", Region())


def revoke(replica: Replica, *marks: bytes, at: float = 1000.5, seconds: float = 60) -> None:
    replica.put_revocations([Revocation(mark.hex(), at, time.time() + seconds) for mark in marks])


def test_revocations_of_different_token_ids_subjects_tokens_or_providers_have_distinct_lookup_keys() -> None:
    marks = {tag(kind, name, value) for kind in ("jti", "sub", "token") for name in ("a", "b") for value in ("x", "y")}
    assert len(marks) == 12
    # This collision is harmless: provider names cannot contain NUL.
    assert tag("jti", "a", "b\0c") == tag("jti", "a\0b", "c")


def test_revoking_one_token_does_not_revoke_other_tokens(replica: Replica) -> None:
    revoke(replica, token_tag(b"key"))
    subject = tag("sub", "p", "alice")
    assert replica.is_revoked([token_tag(b"key")], [subject], None)
    assert replica.is_revoked([token_tag(b"key")], [subject], 2000.0), "the time of issue is irrelevant"
    assert not replica.is_revoked([token_tag(b"other"), tag("jti", "p", "1")], [subject], None)


def test_subject_revocation_does_not_cover_tokens_issued_later(replica: Replica) -> None:
    subject = tag("sub", "p", "alice")
    revoke(replica, subject, at=1000.5)
    assert replica.is_revoked([], [subject], 1000.0)
    assert replica.is_revoked([], [subject], None)
    assert not replica.is_revoked([], [subject], 1001.0)


def test_tag_keeps_the_format_of_saved_revocations() -> None:
    assert tag("sub", "é", "a\ud800") == b"sub" + hashlib.sha256(b"\xc3\xa9\0a\xed\xa0\x80").digest()


def test_ecdsa_signature_malleability_does_not_evade_revocation() -> None:
    """If (r, s) is a valid signature, so is (r, n - s). Both must give the same revocation tag."""
    from fastcore._internal.jwt import Token
    from fastcore_services.common.jwt import jwk
    from tests.gateway.support.verifiers import jwt_verifier, reason

    first = token("ES256")
    signature = Token(first).signature
    order = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
    s = order - int.from_bytes(signature[32:], "big")
    second = first.rpartition(b".")[0] + b"." + b64(signature[:32] + s.to_bytes(32, "big"))
    verifier = jwt_verifier(jwk.from_public(private("ES256").public_key(), "ES256"))
    assert first != second and reason(first, verifier) == reason(second, verifier) == "ok"
    assert token_tag(first) == token_tag(second) != token_tag(token("ES256", sub="bob"))


def test_expired_revocation_has_no_effect_and_is_dropped_by_the_next(replica: Replica) -> None:
    revoke(replica, b"expired", seconds=-1)
    assert not replica.is_revoked([b"expired"], [], None)
    revoke(replica, b"next")
    assert replica._reader.execute("SELECT mark FROM revocations").fetchall() == [(b"next",)]


def test_later_revocation_extends_an_earlier_one_but_never_shortens_it(replica: Replica) -> None:
    revoke(replica, b"subject", at=1000.0)
    revoke(replica, b"subject", at=2000.0, seconds=-1)
    revoke(replica, b"subject", at=1200.0)
    assert replica.is_revoked([], [b"subject"], 1500.0)
