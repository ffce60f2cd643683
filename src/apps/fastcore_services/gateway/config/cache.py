"""Response cache settings: the memory size and the policy of each route."""

from collections.abc import Iterator
from typing import Annotated, Any, ClassVar

from pydantic import BeforeValidator, Field, TypeAdapter

from fastcore_services.common.config.base import FieldToken, Finding, Listed, Section, TrueAsDefaults
from fastcore_services.common.config.units import Duration, Size
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.gateway.config.health import Status

_DURATION = TypeAdapter(Duration)


class Cache(Section):
    memory: Annotated[Size, Field(ge=1 << 20, le=1 << 42)] = 64 << 20
    """Size of the response cache, which all workers share. When it is full, entries that were not used recently are
    evicted. Changing it requires a restart.
    """
    shared: bool = False
    """Also store responses of up to 2MB in `redis`, and look there after a local miss. Purges reach all gateways even
    without this setting.
    """


def _by_status(value: Any) -> Any:
    if isinstance(value, dict):
        return value
    return dict.fromkeys(("200", "203", "204", "301", "308"), value) if _DURATION.validate_python(value) else {}


class RouteCache(Section):
    default_ttl: Annotated[dict[Status, Duration], BeforeValidator(_by_status)] = {}
    """The lifetime of responses that do not declare one, by status or class, as in `{200: 1h, 404: 1m}`. A single
    duration applies to 200, 203, 204, 301 and 308. Set it only with `per_user`, or on routes that do not personalize
    responses.
    """
    override: bool = False
    """Let `default_ttl` replace the upstream's `Cache-Control` and `Expires`, even `private` and `no-store`. Requests
    with credentials or cookies still bypass the cache. Clients receive the original headers.
    """
    session_cookies: Annotated[tuple[FieldToken, ...], Listed, Field(max_length=64)] = ()
    """The cookies that identify a user, such as `sessionid` or `wordpress_logged_in_*`. Requests with one of them
    bypass the cache, and other cookies are ignored.
    """
    key_headers: Annotated[tuple[FieldToken, ...], Listed, Field(max_length=16)] = ()
    """Request headers, such as `Accept`, to add to the cache key, as if every response named them in `Vary`."""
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
    # After a miss, a request waits this long for the response to an identical one before it is forwarded too.
    WAIT_SECONDS: ClassVar[float] = 5.0


RouteCacheOrTrue = Annotated[RouteCache, TrueAsDefaults]


def check_cache(at: Path, cache: RouteCache | None, memory: int) -> Iterator[Finding]:
    """Yield an error if the route's `max_body` is too large for a cache of `memory` bytes."""
    if cache is not None and cache.override and not cache.default_ttl:
        yield (*at, "override"), "override needs default_ttl, which replaces the upstream's lifetime"
    if cache is not None and cache.max_body > memory // 8:
        yield at, f"max_body ({cache.max_body} bytes) must not exceed an eighth of cache.memory"
