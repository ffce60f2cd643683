"""Converts route settings to the proxy engine's routes. Does no I/O."""

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Any

from fastcore._internal.proxy import (
    Edit,
    GrpcPolicy,
    Literal,
    LocationRewrite,
    Mirror,
    Parameter,
    Part,
    Split,
    Tail,
    Upstream,
)
from fastcore._internal.proxy import Route as EngineRoute
from fastcore._internal.proxy import RouteAuth as EngineAuth
from fastcore._internal.proxy import RouteHooks as EngineHooks
from fastcore._internal.proxy.resilience import Retry
from fastcore_services.common.config import masking
from fastcore_services.common.runtime.time_slice import checkpoint
from fastcore_services.gateway.config.auth import RouteAuth
from fastcore_services.gateway.config.grpc import GRPC_STATUSES
from fastcore_services.gateway.config.health import Retries, failure_status_codes
from fastcore_services.gateway.config.ip_filter import filter_table
from fastcore_services.gateway.config.model import Gateway, Rewrite, Route
from fastcore_services.gateway.config.route_table import route_limit_key, route_name
from fastcore_services.gateway.config.transforms import edits_of
from fastcore_services.gateway.data.caching import route_id

Piece = Literal | Parameter | Tail

# WebSocket tunnels are often idle for long periods, so nginx's default of 60 s would disconnect them.
TUNNEL_IDLE_SECONDS = 3600.0

# Maximum mirrored requests of a route in flight per worker, which limits the cost of a slow mirror.
MIRRORED_MAX = 100

# Percentage of an upstream's adaptive concurrency limit that a route may use, by its `importance` setting. All values
# exceed 50, because the limit grows only while more than half of it is in use.
IMPORTANCE_PERCENT = {"high": 100, "normal": 85, "low": 60}


def describe_routes(settings: Gateway) -> list[dict[str, Any]]:
    """Return each route's name and non-default settings as a dict, in the order of the config file."""
    return [describe_route(index, route) for index, route in enumerate(settings.routes)]


def describe_route(index: int, route: Route) -> dict[str, Any]:
    """Return a route's name and non-default settings, with secrets masked. May yield to the event loop."""
    checkpoint()
    return {"name": route_name(index, route), **masking.dump(route, exclude_defaults=True, exclude={"name"})}


def limits_of(settings: Gateway, route: Route) -> tuple[str, ...]:
    """Return the names of the rate limits that apply to a route."""
    return settings.default_rate_limits if route.rate_limits is None else route.rate_limits


def rewritten_path(route: Route) -> tuple[Piece, ...] | None:
    """Return the literals and request-dependent parts from which the route builds the upstream path.

    Returns None if the route forwards the path unchanged.
    """
    rewrite: Rewrite = route.rewrite
    if rewrite.path is not None:
        return tuple(_pieces(rewrite.path))
    if rewrite.strip_prefix is None and rewrite.add_prefix is None:
        return None
    tail = Tail(rewrite.strip_prefix or "")
    return (Literal(rewrite.add_prefix), tail) if rewrite.add_prefix else (tail,)


def _pieces(path: str) -> Iterator[Piece]:
    for position, text in enumerate(re.split(r"\{([^{}]*)\}", path)):
        if text:
            yield Parameter(text.removesuffix("*")) if position % 2 else Literal(text)


def _location_rewrite(rewrite: Rewrite, *, upstream_tls: bool) -> LocationRewrite | None:
    if rewrite.location is False:
        return None
    rules = tuple((rule.from_, rule.to) for rule in rewrite.location)
    return LocationRewrite(rules, (rewrite.add_prefix or "", rewrite.strip_prefix or ""), upstream_tls)


def upstreams_of(route: Route) -> tuple[str, ...]:
    """Return the names of all upstreams that a route uses, including its mirror."""
    mirrors = (route.mirror.upstream,) if route.mirror is not None else ()
    if route.split is not None:
        return (*(share.upstream for share in route.split.shares), *mirrors)
    return (route.upstream, *mirrors) if route.upstream is not None else ()


def without_cache(route: EngineRoute) -> EngineRoute:
    """Return a copy of `route` with caching disabled, including in the per-upstream sub-routes of a traffic split."""
    if route.split is None:
        return replace(route, cache=None)
    shares = tuple((weight, without_cache(share)) for weight, share in route.split.shares)
    return replace(route, cache=None, split=replace(route.split, shares=shares))


