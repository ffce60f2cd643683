"""The /statistics endpoint, which serves the time series for the charts of the web UIs."""

from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import falcon
import msgspec

from fastcore_services.common.control.history import Columns, History
from fastcore_services.common.control.openapi import Endpoint

SPANS = "5m (1-second steps), 1h (10-second steps) or 24h (5-minute steps)"


def statistics(columns: Columns, summary: str, history: Callable[[], History | None]) -> Endpoint:
    """Return the /statistics endpoint. `history` returns None while the service is not running in this process."""
    lines = msgspec.defstruct(
        "Lines", [("at", list[str]), *((name, list[float | None]) for name in columns.names)], module=__name__
    )

    def respond(req: falcon.Request, resp: falcon.Response) -> None:
        for name in req.params:
            if name != "span":
                raise falcon.HTTPBadRequest(description=f"unknown query parameter {name!r}; only span is supported")
        recorded = history()
        if recorded is None:
            raise falcon.HTTPServiceUnavailable(description="the service does not run in this process")
        span = recorded.spans.get(req.get_param("span", default="5m"))
        if span is None:
            raise falcon.HTTPBadRequest(description=f"span must be {SPANS}")
        series: dict[str, Any] = {
            name: [None if row[index] != row[index] else round(row[index], 6) for row in span.rows]
            for index, name in enumerate(columns.names)
        }
        resp.media = {"at": [_format_time(at) for at in span.times], **series}

    return Endpoint("/statistics", summary, respond, schema=lines, query={"span": SPANS})


def _format_time(at: float) -> str:
    return datetime.fromtimestamp(at, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
