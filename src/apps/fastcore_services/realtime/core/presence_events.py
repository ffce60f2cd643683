"""Reads join and leave events, and the ClientInfo in them."""

from collections.abc import Iterable

import msgspec


class _Identity(msgspec.Struct):
    client: str


class _Change(msgspec.Struct):
    info: msgspec.Raw


class _Push(msgspec.Struct):
    join: _Change | None = None
    leave: _Change | None = None


class _Event(msgspec.Struct):
    push: _Push


def client_of(info: bytes | msgspec.Raw) -> str:
    """Return the client ID in an encoded ClientInfo."""
    return msgspec.json.decode(info, type=_Identity).client


def apply_events(present: dict[str, bytes], events: Iterable[bytes]) -> None:
    """Update `present`, which maps client IDs to encoded ClientInfo, with encoded `join` and `leave` pushes."""
    for event in events:
        push = msgspec.json.decode(event, type=_Event).push
        if push.join is not None:
            present[client_of(push.join.info)] = bytes(push.join.info)
        elif push.leave is not None:
            present.pop(client_of(push.leave.info), None)
