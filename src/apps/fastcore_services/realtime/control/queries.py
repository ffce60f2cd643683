"""Helpers for admin endpoints: querying all workers, validating query parameters, and pagination."""

from typing import Any

import falcon

from fastcore_services.realtime.control.service_state import ServiceState
from fastcore_services.realtime.data.node import Node

PAGE_SIZE, PAGE_SIZE_MAX = 100, 1_000
PAGING = {
    "limit": f"Maximum number of results (default {PAGE_SIZE}, at most {PAGE_SIZE_MAX})",
    "after": "Pagination cursor from the Link header of the previous response",
}


class Workers:
    """Lets the admin endpoints read this worker's state and send queries to all workers."""

    def __init__(self, service: ServiceState):
        self._service = service

    @property
    def node(self) -> Node:
        """This worker's real-time server, which holds its client sessions. Raises HTTP 503 if it has not started."""
        node = self._service.node
        if node is None:
            raise falcon.HTTPServiceUnavailable(
                description="the real-time service is not running in this process; check the gunicorn worker class"
            )
        return node

    def query(self, kind: str, **details: Any) -> list[Any]:
        """Send the query named `kind`, with the parameters `details`, to all workers, and return their replies.

        Replies that are None are omitted. Raises EngineError if the pub/sub backend that carries the query fails.
        """
        return [reply for reply in self.node.query(kind, **details) if reply is not None]


def check_query_params(req: falcon.Request, *names: str) -> None:
    """Raise HTTP 400 for any query parameter not in `names`, so that a misspelled filter cannot match everything."""
    for name in req.params:
        if name not in names:
            raise falcon.HTTPBadRequest(
                description=f"unknown query parameter {name!r}; must be one of: {', '.join(names)}"
            )


def page_limit(req: falcon.Request) -> int:
    """Return the validated `limit` query parameter, or the default page size."""
    return req.get_param_as_int("limit", min_value=1, max_value=PAGE_SIZE_MAX, default=PAGE_SIZE) or PAGE_SIZE


def link_next(req: falcon.Request, resp: falcon.Response, after: str) -> None:
    """Add a Link header for the next page, which starts after the key `after`."""
    resp.append_link(f"{req.path}?{falcon.to_query_str({**req.params, 'after': after}, prefix=False)}", "next")
