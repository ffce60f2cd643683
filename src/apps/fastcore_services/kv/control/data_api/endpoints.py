"""The HTTP endpoints of the key browser.

All of them use POST, which keeps passwords and key names out of URLs, and makes a browser ask for a CORS preflight.
"""

from collections.abc import Callable
from typing import Annotated, Any, Literal, TypeVar

import falcon
import gevent
import gevent.lock
from msgspec import Meta, Struct

from fastcore_services.common.control import audit
from fastcore_services.common.control.inputs import decode_body
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.common.runtime.failed_logins import failed_logins
from fastcore_services.kv.control.data_api import access
from fastcore_services.kv.control.data_api.quoting import unescape, unescape_pattern
from fastcore_services.kv.control.data_api.scan import KeyPage, PrefixPage, Scan
from fastcore_services.kv.control.data_api.session import KEY_BYTES, LOCAL, Session, checked
from fastcore_services.kv.control.data_api.values import ValuePage, read_value
from fastcore_services.kv.control.node import send_json
from fastcore_services.kv.control.state import ServiceState

READ_PATHS = ("/login", "/keys/scan", "/keys/prefixes", "/keys/value")
"""The endpoints that change nothing, and are therefore in the audit log only if the login fails."""
DATABASES = 16
TIMEOUT = 15.0
CONCURRENT_MAX = 16
BODY_BYTES = 1 << 20
LOGGED_KEY_LENGTH = 64
ERRORS = {
    400: "the request is invalid",
    403: "the login has failed, or the user lacks a permission",
    404: "the endpoint is disabled, or the key does not exist",
    409: "the store has rejected the operation",
    503: "a node is unavailable",
}


class Request(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    login: access.Login | None = None
    db: Annotated[int, Meta(ge=0, lt=DATABASES)] = 0


class ScanRequest(Request, frozen=True):
    pattern: Annotated[str, Meta(max_length=1024)] = "*"
    type: Literal["", "string", "list", "set", "zset", "hash", "stream"] = ""
    cursor: Annotated[str, Meta(max_length=2 * KEY_BYTES + 64)] = ""  # It may contain a key in hexadecimal.


class KeyRequest(Request, frozen=True):
    key: Annotated[str, Meta(max_length=4 * KEY_BYTES)]  # An escaped byte has four characters.


class ValueRequest(KeyRequest, frozen=True):
    cursor: str = ""


class ExpireRequest(KeyRequest, frozen=True):
    seconds: Annotated[int, Meta(ge=1)] | None
    """The new TTL, or null to remove it."""


class Identity(Struct, frozen=True):
    user: str
    databases: int
    """The number of databases."""


R = TypeVar("R", bound=Request)
AuditFields = dict[str, Any]


class DataViews:
    """The endpoints that read and change keys."""

    def __init__(self, service: ServiceState):
        self._service = service
        self._permits = gevent.lock.Semaphore(CONCURRENT_MAX)
        self.endpoints = [
            self._endpoint("/login", "Check the credentials of an ACL user.", Request, _identify, Identity),
            self._endpoint("/keys/scan", "List a page of the whole store's keys.", ScanRequest, _scan, KeyPage),
            self._endpoint("/keys/prefixes", "Count keys by prefix.", ScanRequest, _count, PrefixPage),
            self._endpoint("/keys/value", "Get a page of a key's value.", ValueRequest, _read, ValuePage),
            self._endpoint("/keys/delete", "Delete a key.", KeyRequest, _delete, dict),
            self._endpoint("/keys/expire", "Set or remove a key's TTL.", ExpireRequest, _expire, dict),
        ]

    def _endpoint(
        self, path: str, summary: str, kind: type[R], action: Callable[[Session, R, AuditFields], Any], result: type
    ) -> Endpoint:
        """Return a POST endpoint that decodes a `kind` body, logs in, and replies with the result of `action`."""

        def handle(req: falcon.Request, resp: falcon.Response) -> None:
            settings = self._service.settings
            access.check_enabled(settings)
            body = decode_body(req, kind, strict=False)
            if self._permits.locked():
                raise falcon.HTTPServiceUnavailable(
                    description=f"{CONCURRENT_MAX} requests for keys are already in progress; try again later"
                )
            timeout = falcon.HTTPServiceUnavailable(
                description=f"the store did not reply within {TIMEOUT:g} s; a change may still take effect"
            )
            login = body.login or access.bearer_login(settings, req)
            session = Session(self._service, login, body.db)
            with self._permits, session, gevent.Timeout(TIMEOUT, timeout):
                try:
                    session.log_in(access.may_omit_password(settings, req, session.username))
                except falcon.HTTPError as error:
                    # The page first asks without credentials, to find out whether it needs any.
                    if login and error.status_code == 403:
                        audit.record_failed_login(req)
                        # Log the caller's address, which the store does not know. The count is 0, because the store has
                        # already counted the wrong password.
                        failed_logins.record("password", req.env.get("REMOTE_ADDR", ""), count=0)
                    raise
                # The name is logged only now, because that of a failed login could be a misplaced password.
                audit.details(req).update(user=session.username, db=body.db)
                send_json(resp, action(session, body, audit.details(req)))

        return Endpoint(
            path, summary, handle, schema=result, errors=ERRORS, method="POST", body=kind, body_bytes=BODY_BYTES
        )


def _identify(session: Session, body: Request, logged: AuditFields) -> Identity:
    # Without credentials there is no AUTH, so only a command reveals that the store requires one.
    [reply] = session.pipeline(LOCAL, [("PING",)])
    if str(reply).startswith("NOAUTH"):
        checked(reply)
    return Identity(session.username, 1 if session.sharded_cluster else DATABASES)


def _scan(session: Session, body: ScanRequest, logged: AuditFields) -> KeyPage:
    return Scan(session, unescape_pattern(body.pattern or "*"), body.type).read_page(body.cursor)


def _count(session: Session, body: ScanRequest, logged: AuditFields) -> PrefixPage:
    return Scan(session, unescape_pattern(body.pattern or "*"), body.type).count_prefixes(body.cursor)


def _read(session: Session, body: ValueRequest, logged: AuditFields) -> ValuePage:
    return read_value(session, unescape(body.key), body.cursor)


def _delete(session: Session, body: KeyRequest, logged: AuditFields) -> dict[str, Any]:
    logged.update(command="DEL", keys=[_shorten(body.key)])
    return _require_key(session.execute("DEL", unescape(body.key)))


def _expire(session: Session, body: ExpireRequest, logged: AuditFields) -> dict[str, Any]:
    key = unescape(body.key)
    logged.update(command="EXPIRE" if body.seconds else "PERSIST", keys=[_shorten(body.key)])
    if body.seconds:
        return _require_key(session.execute("EXPIRE", key, str(body.seconds)))
    # PERSIST returns 0 both for a missing key and for one without a TTL, and only the first is an error.
    return _require_key(session.execute("PERSIST", key) or session.execute("EXISTS", key))


def _require_key(count: int) -> dict[str, Any]:
    if not count:
        raise falcon.HTTPNotFound(description="the key does not exist; it may have expired or been deleted")
    return {}


def _shorten(key: str) -> str:
    return key if len(key) <= LOGGED_KEY_LENGTH else f"{key[:LOGGED_KEY_LENGTH]}..."
