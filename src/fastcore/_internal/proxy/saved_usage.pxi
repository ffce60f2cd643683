# Copies the usage of rate limits out of their tables and back. Both functions release the GIL while they hold a lock.

cdef extern from "fc/shm/limiter.h" nogil:
    enum:
        FC_USAGE_BATCH
    ctypedef struct fc_usage_record:
        uint64_t fingerprint, expiry
        uint32_t units
    int fc_limiter_export(const fc_limiter *l, uint32_t *cursor, uint64_t after_ns, fc_usage_record *out)
    int fc_windows_export(fc_windows *t, uint32_t *cursor, uint64_t after_ns, fc_usage_record *out)
    void fc_windows_import(fc_windows *t, const fc_usage_record *records, size_t n, uint64_t now_ns)


cdef bytes export_usage(tables *held):
    """Return the usage records of the token buckets and then of the sliding windows, as `import_usage` reads them."""
    cdef fc_usage_record batch[FC_USAGE_BATCH]
    # Usage that expires within a minute is not exported.
    cdef uint64_t after_ns = fc_monotonic_ns() + 60_000_000_000ULL
    cdef uint32_t cursor = 0
    cdef int count
    cdef int table = 0  # 0 selects the token buckets, and 1 the sliding windows.
    cdef list parts = []
    while table < 2:
        with nogil:
            if table == 0:
                count = fc_limiter_export(&held.rates[0], &cursor, after_ns, batch)
            else:
                count = fc_windows_export(&held.windows, &cursor, after_ns, batch)
        if count < 0:
            raise TimeoutError("timed out waiting for another process to unlock the shared rate limit table")
        parts.append((<char *>batch)[:count * sizeof(fc_usage_record)])
        if cursor == 0:  # This table is complete.
            table += 1
    return b"".join(parts)


cdef uint64_t later_state(uint64_t state, void *saved) noexcept nogil:
    return max(state, (<uint64_t *>saved)[0])


cdef int import_usage(tables *held, bytes data, int64_t shift_ns) except -1:
    """Restore saved usage records that have not expired. `shift_ns` converts their times to the current clock."""
    cdef fc_usage_record log[FC_USAGE_BATCH]
    cdef const char *records = data
    cdef size_t total = len(data) // sizeof(fc_usage_record)
    cdef size_t log_length = 0
    cdef size_t i
    cdef uint64_t now_ns = fc_monotonic_ns()
    cdef fc_usage_record record
    with nogil:
        for i in range(total):
            memcpy(&record, records + i * sizeof(record), sizeof(record))
            record.expiry += <uint64_t>shift_ns
            if <int64_t>record.expiry <= <int64_t>now_ns:
                continue
            if not record.units:  # This is a token bucket, whose whole state is its expiry time.
                fc_limiter_update(&held.rates[0], record.fingerprint, now_ns, later_state, &record.expiry)
                continue
            # The records of one sliding window are imported together.
            if log_length and (log_length == FC_USAGE_BATCH or log[0].fingerprint != record.fingerprint):
                fc_windows_import(&held.windows, log, log_length, now_ns)
                log_length = 0
            log[log_length] = record
            log_length += 1
        if log_length:
            fc_windows_import(&held.windows, log, log_length, now_ns)
    return 0
