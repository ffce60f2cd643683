/* entry.h - a keyspace's state and its entries, for the files that look inside them. Those of collections need
 * internal.h alone. */
#ifndef FC_KV_KEYSPACE_ENTRY_H
#define FC_KV_KEYSPACE_ENTRY_H

#include "fc/ds/skiplist.h"
#include "table.h"

/* Keys in order (order.c), from when somebody first asks for a range until nobody has for long. */
typedef struct order {
    bool on, whole;
    bool hopeless; /* it was given up for want of memory */
    uint64_t at;   /* while it is not whole: it has the keys before this position */
    uint64_t asked_ms;
    fc_skiplist list;
} order;

typedef struct dying {
    void *value;
    kv_type type;
} dying;

/* The running checksum of one value (checksum.c). */
typedef struct value_checksum {
    uint64_t key; /* Hash of the key's name, type and expiry time. */
    uint64_t sum, items;
    uint64_t first; /* Hash of the first half of a pair. */
    bool started;
} value_checksum;

typedef struct keyspace_checksum {
    struct dict *counted; /* Hashes of the keys that were added ahead of the walk. NULL: no checksum is running. */
    uint64_t now_ms, sum;
    size_t work; /* Bytes hashed in the current step. */
    fc_grow scratch;
} keyspace_checksum;

/* A large collection that a copy writes bit by bit, as it was when its key's record was made. */
typedef struct picture {
    void *value;
    kv_type type;
    bool orphaned; /* its key has something else, or is gone: to be freed in the end */
    fc_grow head;
    value_checksum checksum;
} picture;

typedef struct trial {
    bool on;
    fc_grow log; /* of undo_record */
    uint64_t changes, retained;
    uint64_t now_ms, index, table_bytes; /* The values before the trial, as is `stats`. */
    fc_keyspace_stats stats;
} trial;

struct fc_keyspace {
    table t;
    fc_hash_key key;
    fc_keyspace_options options;
    uint64_t now_ms; /* of the last write: what is over by then may be given back */
    uint64_t index;  /* of the last write */
    bool counts;     /* a command that reads is running: hits and misses */
    fc_keyspace_stats stats;
    const fc_keyspace_ops *ops;
    void *owner;
    fc_grow ready; /* keys noted by the command that runs, each behind its length */
    order order;
    trial trial;
    table *flushed;
    dying *dying; /* large collections that are given back piece by piece */
    uint32_t dying_n, dying_room;
    struct {
        bool on;
        table *from;
        uint64_t since; /* index: what has a later version was written before it changed, or is new */
        uint64_t at;    /* position of the walk */
        bool walked;
        fc_grow changed; /* what has been written because it was about to change, */
        size_t given;    /* and how much of that has been given out */
        picture *pictures;
        uint32_t picture_n, picture_room;
        keyspace_checksum checksum;
    } copy;
    fc_grow parts;      /* of a large value that is being loaded */
    bool salvaging;     /* Pieces of the snapshot that is being loaded are missing. */
    bool parts_suspect; /* The next large value may lack some of its parts. */
};

static inline fc_timer *entry_timer(const entry *e)
{
    return (fc_timer *)(void *)((char *)(uintptr_t)e - sizeof(fc_timer));
}
/* Bytes before the entry that belong to it. */
static inline size_t entry_head(const entry *e) { return e->flags & HAS_TIMER ? sizeof(fc_timer) : 0; }
static inline entry *entry_of_timer(fc_timer *t) { return (entry *)(void *)((char *)t + sizeof *t); }
/* 0: never. */
static inline uint64_t entry_expires(const entry *e) { return e->flags & EXPIRES ? entry_timer(e)->at : 0; }

/* The time that a command sees: a read may be ahead of the last write, never behind it. */
static inline uint64_t time_of(const fc_keyspace *k, uint64_t now_ms)
{
    return now_ms > k->now_ms ? now_ms : k->now_ms;
}
/* The time for TTL replies and key listings. */
static inline uint64_t clock_of(const fc_keyspace *k, const fc_call *call)
{
    return time_of(k, call->clock_ms > call->now_ms ? call->clock_ms : call->now_ms);
}
static inline bool is_over(const entry *e, uint64_t now_ms)
{
    return FC_UNLIKELY(e->flags & EXPIRES) && entry_timer(e)->at <= now_ms;
}

