"""Job chains: `custom.then` lists the jobs to run, in order, after a job succeeds."""

from collections.abc import Sequence

import msgspec
from msgspec import Raw, Struct

from fastcore.tasks.job import new_jid

_members = msgspec.json.Decoder(dict[str, Raw]).decode
_encode = msgspec.json.encode


def next_step(then: list[Raw], result: bytes, bid: str | None = None) -> bytes:
    """Return the JSON of the next job of a chain, after the previous job has succeeded.

    Args:
        then: The remaining jobs of the chain. The first is returned, with the others as its `custom.then`.
        result: The previous job's result, as JSON.
        bid: The id of the previous job's batch, if any. The new job joins that batch.
    """
    first, *others = then
    members = _members(first)
    custom = _members(members["custom"]) if "custom" in members else {}
    if others:
        custom["then"] = Raw(_encode(others))
    if bid:
        custom["bid"] = Raw(_encode(bid))
    members["custom"] = Raw(_encode(custom))
    return encode_step(members, custom, result)


def encode_step(members: dict[str, Raw], custom: dict[str, Raw], result: bytes) -> bytes:
    """Encode one job of a chain as JSON, from its top-level fields (`members`) and its `custom` options.

    A missing job ID is generated. If the job sets `takes_result`, the previous job's `result` becomes its first
    argument.
    """
    members.setdefault("jid", Raw(_encode(new_jid())))
    if bytes(custom.get("takes_result", b"")) == b"true":
        args = bytes(members["args"]).strip()[1:-1].strip()
        members["args"] = Raw(b"[%b%b%b]" % (result, b"," if args else b"", args))
    return _encode(members)


def callback(job: bytes, result: bytes) -> bytes:
    """Return the JSON of a batch's callback job, ready to enqueue.

    If the job sets `custom.takes_result`, the JSON value `result` becomes its first argument.
    """
    members = _members(job)
    return encode_step(members, _members(members["custom"]) if "custom" in members else {}, result)


def takes_result(job: bytes) -> bool:
    """Return whether a job asks, with `custom.takes_result`, for the previous job's result as its first argument."""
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
    """Return the job ids in `steps`, the JSON jobs of a chain. Jobs that have no explicit id are skipped."""
    jids: list[str] = []
    remaining = [_read_step(step) for step in steps]
    while remaining:
        jids += [step.jid for step in remaining if step.jid]
        # Continue with the follow-up jobs (`custom.then`) of the last job. Follow-ups listed by earlier jobs never run,
        # because `next_step` overwrites them with the rest of the chain.
        custom = remaining[-1].custom
        remaining = (custom and custom.then) or []
    return jids
