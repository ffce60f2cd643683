"""Judges of tokens for tests, and their verdicts in one word."""

from typing import Any

from fastcore_services.common.jwt import jwk as keys
from fastcore_services.common.jwt.jws import CredentialError
from fastcore_services.gateway.auth.verifiers import Judgement, JwtJudge, KeysNeeded, StaticKeys
from fastcore_services.gateway.config.auth import Jwt
from tests.support.tokens import AUDIENCE, ISSUER, NOW, SECRET


def judge(*known: keys.Key, **settings: Any) -> JwtJudge:
    known = known or (keys.from_secret(SECRET, "HS256"),)
    return JwtJudge(Jwt(issuer=ISSUER, **{"audience": AUDIENCE, **settings}), StaticKeys(keys.KeySet(known)))


def reason(credential: bytes, by: JwtJudge | None = None, now: float = NOW) -> str:
    try:
        (by or judge()).judge(credential, now)
    except CredentialError as refused:
        return refused.reason
    except KeysNeeded:
        return "keys needed"
    return "ok"


def accepted(credential: bytes, by: JwtJudge | None = None) -> Judgement:
    return (by or judge()).judge(credential, NOW)
