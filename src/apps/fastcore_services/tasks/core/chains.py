"""Jobs that follow one another: `custom.then` of a job are those that come when it is done."""

from collections.abc import Sequence

import msgspec
from msgspec import Raw, Struct

from fastcore.tasks.job import new_jid

_members = msgspec.json.Decoder(dict[str, Raw]).decode
_encode = msgspec.json.encode


def following(then: list[Raw], result: bytes, bid: str | None = None) -> bytes:
    """The JSON of the next job: the first of `then`, with the others as its own. result: JSON of the one before; bid:
    of its batch, in which the next one takes its place."""
    first, *others = then
    members = _members(first)
    custom = _members(members["custom"]) if "custom" in members else {}
    if others:
        custom["then"] = Raw(_encode(others))
    if bid:
        custom["bid"] = Raw(_encode(bid))
    members["custom"] = Raw(_encode(custom))
    return prepared(members, custom, result)


def prepared(members: dict[str, Raw], custom: dict[str, Raw], result: bytes) -> bytes:
    """With a jid, and with the result as its first argument when it takes one."""
    members.setdefault("jid", Raw(_encode(new_jid())))
    if bytes(custom.get("takes_result", b"")) == b"true":
        args = bytes(members["args"]).strip()[1:-1].strip()
        members["args"] = Raw(b"[%b%b%b]" % (result, b"," if args else b"", args))
    return _encode(members)


def callback(job: bytes, result: bytes) -> bytes:
    """A job that a group pushes."""
    members = _members(job)
    return prepared(members, _members(members["custom"]) if "custom" in members else {}, result)


def takes_result(job: bytes) -> bool:
    members = _members(job)
    custom = _members(members["custom"]) if "custom" in members else {}
    return bytes(custom.get("takes_result", b"")) == b"true"


class _StepOptions(Struct):
    then: "list[_Step] | None" = None


class _Step(Struct):
    jid: str = ""
    custom: _StepOptions | None = None


_read_step = msgspec.json.Decoder(_Step).decode


def step_ids(steps: Sequence[Raw | bytes]) -> list[str]:
    """Return the jids of the jobs that will come from these steps. A step without a jid cannot be asked for."""
    jids: list[str] = []
    remaining = [_read_step(step) for step in steps]
    while remaining:
        jids += [step.jid for step in remaining if step.jid]
        custom = remaining[-1].custom  # `following` replaces the `then` of every other step.
        remaining = (custom and custom.then) or []
    return jids
