/* Changes to requests and responses on their way through the gateway. */
#pragma once

#include "proxy/exchange/exchange.h"

/* Write the path and the query of the upstream request. */
request_filter transform_target;
/* Apply the route's header transforms. */
request_filter transform_request_headers;
response_filter transform_response_headers;
/* Add the headers that describe the client and this hop. */
request_filter forwarding_describe_client, forwarding_describe_hop;
response_filter forwarding_add_date, forwarding_add_via, forwarding_add_request_id;
/* Rewrite the upstream's URLs in Location and Refresh. */
response_filter transform_location;
/* Change the attributes of the upstream's cookies. */
response_filter transform_cookies;

/* Set the route of a CORS preflight to the one that the actual request would match, and answer it with that policy. */
request_phase cors_route_preflight, cors_answer_preflight;
response_filter cors_remove_upstream_headers, cors_add_headers;

response_filter coding_compress_response;

/* Call the route's Python hooks. */
request_phase hook_request;
response_filter hook_response;
