"""Settings for allow and deny lists of client addresses."""

import functools
from typing import Annotated, Self

from pydantic import AfterValidator, Field, PrivateAttr, model_validator

from fastcore._internal.proxy.ip_filter import address_range, compile_ip_filter
from fastcore_services.common.config.base import Listed, Section


# The routes that inherit a filter each validate it.
@functools.lru_cache(maxsize=65_536)
def _network(value: str) -> str:
    address_range(value)
    return value


_compile_filter = functools.lru_cache(maxsize=16)(compile_ip_filter)

Networks = Annotated[tuple[Annotated[str, AfterValidator(_network)], ...], Listed, Field(max_length=200_000)]


class IpFilter(Section):
    allow: Networks = ()
    """If set, only these clients are admitted: networks such as 10.0.0.0/8 or fd00::/8, single addresses, or `unix` for
    Unix sockets.
    """
    deny: Networks = ()
    """Clients that receive 403, even if `allow` includes them."""

    # The table is built during validation, because a long list would block a worker's event loop.
    _table: bytes = PrivateAttr(b"")

    @model_validator(mode="after")
    def _compile(self) -> Self:
        if not self.allow and self.model_fields_set != {"deny"}:
            raise ValueError("an IP filter must have `allow` or `deny`, and `allow` must not be empty")
        self._table = _compile_filter(self.allow, self.deny)
        return self

    @property
    def table(self) -> bytes:
        """The proxy engine's form of the filter."""
        return self._table
