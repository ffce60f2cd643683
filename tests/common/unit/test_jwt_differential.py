"""The compiled JWT verifier and the reference in plain Python agree on every token, under each service's policy.

Most tokens are mutated as JSON text and then signed, because a mutation of their bytes rarely passes the signature.
"""

import functools
import json
import os
import random
import struct
import time
from collections import Counter
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ed448

from fastcore._internal.jwt import CredentialError, KeySet, json_object
from fastcore._internal.proxy import REASONS
from fastcore.metrics import Metrics
from fastcore.sharedcache import SharedCache
from fastcore.shm import Region
from fastcore_services.common.jwt.config import static_keys
from fastcore_services.common.jwt.jwk import ALGORITHMS
from fastcore_services.gateway.auth.demands import Demands
from fastcore_services.gateway.auth.verification import NEVER, CachingVerifier, JwtVerifier
from fastcore_services.gateway.config.auth import Provider
from fastcore_services.realtime.config.settings import Tokens
from fastcore_services.realtime.core.codes import CommandError
from fastcore_services.realtime.tokens import TokenVerifier
from tests.support.jwt_reference import gateway, keys, parser, realtime
from tests.support.tokens import AUDIENCE, ISSUER, SECRET, b64, pem, private, sign

# The short run is repeatable. The long one explores, and a failure prints its token.
RUNS = [pytest.param(0, 2_500, id="short"), pytest.param(None, 100_000, id="long", marks=pytest.mark.full)]

NAMES = ["iss", "aud", "exp", "nbf", "iat", "sub", "jti", "scope", "scp", "cnf", "token_type", "realm", "realm.roles",
         "roles", "tenant", "id", "x", "", "é", "expire_at", "subs", "alg", "kid", "typ", "crit", "b64", "enc", "zip"]  # fmt: skip
TEXTS = [ISSUER, AUDIENCE, "other", "alice", "read", "read write", " read  admin ", "admin", "DPoP", "a,b", "100%", " ", "",
         "é", "\U0001f600", "\ud800", "\udc00\ud800", "\0", "a\r\nb", "\x7f", "\u2028", '"', "\\", "x" * 256, "é" * 257,
         "y" * 9000, "none", "NoNe", "HS256", "RS256", "JWT", "at+jwt", "application/AT+JWT"]  # fmt: skip
SCALARS = ["null", "true", "false", "0", "-0", "-0.0", "1", "1.0", "2", "-7", "1e2", "1E+2", "1.5e-300", "1e300", "1e999",
           "-1e999", "9" * 18, "9" * 19, "18446744073709551616", "1" + "0" * 400, "9" * 4300, "[]", "{}"]  # fmt: skip
INVALID = ["NaN", "Infinity", "-Infinity", "01", "+1", "1.", ".5", "1e", "-", "0x10", "1_0", "\u0661", "tru", "nulll", "",
           "9" * 4301, "[1,]", "[,1]", "[1 2]", '{"a":1,}', "{1:1}", '{"a"}', '"\\x"', '"\\u12"', '"\t"', "'a'", '1"a"',
           "[" * 5000 + "]" * 5000]  # fmt: skip
BYTES = [*(bytes([byte]) for byte in b'\0\x0b\x0c\x1f\x7f\x80\xff{}[]:,"\\ \n.=+/-_A0e'), b"\xef\xbb\xbf", b"\xc2\xa0",
         b"\xed\xa0\x80", b"\xc0\xaf", b""]  # fmt: skip

POLICIES: list[dict[str, Any]] = [
    {"issuer": [ISSUER], "audience": [AUDIENCE]},
    {"issuer": [], "audience": [], "leeway": "0s", "allow_bound_tokens": True, "scopes": "scp"},
    {"issuer": [ISSUER, "é"], "audience": ["other", AUDIENCE], "leeway": "5m", "type": "at+jwt", "subject": "realm.id"},
    {"issuer": [], "audience": [AUDIENCE], "required_claims": {"realm.roles": ["admin", 1, True], "tenant": None}},
]
HEADERS = {"X-User": "sub", "X-Roles": "realm.roles", "X-Any": "x", "X-Tenant": "tenant"}
RULES = [("realm.roles", ("admin", 2)), ("scope", ("write",)), ("scp", ()), ("x", (True, 1, "")), ("tenant", ())]
DEMANDS = Demands(
    {scope: bit for bit, scope in enumerate(["read", "write", "admin", "alice"])},
    {repr(rule): (bit, *rule) for bit, rule in enumerate(RULES, 4)},
    ("aud", "roles"),
)


