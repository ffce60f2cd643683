/* Streaming compression for HTTP content codings (RFC 9110 8.4.1), and Accept-Encoding negotiation (12.5.3).
 *
 * The caller supplies the buffers. A gzip encoder uses about 270 KB, and a br (RFC 7932) encoder about 1 MB at quality
 * 4, so callers should limit their number. Encoders are not thread-safe. */
#pragma once

#include "fc/base/base.h"

typedef enum fc_coding { FC_CODING_IDENTITY, FC_CODING_GZIP, FC_CODING_BR, FC_CODING_COUNT } fc_coding;

/* Returns the Content-Encoding token, or "" for identity. */
const char *fc_coding_name(fc_coding coding);

typedef struct fc_encoder fc_encoder;

typedef enum fc_encode_op {
    FC_ENCODE_MORE,  /* More input follows; output may be buffered. */
    FC_ENCODE_FLUSH, /* Emit enough output to decode all input so far. */
    FC_ENCODE_END,
} fc_encode_op;

/* Creates an encoder. `level` is 1 to 9 for gzip and 0 to 11 for br. Returns NULL if out of memory. */
fc_encoder *fc_encoder_new(fc_coding coding, int level);
void fc_encoder_free(fc_encoder *e);
/* Compresses input, advancing *p and *out and reducing *n and *capacity. Returns true if it must be called again with
 * more output space and the same `op`. */
bool fc_encoder_step(fc_encoder *e, const char **p, size_t *n, char **out, size_t *capacity, fc_encode_op op);

/* The quality values, in thousandths, from a request's Accept-Encoding headers. `rest` is the value for "*". */
typedef struct fc_accept_coding {
    uint16_t q[FC_CODING_COUNT], rest;
    bool listed[FC_CODING_COUNT], has_rest, any;
} fc_accept_coding;

/* Merges one Accept-Encoding value into `a`, which must start zeroed. Malformed members are ignored. */
void fc_accept_coding_read(fc_accept_coding *a, fc_slice value);
/* Sets *weight, in thousandths, if one Accept-Encoding value lists `name`, which may be any coding or "*". */
void fc_accept_coding_find(fc_slice value, fc_slice name, int *weight);
/* Returns the client's preferred coding among `allowed` (a mask of 1 << fc_coding); br wins a tie with gzip. Returns
 * identity if there was no header or no coding ranks above identity. */
fc_coding fc_accept_coding_best(const fc_accept_coding *a, uint32_t allowed);
