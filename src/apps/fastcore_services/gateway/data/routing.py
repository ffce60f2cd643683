"""Settings to a route table: which rules the router compiles, and what the engine does with each route.

Pure: no socket, no clock. `check_table` is what `fastcore check` and every start and reload ask first.
"""

import re
from collections.abc import Callable, Hashable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

from fastcore._internal import regex
from fastcore.proxy import Edit, Literal, Mirror, Parameter, Part, Split, Tail, Upstream
from fastcore.proxy import Route as EngineRoute
from fastcore.proxy import RouteAuth as EngineAuth
from fastcore.proxy import RouteHooks as EngineHooks
from fastcore.proxy.resilience import Retry
from fastcore.proxy.router import RouterBuilder
from fastcore_services.common.config import masking
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.gateway.config.auth import RouteAuth
from fastcore_services.gateway.config.health import Retries, failure_numbers
from fastcore_services.gateway.config.model import Condition, Gateway, Rewrite, Route
from fastcore_services.gateway.config.reachability import find_shadows
from fastcore_services.gateway.config.transforms import edits_of
from fastcore_services.gateway.data.caching import route_id

Piece = Literal | Parameter | Tail

# Tunnels (WebSocket) are quiet for long times by nature; nginx's 60 s cut them, which is what its users ask about most.
TUNNEL_IDLE_SECONDS = 3600.0

#: Percent of an adaptive upstream's places. Above a half each, because a limit that is never more than half in use does
#: not grow.
SHARES = {"high": 100, "normal": 85, "low": 60}


def route_name(index: int, route: Route) -> str:
    """What logs and metrics call a route."""
    return route.name or f"#{index}"


def plain_routes(settings: Gateway) -> list[dict[str, Any]]:
    """The route table as plain data, in file order; only what is not default."""
    return [
        {"name": route_name(index, route), **masking.dump(route, exclude_defaults=True, exclude={"name"})}
        for index, route in enumerate(settings.routes)
    ]


def limits_of(settings: Gateway, route: Route) -> tuple[str, ...]:
    """Names of the limits a route's requests are under."""
    return settings.default_rate_limits if route.rate_limits is None else route.rate_limits


def router_of(settings: Gateway, turn: Callable[[], None]) -> RouterBuilder:
    """What builds the table; a route's index is its place in the file. turn: called between two routes. Raises
    ValueError naming what is wrong."""
    builder = RouterBuilder()
    for index, route in enumerate(settings.routes):
        add_rule(builder, index, route, guards_of(route, settings.default_rate_limits))
        turn()
    return builder


def access_guards_of(route: Route) -> set[Hashable]:
    """Return the protections with which the route can deny access."""
    guards: set[Hashable] = set()
    if route.auth is not None:
        guards.add(("auth", frozenset(route.auth.providers)))
        guards.update(("scope", scope) for scope in route.auth.scopes)
        if route.auth.required:
            guards.add("auth_required")
    if route.hooks is not None and route.hooks.on_request is not None:
        guards.add(("on_request", route.hooks.on_request, route.hooks.on_failure))
    if route.respond is not None and route.respond.status >= 400:
        guards.add("denied")
    return guards


def guards_of(route: Route, default_limits: tuple[str, ...]) -> set[Hashable]:
    """Return the route's protections. A request that an upstream could read as one for this route may use another route
    only if that has all of them."""
    limits = default_limits if route.rate_limits is None else route.rate_limits
    guards = access_guards_of(route) | {("rate_limit", name) for name in limits}
    if route.limits.body_bytes:
        guards.add(("body_bytes", route.limits.body_bytes))
    for key in ("respond", "redirect", "hooks", "request_json", "response_json"):
        if (section := getattr(route, key)) is not None:
            guards.add((key, section.model_dump_json()))
    for key in ("request_headers", "request_query", "response_headers"):
        kinds = ("remove",) if key == "response_headers" else ("remove", "rename", "set")
        guards.update((key, edit) for edit in edits_of(getattr(route, key)) if edit.kind in kinds)
    return guards


