"""The fast path for pushes, which parses, stores and indexes simple jobs without creating Python objects for them.

fc/proto/jobtext.h defines which jobs qualify; nearly all do. A PUSHB of 1,000 jobs costs a third as much as with
`core.job.read_job` and `Transaction`, which handle all other jobs and report errors.
"""

cimport cython
from libc.stdint cimport int32_t, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, realloc
from libc.string cimport memcmp, memset

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.unicode cimport PyUnicode_DecodeUTF8

from fastcore.hashing cimport fc_hash, fc_hash_key
from fastcore.jobindex cimport TEXT, JobIndex, fc_job_id
from fastcore.lsm cimport (
    WriteBatch,
    Writer,
    fc_batch_put,
    fc_read,
    fc_read_begin,
    fc_read_end,
    fc_read_get,
    fc_value,
    fc_value_release,
)
from fastcore.wal cimport fc_slice

import fastcore_client.job

# A larger job is stored in two parts; see `payloads.py`.
cdef Py_ssize_t JOB_BYTES_MAX = fastcore_client.job.LARGE_BYTES


cdef extern from "fc/proto/json.h" nogil:
    const char *fc_json_skip_space(const char *p, const char *end)
    const char *fc_json_value(const char *p, const char *end, fc_slice *value)


cdef extern from "fc/proto/jobtext.h" nogil:
    ctypedef struct fc_jobtext:
        fc_slice jid, jobtype, queue, before, behind, custom
        bint is_linked
        uint8_t priority
        int32_t retry
        uint32_t reserve_seconds
    ctypedef struct fc_jobtext_options:
        const fc_slice *names
        size_t count
    const char *fc_jobtext_read(const char *p, const char *end, fc_jobtext_options options, fc_jobtext *job)
    size_t fc_jobtext_packed_max(const fc_jobtext *job)
    size_t fc_jobtext_pack(const fc_jobtext *job, uint64_t now, char *out)


