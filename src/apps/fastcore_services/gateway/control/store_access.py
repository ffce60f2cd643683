"""What the endpoints that use the store have in common."""

import contextlib
from collections.abc import Iterator
from typing import Protocol

import falcon

from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.fleet.member import FleetMember
from fastcore_services.gateway.store.changes import RefusedError
from fastcore_services.gateway.store.database import Session

NOT_APPLIED = "saved, but this gateway applies it only when it has caught up with the store"
UNAVAILABLE = {503: "the store is unavailable"}


class StoreService(Protocol):
    """The gateway's attributes that these endpoints use."""

    @property
    def settings(self) -> Gateway: ...

    @property
    def fleet(self) -> FleetMember: ...


@contextlib.contextmanager
def http_errors() -> Iterator[None]:
    """Translate the store's errors in the block to HTTP errors."""
    try:
        yield
    except RefusedError as error:
        status, message = error.args
        raise falcon.HTTPError(status, description=message) from None
    except StoreUnavailableError as error:
        raise falcon.HTTPServiceUnavailable(description=f"the store is unavailable: {error}") from None


@contextlib.contextmanager
def changing(fleet: FleetMember, resp: falcon.Response) -> Iterator[Session]:
    """Run a transaction whose block sets `resp.media`, and then apply its change to this gateway."""
    with http_errors(), fleet.change() as session:
        yield session
    if not fleet.catch_up():
        resp.status = falcon.HTTP_202
        resp.media["detail"] = NOT_APPLIED
