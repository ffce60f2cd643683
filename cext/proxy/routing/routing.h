/* Finds a request's route and upstream, and handles the requests that the gateway answers itself. */
#ifndef FC_PROXY_ROUTING_ROUTING_H
#define FC_PROXY_ROUTING_ROUTING_H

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

#endif
