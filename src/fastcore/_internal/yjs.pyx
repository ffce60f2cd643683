# cython: infer_types=True
"""A Yjs document as a server needs it: each client's encoded structs in clock order, and the delete set.

The module reads version 1 of the update format, and never computes the visible content or re-encodes a value. It
integrates a struct once everything that the struct refers to is present, as Yjs does, so editors only ever receive
structs that they can apply and whose nesting depth is known. Other structs are pending until their dependencies arrive.
"""

cimport cython
from cpython.bytearray cimport PyByteArray_AS_STRING, PyByteArray_Resize
from cpython.bytes cimport PyBytes_AS_STRING
from libc.stdint cimport UINT32_MAX, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcmp, memcpy, memset, strlen

from fastcore._internal.cbase cimport fc_slice, slice_of

from heapq import heappop, heappush

__all__ = [
    "CLIENTS_MAX", "CLOCK_MAX", "DEPTH_MAX", "STRUCTS_MAX", "Change", "Document", "MalformedError", "Reader",
    "TooLargeError", "check_json", "number", "set_checkpoint",
]


cdef extern from "fc/base/varint.h" nogil:
    char *fc_put_varint(char *p, uint64_t v)
    const char *fc_get_varint(const char *p, const char *end, uint64_t *v)

cdef extern from "fc/proto/json.h" nogil:
    bint fc_json_parses_in_javascript(fc_slice text)

cdef extern from "fc/proto/utf8.h" nogil:
    size_t fc_utf8_check(uint8_t *state, const char *p, size_t n)
    size_t fc_utf8_ascii(const char *p, size_t n)

cdef enum:
    MAX_DEPTH = 1000  # Yjs clients recurse into nested values and types, and overflow their stack at a few thousand.
    MAX_STRUCTS = 4_000_000  # This bounds the memory, because a struct of 2 bytes needs 16 in the index.
    STEPS_PER_CHECKPOINT = 256
    BYTES_PER_STEP = 32
    OBJECT_STEPS = 16  # The cost of an iteration that creates Python objects.

DEPTH_MAX = MAX_DEPTH
STRUCTS_MAX = MAX_STRUCTS
CLOCK_MAX = UINT32_MAX  # Yrs, the Rust port of Yjs, has 32-bit clocks.
CLIENTS_MAX = 100_000  # Maximum number of client IDs in one update.

include "yjs_encoding.pxi"
include "yjs_values.pxi"
include "yjs_delete_set.pxi"
include "yjs_structs.pxi"
include "yjs_compaction.pxi"

# The shared type that contains a struct. From the top: 22 bits for the serial number of the type's client, 32 for the
# type's clock, and 10 for the nesting depth. The serial number 0 marks a root type or a garbage-collected one.
ctypedef uint64_t Place
cdef enum:
    DEPTH_BITS = 10, DEPTH_MASK = 1023, SERIAL_SHIFT = 42
    ROOT = 0, COLLECTED = 1024


cdef inline Place place_of(Run history, size_t index) noexcept:
    return (<Place *>PyByteArray_AS_STRING(history.places))[index]


@cython.final
cdef class Change:
    """What an update added to a document. Loading `integrated` and then `pending` reproduces it.

    Attributes:
        integrated: The part that was applied, as an update for the document's editors. Empty if there is none.
        pending: The parts that depend on updates that have not arrived.
    """

    cdef readonly bytes integrated
    cdef readonly list pending
    cdef bint is_stored  # The update was accepted earlier, so no limit may reject it.
    cdef dict deleted  # The new deletions.
    # The previous state of the document, as far as it has changed.
    cdef dict clocks, awaited
    cdef list postponed, released
    cdef bint had_ambiguous_parents

    def __cinit__(self):
        self.integrated = b""
        self.pending = []
        self.postponed = []
        self.released = []
        self.deleted = {}
        self.clocks = {}
        self.awaited = {}


