"""Control plane endpoints for the latest failed and slow requests."""

from datetime import UTC, datetime
from functools import partial
from typing import Protocol

import falcon
import msgspec

from fastcore_services.common.control.inputs import Parameter
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.config.route_table import route_name
from fastcore_services.gateway.control.statistics import PATH_KEYS
from fastcore_services.gateway.statistics import app_exceptions
from fastcore_services.gateway.statistics.app_exceptions import Basis, ExceptionFile
from fastcore_services.gateway.statistics.recent_requests import KEPT, MASKED_PATH, Kind, RecentRequest

KINDS: dict[Kind, str] = {"failed": "failed with a server error", "slow": "took at least 500 ms"}


class RequestsService(Protocol):
    """The parts of the data plane that these endpoints need."""

    @property
    def settings(self) -> Gateway: ...

    def recent_requests(self, kind: Kind) -> list[RecentRequest]: ...


class FoundException(msgspec.Struct):
    """An exception that the application has printed."""

    time: datetime
    message: str
    traceback: str
    matched_by: Basis
    """Only `id` is certain. `time` means that no other failed request fits, and `ambiguous` that others may."""
    other_request_ids: list[str]


class RequestDetails(msgspec.Struct):
    """What is known about one request ID."""

    request: RecentRequest | None
    """Null unless it is among the recent failed or slow requests."""
    exceptions: list[FoundException] | None
    """Null unless `fastcore up --production` runs the application."""


class RequestViews:
    """Handlers for /requests."""

    def __init__(self, service: RequestsService):
        self._service = service
        self.endpoints = (
            *(
                Endpoint(
                    f"/requests/{kind}",
                    f"List the last {KEPT} requests that {text}, newest first.",
                    partial(self.recent, kind=kind),
                    schema=list[RecentRequest],
                )
                for kind, text in KINDS.items()
            ),
            Endpoint(
                "/requests/details",
                "Get a recent request, and the exceptions that the application has printed for it.",
                self.details,
                schema=RequestDetails,
                query={"id": Parameter("the request's X-Request-ID", required=True)},
            ),
        )

    def recent(self, req: falcon.Request, resp: falcon.Response, kind: Kind) -> None:
        resp.media = msgspec.to_builtins(self._list(kind))

    def details(self, req: falcon.Request, resp: falcon.Response, id: str) -> None:
        failed = self._list("failed")
        request = next((each for each in (*failed, *self._list("slow")) if each.request_id == id), None)
        file = app_exceptions.read_file()
        exceptions = None if file is None else _find_exceptions(file, failed, id)
        resp.media = msgspec.to_builtins(RequestDetails(request, exceptions))

    def _list(self, kind: Kind) -> list[RecentRequest]:
        """Return the last failed or slow requests, with the paths masked that contain a secret."""
        masked_routes = set()  # The paths of these routes contain secrets.
        for index, route in enumerate(self._service.settings.routes):
            # `masks` has the key paths of the route's settings that must not be shown.
            if any((key,) in route.masks for key in PATH_KEYS):
                masked_routes.add(route_name(index, route))
        return [
            msgspec.structs.replace(request, path=MASKED_PATH) if request.route in masked_routes else request
            for request in self._service.recent_requests(kind)
        ]


def _find_exceptions(file: ExceptionFile, failed: list[RecentRequest], request_id: str) -> list[FoundException]:
    """Return the exceptions that have the request's ID, or else those that fit its time."""
    found = []
    for exception, match in zip(file.exceptions, app_exceptions.match_requests(file, failed), strict=True):
        if request_id in match.request_ids:
            time = datetime.fromtimestamp(exception.time, UTC)
            others = [other for other in match.request_ids if other != request_id]
            found.append(FoundException(time, exception.message, exception.traceback, match.basis, others))
    return [each for each in found if each.matched_by == "id"] or found
