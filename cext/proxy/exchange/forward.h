/* Sends an exchange's request to the upstream, and relays the response. */
#pragma once

#include "exchange.h"

static inline fc_exchange *exchange_of_lease(fc_lease *lease)
{
    return FC_CONTAINER_OF(lease, fc_exchange, upstream.lease);
}
static inline fc_conn *exchange_upstream(const fc_exchange *ex) { return &ex->upstream.lease.conn->conn; }

/* --- upstream_request.c ------------------------------------------------------------------------------------------- */

/* The head of the request for the upstream. It is immutable, so retries and subrequests share it. Its text is the
 * HTTP/1.1 request line and headers, without framing headers. Without Host, each attempt uses that of its target. */
typedef struct upstream_request {
    message message;
    fc_buf *mem; /* Contains this struct, the header list and the text. */
    bool has_host;
    fc_http1_field fields[];
} upstream_request;

/* Run the request filters and set ex->request, unless that is set already. */
request_phase exchange_prepare;
/* Replace ex->request with a copy of `m`. Returns false after responding with an error. */
bool exchange_set_request(fc_exchange *ex, const message *m);
/* Return a copy of `m` with one reference, or NULL if it is too large or memory is short. */
upstream_request *upstream_request_new(const fc_exchange *ex, const message *m);
/* Return an editable copy of `request` in the proxy's scratch space. */
message *exchange_edit_request(const fc_exchange *ex, const upstream_request *request);
/* Queue ex->request on the leased connection. Returns 0 or -errno. */
int exchange_write_request(fc_exchange *ex);

static inline upstream_request *upstream_request_ref(upstream_request *request)
{
    fc_buf_ref(request->mem);
    return request;
}

static inline void upstream_request_clear(upstream_request **request)
{
    if (*request)
        fc_buf_unref((*request)->mem);
    *request = NULL;
}

/* --- forward.c ---------------------------------------------------------------------------------------------------- */

/* The last request phase: send ex->request to the route's upstream. */
request_phase exchange_connect;
/* Send ex->request outside the request phases, subject to the upstream's concurrency limit. */
void exchange_send_upstream(fc_exchange *ex);
void exchange_acquire(fc_exchange *ex, bool fresh);
void exchange_on_ready(fc_lease *lease);
void exchange_on_lease_failed(fc_lease *lease, fc_lease_failure why);
/* Write the queued request bytes now, or after the current batch of I/O events. */
void exchange_flush_request(fc_exchange *ex);
void exchange_flush_request_later(fc_exchange *ex);
#define GRPC_PERMIT_MS 1000u
/* Return whether this gRPC call has no first-byte timeout but holds an adaptive concurrency permit. It gives up the
 * permit after GRPC_PERMIT_MS, because servers send the headers of a quiet stream only with its first message. */
static inline bool exchange_permit_expires(const fc_exchange *ex)
{
    return ex->grpc.streaming && !ex->route->grpc.first_byte_ms && ex->upstream.admitted_ns;
}
static inline uint32_t exchange_first_byte_ms(const fc_exchange *ex)
{
    if (!ex->grpc.streaming)
        return ex->route->first_byte_ms;
    return exchange_permit_expires(ex) ? GRPC_PERMIT_MS : ex->route->grpc.first_byte_ms;
}
static inline uint32_t exchange_between_bytes_ms(const fc_exchange *ex)
{
    if (ex->grpc.streaming)
        return ex->route->grpc.between_bytes_ms;
    return ex->input.is_stream ? ex->route->stream_idle_ms : ex->route->between_bytes_ms;
}
/* Let TCP keepalive detect a vanished client or upstream, because no timeout may end a quiet exchange. */
void exchange_watch_peers(fc_exchange *ex);
/* Restart the upstream timeout that applies in the current state. */
void exchange_restart_timeout(fc_exchange *ex);
/* Set the upstream connection to time out after `in_ms`. 0 disables the timeout. */
void exchange_set_timeout(fc_exchange *ex, uint32_t in_ms);

