#include "pack.h"

#include "fc/base/slice.h"
#include "internal.h"

#define CAPACITY_MIN 24u
/* Smaller packs grow in larger steps, because their collections lose the spare capacity when they are compacted. */
#define SMALL_BYTES 2048u
/* Maximum capacity of a pack in bytes. It is enough for one item of the maximum size, FC_STRING_MAX. */
#define CAPACITY_MAX ((1u << 30) - 24)

/* The capacity is rounded up to use the whole malloc chunk, whose usable size is 8 bytes less than a multiple of 16. */
static uint32_t round_capacity(uint32_t capacity) { return (capacity + 7) / 16 * 16 + 8; }

pack *pack_with_capacity(uint32_t capacity)
{
    capacity = round_capacity(capacity);
    pack *p = ks_malloc(sizeof *p + capacity);
    *p = (pack){.capacity = capacity};
    return p;
}

pack *pack_new(void) { return pack_with_capacity(CAPACITY_MIN); }

static pack *resize(pack *p, uint32_t capacity)
{
    capacity = round_capacity(capacity);
    p = ks_realloc(p, sizeof *p + capacity);
    p->capacity = capacity & ((1u << 30) - 1);
    return p;
}

/* Copies `p` into a new pack of the given capacity, leaving `before` free bytes at the front. */
static pack *copy_resized(const pack *p, uint32_t capacity, uint32_t before)
{
    pack *copy = pack_with_capacity(capacity);
    copy->count = p->count;
    copy->scratch = p->scratch;
    copy->begin = before;
    copy->end = before + pack_used(p);
    memcpy(copy->bytes + before, p->bytes + p->begin, pack_used(p));
    return copy;
}

pack *pack_clone(const pack *p) { return copy_resized(p, p->capacity, p->begin); }

uint64_t pack_footprint(const pack *p) { return ks_chunk_size(sizeof *p + p->capacity); }

uint32_t pack_cost(size_t n)
{
    uint32_t size = pack_varint_size((uint32_t)n) + (uint32_t)n;
    return size + pack_varint_size(size);
}

/* Returns the offset of the entry that ends at `at`. Its trailer holds its size as a varint that is read backwards. */
uint32_t pack_before(const pack *p, uint32_t at)
{
    uint32_t size = 0;
    unsigned shift = 0;
    uint8_t byte;
    do {
        byte = (uint8_t)p->bytes[--at];
        size |= (uint32_t)(byte & 0x7F) << shift;
        shift += 7;
    } while (byte & 0x80);
    return at - size;
}

/* Returns the offset of entry `index`, walking from the nearer end of the pack. */
uint32_t pack_offset(const pack *p, uint32_t index)
{
    uint32_t at;
    if (index <= p->count / 2)
        for (at = p->begin; index > 0; index--)
            pack_get(p, at, &at);
    else
        for (at = p->end; index < p->count; index++)
            at = pack_before(p, at);
    return at;
}

/* Makes space for n bytes at offset `at`, and returns the offset of that space, which may have moved. If the front or
 * back of the pack runs out of space, all free space goes to that end, because more pushes there are likely. */
uint32_t pack_open_gap(pack **where, uint32_t at, uint32_t n)
{
    pack *p = *where;
    uint32_t used = pack_used(p);
    uint32_t offset = at - p->begin;
    bool front = offset == 0 && p->count > 0;
    uint32_t room = front ? p->begin : p->capacity - p->end;
    if (room < n) {
        if (p->capacity - used < n) {
            /* Grow by only a small fraction, because the unused space counts for every pack. */
            uint32_t spare = used < SMALL_BYTES ? used / 8 : used / 16;
            uint64_t wanted = (uint64_t)used + n + spare;
            p = resize(p, wanted > CAPACITY_MAX ? CAPACITY_MAX : (uint32_t)wanted);
            *where = p;
        }
        uint32_t begin = front ? p->capacity - used : 0;
        if (begin != p->begin)
            memmove(p->bytes + begin, p->bytes + p->begin, used);
        p->begin = begin;
        p->end = begin + used;
    }
    at = p->begin + offset;
    if (front) {
        p->begin -= n;
        return p->begin;
    }
    memmove(p->bytes + at + n, p->bytes + at, p->end - at);
    p->end += n;
    return at;
}

