/* Internals of the shared-memory response cache.
 *
 * Each response is one entry in an fc_cache (fc/shm/cache.h). Its metadata is a cached_head followed by the text of the
 * response head, and its value is the body. With Vary, the primary key holds the list of header names, and each
 * variant's key includes those headers' values. An entry is tagged with its URL, its path prefixes and the origin's
 * Cache-Tag values, so a purge by any of them is a single write.
 *
 * A lookup has these outcomes:
 *   - Fresh: serve the entry.
 *   - Within stale-while-revalidate: serve the entry and revalidate it in the background.
 *   - Stale: revalidate. A 304 renews the entry; after an error, stale-if-error may allow serving it.
 *   - Miss: claim the key, fetch the response, and store it while relaying it.
 *   - Claimed by another request: wait briefly and repeat the lookup.
 *
 * Invariants
 *  1. A response is served only if it was stored whole, and a download that has begun does not depend on its entry.
 *  2. The key covers the route, the forwarded URL, whatever else conveys the client's URL to the upstream, and the
 *     route's key headers; with per_user, also the user. Variants are selected on the request as forwarded. Anything
 *     else that affects a response must be named in its Vary.
 *  3. A worker that dies during a fetch blocks other requests for at most the route's wait_ms.
 *  4. A response is stored with all of its tags or not at all.
 *  5. After a purge of a URL, no request for it gets an older response, even one that was stored for another URL. */
#pragma once

#include "cache.h"
#include "fc/proxy/freshness.h"
#include "fc/proxy/proxy.h"
#include "fc/shm/cache.h"
#include "proxy/exchange/forward.h"
#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"
#include "proxy/exchange/route.h"

#define CACHED_KEY_BYTES 16u
#define CACHED_URL_MAX 8192u /* Longer URLs are not cached. */
#define CACHED_DEPTH_MAX 32u /* Paths with more slashes are not cached. */
/* After an uncacheable response, requests for the same key go directly to the upstream for this long, instead of
 * waiting for each other (hit-for-pass). */
#define CACHED_PASS_NS (10 * FC_NS_PER_S)
#define CACHED_FIELDS_MAX 256

static inline fc_slice key_slice(const uint64_t key[2]) { return (fc_slice){(const char *)key, CACHED_KEY_BYTES}; }
static inline fc_slice tag_slice(const fc_purge_tag *tag) { return (fc_slice){(const char *)tag, sizeof *tag}; }

/* Purge counters are local to a machine, so an entry from another one has this generation. */
#define CACHED_GENERATION_UNKNOWN UINT64_MAX

enum cached_kind { CACHED_RESPONSE = 1, CACHED_VARIES, CACHED_PASS };

/* Other machines can supply this struct, so read_metadata in peers.c must validate every offset and bool. */
typedef struct cached_head {
    uint64_t stored_ns;    /* Monotonic time at which the response was stored. Its age was then `initial_age`. */
    int64_t last_modified; /* Unix time, or -1 if absent. */
    int64_t date;          /* The Date header as Unix time. */
    uint32_t initial_age, lifetime, while_revalidate, if_error;
    /* Offsets and lengths of the ETag and Last-Modified values in the stored headers. The length is 0 if the header is
     * absent. */
    uint32_t etag_at, etag_len, modified_at, modified_len;
    uint32_t text_len;
    uint16_t status;
    bool must_revalidate, no_cache;
    /* The upstream explicitly allowed caching, with `public` or a lifetime such as max-age; see fc_reuse_declared. */
    bool declared;
    uint64_t url_id, generation; /* Those of the request that fetched the response; see cached_context. */
} cached_head;

