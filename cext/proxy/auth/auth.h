/* Access control: address filters and authentication. */
#ifndef FC_PROXY_AUTH_AUTH_H
#define FC_PROXY_AUTH_AUTH_H

#include "proxy/exchange/exchange.h"

/* Check the client's address against the IP filter of the route table, or of the route. */
request_phase ip_filter_check_table, ip_filter_check_route;
/* Verify the request's credential, and set ex->identity. */
request_phase auth_verify;
/* Remove the token cookies and the bearer key that must not be forwarded. */
request_filter auth_withhold_credentials;
request_filter auth_add_identity;
/* Add the cookies that a forward auth service set when it admitted the request. They bypass the cache. */
response_filter auth_add_cookies;

/* --- forward_auth.c ----------------------------------------------------------------------------------------------- */

/* Write the line "METHOD SCHEME HOST TARGET" and the header lines for the auth service. Returns false after responding
 * with an error. */
bool exchange_describe_request(fc_exchange *ex, fc_text *out);
/* Send the response in ex->identity.result, and end the exchange. */
void exchange_relay_denial(fc_exchange *ex);

#endif
