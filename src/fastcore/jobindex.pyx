"""An in-memory index of a task queue's pending jobs, by ID and in execution order. See fc/ds/jobindex.h."""

import os
from collections import namedtuple
from functools import partial

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.number cimport PyNumber_Index
from cpython.object cimport PyTypeObject
from cpython.ref cimport Py_INCREF
from cpython.tuple cimport PyTuple_SET_ITEM
from cpython.unicode cimport PyUnicode_AsUTF8AndSize, PyUnicode_DecodeUTF8
from libc.string cimport memcpy


cdef extern from "Python.h":
    object PyType_GenericAlloc(PyTypeObject *type, Py_ssize_t n)
    unsigned long long PyLong_AsUnsignedLongLong(object number) except? 0xFFFFFFFFFFFFFFFF


__all__ = [
    "PRIORITY_MAX", "RUN_AT_MAX", "WEIGHT_MAX", "Depth", "DuplicateJobError", "Job", "JobIndex", "JobIndexFullError",
]

PRIORITY_MAX = FC_JOB_PRIORITY_MAX
RUN_AT_MAX = FC_JOB_RUN_AT_MAX
WEIGHT_MAX = FC_JOB_WEIGHT_MAX

Job = namedtuple("Job", ["id", "queue", "priority", "run_at"], module=__name__)
Job.__doc__ = "An indexed job: its ID, queue name, priority (0 to 255) and due time in milliseconds."
Depth = namedtuple("Depth", ["ready", "delayed"], module=__name__)
Depth.__doc__ = "The numbers of jobs in a queue that are due (`ready`) and not yet due (`delayed`)."

cdef object job_type = Job

# Up to this many queue numbers are stored inside a QueueNumbers object. Longer lists need a heap allocation.
cdef enum:
    INLINE_QUEUES = 64

# Most job IDs are UUIDs, so those are stored in binary, under a tag of their own.
cdef enum:
    UUID = 2
    UUID_BYTES = 16
    UUID_CHARS = 36
cdef const char *DIGITS = b"0123456789abcdef"
cdef uint8_t[UUID_BYTES] UUID_OFFSETS = [0, 2, 4, 6, 9, 11, 14, 16, 19, 21, 24, 26, 28, 30, 32, 34]
# The value of each lowercase hexadecimal digit, and 255 for every other byte.
cdef uint8_t[256] digit_values = [DIGITS[:16].find(code) & 255 for code in range(256)]


class JobIndexFullError(RuntimeError):
    """The index has reached `max_jobs`, `max_queues` or `max_bytes`. The message names the limit."""


class DuplicateJobError(ValueError):
    """A job with the same ID is already in the index."""


cdef uint64_t bounded_int(object value, uint64_t maximum, str what) except? 0xFFFFFFFFFFFFFFFF:
    """Convert `value` to an integer between 0 and `maximum`, or raise ValueError."""
    cdef uint64_t number
    if not isinstance(value, int):
        value = PyNumber_Index(value)
    try:
        number = PyLong_AsUnsignedLongLong(value)
        if number <= maximum:
            return number
    except OverflowError:
        pass
    raise ValueError(f"{what} must be between 0 and {maximum}, not {value}")


cdef uint64_t time_of(object now) except? 0xFFFFFFFFFFFFFFFF:
    return bounded_int(now, 0xFFFFFFFFFFFFFFFE, "now")


cdef int read_id(object id, fc_job_id *out) except -1:
    """Convert a job ID to `out`, which borrows the bytes of `id`. For an int ID, `out.p` is NULL."""
    cdef Py_ssize_t n = 0
    out.p = NULL
    out.number = 0
    out.tag = BYTES
    if isinstance(id, str):
        out.p = PyUnicode_AsUTF8AndSize(id, &n)
        out.tag = TEXT
    elif isinstance(id, bytes):
        out.p = PyBytes_AS_STRING(id)
        n = PyBytes_GET_SIZE(id)
    elif isinstance(id, int):
        out.number = bounded_int(id, 0xFFFFFFFFFFFFFFFF, "job ID")
    else:
        raise TypeError(f"job ID must be int, str or bytes, not {type(id).__name__}")
    if n > FC_JOB_NAME_MAX:
        raise ValueError(f"job ID must be at most {FC_JOB_NAME_MAX} bytes, not {n}")
    out.n = <uint32_t>n
    return 0


