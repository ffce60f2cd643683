"""Reports the errors of the services' backup code."""

import contextlib
import sqlite3
from collections.abc import Iterator

from fastcore.resp import ReplyError
from fastcore_client._shared.exits import FAILED, NO_PERMISSION, CommandError
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.gateway.store.backup import RestoreError


@contextlib.contextmanager
def reporting(context: str) -> Iterator[None]:
    """Convert the block's errors to a CommandError that begins with `context`."""
    try:
        yield
    except CommandError as error:
        raise CommandError(f"{context}: {error}", error.status) from None
    except OSError as error:
        where = f"{error.filename}: " if error.filename else ""
        status = NO_PERMISSION if isinstance(error, PermissionError) else FAILED
        raise CommandError(f"{context}: {where}{error.strerror or error}", status) from None
    except (ReplyError, RestoreError, StoreUnavailableError, sqlite3.Error, ValueError) as error:
        raise CommandError(f"{context}: {error}", FAILED) from None
