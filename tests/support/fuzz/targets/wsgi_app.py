"""The test applications that no request can make fail, so that every traceback is the worker's fault."""

import contextlib
from collections.abc import Iterable

from tests.toolkit.support.wsgi_apps import APPS, Environ, Start, environ_text, take_over

PATHS = (
    "/hello", "/echo", "/lines", "/unread", "/several", "/generator", "/lazy", "/writer", "/empty", "/no_content",
    "/not_modified", "/too_many", "/too_few", "/hop_by_hop", "/replaced", "/file", "/hints",
    "/own_response", "/falcon",
)  # fmt: skip


def app(environ: Environ, start: Start) -> Iterable[bytes]:
    if "fastcore.take_socket" in environ:
        with contextlib.suppress(OSError):
            return take_over(environ, start)
        return []
    return (APPS[environ["PATH_INFO"]] if environ["PATH_INFO"] in PATHS else environ_text)(environ, start)
