/* The credentials that must not reach an upstream. An internal redirect keeps the client's request, so these are the
 * credentials of every route that the request has passed. */
#pragma once

#include "exchange.h"

/* Return false if the request has nothing to withhold. */
static inline bool exchange_may_withhold(const fc_exchange *ex) { return ex->route->auth || ex->redirects.count; }

/* Return whether Authorization holds an API key that was never verified there, because the provider `admitting` came
 * first: a copy of the admitted key, or another one of ours. Any other value may be meant for the upstream. */
bool exchange_has_unverified_key(const fc_exchange *ex, const fc_auth_provider *admitting);
/* Return whether this header, cookie or query parameter carries a credential that must not be forwarded. */
bool exchange_withholds_header(const fc_exchange *ex, fc_http_field id, fc_slice name);
bool exchange_withholds_cookie(const fc_exchange *ex, fc_slice name);
bool exchange_withholds_parameter(const fc_exchange *ex, fc_slice name);
/* Return whether a provider reads a credential from this query parameter, whether or not it forwards that. */
bool exchange_is_credential_parameter(const fc_exchange *ex, fc_slice name);
/* Return whether an error page or X-Accel-Redirect has taken the request to another upstream than the client's. */
static inline bool exchange_changed_upstream(const fc_exchange *ex)
{
    return ex->redirects.route && ex->route->upstream && ex->route->upstream != ex->redirects.route->upstream;
}
/* Return whether this header may carry a credential for any route that the request has passed, verified or not. */
bool exchange_may_carry_credential(const fc_exchange *ex, fc_http_field id, fc_slice name);
/* Return whether a cookie can authenticate the request. */
bool exchange_auth_reads_cookies(const fc_exchange *ex);
/* Write "?" and the query without the credentials that must not be forwarded. Writes nothing if no parameter
 * remains. */
void exchange_put_query(fc_text *out, const fc_exchange *ex);
/* Like exchange_put_query, but omit even forwarded credentials, as redirects must. `route` replaces the current one,
 * and may be NULL. */
void exchange_put_public_query(fc_text *out, const fc_exchange *ex, const fc_route *route);
