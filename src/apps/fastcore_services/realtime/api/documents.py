"""Server API methods that list, read, write and remove collaborative Yjs documents."""

import contextlib
from collections.abc import Iterator

from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.realtime.api.methods import Method
from fastcore_services.realtime.api.requests import Request
from fastcore_services.realtime.collab.compaction import UnreadableDocumentError
from fastcore_services.realtime.collab.room_manager import RoomManager
from fastcore_services.realtime.collab.store.base import StorageLimitError
from fastcore_services.realtime.collab.store.log_sync import SyncFailedError
from fastcore_services.realtime.core.codes import INTERNAL, LIMIT_EXCEEDED, CommandError, ErrorCode
from fastcore_services.realtime.core.messages import encode

LISTED_MAX = 10_000


class ListRequest(Request, frozen=True):
    """Lists the documents whose names start with `prefix`, in name order, starting after the name `after`."""

    prefix: str = ""
    after: str = ""
    limit: int = 1_000


class RoomRequest(Request, frozen=True):
    """The request body of `collab_read` and `collab_remove`."""

    room: str


class WriteRequest(Request, frozen=True):
    """A write to a document. `update` is a Yjs update (format version 1), base64-encoded in JSON."""

    room: str
    update: bytes


class Documents:
    """Implements the `collab_*` methods of the server API. `table` maps each method name to its handler."""

    def __init__(self, rooms: RoomManager):
        self._rooms = rooms
        self.table = {
            "collab_list": Method("List the stored documents.", ListRequest, self.listing),
            "collab_read": Method("Return a document as one base64-encoded Yjs update.", RoomRequest, self.read),
            "collab_write": Method(
                "Apply an update to a document and relay it to the connected editors.", WriteRequest, self.write
            ),
            "collab_remove": Method(
                "Disconnect a document's editors and delete the document.", RoomRequest, self.remove
            ),
        }

    def listing(self, request: ListRequest) -> bytes:
        limit = max(0, min(request.limit, LISTED_MAX))
        with _api_errors():
            found = self._rooms.documents.store.listing(request.prefix, request.after, limit)
        return encode({"rooms": [{"room": name, "bytes": size, "used": used} for name, size, used in found]})

    def read(self, request: RoomRequest) -> bytes:
        with _api_errors():
            return encode({"update": self._rooms.documents.diff(request.room, b"\0")[1]})

    def write(self, request: WriteRequest) -> bytes:
        with _api_errors():
            self._rooms.documents.write(self._rooms.authorizer.parse_room_name(request.room.encode()), request.update)
            self._rooms.documents.store.sync()
        return b"{}"

    def remove(self, request: RoomRequest) -> bytes:
        with _api_errors():
            self._rooms.remove(request.room)
            self._rooms.documents.store.sync()
        return b"{}"


@contextlib.contextmanager
def _api_errors() -> Iterator[None]:
    """Translate the errors of the document store into error replies of the server API."""
    try:
        yield
    except StorageLimitError as error:
        raise CommandError(ErrorCode(LIMIT_EXCEEDED.code, str(error))) from None
    except (UnreadableDocumentError, SyncFailedError) as error:
        raise CommandError(ErrorCode(INTERNAL.code, str(error))) from None
    except StoreUnavailableError:
        message = "the document store is unavailable; see the server log"
        raise CommandError(ErrorCode(INTERNAL.code, message, temporary=True)) from None
