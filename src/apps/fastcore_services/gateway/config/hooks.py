"""The settings of hooks, which are the operator's own Python functions."""

import re
from collections.abc import Iterator, Mapping
from typing import Annotated, Literal

from pydantic import AfterValidator, Field

from fastcore_services.common.config.base import Finding, Section
from fastcore_services.common.config.units import Size, Timeout
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.gateway.config.hook_import import find_import_errors

_PLACE = re.compile(r"[A-Za-z_]\w*(\.[A-Za-z_]\w*)*:[A-Za-z_]\w*")
BODY_MAX = 64 << 20


def _place(value: str) -> str:
    if not _PLACE.fullmatch(value):
        raise ValueError(f"{value!r}: write module:function, as in shop.hooks:check")
    return value


FunctionName = Annotated[str, AfterValidator(_place)]


class Hooks(Section):
    on_request: FunctionName | None = None
    """`module:function`, called with each fastcore.hooks.Request that goes to a target. It may change it, or return an
    Answer that is sent instead."""
    on_response: FunctionName | None = None
    """`module:function`, called with each target's answer (fastcore.hooks.Response), which it may change."""
    timeout: Timeout = 1000
    """A call that takes longer has failed. Only one that waits (for a socket, for sleep) can be stopped in time."""
    on_failure: Literal["refuse", "pass"] = "refuse"
    """A call that fails: `refuse` answers 500, `pass` goes on as if there was no function."""
    request_body: Annotated[Size, Field(le=BODY_MAX)] = 0
    """Gather request bodies of up to so many bytes for on_request, which may change them; larger ones are answered 413.
    0: it sees heads only, and bodies stream."""
    response_body: Annotated[Size, Field(le=BODY_MAX)] = 0
    """The same of answers for on_response; larger ones are answered 500."""


class HookSettings(Section):
    folder: str | None = None
    """Where Python looks for modules first. They are imported once: changed files need new workers (HUP)."""
    waiting: Annotated[int, Field(ge=1, le=1_000_000)] = 1024
    """Calls a worker may have under way; beyond it requests are answered 503."""


def check_imports(routes: Mapping[int, Hooks], folder: str | None) -> Iterator[Finding]:
    """Yield the hooks that cannot be imported. `routes` holds the hooks of each route, by its index."""
    names = {
        ("routes", index, "hooks", key): name
        for index, hooks in routes.items()
        for key in ("on_request", "on_response")
        if (name := getattr(hooks, key)) is not None
    }
    errors = find_import_errors(names.values(), folder)
    yield from ((at, errors[name]) for at, name in names.items() if name in errors)


def check_hooks(at: Path, hooks: Hooks | None, has_cache: bool) -> Iterator[Finding]:
    if hooks is None:
        return
    if hooks.on_request is None and hooks.on_response is None:
        yield at, "names no function: on_request, on_response, or both"
    for key, name in (("request_body", hooks.on_request), ("response_body", hooks.on_response)):
        if name is None and getattr(hooks, key):
            yield (*at, key), "there is no function to gather it for"
    if hooks.on_response is not None and has_cache:
        yield (*at, "on_response"), "answers out of the cache come from no target: the route cannot have both"
