# Offline access to a node's data directory, for `fastcore kv repair`. Included by kvserver.pyx.

from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport SIZE_MAX, UINT64_MAX

from fastcore._internal.cbase cimport fc_grow
from fastcore.wal cimport FC_WAL_EFORMAT, fc_wal_strerror


cdef extern from "fc/storage/wal_scan.h" nogil:
    ctypedef struct fc_wal_scan:
        pass
    ctypedef struct scanned_record "fc_wal_record":
        uint64_t pos
        uint8_t type
        fc_slice payload
    ctypedef struct fc_wal_scan_report:
        uint64_t first, end, beyond, torn_bytes, segments
    ctypedef void (*fc_wal_damage_fn)(void *ctx, const char *name, uint64_t offset, const char *what) noexcept
    ctypedef int (*fc_wal_record_fn)(void *ctx, const scanned_record *record) noexcept
    int fc_wal_scan_open(fc_disk *disk, fc_wal_scan **out)
    int fc_wal_scan_step(fc_wal_scan *s, fc_wal_damage_fn fn, void *ctx)
    int fc_wal_scan_records(fc_wal_scan *s, size_t i, uint64_t after, fc_wal_record_fn fn, void *ctx)
    const fc_wal_scan_report *fc_wal_scan_get_report(const fc_wal_scan *s)
    void fc_wal_scan_close(fc_wal_scan *s)
    int fc_wal_begin_at(fc_disk *disk, uint64_t position, uint32_t salt)
    int fc_wal_record_beginning(fc_disk *disk, uint64_t position)


cdef extern from "fc/raft/raft_host.h" nogil:
    enum:
        FC_RAFT_DATA
        FC_RAFT_DATA_UNSYNCED
    ctypedef struct fc_raft_entry:
        uint64_t term
        const char *p
        uint32_t n
        uint8_t kind, part
    ctypedef struct fc_raft_journal:
        pass
    ctypedef struct fc_raft_span:
        uint64_t first, count
        bint has_gap
    fc_raft_journal *fc_raft_journal_new()
    void fc_raft_journal_free(fc_raft_journal *j)
    int fc_raft_journal_add(fc_raft_journal *j, const scanned_record *record)
    bint fc_raft_journal_has(const fc_raft_journal *j, uint64_t number)
    fc_raft_span fc_raft_journal_reconcile(fc_raft_journal *j, uint64_t number, uint64_t index, uint64_t term)
    fc_raft_entry fc_raft_journal_entry(const fc_raft_journal *j, uint64_t number, uint64_t index)


cdef extern from "fc/kv/kv_replay.h" nogil:
    ctypedef struct fc_kv_replay:
        pass
    ctypedef struct fc_kv_snapshot_report:
        uint64_t applied, keys, term, damaged_at, lost_bytes
    ctypedef struct fc_kv_replay_status:
        uint64_t applied, keys, watch_failures
    fc_kv_replay *fc_kv_replay_new(uint32_t group)
    void fc_kv_replay_free(fc_kv_replay *r)
    int fc_kv_replay_load(fc_kv_replay *r, fc_disk *disk, const char *name, fc_kv_snapshot_report *report)
    int fc_kv_replay_apply(fc_kv_replay *r, fc_slice entry)
    fc_kv_replay_status fc_kv_replay_status_of(const fc_kv_replay *r)
    fc_slice fc_kv_replay_metadata(fc_kv_replay *r)
    int fc_kv_replay_save(fc_kv_replay *r, fc_disk *disk, uint64_t position, uint64_t voter)


cdef extern from "fc/kv/hlc.h":
    const uint64_t FC_HLC_MS


cdef extern from "fc/kv/crdt.h" nogil:
    enum:
        FC_CRDT_ENOMEM
    ctypedef struct fc_crdt_side:
        fc_slice state
        uint64_t horizon
    int fc_crdt_check(fc_slice state, fc_crdt_kind kind, uint64_t latest)
    int fc_crdt_merge(fc_crdt_side a, fc_crdt_side b, fc_grow *out)
    bint fc_crdt_exists(fc_slice state, uint64_t now_ms)


