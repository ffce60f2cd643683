#include "block.h"

#include "fc/base/array.h"
#include "fc/base/slice.h"

/* Maximum entry header size: three varint lengths and the tag. */
#define HEADER_MAX (3 * FC_VARINT32_MAX + FC_TAG_BYTES)

void block_builder_free(block_builder *b)
{
    bytes_free(&b->out);
    bytes_free(&b->key);
    free(b->restarts);
}

void block_reset(block_builder *b)
{
    b->out.n = b->key.n = 0;
    b->restart_n = b->since_restart = 0;
}

static bool add_restart(block_builder *b)
{
    if (b->restart_n == b->restart_cap && !FC_ARRAY_GROW(b->restarts, b->restart_cap, 64))
        return false;
    b->restarts[b->restart_n++] = (uint32_t)b->out.n;
    b->since_restart = 0;
    return true;
}

bool block_add(block_builder *b, fc_slice user, uint64_t tag, fc_slice value)
{
    bool restart = b->restart_n == 0 || b->since_restart == b->interval;
    if (!bytes_reserve(&b->out, HEADER_MAX + user.n + value.n) || (restart && !add_restart(b)))
        return false;
    size_t shared = restart ? 0 : fc_slice_common_prefix(bytes_slice(&b->key), user);
    if (!bytes_set(&b->key, user.p, user.n))
        return false;
    bytes_put_varint(&b->out, shared);
    bytes_put_varint(&b->out, user.n - shared);
    bytes_put_varint(&b->out, value.n);
    fc_put64(b->out.p + b->out.n, tag);
    b->out.n += FC_TAG_BYTES;
    bytes_put(&b->out, user.p + shared, user.n - shared);
    bytes_put(&b->out, value.p, value.n);
    b->since_restart++;
    return true;
}

bool block_finish(block_builder *b)
{
    if (!bytes_reserve(&b->out, 4 * (size_t)b->restart_n + 4))
        return false;
    bytes_put(&b->out, b->restarts, 4 * (size_t)b->restart_n);
    fc_put32(b->out.p + b->out.n, b->restart_n);
    b->out.n += 4;
    return true;
}

/* --- reading ---------------------------------------------------------------------------------------------------- */

typedef struct entry {
    uint32_t shared, key_n, value_n;
    uint64_t tag;
    const char *key; /* Unshared key suffix, followed by the value. */
    uint32_t next;
} entry;

static bool parse(const block_cursor *c, uint32_t at, entry *e)
{
    const char *p = c->p + at, *end = c->p + c->end;
    if (FC_LIKELY(end - p >= 3 && ((p[0] | p[1] | p[2]) & 0x80) == 0)) {
        e->shared = (uint8_t)p[0];
        e->key_n = (uint8_t)p[1];
        e->value_n = (uint8_t)p[2];
        p += 3;
    } else if (!(p = fc_get_varint32(p, end, &e->shared)) || !(p = fc_get_varint32(p, end, &e->key_n)) ||
               !(p = fc_get_varint32(p, end, &e->value_n))) {
        return false;
    }
    if (FC_TAG_BYTES + (uint64_t)e->key_n + e->value_n > (uint64_t)(end - p))
        return false;
    e->tag = fc_get64(p);
    e->key = p + FC_TAG_BYTES;
    e->next = (uint32_t)(e->key + e->key_n + e->value_n - c->p);
    return fc_type_is_point(e->tag & 0xFF);
}

static uint32_t restart(const block_cursor *c, uint32_t i) { return fc_get32(c->p + c->end + 4 * (size_t)i); }

block_status block_open(block_cursor *c, const char *p, size_t n)
{
    if (n < 4 || n > UINT32_MAX)
        return BLOCK_CORRUPT;
    uint32_t restarts = fc_get32(p + n - 4);
    if (restarts == 0 || restarts > (n - 4) / 4)
        return BLOCK_CORRUPT;
    c->p = p;
    c->restart_n = restarts;
    c->end = (uint32_t)(n - 4 - 4 * (size_t)restarts);
    c->at = c->next = c->end;
    return BLOCK_OK;
}

block_status block_next(block_cursor *c)
{
    entry e;
    c->at = c->next;
    if (c->at >= c->end)
        return BLOCK_END;
    if (!parse(c, c->at, &e) || e.shared > c->key.n || e.shared + (uint64_t)e.key_n > FC_KEY_MAX)
        return BLOCK_CORRUPT;
    c->key.n = e.shared;
    if (!bytes_reserve(&c->key, e.key_n))
        return BLOCK_NO_MEMORY;
    bytes_put(&c->key, e.key, e.key_n);
    c->tag = e.tag;
    c->value = (fc_slice){e.key + e.key_n, e.value_n};
    c->next = e.next;
    return BLOCK_OK;
}

bool block_restarts_valid(const block_cursor *c)
{
    entry e;
    uint32_t i = 0;
    if (restart(c, 0) != 0)
        return false;
    for (uint32_t at = 0; at < c->end; at = e.next) {
        if (!parse(c, at, &e))
            return false;
        if (i < c->restart_n && restart(c, i) == at) {
            if (e.shared != 0)
                return false;
            i++;
        }
    }
    return i == c->restart_n;
}

