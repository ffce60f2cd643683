/* Validation of framing, connection and Host headers. Private to cext/proto.
 *
 * The parser calls fc_http1_rules_apply as each special header completes, and runs the final checks after the last one.
 * Errors are detected in byte order, so they do not depend on how the input is split. */
#pragma once

#include "fc/proto/http1.h"

#define FC_FIELD_BIT(id) (1u << (id))
#define FC_RULES_RESPONSE                                                               \
    (FC_FIELD_BIT(FC_FIELD_CONTENT_LENGTH) | FC_FIELD_BIT(FC_FIELD_TRANSFER_ENCODING) | \
     FC_FIELD_BIT(FC_FIELD_CONNECTION) | FC_FIELD_BIT(FC_FIELD_UPGRADE))
#define FC_RULES_REQUEST \
    (FC_RULES_RESPONSE | FC_FIELD_BIT(FC_FIELD_HOST) | FC_FIELD_BIT(FC_FIELD_TE) | FC_FIELD_BIT(FC_FIELD_EXPECT))
_Static_assert(FC_FIELD_COUNT <= 32, "header IDs must fit in a 32-bit mask");

typedef struct fc_http1_rules {
    uint32_t flags;   /* Bitmask of the FC_HTTP1_LENIENT_* parsing options. */
    uint32_t special; /* Headers to validate: FC_RULES_REQUEST, FC_RULES_RESPONSE, or 0 for trailers. */
    uint32_t seen;    /* Bitmask (FC_FIELD_BIT) of the headers that have been validated so far. */
    fc_span host;
    bool close, persist, upgrade; /* Options listed in Connection. */
} fc_http1_rules;

static inline int fc_http1_fail(fc_http1_head *head, fc_http1_error error, size_t at)
{
    head->error = (uint8_t)error;
    head->error_at = (uint32_t)at;
    return FC_HTTP1_ERROR;
}

/* Validates one header that affects framing, the connection or the host. Call it only for headers in the bitmask
 * rules->special. Returns 0 or FC_HTTP1_ERROR. */
int fc_http1_rules_apply(fc_http1_rules *rules, const char *buf, const fc_http1_field *field, fc_http1_head *head);

/* These functions determine framing, keep-alive and authority after the last header. They return 0 or
 * FC_HTTP1_ERROR. */
int fc_http1_rules_request(const fc_http1_rules *rules, fc_http1_head *head);
int fc_http1_rules_response(const fc_http1_rules *rules, fc_http_method request_method, fc_http1_head *head);

/* Splits the request target into its components. `query_at` is the offset of '?', or the target's end. Returns 0 or
 * FC_HTTP1_ERROR. */
int fc_http1_target_split(const char *buf, uint32_t query_at, fc_http1_head *head);

#define FC_AUTHORITY_OK SIZE_MAX
/* Validates host[:port]. Returns FC_AUTHORITY_OK or the offset of the error. The host must not be empty (RFC 9110
 * 4.2.1), and `connect` requires a nonzero port (9.3.6). */
size_t fc_http1_authority_check(const char *p, size_t n, bool connect);
