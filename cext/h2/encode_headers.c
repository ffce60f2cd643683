/* Conversion of a message head, and of the HTTP/1.1 body that follows it, to HTTP/2 headers, data and trailers. */
#include <errno.h>
#include <string.h>
#include <sys/epoll.h>

#include "fc/base/slice.h"
#include "fc/base/text.h"
#include "internal.h"

static const fc_http1_limits trailer_limits = {.head_bytes_max = FC_H2_TRAILER_BYTES, .target_bytes_max = 0};

static nghttp2_nv nv(fc_slice name, fc_slice value)
{
    return (nghttp2_nv){(uint8_t *)(uintptr_t)name.p, (uint8_t *)(uintptr_t)value.p, name.n, value.n, 0};
}

/* Append the headers that HTTP/2 allows (RFC 9113 8.2), and return the new length of `out`. A request's Host becomes
 * the value of `authority`, which is NULL for other messages. */
static size_t put_fields(nghttp2_nv *out, size_t n, const char *base, const fc_http1_head *head, nghttp2_nv *authority)
{
    for (const fc_http1_field *f = head->fields, *end = f + head->fields_len; f < end; f++) {
        fc_slice value = fc_slice_trim(fc_slice_at(base, f->value));
        out[n] = nv(fc_slice_at(base, f->name), value);
        switch (f->id) {
        case FC_FIELD_CONNECTION:
        case FC_FIELD_KEEP_ALIVE:
        case FC_FIELD_PROXY_CONNECTION:
        case FC_FIELD_TRANSFER_ENCODING:
        case FC_FIELD_UPGRADE:
            break;
        case FC_FIELD_HOST:
            if (authority)
                *authority = nv(LITERAL(":authority"), value);
            n += !authority;
            break;
        case FC_FIELD_TE:
            n += fc_slice_equal(value, LITERAL("trailers"));
            break;
        case FC_FIELD_X_REQUEST_ID:
        case FC_FIELD_TRACEPARENT:
            /* Values that never repeat would evict the useful entries of the HPACK table, and slow down its search. */
            out[n++].flags = NGHTTP2_NV_FLAG_NO_INDEX;
            break;
        default:
            n++;
        }
    }
    return n;
}

/* Submit the final head of a message whose body has the given framing. Returns false if nghttp2 refuses it. */
static bool submit(fc_h2_stream *s, const fc_http1_head *head, uint8_t framing, nghttp2_nv *fields, size_t n)
{
    char digits[20];
    fc_text length = fc_text_at(digits, sizeof digits);
    if (head->has_length && head->framing != FC_BODY_CHUNKED && head->status != 204) {
        fc_text_u64(&length, head->content_length);
        fields[n++] = nv(LITERAL("content-length"), (fc_slice){digits, fc_text_len(&length)});
    }
    s->out_framing = framing;
    s->out_left = framing == FC_BODY_LENGTH ? head->content_length : 0;
    s->out_eof = framing == FC_BODY_NONE || (framing == FC_BODY_LENGTH && !s->out_left);
    s->out = s->out_eof ? H2_OUT_DONE : H2_OUT_BODY;
    if (framing == FC_BODY_CHUNKED)
        fc_chunked_init(&s->out_chunks, 0);
    nghttp2_data_provider provider = h2_stream_body(s), *body = s->out_eof ? NULL : &provider;
    if (s->h2->server)
        return nghttp2_submit_response(s->h2->session, s->id, fields, n, body) == 0;
    int32_t id = nghttp2_submit_request(s->h2->session, NULL, fields, n, body, s);
    s->id = id > 0 ? id : 0;
    return id > 0;
}

static bool submit_response(fc_h2_stream *s, const char *base, const fc_http1_head *head, nghttp2_nv *fields)
{
    unsigned status = head->status;
    char digits[] = {(char)('0' + status / 100), (char)('0' + status / 10 % 10), (char)('0' + status % 10)};
    fields[0] = nv(LITERAL(":status"), (fc_slice){digits, 3});
    size_t n = put_fields(fields, 1, base, head, NULL);
    if (status < 200)
        return nghttp2_submit_headers(s->h2->session, NGHTTP2_FLAG_NONE, s->id, NULL, fields, n, NULL) == 0;
    bool has_body = s->method != FC_METHOD_HEAD && status != 204 && status != 304;
    return submit(s, head, has_body ? head->framing : FC_BODY_NONE, fields, n);
}

static bool submit_request(fc_h2_stream *s, const char *base, const fc_http1_head *head, fc_slice default_host,
                           nghttp2_nv *fields)
{
    fc_slice method = fc_slice_at(base, head->method);
    s->method = (uint8_t)fc_http_method_id(method.p, method.n);
    nghttp2_nv authority = nv(LITERAL(":authority"), default_host);
    size_t n = put_fields(fields, 4, base, head, &authority), first = !authority.valuelen;
    fields[2] = authority; /* The next two lines overwrite an empty one. */
    fields[first] = nv(LITERAL(":method"), method);
    fields[first + 1] = nv(LITERAL(":scheme"), s->h2->secure ? LITERAL("https") : LITERAL("http"));
    fields[3] = nv(LITERAL(":path"), fc_slice_at(base, head->target));
    if (head->expect_continue)
        fields[n++] = nv(LITERAL("expect"), LITERAL("100-continue"));
    return submit(s, head, head->framing, fields + first, n - first);
}

