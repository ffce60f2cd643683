/* fc/kv/horizon.h - up to which time all replicas of a keyspace know every change: its horizon (causal stability).
 *
 * A replica may forget tombstones (fc/kv/crdt.h) older than that. What it does not have, and what is older, was
 * deleted: so neither a message that was under way for days nor a replica that starts from an old copy brings a deleted
 * key back. No clock decides that, as a grace period would: while one replica is away, the others keep their
 * tombstones.
 *
 * Replicas compare all they have from time to time (fc/kv/hashtree.h). When he is asked to compare, the other takes a
 * time t from his clock, and answers from what he has then; with it come t, fc_horizon_low(h, t) and fc_horizon_of(h,
 * t). When all that differs has been merged, his keys into ours and for ours that he lacks his horizon, our clock
 * observes t, and
 *
 *     fc_horizon_compared(h, his id, t, low)
 *
 * Why it is true: somebody has saved a change before it counts as written. A horizon as late as the change needs his
 * word that he knows all up to then, and that word comes with all he has, so with the change. This holds for changes
 * that the replica who made them has lost, too.
 *
 * What the owner has to keep
 *  1. fc_horizon_of is saved with the data, and a start from an old copy begins with that copy's.
 *  2. A change counts as written when the disk of another replica has it, if disks are to be lost without losing
 *     changes.
 *  3. A new replica writes when all others count it among their peers and its clock has observed theirs.
 *  4. Before a replica is removed for good somebody has compared with it, or what only it had is lost.
 *  5. A replica never makes a change at or before a time t that it has reported, even after a restart.
 *
 * Thread safety: one owner.
 */
#ifndef FC_KV_HORIZON_H
#define FC_KV_HORIZON_H

#include "fc/base/base.h"

#define FC_HORIZON_PEERS 31u

typedef struct fc_horizon_peer {
    uint64_t id;
    uint64_t known; /* all he had at this time of his is here */
    uint64_t low;   /* all that anybody changed up to this time is there */
} fc_horizon_peer;

typedef struct fc_horizon {
    uint64_t horizon;
    uint32_t len;
    fc_horizon_peer peers[FC_HORIZON_PEERS];
} fc_horizon;

/* saved: with the data; 0 of a new replica. */
void fc_horizon_begin(fc_horizon *h, uint64_t saved);
/* The other replicas from now on. False: more than FC_HORIZON_PEERS; nothing has changed. */
bool fc_horizon_set_peers(fc_horizon *h, const uint64_t *ids, uint32_t n);
/* Who is no peer is ignored. */
void fc_horizon_compared(fc_horizon *h, uint64_t id, uint64_t time, uint64_t low);

/* Up to when this replica has heard of everybody's changes. time: its clock's. */
uint64_t fc_horizon_low(const fc_horizon *h, uint64_t time);
/* Never falls. */
uint64_t fc_horizon_of(fc_horizon *h, uint64_t time);

#endif
