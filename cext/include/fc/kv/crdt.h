/* State-based CRDTs (Shapiro et al., "Conflict-free Replicated Data Types", 2011), encoded as byte strings.
 *
 *     register   last-writer-wins value with an optional expiry time
 *     siblings   multi-value register: concurrent values are kept until a client that has read them overwrites them
 *                (dotted version vectors, Preguiça et al., 2012)
 *     set        add-wins observed-remove set
 *     counter    each increment counts once, and survives a concurrent deletion
 *
 * An update produces a delta, which is itself a small state. The caller merges it into the local state and sends it to
 * the other replicas, which do the same:
 *
 *     time = fc_hlc_next(&clock, now_ms, count);
 *     fc_set_add(local, (fc_stamp){time, actor}, members, count, &delta);
 *     fc_crdt_merge((fc_crdt_side){local, horizon}, (fc_crdt_side){delta, 0}, &next);
 *
 * Merging is commutative, associative and idempotent, so deltas and states may be delayed, duplicated or reordered.
 * Anti-entropy (fc/kv/hashtree.h) makes up for lost deltas. The encoding is canonical: equal states have equal bytes.
 *
 * A deletion leaves a tombstone, so that stale replicas cannot resurrect the key. The tombstone may be purged once it
 * is older than the replica's stability horizon (fc/kv/horizon.h), the time up to which all replicas have all updates.
 * An update that a replica lacks and that is older than its horizon is therefore treated as deleted.
 *
 * Invariants
 *  1. A key's CRDT kind is a setting of its keyspace and never changes.
 *  2. Each update has a unique stamp, and the timestamps of an actor increase (fc/kv/hlc.h).
 *  3. An actor has all of its own updates. A node that may have lost some, for example by restoring a backup, must use
 *     a new actor ID. It waits fc_hlc.ahead_ms before it writes, so that its timestamps exceed those it issued before.
 *  4. A replica merges its own update before it sends anything else to another replica.
 *  5. State loaded from the local disk is assigned, not merged. A merge would treat it as deleted by the horizon.
 *
 * Each update or merge rewrites the whole value, so sets suit thousands of members, not millions. Each actor that has
 * updated a value adds about 15 bytes to it. The output buffer's fc_grow.max limits the size of a value.
 *
 * All functions are pure. Input states must come from these functions or have passed fc_crdt_check. An empty state
 * means that the key does not exist. Functions that produce a delta append it to `delta`, and return 0 or an FC_CRDT_E*
 * code. */
#pragma once

#include "fc/base/grow.h"

enum {
    FC_CRDT_ENOMEM = -1,  /* Out of memory, or out->max exceeded. `out` is unchanged. */
    FC_CRDT_EFORMAT = -2, /* Malformed state. */
    FC_CRDT_EFUTURE = -3, /* A timestamp is too far in the future (see fc_hlc_latest). */
    /* The state belongs to a different CRDT type than expected, because the nodes' settings differ. */
    FC_CRDT_EKIND = -4,
    /* The key has too many concurrently written values (siblings). The client must read them and write a merged
     * value. */
    FC_CRDT_EFULL = -5,
    FC_CRDT_ERANGE = -6, /* The counter would overflow 64 bits. */
};

typedef enum fc_crdt_kind {
    FC_CRDT_REGISTER = 1,
    FC_CRDT_SIBLINGS,
    FC_CRDT_SET,
    FC_CRDT_COUNTER,
} fc_crdt_kind;

typedef struct fc_stamp {
    uint64_t time;  /* Nonzero timestamp from fc_hlc_next. */
    uint64_t actor; /* Nonzero ID of the replica that makes the update. Smaller IDs encode in fewer bytes. */
} fc_stamp;

/* One of the two CRDT states that fc_crdt_merge combines. */
typedef struct fc_crdt_side {
    fc_slice state;
    /* Timestamp up to which the replica that holds `state` has seen all updates (fc/kv/horizon.h); 0 for a delta. */
    uint64_t horizon;
} fc_crdt_side;

/* --- all kinds ---------------------------------------------------------------------------------------------------- */

/* Return the name of a valid CRDT kind, as it is written in the configuration. */
const char *fc_crdt_kind_name(fc_crdt_kind kind);
/* Validate an untrusted state. Returns 0, FC_CRDT_EFORMAT, FC_CRDT_EKIND, or FC_CRDT_EFUTURE if it has a timestamp
 * after `latest`. */