def check_table(
    routes: Mapping[int, Route], default_limits: tuple[str, ...], warn: Callable[[Path, str], None]
) -> Iterator[tuple[Path, str]]:
    """Yield the errors that only the whole table shows: rules that the router refuses, duplicates, and unreachable
    routes whose protection is lost. Other hidden routes are passed to `warn`."""
    builder = RouterBuilder()
    added = {}
    for index, route in routes.items():
        if sum(matcher is not None for matcher in (route.path, route.exact, route.template, route.regex)) != 1:
            continue  # reported by the shape of the route
        try:
            add_rule(builder, index, route, set())
            added[index] = route
        except ValueError as error:
            yield ("routes", index), str(error)
    try:
        router = builder.build()
    except ValueError as error:
        yield ("routes",), str(error)
        return
    for shadow in find_shadows(added, router):
        at, route = ("routes", shadow.index), routes[shadow.index]
        guards = guards_of(route, default_limits)
        unprotected = any(not guards <= guards_of(routes[index], default_limits) for index in shadow.winners)
        winners = " or ".join(f"routes[{index}]" for index in sorted(shadow.winners))
        advice = "give this route a higher priority"
        if shadow.complete and unprotected:
            yield at, f"unreachable: its requests go to {winners}, without this route's protection; {advice}"
        elif shadow.complete:
            warn(at, f"unreachable: its requests go to {winners}; {advice} or remove it")
        elif unprotected:
            warn(at, f"requests for {route.path} itself go to {winners}, without this route's protection; {advice}")


def add_rule(builder: RouterBuilder, index: int, route: Route, guards: set[Hashable]) -> None:
    """Add the route to the builder. Raises ValueError if the router refuses it."""
    builder.add(
        index=index,
        hosts=(route.host,) if route.host else route.hosts,
        path=route.exact,
        prefix=route.path,
        template=route.template,
        regex=route.regex,
        methods=route.methods,
        headers=conditions(route.headers),
        query=conditions(route.query),
        priority=route.priority,
        guards=guards,
        access_guards=access_guards_of(route),
        forwards=route.respond is None and route.redirect is None,
        name=route_name(index, route),
    )


def conditions(wanted: Mapping[str, Condition]) -> dict[str, str | bytes | bool | regex.Regex]:
    """As the router takes them: a string must equal, a boolean asks for presence, a Regex matches whole values."""
    made: dict[str, str | bytes | bool | regex.Regex] = {}
    for name, condition in wanted.items():
        if condition.equals is not None:
            made[name] = condition.equals
        elif condition.prefix is not None:
            made[name] = regex.compile(f"(?s:{re.escape(condition.prefix)}.*)")
        elif condition.regex is not None:
            made[name] = regex.compile(condition.regex)
        else:
            made[name] = bool(condition.present)
    return made


def rewritten_path(route: Route) -> tuple[Piece, ...] | None:
    """The pieces of the path that is sent on; None when it goes as it came."""
    rewrite: Rewrite = route.rewrite
    if rewrite.path is not None:
        return tuple(_pieces(rewrite.path))
    if rewrite.strip_prefix is None and rewrite.add_prefix is None:
        return None
    pieces: list[Piece] = [Literal(rewrite.add_prefix)] if rewrite.add_prefix else []
    pieces.append(Tail(rewrite.strip_prefix or ""))
    return tuple(pieces)


def _pieces(path: str) -> list[Piece]:
    found: list[Piece] = []
    for place, text in enumerate(re.split(r"\{([^{}]*)\}", path)):
        if text:
            found.append(Parameter(text.removesuffix("*")) if place % 2 else Literal(text))
    return found


def upstreams_of(route: Route) -> tuple[str, ...]:
    """Names of the upstreams a route's requests, and copies of them, may go to."""
    copies = (route.mirror.upstream,) if route.mirror is not None else ()
    if route.split is not None:
        return (*(share.upstream for share in route.split.shares), *copies)
    return (route.upstream, *copies) if route.upstream is not None else ()


