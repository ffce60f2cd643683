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

static rdb_item read_ziplist_item(rdb_reader *p, size_t previous_size)
{
    const char *at = p->p;
    if (read_short_length(p) != previous_size)
        rdb_fail(p, at, "a ziplist entry has the wrong size for its predecessor");
    uint8_t tag = rdb_read_byte(p);
    if (tag < 0x40)
        return text_item(p, tag);
    if (tag < 0x80)
        return text_item(p, (uint64_t)(tag & 0x3F) << 8 | rdb_read_byte(p));
    if (tag == 0x80)
        return text_item(p, rdb_read_be(p, 4));
    if (tag >= 0xF1 && tag <= 0xFD)
        return integer_item(tag - 0xF1);
    unsigned width = tag == 0xFE ? 1 : tag == 0xC0 ? 2 : tag == 0xF0 ? 3 : tag == 0xD0 ? 4 : tag == 0xE0 ? 8 : 0;
    return integer_item(width ? rdb_read_signed(p, width) : rdb_fail(p, at, "a ziplist entry has an unknown encoding"));
}

static rdb_item read_listpack_data(rdb_reader *p)
{
    uint8_t tag = rdb_read_byte(p);
    if (tag < 0x80)
        return integer_item(tag);
    if (tag < 0xC0)
        return text_item(p, tag & 0x3F);
    if (tag < 0xE0)
        return integer_item((((tag & 0x1F) << 8 | rdb_read_byte(p)) ^ 0x1000) - 0x1000);
    if (tag < 0xF0)
        return text_item(p, (uint64_t)(tag & 0x0F) << 8 | rdb_read_byte(p));
    if (tag == 0xF0)
        return text_item(p, rdb_read_le(p, 4));
    if (tag <= 0xF4)
        return integer_item(rdb_read_signed(p, tag == 0xF4 ? 8 : tag - 0xF1u + 2));
    return integer_item(rdb_fail(p, p->p - 1, "a listpack entry has an unknown encoding"));
}

static rdb_item read_listpack_item(rdb_reader *p)
{
    const char *at = p->p;
    rdb_item item = read_listpack_data(p);
    char expected[RDB_BACK_LENGTH_MAX];
    size_t size = (size_t)(p->p - at), n = rdb_put_back_length(expected, size);
    /* For the sizes at which Redis 7.0 wastes a byte, also accept the shortest form. */
    size_t skipped = n > 1 && expected[0] == 0 && p->p < p->end && *p->p != 0;
    expected[skipped] &= 0x7F;
    if (!fc_slice_equal(rdb_read_bytes(p, n - skipped), (fc_slice){expected + skipped, n - skipped}))
        rdb_fail(p, at, "a listpack entry does not end with its size");
    return item;
}

size_t rdb_put_back_length(char out[RDB_BACK_LENGTH_MAX], uint64_t size)
{
    size_t n = size < 128 ? 1 : size < (1u << 14) - 1 ? 2 : size < (1u << 21) - 1 ? 3 : size < (1u << 28) - 1 ? 4 : 5;
    for (size_t i = n; i-- > 0; size >>= 7)
        out[i] = (char)((size & 0x7F) | (i > 0 ? 0x80 : 0));
    return n;
}

static rdb_item read_zipmap_item(rdb_reader *p, bool is_value)
{
    uint64_t n = read_short_length(p), unused = is_value ? rdb_read_byte(p) : 0;
    rdb_item item = text_item(p, n);
    rdb_read_bytes(p, unused);
    return item;
}

static rdb_item read_intset_item(rdb_items *it)
{
    int64_t v = rdb_read_signed(&it->packed, it->width);
    if (it->count > 0 && v <= it->previous)
        rdb_fail(&it->packed, it->item_at, "the members of an intset are not in ascending order");
    return integer_item(it->previous = v);
}

/* --- headers and ends --------------------------------------------------------------------------------------------- */

static bool is_packed(const rdb_items *it) { return it->container > RDB_PAIRS; }

/* Passes an error inside the container on to the outer reader. Returns false if that has any error. */
static bool check_packed(rdb_items *it)
{
    const rdb_reader *p = &it->packed;
    if (p->error != NULL)
        rdb_fail(it->r, it->compressed_at != NULL ? it->compressed_at : p->start + p->error_at,
                 p->error == RDB_TRUNCATED ? "an entry extends beyond its container" : p->error);
    return it->r->error == NULL;
}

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
        it->declared = pairs < 254 ? 2u * pairs : NO_COUNT;
    } else {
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
    return it->container == RDB_INTSET ? p->p == p->end : p->p < p->end && (uint8_t)*p->p == END_MARK;
}

static void check_end(rdb_items *it)
{
    rdb_reader *p = &it->packed;
    if (p->end - p->p > 1)
        rdb_fail(p, p->p, "a container has data after its end mark");
    else if (it->declared != NO_COUNT && it->declared != it->count)
        rdb_fail(p, p->start, "the number of entries in the header of a container is wrong");
    else if (it->container == RDB_ZIPLIST && it->tail != (uint64_t)(it->item_at - p->start))
        rdb_fail(p, p->start, "the offset of the last entry in the header of a ziplist is wrong");
}

/* --- the interface ------------------------------------------------------------------------------------------------ */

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
    it->compressed_at = it->buffers[0].len > 0 || r->error != NULL ? at : NULL;
    read_header(it);
    it->item_at = it->packed.p;
    check_packed(it);
}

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
    *item = it->container == RDB_LISTPACK  ? read_listpack_item(p)
            : it->container == RDB_ZIPLIST ? read_ziplist_item(p, previous_size)
            : it->container == RDB_ZIPMAP  ? read_zipmap_item(p, it->count % 2)
                                           : read_intset_item(it);
    return check_packed(it);
}

bool rdb_items_next(rdb_items *it, rdb_item *item)
{
    if (it->r->error != NULL || (is_packed(it) ? !next_packed(it, item) : it->count == it->declared))
        return false;
    if (!is_packed(it)) {
        it->item_at = it->r->p;
        *item = (rdb_item){.text = rdb_read_string(it->r, &it->buffers[it->count % 2])};
    }
    it->count++;
    return it->r->error == NULL;
}

rdb_item rdb_items_require(rdb_items *it)
{
    rdb_item item;
    return rdb_items_next(it, &item) ? item : integer_item(rdb_items_fail(it, "a container has too few entries"));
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
