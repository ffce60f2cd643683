#include "items.h"

#include <inttypes.h>
#include <stdio.h>

#define END_MARK 0xFFu
#define NO_COUNT UINT64_MAX

fc_slice rdb_item_text(rdb_item item, char digits[RDB_DIGITS_MAX])
{
    if (item.text.p != NULL)
        return item.text;
    return (fc_slice){digits, (size_t)snprintf(digits, RDB_DIGITS_MAX, "%" PRId64, item.integer)};
}

static rdb_item text_item(rdb_reader *p, uint64_t n) { return (rdb_item){.text = rdb_read_bytes(p, n)}; }
static rdb_item integer_item(int64_t v) { return (rdb_item){.integer = v}; }

/* --- one item of each container ----------------------------------------------------------------------------------- */

/* Reads a length as ziplists and zipmaps store it: one byte, or the byte 254 and four more. */
static uint64_t read_short_length(rdb_reader *p)
{
    uint8_t first = rdb_read_byte(p);
    return first == 254 ? rdb_read_le(p, 4) : first;
}

/* Returns the size in bytes of the integer that follows a ziplist entry's tag, or 0 if the tag is unknown. */
static unsigned ziplist_integer_width(uint8_t tag)
{
    switch (tag) {
    case 0xFE:
        return 1;
    case 0xC0:
        return 2;
    case 0xF0:
        return 3;
    case 0xD0:
        return 4;
    case 0xE0:
        return 8;
    default:
        return 0;
    }
}

/* Reads a ziplist entry, which starts with the size of the previous entry, followed by a tag and the data. */
static rdb_item read_ziplist_item(rdb_reader *p, size_t previous_size)
{
    const char *at = p->p;
    if (read_short_length(p) != previous_size)
        rdb_fail(p, at, "a ziplist entry has the wrong size for its predecessor");
    uint8_t tag = rdb_read_byte(p);
    if (tag < 0x40) /* A string with a 6-bit length. */
        return text_item(p, tag);
    if (tag < 0x80) /* A string with a 14-bit length. */
        return text_item(p, (uint64_t)(tag & 0x3F) << 8 | rdb_read_byte(p));
    if (tag == 0x80) /* A string with a 32-bit length. */
        return text_item(p, rdb_read_be(p, 4));
    if (tag >= 0xF1 && tag <= 0xFD) /* An integer from 0 to 12. */
        return integer_item(tag - 0xF1);
    unsigned width = ziplist_integer_width(tag);
    if (width == 0) {
        rdb_fail(p, at, "a ziplist entry has an unknown encoding");
        return integer_item(0);
    }
    return integer_item(rdb_read_signed(p, width));
}

static rdb_item read_listpack_data(rdb_reader *p)
{
    uint8_t tag = rdb_read_byte(p);
    if (tag < 0x80) /* An unsigned 7-bit integer. */
        return integer_item(tag);
    if (tag < 0xC0) /* A string with a 6-bit length. */
        return text_item(p, tag & 0x3F);
    if (tag < 0xE0) { /* A signed 13-bit integer. */
        const int sign_bit = 0x1000;
        int bits = (tag & 0x1F) << 8 | rdb_read_byte(p);
        return integer_item((bits ^ sign_bit) - sign_bit); /* Sign extension. */
    }
    if (tag < 0xF0) /* A string with a 12-bit length. */
        return text_item(p, (uint64_t)(tag & 0x0F) << 8 | rdb_read_byte(p));
    if (tag == 0xF0) /* A string with a 32-bit length. */
        return text_item(p, rdb_read_le(p, 4));
    if (tag <= 0xF4) { /* A signed integer of 2, 3, 4 or 8 bytes. */
        static const unsigned WIDTHS[] = {2, 3, 4, 8};
        return integer_item(rdb_read_signed(p, WIDTHS[tag - 0xF1]));
    }
    rdb_fail(p, p->p - 1, "a listpack entry has an unknown encoding");
    return integer_item(0);
}

