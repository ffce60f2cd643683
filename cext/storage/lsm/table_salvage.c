#include "fc/storage/table_salvage.h"

#include <errno.h>

#include "block.h"
#include "fc/base/crc32c.h"
#include "table_format.h"

#define READ_PIECE (64u << 10) /* Bytes per read. One bad sector loses at most this much data. */
/* After corruption, the search for the next block tries lengths up to this value or four times the largest block seen,
 * whichever is greater. */
#define SEARCH_BYTES (64u << 10)
/* Smallest possible block: an empty entry, one restart point and the restart count. */
#define BLOCK_MIN (3 + FC_TAG_BYTES + 8)

struct fc_table_salvage {
    char *p; /* File contents, with unreadable parts zeroed. */
    uint64_t size, id, data_bytes;
    const fc_codecs *codecs;
    table_footer footer;
    bool footer_known, index_known, ranges_emitted, end_reported;
    table_index index;
    fc_slice ranges;
    uint32_t next;    /* Next block number, if the index is intact. */
    uint64_t at;      /* File offset of the next block to scan. Used when the table's index is unreadable. */
    uint64_t largest; /* Largest block size seen. */
    bytes last;       /* The last key recovered so far. */
    uint64_t last_tag;
    bool any;
    char *expanded;
    block_cursor cursor;
};

/* --- opening ---------------------------------------------------------------------------------------------------- */

static int read_whole_file(fc_table_salvage *s, fc_disk *disk, const char *name)
{
    fc_file *f;
    int error = fc_disk_file(disk, name, FC_FILE_READ, &f);
    if (error < 0)
        return error;
    int64_t size = fc_file_size(f);
    s->size = size > 0 ? (uint64_t)size : 0;
    s->p = calloc(1, s->size + 1);
    for (uint64_t at = 0; s->p && at < s->size; at += READ_PIECE) {
        uint64_t n = s->size - at < READ_PIECE ? s->size - at : READ_PIECE;
        if (fc_file_read(f, s->p + at, n, at) < 0)
            memset(s->p + at, 0, n);
    }
    fc_file_close(f);
    return size < 0 ? (int)size : s->p ? 0 : -ENOMEM;
}

/* Count the index entries, because the properties block that stores the count may be corrupt. */
static bool count_blocks(fc_slice in, uint64_t *blocks)
{
    const char *p = in.p, *end = in.p + in.n;
    for (*blocks = 0; p < end; ++*blocks) {
        uint32_t shared, unshared, size;
        uint64_t tag;
        if (!(p = fc_get_varint32(p, end, &shared)) || !(p = fc_get_varint32(p, end, &unshared)) ||
            !(p = fc_get_varint(p, end, &tag)) || !(p = fc_get_varint32(p, end, &size)) ||
            unshared > (uint64_t)(end - p))
            return false;
        p += unshared;
    }
    return true;
}

static int open_parts(fc_table_salvage *s)
{
    const char *what;
    if (s->size < TABLE_FOOTER || table_get_footer(s->p + s->size - TABLE_FOOTER, s->size, &s->footer, &what) < 0 ||
        s->footer.id != s->id) {
        s->data_bytes = s->size;
        return 0;
    }
    s->footer_known = true;
    s->data_bytes = s->footer.data_bytes;
    uint64_t at = s->data_bytes, blocks;
    for (size_t i = 0; i < META_COUNT; at += meta_bytes(s->footer.meta[i]), i++) {
        fc_slice part = {s->p + at, s->footer.meta[i]};
        if (part.n == 0 || !table_check(part.p, part.n, s->id, at))
            continue;
        bool alloc_ok = true;
        if (i == META_RANGES)
            s->ranges = part;
        else if (i == META_INDEX && count_blocks(part, &blocks))
            s->index_known = table_index_open(&s->index, part, blocks, s->data_bytes, &alloc_ok);
        if (!alloc_ok)
            return -ENOMEM;
    }
    return 0;
}

int fc_table_salvage_open(fc_disk *disk, const char *name, uint64_t id, const fc_codecs *codecs, fc_table_salvage **out)
{
    fc_table_salvage *s = calloc(1, sizeof *s);
    if (s == NULL)
        return -ENOMEM;
    s->id = id;
    s->codecs = codecs;
    s->ranges = (fc_slice){"", 0};
    int error = read_whole_file(s, disk, name);
    if (error == 0)
        error = open_parts(s);
    if (error < 0)
        fc_table_salvage_close(s);
    else
        *out = s;
    return error;
}

void fc_table_salvage_close(fc_table_salvage *s)
{
    if (s == NULL)
        return;
    table_index_close(&s->index);
    bytes_free(&s->last);
    bytes_free(&s->cursor.key);
    free(s->expanded);
    free(s->p);
    free(s);
}

bool fc_table_salvage_owner(const fc_table_salvage *s, uint32_t *owner)
{
    *owner = s->footer.owner;
    return s->footer_known;
}

/* Block validation */

