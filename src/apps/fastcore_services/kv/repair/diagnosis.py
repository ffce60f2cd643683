"""Finds damaged files and log entries that cannot be applied in a data directory, without modifying it."""

import bisect
import errno
import functools
import itertools
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path

import msgspec

from fastcore import lsm
from fastcore._internal.kvserver import LogScan, RaftJournal
from fastcore.lsm import integrity
from fastcore_services.kv.cluster import node_record
from fastcore_services.kv.cluster.metadata import state
from fastcore_services.kv.cluster.metadata.state import META, EntryId
from fastcore_services.kv.cluster.node_record import CLUSTER_NAME_PREFIX, Record
from fastcore_services.kv.repair import directory
from fastcore_services.kv.repair.directory import RepairError
from fastcore_services.kv.repair.replay import Entry, Outcome, Source, describe_commands, replay

ENTRY_RECORD = 1
PART_MORE = 1
PART_CONTINUES = 2
"""The flags of a part of a large log entry; see fc/base/parts.h."""
OTHER_FORMAT = "the directory has the format of another version of fastcore; use that version to repair it"


class Diagnosis:
    """Inspects a data directory and replays its log to find out what needs repair.

    Attributes:
        damage: A description of everything that is missing or cannot be read.
        unappliable: A description of each log entry that fails when it is replayed.
        record: The contents of cluster.json, if it can be read.

    Raises:
        RepairError: The directory uses an on-disk format that this release does not support.
    """

    def __init__(self, path: Path, timeout: float):
        self.path = path
        self.timeout = timeout
        self.damage: list[str] = []
        self.unappliable: dict[EntryId, str] = {}
        self.sources: dict[int, Source] = {}
        self.outcomes: dict[int, Outcome] = {}
        self.node_name = node_record.read_node_name(path)
        has_cluster_name = (self.node_name or b"").startswith(CLUSTER_NAME_PREFIX)
        self.is_clustered = (path / node_record.NAME).exists() or has_cluster_name
        try:
            self.record = self._read_record() if self.is_clustered else None
            # The file may be absent only on a cluster node that has not joined yet.
            if self.node_name is None and (not self.record or self.record.joined):
                self.damage.append(f"the file `{node_record.SERVER_ID_FILE}` is missing or damaged")
            self._scan_log()
            self._find_sources()
            for number in self.sources:
                self._replay(number)
        except OSError as error:
            if error.errno == errno.ENOTSUP:
                raise RepairError(OTHER_FORMAT) from None
            raise
        self.leaderless_damaged = self._check_leaderless()

    @property
    def node_id(self) -> int:
        """The ID of the cluster node that owns this data directory, or 0 if it is unknown."""
        return self.record.node if self.record else int(self.node_name or b"0", 16)

    @property
    def cluster(self) -> state.Cluster | None:
        """The latest cluster metadata stored in this data directory, or None if none can be read."""
        if self.record:
            return self.record.cluster
        text = self.outcomes[META].metadata if self.is_clustered and META in self.outcomes else None
        return state.decode(text) if text else None

    @property
    def has_leaderless(self) -> bool:
        """Whether the directory has a store of leaderless keys."""
        store = self.path / directory.LEADERLESS
        return store.is_dir() and any(file.name != "LOCK" for file in store.iterdir())

    def agreed_skips(self, number: int) -> tuple[tuple[int, int], ...]:
        """Return the (index, term) of each log entry that the replicas of Raft group `number` have agreed to skip."""
        group = self.cluster.groups.get(number) if self.cluster else None
        return group.skipped if group else ()

    def read_entries(self, number: int) -> Iterable[Entry]:
        """Return the log entries of a group that follow its snapshot."""
        return self.sources[number].read_log(self.outcomes[number].snapshot_term)[1]

    # --- files ---

    def _read_record(self) -> Record | None:
        try:
            return node_record.decode((self.path / node_record.NAME).read_bytes())
        except FileNotFoundError, msgspec.DecodeError:
            self.damage.append(f"{node_record.NAME} is missing or damaged")
            return None

    def _scan_log(self) -> None:
        self.log = LogScan(self.path)
        self.damage += [f"{name}, byte {offset}: {what}" for name, offset, what in self.log.damage]
        if not self.log.damage and self.node_name and not directory.names_matching(self.path, directory.SEGMENT):
            self.damage.append("the write-ahead log is missing")
        segments = ((name, offset) for name, offset, _ in self.log.damage if directory.SEGMENT.fullmatch(name))
        self.damaged_positions = sorted(int(name[:16], 16) + offset for name, offset in segments)

    def _check_leaderless(self) -> bool:
        """Add the problems of the store of leaderless keys to `damage`, and return whether there are any."""
        store = self.path / directory.LEADERLESS
        if not self.has_leaderless:
            is_expected = (self.path / directory.LEADERLESS_MARKER).exists()
            problems = ["the store of leaderless keys is missing"] if is_expected else []
        else:
            try:
                found = integrity.verify(store).problems
            except lsm.FormatError:
                raise RepairError(OTHER_FORMAT) from None
            problems = [
                f"{store.name}/{problem.file}, byte {problem.offset}: {problem.reason}"
                for problem in found
                if problem.kind != "leftover"
            ]
        self.damage += problems
        return bool(problems)

    def _find_sources(self) -> None:
        """Record for each group the newest snapshot and the part of the log from which its keys can be rebuilt."""
        snapshots: dict[int, tuple[Path | None, int]] = {}
        # File names sort by log position, so each group's newest snapshot overwrites its older ones in this dict.
        for match in directory.names_matching(self.path, directory.SNAPSHOT):
            name, group, hex_position = match.group(0, 1, 2)
            snapshots[int(group)] = self.path / name, int(hex_position, 16)
        # A marker file records that its group has had a snapshot.
        for match in directory.names_matching(self.path, directory.SNAPSHOT_MARKER):
            if int(match[1]) not in snapshots:
                self.damage.append(f"the snapshot {match[1]}-*.copy is missing")
        if not self.is_clustered:
            if snapshots.keys() - {0}:
                raise RepairError(
                    f"the directory has snapshots of a cluster, but no {node_record.NAME}, so the node cannot "
                    "be identified and its data cannot be repaired"
                )
            file, position = snapshots.get(0, (None, 0))
            self.sources[0] = Source(0, file, position, functools.partial(self._read_standalone_log, position))
            return
        # Parse each undamaged range of the log with its own RaftJournal. A single journal would discard all entries
        # that precede a damaged range.
        journals: dict[int, RaftJournal] = defaultdict(RaftJournal)
        for position, kind, payload in self.log.records():
            journals[bisect.bisect_left(self.damaged_positions, position)].add(kind, payload)
        for number in range(state.GROUPS_MAX):
            file, position = snapshots.get(number, (None, 0))
            if file or any(journal.has_group(number) for journal in journals.values()):
                read = functools.partial(_read_raft_log, list(journals.values()), number, position)
                self.sources[number] = Source(number, file, position, read)

    def _read_standalone_log(self, after: int, term: int) -> tuple[bool, Iterator[Entry]]:
        """Return whether the log has a gap at position `after`, and its whole entries from there on.

        `term` is unused, because a standalone node has no Raft terms.
        """

        def parts() -> Iterator[tuple[int, int, bytes, int]]:
            undamaged_range = 0
            for position, kind, payload in self.log.records(after):
                # A record's kind is ENTRY_RECORD plus the flags of its part, so any higher kind is unknown.
                if kind > ENTRY_RECORD + PART_MORE + PART_CONTINUES:
                    raise OSError(errno.ENOTSUP, OTHER_FORMAT)
                part = kind - ENTRY_RECORD
                # Damage divides the log into ranges. A part must not continue an entry that began in an earlier one.
                current_range = bisect.bisect_left(self.damaged_positions, position)
                if current_range == undamaged_range or not part & PART_CONTINUES:
                    undamaged_range = current_range
                    yield position, 0, payload, part  # The term is always 0.

        has_gap = not self.log.first <= after <= self.log.end
        return has_gap, _join_parts(parts())

    # --- entries ---

    def _replay(self, number: int) -> None:
        """Rebuild the keys of group `number`, and record the damage and the entries that cannot be applied."""
        source = self.sources[number]
        outcome = replay(source, self.timeout, self.agreed_skips(number))
        self.outcomes[number] = outcome
        if source.snapshot and outcome.lost_bytes:
            self.damage.append(f"{source.snapshot.name}, byte {outcome.damaged_at}: the snapshot is damaged")
            if not self.is_clustered and self._log_covers(source, outcome):
                # The log reaches back to the first write, so replay it alone and lose nothing.
                # A standalone node has only group 0.
                read_whole_log = functools.partial(self._read_standalone_log, 0)
                self.sources[0] = Source(group=0, snapshot=None, position=0, read_log=read_whole_log)
                outcome = replay(self.sources[0], self.timeout)
                self.outcomes[0] = outcome
        if outcome.has_gap and not self.log.damage:  # Damage to the log already explains a gap.
            prefix = f"group {number}: " if self.is_clustered else ""
            self.damage.append(f"{prefix}the log does not continue from the snapshot")
        if not outcome.unappliable:
            return
        for position, term, payload in self.read_entries(number):
            if reason := outcome.unappliable.get((position, term)):
                name = f"entry {number}:{position}:{term}" if self.is_clustered else f"the entry at position {position}"
                text = f"{name} cannot be applied: {reason}. Its commands: {describe_commands(payload)}"
                self.unappliable[number, position, term] = text

    def _log_covers(self, source: Source, outcome: Outcome) -> bool:
        """Return whether the write-ahead log still has every write in the damaged snapshot, and so can replace it."""
        if self.log.first or any(position < source.position for position in self.damaged_positions):
            return False
        prefix = replay(truncated(Source(0, None, 0, self._read_whole_log), source.position), self.timeout)
        return prefix.position == source.position and outcome.snapshot_applied in (None, prefix.applied)

    def _read_whole_log(self, term: int) -> tuple[bool, Iterator[Entry]]:
        return self._read_standalone_log(0, term)


