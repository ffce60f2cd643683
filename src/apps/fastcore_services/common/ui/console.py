"""Adds the other instances in the `console` setting to a control plane's web console.

Each instance has the path prefix `/instances/<name>`. The pages under it come from this installation, and only API
requests are forwarded to the instance.
"""

import re
from typing import Any

import falcon
import msgspec

from fastcore_services.common.config.console import instance_names, own_name
from fastcore_services.common.config.service_settings import ProcessSettings
from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.common.ui import pages


class ConsoleInstance(msgspec.Struct):
    """An element of the `/instances` response."""

    name: str
    service: str
    path: str
    """The path of the instance's web console and API on this control plane."""


class Console:
    """The routes of the console. `endpoint` is part of the API, and `open_paths` are static files."""

    def __init__(self, service: str, settings: ProcessSettings):
        self._service = service
        self._own_name = own_name(service, settings.console)
        self._has_token = settings.control_token is not None
        self._instances = dict(zip(instance_names(settings.console), settings.console, strict=True))
        self._files = {}
        for name, instance in self._instances.items():
            prefix = f"/instances/{name}"
            for file in pages.endpoints(instance.service, prefix):
                self._files[prefix + file.path] = file.handler
        self._files |= {f"/instances/{name}": _add_slash for name in self._instances}
        self.open_paths = list(self._files)
        self.endpoint = Endpoint(
            "/instances",
            "List the instances of the web console, this one first. API requests under their paths are forwarded.",
            self._list,
            schema=list[ConsoleInstance],
        )

    def add_routes(self, app: falcon.App[Any, Any]) -> None:
        """Register the static files and the forwarding of every instance with `app`."""
        if not self._instances:
            return
        from fastcore_services.common.ui.forwarding import Forwarder  # It imports ssl, which only a console needs.

        self._forwarders = {
            name: Forwarder(name, instance, f"/instances/{name}", self._has_token)
            for name, instance in self._instances.items()
        }
        app.add_sink(self._respond, re.compile(r"/instances/(?P<name>[^/]+)"))

    def _list(self, req: falcon.Request, resp: falcon.Response) -> None:
        others = [ConsoleInstance(name, one.service, f"/instances/{name}/") for name, one in self._instances.items()]
        resp.media = msgspec.to_builtins([ConsoleInstance(self._own_name, self._service, "/"), *others])

    def _respond(self, req: falcon.Request, resp: falcon.Response, **params: Any) -> None:
        """Serve a static file of another instance's console, or forward an API request to that instance."""
        # The paths of static files need no token, so no request for one may be forwarded, whatever its method.
        if (serve_file := self._files.get(req.path)) is not None:
            if req.method not in ("GET", "HEAD"):
                raise falcon.HTTPMethodNotAllowed(["GET", "HEAD"])
            serve_file(req, resp)
        elif (forwarder := self._forwarders.get(params["name"])) is not None:
            forwarder.forward(req, resp)
        else:
            raise falcon.HTTPNotFound(description=f"the console setting has no instance named {params['name']!r:.80}")


def _add_slash(req: falcon.Request, resp: falcon.Response) -> None:
    raise falcon.HTTPFound(f"{req.path}/")
