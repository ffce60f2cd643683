/* An incremental, zero-copy decoder for the chunked transfer coding (RFC 9112 7.1).
 *
 * Parsing is strict: sizes must be hex digits that fit in 63 bits, and lines must end in CRLF (errata 7633). Chunk
 * extensions are limited in length and discarded. After FC_CHUNK_LAST, pass the remaining bytes to
 * fc_http1_parse_trailers. */
#pragma once

#include "fc/base/base.h"

typedef struct fc_chunked {
    uint64_t left;      /* Data bytes left in the current chunk. */
    uint32_t ext_bytes; /* Bytes of chunk extensions read so far in the current size line. */
    uint32_t ext_max;   /* Maximum extension bytes per chunk line (see CVE-2023-39326). */
    uint8_t state;
    uint8_t digits;     /* Size digits read, including leading zeros; at most 16. */
    bool allow_padding; /* Set after fc_chunked_init to accept whitespace between a size and its CRLF. */
} fc_chunked;

typedef enum fc_chunk {
    FC_CHUNK_ERROR = -1,
    FC_CHUNK_MORE = 0, /* All input was consumed, and the decoder needs more. */
    FC_CHUNK_DATA = 1, /* Body bytes were decoded, and *data points to them in the input. Call again at p + *used. */
    FC_CHUNK_LAST = 2, /* The last chunk was consumed. Trailers start at p + *used. */
} fc_chunk;

/* Default limit for chunk extensions in bytes, enough for a "chunk-signature" extension. */
#define FC_CHUNK_EXT_MAX 256

/* Initializes a decoder that allows `ext_max` extension bytes per chunk. */
void fc_chunked_init(fc_chunked *d, uint32_t ext_max);

/* Decodes from p[0..n). *used receives the number of bytes consumed or, on error, the offset of the invalid byte. After
 * an error or the last chunk, further calls return the same result and consume nothing. */
fc_chunk fc_chunked_next(fc_chunked *d, const char *p, size_t n, size_t *used, fc_slice *data);

#define FC_CHUNK_HEAD_MAX 18
/* Writes the size line of an n-byte chunk and returns its length. `out` must hold FC_CHUNK_HEAD_MAX bytes. */
size_t fc_chunk_head(char *out, uint64_t n);
