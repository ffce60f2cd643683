"""The gateway's upstreams and routes under `fastcore up`."""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from fastcore_client._shared.units import Address
from fastcore_services.cli.up import tracing

DEMO_TASK_ROUTES = """\
  # Only enqueueing and job status are exposed here. The queue's admin API has its own address.
  - {name: enqueue, exact: /tasks/jobs, methods: [POST], upstream: tasks, rewrite: {strip_prefix: /tasks}}
  - {name: job, template: "/tasks/jobs/{jid}", methods: [GET], upstream: tasks, rewrite: {strip_prefix: /tasks}}
"""
DEMO_REALTIME_ROUTES = """\
  # Real-time clients. The API that publishes (/api/) is for backends, which reach it directly.
  - {name: connection, path: /connection/, upstream: realtime}
  - {name: emulation, exact: /emulation, upstream: realtime}
  - {name: collab, path: /collab/, upstream: realtime}
  - {name: stream, exact: /_fastcore/stream, internal: true, upstream: realtime}
"""
APP_REALTIME_ROUTES = """\
  # Real-time clients. The API that publishes (/api/) is for the application, which reaches it directly.
  - {name: websocket, exact: /connection/websocket, upstream: realtime}
  - {name: http_stream, exact: /connection/http_stream, upstream: realtime}
  - {name: sse, exact: /connection/sse, upstream: realtime}
  - {name: emulation, exact: /emulation, methods: [POST, OPTIONS], upstream: realtime}
  - {name: collab, path: /collab/, headers: {Upgrade: websocket}, upstream: realtime}
  # A view that returns stream_response() hands its connection over to this route.
  - {name: stream, exact: /_fastcore/stream, internal: true, upstream: realtime}
"""
PRODUCTION_SETTINGS = "defaults: {compress: true}\n"
PRODUCTION_UPSTREAM = """\
  # A request that has hung or crashed the application's process must not be sent to its replacement.
  web: {targets: ["${FASTCORE_UP_APP_ADDRESS:-127.0.0.1:1}"], retries: {attempts: 0}}
"""
DEVELOPMENT_SETTINGS = "log_level: warning\ntimeouts: {drain: 1s}\n"
DEVELOPMENT_UPSTREAM = """\
  # A development server closes its connections when it reloads, and a retry would run a view twice.
  web: {targets: ["${FASTCORE_UP_APP_ADDRESS:-127.0.0.1:1}"], keepalive: 0, retries: {attempts: 0}}
"""
# A request may wait at a breakpoint for any time.
DEVELOPMENT_ROUTE = {"timeouts": {"first_byte": 0, "between_bytes": 0}, "limits": {"body_bytes": 0}}
# An uploaded HTML or SVG file must not run scripts with the site's origin. Because of the sandbox, the gateway
# treats the route as protected, and rejects paths such as /media/..%2F that reach the same files by another route.
UPLOAD_HEADERS = {
    "set": {"Content-Security-Policy": "sandbox", "X-Content-Type-Options": "nosniff"},
    "remove": ["Service-Worker-Allowed"],
}


@dataclass(frozen=True, slots=True)
class Mounts:
    """The directories that the gateway serves, by URL prefixes that end with a slash."""

    static: Mapping[str, str]
    """Directories of trusted files."""
    media: Mapping[str, str]
    """Directories of uploaded files."""


def demo_routes(demo: Address, realtime: Address | None, tasks: Address | None) -> str:
    """Return the gateway's settings for the demos.

    Args:
        tasks: The HTTP address of the task queue, or None to omit the /tasks routes.
    """
    routes = ""
    if tasks:
        routes += DEMO_TASK_ROUTES
    if realtime:
        routes += DEMO_REALTIME_ROUTES
    upstreams = _upstreams(demo=demo, realtime=realtime, tasks=tasks)
    return _settings(upstreams, routes + "  - {name: demo, path: /, upstream: demo}\n")


def realtime_routes(realtime: Address | None) -> str:
    """Return the gateway's settings for commands of which none serves requests."""
    return _settings(_upstreams(realtime=realtime), APP_REALTIME_ROUTES if realtime else "")


def production_routes(realtime: Address | None, mounts: Mounts) -> str:
    """Return the gateway's settings for a web process in production."""
    upstreams = _upstreams(realtime=realtime) + PRODUCTION_UPSTREAM
    return PRODUCTION_SETTINGS + _settings(upstreams, _web_routes(realtime, mounts, {}))


def development_routes(realtime: Address | None, mounts: Mounts) -> str:
    """Return the gateway's settings for a development server."""
    upstreams = _upstreams(realtime=realtime) + DEVELOPMENT_UPSTREAM
    # Unless the user has configured tracing, sample every request, so that the console lists each with a trace ID. The
    # application follows the gateway's sampling decision.
    traced = "" if tracing.is_enabled() else "tracing: {sample: 1}\n"
    return DEVELOPMENT_SETTINGS + traced + _settings(upstreams, _web_routes(realtime, mounts, DEVELOPMENT_ROUTE))


def _web_routes(realtime: Address | None, mounts: Mounts, options: Mapping[str, Any]) -> str:
    """Return the routes of the site, each with `options`. The web process also gets the requests for missing files."""
    routes: dict[str, dict[str, Any]] = {}
    for prefix, directory in mounts.static.items():
        routes[prefix] = {"static": {"directory": directory, "precompressed": True}}
    for prefix, directory in mounts.media.items():
        routes[prefix] = {"static": {"directory": directory, "index": False}, "response_headers": UPLOAD_HEADERS}
    routes.setdefault("/", {})
    text = APP_REALTIME_ROUTES if realtime else ""
    text += "  # The application and its files.\n"
    for number, (prefix, route) in enumerate(routes.items()):
        named_route = {"name": _route_name(prefix, number), "path": prefix, "upstream": "web", **route, **options}
        line = f"  - {json.dumps(named_route, ensure_ascii=False)}\n"
        text += line.replace("${", "$${")  # A path must not be taken for a reference to a variable.
    return text


def _upstreams(**targets: Address | None) -> str:
    return "".join(f'  {name}: {{targets: ["{target}"]}}\n' for name, target in targets.items() if target)


def _settings(upstreams: str, routes: str) -> str:
    text = "workers: 1\n"
    if routes:
        text += f"upstreams:\n{upstreams}routes:\n{routes}"
    return text


def _route_name(prefix: str, number: int) -> str:
    if prefix == "/":
        return "web"
    name = prefix.strip("/").replace("/", ".")
    return f"files.{name}" if re.fullmatch(r"[a-z_/-]{2,50}", prefix) else f"files-{number}"
