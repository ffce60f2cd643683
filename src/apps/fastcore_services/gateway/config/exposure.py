"""Describes what clients can reach without credentials, and how a new configuration enlarges that."""

from collections.abc import Hashable, Iterator

from fastcore._internal.proxy.router import Router
from fastcore_services.common.config import masking
from fastcore_services.gateway.config.guards import access_guards_of
from fastcore_services.gateway.config.ip_filter import IpFilter
from fastcore_services.gateway.config.listeners import schemes_by_listener
from fastcore_services.gateway.config.model import Gateway, Route
from fastcore_services.gateway.config.reachability import match_samples
from fastcore_services.gateway.config.route_table import MATCH_KEYS, route_name, router_of
from fastcore_services.gateway.config.validation import MATCHERS


def is_public(route: Route) -> bool:
    """Return whether the route serves requests without credentials. An IP filter or a hook may still refuse them."""
    return not route.only_checks and access_guards_of(route).isdisjoint({"auth_required", "denied", "internal"})


def describe_public_routes(settings: Gateway) -> list[str]:
    """Return a line for each route that serves requests without credentials."""
    return [_describe(settings, index) for index, route in enumerate(settings.routes) if is_public(route)]


def find_exposures(before: Gateway, after: Gateway) -> list[str]:
    """Return a line for each route of `after` that serves more requests without credentials than `before` did."""
    old_routes = {_identity(route): route for route in before.routes}
    new_routes = {_identity(route): route for route in after.routes}
    is_filter_weaker = _admits_more(before.ip_filter, after.ip_filter)
    exposures = {}
    for index, route in enumerate(after.routes):
        previous = old_routes.get(_identity(route))
        if is_public(route) and (previous is None or is_filter_weaker or _is_weaker(route, previous)):
            exposures[index] = _describe(after, index)
    # A public route also grows without changing, if it inherits the requests of a stricter one that is gone.
    gone = [index for index, route in enumerate(before.routes) if _identity(route) not in new_routes]
    gone = [index for index in gone if access_guards_of(before.routes[index])]
    router = router_of(after, maybe_yield=lambda: None).build() if gone else None
    inherited: dict[int, list[str]] = {}
    for index in gone:
        assert router is not None
        route = before.routes[index]
        for heir in set(_find_heirs(route, after, router)):
            if is_public(after.routes[heir]) and _is_weaker(after.routes[heir], route):
                inherited.setdefault(heir, []).append(_describe_conditions(route))
    for heir, conditions in inherited.items():
        exposures[heir] = f"{_describe(after, heir)}, which now takes the requests for {', '.join(conditions)}"
    return [exposures[index] for index in sorted(exposures)]


def _identity(route: Route) -> Hashable:
    """Return what decides which requests a route gets. Its name does not, and its index changes with other routes."""
    return route.model_dump_json(include={*MATCH_KEYS, "priority"}, exclude_defaults=True)


def _find_heirs(route: Route, settings: Gateway, router: Router) -> Iterator[int]:
    """Yield the indexes of the routes in `settings` that match sample requests for `route`."""
    # The samples for a route without methods have an unusual one, which a route for GET would not match.
    with_methods = route.model_copy(update={"methods": route.methods or ("GET", "POST")})
    for variant in (route, with_methods):
        for listener, scheme in schemes_by_listener(settings):
            accepts_listener = not route.listeners or listener in route.listeners
            if accepts_listener and route.scheme in (None, scheme):
                matches = match_samples(variant, router, listener, scheme)
                yield from (index for index in matches if index is not None)


def _is_weaker(public: Route, previous: Route) -> bool:
    """Return whether the route `public` admits requests without credentials that `previous` refused."""
    if not is_public(previous) or _admits_more(previous.ip_filter, public.ip_filter):
        return True
    return _has_request_hook(previous) and not _has_request_hook(public)


def _admits_more(before: IpFilter | None, after: IpFilter | None) -> bool:
    """Return whether the IP filter `after` may admit a client that `before` refuses."""
    if before is None or not before.table:  # Nobody was refused before.
        return False
    if after is None:
        return True
    keeps_allow_list = bool(after.allow) and set(after.allow) <= set(before.allow)
    if before.allow and not keeps_allow_list:
        return True
    return not set(before.deny) <= set(after.deny)


def _has_request_hook(route: Route) -> bool:
    return route.hooks is not None and route.hooks.on_request is not None


def _describe(settings: Gateway, index: int) -> str:
    route = settings.routes[index]
    limits = []
    if route.ip_filter or settings.ip_filter:
        limits.append("an IP filter")
    if _has_request_hook(route):
        limits.append("a request hook")
    suffix = f", behind {' and '.join(limits)}" if limits else ""
    return f"{route_name(index, route)} ({_describe_conditions(route)}){suffix}"


def _describe_conditions(route: Route) -> str:
    shown = masking.dump(route, include=MATCH_KEYS, exclude_defaults=True)
    parts = [f"{key} {shown[key]}" for key in (*MATCHERS, "scheme") if key in shown]
    # Only the names of headers and parameters are shown, because their values can be secrets.
    parts += [
        f"{key} {'|'.join(shown[key])}" for key in ("host", "methods", "listeners", "headers", "query") if key in shown
    ]
    return ", ".join(parts)