/* --- upload.c and upload_buffer.c --------------------------------------------------------------------------------- */

void exchange_on_body(fc_http_req *req, fc_buf *buf, const char *p, size_t n);
void exchange_on_body_end(fc_http_req *req, const char *base, const fc_http1_head *trailers);
/* Buffer request body bytes, or queue them for the upstream and the tee. Returns 0, -ENOMEM or -ENOSPC. */
int exchange_put_body(fc_exchange *ex, fc_buf *buf, const char *p, size_t n);
/* Finish the request body. `trailers` may be NULL. */
void exchange_put_body_end(fc_exchange *ex, const char *base, const fc_http1_head *trailers);
/* Return whether the rest of the request body has no destination, because the upstream connection is gone. */
static inline bool exchange_discards_body(const fc_exchange *ex)
{
    return ex->state != EX_BUFFER && (!ex->upstream.lease.conn || ex->upstream.write_failed);
}
/* Continue reading the request body, once its destination has space again. */
void exchange_resume_body(fc_exchange *ex);
/* Queue the part of a streamed body that an earlier attempt took from the client. Returns 0 or -errno. */
int exchange_replay_body(fc_exchange *ex);
/* Forward the client's half-close once all queued tunnel data has been sent. */
void exchange_pass_fin(fc_exchange *ex);

/* Return whether this is a gRPC call to an upstream that is declared to serve gRPC, so that it must be streamed. */
static inline bool exchange_is_duplex(const fc_exchange *ex) { return ex->grpc.is_call && ex->route->grpc.enabled; }
/* Create ex->upload.spool. Returns false if allocation fails. */
bool exchange_open_body(fc_exchange *ex, spool_kind kind);
/* Receive the whole request body before the next phase, unless it must be streamed. */
request_phase exchange_buffer_request;
/* Let `subrequest` send the buffered body of `ex` too. */
void exchange_share_body(fc_exchange *subrequest, fc_exchange *ex);
/* Append to the request body, and pause the client if the spool is full. Returns 0, -ENOMEM or -ENOSPC. */
int exchange_buffer_body(fc_exchange *ex, fc_buf *buf, const char *p, size_t n);
/* End the exchange after exchange_put_body has returned the error `rc`. */
void exchange_fail_body(fc_exchange *ex, int rc);
/* Mark ex->upload.spool as the complete body, which has no trailers. Returns false after responding with an error. */
bool exchange_seal_body(fc_exchange *ex);
/* Send as much of the complete body as the upstream connection accepts, if there is one. */
void exchange_send_buffered_body(fc_exchange *ex);

/* --- trailers.c --------------------------------------------------------------------------------------------------- */

/* Queue the last chunk and the trailers that may be forwarded. `trailers` may be NULL. Returns 0 or -errno. */
int exchange_put_last_chunk(fc_exchange *ex, fc_outq *to, bool is_request, const char *base,
                            const fc_http1_head *trailers);

/* --- admission.c -------------------------------------------------------------------------------------------------- */

/* Acquire a permit if the upstream has an adaptive concurrency limit, or respond with 503. */
request_phase exchange_admit;
/* Release the request's permit, if it holds one. */
void exchange_admit_end(fc_exchange *ex);
/* Start measuring latency at the end of a streamed upload, during which the request held no permit. */
void exchange_readmit(fc_exchange *ex);

/* --- outcome.c ---------------------------------------------------------------------------------------------------- */

/* Return whether the upstream caused `problem`, rather than the client or the gateway. */
bool exchange_upstream_at_fault(fc_exchange *ex, enum problem problem);
/* Record a failed attempt if the upstream caused `problem`, and return whether it did. */
bool exchange_report_error(fc_exchange *ex, enum problem problem);
/* Count the current attempt among the upstream's responses, with the status of its response. */
void exchange_count_response(fc_exchange *ex, uint32_t status);
/* Count the current attempt with the gateway's `status`, if there is one that still waits for a response. */
void exchange_count_no_response(fc_exchange *ex, uint32_t status);
/* Report the response status to the upstream's health tracking, and set ex->upstream.latency_ns. Returns false, and
 * reports nothing, if the client may have caused the status, for example by an unfinished upload. */
