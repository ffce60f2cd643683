"""The shared-memory revocation table: matching, expiry and behaviour when full."""

import hashlib

import pytest

from fastcore.sharedcache import SharedCache
from fastcore_services.gateway.auth import revocations
from fastcore_services.gateway.auth.revocations import Revocations, TableFullError
from fastcore_services.gateway.auth.verification import tag, token_tag
from tests.gateway.support.locked_table import LockedTable
from tests.support.tokens import b64, private, token


def make_revocations(capacity: int = 1 << 17) -> Revocations:
    index = SharedCache(capacity=revocations.INDEX_MEMORY, shards=1, tag_slots=1)
    return Revocations(SharedCache(capacity=capacity, shards=1, tag_slots=1), index)


def test_revocations_of_different_token_ids_subjects_tokens_or_providers_have_distinct_lookup_keys() -> None:
    marks = {tag(kind, name, value) for kind in ("jti", "sub", "token") for name in ("a", "b") for value in ("x", "y")}
    assert len(marks) == 12
    # This collision is harmless: provider names cannot contain NUL.
    assert tag("jti", "a", "b\0c") == tag("jti", "a\0b", "c")


def test_revoking_one_token_does_not_revoke_other_tokens() -> None:
    revoked = make_revocations()
    revoked.add(token_tag(b"key"), 60)
    subject = tag("sub", "p", "alice")
    assert revoked.covers([token_tag(b"key")], [subject], None)
    assert not revoked.covers([token_tag(b"other"), tag("jti", "p", "1")], [subject], None)


def test_subject_revocation_does_not_cover_tokens_issued_later() -> None:
    revoked = make_revocations()
    subject = tag("sub", "p", "alice")
    revoked.add(subject, 60, now=1000.5)
    assert revoked.covers([], [subject], 1000.0)
    assert revoked.covers([], [subject], None)
    assert not revoked.covers([], [subject], 1001.0)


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


def test_adding_to_a_full_revocation_table_raises_and_evicts_nothing() -> None:
    revoked = make_revocations(1 << 17)
    marks = [tag("jti", "p", str(number)) for number in range(1000)]
    added = []
    with pytest.raises(TableFullError):
        for mark in marks:
            revoked.add(mark, 60)
            added.append(mark)
    assert 200 < len(added) < 256
    assert all(revoked.covers([mark], [], None) for mark in added)


def test_space_of_expired_revocations_is_reused() -> None:
    revoked = make_revocations(1 << 17)
    for number in range(1000):
        revoked.add(tag("jti", "p", str(number)), 1e-6)
    assert len(revoked) < 256


def test_revocation_can_be_extended_while_the_table_is_full() -> None:
    revoked = make_revocations()
    with pytest.raises(TableFullError):
        for number in range(1000):
            revoked.add(b"%d" % number, 60, now=1000.0)
    revoked.add(b"0", 60, now=2000.0)
    assert revoked.covers([], [b"0"], 1500.0)


def test_revoking_fails_while_the_table_is_locked_and_keeps_the_earlier_revocation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(revocations, "LOCK_SECONDS", 0.0)
    revoked = make_revocations()
    revoked.add(b"earlier", 60)
    revoked._table = LockedTable(revoked._table)  # type: ignore[assignment]
    for mark in (b"earlier", b"new"):
        with pytest.raises(revocations.TableBusyError):
            revoked.add(mark, 60)
    assert revoked.covers([b"earlier"], [], None)
