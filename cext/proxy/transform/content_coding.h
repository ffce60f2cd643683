/* Compression and decompression of the bodies of an exchange. */
#ifndef FC_PROXY_TRANSFORM_CONTENT_CODING_H
#define FC_PROXY_TRANSFORM_CONTENT_CODING_H

#include "proxy/exchange.h"

/* --- transform/compress.c ----------------------------------------------------------------------------------------- */

/* Decide whether to compress or decompress the response, before its head is built. Compression sets ex->encoder and
 * requires chunked framing. Decompression sets ex->response_decoder and makes the length unknown. REQUIRES
 * ex->route->coding. */
void exchange_select_encoding(fc_exchange *ex, const char *base, const fc_http1_head *head);
/* Return whether the route compresses or decompresses this response for some clients. REQUIRES ex->route->coding. */
bool exchange_may_recode(const fc_exchange *ex, const char *base, const fc_http1_head *head);
/* Return whether the route decompresses this response for this client, or would if it were not a range. REQUIRES
 * ex->route->coding. */
bool exchange_needs_decompression(const fc_exchange *ex, const char *base, const fc_http1_head *head);
/* Parse the request's Accept-Encoding headers. */
fc_accept_coding exchange_accepted_codings(const fc_exchange *ex);
/* Write the Content-Encoding and Vary headers. REQUIRES ex->coding_varies. */
void exchange_put_encoding_headers(const fc_exchange *ex, fc_text *out);
/* Set ex->request_decoder if the request body should be decompressed. Call this before building the request head.
 * Returns false if the client's share of memory has no space for it. */
bool exchange_select_request_decoding(fc_exchange *ex);
/* Return whether a header becomes invalid when the content encoding changes. */
bool exchange_is_encoding_header(fc_slice name);
/* Compress body bytes and send them as chunks. Returns 0 or -errno. REQUIRES ex->encoder. */
int exchange_encode(fc_exchange *ex, const char *p, size_t n, fc_encode_op op);
/* Finish the compressed stream and free the encoder. The caller sends the last chunk. Returns 0 or -errno. */
int exchange_encode_end(fc_exchange *ex);
void exchange_encode_free(fc_exchange *ex);

/* Send a block of the response body to the client. The data starts at offset FC_CHUNK_HEAD_MAX of `buf`, which leaves
 * space for a chunk header if the response is chunked. REQUIRES: 2 bytes are free after the data, for a CRLF. */
int exchange_send_block(fc_exchange *ex, fc_buf *buf);

/* --- transform/compressed_range.c --------------------------------------------------------------------------------- */

/* Discard an upstream's 206 or 416 response that refers to compressed bytes if the client needs them decompressed, and
 * request the whole response instead. A 416 that names no coding is also discarded, to find out the coding first (see
 * compressed_range.c). `reusable` is whether the connection can be pooled. If this returns true, the caller must not
 * use `ex` again. REQUIRES ex->route->coding. */
bool exchange_discard_compressed_range(fc_exchange *ex, const char *base, const fc_http1_head *head, bool reusable);

/* --- transform/decompress.c --------------------------------------------------------------------------------------- */

enum decode_state {
    DECODE_NEEDS_INPUT, /* All input is consumed, and more may be supplied. */
    DECODE_BLOCKED,     /* Paused for a slow receiver or to let other connections run. Resumes automatically. */
    DECODE_ENDED,       /* The request has finished or failed, so `ex` must not be used. */
};

/* Start decompressing the response. Sets ex->response_decoder unless allocation fails. */
void exchange_decode_begin(fc_exchange *ex, fc_coding coding);
/* Supply compressed response bytes, to be processed by exchange_decode_pump. REQUIRES: ex->response_decoder is set and
 * has no pending input. */
void exchange_decode(fc_exchange *ex, fc_buf *buf, const char *p, size_t n);
enum decode_state exchange_decode_pump(fc_exchange *ex);
bool exchange_decode_pending(const fc_exchange *ex);
/* Mark the end of the compressed response. The exchange ends once all output is queued. */
void exchange_decode_end(fc_exchange *ex);
/* Free the request or response decompressor in *decoder, and set *decoder to NULL. */
void exchange_decode_free(struct decompressor **decoder);
/* Start decompressing the request body. Call this before building the request head. */
void exchange_decode_request_begin(fc_exchange *ex, fc_coding coding);
/* Decompress and forward request bytes, pausing the client while input is pending. REQUIRES ex->request_decoder. */
void exchange_decode_request(fc_exchange *ex, fc_buf *buf, const char *p, size_t n);
void exchange_decode_request_end(fc_exchange *ex);
/* Resume request decompression after the upstream's output queue has drained. */
void exchange_decode_request_drained(fc_exchange *ex);

#endif
