"""Settings for JWT verification keys.

Key material is read once, while the settings are loaded, so the workers need no access to the files.
"""

from collections.abc import Iterator
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, BeforeValidator, Field, PrivateAttr, SecretStr

from fastcore._internal.jwt import CredentialError, Key, base64url
from fastcore_client._shared.units import parse_address
from fastcore_services.common.config import masking
from fastcore_services.common.config.base import Finding, Listed, Section, split_url
from fastcore_services.common.config.referenced_files import describe_error, find_problem, read
from fastcore_services.common.config.units import Duration, Timeout
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.common.jwt import jwk

# Maximum allowed clock skew in ms. RFC 7519, section 4.1.4, suggests "no more than a few minutes".
LEEWAY_MAX = 300_000


def _accepted_values(value: Any) -> Any:
    """Convert a `required_claims` entry to a sequence of accepted values. None becomes (), meaning any value."""
    if value is None:
        return ()
    return value if isinstance(value, list | tuple) else (value,)


Claim = Annotated[str, Field(min_length=1, max_length=256, pattern=r"^[^\x00-\x1f]*$")]
Accepted = Annotated[tuple[str | int | bool, ...], BeforeValidator(_accepted_values)]
RequiredClaims = dict[Claim, Accepted]


def issuer_url(value: str) -> str:
    """Return `value` if it is an http or https URL without credentials. Raises ValueError otherwise."""
    parts = split_url(value)
    if parts.scheme not in ("https", "http") or not parts.hostname or "@" in parts.netloc or parts.fragment:
        raise ValueError("the issuer URL must have the form https://issuer.example/path")
    return value


def check_https(path: Path, url: str, allow_http: bool) -> Iterator[Finding]:
    """Yield an error if the issuer URL `url` uses http, unless it is on loopback or `allow_http` is set."""
    parts = split_url(url)
    if parts.scheme == "http" and not allow_http and not _is_loopback(parts.hostname or ""):
        yield (
            path,
            f"{masking.mask_url(url)!r} must use https; over http, an attacker could impersonate the issuer and forge "
            "tokens. On a trusted network, set allow_http",
        )


def _is_loopback(host: str) -> bool:
    address = f"[{host}]:80" if ":" in host else f"{host}:80"
    try:
        return parse_address(address).is_loopback
    except ValueError:
        return False


class TokenKey(Section):
    """A static verification key."""

    alg: jwk.Algorithm
    """The only algorithm that this key is used with. A token's `alg` header must match it."""
    key: SecretStr
    """A PEM public key or certificate, or the secret for HS algorithms. Usually `${file:PATH}` or `${NAME}`."""
    encoding: Literal["text", "base64url"] = "text"
    """The encoding of the shared secret for HS256, HS384 or HS512."""
    kid: Annotated[str, Field(min_length=1, max_length=256)] | None = None
    """Key ID. Tokens with a different `kid` do not use this key. If unset, the key is tried for every token with its
    algorithm.
    """


class KeySources(Section):
    """The sources of the keys that verify tokens."""

    keys: Annotated[tuple[TokenKey, ...], Field(max_length=64)] = ()
    """Static verification keys."""
    jwks_file: str | None = None
    """File with a JWK Set."""
    jwks_url: Annotated[str, AfterValidator(issuer_url), masking.SecretUrl] | None = None
    """URL of the issuer's JWK Set. It must use https, except on loopback. Redirects are not followed."""
    allow_http: bool = False
    """Allow fetching keys over plain HTTP from any host. Anyone who can intercept that traffic can forge tokens."""
    jwks_ca_file: str | None = None
    """PEM file with the CAs that verify the server of `jwks_url`. The default is the system's trust store."""
    jwks_refresh: Timeout = 600_000
    """How often the JWK Set is refreshed. If a fetch fails, the last valid set stays in use. A failure or a token
    with an unknown key causes an earlier fetch, but at most once per sixtieth of this time or per 10 seconds.
    """
    jwks_timeout: Timeout = 5_000
    """Total time limit for one fetch of the JWK Set."""
    algorithms: Annotated[tuple[jwk.Algorithm, ...], Listed] = ()
    """Algorithms allowed for keys from a JWK Set; by default all except HS. A key without `alg` uses the one allowed
    algorithm that matches its type. An RSA key without `alg` uses RS256 if that is allowed.
    """
    leeway: Duration = 30_000
    """Allowed clock skew when a token's times are checked. At most 5m."""

    _document: bytes | None = PrivateAttr(None)
    """The cached contents of `jwks_file`."""

    @property
    def jwks_interval(self) -> float:
        """The minimum time between two fetches of the JWK Set, in ms. Strangers can cause fetches with made-up keys."""
        return min(self.jwks_refresh / 60, 10_000)

    @property
    def has_remote_keys(self) -> bool:
        """Whether keys are downloaded from the issuer."""
        return self.jwks_url is not None

    def accepts_short_secrets(self) -> bool:
        return False


def static_keys(sources: KeySources) -> list[Key]:
    """Return the JWT verification keys given in the settings `keys` and `jwks_file`.

    The caller must have validated `sources`.
    """
    return [*(_build_key(key, sources) for key in sources.keys), *_parse_set(sources)[0]]


def check_sources(path: Path, sources: KeySources) -> Iterator[Finding]:
    """Read the JWT verification keys in `sources` and yield any errors. `path` is the config section's key path."""
    if not sources.keys and sources.jwks_file is None and not sources.has_remote_keys:
        yield path, "a verification key is required: set keys, jwks_file or jwks_url"
    if sources.jwks_url is not None:
        yield from check_https((*path, "jwks_url"), sources.jwks_url, sources.allow_http)
    if sources.leeway > LEEWAY_MAX:
        yield (*path, "leeway"), "must not be more than 5m; synchronize the clocks instead"
    if any(name.startswith("HS") for name in sources.algorithms):
        message = "HS algorithms are not allowed for a JWK Set, which is public; put shared secrets in keys"
        yield (*path, "algorithms"), message
    if sources.jwks_ca_file is not None:
        problem = find_problem(sources.jwks_ca_file)
        if problem:
            yield (*path, "jwks_ca_file"), problem
    for index, key in enumerate(sources.keys):
        try:
            _build_key(key, sources)
        except ValueError as error:
            yield (*path, "keys", index), str(error)
    try:
        _, problems = _parse_set(sources)
    except (ValueError, OSError) as error:
        problems = [describe_error(error)]
    for problem in problems:
        yield (*path, "jwks_file"), problem


def _build_key(key: TokenKey, sources: KeySources) -> Key:
    """Return the verification key for a configured PEM key or HMAC secret. Raises ValueError if it is unusable."""
    data = key.key.get_secret_value().encode()
    if not key.alg.startswith("HS"):
        if key.encoding != "text":
            raise ValueError(
                "the `encoding` setting applies only to HMAC secrets (HS256, HS384, HS512); public keys must be PEM"
            )
        return jwk.from_pem(data, key.alg, key.kid)
    try:
        secret = base64url(data) if key.encoding == "base64url" else data
        return jwk.from_secret(secret, key.alg, key.kid, sources.accepts_short_secrets())
    except CredentialError:
        raise ValueError("the secret must be base64url without padding") from None


def _parse_set(sources: KeySources) -> tuple[list[Key], list[str]]:
    if sources.jwks_file is None:
        return [], []
    if sources._document is None:
        sources._document = read(sources.jwks_file)
    return jwk.parse_set(sources._document, sources.algorithms)