typedef struct cached_context {
    exchange_context context;
    body_filter filter; /* Stores the response body. */
    /* The request headers as the upstream will see them, before the cache adds conditional headers. Until
     * `sent` is set, these are the client's headers. */
    const fc_http1_head *forwarded;
    const char *forwarded_base;
    upstream_request *sent; /* Holds `forwarded`; NULL until the upstream request is built. */
    uint64_t primary[2], key[2];
    /* If several URLs can share the entry: a hash that is equal for URLs that the same purges cover. Otherwise 0. */
    uint64_t url_id;
    fc_request_info request;
    fc_cache_item item; /* The entry that the lookup found. */
    cached_head head;   /* Metadata of `item`. */
    /* Copy of the cache entry's metadata: a cached_head struct, followed by the serialized response head. */
    fc_buf *text;
    /* Snapshot of the cache's purge counters, taken before the upstream request. It is stored with the response, so
     * that a purge that happens during the request also invalidates that response. */
    uint64_t epoch, generation;
    fc_cache_put put;
    uint64_t claimed_until; /* When this request's claim on `key` expires, or 0 if it has none. */
    fc_exchange *exchange;
    struct cached_sharing *sharing; /* NULL unless the request missed a cache that is shared with other machines. */
    bool found, validating, storing, hit, waited, unsafe, renewed;
    bool bypass;         /* The response is not stored, because another request is revalidating the entry. */
    bool withdrawn;      /* The entry could not be updated after a 304. It is deleted once its body is copied. */
    const char *forward; /* The `fwd` reason for Cache-Status, or NULL if the request was not forwarded. */
    const char *detail;
    uint32_t age; /* Age of the entry, in seconds. */
    uint16_t forward_status;
    uint64_t wait_until_ns, wait_step_ms;
    fc_timer timer;
    uint64_t body_at, body_left; /* Offset and length of the body bytes still to send. */
    struct cached_body *body;    /* This worker's copy of the cached body that is being sent. */
} cached_context;

extern const context_type cached_type;
static inline cached_context *cached_of(const fc_exchange *ex) { return exchange_context_of(ex, &cached_type); }

/* --- serve.c: lookup ---------------------------------------------------------------------------------------------- */

/* Return whether the entry in the context's item has been neither purged nor replaced since the lookup. */
bool cached_entry_exists(const fc_exchange *ex);
/* Delete the entry in the context's item, which was found under `key`, and the copy that other machines can load. */
void cached_delete_entry(fc_exchange *ex, const uint64_t key[2]);
/* Add the context, whose timer calls `on_timer`. Returns NULL if no buffer is available. */
cached_context *cached_begin(fc_exchange *ex, void (*on_timer)(fc_timer *timer, void *ctx));
/* Record the purge counters and add the validators, before the request is sent upstream. */
void cached_prepare_fetch(fc_exchange *ex);

/* Serve a stale response after an upstream error, if stale-if-error allows it. Returns whether it did. */
bool cached_serve_stale(fc_exchange *ex);
void cached_count_lookup(fc_exchange *ex, bool hit);

/* --- send.c: hits ------------------------------------------------------------------------------------------------- */

/* Serve the entry that the lookup found. Returns false, having sent nothing, if it can no longer be read or the client
 * does not accept its content coding. */
bool cached_serve(fc_exchange *ex);
void cached_drain(fc_exchange *ex);
/* Return whether the client accepts every coding in the response's Content-Encoding. */
bool cached_accepts_coding(const fc_exchange *ex, const char *base, const fc_http1_head *head);

/* --- claim.c: one fetch per entry --------------------------------------------------------------------------------- */

/* Claim the context's key until the monotonic time `until`. Returns the result of fc_cache_claim. */
int cached_claim(fc_exchange *ex, uint64_t until);
/* These two functions do nothing unless the request still holds its claim. */
void cached_extend_claim(fc_exchange *ex, uint64_t until);
void cached_release_claim(fc_exchange *ex);
/* Release the claim if a slow client is delaying the response, so that a waiting request can take over. Otherwise set
 * the timer for the next check. */
void cached_watch_client(fc_exchange *ex);

/* --- refresh.c: background revalidation --------------------------------------------------------------------------- */

