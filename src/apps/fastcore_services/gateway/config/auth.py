"""Authentication settings: providers, their keys, and the requirements of routes.

Key material is read once, when the settings are loaded, so workers need no access to the key files.
"""

import re
from typing import Annotated, Any, ClassVar, Literal

from pydantic import AfterValidator, BeforeValidator, Field, SecretStr

from fastcore_services.common.config import masking
from fastcore_services.common.config.base import FieldToken, Listed, Name, Section
from fastcore_services.common.config.units import Size, Timeout
from fastcore_services.common.jwt.config import Accepted, Claim, KeySources, RequiredClaims, issuer_url
from fastcore_services.gateway.config.auth_names import ClaimHeader, Parameter
from fastcore_services.gateway.config.basic_auth import BasicAuth
from fastcore_services.gateway.config.forward_auth import ForwardAuth
from fastcore_services.gateway.config.tls import CertificateAuth

KINDS = ("jwt", "introspection", "api_keys", "certificates", "basic", "forward_auth")
CONSUMER_CLAIMS = ("sub", "scope", "plan", "groups")

_SCOPE = re.compile(r"[\x21\x23-\x5b\x5d-\x7e]{1,128}")


def _scope(value: str) -> str:
    if not _SCOPE.fullmatch(value):
        raise ValueError(f"invalid scope {value!r}: must be 1 to 128 visible ASCII characters other than '\"' and '\\'")
    return value


def _digest(value: str) -> str:
    if not re.fullmatch(r"[0-9a-fA-F]{64}", value):
        raise ValueError("the API key's hash must be a SHA-256 hash of 64 hex digits, as printed by `fastcore api-key`")
    return value.lower()


def _not_empty(value: Any) -> Any:
    if value in ([], ()):
        raise ValueError("a claim rule must list at least one value; null accepts any value")
    return value


Scope = Annotated[str, AfterValidator(_scope)]


class BearerTokens(Section):
    cookie: FieldToken | None = None
    """A cookie that may carry the token instead of the Authorization header. Browsers also attach cookies to requests
    that other sites trigger, so set it with `SameSite`.
    """
    query: Parameter | None = None
    """A query parameter that may carry the token instead of the Authorization header, such as access_token."""
    allow_bound_tokens: bool = False
    """Accept DPoP-bound and certificate-bound tokens as bearer tokens. The gateway does not check their proof of
    possession, so the upstream must.
    """


class Jwt(BearerTokens, KeySources):
    issuer: Annotated[tuple[str, ...], Listed]
    """Accepted values of the `iss` claim, compared exactly. Set it to `[]` explicitly to accept any issuer or none."""
    discovery: bool = False
    """Find the JWK Set by OpenID Connect discovery instead of `jwks_url`. `issuer` must be a single URL."""
    audience: Annotated[tuple[str, ...], Listed]
    """Accepted values of the `aud` claim. Set it to `[]` explicitly to accept any audience."""
    type: str | None = None
    """Required value of the token's `typ` header, such as at+jwt (RFC 9068)."""
    required_claims: RequiredClaims = {}
    """Claims that a token must have, each with its accepted values. null accepts any value.
    An ID, refresh or logout token is refused unless its mark is required here, as in `{typ: ID}`.
    """
    subject: Claim = "sub"
    """The claim that identifies the client. Tokens without it are rejected."""
    scopes: Claim = "scope"
    """The claim that holds the scopes, as a space-separated string or a list."""

    @property
    def has_remote_keys(self) -> bool:
        return self.discovery or self.jwks_url is not None


class Introspection(BearerTokens):
    url: Annotated[str, AfterValidator(issuer_url), masking.SecretUrl]
    """The authorization server's introspection endpoint. Must use https, except on localhost."""
    allow_http: bool = False
    """Allow a plain HTTP `url` on any host. Anyone who can intercept that traffic can steal and forge tokens."""
    client_id: Annotated[str, Field(min_length=1)]
    """The gateway's client ID at the authorization server (HTTP Basic, RFC 6749, section 2.3.1)."""
    client_secret: Annotated[SecretStr, Field(min_length=1)]
    """The gateway's secret at the authorization server."""
    ca_file: str | None = None
    """PEM file with the CAs that may sign the server's certificate. The default is the system's trust store."""
    timeout: Timeout = 5_000
    """Total timeout of one introspection request."""
    cache_ttl: Timeout = 60_000
    """Maximum time for which an introspection response is cached. A token that the server has revoked can be accepted
    for this long (RFC 7662, section 4).
    """
    issuer: Annotated[tuple[str, ...], Listed] = ()
    """If set, the response's `iss` must be one of these values."""
    audience: Annotated[tuple[str, ...], Listed] = ()
    """If set, the response's `aud` must contain one of these values."""
    required_claims: RequiredClaims = {}
    """Fields that the response must have, each with its accepted values. null accepts any value.
    An ID, refresh or logout token is refused unless its mark is required here, as in `{typ: ID}`.
    """
    subject: Claim = "sub"
    """The field of the introspection response that identifies the client. Tokens without it are rejected."""


class ApiKey(Section):
    sha256: Annotated[str, AfterValidator(_digest), masking.Secret]
    """SHA-256 hash of the key, in hex. `fastcore api-key` generates a key and its hash."""
    subject: Annotated[str, Field(min_length=1, max_length=256)]
    """The user or service that owns the key."""
    scopes: Annotated[tuple[Scope, ...], Listed] = ()
    """Scopes granted to the key."""


