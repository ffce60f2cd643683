"""What a client may do in a room of live collaboration. ValueError tells which part of what is said makes no sense."""

from collections.abc import Mapping
from typing import Any, NamedTuple, get_args

from fastcore_services.realtime.config.collab import Access
from fastcore_services.realtime.core.claims import identity, introduction


class Permit(NamedTuple):
    access: Access
    user: str = ""
    """Empty: nobody."""
    expires: int = 0
    """Seconds since 1970; 0: it does not."""


def by_token(claims: Mapping[str, Any], room: str, otherwise: Access) -> Permit:
    """The claim `collab` has a list of rooms that he may write in, or an object of "read" and "write" by room. `team/*`
    stands for all that begin so; the longest name that fits counts. otherwise: in rooms that it does not name."""
    who = identity(claims)
    given = claims.get("collab") or {}
    if isinstance(given, list):
        given = {name: "write" for name in given if isinstance(name, str)}
    if not isinstance(given, Mapping):
        raise ValueError("collab: a list of rooms, or an object of what he may do in each")
    names = [name for name in given if name == room or (name.endswith("*") and room.startswith(name[:-1]))]
    access = given[max(names, key=lambda name: (name == room, len(name)))] if names else otherwise
    return Permit(_access(access), who.user, who.expires)


def by_answer(answer: Mapping[str, Any], user: str) -> Permit:
    """Read the collab webhook's result. `user`, from the editor's token, applies unless the result names one."""
    who = introduction({**answer, "user": user} if answer.get("user") is None else answer)
    return Permit(_access(answer.get("access", "none")), who.user, who.expires)


def _access(value: Any) -> Access:
    if value not in get_args(Access):
        raise ValueError(f"{value!r} is none of {', '.join(get_args(Access))}")
    access: Access = value
    return access
