/* Causal stability: tracks the "horizon", the timestamp up to which all replicas have received every update.
 *
 * Tombstones (fc/kv/crdt.h) older than the horizon can be purged. An update that a replica lacks and that is older than
 * its horizon is treated as deleted, so neither a long-delayed message nor a restored backup can resurrect a key.
 * Unlike a fixed grace period, the horizon stops while any replica is unreachable.
 *
 * Anti-entropy (fc/kv/hashtree.h) advances the horizon. The responder takes a timestamp t, and sends its current data
 * with t, fc_horizon_low(h, t) and fc_horizon_of(h, t). The initiator merges all differences, applies the responder's
 * horizon to keys that the responder lacks, advances its clock to t, and calls
 *
 *     fc_horizon_synced(h, responder_id, t, low)
 *
 * This is safe because some replica persists each update before it is acknowledged. The horizon can pass the update
 * only after that replica has reported a later low watermark, and the report comes with all its data, including the
 * update. This holds even if the replica that created the update has lost it.
 *
 * Rules for the caller
 *  1. Persist fc_horizon_of with the data. A restored backup must use the horizon saved in that backup.
 *  2. To survive the loss of a disk, acknowledge an update only when another replica has persisted it.
 *  3. A new replica may write only after all others list it as a peer and its clock has observed theirs.
 *  4. Synchronize with a replica before removing it permanently, or updates that only it has are lost.
 *  5. A replica never makes a change at or before a time t that it has reported, even after a restart.
 *
 * Not thread-safe. */
#pragma once

#include "fc/base/base.h"

#define FC_HORIZON_PEERS 31u

typedef struct fc_horizon_peer {
    uint64_t id;
    uint64_t known; /* The local replica has received every update that the peer held at this timestamp. */
    uint64_t low;   /* The peer has every replica's updates up to this timestamp. */
} fc_horizon_peer;

typedef struct fc_horizon {
    uint64_t horizon;
    uint32_t len;
    fc_horizon_peer peers[FC_HORIZON_PEERS];
} fc_horizon;

/* Initialize `h`. `saved` is the last result of fc_horizon_of that was persisted, or 0 for a new replica. */
void fc_horizon_init(fc_horizon *h, uint64_t saved);
/* Set the IDs of the other replicas. Returns false and changes nothing if there are more than FC_HORIZON_PEERS. */
bool fc_horizon_set_peers(fc_horizon *h, const uint64_t *ids, uint32_t n);
/* Record a completed anti-entropy session with peer `id`. `time` is the peer's clock at the start of the session, and
 * `low` is the timestamp up to which the peer had all updates. Unknown IDs are ignored. */
void fc_horizon_synced(fc_horizon *h, uint64_t id, uint64_t time, uint64_t low);

/* Return the low watermark: the timestamp up to which this replica has all updates. `time` is the local clock. */
uint64_t fc_horizon_low(const fc_horizon *h, uint64_t time);
/* Recompute and return the stability horizon: the timestamp up to which all replicas have every update. It never
 * decreases. `time` is the local clock. */
uint64_t fc_horizon_of(fc_horizon *h, uint64_t time);
