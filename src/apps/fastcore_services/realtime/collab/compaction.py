"""Loading of a stored document, and its compaction into a snapshot. Both yield to the event loop."""

from fastcore._internal.yjs import Document, MalformedError, set_checkpoint
from fastcore_services.common.runtime.time_slice import checkpoint
from fastcore_services.realtime.collab.store.base import Log

set_checkpoint(checkpoint)


class UnreadableDocumentError(Exception):
    """A room's document cannot be loaded, because the Yjs data stored for it is invalid."""


def load(room: str, stored: Log, document: Document) -> Document:
    """Add `stored` to `document`, and return that. After UnreadableDocumentError, discard the document."""
    try:
        for data in (stored.snapshot or b"", *stored.updates):
            document.load(data)
    except MalformedError as error:
        raise UnreadableDocumentError(
            f"the stored document of room {room!r} is invalid and was left unchanged: {error}. To replace it, call "
            "collab_remove, then collab_write with an editor's copy"
        ) from None
    return document


def compact(room: str, stored: Log, size_max: int) -> tuple[bytes, Document]:
    """Return a snapshot of the whole document `stored`, and the document that results from loading the snapshot.

    Raises:
        UnreadableDocumentError: `stored` is invalid.
        MalformedError: The snapshot does not load, or has another state vector or delete set than the document.
    """
    document = load(room, stored, Document())
    snapshot = document.snapshot(size_max)
    summary = document.summary()
    document = Document()
    document.load(snapshot)
    if document.summary() != summary:
        raise MalformedError("the new snapshot differs from the document that it was made from")
    return snapshot, document
