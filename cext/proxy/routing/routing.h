/* Finds a request's route and upstream, and handles the requests that the gateway answers itself. */
#pragma once

#include "proxy/exchange/exchange.h"

/* Reject a request that the gateway and an upstream could interpret differently. */
request_phase routing_check_request;
/* Answer an OPTIONS request that is addressed to the gateway. */
request_phase routing_answer_last_hop;
/* Answer an ACME challenge for one of the proxy's domains. */
request_phase routing_serve_acme_challenge;
/* Set ex->table, and remove the headers that the client may not send. */
request_phase routing_select_table;
request_phase routing_redirect_to_https;
/* Set ex->route and ex->match, unless the route is known already. */
request_phase routing_find_route;
/* Apply the route's limits on the size and duration of a request, and decide whether it may upgrade. */
request_phase routing_apply_settings;
/* Send the route's redirect or fixed response. */
request_phase routing_respond_directly;
/* Replace the route with a branch of its traffic split. */
request_phase routing_split_traffic;
request_phase routing_mirror;

/* Follow the upstream's X-Accel-Redirect, and add the upstream's headers to the response of the internal route. */
upstream_phase routing_follow_accel_redirect;
response_filter routing_add_accel_headers;
/* If the redirect was to an event stream whose upstream fails, make the client come back. */
error_phase routing_ask_to_reconnect;
/* Replace the gateway's error, or the upstream's, with the route's error page, and give that page the error's status.
 */
error_phase routing_show_error_page;
upstream_phase routing_intercept_error;
response_filter routing_restore_error_status;

/* Prefer the endpoint that the upstream's sticky cookie names, and set the cookie if another has responded. */
request_phase sticky_read_cookie;
response_filter sticky_set_cookie;

/* Respond as to a request without a route, because its route only checks access. Returns false. */
bool routing_reject_unmatched(fc_exchange *ex);
