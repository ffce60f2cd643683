"""Validation of policies that read a header which the gateway removes from client requests.

An identity header has a value only after authentication, and a forwarding header only from a trusted proxy. A policy
that can never get the value would appear to separate or block clients, and would not.
"""

import re
from collections.abc import Iterator

from fastcore.hooks import fold_header_name
from fastcore_services.common.config.base import Finding
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.gateway.config.model import Gateway, Route
from fastcore_services.gateway.config.transforms import parse_template
from fastcore_services.gateway.config.validation import Inapplicable

FORWARDING = re.compile(r"forwarded|x-forwarded-.+|x-real-ip")

_Reads = Iterator[tuple[Path, str]]
"""The locations of settings that read a request header, each with the header's name."""


def check_header_policies(settings: Gateway) -> Iterator[Finding]:
    """Yield an error for each policy that names an identity or forwarding header and can never get its value."""
    providers_by_header: dict[str, set[str]] = {}
    for name, provider in settings.auth.providers.items():
        for header in provider.identity_headers:
            providers_by_header.setdefault(fold_header_name(header), set()).add(name)
    reads = list(_shared_reads(settings))
    for index, route in enumerate(settings.routes):
        for key_path, header in _route_reads(route, settings):
            at = ("routes", index, *key_path)
            reads.append((at, header))
            folded = fold_header_name(header)
            providers = providers_by_header.get(folded, set())
            problem = _identity_problem(route, key_path, header, providers) if providers else None
            if problem:
                message = f"{header} is set by the auth provider {min(providers)!r}, {problem}"
                is_transform = len(key_path) > 1 and key_path[1] in ("set", "add", "default")
                # An Inapplicable error is ignored if the route only inherits the transform.
                yield at, Inapplicable(message) if is_transform else message
            elif folded == "authorization" and key_path[0] != "headers" and _replaces_authorization(route, settings):
                yield at, "this route's auth provider replaces Authorization, so a policy must not read the client's"
    for at, header in reads:
        folded = fold_header_name(header)
        if FORWARDING.fullmatch(folded) and folded not in providers_by_header and not settings.trusted_proxies:
            yield at, f"{header} is accepted only from `trusted_proxies`, which must list the proxy that sends it"


def _replaces_authorization(route: Route, settings: Gateway) -> bool:
    if not route.auth:
        return False
    providers = map(settings.auth.providers.get, route.auth.providers)
    return any("Authorization" in provider.upstream_headers for provider in providers if provider)


def _identity_problem(route: Route, key: Path, header: str, providers: set[str]) -> str | None:
    """Return why the setting `key` of a route cannot use `header`, which `providers` set, or None if it can."""
    if key[0] == "headers":
        return "so a condition must not test it: routes are chosen before authentication"
    if route.request_headers and key[:2] == ("request_headers", "rename"):
        renamed = route.request_headers.rename[header]
        return f'so it cannot be renamed; copy it with `set: {{{renamed}: "{{header.{header}}}"}}`'
    if providers.isdisjoint(route.auth.providers if route.auth else ()):
        remedy = "; set the route's `rate_limits` to limits that do not use it" if key[0] == "rate_limits" else ""
        return f"but by no provider of this route, so it is always empty{remedy}"
    return None


def _route_reads(route: Route, settings: Gateway) -> _Reads:
    """Yield (key path, header name) for each request header that a setting of the route reads."""
    for name in route.rate_limits:
        if limit := settings.rate_limits.get(name):
            yield from _key_reads(("rate_limits",), *limit.by)
    for header in route.headers:
        yield ("headers", header), header
    if route.request_headers:
        for header in route.request_headers.rename:
            yield ("request_headers", "rename", header), header
    if route.split:
        yield from _key_reads(("split", "by"), route.split.by)
    if route.redirect:
        yield from _template_reads(("redirect", "to"), route.redirect.to)
    for section in ("request_headers", "request_query", "response_headers"):
        if transforms := getattr(route, section):
            for action in ("set", "add", "default"):
                for name, template in getattr(transforms, action).items():
                    yield from _template_reads((section, action, name), template)


def _shared_reads(settings: Gateway) -> _Reads:
    """Yield (key path, header name) for each request header that an upstream or an auth provider reads."""
    for name, upstream in settings.upstreams.items():
        yield from _key_reads(("upstreams", name, "hash_on"), upstream.hash_on or "")
    for name, provider in settings.auth.providers.items():
        if provider.api_keys and provider.api_keys.header:
            yield ("auth", "providers", name, "api_keys", "header"), provider.api_keys.header


def _key_reads(at: Path, *keys: str) -> _Reads:
    return ((at, key.removeprefix("header:")) for key in keys if key.startswith("header:"))


def _template_reads(at: Path, template: str) -> _Reads:
    return ((at, part.text) for part in parse_template(template) if part.kind == "header")
