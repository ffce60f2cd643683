/* Internal interface of the HTTP server. */
#pragma once

#include "fc/net/http_server.h"

/* Maximum input to discard during a lingering close, while the client reads the response. */
#define FC_HTTP_LINGER_BYTES (256u * 1024u)
/* Duration of a lingering close. Closing with unread input would send a reset, which can destroy the response in
 * transit (RFC 9112 9.6). The server therefore sends a FIN and discards up to FC_HTTP_LINGER_BYTES first. */
#define FC_HTTP_LINGER_MS 2000
/* How long a proxy discards an upload that it has already responded to, like nginx's lingering_time. Many clients read
 * the response only after they have sent the whole body. */
#define FC_HTTP_UPLOAD_LINGER_MS 30000
/* An unread request body up to this size is discarded, so that the connection can be reused. */
#define FC_HTTP_SKIP_BYTES (64u * 1024u)

static inline uint64_t now_ms(const fc_http_conn *c) { return fc_loop_now_ms(c->conn.loop); }
static inline size_t input_len(const fc_http_conn *c) { return c->in ? c->in->used - c->pos : 0; }
static inline void drop_input(fc_http_conn *c)
{
    fc_buf_clear(&c->in);
    c->pos = 0;
}

static inline void set_body_charge(fc_http_req *req, uint32_t bytes)
{
    fc_budget *memory = fc_bufpool_budget(req->server->loop->bufs);
    fc_budget_release(memory, fc_http_account(req), req->body_charge);
    fc_budget_charge(memory, fc_http_account(req), req->body_charge = bytes);
}

/* Start serving a connected socket. Takes ownership of `fd` on success. */
int fc_http_conn_start(fc_http_server *server, int fd, const fc_addr *peer, const fc_http_listener_settings *listener);
/* Start TLS if the listener uses it, and wait for the first request. */
void fc_http_conn_begin(fc_http_conn *c);
/* Start draining the connection. If it is idle, it closes after drain_idle_ms. */
void fc_http_conn_drain(fc_http_conn *c);
/* Close the connection immediately and call ops->failed for any active request. */
void fc_http_conn_kill(fc_http_conn *c, fc_http_failure why);
/* Fail the request, letting the application send an error response if that is still possible. */
void fc_http_conn_fail(fc_http_conn *c, fc_http_failure why);
/* Stop reading requests and close after the queued responses are sent. A half-closed client may still be reading. */
void fc_http_conn_finish(fc_http_conn *c);
/* Handle an expired idle deadline. If the client was still receiving the last response during the idle period, set a
 * new deadline and return true. */
bool fc_http_conn_extend_idle(fc_http_conn *c, uint32_t idle_ms);
/* Call the server's `stalled` callback, if any, to report a client that timed out without reading its response. */
void fc_http_conn_stalled(fc_http_conn *c);
/* Count a connection or request that is refused because `client` has used up its share. */
void fc_http_server_over_share(fc_http_server *server, fc_addr client);
/* Charge a connection to its peer. Returns false after rejecting it. */
bool fc_http_server_admit(fc_http_conn *c);
void fc_http_conn_close(fc_http_conn *c);
/* Continue with the next request after a response, or close the connection. */
void fc_http_conn_after_response(fc_http_conn *c);
/* Create a connection for a single request, with the peer of `session`. The caller sets its transport and state.
 * Returns NULL if out of memory. */
fc_http_conn *fc_http_conn_new_stream(const fc_http_conn *session);
fc_http_req *fc_http_conn_req_new(fc_http_conn *c);
void fc_http_conn_req_free(fc_http_conn *c);

/* Ensure that the input buffer has space for `want` more bytes. This may move the unprocessed input to another address.
 * Returns false if out of memory. */
bool fc_http_conn_input_reserve(fc_http_conn *c, size_t want);
/* Read into the input buffer. Returns the number of bytes, 0 at EOF, -EAGAIN or another -errno. */
ssize_t fc_http_conn_input_read(fc_http_conn *c);
void fc_http_conn_flush(fc_http_conn *c);
void fc_http_conn_idle(fc_http_conn *c, bool idle);
/* Set the read timeout to expire in `in_ms` milliseconds. 0 clears it. */
void fc_http_conn_read_deadline(fc_http_conn *c, uint32_t in_ms);
void fc_http_conn_body_deadline(fc_http_conn *c);

/* --- http_head.c */
/* Read and dispatch pipelined requests for as long as they complete synchronously. */
void fc_http_conn_read_heads(fc_http_conn *c);
/* Reject a partly received request with 408. */
void fc_http_conn_head_timeout(fc_http_conn *c);

/* --- http_body.c */
void fc_http_conn_read_body(fc_http_conn *c);
void fc_http_conn_read_tunnel(fc_http_conn *c);
void fc_http_conn_read_linger(fc_http_conn *c);

/* --- proxy_header.c */
/* Wait for the PROXY header of a new connection, or close it if the peer is not trusted. */
void fc_http_proxy_header_await(fc_http_conn *c);
void fc_http_proxy_header_read(fc_http_conn *c);
/* Close the connection, and record `reason` for the log. */
void fc_http_proxy_header_reject(fc_http_conn *c, const char *reason);

/* --- http2_session.c */
/* Create a connection for an HTTP/2 stream. Returns 0 or -errno. */
int fc_http_conn_start_stream(fc_http_conn *session, fc_h2_stream *stream);
/* Detect HTTP/2 before the first request; requires settings.h2. Returns 1 if the connection switched to HTTP/2, 0 for
 * HTTP/1, or -EAGAIN if more input is needed. */
int fc_http_session_detect(fc_http_conn *c);
void fc_http_session_read(fc_http_conn *c);
void fc_http_session_timeout(fc_http_conn *c);
void fc_http_session_drain(fc_http_conn *c);

/* Resume accepting or finish draining, as needed, after a connection has closed. */
void fc_http_server_conn_closed(fc_http_server *server, bool stream);
