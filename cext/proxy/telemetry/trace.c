/* W3C Trace Context: propagates the trace to the upstream, and queues sampled spans for export.
 * See fc/proto/trace.h for the header format. */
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
    char address[FC_ADDR_TEXT_MAX], lower[FC_HOST_MAX];
    fc_addr client = exchange_client(req);
    memcpy(s->trace, ex->trace.id, sizeof s->trace);
    s->span = ex->trace.span;
    s->parent = ex->trace.parent;
    s->client = ex->upstream.sends ? ex->trace.client : 0;
    s->start_ns = wall - (now - req->started_ns);
    s->end_ns = wall;
    s->upstream_start_ns = ex->upstream.leased_ns ? wall - (now - ex->upstream.leased_ns) : 0;
    s->upstream_response_ns = ex->upstream.first_byte_ns ? wall - (now - ex->upstream.first_byte_ns) : 0;
    s->sent_bytes = req->bytes_out;
    s->status = ex->output.started ? ex->output.status : 0;
    s->grpc_status = ex->grpc.is_call ? (uint8_t)(ex->grpc.status + 1) : 0;
    s->tries = ex->upstream.sends < 255 ? (uint8_t)ex->upstream.sends : 255;
    memcpy(s->version, fc_http_version(req), sizeof s->version);
    s->secure = fc_http_secure(req);
    s->cached = ex->report.cache && !ex->upstream.sends;
    PUT(s->method, fc_http_slice(req, req->head.method));
    PUT(s->error, text_of(ex->report.error));
    PUT(s->route, ex->route ? ex->route->name : text_of(""));
    PUT(s->upstream, text_of(ex->route && ex->route->upstream ? ex->route->upstream->name : ""));
    PUT(s->endpoint, text_of(ex->upstream.lease.label));
    PUT(s->host, exchange_host(req, lower));
    PUT(s->client_address, ((fc_slice){address, fc_addr_text(&client, address)}));
    PUT(s->path, fc_http_slice(req, req->head.path));
    fc_records_publish(proxy->tracing.spans, ticket);
}
