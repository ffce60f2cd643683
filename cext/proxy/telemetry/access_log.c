/* Access log with one JSON object per line; the gateway's PROTOCOL.md has the schema. This code only writes to the
 * log's buffer, never to disk. */
#include <time.h>

#include "fc/base/slice.h"
#include "fc/proto/utf8.h"
#include "proxy/exchange/forward.h"
#include "proxy/exchange/request.h"
#include "proxy/percent.h"
#include "telemetry.h"

/* Large enough for any line: path and query are truncated to TARGET_MAX each, and escaping expands a byte to at most
 * six. */
#define LINE_BYTES (24u * 1024u)
#define TARGET_MAX 1024
#define METHOD_MAX 64
#define AGENT_MAX 256
#define RECENT_PATH_MAX 200
#define SLOW_US 500000
/* A secret parameter name of at least this length also matches as a suffix: "token" covers "access_token". */
#define SUFFIX_MIN 5

/* Return the length of the valid multi-byte UTF-8 sequence at `p`, or 0. The caller escapes invalid bytes as \u00XX, so
 * the log is always valid UTF-8. */
static size_t utf8_len(const unsigned char *p, const unsigned char *end)
{
    size_t n = *p >= 0xF0 ? 4 : *p >= 0xE0 ? 3 : 2;
    fc_utf8 state = 0;
    return (size_t)(end - p) >= n && fc_utf8_check(&state, (const char *)p, n) == n ? n : 0;
}

static void put_escaped(fc_text *out, fc_slice s)
{
    static const char hex[] = "0123456789abcdef";
    const unsigned char *p = (const unsigned char *)s.p, *end = p + s.n, *plain = p;
    while (p < end) {
        if (*p >= 0x20 && *p < 0x7F && *p != '"' && *p != '\\') {
            p++;
            continue;
        }
        size_t wide = *p >= 0x80 ? utf8_len(p, end) : 0;
        if (wide) {
            p += wide;
            continue;
        }
        fc_text_put(out, (const char *)plain, (size_t)(p - plain));
        if (*p == '"' || *p == '\\') {
            char two[2] = {'\\', (char)*p};
            fc_text_put(out, two, 2);
        } else {
            char six[6] = {'\\', 'u', '0', '0', hex[*p >> 4], hex[*p & 15]};
            fc_text_put(out, six, 6);
        }
        plain = ++p;
    }
    fc_text_put(out, (const char *)plain, (size_t)(p - plain));
}

#define KEY(out, name) FC_TEXT_LIT(out, ",\"" name "\":")

static void put_string(fc_text *out, fc_slice s)
{
    FC_TEXT_LIT(out, "\"");
    put_escaped(out, s);
    FC_TEXT_LIT(out, "\"");
}

/* Write a JSON member with a string or number value. `name` must be a string literal. */
#define PUT_STRING(out, name, ...) (KEY(out, name), put_string(out, __VA_ARGS__))
#define PUT_NUMBER(out, name, value) (KEY(out, name), fc_text_u64(out, value))

/* Write an RFC 3339 timestamp with milliseconds. The part up to the seconds is cached, which saves 200 ns per line. */
static void put_time(fc_proxy *proxy, fc_text *out)
{
    uint64_t now_ms = fc_wall_ns() / FC_NS_PER_MS;
    if (now_ms / 1000 != proxy->log_second) {
        proxy->log_second = now_ms / 1000;
        time_t t = (time_t)proxy->log_second;
        struct tm tm;
        gmtime_r(&t, &tm);
        strftime(proxy->log_time, sizeof proxy->log_time, "%Y-%m-%dT%H:%M:%S", &tm);
    }
    unsigned ms = (unsigned)(now_ms % 1000);
    char tail[6] = {'.', (char)('0' + ms / 100), (char)('0' + ms / 10 % 10), (char)('0' + ms % 10), 'Z', '"'};
    FC_TEXT_LIT(out, "{\"time\":\"");
    fc_text_put(out, proxy->log_time, sizeof proxy->log_time - 1);
    fc_text_put(out, tail, sizeof tail);
}

static fc_slice clip(fc_slice s, size_t max) { return (fc_slice){s.p, s.n < max ? s.n : max}; }

/* Return whether the query parameter `name` matches `secret`, a configured name whose values are masked in the log. A
 * `secret` of at least SUFFIX_MIN letters and digits also matches as a suffix. Case and punctuation in `secret` are
 * ignored. `name` must hold only lowercase letters and digits. */
static bool matches_secret(fc_slice name, fc_slice secret)
{
    size_t left = name.n;
    for (size_t i = secret.n; i-- > 0;) {
        char c = secret.p[i];
        if (fc_ascii_is_alnum(c) && (!left || name.p[--left] != fc_ascii_lower(c)))
            return false;
    }
    return !left || name.n - left >= SUFFIX_MIN;
}

