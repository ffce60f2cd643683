"""Compiles the match rules of routes for the router, and validates the route table as a whole."""

import hashlib
from collections.abc import Callable, Container, Hashable, Iterator, Mapping

from fastcore._internal.proxy.router import RouterBuilder
from fastcore._internal.regex import Regex
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.gateway.config.guards import (
    access_guards_of,
    find_aliases,
    guards_of,
    number_backends,
    overwritten_names,
    protections_of,
)
from fastcore_services.gateway.config.model import Condition, Gateway, Route
from fastcore_services.gateway.config.overlaps import find_overlaps
from fastcore_services.gateway.config.patterns import respell_path, respell_regex
from fastcore_services.gateway.config.reachability import find_fallbacks, find_shadows

MATCH_KEYS = {
    "host",
    "path",
    "exact",
    "template",
    "regex",
    "methods",
    "headers",
    "query",
    "scheme",
    "listeners",
}


def route_name(index: int, route: Route) -> str:
    """Return the route's name in logs and metrics."""
    return route.name or f"#{index}"


def route_limit_key(route: Route) -> str:
    """Return the text that identifies the route in limits with `by: route`.

    An unnamed route is identified by its match conditions, because its index changes when another route is added.
    """
    if route.name:
        return route.name
    conditions = route.model_dump_json(include=MATCH_KEYS, exclude_defaults=True)
    return "#" + hashlib.sha256(conditions.encode()).hexdigest()[:32]


def router_of(settings: Gateway, maybe_yield: Callable[[], None]) -> RouterBuilder:
    """Return a router builder that contains every route, indexed by its position in the file.

    Calls `maybe_yield` after each route, so that the caller can let its event loop run. Raises ValueError if a route is
    invalid.
    """
    builder = RouterBuilder()
    backends = number_backends(settings, maybe_yield)
    for index, route in enumerate(settings.routes):
        # A positive number identifies servers that no other upstream uses. 0 means that the route's requests may also
        # reach those of another upstream.
        backend = 0 if route.mirror else backends.get(route.upstream, 0)
        add_rule(builder, index, route, guards_of(route), backend)
        maybe_yield()
    return builder


def check_table(
    routes: Mapping[int, Route],
    remainders: Container[int],
    settings: Gateway | None,
    warn: Callable[[Path, str], None],
) -> Iterator[tuple[Path, str]]:
    """Validate the route table as a whole, and yield (key path, message) for each error.

    Errors are rules that the router rejects, duplicate routes, and routes that are shadowed by a route with fewer
    protections, such as authentication. Other shadowed routes are reported through `warn`. `settings` is None if
    they are invalid. `remainders` are those of `RouteTree`.
    """
    builder = RouterBuilder()
    valid_routes = {}
    protected = set()
    for index, route in routes.items():
        matchers = (route.path, route.exact, route.template, route.regex)
        if sum(matcher is not None for matcher in matchers) != 1:
            continue  # Skip a route that does not have exactly one path matcher. check_route_shape reports that error.
        try:
            add_rule(builder, index, route, guards=set())
            valid_routes[index] = route
        except ValueError as error:
            yield ("routes", index), str(error)
            continue
        if access_guards_of(route):
            protected.add(index)
        is_guarded = index in protected or route.rate_limits
        problem = _find_misspelling(route) if is_guarded else None
        if problem:
            yield ("routes", index), problem
    try:
        router = builder.build()
    except ValueError as error:
        yield ("routes",), str(error)
        return
    fallbacks = find_fallbacks(valid_routes, router, settings) if settings else ()
    for index, fallback in fallbacks:
        route = routes[index]
        guards = access_guards_of(routes[fallback])
        if not access_guards_of(route) <= guards or (route.listeners and not guards):
            warn(
                ("routes", index),
                f"with another scheme or listener, its requests reach the same upstream through routes[{fallback}]; "
                "to prevent that, add a route for the same path with `respond: {status: 404}`",
            )
    advice = "give this route a higher priority"
    reported = set()
    for shadow in find_shadows(valid_routes, router, settings):
        if shadow.index in remainders:
            continue
        at = ("routes", shadow.index)
        route = routes[shadow.index]
        guards = protections_of(route)
        unprotected = any(not guards <= protections_of(routes[index]) for index in shadow.winners)
        winners = " or ".join(f"routes[{index}]" for index in sorted(shadow.winners))
        if unprotected:
            reported.add(shadow.index)
        if shadow.complete and unprotected:
            yield at, f"unreachable: its requests go to {winners}, without this route's protection; {advice}"
        elif shadow.complete:
            warn(at, f"unreachable: its requests go to {winners}; {advice} or remove it")
        elif unprotected:
            warn(at, f"requests for {route.path} itself go to {winners}, without this route's protection; {advice}")
    aliases = find_aliases(settings) if settings else {}
    for index, other, example in find_overlaps(valid_routes, protected, router, aliases):
        if index not in reported and index not in remainders:
            warn(
                ("routes", index),
                f"requests such as {example} reach the same upstream through routes[{other}], without this route's "
                f"protection; {advice}",
            )


def _find_misspelling(route: Route) -> str | None:
    """Return an error if the route's path is written for another proxy, so that it would not protect its URLs."""
    if route.regex is not None:
        pattern = respell_regex(route.regex)
        if pattern != route.regex:
            return (
                f"a regex must match the whole path: write `regex: '{pattern}'` to protect all paths with a match, "
                "or spell out the path from ^/ to $"
            )
    if matcher := respell_path(route.path or route.exact or route.template or ""):
        return f"*, :name and <name> are literal in a path: write `{matcher}`, or percent-encode the character"
    return None


def add_rule(builder: RouterBuilder, index: int, route: Route, guards: set[Hashable], backend: int = 0) -> None:
    """Add the route's match conditions to `builder`. Raises ValueError if they are invalid.

    `index` is the route's position in the config file. `guards` identifies its protections, such as authentication and
    rate limits (see `guards_of`).
    """
    prefix_to_strip = (route.rewrite.strip_prefix or "").strip("/")
    builder.add(
        index=index,
        hosts=route.host,
        path=route.exact,
        prefix=route.path,
        template=route.template,
        regex=route.regex,
        methods=route.methods,
        headers=conditions(route.headers),
        query=conditions(route.query),
        scheme=route.scheme,
        listeners=route.listeners,
        priority=route.priority,
        guards=guards,
        access_guards=access_guards_of(route),
        forwards=bool(route.upstream or route.split or route.static),
        only_checks=route.only_checks,
        overwritten_headers=overwritten_names(route, "request_headers"),
        overwritten_query=overwritten_names(route, "request_query"),
        backend=backend,
        strips_prefix=bool(route.path and prefix_to_strip and not route.hooks),
        name=route_name(index, route),
    )


def conditions(settings: Mapping[str, Condition]) -> dict[str, str | bytes | bool | Regex]:
    """Convert a route's header or query conditions to the values that the router expects.

    A string must equal the request's value, and a Regex must match all of it. A bool says whether the header or
    parameter must be present or absent.
    """
    converted: dict[str, str | bytes | bool | Regex] = {}
    for name, condition in settings.items():
        if condition.equals is not None:
            converted[name] = condition.equals
        elif condition.regex is not None:
            converted[name] = Regex(condition.regex)
        else:
            converted[name] = bool(condition.present)
    return converted
