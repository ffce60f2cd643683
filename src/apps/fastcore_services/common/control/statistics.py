"""The /statistics endpoint, which serves the time series for the charts of the web UIs."""

from collections.abc import Callable

import falcon
import msgspec

from fastcore_services.common.control.history import Columns, History
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.common.control.time_series import SPANS, requested_span


def statistics(columns: Columns, summary: str, history: Callable[[], History | None]) -> Endpoint:
    """Return the /statistics endpoint, which serves the recent values of the metrics in `columns`.

    `summary` is the endpoint's OpenAPI summary. `history` returns the recorded values, or None until the service has
    started.
    """
    lines = msgspec.defstruct(
        "Lines", [("at", list[str]), *((name, list[float | None]) for name in columns.names)], module=__name__
    )

    def respond(req: falcon.Request, resp: falcon.Response) -> None:
        for name in req.params:
            if name != "span":
                raise falcon.HTTPBadRequest(description=f"unknown query parameter {name!r}; only span is supported")
        resp.media = requested_span(req, history()).to_columns(columns.names, digits=6)

    return Endpoint("/statistics", summary, respond, schema=lines, query={"span": SPANS})