static bool is_secret(const fc_route_table *table, fc_slice name)
{
    for (uint32_t i = 0; i < table->secret_parameters_len; i++)
        if (matches_secret(name, table->secret_parameters[i]))
            return true;
    return false;
}

/* Log the query string, replacing the values of secret parameters with "***". Names are compared after
 * percent-decoding, ignoring case and punctuation. Secrets in a nested URL, as in next=/a?token=x, are masked too. */
static void put_query(const fc_exchange *ex, fc_text *out)
{
    fc_slice query = clip(fc_http_slice(ex->req, ex->req->head.query), TARGET_MAX);
    /* ex->table is NULL if the request was rejected before routing. */
    const fc_route_table *table = ex->table ? ex->table : proxy_of(ex->req)->table;
    char shown[TARGET_MAX + sizeof "%3D***"], name[TARGET_MAX];
    fc_text masked = fc_text_at(shown, sizeof shown);
    size_t name_len = 0;
    for (size_t at = 0; at < query.n && fc_text_len(&masked) < TARGET_MAX;) {
        size_t begin = at;
        unsigned char c = (unsigned char)percent_decode_next(query, &at);
        fc_text_put(&masked, query.p + begin, at - begin);
        if (c == '=' && table && is_secret(table, (fc_slice){name, name_len})) {
            FC_TEXT_LIT(&masked, "***");
            while (at < query.n && query.p[at] != '&')
                at++;
        }
        if (fc_ascii_is_alnum((char)c))
            name[name_len++] = fc_ascii_lower((char)c);
        else if (c == '=' || c == '&' || c == ';' || c == '?')
            name_len = 0;
    }
    put_string(out, clip((fc_slice){shown, fc_text_len(&masked)}, TARGET_MAX));
}

static void put_request(const fc_exchange *ex, fc_text *out)
{
    const fc_http_req *req = ex->req;
    const fc_http1_head *head = &req->head;
    char client[FC_ADDR_TEXT_MAX], lower[FC_HOST_MAX];
    fc_addr address = exchange_client(req);
    PUT_STRING(out, "client", (fc_slice){client, fc_addr_text(&address, client)});
    PUT_STRING(out, "method",
               head->method.len ? clip(fc_http_slice(req, head->method), METHOD_MAX) : (fc_slice){"-", 1});
    PUT_STRING(out, "host", exchange_host(req, lower));
    PUT_STRING(out, "path", clip(fc_http_slice(req, head->path), TARGET_MAX));
    if (head->has_query) {
        KEY(out, "query");
        put_query(ex, out);
    }
    FC_TEXT_LIT(out, ",\"protocol\":\"HTTP/");
    fc_text_put(out, fc_http_version(req), 3);
    FC_TEXT_LIT(out, "\"");
}

/* Return the size of the request head, or of the part before a parse error. */
static uint64_t head_bytes(const fc_http_req *req)
{
    const fc_http1_head *head = &req->head;
    if (req->head_len)
        return req->head_len;
    if (!head->fields_len)
        return head->target.off + head->target.len;
    fc_span last = head->fields[head->fields_len - 1].value;
    return last.off + last.len + 4;
}

static void put_sizes(const fc_exchange *ex, fc_text *out)
{
    const fc_http_req *req = ex->req;
    PUT_NUMBER(out, "status", ex->output.status);
    if (ex->grpc.status >= 0)
        PUT_NUMBER(out, "grpc_status", (uint64_t)ex->grpc.status);
    PUT_NUMBER(out, "bytes_in", head_bytes(req) + req->body_in);
    PUT_NUMBER(out, "bytes_out", req->bytes_out);
    PUT_NUMBER(out, "duration_us", (req->server->loop->now_ns - req->started_ns) / FC_NS_PER_US);
}

static void put_upstream(const fc_exchange *ex, fc_text *out)
{
    if (!ex->route)
        return;
    PUT_STRING(out, "route", ex->route->name);
    if (!ex->upstream.lease.label[0])
        return;
    KEY(out, "upstream");
    FC_TEXT_LIT(out, "\"");
    put_escaped(out, slice_of(ex->upstream.lease.upstream->name));
    FC_TEXT_LIT(out, "/");
    put_escaped(out, (fc_slice){ex->upstream.lease.label, strlen(ex->upstream.lease.label)});
    FC_TEXT_LIT(out, "\"");
    if (ex->upstream.first_byte_ns)
        PUT_NUMBER(out, "upstream_us", (ex->upstream.first_byte_ns - ex->upstream.leased_ns) / FC_NS_PER_US);
    if (ex->upstream.lease.attempts > 1)
        PUT_NUMBER(out, "tries", ex->upstream.lease.attempts);
}

