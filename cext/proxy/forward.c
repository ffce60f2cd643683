/* Request forwarding: acquires an upstream connection, sends the head and body, and handles connection failures. */
#include <errno.h>

#include "exchange.h"
#include "proxy/auth/access_control.h"
#include "proxy/transform/content_coding.h"

static int replay_body(fc_exchange *ex, fc_conn *to);

void exchange_set_timeout(fc_exchange *ex, uint32_t in_ms)
{
    ex->timeout_ms = in_ms;
    fc_conn_deadline(exchange_upstream(ex), in_ms ? fc_loop_now_ms(exchange_loop(ex)) + in_ms : 0);
}

void exchange_restart_timeout(fc_exchange *ex)
{
    if (ex->state == EX_TUNNEL)
        exchange_set_timeout(ex, ex->route->tunnel_idle_ms);
    else if (ex->state == EX_AWAIT && ex->request_done)
        exchange_set_timeout(ex, exchange_first_byte_ms(ex));
    else
        exchange_set_timeout(ex, exchange_between_bytes_ms(ex));
}

/* Select the timeouts for an attempt. If it may be quiet indefinitely, TCP keepalive detects a vanished peer. */
static void select_timeouts(fc_exchange *ex)
{
    ex->grpc_timeouts = ex->req->no_body_timeout = exchange_is_duplex(ex);
    if (FC_UNLIKELY(ex->grpc || !ex->route->first_byte_ms || !ex->route->between_bytes_ms)) {
        fc_conn_keepalive(fc_h2_underlying(&ex->req->conn->conn));
        fc_conn_keepalive(fc_h2_underlying(exchange_upstream(ex)));
    }
}

/* --- flushing ----------------------------------------------------------------------------------------------------- */

static void flush_request(fc_exchange *ex)
{
    if (ex->write_failed)
        return;
    int rc = fc_conn_flush(exchange_upstream(ex));
    if (rc < 0)
        exchange_lease_ops.broken(&ex->lease, rc);
}

void exchange_on_flush(fc_loop *loop, fc_task *task)
{
    (void)loop;
    fc_exchange *ex = FC_CONTAINER_OF(task, fc_exchange, flush);
    fc_buf *held = ex->req_mem;
    if (!ex->finished && ex->lease.conn && ex->state != EX_LEASE)
        flush_request(ex);
    fc_buf_unref(held);
}

/* Defer the flush to the end of the event batch, so that the head and body share one system call. The task is stored in
 * the request's memory, so hold a reference until it runs. */
static void flush_later(fc_exchange *ex)
{
    if (ex->flush.queued)
        return;
    ex->req_mem = fc_buf_ref(ex->req->mem);
    fc_loop_later(exchange_loop(ex), &ex->flush);
}

/* Flush the full output queue to the upstream, and stop reading from the client if it is still full. The flush must
 * come first: the `drain` callback that resumes reading fires only after a write has blocked. */
static void flush_or_pause(fc_exchange *ex)
{
    flush_request(ex);
    if (ex->finished || !ex->lease.conn || !fc_conn_full(exchange_upstream(ex)))
        return;
    if (ex->state == EX_AWAIT)
        fc_lease_resume(&ex->lease);
    fc_http_pause(ex->req);
}

/* --- the lease ---------------------------------------------------------------------------------------------------- */

void exchange_acquire(fc_exchange *ex, bool fresh)
{
    ex->state = EX_LEASE;
    if (!ex->sends)
        fc_upstream_count_request(ex->route->upstream);
    if (!ex->req->body_done)
        fc_http_pause(ex->req); /* Do not read the body until there is an upstream connection. */
    ex->lease.header_list_size = exchange_header_list_size(ex);
    ex->lease.may_have_trailers = ex->request_chunked && !ex->grpc;
    ex->lease.extra_among = ex->req->conn->extra_stream ? (uint32_t)ex->req->server->stats.open : 0;
    fc_upstream_acquire(ex->route->upstream, &ex->lease, &exchange_lease_ops, ex->hash, fresh);
}

