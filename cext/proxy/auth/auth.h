/* Access control: address filters and authentication. */
#pragma once

#include "proxy/exchange/exchange.h"

/* Check the client's address against the IP filter of the route table, or of the route. */
request_phase ip_filter_check_table, ip_filter_check_route;
/* Verify the request's credential, and set ex->identity. */
request_phase auth_verify;
/* Pass the response of a forward auth service to the request that waits for it. */
upstream_phase auth_read_service_response;
/* Remove the token cookies that must not be forwarded, and all credentials if a redirect has changed the upstream. */
request_filter auth_withhold_credentials;
request_filter auth_add_identity;
/* Add the cookies that a forward auth service set. They bypass the cache. */
response_filter auth_add_cookies;
