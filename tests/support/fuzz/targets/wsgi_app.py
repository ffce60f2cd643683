"""The test applications that no request can make fail, so that every traceback is the worker's fault."""

import contextlib
from collections.abc import Iterable
from typing import Any

import falcon
from gunicorn.workers.base_async import ALREADY_HANDLED

from fastcore.worker import ClientDisconnectedError
from tests.toolkit.support.wsgi_apps import APPS, Environ, Hello, Start, environ_text, own_response, take_over

PATHS = (
    "/hello", "/echo", "/lines", "/unread", "/several", "/generator", "/lazy", "/writer", "/empty", "/no_content",
    "/not_modified", "/too_many", "/too_few", "/hop_by_hop", "/replaced", "/file", "/hints",
    "/own_response", "/falcon",
)  # fmt: skip


def refuse_cut_body(req: falcon.Request, resp: falcon.Response, error: Exception, params: dict[str, Any]) -> None:
    """Without a handler, Falcon logs the traceback of an error, and the worker never sees it."""
    raise falcon.HTTPBadRequest


def own_response_to_any_client(environ: Environ, start: Start) -> Any:
    """An application that writes to the socket itself must expect that the client has left."""
    with contextlib.suppress(ConnectionError):
        own_response(environ, start)
    return ALREADY_HANDLED


falcon_app = falcon.App()
falcon_app.add_route("/falcon", Hello())
falcon_app.add_error_handler(ClientDisconnectedError, refuse_cut_body)

APPS_BY_PATH = {path: APPS[path] for path in PATHS}
APPS_BY_PATH["/falcon"] = falcon_app
APPS_BY_PATH["/own_response"] = own_response_to_any_client


def app(environ: Environ, start: Start) -> Iterable[bytes]:
    if "fastcore.take_socket" in environ:
        with contextlib.suppress(OSError):
            return take_over(environ, start)
        return []
    return APPS_BY_PATH.get(environ["PATH_INFO"], environ_text)(environ, start)
