/* pack.h - a few strings one after the other in one piece of memory: what a small collection is, and a piece of a
 * list.
 *
 * An entry is its length (varint), its bytes, and the length of both once more, written so that it can be read from
 * its end: so a pack is walked in both directions. Free room may lie before the first entry and behind the last, which
 * makes both ends of a list's piece cheap. Positions are offsets; they hold until the next change. Entries go in
 * whole, and finding one means walking: whoever uses a pack keeps it small.
 */
#ifndef FC_KV_KEYSPACE_PACK_H
#define FC_KV_KEYSPACE_PACK_H

#include "fc/base/grow.h"
#include "fc/base/varint.h"

typedef struct pack {
    uint32_t count;
    uint32_t begin, end; /* of the entries, in bytes[] */
    uint32_t room : 30;
    uint32_t scratch : 1; /* A trial created it, so it may change without an undo record (undo.h). */
    uint32_t shared : 1;  /* a list's picture has it, too: it may not change */
    char bytes[];
} pack;

pack *pack_new(void);
/* Positions are the same. */
pack *pack_clone(const pack *p);

/* Bytes that an entry with n bytes of text takes. */
uint32_t pack_cost(size_t n);
static inline uint32_t pack_used(const pack *p) { return p->end - p->begin; }

/* Bytes of the length at an entry's end, which says `whole`. */
static inline uint32_t pack_tail(uint32_t whole)
{
    return whole < 1u << 7 ? 1 : whole < 1u << 14 ? 2 : whole < 1u << 21 ? 3 : whole < 1u << 28 ? 4 : 5;
}

/* The entry at a position before `end`; *next (if not NULL) is the position behind it. */
static inline fc_slice pack_get(const pack *p, uint32_t at, uint32_t *next)
{
    uint64_t n = 0;
    const char *text = fc_get_varint(p->bytes + at, p->bytes + p->end, &n);
    if (next) {
        uint32_t whole = (uint32_t)(text - p->bytes) - at + (uint32_t)n;
        *next = at + whole + pack_tail(whole);
    }
    return (fc_slice){text, n};
}
/* The position of the entry that ends at `at`, which is behind `begin`. */
uint32_t pack_before(const pack *p, uint32_t at);
/* The position of entry `index`; `end` for index == count. */
uint32_t pack_place(const pack *p, uint32_t index);

/* Before the entry at `at`, or at the end. The text may not lie in the pack. */
void pack_insert(pack **p, uint32_t at, fc_slice text);
/* The entries from one position to another, `count` of them. */
void pack_remove(pack **p, uint32_t from, uint32_t to, uint32_t count);
static inline void pack_replace(pack **p, uint32_t at, fc_slice text)
{
    uint32_t next, begin = (*p)->begin;
    pack_get(*p, at, &next);
    pack_remove(p, at, next, 1);
    pack_insert(p, at - begin + (*p)->begin, text);
}

/* The entries from `at` on, of which the first is number `index`, go into a new pack. */
pack *pack_split(pack **p, uint32_t at, uint32_t index);

/* As bytes for a copy, and back: NULL when they are damaged. */
bool pack_write(const pack *p, fc_grow *out);
pack *pack_read(const char **from, const char *end);

/* A single string behind its length, for those that are in no pack. Returns where the next thing begins, or NULL. */
static inline bool write_text(fc_grow *out, fc_slice text)
{
    if (!fc_grow_room(out, FC_VARINT64_MAX + text.n))
        return false;
    out->len = (size_t)(fc_put_varint(out->p + out->len, text.n) - out->p);
    return fc_grow_add(out, text.p, text.n);
}

static inline const char *read_text(const char *p, const char *end, fc_slice *text)
{
    uint64_t n;
    p = fc_get_varint(p, end, &n);
    if (p == NULL || n > (size_t)(end - p))
        return NULL;
    *text = (fc_slice){p, n};
    return p + n;
}

#endif
