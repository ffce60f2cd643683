"""Control plane endpoints for response cache statistics and purging."""

from typing import Annotated, Any, Protocol

import falcon
import msgspec
from msgspec import UNSET, UnsetType

from fastcore_services.common.control.audit import details
from fastcore_services.common.control.inputs import decode_body, one_of
from fastcore_services.common.control.openapi import Endpoint

NOT_SHARED = "purged on this gateway only; the others follow when Redis is available, unless this one stops before"
PURGE_USAGE = "the body must have exactly one of url, prefix, tag, all, and optionally soft"
Text = Annotated[str, msgspec.Meta(min_length=1)]


class Purge(msgspec.Struct, forbid_unknown_fields=True):
    """Selects all variants of a `url`, the URLs under a `prefix` that ends with /, a `tag` of Cache-Tag, or `all`.

    `soft` marks the entries as stale instead of removing them.
    """

    url: Text | UnsetType = UNSET
    prefix: Text | UnsetType = UNSET
    tag: Text | UnsetType = UNSET
    all: Annotated[bool, msgspec.Meta(extra_json_schema={"const": True})] | UnsetType = UNSET
    soft: bool = False


class CacheService(Protocol):
    """The data plane operations that the cache endpoints need."""

    def cache_statistics(self) -> dict[str, Any] | None:
        """Return the response cache's counters and size, or None if no route uses the cache."""
        ...

    def purge_cache(self, selector: dict[str, str], soft: bool) -> bool:
        """Purge cached responses, or mark them stale if `soft` is set. Return False if no route uses the cache.

        Args:
            selector: One of the keys "url", "prefix" and "tag" with its value. Empty selects everything.

        Raises:
            ValueError: The selector is invalid.
        """
        ...

    def share_purges(self) -> str | None:
        """Send the pending purges to Redis. Return "" on success, the reason for a failure, or None without Redis."""
        ...


class CacheViews:
    """Handlers for /cache and /cache/purge."""

    def __init__(self, service: CacheService):
        self._service = service
        self.endpoints = (
            Endpoint("/cache", "Show response cache statistics.", self.statistics),
            Endpoint(
                "/cache/purge",
                "Purge cached responses. This applies to all workers by the time the response is sent.",
                self.purge,
                responses={200: "purged", 202: NOT_SHARED},
                method="POST",
                body=Annotated[Purge, one_of("url", "prefix", "tag", "all")],
            ),
        )

    def statistics(self, req: falcon.Request, resp: falcon.Response) -> None:
        resp.media = self._service.cache_statistics() or {"enabled": False}

    def purge(self, req: falcon.Request, resp: falcon.Response) -> None:
        """Purge the responses that the body selects, record that in the audit entry, and tell the other gateways."""
        document = msgspec.to_builtins(decode_body(req, Purge))
        soft = document.pop("soft")
        kinds = [kind for kind, value in document.items() if value]
        if len(kinds) != 1:
            raise falcon.HTTPBadRequest(description=PURGE_USAGE)
        [kind] = kinds
        selector = {} if kind == "all" else {kind: document[kind]}
        details(req).update(selector or {"all": True}, soft=soft)
        try:
            has_cache = self._service.purge_cache(selector, soft)
        except ValueError as error:
            raise falcon.HTTPBadRequest(description=str(error)) from None
        if not has_cache:
            raise falcon.HTTPConflict(description="cannot purge: no route has a cache")
        resp.media = {"purged": kind, "soft": soft}
        failure = self._service.share_purges()
        if failure is not None:  # Without Redis, there are no other gateways to tell.
            resp.media["shared"] = not failure
            details(req)["shared"] = not failure
        if failure:
            resp.status = falcon.HTTP_202
            resp.media["detail"] = f"{NOT_SHARED}: {failure}"
