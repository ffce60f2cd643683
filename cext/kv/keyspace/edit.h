/* Key bookkeeping for commands that modify a collection: creation, deletion, versions and memory accounting.
 *
 *     edit change = edit_begin(k, key, KV_SET, call, out);
 *     if (change.value == NULL)
 *         return;                  WRONGTYPE has been written to out
 *     ... modify change.value ...
 *     edit_end_with_event(&change, modified, "sadd");      deletes the key if the collection is empty */
#pragma once

#include "internal.h"

typedef struct edit {
    fc_keyspace *k;
    const fc_call *call;
    kv_type type;
    entry *e;     /* The key's entry, or NULL if the key did not exist. */
    fc_slice key; /* Name of the key to create. */
    /* The collection to modify. NULL if the command cannot proceed and its reply has already been written. */
    void *value;
    uint64_t bytes, footprint; /* The sizes of the collection before the edit. */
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
/* Finishes an edit. If the collection has become empty, deletes the key and reports the event "del". */
void edit_end(edit *change, bool is_changed);
/* Like edit_end, but first reports `event`, in the class of the collection's type, if `is_changed` is set. */
void edit_end_with_event(edit *change, bool is_changed, const char *event);

/* Replaces the key's value, takes ownership of `value` and reports `event`. An empty collection deletes the key
 * instead. Returns the item count. */
uint64_t ks_store_collection(fc_keyspace *k, fc_slice key, kv_type type, void *value, const char *event,
                             const fc_call *call);

uint64_t ks_collection_count(kv_type type, const void *value);
