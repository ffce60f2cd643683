"""Checks of the providers of authentication that need more than one key of the settings, or a file they name."""

from collections.abc import Iterator, Mapping

from fastcore_services.common.config.base import Finding
from fastcore_services.common.config.referenced_files import describe_error, find_problem
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.common.jwt.config import check_sources, file_or_variable
from fastcore_services.gateway.config.auth import SCOPES_MAX, Auth, Introspection, Provider, RouteAuth


def check_provider(name: str, provider: Provider, environ: Mapping[str, str]) -> Iterator[Finding]:
    at: Path = ("auth", "providers", name)
    kinds = (provider.jwt, provider.introspection, provider.api_keys, provider.certificates)
    if sum(kind is not None for kind in kinds) != 1:
        yield at, "a provider has one of jwt, introspection, api_keys, certificates"
    if provider.introspection is not None:
        yield from _check_introspection((*at, "introspection"), provider.introspection, environ)
    if provider.jwt is not None:
        yield from check_sources((*at, "jwt"), provider.jwt, environ)
    keys = provider.api_keys
    if keys is not None:
        if (keys.header is None) == (keys.query is None):
            yield (*at, "api_keys"), "keys come in one of header, query"
        if keys.header is not None and keys.header.lower() in ("authorization", "host", "cookie", "connection"):
            yield (*at, "api_keys", "header"), f"{keys.header} has a meaning of its own; choose a name like X-API-Key"
        seen: set[str] = set()
        for index, key in enumerate(keys.keys):
            if key.sha256 in seen:
                yield (*at, "api_keys", "keys", index, "sha256"), "this key stands here twice"
            seen.add(key.sha256)


def _check_introspection(at: Path, asked: Introspection, environ: Mapping[str, str]) -> Iterator[Finding]:
    if asked.ca_file is not None and (problem := find_problem(asked.ca_file)):
        yield (*at, "ca_file"), problem
    try:
        secret = file_or_variable(asked.client_secret_file, asked.client_secret_env, environ, "the secret")
        asked._secret = secret.decode().rstrip("\r\n")
    except (ValueError, OSError) as error:
        yield at, describe_error(error)


def check_route_auth(at: Path, asked: RouteAuth, known: set[str]) -> Iterator[Finding]:
    for name in asked.providers:
        if name not in known:
            yield (*at, "providers"), f"no auth provider is called {name!r}"
    if len(set(asked.providers)) != len(asked.providers):
        yield (*at, "providers"), "a provider stands here twice"


def check_scopes(routes: Iterator[RouteAuth]) -> Iterator[Finding]:
    scopes = {scope for asked in routes for scope in asked.scopes}
    if len(scopes) > SCOPES_MAX:
        yield ("routes",), f"routes ask for {len(scopes)} different scopes; at most {SCOPES_MAX} can be told apart"


def check_claimed(auth: Auth) -> Iterator[Finding]:
    """A field that carries a credential cannot tell the target about it as well."""
    carriers = {
        p.api_keys.header.lower().replace("_", "-") for p in auth.providers.values() if p.api_keys and p.api_keys.header
    }
    for name, provider in auth.providers.items():
        for field in provider.headers:
            if field.lower().replace("_", "-") in carriers:
                yield ("auth", "providers", name, "headers", field), f"{field} carries API keys"
