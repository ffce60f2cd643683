/* Builds the head of the upstream request. It is serialized from parsed values, so the client's formatting cannot
 * affect how the upstream parses it. */
#include "forward.h"
#include "request.h"
#include "response.h"

#define VERSION " HTTP/1.1\r\n"

static size_t request_size(const message *m)
{
    return sizeof(upstream_request) + m->head.fields_len * sizeof(fc_http1_field) + m->head.method.len + 1 +
           m->head.target.len + strlen(VERSION "\r\n") + message_headers_size(m);
}

upstream_request *upstream_request_new(const fc_exchange *ex, const message *m)
{
    fc_buf *mem = m->text.overflow ? NULL : exchange_alloc(ex, request_size(m));
    if (!mem)
        return NULL;
    upstream_request *request = (upstream_request *)(void *)mem->data;
    char *text = (char *)&request->fields[m->head.fields_len];
    *request = (upstream_request){{m->head, fc_text_at(text, (size_t)(mem->data + mem->cap - text))}, .mem = mem};
    message *to = &request->message;
    to->head.fields = request->fields;
    to->head.fields_max = m->head.fields_len;
    to->head.method = message_store(to, message_slice(m, m->head.method));
    FC_TEXT_LIT(&to->text, " ");
    to->head.target = message_store(to, message_slice(m, m->head.target));
    to->head.path = to->head.query = to->head.authority = (fc_span){0, 0};
    FC_TEXT_LIT(&to->text, VERSION);
    for (uint32_t i = 0, at = (uint32_t)fc_text_len(&to->text); i < m->head.fields_len; i++) {
        fc_http1_field field = m->head.fields[i];
        field.name.off = at;
        field.value.off = at + field.name.len + 2;
        at = field.value.off + field.value.len + 2;
        request->fields[i] = field;
        request->has_host |= field.id == FC_FIELD_HOST;
    }
    message_put_headers(&to->text, m);
    memcpy(to->text.p, "\r\n", 2); /* Completes a head that needs no further headers. */
    mem->used = (uint32_t)(to->text.p + 2 - mem->data);
    return request;
}

bool exchange_set_request(fc_exchange *ex, const message *m)
{
    upstream_request *request = upstream_request_new(ex, m);
    if (!request && (m->text.overflow || request_size(m) > FC_BUF_LARGE))
        return exchange_send_error(ex, PROBLEM_HEADER_TOO_LARGE,
                                   "the request headers do not fit in the forwarding buffer", NULL);
    if (!request)
        return exchange_send_no_buffers(ex);
    upstream_request_clear(&ex->request);
    ex->request = request;
    return true;
}

static message *load(const fc_exchange *ex, fc_slice text, const fc_http1_head *head)
{
    message *m = &proxy_of(ex->req)->messages->request;
    *m = scratch_message(ex);
    message_load(m, text, head);
    return m;
}

message *exchange_edit_request(const fc_exchange *ex, const upstream_request *request)
{
    const message *from = &request->message;
    return load(ex, (fc_slice){from->text.start, fc_text_len(&from->text)}, &from->head);
}

static uint64_t affinity_hash(const fc_exchange *ex)
{
    const fc_http_req *req = ex->req;
    const fc_route *route = ex->route;
    fc_slice key = ex->match.path;
    fc_addr client;
    switch (route->hash_on) {
    case FC_HASH_CLIENT_IP:
        client = exchange_client(req);
        key = (fc_slice){(const char *)client.ip, sizeof client.ip};
        break;
    case FC_HASH_PATH:
        break;
    case FC_HASH_HEADER:
        return exchange_hash_policy_header(ex, &proxy_of(req)->hash_key, route->hash_name);
    case FC_HASH_COOKIE:
        key = exchange_cookie(req, route->hash_name);
        break;
    case FC_HASH_QUERY:
        key = exchange_query(req, route->hash_name);
        break;
    }
    return fc_hash(&proxy_of(req)->hash_key, key.p, key.n);
}

bool exchange_prepare(fc_exchange *ex)
{
    if (ex->request)
        return true;
    const fc_http_req *req = ex->req;
    message *m = load(ex, (fc_slice){req->base, req->head_len}, &req->head);
    if (ex->upload.ignored) {
        m->head.framing = FC_BODY_NONE;
        m->head.has_length = m->head.expect_continue = false;
        m->head.content_length = 0;
    }
    if (ex->redirects.count) /* Forget the attempts of the previous route. Its `flush` task may still be queued. */
        ex->upstream = (exchange_upstream_state){.flush = ex->upstream.flush, .req_mem = ex->upstream.req_mem};
    uint32_t kept = 0;
    for (uint32_t i = 0; i < m->head.fields_len; i++)
        if (exchange_forwards_header(ex, m->head.fields[i].id, message_name(m, i)))
            m->head.fields[kept++] = m->head.fields[i];
    m->head.fields_len = kept;
    exchange_remove_second_spellings(m);
    if (!proxy_of(req)->pipeline->request_filters(ex, m))
        return false;
    /* A route without an upstream builds the request only for its hook. */
    if (ex->route->upstream && ex->route->upstream->settings.balance == FC_BALANCE_HASH)
        ex->upstream.hash = affinity_hash(ex);
    return exchange_set_request(ex, m);
}

static void send_http2_head(fc_exchange *ex)
{
    fc_http1_head head = ex->request->message.head;
    if (ex->upload.buffered) {
        head.framing = FC_BODY_LENGTH;
        head.content_length = spool_length(ex->upload.spool);
        head.has_length = true;
        head.expect_continue = false;
    }
    fc_h2_send_head(exchange_upstream(ex), ex->request->message.text.start, &head,
                    slice_of(ex->upstream.lease.conn->endpoint->spec.host));
}

int exchange_write_request(fc_exchange *ex)
{
    const upstream_request *request = ex->request;
    const fc_text *text = &request->message.text;
    fc_conn *to = exchange_upstream(ex);
    if (fc_h2_is_stream(to)) {
        send_http2_head(ex);
        return 0;
    }
    char buffer[sizeof(fc_endpoint_spec) + MESSAGE_FRAMING_MAX];
    fc_text tail = fc_text_at(buffer, sizeof buffer);
    if (!request->has_host)
        put_header(&tail, "Host: ", slice_of(ex->upstream.lease.conn->endpoint->spec.host));
    if (ex->upload.buffered)
        put_number_header(&tail, "Content-Length: ", spool_length(ex->upload.spool));
    else
        message_put_framing(&tail, &request->message.head);
    if (!fc_text_len(&tail))
        return fc_conn_write(to, request->mem, text->start, fc_text_len(text) + 2);
    FC_TEXT_LIT(&tail, "\r\n");
    int rc = fc_conn_write(to, request->mem, text->start, fc_text_len(text));
    return rc < 0 ? rc
                  : fc_outq_push_small(&to->out, exchange_loop(ex)->bufs, &ex->framing, buffer, fc_text_len(&tail));
}
