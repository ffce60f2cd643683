"""Validation of the `store` setting."""

import re
from collections.abc import Iterator
from pathlib import Path

from fastcore_services.common.config.base import Finding
from fastcore_services.common.config.postgres import check_postgres
from fastcore_services.common.config.referenced_files import root_reader
from fastcore_services.common.process.privileges import can_write
from fastcore_services.gateway.config.model import Gateway

# The start of a URL or of a libpq connection string. An error must not quote such a value, which may have a password.
_NOT_A_PATH = re.compile(r"[\w+.-]+:/|\w+ *=")


def check_store(settings: Gateway) -> Iterator[Finding]:
    """Yield an error if the store cannot work, or if gateways that belong together would each have their own."""
    if settings.store is None:
        if settings.redis is not None and settings.auth.providers:
            message = (
                "gateways that share Redis must also share their revocations and consumers: set `store` to a "
                "postgresql:// URL, or to the path of an SQLite file if this is the only machine; `fastcore gateway "
                "import` copies what version 0.1 has kept in Redis"
            )
            yield ("redis",), message
        return
    location = settings.store.get_secret_value()
    if _NOT_A_PATH.match(location):
        yield from check_postgres(settings.store, ("store",), "for SQLite, write only the path of the file")
    elif not Path(location).parent.is_dir() or Path(location).is_dir():
        # Creating the directory would hide that a volume is not mounted, and start without the revocations.
        yield ("store",), "the path must name a file in a directory that exists"
    # `root_reader` is set while root acts as the workers' user, so `can_write` then tests that user's rights.
    elif root_reader.get() and not (can_write(Path(location)) and can_write(Path(location).parent)):
        yield ("store",), f"{settings.user} must be able to write the SQLite file and its directory"