/* Decompress a checksummed block into *raw if necessary. Returns 1, 0 if it is invalid, or an error. */
static int expand(fc_table_salvage *s, uint64_t at, uint64_t n, fc_slice *raw)
{
    const char *p = s->p + at;
    fc_codec codec = (fc_codec)(uint8_t)p[n];
    *raw = (fc_slice){p, n};
    if (codec == FC_CODEC_NONE)
        return 1;
    if (codec > FC_CODEC_ZSTD || n < 4 || fc_get32(p) > TABLE_RAW_MAX)
        return 0;
    if (s->codecs == NULL || !fc_codecs_have(s->codecs, codec))
        return FC_TABLE_ECODEC;
    free(s->expanded);
    *raw = (fc_slice){s->expanded = malloc((size_t)fc_get32(p) + 1), fc_get32(p)};
    if (s->expanded == NULL)
        return -ENOMEM;
    return fc_codec_decompress(s->codecs, codec, p + 4, n - 4, s->expanded, raw->n) == 0;
}

/* Check that the block's entries can be decoded, are sorted, and follow the last recovered entry. Returns 1 if so, 0 if
 * not, or -ENOMEM. */
static int validate_entries(fc_table_salvage *s, fc_slice raw)
{
    bytes last = {0};
    uint64_t last_tag = s->last_tag;
    bool any = s->any;
    int status = bytes_set(&last, s->last.p, s->last.n) ? 1 : -ENOMEM;
    block_status found = BLOCK_CORRUPT;
    if (status == 1 && block_open(&s->cursor, raw.p, raw.n) == BLOCK_OK)
        found = block_first(&s->cursor);
    if (found == BLOCK_OK && s->cursor.at != 0)
        found = BLOCK_CORRUPT;
    for (; found == BLOCK_OK && status == 1; found = block_next(&s->cursor)) {
        fc_slice key = bytes_slice(&s->cursor.key);
        bool expiring = fc_tag_type(s->cursor.tag) == FC_KEY_EXPIRING;
        if ((any && fc_ikey_compare(bytes_slice(&last), last_tag, key, s->cursor.tag) >= 0) ||
            (expiring && s->cursor.value.n < FC_EXPIRY_BYTES))
            status = 0;
        else if (!bytes_set(&last, key.p, key.n))
            status = -ENOMEM;
        last_tag = s->cursor.tag;
        any = true;
    }
    bytes_free(&last);
    if (found == BLOCK_NO_MEMORY)
        return -ENOMEM;
    return status == 1 && found != BLOCK_END ? 0 : status;
}

/* Validate the `n`-byte block at `at` and set *raw to its contents. Returns 1, 0 if it is corrupt, or an error. */
static int validate_block(fc_table_salvage *s, uint64_t at, uint64_t n, fc_slice *raw)
{
    int status = table_check(s->p + at, n, s->id, at) ? expand(s, at, n, raw) : 0;
    return status == 1 ? validate_entries(s, *raw) : status;
}

static int emit_entries(fc_table_salvage *s, fc_slice raw, const fc_salvage_sink *sink)
{
    block_open(&s->cursor, raw.p, raw.n);
    for (block_status a = block_first(&s->cursor); a == BLOCK_OK; a = block_next(&s->cursor)) {
        fc_slice key = bytes_slice(&s->cursor.key);
        int error = sink->entry(sink->ctx, key, s->cursor.tag, s->cursor.value);
        if (error)
            return error;
        if (!bytes_set(&s->last, key.p, key.n))
            return -ENOMEM;
        s->last_tag = s->cursor.tag;
        s->any = true;
    }
    return 1;
}

static fc_salvage_loss loss_of(const fc_table_salvage *s, uint64_t from, uint64_t to, const char *what)
{
    return (fc_salvage_loss){
        .offset = from, .bytes = to - from, .what = what, .from_known = s->any, .from = bytes_slice(&s->last)};
}

static int step_indexed(fc_table_salvage *s, const fc_salvage_sink *sink)
{
    uint32_t i = s->next++;
    uint64_t at = s->index.offsets[i], end = s->index.offsets[i + 1];
    fc_slice raw;
    int status = validate_block(s, at, end - at - TABLE_TRAILER, &raw);
    if (status != 0)
        return status < 0 ? status : emit_entries(s, raw, sink);
    fc_salvage_loss lost = loss_of(s, at, end, "corrupt data block");
    if (i > 0) {
        lost.from = table_separator(&s->index, i - 1);
        lost.from_known = true;
    }
    lost.to = table_separator(&s->index, i);
    lost.to_known = true;
    sink->loss(sink->ctx, &lost);
    return 1;
}

/* Scanning without an index */

/* Find the length *n of the block at offset `at`: try each length up to `limit`, until the bytes that follow are a
 * trailer with a matching checksum. */
