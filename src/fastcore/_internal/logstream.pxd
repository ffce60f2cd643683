cdef void write_record(int fd, const char *level, const char *message) noexcept nogil
cdef void count_drops(size_t lines) noexcept
cdef bint reserves_capacity() noexcept
