"""Validation across keys: references to undefined names, mutually exclusive keys and duplicates.

Routes and upstreams are checked one at a time, so an invalid one does not hide errors in the others. Each check yields
(path, message) pairs, to which the caller adds line numbers.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any

from fastcore_client._shared.units import Address
from fastcore_services.common.config.base import Finding, did_you_mean
from fastcore_services.common.config.referenced_files import find_problem
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.gateway.config.compression import check_compress
from fastcore_services.gateway.config.grpc import check_grpc
from fastcore_services.gateway.config.health import check_health
from fastcore_services.gateway.config.json_transforms import check_json
from fastcore_services.gateway.config.model import Condition, Route, Upstream
from fastcore_services.gateway.config.patterns import regex_parameters, rewrite_parameters, template_parameters
from fastcore_services.gateway.config.target_address import Service
from fastcore_services.gateway.config.tls import check_upstream_tls
from fastcore_services.gateway.config.transforms import (
    Part,
    check_cors,
    check_parts,
    check_respond,
    check_transforms,
    parse_template,
)

MATCHERS = ("path", "exact", "template", "regex")
# Route keys that apply only if the route forwards to an upstream.
UPSTREAM_ONLY_KEYS = (
    "rewrite",
    "request_headers",
    "request_query",
    "request_json",
    "response_json",
    "timeouts",
    "buffering",
    "cache",
    "mirror",
    "compress",
    "hooks",
)
# Those of them that also apply to `redirect` and `respond`, if a request hook sees the request.
REQUEST_HOOK_KEYS = ("hooks", "rewrite", "request_headers", "request_query")
ACTIONS = ("upstream", "split", "redirect", "respond", "static")


class Inapplicable(str):
    """The error for a policy that needs a user on a public route. It is ignored if the policy is inherited."""

    __slots__ = ()


def check_upstream(name: str, upstream: Upstream) -> Iterator[Finding]:
    """Yield the errors that involve several keys of an upstream."""
    at = ("upstreams", name)
    if upstream.balance == "consistent_hash" and upstream.hash_on is None:
        yield (*at, "balance"), "consistent_hash needs hash_on, as in `hash_on: client_ip`"
    if upstream.balance != "consistent_hash" and upstream.hash_on is not None:
        yield (*at, "hash_on"), f"hash_on has no effect with balance {upstream.balance}"
    if all(target.weight == 0 for target in upstream.targets):
        yield (*at, "targets"), "every target has weight 0, so none would take a request"
    seen: set[Address | Service] = set()
    for index, target in enumerate(upstream.targets):
        if target.address in seen:
            yield (*at, "targets", index), f"{target.address} is listed twice; use weight for a larger share"
        seen.add(target.address)
        is_unix = isinstance(target.address, Address) and target.address.path
        if is_unix and upstream.health_check is not None and upstream.health_check.port:
            yield (*at, "targets", index), f"{target.address} is a Unix socket, so health_check.port must not be set"
    yield from check_health(at, upstream.health_check, upstream.breaker, upstream.http2)
    yield from check_grpc(at, bool(upstream.grpc), upstream.http2, upstream.retries)
    if upstream.tls is not None:
        findings = list(check_upstream_tls(name, upstream.tls))
        yield from findings
        if upstream.health_check is not None and not findings:
            files = [upstream.tls.ca_file]
            if certificate := upstream.tls.certificate:
                files += [certificate.file, certificate.key]
            for file in filter(None, files):
                if problem := find_problem(file):
                    yield (*at, "tls"), f"{problem}; the workers must be able to read it for health checks"


def check_route_shape(index: int, raw: Mapping[str, Any]) -> Iterator[Finding]:
    """Yield errors for missing or mutually exclusive keys in an unvalidated route."""
    at = ("routes", index)
    for choices in (MATCHERS, ACTIONS):
        given = [key for key in choices if raw.get(key) is not None]
        # `static` may accompany an upstream, which then gets the requests for missing files.
        if "static" in given and given[0] in ("upstream", "split"):
            given.remove("static")
        if not given:
            yield at, f"a route needs one of {', '.join(choices)}"
        for key in given[1:]:
            yield (*at, key), f"{key} conflicts with {given[0]}; a route must have only one of {', '.join(choices)}"


def check_route_transforms(index: int, route: Route) -> Iterator[Finding]:
    """Yield the errors in a route's transforms and their template placeholders."""
    at = ("routes", index)
    parameters = _path_parameters(route)

    def placeholder_error(part: Part) -> str | None:
        if part.kind == "param" and part.text not in parameters:
            return _unknown_parameter(f"param.{part.text}", parameters)
        if part.kind in ("user", "claim") and not route.auth:
            return Inapplicable(f"{{{part.kind}}} requires `auth` on this route")
        return None

    for key in ("request_headers", "request_query", "response_headers"):
        in_response = key == "response_headers"
        yield from check_transforms((*at, key), getattr(route, key), in_response, placeholder_error)
    yield from check_cors((*at, "cors"), route.cors)
    yield from check_compress((*at, "compress"), route.compress)
    yield from check_json((*at, "request_json"), route.request_json)
    yield from check_json((*at, "response_json"), route.response_json)
    if route.cache is not None and route.cache.per_user and route.auth is None:
        yield (*at, "cache", "per_user"), "per_user requires `auth` on the route, which identifies the user"
    if route.response_json is not None and route.cache is not None:
        yield (*at, "response_json"), "response_json cannot be combined with `cache`, because cache hits bypass it"
    yield from check_respond((*at, "respond"), route.respond)
    if route.redirect is not None:
        parts = parse_template(route.redirect.to)
        yield from check_parts((*at, "redirect", "to"), parts, in_response=False, placeholder_error=placeholder_error)
    if route.upstream is None and route.split is None:
        yield from _check_without_upstream(at, route)
    elif route.static is not None:
        if route.static.fallback is not None:
            yield (*at, "static", "fallback"), "fallback cannot be combined with an upstream, which gets missing files"
        for key in ("hooks", "request_json", "response_json"):
            if getattr(route, key) is not None:
                yield (*at, key), f"{key} cannot be combined with `static`, because files bypass it"


