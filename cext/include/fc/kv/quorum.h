/* fc/kv/quorum.h - how many of a key's replicas have to answer (Gifford, "Weighted Voting for Replicated Data", 1979).
 *
 * A key has N replicas. A write is answered when W of them have it, a read when R have answered, whoever those are; the
 * others get the write all the same. With R + W > N a read meets at least one replica that has the last answered write;
 * with less, answers come sooner and may be from the past. What others lack is told by a read's answers, and repaired.
 *
 * Thread safety: pure functions.
 */
#ifndef FC_KV_QUORUM_H
#define FC_KV_QUORUM_H

#include "fc/kv/crdt.h"

#define FC_QUORUM_REPLICAS 32u

typedef struct fc_quorum {
    uint8_t n, r, w;
} fc_quorum;

/* What cannot be, for who set it; NULL: it can. */
const char *fc_quorum_wrong(fc_quorum q);
static inline bool fc_quorum_overlaps(fc_quorum q) { return q.r + q.w > q.n; }

typedef enum fc_verdict {
    FC_QUORUM_WAIT,
    FC_QUORUM_ENOUGH,
    FC_QUORUM_FAILED, /* so many can no longer say yes; of a write: some may have it, so the outcome is unknown */
} fc_verdict;

/* needed: q.r or q.w; yes and no: answers so far of n replicas. An unreachable one says no, or nothing until the
 * request's time is over. */
fc_verdict fc_quorum_verdict(uint32_t n, uint32_t needed, uint32_t yes, uint32_t no);

/* Adds to `merged` what the answers know together: the value to answer with, when fc_crdt_exists. Bit i of *repair: who
 * gave answer i lacks some of it, and is to be sent it. It may be called again with answers that came later. 0,
 * FC_CRDT_ENOMEM or FC_CRDT_EKIND. REQUIRES: 0 < count <= FC_QUORUM_REPLICAS. */
int fc_quorum_read(const fc_crdt_side *answers, uint32_t count, fc_grow *merged, uint32_t *repair);

#endif
