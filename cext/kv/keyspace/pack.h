/* A sequence of strings in one allocation, like Redis' listpack. It stores a small collection or one node of a list.
 *
 * An entry is a varint length, the bytes, and a trailer with the size of both, which allows backward traversal. Free
 * space at either end makes pushes cheap. Positions are byte offsets, valid until the next modification. Lookups are
 * linear, so callers must keep packs small. */
#pragma once

#include "fc/base/grow.h"
#include "fc/base/varint.h"

typedef struct pack {
    uint32_t count;
    uint32_t begin, end; /* Range of bytes[] that the entries occupy. */
    uint32_t capacity : 30;
    /* This pack was created after undo logging began, so changes to it need no undo record (undo.h). */
    uint32_t scratch : 1;
    uint32_t shared : 1; /* A running snapshot also references this pack, so the list must copy it before a change. */
    char bytes[];
} pack;

#define PACK_SHORT_COST 2u /* Bytes that an entry takes in addition to a text of up to 126 bytes. */

pack *pack_new(void);
/* Allocates an empty pack for at least `capacity` bytes of entries. */
pack *pack_with_capacity(uint32_t capacity);
/* Returns a copy in which all offsets remain valid. */
pack *pack_clone(const pack *p);

/* Returns the heap memory that the pack occupies. */
uint64_t pack_footprint(const pack *p);
/* Returns the encoded size of an entry with n bytes of text. */
uint32_t pack_cost(size_t n);
static inline uint32_t pack_used(const pack *p) { return p->end - p->begin; }

/* Returns the bytes that `size` takes as a varint, which is the format of an entry's length prefix and trailer. */
static inline uint32_t pack_varint_size(uint32_t size)
{
    if (size < 1u << 7)
        return 1;
    if (size < 1u << 14)
        return 2;
    if (size < 1u << 21)
        return 3;
    return size < 1u << 28 ? 4 : 5;
}

/* Returns the entry at offset `at`. Stores the offset of the next entry unless `next` is NULL. */
static inline fc_slice pack_get(const pack *p, uint32_t at, uint32_t *next)
{
    uint64_t n = (uint8_t)p->bytes[at];
    /* Below 127 bytes, the length prefix and the trailer take one byte each. */
    if (FC_LIKELY(n < 127)) {
        if (next)
            *next = at + (uint32_t)n + PACK_SHORT_COST;
        return (fc_slice){p->bytes + at + 1, n};
    }
    const char *text = fc_get_varint(p->bytes + at, p->bytes + p->end, &n);
    if (next) {
        uint32_t size = (uint32_t)(text - p->bytes) - at + (uint32_t)n;
        *next = at + size + pack_varint_size(size);
    }
    return (fc_slice){text, n};
}
/* Returns the offset of the entry that ends at `at`. REQUIRES: at > p->begin. */
uint32_t pack_before(const pack *p, uint32_t at);
/* Returns the offset of entry `index`, or p->end if index == p->count. */
uint32_t pack_offset(const pack *p, uint32_t index);

/* Makes space for n bytes at offset `at`, and returns the offset of that space, which may have moved. */
uint32_t pack_open_gap(pack **p, uint32_t at, uint32_t n);
/* Inserts an entry at offset `at`. `text` must not point into the pack. */
void pack_insert(pack **p, uint32_t at, fc_slice text);
/* Appends an entry to a pack that has the capacity for it. */
void pack_append(pack *p, fc_slice text);
/* Removes the `count` entries in the offset range [from, to). */
void pack_remove(pack **p, uint32_t from, uint32_t to, uint32_t count);
static inline void pack_replace(pack **p, uint32_t at, fc_slice text)
{
    uint32_t next;
    uint32_t begin = (*p)->begin;
    pack_get(*p, at, &next);
    pack_remove(p, at, next, 1);
    uint32_t offset = at - begin; /* The removal may have moved the entries. */
    pack_insert(p, (*p)->begin + offset, text);
}

/* Moves entry `index`, which is at offset `at`, and all later entries into a new pack. */
pack *pack_split(pack **p, uint32_t at, uint32_t index);

/* These functions write a pack to a snapshot and read it back. pack_write returns false if `out` cannot grow, and
 * pack_read returns NULL if the data is corrupt. */
bool pack_write(const pack *p, fc_grow *out);
pack *pack_read(const char **from, const char *end);

/* Appends a length-prefixed string, which fc_get_slice decodes. Returns false if `out` cannot grow. */
static inline bool write_text(fc_grow *out, fc_slice text)
{
    if (!fc_grow_reserve(out, FC_VARINT64_MAX + text.n))
        return false;
    out->len = (size_t)(fc_put_varint(out->p + out->len, text.n) - out->p);
    return fc_grow_add(out, text.p, text.n);
}