static int find_block_length(fc_table_salvage *s, uint64_t at, uint64_t limit, uint64_t *n, fc_slice *raw)
{
    uint64_t left = s->data_bytes - at;
    if (left < BLOCK_MIN + TABLE_TRAILER)
        return 0;
    limit = limit < left - TABLE_TRAILER ? limit : left - TABLE_TRAILER;
    const char *p = s->p + at;
    uint32_t crc = fc_crc32c(table_seed(s->id, at), p, BLOCK_MIN);
    for (*n = BLOCK_MIN; *n <= limit; ++*n) {
        crc = fc_crc32c(crc, p + *n, 1); /* The CRC includes the codec byte after the payload. */
        if ((uint8_t)p[*n] > FC_CODEC_ZSTD || fc_get32(p + *n + 1) != fc_crc32c_mask(crc))
            continue;
        int status = validate_block(s, at, *n, raw);
        if (status != 0)
            return status;
    }
    return 0;
}

/* Return whether an uncompressed block could start at `at`. Its first entry must have no shared prefix, a valid type
 * and a sequence number below 2^48. */
static bool plausible(const fc_table_salvage *s, uint64_t at)
{
    const char *p = s->p + at, *end = s->p + s->data_bytes;
    uint32_t key_n, value_n;
    if (*p++ != 0 || !(p = fc_get_varint32(p, end, &key_n)) || !(p = fc_get_varint32(p, end, &value_n)) ||
        FC_TAG_BYTES + (uint64_t)key_n + value_n > (uint64_t)(end - p) || key_n > FC_KEY_MAX)
        return false;
    uint64_t tag = fc_get64(p);
    fc_slice key = {p + FC_TAG_BYTES, key_n};
    return fc_type_is_point(tag & 0xFF) && tag >> 56 == 0 &&
           !(s->any && fc_ikey_compare(bytes_slice(&s->last), s->last_tag, key, tag) >= 0);
}

static int step_searching(fc_table_salvage *s, const fc_salvage_sink *sink)
{
    uint64_t begin = s->at, n = 0, limit = 4 * s->largest > SEARCH_BYTES ? 4 * s->largest : SEARCH_BYTES;
    fc_slice raw;
    int status = find_block_length(s, begin, UINT64_MAX, &n, &raw);
    while (status == 0 && ++s->at < s->data_bytes)
        if (plausible(s, s->at))
            status = find_block_length(s, s->at, limit, &n, &raw);
    if (status < 0)
        return status;
    if (s->at > begin) {
        fc_salvage_loss lost = loss_of(s, begin, s->at, "no valid data block at this offset");
        if (status == 1 && block_open(&s->cursor, raw.p, raw.n) == BLOCK_OK && block_first(&s->cursor) == BLOCK_OK) {
            lost.to = bytes_slice(&s->cursor.key);
            lost.to_known = true;
        } else if (status == 0 && !s->footer_known) { /* The lost tail may hold range tombstones for any key. */
            lost.what = "the rest of the table is unreadable, including any range deletions";
            lost.from_known = false;
            s->end_reported = true;
        }
        sink->loss(sink->ctx, &lost);
    }
    if (status == 0)
        return 1;
    s->largest = n > s->largest ? n : s->largest;
    s->at += n + TABLE_TRAILER;
    return emit_entries(s, raw, sink);
}

/* Range tombstones */

static int emit_ranges(fc_table_salvage *s, const fc_salvage_sink *sink)
{
    const char *p = s->ranges.p, *end = s->ranges.p + s->ranges.n;
    fc_range r;
    while (p < end) {
        if (!(p = fc_get_slice(p, end, &r.begin)) || !(p = fc_get_slice(p, end, &r.end)) ||
            !(p = fc_get_varint(p, end, &r.seq)))
            break; /* The tombstone is truncated, which is unexpected in a block with a valid checksum. */
        int error = sink->range(sink->ctx, &r);
        if (error)
            return error;
    }
    if (s->footer_known && s->footer.meta[META_RANGES] && s->ranges.n == 0) {
        uint64_t at = s->data_bytes + meta_bytes(s->footer.meta[META_FILTER]);
        fc_salvage_loss lost = {.offset = at,
                                .bytes = meta_bytes(s->footer.meta[META_RANGES]),
                                .what = "corrupt range deletions: deleted keys may reappear"};
        sink->loss(sink->ctx, &lost);
    }
    return 1;
}

int fc_table_salvage_step(fc_table_salvage *s, const fc_salvage_sink *sink)
{
    if (!s->ranges_emitted) {
        s->ranges_emitted = true;
        return emit_ranges(s, sink);
    }
    if (s->index_known)
        return s->next < s->index.n ? step_indexed(s, sink) : 0;
    if (s->at < s->data_bytes)
        return step_searching(s, sink);
    if (!s->footer_known && !s->end_reported) { /* The file is empty, or was cut off between two blocks. */
        s->end_reported = true;
        sink->loss(sink->ctx, &(fc_salvage_loss){.offset = s->at, .what = "the end of the table is missing"});
    }
    return 0;
}
