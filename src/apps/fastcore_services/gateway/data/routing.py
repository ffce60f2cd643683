"""Describes routes, and supplies what the proxy engine needs besides their settings. Does no I/O."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from fastcore._internal import proxy as engine
from fastcore_services.common.config import masking
from fastcore_services.common.runtime.time_slice import checkpoint
from fastcore_services.gateway.config.auth import RouteAuth
from fastcore_services.gateway.config.model import Gateway, Route
from fastcore_services.gateway.config.route_table import route_limit_key, route_name
from fastcore_services.gateway.config.transforms import Edit, Part
from fastcore_services.gateway.data.caching import route_id

# Overrides that disable all route features that run in Python.
WITHOUT_HOOKS = {"hooks": None, "request_json": None, "response_json": None}


def describe_routes(settings: Gateway) -> list[dict[str, Any]]:
    """Return each route's name and non-default settings as a dict, in the order of the config file."""
    return [describe_route(index, route) for index, route in enumerate(settings.routes)]


def describe_route(index: int, route: Route) -> dict[str, Any]:
    """Return a route's name and non-default settings, with secrets masked. May yield to the event loop."""
    checkpoint()
    return {"name": route_name(index, route), **masking.dump(route, exclude_defaults=True, exclude={"name"})}


def upstreams_of(route: Route) -> tuple[str, ...]:
    """Return the names of all upstreams that a route uses, including its mirror."""
    mirrors = (route.mirror.upstream,) if route.mirror is not None else ()
    if route.split is not None:
        return (*(share.upstream for share in route.split.shares), *mirrors)
    return (route.upstream, *mirrors) if route.upstream is not None else ()


@dataclass(frozen=True)
class RouteSource:
    """The routes for `Proxy.set_routes`, which fills its C structs from their models (see route.pxi).

    Attributes:
        upstream: Returns the engine's upstream of a name.
        auth: Resolves the providers that a route's `auth` names.
        register_hooks: Registers the hooks and JSON transforms of a route. If it is None, they are left out.
        has_cache: If false, caching is disabled on all routes.
    """

    settings: Gateway
    upstream: Callable[[str], engine.Upstream]
    auth: Callable[[RouteAuth], engine.RouteAuth] | None = None
    register_hooks: Callable[[Route], engine.RouteHooks | None] | None = None
    has_cache: bool = True

    def name(self, index: int) -> str:
        return route_name(index, self.settings.routes[index])

    def pattern(self, route: Route) -> str:
        """Return the paths that the route matches, such as `/orders/{id}`, or `/api/*` for a prefix."""
        if route.path is not None:
            return route.path.rstrip("/") + "/*"
        return route.exact or route.template or route.regex or ""

    def limit_key(self, route: Route) -> str:
        return route_limit_key(route)

    def cache_id(self, route: Route) -> bytes:
        assert route.upstream is not None
        return route_id(route, self.settings.upstreams[route.upstream], self.settings.auth.key_parameters)

    def hooks(self, route: Route) -> engine.RouteHooks | None:
        has_hooks = route.hooks or route.request_json or route.response_json
        if has_hooks and self.register_hooks:
            return self.register_hooks(route)
        return None

    def branch(self, route: Route, upstream: str) -> Route:
        """Return the route for the share of a traffic split that goes to `upstream`."""
        return route.model_copy(update={"split": None, "upstream": upstream})

    def mirrored(self, route: Route) -> Route:
        """Return the route that forwards the copies of requests. It has no authentication, cache or hooks."""
        assert route.mirror is not None
        return self.branch(route, route.mirror.upstream).model_copy(
            update={"auth": None, "cache": None, **WITHOUT_HOOKS}
        )

    def timeout(self, route: Route, name: str, *, stream: bool = False) -> int:
        """Return one of the `timeouts` of a route that has an upstream, in milliseconds. 0 means no limit.

        `stream` selects the value for gRPC calls and streamed responses, which may be quiet indefinitely by default.
        """
        # With ignore_client_abort, only a timeout can end a quiet stream whose client has left.
        if stream and not route.ignore_client_abort and name not in route.timeouts.model_fields_set:
            return 0
        value: int = getattr(route.timeouts, name)
        return value

    def request_edits(self, route: Route) -> list[Edit]:
        """Return the route's request header transforms.

        A route with `response_json` needs the complete response body. Its transforms therefore also remove Range and
        If-Range, and request an uncompressed body unless the route edits Accept-Encoding itself.
        """
        edits = route.request_headers.edits() if route.request_headers else []
        if route.response_json:
            edits += [Edit("remove", name) for name in ("Range", "If-Range")]
            if not any(edit.name.lower() == "accept-encoding" for edit in edits):
                edits.append(Edit("set", "Accept-Encoding", (Part("literal", "identity"),)))
        return edits

    def header_names(self, route: Route) -> frozenset[str]:
        """Return the request headers that the route sets or reads. The engine drops their other spellings.

        It does the same on all routes for the identity headers, and for those that it interprets itself.
        """
        names = set(route.headers)
        for edit in self.request_edits(route):
            names.add(edit.name)
            if edit.kind == "rename":
                names.add(edit.value[0].text)
        for transforms in (route.request_headers, route.request_query, route.response_headers):
            for edit in transforms.edits() if transforms else ():
                names.update(part.text for part in edit.value if part.kind == "header")
        for name in route.auth.providers if route.auth else ():
            api_keys = self.settings.auth.providers[name].api_keys
            if api_keys and not api_keys.query:
                names.add(api_keys.header)
        if route.cache:
            names.update(route.cache.key_headers)
        # Each of these has the form "header:NAME" if it reads a header.
        keys = [self.settings.upstreams[name].hash_on or "" for name in upstreams_of(route)]
        for name in route.rate_limits:
            keys += self.settings.rate_limits[name].by
        if route.split:
            keys.append(route.split.by)
        names.update(key.removeprefix("header:") for key in keys if key.startswith("header:"))
        return frozenset(names)

    def reply_edits(self, route: Route) -> list[Edit]:
        """Return the response header transforms. The route's own transforms override defaults for the same header."""
        own = route.response_headers.edits() if route.response_headers else []
        named = {edit.name.lower() for edit in own}
        defaults: list[Edit] = []
        if route.security_headers:
            defaults += route.security_headers.edits()
        if route.response_json:
            defaults.append(Edit("remove", "Accept-Ranges"))
        return own + [edit for edit in defaults if edit.name.lower() not in named]
