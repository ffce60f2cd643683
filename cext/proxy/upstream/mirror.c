/* Request mirroring: sends a copy of a request to another upstream and discards the response.
 *
 * A mirrored request shares the head and body buffers by reference, but has its own connection and timeouts. It never
 * slows down the original exchange: it is dropped if it cannot keep up with the client, or if the exchange ends before
 * the request is complete. Otherwise it may outlive the exchange, so it holds a reference to the route table. */
#include <errno.h>
#include <stdlib.h>

#include "fc/ds/list.h"
#include "proxy/exchange.h"

#define RESPONSE_FIELDS_MAX 256
#define READS_PER_ITERATION 4

typedef struct exchange_mirror {
    fc_lease lease;
    fc_proxy *proxy;
    struct exchange_mirror *next, **link;
    fc_exchange *ex;       /* NULL once the original exchange has ended. */
    fc_route_table *table; /* Reference that keeps the route table, and thus `route`, alive. */
    const fc_route *route; /* The mirror's route. */
    fc_buf *head;          /* The request head, shared with the original exchange. */
    uint32_t head_len;
    bool needs_host; /* The request head still needs a Host header, which depends on the endpoint that is selected. */
    bool chunked, ready, request_done, response_started;
    uint8_t method;
    fc_buf *framing;    /* Buffer for chunk headers. */
    fc_outq pending;    /* Body bytes queued until the connection is ready. */
    spool_reader *body; /* The buffered request body until it has been sent, or NULL. */
    fc_buf *in;         /* Unparsed response bytes. */
    uint32_t last_len;
    uint8_t framing_in;
    bool reusable;
    uint64_t left;
    fc_chunked chunks;
    uint64_t leased_ns, first_byte_ns;
} mirror;

static mirror *mirror_of(fc_lease *lease) { return FC_CONTAINER_OF(lease, mirror, lease); }

static void set_timeout(mirror *m, uint32_t in_ms)
{
    fc_conn *c = &m->lease.conn->conn;
    fc_conn_deadline(c, in_ms ? fc_loop_now_ms(c->loop) + in_ms : 0);
}

/* Unlink and free the mirror. REQUIRES: its lease has been released. */
static void free_mirror(mirror *m)
{
    if (m->ex)
        m->ex->mirror = NULL;
    FC_LIST_REMOVE(m);
    m->proxy->mirrors_len--;
    fc_outq_clear(&m->pending);
    if (m->body)
        spool_close(&m->body);
    fc_buf_unref(m->head);
    fc_buf_clear(&m->framing);
    fc_buf_clear(&m->in);
    fc_route_table_unref(m->table);
    free(m);
}

static void drop(mirror *m)
{
    count(m->proxy, FC_CELL_MIRRORS_DROPPED, 1);
    fc_lease_cancel(&m->lease);
    free_mirror(m);
}

static void fail(mirror *m)
{
    count(m->proxy, FC_CELL_MIRRORS_FAILED, 1);
    if (m->lease.conn) {
        /* Count the failure against the mirror upstream's health only if the whole request was sent, and the failure is
         * not an HTTP/2 rejection of this particular request. */
        bool at_fault = m->request_done && !fc_h2_rejected(&m->lease.conn->conn);
        if (at_fault)
            fc_lease_record(&m->lease, FC_OUTCOME_FAILURE);
        fc_lease_release(&m->lease, false, 0, at_fault);
    }
    free_mirror(m);
}

static void fail_closed(mirror *m)
{
    if (m->request_done)
        fc_lease_report_close(&m->lease);
    fail(m);
}

/* --- towards the target ------------------------------------------------------------------------------------------- */

static fc_outq *queue(mirror *m) { return m->ready ? &m->lease.conn->conn.out : &m->pending; }

static int put_copy(mirror *m, const char *p, size_t n)
{
    return fc_outq_push_small(queue(m), m->proxy->server.loop->bufs, &m->framing, p, n);
}

/* Flush the queued request bytes. Returns false if the mirror has been freed. */
static bool flush(mirror *m)
{
    if (m->ready && fc_conn_flush(&m->lease.conn->conn) < 0) {
        fail_closed(m);
        return false;
    }
    if (queue(m)->bytes >= m->route->upstream->settings.out_high && !m->request_done) {
        drop(m);
        return false;
    }
    return true;
}

static void end_request(mirror *m)
{
    m->request_done = true;
    if (m->chunked && fc_outq_push(queue(m), NULL, "0\r\n\r\n", 5) < 0) {
        drop(m);
        return;
    }
    if (!flush(m) || !m->ready)
        return;
    set_timeout(m, m->route->first_byte_ms);
    fc_lease_resume(&m->lease);
    if (!m->response_started)
        m->leased_ns = m->lease.started_ns;
}