@functools.cache
def signers() -> list[tuple[str, str | None, Any]]:
    """Return the algorithm, key ID and private key of each configured key."""
    named = [(alg, alg, SECRET if alg.startswith("HS") else private(alg)) for alg in ALGORITHMS]
    crowd = [("HS384", str(number), SECRET + b"%d" % number) for number in range(4)]
    return [("HS256", None, SECRET[::-1]), *named, *crowd, ("EdDSA", "Ed448", ed448.Ed448PrivateKey.generate())]


def key_settings() -> list[dict[str, Any]]:
    return [
        {"alg": alg, "kid": kid, "key": (key if isinstance(key, bytes) else pem(key)).decode()}
        for alg, kid, key in signers()
    ]


def reference_keys() -> keys.KeySet:
    return keys.KeySet(
        keys.Key(alg, kid, key if isinstance(key, bytes) else key.public_key()) for alg, kid, key in signers()
    )


class Generator:
    """Generates tokens that are valid or nearly so."""

    def __init__(self, seed: int | None):
        self.random = random.Random(seed)

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def string(self, text: str) -> str:
        if text and self.chance(0.1):
            at = self.random.randrange(len(text))
            return json.dumps(text[:at])[:-1] + f"\\u{ord(text[at]) & 0xFFFF:04X}" + json.dumps(text[at + 1 :])[1:]
        return json.dumps(text, ensure_ascii=self.chance(0.6))

    def date(self) -> str:
        """Return a time that is at least 10 s from each limit, so that the clock's progress does not matter."""
        seconds = time.time() + self.random.choice([15, 60, 280, 400, 90_000]) * self.random.choice([1, -1])
        return self.random.choice([str(int(seconds)), str(seconds), f"{seconds:.12e}"])

    def value(self, depth: int = 0) -> str:
        kind = self.random.choices(range(7), [30, 20, 10, 12 * (depth < 3), 12 * (depth < 3), 1, 4])[0]
        if kind == 3:
            return "[" + ",".join(self.value(depth + 1) for _ in range(self.random.randrange(4))) + "]"
        if kind == 4:
            return self.object({}, depth + 1)
        if kind == 5:  # The limit of the nesting is that of the interpreter's stack, so this stays away from it.
            return "[" * 150 + self.value(3) + "]" * 150
        if kind == 0:
            return self.string(self.random.choice(TEXTS))
        return self.date() if kind == 2 else self.random.choice(SCALARS if kind == 1 else INVALID)

    def object(self, usual: dict[str, Any], depth: int = 0, changes: int = 3) -> str:
        members = [(name, json.dumps(value)) for name, value in usual.items() if not self.chance(0.02)]
        for _ in range(self.random.randrange(changes + 1)):
            name = self.random.choice(NAMES)
            members = [each for each in members if each[0] != name or self.chance(0.05)]
            is_date = name in ("exp", "nbf", "iat") and self.chance(0.7)
            members.append((name, self.date() if is_date else self.value(depth)))
        self.random.shuffle(members)
        space = self.random.choice(["", "", " ", "\r\n\t"])
        pairs = (f"{space}{self.string(name)}{space}:{space}{value}{space}" for name, value in members)
        return f"{space}{{{','.join(pairs)}{space}}}{space}"

    def damage(self, data: bytes, probability: float) -> bytes:
        while self.chance(probability):
            at = self.random.choice([0, len(data), *(self.random.randrange(len(data) + 1) for _ in range(8))])
            data = data[:at] + self.random.choice(BYTES) + data[at + self.random.choice([0, 1, 1, 2, len(data)]) :]
        return data

    def json(self, usual: dict[str, Any], changes: int, damage: float = 0.04) -> bytes:
        return self.damage(self.object(usual, 0, changes).encode("utf-8", "surrogatepass"), damage)

    def token(self) -> bytes:
        alg, kid, key = self.random.choice(signers() if self.chance(0.15) else signers()[:2])
        header = {"alg": alg, "kid": self.random.choice([kid, kid, kid, kid, None, "other"]), "typ": "at+jwt"}
        realm = {"roles": ["admin", 2, "a,b"], "id": self.random.choice([7, " bob"])}
        claims = {"iss": ISSUER, "aud": self.random.choice([AUDIENCE, ["x", AUDIENCE], [AUDIENCE, 1]]), "sub": "alice"}
        claims |= {"exp": int(time.time()) + 600, "scope": "read write", "realm": realm, "tenant": "a"}
        parts = b64(self.json(header, self.chance(0.3))), b64(self.json(claims, 3))
        signed = self.damage(b".".join(parts), 0.03)
        return signed + b"." + self.damage(b64(self.damage(sign(alg, key, signed), 0.04)), 0.03)


