"""Finds unreachable routes, by generating sample requests for each route and checking where the router sends them.

Wherever a route accepts any value (path segments, host labels, method, header values), the samples use unusual values
that only a wildcard would match. If other routes capture all the samples, they capture all real requests too.
"""

import itertools
import re
import string
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from urllib.parse import quote, urlencode

from fastcore._internal.proxy.router import VISIBLE, Router
from fastcore._internal.regex import Regex
from fastcore_services.gateway.config.listeners import https_redirect_of, schemes_by_listener
from fastcore_services.gateway.config.model import Condition, Gateway, Route

_WORD = "q7zx0probe"
# Sample URL path segments for testing route patterns. Only a catch-all regex matches all of them.
_SEGMENTS = (_WORD, "7", quote(f"é \n{string.ascii_letters}{string.digits}-._~!$&'()*+,=:@"))
# Numbers of path segments to substitute for a trailing wildcard in sample requests. 40 is longer than any realistic
# route template.
_DEPTHS = (1, 2, 3, 40)


@dataclass(frozen=True)
class Shadow:
    """A route whose requests are captured by routes with higher precedence.

    Attributes:
        index: The position of the shadowed route in the config file.
        winners: The positions of the routes that receive its requests.
        complete: True if the route is unreachable. False if only its exact prefix is captured: a route for `/api`
            still receives `/api/x`, but not `/api`.
    """

    index: int
    winners: frozenset[int]
    complete: bool


def find_shadows(routes: Mapping[int, Route], router: Router, settings: Gateway | None) -> Iterator[Shadow]:
    """Yield a `Shadow` record for each route that loses its requests to matching routes with higher precedence.

    `router` must have been built from `routes`.
    """
    # An arrival is a (listener name, scheme) with which a request can reach the gateway.
    all_arrivals = sorted(schemes_by_listener(settings), key=str) if settings else []
    for index, route in routes.items():
        winners = []
        arrivals = [arrival for arrival in all_arrivals if _accepts(route, *arrival)]
        if not arrivals:  # The listeners are unknown, or none suits the route, so use the route's own conditions.
            schemes = (route.scheme,) if route.scheme else ("http", "https")
            arrivals = list(itertools.product(route.listeners or (None,), schemes))
        matches = (match_samples(route, router, listener, scheme) for listener, scheme in arrivals)
        for winner in itertools.chain.from_iterable(matches):
            if winner is None or not _hides(routes[winner], route):
                break
            winners.append(winner)
        else:
            # Other routes took every sample.
            yield Shadow(index, frozenset(winners), complete=True)
            continue
        # The first sample of a prefix route is the prefix itself, which a template or a regex may take alone.
        if not winners or route.path is None:
            continue
        first_winner = routes[winners[0]]
        if first_winner.template or first_winner.regex:
            yield Shadow(index, frozenset(winners[:1]), complete=False)


def find_fallbacks(routes: Mapping[int, Route], router: Router, settings: Gateway) -> Iterator[tuple[int, int]]:
    """Yield (route, fallback) if a more general route to the same upstream takes the schemes or listeners that a route
    excludes. Both are positions in the config file.
    """
    arrivals = sorted(schemes_by_listener(settings), key=str)
    redirects = https_redirect_of(settings) is not None
    for index, route in routes.items():
        for listener, scheme in arrivals:
            if _accepts(route, listener, scheme):
                continue
            # See where the route's first sample goes if it arrives in a way that the route excludes.
            fallback_index = next(match_samples(route, router, listener, scheme))
            if fallback_index is None:
                continue
            other = routes[fallback_index]
            is_redirected = redirects and scheme == "http" and other.scheme != "http"
            # A second route for the same path and host was written for exactly these requests.
            is_deliberate = next(_paths(other)) == next(_paths(route)) and other.host == route.host
            if other.upstream and other.upstream == route.upstream and not is_redirected and not is_deliberate:
                yield index, fallback_index
                break


def _accepts(route: Route, listener: str | None, scheme: str) -> bool:
    return route.scheme in (None, scheme) and (not route.listeners or listener in route.listeners)


def match_samples(route: Route, router: Router, listener: str | None, scheme: str) -> Iterator[int | None]:
    """Match sample requests that are meant for `route`, and yield for each the index of its route, or None."""
    headers = sample_values(route.headers)
    query = urlencode(sample_values(route.query))
    # Where the route accepts any host or method, use an unusual one, which no more specific route takes.
    for host in route.host or (f"{_WORD}.invalid",):
        for method in route.methods or (_WORD.upper(),):
            for path in _paths(route):
                sample_host = host.replace("*", _WORD)
                yield router.match(method, sample_host, path, query, headers, scheme=scheme, listener=listener).index


def _hides(winner: Route, route: Route) -> bool:
    """Return whether the route `winner` takes precedence over `route` in general, and not just for one sample
    request.
    """
    if winner is route:
        return False
    # A winner with conditions that `route` lacks takes only some of its requests.
    has_no_other_conditions = (
        winner.headers.items() <= route.headers.items() and winner.query.items() <= route.query.items()
    )
    if not has_no_other_conditions:
        return False
    conditions = (*route.headers.values(), *route.query.values())
    if route.regex is None and all(condition.regex is None for condition in conditions):
        return True
    # `route` has a regex, and the generated sample request may simply not have matched it. The sample therefore does
    # not prove that `winner` shadows `route`, so compare their precedence directly.
    if winner.priority != route.priority:
        return winner.priority > route.priority
    # A lower kind of path matcher is tried first.
    return set(route.host) <= set(winner.host) and _kind(winner) < _kind(route)


def _kind(route: Route) -> int:
    """Return the precedence of the route's path matcher: 0 for exact (tried first), 1 template, 2 regex, 3 prefix."""
    return [item is not None for item in (route.exact, route.template, route.regex, route.path)].index(True)


def sample_values(conditions: Mapping[str, Condition]) -> list[tuple[str, str]]:
    """Return (name, value) pairs that meet the header or query `conditions`, except perhaps those with a regex."""
    pairs = []
    for name, condition in conditions.items():
        must_be_absent = condition.present is False
        if not must_be_absent:
            value = _WORD if condition.equals is None else condition.equals
            pairs.append((name, value))
    return pairs


def _paths(route: Route) -> Iterator[str]:
    """Yield sample paths that represent all paths matched by `route`. A regex is approximated by its literal prefix."""
    if route.regex is not None:
        directory, _, _ = Regex(route.regex).literal.rpartition(b"/")
        pattern = quote(directory) + "/{rest*}"
    else:
        pattern = quote(route.exact or route.template or route.path or "", safe=VISIBLE)
    if route.path is not None:
        yield pattern
        pattern = pattern.removesuffix("/") + "/{rest*}"
    for segment in _SEGMENTS:
        filled = re.sub(r"\{\w+\}", segment, pattern)
        before_catch_all, *after_catch_all = re.split(r"\{\w+\*\}", filled, maxsplit=1)
        yield before_catch_all
        if after_catch_all:
            for depth in _DEPTHS:
                yield before_catch_all + "/".join([segment] * depth)
