"""Parses permissions for collaboration rooms from tokens and webhook results. Invalid fields raise ValueError."""

from collections.abc import Mapping
from typing import Any, NamedTuple, get_args

from fastcore_services.realtime.config.collab import Access
from fastcore_services.realtime.core.claims import identity, webhook_identity


class Permit(NamedTuple):
    """A client's access rights to one collaboratively edited document (a Yjs room)."""

    access: Access
    user: str = ""
    """The user ID, or empty for an anonymous editor."""
    expires: int = 0
    """Expiry as Unix time in seconds. 0 means never."""


def from_token(claims: Mapping[str, Any], room: str, clients: Access, anonymous: Access) -> Permit:
    """Return the access rights that a JWT's `collab` claim grants to the collaborative document named `room`.

    The claim is a list of writable rooms, or an object that maps rooms to access levels. A name that ends in `*`
    matches by prefix. An exact match wins, then the longest prefix. If nothing matches, `clients` applies, or
    `anonymous` if the token names no user.
    """
    principal = identity(claims)
    rooms = claims.get("collab") or {}
    if isinstance(rooms, list):
        rooms = {name: "write" for name in rooms if isinstance(name, str)}
    if not isinstance(rooms, Mapping):
        raise ValueError("the collab claim must be a list of rooms or an object that maps rooms to access levels")
    patterns = [name for name in rooms if name.endswith("*") and room.startswith(name[:-1])]
    if room in rooms:
        access = rooms[room]
    elif patterns:
        access = rooms[max(patterns, key=len)]
    else:
        access = clients if principal.user else anonymous
    return Permit(_access(access), principal.user, principal.expires)


def from_webhook(result: Mapping[str, Any], user: str) -> Permit:
    """Parse the authorization webhook's `result` into a client's access rights to a collaborative document.

    `user` is the user ID from the client's token. It is used if the result has no user ID.
    """
    principal = webhook_identity({**result, "user": user} if result.get("user") is None else result)
    return Permit(_access(result.get("access", "none")), principal.user, principal.expires)


def _access(value: Any) -> Access:
    if value not in get_args(Access):
        raise ValueError(f"access must be one of {', '.join(get_args(Access))}, not {value!r}")
    access: Access = value
    return access