def outcome(function: Callable[..., Any], *arguments: Any) -> tuple[str, str]:
    """Return "ok" and the repr of the result, in which 1, 1.0 and True differ, or the reason for a refusal."""
    try:
        return "ok", repr(function(*arguments))
    except (CredentialError, parser.CredentialError) as refused:
        return refused.reason, ""
    except CommandError as error:
        return "error", str(error)
    except ValueError as error:
        return "invalid", str(error)


@pytest.mark.parametrize(("seed", "count"), RUNS)
def test_json_reader_agrees_with_the_json_module(seed: int | None, count: int) -> None:
    generator = Generator(seed)
    for _ in range(count):
        data = generator.json({}, 6, damage=0.4)
        assert outcome(json_object, data) == outcome(parser.json_object, data), data


class GatewayPair:
    """Both verifiers for one policy. Each returns what the proxy engine learns about a token."""

    def __init__(self, policy: dict[str, Any]):
        provider = Provider.model_validate({"jwt": {**policy, "keys": key_settings()}, "headers": HEADERS})
        assert provider.jwt is not None
        region = Region()
        verified, refused = (SharedCache(region, section=name, capacity=1 << 20) for name in "ab")
        self._scopes = provider.jwt.scopes
        self._reference = gateway.JwtVerifier(provider.jwt, reference_keys())
        self._verifier = JwtVerifier(provider.jwt, KeySet(static_keys(provider.jwt)))
        self._compiled = CachingVerifier(
            "p",
            provider,
            DEMANDS,
            self._verifier,
            remote=None,
            verified=verified,
            refused=refused,
            replica=SimpleNamespace(has_revocations=bytes(1)),
            counter=Metrics(region).counter("verified", ""),
        )

    def compiled(self, token: bytes) -> tuple[Any, ...]:
        packed = self._compiled.verify(os.urandom(32), token)
        assert packed is not None
        expires, *lengths, reason = struct.unpack_from("Q16x4H4xB", packed)
        if REASONS[reason] != "ok":
            raise CredentialError(REASONS[reason])
        subject, grants, claims, fields = struct.unpack_from("".join(f"{n}s" for n in lengths), packed, 40)
        identity = self._verifier.verify(token, time.time())
        return expires, subject, int.from_bytes(grants, "little"), claims, fields, *self._revocable(identity)

    def reference(self, token: bytes) -> tuple[Any, ...]:
        identity = self._reference.verify(token, time.time())
        subject = gateway.subject_bytes(identity.subject)
        fields = gateway.header_lines(HEADERS, identity.claims)
        claims = gateway.header_lines({path: path for path in DEMANDS.claims}, identity.claims, b"%b\t%b\n")
        expires = int(min(identity.expires, NEVER))
        grants = gateway.granted(DEMANDS, identity, self._scopes)
        return expires, subject, grants, claims, fields, *self._revocable(identity)

    @staticmethod
    def _revocable(identity: Any) -> tuple[Any, ...]:
        return identity.subject, identity.jti, identity.issued, sorted(identity.scopes)


@pytest.mark.parametrize(("seed", "count"), RUNS)
def test_gateway_accepts_the_same_tokens_with_the_same_identity(seed: int | None, count: int) -> None:
    generator = Generator(seed)
    pairs = [GatewayPair(policy) for policy in POLICIES]
    seen = Counter[str]()
    for number in range(count):
        token = generator.token()
        pair = pairs[number % len(pairs)]
        expected = outcome(pair.reference, token)
        assert outcome(pair.compiled, token) == expected, f"policy {number % len(pairs)}: {token!r}"
        seen[expected[0]] += 1
    assert seen["ok"] > count // 5
    assert seen.keys() >= {*REASONS[2:12], "too_large"}


@pytest.mark.parametrize(("seed", "count"), RUNS)
def test_realtime_server_accepts_the_same_tokens_with_the_same_claims(seed: int | None, count: int) -> None:
    shared = [{name: policy[name] for name in policy.keys() & {"issuer", "audience", "leeway"}} for policy in POLICIES]
    settings = [Tokens.model_validate({**policy, "keys": key_settings()}) for policy in shared]
    verifiers = [TokenVerifier(each, "tokens") for each in settings]
    known = reference_keys()
    generator = Generator(seed)
    seen = Counter[str]()
    for number in range(count):
        text = generator.token().decode("latin-1")
        at = number % len(settings)
        expected = outcome(realtime.verify, settings[at], known, text.encode(), time.time())
        assert outcome(verifiers[at].claims, text) == expected, f"policy {at}: {text!r}"
        seen[expected[0]] += 1
    assert seen["ok"] > count // 5
    assert seen.keys() >= {*REASONS[2:12], "error"}
