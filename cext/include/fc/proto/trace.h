/* Parsing and formatting of the W3C `traceparent` header, and the span record of a proxied request.
 *
 *     00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01
 *     version, trace ID, parent ID, flags (1: sampled)
 *
 * Parsing follows Trace Context section 3.2: hex digits must be lower case, version ff and all-zero IDs are invalid,
 * and extra fields of later versions are ignored. The functions are stateless and do not allocate. */
#pragma once

#include <stdbool.h>

#include "fc/base/base.h"

#define FC_TRACEPARENT_LEN 55

typedef struct fc_trace {
    uint8_t id[16];
    uint64_t span;   /* ID of this server's span for the request. Nonzero if the request is traced. */
    uint64_t parent; /* The caller's span ID, or 0 for a root span. */
    uint64_t client; /* Span ID of the upstream request, or 0 if none was sent. */
    bool sampled;
} fc_trace;

/* Parses a header value into `id`, `parent` and `sampled`. Returns false, leaving `trace` unchanged, if it is
 * invalid. */
bool fc_traceparent_read(fc_trace *trace, fc_slice value);
/* Writes a header value of FC_TRACEPARENT_LEN bytes with `span` as the parent ID. */
void fc_traceparent_write(const fc_trace *trace, uint64_t span, char *out);
/* Writes the trace ID as 32 lower-case hex digits, without a terminator. */
void fc_trace_id_write(const uint8_t id[16], char *out);

/* --- span records for exporters ----------------------------------------------------------------------------------- */

/* The trace data of a finished request. Strings are NUL-terminated and truncated to fit. Times are Unix nanoseconds. */
typedef struct fc_trace_span {
    uint8_t trace[16];
    uint64_t span, parent, client; /* IDs of the server span, the caller's span and the upstream request's span. */
    uint64_t start_ns, end_ns;     /* Start and end of the request. */
    uint64_t upstream_start_ns;    /* Time at which the last upstream attempt began, or 0 if that is unknown. */
    uint64_t sent_bytes;
    uint16_t status;          /* The HTTP status sent to the client, or 0 if no response was sent. */
    uint16_t upstream_status; /* The HTTP status of the last upstream attempt, or 0 if it got no response. */
    uint8_t tries;            /* Number of upstream attempts. */
    char version[3];          /* HTTP version: 1.0, 1.1 or 2.0. */
    bool secure, upstream_secure, cached;
    char method[18], error[31], upstream_error[31];
    uint8_t grpc_status; /* The status of a gRPC call plus 1, or 0 for any other request. */
    char route[64], pattern[130], upstream[64], endpoint[64], authority[64], client_address[46];
    char path[130], upstream_path[130];
} fc_trace_span;
