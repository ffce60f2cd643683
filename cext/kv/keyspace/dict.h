/* dict.h - names, each with a value (a hash) or without (a set), in an order that all copies of a keyspace share.
 *
 * A pack while small, a table of members (members.h) from then on. Order: as they came; the last takes the place of one
 * that leaves a table. Changes move names and values: slices hold until the next one, and may not be given to it.
 */
#ifndef FC_KV_KEYSPACE_DICT_H
#define FC_KV_KEYSPACE_DICT_H

#include "member_table.h"
#include "pack.h"

/* Redis allows a hash 512 names, but then finding one means to look at 256. */
#define DICT_PACK_COUNT 128u /* names in a pack */
#define DICT_PACK_TEXT 64u   /* bytes of a name or value in it */

typedef struct dict {
    pack *pack; /* NULL: it is a table */
    union {
        members *table;
        const fc_hash_key *key; /* of the table that a pack may become */
    };
    bool valued;
} dict;

typedef struct dict_item {
    fc_slice name, value;
} dict_item;

dict *dict_new(bool valued, const fc_hash_key *key);
dict *dict_clone(const dict *d);
bool dict_free(void *d, uint32_t items); /* as collection_ops.free */
uint64_t dict_bytes(const void *d);

static inline uint32_t dict_count(const dict *d) { return d->pack ? d->pack->count >> d->valued : d->table->count; }

/* value may be NULL. */
bool dict_find(const dict *d, fc_slice name, fc_slice *value);
/* True: the name is new. */
bool dict_put(dict *d, fc_slice name, fc_slice value);
bool dict_remove(dict *d, fc_slice name);

/* REQUIRES: index < dict_count(d). */
dict_item dict_at(const dict *d, uint32_t index);

/* All of them in order: dict_walk w = {0}; while (dict_next(d, &w, &item)) ... */
typedef struct dict_walk {
    uint32_t index, place;
} dict_walk;
bool dict_next(const dict *d, dict_walk *w, dict_item *item);

/* As collection_ops has them. */
void dict_track(void *d);
int dict_write(const void *d, fc_grow *out);
void dict_picture_begin(void *d);
int dict_picture_write(void *d, size_t bytes, fc_grow *out);
void dict_picture_end(void *d);
dict *dict_read(const char *p, size_t n, bool valued, const fc_hash_key *key);

#endif
