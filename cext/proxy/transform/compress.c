/* Content encoding negotiation (RFC 9110 8.4) and streaming compression of responses. */
#include <errno.h>

#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"
#include "proxy/exchange/route.h"
#include "transform.h"

typedef struct compressor {
    exchange_context context;
    body_filter filter;
    fc_encoder *encoder;
    uint64_t memory; /* Bytes charged to the client. */
} compressor;

static void free_encoder(fc_exchange *ex, exchange_context *context)
{
    compressor *c = (compressor *)context;
    if (c->encoder)
        fc_encoder_free(c->encoder);
    fc_budget_release(exchange_memory(ex), fc_http_account(ex->req), c->memory);
}

static const context_type compressor_type = {.end = free_encoder};

static int encode(fc_exchange *ex, body_filter *self, const char *p, size_t n, fc_encode_op op)
{
    int rc = 0;
    for (bool more = true; more && rc == 0;) {
        fc_buf *buf = exchange_alloc(ex, FC_BUF_MEDIUM);
        if (!buf)
            return -ENOMEM;
        char *start = buf->data + CHUNK_PADDING, *out = start;
        size_t capacity = buf->cap - CHUNK_PADDING - 2;
        more = fc_encoder_step(FC_CONTAINER_OF(self, compressor, filter)->encoder, &p, &n, &out, &capacity, op);
        buf->used = (uint32_t)(out - buf->data);
        rc = exchange_write_body(ex, self->next, buf, start, (size_t)(out - start));
        fc_buf_unref(buf);
    }
    return rc;
}

static int write_body(fc_exchange *ex, body_filter *self, fc_buf *buf, const char *p, size_t n)
{
    return encode(ex, self, p, n, FC_ENCODE_MORE);
}

static int flush_body(fc_exchange *ex, body_filter *self) { return encode(ex, self, NULL, 0, FC_ENCODE_FLUSH); }

static int end_body(fc_exchange *ex, body_filter *self)
{
    int rc = encode(ex, self, NULL, 0, FC_ENCODE_END);
    if (rc == 0) /* A slow client must not keep the encoder's memory. */
        exchange_detach(ex, &FC_CONTAINER_OF(self, compressor, filter)->context);
    return rc;
}

static const body_filter_ops compress_ops = {.write = write_body, .flush = flush_body, .end = end_body};

/* Return roughly how much memory a compressor takes. Brotli's hash table doubles with each quality level. */
static uint64_t encoder_bytes(const fc_coding_policy *policy, fc_coding coding)
{
    if (coding == FC_CODING_GZIP)
        return 300u << 10;
    return (2u << 20) + (32u << 10 << (policy->br_quality < 9 ? policy->br_quality : 9));
}

/* Return the best coding that the client accepts and has memory for. */
static fc_coding select_coding(const fc_exchange *ex)
{
    const fc_coding_policy *policy = ex->route->coding;
    fc_accept_coding accepted = exchange_accepted_codings(ex);
    uint64_t memory = exchange_optional_memory(ex);
    bool gzip = policy->gzip_level && memory >= encoder_bytes(policy, FC_CODING_GZIP);
    /* Brotli stops early, because the same memory compresses many more responses with gzip. */
    bool br =
        policy->br_quality >= 0 && memory >= encoder_bytes(policy, FC_CODING_BR) + exchange_memory(ex)->total / 32;
    uint32_t allowed = (gzip ? 1u << FC_CODING_GZIP : 0) | (br ? 1u << FC_CODING_BR : 0);
    return ex->req->head.minor ? fc_accept_coding_best(&accepted, allowed) : FC_CODING_IDENTITY;
}

static bool describes_exact_bytes(fc_slice name)
{
    /* These headers refer to the body's exact bytes, so they become wrong when it is compressed. */
    return fc_slice_is_nocase(name, "Accept-Ranges") || fc_slice_is_nocase(name, "Content-Encoding") ||
           fc_slice_is_nocase(name, "Content-MD5") || fc_slice_is_nocase(name, "Content-Digest") ||
           fc_slice_is_nocase(name, "Digest");
}

/* Make the ETag weak, because a strong one is invalid once the content encoding changes (RFC 9110 8.8.1). */
static void weaken_etag(message *m)
{
    for (uint32_t i = 0; i < m->head.fields_len; i++) {
        fc_slice value = message_value(m, i);
        if (!fc_slice_is_nocase(message_name(m, i), "ETag") || !value.n || *value.p != '"')
            continue;
        const char *start = m->text.p;
        FC_TEXT_LIT(&m->text, "W/");
        fc_text_slice(&m->text, value);
        m->head.fields[i].value = message_span_from(m, start);
    }
}

/* Compression is optional, so the response stays as it is if memory is short. */
static void begin(fc_exchange *ex, message *m)
{
    const fc_coding_policy *policy = ex->route->coding;
    fc_coding coding = select_coding(ex);
    compressor *c = coding == FC_CODING_IDENTITY ? NULL : exchange_attach(ex, &compressor_type, sizeof *c);
    if (!c ||
        !(c->encoder = fc_encoder_new(coding, coding == FC_CODING_GZIP ? policy->gzip_level : policy->br_quality)))
        return;
    fc_budget_charge(exchange_memory(ex), fc_http_account(ex->req), c->memory = encoder_bytes(policy, coding));
    count(proxy_of(ex->req), FC_CELL_COMPRESSED, 1);
    exchange_add_body_filter(ex, &c->filter, &compress_ops);
    message_remove_named(m, describes_exact_bytes);
    weaken_etag(m);
    message_add(m, SLICE("Content-Encoding"), slice_of(fc_coding_name(coding)));
    m->head.framing = FC_BODY_CHUNKED;
}

bool coding_compress_response(fc_exchange *ex, response *r)
{
    message *m = &r->message;
    bool compresses = ex->route->coding && !ex->grpc.is_call && route_compresses(ex->route, m->text.start, &m->head);
    bool has_body = ex->req->head.method_id != FC_METHOD_HEAD &&
                    (m->head.framing == FC_BODY_CHUNKED || m->head.framing == FC_BODY_CLOSE || m->head.content_length);
    if (compresses && has_body)
        begin(ex, m);
    if (compresses || r->varies_by_coding)
        message_add(m, SLICE("Vary"), SLICE("Accept-Encoding"));
    return true;
}
