"""Finds open routes that take some of the URLs of a protected route, by building requests that both routes match."""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from fnmatch import fnmatchcase
from itertools import product
from urllib.parse import quote, urlencode

from fastcore._internal.proxy.router import Router
from fastcore_services.gateway.config.guards import upstreams_of
from fastcore_services.gateway.config.model import Route
from fastcore_services.gateway.config.reachability import sample_values
from fastcore_services.gateway.config.route_paths import RoutePaths


def find_overlaps(
    routes: Mapping[int, Route],
    protected: set[int],
    router: Router,
    aliases: Mapping[str, set[str]],
) -> Iterator[tuple[int, int, str]]:
    """Yield (protected route, open route, example request) if the open one takes requests to the same upstream.

    An open route whose paths all lie within the protected one, or that is only for OPTIONS, is a deliberate exception.
    `aliases` is the result of `find_aliases`.
    """
    backends: dict[int, set[str]] = {}
    guarded_backends: set[str] = set()
    for index, route in routes.items():
        backends[index] = set()
        for name in upstreams_of(route):
            backends[index].update(aliases.get(name, [name]))
        if index in protected:
            guarded_backends |= backends[index]
    paths = {index: RoutePaths(route) for index, route in routes.items() if backends[index] & guarded_backends}
    # Routes overlap only if the literal prefix of one starts with that of the other, so most pairs are never compared.
    open_at_prefix = defaultdict[object, list[int]](list)
    open_below_prefix = defaultdict[object, list[int]](list)
    for index in sorted(paths.keys() - protected):
        *ancestors, prefix = paths[index].prefixes
        for backend in backends[index]:
            open_at_prefix[backend, prefix].append(index)
            for ancestor in ancestors:
                open_below_prefix[backend, ancestor].append(index)
    for index in sorted(paths.keys() & protected):
        own = paths[index]
        candidates = []
        for backend in sorted(backends[index]):
            for prefix in own.prefixes:
                candidates += open_at_prefix[backend, prefix]
            # An open route below a protected `path` prefix lies within it, and so is a deliberate exception.
            if not own.route.path:
                candidates += open_below_prefix[backend, own.prefixes[-1]]
        for other in dict.fromkeys(candidates):
            if example := _find_request(own, paths[other], other, router):
                yield index, other, example
                break


def _common_hosts(first: Route, second: Route) -> list[str]:
    """Return the host patterns of either route that the other route also matches."""
    hosts = []
    any_host = ("*",)
    for one, other in product(first.host or any_host, second.host or any_host):
        for host, pattern in ((one, other), (other, one)):
            if host == pattern or (pattern.startswith("*") and fnmatchcase(host, pattern)):
                hosts.append(host)
    return hosts


def _find_request(own: RoutePaths, other: RoutePaths, other_index: int, router: Router) -> str | None:
    """Describe a request that matches the protected route `own` but is routed to `other`, if there is one."""
    if not (own.literal.startswith(other.literal) or other.literal.startswith(own.literal)):
        return None
    protected_route = own.route
    open_route = other.route
    if open_route.priority < protected_route.priority or not other.may_enter(own):
        return None
    hosts = _common_hosts(protected_route, open_route)
    if not hosts or own.encloses(other):
        return None
    # Where both routes have a condition, the request meets that of the protected one. The router checks the other.
    accepted = protected_route.methods or open_route.methods or ("GET",)
    methods = [method for method in accepted if method != "OPTIONS"]  # CORS preflights are a deliberate exception.
    headers = sample_values(open_route.headers | protected_route.headers)
    query = urlencode(sample_values(open_route.query | protected_route.query))
    scheme = protected_route.scheme or open_route.scheme or "http"
    listeners = protected_route.listeners or open_route.listeners or (None,)
    for method, host, path, listener in product(methods, hosts, map(quote, own.common(other)), listeners):
        sample_host = host.replace("*", "www")
        selected = router.match(method, sample_host, path, query, headers, scheme=scheme, listener=listener)
        if selected.index == other_index:
            # Show only the names of the conditions, because their values can be secrets.
            conditions = ", ".join(open_route.headers | open_route.query)
            url = path if host == "*" else f"{scheme}://{sample_host}{path}"
            note = f" (depending on {conditions})" if conditions else ""
            return f"{method} {url}{note}"
    return None