@cython.final
cdef class Intake:
    """Parses, stores and indexes pushed jobs in C, if they use only the basic options in fc/proto/jobtext.h.

    Jobs are written to the keyspace `jobs` and added to the index `ready`. Their JSON must be valid UTF-8. An id
    may be in use if it is a key of `jobs` or of the keyspace `workflows`, or for a linked job, of `receipts`.

    `options` has the names in a job's `custom` object that the broker interprets. A job with one that the parser does
    not know is left to the caller. So are all later jobs, which would otherwise overtake it.
    """

    cdef Writer jobs, workflows, receipts
    cdef JobIndex ready
    cdef list option_names  # Owns the bytes to which `options` points.
    cdef fc_jobtext_options options
    cdef fc_jobtext *found
    cdef size_t capacity, n
    cdef char *packed
    cdef size_t packed_capacity

    def __init__(
        self, Writer jobs not None, JobIndex ready not None, options, Writer workflows not None, Writer receipts not None
    ):
        self.set_options(options)
        self.jobs = jobs
        self.ready = ready
        self.workflows = workflows
        self.receipts = receipts

    cdef set_options(self, options):
        cdef list encoded = [name.encode() for name in options]
        cdef size_t i
        # The extra element avoids an allocation of zero bytes, which may return NULL.
        cdef fc_slice *names = <fc_slice *>calloc(len(encoded) + 1, sizeof(fc_slice))
        if names == NULL:
            raise MemoryError
        for i in range(<size_t>len(encoded)):
            names[i].p = PyBytes_AS_STRING(encoded[i])
            names[i].n = <size_t>PyBytes_GET_SIZE(encoded[i])
        free(<void *>self.options.names)
        self.option_names = encoded  # This keeps alive the bytes objects to which `names` points.
        self.options.names = names
        self.options.count = <size_t>len(encoded)

    def __dealloc__(self):
        free(<void *>self.options.names)
        free(self.found)
        free(self.packed)

    def push(self, list texts not None, uint64_t now):
        """Enqueue the JSON jobs in `texts`, stopping at the first that the fast C parser does not support.

        Returns:
            The number of jobs added per queue, and the indexes in `texts` of the jobs that the caller must still
            handle. None if the caller must handle all of them.
        """
        cdef const char *p
        cdef const char *end
        cdef bytes text
        cdef list slow_path = []
        cdef Py_ssize_t index
        self.n = 0
        for index in range(len(texts)):
            text = texts[index]
            p = PyBytes_AS_STRING(text)
            end = p + PyBytes_GET_SIZE(text)
            p = self.read(fc_json_skip_space(p, end), end)
            if p == NULL or fc_json_skip_space(p, end) != end:
                self.n = index  # Forget this job if it was parsed but is followed by other text.
                slow_path.extend(range(index, len(texts)))
                break
        cdef dict added = self.enqueue(now)
        return None if added is None else (added, slow_path)

    def push_array(self, bytes text not None, uint64_t now, size_t max_jobs):
        """Enqueue the jobs of a JSON array, stopping at the first that the fast C parser does not support.

        Returns:
            The number of jobs added per queue, and (array index, JSON) for each job left to the caller. None if nothing
            was enqueued, because the array is malformed, exceeds `max_jobs` or has an id that may be in use.
        """
        cdef const char *p = PyBytes_AS_STRING(text)
        cdef const char *end = p + PyBytes_GET_SIZE(text)
        cdef const char *next
        cdef fc_slice other
        cdef list slow_path = []
        cdef size_t index = 0
        self.n = 0
        p = fc_json_skip_space(p, end)
        if p == end or p[0] != c"[":
            return None
        p = fc_json_skip_space(p + 1, end)
        # Only an empty array may close here. After a comma, "]" must fail to parse as a value.
        while p != end and (index > 0 or p[0] != c"]"):
            # Once a job is left to the caller, so are all later ones, which would otherwise overtake it.
            next = <const char *>NULL if slow_path else self.read(p, end)
            if next == NULL:
                next = fc_json_value(p, end, &other)
                if next == NULL:
                    return None
                slow_path.append((index, PyBytes_FromStringAndSize(other.p, other.n)))
            index += 1
            p = fc_json_skip_space(next, end)
            if p == end or p[0] != c",":
                break
            p = fc_json_skip_space(p + 1, end)
        # The array must be closed, and only white space may follow it. `index` is now the number of jobs.
        if p == end or p[0] != c"]" or fc_json_skip_space(p + 1, end) != end or index > max_jobs:
            return None
        cdef dict added = self.enqueue(now)
        return None if added is None else (added, slow_path)

    cdef const char *read(self, const char *p, const char *end) noexcept:
        """Parse the JSON job at `p` into `self.found`, and return a pointer just past it.

        Returns NULL if the job must be left to the general Python parser, or if memory runs out.
        """
        cdef void *resized
        cdef const char *after
        if self.n == self.capacity:
            resized = realloc(self.found, (self.capacity * 2 + 16) * sizeof(fc_jobtext))
            if resized == NULL:
                return NULL
            self.found = <fc_jobtext *>resized
            self.capacity = self.capacity * 2 + 16
        after = fc_jobtext_read(p, end, self.options, &self.found[self.n])
        if after == NULL or after - p > JOB_BYTES_MAX:
            return NULL
        self.n += 1
        return after

    cdef dict enqueue(self, uint64_t now):
        """Store and index the parsed jobs, and return the number added per queue.

        Returns None, without storing anything, if one of the job ids may already be in use.
        """
        cdef size_t i
        cdef WriteBatch batch
        if self.n == 0:
            return {}
        if self.n > 1 and has_repeated_id(self.found, self.n):
            return None
        if self.may_have_id(self.jobs) or self.may_have_id(self.workflows):
            return None
        if has_linked_job(self.found, self.n) and self.may_have_id(self.receipts):
            return None
        # Buffering in memory is safe, because the broker syncs the store to disk before it acknowledges the jobs.
        batch = self.jobs.write_batch(durability="memory")
        for i in range(self.n):
            self.put(batch, &self.found[i], now)
        batch.write()
        return self.add_to_index(self.n, now)

    cdef bint may_have_id(self, Writer keyspace) except -1:
        """Return whether the id of a parsed job is a key of `keyspace`, or the keyspace cannot be read."""
        cdef fc_read r
        cdef fc_value v
        cdef size_t i
        # A read returns a positive status if the key exists, 0 if it does not, and a negative one on an error.
        cdef int status = 0
        if fc_read_begin(keyspace.core.use(), keyspace.id, NULL, &r) < 0:
            return True
        for i in range(self.n):
            # True means memory only: a lookup that needs the disk fails, and so counts as a possible match.
            status = fc_read_get(&r, self.found[i].jid, True, &v)
            if status > 0:
                fc_value_release(&v)
            if status != 0:
                break
        fc_read_end(&r)
        return status != 0

    cdef int put(self, WriteBatch batch, const fc_jobtext *job, uint64_t now) except -1:
        """Encode `job` as a stored record in the reused buffer `packed`, and add it to `batch`."""
        cdef size_t max_size = fc_jobtext_packed_max(job)
        cdef void *resized
        cdef fc_slice value
        if max_size > self.packed_capacity:
            resized = realloc(self.packed, max_size)
            if resized == NULL:
                raise MemoryError
            self.packed = <char *>resized
            self.packed_capacity = max_size
        value.p = self.packed
        value.n = fc_jobtext_pack(job, now, self.packed)
        fc_batch_put(&batch.c, self.jobs.id, job.jid, value, 0)  # The expiry time 0 means that it never expires.
        return batch.check()

    cdef dict add_to_index(self, size_t n, uint64_t now):
        """Add the first `n` parsed jobs to the ready index, and return the number added per queue.

        A queue's name is decoded and looked up once for each `run` of consecutive jobs that share it.
        """
        cdef dict added = {}
        cdef fc_jobtext *job
        cdef fc_job_id id
        cdef size_t i, run = 0
        cdef int error
        cdef str queue = None
        cdef uint32_t number = 0
        cdef fc_slice last
        last.p = NULL
        last.n = 0
        id.tag = TEXT
        id.number = 0
        for i in range(n):
            job = &self.found[i]
            if queue is None or not slices_equal(job.queue, last):
                if run:
                    added[queue] = added.get(queue, 0) + run
                    run = 0
                queue = PyUnicode_DecodeUTF8(job.queue.p, <Py_ssize_t>job.queue.n, NULL)
                number = self.ready.ensure_queue(queue)
                last = job.queue
            id.p = job.jid.p
            id.n = <uint32_t>job.jid.n
            error = self.ready.add_job(id, number, job.priority, now)
            if error != 0:
                self.ready.fail(error, queue)
            run += 1
        if run:
            added[queue] = added.get(queue, 0) + run
        return added


