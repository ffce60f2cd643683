/* The request ID and the W3C Trace Context, which correlate an exchange with logs and traces elsewhere. */
#include "fc/base/bytes.h"
#include "request.h"

/* Generate a request ID of 64 random bits, enough to identify a request among billions of log lines. */
static void make_request_id(fc_exchange *ex)
{
    static const char hex[] = "0123456789abcdef";
    uint64_t v = fc_hash_next(&proxy_of(ex->req)->random);
    for (int i = 0; i < 16; i++, v >>= 4)
        ex->request_id[i] = hex[v & 15];
    ex->request_id_len = 16;
}

/* Adopt a request ID, unless it is too long or would need escaping in responses and logs. */
static void take_request_id(fc_exchange *ex, fc_slice id)
{
    if (!id.n || id.n > FC_REQUEST_ID_MAX)
        return;
    for (size_t i = 0; i < id.n; i++)
        if (id.p[i] <= ' ' || id.p[i] >= 0x7F || id.p[i] == '"' || id.p[i] == '\\')
            return;
    ex->request_id_len = (uint8_t)id.n;
    memcpy(ex->request_id, id.p, id.n);
}

void exchange_adopt_request_id(fc_exchange *ex)
{
    const fc_http_req *req = ex->req;
    for (uint32_t i = 0; i < req->head.fields_len; i++)
        if (req->head.fields[i].id == FC_FIELD_X_REQUEST_ID)
            take_request_id(ex, fc_slice_at(req->base, req->head.fields[i].value));
}

static uint64_t new_id(fc_proxy *proxy)
{
    uint64_t id;
    while (!(id = fc_hash_next(&proxy->random)))
        ;
    return id;
}

/* Parse the incoming traceparent. Returns false if it is absent, invalid or repeated (W3C Trace Context 4.2). */
static bool extract_context(const fc_http_req *req, fc_trace *trace)
{
    bool found = false;
    for (uint32_t i = 0; i < req->head.fields_len; i++) {
        const fc_http1_field *f = &req->head.fields[i];
        if (f->id != FC_FIELD_TRACEPARENT)
            continue;
        if (found || !fc_traceparent_read(trace, fc_http_slice(req, f->value)))
            return false;
        found = true;
    }
    return found;
}

bool exchange_trace_id(const fc_exchange *ex, char out[32])
{
    fc_trace trace = ex->trace;
    if (!trace.span && !extract_context(ex->req, &trace))
        return false;
    fc_trace_id_write(trace.id, out);
    return true;
}

static void begin_trace(fc_exchange *ex)
{
    fc_proxy *proxy = proxy_of(ex->req);
    if (!(proxy->tracing.trust || exchange_peer_is_trusted(ex->req)) || !extract_context(ex->req, &ex->trace)) {
        uint64_t high = new_id(proxy), low = new_id(proxy);
        memcpy(ex->trace.id, &high, 8);
        memcpy(ex->trace.id + 8, &low, 8);
        ex->trace.parent = 0;
        /* The `traceidratio` sampler of OpenTelemetry's Python SDK ignores the flag, and applies the same test. */
        ex->trace.sampled = fc_load_be64(ex->trace.id + 8) < proxy->tracing.sample;
    }
    ex->trace.span = new_id(proxy);
    ex->trace.client = new_id(proxy);
}

void exchange_assign_ids(fc_exchange *ex)
{
    make_request_id(ex);
    if (proxy_of(ex->req)->tracing.on)
        begin_trace(ex);
}
