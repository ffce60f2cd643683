/* Counts finished requests by route and status, and records their latency. */
#include "telemetry.h"

bool metrics_detect_stream(fc_exchange *ex, response *r)
{
    ex->report.open_ended =
        r->source == FROM_UPGRADE || ex->grpc.streaming ||
        (r->message.head.framing != FC_BODY_LENGTH &&
         fc_slice_starts_with_nocase(message_find(&r->message, SLICE("Content-Type")), "text/event-stream"));
    return true;
}

void metrics_record(const fc_exchange *ex)
{
    const fc_http_req *req = ex->req;
    const fc_proxy_metrics *metrics = &proxy_of(req)->metrics;
    uint64_t *row = metrics->row;
    if (!row || ex->subrequest)
        return;
    const fc_route_metrics *route = ex->route ? route_metrics(ex) : metrics->unrouted;
    uint32_t status = !ex->output.started ? 0 : ex->output.status < FC_STATUS_END ? ex->output.status : 500u;
    row[route->requests[status] ? route->requests[status] : metrics->register_status(metrics->owner, route, status)]++;
    row[metrics->cell[FC_CELL_BYTES_IN]] += req->body_in;
    row[metrics->cell[FC_CELL_BYTES_OUT]] += req->bytes_out;
    uint64_t head_ns = ex->upstream.first_byte_ns;
    fc_hist_record(FC_HIST_LATENCY_US, row + route->duration_us, exchange_latency_us(ex));
    const fc_upstream *upstream = ex->upstream.lease.upstream;
    if (head_ns && upstream && upstream->duration_us)
        fc_hist_record(FC_HIST_LATENCY_US, row + upstream->duration_us,
                       (head_ns - ex->upstream.leased_ns) / FC_NS_PER_US);
}
