"""Formats the result of a dry run for a terminal."""

import json
import re
from collections.abc import Iterator
from typing import Any

from fastcore_services.common.config import masking
from fastcore_services.common.config.base import Section
from fastcore_services.common.config.loader import Loaded
from fastcore_services.common.config.references import Expanded
from fastcore_services.gateway.config.model import Gateway, Route
from fastcore_services.gateway.config.route_table import route_name
from fastcore_services.gateway.config.transforms import Respond, mask_literals
from fastcore_services.gateway.data.routing import WITHOUT_HOOKS, limits_of
from fastcore_services.gateway.explain.dry_run import DryRun, Outcome, Request

PATH_KEYS = ("path", "exact", "template", "regex")
CONDITIONS = (*PATH_KEYS, "host", "hosts", "scheme", "listeners", "methods", "headers", "query")
# The route settings that form the request path, in their order of execution. Other settings are listed after them.
STAGES = (
    "ip_filter",
    "rate_limits",
    "auth",
    "redirect",
    "respond",
    "static",
    "rewrite",
    "request_headers",
    "request_query",
    "request_json",
    "hooks",
    "cache",
    "buffering",
    "mirror",
    "split",
    "upstream",
)
_SECRET_NAME = re.compile("|".join([*masking.SECRET_PARAMETERS, "cookie"]), re.IGNORECASE)


def explain(loaded: Loaded[Gateway], request: Request) -> Iterator[str]:
    """Yield lines that describe how a gateway with the valid settings `loaded` would handle `request`."""
    assert loaded.settings is not None
    routes = tuple(map(_mask_secrets, loaded.settings.routes, loaded.data.get("routes", ())))
    settings = loaded.settings.model_copy(update={"routes": routes})
    names = [route_name(index, route) for index, route in enumerate(routes)]
    labels = [f"{name} ({loaded.origin(('routes', index))})" for index, name in enumerate(names)]
    with DryRun(settings, request) as dry_run:
        outcome = dry_run.run()
        selected = names.index(outcome.route) if outcome.route in names else None
        others = [f"{labels[index]}: {reason}" for index, reason in _other_routes(dry_run, routes, selected)]
    route = None if selected is None else routes[selected]
    sections = {
        "Route": ["none" if selected is None else labels[selected]],
        "Routes not selected": others,
        "Policies": list(_policies(settings, route)),
        "Cache key": _cache_key(route, outcome) if route else [],
        f"Request to upstream {outcome.upstream}" if outcome.upstream else "Response": _message(outcome.message),
        "Notes": list(_notes(settings, route, outcome)) if route else [],
    }
    for title, lines in sections.items():
        if lines:
            yield f"{title}:"
            yield from (f"  {line}" for line in lines)


def _mask_secrets(route: Route, raw: dict[str, Any]) -> Route:
    """Mask the values of transforms that come from a `${...}` reference, or whose names suggest a credential."""
    route = route.model_copy(deep=True)
    for key in ("request_headers", "request_query", "response_headers"):
        for action in ("set", "add", "default"):
            for name, value in (raw.get(key) or {}).get(action, {}).items():
                if isinstance(value, Expanded) or _SECRET_NAME.search(name):
                    templates = getattr(getattr(route, key), action)
                    templates[name] = mask_literals(templates[name])
    return route


def _other_routes(dry_run: DryRun, routes: tuple[Route, ...], selected: int | None) -> Iterator[tuple[int, str]]:
    """Yield why each route before the selected one was passed over, and each later route whose path matches."""

    def holds(key: str, value: Any) -> bool:
        fields: dict[str, Any] = {"path": None if key in PATH_KEYS else "/", key: value}
        return dry_run.matches(Route(respond=Respond()).model_copy(update=fields))

    if not holds("path", "/"):
        return  # The request is answered before routing.
    for index, route in enumerate(routes):
        failed = [key for key in CONDITIONS if (value := getattr(route, key)) and not holds(key, value)]
        if index == selected or (selected is not None and index > selected and failed and failed[0] in PATH_KEYS):
            continue
        if failed:
            shown = masking.dump(route, exclude_defaults=True)
            yield index, "does not match " + ", ".join(f"{key} {_format(shown[key])}" for key in failed)
        elif selected is None:
            yield index, "matches, but the gateway responds first, with an error or the HTTPS redirect"
        elif route.priority < routes[selected].priority:
            yield index, "matches, but has a lower priority"
        else:
            yield (
                index,
                "matches, but has lower precedence (by host, kind of path, prefix length, number of conditions)",
            )


def _policies(settings: Gateway, route: Route | None) -> Iterator[str]:
    for key in ("https_redirect", "ip_filter"):
        if section := getattr(settings, key):
            yield f"{key} (top level): {_format(section)}"
    if route is None:
        return
    values = {key: section for key in ("security_headers", "compress") if (section := getattr(settings, key))}
    values |= masking.dump(route, exclude_defaults=True, exclude={"name", "priority", *CONDITIONS})
    if limits := limits_of(settings, route):
        values["rate_limits"] = {name: settings.rate_limits[name] for name in limits}
    if route.upstream:
        values["upstream"] = {route.upstream: settings.upstreams[route.upstream]}
    for key in ("limits", "timeouts", "buffering") if route.upstream or route.split else ():
        shared, own = getattr(settings, key), getattr(route, key)
        inherited = masking.dump(shared, include=set(type(own).model_fields))
        values[key] = inherited | masking.dump(own, exclude_none=True)
    for key in dict.fromkeys([*STAGES, *values]):
        if key in values:
            yield f"{key}: {_format(values[key])}"


def _format(value: Any) -> str:
    """Format a setting in the style of YAML's flow syntax. A section that has only default values is `true`."""
    if isinstance(value, Section):
        value = masking.dump(value, exclude_defaults=True)
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key}: {_format(item)}" for key, item in value.items()) + "}" if value else "true"
    if isinstance(value, list):
        return f"[{', '.join(map(_format, value))}]"
    return value if isinstance(value, str) and value.isprintable() else json.dumps(value)


def _cache_key(route: Route, outcome: Outcome) -> list[str]:
    if not outcome.cache_key:
        return ["none: this request bypasses the cache" if route.cache else "none: the route has no cache"]
    return [
        *_lines(outcome.cache_key),
        "plus the route's settings, and the request headers that the response lists in Vary",
    ]


def _message(message: bytes) -> list[str]:
    """Return the lines of a message's head, and its body if that explains an error."""
    head = message.partition(b"\r\n\r\n")[0]
    return _lines(message if b"application/problem+json" in head else head)


def _lines(data: bytes) -> list[str]:
    return re.findall(r"[^\x00-\x08\x0a-\x1f]+", data.decode(errors="backslashreplace"))


def _notes(settings: Gateway, route: Route, outcome: Outcome) -> Iterator[str]:
    if route.auth:
        yield "Authentication is assumed to succeed. Values in <> come from the user's identity."
    if limits_of(settings, route):
        yield "Rate limits are assumed to admit the request."
    if any(getattr(route, key) for key in WITHOUT_HOOKS):
        yield "Hooks and JSON transforms were not run. They can change or reject the request, and extend its cache key."
    if outcome.upstream and b"\r\nTransfer-Encoding: chunked\r\n" in outcome.message:
        yield "With request buffering, Content-Length replaces Transfer-Encoding."
    if route.split:
        yield "The traffic split can select another upstream for other requests."
    if outcome.upstream and settings.upstreams[outcome.upstream].http2:
        yield "The request is shown as HTTP/1.1, but would be sent as HTTP/2."