def _check_without_upstream(at: Path, route: Route) -> Iterator[Finding]:
    """Yield an error for each setting that has no effect, because the route has no upstream."""
    applicable: tuple[str, ...] = ()
    if route.static:
        applicable = ("compress",)
    elif route.hooks and route.hooks.on_request:
        applicable = REQUEST_HOOK_KEYS
        if route.hooks.on_response:
            yield (*at, "hooks", "on_response"), "on_response has no effect without an upstream"
    for key in UPSTREAM_ONLY_KEYS:
        if key in route.model_fields_set and key not in applicable:
            yield (*at, key), f"{key} has no effect without an upstream"


def check_route(index: int, route: Route, upstreams: set[str]) -> Iterator[Finding]:
    """Yield the errors in a route's upstream references, rewrite and match conditions."""
    at = ("routes", index)
    if route.upstream is not None:
        yield from _check_upstream_name((*at, "upstream"), route.upstream, upstreams)
    if route.mirror is not None:
        yield from _check_upstream_name((*at, "mirror", "upstream"), route.mirror.upstream, upstreams)
    if route.split is not None:
        for number, share in enumerate(route.split.shares):
            yield from _check_upstream_name((*at, "split", "shares", number, "upstream"), share.upstream, upstreams)
        if not any(share.weight for share in route.split.shares):
            yield (*at, "split"), "at least one weight must be greater than 0"
        if route.split.by == "user" and route.auth is None:
            yield (*at, "split", "by"), "splitting by user requires `auth` on this route"
        if route.split.by == "path":
            yield (
                (*at, "split", "by"),
                "split.by must be random, client_ip, user, header:NAME, cookie:NAME or query:NAME",
            )
    percent_escape = None if route.regex is None else re.search(r"%[0-9A-Fa-f]{2}", route.regex)
    if percent_escape:
        written = percent_escape.group()
        yield (*at, "regex"), f"{written} must be written as \\x{written[1:]}: a regex matches the decoded path"
    yield from _check_rewrite((*at, "rewrite"), route)
    for group in ("headers", "query"):
        conditions: dict[str, Condition] = getattr(route, group)
        for name, condition in conditions.items():
            yield from _check_condition((*at, group, name), condition)


def _check_rewrite(at: Path, route: Route) -> Iterator[Finding]:
    """Yield the errors in a route's `rewrite`, such as a parameter or a prefix that its path does not have."""
    rewrite = route.rewrite
    for key in ("path", "add_prefix"):
        segments = (getattr(rewrite, key) or "").split("/")
        if "." in segments or ".." in segments:
            yield (*at, key), "a rewritten path must not contain a dot segment"
    if rewrite.path is not None:
        if rewrite.strip_prefix is not None or rewrite.add_prefix is not None:
            yield (*at, "path"), "path cannot be combined with strip_prefix or add_prefix"
        parameters = _path_parameters(route)
        for name in sorted(rewrite_parameters(rewrite.path) - parameters):
            yield (*at, "path"), _unknown_parameter(name, parameters)
    prefix = rewrite.strip_prefix
    if prefix is not None and route.path is not None and not _has_prefix(route.path, prefix):
        yield (
            (*at, "strip_prefix"),
            f"strip_prefix must be a prefix of the route's path: paths of this route start with {route.path}, not "
            f"{prefix}",
        )


def _path_parameters(route: Route) -> frozenset[str]:
    parameters = template_parameters(route.template) if route.template else frozenset[str]()
    return parameters | regex_parameters(route.regex) if route.regex else parameters


def _unknown_parameter(placeholder: str, parameters: frozenset[str]) -> str:
    known = f"known: {', '.join(sorted(parameters))}" if parameters else "this route has no parameters"
    return f"{{{placeholder}}} is not a parameter of this route ({known})"


def _check_upstream_name(at: Path, name: str, upstreams: set[str]) -> Iterator[Finding]:
    if name not in upstreams:
        yield at, f"unknown upstream {name!r}{did_you_mean(name, upstreams)}"


def _has_prefix(path: str, prefix: str) -> bool:
    return path == prefix or path.startswith(prefix.rstrip("/") + "/")


def _check_condition(at: Path, condition: Condition) -> Iterator[Finding]:
    given = [key for key in ("equals", "regex", "present") if getattr(condition, key) is not None]
    if len(given) != 1:
        yield at, "a condition must be a string, or have exactly one of equals, regex, present"


def check_names(routes: Mapping[int, Route]) -> Iterator[Finding]:
    """Yield errors for duplicate route names, which would make metrics and logs ambiguous."""
    first: dict[str, int] = {}
    for index, route in routes.items():
        if route.name is not None and first.setdefault(route.name, index) != index:
            yield ("routes", index, "name"), f"route name {route.name!r} is already used by routes[{first[route.name]}]"
