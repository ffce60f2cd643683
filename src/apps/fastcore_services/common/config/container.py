"""The default addresses in the container image.

A published port leads to the container's external interface, so nothing answers there if a service listens on loopback.
In the image, each listener therefore defaults to all interfaces, but only if its clients must authenticate.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from pydantic import BaseModel

VARIABLE = "FASTCORE_CONTAINER"
"""The Dockerfile sets this variable."""


def is_container(environ: Mapping[str, str]) -> bool:
    """Return whether the process with the environment `environ` runs in the container image."""
    return bool(environ.get(VARIABLE))


def default_addresses(model: type[BaseModel], data: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the name and the value of each address that the unvalidated settings `data` leave to the image."""
    fields = model.model_fields
    if "listen" not in fields:  # The model has only the settings that a client of the service needs.
        return
    if "listen" not in data and _may_open_data_plane(model, data):
        (listener,) = fields["listen"].default
        address = getattr(listener, "address", listener)  # A listener of the gateway has further options.
        yield "listen", f":{address.port}"
    if "control" not in data and data.get("control_token"):
        yield "control", f":{fields['control'].default.port}"


def _may_open_data_plane(model: type[BaseModel], data: Mapping[str, Any]) -> bool:
    if "password" in model.model_fields:
        return bool(data.get("password"))
    # The gateway serves only the routes that it is given, and the real-time server requires tokens by default. But a
    # gateway that names only its HTTPS addresses must not also serve those routes in cleartext.
    tls = data.get("tls")
    return not (isinstance(tls, dict) and tls.get("listen"))
