# Per-route settings of the response cache (fc/proxy/freshness.h).

@dataclass(frozen=True)
class CachePolicy:
    """Response caching settings of a route. Durations are in seconds.

    Attributes:
        route_id: 16 bytes that are part of every cache key. Routes share entries only if their IDs are equal.
        default_ttl: Lifetime of responses without an explicit one.
        heuristic_max: Maximum lifetime derived from Last-Modified (RFC 9111, section 4.2.2).
        stale_while_revalidate: Default for responses without that directive (RFC 5861).
        stale_if_error: Default for responses without that directive (RFC 5861).
        ignore_client: Ignore Cache-Control in requests.
        store_cookies: Allow storing responses with Set-Cookie.
        ignore_cookies: Use responses without an explicit lifetime even for requests with cookies.
        per_user: Keep separate entries for each authenticated user, and store private responses in them.
        wait: How long a request waits for another one to fetch the same response.
        item_max: Maximum body size in bytes.
    """

    route_id: bytes
    default_ttl: float = 0.0
    heuristic_max: float = 0.0
    stale_while_revalidate: float = 0.0
    stale_if_error: float = 0.0
    ignore_client: bool = False
    store_cookies: bool = False
    ignore_cookies: bool = False
    per_user: bool = False
    wait: float = 5.0
    item_max: int = 1 << 20


cdef dict PURGE_KINDS = {"url": FC_PURGE_URL, "prefix": FC_PURGE_PREFIX, "tag": FC_PURGE_TAG, "all": FC_PURGE_ALL}


cdef int fill_policy(fc_cache_policy *p, object spec) except -1:
    cdef bytes route_id = spec.route_id
    if len(route_id) != sizeof(p.route_id):
        raise ValueError(f"CachePolicy.route_id must have 16 bytes, not {len(route_id)}")
    memcpy(p.route_id, PyBytes_AS_STRING(route_id), sizeof(p.route_id))
    p.default_ttl_s = _count(int(spec.default_ttl), "default_ttl")
    p.heuristic_max_s = _count(int(spec.heuristic_max), "heuristic_max")
    p.while_revalidate_s = _count(int(spec.stale_while_revalidate), "stale_while_revalidate")
    p.if_error_s = _count(int(spec.stale_if_error), "stale_if_error")
    p.ignore_client = spec.ignore_client
    p.store_cookies = spec.store_cookies
    p.ignore_cookies = spec.ignore_cookies
    p.per_user = spec.per_user
    p.wait_ms = _ms(spec.wait, "wait")
    p.item_max = spec.item_max
    return 0
