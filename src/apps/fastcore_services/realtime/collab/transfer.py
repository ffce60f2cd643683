"""Copies documents from one store to another."""

from collections.abc import Iterator

from fastcore._internal.yjs import MalformedError
from fastcore_services.realtime.collab.compaction import UnreadableDocumentError
from fastcore_services.realtime.collab.document_cache import DELETION_HEADROOM, DocumentCache
from fastcore_services.realtime.collab.store.base import StorageLimitError, Store
from fastcore_services.realtime.config.collab import Collab

PAGE_ROOMS = 1_000


def copy_documents(source: Store, destination: Store, settings: Collab) -> Iterator[tuple[str, Exception | None]]:
    """Merge each document of `source` into `destination`, and yield its name and the error that prevented that, if any.

    A copy is an ordinary write. Repeating it therefore changes nothing, servers can use the destination meanwhile, and
    the copies that several nodes have of one room are merged.

    Raises:
        StoreUnavailableError: The database cannot be used.
    """
    # Deletions can have taken a stored document beyond its size limit.
    limits = settings.limits.model_copy(update={"document": DELETION_HEADROOM * settings.limits.document})
    reader = DocumentCache(settings, source)
    writer = DocumentCache(settings.model_copy(update={"limits": limits}), destination)
    after = ""
    while page := source.listing(prefix="", after=after, limit=PAGE_ROOMS):
        for name, _, _ in page:
            try:
                writer.write(name, *reader.export(name))
            except (MalformedError, StorageLimitError, UnreadableDocumentError) as error:
                yield name, error
            else:
                yield name, None
        after, _, _ = page[-1]
    writer.wait()