/* Start to refresh the stale entry that `client` found, unless it is claimed. REQUIRES: `sent` is set. */
void cached_refresh(fc_exchange *client);
/* Return whether `ex` is a refresh, and another request has stored a newer response in the meantime. */
bool cached_refresh_superseded(const fc_exchange *ex);
void cached_refresh_end(fc_exchange *ex);

/* --- request.c: revalidation -------------------------------------------------------------------------------------- */

/* Set ex->request. While `validating`, the cached response's validators (ETag, Last-Modified) replace the client's
 * conditional headers; if they do not fit, that flag is cleared. A refresh never sends the client's conditions.
 * REQUIRES: `sent` is set. */
void cached_set_validators(fc_exchange *ex);

/* --- key.c: keys and tags ----------------------------------------------------------------------------------------- */

/* Return whether the key must be computed from the upstream request, because transforms, hooks or a path template make
 * that differ from the client's. */
bool cached_route_transforms(const fc_route *route);
/* Compute the request's cache key without Vary, in the context's primary. Returns false if the request is too long to
 * cache, or if the key must name a user and authentication found none. */
bool cached_primary_key(fc_exchange *ex);
/* Sets the context's key to the cache key for this request's values of the Vary headers. `names` lists those headers,
 * one per line. */
void cached_variant_key(fc_exchange *ex, fc_slice names);
/* Initialize `stamp` with tags for the request's URL and its path prefixes. The tags are stored with the response, so
 * that purging the URL or a prefix invalidates it. Returns false if the URL is malformed or exceeds a limit. */
bool cached_stamp(const fc_exchange *ex, fc_cache_stamp *stamp);
/* Return whether the entry that the lookup found was stored for another URL, and this request's URL may have been
 * purged since. The entry lacks this URL's tags, so it has survived such a purge. */
bool cached_url_was_purged(const fc_exchange *ex);
/* Add the values of the response's Cache-Tag headers to `stamp`, so that it can be purged by tag. Returns NULL on
 * success, or the reason for failure: "tag-encoding" or "too-many-tags". */
const char *cached_stamp_response(const fc_exchange *ex, fc_cache_stamp *stamp, const char *base,
                                  const fc_http1_head *head);

/* Invalidate the request's URL, and those in the Location and Content-Location of `received`, which may be NULL. */
void cached_invalidate(fc_exchange *ex, const upstream_response *received);

/* --- peers.c: other machines -------------------------------------------------------------------------------------- */

/* Record a purge for other machines. Call this before applying it. */
void cached_share_purge(fc_proxy *proxy, const fc_purge_record *record);
/* Request the entry the context's key from other machines. If this returns true, the request waits for its cache timer.
 */
bool cached_await_peers(fc_exchange *ex);
/* Record which shared purges precede the upstream request. */
void cached_note_position(fc_exchange *ex);
/* Record tag number `index` of the response being stored. REQUIRES, like the next two: the context's sharing is set. */
void cached_note_tag(const fc_exchange *ex, uint32_t index, const fc_purge_tag *tag);
/* Keep all machines from loading the shared copy of the context's item. Their local copies are not affected. */
void cached_withdraw_shared(fc_exchange *ex, const uint64_t key[2]);
/* Offer the entry that the request has just stored to other machines. */
void cached_share_entry(fc_exchange *ex);
void cached_sharing_end(fc_exchange *ex);

/* --- body.c: private copies of bodies ----------------------------------------------------------------------------- */

typedef struct cached_body cached_body;

/* Returns a copy of `n` bytes of the item's value from offset `at`, or NULL if the entry is gone or memory is short. */
cached_body *cached_body_open(fc_exchange *ex, fc_cache_item *item, uint64_t at, uint64_t n);
/* Return the buffer that holds byte offset `at` of the cached body, and set *bytes to the rest of that buffer from
 * `at`. */
fc_buf *cached_body_piece(const cached_body *body, uint64_t at, fc_slice *bytes);
void cached_body_close(cached_body *body);