void exchange_on_ready(fc_lease *lease)
{
    fc_exchange *ex = exchange_of_lease(lease);
    fc_http_req *req = ex->req;
    fc_proxy *proxy = proxy_of(req);
    fc_upconn *c = lease->conn;
    count(proxy, fc_upconn_reused(c) ? FC_CELL_REUSES : FC_CELL_CONNECTS, 1);
    ex->leased_ns = proxy->server.loop->now_ns;
    ex->state = EX_AWAIT;
    ex->write_failed = false;
    ex->sends++;
    select_timeouts(ex);
    if (!exchange_finalize_request(ex) ||
        fc_conn_write(&c->conn, ex->head_out, ex->head_out->data, ex->head_out->used) < 0 ||
        (ex->body && !ex->body_buffered && replay_body(ex, &c->conn) < 0)) {
        exchange_fail(ex, PROBLEM_OVERLOADED, "the request headers do not fit in the forwarding buffer", NULL);
        return;
    }
    c->conn.out.account = fc_http_account(req);
    if (ex->body_buffered) {
        ex->request_done = false;
        spool_rewind(ex->body);
        exchange_send_buffered_body(ex);
    } else if (ex->request_done) {
        exchange_set_timeout(ex, exchange_first_byte_ms(ex));
        flush_request(ex);
    } else {
        exchange_set_timeout(ex, exchange_between_bytes_ms(ex));
        fc_lease_suspend(lease);
        if (ex->admitted_ns) /* A stalled upload must not hold a permit. */
            exchange_admit_end(ex);
        flush_later(ex);
        fc_http_resume(req);
    }
}

/* Respond with 503, and set Retry-After to the time until the breaker admits requests again. */
static void fail_breaker_open(fc_exchange *ex)
{
    char line[40];
    fc_text out = fc_text_at(line, sizeof line - 1);
    uint64_t wait_ms = fc_upstream_wait_ms(ex->route->upstream);
    put_number_header(&out, "Retry-After: ", wait_ms ? (wait_ms + 999) / 1000 : 1);
    *out.p = 0;
    exchange_fail(ex, PROBLEM_BREAKER_OPEN, "the upstream's circuit breaker is open after repeated failures", line);
}

static void fail_unreachable(fc_exchange *ex)
{
    char detail[160];
    fc_text out = fc_text_at(detail, sizeof detail - 1);
    FC_TEXT_LIT(&out, "could not connect to any upstream endpoint");
    if (ex->lease.handshake_error) {
        FC_TEXT_LIT(&out, ": handshake failed: ");
        fc_text_put(&out, ex->lease.handshake_error, strlen(ex->lease.handshake_error));
    }
    *out.p = 0;
    exchange_fail(ex, PROBLEM_CONNECT_FAILED, out.overflow ? "the handshake with the upstream failed" : detail, NULL);
}

void exchange_on_lease_failed(fc_lease *lease, fc_lease_failure why)
{
    fc_exchange *ex = exchange_of_lease(lease);
    switch (why) {
    case FC_LEASE_NO_ENDPOINT:
        exchange_fail(ex, PROBLEM_NO_TARGET, "the upstream has no resolved target with a nonzero weight",
                      "Retry-After: 1\r\n");
        return;
    case FC_LEASE_UNHEALTHY:
        exchange_fail(ex, PROBLEM_NO_HEALTHY_TARGET, "the upstream has no healthy target", "Retry-After: 1\r\n");
        return;
    case FC_LEASE_BREAKER_OPEN:
        fail_breaker_open(ex);
        return;
    case FC_LEASE_UNREACHABLE:
        fail_unreachable(ex);
        return;
    case FC_LEASE_BUSY:
        exchange_fail(ex, PROBLEM_OVERLOADED, "no upstream connection is available and the request could not be queued",
                      "Retry-After: 1\r\n");
        return;
    case FC_LEASE_TIMEOUT:
        exchange_fail(ex, PROBLEM_CONNECT_TIMEOUT, "timed out waiting for an upstream connection", NULL);
        return;
    }
}

