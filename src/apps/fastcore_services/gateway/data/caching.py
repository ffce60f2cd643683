"""Sets up the shared response cache in a worker, and provides route IDs for cache keys, purging and statistics."""

import hashlib
import json
import logging
from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

from pydantic import BaseModel, SecretStr

from fastcore.proxy import Proxy
from fastcore.sharedcache import SharedCache
from fastcore.shm import Region, RegionError
from fastcore_services.gateway.config.model import Gateway, Route, Upstream

log = logging.getLogger("fastcore.gateway")

SECTION = "gateway.cache"
TAG_SLOTS = 1 << 18  # Takes 4 MB. Tags that hash to the same slot are purged together.
HEAD_BYTES = 64 << 10  # Space for the response headers in a cache entry.
SHARDS = 16
ITEM_MAX_BYTES = 1 << 30

# Route settings that are left out of the route's cache identity, because they do not affect the stored response.
# Response transforms run on every cache hit.
NOT_IN_ROUTE_ID = frozenset(
    {"name", "priority", "mirror", "timeouts", "limits", "rate_limits", "importance", "access_log", "retries"}
    | {"retry_any_method", "response_headers", "security_headers", "compress", "cors"}
)


def open_cache(settings: Gateway, region: Region, maybe_yield: Callable[[], None]) -> SharedCache | None:
    """Return the cache that all workers share, or None if no route caches or shared memory has no space for it.

    Raises:
        ValueError: The cache exists already, and a route's `max_body` exceeds the entry size that it was created with.
    """
    largest = 0
    for route in settings.routes:
        largest = max(largest, route.cache.max_body) if route.cache else largest
        maybe_yield()
    if not largest:
        return None
    memory = settings.cache.memory
    item = largest + HEAD_BYTES
    if SECTION in region.sections():
        cache = SharedCache(region, section=SECTION)
        if item > cache.item_max:
            raise ValueError(f"raising cache.max_body above {cache.item_max - HEAD_BYTES} bytes needs a restart")
        return cache
    shards = max(1, min(SHARDS, memory // (3 * item)))  # An entry must fit into half of a shard.
    # Allow larger entries than are needed now, so that a reload can raise `max_body`.
    item_max = max(item, min(memory // (3 * shards), ITEM_MAX_BYTES))
    try:
        return SharedCache(
            region, section=SECTION, capacity=memory, item_max=item_max, shards=shards, tag_slots=TAG_SLOTS
        )
    except ValueError:
        if SECTION not in region.sections():
            raise
        return SharedCache(region, section=SECTION)  # Another worker has just created it.
    except RegionError as error:
        log.error("cache: %s; response caching is disabled until the next restart", error)
        return None


def route_id(route: Route, upstream: Upstream, key_parameters: list[str]) -> bytes:
    """Return the route's part of its cache keys, which is the same in every worker and across reloads.

    It changes with the route's conditions, access rules, request transforms and cache settings, and with the addresses
    and TLS settings of its upstream. It also changes with `key_parameters`, the query parameters that hold API keys:
    purges ignore those, so they would miss entries that were tagged before the change.
    """
    route_settings = {name: value for name, value in route if name not in NOT_IN_ROUTE_ID}
    addresses = sorted(str(target.address) for target in upstream.targets)
    text = json.dumps([route_settings, addresses, upstream.tls, key_parameters], default=_unmasked, sort_keys=True)
    return hashlib.blake2b(text.encode(), digest_size=16).digest()


def _unmasked(value: object) -> object:
    """Convert a setting for JSON. Unlike model_dump, keep secrets, which may be all that tells two routes apart."""
    if isinstance(value, SecretStr):
        return value.get_secret_value()
    return dict(value) if isinstance(value, BaseModel) else str(value)


def purge(proxy: Proxy, selector: dict[str, str], soft: bool) -> None:
    """Invalidate cached responses in all workers; `soft` marks them stale instead.

    Args:
        selector: One of the keys "url", "prefix" and "tag" with its value. Empty selects everything.

    Raises:
        ValueError: The value is malformed, or everything is to be purged softly.
    """
    assert proxy.cache is not None
    for kind, text in selector.items():
        # Reject stray whitespace, because the purge would match no cache entry and still report success.
        if text != text.strip() or any(c in text for c in "\r\n"):
            raise ValueError(f"{kind} must not contain line breaks or begin or end with whitespace: {text!r}")
        proxy.purge_cache(kind, text if kind == "tag" else _with_ascii_host(text), soft=soft)
    if not selector:
        if soft:
            raise ValueError("soft purge is not supported for the whole cache; select entries or omit `soft`")
        proxy.cache.clear()


def _with_ascii_host(url: str) -> str:
    """Return `url` with an internationalized host name converted to ASCII (IDNA), as clients send it."""
    authority = urlsplit(url).netloc
    host, colon, port = authority.partition(":")
    return url if host.isascii() else url.replace(authority, host.encode("idna").decode() + colon + port, 1)


def statistics(cache: SharedCache) -> dict[str, Any]:
    """Return the cache's counters and size for the /cache endpoint."""
    stats = cache.stats()
    names = ("hits", "misses", "stored", "evictions", "expirations", "entries", "bytes", "capacity")
    return {name: getattr(stats, name) for name in names}
