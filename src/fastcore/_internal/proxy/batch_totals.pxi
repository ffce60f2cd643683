# Adds up batches of usage by account.
#
# A fold looks up millions of names among as many as there are consumers, so its cost is that of its cache misses. A
# dict has four per name, one after the other. This table has two, and overlaps those of a group of entries.

from cpython.mem cimport PyMem_Free, PyMem_Realloc
from libc.string cimport memset


cdef extern from "fc/base/hash.h" nogil:
    void fc_hash128(const fc_hash_key *key, const void *p, size_t n, uint64_t *out)


cdef extern from *:
    void prefetch "__builtin_prefetch"(const void *address)


cdef enum:
    GROUP_ENTRIES = 32
    GROUPS_PER_YIELD = 64
    SLOTS_PER_TOTAL = 2


cdef struct Total:
    uint64_t hash[2]  # As in the meter, a keyed hash stands for the name, so that a lookup need not read the name.
    int64_t units, requests
    uint64_t keys
    double at


@cython.final
cdef class BatchTotals:
    """Adds up batches. Iterating yields (name, units, requests, mask of keys, time of the account's last batch)."""

    cdef fc_hash_key key
    cdef list names  # In the order of `totals`.
    cdef Total *totals
    cdef size_t capacity  # Of `totals`, and a power of two.
    cdef uint32_t *index  # For each slot, 0 or the number of a total plus 1 (linear probing, at most half full).

    def __cinit__(self):
        self.key = random_key()
        self.names = []
        self.resize(GROUP_ENTRIES)

    def __dealloc__(self):
        PyMem_Free(self.totals)
        PyMem_Free(self.index)

    def add(self, bytes batch not None, double at, maybe_yield):
        """Add a batch that was taken at the time `at`, calling `maybe_yield` often. Raises ValueError if it is malformed.
        """
        cdef fc_slice rest = slice_of(batch)
        cdef size_t groups = 0
        while self.add_group(&rest, at):
            groups += 1
            if groups % GROUPS_PER_YIELD == 0:
                maybe_yield()
        if rest.n:
            raise ValueError(f"the batch is malformed at byte {len(batch) - rest.n}")

    def __iter__(self):
        cdef Total total
        cdef size_t number
        for number, name in enumerate(self.names):
            total = self.totals[number]
            yield name, total.units, total.requests, total.keys, total.at

    cdef bint add_group(self, fc_slice *batch, double at) except -1:
        """Take the next entries from `batch` and add them. Return False if there are none."""
        cdef fc_meter_entry[GROUP_ENTRIES] entries
        cdef uint64_t[GROUP_ENTRIES][2] hashes
        cdef size_t i, count = 0
        cdef uint32_t occupant
        cdef Total *total
        if <size_t>len(self.names) + GROUP_ENTRIES > self.capacity:
            self.resize(2 * self.capacity)

        while count < GROUP_ENTRIES and fc_meter_take_entry(batch, &entries[count]):
            fc_hash128(&self.key, entries[count].name.p, entries[count].name.n, hashes[count])
            prefetch(self.slot(hashes[count][0]))
            count += 1
        for i in range(count):
            occupant = self.slot(hashes[i][0])[0]
            if occupant:
                prefetch(&self.totals[occupant - 1])
        for i in range(count):
            total = self.find_or_create(entries[i].name, hashes[i])
            total.units += entries[i].units
            total.requests += entries[i].requests
            total.keys |= entries[i].keys
            total.at = max(total.at, at)
        return count > 0

    cdef Total *find_or_create(self, fc_slice name, const uint64_t *hash) except NULL:
        """Return the total of `name`. There must be room for another."""
        cdef uint64_t position = hash[0]
        cdef Total *total
        while self.slot(position)[0]:
            total = &self.totals[self.slot(position)[0] - 1]
            if total.hash[0] == hash[0] and total.hash[1] == hash[1]:
                return total
            position += 1
        self.names.append(name.p[:name.n].decode(errors="replace"))
        self.slot(position)[0] = <uint32_t>len(self.names)
        total = &self.totals[len(self.names) - 1]
        memset(total, 0, sizeof(Total))
        memcpy(total.hash, hash, sizeof(total.hash))
        return total

    cdef inline uint32_t *slot(self, uint64_t position) noexcept:
        return &self.index[position & (SLOTS_PER_TOTAL * self.capacity - 1)]

    cdef int resize(self, size_t capacity) except -1:
        """Make room for `capacity` totals, and rebuild the index. A MemoryError leaves the table as it was."""
        cdef size_t index_bytes = SLOTS_PER_TOTAL * capacity * sizeof(uint32_t)
        self.totals = <Total *>reallocate(self.totals, capacity * sizeof(Total))
        self.index = <uint32_t *>reallocate(self.index, index_bytes)
        self.capacity = capacity
        memset(self.index, 0, index_bytes)
        cdef uint32_t number
        cdef uint64_t position
        for number in range(<uint32_t>len(self.names)):
            position = self.totals[number].hash[0]
            while self.slot(position)[0]:
                position += 1
            self.slot(position)[0] = number + 1
        return 0


cdef void *reallocate(void *block, size_t size) except NULL:
    cdef void *resized = PyMem_Realloc(block, size)
    if resized is NULL:
        raise MemoryError
    return resized
