"""The /statistics endpoint, which serves the time series for the charts of the web console."""

from collections.abc import Callable, Collection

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

    def respond(req: falcon.Request, resp: falcon.Response) -> None:
        reject_unknown_parameters(req, ["span"])
        resp.media = requested_span(req, history()).to_columns(columns.names, digits=6)

    return Endpoint("/statistics", summary, respond, schema=series_schema(columns.names), query={"span": SPANS})


def series_schema(names: Collection[str]) -> type:
    """Return the type of a /statistics response that has the columns `names`."""
    return msgspec.defstruct(
        "Lines", [("at", list[str]), *((name, list[float | None]) for name in names)], module=__name__
    )


def reject_unknown_parameters(req: falcon.Request, known: Collection[str]) -> None:
    """Raise an HTTP 400 error if the request has a query parameter that is not `known`."""
    for name in req.params:
        if name not in known:
            raise falcon.HTTPBadRequest(description=f"unknown query parameter {name!r}; use only {', '.join(known)}")
