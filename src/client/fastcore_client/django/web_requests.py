"""Tracks the ID of Django's current request, and makes sure that its exception is printed."""

import logging
import sys
import traceback
from collections.abc import Iterator, Mapping
from typing import Any

from django.conf import settings
from django.core import signals
from django.http import HttpRequest
from django.utils.log import AdminEmailHandler, RequireDebugTrue

from fastcore_client._internal.web_requests import active_id, id_in_environ, id_in_scope, mark_exception

log = logging.getLogger("django.request")


def watch_requests() -> None:
    """Connect to Django's signals."""
    signals.request_started.connect(_on_started)
    signals.request_finished.connect(_on_finished)
    signals.got_request_exception.connect(_on_exception)


def _on_started(environ: Mapping[str, Any] | None = None, scope: Mapping[str, Any] | None = None, **_: Any) -> None:
    active_id.set(id_in_scope(scope) if scope is not None else id_in_environ(environ or {}))


def _on_finished(**_: Any) -> None:
    active_id.set(None)


def _on_exception(request: HttpRequest | None = None, **_: Any) -> None:
    request_id = None if request is None else id_in_environ(request.META)
    if request is None or request_id is None:  # Requests of the project's tests have no ID, and stay quiet.
        return
    mark_exception(sys.exception(), request_id)
    # Without DEBUG, Django's default is to mail a traceback to ADMINS, and to print nothing. A handler of ours would
    # not survive a second call of `django.setup`.
    if log.disabled or not any(map(_writes_a_log, _request_handlers())):
        sys.stderr.write(f"Internal Server Error: {request.path!r}\n{traceback.format_exc()}")


def _request_handlers() -> Iterator[logging.Handler]:
    logger: logging.Logger | None = log
    while logger is not None:
        yield from logger.handlers
        logger = logger.parent if logger.propagate else None


def _writes_a_log(handler: logging.Handler) -> bool:
    needs_debug = any(isinstance(each, RequireDebugTrue) for each in handler.filters)
    if needs_debug and not settings.DEBUG:
        return False
    return not isinstance(handler, AdminEmailHandler | logging.NullHandler)
