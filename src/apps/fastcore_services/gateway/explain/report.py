"""Formats the result of a dry run as lines of text."""

import heapq
import json
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from fastcore_services.common.config import masking
from fastcore_services.common.config.base import Section
from fastcore_services.common.config.loader import Loaded
from fastcore_services.common.config.yaml_source import Path, dotted
from fastcore_services.gateway.config.groups import Origins, RouteTree
from fastcore_services.gateway.config.model import Gateway, Route
from fastcore_services.gateway.config.route_table import route_name
from fastcore_services.gateway.config.transforms import Respond, mask_literals
from fastcore_services.gateway.data.routing import WITHOUT_HOOKS
from fastcore_services.gateway.explain.dry_run import DryRun, Outcome
from fastcore_services.gateway.explain.request import Request

EXAMINED_ROUTES_MAX = 100  # Each condition of an examined route takes another pass through the proxy engine.
PATH_KEYS = ("path", "exact", "template", "regex")
CONDITIONS = (*PATH_KEYS, "host", "scheme", "listeners", "methods", "headers", "query")
# The route settings that form the request path, in their order of execution. Other settings are listed after them.
STAGES = (
    "ip_filter",
    "rate_limits",
    "auth",
    "cost",
    "static",
    "rewrite",
    "request_headers",
    "request_query",
    "request_json",
    "hooks",
    "redirect",
    "respond",
    "cache",
    "buffering",
    "mirror",
    "split",
    "upstream",
)
_SECRET_NAME = re.compile("|".join([*masking.SECRET_PARAMETERS, "cookie"]), re.IGNORECASE)
_ENGINE_ERROR = re.compile(
    rb"HTTP/1.1 [45].*\r\nContent-Type: application/problem\+json\r\nCache-Control: no-store\r\n"
)


@dataclass(frozen=True)
class Explanation:
    """The name of the selected route, and the lines of each section by title."""

    route: str | None
    sections: dict[str, list[str]]


def explain_file(loaded: Loaded[Gateway], request: Request) -> Explanation:
    """Explain `request` to a user who can read the valid config file `loaded`.

    A value that a transform sets is masked only if it comes from a `${...}` reference, or if its name suggests a
    credential.
    """
    assert loaded.settings is not None
    assert isinstance(loaded.layout, RouteTree)
    return _explain(loaded.settings, request, lambda name: bool(_SECRET_NAME.search(name)), loaded.layout.origins())


def explain_active(settings: Gateway, request: Request, origins: Origins) -> Explanation:
    """Explain `request` to a client of the admin API. As in /config, every literal that a transform sets is masked."""
    return _explain(settings, request, lambda name: True, origins)


def _explain(settings: Gateway, request: Request, is_secret: Callable[[str], bool], origins: Origins) -> Explanation:
    """Run `request` through a copy of `settings` with masked secrets, and describe the outcome in sections.

    `is_secret` tells by the name of a header or parameter whether its value must be masked.
    """
    settings = _mask_inserted_values(settings)
    routes = tuple(_mask_secrets(route, is_secret) for route in settings.routes)
    settings = settings.model_copy(update={"routes": routes})
    names = [route_name(index, route) for index, route in enumerate(routes)]
    with DryRun(settings, request) as dry_run:
        outcome = dry_run.run()
        selected = names.index(outcome.route) if outcome.route in names else None
        reasons = _other_routes(dry_run, routes, selected, _closest_routes(routes, request))
        # `origins[index][()]`, with the empty path, is the position of the route itself in the config file.
        passed_over = [f"{names[index]} ({origins[index][()]}): {reason}" for index, reason in reasons]
    if passed_over and len(routes) > EXAMINED_ROUTES_MAX:
        passed_over.append(
            f"Of {len(routes)} routes, only the {EXAMINED_ROUTES_MAX} with the most similar paths were examined."
        )
    route = None
    name = None
    heading = "none"
    origin_lines = []
    if selected is not None:
        route = routes[selected]
        name = names[selected]
        heading = f"{name} ({origins[selected][()]})"
        origin_lines = list(_origins(route, origins[selected]))
    message_title = f"Request to upstream {outcome.upstream}" if outcome.upstream else "Response"
    sections = {
        "Route": [heading],
        "Routes not selected": passed_over,
        "Policies": list(_policies(settings, route)),
        "Origins": origin_lines,
        "Cache key": _cache_key(route, outcome) if route else [],
        message_title: _message(outcome.message),
        "Notes": list(_notes(settings, route, outcome)) if route else [],
    }
    return Explanation(name, {title: lines for title, lines in sections.items() if lines})


