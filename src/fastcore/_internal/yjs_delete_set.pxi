# Delete sets. A delete set is a dict from client IDs to bounds: a non-empty bytearray with the strictly increasing
# 32-bit boundaries of the client's deleted clock ranges (start, end, start, end). Ends are exclusive.

cdef enum:
    # Longer lists of ranges must arrive sorted, because sorting them would block the caller. Yjs and Yrs always sort.
    UNSORTED_MAX = 10_000

cdef bytearray NO_BOUNDS = bytearray()


cdef inline uint32_t *boundaries(bytearray bounds) noexcept:
    return <uint32_t *>PyByteArray_AS_STRING(bounds)


# Return the number of boundaries up to `clock`, which is odd if the clock is deleted.
cdef inline size_t boundaries_to(bytearray bounds, uint64_t clock) noexcept:
    return rank(boundaries(bounds), len(bounds) // 4, 1, clock)


# Return the boundary number `index`, or `limit` if that is lower or there is no such boundary.
cdef inline uint64_t boundary(bytearray bounds, size_t index, uint64_t limit) noexcept:
    return min(boundaries(bounds)[index], limit) if index < <size_t>len(bounds) // 4 else limit


cdef int append_range(bytearray bounds, uint32_t start, uint32_t end) except -1:
    """Add the range of clocks [start, end) to `bounds`, merging it with the last range if they touch.

    It must not start before the last range.
    """
    cdef uint32_t[2] pair = [start, end]
    # `last` points to the last range, if there is one: the final two boundaries, of 4 bytes each.
    cdef uint32_t *last = boundaries(bounds) + max(len(bounds) // 4 - 2, 0)
    if not bounds or start > last[1]:
        put(bounds, pair, sizeof(pair))
    elif start >= last[0]:
        last[1] = max(last[1], end)
    else:
        raise MalformedError(f"a Yjs update with over {<int>UNSORTED_MAX} deleted ranges of a client must sort them")
    return work(1)


cdef uint64_t read_range(Reader reader) except 0:
    """Read a deleted range. Return its start in the upper 32 bits and its end in the lower, so that ranges sort."""
    cdef uint64_t start = reader.number()
    cdef uint64_t end = start + reader.number()
    if not start < end <= UINT32_MAX:
        raise MalformedError(
            f"invalid Yjs update: a deleted range must have a positive length and end at or before clock {CLOCK_MAX}"
        )
    return start << 32 | end


cdef dict read_delete_set(Reader reader):
    """Read an encoded delete set, and return the bounds of each client that has deleted ranges."""
    cdef dict deleted = {}
    cdef int64_t _, index
    cdef uint64_t pair
    for _ in range(reader.count(CLIENTS_MAX, "clients")):
        work(OBJECT_STEPS)
        client = reader.number()
        count = reader.number()
        bounds = bytearray()
        if deleted.setdefault(client, bounds) is not bounds:
            raise MalformedError(f"invalid Yjs update: client {client} must not appear twice in the delete set")
        # A short list is sorted first. A long one is read range by range, and must already be in order.
        ranges = sorted([read_range(reader) for index in range(count)]) if count <= UNSORTED_MAX else None
        for index in range(count):
            pair = read_range(reader) if ranges is None else ranges[index]
            append_range(bounds, pair >> 32, <uint32_t>pair)  # `read_range` packs the start above the end.
    return {client_id: client_bounds for client_id, client_bounds in deleted.items() if client_bounds}


cdef int put_delete_set(bytearray out, dict deleted) except -1:
    """Encode a delete set: for each client its ID, the number of ranges, and each range's start and length."""
    cdef bytearray bounds
    cdef Py_ssize_t index
    put_number(out, len(deleted))
    for client in sorted(deleted, reverse=True):  # Yjs also writes the IDs in descending order.
        work(OBJECT_STEPS)
        bounds = deleted[client]
        put_number(out, client)
        # A range consists of two boundaries of 4 bytes each.
        put_number(out, len(bounds) // 8)
        for index in range(0, len(bounds) // 4, 2):
            work(1)
            put_number(out, boundaries(bounds)[index])
            put_number(out, boundaries(bounds)[index + 1] - boundaries(bounds)[index])
    return 0


cdef int add_deletions(dict deleted, dict added, dict new) except -1:
    """Add the ranges in `added` to `deleted`, and store those that it did not yet have in `new`."""
    cdef bytearray bounds, known, missing
    cdef uint64_t start, stop, end
    cdef Py_ssize_t pair
    for client, bounds in added.items():
        work(OBJECT_STEPS)
        known = deleted.get(client, NO_BOUNDS)
        missing = bytearray()
        for pair in range(0, len(bounds) // 4, 2):  # A range consists of two boundaries of 4 bytes each.
            start = boundaries(bounds)[pair]
            end = boundaries(bounds)[pair + 1]
            index = boundaries_to(known, start)
            while start < end:
                work(1)
                stop = boundary(known, index, end)
                if index % 2 == 0:  # After an even number of boundaries, the clocks are not deleted yet.
                    append_range(missing, start, stop)
                start = stop
                index = index + 1
        if missing:
            toggle(deleted, client, missing)
            new[client] = missing
    return 0


cdef int toggle(dict deleted, client, bytearray bounds) except -1:
    """Delete the clocks of `client` in `bounds` that are not deleted, and restore those that are.

    The result has the boundaries that occur in exactly one of the two arrays, so a second call undoes the first.
    """
    cdef bytearray known = deleted.setdefault(client, bytearray())
    cdef bytearray merged = bytearray()
    cdef uint32_t clock = boundaries(bounds)[0]
    # Only the known boundaries from index `first` up to `copied` are replaced, by `merged`. A boundary takes 4 bytes.
    cdef size_t first = boundaries_to(known, clock - 1) if clock else 0
    cdef size_t copied = first
    cdef size_t index, is_shared
    for clock in boundaries(bounds)[:len(bounds) // 4]:
        work(1)
        index = boundaries_to(known, clock)
        is_shared = index > copied and boundaries(known)[index - 1] == clock
        # Copy the known boundaries below `clock`, and then `clock` itself unless both arrays have it.
        put(merged, boundaries(known) + copied, 4 * (index - copied - is_shared))
        put(merged, &clock, 0 if is_shared else 4)
        copied = index
    known[4 * first : 4 * copied] = merged
    if not known:
        del deleted[client]
    # Count the work of moving the rest of the array.
    return work((len(known) - 4 * first) // (8 * BYTES_PER_STEP))
