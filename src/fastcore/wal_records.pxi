# The iterator over the records of a log.

cdef enum:
    BATCH_RECORDS = 512       # read in one go without the GIL
    BATCH_BYTES = 262144

cdef struct Found:
    fc_wal_pos pos
    size_t at, n
    uint8_t type


@cython.final
@cython.no_gc_clear
cdef class Records:
    """An iterator over a log's records; made by Log.read_from."""

    def __cinit__(self):
        self.batch = []
        self.finished = True

    def __init__(self, Log log not None, position=0):
        cdef fc_wal_pos pos = position_of(position)
        if self.log is not None:
            raise RuntimeError("the iterator has been made already")
        log.core.use()
        self.log = log
        cdef int error = off_the_hub(log.core.threaded, lambda: self.open(pos))
        if error < 0:
            log.core.fail(error)
        self.finished = False

    def __dealloc__(self):
        if self.reader != NULL and self.log.core.generation == generation:
            fc_wal_reader_close(self.reader)

    cdef int open(self, fc_wal_pos pos):
        cdef fc_wal *w = self.log.core.w
        cdef fc_wal_reader *reader = NULL
        cdef int error
        with nogil:
            error = fc_wal_reader_open(w, pos, &reader)
        self.reader = reader
        return error

    cdef object fetch(self):
        """Some more records into the batch, or what comes instead."""
        cdef Found found[BATCH_RECORDS]
        cdef fc_wal_record record
        cdef fc_wal_reader *reader = self.reader
        cdef char *bytes_ = NULL
        cdef char *grown
        cdef size_t n = 0, used = 0, room = 0, i
        cdef int answer = 1
        with nogil:
            while n < BATCH_RECORDS and used < BATCH_BYTES:
                answer = fc_wal_reader_next(reader, &record)
                if answer <= 0:
                    break
                if used + record.payload.n > room:
                    room = 2 * (used + record.payload.n)
                    grown = <char *>realloc(bytes_, room)
                    if grown == NULL:
                        answer = -no_memory
                        break
                    bytes_ = grown
                if record.payload.n:
                    memcpy(bytes_ + used, record.payload.p, record.payload.n)
                found[n] = Found(record.pos, used, record.payload.n, record.type)
                used += record.payload.n
                n += 1
        try:
            self.finished = answer <= 0
            self.error = self.log.core.exception(answer) if answer < 0 else None
            for i in range(n, 0, -1):
                self.batch.append(Record(found[i - 1].pos, found[i - 1].type,
                                         PyBytes_FromStringAndSize(bytes_ + found[i - 1].at, found[i - 1].n)))
        finally:
            free(bytes_)

    def __iter__(self):
        return self

    def __next__(self):
        if not self.batch and not self.finished:
            self.log.core.use()
            if self.busy:
                raise ValueError("the iterator is being used by another thread or greenlet")
            self.busy = True
            try:
                off_the_hub(self.log.core.threaded, lambda: self.fetch())
            finally:
                self.busy = False
        if self.batch:
            return self.batch.pop()
        if self.error is not None:
            error, self.error = self.error, None
            raise error
        raise StopIteration
