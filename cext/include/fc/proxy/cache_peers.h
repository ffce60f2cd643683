/* The interface through which the response cache shares purges and entries with other machines.
 *
 * The proxy does no I/O for this. It records purges in an outbox, reports misses and new entries through callbacks, and
 * accepts entries from the caller. Except for the outbox, which all workers share, use it on the loop's thread only. */
#pragma once

#include "fc/shm/cache.h"

#define FC_PURGE_OUTBOX_SLOTS 65536u

/* Names a URL, a prefix or a Cache-Tag value for fc_cache_invalidate. It is the same on all machines. */
typedef struct fc_purge_tag {
    uint64_t words[3];
} fc_purge_tag;

enum { FC_PURGE_RECORD_HARD = 'h', FC_PURGE_RECORD_SOFT = 's', FC_PURGE_RECORD_ALL = '*' };

typedef struct fc_purge_record {
    uint64_t kind;
    fc_purge_tag tag;
} fc_purge_record;

/* A ring of the latest purges in zeroed shared memory. Writers never wait, and overwrite the oldest record. A purge is
 * recorded before it is applied. */
typedef struct fc_purge_outbox {
    uint64_t end; /* The number of records begun. */
    struct {
        uint64_t published; /* The record's number plus one, once it is complete. */
        fc_purge_record record;
    } slots[FC_PURGE_OUTBOX_SLOTS];
} fc_purge_outbox;

uint64_t fc_purge_outbox_end(const fc_purge_outbox *outbox);
/* Copy record `number` to `out`. Returns 1, 0 if it is incomplete, or -1 if it may have been overwritten. */
int fc_purge_outbox_read(const fc_purge_outbox *outbox, uint64_t number, fc_purge_record *out);

/* A position in the purge log that the machines share. The proxy only copies it. */
typedef struct fc_peer_position {
    char epoch[16];
    uint64_t sequence;
} fc_peer_position;

typedef struct fc_peer_entry {
    fc_slice key, meta, body;
    const fc_purge_tag *tags;
    uint32_t tags_len, kind;
    uint64_t age_ns, ttl_ns, keep_ns; /* All count from the time at which the entry was first stored. */
} fc_peer_entry;

typedef struct fc_cache_peers {
    fc_purge_outbox *outbox;
    /* Reports a miss. If it returns 1, the request waits for fc_cache_peers_resume, at most `wait_ms`, and repeats
     * its lookup. Tickets increase. NULL if only purges are shared. */
    int (*on_miss)(void *owner, uint64_t ticket, fc_slice key);
    /* Reports a new entry, with the value that `position` had before the upstream request. An entry without tags
     * withdraws its key. */
    void (*on_store)(void *owner, const fc_peer_entry *entry, const fc_peer_position *position);
    void *owner;
    uint32_t wait_ms, body_max;
    fc_peer_position position;
    uint64_t tickets;
    struct cached_sharing *waiting;
} fc_cache_peers;

/* Resume the requests with tickets up to `ticket` in a later loop iteration. */
void fc_cache_peers_resume(fc_cache_peers *peers, uint64_t ticket);

struct fc_proxy;

/* Store another machine's entry, unless the key has a fresh one. The entry's tags are added to `stamp`. Returns whether
 * the key now has a fresh entry, or -1 if `entry` is malformed. */
int fc_cache_peers_load(struct fc_proxy *proxy, const fc_peer_entry *entry, fc_cache_stamp *stamp);
