"""Compaction of a document into one update, the snapshot.

Compaction makes only the three changes that every Yjs client also makes to its own copy, and never re-encodes a value:

- Deleted content becomes a tombstone with the same ID and position.
- The content of a deleted shared type becomes a range of garbage-collected clocks.
- A struct that was inserted directly after the same client's previous struct is joined to it. Splitting the result
  gives back the two original headers.
"""

from typing import NamedTuple

from fastcore_services.common.runtime.time_slice import checkpoint
from fastcore_services.realtime.collab import delete_set
from fastcore_services.realtime.collab.document import Document, History
from fastcore_services.realtime.collab.protocol import MalformedError, Reader
from fastcore_services.realtime.collab.structs import (
    ANY,
    DELETED,
    GC,
    JSON,
    STRING,
    TYPE,
    Header,
    encode_struct,
    read_header,
    slice_content,
)
from fastcore_services.realtime.collab.update import Run, encode_update


class Compacted(NamedTuple):
    """The result of compaction: a snapshot, and the updates that still wait for their dependencies."""

    snapshot: bytes
    pending: list[bytes]
    document: Document
    """The document that results from loading the snapshot and the pending updates."""


def compact(document: Document, size_max: int) -> Compacted:
    """Encode `document` as a snapshot in which tombstones replace the deleted content, and verify that it loads.

    Args:
        size_max: If the snapshot exceeds this many bytes, the document is encoded with its deleted content instead.
            That can be smaller, because a tombstone can take more space than the content that it replaces.

    Raises:
        MalformedError: The snapshot does not load, or its state vector or delete set differs from the document's.
    """
    sections = {
        client: _compact_history(document, history).section(0) for client, history in document.histories.items()
    }
    snapshot = encode_update(sections, document.deleted)
    if len(snapshot) > size_max:
        snapshot = document.diff({})
    loaded, pending = Document(), sorted(document.pending)
    for update in (snapshot, *pending):
        loaded.load(update)
    if loaded.state_vector() != document.state_vector() or loaded.deleted != document.deleted:
        raise MalformedError(
            "compaction check failed: the new snapshot differs from the document that it was made from, so it "
            "is discarded"
        )
    return Compacted(snapshot, pending, loaded)


def _compact_history(document: Document, history: History) -> Run:
    client, deleted = history.client, document.deleted.get(history.client, ())
    # The children of a deleted Yjs container (map, array or text) can normally be dropped. Keep them if any struct's
    # container is ambiguous, because clients may show that struct in a container that still exists.
    collects_types = not document.has_ambiguous_parents
    writer = _RunWriter(client)
    for index in range(len(history.clocks) - 1):
        checkpoint()
        start, end = history.clocks[index], history.clocks[index + 1]
        reader = Reader(history.struct(index))
        header = read_header(reader)
        if header.kind == GC or (collects_types and document.is_in_deleted_type(history, index)):
            writer.add(Header(GC), end, b"")
            continue
        payload = slice_content(reader, header.kind)
        for part_start, part_end, is_deleted in delete_set.partition(deleted, start, end):
            part = header if part_start == start else header.continued_after((client, part_start - 1))
            if is_deleted and (collects_types or header.kind != TYPE):
                writer.add(part._replace(kind=DELETED), part_end, b"")
            else:
                writer.add(part, part_end, payload(part_start - start, part_end - start))
    return writer.finish()


class _RunWriter:
    """Builds the sequence of one client's Yjs structs from clock 0, merging adjacent structs where that is lossless."""

    def __init__(self, client: int):
        self._run = Run(client)
        self._header: Header | None = None
        self._payload = bytearray()
        self._end = 0

    def add(self, header: Header, end: int, payload: bytes) -> None:
        if not self._continues(header):
            self.finish()
            self._header, self._payload = header, bytearray()
        self._payload += payload
        self._end = end

    def finish(self) -> Run:
        if self._header is not None:
            self._run.append(encode_struct(self._header, self._end - self._run.end, bytes(self._payload)), self._end)
        return self._run

    def _continues(self, header: Header) -> bool:
        return (
            self._header is not None
            and header.kind in (GC, DELETED, STRING, ANY, JSON)
            and header == self._header.continued_after((self._run.client, self._end - 1))
        )
