"""Builds the jobs that follow other jobs and can receive their results: batch callbacks and workflow steps."""

import msgspec
from msgspec import Raw, Struct

from fastcore_client.job import new_jid

_members = msgspec.json.Decoder(dict[str, Raw]).decode
_encode = msgspec.json.encode


def encode_step(members: dict[str, Raw], custom: dict[str, Raw], result: bytes) -> bytes:
    """Encode a job as JSON, from its top-level fields (`members`) and its `custom` options.

    A missing job ID is generated. If the job sets `takes_result`, `result` becomes its first argument.
    """
    members.setdefault("jid", Raw(_encode(new_jid())))
    if bytes(custom.get("takes_result", b"")) == b"true":
        own_args = bytes(members["args"]).strip()[1:-1].strip()  # The array without its brackets.
        separator = b"," if own_args else b""
        members["args"] = Raw(b"[%b%b%b]" % (result, separator, own_args))
    return _encode(members)


def encode_callback(job: bytes, result: bytes) -> bytes:
    """Return the JSON of a batch's callback job, ready to enqueue.

    If the job sets `custom.takes_result`, the JSON value `result` becomes its first argument.
    """
    members = _members(job)
    return encode_step(members, _members(members["custom"]) if "custom" in members else {}, result)


def takes_result(job: bytes) -> bool:
    """Return whether a job asks, with `custom.takes_result`, for a result as its first argument."""
    members = _members(job)
    custom = _members(members["custom"]) if "custom" in members else {}
    return bytes(custom.get("takes_result", b"")) == b"true"


class _Callback(Struct):
    jid: str = ""


def callback_id(job: bytes) -> str:
    """Return the id of a batch's callback job, or "" if it gets one only when it is enqueued."""
    return msgspec.json.decode(job, type=_Callback).jid
