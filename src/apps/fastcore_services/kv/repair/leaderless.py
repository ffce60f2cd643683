"""Builds a store of leaderless keys from damaged stores, or from those of several nodes.

cext/kv/topology/sharded/leaderless/replica.c describes the format. States are merged as running nodes merge them: a key
that a replica lacks counts as deleted if it is older than that replica's horizon (fc/kv/horizon.h). A damaged store
also lacks the keys that it has lost, so its horizon is discarded. Otherwise the loss would spread to the other replicas
as a deletion.
"""

import contextlib
import shutil
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from fastcore import lsm
from fastcore._internal.kvserver import crdt_is_permanent, crdt_merge
from fastcore.lsm import integrity
from fastcore_services.kv.repair.diagnosis import Diagnosis
from fastcore_services.kv.repair.directory import LEADERLESS, RepairError

PARTITIONS = 64
KEY_HEADER_BYTES = 3
"""The number of bytes before each key name in the store. They hold the key's partition and Merkle tree leaf. A repair
can copy them unchanged, because the node corrects the leaf on startup.
"""
EXPIRY_INDEX_FLAG = 0x80
"""Set in the first byte of a stored key if the record belongs to the index of tombstones and expiring values."""
SEGMENT_BYTES = 16 << 20


@dataclass(frozen=True)
class Replica:
    """One node's store of leaderless (quorum-replicated) keys, opened to be merged with those of other nodes."""

    store: lsm.Store
    has_valid_horizons: bool

    def read_horizon(self, record_key: bytes) -> int:
        """Return the timestamp up to which this store has purged the deletion markers (tombstones) of one partition.

        `record_key` is the key of the partition's metadata record, which starts with that timestamp as a varint.
        Returns 0 if the record is missing or `has_valid_horizons` is false.
        """
        horizon = 0
        record = self.store.get(record_key, b"") if self.has_valid_horizons else b""
        # Each byte of a varint has seven bits of the value, lowest first. The top bit is set if more bytes follow.
        for index, byte in enumerate(record):
            horizon |= (byte & 0x7F) << 7 * index
            if byte < 0x80:
                break
        return horizon


def rebuild(sources: Sequence[Diagnosis], staged: Path, keep_horizons: bool = True) -> None:
    """Merge the leaderless (CRDT) keys of the data directories in `sources` into a new store under `staged`.

    The sources are not changed.

    Args:
        keep_horizons: Whether to copy the horizons: the timestamps up to which tombstones have been purged. Other nodes
            assume that a key was deleted if it is older than the horizon and missing from the store. Pass False if the
            sources may have lost keys.

    Raises:
        RepairError: The stores cannot be merged.
    """
    if not sources:
        return
    with contextlib.ExitStack() as stack:
        replicas = []
        for number, source in enumerate(sources):
            # Work on a copy, because opening a store modifies its files.
            # Not durable: the copy is deleted after the merge, so it needs no fsync.
            copy = shutil.copytree(source.path / LEADERLESS, staged / f"source-{number}")
            stack.callback(shutil.rmtree, copy)
            if source.leaderless_damaged:
                integrity.repair(copy)
            store = stack.enter_context(_open(copy))
            # A damaged store may have lost keys, which its horizons would make look deleted.
            has_valid_horizons = keep_horizons and not source.leaderless_damaged
            replicas.append(Replica(store, has_valid_horizons))
        merged = stack.enter_context(_open(staged / LEADERLESS))
        prefixes: set[str] = set()
        for replica in replicas:
            prefixes.update(replica.store.keyspaces())
        # Each prefix has a keyspace of its own. The default keyspace holds only their metadata.
        for prefix in sorted(prefixes - {"default"}):
            holders = [replica for replica in replicas if prefix in replica.store.keyspaces()]
            try:
                _merge_prefix(holders, prefix, merged)
            except ValueError as error:
                raise RepairError(f"cannot merge the leaderless keys with the prefix {prefix!r}: {error}") from None
        merged.sync()


def _open(path: Path) -> lsm.Store:
    return lsm.Store(path, segment_bytes=SEGMENT_BYTES, ballast=False)


def _merge_prefix(replicas: Sequence[Replica], prefix: str, merged: lsm.Store) -> None:
    """Merge the keys under `prefix` into `merged`, one partition at a time. Raises ValueError if their kinds differ."""
    # The record under the bare prefix holds the CRDT type of its keys.
    stored_kinds = [replica.store.get(prefix.encode()) for replica in replicas]
    kinds = {kind for kind in stored_kinds if kind}
    if len(kinds) > 1:
        raise ValueError(
            "the nodes store different data types (`kind`) under this key prefix; their `leaderless` settings "
            "must match"
        )
    for kind in kinds:
        merged.put(prefix.encode(), kind)
    target = merged.keyspace(prefix)
    for partition in range(PARTITIONS):
        record_key = prefix.encode() + bytes([partition])
        horizon = 0
        states: dict[bytes, bytes] = {}
        stored_keys: dict[bytes, bytes] = {}
        for replica in replicas:
            replica_states = {}
            replica_horizon = replica.read_horizon(record_key)
            for stored, state in replica.store.keyspace(prefix).scan(prefix=bytes([partition])):
                key = stored[KEY_HEADER_BYTES:]
                replica_states[key] = state
                stored_keys[key] = stored
            # Merge this replica into the result so far. Each side's horizon tells whether a key that it lacks may have
            # been deleted.
            states = {
                key: crdt_merge(states.get(key, b""), horizon, replica_states.get(key, b""), replica_horizon)
                for key in stored_keys
            }
            horizon = max(horizon, replica_horizon)
        for key, state in states.items():
            if state:  # An empty state means that nothing is left of the key.
                target.put(stored_keys[key], state, durability="memory")
                if not crdt_is_permanent(state):  # Tombstones and expiring values also have an index entry.
                    index_key = bytes([partition | EXPIRY_INDEX_FLAG]) + stored_keys[key][1:]
                    target.put(index_key, b"", durability="memory")
        # Save `horizon`, the time up to which this partition's tombstones were purged. The zero byte records that the
        # partition has not been synchronized with any replica, so the node synchronizes it before serving it.
        merged.put(record_key, _encode_varint(horizon) + b"\0")


def _encode_varint(number: int) -> bytes:
    """Encode `number` as LEB128: seven bits per byte, lowest first, with the top bit set if another byte follows."""
    if number < 0x80:
        return bytes([number])
    return bytes([(number & 0x7F) | 0x80]) + _encode_varint(number >> 7)
