/* Metrics, the access log and traces. */
#pragma once

#include "proxy/exchange/exchange.h"

response_filter metrics_detect_stream;
exchange_observer metrics_record, access_log_write;
/* Keep a failed or slow request for the console, whether or not there is an access log. */
exchange_observer access_log_keep_recent;
/* Queue the span of a sampled exchange for export. */
exchange_observer trace_export;
/* Replace the incoming trace headers with the gateway's trace context. */
request_filter trace_propagate;

/* Return the latency of an exchange that has ended. That of a tunnel or a stream of events ends with the response head.
 */
static inline uint64_t exchange_latency_us(const fc_exchange *ex)
{
    uint64_t head_ns = ex->upstream.first_byte_ns;
    return ((ex->report.open_ended && head_ns ? head_ns : exchange_loop(ex)->now_ns) - ex->req->started_ns) /
           FC_NS_PER_US;
}
