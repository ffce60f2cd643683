"""Finds routes outside a group that would serve requests under its prefix without its access checks.

The search fails closed: two routes overlap unless their conditions show that they cannot.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import product
from pathlib import Path

from fastcore_services.gateway.config.guards import access_guards_of, find_aliases, upstreams_of
from fastcore_services.gateway.config.model import Condition, Gateway, Route
from fastcore_services.gateway.config.remainders import Group, ProtectedPrefix, covers, fold_host, methods_of
from fastcore_services.gateway.config.route_paths import RoutePaths

ANY_HOST = "*"

Segments = tuple[str | None, ...]


class _Rule:
    """A route, with the values by which it is compared to others. `index` is its position among the flat routes."""

    def __init__(self, index: int, route: Route):
        self.index = index
        self.route = route
        self.paths = RoutePaths(route)
        self.hosts = [fold_host(host) for host in route.host] or [ANY_HOST]

    @cached_property
    def checks(self) -> frozenset[object]:
        return frozenset(access_guards_of(self.route))

    def precedence(self, host: str) -> tuple[int, ...] | None:
        """Return a value that is greater for the route that wins on all names of `host`, or None if it lacks some.

        This follows the rules in fc/proxy/router.h, as far as they compare a route with a prefix route.
        """
        matching_patterns = [pattern for pattern in self.hosts if _includes(pattern, host)]
        if not matching_patterns:
            return None
        route = self.route
        # An exact name beats a wildcard, and a longer pattern beats a shorter one.
        specificity = max((not pattern.startswith("*"), len(pattern)) for pattern in matching_patterns)
        conditions = [*route.headers, *route.query, *filter(None, (route.methods, route.scheme, route.listeners))]
        is_not_prefix_route = route.path is None
        prefix_length = len(route.path or "")
        return route.priority, *specificity, is_not_prefix_route, prefix_length, len(conditions)


def find_bypasses(prefixes: Sequence[ProtectedPrefix], settings: Gateway) -> Iterator[tuple[Group, int]]:
    """Yield each group that can be bypassed, and the index of a route that does so. `settings` must be valid."""
    if not prefixes:
        return
    aliases = find_aliases(settings)
    by_literal = defaultdict[Segments, list[_Rule]](list)
    for index, route in enumerate(settings.routes):
        rule = _Rule(index, route)
        by_literal[rule.paths.prefixes[-1]].append(rule)
    for prefix in prefixes:
        # This rule stands for the whole prefix. It is not among the flat routes, so it has no index.
        own = _Rule(-1, prefix.route)
        members = [settings.routes[index] for index in prefix.group.members]
        protected = [prefix.route, *filter(access_guards_of, members)]
        # A route with a longer literal prefix is either elsewhere, or a deliberate exception.
        candidates = []
        for segments in own.paths.prefixes:
            candidates += by_literal[segments]
        for other in candidates:
            # Members, internal routes and routes with all of the group's checks bypass nothing.
            if other.index in prefix.group.members or other.route.internal or prefix.checks <= other.checks:
                continue
            if _takes_requests(other, own, candidates) and _exposes(other, own, protected, aliases):
                yield prefix.group, other.index
                break


def _takes_requests(other: _Rule, own: _Rule, rivals: Sequence[_Rule]) -> bool:
    """Return whether `other` may win requests under the prefix `own`, and is not a deliberate exception."""
    if not _may_share_conditions(own.route, other.route) or _is_exception(other, own):
        return False
    narrower_hosts = (_narrower(own_host, other_host) for own_host, other_host in product(own.hosts, other.hosts))
    hosts = [host for host in narrower_hosts if host]
    if not hosts or not other.paths.may_enter(own.paths):
        return False
    for host in hosts:
        is_hidden = any(_hides(rival, other, own, host) for rival in rivals)
        if not is_hidden:
            return True
    return False


def _is_exception(other: _Rule, own: _Rule) -> bool:
    """Return whether `other` is only for CORS preflights, or for a part of the prefix `own`."""
    if methods_of(other.route) == {"OPTIONS"}:
        return True
    for host in other.hosts:
        if not any(_includes(pattern, host) for pattern in own.hosts):
            return False
    # The last of `prefixes` is the longest one: all literal segments at the start of the route's path.
    return other.paths.prefixes[-1] == own.paths.prefixes[-1]


def _hides(rival: _Rule, other: _Rule, own: _Rule, host: str) -> bool:
    """Return whether `rival` wins every request for `host` that both `other` and the prefix `own` match.

    The literal segments of `rival` must be the first ones of `own`.
    """
    if rival.route.path is None or not own.paths.literal.startswith(rival.paths.literal):
        return False
    precedence = rival.precedence(host)
    # None means that a route does not match every name of `host`. The empty tuple is lower than any precedence.
    if precedence is None or precedence <= (other.precedence(host) or ()):
        return False
    return covers(rival.route, own.route) or covers(rival.route, other.route)


def _may_share_conditions(first: Route, second: Route) -> bool:
    """Return whether one request could meet the conditions of both routes, apart from their hosts and paths."""
    for one, another in ((methods_of(first), methods_of(second)), (set(first.listeners), set(second.listeners))):
        if one and another and one.isdisjoint(another):
            return False
    if first.scheme and second.scheme and first.scheme != second.scheme:
        return False
    first_headers = {name.lower(): value for name, value in first.headers.items()}
    second_headers = {name.lower(): value for name, value in second.headers.items()}
    return not _contradict(first_headers, second_headers) and not _contradict(first.query, second.query)


def _contradict(first: Mapping[str, Condition], second: Mapping[str, Condition]) -> bool:
    """Return whether no request meets both sets of conditions.

    A request could repeat a name with two values in order to meet both, but the router rejects such a request.
    """
    for name in first.keys() & second.keys():
        one = first[name]
        another = second[name]
        if (one.present is False) != (another.present is False):  # Exactly one of them requires the name to be absent.
            return True
        if one.equals is not None and another.equals is not None and one.equals != another.equals:
            return True
    return False


def _exposes(other: _Rule, own: _Rule, protected: Sequence[Route], aliases: Mapping[str, set[str]]) -> bool:
    """Return whether `other` leads to the servers or the files of the `protected` routes."""
    route = other.route
    servers = _servers(protected, aliases)
    # A route with header or query conditions is probably a variant of the protected ones, such as a canary. It runs
    # the same application on other servers, and any client can select it.
    is_another_site = route.host and not own.route.host
    is_variant = (route.headers or route.query) and not is_another_site
    if servers and is_variant and upstreams_of(route):
        return True
    if not servers.isdisjoint(_servers([route], aliases)):
        return True
    pairs = product(_files(protected), _files([route]))
    return any(first.is_relative_to(second) or second.is_relative_to(first) for first, second in pairs)


def _servers(routes: Sequence[Route], aliases: Mapping[str, set[str]]) -> set[str]:
    """Return the upstreams that `routes` use, and all their aliases."""
    names: set[str] = set()
    for route in routes:
        names.update(upstreams_of(route))
        if route.mirror:
            names.add(route.mirror.upstream)
    servers = set()
    for name in names:
        servers |= aliases[name]
    return servers


def _files(routes: Iterable[Route]) -> Iterator[Path]:
    """Yield the file or the directory of each static route. `{host}` can be any entry of its parent directory."""
    for route in routes:
        if route.static is None:
            continue
        location = route.static.directory or route.static.file or ""
        path, placeholder, _ = location.partition("{host}")
        if placeholder:
            path, _, _ = path.rpartition("/")
        yield Path(path).resolve()


def _includes(pattern: str, host: str) -> bool:
    """Return whether the host pattern matches all names that `host`, a name or a pattern, does."""
    return pattern == host or (pattern.startswith("*") and host.endswith(pattern[1:]))


def _narrower(first: str, second: str) -> str | None:
    """Return the host pattern for the names that both patterns match, if there are any."""
    if _includes(first, second):
        return second
    return first if _includes(second, first) else None
