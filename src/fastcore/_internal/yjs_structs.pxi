# Structs, the unit of content. A client numbers everything that it inserts with a clock, and a struct covers
# consecutive clocks of one client. Its header says where it belongs: between two neighbours (the origin and the right
# origin), or else in a parent. Its content stays opaque bytes.

cdef enum:
    GC, DELETED, JSON, BINARY, STRING, EMBED, FORMAT, TYPE, ANY, SUBDOCUMENT, SKIP
    KIND_MASK = 0x1F, HAS_KEY = 0x20, HAS_RIGHT_ORIGIN = 0x40, HAS_ORIGIN = 0x80
    XML_ELEMENT = 3, XML_HOOK = 5, LAST_TYPE = 6

cdef struct ID:
    uint64_t client, clock

cdef struct Header:
    int kind, flags
    int count  # The number of `targets`.
    ID[2] targets  # The structs that must be applied first: the neighbours, or else a parent that is not a root.
    fc_slice location  # The encoded parent and map key. Empty if Yjs infers both from a neighbour.


cdef int read_target(Reader reader, Header *header) except -1:
    header.targets[header.count].client = reader.number()
    header.targets[header.count].clock = reader.number()
    header.count += 1
    return 0


cdef int read_header(Reader reader, Header *header) except -1:
    """Read a struct's kind and flags, and its origins or else its parent."""
    cdef int info = reader.byte()
    cdef size_t start = reader.at
    memset(header, 0, sizeof(Header))
    header.kind = info & KIND_MASK
    header.flags = info & ~KIND_MASK
    if header.kind == GC or header.kind == SKIP:
        if header.flags:
            raise MalformedError(f"the GC or Skip struct at byte {start - 1} of the Yjs update must not have flags")
        return 0
    if info & HAS_ORIGIN:
        read_target(reader, header)
    if info & HAS_RIGHT_ORIGIN:
        read_target(reader, header)
    if header.count:  # A struct with a neighbour takes its parent from that neighbour.
        return 0
    is_root = reader.byte()
    if is_root > 1:
        raise MalformedError(f"invalid parent at byte {start} of the Yjs update: the parent flag must be 0 or 1")
    if is_root:
        reader.text()  # Skip the name of the root type.
    else:
        read_target(reader, header)
    if info & HAS_KEY:
        reader.text()  # Skip the key under which the parent map holds the struct.
    header.location = fc_slice(<const char *>reader.p + start, reader.at - start)
    return 0


cdef Header continued_after(Header header, ID origin) noexcept:
    """Return the header of the rest of a struct that is split after `origin`."""
    if header.kind != GC:
        # The rest keeps the right origin. `origin` becomes its left neighbour, which implies its parent.
        if header.flags & HAS_RIGHT_ORIGIN:
            header.targets[1] = header.targets[header.count - 1]
        header.targets[0] = origin
        header.count = 2 if header.flags & HAS_RIGHT_ORIGIN else 1
        header.flags |= HAS_ORIGIN
        header.location.n = 0
    return header


# Return whether structs of this kind can cover several clocks. Their content starts with a length.
cdef inline bint is_sequence(int kind) noexcept:
    return kind in (GC, DELETED, STRING, ANY, JSON)


cdef int skip_elements(Reader reader, int kind, uint64_t count) except -1:
    """Validate and skip `count` values of an ANY or JSON struct. Yjs writes "undefined" among JSON values."""
    cdef uint64_t _
    for _ in range(count):
        if kind == ANY:
            skip_value(reader)
            continue
        work(1)
        text = reader.span()
        if not equals(text, b"undefined"):
            scan_json(text)
    return 0


cdef uint64_t utf16_length(fc_slice text) noexcept:
    cdef size_t at
    cdef size_t length = fc_utf8_ascii(text.p, text.n)
    for at in range(length, text.n):
        # Each character counts at its first byte, and one of four bytes counts twice as a surrogate pair.
        length += (text.p[at] & 0xC0 != 0x80) + (<uint8_t>text.p[at] >= 0xF0)
    return length


cdef int64_t skip_content(Reader reader, int kind) except -1:
    """Validate and skip the content of a struct, and return its length in clock units."""
    cdef int64_t count = 1
    if kind == STRING:
        count = utf16_length(reader.text())
    elif kind in (GC, DELETED, SKIP):
        count = reader.number()
    elif kind in (ANY, JSON):
        count = reader.number()
        skip_elements(reader, kind, count)
    elif kind == BINARY:
        reader.span()
    elif kind == EMBED:
        scan_json(reader.span())
    elif kind == FORMAT:
        reader.text()
        scan_json(reader.span())
    elif kind == TYPE:
        shared_type = reader.number()
        if shared_type > LAST_TYPE:
            raise MalformedError(f"unknown shared type {shared_type} in the Yjs update")
        if shared_type == XML_ELEMENT or shared_type == XML_HOOK:
            reader.text()
    elif kind == SUBDOCUMENT:
        reader.text()
        skip_subdocument_options(reader)
    else:
        raise MalformedError(f"unknown struct type {kind} in the Yjs update")
    return count


