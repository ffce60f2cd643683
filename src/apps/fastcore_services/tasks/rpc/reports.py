"""Converts workers' protobuf reports to the JSON of the REPORT and TRACK commands."""

import time
from typing import Any

from fastcore_services.tasks.core.timestamps import format_time, time_after
from fastcore_services.tasks.rpc.values import compact_json, to_seconds


def _lease(report: Any) -> dict[str, Any]:
    fields = {"jid": report.id}
    if report.token:
        fields["token"] = report.token
    return fields


def done(report: Any) -> dict[str, Any]:
    fields = _lease(report)
    if report.result:
        fields["result"] = compact_json(report.result, "result")
    return fields


def failed(report: Any) -> dict[str, Any]:
    fields = _lease(report) | {
        "errtype": report.error_type or "unknown",
        "message": report.message,
        "backtrace": list(report.backtrace),
        "final": report.final,
        "crash": report.crash,
    }
    if report.HasField("retry_in"):
        fields["retry_in"] = to_seconds(report.retry_in)
    return fields


def released(report: Any) -> dict[str, Any]:
    return _lease(report) | {"delay": to_seconds(report.delay)}


CONVERTERS = {"done": done, "failed": failed, "released": released}


def progress_to_fields(progress: Any) -> dict[str, Any]:
    """Convert a job's protobuf progress message to the JSON fields of the broker's TRACK SET command."""
    fields: dict[str, Any] = {"jid": progress.id}
    if progress.HasField("percent"):
        fields["percent"] = progress.percent
    if progress.description:
        fields["desc"] = progress.description
    if progress.HasField("reserve_for"):
        fields["reserve_until"] = format_time(time_after(int(time.time() * 1000), to_seconds(progress.reserve_for)))
    return fields
