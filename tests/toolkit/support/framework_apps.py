"""A Flask application with WebSockets, and a Django application under /django/, for comparing gunicorn workers."""

import hashlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import flask
from django import http
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.urls import path
from flask_sock import Sock
from flask_socketio import SocketIO

# These keys differ between two servers or two connections, whatever the worker class.
VARIABLE_KEYS = ("REMOTE_PORT", "SERVER_PORT")


def describe(environ: dict[str, Any]) -> dict[str, Any]:
    """Return every key of the environ, with its value if that is plain data."""
    return {
        key: value if isinstance(value, str | bool | tuple) and key not in VARIABLE_KEYS else None
        for key, value in sorted(environ.items())
    }


def parts(fail: bool) -> Iterator[bytes]:
    yield from (b"one", b"", b"two")
    if fail:
        raise RuntimeError("failed in the middle")


site = flask.Flask(__name__)
site.config["MAX_CONTENT_LENGTH"] = 1_000_000
# Pings make the library use `select`. With Python's TLS, that works only if each read takes a whole record.
site.config["SOCK_SERVER_OPTIONS"] = {"ping_interval": 60, "receive_bytes": 16384}


@site.route("/flask/<action>", methods=["GET", "POST"])
def flask_view(action: str) -> Any:
    request = flask.request
    match action:
        case "environ":
            return {"url": request.url, "environ": describe(request.environ)}
        case "body":
            return hashlib.sha256(request.get_data()).hexdigest()
        case "form":
            return {"size": len(request.files["file"].read()), "name": request.form["name"]}
        case "stream":
            return flask.Response(parts("fail" in request.args))
        case "file":
            return flask.send_file(__file__)
        case "redirect":
            return flask.redirect(flask.url_for("flask_view", action="environ", _external=True))
    raise RuntimeError("failed at once")


@site.route("/block_on_close/<kind>")
def block_on_close(kind: str) -> Any:
    """Respond, and then block the whole process in close() until the client opens the named pipe."""
    responses = {
        "204": flask.Response(status=204),
        "302": flask.Response(status=302),
        "chunked": flask.Response(parts(False)),
        "large": flask.Response(b"x" * 20_000_000),
    }
    pipe = flask.request.args["pipe"]
    responses[kind].call_on_close(lambda: os.close(os.open(pipe, os.O_RDONLY)))
    return responses[kind]


@Sock(site).route("/echo")  # type: ignore[untyped-decorator]
def echo(websocket: Any) -> None:
    while (message := websocket.receive()) != "close":
        websocket.send(message)
    websocket.close(4000, "as requested")


SocketIO(site, async_mode="gevent").on_event("double", lambda number: 2 * number)


def django_view(request: http.HttpRequest, action: str) -> http.HttpResponseBase:
    match action:
        case "environ":
            return http.JsonResponse({"url": request.build_absolute_uri(), "environ": describe(request.META)})
        case "body":
            return http.HttpResponse(hashlib.sha256(request.body).hexdigest())
        case "form":
            return http.JsonResponse({"files": list(request.FILES), "name": request.POST["name"]})
        case "stream":
            return http.StreamingHttpResponse(parts("fail" in request.GET))
        case "file":
            return http.FileResponse(Path(__file__).open("rb"))
        case "redirect":
            return http.HttpResponseRedirect(request.build_absolute_uri("environ"))
    raise RuntimeError("failed at once")


urlpatterns = [path("django/<action>", django_view)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], SECRET_KEY="test", USE_I18N=False)
django_site = get_wsgi_application()


def app(environ: dict[str, Any], start_response: Any) -> Any:
    """Dispatch to one of the two frameworks."""
    return (django_site if environ["PATH_INFO"].startswith("/django/") else site)(environ, start_response)
