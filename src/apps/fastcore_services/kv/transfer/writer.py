"""Writes the keys of a restore or an import, so that neither a retry nor a second run applies a request twice.

The key MARKER exists while a transfer is incomplete. Its value names the source, the last write, and the position in
the source's replication stream, if any. It also records whether the user was told that it is safe to switch.

A command can fail although its transaction commits, so a lost reply never counts as a success.

A stalled node could run the requests of an abandoned connection much later. Such connections are fenced off:

* Without shards, they may be on any node behind a load balancer. Each write is a transaction that watches and rewrites
  the marker, so it fails if another has committed since it began.
* With shards, a transaction cannot span slots, but only a slot's leader accepts writes, and all requests are
  idempotent. Each new connection to a node closes the earlier ones.
"""

import contextlib
import itertools
import re
import secrets
import sys
import time
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from fastcore._internal.kvtransfer import MARKER, Batch, Batcher, LargeValue
from fastcore.hashing import crc16_slot
from fastcore.resp import ReplyError, RequestReader, pack
from fastcore_services.kv.transfer.client import RETRYABLE_ERRORS, Connection, StoreClient

MARKER_SLOT = crc16_slot(MARKER)
PARTS_PREFIX = b"fastcore:parts:"
PARTS_TTL_MS = 3_600_000
SAFE_SUFFIX = "-safe"
CLIENT_NAME = b"fastcore-restore"
BATCH_BYTES = 512 << 10
VALUE_BYTES_MAX = 64 << 20
"""A larger value is uploaded in parts."""
EVICTION_CHECK_SECONDS = 1.0


class TransferError(OSError):
    """The transfer cannot continue. The message says why, and what to do."""


def describe_key(db: int, name: bytes) -> str:
    """Return a printable, possibly shortened name of a key, with its database."""
    return f"{repr(name[:100])[1:]}{'...' * (len(name) > 100)} (database {db})"


def create_request_reader() -> RequestReader:
    return RequestReader(max_arguments=1 << 30, max_request_bytes=(1 << 31) - 1)


def join_requests(requests: Sequence[bytes], db: int = 0) -> Batch:
    return Batch(db, len(requests), b"".join(requests))


def read_marker(store: StoreClient) -> bytes | None:
    """Return the value of MARKER, or None if the store has no unfinished transfer."""
    marker: bytes | None = store.execute(MARKER_SLOT, "GET", MARKER)
    return marker


class Marker(NamedTuple):
    source_id: str
    position: str
    was_safe: bool
    """Whether the user may have switched to the store, which may then have writes that exist nowhere else."""


def parse_marker(marker: bytes) -> Marker:
    """Parse a value of MARKER, which has the form "SOURCE_ID NONCE[-safe] POSITION"."""
    source_id, _, rest = marker.decode(errors="replace").partition(" ")
    nonce, _, position = rest.partition(" ")
    return Marker(source_id, position, was_safe=nonce.endswith(SAFE_SUFFIX))


