/* Index of a broker's waiting jobs, by ID and in execution order.
 *
 * A skip list stores jobs under (queue, descending priority, run_at, order), and a hash table maps IDs to its entries.
 * The jobs of one queue and priority form a "band". If a band's first job is not due, neither are the others, so
 * delayed jobs never block ready ones and need not be moved when they become due. A separate heap of delayed jobs would
 * touch each job twice and make results depend on when it was last swept.
 *
 * Order within a queue: by priority (255 first), then run_at, then numeric IDs in ascending order, then string IDs in
 * insertion order. String IDs are usually random, so sorting them would shuffle the jobs of one millisecond.
 *
 * Claiming
 *   - A queue normally yields its first due job. To prevent starvation, every `oldest_every`-th claim takes the job
 *     that has been due longest. A job with m older due jobs is claimed within oldest_every * (m + 1) claims.
 *   - FC_JOB_STRICT selects the first listed queue that has a due job.
 *   - FC_JOB_FAIR uses stride scheduling (Waldspurger 1995): the queue with the lowest pass value is served, and its
 *     pass grows by 1 / weight. An idle or unlisted queue accumulates at most one round of credit.
 *   - fc_jobindex_next and fc_jobindex_take are separate, so the caller can check a rate limit in between.
 *
 * Invariants
 *   1. A failed call changes nothing.
 *   2. Results are deterministic. The index reads no clock, and only the hash key is random.
 *   3. A job is in both the list and the table, or in neither. A queue's count is the sum of its bands' counts.
 *   4. Work per call is bounded. Dropping a queue releases its IDs at once, but later calls free its jobs, PURGE_STEP
 *      at a time. The hash table has 1,024 partitions that grow independently.
 *
 * A job takes 60 bytes (numeric ID) to 100 bytes (24-character ID). Add, remove and claim are O(log n); lookup by ID is
 * O(1). A claim also scans the listed queues (about 5 ns each) and the selected queue's bands.
 *
 * Not thread-safe. */
#pragma once

#include "fc/base/base.h"
#include "fc/base/hash.h"

#define FC_JOB_NAME_MAX 255u                 /* Maximum length of a job ID or queue name in bytes. */
#define FC_JOB_RUN_AT_MAX ((1ull << 48) - 1) /* Latest allowed due time in milliseconds (about 8,900 years). */
#define FC_JOB_PRIORITY_MAX 255u
#define FC_JOB_QUEUES_MAX ((1u << 24) - 1)
#define FC_JOB_WEIGHT_MAX 1000u
#define FC_JOB_NEVER UINT64_MAX
#define FC_JOB_KEY_MAX 19u
#define FC_JOBINDEX_BYTES_MIN (1u << 20) /* Smallest allowed max_bytes. An empty index takes 60 KB. */

enum {
    FC_JOBINDEX_EEXIST = -1,  /* The job ID already exists. */
    FC_JOBINDEX_EABSENT = -2, /* The job or queue does not exist. */
    FC_JOBINDEX_ERANGE = -3,  /* An ID, name, priority, time or weight is out of range. */
    FC_JOBINDEX_EJOBS = -4,   /* max_jobs has been reached. */
    FC_JOBINDEX_EQUEUES = -5, /* max_queues has been reached. */
    FC_JOBINDEX_EBYTES = -6,  /* max_bytes has been reached. */
    FC_JOBINDEX_ENOMEM = -7,  /* Allocation failed. */
};

/* A job ID: either `number` (if `p` is NULL) or the byte string p[0..n). Equal strings with different `tag` values are
 * different IDs, which lets the Python binding distinguish str from bytes. */
typedef struct fc_job_id {
    const char *p;
    uint32_t n;
    uint8_t tag;
    uint64_t number;
} fc_job_id;

typedef struct fc_job {
    fc_job_id id; /* A string ID points into the index and is valid until the next modification. */
    uint32_t queue;
    uint8_t priority;
    uint64_t run_at;
    uint32_t entry; /* `entry` and `pass` are private to the index; callers must not use them. */
    uint64_t pass;
} fc_job;

typedef struct fc_jobindex_options {
    uint64_t max_jobs;     /* Maximum number of jobs, up to UINT32_MAX. */
    uint64_t max_bytes;    /* Total memory limit, from FC_JOBINDEX_BYTES_MIN to 32 GiB. */
    uint32_t max_queues;   /* Maximum number of queues, up to FC_JOB_QUEUES_MAX. */
    uint32_t oldest_every; /* Every nth claim takes the oldest due job regardless of priority; 0 disables this. */
    fc_hash_key key;       /* Hash key. It must be random, because job IDs and queue names are untrusted. */
} fc_jobindex_options;

/* Default options. One claim in 16 takes the oldest job regardless of priority, which prevents starvation and costs
 * high-priority jobs at most 6% of the throughput. */
#define FC_JOBINDEX_OPTIONS \
    ((fc_jobindex_options){.max_jobs = UINT32_MAX, .max_bytes = 32ull << 30, .max_queues = 65536, .oldest_every = 16})

typedef struct fc_jobindex fc_jobindex;

/* Create an index. Returns NULL if an option is out of range or allocation fails. */
fc_jobindex *fc_jobindex_new(const fc_jobindex_options *options);
void fc_jobindex_free(fc_jobindex *ix);
/* Remove all jobs and queues and free their memory. Returns 0 or FC_JOBINDEX_ENOMEM. */
int fc_jobindex_clear(fc_jobindex *ix);

