"""The /statistics endpoint, which serves the time series for the charts of the web console."""

from collections.abc import Callable, Collection

import falcon
import msgspec

from fastcore_services.common.control.history import Columns, History
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.common.control.time_series import SPAN, requested_span


def statistics(columns: Columns, summary: str, history: Callable[[], History | None]) -> Endpoint:
    """Return the /statistics endpoint, which serves the recent values of the metrics in `columns`.

    `summary` is the endpoint's OpenAPI summary. `history` returns the recorded values, or None until the service has
    started.
    """

    def respond(req: falcon.Request, resp: falcon.Response, span: str) -> None:
        resp.media = requested_span(span, history()).to_columns(columns.names, digits=6)

    return Endpoint("/statistics", summary, respond, schema=series_schema(columns.names), query=SPAN)


def series_schema(names: Collection[str], title: str = "Lines") -> type:
    """Return the type of a /statistics response that has the columns `names`."""
    return msgspec.defstruct(
        title, [("at", list[str]), *((name, list[float | None]) for name in names)], module=__name__
    )
