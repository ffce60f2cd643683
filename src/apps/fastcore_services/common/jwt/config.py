"""Settings of the keys that tokens are verified by, and reading them.

Key material is read once, while the settings are loaded, so that nothing later needs a file or its permissions.
"""

import json
import os
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, Field, PrivateAttr, WithJsonSchema

from fastcore_services.common.config import masking
from fastcore_services.common.config.base import Finding, Listed, Section, split_url
from fastcore_services.common.config.referenced_files import find_problem, read, said
from fastcore_services.common.config.units import Duration, Timeout, parse_address
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.common.jwt import jwk
from fastcore_services.common.jwt.jws import Refused, base64url

LEEWAY_MAX = 300_000  # RFC 7519, section 4.1.4: "usually no more than a few minutes"
Algorithm = Literal[
    "HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"
]


def issuer_url(value: str) -> str:
    parts = split_url(value)
    if parts.scheme not in ("https", "http") or not parts.hostname or "@" in parts.netloc or parts.fragment:
        raise ValueError("this is no URL of an issuer: write https://issuer.example/path")
    if parts.scheme == "http" and not parse_address(f"{_bracketed(parts.hostname)}:80").is_loopback:
        raise ValueError(f"{value!r}: whoever can change the answer on its way can make tokens; use https")
    return value


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host


class TokenKey(Section):
    alg: Algorithm
    """The one algorithm this key is used with; what a token says about it must be the same."""
    file: str | None = None
    """File with the key: a public key or certificate in PEM, or for HS the secret (one newline at its end is cut)."""
    env: str | None = None
    """Environment variable with the same."""
    encoding: Literal["text", "base64url"] = "text"
    """How an HS secret is written."""
    kid: Annotated[str, Field(min_length=1, max_length=256)] | None = None
    """Only for tokens that name it; without it the key is tried for every token of its algorithm."""

    _material: bytes | None = PrivateAttr(None)


class KeySources(Section):
    keys: Annotated[tuple[TokenKey, ...], Field(max_length=64)] = ()
    """Keys that do not change."""
    jwks: Annotated[dict[str, Any], WithJsonSchema({"type": "object"}), masking.Secret] | None = None
    """A JWK Set (RFC 7517) of public keys."""
    jwks_file: str | None = None
    """File with a JWK Set."""
    jwks_url: Annotated[str, AfterValidator(issuer_url), masking.SecretUrl] | None = None
    """Where the issuer publishes its JWK Set. https; http on this machine only. Redirects are not followed."""
    jwks_ca_file: str | None = None
    """Certificates to verify that server by, in PEM, instead of the system's."""
    jwks_refresh: Timeout = 600_000
    """How often the set is fetched again. While that fails the last good one stays in force."""
    jwks_interval: Timeout = 10_000
    """Least time between two fetches, also when tokens name unknown keys or a fetch has failed."""
    jwks_timeout: Timeout = 5_000
    """How long one fetch may take in all."""
    algorithms: Annotated[tuple[Algorithm, ...], Listed] = ()
    """Algorithms a key from a JWK Set may have. Without it all but HS. A key that does not say (`alg`) has the one of
    these that fits it; RSA keys that do not say have RS256 unless just one RSA algorithm stands here."""
    leeway: Duration = 30_000
    """How far clocks may differ, for `exp`, `nbf` and `iat`. At most 5m."""

    _documents: tuple[bytes, ...] | None = PrivateAttr(None)
    """Keys of jwks and jwks_file, once read, and why others were skipped."""


def static_keys(sources: KeySources) -> list[jwk.Key]:
    """Of settings that were loaded without problems."""
    return [*(_key(key) for key in sources.keys), *_sets(sources)[0]]


def check_sources(at: Path, sources: KeySources, environ: Mapping[str, str]) -> Iterator[Finding]:
    if not sources.keys and sources.jwks is None and sources.jwks_file is None and sources.jwks_url is None:
        yield at, "no key to verify by: give keys, jwks, jwks_file or jwks_url"
    if sources.leeway > LEEWAY_MAX:
        yield (*at, "leeway"), "more than 5m: clocks that far apart are to be set, not allowed for"
    if any(name.startswith("HS") for name in sources.algorithms):
        yield (*at, "algorithms"), "HS is for secrets, which no published set can hold; they stand in keys"
    if sources.jwks_ca_file is not None and (problem := find_problem(sources.jwks_ca_file)):
        yield (*at, "jwks_ca_file"), problem
    for index, key in enumerate(sources.keys):
        try:
            _read_key(key, environ)
            _key(key)
        except (ValueError, OSError) as error:
            yield (*at, "keys", index), said(error)
    try:
        _, skipped = _sets(sources)
    except (ValueError, OSError) as error:
        yield (*at, "jwks_file" if sources.jwks_file else "jwks"), said(error)
    else:
        for reason in skipped:
            yield (*at, "jwks_file" if sources.jwks_file else "jwks"), reason


def _read_key(key: TokenKey, environ: Mapping[str, str]) -> None:
    data = file_or_variable(key.file, key.env, environ, "a key")
    if key.alg.startswith("HS"):
        data = data.removesuffix(b"\n").removesuffix(b"\r")
        if key.encoding == "base64url":
            try:
                data = base64url(data)
            except Refused:
                raise ValueError("the secret is not base64url without padding") from None
    elif key.encoding != "text":
        raise ValueError("encoding is for HS secrets; public keys are PEM")
    key._material = data


def file_or_variable(file: str | None, variable: str | None, environ: Mapping[str, str], what: str) -> bytes:
    if (file is None) == (variable is None):
        raise ValueError(f"{what} stands in one of a file, an environment variable")
    if file is not None:
        return read(file)
    value = environ.get(variable or "")
    if value is None:
        raise ValueError(f"the environment has no {variable}")
    return value.encode()


def _key(key: TokenKey) -> jwk.Key:
    if key._material is None:
        _read_key(key, os.environ)
    assert key._material is not None
    make = jwk.from_secret if key.alg.startswith("HS") else jwk.from_pem
    return make(key._material, key.alg, key.kid)


def _sets(sources: KeySources) -> tuple[list[jwk.Key], list[str]]:
    if sources._documents is None:
        inline = [json.dumps(sources.jwks).encode()] if sources.jwks is not None else []
        sources._documents = (*inline, *([read(sources.jwks_file)] if sources.jwks_file is not None else []))
    keys: list[jwk.Key] = []
    skipped: list[str] = []
    for data in sources._documents:
        found, reasons = jwk.parse_set(data, sources.algorithms)
        keys += found
        skipped += reasons
    return keys, skipped
