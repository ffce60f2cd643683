/* Metrics, the access log and traces. */
#ifndef FC_PROXY_TELEMETRY_TELEMETRY_H
#define FC_PROXY_TELEMETRY_TELEMETRY_H

#include "proxy/exchange/exchange.h"

response_filter metrics_detect_stream;
exchange_observer metrics_record, access_log_write;
/* Queue the span of a sampled exchange for export. */
exchange_observer trace_export;
/* Replace the incoming trace headers with the gateway's trace context. */
request_filter trace_propagate;

#endif
