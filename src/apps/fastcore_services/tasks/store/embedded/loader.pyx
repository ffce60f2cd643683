"""The fast path for startup, which indexes simple stored jobs without creating Python objects for their fields."""

from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcmp, memset

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE

from fastcore.jobindex cimport TEXT, JobIndex, fc_job_id


# The positions of fields in `core.job.Job`. The later fields do not concern the index.
cdef enum:
    JID = 0
    QUEUE = 2
    PRIORITY = 3
    RUN_AT = 4
    CUSTOM = 10
    LINKED = 11
    FAILURES = 14
    DIED = 17
    FAIRNESS_KEY = 21
    FIELDS = 22


cdef struct Field:
    const char *p
    uint64_t n  # A number, or the length of the string at `p`.


def index_simple_jobs(JobIndex ready not None, records, excluded, progress):
    """Add the simple jobs among `records` to `ready`, and yield the other records.

    A record is a job's id and its `Job` in MessagePack. A job is simple if it is not dead, has never failed, has
    neither a limit nor a fairness key, and its queue is not in `excluded`. `progress` is given the count after every
    65,536 records.
    """
    cdef Field[FIELDS] fields
    cdef fc_job_id id = fc_job_id(NULL, 0, TEXT, 0)
    cdef int error
    cdef bytes key, record, name = b""
    cdef int64_t queue = -1
    cdef bint is_indexed
    cdef size_t count = 0
    for key, record in records:
        is_indexed = read_job(record, fields) and is_simple(fields)
        # Look the queue up only if its name differs from the previous one. The number -1 marks an excluded queue.
        if is_indexed and (fields[QUEUE].n != <size_t>len(name) or memcmp(fields[QUEUE].p, <char *>name, len(name))):
            name = fields[QUEUE].p[: fields[QUEUE].n]
            queue = -1 if name.decode() in excluded else <int64_t>ready.ensure_queue(name.decode())
        if is_indexed and queue >= 0:
            id.p = PyBytes_AS_STRING(key)
            id.n = <uint32_t>PyBytes_GET_SIZE(key)
            error = ready.add_job(id, <uint32_t>queue, <uint32_t>fields[PRIORITY].n, fields[RUN_AT].n)
            if error != 0:
                ready.fail(error, id.p[: id.n].decode())
        else:
            yield key, record
        count += 1
        if count & 0xFFFF == 0:
            progress(count)


cdef bint is_simple(const Field *fields) noexcept:
    """Return whether the job is well formed, and needs nothing but an entry in the ready index."""
    if fields[JID].p == NULL or fields[QUEUE].p == NULL or fields[QUEUE].n == 0 or fields[CUSTOM].p == NULL:
        return False
    if fields[PRIORITY].n > 255 or fields[FAILURES].n or fields[DIED].n or fields[FAIRNESS_KEY].n:
        return False
    return not fields[LINKED].n or not may_have_limit(fields[CUSTOM].p, fields[CUSTOM].n)


cdef bint may_have_limit(const char *p, size_t n) noexcept:
    """Make the same test as `Job.limit`."""
    cdef size_t i
    for i in range(n):
        if p[i] == c"\\" or (p[i] == c'"' and n - i >= 7 and memcmp(p + i, b'"limit"', 7) == 0):
            return True
    return False


cdef bint read_job(bytes record, Field *fields) noexcept:
    """Read the first FIELDS elements of a MessagePack array. Missing ones are 0. Return False if one is a container."""
    cdef const uint8_t *p = <const uint8_t *>PyBytes_AS_STRING(record)
    cdef const uint8_t *end = p + PyBytes_GET_SIZE(record)
    cdef size_t i, count
    # The header is either 0xDC with a 16-bit length, or 0x9N for an array of N elements.
    if end - p < 3 or (p[0] != 0xDC and p[0] >> 4 != 9):
        return False
    count = <size_t>(p[1] << 8 | p[2] if p[0] == 0xDC else p[0] & 15)
    p += 3 if p[0] == 0xDC else 1
    memset(fields, 0, FIELDS * sizeof(Field))
    for i in range(min(count, <size_t>FIELDS)):
        p = read_scalar(p, end, &fields[i])
        if p == NULL:
            return False
    return True


cdef const uint8_t *read_scalar(const uint8_t *p, const uint8_t *end, Field *field) noexcept:
    """Read nil, a boolean, an integer of at least -32 or a string. Return its end, or NULL for anything else."""
    if p == end:
        return NULL
    cdef uint8_t tag = p[0]
    cdef size_t i, width = 0
    # In MessagePack, the tags 0xA0 to 0xBF are fixstr, 0xC4 to 0xC6 are bin, and 0xD9 to 0xDB are str.
    cdef bint is_string = tag >> 5 == 5 or 0xC4 <= tag <= 0xC6 or 0xD9 <= tag <= 0xDB
    if tag < 0x80 or tag >= 0xE0 or tag >> 5 == 5:  # A fixint or a fixstr has its value or length in the tag.
        field.n = tag & 31 if is_string else tag
    elif tag == 0xC0 or tag == 0xC2 or tag == 0xC3:  # These are nil, false and true.
        field.n = tag == 0xC3
    elif is_string or 0xCC <= tag <= 0xCF:  # A length or an unsigned integer follows, in 1, 2, 4 or 8 bytes.
        # Within each family of tags, the next tag doubles the width. Those of bin and uint start at a multiple of 4.
        width = <size_t>1 << (tag - 0xD9 if tag >= 0xD9 else tag & 3)
    else:
        return NULL
    p += 1
    if <size_t>(end - p) < width:
        return NULL
    for i in range(width):
        field.n = field.n << 8 | p[i]
    p += width
    if not is_string:
        return p
    field.p = <const char *>p
    return p + field.n if field.n <= <size_t>(end - p) else <const uint8_t *>NULL
