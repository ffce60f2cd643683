/* Counts the usage of consumers in the meter (fc/shm/meter.h), and enforces their plans' quotas. */
#pragma once

#include "proxy/exchange/exchange.h"

/* Charge the request of an identity with a plan, or reject it if that would exceed a quota. */
request_phase usage_charge;
/* Read the cost from a response that another one may replace, such as one with X-Accel-Redirect. */
upstream_phase usage_read_cost;
/* Read the cost that a stream, such as a gRPC call, names only at its end. */
trailer_observer usage_read_trailers;
/* Settle the request's cost, and add the RateLimit headers of its quotas. */
response_filter usage_settle;
