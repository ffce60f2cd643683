"""Sets up the shared response cache in a worker, and provides route IDs for cache keys, purging and statistics."""

import hashlib
import json
import logging
from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

from pydantic import BaseModel, SecretStr

from fastcore._internal.proxy import Proxy
from fastcore.sharedcache import SharedCache
from fastcore.shm import Region, RegionError
from fastcore_services.gateway.config.model import Gateway, Route, Upstream

log = logging.getLogger("fastcore.gateway")

SECTION = "gateway.cache"
# Size of the hash table for purging cached responses by tag (4 MB). Purging a tag also purges any other tag that hashes
# to the same slot.
TAG_SLOTS = 1 << 18
HEAD_BYTES = 64 << 10  # Space for the response headers in a cache entry.
SHARDS = 16
ITEM_MAX_BYTES = 1 << 30

# Route settings that `route_id` does not hash into the cache key, because they do not affect the stored response. This
# includes response transforms, which are applied after a response is read from the cache.
NOT_IN_ROUTE_ID = frozenset(
    {"name", "priority", "mirror", "timeouts", "limits", "rate_limits", "importance", "access_log", "retries"}
    | {
        "retry_any_method",
        "response_headers",
        "security_headers",
        "compress",
        "cors",
        "error_pages",
        "response_cookies",
    }
)


def open_cache(settings: Gateway, region: Region, maybe_yield: Callable[[], None]) -> SharedCache | None:
    """Return the cache that all workers share, or None if no route caches or shared memory has no space for it.

    Raises:
        ValueError: The cache exists already, and a route's `max_body` exceeds the entry size that it was created with.
    """
    largest_body = 0
    for route in settings.routes:
        if route.cache:
            largest_body = max(largest_body, route.cache.max_body)
        maybe_yield()
    if not largest_body:
        return None
    memory = settings.cache.memory
    entry_bytes = largest_body + HEAD_BYTES
    if SECTION in region.sections():
        cache = SharedCache(region, section=SECTION)
        if entry_bytes > cache.item_max:
            raise ValueError(f"raising cache.max_body above {cache.item_max - HEAD_BYTES} bytes needs a restart")
        return cache
    # Use fewer cache shards if responses can be large, because an entry must fit into half of one shard. A third
    # leaves a margin.
    shards = max(1, min(SHARDS, memory // (3 * entry_bytes)))
    # Allow larger entries than are needed now, so that a reload can raise `max_body`.
    item_max = max(entry_bytes, min(memory // (3 * shards), ITEM_MAX_BYTES))
    try:
        return SharedCache(
            region, section=SECTION, capacity=memory, item_max=item_max, shards=shards, tag_slots=TAG_SLOTS
        )
    except ValueError:
        if SECTION not in region.sections():
            raise
        # Another worker created the shared cache at the same time, so attach to that one.
        return SharedCache(region, section=SECTION)
    except RegionError as error:
        log.error(
            "cache: cannot allocate shared memory: %s; response caching is disabled until the next restart",
            error,
        )
        return None


def route_id(route: Route, upstream: Upstream, key_parameters: list[str]) -> bytes:
    """Return a hash of the route's settings for use in cache keys. It is the same in all workers and across reloads.

    Changing the route's conditions, access rules, request transforms or cache settings, or its upstream's addresses or
    TLS settings, changes the hash and so invalidates the route's cached responses.

    `key_parameters` names the query parameters that hold API keys. They are hashed too, because purging by URL ignores
    these parameters, and would not find responses that were cached under a different list.
    """
    route_settings = {name: value for name, value in route if name not in NOT_IN_ROUTE_ID}
    addresses = sorted(str(target.address) for target in upstream.targets)
    text = json.dumps([route_settings, addresses, upstream.tls, key_parameters], default=_unmasked, sort_keys=True)
    return hashlib.blake2b(text.encode(), digest_size=16).digest()


def _unmasked(value: object) -> object:
    """Convert a setting to a JSON-serializable value, without masking secrets.

    The result is hashed into cache keys, and two routes that differ only in a secret must not share cached responses.
    """
    if isinstance(value, SecretStr):
        return value.get_secret_value()
    return dict(value) if isinstance(value, BaseModel) else str(value)


def purge(proxy: Proxy, selector: dict[str, str], soft: bool) -> None:
    """Invalidate cached responses in all workers; `soft` marks them stale instead.

    Args:
        selector: One of the keys "url", "prefix" and "tag" with its value. Empty selects everything.

    Raises:
        ValueError: The selector's value is malformed, or `soft` is combined with an empty selector.
    """
    assert proxy.cache is not None
    for kind, text in selector.items():
        # Reject stray whitespace, because the purge would match no cache entry and still report success.
        if text != text.strip() or "\r" in text or "\n" in text:
            raise ValueError(f"{kind} must not contain line breaks or begin or end with whitespace: {text!r}")
        target = text if kind == "tag" else _with_ascii_host(text)
        proxy.purge_cache(kind, target, soft=soft)
    if not selector:
        if soft:
            raise ValueError("soft purge is not supported for the whole cache; select entries or omit `soft`")
        proxy.purge_cache("all", "")


def _with_ascii_host(url: str) -> str:
    """Return `url` with an internationalized host name converted to ASCII (IDNA), as clients send it."""
    authority = urlsplit(url).netloc
    host, colon, port = authority.partition(":")
    if host.isascii():
        return url
    ascii_host = host.encode("idna").decode()
    return url.replace(authority, ascii_host + colon + port, 1)


def statistics(cache: SharedCache) -> dict[str, Any]:
    """Return the cache's counters and size for the /cache endpoint."""
    stats = cache.stats()
    names = ("hits", "misses", "stored", "evictions", "expirations", "entries", "bytes", "capacity")
    return {name: getattr(stats, name) for name in names}
