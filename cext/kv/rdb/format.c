#include "format.h"

#include <stdio.h>

#include "fc/base/event.h"
#include "fc/base/varint.h"
#include "fc/kv/keyspace.h"

#define NEWEST_REDIS_VERSION 14u
#define VALKEY_VERSION 80u /* Valkey 9 numbers its versions apart from those of Redis. */

/* The first byte of a length or string. Smaller values hold a length of 6 or 14 bits. */
enum { LENGTH_32 = 0x80, LENGTH_64 = 0x81, STRING_INT8 = 0xC0, STRING_INT32 = 0xC2, STRING_LZF = 0xC3 };
/* The longest LZF back reference takes 3 bytes and produces 264. */
#define LZF_RATIO_MAX 88u
/* If an LZF instruction's 3 length bits have this value, the next byte holds the rest of the length. */
#define LZF_LONG_RUN 7u
#define JONES_POLYNOMIAL 0x95AC9329AC4BC9B5ull /* The bits are reflected. */

static const char TOO_LONG[] = "a string is longer than 512 MB";
const char RDB_TOO_LARGE[] = "the value does not fit in memory";
const char RDB_TRUNCATED[] = "the data ends too early";

/* --- checksum ----------------------------------------------------------------------------------------------------- */

/* crc_table[i][b] is the CRC of the byte b followed by i zero bytes, which allows 8 bytes per step. */
static uint64_t crc_table[8][256];

/* Builds the tables for the slicing-by-8 CRC: crc_table[n][b] is the CRC of the byte `b` followed by n zero bytes. */
__attribute__((constructor)) static void build_crc_table(void)
{
    for (unsigned b = 0; b < 256; b++) {
        uint64_t crc = b;
        for (unsigned bit = 0; bit < 64; bit++) {
            crc = (crc >> 1) ^ (crc & 1 ? JONES_POLYNOMIAL : 0);
            if (bit % 8 == 7)
                crc_table[bit / 8][b] = crc;
        }
    }
}

/* Continues the CRC-64 with `n` more bytes: eight at a time with one table per byte position, and then the rest
 * singly. */
