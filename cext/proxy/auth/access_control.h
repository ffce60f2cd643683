/* The access checks of an exchange, and the removal of credentials from the forwarded request. */
#ifndef FC_PROXY_AUTH_ACCESS_CONTROL_H
#define FC_PROXY_AUTH_ACCESS_CONTROL_H

#include "proxy/exchange.h"

/* --- auth/ip_filter.c -------------------------------------------------------------------------------------------- */

/* Check the client's address against an IP filter. Returns false after responding with 403. */
bool exchange_check_address(fc_exchange *ex, fc_slice filter);

/* --- auth/authenticate.c ------------------------------------------------------------------------------------------ */

/* Authenticate the request and set ex->subject. Returns false if the request was rejected or is waiting for
 * verification. A waiting request resumes in exchange_resume_user_limits. REQUIRES ex->route->auth. */
bool exchange_authenticate(fc_exchange *ex);

/* --- auth/identity.c --------------------------------------------------------------------------------------------- */

/* Return whether any auth provider sets this header, in which case clients may not send it on any route. */
bool exchange_is_identity_header(const fc_route_table *table, fc_slice name);
/* Remove identity headers from the parsed request, and forwarding headers unless the peer is a trusted proxy. */
void exchange_remove_forged_headers(fc_exchange *ex);
/* Return the verified value of an identity header. It is empty before authentication and for anonymous requests. */
fc_slice exchange_identity_header(const fc_exchange *ex, fc_slice name);
/* Return the value of a header that the configuration names: the verified one for an identity header, and otherwise the
 * first that the client sent. */
fc_slice exchange_policy_header(const fc_exchange *ex, fc_slice name);

/* --- auth/forward_auth.c ----------------------------------------------------------------------------------------- */

/* Write the line "METHOD SCHEME HOST TARGET" and the header lines for the auth service. Returns false after responding
 * with an error. */
bool exchange_describe_request(fc_exchange *ex, fc_text *out);
/* Send the response in ex->identity, and end the exchange. */
void exchange_relay_denial(fc_exchange *ex);

/* --- auth/withhold.c --------------------------------------------------------------------------------------------- */

/* Return whether this header carries a credential that must not be forwarded. REQUIRES ex->route->auth. */
bool exchange_withholds(const fc_exchange *ex, fc_http_field id, fc_slice name);
bool exchange_withholds_parameter(const fc_exchange *ex, fc_slice name);
/* Write "?" and the query without the credentials that must not be forwarded. Writes nothing if no parameter
 * remains. */
void exchange_put_query(fc_text *out, const fc_exchange *ex, fc_slice query);
/* Like exchange_put_query, but omit even the credentials that `route` forwards, as redirects must. `route` may be NULL.
 */
void exchange_put_public_query(fc_text *out, const fc_http_req *req, const fc_route *route);
/* Remove the token cookies from the last header in `out`, which starts at `line` and has the value `cookies`. */
void exchange_withhold_cookies(fc_text *out, const fc_exchange *ex, char *line, fc_slice cookies);
/* Return whether a cookie can authenticate a request on this route. REQUIRES ex->route->auth. */
bool exchange_auth_reads_cookies(const fc_exchange *ex);

#endif
