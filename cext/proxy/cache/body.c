/* Private copies of cached bodies.
 *
 * Any worker may replace or evict an entry at any time, so a hit copies the body into the worker's own buffers before
 * it sends the head, and then sends those buffers by reference. A slow client thus holds nothing in shared memory, and
 * a killed worker leaves nothing behind. Downloads of the same entry share one copy. When a worker's copies reach their
 * limit, further requests for large entries go to the upstream, which can be paused for a slow client. */
#include <stdlib.h>

#include "fc/ds/list.h"
#include "internal.h"

/* A worker's private copies of cached bodies may total this many bytes plus the size of the largest cache entry. */
#define DOWNLOAD_BYTES (64u << 20)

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

static bool read_pieces(fc_proxy *proxy, cached_body *body)
{
    for (uint64_t done = 0; done < body->n; done += FC_BUF_LARGE) {
        uint32_t n = (uint32_t)(body->n - done < FC_BUF_LARGE ? body->n - done : FC_BUF_LARGE);
        fc_buf *buf = fc_buf_get(proxy->server.loop->bufs, n);
        if (!buf)
            return false;
        body->pieces[body->pieces_len++] = buf;
        buf->used = n;
        if (!fc_cache_read(proxy->cache, &body->item, (uint32_t)(body->at + done), buf->data, n))
            return false;
    }
    return true;
}

cached_body *cached_body_open(fc_proxy *proxy, fc_cache_item *item, uint64_t at, uint64_t n)
{
    /* Only bodies larger than one buffer count toward the memory limit DOWNLOAD_BYTES. Every connection may use one
     * buffer anyway. */
    bool large = n > FC_BUF_LARGE;
    cached_body *body = large ? find_copy(proxy, item, at, n) : NULL;
    if (body) {
        body->refs++;
        return body;
    }
    if (large && proxy->download_bytes + n > DOWNLOAD_BYTES + proxy->cache->options.item_max)
        return NULL;
    if (!(body = malloc(sizeof *body + (n / FC_BUF_LARGE + 1) * sizeof(fc_buf *))))
        return NULL;
    *body = (cached_body){.item = *item, .at = at, .n = n, .refs = 1};
    if (!read_pieces(proxy, body)) {
        cached_body_close(proxy, body);
        return NULL;
    }
    if (large) {
        FC_LIST_PUSH(&proxy->downloads, body);
        proxy->download_bytes += n;
    }
    return body;
}

fc_buf *cached_body_piece(const cached_body *body, uint64_t at, fc_slice *bytes)
{
    fc_buf *buf = body->pieces[(at - body->at) / FC_BUF_LARGE];
    size_t skip = (at - body->at) % FC_BUF_LARGE;
    *bytes = (fc_slice){buf->data + skip, buf->used - skip};
    return buf;
}

void cached_body_close(fc_proxy *proxy, cached_body *body)
{
    if (--body->refs)
        return;
    if (body->link) {
        FC_LIST_REMOVE(body);
        proxy->download_bytes -= body->n;
    }
    for (uint32_t i = 0; i < body->pieces_len; i++)
        fc_buf_unref(body->pieces[i]);
    free(body);
}