cdef bint has_linked_job(const fc_jobtext *jobs, size_t n) noexcept:
    cdef size_t i
    for i in range(n):
        if jobs[i].is_linked:
            return True
    return False


cdef bint has_repeated_id(const fc_jobtext *jobs, size_t n) except -1:
    """Return whether two of the `n` jobs have the same id. Uses an open-addressing hash table."""
    cdef size_t i, slot, size = 4
    cdef bint found = False
    cdef fc_hash_key key
    memset(&key, 0, sizeof(key))
    while size < 2 * n:  # The table stays at most half full, and a power of two allows masking instead of division.
        size *= 2
    cdef const fc_slice **table = <const fc_slice **>calloc(size, sizeof(void *))
    if table == NULL:
        raise MemoryError
    for i in range(n):
        slot = fc_hash(&key, jobs[i].jid.p, jobs[i].jid.n) & (size - 1)
        while table[slot] != NULL and not slices_equal(table[slot][0], jobs[i].jid):
            slot = (slot + 1) & (size - 1)
        found = found or table[slot] != NULL  # Linear probing stops at a used slot only if it has the same id.
        table[slot] = &jobs[i].jid
    free(table)
    return found


cdef inline bint slices_equal(fc_slice a, fc_slice b) noexcept:
    return a.n == b.n and memcmp(a.p, b.p, a.n) == 0
