/* Compression of responses, and decompression of requests. */
#ifndef FC_PROXY_TRANSFORM_CONTENT_CODING_H
#define FC_PROXY_TRANSFORM_CONTENT_CODING_H

#include "proxy/exchange.h"

/* --- transform/compress.c ----------------------------------------------------------------------------------------- */

/* Decide whether to compress the response, before its head is built. Compression sets ex->encoder and requires chunked
 * framing. REQUIRES ex->route->coding. */
void exchange_select_encoding(fc_exchange *ex, const char *base, const fc_http1_head *head);
/* Return whether the route compresses this response for some clients. REQUIRES ex->route->coding. */
bool exchange_may_compress(const fc_exchange *ex, const char *base, const fc_http1_head *head);
/* Return whether the client accepts every coding in the response's Content-Encoding. */
bool exchange_accepts_content_encoding(const fc_exchange *ex, const char *base, const fc_http1_head *head);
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

/* --- transform/decompress.c --------------------------------------------------------------------------------------- */

/* Free ex->request_decoder, and set it to NULL. */
void exchange_decode_free(fc_exchange *ex);
/* Start decompressing the request body. Call this before building the request head. */
void exchange_decode_request_begin(fc_exchange *ex, fc_coding coding);
/* Decompress and forward request bytes, pausing the client while input is pending. REQUIRES ex->request_decoder. */
void exchange_decode_request(fc_exchange *ex, fc_buf *buf, const char *p, size_t n);
void exchange_decode_request_end(fc_exchange *ex);
/* Resume request decompression after the upstream's output queue has drained. */
void exchange_decode_request_drained(fc_exchange *ex);

#endif
