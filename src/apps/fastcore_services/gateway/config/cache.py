"""Response cache settings: the memory size and the policy of each route."""

from collections.abc import Iterator
from typing import Annotated

from pydantic import Field

from fastcore_services.common.config.base import Finding, Section, TrueAsDefaults
from fastcore_services.common.config.units import Duration, Size
from fastcore_services.common.config.yaml_source import Path


class Cache(Section):
    memory: Annotated[Size, Field(ge=1 << 20, le=1 << 42)] = 64 << 20
    """Size of the response cache, which all workers share. When it is full, entries that were not used recently are
    evicted. Changing it requires a restart.
    """
    shared: bool = False
    """Also store responses of up to 2MB in `redis`, and look there after a local miss. Purges reach all gateways even
    without this setting.
    """


class RouteCache(Section):
    default_ttl: Duration = 0
    """The lifetime of responses that do not declare one. Set it only with `per_user`, or on routes that do not
    personalize responses.
    """
    per_user: bool = False
    """Keep separate entries for each authenticated user. `default_ttl` then applies to their requests, and `private`
    responses are stored. The route must have `auth`.
    """
    ignore_cookies: bool = False
    """By default, requests with cookies bypass the cache unless the response declares a lifetime or is `public`. If
    true, they use the cache like other requests. Enable it only where cookies do not affect responses.
    """
    heuristic_max: Duration = 0
    """Enables heuristic freshness (RFC 9111, section 4.2.2): without a declared lifetime or `default_ttl`, a response
    is fresh for a tenth of the time since its Last-Modified, up to this limit. Set it only on routes that do not
    personalize responses."""
    stale_while_revalidate: Duration = 0
    """How long a stale response is served while it is refreshed in the background. The response's own directive takes
    precedence (RFC 5861).
    """
    stale_if_error: Duration = 0
    """How long a stale response is served if the upstream fails. The response's own directive takes precedence."""
    max_body: Annotated[Size, Field(ge=0, le=256 << 20)] = 1 << 20
    """Maximum size of a cached response body, up to 256MB."""
    ignore_client: bool = False
    """Ignore the `Cache-Control` and `Pragma` headers of requests."""
    store_set_cookie: bool = False
    """Also cache responses that have a Set-Cookie header. Every client then receives the same cookie."""
    wait: Duration = 5_000
    """After a miss, how long a request waits for the response to an identical one before it is forwarded too."""


RouteCacheOrTrue = Annotated[RouteCache, TrueAsDefaults]


def check_cache(at: Path, cache: RouteCache | None, memory: int) -> Iterator[Finding]:
    """Yield an error if the route's `max_body` is too large for a cache of `memory` bytes."""
    if cache is not None and cache.max_body > memory // 8:
        yield at, f"max_body ({cache.max_body} bytes) must not exceed an eighth of cache.memory"
