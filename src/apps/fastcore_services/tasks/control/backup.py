"""The HTTP endpoint that streams a snapshot of the embedded store."""

import threading
import weakref

import falcon

from fastcore_services.common.control.openapi import Endpoint
from fastcore_services.tasks.control.store_access import StoreAccess
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.embedded.snapshot import Snapshot
from fastcore_services.tasks.store.interface import RejectedError, StoreUnavailableError

MEDIA_TYPE = "application/octet-stream"


class BackupViews:
    """The handler for `/backup`. One snapshot exists at a time, because each keeps obsolete files on the disk."""

    def __init__(self, access: StoreAccess):
        self._access = access
        self._creating = threading.Lock()
        self._snapshots: weakref.WeakSet[Snapshot] = weakref.WeakSet()
        # The method is POST so that the request is audited, and cannot be sent by another origin's web page.
        self.endpoints = (
            Endpoint(
                "/backup",
                "Stream a snapshot of the embedded store, with unmasked secrets, for `fastcore tasks backup`.",
                self.stream,
                method="POST",
                media_type=MEDIA_TYPE,
                schema={"type": "string", "format": "binary"},
                errors={409: "another backup is running, or the store is PostgreSQL"},
            ),
        )

    def stream(self, req: falcon.Request, resp: falcon.Response) -> None:
        store = self._access.server.store
        if not isinstance(store, EmbeddedStore):
            raise falcon.HTTPConflict(
                description="this broker stores its jobs in PostgreSQL; back them up with pg_dump"
            )
        is_streaming = any(not snapshot.is_closed for snapshot in self._snapshots)
        # The lock covers only the creation of a snapshot, during which it is not in `_snapshots` yet.
        if is_streaming or not self._creating.acquire(blocking=False):
            raise falcon.HTTPConflict(description="another backup of this broker is running; wait until it is done")
        try:
            snapshot = store.snapshot()
            self._snapshots.add(snapshot)
        except (OSError, RejectedError, StoreUnavailableError) as error:
            raise falcon.HTTPServiceUnavailable(description=f"cannot create a snapshot: {error}") from None
        finally:
            self._creating.release()
        resp.content_type = MEDIA_TYPE
        resp.content_length = snapshot.size
        resp.stream = snapshot