class ApiKeys(Section):
    header: FieldToken = "X-API-Key"
    """The request header that carries the key. `Authorization: Bearer KEY` is always accepted too."""
    query: Parameter | None = None
    """A query parameter that carries the key instead of `header`. URLs can leak into browser histories and logs."""
    keys: Annotated[tuple[ApiKey, ...], Field(max_length=100_000)] = ()
    """Keys that are accepted. For more than a few, use `consumers`."""
    consumers: bool = False
    """Accept the keys of the consumers, which are managed through the control plane without a reload."""


class Provider(Section):
    jwt: Jwt | None = None
    """JSON Web Tokens (RFC 7519), as `Authorization: Bearer`."""
    introspection: Introspection | None = None
    """Opaque bearer tokens, which the authorization server validates (token introspection, RFC 7662)."""
    api_keys: ApiKeys | None = None
    """API keys, from the config file or of consumers."""
    certificates: CertificateAuth | None = None
    """TLS client certificates, requested and verified according to `tls.ca_file`."""
    basic: BasicAuth | None = None
    """User names and passwords, as `Authorization: Basic` (RFC 7617)."""
    forward_auth: ForwardAuth | None = None
    """An HTTP service that allows or denies requests, like nginx's `auth_request` and Traefik's ForwardAuth."""
    forward: bool = False
    """Forward the credential to the upstream. By default it is removed from the request."""
    headers: dict[ClaimHeader, Claim] = {}
    """Headers that pass claims to the upstream, as a mapping from header name to claim. A path such as `realm.roles`
    selects a nested claim. API keys have the claims sub and scope, and consumers also plan and groups. Certificates
    have sub, cn, dns, uri, email, dn,
    issuer, serial and fingerprint. Basic auth has sub, and forward auth has sub and its service's response headers.
    Client-supplied headers with these names are removed on every route.
    """
    plan_claim: Literal[False] | Claim | None = None
    """The claim that names a user's plan, or `false` for none. Setting it also makes a subject that is the name of a
    consumer count as that consumer. By default, only tokens have a plan, in the claim `plan`, and their subjects are
    consumers only if a route accepts them in place of the consumers' keys, or if no provider accepts those keys.
    """

    @property
    def claim_with_plan(self) -> str | None:
        if self.plan_claim is None:
            return "plan" if self.jwt or self.introspection else None
        return self.plan_claim or None

    @property
    def has_consumers(self) -> bool:
        return self.api_keys is not None and self.api_keys.consumers

    @property
    def claims(self) -> tuple[str, ...]:
        """The claims that this provider's credentials can have, or () if the issuer decides that."""
        if self.certificates:
            return "sub", "cn", "dns", "uri", "email", "dn", "issuer", "serial", "fingerprint"
        if self.forward_auth:
            return "sub", *self.forward_auth.response_headers, *self.headers.values()
        if self.has_consumers:
            return CONSUMER_CLAIMS
        if self.api_keys:
            return "sub", "scope"
        if self.basic:
            return ("sub",)
        return ()

    @property
    def upstream_headers(self) -> tuple[str, ...]:
        """The headers that this provider sets."""
        copied = self.forward_auth.response_headers if self.forward_auth else ()
        return (*self.headers, *copied)

    @property
    def identity_headers(self) -> list[str]:
        """The `upstream_headers` that clients must not send on any route."""
        return [name for name in self.upstream_headers if name != "Authorization"]


class Auth(Section):
    REMOVED_KEYS: ClassVar[dict[str, str]] = {
        "revocations": "revocations are now kept in the `store`; `fastcore gateway import` copies those in this file",
    }

    providers: Annotated[dict[Name, Provider], Field(max_length=1000)] = {}
    """Authentication providers by name. A route selects providers with its `auth` key."""
    memory: Annotated[Size, Field(ge=1 << 20, le=1 << 40)] = 64 << 20
    """Shared memory for cached auth results, which take at least 256 bytes each. When it is full, entries that were not
    used recently are evicted. Changing it requires a restart.
    """
    # Maximum credentials per worker that await verification. A client or provider beyond its share receives 503.
    PENDING_MAX: ClassVar[int] = 2048

    @property
    def key_parameters(self) -> list[str]:
        """The query parameters from which providers read API keys or tokens."""
        keys = [provider.api_keys or provider.jwt or provider.introspection for provider in self.providers.values()]
        return sorted({key.query for key in keys if key and key.query})


class RouteAuth(Section):
    providers: Annotated[tuple[Name, ...], Listed, Field(min_length=1, max_length=16)]
    """Auth providers to try in order until one accepts the credential. `auth: NAME` is short for `auth: {providers:
    [NAME]}`.
    """
    required: bool = True
    """Whether to reject requests without a credential. If false, they are admitted as anonymous. Invalid credentials
    are always rejected.
    """
    scopes: Annotated[tuple[Scope, ...], Listed] = ()
    """Scopes that the credential must have. All of them are required."""
    claims: dict[Claim, Annotated[Accepted, BeforeValidator(_not_empty)]] = {}
    """Claims that the credential must have, each with its accepted values, as in `{realm_access.roles: [admin,
    editor]}`. One matching value per claim is enough, and null accepts any value. Other requests receive 403.
    """


def _expand_shorthand(value: Any) -> Any:
    return {"providers": value} if isinstance(value, str | list) else value


RouteAuthOrName = Annotated[RouteAuth, BeforeValidator(_expand_shorthand)]