cdef int move_content(Reader reader, int kind, uint64_t count, bint is_rest, bytearray out) except -1:
    """Move `count` units of the content that `Run.open` has opened to `out`, or with `is_rest` all that is left.

    Strings count UTF-16 code units. As in Yjs, each half of a surrogate pair that is split becomes U+FFFD.
    """
    cdef const char *replacement = b"\xef\xbf\xbd"
    if reader.is_split:  # The previous call ended within a surrogate pair, whose second half comes first.
        put(out, replacement, 3)
        reader.take(4)  # The pair is one character of four bytes in UTF-8.
        reader.is_split = False
        count = count - 1
    cdef size_t start = reader.at
    if is_rest:
        reader.at = reader.end
    elif kind == ANY or kind == JSON:
        skip_elements(reader, kind, count)
    elif kind == STRING:
        while count and not reader.is_split:
            work(count % 8 == 0)  # Eight units count as one step of work.
            lead_byte = reader.byte()
            if lead_byte >= 0xF0 and count == 1:  # Only the first half of this surrogate pair is wanted.
                reader.is_split = True
                reader.at = reader.at - 1
            else:
                # Skip the continuation bytes. A character of four bytes counts as two units.
                reader.take((lead_byte >= 0xC0) + (lead_byte >= 0xE0) + (lead_byte >= 0xF0))
                count -= 1 + (lead_byte >= 0xF0)
    put(out, reader.p + start, reader.at - start)
    return put(out, replacement, 3 * reader.is_split)  # A pair that is split here leaves its first half as U+FFFD.


cdef int put_struct(bytearray out, const Header *header, uint64_t length, bytearray payload) except -1:
    """Encode a struct whose content, `payload`, covers `length` clocks."""
    cdef uint8_t info = header.kind | header.flags
    put(out, &info, 1)
    put(out, header.location.p, header.location.n)
    if not header.location.n:  # The struct has no explicit parent, so its targets are its neighbours.
        for index in range(header.count):
            put_number(out, header.targets[index].client)
            put_number(out, header.targets[index].clock)
    if header.kind == STRING:  # A string is prefixed with its size in bytes, not with its number of clocks.
        length = <uint64_t>len(payload)
    if is_sequence(header.kind):
        put_number(out, length)
    return put(out, PyByteArray_AS_STRING(payload), len(payload))


cdef struct Mark:
    uint32_t clock, offset


# The encoded structs of one client, without gaps between their clocks. Struct `i` lies between marks `i` and `i + 1`.
@cython.final
@cython.internal
cdef class Run:
    cdef uint64_t client, start, end
    cdef size_t count
    cdef bytearray data, marks
    # In a document, a run holds all structs of its client. It then has a serial number, and a Place for each struct.
    cdef uint64_t serial
    cdef bytearray places

    def __cinit__(self, uint64_t client, uint32_t start):
        cdef Mark mark = Mark(start, 0)  # A run has one more mark than structs. This one is where the first begins.
        self.client = client
        self.start = start
        self.end = start
        self.data = bytearray()
        self.marks = bytearray()
        put(self.marks, &mark, sizeof(mark))

    cdef inline Mark mark(self, size_t index) noexcept:
        return (<Mark *>PyByteArray_AS_STRING(self.marks))[index]

    cdef int end_struct(self, uint64_t end) except -1:
        """Record that the bytes which were added to `data` are a struct that ends at the clock `end`."""
        cdef Mark mark = Mark(end, len(self.data))
        if mark.offset != len(self.data):  # The length did not fit in the 32 bits of `offset`.
            raise TooLargeError("a Yjs document must not have more than 4 GB from one client")
        put(self.marks, &mark, sizeof(mark))
        self.end = end
        self.count = self.count + 1
        return work(1)

    # Return the index of the struct that covers `clock`, which must be at least `start`. From `end` on, it is `count`.
    cdef size_t find(self, uint64_t clock) noexcept:
        return rank(<uint32_t *>PyByteArray_AS_STRING(self.marks), self.count + 1, 2, clock) - 1

    cdef int open(self, size_t index, Reader reader, Header *header) except -1:
        """Read the header of a struct, and leave `reader` at the first element of its content."""
        reader.owner = self.data
        reader.p = <const uint8_t *>PyByteArray_AS_STRING(self.data)
        reader.at = self.mark(index).offset
        reader.end = self.mark(index + 1).offset
        reader.is_validated = True  # The data was checked when it entered the run.
        reader.is_split = False
        read_header(reader, header)
        if is_sequence(header.kind):
            reader.number()  # Skip the length, which the marks already give.
        return 0

    cdef int copy(self, size_t index, size_t stop, uint64_t clock, bytearray out) except -1:
        """Copy the structs `index` to `stop` - 1 to `out`, without the part of the first one that precedes `clock`."""
        cdef Header header
        if clock > self.mark(index).clock:
            reader = Reader(b"")
            payload = bytearray()
            length = self.mark(index + 1).clock - clock
            self.open(index, reader, &header)
            # Discard the content before `clock`, and encode the rest as a struct of its own.
            move_content(reader, header.kind, clock - self.mark(index).clock, is_rest=False, out=bytearray())
            move_content(reader, header.kind, length, is_rest=True, out=payload)
            header = continued_after(header, ID(self.client, clock - 1))
            put_struct(out, &header, length, payload)
            index += 1
        offset = self.mark(index).offset
        return put(out, PyByteArray_AS_STRING(self.data) + offset, self.mark(stop).offset - offset)

    # Encode this client's part of an update, with the structs from `clock` on. `clock` must be inside the run.
    cdef int put_section(self, uint64_t clock, bytearray out) except -1:
        cdef size_t index = self.find(clock)
        put_number(out, self.count - index)
        put_number(out, self.client)
        put_number(out, clock)
        return self.copy(index, self.count, clock, out)


