/* The primitives of Redis's RDB format: lengths, strings, and the framing of the payloads of DUMP and FUNCTION DUMP.
 *
 * A payload is a body, followed by the RDB version (2 bytes) and a CRC-64 of everything before it (8 bytes). */
#pragma once

#include "fc/base/grow.h"
#include "fc/base/slice.h"

#define RDB_VERSION 10u /* The version that is written: that of Redis 7.0. */
#define RDB_FOOTER_BYTES 10u
#define RDB_OPCODE_FUNCTION 245u /* Followed by a string with the source code of a function library. */

/* Continues the CRC-64 (Jones polynomial) `crc`, which starts at 0, with `n` more bytes. */
uint64_t rdb_crc64(uint64_t crc, const char *p, size_t n);
/* Returns whether data of this RDB version can be read. */
bool rdb_is_known_version(uint64_t version);

/* --- reading ------------------------------------------------------------------------------------------------------ */

/* A cursor over untrusted data. The first error is kept, and moves the cursor to the end: later reads return zeros and
 * empty strings. A loop must therefore test `error`, but a single read need not. */
typedef struct rdb_reader {
    const char *start, *p, *end;
    const char *error; /* Static description of the first error, or NULL. */
    size_t error_at;   /* Its offset from `start`. */
    bool unsupported;  /* The data may be valid, but the keyspace cannot represent it. */
    /* Returns whether the decoded data may take `bytes` bytes in total. If not, `error` becomes RDB_TOO_LARGE. NULL
     * allows any size; a single string still cannot exceed FC_STRING_MAX. */
    bool (*fits)(void *owner, uint64_t bytes);
    void *owner;
    uint64_t allowed; /* Size up to which `fits` need not be called again. */
} rdb_reader;

extern const char RDB_TOO_LARGE[], RDB_TRUNCATED[];

static inline rdb_reader rdb_reader_of(fc_slice data)
{
    return (rdb_reader){.start = data.p, .p = data.p, .end = data.p + data.n};
}
/* Returns a reader for the body of `payload`. Its `error` is set if the version or the checksum is wrong. */
rdb_reader rdb_open_payload(fc_slice payload);

/* These functions record an error at `at`, which points into the reader's data, and return false. */
bool rdb_fail(rdb_reader *r, const char *at, const char *error);
bool rdb_fail_unsupported(rdb_reader *r, const char *at, const char *error);
/* Returns whether `bytes` bytes of decoded data are allowed, and records an error if not. */
bool rdb_check_size(rdb_reader *r, uint64_t bytes);

fc_slice rdb_read_bytes(rdb_reader *r, uint64_t n);
/* These functions read an unsigned integer of `n` bytes, at most 8, in little-endian or big-endian order. */
uint64_t rdb_read_le(rdb_reader *r, unsigned n);
uint64_t rdb_read_be(rdb_reader *r, unsigned n);
/* Reads a little-endian two's complement integer of 1 to 8 bytes. */
int64_t rdb_read_signed(rdb_reader *r, unsigned n);
static inline uint8_t rdb_read_byte(rdb_reader *r) { return (uint8_t)rdb_read_le(r, 1); }
uint64_t rdb_read_length(rdb_reader *r);
/* Reads a string in any encoding. The result points into the data or, if the string was stored as an integer or
 * compressed, into `buffer`, whose contents it replaces. */
fc_slice rdb_read_string(rdb_reader *r, fc_grow *buffer);

/* --- writing. If `out` cannot grow, `failed` is set and the output is incomplete. --------------------------------- */

typedef struct rdb_writer {
    fc_grow out;
    bool failed;
} rdb_writer;

/* Returns a writer for at most `max` bytes. The caller must free `out.p`. */
static inline rdb_writer rdb_writer_of(size_t max) { return (rdb_writer){.out = {.max = max}}; }
void rdb_write_bytes(rdb_writer *w, const char *p, size_t n);
void rdb_write_le(rdb_writer *w, uint64_t v, unsigned n);
void rdb_write_be(rdb_writer *w, uint64_t v, unsigned n);
static inline void rdb_write_byte(rdb_writer *w, uint8_t v) { rdb_write_le(w, v, 1); }
void rdb_write_length(rdb_writer *w, uint64_t n);
void rdb_write_string(rdb_writer *w, fc_slice text);
/* Turns the output into a payload by appending the version and the checksum. */
void rdb_write_footer(rdb_writer *w);
