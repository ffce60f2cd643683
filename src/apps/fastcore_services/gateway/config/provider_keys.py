"""Validation of auth providers that involves several keys or a referenced file."""

from collections.abc import Iterator, Mapping

from fastcore_services.common.config.base import Finding
from fastcore_services.common.config.referenced_files import describe_error, find_problem
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.common.jwt.config import check_sources, file_or_variable
from fastcore_services.gateway.config.auth import SCOPES_MAX, Introspection, Provider, RouteAuth


def check_provider(name: str, provider: Provider, environ: Mapping[str, str]) -> Iterator[Finding]:
    """Load a provider's key material, and yield the errors in its settings."""
    at: Path = ("auth", "providers", name)
    kinds = (provider.jwt, provider.introspection, provider.api_keys, provider.certificates)
    if sum(kind is not None for kind in kinds) != 1:
        yield at, "a provider must have exactly one of jwt, introspection, api_keys, certificates"
    if provider.introspection is not None:
        yield from _check_introspection((*at, "introspection"), provider.introspection, environ)
    if provider.jwt is not None:
        yield from check_sources((*at, "jwt"), provider.jwt, environ)
    keys = provider.api_keys
    if keys is not None:
        if (keys.header is None) == (keys.query is None):
            yield (*at, "api_keys"), "api_keys must have exactly one of header, query"
        if keys.header is not None and keys.header.lower() in ("authorization", "host", "cookie", "connection"):
            yield (*at, "api_keys", "header"), f"{keys.header} is a reserved header; choose a name like X-API-Key"
        seen: set[str] = set()
        for index, key in enumerate(keys.keys):
            if key.sha256 in seen:
                yield (*at, "api_keys", "keys", index, "sha256"), "this API key is listed twice"
            seen.add(key.sha256)


def _check_introspection(at: Path, settings: Introspection, environ: Mapping[str, str]) -> Iterator[Finding]:
    if settings.ca_file is not None and (problem := find_problem(settings.ca_file)):
        yield (*at, "ca_file"), problem
    try:
        secret = file_or_variable(settings.client_secret_file, settings.client_secret_env, environ, "the secret")
        settings._secret = secret.decode().rstrip("\r\n")
    except (ValueError, OSError) as error:
        yield at, describe_error(error)


def check_route_auth(at: Path, settings: RouteAuth, known: set[str]) -> Iterator[Finding]:
    """Yield errors for unknown or duplicate provider names in a route."""
    for name in settings.providers:
        if name not in known:
            yield (*at, "providers"), f"unknown auth provider {name!r}"
    if len(set(settings.providers)) != len(settings.providers):
        yield (*at, "providers"), "a provider is listed twice"


def check_scopes(routes: Iterator[RouteAuth]) -> Iterator[Finding]:
    """Yield an error if the routes require more than SCOPES_MAX distinct scopes."""
    scopes = {scope for settings in routes for scope in settings.scopes}
    if len(scopes) > SCOPES_MAX:
        yield ("routes",), f"routes require {len(scopes)} different scopes, but at most {SCOPES_MAX} are supported"


def check_claim_headers(providers: Mapping[str, Provider]) -> Iterator[Finding]:
    """Yield an error for each header that is configured both to carry API keys and to forward a token claim."""
    key_headers = {
        p.api_keys.header.lower().replace("_", "-") for p in providers.values() if p.api_keys and p.api_keys.header
    }
    for name, provider in providers.items():
        for header in provider.headers:
            if header.lower().replace("_", "-") in key_headers:
                yield (
                    ("auth", "providers", name, "headers", header),
                    (f"{header} carries API keys, so it must not also carry a claim"),
                )
