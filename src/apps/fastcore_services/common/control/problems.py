"""The endpoints that say what is wrong."""

from collections.abc import Callable

import falcon
import msgspec

from fastcore_services.common.control.inputs import Parameter
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.common.problems.listing import Problem, Report
from fastcore_services.common.problems.monitor import Monitor

NOT_STARTED = "the service has not started"


class ProblemViews:
    """Handlers for `/problems` and `/conditions`. `monitor` returns None until the service has started."""

    def __init__(self, monitor: Callable[[], Monitor | None]):
        self._monitor = monitor
        self.endpoints = (
            Endpoint(
                "/problems",
                "List the open problems of this instance and of those in its console, with causes first.",
                self.problems,
                schema=Report,
                query={"own": Parameter("leave out the console's other instances", bool, False)},
                errors={503: NOT_STARTED},
            ),
            Endpoint(
                "/conditions",
                "List this instance's conditions that hold right now, even if they have not become problems yet.",
                self.conditions,
                schema=list[Problem],
                errors={503: NOT_STARTED},
            ),
        )

    def problems(self, req: falcon.Request, resp: falcon.Response, own: bool) -> None:
        resp.data = msgspec.json.encode(self._require_monitor().report(own_only=own))

    def conditions(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.data = msgspec.json.encode(self._require_monitor().holding())

    def _require_monitor(self) -> Monitor:
        monitor = self._monitor()
        if monitor is None:
            raise falcon.HTTPServiceUnavailable(description=NOT_STARTED)
        return monitor
