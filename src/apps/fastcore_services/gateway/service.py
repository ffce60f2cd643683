"""The gateway's WSGI application. It serves the admin API, and provides the proxy service that each worker starts."""

from typing import Any

from fastcore_services.common.process.service_app import ServiceApp
from fastcore_services.gateway.control.app import create_app
from fastcore_services.gateway.reload.source import ConfigSource


class GatewayApp(ServiceApp[Any]):
    """The WSGI application that each gunicorn worker of the gateway loads. It serves the admin API.

    Its `fastcore_service` attribute holds the proxy, which the worker starts before it serves requests.
    """

    def __init__(self, config_source: ConfigSource):
        # Imported lazily, because commands that only read settings do not need it.
        from fastcore_services.gateway.reload.reloadable_plane import ReloadablePlane

        super().__init__(
            ReloadablePlane(config_source, self._settings_changed),
            lambda service: create_app(service, service.rollouts),
        )

    def _settings_changed(self) -> None:
        # Rebuild the control plane app on next use, because its token or allowed hosts may have changed.
        self._app = None
