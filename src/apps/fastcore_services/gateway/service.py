"""The WSGI callable of the gateway's control plane, which also hands the data plane to the worker."""

from collections.abc import Iterable
from typing import Any

from fastcore_services.gateway.control.app import create_app
from fastcore_services.gateway.reload.source import ConfigSource


class GatewayApp:
    """The application that each worker loads. The worker starts `fastcore_service` before it serves requests."""

    def __init__(self, config_source: ConfigSource):
        # Imported lazily, because commands that only read settings do not need it.
        from fastcore_services.gateway.reload.reloadable_plane import ReloadablePlane

        self.fastcore_service = ReloadablePlane(config_source, self._settings_changed)
        self._app: Any = None

    def _settings_changed(self) -> None:
        self._app = None  # The control token or the allowed host names may have changed.

    def __call__(self, environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
        if self._app is None:
            assert self.fastcore_service.reloader is not None
            self._app = create_app(self.fastcore_service.plane, self.fastcore_service.reloader)
        response: Iterable[bytes] = self._app(environ, start_response)
        return response