static block_status seek_to_restart(block_cursor *c, uint32_t offset)
{
    if (offset >= c->end)
        return BLOCK_CORRUPT;
    c->key.n = 0;
    c->next = offset;
    return block_next(c);
}

block_status block_first(block_cursor *c) { return seek_to_restart(c, restart(c, 0)); }

/* Move the cursor to the entry that ends at byte offset `end`, decoding forward from the restart point at offset
 * `from`. */
static block_status walk_to(block_cursor *c, uint32_t from, uint32_t end)
{
    block_status status = seek_to_restart(c, from);
    while (status == BLOCK_OK && c->next < end)
        status = block_next(c);
    return status == BLOCK_OK && c->next != end ? BLOCK_CORRUPT : status;
}

block_status block_last(block_cursor *c) { return walk_to(c, restart(c, c->restart_n - 1), c->end); }

block_status block_prev(block_cursor *c)
{
    uint32_t at = c->at, from = 0, to = c->restart_n;
    while (from < to) { /* Count the restart points before the current entry. */
        uint32_t middle = from + (to - from) / 2;
        if (restart(c, middle) < at)
            from = middle + 1;
        else
            to = middle;
    }
    if (from == 0) {
        c->at = c->next = c->end;
        return BLOCK_END;
    }
    return walk_to(c, restart(c, from - 1), at);
}

#define LINE 64u
#define PREFETCH_MAX 2048u /* Maximum bytes to prefetch: about one restart interval (16 entries of 120 bytes). */

/* Prefetch the block's bytes [from, to), so that the CPU loads their cache lines in parallel before a search reads
 * them. */
static void prefetch(const block_cursor *c, uint32_t from, uint32_t to)
{
    to = to < c->end ? to : c->end;
    for (uint32_t at = from; at < to && at - from < PREFETCH_MAX; at += LINE)
        __builtin_prefetch(c->p + at);
}

static void prefetch_restarts(const block_cursor *c)
{
    for (uint32_t i = 0; i < c->restart_n && i < 16; i++)
        prefetch(c, restart(c, i), restart(c, i) + 1);
}

/* Find the last restart point whose key is <= the target, or else the first one. */
static bool find_restart(const block_cursor *c, fc_slice user, uint64_t tag, uint32_t *offset)
{
    uint32_t from = 1, to = c->restart_n;
    entry e;
    prefetch_restarts(c);
    while (from < to) {
        uint32_t middle = from + (to - from) / 2, at = restart(c, middle);
        if (at >= c->end || !parse(c, at, &e) || e.shared != 0)
            return false;
        if (fc_ikey_compare((fc_slice){e.key, e.key_n}, e.tag, user, tag) <= 0)
            from = middle + 1;
        else
            to = middle;
    }
    *offset = restart(c, from - 1);
    prefetch(c, *offset, from < c->restart_n ? restart(c, from) : c->end);
    return *offset < c->end;
}

block_status block_seek(block_cursor *c, fc_slice user, uint64_t tag)
{
    uint32_t offset;
    if (!find_restart(c, user, tag, &offset))
        return BLOCK_CORRUPT;
    block_status status = seek_to_restart(c, offset);
    while (status == BLOCK_OK && fc_ikey_compare(bytes_slice(&c->key), c->tag, user, tag) < 0)
        status = block_next(c);
    return status;
}

/* Look up a key in the block without reconstructing the prefix-compressed keys.
 *
 * Each entry stores `shared`, the number of leading bytes that it has in common with the previous key. The scan tracks
 * `same`, the number that the previous key has in common with the target. If shared > same, the entry sorts before the
 * target and is skipped. If shared < same, it sorts after the target and the search ends, unless the entry stores its
 * full key. Key bytes are compared only in the remaining cases. */
block_status block_get(block_cursor *c, fc_slice user, uint64_t tag)
{
    uint32_t at;
    entry e;
    size_t same = 0, before = 0;
    if (!find_restart(c, user, tag, &at))
        return BLOCK_CORRUPT;
    for (; at < c->end; at = e.next) {
        if (!parse(c, at, &e) || e.shared > before)
            return BLOCK_CORRUPT;
        before = e.shared + (size_t)e.key_n;
        if (e.shared > same)
            continue;
        if (e.shared < same) {
            if (e.shared > 0)
                return BLOCK_END;
            same = 0; /* A restart point stores the full key. */
        }
        size_t matched = 0, n = e.key_n < user.n - same ? e.key_n : user.n - same;
        while (matched < n && e.key[matched] == user.p[same + matched])
            matched++;
        same += matched;
        if (matched == e.key_n && same == user.n) {
            if (e.tag > tag)
                continue;
            c->tag = e.tag;
            c->value = (fc_slice){e.key + e.key_n, e.value_n};
            return BLOCK_OK;
        }
        if (matched < e.key_n && (same == user.n || (uint8_t)e.key[matched] > (uint8_t)user.p[same]))
            return BLOCK_END;
    }
    return BLOCK_END;
}
