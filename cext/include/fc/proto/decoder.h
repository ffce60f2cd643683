/* Streaming decompression of HTTP content codings (RFC 9110 8.4.1): gzip with one or more members (RFC 1952 2.2), and
 * br (RFC 7932).
 *
 * The caller supplies the output buffer for each step, which bounds the effect of a decompression bomb. A gzip decoder
 * uses about 40 KB; a br decoder uses the sender's window size, up to 16 MB. Decoders are not thread-safe. */
#pragma once

#include "fc/proto/encoder.h"

typedef struct fc_decoder fc_decoder;

/* Creates a gzip or br decoder. Returns NULL if out of memory. */
fc_decoder *fc_decoder_new(fc_coding coding);
void fc_decoder_free(fc_decoder *d);
/* Decompresses input, advancing *p and *out and reducing *n and *capacity. Returns 0 when all input is processed, 1 if
 * it must be called again with more output space, -EBADMSG for invalid or trailing data, or -ENOMEM. */
int fc_decoder_step(fc_decoder *d, const char **p, size_t *n, char **out, size_t *capacity);
/* Returns whether the end of the compressed stream has been reached. */
bool fc_decoder_ended(const fc_decoder *d);
