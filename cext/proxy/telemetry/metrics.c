/* Counts finished requests by route and status, and records their latency. */
#include "telemetry.h"

void metrics_record(const fc_exchange *ex)
{
    const fc_http_req *req = ex->req;
    const fc_proxy_metrics *metrics = &proxy_of(req)->metrics;
    uint64_t *row = metrics->row;
    if (!row || ex->subrequest)
        return;
    unsigned status = ex->output.status < 600 ? ex->output.status : 500u;
    row[(ex->route ? metered_route(ex)->cells
                   : metrics->unrouted)[ex->output.started ? status / 100u - 1 : FC_STATUS_CLASSES - 1]]++;
    row[metrics->cell[FC_CELL_BYTES_IN]] += req->body_in;
    row[metrics->cell[FC_CELL_BYTES_OUT]] += req->bytes_out;
    fc_hist_record(FC_HIST_LATENCY_US, row + (ex->route ? ex->route->duration_us : metrics->duration_us),
                   (exchange_loop(ex)->now_ns - req->started_ns) / FC_NS_PER_US);
    if (ex->upstream.first_byte_ns && ex->route && ex->route->upstream_us)
        fc_hist_record(FC_HIST_LATENCY_US, row + ex->route->upstream_us,
                       (ex->upstream.first_byte_ns - ex->upstream.leased_ns) / FC_NS_PER_US);
}
