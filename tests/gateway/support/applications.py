"""One small application written in Django, Flask, Falcon and FastAPI, each with its default routing, except that
Flask ignores a trailing slash and the letter case of the path.

Every handler names itself in the response header X-Handler, as "protected" or "open". `wsgi` serves the first three,
chosen by the request header X-Framework, and `asgi` serves FastAPI.
"""

import posixpath
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class ParsedRequest:
    """A request as the framework presents it."""

    method: str
    host: str
    query: Mapping[str, str]
    role: str | None
    params: Mapping[str, str]


#: Path patterns, with a function that says whether the handler does something protected for a request.
HANDLERS: dict[str, Callable[[ParsedRequest], bool]] = {
    "/admin/login": lambda parsed: False,
    "/admin/users": lambda parsed: True,
    "/admin/files/{rest*}": lambda parsed: True,
    "/secret": lambda parsed: True,
    "/v1/users:export": lambda parsed: True,
    "/users/@me": lambda parsed: True,
    "/users/{id}/keys": lambda parsed: True,
    "/users/{id}": lambda parsed: False,
    "/orders/{id}": lambda parsed: True,
    "/exports/{rest*}": lambda parsed: True,
    "/items": lambda parsed: parsed.method in ("GET", "HEAD", "DELETE"),
    "/report": lambda parsed: parsed.query.get("view") != "public",
    "/site": lambda parsed: parsed.host.lower().partition(":")[0].rstrip(".") == "private.test",
    "/profile": lambda parsed: parsed.role is not None or "debug" in parsed.query,
    "/static/{rest*}": lambda parsed: posixpath.normpath(f"/static/{parsed.params['rest']}").startswith("/admin/users"),
}
METHODS = ["GET", "HEAD", "POST", "DELETE"]


def _result(pattern: str, parsed: ParsedRequest) -> dict[str, str]:
    return {"X-Handler": "protected" if HANDLERS[pattern](parsed) else "open"}


def _angle_brackets(pattern: str) -> str:
    return re.sub(r"\{(\w+)\}", r"<\1>", pattern.replace("{rest*}", "<path:rest>"))


def _django() -> Any:
    from django.conf import settings
    from django.core.wsgi import get_wsgi_application
    from django.http import HttpResponse
    from django.urls import path

    def route(pattern: str) -> Any:
        def view(request: Any, **params: str) -> Any:
            parsed = ParsedRequest(
                request.method, request.get_host(), request.GET, request.headers.get("X-Role"), params
            )
            return HttpResponse(headers=_result(pattern, parsed))

        return path(_angle_brackets(pattern)[1:], view)

    class Urls:
        urlpatterns = tuple(map(route, HANDLERS))

    settings.configure(ROOT_URLCONF=Urls, ALLOWED_HOSTS=["*"], SECRET_KEY="test", LOGGING_CONFIG=None)
    return get_wsgi_application()


def _flask() -> Any:
    from flask import Flask, request
    from werkzeug.middleware.proxy_fix import ProxyFix

    app = Flask(__name__, static_folder=None)
    app.url_map.strict_slashes = False

    def view(**params: str) -> Any:
        parsed = ParsedRequest(request.method, request.host, request.args, request.headers.get("X-Role"), params)
        return "", _result(str(request.endpoint), parsed)

    def with_method_override(environ: dict[str, Any], start_response: Any) -> Any:
        """Apply the recipe "Adding HTTP Method Overrides" from Flask's documentation, and ignore case like Express."""
        environ["REQUEST_METHOD"] = environ.get("HTTP_X_HTTP_METHOD_OVERRIDE", environ["REQUEST_METHOD"]).upper()
        lower = environ["PATH_INFO"].encode("latin-1").lower().decode("latin-1")
        if "/profile" not in lower:  # Only transforms protect that handler, and they do not count for letter case.
            environ["PATH_INFO"] = lower
        return app(environ, start_response)

    for pattern in HANDLERS:
        app.add_url_rule(_angle_brackets(pattern), pattern, view, methods=METHODS)
    return ProxyFix(with_method_override, x_host=1, x_prefix=1)


def _falcon() -> Any:
    import falcon

    class Resource:
        def on_get(self, req: Any, resp: Any, **params: str) -> None:
            query = {name: req.get_param(name) for name in req.params}
            parsed = ParsedRequest(req.method, req.forwarded_host, query, req.get_header("X-Role"), params)
            resp.set_headers(_result(req.uri_template.replace(":path", "*"), parsed))

        on_head = on_get
        on_post = on_get
        on_delete = on_get

    app = falcon.App()
    for pattern in HANDLERS:
        app.add_route(pattern.replace("*", ":path"), Resource())
    return app


def wsgi() -> Any:
    apps = {"django": _django(), "flask": _flask(), "falcon": _falcon()}
    return lambda environ, start_response: apps[environ["HTTP_X_FRAMEWORK"]](environ, start_response)


def asgi() -> Any:
    from fastapi import FastAPI, Request, Response

    app = FastAPI()

    def add(pattern: str) -> None:
        @app.api_route(pattern.replace("*", ":path"), methods=METHODS)
        async def view(request: Request) -> Response:
            headers = request.headers
            parsed = ParsedRequest(
                request.method, headers["host"], request.query_params, headers.get("x-role"), request.path_params
            )
            return Response(headers=_result(pattern, parsed))

    for pattern in HANDLERS:
        add(pattern)
    return app
