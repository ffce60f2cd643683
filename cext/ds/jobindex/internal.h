/* Internal types and key encoding of the job index.
 *
 * A job's skip list key has 11 to 19 bytes, big-endian so that memcmp orders it:
 *
 *     3 bytes        queue number
 *     1 byte         255 - priority
 *     6 bytes        run_at
 *     1 byte         length of the next field, plus JOB_NAMED for a string ID
 *     0 to 8 bytes   the numeric ID or, for a string ID, an insertion counter
 *
 * If the last field is below 2^40, the key fits the 16 bytes that the skip list stores inline. The value is empty for a
 * numeric ID, and otherwise holds fc_job_id.tag and the ID. */
#pragma once

#include <string.h>

#include "fc/base/bytes.h"
#include "fc/ds/jobindex.h"
#include "fc/ds/skiplist.h"
#include "idtable.h"

#define JOB_PREFIX 10u
#define JOB_NAMED 0x10u /* Flag in a job's sort key that marks a string ID, so that it sorts after numeric IDs. */
/* In stride scheduling, claiming a job advances its queue's virtual time by JOB_STRIDE / weight. The division is exact
 * for weights 1 to 16; other weights have an error of about 0.1%. */
#define JOB_STRIDE 720720u
#define PURGE_STEP 4u

/* A band: all jobs in a queue that have the same priority. */
typedef struct job_band {
    uint64_t run_at; /* Due time of the first job. */
    uint32_t first;  /* Skip list reference of the first job. */
    uint32_t count;
    uint8_t priority;
} job_band;

typedef struct job_queue {
    uint64_t count;
    uint64_t first_run_at; /* Earliest due time of any job in the queue; FC_JOB_NEVER if the queue is empty. */
    uint64_t pass;
    uint32_t weight, claims_since_oldest;
    uint32_t number, next_dropped;
    uint16_t bands, bands_capacity;
    bool paused, dropped;
    uint8_t name_len;
    job_band *band; /* The queue's jobs grouped by priority, highest first. */
    char name[];
} job_queue;

struct fc_jobindex {
    fc_jobindex_options options;
    fc_skiplist list;
    uint64_t count, dropped, arrivals;
    uint64_t queue_bytes;
    job_queue **queues; /* Indexed by queue number; NULL for unused numbers. */
    uint32_t *free_numbers;
    uint32_t numbers, numbers_capacity, free_count, queue_count;
    /* Head of the list of deleted queues whose jobs have yet to be freed. Holds the queue number plus 1, or 0 if the
     * list is empty. */
    uint32_t first_dropped;
    idtable names, ids;
};

typedef struct job_key {
    uint32_t n;
    char bytes[FC_JOB_KEY_MAX];
} job_key;

static inline void job_write_prefix(char *p, uint32_t queue, uint8_t priority, uint64_t run_at)
{
    fc_store_be64(p, (uint64_t)queue << 40 | (uint64_t)(255 - priority) << 32 | run_at >> 16);
    p[8] = (char)(run_at >> 8);
    p[9] = (char)run_at;
}

static inline job_key job_write_key(uint32_t queue, uint8_t priority, uint64_t run_at, unsigned kind, uint64_t order)
{
    job_key k;
    unsigned bytes = order != 0 ? (71u - (unsigned)__builtin_clzll(order)) / 8 : 0;
    job_write_prefix(k.bytes, queue, priority, run_at);
    k.bytes[JOB_PREFIX] = (char)(kind | bytes);
    for (unsigned i = 0; i < bytes; i++)
        k.bytes[JOB_PREFIX + 1 + i] = (char)(order >> (8 * (bytes - 1 - i)));
    k.n = JOB_PREFIX + 1 + bytes;
    return k;
}

static inline fc_slice job_slice(const job_key *k) { return (fc_slice){k->bytes, k->n}; }

/* Return the queue with this number, or NULL if it does not exist or was dropped. */
static inline job_queue *job_queue_at(const fc_jobindex *ix, uint32_t number)
{
    job_queue *q = number < ix->numbers ? ix->queues[number] : NULL;
    return q != NULL && !q->dropped ? q : NULL;
}

void job_read_entry(const fc_jobindex *ix, uint32_t entry, fc_job *job);
uint64_t job_hash(const fc_jobindex *ix, fc_job_id id);
/* Remove the job from the skip list and the ID table. The caller must update its queue. */
void job_unindex(fc_jobindex *ix, const fc_job *job);

/* --- queue.c --- */

/* Remove a job that a deleted queue left behind from the skip list and the ID table, and update the job counts. */
void job_unindex_dropped(fc_jobindex *ix, const fc_job *job);

/* Ensure that the queue has space to track jobs of this priority. Returns false if allocation fails. */
bool job_reserve_band(fc_jobindex *ix, job_queue *q, uint8_t priority);
/* Update the queue's per-priority job groups (bands) after a job was inserted into the skip list. Call job_reserve_band
 * first. */
void job_queue_add(fc_jobindex *ix, job_queue *q, const fc_job *job);
/* Update the queue's per-priority job groups (bands) after the job with this key was removed from the skip list. */
void job_queue_remove(fc_jobindex *ix, job_queue *q, uint8_t priority, uint32_t entry, fc_slice key);
void job_free_queues(fc_jobindex *ix);
