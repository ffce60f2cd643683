/* What an exchange knows about the client's request. */
#pragma once

#include "exchange.h"
#include "fc/proxy/header_name.h"
#include "fc/proxy/path_variant.h"
#include "fc/proxy/query.h"

/* --- client.c ----------------------------------------------------------------------------------------------------- */

/* Return whether the peer is a trusted proxy. */
bool exchange_peer_is_trusted(const fc_http_req *req);
/* Find the client's address, using X-Forwarded-For from trusted proxies. Returns false if one of them reported a
 * malformed address. *client is then the address of that proxy. */
bool exchange_find_client(const fc_http_req *req, fc_addr *client);

/* Return the address that exchange_find_client finds. */
static inline fc_addr exchange_client(const fc_http_req *req)
{
    fc_addr client;
    exchange_find_client(req, &client);
    return client;
}

/* Return whether `address` belongs to a trusted proxy. */
bool proxy_trusts(const fc_proxy *proxy, const fc_addr *address);
/* Return whether the client used HTTPS, according to the listener or to X-Forwarded-Proto from a trusted proxy. */
bool exchange_is_https(const fc_http_req *req);
static inline fc_slice scheme_name(bool https) { return https ? (fc_slice){"https", 5} : (fc_slice){"http", 4}; }
/* Return the scheme that the client used: "http" or "https". */
static inline fc_slice exchange_scheme(const fc_http_req *req) { return scheme_name(exchange_is_https(req)); }

/* --- request_values.c --------------------------------------------------------------------------------------------- */

/* Return the value of the first header, cookie or query parameter with this name, or an empty slice. */
fc_slice exchange_header(const fc_http_req *req, fc_slice name);
fc_slice exchange_cookie(const fc_http_req *req, fc_slice name);
fc_slice exchange_query(const fc_http_req *req, fc_slice name);
/* These functions return the value of the header, cookie or query parameter `name`, or an empty slice unless it occurs
 * exactly once. Another spelling of the name, such as the header X_Name for X-Name, counts as a repetition. A cookie
 * value is trimmed and unquoted. */
fc_slice exchange_unique_header(const fc_http_req *req, fc_slice name);
fc_slice exchange_unique_cookie(const fc_http_req *req, fc_slice name);
fc_slice exchange_unique_query(const fc_http_req *req, fc_slice name);
#define FC_HOST_MAX 256
/* Write the requested host to `lower` and return it: in lower case, without the port, and truncated to 255 bytes. */
fc_slice exchange_host(const fc_http_req *req, char lower[FC_HOST_MAX]);

/* Parse Max-Forwards into *hops. Returns false if it is absent or invalid. */
bool exchange_max_forwards(const fc_http_req *req, uint64_t *hops);
/* Return whether the method may change a resource (RFC 9110 9.2.1). */
bool exchange_is_unsafe(const fc_http_req *req);
/* Parse the request's Accept-Encoding headers. */
fc_accept_coding exchange_accepted_codings(const fc_exchange *ex);
/* Return the request's method, host, path, query and headers in the form that the router takes. */
fc_router_request exchange_router_request(fc_exchange *ex);
/* Return the route that `q` matches, or NULL. */
const fc_route *exchange_find_route(const fc_exchange *ex, const fc_router_request *q);

/* --- header_class.c ----------------------------------------------------------------------------------------------- */

/* Return whether a header or trailer from the client is forwarded, before the route's transforms are applied.
 * Identity headers were removed on arrival; the caller must exclude them from trailers. */
bool exchange_forwards_header(const fc_exchange *ex, fc_http_field id, fc_slice name);
/* The same for a forward auth service, which also gets the names that only the upstream must not see. */
bool exchange_admits_header(const fc_exchange *ex, fc_http_field id, fc_slice name);
/* Remove a header such as X_User from a message in the scratch space if that also has X-User. A proxy in front may have
 * set X-User, and a WSGI server would join the two values. */
void exchange_remove_second_spellings(message *m);
/* Return whether only trusted proxies may send this header: Forwarded, X-Forwarded-* or X-Real-IP. */
bool exchange_is_forwarding_header(fc_http_field id, fc_slice name);
/* Return whether ordinary clients may not send this header: Forwarded, X-Forwarded-*, X-Real-IP, Proxy and the like. */
bool exchange_is_restricted_header(fc_http_field id, fc_slice name);
/* Return whether the request's Connection header makes this header hop-by-hop, which it would not be otherwise. */
bool exchange_is_connection_option(const fc_http_req *req, fc_http_field id, fc_slice name);
/* Return whether a forward auth service guards the route, or one that has redirected the request to it. */
bool exchange_has_forward_auth(const fc_exchange *ex);
/* Return whether the gateway removes this request header on every route. Used as the router's is_stripped callback. */
bool exchange_strips_header(const void *exchange, const fc_http1_field *field);
/* Return whether a response header is end-to-end and so is forwarded. */
bool exchange_forwards_reply_header(const char *base, const fc_http1_head *head, const fc_http1_field *field);
/* Return whether `name` is a conditional request header or Range. */
bool exchange_is_condition(fc_slice name);

/* --- identity.c --------------------------------------------------------------------------------------------------- */

/* Return the last provider's result. REQUIRES ex->identity.result. */
static inline const fc_auth_result *exchange_auth_result(const fc_exchange *ex)
{
    return (const void *)ex->identity.result->data;
}
/* Return a claim, encoded as in a header. It is empty if the credential lacks it or the configuration does not name it.
 */
fc_slice exchange_claim(const fc_exchange *ex, fc_slice path);
/* Return whether any auth provider sets this header, in which case clients may not send it on any route. */
bool table_is_identity_header(const fc_route_table *table, fc_slice name);
/* Return the verified value of an identity header. It is empty before authentication and for anonymous requests. */
fc_slice exchange_identity_header(const fc_exchange *ex, fc_slice name);
/* Return the value of a header that the configuration names: the verified one for an identity header, and otherwise the
 * first that the client sent, unless Connection names it. */
fc_slice exchange_policy_header(const fc_exchange *ex, fc_slice name);
/* Hash the subject or a claim together with its authority. */
uint64_t exchange_hash_identity(const fc_exchange *ex, const fc_hash_key *key, fc_slice value);
/* Hash the value of exchange_policy_header, together with the authority if it is a verified one. */
uint64_t exchange_hash_policy_header(const fc_exchange *ex, const fc_hash_key *key, fc_slice name);

/* --- correlation.c ------------------------------------------------------------------------------------------------ */

/* Generate the request ID, and continue or start a trace if tracing is on. */
void exchange_assign_ids(fc_exchange *ex);
/* Replace the request ID with a valid X-Request-Id of the request. REQUIRES: the peer is trusted. */
void exchange_adopt_request_id(fc_exchange *ex);
/* Write the request's trace ID as 32 hex digits. Return false and write nothing if tracing is off and the client did
 * not send exactly one valid traceparent header. */
bool exchange_trace_id(const fc_exchange *ex, char out[32]);

/* --- template.c --------------------------------------------------------------------------------------------------- */

/* Return whether a placeholder of this kind inserts a part of the client's URL. */
bool exchange_value_is_from_url(fc_value_kind kind);
/* Expand a value template. With `in_query`, the inserted values are percent-encoded. */
void exchange_put_value(fc_text *out, const fc_exchange *ex, const fc_value *value, bool in_query);