@dataclass(frozen=True)
class RouteDependencies:
    """Callbacks that supply the upstreams, authentication and hooks from which a route is built.

    `auth` or `hooks` is None if the caller does not provide that feature.
    """

    upstream: Callable[[str], Upstream]
    auth: Callable[[RouteAuth], EngineAuth] | None = None
    hooks: Callable[[Route], EngineHooks | None] | None = None


class RouteFactory:
    """Builds the proxy engine's routes, and reuses those that a reload has not affected."""

    def __init__(self) -> None:
        self._defaults: tuple[Any, ...] = ()
        self._cache: dict[int, tuple[Route, str, tuple[object, ...], EngineRoute]] = {}

    def make(
        self,
        settings: Gateway,
        dependencies: RouteDependencies,
        *,
        has_cache: bool = True,
        maybe_yield: Callable[[], None],
    ) -> list[EngineRoute]:
        """Convert `settings.routes` to the proxy engine's route objects, and return them in the same order.

        `maybe_yield` is called after each route, so that the event loop can serve requests. If `has_cache` is false,
        caching is disabled on all routes.
        """
        limits, timeouts = settings.limits, settings.timeouts
        defaults = (
            settings.default_rate_limits,
            settings.security_headers,
            settings.compress,
            settings.buffering,
            limits.body_bytes,
            "body_bytes" in limits.model_fields_set,
            timeouts,
            settings.auth.key_parameters,
            has_cache,
        )
        before = self._cache if defaults == self._defaults else {}
        entries: dict[int, tuple[Route, str, tuple[object, ...], EngineRoute]] = {}
        routes = []
        for index, route in enumerate(settings.routes):
            name = route_name(index, route)
            engines = tuple((dependencies.upstream(used), settings.upstreams[used]) for used in upstreams_of(route))
            # Look up the previously built route by id(): a reload reuses the settings object of an unchanged route.
            # Routes with auth are always rebuilt, because their auth providers may have changed.
            entry = before.get(id(route))
            if entry is None or entry[1] != name or entry[2] != engines or route.auth is not None:
                engine_route = _engine_route(settings, index, route, dependencies)
                entry = (route, name, engines, engine_route if has_cache else without_cache(engine_route))
            maybe_yield()
            entries[id(route)] = entry  # The entry keeps the route alive, so its id() cannot be reused.
            routes.append(entry[3])
        self._defaults, self._cache = defaults, entries
        return routes


def _engine_route(settings: Gateway, index: int, route: Route, dependencies: RouteDependencies) -> EngineRoute:
    if route.auth is not None and dependencies.auth is None:
        raise ValueError(f"route {route_name(index, route)} requires authentication, but no auth provider is available")
    if route.mirror is not None:
        return _mirrored_route(settings, index, route, dependencies)
    if route.split is not None:
        return _split_route(settings, index, route, dependencies)
    compress = settings.compress if route.compress is None else route.compress
    limits = limits_of(settings, route)
    common: dict[str, Any] = {
        "name": route_name(index, route),
        "body_bytes_max": settings.limits.body_bytes if route.limits.body_bytes is None else route.limits.body_bytes,
        "log": route.access_log,
        "allows_http": route.scheme == "http",
        "ignore_client_abort": route.ignore_client_abort,
        "limits": limits,
        "limit_key": route_limit_key(route) if limits else "",
        "auth": dependencies.auth(route.auth) if route.auth is not None and dependencies.auth is not None else None,
        "ip_filter": filter_table(route.ip_filter),
        "reply_edits": reply_edits(settings, route),
        "cors": route.cors.engine() if route.cors else None,
        "coding": compress.coding() if compress else None,
        "files": route.static.engine(route.path) if route.static else None,
    }
    if route.upstream is None:
        response = route.redirect or route.respond
        return EngineRoute(**common, upstream=None, fixed=response.fixed() if response else None)
    target = settings.upstreams[route.upstream]
    timeouts, overrides = settings.timeouts, route.timeouts

    def seconds(override: int | None, default: int) -> float:
        return (default if override is None else override) / 1000

    def first_byte(default: int) -> float:
        candidates = seconds(overrides.first_byte, default), seconds(target.retries.per_try_timeout, 0)
        return min(filter(None, candidates), default=0)

    grpc = None
    if calls := target.grpc:
        # With ignore_client_abort, only a timeout can end a quiet call whose client has left.
        grpc = GrpcPolicy(
            tuple(map(GRPC_STATUSES.index, calls.failure_statuses)),
            first_byte(timeouts.first_byte if route.ignore_client_abort else 0),
            seconds(overrides.between_bytes, timeouts.between_bytes if route.ignore_client_abort else 0),
            unlimited_body=route.limits.body_bytes is None and "body_bytes" not in settings.limits.model_fields_set,
        )
    return EngineRoute(
        **common,
        upstream=dependencies.upstream(route.upstream),
        path=rewritten_path(route),
        host=route.rewrite.host,
        location=_location_rewrite(route.rewrite, upstream_tls=target.tls is not None),
        hash_on=tuple((target.hash_on or "client_ip").split(":", 1)),
        first_byte_timeout=first_byte(timeouts.first_byte),
        between_bytes_timeout=seconds(overrides.between_bytes, timeouts.between_bytes),
        total_timeout=seconds(overrides.total, timeouts.total),
        tunnel_idle_timeout=TUNNEL_IDLE_SECONDS,
        buffer_requests=settings.buffering.requests if route.buffering.requests is None else route.buffering.requests,
        buffer_responses=settings.buffering.responses
        if route.buffering.responses is None
        else route.buffering.responses,
        share=IMPORTANCE_PERCENT[route.importance],
        attempts=1 + (target.retries.attempts if route.retries else 0),
        retry=_retry(target.retries, route.retry_any_method),
        grpc=grpc,
        request_edits=request_edits(route),
        query_edits=tuple(edits_of(route.request_query)),
        cache=route.cache.policy(route_id(route, target, settings.auth.key_parameters)) if route.cache else None,
        hooks=dependencies.hooks(route) if dependencies.hooks is not None and _has_hooks(route) else None,
    )