/* --- the body ----------------------------------------------------------------------------------------------------- */

/* Queue chunked-encoding syntax, such as a chunk-size line, in `to`. These short strings are packed into
 * the buffer ex->framing, so that each does not need its own allocation. */
static int put_framing(fc_exchange *ex, fc_outq *to, const char *p, size_t n)
{
    return fc_outq_push_small(to, exchange_loop(ex)->bufs, &ex->framing, p, n);
}

static int frame_body(fc_exchange *ex, fc_conn *to, fc_buf *buf, const char *p, size_t n)
{
    if (!ex->request_chunked)
        return fc_conn_write(to, buf, p, n);
    char head[FC_CHUNK_HEAD_MAX];
    int rc = put_framing(ex, &to->out, head, fc_chunk_head(head, n));
    if (rc == 0)
        rc = fc_conn_write(to, buf, p, n);
    return rc < 0 ? rc : fc_conn_write(to, NULL, "\r\n", 2);
}

/* Queue the part of the body that an earlier attempt took from the client. */
static int replay_body(fc_exchange *ex, fc_conn *to)
{
    int rc = 0;
    fc_seg seg;
    spool_rewind(ex->body);
    while (rc == 0 && (rc = spool_read(ex->body, &seg)) > 0) {
        rc = frame_body(ex, to, seg.buf, seg.p, seg.n);
        fc_buf_unref(seg.buf);
    }
    return rc == 0 && ex->request_done && ex->request_chunked ? exchange_put_last_chunk(ex, &to->out, NULL, NULL) : rc;
}

void exchange_resume_body(fc_exchange *ex)
{
    if (ex->request_decoder)
        exchange_decode_request_drained(ex);
    else
        fc_http_resume(ex->req);
}

int exchange_put_body(fc_exchange *ex, fc_buf *buf, const char *p, size_t n)
{
    if (ex->state == EX_BUFFER)
        return exchange_buffer_body(ex, buf, p, n);
    if (n && ex->mirror)
        exchange_mirror_body(ex, buf, p, n);
    fc_conn *to = exchange_upstream(ex);
    if (n && frame_body(ex, to, buf, p, n) < 0)
        return -ENOMEM;
    if (ex->state == EX_AWAIT)
        exchange_set_timeout(ex, exchange_between_bytes_ms(ex));
    if (fc_conn_full(to))
        flush_or_pause(ex);
    else
        flush_later(ex);
    return 0;
}

static void pass_tunnel(fc_exchange *ex, fc_buf *buf, const char *p, size_t n)
{
    fc_conn *to = exchange_upstream(ex);
    if (fc_conn_write(to, buf, p, n) < 0) {
        exchange_abort(ex);
        return;
    }
    exchange_set_timeout(ex, ex->route->tunnel_idle_ms);
    if (fc_conn_full(to))
        flush_or_pause(ex);
    else
        flush_later(ex);
}

void exchange_on_body(fc_http_req *req, fc_buf *buf, const char *p, size_t n)
{
    fc_exchange *ex = exchange_of(req);
    if (ex->hook_buffering && !ex->hook->response) {
        int rc = exchange_hook_body(ex, p, n);
        if (rc == -ENOMEM)
            exchange_fail_no_buffers(ex);
        else if (rc < 0)
            proxy_send_error(ex, PROBLEM_BODY_TOO_LARGE,
                             "the request body exceeds the size limit of the route's request hook", NULL);
        return;
    }
    /* Save the body for a possible retry even if writing to the upstream has failed. Whether to retry is decided later,
     * when reading from the upstream fails too. */
    if (ex->lease.conn)
        exchange_retry_save_body(ex, p, n);
    /* The upstream cannot receive the rest of the body, but the mirror may still need it. */
    if (exchange_discards_body(ex)) {
        if (ex->mirror && ex->request_decoder)
            exchange_mirror_detach(ex);
        else if (ex->mirror)
            exchange_mirror_body(ex, buf, p, n);
        return;
    }
    if (ex->state == EX_TUNNEL) {
        pass_tunnel(ex, buf, p, n);
        return;
    }
    uint64_t max = ex->route->body_bytes_max;
    if (max && req->body_in > max && !(ex->grpc_timeouts && ex->route->grpc.unlimited_body)) {
        exchange_fail_body_limit(ex);
        return;
    }
    int rc;
    if (ex->request_decoder)
        exchange_decode_request(ex, buf, p, n);
    else if ((rc = exchange_put_body(ex, buf, p, n)) < 0)
        exchange_fail_body(ex, rc);
}

