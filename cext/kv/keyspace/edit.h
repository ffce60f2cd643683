/* edit.h - changing the collection under a key. Commands change its value (list.h, dict.h, zset.h); what that means for
 * the key and its entry happens here.
 *
 *     edit x = edit_begin(k, key, KV_SET, call, out);
 *     if (x.value == NULL)
 *         return;                              something else lies there: WRONGTYPE has been answered
 *     change x.value
 *     edit_end(&x, something has changed);     a key is there as long as its collection has something
 */
#ifndef FC_KV_KEYSPACE_EDIT_H
#define FC_KV_KEYSPACE_EDIT_H

#include "internal.h"

typedef struct edit {
    fc_keyspace *k;
    const fc_call *call;
    kv_type type;
    entry *e;     /* NULL: there was no such key */
    fc_slice key; /* of a new one */
    void *value;  /* NULL: there is nothing to change, and that has been answered */
    uint64_t bytes;
} edit;

/* A missing collection is a new, empty one. */
edit edit_begin(fc_keyspace *k, fc_slice key, kv_type type, const fc_call *call, fc_resp_out *out);
/* To take something away: no value when the key is missing, either, and `absent` has been answered. */
edit edit_found(fc_keyspace *k, fc_slice key, kv_type type, const fc_call *call, fc_resp_out *out,
                void (*absent)(fc_resp_out *out));
/* Of a key that was found already. */
edit edit_entry(fc_keyspace *k, entry *e, kv_type type, const fc_call *call, fc_resp_out *out);
void edit_end(edit *x, bool changed);

/* Whatever lies under the key is replaced by this collection, which may be empty: then there is no key. The number of
 * its items. */
uint64_t store_collection(fc_keyspace *k, fc_slice key, kv_type type, void *value, const fc_call *call);

void *collection_new(kv_type type, const fc_hash_key *key);
uint64_t collection_count(kv_type type, const void *value);

#endif
