"""Combines the unvalidated policies of a route with those of its groups and of `defaults`.

Every key of `Route` that is not listed here is a policy, so a new one is inherited without further code.
"""

import functools
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, get_args

from pydantic import BeforeValidator

from fastcore_services.common.config.base import listed
from fastcore_services.common.config.loader import model_at
from fastcore_services.common.config.references import Expanded
from fastcore_services.common.config.yaml_source import Path, plain_scalar
from fastcore_services.gateway.config.model import Route
from fastcore_services.gateway.config.transforms import Transforms
from fastcore_services.gateway.config.validation import ACTIONS, REQUEST_HOOK_KEYS, UPSTREAM_ONLY_KEYS

# Lists that restrict or hide something. A nearer one extends the inherited one, unless it is empty.
ACCUMULATED = ("scopes", "deny", "remove")


@dataclass
class Policies:
    """The policies at one level of nesting.

    Attributes:
        origins: The path at which each value is written, by its path in a route. A merged mapping has an entry for each
            member. A policy that is switched off has an origin, but no value.
    """

    values: dict[str, Any] = field(default_factory=dict)
    origins: dict[Path, Path] = field(default_factory=dict)

    def nested(self, own: dict[str, Any], at: Path) -> Policies:
        """Return these policies, overridden by the `own` ones of the group or route that is written at `at`."""
        combined = Policies(dict(self.values), dict(self.origins))
        # An empty value, as in a forgotten `auth:`, must not switch a policy off.
        own = {key: value for key, value in own.items() if value is not None}
        if own.keys() & ACTIONS:
            # A nearer action, such as `redirect`, replaces the inherited one even if that is of another kind.
            combined.drop(*ACTIONS)
        for key, value in own.items():
            if _boolean(value) is False and _can_be_off(key):
                combined.drop(key)
                combined.origins[key,] = (*at, key)
            elif key in combined.values:
                outer = _expanded(key, combined.values[key])
                inner = _expanded(key, value)
                if isinstance(outer, dict) and isinstance(inner, dict):
                    outer, inner = _without_conflicts(key, outer, inner)
                combined.values[key] = combined._merge(outer, inner, (key,), at)
            else:
                combined.values[key] = value
                combined.origins[key,] = (*at, key)
        return combined

    def drop(self, *keys: str) -> None:
        for key in self.values.keys() & keys:
            del self.values[key]
            self._forget((key,))

    def drop_inapplicable(self, own: dict[str, Any]) -> None:
        """Remove the inherited policies that make no sense for a route. `own` is the route as it is written."""
        values = self.values
        unused = set()
        hooks = _mapping(values.get("hooks"))
        cache = _mapping(values.get("cache"))
        if "static" in values and not hooks.get("on_request"):
            unused.add("hooks")
        # A route that forwards nothing keeps only the policies that its files or its request hook can use.
        if not values.keys() & {"upstream", "split"}:
            unused |= set(UPSTREAM_ONLY_KEYS)
            if "static" in values:
                unused.discard("compress")
                # A request hook may control access, so a route with files has to switch it off explicitly.
                if hooks.get("on_request"):
                    unused.discard("hooks")
            elif hooks.get("on_request"):
                unused -= set(REQUEST_HOOK_KEYS)
                self._drop_response_hook(own)
        # Cache hits would bypass the edits, and a cache per user needs authentication.
        edits_responses = "response_json" in values or hooks.get("on_response")
        lacks_user = cache.get("per_user") and "auth" not in values
        if edits_responses or lacks_user:
            unused.add("cache")
        # What the route states itself stays, so that validation can report it.
        self.drop(*(unused - own.keys()))

    def _drop_response_hook(self, own: dict[str, Any]) -> None:
        written = own["hooks"] if isinstance(own.get("hooks"), dict) else {}
        inherited = {"on_response", "response_body"} - written.keys()
        self.values["hooks"] = {key: value for key, value in self.values["hooks"].items() if key not in inherited}

    def _merge(self, outer: Any, inner: Any, path: Path, at: Path) -> Any:
        """Return the inherited value `outer` overridden by `inner`, which is written at `at`, and update `origins`."""
        if isinstance(outer, dict) and isinstance(inner, dict):
            # Mappings are merged by member, so record an origin for each member of `outer`, instead of one for all.
            # Forget the origins of members that `outer` no longer has.
            self._split_origin(path, outer)
            depth = len(path)
            below_path = [old for old in self.origins if old[:depth] == path]
            stale = [old for old in below_path if old[depth] not in outer]
            for old in stale:
                del self.origins[old]
            nearer = {}
            for key, value in inner.items():
                # An empty value directly under a policy counts as not written. Deeper down, it overrides.
                keeps_inherited = value is None and key in outer and depth <= 1
                if not keeps_inherited:
                    nearer[key] = self._merge(outer.get(key), value, (*path, key), at)
            return outer | nearer
        # The path of a policy's own setting is (policy, setting). The lists in ACCUMULATED extend the inherited ones.
        # Any other value replaces the inherited one.
        if len(path) == 2 and path[1] in ACCUMULATED:
            inherited_items = listed(outer)
            own_items = listed(inner)
            if isinstance(inherited_items, list) and isinstance(own_items, list) and own_items:
                self._split_origin(path, range(len(inherited_items)))
                added_indexes = [index for index, item in enumerate(own_items) if item not in inherited_items]
                for position, index in enumerate(added_indexes, len(inherited_items)):
                    self.origins[(*path, position)] = (*at, *path, index)
                return inherited_items + [own_items[index] for index in added_indexes]
        self._forget(path)
        self.origins[path] = (*at, *path)
        return inner

    def _split_origin(self, path: Path, keys: Any) -> None:
        if origin := self.origins.pop(path, None):
            self.origins |= {(*path, key): (*origin, key) for key in keys}

    def _forget(self, path: Path) -> None:
        self.origins = {old: origin for old, origin in self.origins.items() if old[: len(path)] != path}


