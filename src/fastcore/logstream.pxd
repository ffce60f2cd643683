cdef ssize_t write_log(int fd, const void *text, size_t n) noexcept nogil
cdef void count_drops(size_t lines) noexcept
cdef bint reserves_capacity() noexcept
