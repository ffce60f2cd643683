/* Content encoding negotiation (RFC 9110 8.4) and streaming compression of upstream and cached responses. See also
 * decompress.c. */
#include <errno.h>
#include <string.h>

#include "fc/base/slice.h"
#include "proxy/exchange.h"
#include "proxy/transform/content_coding.h"
#include "proxy/url.h"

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

static fc_coding coding_of(fc_slice name)
{
    return fc_slice_is_nocase(name, "gzip") || fc_slice_is_nocase(name, "x-gzip") ? FC_CODING_GZIP
           : fc_slice_is_nocase(name, "br")                                       ? FC_CODING_BR
                                                                                  : FC_CODING_IDENTITY;
}

bool exchange_may_compress(const fc_exchange *ex, const char *base, const fc_http1_head *head)
{
    const fc_coding_policy *policy = ex->route->coding;
    if (ex->grpc || head->status < 200 || head->status == 204 || head->status == 206 || head->status == 304 ||
        (head->has_length && head->content_length < policy->min_bytes) ||
        (!policy->gzip_level && policy->br_quality < 0))
        return false;
    bool listed = false;
    for (uint32_t i = 0; i < head->fields_len; i++) {
        fc_slice name = fc_slice_at(base, head->fields[i].name), value = fc_slice_at(base, head->fields[i].value);
        if (head->fields[i].id == FC_FIELD_CONTENT_TYPE)
            listed = is_listed(policy, value);
        else if (fc_slice_is_nocase(name, "Content-Encoding") || fc_slice_is_nocase(name, "Content-Range") ||
                 (fc_slice_is_nocase(name, "Cache-Control") && fc_http_list_has(value.p, value.n, "no-transform", 12)))
            return false;
    }
    return listed;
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

/* Return the weight that the request's Accept-Encoding headers give to `name`, or -1 if they do not list it. */
static int listed_weight(const fc_http_req *req, fc_slice name)
{
    int weight = -1;
    for (uint32_t i = 0; i < req->head.fields_len; i++)
        if (fc_slice_is_nocase(fc_slice_at(req->base, req->head.fields[i].name), "Accept-Encoding"))
            fc_accept_coding_find(fc_slice_at(req->base, req->head.fields[i].value), name, &weight);
    return weight;
}

/* A client that sends no Accept-Encoding is assumed to support no compression, which is true in practice although
 * RFC 9110 12.5.3 would allow any. */
static bool client_accepts(const fc_http_req *req, fc_slice coding)
{
    if (!coding.n || fc_slice_is_nocase(coding, "identity"))
        return true;
    int weight = listed_weight(req, coding_of(coding) == FC_CODING_GZIP ? (fc_slice){"gzip", 4} : coding);
    return (weight < 0 ? listed_weight(req, (fc_slice){"*", 1}) : weight) > 0;
}

bool exchange_accepts_content_encoding(const fc_exchange *ex, const char *base, const fc_http1_head *head)
{
    for (uint32_t i = 0; i < head->fields_len; i++) {
        if (!fc_slice_is_nocase(fc_slice_at(base, head->fields[i].name), "Content-Encoding"))
            continue;
        for (fc_slice list = fc_slice_at(base, head->fields[i].value); list.n;)
            if (!client_accepts(ex->req, take_member(&list, ",")))
                return false;
    }
    return true;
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

void exchange_select_encoding(fc_exchange *ex, const char *base, const fc_http1_head *head)
{
    ex->coding_varies = exchange_may_compress(ex, base, head);
    bool has_body = ex->req->head.method_id != FC_METHOD_HEAD &&
                    (head->framing == FC_BODY_CHUNKED || head->framing == FC_BODY_CLOSE || head->content_length);
    if (!ex->coding_varies || !has_body || ex->background)
        return;
    encode_begin(ex);
    count(proxy_of(ex->req), FC_CELL_COMPRESSED, ex->encoder != NULL);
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

/* Send a block of the response body to the client. The data starts at offset FC_CHUNK_HEAD_MAX of `buf`, which leaves
 * space for a chunk header if the response is chunked. REQUIRES: 2 bytes are free after the data, for a CRLF. */
static int send_block(fc_exchange *ex, fc_buf *buf)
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
        int rc = send_block(ex, buf);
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