cdef fc_job_id compact(fc_job_id id, char *packed) noexcept:
    """Return `id`, or its 16 bytes in the buffer `packed` if it is the canonical text of a UUID."""
    cdef int i, high, low
    cdef int digit_bits = 0  # The OR of all digit values. `digit_values` maps any other byte to more than 15.
    # A UUID has groups of 8, 4, 4, 4 and 12 digits, with hyphens between them.
    if id.tag != TEXT or id.n != UUID_CHARS or not id.p[8] == id.p[13] == id.p[18] == id.p[23] == c"-":
        return id
    for i in range(UUID_BYTES):
        high = digit_values[<uint8_t>id.p[UUID_OFFSETS[i]]]
        low = digit_values[<uint8_t>id.p[UUID_OFFSETS[i] + 1]]
        digit_bits |= high | low
        packed[i] = <char>(high << 4 | low)
    if digit_bits > 15:  # A byte was not a lowercase hexadecimal digit.
        return id
    return fc_job_id(packed, UUID_BYTES, UUID, 0)


cdef object uuid_text(const char *packed):
    """Return the canonical text of the 16-byte UUID at `packed`. This reverses `compact`."""
    cdef char[UUID_CHARS] text
    cdef int i
    text[8] = c"-"
    text[13] = c"-"
    text[18] = c"-"
    text[23] = c"-"
    for i in range(UUID_BYTES):
        text[UUID_OFFSETS[i]] = DIGITS[<uint8_t>packed[i] >> 4]
        text[UUID_OFFSETS[i] + 1] = DIGITS[packed[i] & 15]
    return PyUnicode_DecodeUTF8(text, UUID_CHARS, NULL)


cdef fc_slice name_slice(str name) except *:
    cdef Py_ssize_t n = 0
    if name is None:
        raise TypeError("queue name must be a str, not None")
    cdef const char *p = PyUnicode_AsUTF8AndSize(name, &n)
    if n > FC_JOB_NAME_MAX:
        raise ValueError(f"queue name must be at most {FC_JOB_NAME_MAX} bytes, not {n}")
    return fc_slice(p, <size_t>n)


cdef fc_job_order order_of(str order) except *:
    if order == "fair":
        return FC_JOB_FAIR
    if order == "strict":
        return FC_JOB_STRICT
    raise ValueError(f"order must be 'fair' or 'strict', not {order!r}")


@cython.final
cdef class QueueNumbers:
    """A list of queue names, converted to a C array of the job index's queue IDs. Unknown queues are omitted."""

    cdef uint32_t *numbers
    cdef size_t n
    cdef uint32_t[INLINE_QUEUES] inline_numbers

    def __dealloc__(self):
        if self.numbers != self.inline_numbers:
            PyMem_Free(self.numbers)


cdef object as_sequence(object queues):
    """Convert one queue name or an iterable of names to a list or tuple."""
    if isinstance(queues, str):
        return (queues,)
    return queues if isinstance(queues, (list, tuple)) else list(queues)


cdef QueueNumbers numbers_of(JobIndex index, object queues):
    """Return the numbers of the named `queues`. Names that the index does not know are skipped."""
    cdef QueueNumbers found = QueueNumbers.__new__(QueueNumbers)
    cdef int64_t number
    found.numbers = found.inline_numbers
    if len(queues) > INLINE_QUEUES:
        found.numbers = <uint32_t *>PyMem_Malloc(len(queues) * sizeof(uint32_t))
        if found.numbers == NULL:
            raise MemoryError
    for name in queues:
        if not isinstance(name, str):
            raise TypeError(f"queue name must be a str, not {type(name).__name__}")
        number = index.find_queue(name)
        if number >= 0:
            found.numbers[found.n] = <uint32_t>number
            found.n += 1
    return found


