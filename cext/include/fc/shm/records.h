/* Non-blocking multi-producer, single-consumer queue of fixed-size records in shared memory.
 *
 * Intended for data that may be dropped, such as trace spans. A full queue rejects new records, and the caller counts
 * them. The algorithm is Dmitry Vyukov's bounded queue, with a sequence number per slot.
 *
 * Invariants
 *   1. A slot's sequence number is release-stored after its data, so readers see only complete records.
 *   2. A writer killed between reserving and publishing leaves a hole, which the reader skips after FC_RECORDS_HOLE_NS.
 *      A writer that was merely stopped then publishes nothing, but may corrupt the one record that reused its slot.
 *   3. The reader holds a PID lock, so a concurrent reader gets nothing and a dead one blocks no other. A dead reader's
 *      last records may be read twice.
 *
 * Any thread may call fc_records_put. One thread per process may call fc_records_take. */
#pragma once

#include <stdbool.h>

#include "fc/base/base.h"

#define FC_RECORDS_VERSION 1
#define FC_RECORDS_SLOTS_MAX (1u << 20)
#define FC_RECORDS_BYTES_MAX 4096u
#define FC_RECORDS_HOLE_NS 1000000000ull

enum {
    FC_RECORDS_EVERSION = -1, /* The memory has an incompatible layout. */
    FC_RECORDS_ESIZE = -2,    /* The queue exists with a different slot count or record size. */
    FC_RECORDS_EBUSY = -3,    /* The lock was not released within FC_PIDLOCK_WAIT_NS. */
};

typedef struct fc_records {
    void *base;
    uint32_t slots, bytes, stride;
    /* The record that a writer has reserved but not yet published, and the time at which this reader began to wait for
     * it. */
    uint64_t hole, hole_since_ns;
} fc_records;

/* Return the queue size in bytes, or 0 if an argument is invalid. `slots` must be a power of two. */
uint64_t fc_records_size(uint32_t slots, uint32_t bytes);
/* Open the queue. `base` must be cache-line aligned and hold fc_records_size() bytes, initially zeroed. Returns 0 or a
 * negative error code. */
int fc_records_open(fc_records *q, void *base, uint32_t slots, uint32_t bytes);
/* Reserve a record, or return NULL if the queue is full. Fill it in, then pass `*ticket` to fc_records_publish. */
void *fc_records_put(const fc_records *q, uint64_t *ticket);
/* Make a reserved record visible to the reader. The record is dropped if the reader has already given up waiting for it
 * (after FC_RECORDS_HOLE_NS). */
void fc_records_publish(const fc_records *q, uint64_t ticket);
/* Dequeue up to `max` records into `out`, oldest first, and return their number. */
uint32_t fc_records_take(fc_records *q, void *out, uint32_t max, uint64_t now_ns);
/* Return the number of records that have been reserved and not yet taken. */
uint32_t fc_records_count(const fc_records *q);
