/* WebSocket permessage-deflate compression (RFC 7692 7.2), using zlib.
 *
 * A message is a raw DEFLATE stream that ends with an empty stored block, whose last four bytes (the tail, 00 00 FF FF)
 * are not sent. With context takeover, the window persists between messages.
 *
 * An inflater uses 7 KB plus a 2^bits window. A deflater uses between 10 KB (9 bits, mem_level 1) and about 270 KB (15
 * bits, mem_level 8). Without context takeover, this memory is freed after each message. Set `keep_memory` on a
 * deflater that many connections share, because initialization can cost more than compressing a small message.
 *
 * To stop decompression bombs, output is limited to the fc_grow's max, and at most one extra byte is decompressed.
 * Input is not limited, because it costs the sender as much as the receiver.
 *
 * The inflater accepts blocks after one with BFINAL set, and keeps the window across them (RFC 7692 7.2.3.4). A message
 * that ends on a byte-aligned block boundary (it is empty, or still has its tail) is complete, and the tail is not
 * appended. This is unambiguous, because a message without its tail ends in the header bits of the stored block.
 *
 * Invariants:
 *  1. After FC_DEFLATE_BAD or FC_DEFLATE_BIG, the object may only be freed.
 *  2. The result does not depend on how the input is split, provided that the sender respects its window size. Longer
 *  back-references fail or succeed depending on the history that zlib still has.
 *
 * Inflaters and deflaters are not thread-safe. */
#pragma once

#include "fc/base/grow.h"

/* Negotiated permessage-deflate parameters. Window bits range from 8 to 15 and default to 15. */
typedef struct fc_deflate_params {
    bool server_no_context_takeover, client_no_context_takeover;
    uint8_t server_max_window_bits, client_max_window_bits;
} fc_deflate_params;

#define FC_DEFLATE_PARAMS ((fc_deflate_params){.server_max_window_bits = 15, .client_max_window_bits = 15})
#define FC_DEFLATE_BITS_MIN 8u
#define FC_DEFLATE_BITS_MAX 15u

typedef enum fc_deflate_result {
    FC_DEFLATE_OK = 0,
    FC_DEFLATE_BAD = -1, /* The DEFLATE stream is invalid or truncated. */
    FC_DEFLATE_BIG = -2, /* The output exceeds its limit. */
    FC_DEFLATE_NOMEM = -3
} fc_deflate_result;

typedef struct fc_inflater fc_inflater;

/* Creates an inflater for the sender's window size. Returns NULL if `bits` is out of range or memory is exhausted. The
 * zlib state is allocated on first use. */
fc_inflater *fc_inflater_new(unsigned bits, bool takeover);
void fc_inflater_free(fc_inflater *z); /* Accepts NULL. */

/* Decompresses the next part of a message and appends it to `out`. Set `last` for the final part. */
fc_deflate_result fc_inflater_run(fc_inflater *z, const char *p, size_t n, bool last, fc_grow *out);

typedef struct fc_deflate_options {
    /* Log2 of the window size, from 8 to 15. zlib does not support 8, so 9 is used instead. Its back-references then
     * span at most 250 bytes, which still fits the peer's 256-byte window. */
    uint8_t bits;
    uint8_t mem_level; /* zlib memLevel, from 1 to 9. */
    int8_t level;      /* zlib compression level, from 0 to 9. */
    bool takeover;
    /* Keep the zlib state allocated between messages, even if each is compressed independently (no context
     * takeover). */
    bool keep_memory;
} fc_deflate_options;

/* zlib's own defaults. */
#define FC_DEFLATE_OPTIONS ((fc_deflate_options){.bits = 15, .mem_level = 8, .level = 6, .takeover = true})

typedef struct fc_deflater fc_deflater;

/* Creates a deflater. Returns NULL if an option is out of range or memory is exhausted. */
fc_deflater *fc_deflater_new(const fc_deflate_options *options);
void fc_deflater_free(fc_deflater *z); /* Accepts NULL. */

/* Compresses a message or its next fragment, and appends the flushed output to `out`. Set `last` for the final
 * fragment. */
fc_deflate_result fc_deflater_run(fc_deflater *z, const char *p, size_t n, bool last, fc_grow *out);

/* Discards the compression history, and frees its memory unless keep_memory is set. Call it after sending the peer a
 * message that another deflater compressed, because the peer's window then differs. REQUIRES: no message is in
 * progress. */
void fc_deflater_reset(fc_deflater *z);
