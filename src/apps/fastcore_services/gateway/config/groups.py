"""Flattens `defaults` and nested route groups into a list of complete routes, before the settings are validated."""

import re
from collections.abc import Iterator
from fnmatch import fnmatchcase
from typing import Any
from urllib.parse import unquote

from pydantic import ValidationError

from fastcore_services.common.config.base import Finding, listed
from fastcore_services.common.config.loader import Layout, Loaded, describe_invalid
from fastcore_services.common.config.references import Expanded, join
from fastcore_services.common.config.yaml_source import Path, dotted
from fastcore_services.gateway.config.includes import DEPTH_MAX, Includes
from fastcore_services.gateway.config.inheritance import Policies
from fastcore_services.gateway.config.model import Gateway, Route
from fastcore_services.gateway.config.patterns import respell_regex
from fastcore_services.gateway.config.remainders import Group, OpenPrefixError, ProtectedPrefix, Remainders
from fastcore_services.gateway.config.validation import MATCHERS

CONDITIONS = ("host", "methods", "scheme", "listeners", "headers", "query")
ROUTE_ONLY = ("exact", "template", "regex", "redirect", "respond", "static")
NOT_POLICIES = frozenset({"name", "routes", "include", *MATCHERS, *CONDITIONS})
# The sections that exist both at the top level and in a route.
SHARED_SECTIONS = ("timeouts", "buffering", "limits")

Origins = list[dict[Path, str]]


