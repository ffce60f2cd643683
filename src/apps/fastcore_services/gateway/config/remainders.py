"""Lets a group's access checks own its prefix, by adding a route for the requests that match none of its members.

That route, the group's remainder, has the group's conditions and policies. It must not expose anything new, so it
forwards only what an enclosing route, such as `/`, would have sent to the same place. Otherwise it has no action, and
the proxy engine responds with 404 or 405 once the checks have passed.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterator, Set
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any
from urllib.parse import unquote

from pydantic import ValidationError

from fastcore_services.common.config.base import listed
from fastcore_services.common.config.references import Expanded
from fastcore_services.common.config.yaml_source import Path, plain_scalar
from fastcore_services.gateway.config.guards import access_guards_of, guards_of
from fastcore_services.gateway.config.inheritance import Policies
from fastcore_services.gateway.config.model import Route
from fastcore_services.gateway.config.validation import ACTIONS

ANY_HOST = ""


@dataclass(frozen=True)
class Group:
    """A group that states a `path` or a `host`.

    Attributes:
        at: Where the group is written.
        conditions, policies: Its own values, combined with the inherited ones.
        members: The indexes of the flat routes that it contains, at any depth.
    """

    at: Path
    conditions: Policies
    policies: Policies
    members: range


@dataclass(frozen=True)
class ProtectedPrefix:
    """A group that has access checks.

    Attributes:
        route: Matches all of the group's requests, and has its policies. It is not one of the flat routes.
        checks: What a route must check in order to serve these requests; see `access_guards_of`.
    """

    group: Group
    route: Route
    checks: Set[Hashable]


class OpenPrefixError(Exception):
    """A route outside a group has the same conditions as the group, but lacks its access checks."""

    def __init__(self, index: int):
        super().__init__(index)
        self.index = index


class _Need(Enum):
    """What a group's remainder must do on one host."""

    NOTHING = auto()
    FORWARD = auto()
    REJECT = auto()


class Remainders:
    """Builds the remainders for a list of flat, unvalidated `routes`. The caller appends each one to that list.

    Attributes:
        protected: The groups so far that have access checks, whether or not they needed a remainder.
    """

    def __init__(self, routes: list[Any]):
        self.protected: list[ProtectedPrefix] = []
        self._routes = routes
        self._written = len(routes)  # The routes after these are remainders.
        self._validated: dict[int, Route | None] = {}
        self._by_prefix: dict[tuple[str, str], list[int]] = defaultdict(list)
        for index, route in enumerate(routes):
            self._register(index, route)

    def build(self, group: Group) -> Policies | None:
        """Return the remainder of `group`, or None if it needs none. An outer group must precede those inside it.

        Raises OpenPrefixError.
        """
        if not _has_access_check(group.policies.values):
            return None
        remainder = Policies(
            {"path": "/"} | group.conditions.values | group.policies.values,
            group.conditions.origins | group.policies.origins,
        )
        # The remainder must not take precedence over a member.
        priorities = [_priority(self._routes[index]) for index in group.members]
        lowest_priority = min(priorities, default=_priority(remainder.values))
        if lowest_priority < _priority(remainder.values):
            remainder.values["priority"] = lowest_priority
        # A group may state only a part of a policy, such as `auth`, and leave the rest to its members. The remainder
        # cannot apply such a policy, so it admits nobody.
        incomplete = _find_incomplete(remainder.values)
        remainder.drop(*incomplete)
        group_route = _validate(remainder.values)
        if group_route is not None:
            checks = {"denied"} if "auth" in incomplete else access_guards_of(group_route)
            self.protected.append(ProtectedPrefix(group, group_route, checks))
        needs = {host: self._find_need(group, group_route, host) for host in _hosts(remainder.values)}
        hosts = [host for host, need in needs.items() if need is not _Need.NOTHING]
        if not hosts:
            return None
        # Limit the remainder to the hosts that need one.
        if len(hosts) < len(needs):
            written = listed(remainder.values["host"])
            remainder.values["host"] = [host for host in written if fold_host(host) in hosts]
        # Without an action, the remainder only runs the checks and then responds with 404 or 405.
        if incomplete or _Need.REJECT in needs.values():
            remainder.drop(*ACTIONS)
        remainder.drop_inapplicable(own={})
        self._register(len(self._routes), remainder.values)
        return remainder

    def _find_need(self, group: Group, own: Route | None, host: str) -> _Need:
        """Decide what the remainder of `group` must do on `host`. `own` is the group as a route, or None if invalid.

        Raises OpenPrefixError if a route outside the group has the same conditions but lacks its checks.
        """
        if own is None or own.path is None:
            return _Need.REJECT
        checks = access_guards_of(own)
        for index, route in self._routes_at(unquote(own.path), host, own.priority):
            # A route with the same conditions already takes every request that the remainder would get.
            if covers(route, own) and covers(own, route):
                is_remainder = index >= self._written
                if index in group.members or is_remainder or _enforces(route, own):
                    return _Need.NOTHING
                raise OpenPrefixError(index)
        displaced = self._find_displaced(group, own, host)
        if not displaced:
            return _Need.REJECT
        # The enclosing routes already run all of the group's checks.
        if checks and all(checks <= access_guards_of(route) for route in displaced):
            return _Need.NOTHING
        if all(_can_replace(own, route) for route in displaced):
            return _Need.FORWARD
        return _Need.REJECT

    def _find_displaced(self, group: Group, own: Route, host: str) -> list[Route]:
        """Return the routes whose requests `own` would take, or nothing if they are not all known."""
        displaced = []
        for prefix in _enclosing_prefixes(unquote(own.path or "")):
            found = self._routes_at(prefix, host, own.priority)
            outside = [route for index, route in found if index not in group.members]
            displaced += outside
            # No request gets past a route that covers them all, so the routes of lower precedence do not matter.
            if any(covers(route, own) for route in outside):
                return displaced
        return []

    def _routes_at(self, prefix: str, host: str, priority: int) -> Iterator[tuple[int, Route]]:
        """Yield the index and the model of each valid route with exactly this prefix, host and priority."""
        for index in self._by_prefix.get((prefix, host), ()):
            if index not in self._validated:
                self._validated[index] = _validate(self._routes[index])
            route = self._validated[index]
            if route is not None and route.priority == priority:
                yield index, route

    def _register(self, index: int, route: Any) -> None:
        if isinstance(route, dict) and isinstance(route.get("path"), str):
            for host in _hosts(route):
                self._by_prefix[unquote(route["path"]), host].append(index)