# A validated update.
@cython.final
@cython.internal
cdef class Update:
    cdef list runs
    cdef dict deleted
    cdef size_t structs
    cdef bint is_contiguous  # Each client has at least one struct, and no gaps between its structs.

    def __cinit__(self, Reader reader):
        cdef int64_t _
        self.runs = []
        self.is_contiguous = True
        clients = set()
        for _ in range(reader.count(CLIENTS_MAX, "clients")):
            work(OBJECT_STEPS)
            count = reader.number()
            client = reader.number()
            clock = reader.number()
            if client in clients:
                raise MalformedError(f"invalid Yjs update: client {client} must not have two lists of structs")
            clients.add(client)
            self.is_contiguous &= count > 0
            self.read_structs(reader, count, client, clock)
        self.deleted = read_delete_set(reader)

    cdef int read_structs(self, Reader reader, uint64_t count, uint64_t client, uint64_t clock) except -1:
        """Validate `count` structs of `client` that start at `clock`, and add them to `runs`. A Skip ends a run."""
        cdef Header header
        cdef Run run = None
        cdef uint64_t _, end
        for _ in range(count):
            start = reader.at
            read_header(reader, &header)
            for target in header.targets[:header.count]:
                # A struct can refer only to earlier clocks of its own client. For another client, any valid clock is
                # allowed.
                if target.clock >= (clock if target.client == client else UINT32_MAX):
                    raise MalformedError(
                        f"invalid Yjs update: the item with ID {client}:{clock} must not refer to the later item "
                        f"{target.client}:{target.clock}, which cannot exist yet"
                    )
            end = clock + skip_content(reader, header.kind)
            if not clock < end <= UINT32_MAX:
                raise MalformedError(
                    f"invalid Yjs update: the struct with ID {client}:{clock} must have a positive length and must end "
                    f"at or before clock {CLOCK_MAX}"
                )
            self.structs += 1
            check_structs(self.structs)
            if header.kind == SKIP:
                work(1)
                run = None
                self.is_contiguous = False
            else:
                if run is None:
                    if len(self.runs) == CLIENTS_MAX:
                        raise MalformedError(
                            f"a Yjs update must not have more than {CLIENTS_MAX} runs of one client's edits"
                        )
                    work(OBJECT_STEPS)
                    run = Run(client, clock)
                    self.runs.append(run)
                put(run.data, reader.p + start, reader.at - start)
                run.end_struct(end)
            clock = end
        return 0


cdef int check_structs(size_t count) except -1:
    if count > MAX_STRUCTS:
        raise TooLargeError(f"a document must not have more than {STRUCTS_MAX} Yjs structs (separate insertions)")
    return 0


cdef bytes encode_update(dict runs, dict clocks, dict deleted):
    """Encode an update with the structs of `runs` from `clocks` on. Both are keyed by client."""
    cdef bytearray out = bytearray()
    put_number(out, len(clocks))
    for client in sorted(clocks, reverse=True):  # Yjs expects descending IDs.
        work(OBJECT_STEPS)
        (<Run>runs[client]).put_section(clocks[client], out)
    put_delete_set(out, deleted)
    return bytes(out)