/* --- Queues. A queue's number is reused after the queue has been dropped and purged. ------------------------------ */

/* Return the queue's number, creating it with weight 1 if needed. Fails with EQUEUES, EBYTES, ERANGE or ENOMEM. */
int64_t fc_jobindex_queue(fc_jobindex *ix, fc_slice name);
/* Return the queue's number, or FC_JOBINDEX_EABSENT. */
int64_t fc_jobindex_find_queue(const fc_jobindex *ix, fc_slice name);
/* Return the lowest existing queue number that is at least `queue`, or FC_JOBINDEX_EABSENT. */
int64_t fc_jobindex_next_queue(const fc_jobindex *ix, uint32_t queue);
/* Drop a queue and its jobs in O(1), and return the number of jobs. Later calls free their memory. */
uint64_t fc_jobindex_drop_queue(fc_jobindex *ix, uint32_t queue);
/* Free up to `n` jobs of dropped queues, and return how many remain. Intended for idle periods. */
uint64_t fc_jobindex_purge(fc_jobindex *ix, uint64_t n);

fc_slice fc_jobindex_name(const fc_jobindex *ix, uint32_t queue);
/* Pause or resume a queue. Claims skip paused queues. */
void fc_jobindex_pause(fc_jobindex *ix, uint32_t queue, bool paused);
bool fc_jobindex_paused(const fc_jobindex *ix, uint32_t queue);
/* Set the queue's weight, 1..FC_JOB_WEIGHT_MAX. Returns 0, EABSENT or ERANGE. */
int fc_jobindex_set_weight(fc_jobindex *ix, uint32_t queue, uint32_t weight);
uint32_t fc_jobindex_weight(const fc_jobindex *ix, uint32_t queue);
/* Return the number of jobs in the queue, in O(1). */
uint64_t fc_jobindex_depth(const fc_jobindex *ix, uint32_t queue);
/* Return the number of the queue's jobs with run_at <= now, in O(log n) per priority. */
uint64_t fc_jobindex_ready(const fc_jobindex *ix, uint32_t queue, uint64_t now);
/* Return the queue's earliest run_at in O(1), or FC_JOB_NEVER if the queue is empty or paused. */
uint64_t fc_jobindex_next_run_at(const fc_jobindex *ix, uint32_t queue);

/* --- jobs --------------------------------------------------------------------------------------------------------- */

/* Add a job that is due at `run_at` milliseconds. Returns 0 or a negative FC_JOBINDEX_E* code. */
int fc_jobindex_add(fc_jobindex *ix, fc_job_id id, uint32_t queue, uint32_t priority, uint64_t run_at);
/* Look up a job by ID. Returns false if it does not exist. */
bool fc_jobindex_get(const fc_jobindex *ix, fc_job_id id, fc_job *job);
/* Remove a job. The index must not have changed since `job` was looked up. */
void fc_jobindex_remove(fc_jobindex *ix, const fc_job *job);
/* Change a job's queue, priority and due time, keeping its tie-breaking order. Returns 0 or a negative error code. */
int fc_jobindex_move(fc_jobindex *ix, const fc_job *job, uint32_t queue, uint32_t priority, uint64_t run_at);

/* Get the first job of a queue. Returns false if there is none. */
bool fc_jobindex_first(const fc_jobindex *ix, uint32_t queue, fc_job *job);
/* Get the job after `key`, a cursor from fc_jobindex_cursor. Returns false at the end, or if the cursor does not belong
 * to this queue. */
bool fc_jobindex_after(const fc_jobindex *ix, uint32_t queue, fc_slice key, fc_job *job);
/* Starting with `job` itself, find the first job in its queue that is due at `now`, and store it in `job`. If `due` is
 * false, find the first that is not yet due. Returns false if there is none. Takes one skip list search per
 * priority. */
bool fc_jobindex_seek_due(const fc_jobindex *ix, bool due, uint64_t now, fc_job *job);
/* Write the job's pagination cursor to `key` and return its length. The cursor stays valid after the job is removed. */
uint32_t fc_jobindex_cursor(const fc_jobindex *ix, const fc_job *job, char key[FC_JOB_KEY_MAX]);

/* --- claiming ----------------------------------------------------------------------------------------------------- */

typedef enum fc_job_order { FC_JOB_FAIR = 0, FC_JOB_STRICT } fc_job_order;

/* Peek at the next job to claim from `queues`, skipping unknown queue numbers. Returns false if no job is due. */
bool fc_jobindex_next(const fc_jobindex *ix, const uint32_t *queues, size_t n, fc_job_order order, uint64_t now,
                      fc_job *job);
/* Claim the job that fc_jobindex_next just returned: remove it and update the scheduling state. */
void fc_jobindex_take(fc_jobindex *ix, const fc_job *job);

/* --- statistics --------------------------------------------------------------------------------------------------- */

uint64_t fc_jobindex_count(const fc_jobindex *ix);
uint32_t fc_jobindex_queues(const fc_jobindex *ix);
/* Return the number of jobs of dropped queues whose memory has not been freed yet. */
uint64_t fc_jobindex_dropped(const fc_jobindex *ix);
uint64_t fc_jobindex_bytes(const fc_jobindex *ix); /* Return the memory usage that max_bytes limits. */
const char *fc_jobindex_strerror(int64_t error);