/* --- entry.c */

entry *find_at(fc_keyspace *k, fc_slice key, uint64_t now_ms);
/* As find, but leaves alone what is over. */
entry *peek(const fc_keyspace *k, fc_slice key, uint64_t now_ms);

static inline fc_slice string_of(const entry *e)
{
    return e->flags & FAR ? (fc_slice){e->far->p, e->far->n} : (fc_slice){e->bytes + e->key_n, e->near.n};
}
/* The string `key`, old or new, is this one now. `e` is what find said of the key; its time stays when `keep`. Returns
 * the entry, which may have moved. */
entry *put_string(fc_keyspace *k, fc_slice key, entry *e, fc_slice value, bool keep, const fc_call *call);
/* Overwrites part of a string, which is created or padded with zero bytes if necessary. Returns its new length. */
size_t overwrite_string(fc_keyspace *k, fc_slice key, entry *e, size_t offset, fc_slice text, const fc_call *call);

/* When it is over; 0: never. The entry may move. will_change and changed are the caller's to call. */
entry *set_expiry(fc_keyspace *k, entry *e, uint64_t at_ms);

/* An entry of its own with the same value and time under another key, which is not there. */
entry *copy_entry(fc_keyspace *k, const entry *from, fc_slice key, const fc_call *call);
/* The same entry under another key, which is not there. */
entry *rename_entry(fc_keyspace *k, entry *e, fc_slice key, const fc_call *call);

const collection_ops *ops_of(kv_type type);
const char *type_name(kv_type type);
uint64_t entry_bytes(const entry *e);

/* Out of the table, and its memory given back. */
void remove_entry(fc_keyspace *k, entry *e);
/* The value's alone; a large one goes in the course of time. */
void free_value(fc_keyspace *k, entry *e);
void free_collection(fc_keyspace *k, kv_type type, void *value);

/* --- copy.c */

void copy_before_change(fc_keyspace *k, const entry *e);
/* Is it still needed for a copy? Then that frees it. */
bool copy_keeps(fc_keyspace *k, const void *value);

/* --- undo.c. REQUIRES: k->trial.on. */

void trial_entry_added(fc_keyspace *k, entry *e);
void trial_before_change(fc_keyspace *k, entry *e);
/* Call before `n` bytes of a string are written at `offset`. */
void trial_before_overwrite(fc_keyspace *k, entry *e, size_t offset, size_t n);
/* Takes ownership of the table. */
void trial_table_flushed(fc_keyspace *k, table *old);

/* --- sweep.c */

void flush_all(fc_keyspace *k);
/* Remove up to `limit` keys that have expired by the keyspace's time, and return their number. */
uint64_t remove_expired(fc_keyspace *k, uint64_t limit);
/* Some of what is gone already: of collections first, then of tables. False: there is nothing left. */
bool give_back(fc_keyspace *k, uint32_t items);

/* --- limits.c */

/* Return whether the unexpired keys and `extra` more bytes exceed `limit`; false if the limit is 0. */
bool exceeds_limit(fc_keyspace *k, uint64_t extra, uint64_t limit);

/* --- order.c */

void order_add(fc_keyspace *k, const entry *e);
void order_remove(fc_keyspace *k, const entry *e);
void order_flush(fc_keyspace *k);
void order_end(fc_keyspace *k);
/* Some more of the keys that were there before it. False: there is nothing to do. */
bool order_go_on(fc_keyspace *k);

/* --- entries gathered to be answered, since their number stands before them */

typedef struct found {
    entry **at;
    size_t n, room;
} found;

static inline void found_add(found *f, entry *e)
{
    if (f->n == f->room) {
        f->room = f->room ? f->room * 2 : 16;
        f->at = resize_memory(f->at, f->room * sizeof(entry *));
    }
    f->at[f->n++] = e;
}

#endif