/* Reads a listpack entry, and verifies the encoded size that follows its data. */
static rdb_item read_listpack_item(rdb_reader *p)
{
    const char *at = p->p;
    rdb_item item = read_listpack_data(p);
    char back_length[RDB_BACK_LENGTH_MAX];
    size_t size = (size_t)(p->p - at);
    fc_slice expected = {back_length, rdb_put_back_length(back_length, size)};
    /* For the sizes at which Redis 7.0 wastes a leading zero byte, also accept the shortest form. */
    bool wastes_byte = expected.n > 1 && back_length[0] == 0;
    if (wastes_byte && p->p < p->end && *p->p != 0) {
        back_length[1] &= 0x7F; /* The first byte has no continuation bit. */
        expected.p++;
        expected.n--;
    }
    if (!fc_slice_equal(rdb_read_bytes(p, expected.n), expected))
        rdb_fail(p, at, "a listpack entry does not end with its size");
    return item;
}

/* Returns the number of bytes in which Redis 7.0 stores the size of a listpack entry. */
static size_t back_length_bytes(uint64_t size)
{
    /* Each byte holds 7 bits. The larger thresholds are one lower than that allows, as they are in Redis. */
    if (size < 128)
        return 1;
    if (size < (1u << 14) - 1)
        return 2;
    if (size < (1u << 21) - 1)
        return 3;
    if (size < (1u << 28) - 1)
        return 4;
    return 5;
}

/* Encodes the size that ends a listpack entry, with 7 bits per byte and the highest first. Returns the number of
 * bytes. */
size_t rdb_put_back_length(char out[RDB_BACK_LENGTH_MAX], uint64_t size)
{
    size_t length = back_length_bytes(size);
    for (size_t i = length; i-- > 0;) {
        unsigned continuation_bit = i > 0 ? 0x80 : 0;
        out[i] = (char)((size & 0x7F) | continuation_bit);
        size >>= 7;
    }
    return length;
}

/* Reads a zipmap's field or value. A value also states how many unused bytes follow it. */
static rdb_item read_zipmap_item(rdb_reader *p, bool is_value)
{
    uint64_t length = read_short_length(p);
    uint64_t unused = is_value ? rdb_read_byte(p) : 0;
    rdb_item item = text_item(p, length);
    rdb_read_bytes(p, unused);
    return item;
}

static rdb_item read_intset_item(rdb_items *it)
{
    int64_t v = rdb_read_signed(&it->packed, it->width);
    if (it->count > 0 && v <= it->previous)
        rdb_fail(&it->packed, it->item_at, "the members of an intset are not in ascending order");
    it->previous = v;
    return integer_item(v);
}

/* --- headers and ends --------------------------------------------------------------------------------------------- */

static bool is_packed(const rdb_items *it) { return it->container > RDB_PAIRS; }

/* Passes an error inside the container on to the outer reader. Returns false if that has any error. */
static bool check_packed(rdb_items *it)
{
    const rdb_reader *p = &it->packed;
    if (p->error != NULL) {
        const char *at = it->compressed_at != NULL ? it->compressed_at : p->start + p->error_at;
        const char *error = p->error == RDB_TRUNCATED ? "an entry extends beyond its container" : p->error;
        rdb_fail(it->r, at, error);
    }
    return it->r->error == NULL;
}

/* Reads the header of an intset, zipmap, ziplist or listpack. If the count is too large for its field, the header holds
 * a placeholder, which becomes NO_COUNT. */
static void read_header(rdb_items *it)
{
    rdb_reader *p = &it->packed;
    if (it->container == RDB_INTSET) {
        it->width = (unsigned)rdb_read_le(p, 4);
        it->declared = rdb_read_le(p, 4);
        if (it->width != 2 && it->width != 4 && it->width != 8)
            rdb_fail(p, p->start, "an intset has an unknown encoding");
    } else if (it->container == RDB_ZIPMAP) {
        uint8_t pairs = rdb_read_byte(p);
        it->declared = pairs < 254 ? 2u * pairs : NO_COUNT; /* 254 and above are the placeholder. */
    } else {
        /* The header is the total size, then in a ziplist the offset of the last entry, and then the count. */
        if (rdb_read_le(p, 4) != (uint64_t)(p->end - p->start))
            rdb_fail(p, p->start, "the size in the header of a ziplist or listpack is wrong");
        it->tail = it->container == RDB_ZIPLIST ? rdb_read_le(p, 4) : 0;
        uint64_t count = rdb_read_le(p, 2);
        it->declared = count < UINT16_MAX ? count : NO_COUNT;
    }
}