bool exchange_report_status(fc_exchange *ex, uint32_t status);
/* Set ex->upstream.latency_ns for the head of a gRPC response, whose outcome depends on its grpc-status. */
void exchange_report_grpc_head(fc_exchange *ex);
/* Report the outcome of a gRPC call. Returns false, and reports nothing, for a failure after the client's deadline. */
bool exchange_report_grpc_outcome(fc_exchange *ex, fc_outcome outcome);

/* --- retry.c ------------------------------------------------------------------------------------------------------ */

/* Copy the bytes of a streamed request body to ex->upload.spool if they may be sent again. */
void exchange_retry_save_body(fc_exchange *ex, const char *p, size_t n);
/* Return whether the request's method or its route allows it to be sent twice. */
bool exchange_is_repeatable(const fc_exchange *ex);
/* These functions retry the request, if allowed, after the upstream connection was lost or timed out. A result of true
 * means that the retry has taken over, and the caller must not use `ex` again. */
bool exchange_retry_lost(fc_exchange *ex);
bool exchange_retry_timeout(fc_exchange *ex);
/* Likewise after a Trailers-Only response with the gRPC status UNAVAILABLE. */
bool exchange_retry_unavailable(fc_exchange *ex);
/* Record the response status, and retry if the policy allows it. `reusable` is whether the connection can be pooled. If
 * this returns true, the caller must not use `ex` again. */
bool exchange_retry_status(fc_exchange *ex, uint32_t status, bool reusable);

/* --- grpc.c ------------------------------------------------------------------------------------------------------- */

/* Return whether the request is a gRPC call over HTTP/2. */
bool exchange_is_grpc(const fc_http_req *req);
/* Return the request's grpc-timeout header in milliseconds, or 0 if it is absent or invalid. */
uint32_t exchange_grpc_timeout(const fc_http_req *req);
/* Add the grpc-status and grpc-message headers for `problem`. */
void exchange_add_grpc_status(fc_exchange *ex, enum problem problem, const char *detail, message *m);
/* Handle the upstream's final response head in place of exchange_retry_status, with the same result. This and the
 * following functions REQUIRE ex->grpc.is_call. */
bool exchange_grpc_on_reply(fc_exchange *ex, const char *base, const fc_http1_head *head);
void exchange_grpc_on_trailers(fc_exchange *ex, const char *base, const fc_http1_head *trailers);
/* Settle ex->grpc.status for a finished call, and count it. */
void exchange_grpc_end(fc_exchange *ex);
/* Return whether the call ended with a status that OpenTelemetry classifies as a server error. */
bool exchange_grpc_failed(const fc_exchange *ex);
/* End a partially sent gRPC response with error trailers. Returns false if trailers cannot be sent. */
bool exchange_grpc_abort(fc_exchange *ex, enum problem problem);

/* --- relay.c ------------------------------------------------------------------------------------------------------ */

extern const fc_lease_ops exchange_lease_ops;
/* Record the status and the latency of the final response. An upstream phase that replaces it calls this too. */
void exchange_accept_response(fc_exchange *ex, const upstream_response *received);
/* Release the upstream connection, if any, without reading the rest of its response. */
void exchange_discard_response(fc_exchange *ex, bool reusable);
void exchange_drop_input(fc_exchange *ex);
/* Let a response filter wait: stop reading the upstream's response, and stop its timeout. */
void exchange_hold_response(fc_exchange *ex, exchange_context *owner);
/* Pass the body of a held response to the body filters. */
void exchange_relay_body(fc_exchange *ex);