def _mask_inserted_values(settings: Gateway) -> Gateway:
    """Return a copy of `settings` without the values of references that the engine could write into a message."""
    routes = []
    for route in settings.routes:
        for path in route.masks:
            # Requests are only compared with these settings, and the comparison needs the real values.
            if path[0] not in CONDITIONS and path != ("rewrite", "strip_prefix"):
                route = _with_mask(route, path)
        routes.append(route)
    for path in settings.masks:
        if path[0] != "routes":  # The routes have been masked above.
            settings = _with_mask(settings, path)
    return settings.model_copy(update={"routes": tuple(routes)})


def _with_mask(value: Any, path: Path) -> Any:
    """Return a copy of `value` with a mask at `path`. The mask of a URL or path keeps its leading "/" and its "?"."""
    if not path:
        slash = "/" if value.startswith("/") else ""
        query = f"?{masking.MASK}" if "?" in value else ""
        return slash + masking.MASK + query
    key = path[0]
    rest = path[1:]
    if isinstance(value, Section):
        name = value.field_name(key)
        return value.model_copy(update={name: _with_mask(getattr(value, name), rest)})
    if isinstance(value, dict):
        return value | {key: _with_mask(value[key], rest)}
    items = [_with_mask(item, rest) if index == key else item for index, item in enumerate(value)]
    return type(value)(items)


def _mask_secrets(route: Route, is_secret: Callable[[str], bool]) -> Route:
    """Return a copy of `route` in which the secret values of transforms are masked."""
    for key in ("request_headers", "request_query", "response_headers"):
        for action in ("set", "add", "default"):
            transforms = getattr(route, key)
            templates = getattr(transforms, action, None)
            if templates:
                masked = {name: mask_literals(value) if is_secret(name) else value for name, value in templates.items()}
                transforms = transforms.model_copy(update={action: masked})
                route = route.model_copy(update={key: transforms})
    return route


def _closest_routes(routes: tuple[Route, ...], request: Request) -> list[int]:
    """Return the indexes of the routes whose paths most resemble the request's, in the order of the file."""
    _, raw_target, *_ = request.head.split(b" ", 2)
    target = raw_target.decode(errors="replace")

    def similarity(index: int) -> int:
        """Return the length of the route's literal path prefix, or -1 if the request does not start with it."""
        matchers = (getattr(routes[index], key) for key in PATH_KEYS)
        path = next((matcher for matcher in matchers if matcher), "/")
        # The literal part ends at a template's first parameter, or at a regex's first group, class or escape.
        literal, *_ = re.split(r"[{(\[\\]", path.lstrip("^"))
        return len(literal) if target.startswith(literal) else -1

    closest = heapq.nlargest(EXAMINED_ROUTES_MAX, range(len(routes)), key=similarity)
    return sorted(closest)


def _other_routes(
    dry_run: DryRun, routes: tuple[Route, ...], selected: int | None, examined: list[int]
) -> Iterator[tuple[int, str]]:
    """Yield why each route before the selected one was passed over, and each later route whose path matches."""

    def holds(key: str, value: Any) -> bool:
        """Return whether the request matches a route that has only this one condition."""
        # A route has exactly one kind of path. Unless that is the condition, use "/", which matches every path.
        fields: dict[str, Any] = {"path": None if key in PATH_KEYS else "/", key: value}
        return dry_run.matches(Route(respond=Respond()).model_copy(update=fields))

    if not holds("path", "/"):
        return  # The request is answered before routing.
    for index in examined:
        route = routes[index]
        failed = [key for key in CONDITIONS if getattr(route, key) and not holds(key, getattr(route, key))]
        is_later = selected is not None and index > selected
        has_other_path = bool(failed) and failed[0] in PATH_KEYS
        if index == selected or (is_later and has_other_path):
            continue
        if failed:
            shown = masking.dump(route, exclude_defaults=True)
            yield index, "does not match " + ", ".join(f"{key} {_format(shown[key])}" for key in failed)
        elif selected is None:
            yield index, "matches, but the gateway responds first, with an error or the HTTPS redirect"
        elif route.priority < routes[selected].priority:
            yield index, "matches, but has a lower priority"
        else:
            criteria = "by host, kind of path, prefix length, number of conditions"
            yield index, f"matches, but has lower precedence ({criteria})"


