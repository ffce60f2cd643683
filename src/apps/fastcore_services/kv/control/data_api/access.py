"""Decides who may log in to the store through the control plane.

By default, passing the control plane's guard grants no access to data, because monitoring systems hold the
`control_token` too. A request also logs in as an ACL user, whose permissions the store enforces. This module covers the
protections that a login does not: client certificates, and the fact that only local clients can reach a user without a
password.
"""

import falcon
from msgspec import Struct

from fastcore_services.common.config.credentials import accepted_values, is_accepted
from fastcore_services.common.control.guard import is_local_peer
from fastcore_services.kv.config import Kv


class Login(Struct, frozen=True, forbid_unknown_fields=True):
    """The credentials of an ACL user."""

    username: str = "default"
    password: str = ""


def check_enabled(settings: Kv) -> None:
    """Raise HTTP 404 if the settings allow nobody to use the key browser."""
    if settings.data_api.access == "disabled":
        raise falcon.HTTPNotFound(description="the key browser is disabled by data_api.access")
    if settings.data_api.access == "login" and settings.tls and settings.tls.requires_client_certificate():
        raise falcon.HTTPNotFound(
            description="the key browser is disabled because it would bypass the store's client certificates; "
            "to allow that, set data_api.access to trusted"
        )


def bearer_login(settings: Kv, req: falcon.Request) -> Login | None:
    """Return the default user's credentials if the request's bearer token is, or stands in for, `password`."""
    passwords = accepted_values(settings, "password")
    _, _, token = (req.auth or "").partition(" ")
    token_bytes = token.encode("latin-1")  # WSGI decodes headers as Latin-1, so this restores the original bytes.
    # With `token` access, the guard has already required the control_token.
    is_valid = settings.data_api.access == "token" or is_accepted(token_bytes, passwords)
    return Login(password=passwords[0]) if passwords and is_valid else None


def may_omit_password(settings: Kv, req: falcon.Request, username: str) -> bool:
    """Return whether the request may use the ACL user `username` if that user has no password.

    By default, that requires a caller that could as well connect to the store directly. A token or an additional host
    name suggests that the control plane is reachable from elsewhere, perhaps through a proxy on this machine.
    """
    if settings.data_api.access == "trusted":
        return True
    if settings.data_api.access == "token":
        return username == "default"  # The control token stands in for the password of the default user only.
    has_port = any(not address.path for address in settings.listen)  # File permissions protect a Unix socket.
    return has_port and not settings.control_token and not settings.control_hosts and _is_local_caller(req)


def _is_local_caller(req: falcon.Request) -> bool:
    """Return whether the request comes from this machine, and no proxy says that it has forwarded it from elsewhere."""
    callers = [req.env.get("REMOTE_ADDR", "")]
    for header in ("X-Forwarded-For", "X-Real-IP"):
        callers += (req.get_header(header) or "").split(",")
    return not req.get_header("Forwarded") and all(is_local_peer(caller.strip()) for caller in callers)