cdef fc_slice checked_state(bytes state) except *:
    """Return a slice of `state`, which must be empty or a valid CRDT value of any kind."""
    cdef fc_slice encoded = fc_slice(state, len(state))
    for kind in KINDS.values():
        if not state or fc_crdt_check(encoded, kind, UINT64_MAX) == 0:
            return encoded
    raise ValueError(
        "the stored CRDT value is malformed: it cannot be decoded as a register, a sibling list, a set or a counter"
    )


def crdt_merge(bytes first not None, uint64_t first_horizon, bytes second not None, uint64_t second_horizon):
    """Merge two replicas' serialized CRDT values of one key, and return the result. b"" means that the key is absent.

    Each `*_horizon` is the timestamp up to which that replica has purged its tombstones. Older data that the replica
    lacks counts as deleted; see fc/kv/crdt.h.

    Raises:
        ValueError: A value is malformed, or the two have different CRDT types.
    """
    cdef fc_crdt_side first_side = fc_crdt_side(checked_state(first), first_horizon)
    cdef fc_crdt_side second_side = fc_crdt_side(checked_state(second), second_horizon)
    cdef fc_grow out = fc_grow(NULL, 0, 0, SIZE_MAX)
    cdef int error = fc_crdt_merge(first_side, second_side, &out)
    try:
        if error == FC_CRDT_ENOMEM:
            raise MemoryError
        if error:
            raise ValueError("cannot merge CRDT states of different kinds, such as a set and a counter")
        return PyBytes_FromStringAndSize(out.p, out.len)
    finally:
        free(out.p)