static void send_buffered_body(void *owner)
{
    mirror *m = owner;
    if (!m->ready || !m->body)
        return;
    int rc = spool_send(m->body, &m->lease.conn->conn);
    if (rc == -EPIPE) {
        fail_closed(m);
    } else if (rc < 0) {
        drop(m);
    } else if (spool_unread(m->body)) {
        set_timeout(m, m->route->first_byte_ms);
    } else {
        spool_close(&m->body);
        end_request(m);
    }
}

static int put_host(mirror *m)
{
    const char *host = m->lease.conn->endpoint->spec.host;
    int rc = put_copy(m, "Host: ", 6);
    if (rc == 0 && (rc = put_copy(m, host, strlen(host))) == 0)
        rc = put_copy(m, "\r\n\r\n", 4);
    return rc;
}

static void on_ready(fc_lease *lease)
{
    mirror *m = mirror_of(lease);
    fc_conn *c = &lease->conn->conn;
    m->ready = true;
    m->leased_ns = c->loop->now_ns;
    int rc = fc_conn_write(c, m->head, m->head->data, m->head_len);
    if (rc == 0 && m->needs_host)
        rc = put_host(m);
    if (rc == 0)
        rc = fc_outq_move(&m->pending, &c->out, m->pending.bytes);
    if (rc < 0) {
        drop(m);
        return;
    }
    if (!m->request_done)
        fc_lease_suspend(lease);
    set_timeout(m, m->request_done ? m->route->first_byte_ms : 0);
    if (m->body)
        send_buffered_body(m);
    else
        flush(m);
}

static void on_failed(fc_lease *lease, fc_lease_failure why)
{
    if (why == FC_LEASE_BUSY)
        drop(mirror_of(lease));
    else
        fail(mirror_of(lease));
}

void exchange_mirror_body(fc_exchange *ex, fc_buf *buf, const char *p, size_t n)
{
    mirror *m = ex->mirror;
    char head[FC_CHUNK_HEAD_MAX];
    int rc = m->chunked ? put_copy(m, head, fc_chunk_head(head, n)) : 0;
    if (rc == 0)
        rc = fc_outq_push(queue(m), buf, p, n);
    if (rc == 0 && m->chunked)
        rc = fc_outq_push(queue(m), NULL, "\r\n", 2);
    if (rc < 0)
        drop(m);
    else
        flush(m);
}

void exchange_mirror_body_end(fc_exchange *ex)
{
    if (!ex->mirror->request_done)
        end_request(ex->mirror);
}

void exchange_mirror_detach(fc_exchange *ex)
{
    mirror *m = ex->mirror;
    ex->mirror = NULL;
    m->ex = NULL;
    if (!m->request_done && !m->body)
        drop(m);
}

/* --- draining the response, so that the connection can be reused -------------------------------------------------- */

static void complete(mirror *m, bool clean)
{
    count(m->proxy, FC_CELL_MIRRORS_COMPLETED, 1);
    fc_lease_release(&m->lease, clean && m->reusable && m->request_done,
                     m->request_done ? m->first_byte_ns - m->leased_ns : 0, false);
    free_mirror(m);
}

/* Discard response body bytes. Returns false if the mirror has been freed. */
static bool discard_body(mirror *m, const char *p, size_t n)
{
    size_t used;
    fc_slice data;
    switch (m->framing_in) {
    case FC_BODY_LENGTH:
        if (n < m->left) {
            m->left -= n;
            return true;
        }
        complete(m, n == m->left);
        return false;
    case FC_BODY_CHUNKED:
        while (n) {
            fc_chunk got = fc_chunked_next(&m->chunks, p, n, &used, &data);
            p += used, n -= used;
            if (got == FC_CHUNK_ERROR) {
                fail(m);
                return false;
            }
            if (got == FC_CHUNK_LAST) {
                /* Do not reuse the connection if trailers follow. */
                complete(m, n == 2 && p[0] == '\r' && p[1] == '\n');
                return false;
            }
        }
        return true;
    case FC_BODY_CLOSE:
        return true;
    default:
        complete(m, n == 0);
        return false;
    }
}

static bool parse_head(mirror *m)
{
    fc_http1_field fields[RESPONSE_FIELDS_MAX];
    fc_http1_head head = {.fields = fields, .fields_max = RESPONSE_FIELDS_MAX};
    int rc = fc_http1_parse_response(m->in->data, m->in->used, m->last_len, &m->proxy->settings.http.parse,
                                     (fc_http_method)m->method, &head);
    if (rc == FC_HTTP1_PARTIAL) {
        m->last_len = m->in->used;
        return true;
    }
    if (rc < 0 && (head.error == FC_HTTP1_HEAD_TOO_LARGE || head.error == FC_HTTP1_TOO_MANY_FIELDS)) {
        /* Do not count oversized response headers against the target, which may only have echoed the client's
         * values. */
        drop(m);
        return false;
    }
    if (rc < 0 || head.status == 101) {
        fail(m);
        return false;
    }
    m->last_len = 0;
    size_t rest = m->in->used - (size_t)rc;
    if (head.status < 200) {
        memmove(m->in->data, m->in->data + rc, rest);
        m->in->used = (uint32_t)rest;
        return rest == 0 || parse_head(m);
    }
    if (m->request_done)
        fc_lease_record_status(&m->lease, head.status);
    m->first_byte_ns = m->lease.conn->conn.loop->now_ns;
    m->response_started = true;
    m->framing_in = head.framing;
    m->reusable = head.keep_alive && head.framing != FC_BODY_CLOSE;
    m->left = head.content_length;
    if (head.framing == FC_BODY_CHUNKED)
        fc_chunked_init(&m->chunks, m->proxy->settings.http.chunk_ext_max);
    m->in->used = 0;
    return rest || head.framing == FC_BODY_NONE ? discard_body(m, m->in->data + rc, rest) : true;
}

