/* W3C Trace Context: propagates the trace to the upstream, and queues sampled spans for export.
 * See fc/proto/trace.h for the header format. */
#include "proxy/exchange/forward.h"
#include "proxy/exchange/request.h"
#include "telemetry.h"

bool trace_propagate(fc_exchange *ex, message *request)
{
    if (!ex->trace.span)
        return true;
    /* Drop tracestate unless the incoming traceparent was accepted (W3C Trace Context 3.3.1). */
    for (uint32_t i = request->head.fields_len; i-- > 0;)
        if (request->head.fields[i].id == FC_FIELD_TRACEPARENT ||
            (!ex->trace.parent && fc_slice_is_nocase(message_name(request, i), "tracestate")))
            message_remove(request, i);
    char value[FC_TRACEPARENT_LEN];
    fc_traceparent_write(&ex->trace, ex->trace.client, value);
    message_add(request, SLICE("traceparent"), (fc_slice){value, sizeof value});
    return true;
}

static void put(char *out, size_t capacity, fc_slice text)
{
    size_t n = text.n < capacity ? text.n : capacity - 1;
    if (n)
        memcpy(out, text.p, n);
    memset(out + n, 0, capacity - n);
}

#define PUT(field, text) put(field, sizeof(field), text)

static fc_slice text_of(const char *text) { return (fc_slice){text, text ? strlen(text) : 0}; }

/* Return the path that the upstream was asked for, which a rewrite may have changed. */
static fc_slice upstream_path(const fc_exchange *ex)
{
    if (!ex->request) /* An internal redirect has discarded the request. */
        return fc_http_slice(ex->req, ex->req->head.path);
    const message *request = &ex->request->message;
    fc_slice target = message_slice(request, request->head.target);
    const char *query = memchr(target.p, '?', target.n);
    return query ? (fc_slice){target.p, (size_t)(query - target.p)} : target;
}

/* Fill in the client span. An attempt counts once it has chosen a target, even if it could not connect. */
static void put_attempt(fc_trace_span *s, const fc_exchange *ex)
{
    const fc_lease *lease = &ex->upstream.lease;
    if (!lease->label[0])
        return;
    s->client = ex->trace.client;
    uint64_t started_ns = ex->upstream.leased_ns ? ex->upstream.leased_ns : lease->started_ns;
    if (started_ns)
        s->upstream_start_ns = s->end_ns - (exchange_loop(ex)->now_ns - started_ns);
    s->upstream_status = ex->upstream.status;
    s->upstream_secure = lease->upstream->settings.securer != nullptr;
    s->tries = lease->attempts < UINT8_MAX ? (uint8_t)lease->attempts : UINT8_MAX;
    PUT(s->upstream_error, text_of(ex->upstream.error));
    PUT(s->upstream, text_of(lease->upstream->name));
    PUT(s->endpoint, text_of(lease->label));
    PUT(s->upstream_path, upstream_path(ex));
}

void trace_export(const fc_exchange *ex)
{
    fc_http_req *req = ex->req;
    fc_proxy *proxy = proxy_of(req);
    if (!ex->trace.sampled || !proxy->tracing.spans)
        return;
    uint64_t ticket, now = req->server->loop->now_ns, wall = fc_wall_ns();
    fc_trace_span *s = fc_records_put(proxy->tracing.spans, &ticket);
    count(proxy, s ? FC_CELL_SPANS : FC_CELL_SPANS_DROPPED, 1);
    if (!s)
        return;
    char address[FC_ADDR_TEXT_MAX];
    fc_addr client = exchange_client(req);
    *s = (fc_trace_span){};
    memcpy(s->trace, ex->trace.id, sizeof s->trace);
    s->span = ex->trace.span;
    s->parent = ex->trace.parent;
    s->start_ns = wall - (now - req->started_ns);
    s->end_ns = wall;
    s->sent_bytes = req->bytes_out;
    s->status = ex->output.started ? ex->output.status : 0;
    s->grpc_status = ex->grpc.is_call ? (uint8_t)(ex->grpc.status + 1) : 0;
    memcpy(s->version, fc_http_version(req), sizeof s->version);
    s->secure = fc_http_secure(req);
    s->cached = ex->report.cache && !ex->upstream.sends;
    PUT(s->method, fc_http_slice(req, req->head.method));
    PUT(s->error, text_of(ex->report.error));
    PUT(s->route, ex->route ? ex->route->name : text_of(""));
    PUT(s->pattern, ex->route ? ex->route->pattern : text_of(""));
    PUT(s->authority, fc_http_slice(req, req->head.authority));
    PUT(s->client_address, ((fc_slice){address, fc_addr_text(&client, address)}));
    PUT(s->path, fc_http_slice(req, req->head.path));
    put_attempt(s, ex);
    fc_records_publish(proxy->tracing.spans, ticket);
}
