"""What a request asks for, and putting it to all workers."""

from typing import TYPE_CHECKING, Any

import falcon

from fastcore_services.realtime.engine.base import EngineFailed

if TYPE_CHECKING:
    from fastcore_services.realtime.data.node import Node
    from fastcore_services.realtime.service import RealtimeService

PAGE, PAGE_MAX = 100, 1_000
PAGING = {
    "limit": f"at most so many ({PAGE}; up to {PAGE_MAX})",
    "after": "the mark in the Link of the answer before",
}


class Workers:
    def __init__(self, service: "RealtimeService"):
        self._service = service

    @property
    def node(self) -> "Node":
        """Of this worker."""
        node = self._service.node
        if node is None:
            raise falcon.HTTPServiceUnavailable(description="no channels in this process: see its worker class")
        return node

    def ask(self, kind: str, **details: Any) -> list[Any]:
        """Answers of those that have one."""
        try:
            return [answer for answer in self.node.ask(kind, **details) if answer is not None]
        except EngineFailed as error:
            raise falcon.HTTPServiceUnavailable(description=str(error)) from None


def only(req: falcon.Request, *names: str) -> None:
    """A filter with a slip of the pen must not choose everything."""
    for name in req.params:
        if name not in names:
            raise falcon.HTTPBadRequest(description=f"{name!r} is none of: {', '.join(names)}")


def limit_of(req: falcon.Request) -> int:
    return req.get_param_as_int("limit", min_value=1, max_value=PAGE_MAX, default=PAGE) or PAGE


def link_next(req: falcon.Request, resp: falcon.Response, after: str) -> None:
    resp.append_link(f"{req.path}?{falcon.to_query_str({**req.params, 'after': after}, prefix=False)}", "next")