/* Return false for framing, routing and authentication fields, which must not be smuggled in as trailers (RFC 9110
 * 6.5.1). */
static bool trailer_allowed(uint32_t id)
{
    switch (id) {
    case FC_FIELD_HOST:
    case FC_FIELD_CONTENT_LENGTH:
    case FC_FIELD_TRANSFER_ENCODING:
    case FC_FIELD_CONNECTION:
    case FC_FIELD_KEEP_ALIVE:
    case FC_FIELD_PROXY_CONNECTION:
    case FC_FIELD_TE:
    case FC_FIELD_TRAILER:
    case FC_FIELD_UPGRADE:
    case FC_FIELD_EXPECT:
    case FC_FIELD_MAX_FORWARDS:
    case FC_FIELD_AUTHORIZATION:
    case FC_FIELD_PROXY_AUTHORIZATION:
    case FC_FIELD_PROXY_AUTHENTICATE:
    case FC_FIELD_COOKIE:
    case FC_FIELD_FORWARDED:
    case FC_FIELD_X_FORWARDED_FOR:
    case FC_FIELD_X_FORWARDED_HOST:
    case FC_FIELD_X_FORWARDED_PROTO:
    case FC_FIELD_X_FORWARDED_PORT:
    case FC_FIELD_X_REAL_IP:
    case FC_FIELD_CONTENT_TYPE:
        return false;
    default:
        return true;
    }
}

/* Return whether to forward a request trailer. Some servers, such as uvicorn, merge trailers into the headers, so a
 * trailer must pass the same filters as a header. It is also dropped if a route condition or a request hook might have
 * checked that name, because those checks ran before the trailers arrived. */
static bool forwards_request_trailer(const fc_exchange *ex, fc_http_field id, fc_slice name)
{
    const fc_route_hooks *hooks = ex->route->hooks;
    if ((hooks && hooks->request >= 0) || fc_router_tested_has(&ex->tested_headers, name) ||
        fc_header_name_overrides_method(name))
        return false;
    return exchange_forwards_header(ex, id, name) && exchange_request_header_action(ex->route, name) == FC_ACTION_KEEP;
}

/* Return whether to forward a response trailer, which is dropped if the route removes or replaces such a header. */
static bool forwards_response_trailer(const fc_exchange *ex, fc_slice name)
{
    uint64_t seen = 0;
    fc_slice renamed;
    return !ex->route->reply_edits || exchange_edit(ex->route->reply_edits, name, &seen, &renamed) != FC_ACTION_DROP;
}

int exchange_put_last_chunk(fc_exchange *ex, fc_outq *to, const char *base, const fc_http1_head *trailers)
{
    bool to_upstream = ex->lease.conn && to == &exchange_upstream(ex)->out;
    fc_bufpool *pool = exchange_loop(ex)->bufs;
    int rc = put_framing(ex, to, "0\r\n", 3);
    for (uint32_t i = 0; rc == 0 && trailers && i < trailers->fields_len; i++) {
        const fc_http1_field *f = &trailers->fields[i];
        fc_slice name = {base + f->name.off, f->name.len};
        if (!trailer_allowed(f->id) || exchange_is_restricted_header(f->id, name) ||
            exchange_is_identity_header(ex->table, name) ||
            !(to_upstream ? forwards_request_trailer(ex, f->id, name) : forwards_response_trailer(ex, name)))
            continue;
        if ((rc = fc_outq_push_copy(to, pool, name.p, name.n)) == 0 && (rc = put_framing(ex, to, ": ", 2)) == 0 &&
            (rc = fc_outq_push_copy(to, pool, base + f->value.off, f->value.len)) == 0)
            rc = put_framing(ex, to, "\r\n", 2);
    }
    return rc < 0 ? rc : put_framing(ex, to, "\r\n", 2);
}