static bool is_at_end(const rdb_items *it)
{
    const rdb_reader *p = &it->packed;
    if (it->container == RDB_INTSET)
        return p->p == p->end;
    return p->p < p->end && (uint8_t)*p->p == END_MARK;
}

static void check_end(rdb_items *it)
{
    rdb_reader *p = &it->packed;
    if (p->end - p->p > 1) /* Only the one byte of the end mark may remain. */
        rdb_fail(p, p->p, "a container has data after its end mark");
    else if (it->declared != NO_COUNT && it->declared != it->count)
        rdb_fail(p, p->start, "the number of entries in the header of a container is wrong");
    else if (it->container == RDB_ZIPLIST && it->tail != (uint64_t)(it->item_at - p->start))
        rdb_fail(p, p->start, "the offset of the last entry in the header of a ziplist is wrong");
}

/* --- the interface ------------------------------------------------------------------------------------------------ */

/* Starts iterating over a container: reads the count of a plain one, or the string that holds a packed one and its
 * header. */
void rdb_items_open(rdb_items *it, rdb_reader *r, rdb_container container)
{
    const char *at = r->p;
    *it = (rdb_items){.r = r, .container = container, .item_at = at, .buffers = {{.max = SIZE_MAX}, {.max = SIZE_MAX}}};
    if (!is_packed(it)) {
        uint64_t count = rdb_read_length(r);
        if (count > UINT32_MAX)
            rdb_fail(r, at, "a collection has more than 2^32 - 1 items");
        it->declared = container == RDB_PAIRS ? 2 * count : count;
        return;
    }
    it->packed = rdb_reader_of(rdb_read_string(r, &it->buffers[0]));
    bool is_compressed = it->buffers[0].len > 0;
    /* Offsets in decompressed data mean nothing in the input, so errors are reported at the start of the string. */
    if (is_compressed || r->error != NULL)
        it->compressed_at = at;
    read_header(it);
    it->item_at = it->packed.p;
    check_packed(it);
}

/* Reads the next item of a packed container. Returns false after an error, or at the end, which is checked against the
 * header. */
static bool next_packed(rdb_items *it, rdb_item *item)
{
    rdb_reader *p = &it->packed;
    if (is_at_end(it)) {
        check_end(it);
        check_packed(it);
        return false;
    }
    size_t previous_size = (size_t)(p->p - it->item_at);
    it->item_at = p->p;
    if (it->container == RDB_LISTPACK)
        *item = read_listpack_item(p);
    else if (it->container == RDB_ZIPLIST)
        *item = read_ziplist_item(p, previous_size);
    else if (it->container == RDB_ZIPMAP)
        *item = read_zipmap_item(p, /*is_value=*/it->count % 2);
    else
        *item = read_intset_item(it);
    return check_packed(it);
}

bool rdb_items_next(rdb_items *it, rdb_item *item)
{
    if (it->r->error != NULL)
        return false;
    if (is_packed(it)) {
        if (!next_packed(it, item))
            return false;
    } else {
        if (it->count == it->declared)
            return false;
        it->item_at = it->r->p;
        /* Two buffers alternate, so that a field stays valid while its value is read. */
        *item = (rdb_item){.text = rdb_read_string(it->r, &it->buffers[it->count % 2])};
    }
    it->count++;
    return it->r->error == NULL;
}

rdb_item rdb_items_require(rdb_items *it)
{
    rdb_item item;
    if (rdb_items_next(it, &item))
        return item;
    rdb_items_fail(it, "a container has too few entries");
    return integer_item(0);
}

bool rdb_items_fail(rdb_items *it, const char *error)
{
    return rdb_fail(it->r, it->compressed_at != NULL ? it->compressed_at : it->item_at, error);
}

void rdb_items_close(rdb_items *it)
{
    fc_grow_reset(&it->buffers[0], 0);
    fc_grow_reset(&it->buffers[1], 0);
}
