/* Reading of request bodies, trailers and tunnel data, and discarding of input during a lingering close. */
#include <errno.h>

#include "conn_internal.h"

/* Buffers read from one connection before yielding to the others. */
#define READS_PER_EVENT 4

static void body_complete(fc_http_conn *c, const char *base, const fc_http1_head *trailers)
{
    fc_http_req *req = c->req;
    if (!c->extra_stream)
        set_body_charge(req, 0);
    req->body_done = true;
    c->state = FC_HTTP_RESPONSE;
    fc_http_conn_read_deadline(c, 0);
    /* If the application has already finished its response, the request body was read only to be discarded. */
    if (req->ended)
        fc_http_conn_req_free(c), fc_http_conn_after_response(c);
    else
        c->server->ops->body_end(req, base, trailers);
}

static void parse_trailers(fc_http_conn *c)
{
    fc_http1_field fields[32];
    fc_http1_head head = {.fields = fields, .fields_max = FC_ARRAY_LEN(fields)};
    fc_http1_limits limits = c->server->settings.parse;
    limits.head_bytes_max = c->server->settings.trailer_bytes_max;
    const char *base = c->in->data + c->pos;
    size_t len = input_len(c);
    int rc = fc_http1_parse_trailers(base, len, c->last_len, &limits, &head);
    if (rc == FC_HTTP1_PARTIAL) {
        c->last_len = (uint32_t)len;
        return;
    }
    c->last_len = 0;
    if (rc < 0) {
        fc_http_conn_fail(c, FC_HTTP_BODY_MALFORMED);
        return;
    }
    c->pos += (uint32_t)rc;
    body_complete(c, base, head.fields_len ? &head : NULL);
}

static void deliver_body(fc_http_conn *c, const char *p, size_t n)
{
    fc_http_req *req = c->req;
    req->body_in += n;
    if (!req->ended) {
        c->server->ops->body(req, c->in, p, n);
    } else if (req->head.framing == FC_BODY_CHUNKED) {
        if (n > req->body_left) { /* The body is too long to discard. */
            fc_http_conn_req_free(c);
            c->close_after = true;
            c->linger_left = FC_HTTP_LINGER_BYTES;
            c->state = FC_HTTP_RESPONSE;
            fc_http_conn_after_response(c);
        } else {
            req->body_left -= n;
        }
    }
}

/* Decode buffered input until it is exhausted, reading is paused, or the body is complete. */
static void decode_body(fc_http_conn *c)
{
    fc_http_req *req = c->req;
    uint64_t max = c->server->settings.body_bytes_max;
    while (c->req == req && c->state == FC_HTTP_BODY && !c->conn.paused && input_len(c)) {
        char *p = c->in->data + c->pos;
        size_t n = input_len(c);
        if (req->head.framing == FC_BODY_LENGTH) {
            if (n > req->body_left)
                n = req->body_left;
            req->body_left -= n;
            c->pos += (uint32_t)n;
            deliver_body(c, p, n);
            if (c->req == req && req->body_left == 0 && c->state == FC_HTTP_BODY)
                body_complete(c, NULL, NULL);
            continue;
        }
        size_t used;
        fc_slice data;
        fc_chunk got = fc_chunked_next(&req->chunked, p, n, &used, &data);
        c->pos += (uint32_t)used;
        if (got == FC_CHUNK_ERROR) {
            fc_http_conn_fail(c, FC_HTTP_BODY_MALFORMED);
        } else if (got == FC_CHUNK_DATA) {
            if (max && req->body_in + data.n > max)
                fc_http_conn_fail(c, FC_HTTP_BODY_TOO_LARGE);
            else
                deliver_body(c, data.p, data.n);
        } else if (got == FC_CHUNK_LAST) {
            c->state = FC_HTTP_TRAILERS;
            c->last_len = 0;
        }
    }
    if (c->req == req && c->state == FC_HTTP_TRAILERS && input_len(c))
        parse_trailers(c);
}

void fc_http_conn_read_body(fc_http_conn *c)
{
    fc_http_req *req = c->req;
    decode_body(c);
    for (int i = 0; c->req == req && !c->conn.dead && (c->state == FC_HTTP_BODY || c->state == FC_HTTP_TRAILERS) &&
                    !c->conn.paused && c->conn.readable;
         i++) {
        if (i == READS_PER_EVENT) {
            fc_conn_schedule_read(&c->conn);
            return;
        }
        bool large = req->head.framing != FC_BODY_LENGTH || req->body_left > FC_BUF_MEDIUM;
        size_t want = c->state == FC_HTTP_TRAILERS ? 1024 : large ? FC_BUF_LARGE : FC_BUF_MEDIUM;
        if (!fc_http_conn_input_reserve(c, fc_conn_read_size(&c->conn, want))) {
            fc_http_conn_fail(c, FC_HTTP_NO_MEMORY);
            return;
        }
        ssize_t n = fc_http_conn_input_read(c);
        if (n == -EAGAIN)
            break;
        /* EOF in a request body that is being discarded is not an error. Send the queued response, then close. */
        if (n == 0 && req->ended) {
            fc_http_conn_finish(c);
            return;
        }
        if (n <= 0) {
            fc_http_conn_fail(c, FC_HTTP_CLIENT_CLOSED);
            return;
        }
        fc_http_conn_body_deadline(c);
        decode_body(c);
    }
    if (!c->conn.dead && c->in && input_len(c) == 0)
        drop_input(c);
}

void fc_http_conn_read_tunnel(fc_http_conn *c)
{
    fc_http_req *req = c->req;
    for (int i = 0; c->req == req && !c->conn.dead && !c->conn.paused && !req->body_done; i++) {
        if (input_len(c)) {
            char *p = c->in->data + c->pos;
            size_t n = input_len(c);
            c->pos = c->in->used;
            req->body_in += n;
            c->server->ops->body(req, c->in, p, n);
            continue;
        }
        if (!c->conn.readable)
            break;
        if (i >= READS_PER_EVENT) {
            fc_conn_schedule_read(&c->conn);
            return;
        }
        if (!fc_http_conn_input_reserve(c, fc_conn_read_size(&c->conn, FC_BUF_MEDIUM))) {
            fc_http_conn_fail(c, FC_HTTP_NO_MEMORY);
            return;
        }
        ssize_t n = fc_http_conn_input_read(c);
        if (n == -EAGAIN)
            break;
        if (n < 0) {
            fc_http_conn_fail(c, FC_HTTP_CLIENT_CLOSED);
            return;
        }
        if (n == 0) {
            req->body_done = true;
            c->conn.readable = false;
            c->server->ops->body_end(req, NULL, NULL);
        }
    }
    if (!c->conn.dead && c->in && input_len(c) == 0)
        drop_input(c);
}

void fc_http_conn_read_linger(fc_http_conn *c)
{
    char discard[16384];
    for (int i = 0; i < READS_PER_EVENT; i++) {
        ssize_t n = fc_conn_recv(&c->conn, discard, sizeof discard);
        if (n == -EAGAIN)
            return;
        if (n <= 0 || (size_t)n >= c->linger_left) {
            fc_http_conn_close(c);
            return;
        }
        if (now_ms(c) < c->linger_until_ms)
            fc_http_conn_read_deadline(c, FC_HTTP_LINGER_MS);
        else
            c->linger_left -= (uint32_t)n;
    }
    fc_conn_schedule_read(&c->conn);
}
