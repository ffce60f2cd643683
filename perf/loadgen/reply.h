/* An incremental sans-IO parser for HTTP/1.1 responses that discards their bodies. */
#pragma once

#include "fc/proto/chunked.h"
#include "fc/proto/http1.h"

/* Maximum size of the response headers in bytes. The caller must be able to buffer this much. */
#define FC_REPLY_HEAD_MAX 32768u

typedef enum fc_reply_event {
    FC_REPLY_BAD = -1, /* Invalid response; see reply->error. The connection must be closed. */
    FC_REPLY_MORE = 0, /* Call again with the unconsumed bytes followed by new input. */
    FC_REPLY_DONE = 1, /* A response is complete; see reply->status and reply->keep_alive. */
} fc_reply_event;

typedef struct fc_reply {
    fc_chunked chunked;
    uint64_t left; /* Remaining body bytes. */
    uint32_t seen; /* Bytes of incomplete headers or trailers that the parser has already scanned. */
    uint16_t status;
    uint8_t stage, error; /* The parser's current stage, and an fc_http1_error after a failure. */
    bool begun;           /* Part of the current response, or an interim response, has arrived. */
    bool keep_alive;
} fc_reply;

void fc_reply_init(fc_reply *r);
/* Parse p[0..n) and store the number of consumed bytes in *used. After FC_REPLY_DONE, the next response can be
 * parsed. */
fc_reply_event fc_reply_next(fc_reply *r, fc_http_method method, const char *p, size_t n, size_t *used);
/* Return whether EOF completes the current response (RFC 9112 6.3, rule 8). */
bool fc_reply_ends_by_close(const fc_reply *r);
