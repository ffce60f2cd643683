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
    entry *e;     /* NULL if the key did not exist. */
    fc_slice key; /* Name of the key to create. */
    void *value;  /* NULL if the edit failed to start; the reply has been written. */
    uint64_t bytes;
} edit;

/* Starts an edit, with a new empty collection if the key is missing. */
edit edit_begin(fc_keyspace *k, fc_slice key, kv_type type, const fc_call *call, fc_resp_out *out);
/* Starts an edit of an existing key. If the key is missing, calls `absent` to write the reply and returns an edit whose
 * value is NULL. */
edit edit_existing(fc_keyspace *k, fc_slice key, kv_type type, const fc_call *call, fc_resp_out *out,
                   void (*absent)(fc_resp_out *out));
/* Starts an edit of an entry that the caller has already looked up. */
edit edit_entry(fc_keyspace *k, entry *e, kv_type type, const fc_call *call, fc_resp_out *out);
void edit_end(edit *x, bool is_changed);

/* Replaces the key's value and takes ownership of `value`. An empty collection deletes the key. Returns the item
 * count. */
uint64_t ks_store_collection(fc_keyspace *k, fc_slice key, kv_type type, void *value, const fc_call *call);

void *ks_collection_new(kv_type type, const fc_hash_key *key);
uint64_t ks_collection_count(kv_type type, const void *value);

#endif