def _without_conflicts(key: str, outer: dict[str, Any], inner: dict[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Remove the inherited members of the policy `key` that the nearer ones replace under another name."""
    replaced: tuple[str, ...] = ()
    if key == "auth":
        replaced = ("required",)  # A route that states its own authentication must not admit anonymous clients.
    elif key == "rewrite":
        if "path" in inner:
            replaced += ("strip_prefix", "add_prefix")
        if any("prefix" in name for name in inner):
            replaced += ("path",)
    elif model_at(Route, (key,)) is Transforms:
        fold = str if key == "request_query" else str.lower  # Unlike header names, parameter names are case-sensitive.
        return _without_same_names(fold, outer, inner)
    return {name: value for name, value in outer.items() if name not in replaced}, inner


def _without_same_names(
    fold: Callable[[str], str], outer: dict[str, Any], inner: dict[str, Any]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Remove the inherited transforms of each name that `inner` has. A null value only removes the inherited one."""

    def names(transforms: dict[str, Any]) -> set[str]:
        """Return the folded names of all headers or parameters that `transforms` mentions."""
        found: set[str] = set()
        for group in map(listed, transforms.values()):
            if isinstance(group, dict | list):
                found.update(fold(str(name)) for name in group)
        return found

    def kept(group: Any, is_kept: Any) -> Any:
        """Return the entries of one action, such as `set`, for which `is_kept(folded name, value)` holds."""
        group = listed(group)
        if isinstance(group, dict):
            return {name: value for name, value in group.items() if is_kept(fold(name), value)}
        if isinstance(group, list):
            return [name for name in group if is_kept(fold(str(name)), name)]
        return group

    inherited_names = names(outer)
    own_names = names(inner)

    def is_not_replaced(name: str, _: Any) -> bool:
        return name not in own_names

    def is_not_removal(name: str, value: Any) -> bool:
        return value is not None or name not in inherited_names

    kept_outer = {action: kept(group, is_not_replaced) for action, group in outer.items()}
    kept_inner = {action: kept(group, is_not_removal) for action, group in inner.items() if group != []}
    return kept_outer, kept_inner


def _mapping(value: Any) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _boolean(value: Any) -> Any:
    """Return the boolean that an expanded `${...}` reference spells, or else `value` unchanged."""
    if not isinstance(value, Expanded):
        return value
    scalar = plain_scalar(value)
    return scalar if isinstance(scalar, bool) else value


@functools.cache
def _can_be_off(key: str) -> bool:
    return key in Route.model_fields and Route.model_fields[key].default in (None, (), {})


def _expanded(key: str, value: Any) -> Any:
    """Return a policy with its short form, such as `auth: NAME` or `compress: true`, replaced by the full one."""
    value = _boolean(value)
    for expand in _short_forms(key):
        value = expand(value)
    return value


@functools.cache
def _short_forms(key: str) -> list[Any]:
    """Return the functions that expand the short forms of the route policy `key` to its full form."""

    def annotations(kind: Any) -> Iterator[Any]:
        """Yield the metadata of an `Annotated` type, also if it is inside `X | None`."""
        yield from getattr(kind, "__metadata__", ())
        if type(None) in get_args(kind):
            for option in get_args(kind):
                yield from annotations(option)

    info = Route.model_fields.get(key)
    if not info or key in ACTIONS:
        return []
    # A field's short forms are implemented as its pydantic BeforeValidators.
    metadata = [*info.metadata, *annotations(info.annotation)]
    return [validator.func for validator in metadata if isinstance(validator, BeforeValidator)]
