"""What workers say of their jobs, as the broker's REPORT and TRACK take it."""

import time
from typing import Any

from fastcore_services.tasks.core.timestamps import text_of, time_after
from fastcore_services.tasks.rpc.values import json_of, seconds_of


def _lease(told: Any) -> dict[str, Any]:
    return {"jid": told.id, **({"token": told.token} if told.token else {})}


def done(told: Any) -> dict[str, Any]:
    return _lease(told) | ({"result": json_of(told.result, "result")} if told.result else {})


def failed(told: Any) -> dict[str, Any]:
    made = _lease(told) | {
        "errtype": told.error_type or "unknown",
        "message": told.message,
        "backtrace": list(told.backtrace),
        "final": told.final,
        "crash": told.crash,
    }
    return made | ({"retry_in": seconds_of(told.retry_in)} if told.HasField("retry_in") else {})


def released(told: Any) -> dict[str, Any]:
    return _lease(told) | {"delay": seconds_of(told.delay)}


MEMBERS = {"done": done, "failed": failed, "released": released}


def marked(progress: Any) -> dict[str, Any]:
    """For TRACK SET."""
    made: dict[str, Any] = {"jid": progress.id}
    if progress.HasField("percent"):
        made["percent"] = progress.percent
    if progress.description:
        made["desc"] = progress.description
    if progress.HasField("reserve_for"):
        made["reserve_until"] = text_of(time_after(int(time.time() * 1000), seconds_of(progress.reserve_for)))
    return made
