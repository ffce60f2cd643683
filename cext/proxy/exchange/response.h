/* Sends a response to the client: its head passes the response filters, and its body the body filters. */
#pragma once

#include "exchange.h"

/* --- response.c: the head ----------------------------------------------------------------------------------------- */

/* These two functions begin a response in the proxy's scratch space. The first has no headers and an empty body. The
 * second copies a head that was parsed from `text`, without its hop-by-hop headers. */
response *exchange_new_response(fc_exchange *ex, response_source source, uint16_t status);
response *exchange_load_response(fc_exchange *ex, response_source source, fc_slice text, const fc_http1_head *head);
void response_set_status(response *r, uint16_t status);

/* Run the response filters. Returns false if one of them has taken over. */
bool exchange_filter_response(fc_exchange *ex, response *r);
/* Run the filters after the one that took over, on its version of the head. */
bool exchange_resume_filters(fc_exchange *ex, response *r);
/* Return whether the head is small enough to be sent. */
bool response_fits(const response *r);
/* Queue a filtered head, and the first body bytes in the same buffer. Returns false after ending the exchange with an
 * error. REQUIRES: `body` is empty, or exchange_may_inline allows it. */
bool exchange_send_head(fc_exchange *ex, response *r, fc_slice body);
/* Return whether a complete body of `n` bytes can be passed to exchange_send_head. */
bool exchange_may_inline(const fc_exchange *ex, const response *r, uint64_t n);
/* Send a filtered head and a copy of its complete body, and end the exchange. The body is omitted for HEAD. */
void exchange_send_response(fc_exchange *ex, response *r, fc_slice body);
/* Filter and send a complete response. Returns false, so that a phase can return its result. */
bool exchange_respond(fc_exchange *ex, response *r, fc_slice body);

/* --- error_response.c --------------------------------------------------------------------------------------------- */

/* Send an RFC 9457 error response and end the exchange. `extra` holds additional CRLF-terminated header lines, or is
 * NULL. These functions return false, so that a phase can return their result. */
bool exchange_send_error(fc_exchange *ex, enum problem problem, const char *detail, const char *extra);
/* Send an error response with additional JSON `members`, each preceded by a comma. `members` may be NULL. */
bool exchange_send_error_with(fc_exchange *ex, enum problem problem, const char *detail, const char *extra,
                              const char *members);
bool exchange_send_no_buffers(fc_exchange *ex);
/* Send an error response without running the error phases. */
bool exchange_send_plain_error(fc_exchange *ex, const exchange_error *error);

/* --- output.c: the body ------------------------------------------------------------------------------------------- */

/* If the response is chunked, a piece of its body must have this many free bytes before it in its buffer, and two after
 * it, so that the chunk framing can be added in place. */
#define CHUNK_PADDING FC_CHUNK_HEAD_MAX

/* The functions that return int return 0 or -errno. -ECANCELED means that a filter has ended the exchange. */
typedef struct body_filter_ops {
    int (*write)(fc_exchange *ex, body_filter *self, fc_buf *buf, const char *p, size_t n);
    /* Optional. Pass on any delayed bytes, because the source has paused. */
    int (*flush)(fc_exchange *ex, body_filter *self);
    /* Pass on any remaining bytes. A filter that will end the exchange later returns -ECANCELED too. */
    int (*end)(fc_exchange *ex, body_filter *self);
} body_filter_ops;

struct body_filter {
    const body_filter_ops *ops;
    body_filter *next;
};

/* Add a filter after those that the response already has. */
void exchange_add_body_filter(fc_exchange *ex, body_filter *filter, const body_filter_ops *ops);
/* Pass body bytes to the filter `to`, or to the client if that is NULL. A source passes ex->output.filters. */
int exchange_write_body(fc_exchange *ex, body_filter *to, fc_buf *buf, const char *p, size_t n);
int exchange_write_body_copy(fc_exchange *ex, body_filter *to, fc_slice bytes);
int exchange_flush_body(fc_exchange *ex);
/* End the body and the exchange. `trailers` may be NULL. */
void exchange_end_body(fc_exchange *ex, const char *base, const fc_http1_head *trailers);
/* End the exchange after one of the functions above has returned the error `rc`. */
void exchange_fail_output(fc_exchange *ex, int rc);

/* Refuse a write with 503 if the client's unread responses have nearly used up its share of the spool. */
request_phase exchange_check_unread;
/* Decide from the upstream's response head whether the body may be spooled. Returns false after ending the exchange
 * with an error. */
bool exchange_select_buffering(fc_exchange *ex, const char *base, const fc_http1_head *head);
/* Return whether the producer of the response must wait for exchange_drained. */
bool exchange_response_blocked(fc_exchange *ex);
static inline bool exchange_has_backlog(const fc_exchange *ex)
{
    return ex->output.backlog && spool_unread(ex->output.backlog);
}
/* Move spooled bytes to the client. Returns whether the producer may continue; if not, `ex` may have ended. */
bool exchange_send_backlog(fc_exchange *ex);