@cython.final
cdef class Document:
    """An empty document. Its methods call the checkpoint function, and must not be used concurrently.

    Attributes:
        pending: The runs of structs that wait for a missing dependency, each encoded as an update.
        structs: The number of integrated structs.
    """

    cdef readonly set pending
    cdef readonly size_t structs
    cdef dict histories  # The Run of each client ID.
    cdef list by_serial  # The same runs. The serial number 1 is at index 0.
    cdef dict deleted
    cdef dict awaited  # For each client ID, a heap of (missing clock, pending update that depends on it).
    # Whether a struct was inserted between neighbours with different parents, which Yjs itself never does.
    cdef bint has_ambiguous_parents

    def __cinit__(self):
        self.pending = set()
        self.histories = {}
        self.by_serial = []
        self.deleted = {}
        self.awaited = {}

    @property
    def clients(self):
        """The number of client IDs that have structs, or of those that have deletions if that is larger."""
        return max(len(self.histories), len(self.deleted))

    def state_vector(self):
        """Return the encoded state vector: the next expected clock of each client."""
        cdef bytearray out = bytearray()
        put_number(out, len(self.histories))
        for client in sorted(self.histories, reverse=True):  # Yjs also writes the IDs in descending order.
            work(OBJECT_STEPS)
            put_number(out, client)
            put_number(out, self.clock(client))
        return bytes(out)

    def diff(self, bytes state_vector not None=b"\0"):
        """Return the update that an editor with `state_vector` lacks, and all deletions. Raises MalformedError."""
        reader = Reader(state_vector)
        clocks = dict.fromkeys(self.histories, 0)
        # The editor may also have changes from clients that the document lacks.
        for _ in range(reader.count(2 * CLIENTS_MAX, "clients")):
            work(OBJECT_STEPS)
            client = reader.number()
            clocks[client] = reader.number()
        reader.finish()
        return self.encode(clocks, self.deleted)

    def extract(self, stored):
        """Return one update with everything that the loaded updates in `stored` have added to the document.

        Stored updates cannot be sent to editors as they are, because they include pending and discarded structs.
        """
        cdef Run run
        clocks = {}
        deleted = {}
        for data in stored:
            update = Update(Reader(data))
            for run in update.runs:
                clocks[run.client] = min(run.start, clocks.get(run.client, run.start))
            add_deletions(deleted, update.deleted, {})
        return self.encode(clocks, deleted)

    def snapshot(self, Py_ssize_t size_max):
        """Return the compacted document as an update, followed by the pending updates. `load` accepts the result.

        If the structs would exceed `size_max` bytes or STRUCTS_MAX, they keep their deleted content instead. That can
        be smaller, because a tombstone can take more space than the content that it replaces.
        """
        cdef Compactor compactor = Compactor()
        compactor.free_bytes = size_max
        try:
            runs = {client: compactor.compact(self, history) for client, history in self.histories.items()}
        except TooLargeError:
            runs = self.histories
        return b"".join([encode_update(runs, dict.fromkeys(runs, 0), self.deleted), *sorted(self.pending)])

    def summary(self):
        """Return the state vector and the delete set, which compaction must not change."""
        return self.state_vector() + encode_update({}, {}, self.deleted)

    def load(self, bytes data not None):
        """Apply concatenated updates that were accepted before. After MalformedError, discard the document."""
        cdef Change change
        reader = Reader(data)
        while reader:
            work(4 * OBJECT_STEPS)
            change = Change()
            change.is_stored = True
            self.integrate(Update(reader), change)

    def apply(self, bytes data not None):
        """Apply an update, and return the Change.

        Raises:
            MalformedError: The update is invalid, or would cause an exception in a Yjs client. Nothing has changed.
            TooLargeError: The document would have more than STRUCTS_MAX structs. Nothing has changed.
        """
        cdef Run run
        reader = Reader(data)
        change = Change()
        update = Update(reader)
        reader.finish()
        change.had_ambiguous_parents = self.has_ambiguous_parents
        try:
            self.integrate(update, change)
        except MalformedError:
            self.undo(change)
            raise
        if change.clocks or change.deleted:
            # If the change consists of exactly this update, editors can receive `data` without re-encoding.
            is_exact = update.is_contiguous and not change.released and change.deleted == update.deleted
            for run in update.runs:
                is_exact = is_exact and change.clocks.get(run.client) == run.start and self.clock(run.client) == run.end
            change.integrated = data if is_exact else self.encode(change.clocks, change.deleted)
        return change

    def undo(self, Change change not None):
        """Revert `change`, which must be the latest one."""
        cdef Run history
        for client, clock in change.clocks.items():
            work(OBJECT_STEPS)
            # Truncate the client's history to its previous clock. A clock of 0 means that the client was new.
            history = self.histories[client] if clock else self.histories.pop(client)
            count = history.find(clock)
            self.structs -= history.count - count
            history.count = count
            history.end = history.mark(count).clock
            del history.data[history.mark(count).offset :]
            del history.marks[(count + 1) * sizeof(Mark) :]
            del history.places[count * sizeof(Place) :]
        del self.by_serial[len(self.histories) :]  # The new clients were the last to be added.
        for client, bounds in change.deleted.items():
            toggle(self.deleted, client, bounds)  # Toggling the new deletions again removes them.
        self.awaited.update(change.awaited)  # The change holds the previous heap of each client that it modified.
        for client in change.awaited:
            if not self.awaited[client]:
                del self.awaited[client]
        self.pending.difference_update(change.postponed)
        self.pending.update(change.released)
        self.has_ambiguous_parents = change.had_ambiguous_parents

    cdef uint64_t clock(self, client) except? 1:
        cdef Run history = self.histories.get(client)
        return 0 if history is None else history.end

    cdef bytes encode(self, dict clocks, dict deleted):
        missing = {client: clock for client, clock in clocks.items() if clock < self.clock(client)}
        return encode_update(self.histories, missing, deleted)

    cdef int integrate(self, Update update, Change change) except -1:
        """Apply the runs of `update` in dependency order, and the pending ones that they unblock.

        Runs that stay blocked become pending. When both kinds are ready, the update's own go first, so that loading the
        stored updates gives the same document.
        """
        cdef Run run
        cdef list runs = list(update.runs)
        cdef list ready = list(range(len(runs)))  # A heap of indexes into `runs`.
        cdef dict blocked = {}  # For each client ID, a heap of (missing clock, clock to resume at, index).
        add_deletions(self.deleted, update.deleted, change.deleted)
        while ready:
            work(OBJECT_STEPS)
            index = heappop(ready)
            run = runs[index]
            try:
                if blocker := self.advance(run, change):
                    missing_client, missing_clock, resume_clock = blocker
                    heappush(blocked.setdefault(missing_client, []), (missing_clock, resume_clock, index))
            except MalformedError as error:
                # Apart from TooLargeError, the run is nested too deeply. If it belongs to an update that has just
                # arrived, reject that update. A pending or stored run was accepted before, so only its rest is dropped.
                if isinstance(error, TooLargeError) or (index < len(update.runs) and not change.is_stored):
                    raise
            client = <object>run.client
            clock = self.clock(client)
            # The client's clock may have passed what other runs wait for, in this update or in earlier ones.
            while (waiting := blocked.get(client)) and waiting[0][0] < clock:
                _, _, unblocked = heappop(waiting)
                heappush(ready, unblocked)
            while (waiting := self.awaited.get(client)) and waiting[0][0] < clock:
                _, released = heappop(self.modify_awaited(client, change))
                self.pending.remove(released)
                change.released.append(released)
                heappush(ready, len(runs))
                runs += Update(Reader(released)).runs
        # Keep the rest of each run that is still blocked as a pending update.
        for client, waiting in blocked.items():
            for missing_clock, resume_clock, index in waiting:
                work(OBJECT_STEPS)
                run = runs[index]
                if run.end <= self.clock(run.client):  # Another run has supplied these structs meanwhile.
                    continue
                rest = encode_update({run.client: run}, {run.client: resume_clock}, {})
                if rest not in self.pending:
                    self.pending.add(rest)
                    change.postponed.append(rest)
                    heappush(self.modify_awaited(client, change), (missing_clock, rest))
                    if index < len(update.runs):
                        change.pending.append(rest)
        return 0

    cdef list modify_awaited(self, client, Change change):
        if not change.is_stored and client not in change.awaited:
            change.awaited[client] = list(self.awaited.get(client, ()))
        return self.awaited.setdefault(client, [])

    cdef tuple advance(self, Run run, Change change):
        """Append the new structs of `run` to its client's history, and return None if all of them could be.

        Otherwise return the client and the clock of a missing dependency, and the clock at which to resume.
        """
        cdef Header header
        cdef Place[2] places
        cdef Place place
        cdef Reader reader = Reader(b"")
        cdef Run history = self.histories.get(run.client)
        cdef uint64_t clock = self.clock(run.client)
        cdef uint64_t initial_clock = clock
        cdef size_t index
        if clock < run.start:  # The client's own preceding struct is missing.
            return run.client, run.start - 1, run.start
        if run.start < clock < run.end:
            # Wait for the dependencies of the first struct although it may be skipped. Otherwise an update that was
            # postponed when it arrived could be applied when it is loaded, which would change the document.
            run.open(0, reader, &header)
            missing = self.find_targets(&header, history, places)
            if missing:
                return missing + (run.start,)
        for index in range(run.find(clock), run.count):
            run.open(index, reader, &header)
            if clock > run.mark(index).clock:  # The document already has the start of this struct.
                header = continued_after(header, ID(run.client, clock - 1))
            missing = self.find_targets(&header, history, places)
            if missing:
                return missing + (clock,)
            place = self.locate(&header, places)
            # A stored update was accepted before, so the limit must not reject it.
            check_structs(0 if change.is_stored else self.structs + 1)
            if history is None:
                history = Run(run.client, 0)
                self.histories[run.client] = history
                self.by_serial.append(history)
                history.serial = len(self.by_serial)
                history.places = bytearray()
            if clock == initial_clock:  # Before the first new struct, record the clock to which `undo` returns.
                change.clocks.setdefault(run.client, clock)
            run.copy(index, index + 1, clock, history.data)
            put(history.places, &place, sizeof(place))
            clock = run.mark(index + 1).clock
            history.end_struct(clock)
            self.structs += 1
        return None

    cdef tuple find_targets(self, const Header *header, Run own, Place *places):
        """Store in `places` where the structs that `header` refers to are.

        Return the client and the clock of the first one that is missing, or None. `own` is the history that targets are
        most likely in, or None.
        """
        cdef Run history
        cdef int index
        for index in range(header.count):
            target = header.targets[index]
            if own is not None and own.client == target.client:
                history = own
            else:
                history = self.histories.get(target.client)
            if history is None or target.clock >= history.end:
                return target.client, target.clock
            work(2)
            places[index] = place_of(history, history.find(target.clock))
        return None

    cdef Place locate(self, const Header *header, const Place *places) except? 1:
        """Return the place of a struct, which is its parent type and depth, given the `places` of its targets."""
        cdef Run parent
        if not header.count:
            return COLLECTED if header.kind == GC else ROOT
        left = places[0]
        right = places[header.count - 1]
        if header.location.n:  # The only target is the parent itself, so the struct is one level below it.
            parent = self.histories[header.targets[0].client]
            depth = (left & DEPTH_MASK) + 1
            check_depth(depth)
            # A Place packs the parent's client (as its serial number), the parent's clock and the depth.
            return parent.serial << SERIAL_SHIFT | header.targets[0].clock << DEPTH_BITS | depth
        # Otherwise the targets are neighbours, and the struct shares their parent.
        # Without its depth bits, a Place identifies the parent.
        if left >> DEPTH_BITS != right >> DEPTH_BITS and not (self.is_deleted(left) and self.is_deleted(right)):
            self.has_ambiguous_parents = True
        return left

    cdef bint is_deleted(self, Place place) except -1:
        if not place >> SERIAL_SHIFT:
            return place == COLLECTED
        cdef Run history = self.by_serial[(place >> SERIAL_SHIFT) - 1]
        return boundaries_to(self.deleted.get(history.client, NO_BOUNDS), <uint32_t>(place >> DEPTH_BITS)) % 2