class Writer:
    """One run of a transfer, which owns the store from its first `commit`. The methods raise OSError or ReplyError.

    Args:
        source_id: Identifies the backup or the Redis. It has no spaces.
        pause_ms: If not 0, each write keeps keys from expiring for so long. The marker expires when that pause ends.
    """

    def __init__(self, store: StoreClient, source_id: str, pause_ms: int = 0):
        self.store = store
        self._source_id = source_id
        self._pause_ms = pause_ms
        store.prepare_connections(self._prepare)
        limit = 16 << 20  # The assumed maximum size of one argument, if the store does not reveal it.
        with contextlib.suppress(ReplyError):  # The user may not be allowed to run CONFIG.
            limit = int(store.execute(0, "CONFIG", "GET", "proto-max-bulk-len")[1])
        self.batch_bytes = min(BATCH_BYTES, limit // 4)
        self._value_bytes = min(VALUE_BYTES_MAX, limit // 2) if store.is_fastcore() else sys.maxsize
        self._evicted_before: dict[str, int] = {}
        self._checked_at = -float("inf")
        self.committed_at = -float("inf")
        self._replace = True
        self.skipped = 0
        """The number of keys that were left out because they exist."""
        # To resume a transfer, take over its marker with an empty commit. That fails if the interrupted run's last
        # transaction commits just now, so read the marker and try a second time.
        for _ in range(2):
            self._marker = read_marker(store)
            found = parse_marker(self._marker or b"")
            self.is_resumed = found.source_id == source_id
            self.position = found.position if self.is_resumed else ""
            self.was_safe = self.is_resumed and found.was_safe
            with contextlib.suppress(TransferError):
                if self.is_resumed:
                    self.commit()
                break
        self.is_taken = self._marker is not None and not self.is_resumed

    def _prepare(self, connection: Connection) -> None:
        """Give a new connection the strongest consistency and, with shards, close the transfer's earlier ones."""
        # With a weaker level, an acknowledged write could be lost, and the transfer would not repeat it. The error is
        # ignored, because Redis and nodes without a log reject this command.
        with contextlib.suppress(ReplyError):
            connection.execute("CONSISTENCY", "READ", "linearizable", "WRITE", "flushed")
        if self.store.is_sharded:
            # A write that is still in flight on an earlier connection must not arrive after those of this one.
            own_client_pattern = rb"(?m)^id=(\d+) .* name=%b " % CLIENT_NAME
            for client_id in re.findall(own_client_pattern, connection.execute("CLIENT", "LIST")):
                connection.execute("CLIENT", "KILL", "ID", client_id)
            connection.execute("CLIENT", "SETNAME", CLIENT_NAME)

    def create_batcher(self, databases: dict[int, int] | None = None, replace: bool = True) -> Batcher:
        """Return a Batcher whose batches fit the store's limits."""
        self._replace = replace
        return Batcher(self.batch_bytes, self._value_bytes, databases, replace)

    def write(self, batch: Batch | LargeValue) -> None:
        """Run idempotent requests, or write a large value. Each key appears completely or not at all."""
        if isinstance(batch, LargeValue):
            self._write_in_parts(*batch)
        elif self.store.is_sharded:
            # A transaction cannot span shards. The empty commit only checks that this run still owns the marker.
            self.commit()
            commands = create_request_reader().feed(batch.requests)
            # The key follows the command's name.
            requests = [(crc16_slot(words[1]), pack(*words)) for words in commands]
            self._check_replies(batch, self.store.pipeline(requests))
        else:
            while not self.commit(batch):
                pass

    def delete(self, db: int, names: Iterable[bytes]) -> None:
        """Delete keys of the database `db`."""
        requests = []
        size = 0
        for name in names:
            requests.append(pack("DEL", name))
            size += len(requests[-1])
            if size >= self.batch_bytes:
                self.write(join_requests(requests, db))
                requests = []
                size = 0
        if requests:
            self.write(join_requests(requests, db))

    def flush(self) -> None:
        """Delete all keys but the marker, and all function libraries."""
        if not self.store.is_sharded:
            self.write(join_requests([pack("FLUSHALL"), pack("FUNCTION", "FLUSH")]))
            return
        self.store.execute_on_leaders("FUNCTION", "FLUSH")
        self.store.execute_on_leaders("FLUSHALL")
        self.store.execute(MARKER_SLOT, "DEL", MARKER)  # FLUSHALL may have missed its shard.
        self._marker = None
        self.commit()

    def _write_in_parts(self, db: int, key: bytes, expires_ms: int, payload: bytes) -> None:
        """Upload a value that is too large for one request to a temporary list in its slot, and restore it from it."""
        slot = crc16_slot(key)
        part_bytes = self._value_bytes // 2
        # Try numbered names until one hashes to the key's slot, because RESTOREFROM uses both keys.
        names = (PARTS_PREFIX + b"%d" % number for number in itertools.count())
        parts_key = next(name for name in names if crc16_slot(name) == slot)
        self.write(join_requests([pack("DEL", parts_key)], db))
        for number, start in enumerate(range(0, len(payload), part_bytes)):
            # LTRIM removes the second copy of a part that was sent to a shard again.
            push = pack("RPUSH", parts_key, payload[start : start + part_bytes])
            trim = pack("LTRIM", parts_key, 0, number)
            self.write(join_requests([push, trim, pack("PEXPIRE", parts_key, PARTS_TTL_MS)], db))
        flags = ["ABSTTL", "REPLACE"] if self._replace else ["ABSTTL"]
        restore = pack("RESTOREFROM", key, expires_ms, parts_key, *flags)
        self.write(join_requests([restore], db))
        # The parts remain if the key exists and is kept. They must outlive any failed attempt to restore it.
        self.write(join_requests([pack("DEL", parts_key)], db))

    def commit(self, batch: Batch | None = None, position: str | None = None) -> bool:
        """Run `batch` exactly once, in a transaction that also stores `position` unless that is None.

        Return False if the transaction has committed but its reply was lost, so that a request may have failed.
        """
        if time.monotonic() > self._checked_at + EVICTION_CHECK_SECONDS:
            self.store.run_on_leaders(self._check_evictions)
        self.position = self.position if position is None else position
        # The random nonce makes each marker unique, so that a retry can tell whether this transaction has committed.
        nonce = secrets.token_hex(8)
        suffix = SAFE_SUFFIX if self.was_safe else ""
        marker = f"{self._source_id} {nonce}{suffix} {self.position}".encode()
        tail = [pack("SET", MARKER, marker)]
        if self._pause_ms:  # Renew the pause of key expiry. The marker expires when the pause ends.
            tail = [pack("SET", MARKER, marker, "PX", self._pause_ms), pack("PAUSEEXPIRY", self._pause_ms)]
        return self._transact(batch or join_requests([]), tail, marker)

    def record_safe(self) -> None:
        """Store durably that the user may switch to the store from now on. All later markers say so too."""
        if not self.was_safe:
            self.was_safe = True
            self.commit()

    def finish(self, requests: Sequence[bytes] = ()) -> None:
        """Run `requests`, which are idempotent and have no keys, and mark the transfer as complete.

        Both happen atomically, because the requests may change the credentials that a second run needs.
        """
        self.store.run_on_leaders(self._check_evictions)
        tail = [pack("DEL", MARKER)]
        if self._pause_ms:
            tail.append(pack("PAUSEEXPIRY", 0))  # A pause of 0 resumes key expiry.
        while not self._transact(join_requests(requests), tail, marker=None):
            pass

    def _transact(self, batch: Batch, tail: list[bytes], marker: bytes | None) -> bool:
        """Run `batch`, and then `tail`, which must give the marker the value `marker`. Return as `commit` does."""
        is_sent = False

        def attempt(connection: Connection) -> list[Any] | None:
            nonlocal is_sent
            connection.send(pack("WATCH", MARKER) + pack("GET", MARKER))
            connection.read_result()
            found = connection.read_result()
            if is_sent and found == marker:  # Only the reply to the previous attempt was lost.
                return None
            self._check_owner(found)
            is_sent = True
            head = pack("MULTI") + pack("SELECT", batch.db)
            connection.send(b"".join([head, batch.requests, pack("SELECT", 0), *tail, pack("EXEC")]))
            # The four other replies are those to MULTI, the two SELECTs and EXEC.
            *queued, replies = connection.read_replies(batch.size + len(tail) + 4)
            if replies is None:
                raise ConnectionAbortedError("a transaction of another connection has committed first")
            if isinstance(replies, ReplyError):
                self._check_replies(batch, queued[2:])  # The batch's replies follow those to MULTI and SELECT.
                raise replies
            return list(replies[1:])  # The first result is that of SELECT.

        replies = self.store.run(MARKER_SLOT, attempt)
        self._marker = marker
        self.committed_at = time.monotonic()
        if replies is None:
            return batch.size == 0
        self._check_replies(batch, replies)
        return True

    def _check_replies(self, batch: Batch, replies: list[Any]) -> None:
        """Raise the first error. If it belongs to a request of `batch`, name that request's key."""
        if ReplyError not in map(type, replies):
            return
        db = batch.db
        # Parse the batch again to pair each reply with its request. `words` is None for the replies after the batch.
        for words, reply in itertools.zip_longest(create_request_reader().feed(batch.requests), replies):
            if not isinstance(reply, ReplyError):
                if words and words[0] == b"SELECT":
                    db = int(words[1])
                continue
            message = str(reply)
            if not words or message.startswith(RETRYABLE_ERRORS):
                raise reply
            if not self._replace and message.startswith("BUSYKEY"):  # The key exists, and is kept.
                self.skipped += 1
                continue
            # RESTOREFROM may be sent twice. If it has succeeded, it has deleted the list of parts.
            if words[0] == b"RESTOREFROM" and message == "ERR no such key":
                continue
            name = words[0].decode(errors="replace").upper()
            key_position = 2 if name in ("BITOP", "XGROUP") else 1  # These two have a subcommand before the key.
            subject = name
            if key_position < len(words):
                subject += f" of the key {describe_key(db, words[key_position])}"
            advice = "\nraise `limits.memory` or `maxmemory` on the store's nodes" if message.startswith("OOM") else ""
            raise TransferError(f"the store rejected {subject}: {reply}{advice}")

    def _check_evictions(self, node: Connection) -> None:
        """Raise TransferError if the node has evicted keys since the first call for it, or is about to."""
        if not self.store.is_sharded:
            node.execute("DBSIZE")  # Unlike INFO, this makes a follower catch up.
        info = node.read_info()
        self._checked_at = time.monotonic()
        evicted = int(info.get("evicted_keys", 0))
        is_full = 0 < int(info.get("maxmemory", 0)) < int(info.get("used_memory", 0))  # A limit of 0 means none.
        will_evict = is_full and info.get("maxmemory_policy") != "noeviction"
        # `run_id` identifies the server process, whose counter starts again after a restart.
        evicted_before = self._evicted_before.setdefault(info.get("run_id", ""), evicted)
        if evicted > evicted_before or will_evict:
            raise TransferError(
                "the data does not fit in the store's memory limit, so keys are evicted; raise `maxmemory`, empty the "
                "store and start again"
            )

    def _check_owner(self, found: bytes | None) -> None:
        """Raise TransferError unless the marker `found` in the store is the one that this run last saw or wrote."""
        if found is None and self._marker:
            raise TransferError(
                f"the key {MARKER.decode()} was deleted, evicted or has expired, so the store may have lost restored "
                "keys; check that the data fits in `maxmemory`, empty the store and start again"
            )
        if found != self._marker:
            raise TransferError("another restore or import into this store has started; wait until it has finished")
