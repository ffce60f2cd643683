/* Compaction jobs and manual compaction requests. Included by store_internal.h after the types that it needs. */
#pragma once

#include "fc/storage/compaction.h"

/* A request from fc_store_compact. Only the compaction thread dequeues it or accesses `level` and `at`. */
typedef struct store_manual_compaction {
    struct store_manual_compaction *next; /* Queue link. Guarded by the store's `lock`. */
    /* References held by the queue and the caller. Guarded by the store's `lock`. */
    uint32_t refs;
    store_keyspace *keyspace;
    store_key begin, end; /* Key range. An empty `end` is unbounded. */
    unsigned level;       /* Next level to compact. */
    store_key at;         /* Key at which to resume in `level`. */
    /* `abandoned` is set when the caller stops waiting, and `done` when the request completes. Guarded by the store's
     * `lock`. */
    bool abandoned, done;
    int error; /* Result, once `done` is set. Guarded by the store's `lock`. */
} store_manual_compaction;

typedef enum job_stage { JOB_IDLE, JOB_MERGE, JOB_SYNC_DIR, JOB_INSTALL } job_stage;

typedef struct store_job {
    job_stage stage;
    store_version *version; /* Pinned input version. */
    /* The manual compaction that this job belongs to, or NULL for an automatic one. */
    store_manual_compaction *request;
    fc_pick pick;
    fc_pick_table *tables; /* Description of each table in `version`, from which the compaction's inputs are chosen. */
    fc_pick_level levels[FC_STORE_LEVELS];
    fc_store_keyspace_options options;
    uint64_t now_ms;
    uint64_t *snapshots;
    size_t snapshots_n;
    fc_table **inputs; /* Input-level tables followed by output-level tables. */
    fc_level upper, lower;
    fc_range *ranges;
    fc_read_options read_options;
    fc_compaction *merge; /* The running merge, or NULL if the tables only move to another level. */
} store_job;

/* Return whether compaction may have work. REQUIRES: s->lock is held. */
bool store_compact_wanted(const fc_store *s, uint64_t now_ms);
/* Run one compaction step, on the compaction thread or in fc_store_step. Returns 1 if it did work, 0 if there was none,
 * or a negative error. */
int store_compact_step(fc_store *s);
/* Abort the running compaction and fail all queued manual compactions. */
void store_compact_abandon(fc_store *s);
/* Recompute the keyspace's pending compaction bytes. REQUIRES: s->manifest_lock is held. */
void store_update_debt(fc_store *s, store_keyspace *ks);
/* Pick the next automatic or manual job into s->job. Returns 1 if a job was picked or a request completed, 0 if idle,
 * or an error. */
int store_job_choose(fc_store *s);
int store_job_choose_manual(fc_store *s);
void store_job_clear(fc_store *s);
/* Choose the next job of a manual compaction. Returns 1 if *pick was set, or a negative error. If nothing is left to
 * compact, finishes the request and returns 0. */
int store_manual_pick(fc_store *s, store_manual_compaction *request, const fc_pick_level *levels,
                      const fc_pick_options *options, fc_pick *pick);
/* Advance a manual compaction past the inputs of a finished job. */
int store_manual_advance(store_manual_compaction *request, const fc_pick *pick, const fc_pick_level *levels);
/* Remove a manual compaction from the queue and wake the thread that waits for it. `error` is its result, 0 for
 * success. */
void store_manual_finish(fc_store *s, store_manual_compaction *request, int error);
