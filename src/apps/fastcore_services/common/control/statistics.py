"""What was, for charts: the endpoint over a service's history."""

from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import falcon
import msgspec

from fastcore_services.common.control.history import Columns, History
from fastcore_services.common.control.openapi import Endpoint

SPANS = "5m (by the second), 1h (by ten seconds) or 24h (by five minutes)"


def statistics(columns: Columns, summary: str, history: Callable[[], History | None]) -> Endpoint:
    """`/statistics`. history: None while nothing runs in this process."""
    lines = msgspec.defstruct(
        "Lines", [("at", list[str]), *((name, list[float | None]) for name in columns.names)], module=__name__
    )

    def answer(req: falcon.Request, resp: falcon.Response) -> None:
        for name in req.params:
            if name != "span":
                raise falcon.HTTPBadRequest(description=f"{name!r} is none of: span")
        found = history()
        if found is None:
            raise falcon.HTTPServiceUnavailable(description="the service does not run in this process")
        span = found.spans.get(req.get_param("span", default="5m"))
        if span is None:
            raise falcon.HTTPBadRequest(description=f"span is {SPANS}")
        told: dict[str, Any] = {
            name: [None if row[place] != row[place] else round(row[place], 6) for row in span.rows]
            for place, name in enumerate(columns.names)
        }
        resp.media = {"at": [_text(at) for at in span.times], **told}

    return Endpoint("/statistics", summary, answer, schema=lines, query={"span": SPANS})


def _text(at: float) -> str:
    return datetime.fromtimestamp(at, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