@cython.final
cdef class JobIndex:
    """JobIndex(*, max_jobs=None, max_queues=65536, max_bytes=None, oldest_every=16)\n--\n
    An index of pending jobs, ordered by (queue, priority, run_at, id), with O(1) lookup by ID.

    An ID is an int from 0 to 2**64 - 1, or a str or bytes of at most 255 bytes. Priorities range from 0 to 255, highest
    first. Times are integer milliseconds from 0 to 2**48 - 1 since any epoch; the caller supplies the current time.
    Among otherwise equal jobs, int IDs come first in numeric order, then the others in insertion order.

    A call that raises leaves all jobs unchanged. Exceeding a limit raises JobIndexFullError. Not thread-safe.

    Args:
        max_jobs: Maximum number of jobs (default 2**32 - 1).
        max_queues: Maximum number of queues.
        max_bytes: Maximum memory use (default 32 GiB).
        oldest_every: Every Nth claim from a queue takes the job that has been due longest, regardless of priority. 0
            means strict priority order, which can starve low priorities.
    """

    def __cinit__(self, *, max_jobs=None, max_queues=65536, max_bytes=None, oldest_every=16):
        cdef bytes key = os.urandom(16)
        self.options = FC_JOBINDEX_OPTIONS
        if max_jobs is not None:
            self.options.max_jobs = bounded_int(max_jobs, self.options.max_jobs, "max_jobs")
        if max_bytes is not None:
            self.options.max_bytes = bounded_int(max_bytes, self.options.max_bytes, "max_bytes")
            if self.options.max_bytes < FC_JOBINDEX_BYTES_MIN:
                raise ValueError(f"max_bytes must be at least {FC_JOBINDEX_BYTES_MIN}, not {max_bytes}")
        self.options.max_queues = <uint32_t>bounded_int(max_queues, FC_JOB_QUEUES_MAX, "max_queues")
        self.options.oldest_every = <uint32_t>bounded_int(oldest_every, 1 << 30, "oldest_every")
        memcpy(&self.options.key, PyBytes_AS_STRING(key), sizeof(self.options.key))
        self.names = []
        self.index = fc_jobindex_new(&self.options)
        if self.index == NULL:
            raise MemoryError

    def __dealloc__(self):
        fc_jobindex_free(self.index)

    # Methods for other Cython modules

    cdef int64_t queue_number(self, fc_slice name) noexcept:
        self.changes += 1
        return fc_jobindex_queue(self.index, name)

    cdef int add_job(self, fc_job_id id, uint32_t queue, uint32_t priority, uint64_t run_at) noexcept:
        cdef char[UUID_BYTES] packed
        self.changes += 1
        return fc_jobindex_add(self.index, compact(id, packed), queue, priority, run_at)

    cdef bint find_job(self, fc_job_id id, fc_job *job) noexcept:
        cdef char[UUID_BYTES] packed
        return fc_jobindex_get(self.index, compact(id, packed), job)

    cdef void remove_job(self, const fc_job *job) noexcept:
        self.changes += 1
        fc_jobindex_remove(self.index, job)

    cdef bint next_job(self, const uint32_t *queues, size_t n, fc_job_order order, uint64_t now, fc_job *job) noexcept:
        return fc_jobindex_next(self.index, queues, n, order, now, job)

    cdef void take_job(self, const fc_job *job) noexcept:
        self.changes += 1
        fc_jobindex_take(self.index, job)

    # Conversions between C and Python

    cdef int fail(self, int64_t error, object what) except -1:
        """Raise the exception for a C error code. `what` is the job ID or queue name of the failed call."""
        if error == FC_JOBINDEX_EEXIST:
            raise DuplicateJobError(f"job {what!r} is already in the index")
        if error == FC_JOBINDEX_EJOBS:
            raise JobIndexFullError(f"the job index is full: max_jobs is {self.options.max_jobs}")
        if error == FC_JOBINDEX_EQUEUES:
            raise JobIndexFullError(f"the job index is full: max_queues is {self.options.max_queues}")
        if error == FC_JOBINDEX_EBYTES:
            raise JobIndexFullError(f"the job index is full: max_bytes is {self.options.max_bytes}")
        if error == FC_JOBINDEX_ENOMEM:
            raise MemoryError
        raise ValueError(fc_jobindex_strerror(error).decode())

    cdef int64_t find_queue(self, str name) except? -1:
        return fc_jobindex_find_queue(self.index, name_slice(name))

    cdef uint32_t ensure_queue(self, str name) except? 0:
        cdef int64_t number = self.queue_number(name_slice(name))
        if number < 0:
            self.fail(number, name)
        return <uint32_t>number

    cdef object name_of(self, uint32_t queue):
        """Return the name of the queue whose numeric ID is `queue`, creating its str object only once."""
        cdef fc_slice bytes = fc_jobindex_name(self.index, queue)
        while len(self.names) <= queue:
            self.names.append(None)
        name = self.names[queue]
        if name is None:
            name = PyUnicode_DecodeUTF8(bytes.p, <Py_ssize_t>bytes.n, NULL)
            self.names[queue] = name
        return name

    cdef object to_python(self, const fc_job *job):
        cdef object id
        cdef object queue = self.name_of(job.queue)
        cdef object priority = job.priority
        cdef object run_at = job.run_at
        if job.id.p == NULL:  # The ID is an int.
            id = job.id.number
        elif job.id.tag == TEXT:
            id = PyUnicode_DecodeUTF8(job.id.p, job.id.n, NULL)
        elif job.id.tag == UUID:
            id = uuid_text(job.id.p)
        else:
            id = PyBytes_FromStringAndSize(job.id.p, job.id.n)
        # Fill in the named tuple through the C API. Calling Job(...) is three times slower and would take most of the
        # time of `claim`.
        cdef object result = PyType_GenericAlloc(<PyTypeObject *>job_type, 4)
        Py_INCREF(id)
        PyTuple_SET_ITEM(result, 0, id)
        Py_INCREF(queue)
        PyTuple_SET_ITEM(result, 1, queue)
        Py_INCREF(priority)
        PyTuple_SET_ITEM(result, 2, priority)
        Py_INCREF(run_at)
        PyTuple_SET_ITEM(result, 3, run_at)
        return result

    cdef int find(self, object id, fc_job *job) except -1:
        """Look up `id` and fill in `job`, or raise KeyError."""
        cdef fc_job_id c_id
        read_id(id, &c_id)
        if not self.find_job(c_id, job):
            raise KeyError(id)
        return 0

    # Operations on individual jobs

    def __len__(self):
        return fc_jobindex_count(self.index)

    def __contains__(self, id):
        cdef fc_job_id c_id
        cdef fc_job job
        try:
            read_id(id, &c_id)
        except ValueError:  # The ID is out of range, so no job can have it.
            return False
        return self.find_job(c_id, &job)

    def add(self, id, str queue not None, priority=0, run_at=0):
        """Add a job that becomes due at `run_at` (milliseconds), creating its queue if necessary. O(log n).

        Raises:
            DuplicateJobError: The ID is already in the index.
            JobIndexFullError: A job, queue or memory limit has been reached.
            ValueError: An argument is out of range.
        """
        cdef fc_job_id c_id
        read_id(id, &c_id)
        cdef uint32_t c_priority = <uint32_t>bounded_int(priority, FC_JOB_PRIORITY_MAX, "priority")
        cdef uint64_t c_run_at = bounded_int(run_at, FC_JOB_RUN_AT_MAX, "run_at")
        cdef int error = self.add_job(c_id, self.ensure_queue(queue), c_priority, c_run_at)
        if error < 0:
            self.fail(error, id)

    def add_many(self, ids, str queue not None, priority=0, run_at=0):
        """Add jobs with the same queue, priority and due time. If one fails (see `add`), none is added."""
        cdef fc_job_id c_id
        cdef fc_job job
        cdef uint32_t c_priority = <uint32_t>bounded_int(priority, FC_JOB_PRIORITY_MAX, "priority")
        cdef uint64_t c_run_at = bounded_int(run_at, FC_JOB_RUN_AT_MAX, "run_at")
        # Consume the iterable before adding any job, because a generator could modify this index while it runs.
        cdef list all_ids = list(ids)
        cdef uint32_t queue_id = self.ensure_queue(queue)
        cdef Py_ssize_t added = 0
        cdef Py_ssize_t i
        cdef int error
        try:
            for i in range(len(all_ids)):
                read_id(all_ids[i], &c_id)
                error = self.add_job(c_id, queue_id, c_priority, c_run_at)
                if error < 0:
                    self.fail(error, all_ids[i])
                added += 1
        except BaseException:
            for i in range(added):
                read_id(all_ids[i], &c_id)
                if self.find_job(c_id, &job):
                    self.remove_job(&job)
            raise

    def remove(self, id):
        """Remove a job in O(log n). Raises KeyError if it does not exist."""
        cdef fc_job job
        self.find(id, &job)
        self.remove_job(&job)

    def discard(self, id):
        """Remove a job in O(log n), if present, and return whether it existed."""
        cdef fc_job_id c_id
        cdef fc_job job
        read_id(id, &c_id)
        if not self.find_job(c_id, &job):
            return False
        self.remove_job(&job)
        return True

    def get(self, id, default=None):
        """Return the Job with this ID, or `default` if there is none. O(1)."""
        cdef fc_job_id c_id
        cdef fc_job job
        try:
            read_id(id, &c_id)
        except ValueError:  # The ID is out of range, so no job can have it.
            return default
        return self.to_python(&job) if self.find_job(c_id, &job) else default

    def move(self, id, *, queue=None, priority=None, run_at=None):
        """Change a job's queue, priority or due time in O(log n). None leaves an attribute unchanged.

        Jobs with the same priority and due time stay in the order in which they were first added.

        Raises:
            KeyError: The job does not exist.
            JobIndexFullError: A queue or memory limit has been reached.
        """
        cdef fc_job job
        cdef uint32_t c_priority = 0
        cdef uint32_t queue_id
        cdef uint64_t c_run_at = 0
        if priority is not None:
            c_priority = <uint32_t>bounded_int(priority, FC_JOB_PRIORITY_MAX, "priority")
        if run_at is not None:
            c_run_at = bounded_int(run_at, FC_JOB_RUN_AT_MAX, "run_at")
        self.find(id, &job)
        queue_id = job.queue
        if queue is not None:
            queue_id = self.ensure_queue(queue)
            self.find(id, &job)  # Creating a queue changes the index, which invalidates `job`.
        self.changes += 1
        if priority is None:
            c_priority = job.priority
        if run_at is None:
            c_run_at = job.run_at
        cdef int error = fc_jobindex_move(self.index, &job, queue_id, c_priority, c_run_at)
        if error < 0:
            self.fail(error, id)

    # Claiming jobs for workers

    def claim(self, queues, now, n=1, str order not None="fair"):
        """Remove and return up to `n` due Jobs, in execution order.

        Each queue yields its highest-priority due job, except that every `oldest_every`-th claim takes the job that has
        been due longest.

        Args:
            queues: One queue name or an iterable of names. Unknown queues are treated as empty.
            now: The current time in milliseconds.
            order: "fair" serves the queues in proportion to their weights. "strict" serves the first listed queue that
                has a due job.
        """
        cdef uint64_t c_now = time_of(now)
        cdef uint64_t changes_before
        cdef Py_ssize_t maximum = <Py_ssize_t>bounded_int(n, 1 << 32, "n")
        cdef fc_job_order c_order = order_of(order)
        cdef object names = as_sequence(queues)
        cdef QueueNumbers queue_ids = numbers_of(self, names)
        cdef list claimed = []
        cdef fc_job job
        while len(claimed) < maximum and self.next_job(queue_ids.numbers, queue_ids.n, c_order, c_now, &job):
            changes_before = self.changes
            try:
                claimed.append(self.to_python(&job))
            except MemoryError:
                # The jobs claimed so far have left the index, so raising would lose them.
                if not claimed:
                    raise
                break
            # Allocating the Job can trigger garbage collection, which can run a __del__ method that modifies the index.
            # In that case `job` may be invalid, so discard the result and select the next job again.
            if self.changes != changes_before:
                claimed.pop()
                queue_ids = numbers_of(self, names)
                continue
            self.take_job(&job)
        return claimed

    def peek(self, queues, now, str order not None="fair"):
        """Return the Job that `claim` would take next without removing it, or None if no job is due."""
        cdef uint64_t c_now = time_of(now)
        cdef fc_job_order c_order = order_of(order)
        cdef fc_job job
        cdef QueueNumbers found = numbers_of(self, as_sequence(queues))
        return self.to_python(&job) if self.next_job(found.numbers, found.n, c_order, c_now, &job) else None

    def next_run_at(self, queues):
        """Return the earliest due time of any job in `queues`, in milliseconds, or None if there is no job.

        Paused queues are ignored. Takes O(1) per queue.
        """
        cdef QueueNumbers found = numbers_of(self, as_sequence(queues))
        cdef uint64_t earliest = FC_JOB_NEVER
        cdef size_t i
        for i in range(found.n):
            earliest = min(earliest, fc_jobindex_next_run_at(self.index, found.numbers[i]))
        return None if earliest == FC_JOB_NEVER else earliest

    # Operations on whole queues

    def queues(self):
        """Return the names of all queues, including empty ones."""
        cdef list names = []
        cdef int64_t number = fc_jobindex_next_queue(self.index, 0)
        while number >= 0:
            names.append(self.name_of(<uint32_t>number))
            number = fc_jobindex_next_queue(self.index, <uint32_t>number + 1)
        return names

    def depth(self, str queue not None, now):
        """Return Depth(ready, delayed): how many of the queue's jobs are due and not yet due at `now`, in milliseconds.

        Takes O(log n) for each priority level in use.
        """
        cdef uint64_t c_now = time_of(now)
        cdef uint64_t all_jobs, ready
        cdef int64_t number = self.find_queue(queue)
        if number < 0:
            return Depth(0, 0)
        all_jobs = fc_jobindex_depth(self.index, <uint32_t>number)
        ready = fc_jobindex_ready(self.index, <uint32_t>number, c_now)
        return Depth(ready, all_jobs - ready)

    def page(self, str queue not None, after=None, limit=100, *, due=None, not_due=None):
        """List up to `limit` jobs of a queue in order, without removing them.

        Args:
            after: The cursor returned with the previous page. It stays valid if jobs are removed.
            due: List only jobs that are due at this time. Other jobs are skipped without being scanned.
            not_due: List only jobs that are not yet due at this time.

        Returns:
            A tuple (jobs, cursor). The cursor is None on the last page.

        Raises:
            ValueError: The cursor is invalid, or both `due` and `not_due` are given.
        """
        cdef Py_ssize_t maximum = <Py_ssize_t>bounded_int(limit, 1 << 32, "limit")
        cdef int64_t queue_id = self.find_queue(queue)
        cdef list jobs = []
        cdef char[FC_JOB_KEY_MAX] key
        cdef fc_slice cursor
        cdef fc_job job
        cdef bint has_next
        cdef bint unfiltered = due is None and not_due is None
        cdef bint wants_due = due is not None
        cdef uint64_t now = 0
        if wants_due and not_due is not None:
            raise ValueError("the page() filters due and not_due are mutually exclusive")
        if not unfiltered:
            now = time_of(due if wants_due else not_due)
        cursor.p = key
        if after is not None:
            if not isinstance(after, bytes):
                raise TypeError(f"`after` must be a bytes cursor, not {type(after).__name__}")
            cursor.n = <size_t>PyBytes_GET_SIZE(after)
            # A cursor is an index key: a 10-byte prefix of queue, priority and due time, and then a tiebreaker.
            if not 10 < cursor.n <= FC_JOB_KEY_MAX:
                raise ValueError("`after` must be a cursor returned by page()")
            memcpy(key, PyBytes_AS_STRING(after), cursor.n)
        if queue_id < 0 or maximum == 0:
            return jobs, after
        if after is None:
            has_next = fc_jobindex_first(self.index, <uint32_t>queue_id, &job)
        else:
            has_next = fc_jobindex_after(self.index, <uint32_t>queue_id, cursor, &job)
        if has_next and not unfiltered:
            has_next = fc_jobindex_seek_due(self.index, wants_due, now, &job)
        while has_next and len(jobs) < maximum:
            cursor.n = fc_jobindex_cursor(self.index, &job, key)
            jobs.append(self.to_python(&job))
            has_next = fc_jobindex_after(self.index, <uint32_t>queue_id, cursor, &job)
            if has_next and not unfiltered:
                has_next = fc_jobindex_seek_due(self.index, wants_due, now, &job)
        if not has_next:
            return jobs, None
        return jobs, PyBytes_FromStringAndSize(key, <Py_ssize_t>cursor.n)

    def pause(self, str queue not None):
        """Stop `claim` from returning this queue's jobs until `resume` is called. Creates the queue if necessary."""
        fc_jobindex_pause(self.index, self.ensure_queue(queue), True)

    def resume(self, str queue not None):
        """Let `claim` return jobs from a paused queue again. Does nothing if the queue is not paused."""
        cdef int64_t number = self.find_queue(queue)
        if number >= 0:
            fc_jobindex_pause(self.index, <uint32_t>number, False)

    def paused(self, str queue not None):
        """Return whether the queue is paused."""
        cdef int64_t number = self.find_queue(queue)
        return number >= 0 and fc_jobindex_paused(self.index, <uint32_t>number)

    def set_weight(self, str queue not None, weight):
        """Set the queue's relative share of the jobs that `claim(order="fair")` returns, from 1 (the default) to 1000.

        Creates the queue if necessary.
        """
        cdef uint32_t c_weight = <uint32_t>bounded_int(weight, FC_JOB_WEIGHT_MAX, "weight")
        if c_weight == 0:
            raise ValueError(f"a queue's weight must be between 1 and {WEIGHT_MAX}, not 0")
        fc_jobindex_set_weight(self.index, self.ensure_queue(queue), c_weight)

    def weight(self, str queue not None):
        """Return the queue's relative share of the jobs that `claim(order="fair")` returns. The default is 1."""
        cdef int64_t number = self.find_queue(queue)
        return 1 if number < 0 else fc_jobindex_weight(self.index, <uint32_t>number)

    def drop(self, str queue not None):
        """Delete a queue with its settings and jobs in O(1), and return the number of jobs deleted.

        The IDs can be reused immediately. Memory is freed incrementally by later calls, or by `purge`.
        """
        cdef int64_t number = self.find_queue(queue)
        if number < 0:
            return 0
        self.changes += 1
        if number < len(self.names):
            self.names[number] = None  # A later queue may reuse the number.
        return fc_jobindex_drop_queue(self.index, <uint32_t>number)

    def purge(self, n=1000):
        """Free the memory of up to `n` jobs whose queue was deleted by `drop`, and return how many remain."""
        cdef uint64_t maximum = bounded_int(n, 0xFFFFFFFFFFFFFFFF, "n")
        self.changes += 1
        return fc_jobindex_purge(self.index, maximum)

    def clear(self):
        """Remove all jobs and queues and free their memory."""
        self.changes += 1
        if fc_jobindex_clear(self.index) < 0:
            raise MemoryError
        self.names = []

    @property
    def nbytes(self):
        """The memory in use, in bytes. Limited by `max_bytes`."""
        return fc_jobindex_bytes(self.index)

    def __reduce__(self):
        options = {"max_jobs": self.options.max_jobs, "max_queues": self.options.max_queues,
                   "max_bytes": self.options.max_bytes, "oldest_every": self.options.oldest_every}
        queues = [
            (name, self.weight(name), self.paused(name), self.page(name, limit=len(self))[0]) for name in self.queues()
        ]
        return partial(JobIndex, **options), (), queues

    def __setstate__(self, queues):
        for name, weight, paused, jobs in queues:
            self.set_weight(name, weight)
            if paused:
                self.pause(name)
            for job in jobs:
                self.add(*job)

    def __repr__(self):
        return f"<JobIndex: {len(self)} jobs in {fc_jobindex_queues(self.index)} queues>"
