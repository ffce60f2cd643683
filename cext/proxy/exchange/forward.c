/* Request forwarding: acquires an upstream connection and sends the head. */
#include "forward.h"

void exchange_set_timeout(fc_exchange *ex, uint32_t in_ms)
{
    ex->upstream.timeout_ms = in_ms;
    fc_conn_deadline(exchange_upstream(ex), in_ms ? fc_loop_now_ms(exchange_loop(ex)) + in_ms : 0);
}

void exchange_restart_timeout(fc_exchange *ex)
{
    if (ex->state == EX_TUNNEL)
        exchange_set_timeout(ex, ex->route->tunnel_idle_ms);
    else if (ex->state == EX_AWAIT && ex->upload.done)
        exchange_set_timeout(ex, exchange_first_byte_ms(ex));
    else
        exchange_set_timeout(ex, exchange_between_bytes_ms(ex));
}

void exchange_watch_peers(fc_exchange *ex)
{
    fc_conn_keepalive(fc_h2_underlying(&ex->req->conn->conn));
    fc_conn_keepalive(fc_h2_underlying(exchange_upstream(ex)));
}

/* Select the timeouts for an attempt. */
static void select_timeouts(fc_exchange *ex)
{
    ex->grpc.streaming = ex->req->no_body_timeout = exchange_is_duplex(ex);
    if (FC_UNLIKELY(ex->grpc.is_call || !ex->route->first_byte_ms || !ex->route->between_bytes_ms))
        exchange_watch_peers(ex);
}

/* --- flushing ----------------------------------------------------------------------------------------------------- */

void exchange_flush_request(fc_exchange *ex)
{
    if (ex->upstream.write_failed)
        return;
    int rc = fc_conn_flush(exchange_upstream(ex));
    if (rc < 0)
        exchange_lease_ops.broken(&ex->upstream.lease, rc);
}

static void on_flush(fc_loop *loop, fc_task *task)
{
    fc_exchange *ex = FC_CONTAINER_OF(task, fc_exchange, upstream.flush);
    fc_buf *held = ex->upstream.req_mem;
    if (!ex->finished && ex->upstream.lease.conn && ex->state != EX_LEASE)
        exchange_flush_request(ex);
    fc_buf_unref(held);
}

/* Defer the flush to the end of the event batch, so that the head and body share one system call. The task is stored in
 * the request's memory, so hold a reference until it runs. */
void exchange_flush_request_later(fc_exchange *ex)
{
    if (ex->upstream.flush.queued)
        return;
    ex->upstream.flush.fn = on_flush;
    ex->upstream.req_mem = fc_buf_ref(ex->req->mem);
    fc_loop_later(exchange_loop(ex), &ex->upstream.flush);
}

/* --- the lease ---------------------------------------------------------------------------------------------------- */

void exchange_acquire(fc_exchange *ex, bool fresh)
{
    ex->state = EX_LEASE;
    ex->upstream.counted = false;
    ex->upstream.status = 0;
    if (!ex->upstream.sends)
        fc_upstream_count_request(ex->route->upstream);
    if (!ex->req->body_done)
        fc_http_pause(ex->req); /* Do not read the body until there is an upstream connection. */
    /* HTTP/2 counts 32 bytes per header. Pseudo-headers and framing add up to six. */
    const message *request = &ex->request->message;
    ex->upstream.lease.header_list_size = (uint32_t)fc_text_len(&request->text) + 32 * (request->head.fields_len + 6);
    ex->upstream.lease.may_have_trailers = ex->upload.chunked && !ex->grpc.is_call;
    ex->upstream.lease.is_repeatable = exchange_is_repeatable(ex);
    bool is_extra = ex->req->conn->extra_stream || ex->upstream.lease.is_mirror;
    ex->upstream.lease.extra_among = is_extra ? (uint32_t)ex->req->server->stats.open : 0;
    fc_upstream_acquire(ex->route->upstream, &ex->upstream.lease, &exchange_lease_ops, ex->upstream.hash, fresh);
}

bool exchange_connect(fc_exchange *ex)
{
    exchange_acquire(ex, false);
    return false;
}

void exchange_send_upstream(fc_exchange *ex)
{
    if (exchange_check_client(ex) && exchange_admit(ex))
        exchange_connect(ex);
}

void exchange_on_ready(fc_lease *lease)
{
    fc_exchange *ex = exchange_of_lease(lease);
    fc_http_req *req = ex->req;
    fc_proxy *proxy = proxy_of(req);
    fc_upconn *c = lease->conn;
    count(proxy, fc_upconn_reused(c) ? FC_CELL_REUSES : FC_CELL_CONNECTS, 1);
    ex->upstream.leased_ns = proxy->server.loop->now_ns;
    ex->state = EX_AWAIT;
    ex->upstream.write_failed = false;
    ex->upstream.sends++;
    select_timeouts(ex);
    if (exchange_write_request(ex) < 0 || (ex->upload.spool && !ex->upload.buffered && exchange_replay_body(ex) < 0)) {
        exchange_fail_no_buffers(ex);
        return;
    }
    c->conn.out.account = fc_http_account(req);
    if (ex->upload.buffered) {
        ex->upload.done = false;
        spool_rewind(ex->upload.spool);
        exchange_send_buffered_body(ex);
    } else if (ex->upload.done) {
        exchange_set_timeout(ex, exchange_first_byte_ms(ex));
        exchange_flush_request(ex);
    } else {
        exchange_set_timeout(ex, exchange_between_bytes_ms(ex));
        fc_lease_suspend(lease);
        exchange_admit_end(ex); /* A stalled upload must not hold a permit. */
        exchange_flush_request_later(ex);
        exchange_resume_body(ex);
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
    if (ex->upstream.lease.handshake_error) {
        FC_TEXT_LIT(&out, ": handshake failed: ");
        fc_text_put(&out, ex->upstream.lease.handshake_error, strlen(ex->upstream.lease.handshake_error));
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