# Overrides that disable all route features that run in Python.
WITHOUT_HOOKS = {"hooks": None, "request_json": None, "response_json": None}


def _has_hooks(route: Route) -> bool:
    return any(getattr(route, key) is not None for key in WITHOUT_HOOKS)


def _mirrored_route(settings: Gateway, index: int, route: Route, dependencies: RouteDependencies) -> EngineRoute:
    """Build a route that also sends copies of its requests to a second upstream, the mirror.

    The sub-route for the copies has no authentication, caching, hooks or JSON transforms of its own.
    """
    assert route.mirror is not None
    overrides = {"mirror": None, "name": route_name(index, route)}
    mirror_overrides = {"split": None, "upstream": route.mirror.upstream, "auth": None, "cache": None, **WITHOUT_HOOKS}
    copy = _engine_route(settings, index, route.model_copy(update={**overrides, **mirror_overrides}), dependencies)
    mirror = Mirror(copy, route.mirror.percent, MIRRORED_MAX)
    return replace(_engine_route(settings, index, route.model_copy(update=overrides), dependencies), mirror=mirror)


def _split_route(settings: Gateway, index: int, route: Route, dependencies: RouteDependencies) -> EngineRoute:
    """Build a traffic-splitting route that contains one sub-route per upstream."""
    assert route.split is not None
    overrides = {"split": None, "name": route_name(index, route)}

    def build_share(name: str) -> EngineRoute:
        return _engine_route(settings, index, route.model_copy(update={**overrides, "upstream": name}), dependencies)

    shares = tuple((share.weight, build_share(share.upstream)) for share in route.split.shares)
    split = Split(shares, tuple(route.split.by.split(":", 1)))
    return replace(shares[0][1], upstream=None, split=split)


def request_edits(route: Route) -> tuple[Edit, ...]:
    """Return the route's request header transforms.

    A route with `response_json` needs the complete response body. Its transforms therefore also remove Range and
    If-Range, and request an uncompressed body unless the route edits Accept-Encoding itself.
    """
    own = tuple(edits_of(route.request_headers))
    if route.response_json is None:
        return own
    own += tuple(Edit("remove", name) for name in ("Range", "If-Range"))
    if any(edit.name.lower() == "accept-encoding" for edit in own):
        return own
    return (*own, Edit("set", "Accept-Encoding", (Part("literal", "identity"),)))


def reply_edits(settings: Gateway, route: Route) -> tuple[Edit, ...]:
    """Return the response header transforms. The route's own transforms override defaults for the same header."""
    own = edits_of(route.response_headers)
    security = settings.security_headers if route.security_headers is None else route.security_headers
    named = {edit.name.lower() for edit in own}
    defaults = [
        *(security.edits() if security else []),
        *([Edit("remove", "Accept-Ranges")] if route.response_json else []),
    ]
    return (*own, *(edit for edit in defaults if edit.name.lower() not in named))


def _retry(retries: Retries, any_method: bool) -> Retry:
    words = [word for word in retries.on if not word[0].isdigit()]
    statuses = failure_status_codes(word for word in retries.on if word[0].isdigit())
    return Retry(on=tuple(words), statuses=statuses, any_method=any_method)