class RouteTree(Layout):
    """The routes as they are written, and the origin of each value of the flat routes.

    Attributes:
        remainders: The indexes of the flat routes that stand for the rest of a group's prefix. These routes come last,
            so that they change neither the indexes nor the precedence of the written ones.
        protected: The groups that have access checks.
    """

    def __init__(self, loaded: Loaded[Gateway]):
        self._loaded = loaded
        self._routes: list[Any] = []
        self._places: list[tuple[Path, dict[Path, Path]]] = []  # Each flat route's written path and origins.
        self._groups: dict[Path, str] = {("defaults",): "defaults"}  # The name of each group in messages, by path.
        self._findings: list[Finding] = []
        self._prefix_groups: list[Group] = []
        self.remainders: set[int] = set()  # The indexes of the routes added for the rest of a group's prefix.
        self.protected: list[ProtectedPrefix] = []
        Includes(loaded).insert()

    def flatten(self) -> None:
        """Replace `routes` in the loaded data with the flat routes, and report the errors in groups and `defaults`."""
        loaded = self._loaded
        data = self._loaded.data
        self._findings += _misplaced_defaults(data)
        policies = Policies()
        defaults = data.get("defaults")
        if isinstance(defaults, dict):
            for key in sorted(defaults.keys() & {*NOT_POLICIES, *ROUTE_ONLY}):
                self._findings.append((("defaults", key), f"{key} is not a policy; set it on a route or a group"))
                del defaults[key]
            policies = policies.nested(defaults, ("defaults",))
            data["defaults"] = policies.values
        if isinstance(data.get("routes"), list):
            self._add(data["routes"], ("routes",), conditions=Policies(), policies=policies)
            self._add_remainders()
            data["routes"] = self._routes
        loaded.add_problems(loaded.written_problem(*finding) for finding in self._findings)

    def written_path(self, path: Path) -> Path:
        """Translate a path into the flat routes to the path at which the user wrote that value."""
        if len(path) < 2 or path[0] != "routes":
            return path
        index = path[1]
        if not isinstance(index, int) or index >= len(self._places):
            return path
        route_at, origins = self._places[index]
        key_path = path[2:]
        # The longest prefix that has an origin tells where the value was inherited from.
        for end in range(len(key_path), 0, -1):
            if origin := origins.get(key_path[:end]):
                return (*origin, *key_path[end:])
        return (*route_at, *key_path)

    def is_inherited(self, path: Path) -> bool:
        """Return whether the value at `path` of a flat route is written outside that route."""
        if path[1:2] and path[1] in self.remainders:
            return True
        at = self.written_path(path[:2])
        return self.written_path(path)[: len(at)] != at

    def describe_route(self, index: int) -> str:
        """Return how a message refers to the flat route `index`."""
        at = self.written_path(("routes", index))
        return dotted(at) if len(at) == 2 else f"{dotted(at)} ({self._loaded.origin(('routes', index))})"

    def origins(self) -> Origins:
        """Return for each flat route where its values are written. The empty path stands for the route itself."""
        by_route = []
        for at, origins in self._places:
            descriptions: dict[Path, str] = {(): self._position(at)}
            for path, origin in origins.items():
                is_written_in_route = origin[: len(at)] == at
                if is_written_in_route:
                    level = "route"
                else:
                    # An inherited value's origin is the path of its group, followed by the value's own path.
                    group_at = origin[: -len(path)]
                    level = self._groups[group_at]
                descriptions[path] = f"{level} ({self._position(origin)})"
            by_route.append(descriptions)
        return by_route

    def _position(self, written: Path) -> str:
        return self._loaded.written_override(written) or str(self._loaded.document.position(written))

    def _add(self, entries: list[Any], at: Path, conditions: Policies, policies: Policies) -> None:
        """Flatten the routes and groups in `entries`, which inherit the match `conditions` and the `policies`."""
        for index, entry in enumerate(entries):
            here = (*at, index)
            if not isinstance(entry, dict):
                # Keep the malformed entry, so that validation reports it.
                self._routes.append(entry)
                self._places.append((here, {}))
                continue
            stated = {key: value for key, value in entry.items() if key not in NOT_POLICIES}
            own_policies = policies.nested(stated, here)
            own_conditions = self._narrowed(conditions, entry, here)
            if "routes" in entry or "include" in entry:
                if self._check_group(entry, here):
                    self._groups[here] = f"group {entry.get('name') or dotted(here)}"
                    first_member = len(self._routes)
                    self._add(entry["routes"], (*here, "routes"), own_conditions, own_policies)
                    # A group without a path or host of its own only shares policies, and claims no URLs.
                    if entry.get("path") or entry.get("host"):
                        self._prefix_groups.append(
                            Group(here, own_conditions, own_policies, range(first_member, len(self._routes)))
                        )
                continue
            own_policies.drop_inapplicable(entry)
            name = {"name": entry["name"]} if "name" in entry else {}
            self._routes.append(name | own_conditions.values | own_policies.values)
            self._places.append((here, own_conditions.origins | own_policies.origins))

    def _add_remainders(self) -> None:
        """Add a route for the rest of each group's prefix where one is needed, so that its access checks cover it."""
        if not self._prefix_groups or self._findings:
            return
        remainders = Remainders(self._routes)
        for group in sorted(self._prefix_groups, key=lambda group: group.at):
            try:
                remainder = remainders.build(group)
            except OpenPrefixError as error:
                other_at, _ = self._places[error.index]
                other = dotted(other_at)
                message = (
                    f"{other} takes the rest of this group's prefix without the group's access checks; "
                    "move it into the group, where it can switch them off"
                )
                self._findings.append((group.at, message))
                continue
            if remainder is not None:
                self.remainders.add(len(self._routes))
                self._routes.append(remainder.values)
                self._places.append((group.at, remainder.origins))
        self.protected = remainders.protected

    def _check_group(self, group: dict[str, Any], at: Path) -> bool:
        """Record the errors of a group, even in values that no member uses. Return whether it can be flattened."""
        errors = [
            ((*at, key), f"{key} cannot be set on a group; set it on a route") for key in ROUTE_ONLY if key in group
        ]
        # Each level adds "routes" and an index to the path.
        if len(at) > 2 * DEPTH_MAX:
            errors.append((at, f"groups and includes must not be nested deeper than {DEPTH_MAX} levels"))
        elif "include" in group:
            errors.append(((*at, "include"), "include is allowed only in a config file"))
        elif not isinstance(group["routes"], list):
            errors.append(((*at, "routes"), "expected a list"))
        path = group.get("path")
        if isinstance(path, str) and re.search("[{}*]", path):
            errors.append(((*at, "path"), "the path of a group must be a literal prefix"))
        try:
            Route.model_validate(Policies().nested({**group, "routes": None}, at).values)
        except ValidationError as error:
            for entry in error.errors(include_url=False):
                # Ignore a missing key, which the members can add. Also ignore an empty value, and the text of a
                # reference, which is converted to a number only in the flat routes.
                if entry["type"] != "missing" and not isinstance(entry["input"], Expanded | None):
                    inner, message = describe_invalid(Route, entry)
                    self._findings.append(((*at, *inner), message))
        self._findings += errors
        return not errors

    def _narrowed(self, outer: Policies, entry: dict[str, Any], at: Path) -> Policies:
        """Return the match conditions of `entry` combined with the `outer` ones, which it can only narrow."""
        combined = Policies(dict(outer.values), dict(outer.origins))
        prefix = outer.values.get("path")
        matchers = [key for key in MATCHERS if entry.get(key) is not None]
        if matchers:
            combined.drop("path")
        for key in matchers:
            value = entry[key]
            if isinstance(prefix, str) and isinstance(value, str):
                if key == "regex" and respell_regex(value) != value:
                    self._findings.append(((*at, key), "a regex must match the whole path after the group's prefix"))
                    value = respell_regex(value)
                value = _under_prefix(prefix, key, value)
            combined.values[key] = value
            combined.origins[key,] = (*at, key)
        for key in CONDITIONS:
            value = entry.get(key)
            inherited = outer.values.get(key)
            # An empty condition would match everything, so it does not replace that of the group.
            if value is None or (inherited and value in ([], {})):
                continue
            if inherited and not _is_within(key, value, inherited):
                self._findings.append(
                    ((*at, key), f"{key} must not match more than, or differ from, that of its group")
                )
            if isinstance(value, dict) and isinstance(inherited, dict):
                combined.values[key] = inherited | value
                combined.origins |= {(key, name): (*at, key, name) for name in value}
            else:
                combined.values[key] = value
                combined.origins[key,] = (*at, key)
        return combined