def without_cache(route: EngineRoute) -> EngineRoute:
    """And its shares."""
    if route.split is None:
        return replace(route, cache=None)
    shares = tuple((weight, without_cache(share)) for weight, share in route.split.shares)
    return replace(route, cache=None, split=replace(route.split, shares=shares))


@dataclass(frozen=True)
class Parts:
    """What routes are made with: upstreams by name, who may use them, functions. None: nobody gives these."""

    upstream: Callable[[str], Upstream]
    auth: Callable[[RouteAuth], EngineAuth] | None = None
    hooks: Callable[[Route], EngineHooks | None] | None = None


class RouteMaker:
    """Makes what the engine does with each route, and makes it again only where something it depends on changed."""

    def __init__(self) -> None:
        self._general: tuple[Any, ...] = ()
        self._made: dict[int, tuple[Route, str, tuple[object, ...], EngineRoute]] = {}

    def make(
        self,
        settings: Gateway,
        parts: Parts,
        *,
        has_cache: bool = True,
        turn: Callable[[], None],
    ) -> list[EngineRoute]:
        """In the order of the router's indexes. Without a cache nothing is stored. turn: called between two routes."""
        limits, timeouts = settings.limits, settings.timeouts
        general = (
            settings.default_rate_limits,
            settings.security_headers,
            settings.compress,
            limits.body_bytes,
            timeouts,
            settings.auth.key_parameters,
            has_cache,
        )
        before = self._made if general == self._general else {}
        made: dict[int, tuple[Route, str, tuple[object, ...], EngineRoute]] = {}
        found = []
        for index, route in enumerate(settings.routes):
            name = route_name(index, route)
            engines = tuple((parts.upstream(used), settings.upstreams[used]) for used in upstreams_of(route))
            # A route that did not change is the same object, and so is an upstream; those of providers may differ.
            known = before.get(id(route))
            if known is None or known[1] != name or known[2] != engines or route.auth is not None:
                engine_route = _engine_route(settings, index, route, parts)
                known = (route, name, engines, engine_route if has_cache else without_cache(engine_route))
            turn()
            made[id(route)] = known  # holds the route, so that nothing else has its id
            found.append(known[3])
        self._general, self._made = general, made
        return found


def _engine_route(settings: Gateway, index: int, route: Route, parts: Parts) -> EngineRoute:
    if route.auth is not None and parts.auth is None:
        raise ValueError(f"{route_name(index, route)} asks for authentication, and nobody gives it")
    if route.mirror is not None:
        return _mirrored(settings, index, route, parts)
    if route.split is not None:
        return _split_up(settings, index, route, parts)
    if route.upstream is None:
        return _answered_here(settings, index, route, parts)
    target = settings.upstreams[route.upstream]
    timeouts, overrides = settings.timeouts, route.timeouts
    body = route.limits.body_bytes

    def seconds(override: int | None, default: int) -> float:
        return (default if override is None else override) / 1000

    compress = settings.compress if route.compress is None else route.compress
    first_byte = seconds(overrides.first_byte, timeouts.first_byte)
    if target.retries.per_try_timeout is not None:
        first_byte = min(first_byte, target.retries.per_try_timeout / 1000)
    return EngineRoute(
        name=route_name(index, route),
        upstream=parts.upstream(route.upstream),
        path=rewritten_path(route),
        host=route.rewrite.host,
        hash_on=tuple((target.hash_on or "client_ip").split(":", 1)),
        first_byte_timeout=first_byte,
        between_bytes_timeout=seconds(overrides.between_bytes, timeouts.between_bytes),
        total_timeout=seconds(overrides.total, timeouts.total),
        tunnel_idle_timeout=TUNNEL_IDLE_SECONDS,
        body_bytes_max=settings.limits.body_bytes if body is None else body,
        share=SHARES[route.importance],
        attempts=1 + (target.retries.attempts if route.retries else 0),
        retry=_retry(target.retries, route.retry_any_method),
        log=route.access_log,
        limits=limits_of(settings, route),
        auth=parts.auth(route.auth) if route.auth is not None and parts.auth is not None else None,
        request_edits=request_edits(route),
        query_edits=tuple(edits_of(route.request_query)),
        reply_edits=reply_edits(settings, route),
        cors=route.cors.engine() if route.cors else None,
        cache=route.cache.policy(route_id(route, target, settings.auth.key_parameters)) if route.cache else None,
        coding=compress.coding() if compress else None,
        hooks=parts.hooks(route) if parts.hooks is not None and _has_functions(route) else None,
    )


