"""Finds open routes that take some of the URLs of a protected route, by building requests that both routes match."""

import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from fnmatch import fnmatchcase
from functools import cached_property
from itertools import product, zip_longest
from urllib.parse import quote, unquote, urlencode

from fastcore._internal.proxy.router import Router
from fastcore._internal.regex import Regex
from fastcore_services.gateway.config.guards import upstreams_of
from fastcore_services.gateway.config.model import Route
from fastcore_services.gateway.config.reachability import sample_values
from fastcore_services.gateway.config.regex_completion import complete


class _Paths:
    """The paths of a route, as `segments` in which None is a parameter. A regex has those of its literal prefix."""

    def __init__(self, route: Route):
        self.route, self.hosts = route, route.host or ("*",)
        self.regex = Regex(route.regex) if route.regex else None
        if self.regex:
            text = quote(self.regex.literal.rpartition(b"/")[0])
        else:
            text = route.exact or route.template or (route.path or "").removesuffix("/")
        self.has_rest = text.endswith("*}") or not (route.exact or route.template)
        parts = re.sub(r"/\{\w+\*\}", "", text).split("/")
        self.segments = [None if part.startswith("{") else unquote(part) for part in parts]
        length = [*self.segments, None].index(None)
        self.literal = self.regex.literal.decode(errors="ignore") if self.regex else unquote(text.partition("{")[0])
        self.prefixes = [tuple(self.segments[: end + 1]) for end in range(length)]

    @cached_property
    def samples(self) -> list[str]:
        return list(self.common(self)) or [self.literal]

    def contains(self, path: str) -> bool:
        if self.regex:
            return self.regex.matches(path.encode())
        parts = path.split("/")[: len(self.segments) if self.has_rest else None]
        return (
            path.startswith(unquote(self.route.path or ""))
            and len(parts) == len(self.segments)
            and all(part if own is None else part == own for own, part in zip(self.segments, parts, strict=True))
        )

    def encloses(self, other: "_Paths") -> bool:
        """Return whether all paths of `other` seem to be among these."""
        if other.regex and self.route.path:
            return self.contains(other.literal or "/")
        return all(map(self.contains, other.samples))

    def common(self, other: "_Paths") -> Iterator[str]:
        """Yield some paths that both routes match. For a regex, this tries its words and its shortest match."""
        start = "/".join(
            next(part for part in (*pair, "1") if part is not None)
            for pair in zip_longest(self.segments, other.segments)
        )
        words = re.findall(r"\w+", f"{self.route.regex or ''} {other.route.regex or ''}")
        for end in ("", "/", "/1", *map("".join, product(("/", "/1."), words))):
            if (path := start + end) and self.contains(path) and other.contains(path):
                yield path
        for regex, prefix in product(filter(None, (self.route.regex, other.route.regex)), (start + "/", start + "/a")):
            if (completed := complete(regex, prefix)) and self.contains(completed) and other.contains(completed):
                yield completed


def find_overlaps(
    routes: Mapping[int, Route],
    protected: set[int],
    router: Router,
    aliases: Mapping[str, set[str]],
    is_exempt: Callable[[int, int], bool] = lambda index, other: False,
) -> Iterator[tuple[int, int, str]]:
    """Yield (protected route, open route, example request) if the open one takes requests to the same upstream.

    An open route whose paths all lie within the protected one, or that is only for OPTIONS, is a deliberate exception.
    So is one for which `is_exempt(protected route, open route)` is true.
    `aliases` is the result of `find_aliases`.
    """
    backends = {
        index: {alias for name in upstreams_of(route) for alias in aliases.get(name, [name])}
        for index, route in routes.items()
    }
    guarded = {backend for index in protected for backend in backends[index]}
    paths = {index: _Paths(route) for index, route in routes.items() if backends[index] & guarded}
    # Routes overlap only if the literal prefix of one starts with that of the other, so most pairs are never compared.
    at = defaultdict[object, list[int]](list)
    below = defaultdict[object, list[int]](list)
    for index in sorted(paths.keys() - protected):
        *ancestors, prefix = paths[index].prefixes
        for backend in backends[index]:
            at[backend, prefix].append(index)
            for ancestor in ancestors:
                below[backend, ancestor].append(index)
    for index in sorted(paths.keys() & protected):
        own = paths[index]
        candidates = []
        for backend in sorted(backends[index]):
            candidates += [other for prefix in own.prefixes for other in at[backend, prefix]]
            if not own.route.path:
                candidates += below[backend, own.prefixes[-1]]
        for other in dict.fromkeys(candidates):
            if is_exempt(index, other):
                continue
            if example := _find_request(own, paths[other], other, router):
                yield index, other, example
                break


def _find_request(own: _Paths, other: _Paths, other_index: int, router: Router) -> str | None:
    if not (own.literal.startswith(other.literal) or other.literal.startswith(own.literal)):
        return None
    first, second = own.route, other.route
    if second.priority < first.priority:
        return None
    hosts = [
        a
        for pair in product(own.hosts, other.hosts)
        for a, b in (pair, pair[::-1])
        if a == b or (b[0] == "*" and fnmatchcase(a, b))
    ]
    if not hosts or own.encloses(other):
        return None
    # Where both routes have a condition, the request meets that of the protected one. The router checks the other.
    methods = [method for method in first.methods or second.methods or ("GET",) if method != "OPTIONS"]
    headers, query = sample_values(second.headers | first.headers), urlencode(sample_values(second.query | first.query))
    scheme, listeners = first.scheme or second.scheme or "http", first.listeners or second.listeners or (None,)
    for method, host, path, listener in product(methods, hosts, map(quote, own.common(other)), listeners):
        name = host.replace("*", "www")
        if router.match(method, name, path, query, headers, scheme=scheme, listener=listener).index == other_index:
            # The values of conditions can be secrets.
            conditions = ", ".join(second.headers | second.query)
            url = path if host == "*" else f"{scheme}://{name}{path}"
            return f"{method} {url}" + (f" (depending on {conditions})" if conditions else "")
    return None
