"""Settings for hooks: user-defined Python functions that inspect or modify requests and responses."""

import re
from collections.abc import Iterator, Mapping
from typing import Annotated, ClassVar, Literal

from pydantic import AfterValidator, Field

from fastcore_services.common.config.base import Finding, Section
from fastcore_services.common.config.units import Size, Timeout
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.gateway.config.hook_import import find_import_errors

_FUNCTION_NAME = re.compile(r"[A-Za-z_]\w*(\.[A-Za-z_]\w*)*:[A-Za-z_]\w*")
BODY_MAX = 64 << 20


def _function_name(value: str) -> str:
    if not _FUNCTION_NAME.fullmatch(value):
        raise ValueError(f"hook {value!r} must have the form module:function, such as shop.hooks:check")
    return value


FunctionName = Annotated[str, AfterValidator(_function_name)]


class Hooks(Section):
    on_request: FunctionName | None = None
    """`module:function` to call with each fastcore.hooks.Request before it is forwarded. The hook may modify the
    request, or return a response to send instead.
    """
    on_response: FunctionName | None = None
    """`module:function` to call with each upstream response (fastcore.hooks.Response). The hook may modify it."""
    timeout: Timeout = 1000
    """Time limit for one hook call. A hook can be interrupted only while it waits for I/O or sleeps."""
    on_failure: Literal["refuse", "pass"] = "refuse"
    """Action when a hook fails: `refuse` responds with 500, and `pass` skips the hook."""
    request_body: Annotated[Size, Field(le=BODY_MAX)] = 0
    """Buffer request bodies up to this size so that `on_request` can read and modify them. Larger requests receive 413.
    With 0, the hook sees only the request line and headers.
    """
    response_body: Annotated[Size, Field(le=BODY_MAX)] = 0
    """Buffer response bodies up to this size for `on_response`. Larger responses are replaced with 500."""


class HookSettings(Section):
    directory: str | None = None
    """Directory that is searched first for hook modules. Each worker imports them once, so send SIGHUP after changing
    them.
    """
    # Maximum queued and running hook calls per worker. An address beyond its share receives 503.
    PENDING_MAX: ClassVar[int] = 1024


def check_imports(routes: Mapping[int, Hooks], directory: str | None) -> Iterator[Finding]:
    """Yield (config path, error message) for each hook that cannot be imported.

    `routes` maps the index of each route to its hook settings. Modules are looked up in `directory` first.
    """
    names = {}
    for index, hooks in routes.items():
        for key in ("on_request", "on_response"):
            name = getattr(hooks, key)
            if name is not None:
                names["routes", index, "hooks", key] = name
    errors = find_import_errors(names.values(), directory)
    for at, name in names.items():
        if name in errors:
            yield at, errors[name]


def check_hooks(at: Path, hooks: Hooks | None, has_cache: bool) -> Iterator[Finding]:
    """Yield errors for missing or conflicting hook settings of a route."""
    if hooks is None:
        return
    if hooks.on_request is None and hooks.on_response is None:
        yield at, "hooks must set on_request, on_response or both"
    for key, name in (("request_body", hooks.on_request), ("response_body", hooks.on_response)):
        if name is None and getattr(hooks, key):
            yield (*at, key), f"{key} has no effect without the corresponding hook"
    if hooks.on_response is not None and has_cache:
        yield (*at, "on_response"), "a response hook cannot be combined with `cache`, because cache hits bypass it"
