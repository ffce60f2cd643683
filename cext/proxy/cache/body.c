/* Private copies of cached bodies.
 *
 * Any worker may replace or evict an entry at any time, so a hit copies the body into the worker's own buffers before
 * it sends the head, and then sends those buffers by reference. A slow client thus holds nothing in shared memory, and
 * a killed worker leaves nothing behind. Downloads of the same entry share one copy. When a client is short of
 * memory, its requests for large entries go to the upstream, which can be paused for a slow client. */
#include <stdlib.h>

#include "fc/ds/list.h"
#include "internal.h"

struct cached_body {
    cached_body *next, **link; /* Links in the list proxy->downloads. `link` is NULL if this copy is not in the list. */
    fc_cache_item item;
    uint64_t at, n; /* Byte offset and length of the copied range of the cached body. */
    uint32_t refs, pieces_len;
    fc_buf *pieces[]; /* FC_BUF_LARGE bytes each, except for the last. */
};

static cached_body *find_copy(const fc_proxy *proxy, const fc_cache_item *item, uint64_t at, uint64_t n)
{
    for (cached_body *body = proxy->downloads; body; body = body->next)
        if (body->item.block == item->block && body->item.shard == item->shard && body->item.version == item->version &&
            body->at <= at && at + n <= body->at + body->n)
            return body;
    return NULL;
}

static bool read_pieces(fc_proxy *proxy, cached_body *body, fc_account client)
{
    for (uint64_t done = 0; done < body->n; done += FC_BUF_LARGE) {
        uint32_t n = (uint32_t)(body->n - done < FC_BUF_LARGE ? body->n - done : FC_BUF_LARGE);
        fc_buf *buf = fc_buf_charge(fc_buf_get(proxy->server.loop->bufs, n), client);
        if (!buf)
            return false;
        body->pieces[body->pieces_len++] = buf;
        buf->used = n;
        if (!fc_cache_read(proxy->cache, &body->item, (uint32_t)(body->at + done), buf->data, n))
            return false;
    }
    return true;
}

cached_body *cached_body_open(fc_exchange *ex, fc_cache_item *item, uint64_t at, uint64_t n)
{
    fc_proxy *proxy = proxy_of(ex->req);
    bool large = n > FC_BUF_LARGE;
    cached_body *body = large ? find_copy(proxy, item, at, n) : NULL;
    if (body) {
        body->refs++;
        return body;
    }
    /* The first copy is outside the budget, so that an entry of any size can be served. */
    fc_account client = large && !proxy->downloads ? 0 : fc_http_account(ex->req);
    if (large ? client && n > exchange_optional_memory(ex) : !fc_conn_admits(&ex->req->conn->conn))
        return NULL;
    if (!(body = malloc(sizeof *body + (n / FC_BUF_LARGE + 1) * sizeof(fc_buf *))))
        return NULL;
    *body = (cached_body){.item = *item, .at = at, .n = n, .refs = 1};
    if (!read_pieces(proxy, body, client)) {
        cached_body_close(body);
        return NULL;
    }
    if (large)
        FC_LIST_PUSH(&proxy->downloads, body);
    return body;
}

fc_buf *cached_body_piece(const cached_body *body, uint64_t at, fc_slice *bytes)
{
    fc_buf *buf = body->pieces[(at - body->at) / FC_BUF_LARGE];
    size_t skip = (at - body->at) % FC_BUF_LARGE;
    *bytes = (fc_slice){buf->data + skip, buf->used - skip};
    return buf;
}

void cached_body_close(cached_body *body)
{
    if (--body->refs)
        return;
    if (body->link)
        FC_LIST_REMOVE(body);
    for (uint32_t i = 0; i < body->pieces_len; i++)
        fc_buf_unref(body->pieces[i]);
    free(body);
}
