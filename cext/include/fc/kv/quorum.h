/* Read and write quorums (Gifford, "Weighted Voting for Replicated Data", 1979).
 *
 * A key has N replicas. A write goes to all of them and succeeds after W acknowledgements; a read needs R responses. If
 * R + W > N, every read includes a replica that has the last acknowledged write. Smaller quorums are faster but allow
 * stale reads. The responses to a read also show which replicas need read repair.
 *
 * All functions are pure. */
#pragma once

#include "fc/kv/crdt.h"

#define FC_QUORUM_REPLICAS 32u

typedef struct fc_quorum {
    uint8_t n, r, w;
} fc_quorum;

/* Validate N, R and W. Returns a static error message, or NULL if they are valid. */
const char *fc_quorum_validate(fc_quorum q);

typedef enum fc_quorum_status {
    FC_QUORUM_WAIT,
    FC_QUORUM_REACHED,
    FC_QUORUM_FAILED, /* The quorum can no longer be reached. The outcome of a write is unknown. */
} fc_quorum_status;

/* Decide whether `needed` of `n` replicas have succeeded, given the `yes` and `no` counts so far. An unreachable
 * replica may be counted as `no`, or left pending until the request times out. */
fc_quorum_status fc_quorum_tally(uint32_t n, uint32_t needed, uint32_t yes, uint32_t no);

/* Merge the responses to a read and append the result to `merged`. Bit i of *repair is set if response i is stale, so
 * its replica needs read repair. May be called again when more responses arrive.
 * Returns 0, FC_CRDT_ENOMEM or FC_CRDT_EKIND. REQUIRES: 0 < count <= FC_QUORUM_REPLICAS. */
int fc_quorum_read(const fc_crdt_side *responses, uint32_t count, fc_grow *merged, uint32_t *repair);
