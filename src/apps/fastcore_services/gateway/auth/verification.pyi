from typing import Any, final

from fastcore._internal.jwt import KeySet
from fastcore.metrics import Counter
from fastcore.sharedcache import SharedCache
from fastcore_services.common.jwt.jwks import RemoteKeys
from fastcore_services.gateway.auth.authenticator import Verifier
from fastcore_services.gateway.auth.demands import Accepted, Demands
from fastcore_services.gateway.config.auth import Jwt, Provider
from fastcore_services.gateway.fleet.replica import Replica

NEVER: float
ALL_PROVIDERS: str

@final
class Identity:
    def __new__(
        cls,
        subject: str,
        scopes: object,
        claims: dict[str, Any],
        expires: float,
        jti: str | None = None,
        issued: float | None = None,
        plan: str | None = None,
        request_lines: bytes = b"",
        key_slot: int = 0,
    ) -> Identity: ...
    @property
    def subject(self) -> str: ...
    @property
    def scopes(self) -> frozenset[str]: ...
    @property
    def claims(self) -> dict[str, Any]: ...
    @property
    def expires(self) -> float: ...
    @property
    def jti(self) -> str | None: ...
    @property
    def issued(self) -> float | None: ...
    @property
    def plan(self) -> str | None: ...
    @property
    def request_lines(self) -> bytes: ...
    @property
    def key_slot(self) -> int: ...

def check_token_parties(claims: dict[str, Any], issuers: tuple[str, ...], audiences: tuple[str, ...]) -> None: ...
def check_token_claims(claims: dict[str, Any], required: dict[str, Accepted], allow_bound: bool) -> None: ...
def header_lines(
    headers: dict[str, str], claims: dict[str, Any], separator: bytes = b": ", end: bytes = b"\r\n"
) -> bytes: ...
def subject_bytes(subject: str) -> bytes: ...

class KeysNeededError(Exception): ...

@final
class JwtVerifier:
    def __new__(cls, settings: Jwt, keys: KeySet | RemoteKeys) -> JwtVerifier: ...
    def verify(self, credential: bytes, now: float) -> Identity: ...

def tag(kind: str, provider: str, value: str | bytes) -> bytes: ...
def token_tag(credential: bytes) -> bytes: ...

@final
class CachingVerifier:
    verified: SharedCache
    refused: SharedCache
    verifier: Verifier
    remote: RemoteKeys | None
    def __new__(
        cls,
        name: str,
        provider: Provider,
        demands: Demands,
        verifier: Verifier,
        *,
        remote: RemoteKeys | None,
        verified: SharedCache,
        refused: SharedCache,
        replica: Replica,
        counter: Counter,
    ) -> CachingVerifier: ...
    def verify(self, key: bytes, presented: bytes, may_fetch: bool = True) -> bytes | None: ...
