/* Content encoding negotiation (RFC 9110 8.4) and streaming compression of upstream and cached responses. See also
 * decompress.c. */
#include <errno.h>
#include <string.h>

#include "fc/base/slice.h"
#include "proxy/exchange.h"
#include "proxy/transform/content_coding.h"

/* Return whether a Content-Type is compressible under the policy. Parameters are ignored, and an entry such as "text/"
 * matches all subtypes. */
static bool is_listed(const fc_coding_policy *policy, fc_slice type)
{
    const char *semicolon = memchr(type.p, ';', type.n);
    size_t n = semicolon ? (size_t)(semicolon - type.p) : type.n;
    while (n && (type.p[n - 1] == ' ' || type.p[n - 1] == '\t'))
        n--;
    for (uint32_t i = 0; i < policy->types_len; i++) {
        fc_slice want = policy->types[i];
        bool whole = want.n == n || (want.n < n && want.p[want.n - 1] == '/');
        if (whole && fc_slice_equal_nocase((fc_slice){type.p, want.n}, want))
            return true;
    }
    return false;
}

/* The response properties that determine whether its body can be re-encoded. */
typedef struct body_info {
    bool immutable;    /* The body must not change: it is absent, gRPC or marked no-transform. */
    bool partial;      /* The response refers to a range, so it cannot be re-encoded. */
    bool compressible; /* The media type is configured for compression. */
    uint8_t codings;   /* Number of Content-Encoding headers. */
    fc_coding coding;  /* The body's encoding if it is supported, otherwise identity. */
} body_info;

static fc_coding coding_of(fc_slice name)
{
    return fc_slice_is_nocase(name, "gzip") || fc_slice_is_nocase(name, "x-gzip") ? FC_CODING_GZIP
           : fc_slice_is_nocase(name, "br")                                       ? FC_CODING_BR
                                                                                  : FC_CODING_IDENTITY;
}

static body_info inspect_body(const fc_exchange *ex, const char *base, const fc_http1_head *head)
{
    body_info info = {.immutable = ex->grpc || head->status < 200 || head->status == 204 || head->status == 304,
                      .partial = head->status == 206};
    for (uint32_t i = 0; i < head->fields_len && !info.immutable; i++) {
        fc_slice name = fc_slice_at(base, head->fields[i].name), value = fc_slice_at(base, head->fields[i].value);
        if (head->fields[i].id == FC_FIELD_CONTENT_TYPE) {
            info.compressible = is_listed(ex->route->coding, value);
        } else if (fc_slice_is_nocase(name, "Content-Encoding")) {
            info.codings++;
            info.coding = coding_of(value); /* A list of encodings is treated as unsupported. */
        } else if (fc_slice_is_nocase(name, "Content-Range")) {
            info.partial = true;
        } else if (fc_slice_is_nocase(name, "Cache-Control")) {
            info.immutable = fc_http_list_has(value.p, value.n, "no-transform", 12);
        }
    }
    return info;
}

fc_accept_coding exchange_accepted_codings(const fc_exchange *ex)
{
    const fc_http1_head *q = &ex->req->head;
    fc_accept_coding accepted = {0};
    for (uint32_t i = 0; i < q->fields_len; i++)
        if (fc_slice_is_nocase(fc_slice_at(ex->req->base, q->fields[i].name), "Accept-Encoding"))
            fc_accept_coding_read(&accepted, fc_slice_at(ex->req->base, q->fields[i].value));
    return accepted;
}

/* Return whether the client accepts the content encoding `coding`. A client that sends no Accept-Encoding is assumed to
 * support no compression, which is true in practice although RFC 9110 12.5.3 would allow any. */
static bool client_accepts(const fc_exchange *ex, fc_coding coding)
{
    fc_accept_coding accepted = exchange_accepted_codings(ex);
    return fc_accept_coding_best(&accepted, 1u << coding) == coding;
}

/* Return roughly how much memory a compressor takes. Brotli's hash table doubles with each quality level. */
static uint64_t encoder_bytes(const fc_coding_policy *policy, fc_coding coding)
{
    if (coding == FC_CODING_GZIP)
        return 300u << 10;
    return (2u << 20) + (32u << 10 << (policy->br_quality < 9 ? policy->br_quality : 9));
}

static void encode_begin(fc_exchange *ex)
{
    const fc_coding_policy *policy = ex->route->coding;
    fc_accept_coding accepted = exchange_accepted_codings(ex);
    uint64_t memory = exchange_optional_memory(ex);
    bool gzip = policy->gzip_level && memory >= encoder_bytes(policy, FC_CODING_GZIP);
    /* Brotli stops early, because the same memory compresses many more responses with gzip. */
    bool br =
        policy->br_quality >= 0 && memory >= encoder_bytes(policy, FC_CODING_BR) + exchange_memory(ex)->total / 32;
    uint32_t allowed = (gzip ? 1u << FC_CODING_GZIP : 0) | (br ? 1u << FC_CODING_BR : 0);
    fc_coding coding = ex->req->head.minor ? fc_accept_coding_best(&accepted, allowed) : FC_CODING_IDENTITY;
    if (coding == FC_CODING_IDENTITY)
        return;
    ex->encoder = fc_encoder_new(coding, coding == FC_CODING_GZIP ? policy->gzip_level : policy->br_quality);
    ex->coding = (uint8_t)coding;
    if (ex->encoder)
        fc_budget_charge(exchange_memory(ex), fc_http_account(ex->req), encoder_bytes(policy, coding));
}

static bool is_compressible(const fc_coding_policy *policy, body_info info, const fc_http1_head *head)
{
    return info.compressible && !info.immutable && !info.partial && !info.codings &&
           !(head->has_length && head->content_length < policy->min_bytes) &&
           (policy->gzip_level || policy->br_quality >= 0);
}