/* Writes an entry's trailer: `size` as a varint with its bytes in reverse order, so that it can be read backwards. */
static void put_tail(char *to, uint32_t size)
{
    for (uint32_t i = pack_varint_size(size); i-- > 0;) {
        to[i] = (char)(size >= 0x80 ? size | 0x80 : size);
        size >>= 7;
    }
}

void pack_insert(pack **where, uint32_t at, fc_slice text)
{
    /* An entry is a length, the text, and a trailer that holds the `size` of those two. */
    uint32_t size = pack_varint_size((uint32_t)text.n) + (uint32_t)text.n;
    at = pack_open_gap(where, at, size + pack_varint_size(size));
    pack *p = *where;
    char *to = fc_put_varint(p->bytes + at, text.n);
    if (text.n)
        memcpy(to, text.p, text.n);
    put_tail(to + text.n, size);
    p->count++;
}

void pack_append(pack *p, fc_slice text)
{
    /* An entry is a length, the text, and a trailer that holds the `size` of those two. */
    uint32_t size = pack_varint_size((uint32_t)text.n) + (uint32_t)text.n;
    char *to = fc_put_varint(p->bytes + p->end, text.n);
    to = fc_slice_write(to, text);
    put_tail(to, size);
    p->end += size + pack_varint_size(size);
    p->count++;
}

void pack_remove(pack **where, uint32_t from, uint32_t to, uint32_t count)
{
    pack *p = *where;
    if (from == p->begin) { /* At the front, nothing needs to move. */
        p->begin = to;
    } else {
        memmove(p->bytes + from, p->bytes + to, p->end - to);
        p->end -= to - from;
    }
    p->count -= count;
    /* Halve a pack that is less than a quarter full. */
    if (p->capacity > 4 * CAPACITY_MIN && pack_used(p) < p->capacity / 4) {
        *where = copy_resized(p, p->capacity / 2, 0);
        free(p);
    }
}

pack *pack_split(pack **where, uint32_t at, uint32_t index)
{
    pack *p = *where;
    uint32_t size = p->end - at;
    pack *rest = pack_with_capacity(size > CAPACITY_MIN ? size : CAPACITY_MIN);
    memcpy(rest->bytes, p->bytes + at, size);
    rest->end = size;
    rest->count = p->count - index;
    pack_remove(where, at, p->end, rest->count);
    return rest;
}

/* Serializes a pack as its entry count, its size in bytes and its entries. Returns false if `out` cannot grow. */
bool pack_write(const pack *p, fc_grow *out)
{
    uint32_t size = pack_used(p);
    if (!fc_grow_reserve(out, 2 * FC_VARINT32_MAX + size))
        return false;
    char *to = fc_put_varint(out->p + out->len, p->count);
    to = fc_put_varint(to, size);
    memcpy(to, p->bytes + p->begin, size);
    out->len = (size_t)(to + size - out->p);
    return true;
}

/* Returns whether the pack consists of exactly `count` well-formed entries. */
static bool is_valid(const pack *p)
{
    uint32_t at = p->begin;
    uint32_t count = 0;
    for (; at < p->end; count++) {
        uint64_t n;
        const char *end = p->bytes + p->end;
        const char *text = fc_get_varint(p->bytes + at, end, &n);
        if (text == NULL || n >= (size_t)(end - text))
            return false;
        uint32_t size = (uint32_t)(text - p->bytes) - at + (uint32_t)n;
        uint32_t next = at + size + pack_varint_size(size);
        char tail[FC_VARINT32_MAX];
        put_tail(tail, size);
        if (next > p->end || memcmp(tail, p->bytes + at + size, next - at - size) != 0)
            return false;
        at = next;
    }
    return at == p->end && count == p->count;
}

pack *pack_read(const char **from, const char *end)
{
    uint32_t count, size;
    const char *at = fc_get_varint32(*from, end, &count);
    if (at == NULL)
        return NULL;
    at = fc_get_varint32(at, end, &size);
    if (at == NULL || size > (size_t)(end - at))
        return NULL;
    pack *p = pack_with_capacity(size > CAPACITY_MIN ? size : CAPACITY_MIN);
    memcpy(p->bytes, at, size);
    p->count = count;
    p->end = size;
    if (!is_valid(p)) {
        free(p);
        return NULL;
    }
    *from = at + size;
    return p;
}
