"""Stores batches of events, and tells the streams' readers."""

import logging
import secrets
import time

from fastcore_services.common.runtime.time_slice import in_chunks
from fastcore_services.realtime.config.streams import Streams
from fastcore_services.realtime.core import stream_log
from fastcore_services.realtime.core.stream_log import VERSION_BYTES, Batch, Receipt
from fastcore_services.realtime.engine.base import EngineError
from fastcore_services.realtime.engine.streams import Change, StreamStore
from fastcore_services.realtime.metrics import RealtimeMetrics
from fastcore_services.realtime.streams.updates import encode_update, updates_channel

log = logging.getLogger("fastcore.realtime")

CHUNK_BATCHES = 128  # Readers are served between the chunks of a request.
CONFLICTS_MAX = 5  # Only a repeated request or a writer that is being replaced causes a conflict.


class StreamWriter:
    """Applies batches optimistically: if another worker has changed a stream meanwhile, it starts over."""

    def __init__(self, store: StreamStore, settings: Streams, metrics: RealtimeMetrics):
        self._store = store
        self._settings = settings
        self._metrics = metrics

    def write(self, batches: list[Batch]) -> list[Receipt]:
        """Apply the batches, those of each stream in order. Raises EngineError, after which some may be applied."""
        receipts = []
        for chunk in in_chunks(batches, CHUNK_BATCHES):
            receipts += self._write_chunk(chunk)
        return receipts

    def _write_chunk(self, batches: list[Batch]) -> list[Receipt]:
        receipts: dict[int, Receipt] = {}
        conflicts = 0
        while len(receipts) < len(batches):
            # Each round takes the first unfinished batch of every stream.
            indexes: dict[str, int] = {}
            for index, batch in enumerate(batches):
                if index not in receipts:
                    indexes.setdefault(batch.key, index)
            written = self._write_once({key: batches[index] for key, index in indexes.items()})
            for key, receipt in written.items():
                receipts[indexes[key]] = receipt
            conflicts += len(written) < len(indexes)
            if conflicts > CONFLICTS_MAX:
                raise EngineError("too many other requests are writing to the same stream")
        return [receipts[index] for index in range(len(batches))]

    def _write_once(self, batches: dict[str, Batch]) -> dict[str, Receipt]:
        """Apply one batch to each stream. The result lacks the streams that another request has changed meanwhile."""
        receipts = {}
        changes = []
        newly_full = set()
        records = self._store.load(list(batches))
        now = time.time()
        new_epoch = secrets.token_hex(4)
        new_version = secrets.token_bytes(VERSION_BYTES)
        for (key, batch), record in zip(batches.items(), records, strict=True):
            state = stream_log.decode_record(record, now)
            was_full = state is not None and state.is_full
            receipts[key], append = stream_log.apply_batch(state, batch, new_epoch, self._settings.max_bytes)
            if append is None:
                continue
            if append.state.is_full and not was_full:
                newly_full.add(key)
            append.state.expires_at = now + self._settings.keep / 1000
            version = b"" if record is None else record[:VERSION_BYTES]
            changes.append(Change(key, version, stream_log.encode_record(append.state, new_version), append))
        updates = []
        written_bytes = 0
        for change, is_applied in zip(changes, self._store.commit(changes), strict=True):
            if is_applied:
                updates.append((updates_channel(change.key), encode_update(change.append)))
                written_bytes += len(change.append.events)
            else:
                del receipts[change.key]
        self._store.notify(updates)
        self._metrics.stream_bytes.inc(written_bytes)
        for key in newly_full & receipts.keys():
            self._metrics.full_streams.inc()
            log.warning("the stream %r has reached streams.max_bytes, so its further events are dropped", key)
        return receipts
