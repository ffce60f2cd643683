"""The gateway's admin API and web console.

The handlers get plain data from a `Service`. Any worker may handle a request, so a `Service` must aggregate its data
over all workers.
"""

from collections.abc import Mapping
from typing import Any, Protocol

import falcon
import msgspec

from fastcore_services.common.config.credentials import accepted_values
from fastcore_services.common.control.app import Plane, create_control_app
from fastcore_services.common.control.audit import AuditTrail, details
from fastcore_services.common.control.guard import ScopedToken
from fastcore_services.common.control.inputs import decode_body
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.common.ui import pages
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.control.auth import AuthViews, Revoker
from fastcore_services.gateway.control.cache import CacheService, CacheViews
from fastcore_services.gateway.control.config import ConfigViews
from fastcore_services.gateway.control.consumers import ConsumerViews, is_for_consumers
from fastcore_services.gateway.control.explain import explain_endpoint
from fastcore_services.gateway.control.requests import RequestsService, RequestViews
from fastcore_services.gateway.control.statistics import StatisticsService, StatisticsViews
from fastcore_services.gateway.control.usage import UsageViews
from fastcore_services.gateway.problems.processes import supervised_processes
from fastcore_services.gateway.reload.rollouts import Rollouts


class Reset(msgspec.Struct, forbid_unknown_fields=True):
    """The name of a rate limit, and the value of each of its `by` components. Omitted components count as absent.

    `provider` restricts a user or a claim to that of one auth provider.
    """

    name: str
    key: dict[str, str] = {}
    provider: str | None = None


class Drain(msgspec.Struct, forbid_unknown_fields=True):
    """Starts draining, or stops it if `on` is false."""

    on: bool = True


class Service(Plane, Revoker, CacheService, StatisticsService, RequestsService, Protocol):
    """The control plane's view of the data plane. Methods run on the worker's event loop and must not block it."""

    @property
    def settings(self) -> Gateway: ...

    def routes(self) -> list[dict[str, Any]]:
        """Return the name and the non-default settings of each route, in file order."""
        ...

    def upstreams(self) -> list[dict[str, Any]]:
        """Return each upstream with its responses by status, and the address, health and connections of its targets.

        Health check, ejection and circuit breaker states are included where those features are enabled.
        """
        ...

    def limits(self) -> dict[str, Any]:
        """Return the settings, routes and counters of each rate limit.

        The result also reports how full the table that tracks each client's usage is.
        """
        ...

    def reset_limit(self, name: str, key: Mapping[str, str], provider: str | None) -> bool:
        """Restore the full quota of `key`, such as {"ip": "192.0.2.7"}, under the rate limit `name`.

        Returns whether any of that quota had been used. A user's key is that of `provider`, or else of every provider.

        Raises:
            KeyError: The limit does not exist.
            ValueError: `key` does not match the limit's `by` setting, or `provider` does not exist.
            OSError: Redis is unreachable, so the key was reset on this machine only.
        """
        ...


def create_app(service: Service, rollouts: Rollouts) -> falcon.App[Any, Any]:
    """Create the control plane's WSGI application."""
    return create_control_app(
        "gateway",
        DrainableService(service, rollouts),
        _Control(service, rollouts).endpoints,
        outer=[AuditTrail(service.settings.audit_log)],
        scoped_tokens=[ScopedToken(accepted_values(service.settings, "consumers_token"), is_for_consumers)],
    )


class DrainableService:
    """Adapts a `Service` for the common control endpoints, and reports it as not ready after POST /drain."""

    def __init__(self, service: Service, rollouts: Rollouts):
        self._service = service
        self._reloader = rollouts.reloader
        self.settings = service.settings
        self.started = service.started
        self.monitor = service.monitor
        self.exposition = service.exposition

    def status(self) -> dict[str, Any]:
        status = self._service.status()
        if processes := supervised_processes():
            return status | {"processes": processes}
        return status

    def not_ready(self) -> list[str]:
        reasons = ["draining: requested by POST /drain"] if self._reloader.draining else []
        return [*reasons, *self._service.not_ready()]


class _Control:
    def __init__(self, service: Service, rollouts: Rollouts):
        self._service = service
        self._reloader = rollouts.reloader
        self.endpoints = (
            Endpoint("/routes", "List the routes.", self.routes, schema={"type": "array"}),
            Endpoint("/upstreams", "List upstreams and target health.", self.upstreams, schema={"type": "array"}),
            Endpoint("/limits", "List the rate limits, their counters and the usage of the key table.", self.limits),
            Endpoint(
                "/limits/reset",
                "Reset the usage of one key of a rate limit.",
                self.reset_limit,
                errors={
                    400: "the key does not match the limit's `by` setting",
                    404: "no such limit",
                    503: "the data plane or Redis is unavailable",
                },
                method="POST",
                body=Reset,
            ),
            *StatisticsViews(service).endpoints,
            *RequestViews(service).endpoints,
            explain_endpoint(lambda: service.settings, rollouts.reloader.explain),
            *AuthViews(service).endpoints,
            *ConsumerViews(service).endpoints,
            *UsageViews(service).endpoints,
            *CacheViews(service).endpoints,
            *ConfigViews(rollouts).endpoints,
            Endpoint(
                "/drain",
                "Start or stop draining. While draining, /readyz fails but requests are still served.",
                self.drain,
                responses={200: "applied in all workers"},
                errors={400: "the body is invalid"},
                method="POST",
                body=Drain,
            ),
            *pages.endpoints("gateway"),
        )

    def routes(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = self._service.routes()

    def upstreams(self, req: falcon.Request, resp: falcon.Response) -> None:
        """List the upstreams. A target that `fastcore up` supervises also gets the state of its process."""
        states = {process["address"]: process["state"] for process in supervised_processes()}
        upstreams = self._service.upstreams()
        for upstream in upstreams:
            for target in upstream["targets"]:
                if target["address"] in states:
                    target["process"] = states[target["address"]]
        # The console polls this. With hundreds of upstreams, Falcon's encoder would stall requests for milliseconds.
        resp.data = msgspec.json.encode(upstreams)

    def limits(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = self._service.limits()

    def reset_limit(self, req: falcon.Request, resp: falcon.Response) -> None:
        """Restore the quota of one key of a rate limit, and record that in the request's audit entry."""
        reset = decode_body(req, Reset)
        name, key, provider = msgspec.structs.astuple(reset)
        try:
            details(req).update(limit=name, key=key)
            if provider is not None:
                details(req).update(provider=provider)
            had_usage = self._service.reset_limit(name, key, provider)
        except KeyError:
            raise falcon.HTTPNotFound(description=f"unknown rate limit {name!r}") from None
        except ValueError as error:
            raise falcon.HTTPBadRequest(description=str(error)) from None
        except OSError as error:
            raise falcon.HTTPServiceUnavailable(
                description=f"the key was reset on this machine only: {error}; retry when Redis is reachable to reset "
                "the rate limit on all gateways"
            ) from None
        resp.media = {"name": name, "key": key, "had_usage": had_usage}

    def drain(self, req: falcon.Request, resp: falcon.Response) -> None:
        on = decode_body(req, Drain).on
        details(req)["on"] = on
        self._reloader.drain(on)
        resp.media = {"draining": self._reloader.draining}
