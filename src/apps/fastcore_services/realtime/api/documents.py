"""What your backend does with the documents of live collaboration, as one more editor."""

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING

from msgspec import Struct

from fastcore_services.realtime.api.methods import Method
from fastcore_services.realtime.collab.document_cache import UnreadableDocumentError
from fastcore_services.realtime.collab.log_sync import SyncFailedError
from fastcore_services.realtime.collab.store import Full
from fastcore_services.realtime.core.codes import INTERNAL, LIMIT_EXCEEDED, ErrorCode, Refused
from fastcore_services.realtime.core.messages import encode

if TYPE_CHECKING:
    from fastcore_services.realtime.collab.room_manager import Rooms

LISTED_MAX = 10_000


class Listing(Struct, frozen=True):
    """Documents whose names begin with `prefix`, in order, from behind the name `after`."""

    prefix: str = ""
    after: str = ""
    limit: int = 1_000


class Room(Struct, frozen=True):
    room: str


class Update(Struct, frozen=True):
    """update: of Yjs, version 1, in base64."""

    room: str
    update: bytes


class Documents:
    def __init__(self, rooms: "Rooms"):
        self._rooms = rooms
        self.table = {
            "collab_list": Method("Documents that are kept.", Listing, self.listing),
            "collab_read": Method("A document as one update of Yjs, in base64.", Room, self.read),
            "collab_write": Method("Merge an update into a document; its editors see it at once.", Update, self.write),
            "collab_remove": Method("Send its editors away and forget the document.", Room, self.remove),
        }

    def listing(self, request: Listing) -> bytes:
        limit = max(0, min(request.limit, LISTED_MAX))
        found = self._rooms.documents.listing(request.prefix, request.after, limit)
        return encode({"rooms": [{"room": name, "bytes": size, "used": used} for name, size, used in found]})

    def read(self, request: Room) -> bytes:
        with _api_errors():
            return encode({"update": self._rooms.documents.diff(request.room, b"\0")[1]})

    def write(self, request: Update) -> bytes:
        with _api_errors():
            self._rooms.documents.write(self._rooms.gate.room(request.room.encode()), request.update)
            self._rooms.documents.log_sync.sync()
        return b"{}"

    def remove(self, request: Room) -> bytes:
        with _api_errors():
            self._rooms.remove(request.room)
            self._rooms.documents.log_sync.sync()
        return b"{}"


@contextlib.contextmanager
def _api_errors() -> Iterator[None]:
    try:
        yield
    except Full as error:
        raise Refused(ErrorCode(LIMIT_EXCEEDED.code, str(error))) from None
    except (UnreadableDocumentError, SyncFailedError) as error:
        raise Refused(ErrorCode(INTERNAL.code, str(error))) from None