uint64_t rdb_crc64(uint64_t crc, const char *p, size_t n)
{
    for (; n >= 8; p += 8, n -= 8) {
        uint64_t word = crc ^ fc_get64(p);
        crc = 0;
        for (unsigned i = 0; i < 8; i++) {
            uint8_t byte = (uint8_t)(word >> (8 * i));
            crc ^= crc_table[7 - i][byte];
        }
    }
    for (; n > 0; p++, n--)
        crc = (crc >> 8) ^ crc_table[0][(crc ^ (uint8_t)*p) & 0xFF];
    return crc;
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

bool rdb_is_known_version(uint64_t version) { return version <= NEWEST_REDIS_VERSION || version == VALKEY_VERSION; }

rdb_reader rdb_open_payload(fc_slice payload)
{
    rdb_reader r = rdb_reader_of(payload);
    if (payload.n < RDB_FOOTER_BYTES) {
        rdb_fail(&r, r.end, "the payload ends before its version and checksum");
        return r;
    }
    /* The footer is a little-endian version of 2 bytes, then an 8-byte checksum of everything before the checksum. */
    r.end -= RDB_FOOTER_BYTES;
    const char *checksum_at = r.end + 2;
    unsigned version = (uint8_t)r.end[0] | (unsigned)(uint8_t)r.end[1] << 8;
    if (fc_get64(checksum_at) != rdb_crc64(0, payload.p, payload.n - 8))
        rdb_fail(&r, checksum_at, "the checksum does not match the data before it");
    else if (!rdb_is_known_version(version))
        rdb_fail_unsupported(&r, r.end, "the RDB version is unknown");
    return r;
}

bool rdb_fail(rdb_reader *r, const char *at, const char *error)
{
    if (r->error == NULL) {
        r->error = error;
        r->error_at = (size_t)(at - r->start);
    }
    r->p = r->end;
    return false;
}

bool rdb_fail_unsupported(rdb_reader *r, const char *at, const char *error)
{
    if (r->error == NULL)
        r->unsupported = true;
    return rdb_fail(r, at, error);
}

bool rdb_check_size(rdb_reader *r, uint64_t bytes)
{
    if (r->error != NULL)
        return false;
    if (r->fits == NULL || bytes <= r->allowed)
        return true;
    r->allowed = bytes + bytes / 16; /* The margin avoids a call of `fits` for every item. */
    if (!r->fits(r->owner, bytes))
        return rdb_fail_unsupported(r, r->p, RDB_TOO_LARGE);
    return true;
}

fc_slice rdb_read_bytes(rdb_reader *r, uint64_t n)
{
    if (n > (uint64_t)(r->end - r->p)) {
        rdb_fail(r, r->p, RDB_TRUNCATED);
        n = 0;
    }
    fc_slice bytes = {r->p, n};
    r->p += n;
    return bytes;
}

uint64_t rdb_read_le(rdb_reader *r, unsigned n)
{
    fc_slice bytes = rdb_read_bytes(r, n);
    uint64_t v = 0;
    for (size_t i = 0; i < bytes.n; i++)
        v |= (uint64_t)(uint8_t)bytes.p[i] << 8 * i;
    return v;
}

uint64_t rdb_read_be(rdb_reader *r, unsigned n) { return __builtin_bswap64(rdb_read_le(r, n)) >> (64 - 8 * n); }

int64_t rdb_read_signed(rdb_reader *r, unsigned n)
{
    uint64_t sign_bit = 1ull << (8 * n - 1);
    uint64_t bits = rdb_read_le(r, n);
    return (int64_t)((bits ^ sign_bit) - sign_bit); /* This extends the sign to 64 bits. */
}

/* Reads a length. The top bits of its first byte tell whether it has 6 or 14 bits, or follows in 4 or 8 bytes. */
uint64_t rdb_read_length(rdb_reader *r)
{
    uint8_t first = rdb_read_byte(r);
    if (first < 0x40)
        return first;
    if (first < LENGTH_32)
        return (uint64_t)(first & 0x3F) << 8 | rdb_read_byte(r);
    if (first <= LENGTH_64)
        return rdb_read_be(r, first == LENGTH_32 ? 4 : 8);
    return rdb_fail(r, r->p - 1, "a length has an unknown encoding");
}

static char *resize(fc_grow *buffer, size_t n)
{
    buffer->len = 0;
    if (!fc_grow_reserve(buffer, n))
        fc_out_of_memory(n);
    buffer->len = n;
    return buffer->p;
}

/* Expands LZF data, a sequence of literal runs and back references, to exactly `n` bytes. Returns NULL, or the position
 * of the first invalid instruction. liblzf reports no position, and would make the keyspace need a system library. */
static const char *expand_lzf(fc_slice packed, char *out, size_t n)
{
    const uint8_t *p = (const uint8_t *)packed.p;
    const uint8_t *end = p + packed.n;
    size_t done = 0;
    while (p < end) {
        const char *at = (const char *)p;
        /* The top 3 bits of the control byte are 0 for a literal run. Otherwise they are the length of a back reference
         * minus 2, and the low 5 bits are the high bits of its distance. */
        size_t control = *p++;
        size_t run = control >> 5;
        bool is_literal = run == 0;
        if (is_literal) {
            run = control + 1;
            if (run > (size_t)(end - p) || run > n - done)
                return at;
            memcpy(out + done, p, run);
            p += run;
            done += run;
            continue;
        }
        bool is_long = run == LZF_LONG_RUN;
        if (end - p < (is_long ? 2 : 1))
            return at;
        if (is_long)
            run += *p++;
        run += 2;
        size_t distance_low = *p++;
        size_t distance = ((control & 0x1F) << 8 | distance_low) + 1;
        if (distance > done || run > n - done)
            return at;
        for (; run > 0; run--, done++) /* The source may overlap the bytes being written. */
            out[done] = out[done - distance];
    }
    return done == n ? NULL : (const char *)end;
}

/* Expands an LZF string into `buffer`. The declared size is checked against the highest possible ratio first, so that a
 * few bytes cannot cause a huge allocation. */
static fc_slice read_compressed(rdb_reader *r, const char *at, fc_grow *buffer)
{
    uint64_t packed_size = rdb_read_length(r);
    uint64_t size = rdb_read_length(r);
    if (size > FC_STRING_MAX || packed_size > FC_STRING_MAX)
        rdb_fail(r, at, TOO_LONG);
    else if (size == 0 || size > packed_size * LZF_RATIO_MAX)
        rdb_fail(r, at, "a compressed string has an impossible length");
    fc_slice packed = rdb_read_bytes(r, packed_size);
    if (rdb_check_size(r, size)) {
        const char *invalid_at = expand_lzf(packed, resize(buffer, size), size);
        if (invalid_at != NULL)
            rdb_fail(r, invalid_at, "the LZF data of a compressed string is invalid");
    }
    return r->error == NULL ? (fc_slice){buffer->p, size} : (fc_slice){"", 0};
}

/* Reads a string that is stored plainly, compressed, or as an integer of 1, 2 or 4 bytes. The last two are decoded into
 * `buffer`. */
fc_slice rdb_read_string(rdb_reader *r, fc_grow *buffer)
{
    const char *at = r->p;
    uint8_t first = at < r->end ? (uint8_t)*at : 0;
    bool is_plain = first < STRING_INT8 || first > STRING_LZF;
    if (is_plain) {
        uint64_t n = rdb_read_length(r);
        if (n > FC_STRING_MAX)
            rdb_fail(r, at, TOO_LONG);
        return rdb_read_bytes(r, n);
    }
    r->p++;
    if (first == STRING_LZF)
        return read_compressed(r, at, buffer);
    unsigned width = 1u << (first - STRING_INT8); /* The tags for 1, 2 and 4 bytes are consecutive. */
    int number = (int)rdb_read_signed(r, width);
    const size_t capacity = sizeof "-2147483648";
    int length = snprintf(resize(buffer, capacity), capacity, "%d", number);
    return (fc_slice){buffer->p, (size_t)length};
}

/* --- writing ------------------------------------------------------------------------------------------------------ */

void rdb_write_bytes(rdb_writer *w, const char *p, size_t n)
{
    if (!w->failed && !fc_grow_add(&w->out, p, n))
        w->failed = true;
}

void rdb_write_le(rdb_writer *w, uint64_t v, unsigned n)
{
    char bytes[8];
    fc_put64(bytes, v);
    rdb_write_bytes(w, bytes, n);
}

void rdb_write_be(rdb_writer *w, uint64_t v, unsigned n) { rdb_write_le(w, __builtin_bswap64(v) >> (64 - 8 * n), n); }

/* Writes a length in the shortest form: 6 bits, 14 bits after the tag 01, or 4 or 8 bytes after a tag byte. */
void rdb_write_length(rdb_writer *w, uint64_t n)
{
    if (n < 0x40) {
        rdb_write_byte(w, (uint8_t)n);
    } else if (n < 0x4000) {
        rdb_write_be(w, 0x4000 | n, 2);
    } else if (n <= UINT32_MAX) {
        rdb_write_byte(w, LENGTH_32);
        rdb_write_be(w, n, 4);
    } else {
        rdb_write_byte(w, LENGTH_64);
        rdb_write_be(w, n, 8);
    }
}

void rdb_write_string(rdb_writer *w, fc_slice text)
{
    rdb_write_length(w, text.n);
    rdb_write_bytes(w, text.p, text.n);
}

void rdb_write_footer(rdb_writer *w)
{
    rdb_write_le(w, RDB_VERSION, 2);
    rdb_write_le(w, rdb_crc64(0, w->out.p, w->out.len), 8);
}
