"""Lets the admin endpoints query all workers."""

from typing import Any

import falcon

from fastcore_services.common.control.inputs import paging
from fastcore_services.realtime.control.service_state import ServiceState
from fastcore_services.realtime.data.messenger import QUERY_SECONDS, IncompleteError
from fastcore_services.realtime.data.node import Node

PAGING = paging(1000)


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

    def query(self, kind: str, seconds: float = QUERY_SECONDS, /, **details: Any) -> list[Any]:
        """Send the query named `kind`, with the parameters `details`, to all workers, and return their replies.

        Replies that are None are omitted. Raises EngineError if the pub/sub backend that carries the query fails, or
        IncompleteError if a worker does not reply within `seconds`.
        """
        try:
            replies = self.node.messenger.query(kind, seconds, **details)
        except IncompleteError as error:
            self.node.refusals.record("admin query", 503, str(error), address="", level=error.level)
            raise
        return [reply for reply in replies if reply is not None]