/* Write the request ID and the optional log fields. If User-Agent or Referer is repeated, log its first value. */
static void put_fields(const fc_exchange *ex, fc_text *out)
{
    const fc_http_req *req = ex->req;
    fc_slice agent = {NULL, 0}, referer = {NULL, 0};
    for (uint32_t i = 0; i < req->head.fields_len; i++) {
        const fc_http1_field *f = &req->head.fields[i];
        fc_slice v = fc_http_slice(req, f->value);
        if (f->id == FC_FIELD_USER_AGENT && !agent.p)
            agent = v;
        else if (f->id == FC_FIELD_REFERER && !referer.p)
            referer = v;
    }
    PUT_STRING(out, "request_id", exchange_request_id(ex));
    if (ex->identity.subject.n && proxy_of(req)->settings.log_subject)
        PUT_STRING(out, "subject", ex->identity.subject);
    char id[32];
    if (exchange_trace_id(ex, id))
        PUT_STRING(out, "trace_id", (fc_slice){id, sizeof id});
    if (agent.n)
        PUT_STRING(out, "user_agent", clip(agent, AGENT_MAX));
    if (referer.n) {
        const char *query = memchr(referer.p, '?', referer.n);
        PUT_STRING(out, "referer",
                   clip((fc_slice){referer.p, query ? (size_t)(query - referer.p) : referer.n}, AGENT_MAX));
    }
    if (ex->report.limit.p)
        PUT_STRING(out, "limit", ex->report.limit);
    if (ex->report.limit_dry_run.p)
        PUT_STRING(out, "limit_dry_run", ex->report.limit_dry_run);
    if (ex->report.cache)
        PUT_STRING(out, "cache", slice_of(ex->report.cache));
    if (ex->report.error)
        PUT_STRING(out, "error", (fc_slice){ex->report.error, strlen(ex->report.error)});
}

void access_log_write(const fc_exchange *ex)
{
    fc_proxy *proxy = proxy_of(ex->req);
    if (!proxy->log || ex->report.unlogged || (ex->route && !ex->route->log))
        return;
    bool failure = ex->report.error || ex->output.status >= 500 || (ex->grpc.is_call && exchange_grpc_failed(ex)) ||
                   ex->report.limit_dry_run.p;
    if (!failure && proxy->settings.log_sample < 1.0) {
        /* Sample with an accumulator, which gives an exact rate without random numbers. */
        proxy->log_share += proxy->settings.log_sample;
        if (proxy->log_share < 1.0)
            return;
        proxy->log_share -= 1.0;
    }
    char line[LINE_BYTES];
    fc_text out = fc_text_at(line, sizeof line - 2);
    put_time(proxy, &out);
    put_request(ex, &out);
    put_sizes(ex, &out);
    put_upstream(ex, &out);
    put_fields(ex, &out);
    memcpy(out.p, "}\n", 2);
    if (!fc_logfile_put(proxy->log, line, fc_text_len(&out) + 2))
        count(proxy, FC_CELL_LOG_DROPPED, 1);
}

void access_log_keep_recent(const fc_exchange *ex)
{
    uint64_t latency_us = exchange_latency_us(ex);
    if (FC_LIKELY(ex->output.status < 500 && latency_us < SLOW_US && !ex->report.error && ex->grpc.status <= 0))
        return;
    bool failed = ex->output.status >= 500 || exchange_grpc_failed(ex) ||
                  (ex->report.error && !strcmp(ex->report.error, "response_truncated"));
    if ((!failed && latency_us < SLOW_US) || ex->subrequest || ex->report.unlogged || (ex->route && !ex->route->log))
        return;
    const fc_http_req *req = ex->req;
    fc_recent *ring = &proxy_of(req)->recent[!failed];
    fc_text out = fc_text_at(ring->lines[ring->count++ % FC_RECENT_LINES], FC_RECENT_LINE_BYTES);
    put_time(proxy_of(req), &out);
    PUT_STRING(&out, "method", clip(fc_http_slice(req, req->head.method), METHOD_MAX));
    PUT_STRING(&out, "path", clip(fc_http_slice(req, req->head.path), RECENT_PATH_MAX));
    PUT_NUMBER(&out, "duration_us", latency_us);
    PUT_NUMBER(&out, "status", ex->output.status);
    PUT_NUMBER(&out, "grpc_status", ex->grpc.status > 0 ? (uint64_t)ex->grpc.status : 0);
    PUT_STRING(&out, "error", slice_of(ex->report.error ? ex->report.error : ""));
    PUT_STRING(&out, "request_id", exchange_request_id(ex));
    char id[32];
    PUT_STRING(&out, "trace_id", (fc_slice){id, exchange_trace_id(ex, id) ? sizeof id : 0});
    put_upstream(ex, &out);
    fc_text_put(&out, "}", sizeof "}");
    if (out.overflow) /* The names of the route and the upstream are too long. */
        ring->lines[--ring->count % FC_RECENT_LINES][0] = '\0';
}
