"""Settings for buffering request and response bodies."""

import os
from typing import Annotated

from pydantic import AfterValidator, BeforeValidator, Field

from fastcore._internal.proxy import SpoolLimits
from fastcore_services.common.config.base import Section
from fastcore_services.common.config.units import Size

# /var/tmp comes first because /tmp is often kept in memory.
SYSTEM_DIRECTORIES = ("/var/tmp", "/tmp")  # noqa: S108


def is_writable_directory(path: str) -> bool:
    return os.access(f"{path}/.", os.W_OK | os.X_OK, effective_ids=True)


def _writable_directory(path: str) -> str:
    if not is_writable_directory(path):
        raise ValueError(f"{path!r} must be an existing directory in which the gateway's user can create files")
    return path


class Buffering(Section):
    directory: Annotated[str, Field(min_length=1), AfterValidator(_writable_directory)] | None = None
    """Directory for temporary files. The default is the first writable one of `$TMPDIR`, `/var/tmp` and `/tmp`."""
    total_memory_bytes: Annotated[Size, Field(ge=4 << 20, le=768 << 20)] = 512 << 20
    """Memory for the queues, bodies, compressors and HTTP/2 streams of one worker, from 4MB to 768MB. When it runs
    short, queues shrink and compression stops. A client that holds a quarter of it receives 503.
    """
    total_disk_bytes: Size = 4 << 30
    """Disk space for all bodies of one worker; 0 allows none. One client may use three quarters of it, and one response
    a quarter. An upload that does not fit receives 503.
    """

    def engine(self) -> SpoolLimits:
        """Return the proxy engine's settings. The default directory depends on the user of the calling process."""
        candidates = filter(None, (os.environ.get("TMPDIR"), *SYSTEM_DIRECTORIES))
        directory = self.directory or next(filter(is_writable_directory, candidates), "")
        return SpoolLimits(directory, self.total_memory_bytes, self.total_disk_bytes)


class RouteBuffering(Section):
    requests: bool = True
    """Receive the whole request body before contacting the upstream, and send it with `Content-Length`."""
    responses: bool = True
    """Store the part of a response that a slow client has not read, so that the upstream can finish."""


BoolAsBoth = BeforeValidator(
    lambda value: {"requests": value, "responses": value} if isinstance(value, bool) else value
)
RouteBufferingOrSwitch = Annotated[RouteBuffering, BoolAsBoth]