static bool is_decompressible(const fc_coding_policy *policy, body_info info)
{
    return policy->decompress_responses && !info.immutable && !info.partial && info.codings == 1 &&
           info.coding != FC_CODING_IDENTITY;
}

bool exchange_may_recode(const fc_exchange *ex, const char *base, const fc_http1_head *head)
{
    body_info info = inspect_body(ex, base, head);
    return is_compressible(ex->route->coding, info, head) || is_decompressible(ex->route->coding, info);
}

bool exchange_needs_decompression(const fc_exchange *ex, const char *base, const fc_http1_head *head)
{
    body_info info = inspect_body(ex, base, head);
    info.partial = false;
    return is_decompressible(ex->route->coding, info) && !client_accepts(ex, info.coding);
}

void exchange_select_encoding(fc_exchange *ex, const char *base, const fc_http1_head *head)
{
    fc_proxy *proxy = proxy_of(ex->req);
    const fc_coding_policy *policy = ex->route->coding;
    body_info info = inspect_body(ex, base, head);
    bool can_compress = is_compressible(policy, info, head);
    ex->coding_varies = can_compress || is_decompressible(policy, info);
    bool has_body = ex->req->head.method_id != FC_METHOD_HEAD &&
                    (head->framing == FC_BODY_CHUNKED || head->framing == FC_BODY_CLOSE || head->content_length);
    if (!ex->coding_varies || !has_body || ex->background)
        return;
    if (can_compress)
        encode_begin(ex);
    else if (!client_accepts(ex, info.coding))
        exchange_decode_begin(ex, info.coding);
    /* Update the metric only if a compressor or decompressor was created. Otherwise the body is sent unchanged. */
    if (ex->encoder || ex->response_decoder)
        count(proxy, ex->encoder ? FC_CELL_COMPRESSED : FC_CELL_DECOMPRESSED, 1);
}

bool exchange_select_request_decoding(fc_exchange *ex)
{
    const fc_http1_head *q = &ex->req->head;
    /* Do not decompress the body if the route has a request hook, because hooks receive the original encoding. */
    bool hooked = ex->route->hooks && ex->route->hooks->request >= 0;
    if (ex->request_decoder || ex->request_done || ex->upgrade || ex->grpc || hooked)
        return true;
    unsigned codings = 0;
    fc_coding coding = FC_CODING_IDENTITY;
    for (uint32_t i = 0; i < q->fields_len; i++)
        if (fc_slice_is_nocase(fc_slice_at(ex->req->base, q->fields[i].name), "Content-Encoding")) {
            codings++;
            coding = coding_of(fc_slice_at(ex->req->base, q->fields[i].value));
        }
    if (codings != 1 || coding == FC_CODING_IDENTITY)
        return true;
    exchange_decode_request_begin(ex, coding);
    count(proxy_of(ex->req), FC_CELL_DECOMPRESSED_REQUESTS, ex->request_decoder != NULL);
    return ex->request_decoder;
}

bool exchange_is_encoding_header(fc_slice name)
{
    /* These headers refer to the body's exact bytes, so they become wrong when it is compressed or decompressed. */
    return fc_slice_is_nocase(name, "Accept-Ranges") || fc_slice_is_nocase(name, "Content-Encoding") ||
           fc_slice_is_nocase(name, "Content-MD5") || fc_slice_is_nocase(name, "Content-Digest") ||
           fc_slice_is_nocase(name, "Digest");
}

void exchange_put_encoding_headers(const fc_exchange *ex, fc_text *out)
{
    if (ex->encoder) {
        const char *name = fc_coding_name((fc_coding)ex->coding);
        put_header(out, "Content-Encoding: ", (fc_slice){name, strlen(name)});
    }
    FC_TEXT_LIT(out, "Vary: Accept-Encoding\r\n");
}

int exchange_send_block(fc_exchange *ex, fc_buf *buf)
{
    char head[FC_CHUNK_HEAD_MAX], *data = buf->data + FC_CHUNK_HEAD_MAX;
    size_t n = buf->used - FC_CHUNK_HEAD_MAX, head_len = fc_chunk_head(head, n);
    if (!n || !ex->reply_chunked)
        return n ? exchange_send(ex, buf, data, n) : 0;
    memcpy(data - head_len, head, head_len);
    memcpy(data + n, "\r\n", 2);
    return exchange_send(ex, buf, data - head_len, head_len + n + 2);
}

int exchange_encode(fc_exchange *ex, const char *p, size_t n, fc_encode_op op)
{
    for (bool more = true; more;) {
        fc_buf *buf = exchange_alloc(ex, FC_BUF_MEDIUM);
        if (!buf)
            return -ENOMEM;
        char *out = buf->data + FC_CHUNK_HEAD_MAX;
        size_t capacity = buf->cap - FC_CHUNK_HEAD_MAX - 2;
        more = fc_encoder_step(ex->encoder, &p, &n, &out, &capacity, op);
        buf->used = (uint32_t)(out - buf->data);
        int rc = exchange_send_block(ex, buf);
        fc_buf_unref(buf);
        if (rc < 0)
            return rc;
    }
    return 0;
}

int exchange_encode_end(fc_exchange *ex)
{
    int rc = exchange_encode(ex, NULL, 0, FC_ENCODE_END);
    exchange_encode_free(ex);
    return rc;
}

void exchange_encode_free(fc_exchange *ex)
{
    fc_encoder_free(ex->encoder);
    ex->encoder = NULL;
    fc_budget_release(exchange_memory(ex), fc_http_account(ex->req), encoder_bytes(ex->route->coding, ex->coding));
}
