/* Storage of fc/shm/window.h: the mutex, the undo log, and the allocation of keys and log entries.
 *
 * Keys and entries are numbered from 1, and 0 means none. All functions but window_lock require the mutex. Each leaves
 * the undo log empty, so a process can be killed between any two of them. */
#pragma once

#include "fc/shm/window.h"

typedef struct fc_window_entry {
    uint64_t expiry, units;
    uint32_t next;
} window_entry;

typedef struct fc_window_key {
    uint64_t fingerprint;   /* 0 if the record is free. */
    uint64_t used;          /* The sum of the units of all entries. */
    uint64_t expiry, units; /* The newest entry. */
    uint64_t opened;        /* The newest entry's expiry before any request was merged into it. */
    uint32_t next;          /* The next key in the hash chain or the free list. */
    uint32_t first, last;   /* The list of the other entries. */
    uint32_t count;         /* The length of that list. */
    uint32_t eviction_cost; /* The cost of one request if the key can be evicted, or else 0. */
    bool charged;
} window_key;

/* Acquire the mutex, and return false if that timed out. If `monotonic` is set, `*now_ns` is advanced to the latest
 * time that the table has seen, because entries that expired before then may already have been removed. */
bool window_lock(fc_windows *t, bool monotonic, uint64_t *now_ns);
void window_unlock(fc_windows *t);

window_key *window_find(const fc_windows *t, uint64_t fingerprint);
/* Insert a key with an empty log. In a full table, this evicts a key that has an eviction_cost, and counts that in
 * t->full. Returns NULL if it finds no such key. */
window_key *window_insert(fc_windows *t, uint64_t fingerprint, uint64_t now_ns);
/* Allow the key to be evicted, given the cost of one of its requests. A cost of 0 forbids it. */
void window_allow_eviction(window_key *k, uint64_t cost);
/* Remove the entries that expired before `now_ns`. */
void window_trim(fc_windows *t, window_key *k, uint64_t now_ns);
/* Merge all entries into one that expires at `expiry`. */
void window_collapse(fc_windows *t, window_key *k, uint64_t expiry);
/* Add units to the log. They are merged into the newest entry if `merge` is set or no entry is free. `charged` is
 * stored in the key. */
void window_append(fc_windows *t, window_key *k, uint64_t now_ns, window_entry added, bool merge, bool charged);
/* Subtract up to `cost` from `*units`, which belongs to one of the key's entries. */
void window_subtract(fc_windows *t, window_key *k, uint64_t *units, uint64_t cost);
