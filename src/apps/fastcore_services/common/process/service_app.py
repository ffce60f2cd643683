"""The object that gunicorn loads for a service: the control plane's WSGI callable, with a reference to the service."""

from collections.abc import Callable, Iterable
from typing import Any

from fastcore_services.common.process.heap import release_free_memory

DIRECTORY_IN_USE = "data: %s: another process is using this directory; stop it or choose another directory"


class ServiceApp[Service]:
    """The WSGI application of a service's control plane, which is built on the first request.

    The attribute `fastcore_service` holds the service, for the gunicorn worker to start.
    """

    def __init__(self, service: Service, create_app: Callable[[Service], Any]):
        self.fastcore_service = service
        self.service = service
        self._create_app = create_app
        self._app: Any = None
        self._has_served = False

    def __call__(self, environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
        if self._app is None:
            self._app = self._create_app(self.service)
        if not self._has_served:  # The first request is usually a probe, and ends the start-up.
            self._has_served = True
            release_free_memory()
        response: Iterable[bytes] = self._app(environ, start_response)
        return response
