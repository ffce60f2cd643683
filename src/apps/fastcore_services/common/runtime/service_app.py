"""What gunicorn loads for a service whose data plane is its own: the WSGI callable of the control plane, which also
tells the worker of the service."""

from collections.abc import Callable, Iterable
from typing import Any, Generic, TypeVar

DIRECTORY_IN_USE = "data: %s: another process is using this directory; stop it or choose another directory"

Running = TypeVar("Running")


class ServiceApp(Generic[Running]):
    """The worker starts `fastcore_service`. `create_app` builds the control plane on the first request."""

    def __init__(self, service: Running, create_app: Callable[[Running], Any]):
        self.fastcore_service = self.service = service
        self._create_app = create_app
        self._app: Any = None

    def __call__(self, environ: dict[str, Any], start_response: Any) -> Iterable[bytes]:
        if self._app is None:
            self._app = self._create_app(self.service)
        answer: Iterable[bytes] = self._app(environ, start_response)
        return answer