int fc_crdt_check(fc_slice state, fc_crdt_kind kind, uint64_t latest);
/* Append the merge of `a` and `b` to `out`; nothing if both are empty. Returns 0, FC_CRDT_ENOMEM or FC_CRDT_EKIND.
 * REQUIRES: neither state points into `out`. */
int fc_crdt_merge(fc_crdt_side a, fc_crdt_side b, fc_grow *out);
/* Return whether the state holds a value that is neither deleted nor expired at Unix time `now_ms`. */
bool fc_crdt_exists(fc_slice state, uint64_t now_ms);
/* Return whether the key can be removed from storage: it was deleted or had expired by `horizon`, the timestamp up to
 * which all replicas have every update. */
bool fc_crdt_purgeable(fc_slice state, uint64_t horizon);
/* Return the time of the latest change in a state; 0 if it is empty. */
uint64_t fc_crdt_latest(fc_slice state);
/* Produce a delta that deletes the value in `local`. Concurrent updates on other replicas survive the deletion, except
 * in a last-writer-wins register, where the later timestamp decides. */
int fc_crdt_delete(fc_slice local, fc_crdt_kind kind, fc_stamp stamp, fc_grow *delta);

/* --- register ----------------------------------------------------------------------------------------------------- */

/* Produce a delta that sets a register. `until_ms` is the expiry in Unix milliseconds, or 0 for none. It must not be 1,
 * which marks a tombstone. To change only the expiry, write the value again. */
int fc_register_write(fc_stamp stamp, fc_slice value, uint64_t until_ms, fc_grow *delta);
/* Get a register's value, which points into `state`, and its expiry. Returns false if it is missing or expired. */
bool fc_register_read(fc_slice state, uint64_t now_ms, fc_slice *value, uint64_t *until_ms);

/* --- siblings and sets -------------------------------------------------------------------------------------------- */

/* Get the next member of a set, or the next value of a multi-value register, in bytewise order. Start with *at = 0.
 * Returns false at the end. Equal values that were written concurrently are returned once. */
bool fc_members_next(fc_slice state, size_t *at, fc_slice *member);

/* Return the causal context, which a client passes back as `seen` with its next write. Points into `state`. */
fc_slice fc_siblings_context(fc_slice state);
/* Produce a delta that writes `value` to a multi-value register, replacing the values that the client has read. `seen`
 * is the causal context from that read (fc_siblings_context), or empty. Advance the clock past fc_siblings_latest(seen)
 * before creating `stamp`. `siblings_max` limits the number of concurrent values on this replica only, so a merged
 * state may exceed it.
 *
 * Returns 0, FC_CRDT_ENOMEM, FC_CRDT_EFULL, FC_CRDT_EFORMAT if `seen` is malformed, or FC_CRDT_EFUTURE if `seen` is not
 * older than `stamp`. */
int fc_siblings_write(fc_slice local, fc_slice seen, fc_stamp stamp, fc_slice value, uint32_t siblings_max,
                      fc_grow *delta);
/* Produce a delta that deletes those values of a multi-value register that the client has read. `seen` is the causal
 * context from that read (fc_siblings_context). */
int fc_siblings_delete(fc_slice local, fc_slice seen, fc_stamp stamp, fc_grow *delta);
/* Return the latest timestamp in the causal context `seen`, or 0 if it is empty or malformed. */
uint64_t fc_siblings_latest(fc_slice seen);

/* Produce a delta that adds `members`, which may be unsorted and contain duplicates. Uses `count` consecutive
 * timestamps starting at stamp.time. REQUIRES: count > 0. */
int fc_set_add(fc_slice local, fc_stamp stamp, const fc_slice *members, uint32_t count, fc_grow *delta);
/* Produce a delta that removes `members` from the set `local`. All removals share the one timestamp in `stamp`. */
int fc_set_remove(fc_slice local, fc_stamp stamp, const fc_slice *members, uint32_t count, fc_grow *delta);

/* --- counter ------------------------------------------------------------------------------------------------------ */

/* Produce a delta that adds `by` to a counter. Returns FC_CRDT_ERANGE if the locally known total would overflow. */
int fc_counter_add(fc_slice local, fc_stamp stamp, int64_t by, fc_grow *delta);
/* Return the counter's value, or 0 if it does not exist. Saturates if concurrent increments overflowed 64 bits. */
int64_t fc_counter_read(fc_slice state);