def truncated(source: Source, last: int) -> Source:
    """Return a copy of `source` (a Raft group's snapshot and log) that omits the log entries after index `last`."""

    def read_log(term: int) -> tuple[bool, Iterable[Entry]]:
        has_gap, entries = source.read_log(term)
        return has_gap, itertools.takewhile(lambda entry: entry[0] <= last, entries)

    return replace(source, read_log=read_log)


def _read_raft_log(journals: Iterable[RaftJournal], number: int, index: int, term: int) -> tuple[bool, list[Entry]]:
    """Return whether a group's log has a gap, and its whole entries after the snapshot at `index` and `term`.

    `journals` holds the undamaged ranges of the write-ahead log, in order.
    """
    any_gap = False
    merged = list[tuple[int, int, bytes, int]]()
    for journal in journals:
        has_gap, entries = journal.entries(number, index, term)
        any_gap |= has_gap
        if entries:
            first_index = entries[0][0]  # As in Raft, later entries replace the earlier ones from their index on.
            merged = [entry for entry in merged if entry[0] < first_index] + entries
    return any_gap, list(_join_parts(merged))


def _join_parts(parts: Iterable[tuple[int, int, bytes, int]]) -> Iterator[Entry]:
    """Yield the whole entries, each with the position of its last part. One that lacks any part is dropped."""
    payloads: list[bytes] = []
    expected = None
    for position, term, payload, part in parts:
        if not part & PART_CONTINUES:  # This is the first part of an entry.
            payloads = []
        elif not payloads or (term and (position, term) != expected):
            # An earlier part is missing. The position reveals that only in a Raft log, whose indexes are consecutive. A
            # standalone log has the term 0.
            payloads = []
            continue
        payloads.append(payload)
        expected = position + 1, term
        if not part & PART_MORE:  # This is the last part.
            yield position, term, b"".join(payloads)
            payloads = []