def crdt_is_permanent(bytes state not None):
    """Return whether the encoded CRDT `state` has a value that never expires. Raises ValueError if it is malformed."""
    return fc_crdt_exists(checked_state(state), UINT64_MAX // FC_HLC_MS)


cdef int check_log(int error) except -1:
    if error < 0:
        number = errno.ENOTSUP if error == FC_WAL_EFORMAT else errno_of(error)
        raise OSError(number, fc_wal_strerror(error).decode())
    return 0


cdef void collect_damage(void *found, const char *name, uint64_t offset, const char *what) noexcept with gil:
    (<list>found).append((name.decode(), offset, what.decode()))


cdef int collect_record(void *found, const scanned_record *record) noexcept with gil:
    try:
        (<list>found).append((record.pos, record.type, record.payload.p[:record.payload.n]))
    except MemoryError:
        return -errno.ENOMEM
    return 0


def create_log(path, uint64_t position):
    """Create an empty write-ahead log in a directory that has none, and return the position at which it ends.

    It starts at `position`, which must be a multiple of 8. Raises OSError.
    """
    cdef Disk disk = open_disk(path, create=False)
    with disk:
        check_log(fc_wal_begin_at(disk.handle(), position, salt=int.from_bytes(os.urandom(4), "little")))
        check_log(fc_wal_record_beginning(disk.handle(), position))
    return LogScan(path).end


@cython.final
cdef class LogScan:
    """Reads the write-ahead log in a directory, skipping damaged parts. It writes nothing and takes no lock.

    Attributes:
        damage: The file, the offset and a description of each damaged place.
        first: The position at which the oldest segment starts.
        end: The position after the last intact record.
        beyond: A log position past the end of all segment files.
        torn_bytes: The size of an incomplete last write.

    Raises:
        OSError: With ENOTSUP if the log has another format.
    """

    cdef fc_wal_scan *scan
    cdef Disk disk
    cdef readonly list damage
    cdef readonly uint64_t first, end, beyond, torn_bytes

    def __cinit__(self, path):
        cdef int more = 1
        self.disk = open_disk(path, create=False)
        self.damage = []
        check_log(fc_wal_scan_open(self.disk.handle(), &self.scan))
        while more:
            more = fc_wal_scan_step(self.scan, collect_damage, <void *>self.damage)
            check_log(more)
        cdef const fc_wal_scan_report *report = fc_wal_scan_get_report(self.scan)
        self.first = report.first
        self.end = report.end
        self.beyond = report.beyond
        self.torn_bytes = report.torn_bytes

    def records(self, uint64_t after=0):
        """Yield the position, type and payload of each intact record whose position is above `after`."""
        cdef size_t i
        for i in range(fc_wal_scan_get_report(self.scan).segments):
            found = []
            check_log(fc_wal_scan_records(self.scan, i, after, collect_record, <void *>found))
            yield from found

    def __dealloc__(self):
        if self.scan != NULL:
            fc_wal_scan_close(self.scan)


@cython.final
cdef class RaftJournal:
    """The Raft logs of a cluster node's groups, rebuilt from the records of its write-ahead log."""

    cdef fc_raft_journal *journal

    def __cinit__(self):
        self.journal = fc_raft_journal_new()
        if self.journal == NULL:
            raise MemoryError

    def add(self, uint8_t type, bytes payload not None):
        """Add the next record of the write-ahead log. Raises OSError, with ENOTSUP if the record's format is
        unsupported.
        """
        cdef scanned_record record = scanned_record(0, type, fc_slice(payload, len(payload)))
        check_log(fc_raft_journal_add(self.journal, &record))

    def has_group(self, uint32_t group):
        """Return whether the records added so far contain any data for the Raft group `group`."""
        return fc_raft_journal_has(self.journal, group + 1)

    def entries(self, uint32_t group, uint64_t index, uint64_t term):
        """Return a Raft group's log entries after the snapshot at `index` and `term`, including possibly uncommitted
        ones.

        Returns:
            A tuple (has_gap, entries). `has_gap` is true if entries are missing after the snapshot. `entries` lists
            (index, term, payload, part) for each entry that contains commands; `part` has the flags of fc/base/parts.h.
        """
        cdef uint64_t i
        cdef uint64_t number = group + 1  # The Raft layer numbers its groups from 1.
        cdef fc_raft_entry entry
        cdef fc_raft_span span = fc_raft_journal_reconcile(self.journal, number, index, term)
        found = []
        for i in range(span.first, span.first + span.count):
            entry = fc_raft_journal_entry(self.journal, number, i)
            if i > index and entry.kind in (FC_RAFT_DATA, FC_RAFT_DATA_UNSYNCED):
                found.append((i, entry.term, entry.p[:entry.n], entry.part))
        return span.has_gap, found

    def __dealloc__(self):
        if self.journal != NULL:
            fc_raft_journal_free(self.journal)


@cython.final
cdef class Replay:
    """Rebuilds the keys of one Raft group, or of a standalone node (group 0), from a snapshot and log entries.

    Use this class in a child process: a log entry that crashes or hangs the server also crashes or hangs the replay.
    """

    cdef fc_kv_replay *replay

    def __cinit__(self, uint32_t group):
        self.replay = fc_kv_replay_new(group)
        if self.replay == NULL:
            raise MemoryError

    def load(self, path):
        """Load the keys from a snapshot file, skipping damaged blocks. Raises OSError.

        Returns:
            A dict. The file's header gives `applied` (count of applied writes), `keys` (count) and `term` (Raft term).
            `damaged_at` is the offset of the damage, and `lost_bytes` is 0 if there is none. With damage at offset 0,
            the header's values may be wrong.
        """
        cdef fc_kv_snapshot_report report
        directory, name = os.path.split(os.fsencode(path))
        cdef Disk disk = open_disk(directory or b".", create=False)
        with disk:
            check_log(fc_kv_replay_load(self.replay, disk.handle(), name, &report))
        return report

    def apply(self, bytes entry not None):
        """Apply a log entry. Return False if it is malformed or has an unknown command; it may be partly applied."""
        return fc_kv_replay_apply(self.replay, fc_slice(entry, len(entry))) == 0

    def status(self):
        """Return a dict of counts: `applied` (write commands), `keys`, and `watch_failures` (aborted transactions)."""
        return fc_kv_replay_status_of(self.replay)

    def metadata(self):
        """Return the encoded cluster metadata, which is stored in Raft group 0, or None if there is none."""
        cdef fc_slice value = fc_kv_replay_metadata(self.replay)
        return None if value.p == NULL else value.p[:value.n]

    def save(self, path, uint64_t position, uint64_t voter=0):
        """Write the rebuilt keys into the directory `path` as a snapshot at log position `position`. Raises OSError.

        Args:
            voter: The node ID to record as the Raft group's only member, or 0 for a standalone node.
        """
        cdef Disk disk = open_disk(path, create=False)
        with disk:
            check_log(fc_kv_replay_save(self.replay, disk.handle(), position, voter))

    def __dealloc__(self):
        if self.replay != NULL:
            fc_kv_replay_free(self.replay)