/* Forward the client's half-close once all queued tunnel data has been sent. */
void exchange_pass_fin(fc_exchange *ex)
{
    fc_conn *to = exchange_upstream(ex);
    if (ex->state == EX_TUNNEL && ex->client_fin && !ex->write_failed && !to->out.len)
        fc_conn_shutdown_write(to);
}

void exchange_on_body_end(fc_http_req *req, const char *base, const fc_http1_head *trailers)
{
    fc_exchange *ex = exchange_of(req);
    if (ex->state == EX_TUNNEL) {
        ex->client_fin = true;
        flush_request(ex);
        if (!ex->finished)
            exchange_pass_fin(ex);
        return;
    }
    if (ex->request_done)
        return;
    if (ex->request_decoder)
        exchange_decode_request_end(ex);
    else
        exchange_put_body_end(ex, base, trailers);
}

void exchange_put_body_end(fc_exchange *ex, const char *base, const fc_http1_head *trailers)
{
    ex->request_done = true;
    if (ex->state == EX_BUFFER) { /* Trailers are dropped, because the body is sent with Content-Length. */
        if (exchange_seal_body(ex))
            exchange_send_upstream(ex);
        return;
    }
    if (ex->state == EX_AWAIT && ex->route->upstream->adaptive)
        exchange_readmit(ex);
    if (ex->hook_buffering && !ex->hook->response) { /* Trailers are dropped when a hook buffers the body. */
        exchange_hook_body_end(ex);
        return;
    }
    if (ex->mirror)
        exchange_mirror_body_end(ex);
    if (!ex->lease.conn)
        return;
    /* Drop request trailers: gRPC defines none, and they could break an upstream connection that other calls share. */
    if (ex->grpc)
        trailers = NULL;
    if (ex->request_chunked) {
        ex->body_lost |= trailers != NULL;
        exchange_retry_save_body(ex, NULL, 0);
    }
    if (ex->write_failed)
        return;
    if (ex->request_chunked && exchange_put_last_chunk(ex, &exchange_upstream(ex)->out, base, trailers) < 0) {
        exchange_fail_no_buffers(ex);
        return;
    }
    if (ex->state == EX_AWAIT) {
        exchange_set_timeout(ex, exchange_first_byte_ms(ex));
        fc_lease_resume(&ex->lease);
    }
    flush_request(ex);
}

/* --- when the connection is lost ---------------------------------------------------------------------------------- */

void exchange_on_upstream_closed(fc_exchange *ex, bool clean_end)
{
    if (clean_end && ex->hook_buffering && ex->state == EX_RELAY && ex->reply_framing == FC_BODY_CLOSE) {
        exchange_hook_body_end(ex);
        return;
    }
    if (ex->state == EX_TUNNEL || (clean_end && ex->state == EX_RELAY && ex->reply_framing == FC_BODY_CLOSE)) {
        if (ex->encoder ? exchange_end_encoded(ex) < 0
                        : ex->reply_chunked && exchange_send(ex, NULL, "0\r\n\r\n", 5) < 0) {
            exchange_abort(ex);
            return;
        }
        exchange_complete(ex);
        return;
    }
    if (exchange_retry_lost(ex))
        return;
    exchange_fail(ex, PROBLEM_UPSTREAM_CLOSED, "the upstream closed the connection before its response was complete",
                  NULL);
}