static void on_read(fc_lease *lease)
{
    mirror *m = mirror_of(lease);
    fc_conn *c = &lease->conn->conn;
    for (int i = 0; c->readable; i++) {
        if (i == READS_PER_ITERATION) {
            fc_conn_schedule_read(c);
            return;
        }
        if (!m->in && !(m->in = fc_buf_get(c->loop->bufs, FC_BUF_LARGE))) {
            drop(m);
            return;
        }
        ssize_t n = fc_conn_recv(c, m->in->data + m->in->used, fc_buf_available(m->in));
        if (n == -EAGAIN)
            break;
        if (n == 0 && m->response_started && m->framing_in == FC_BODY_CLOSE) {
            complete(m, false);
            return;
        }
        if (n <= 0) {
            fail_closed(m);
            return;
        }
        set_timeout(m, m->route->between_bytes_ms);
        if (m->response_started) {
            if (!discard_body(m, m->in->data, (size_t)n))
                return;
            continue;
        }
        m->in->used += (uint32_t)n;
        if (!parse_head(m))
            return;
        if (!fc_buf_available(m->in)) {
            fail(m);
            return;
        }
    }
    if (m->in && !m->in->used) /* Do not hold a buffer while the response is idle. */
        fc_buf_clear(&m->in);
}

static void on_drain(fc_lease *lease) { send_buffered_body(mirror_of(lease)); }
static void ignore_event(fc_lease *lease) { (void)lease; }

static void on_timeout(fc_lease *lease)
{
    fc_conn *c = &lease->conn->conn;
    uint64_t at = fc_conn_progress_ms(c) + mirror_of(lease)->route->first_byte_ms;
    if (!mirror_of(lease)->response_started && at > fc_loop_now_ms(c->loop))
        fc_conn_deadline(c, at); /* Extend the timeout, because the upstream is still reading the request. */
    else
        fail(mirror_of(lease));
}

static void on_broken(fc_lease *lease, int err)
{
    (void)err;
    fail_closed(mirror_of(lease));
}

static const fc_lease_ops lease_ops = {
    .ready = on_ready,
    .failed = on_failed,
    .read = on_read,
    .drain = on_drain,
    .sent = ignore_event,
    .timeout = on_timeout,
    .broken = on_broken,
};

/* --- lifecycle ---------------------------------------------------------------------------------------------------- */

void exchange_mirror(fc_exchange *ex, const fc_mirror *spec)
{
    fc_proxy *proxy = proxy_of(ex->req);
    if (ex->upgrade || fc_hash_next(&proxy->random) >> 32 >= spec->share)
        return;
    mirror *m = proxy->mirrors_len < spec->max_concurrent ? calloc(1, sizeof *m) : NULL;
    if (!m) {
        count(proxy, FC_CELL_MIRRORS_DROPPED, 1);
        return;
    }
    fc_outq_init(&m->pending);
    m->proxy = proxy;
    m->ex = ex;
    m->table = ex->table;
    m->table->refs++;
    m->route = spec->route;
    m->head = fc_buf_ref(ex->head_out);
    m->head_len = ex->head_out_len;
    m->needs_host = ex->route->host_mode == FC_HOST_UPSTREAM;
    m->chunked = ex->request_chunked;
    m->lease.header_list_size = exchange_header_list_size(ex);
    m->lease.extra_among = (uint32_t)proxy->server.stats.open;
    m->lease.is_mirror = true;
    m->request_done = ex->request_done && !ex->body_buffered;
    m->method = ex->req->head.method_id;
    FC_LIST_PUSH(&proxy->mirrors, m);
    proxy->mirrors_len++;
    ex->mirror = m;
    count(proxy, FC_CELL_MIRRORS, 1);
    if (ex->body_buffered)
        m->body = spool_share(ex->body, send_buffered_body, m);
    fc_upstream_acquire(m->route->upstream, &m->lease, &lease_ops, ex->hash, false);
}

void exchange_mirrors_end(fc_proxy *proxy)
{
    while (proxy->mirrors)
        drop(proxy->mirrors);
}