def _policies(settings: Gateway, route: Route | None) -> Iterator[str]:
    """Yield a line for each policy that applies: the top-level ones, then the route's in order of execution."""
    for key in ("https_redirect", "ip_filter"):
        if section := getattr(settings, key):
            yield f"{key} (top level): {_format(section)}"
    if route is None:
        return
    values = masking.dump(route, exclude_defaults=True, exclude={"name", "priority", *CONDITIONS})
    if route.rate_limits:
        values["rate_limits"] = {name: settings.rate_limits[name] for name in route.rate_limits}
    if route.upstream:
        values["upstream"] = {route.upstream: settings.upstreams[route.upstream]}
    if route.upstream or route.split:
        # These apply to every proxied request, so they are shown even with their default values.
        for key in ("limits", "timeouts", "buffering"):
            values[key] = masking.dump(getattr(route, key))
    for key in dict.fromkeys([*STAGES, *values]):
        if key in values:
            yield f"{key}: {_format(values[key])}"


def _origins(route: Route, origins: dict[Path, str]) -> Iterator[str]:
    """Yield a line for each value of the route that says where it is written, or where it is switched off."""
    for path in sorted(filter(None, origins), key=dotted):
        is_off = len(path) == 1 and Route.field_name(path[0]) not in route.model_fields_set
        remark = "switched off by " if is_off else ""
        yield f"{dotted(path)}: {remark}{origins[path]}"


def _format(value: Any) -> str:
    """Format a setting in the style of YAML's flow syntax. A section that has only default values is `true`."""
    if isinstance(value, Section):
        value = masking.dump(value, exclude_defaults=True)
    if isinstance(value, dict):
        if not value:
            return "true"
        members = ", ".join(f"{key}: {_format(item)}" for key, item in value.items())
        return "{" + members + "}"
    if isinstance(value, list):
        return f"[{', '.join(map(_format, value))}]"
    if isinstance(value, str) and value.isprintable():
        return value
    return json.dumps(value)


def _cache_key(route: Route, outcome: Outcome) -> list[str]:
    if not outcome.cache_key:
        return ["none: this request bypasses the cache" if route.cache else "none: the route has no cache"]
    key_headers = route.cache.key_headers if route.cache else ()
    return [
        *_lines(outcome.cache_key),
        *(f"plus the request header {name}" for name in key_headers),
        "plus the route's settings, and the request headers that the response lists in Vary",
    ]


def _message(message: bytes) -> list[str]:
    """Return the lines of a message's head, and its body if it is one of the engine's own error responses.

    Any other body may be a file that the user is not allowed to read, because the dry run accepts every credential.
    """
    if _ENGINE_ERROR.match(message):
        return _lines(message)
    head, _, _ = message.partition(b"\r\n\r\n")
    return _lines(head)


def _lines(data: bytes) -> list[str]:
    return re.findall(r"[^\x00-\x08\x0a-\x1f]+", data.decode(errors="backslashreplace"))


def _notes(settings: Gateway, route: Route, outcome: Outcome) -> Iterator[str]:
    """Yield the ways in which a real request on this route could differ from the dry run."""
    if route.only_checks:
        yield "The request is under the prefix of a group, so it must pass the group's checks, but matches no member."
    if route.auth:
        yield "Authentication is assumed to succeed. Values in <> come from the user's identity."
    if route.rate_limits:
        yield "Rate limits are assumed to admit the request."
    if route.auth and settings.plans:
        yield "If the user has a plan, its rate limits and quota also apply, and are assumed to admit the request."
    if any(getattr(route, key) for key in WITHOUT_HOOKS):
        yield "Hooks and JSON transforms were not run. They can change or reject the request, and extend its cache key."
    if outcome.upstream and b"\r\nTransfer-Encoding: chunked\r\n" in outcome.message:
        yield "With request buffering, Content-Length replaces Transfer-Encoding."
    if route.split:
        yield "The traffic split can select another upstream for other requests."
    if outcome.upstream and settings.upstreams[outcome.upstream].http2:
        yield "The request is shown as HTTP/1.1, but would be sent as HTTP/2."
