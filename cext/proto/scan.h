/* SIMD search for delimiters in HTTP heads. Private to cext/proto.
 *
 * Parsing has two stages (Langdale and Lemire, "Parsing gigabytes of JSON per second", 2019). The first converts a
 * window of the buffer to two bitmaps with one bit per byte. The second is a scalar parser that searches for set bits.
 * The vector code thus runs once per window, and all SIMD levels share one parser.
 *
 *     ctl        bytes not allowed in a field value: 0x00-0x1F except HT, and DEL
 *     nontoken   bytes that are not a tchar (RFC 9110 5.6.2)
 *
 * Invariants:
 *  1. No byte outside buf[0..len) is read.
 *  2. Position len is set in both bitmaps, so an unsuccessful search returns len.
 *  3. All SIMD levels produce the same results.
 *
 * The 512-byte window covers a browser request in two fills, yet wastes little on a short request in a full buffer. A
 * search outside the window moves it. */
#pragma once

#include <stdbool.h>

#include "fc/base/base.h"

typedef enum fc_scan_level { FC_SCAN_PLAIN, FC_SCAN_SSE42, FC_SCAN_AVX2, FC_SCAN_AVX512 } fc_scan_level;

/* Returns the fastest SIMD level that the CPU supports. */
fc_scan_level fc_scan_best(void);

#define FC_SCAN_BLOCKS 8

typedef struct fc_scan {
    const char *buf;
    size_t len;
    size_t base; /* Buffer offset that bit 0 of the bitmaps describes. */
    size_t span; /* Number of bytes that the bitmaps cover; 0 before the first fill. */
    fc_scan_level level;
    uint64_t ctl[FC_SCAN_BLOCKS];
    uint64_t nontoken[FC_SCAN_BLOCKS];
} fc_scan;

static inline void fc_scan_init(fc_scan *scan, const char *buf, size_t len, fc_scan_level level)
{
    scan->buf = buf;
    scan->len = len;
    scan->base = 0;
    scan->span = 0;
    scan->level = level;
}

/* Compute the bitmaps for the window that starts at buffer offset `at`, which must be at most scan->len. */
void fc_scan_fill(fc_scan *scan, size_t at);

static inline size_t fc_scan_search(fc_scan *scan, const uint64_t *bits, size_t at)
{
    for (;;) {
        size_t rel = at - scan->base;
        if (FC_LIKELY(rel < scan->span)) {
            size_t block = rel >> 6;
            uint64_t word = bits[block] >> (rel & 63);
            if (word)
                return at + (unsigned)__builtin_ctzll(word);
            while ((++block << 6) < scan->span)
                if (bits[block])
                    return scan->base + (block << 6) + (unsigned)__builtin_ctzll(bits[block]);
            at = scan->base + scan->span;
        }
        fc_scan_fill(scan, at);
    }
}

/* These functions return the first control or non-token byte at or after `at`, or len. */
static inline size_t fc_scan_ctl(fc_scan *scan, size_t at) { return fc_scan_search(scan, scan->ctl, at); }

static inline size_t fc_scan_nontoken(fc_scan *scan, size_t at) { return fc_scan_search(scan, scan->nontoken, at); }

/* --- classes of bytes --------------------------------------------------------------------------------------------- */
#define FC_BYTE_CTL 0x01u
#define FC_BYTE_TOKEN 0x02u
#define FC_BYTE_PATH 0x04u    /* The byte is allowed in a URL's path. */
#define FC_BYTE_QUERY 0x08u   /* The byte is allowed in a URL's query string. */
#define FC_BYTE_REGNAME 0x10u /* The byte is allowed in a host name (reg-name, RFC 3986 3.2.2). Excludes '%'. */
#define FC_BYTE_RAW 0x20u     /* The byte is allowed in a request target if FC_HTTP1_LENIENT_TARGET_BYTES is set. */

extern const uint8_t fc_byte_class[256];

static inline bool fc_byte_is(char c, uint8_t classes) { return (fc_byte_class[(uint8_t)c] & classes) != 0; }

/* Returns the first offset in [at, len) whose byte is not in `class` (FC_BYTE_PATH or FC_BYTE_QUERY), or len. */
size_t fc_scan_target(const char *buf, size_t at, size_t len, uint8_t class, fc_scan_level level);