#: What is done with a request or an answer in Python.
NO_FUNCTIONS = {"hooks": None, "request_json": None, "response_json": None}


def _has_functions(route: Route) -> bool:
    return any(getattr(route, key) is not None for key in NO_FUNCTIONS)


def _mirrored(settings: Gateway, index: int, route: Route, parts: Parts) -> EngineRoute:
    """The route as it is without copies; and as it is for them, where nobody is asked who he is or anything stored."""
    assert route.mirror is not None
    same = {"mirror": None, "name": route_name(index, route)}
    other = {"split": None, "upstream": route.mirror.upstream, "auth": None, "cache": None, **NO_FUNCTIONS}
    copy = _engine_route(settings, index, route.model_copy(update={**same, **other}), parts)
    mirror = Mirror(copy, route.mirror.percent, route.mirror.at_once)
    return replace(_engine_route(settings, index, route.model_copy(update=same), parts), mirror=mirror)


def _split_up(settings: Gateway, index: int, route: Route, parts: Parts) -> EngineRoute:
    """The route as it is for one upstream, once for each share; and one that has them all."""
    assert route.split is not None
    same = {"split": None, "name": route_name(index, route)}

    def made(name: str) -> EngineRoute:
        return _engine_route(settings, index, route.model_copy(update={**same, "upstream": name}), parts)

    shares = tuple((share.weight, made(share.upstream)) for share in route.split.shares)
    split = Split(shares, tuple(route.split.by.split(":", 1)))
    return replace(shares[0][1], upstream=None, split=split)


def _answered_here(settings: Gateway, index: int, route: Route, parts: Parts) -> EngineRoute:
    fixed = route.redirect.fixed() if route.redirect else route.respond.fixed() if route.respond else None
    body = route.limits.body_bytes
    return EngineRoute(
        name=route_name(index, route),
        upstream=None,
        fixed=fixed,
        body_bytes_max=settings.limits.body_bytes if body is None else body,
        log=route.access_log,
        limits=limits_of(settings, route),
        auth=parts.auth(route.auth) if route.auth is not None and parts.auth is not None else None,
        reply_edits=reply_edits(settings, route),
        cors=route.cors.engine() if route.cors else None,
    )


def request_edits(route: Route) -> tuple[Edit, ...]:
    """Return the route's header transforms. `response_json` needs the whole body, and by default uncompressed."""
    own = tuple(edits_of(route.request_headers))
    if route.response_json is None:
        return own
    own += tuple(Edit("remove", name) for name in ("Range", "If-Range"))
    if any(edit.name.lower() == "accept-encoding" for edit in own):
        return own
    return (*own, Edit("set", "Accept-Encoding", (Part("literal", "identity"),)))


def reply_edits(settings: Gateway, route: Route) -> tuple[Edit, ...]:
    """What the route says itself comes first, and stands against the general fields of the same name."""
    own = edits_of(route.response_headers)
    security = settings.security_headers if route.security_headers is None else route.security_headers
    named = {edit.name.lower() for edit in own}
    general = [
        *(security.edits() if security else []),
        *([Edit("remove", "Accept-Ranges")] if route.response_json else []),
    ]
    return (*own, *(edit for edit in general if edit.name.lower() not in named))


def _retry(retries: Retries, any_method: bool) -> Retry:
    words = [word for word in retries.on if not word[0].isdigit()]
    statuses = failure_numbers(word for word in retries.on if word[0].isdigit())
    return Retry(on=tuple(words), statuses=statuses, any_method=any_method)
