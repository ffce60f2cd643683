/* Requests without a client. Each has a connection of its own, whose transport discards the response. */
#include <errno.h>
#include <string.h>

#include "conn_internal.h"

static bool sink_pull(fc_conn *c) { return false; }

static ssize_t sink_recv(fc_conn *c, void *p, size_t n)
{
    c->readable = false;
    return -EAGAIN;
}

static int sink_send(fc_conn *c)
{
    fc_outq_clear(&c->out);
    return 0;
}

static void sink_free(fc_conn *c) { (void)c; }

static uint64_t sink_progress(fc_conn *c) { return fc_loop_now_ms(c->loop); }

static const fc_transport_ops sink_ops = {
    .pull = sink_pull,
    .recv = sink_recv,
    .send = sink_send,
    .finish = sink_send,
    .free = sink_free,
    .progress = sink_progress,
};
static fc_transport sink = {&sink_ops};

fc_http_req *fc_http_background(const fc_http_req *original, bool optional)
{
    fc_http_conn *c = optional && original->server->draining ? NULL : fc_http_conn_new_stream(original->conn);
    if (!c)
        return NULL;
    c->conn.transport = &sink;
    c->optional = optional;
    c->state = FC_HTTP_RESPONSE;
    fc_http_req *req = c->req = fc_http_conn_req_new(c);
    if (!req) {
        fc_http_conn_close(c);
        return NULL;
    }
    fc_http1_field *fields = req->head.fields;
    req->head = original->head;
    req->head.fields = memcpy(fields, original->head.fields, original->head.fields_len * sizeof *fields);
    req->head_buf = fc_buf_ref(original->head_buf);
    req->head_len = original->head_len;
    req->base = original->base;
    req->started_ns = c->conn.loop->now_ns;
    req->body_done = true;
    return req;
}
