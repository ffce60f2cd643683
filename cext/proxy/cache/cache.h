/* The response cache. internal.h describes its design. */
#pragma once

#include "proxy/exchange/exchange.h"

/* Respond from the cache, wait for another request's fetch, or prepare to store the upstream's response. */
request_phase cached_lookup;
/* Store the upstream's response, renew the entry after a 304, or replace an error with a stale response. */
upstream_phase cached_handle_response;
/* Serve a stale response if stale-if-error allows it. */
upstream_error_phase cached_replace_error;
/* Add Age and Cache-Status. */
response_filter cached_add_headers;

/* Note that the request may change a cached resource, and invalidate the affected URLs after it (RFC 9111 4.4). */
request_phase cached_watch_write;
upstream_phase cached_complete_write;