def _has_access_check(policies: dict[str, Any]) -> bool:
    hooks = policies.get("hooks")
    if isinstance(hooks, dict) and hooks.get("on_request"):
        return True
    return "auth" in policies or "ip_filter" in policies or _scalar(policies.get("internal")) is True


def covers(outer: Route, inner: Route) -> bool:
    """Return whether a request that meets the conditions of `inner` meets those of `outer`, path and host aside."""

    def includes(wide: set[str], narrow: set[str]) -> bool:
        # An empty set is no condition, so it stands for every value.
        return not wide or bool(narrow and narrow <= wide)

    return (
        includes(methods_of(outer), methods_of(inner))
        and includes(set(outer.listeners), set(inner.listeners))
        and outer.scheme in (None, inner.scheme)
        and outer.headers.items() <= inner.headers.items()
        and outer.query.items() <= inner.query.items()
    )


def methods_of(route: Route) -> set[str]:
    return {*route.methods, "HEAD"} if "GET" in route.methods else set(route.methods)


def _enforces(route: Route, remainder: Route) -> bool:
    """Return whether `route` admits no request that `remainder` would refuse."""
    checks = access_guards_of(route)
    return "denied" in checks or access_guards_of(remainder) <= checks


def _can_replace(remainder: Route, route: Route) -> bool:
    """Return whether `remainder` would send the requests of `route` to the same place, with all of its protections."""
    same_destination = all(getattr(remainder, key) == getattr(route, key) for key in (*ACTIONS, "rewrite"))
    return same_destination and not remainder.internal and guards_of(route) <= guards_of(remainder)


def _enclosing_prefixes(path: str) -> Iterator[str]:
    """Yield `path` and the shorter prefixes that match all of its requests, longest first."""
    while path:
        yield path
        path = path[:-1] if path.endswith("/") else path[: path.rfind("/") + 1]


def _hosts(route: dict[str, Any]) -> list[str]:
    hosts = listed(route.get("host"))
    if not hosts or not isinstance(hosts, list):
        return [ANY_HOST]
    return [fold_host(host) for host in hosts]


def fold_host(host: Any) -> str:
    return str(host).lower().removesuffix(".")


def _priority(route: Any) -> int:
    priority = _scalar(route.get("priority")) if isinstance(route, dict) else None
    return priority if isinstance(priority, int) else 0


def _scalar(value: Any) -> Any:
    return plain_scalar(value) if isinstance(value, Expanded) else value


def _find_incomplete(route: dict[str, Any]) -> set[str]:
    """Return the policies that lack a required key."""
    try:
        Route.model_validate(route)
    except ValidationError as error:
        return {str(entry["loc"][0]) for entry in error.errors() if entry["type"] == "missing"}
    return set()


def _validate(route: dict[str, Any]) -> Route | None:
    """Return the model of a route, or None if it is invalid. The loader reports that later."""
    try:
        return Route.model_validate(route)
    except ValidationError as error:
        rejected = [entry["loc"] for entry in error.errors() if isinstance(entry["input"], Expanded)]
    # As in the loader, the text of a reference becomes a number or a boolean where a string is not accepted.
    try:
        return Route.model_validate(_with_scalars(route, (), rejected))
    except ValidationError:
        return None


def _with_scalars(value: Any, at: Path, rejected: list[Path]) -> Any:
    """Return a copy of `value`, in which the references at the `rejected` paths are numbers or booleans."""
    if isinstance(value, dict):
        return {key: _with_scalars(item, (*at, key), rejected) for key, item in value.items()}
    if isinstance(value, list):
        return [_with_scalars(item, (*at, index), rejected) for index, item in enumerate(value)]
    # Validation has rejected this value if an error is at its path or below it.
    is_rejected = any(path[: len(at)] == at for path in rejected)
    return _scalar(value) if is_rejected else value
