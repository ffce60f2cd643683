"""Plain jobs on their way from a producer's text into the store and the index, without an object of Python's for each.

Nearly all jobs are plain (fc/proto/jobtext.h says which). A thousand in one PUSHB cost a third of what they cost by way of
`core.job.read_job` and `Turn`, which take all others, and say what is wrong with a text.
"""

cimport cython
from libc.stddef cimport size_t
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


cdef extern from "fc/proto/json.h" nogil:
    const char *fc_json_blanks(const char *p, const char *end)
    const char *fc_json_value(const char *p, const char *end, fc_slice *value)


cdef extern from "fc/proto/jobtext.h" nogil:
    ctypedef struct fc_jobtext:
        fc_slice jid, jobtype, queue, before, behind, custom
        uint8_t priority
        int32_t retry
        uint32_t reserve_seconds
    const char *fc_jobtext_read(const char *p, const char *end, fc_jobtext *job)
    size_t fc_jobtext_packed_max(const fc_jobtext *job)
    size_t fc_jobtext_pack(const fc_jobtext *job, uint64_t now, char *out)


@cython.final
cdef class Intake:
    """Takes jobs into one keyspace and one index. Texts are UTF-8, which the caller has made sure of."""

    cdef Writer jobs
    cdef JobIndex ready
    cdef fc_jobtext *found
    cdef size_t room, n
    cdef char *packed
    cdef size_t packed_room

    def __init__(self, Writer jobs not None, JobIndex ready not None):
        self.jobs = jobs
        self.ready = ready

    def __dealloc__(self):
        free(self.found)
        free(self.packed)

    def push(self, list texts not None, uint64_t now):
        """Each text one job: how many came into each queue, and the places in the list of those that are not plain. None:
        nothing was done."""
        cdef const char *p
        cdef const char *end
        cdef bytes text
        cdef list others = []
        cdef Py_ssize_t place
        self.n = 0
        for place in range(len(texts)):
            text = texts[place]
            p = PyBytes_AS_STRING(text)
            end = p + PyBytes_GET_SIZE(text)
            p = self.read(fc_json_blanks(p, end), end)
            if p == NULL:
                others.append(place)
            elif fc_json_blanks(p, end) != end:
                self.n -= 1
                others.append(place)
        cdef dict came = self.take(now)
        return None if came is None else (came, others)

    def push_array(self, bytes text not None, uint64_t now, size_t most):
        """An array of jobs: how many came into each queue, and those that are not plain, each with its place in the array.
        None: it is no array, or there are more than `most`, and nothing was done."""
        cdef const char *p = PyBytes_AS_STRING(text)
        cdef const char *end = p + PyBytes_GET_SIZE(text)
        cdef const char *next
        cdef fc_slice other
        cdef list others = []
        cdef size_t place = 0
        self.n = 0
        p = fc_json_blanks(p, end)
        if p == end or p[0] != c"[":
            return None
        p = fc_json_blanks(p + 1, end)
        while p != end and (place > 0 or p[0] != c"]"):
            next = self.read(p, end)
            if next == NULL:
                next = fc_json_value(p, end, &other)
                if next == NULL:
                    return None
                others.append((place, PyBytes_FromStringAndSize(other.p, other.n)))
            place += 1
            p = fc_json_blanks(next, end)
            if p == end or p[0] != c",":
                break
            p = fc_json_blanks(p + 1, end)
        if p == end or p[0] != c"]" or fc_json_blanks(p + 1, end) != end or place > most:
            return None
        cdef dict came = self.take(now)
        return None if came is None else (came, others)

    cdef const char *read(self, const char *p, const char *end) noexcept:
        """Adds a job to those that are to be taken. NULL: it is not plain, or there is no memory to note it."""
        cdef void *more
        if self.n == self.room:
            more = realloc(self.found, (self.room * 2 + 16) * sizeof(fc_jobtext))
            if more == NULL:
                return NULL
            self.found = <fc_jobtext *>more
            self.room = self.room * 2 + 16
        p = fc_jobtext_read(p, end, &self.found[self.n])
        if p != NULL:
            self.n += 1
        return p

    cdef dict take(self, uint64_t now):
        """Store and index the jobs that were read. Return None, having done nothing, if an id may be in use."""
        cdef fc_read r
        cdef fc_value v
        cdef size_t i
        cdef int there = 0
        cdef WriteBatch batch
        if self.n == 0:
            return {}
        if self.n > 1 and has_repeated_id(self.found, self.n):
            return None
        batch = self.jobs.write_batch(durability="memory")   # The broker syncs before it replies.
        if fc_read_begin(self.jobs.core.use(), self.jobs.id, NULL, &r) < 0:
            return None
        try:
            for i in range(self.n):
                there = fc_read_get(&r, self.found[i].jid, True, &v)
                if there > 0:
                    fc_value_release(&v)
                if there != 0:
                    return None
                self.put(batch, &self.found[i], now)
        finally:
            fc_read_end(&r)
        batch.write()
        return self.wait(self.n, now)

    cdef int put(self, WriteBatch batch, const fc_jobtext *job, uint64_t now) except -1:
        cdef size_t most = fc_jobtext_packed_max(job)
        cdef void *more
        cdef fc_slice value
        if most > self.packed_room:
            more = realloc(self.packed, most)
            if more == NULL:
                raise MemoryError
            self.packed = <char *>more
            self.packed_room = most
        value.p = self.packed
        value.n = fc_jobtext_pack(job, now, self.packed)
        fc_batch_put(&batch.c, self.jobs.id, job.jid, value, 0)
        return batch.check()

    cdef dict wait(self, size_t n, uint64_t now):
        cdef dict came = {}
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
            if queue is None or not same(job.queue, last):
                if run:
                    came[queue] = came.get(queue, 0) + run
                    run = 0
                queue = PyUnicode_DecodeUTF8(job.queue.p, <Py_ssize_t>job.queue.n, NULL)
                number = self.ready.need_queue(queue)
                last = job.queue
            id.p = job.jid.p
            id.n = <uint32_t>job.jid.n
            error = self.ready.add_job(id, number, job.priority, now)
            if error != 0:
                self.ready.fail(error, queue)
            run += 1
        if run:
            came[queue] = came.get(queue, 0) + run
        return came


cdef bint has_repeated_id(const fc_jobtext *jobs, size_t n) except -1:
    """Look for two equal ids with an open-addressing hash table."""
    cdef size_t i, slot, size = 4
    cdef bint found = False
    cdef fc_hash_key key
    memset(&key, 0, sizeof(key))
    while size < 2 * n:
        size *= 2
    cdef const fc_slice **table = <const fc_slice **>calloc(size, sizeof(void *))
    if table == NULL:
        raise MemoryError
    for i in range(n):
        slot = fc_hash(&key, jobs[i].jid.p, jobs[i].jid.n) & (size - 1)
        while table[slot] != NULL and not same(table[slot][0], jobs[i].jid):
            slot = (slot + 1) & (size - 1)
        found = found or table[slot] != NULL
        table[slot] = &jobs[i].jid
    free(table)
    return found


cdef inline bint same(fc_slice a, fc_slice b) noexcept:
    return a.n == b.n and memcmp(a.p, b.p, a.n) == 0
