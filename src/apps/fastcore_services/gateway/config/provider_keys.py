"""Validation of auth providers that involves several keys or a referenced file."""

from collections.abc import Callable, Iterator, Mapping

from fastcore_services.common.config.base import Finding
from fastcore_services.common.config.referenced_files import find_problem
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.common.jwt.config import check_https, check_sources, issuer_url
from fastcore_services.gateway.config.auth import KINDS, ApiKeys, Introspection, Jwt, Provider, RouteAuth
from fastcore_services.gateway.config.basic_auth import load_users
from fastcore_services.gateway.config.forward_auth import ForwardAuth
from fastcore_services.gateway.config.model import Gateway


def check_provider(name: str, provider: Provider, warn: Callable[[Path, str], None]) -> Iterator[Finding]:
    """Load a provider's key material, and yield the errors in its settings."""
    at: Path = ("auth", "providers", name)
    if sum(getattr(provider, kind) is not None for kind in KINDS) != 1:
        yield at, f"a provider must have exactly one of {', '.join(KINDS)}"
    if provider.basic is not None:
        yield from load_users((*at, "basic"), provider.basic)
    if provider.forward_auth is not None:
        yield from _check_forward_auth((*at, "forward_auth"), provider.forward_auth)
        if "forward" in provider.model_fields_set:
            yield (*at, "forward"), "forward has no effect with forward_auth, which keeps credentials"
    if provider.introspection is not None:
        yield from _check_introspection((*at, "introspection"), provider.introspection)
        if "required_claims" not in provider.introspection.model_fields_set:
            warn(
                (*at, "introspection"),
                "refresh tokens are accepted unless the server marks them; set `required_claims: {token_type: Bearer}`,"
                " or `required_claims: {}` if the server marks them or reports them as inactive",
            )
    if provider.jwt is not None:
        yield from check_sources((*at, "jwt"), provider.jwt)
        if provider.jwt.discovery:
            yield from _check_discovery((*at, "jwt"), provider.jwt)
    if provider.api_keys is not None:
        yield from _check_api_keys((*at, "api_keys"), provider.api_keys)


def _check_api_keys(at: Path, keys: ApiKeys) -> Iterator[Finding]:
    """Yield the errors in a provider's `api_keys`: where requests carry the key, and the list of keys."""
    if keys.query is not None and "header" in keys.model_fields_set:
        yield at, "api_keys must have at most one of header, query"
    if keys.header.lower() in ("host", "cookie", "connection"):
        yield (*at, "header"), f"{keys.header} is a reserved header; choose a name like X-API-Key"
    if not keys.keys and not keys.consumers:
        yield at, "api_keys must have at least 1 entry in keys, or `consumers: true`"
    seen: set[str] = set()
    for index, key in enumerate(keys.keys):
        if key.sha256 in seen:
            yield (*at, "keys", index, "sha256"), "this API key is listed twice"
        seen.add(key.sha256)


def _check_discovery(at: Path, jwt: Jwt) -> Iterator[Finding]:
    if jwt.jwks_url is not None:
        yield (*at, "jwks_url"), "jwks_url and discovery are mutually exclusive"
    if len(jwt.issuer) != 1 or "?" in jwt.issuer[0]:
        yield (*at, "issuer"), "discovery requires exactly one issuer, which must be a URL without a query"
        return
    try:
        yield from check_https((*at, "issuer"), issuer_url(jwt.issuer[0]), jwt.allow_http)
    except ValueError as error:
        yield (*at, "issuer"), str(error)


def _check_forward_auth(at: Path, settings: ForwardAuth) -> Iterator[Finding]:
    if settings.ca_file is not None:
        if not settings.url.lower().startswith("https:"):
            yield (*at, "ca_file"), "ca_file requires an https URL"
        elif problem := find_problem(settings.ca_file):
            yield (*at, "ca_file"), problem
    if settings.login_url is None and "return_parameter" in settings.model_fields_set:
        yield (*at, "return_parameter"), "return_parameter has no effect without login_url"


def check_forward_auth_routes(settings: Gateway) -> Iterator[Finding]:
    """Yield errors for routes that expect more of a forward auth provider than it can supply."""
    services = {
        name: provider.forward_auth for name, provider in settings.auth.providers.items() if provider.forward_auth
    }
    user_limits = {name for name, limit in settings.rate_limits.items() if "user" in limit.by}
    for index, route in enumerate(settings.routes):
        if route.auth is None:
            continue
        at = ("routes", index, "auth")
        (*earlier_providers, last_provider) = route.auth.providers
        if services.keys() & earlier_providers:
            yield at, "a forward_auth provider must be the last in the list, because it handles every request"
        if last_provider not in services:
            continue
        if route.auth.scopes:
            yield (*at, "scopes"), "scopes cannot be combined with forward_auth, which grants none"
        distinguishes_users = (
            (route.cache and route.cache.per_user)
            or (route.split and route.split.by == "user")
            or user_limits.intersection(route.rate_limits)
        )
        if distinguishes_users and not services[last_provider].subject_header:
            yield at, f"this route distinguishes users, so the provider {last_provider!r} must set forward_auth.subject"


def _check_introspection(at: Path, settings: Introspection) -> Iterator[Finding]:
    yield from check_https((*at, "url"), settings.url, settings.allow_http)
    problem = None if settings.ca_file is None else find_problem(settings.ca_file)
    if problem:
        yield (*at, "ca_file"), problem


def check_route_auth(at: Path, settings: RouteAuth, known: set[str]) -> Iterator[Finding]:
    """Yield errors for unknown or duplicate provider names in a route."""
    for name in settings.providers:
        if name not in known:
            yield (*at, "providers"), f"unknown auth provider {name!r}"
    if len(set(settings.providers)) != len(settings.providers):
        yield (*at, "providers"), "a provider is listed twice"


def check_claim_headers(providers: Mapping[str, Provider]) -> Iterator[Finding]:
    """Yield an error for each header that is configured both to carry API keys and to forward a token claim."""
    # Applications often cannot tell "_" from "-" in a header name, so the two count as equal.
    key_headers = {
        provider.api_keys.header.lower().replace("_", "-")
        for provider in providers.values()
        if provider.api_keys and not provider.api_keys.query
    }
    for name, provider in providers.items():
        for header in provider.identity_headers:
            if header.lower().replace("_", "-") in key_headers:
                yield (
                    ("auth", "providers", name, "headers", header),
                    (f"{header} carries API keys, so it must not also carry a claim"),
                )
