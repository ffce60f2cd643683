# The iterator over the records of a log.

cdef enum:
    BATCH_RECORDS = 512       # Maximum number of records that the iterator reads ahead in one batch.
    BATCH_BYTES = 262144

cdef struct RecordSpan:
    fc_wal_pos pos
    size_t at, n
    uint8_t type


@cython.final
@cython.no_gc_clear
cdef class Records:
    """Records(log, position=0)\n--\n
    An iterator of Record tuples, returned by `Log.read_from`.
    """

    def __cinit__(self):
        self.batch = []
        self.finished = True

    def __init__(self, Log log not None, position=0):
        cdef fc_wal_pos pos = position_of(position)
        if self.log is not None:
            raise RuntimeError("the iterator is already initialized")
        log.core.use()
        self.log = log
        cdef int error = run_blocking(log.core.threaded, lambda: self.open(pos))
        if error < 0:
            log.core.fail(error)
        self.finished = False

    def __dealloc__(self):
        if self.reader != NULL and self.log.core.generation == generation:
            fc_wal_reader_close(self.reader)

    cdef int open(self, fc_wal_pos pos):
        cdef fc_wal *wal = self.log.core.w
        cdef fc_wal_reader *reader = NULL
        cdef int error
        with nogil:
            error = fc_wal_reader_open(wal, pos, &reader)
        self.reader = reader
        return error

    cdef object fetch(self):
        """Read the next records into `self.batch`.

        Sets `self.finished` at the end of the log or on failure. A failure is stored in `self.error`, not raised.
        """
        cdef RecordSpan spans[BATCH_RECORDS]
        cdef fc_wal_record record
        cdef fc_wal_reader *reader = self.reader
        cdef fc_grow payloads
        cdef size_t count = 0
        cdef size_t i
        cdef RecordSpan *span
        cdef int result = 1  # Positive after a record, 0 at the end of the log, and negative after a failure.
        fc_grow_init(&payloads, <size_t>-1)
        with nogil:
            while count < BATCH_RECORDS and payloads.len < BATCH_BYTES:
                result = fc_wal_reader_next(reader, &record)
                if result <= 0:
                    break
                spans[count] = RecordSpan(record.pos, payloads.len, record.payload.n, record.type)
                if not fc_grow_add(&payloads, record.payload.p, record.payload.n):
                    result = -ENOMEM
                    break
                count += 1
        try:
            self.finished = result <= 0
            self.error = self.log.core.exception(result) if result < 0 else None
            for i in range(count, 0, -1):  # The batch is consumed from its end.
                span = &spans[i - 1]
                payload = PyBytes_FromStringAndSize(payloads.p + span.at, span.n)
                self.batch.append(Record(span.pos, span.type, payload))
        finally:
            fc_grow_reset(&payloads, 0)

    def __iter__(self):
        return self

    def __next__(self):
        if not self.batch and not self.finished:
            self.log.core.use()
            if self.busy:
                raise ValueError("the iterator is being used by another thread or greenlet")
            self.busy = True
            try:
                run_blocking(self.log.core.threaded, lambda: self.fetch())
            finally:
                self.busy = False
        if self.batch:
            return self.batch.pop()
        # A failure is raised only after the records that preceded it have been returned.
        if self.error is not None:
            error = self.error
            self.error = None
            raise error
        raise StopIteration
