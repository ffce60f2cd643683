/* The interface between an exchange and the response cache. */
#ifndef FC_PROXY_CACHE_RESPONSE_CACHE_H
#define FC_PROXY_CACHE_RESPONSE_CACHE_H

#include "proxy/exchange.h"

/* Looks the request up in the response cache. Returns true if the cache handles it, either by responding or by calling
 * exchange_send_upstream later. `match` may be NULL if ex->head_out is built. REQUIRES: the route has a cache, and all
 * access checks have passed. */
bool exchange_cache_lookup(fc_exchange *ex, const fc_router_match *match);
/* Returns whether the method may change a resource (RFC 9110 9.2.1). */
bool exchange_is_unsafe(const fc_http_req *req);
/* Invalidates the URLs that this response to an unsafe request affects (RFC 9111 4.4). `head` is NULL if the request
 * ended without a response, in which case the upstream may have executed it. */
void exchange_cache_invalidate(fc_exchange *ex, const char *base, const fc_http1_head *head);
/* Pass the upstream's response head to the cache. `reusable` is whether its connection can be pooled. Returns true if
 * the cache has responded or resent the request, in which case the caller must not use `ex` again. This and the
 * following functions REQUIRE ex->cache. */
bool exchange_cache_on_reply(fc_exchange *ex, const char *base, const fc_http1_head *head, size_t head_len,
                             bool reusable);
/* Append body bytes to the cache entry being written. REQUIRES exchange_cache_storing. */
void exchange_cache_store(fc_exchange *ex, const char *p, size_t n);
void exchange_cache_commit(fc_exchange *ex);
bool exchange_cache_storing(const fc_exchange *ex);
/* Serve a stale response after an upstream error, if stale-if-error allows it. Returns whether it did. */
bool exchange_cache_serve_stale(fc_exchange *ex, const char *why);
/* Serve the entry that the lookup found. Returns false, having sent nothing, if it can no longer be read or the client
 * does not accept its content coding. */
bool exchange_cache_serve(fc_exchange *ex);
void exchange_cache_drain(fc_exchange *ex);
size_t exchange_cache_headers_size(const fc_exchange *ex);
void exchange_put_cache_headers(const fc_exchange *ex, fc_text *out);
/* Return whether `name` is a conditional request header or Range. */
bool exchange_is_condition(fc_slice name);
void exchange_cache_end(fc_exchange *ex);
/* Return the cache status for the access log: "hit", "stale", "revalidated", "miss", "refresh" or NULL. */
const char *exchange_cache_log_status(const fc_exchange *ex);

#endif
