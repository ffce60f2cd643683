# Compaction makes only the three changes that every Yjs client also makes to its own copy:
#
# - Deleted content becomes a tombstone with the same ID and position.
# - The content of a deleted shared type becomes a range of garbage-collected clocks.
# - A struct that was inserted directly after the same client's previous struct is joined to it. Splitting the result
#   gives back the two original headers.


# Writes the compacted structs of a document. Raises TooLargeError as soon as they exceed `free_bytes` or STRUCTS_MAX.
@cython.final
@cython.internal
cdef class Compactor:
    cdef Py_ssize_t free_bytes
    cdef size_t structs
    cdef Run run
    # The last struct, which the next one may continue. It covers the clocks from `run.end` to `end`.
    cdef Header header
    cdef bytearray payload
    cdef uint64_t end

    cdef Run compact(self, Document document, Run history):
        """Return a copy of one client's `history` without the contents of its deleted structs."""
        cdef Header header, part
        cdef bytearray deleted = document.deleted.get(history.client, NO_BOUNDS)
        cdef bytearray discarded = bytearray()
        cdef Reader reader = Reader(b"")
        cdef uint64_t start, stop, end
        cdef size_t index
        # Clients may show a struct with an ambiguous parent in a type that still exists, so all types must then stay.
        cdef bint collects_types = not document.has_ambiguous_parents
        self.run = Run(history.client, 0)
        self.payload = bytearray()
        self.end = 0
        for index in range(history.count):
            history.open(index, reader, &header)
            start = history.mark(index).clock
            end = history.mark(index + 1).clock
            if header.kind == GC or (collects_types and document.is_deleted(place_of(history, index))):
                # A zeroed header is that of a garbage-collected range.
                memset(&header, 0, sizeof(header))
                self.add(header, end)
                continue
            while start < end:
                # Split the struct at the boundaries of deleted ranges. An odd count means that this part is deleted.
                boundaries_passed = boundaries_to(deleted, start)
                stop = boundary(deleted, boundaries_passed, end)
                part = header
                if boundaries_passed % 2 and (collects_types or header.kind != TYPE):
                    part.kind = DELETED
                self.add(part, stop)
                if part.kind != DELETED:
                    move_content(reader, header.kind, stop - start, is_rest=stop == end, out=self.payload)
                elif stop < end:  # Skip the deleted content, to reach that of the next part.
                    move_content(reader, header.kind, stop - start, is_rest=False, out=discarded)
                    PyByteArray_Resize(discarded, 0)
                header = continued_after(header, ID(history.client, stop - 1))
                start = stop
        self.flush()
        return self.run

    cdef int add(self, Header header, uint64_t end) except -1:
        """Extend the current struct to the clock `end` if `header` continues it, or else start a new struct.

        The caller adds the content to `payload`.
        """
        # `following` is the header that a direct continuation of the current struct would have.
        cdef Header following = continued_after(self.header, ID(self.run.client, self.end - 1))
        cdef bint is_continuation = (
            self.end != 0  # There is a current struct.
            and is_sequence(header.kind)
            and header.kind == following.kind
            and header.flags == following.flags
            and memcmp(header.targets, following.targets, header.count * sizeof(ID)) == 0
        )
        if not is_continuation:
            self.flush()
            self.header = header
        self.end = end
        return work(1)

    cdef int flush(self) except -1:
        """Append the current struct, if any, to the run. Raises TooLargeError if that exceeds a limit."""
        cdef Py_ssize_t size_before = len(self.run.data)
        if self.end:  # It is 0 until the first struct is added.
            put_struct(self.run.data, &self.header, self.end - self.run.end, self.payload)
            self.run.end_struct(self.end)
            PyByteArray_Resize(self.payload, 0)
            self.structs += 1
        self.free_bytes -= len(self.run.data) - size_before
        if self.free_bytes < 0:
            raise TooLargeError
        return check_structs(self.structs)
