"""Settings of the response cache: its memory, and what routes say about their answers."""

from collections.abc import Iterator
from typing import Annotated

from pydantic import BeforeValidator, Field

from fastcore.proxy import CachePolicy
from fastcore_services.common.config.base import Finding, Section
from fastcore_services.common.config.units import Duration, Size
from fastcore_services.common.config.yaml_source import Path


class Cache(Section):
    memory: Annotated[Size, Field(ge=1 << 20, le=1 << 42)] = 64 << 20
    """Shared memory for answers, of all workers together. When it is full, those not used lately go. A new size needs a
    restart."""


class RouteCache(Section):
    default_ttl: Duration = 0
    """The lifetime of responses that do not declare one. Set it only on routes that do not personalize responses."""
    ignore_cookies: bool = False
    """By default, a response that declares neither a lifetime nor `public` is not stored from or served to requests
    with cookies. true shares it between all clients: use it only where cookies do not affect responses."""
    heuristic_max: Duration = 0
    """Enables heuristic freshness (RFC 9111, section 4.2.2): without a declared lifetime or `default_ttl`, a response
    is fresh for a tenth of the time since its Last-Modified, up to this limit. Set it only on routes that do not
    personalize responses."""
    max_ttl: Duration = 0
    """The most that any answer is fresh; 0: no bound."""
    stale_while_revalidate: Duration = 0
    """So long past its time an answer is used while one request brings a new one, unless the answer itself says how
    long (RFC 5861)."""
    stale_if_error: Duration = 0
    """So long past its time an answer is used when the target fails, unless the answer itself says."""
    keep: Duration = 600_000
    """So long past its time an answer is kept to be validated (304 instead of the whole)."""
    max_body: Annotated[Size, Field(ge=0, le=256 << 20)] = 1 << 20
    """Larger bodies are not stored. At most 256MB."""
    ignore_client: bool = False
    """true: clients' `Cache-Control` and `Pragma` are not for this cache."""
    store_set_cookie: bool = False
    """true: also answers with Set-Cookie are stored; everybody gets that cookie then."""
    collapse: bool = True
    """One request fetches what is not there, and others wait for it."""
    wait: Duration = 5_000
    """How long they wait before they ask the target themselves."""

    def policy(self, route_id: bytes) -> CachePolicy:
        return CachePolicy(
            route_id=route_id,
            default_ttl=self.default_ttl / 1000,
            heuristic_max=self.heuristic_max / 1000,
            ttl_max=self.max_ttl / 1000,
            stale_while_revalidate=self.stale_while_revalidate / 1000,
            stale_if_error=self.stale_if_error / 1000,
            keep=self.keep / 1000,
            ignore_client=self.ignore_client,
            store_cookies=self.store_set_cookie,
            ignore_cookies=self.ignore_cookies,
            collapse=self.collapse,
            wait=self.wait / 1000,
            item_max=self.max_body,
        )


RouteCacheOrTrue = Annotated[RouteCache, BeforeValidator(lambda value: {} if value is True else value)]


def check_cache(at: Path, cache: RouteCache | None, memory: int) -> Iterator[Finding]:
    if cache is not None and cache.max_body > memory // 8:
        yield at, f"max_body: an answer of {cache.max_body} bytes would take more than an eighth of cache.memory"
