/* Key bookkeeping for commands that modify a collection: creation, deletion, versions and memory accounting.
 *
 *     edit x = edit_begin(k, key, KV_SET, call, out);
 *     if (x.value == NULL)
 *         return;                  WRONGTYPE has been written to out
 *     ... modify x.value ...
 *     edit_end(&x, modified);      deletes the key if the collection is empty */
#ifndef FC_KV_KEYSPACE_EDIT_H
#define FC_KV_KEYSPACE_EDIT_H

#include "internal.h"

typedef struct edit {
    fc_keyspace *k;
    const fc_call *call;
    kv_type type;
    entry *e;     /* The key's entry, or NULL if the key did not exist. */
    fc_slice key; /* Name of the key to create. */
    /* The collection to modify. NULL if the command cannot proceed and its reply has already been written. */
    void *value;
    uint64_t bytes;
} edit;

/* Prepares the collection at `key` for modification, creating an empty one if the key is missing. Finish with edit_end.
 * For a key of another type, replies with WRONGTYPE and returns an edit whose value is NULL. */
edit edit_begin(fc_keyspace *k, fc_slice key, kv_type type, const fc_call *call, fc_resp_out *out);
/* Prepares the existing collection at `key` for modification. If the key is missing, calls `absent` to write the reply
 * and returns an edit whose value is NULL. */
edit edit_existing(fc_keyspace *k, fc_slice key, kv_type type, const fc_call *call, fc_resp_out *out,
                   void (*absent)(fc_resp_out *out));
/* Prepares a collection for modification like edit_begin, given its entry `e` instead of its key. */
edit edit_entry(fc_keyspace *k, entry *e, kv_type type, const fc_call *call, fc_resp_out *out);
void edit_end(edit *x, bool is_changed);

/* Replaces the key's value and takes ownership of `value`. An empty collection deletes the key. Returns the item
 * count. */
uint64_t ks_store_collection(fc_keyspace *k, fc_slice key, kv_type type, void *value, const fc_call *call);

uint64_t ks_collection_count(kv_type type, const void *value);

#endif
