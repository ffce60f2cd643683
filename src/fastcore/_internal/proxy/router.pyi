"""Request routing. The precedence rules are described in cext/include/fc/proxy/router.h."""

from collections.abc import Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, final

from fastcore._internal.regex import Regex

METHOD_IDS: Final[dict[bytes, int]]
VISIBLE: Final[str]

@dataclass(frozen=True)
class Match:
    """The result of routing a request.

    Attributes:
        outcome: "found", "none" (404), "method" (405, see `allowed`), "bad path" (400, see `error`) or "ambiguous"
            (400, because an upstream could interpret the request as belonging to another route).
        index: Index of the matched route.
        path: The path to forward.
        params: Undecoded path parameters by name. Unnamed regex groups are keyed by their number.
    """

    outcome: str
    index: int | None = None
    path: bytes = b""
    params: Mapping[str, bytes | None] | None = None
    allowed: tuple[str, ...] = ()
    error: str = ""

@final
class RouterBuilder:
    """Collects routes and builds an immutable Router. A builder can be used only once.

    Args:
        path_max: Maximum length of a request path in bytes.
        segments_max: Maximum number of path segments in a route.
        visits_max: Maximum number of nodes, rules and regexes that matching one request may visit.
        bytes_max: Maximum memory of the table.
        key: A 16-byte hash key. Random by default.
    """
    def __new__(
        cls,
        *,
        path_max: int | None = None,
        segments_max: int | None = None,
        visits_max: int | None = None,
        bytes_max: int | None = None,
        key: bytes | None = None,
    ) -> RouterBuilder: ...
    def add(
        self,
        *,
        index: int,
        hosts: Iterable[str] = (),
        path: str | None = None,
        prefix: str | None = None,
        template: str | None = None,
        regex: str | None = None,
        methods: Iterable[str] = (),
        headers: Mapping[str, str | bytes | bool | Regex] | None = None,
        query: Mapping[str, str | bytes | bool | Regex] | None = None,
        scheme: str | None = None,
        listeners: Iterable[str] = (),
        priority: int = 0,
        guards: Iterable[Hashable] = (),
        access_guards: Iterable[Hashable] = (),
        overwritten_headers: Iterable[str] = (),
        overwritten_query: Iterable[str] = (),
        backend: int = 0,
        forwards: bool = True,
        only_checks: bool = False,
        strips_prefix: bool = False,
        name: str | None = None,
    ) -> None:
        """Add a route. Exactly one of `path`, `prefix`, `template` and `regex` must be given.

        Args:
            index: The value of `Match.index` for this route.
            regex: A pattern in RE2's syntax, in which "." also matches a newline.
            headers: Conditions by name: True (present), False (absent), str or bytes (equal), or a Regex (full match).
            query: Conditions on query parameters, in the same form as `headers`.
            scheme: "http" or "https". None matches both.
            listeners: Names of the listeners whose requests match. Empty matches all.
            guards: Hashable values that name the route's protections, such as authentication. They prevent bypasses: a
                request that matches a route without one of these guards is rejected as "ambiguous" if an upstream could
                interpret it as a request for this route.
            access_guards: The guards that can deny access. For these, the check also assumes that an upstream may
                ignore letter case or a trailing slash.
            overwritten_headers, overwritten_query: The names whose values from the client the route discards, headers
                in lower case. Each is a guard for the requests that have it.
            backend: Routes with different non-zero values forward to different servers.
            forwards: False if the route's requests never reach an upstream.
            only_checks: The route only checks access, so it does not count as allowing an overridden method.
            strips_prefix: The upstream never sees the slashes at the start of the path.
            name: Name for error messages. Defaults to the index.

        Raises:
            ValueError: The route is invalid.
        """
    def build(self) -> Router:
        """Build the Router. This releases the GIL, and takes milliseconds for thousands of routes.

        Raises:
            ValueError: Two routes have the same match rules, or the table exceeds a limit.
        """

@final
class Router:
    """An immutable route table, created by RouterBuilder."""
    def __init__(self, *args: object, **kwargs: object) -> None: ...
    def match(
        self,
        method: str | bytes,
        host: str | bytes | None,
        path: str | bytes,
        query: str | bytes | None = None,
        headers: Iterable[tuple[str | bytes, str | bytes]] = (),
        *,
        scheme: str = "http",
        listener: str | None = None,
    ) -> Match:
        """Route one request and return a Match. `headers` is an iterable of (name, value) pairs."""
    def measure(self, requests: Iterable[Sequence[object]], rounds: int = 1) -> float:
        """Benchmark the C matcher and return the mean nanoseconds per match.

        Args:
            requests: Tuples of arguments for `match`.
            rounds: How often to match each request.
        """
    @property
    def stats(self) -> dict[str, int]:
        """A dict of route table statistics, such as its match `rules`, path trie `nodes` and memory in `bytes`.

        `visits_worst` is the largest number of nodes, rules and regexes that matching one request can visit.
        """
