/* fc/kv/crdt.h - values that every replica may change at any time, and that become equal again: state-based replicated
 * data types (Shapiro et al., "Conflict-free Replicated Data Types", 2011) as bytes.
 *
 *     register   one value, for ever or until some time; of concurrent writes the one with the later time stays
 *     siblings   one value; concurrent writes stay side by side until a client who has seen them writes again
 *                (dotted version vectors, Preguiça et al., 2012)
 *     set        of concurrent additions and removals of a member the addition stays
 *     counter    every increment counts once; one that a deletion has not seen survives it
 *
 * A change makes a delta, a small state that says what is new. The owner merges it with what he has, and sends it to
 * the other replicas, who do the same:
 *
 *     time = fc_hlc_take(&clock, now_ms, count);
 *     fc_set_add(mine, (fc_stamp){time, actor}, members, count, &delta);
 *     fc_crdt_merge((fc_crdt_side){mine, horizon}, (fc_crdt_side){delta, 0}, &next);
 *
 * Merging is commutative, associative and idempotent, so deltas and whole states may come late, twice, in any order, or
 * never: whoever compares later (fc/kv/hashtree.h) sends the whole state. Equal states are equal bytes.
 *
 * Deletions leave a state without a value behind, the tombstone, so that old copies do not bring the key back. It may
 * be forgotten when it is older than the replica's horizon (fc/kv/horizon.h), a time up to which all replicas know
 * everything. From then on the horizon speaks for it: what a replica does not have, and what is older than its horizon,
 * was deleted.
 *
 * Invariants
 *  1. The kind of a key is a setting of its keyspace and never changes.
 *  2. No two changes have the same stamp, and times of an actor grow (fc/kv/hlc.h).
 *  3. An actor knows all of his own changes. So a node that may have lost some (it started from an old copy) is a new
 *     actor from then on: its number and how often that has happened, say. It waits for ahead_ms (fc_hlc) before it
 *     writes, lest its times be older than those it gave before.
 *  4. Who stamps a change has merged it before he sends it, or anything else, to another replica.
 *  5. What a replica reads back from its own disk is put in its place, not merged: to the horizon it would be what was
 *     deleted.
 *
 * Costs: a change or merge reads and writes the whole value, so sets are meant for thousands of members, not millions.
 * Each actor that ever changed a value takes some 15 bytes of it. A value's bound is fc_grow.max of where it is
 * written.
 *
 * Thread safety: pure functions. States given to them are their own, or have passed fc_crdt_check; n = 0: no such key.
 */
#ifndef FC_KV_CRDT_H
#define FC_KV_CRDT_H

#include "fc/base/grow.h"

enum {
    FC_CRDT_ENOMEM = -1,  /* or out->max; `out` is as it was */
    FC_CRDT_EFORMAT = -2, /* bytes that are no state */
    FC_CRDT_EFUTURE = -3, /* a time beyond what is believed (fc_hlc_latest) */
    FC_CRDT_EKIND = -4,   /* of another kind: the nodes' settings differ */
    FC_CRDT_EFULL = -5,   /* more siblings than allowed: the client is to read, and to write with what he has seen */
    FC_CRDT_ERANGE = -6,  /* a counter beyond 64 bits */
};

typedef enum fc_crdt_kind {
    FC_CRDT_REGISTER = 1,
    FC_CRDT_SIBLINGS,
    FC_CRDT_SET,
    FC_CRDT_COUNTER,
} fc_crdt_kind;

typedef struct fc_stamp {
    uint64_t time;  /* fc_hlc_take; not 0 */
    uint64_t actor; /* not 0; small numbers take less room */
} fc_stamp;

/* What one side knows of a key. */
typedef struct fc_crdt_side {
    fc_slice state;
    uint64_t horizon; /* of the replica whose whole state this is (fc_horizon_of); 0 for a delta */
} fc_crdt_side;

/* --- of every kind ------------------------------------------------------------------------------------------------ */

/* Bytes from somebody else: 0, FC_CRDT_EFORMAT, FC_CRDT_EKIND or FC_CRDT_EFUTURE. */
int fc_crdt_check(fc_slice state, fc_crdt_kind kind, uint64_t latest);
/* Adds to `out` what both know together; nothing when neither knows the key. 0, FC_CRDT_ENOMEM or FC_CRDT_EKIND.
 * REQUIRES: the states are not in `out`. */
int fc_crdt_merge(fc_crdt_side a, fc_crdt_side b, fc_grow *out);
/* Is there a value, or only a tombstone, or nothing? */
bool fc_crdt_exists(fc_slice state, uint64_t now_ms);
/* A tombstone older than the horizon, or a value whose time was over by then: drop the key. */
bool fc_crdt_forgettable(fc_slice state, uint64_t horizon);
/* Return the time of the latest change in a state; 0 if it is empty. */
uint64_t fc_crdt_latest(fc_slice state);
/* The delta that deletes what this replica has. What others do meanwhile survives. */
int fc_crdt_delete(fc_slice mine, fc_crdt_kind kind, fc_stamp stamp, fc_grow *delta);

/* --- register ----------------------------------------------------------------------------------------------------- */

/* until_ms: since 1970, more than 1; 0: for ever. To change that alone is to write the value again. */
int fc_register_write(fc_stamp stamp, fc_slice value, uint64_t until_ms, fc_grow *delta);
/* False: no value. */
bool fc_register_read(fc_slice state, uint64_t now_ms, fc_slice *value, uint64_t *until_ms);

/* --- siblings and sets: members in order of their bytes ----------------------------------------------------------- */

/* Begin with *at = 0. False: that was the last. Equal values written concurrently are one sibling. */
bool fc_members_next(fc_slice state, size_t *at, fc_slice *member);

/* What who reads this state has seen: the client gives it back with his next write. Points into `state`. */
fc_slice fc_siblings_seen(fc_slice state);
/* In place of all that was seen; seen.n = 0: nothing was. At most `siblings_max` values are left: as replicas do not
 * ask each other, those of all together may be that many times more. 0, FC_CRDT_ENOMEM, FC_CRDT_EFULL; and of `seen`,
 * which strangers may have made up, FC_CRDT_EFORMAT or FC_CRDT_EFUTURE: later than the stamp. The clock is to observe
 * the seen (fc_siblings_latest) before the stamp is taken. */
int fc_siblings_write(fc_slice mine, fc_slice seen, fc_stamp stamp, fc_slice value, uint32_t siblings_max,
                      fc_grow *delta);
/* Delete what was seen. */
int fc_siblings_delete(fc_slice mine, fc_slice seen, fc_stamp stamp, fc_grow *delta);
/* The latest time in `seen`; 0: nothing, or it is malformed. */
uint64_t fc_siblings_latest(fc_slice seen);

/* Takes `count` times from the stamp's on. Members may come twice, and in any order. REQUIRES: count > 0. */
int fc_set_add(fc_slice mine, fc_stamp stamp, const fc_slice *members, uint32_t count, fc_grow *delta);
/* Takes one time. */
int fc_set_remove(fc_slice mine, fc_stamp stamp, const fc_slice *members, uint32_t count, fc_grow *delta);

/* --- counter ------------------------------------------------------------------------------------------------------ */

/* FC_CRDT_ERANGE: as far as this replica knows. */
int fc_counter_add(fc_slice mine, fc_stamp stamp, int64_t by, fc_grow *delta);
/* 0 without a value. Concurrent increments may pass 64 bits: then the nearest number. */
int64_t fc_counter_read(fc_slice state);

#endif