def _under_prefix(prefix: str, key: str, value: str) -> str:
    """Return the value of the path matcher `key`, with the group's `prefix` before it."""

    def stem(text: str) -> str:
        return text.rstrip("/")

    def regex_prefix(text: str) -> str:
        return re.escape(unquote(stem(text))) + start

    def regex_rest(text: str) -> str:
        # After the prefix, a ^ at the start of the pattern or of an alternative could never match.
        without_anchors = re.sub(r"(^(?:\(\?\w+\))?|\|)\^", r"\1", text)
        return without_anchors + end

    if key == "regex":
        # Alternatives need a group, or only the first one would follow the prefix.
        start, end = ("(?:", ")") if "|" in value else ("", "")
        # `join` applies each function to its text, and concatenates the results.
        return join((prefix, regex_prefix), (value, regex_rest))
    if not value.startswith("/"):
        return value  # Validation reports it.
    if key == "path" and value == "/":
        return prefix
    return join((prefix, stem), (value, str))


def _is_within(key: str, inner: Any, outer: Any) -> bool:
    """Return whether a route's condition `inner` stays within its group's condition `outer`."""
    if isinstance(inner, dict) and isinstance(outer, dict):
        return all(inner[name] == outer[name] for name in inner.keys() & outer.keys())
    inner = listed(inner)
    outer = listed(outer)
    if not isinstance(inner, list) or not isinstance(outer, list):
        return True  # Validation reports it.
    if key == "host":
        patterns = [str(pattern).lower() for pattern in outer]
        hosts = [str(host).lower() for host in inner]
        return all(any(fnmatchcase(host, pattern) for pattern in patterns) for host in hosts)
    # A route for GET also matches HEAD.
    return all(own in outer or (own == "HEAD" and "GET" in outer) for own in inner)


def _misplaced_defaults(data: dict[str, Any]) -> Iterator[Finding]:
    """Remove the route policies from the top level of the settings, and yield an error for each."""
    advice = "this is a route policy; to apply it to all routes, write `defaults: {%s}`"
    for key in list(data):
        policy = key.removeprefix("default_")  # A key such as `default_auth` gets the same advice.
        is_policy = policy in Route.model_fields and policy not in (*NOT_POLICIES, *ROUTE_ONLY, "upstream")
        is_only_policy = is_policy and key not in Gateway.model_fields
        # `buffering` also exists at the top level, but only a route's can be a boolean.
        if is_only_policy or (key == "buffering" and isinstance(data[key], bool)):
            yield (key,), advice % f"{policy}: ..."
            del data[key]
    for key in SHARED_SECTIONS:
        section: Any = Route.model_fields[key].annotation
        if not isinstance(data.get(key), dict):
            continue
        misplaced = [name for name in section.model_fields if name in data[key]]
        for name in misplaced:
            yield (key, name), advice % f"{key}: {{{name}: ...}}"
            del data[key][name]