void fc_h2_send_head(fc_conn *c, const char *base, const fc_http1_head *head, fc_slice default_host)
{
    fc_h2_stream *s = (fc_h2_stream *)c->transport;
    nghttp2_nv fields[H2_FIELDS_MAX + 6];
    if (s->error || !s->h2)
        return;
    if (head->fields_len <= H2_FIELDS_MAX && s->out == H2_OUT_HEAD &&
        (s->h2->server ? submit_response(s, base, head, fields)
                       : submit_request(s, base, head, default_host, fields))) {
        h2_schedule(s->h2);
        return;
    }
    s->out = H2_OUT_HEAD; /* Closing the connection object then resets the stream. */
    s->error = -EPIPE;
    h2_stream_event(s, EPOLLIN | EPOLLOUT | EPOLLERR);
}

/* Return how many more bytes s->ready may take. */
static size_t ready_space(const fc_h2_stream *s)
{
    if (s->ready.bytes && !fc_bufpool_optional(s->conn->loop->bufs, s->conn->out.account))
        return 0;
    return s->ready.bytes < H2_READY_BYTES ? H2_READY_BYTES - s->ready.bytes : 0;
}

static int write_length(fc_h2_stream *s)
{
    fc_outq *q = &s->conn->out;
    size_t capacity = ready_space(s);
    size_t n = q->bytes < capacity ? q->bytes : capacity;
    if (n > s->out_left)
        n = (size_t)s->out_left;
    s->out_left -= n;
    return fc_outq_move(q, &s->ready, n);
}

/* Move the trailers from the output queue to out_trailers. Returns 1 if complete, 0 if incomplete, or -errno. */
static int take_trailers(fc_h2_stream *s)
{
    char scratch[FC_H2_TRAILER_BYTES];
    const char *p;
    fc_http1_field fields[FC_H2_TRAILERS_MAX];
    fc_http1_head head = {.fields = fields, .fields_max = FC_H2_TRAILERS_MAX};
    ssize_t n = fc_outq_peek(&s->conn->out, scratch, sizeof scratch, &p);
    int rc = n > 0 ? fc_http1_parse_trailers(p, (size_t)n, 0, &trailer_limits, &head) : FC_HTTP1_PARTIAL;
    if (rc == FC_HTTP1_PARTIAL)
        return 0;
    if (rc < 0)
        return -EPIPE;
    if (head.fields_len) {
        if (!(s->out_trailers = fc_buf_get(s->conn->loop->bufs, (size_t)rc)))
            return -ENOMEM;
        memcpy(s->out_trailers->data, p, (size_t)rc);
        s->out_trailers->used = (uint32_t)rc;
    }
    fc_outq_consume(&s->conn->out, (size_t)rc);
    return 1;
}

int h2_write_trailers(fc_h2_stream *s)
{
    fc_http1_field fields[FC_H2_TRAILERS_MAX];
    nghttp2_nv out[FC_H2_TRAILERS_MAX];
    fc_http1_head head = {.fields = fields, .fields_max = FC_H2_TRAILERS_MAX};
    const char *base = s->out_trailers->data;
    if (fc_http1_parse_trailers(base, s->out_trailers->used, 0, &trailer_limits, &head) < 0)
        return -EPROTO;
    return nghttp2_submit_trailer(s->h2->session, s->id, out, put_fields(out, 0, base, &head, NULL)) ? -ENOMEM : 0;
}

static int write_chunks(fc_h2_stream *s)
{
    fc_outq *q = &s->conn->out;
    while (q->len && ready_space(s)) {
        fc_slice front = fc_outq_front(q), data;
        size_t used;
        if (!front.n)
            return -EPIPE; /* File segments are not supported in a chunked body. */
        switch (fc_chunked_next(&s->out_chunks, front.p, front.n, &used, &data)) {
        case FC_CHUNK_MORE:
            fc_outq_consume(q, used);
            break;
        case FC_CHUNK_DATA: {
            fc_outq_consume(q, (size_t)(data.p - front.p));
            int rc = fc_outq_move(q, &s->ready, data.n);
            if (rc < 0)
                return rc;
            break;
        }
        case FC_CHUNK_LAST:
            fc_outq_consume(q, used);
            s->out = H2_OUT_TRAILERS;
            return 0;
        case FC_CHUNK_ERROR:
            return -EPIPE;
        }
    }
    return 0;
}

int h2_write_body(fc_h2_stream *s)
{
    int rc = 0;
    if (s->out == H2_OUT_BODY && s->out_framing == FC_BODY_CHUNKED)
        rc = write_chunks(s);
    else if (s->out == H2_OUT_BODY && s->out_framing == FC_BODY_LENGTH)
        rc = write_length(s);
    else if (s->out == H2_OUT_BODY && s->out_framing == FC_BODY_CLOSE)
        rc = -EPIPE; /* Close-delimited bodies are not supported. */
    if (rc == 0 && s->out == H2_OUT_TRAILERS)
        rc = take_trailers(s);
    if (rc < 0)
        return rc;
    bool complete = s->out == H2_OUT_TRAILERS
                        ? rc == 1
                        : s->out == H2_OUT_BODY && s->out_framing != FC_BODY_CHUNKED && !s->out_left;
    if (complete) {
        s->out = H2_OUT_DONE;
        s->out_eof = true;
    }
    return 0;
}
