/* Health state of upstreams and their targets, shared by all workers.
 *
 * Each upstream and each target has a cell of two cache lines in a shared-memory table. A cell holds the state words
 * defined in probe.h, outlier.h and breaker.h. Each word is updated by a single compare-and-swap, so a
 * killed process leaves no partial update. Only claiming a cell, when endpoints are configured, takes a lock (a
 * pidlock).
 *
 * The words that target selection reads (probe, ejection, breaker) share one cache line. A derived "blocked until" word
 * would save two loads, but a crash between two stores could leave it inconsistent.
 *
 * A cell that has not been touched for FC_HEALTH_STALE_MS may be reassigned to another key. A worker that was suspended
 * for that long detects the change on its next touch and claims a new cell.
 *
 * Invariants
 *   1. All live users of a key share one cell, unless the table was full, in which case each has a private one.
 *   2. A new cell is zeroed, which means available with no history. */
#pragma once

#include "fc/proxy/breaker.h"
#include "fc/proxy/outlier.h"
#include "fc/proxy/probe.h"
#include "fc/proxy/status_set.h"

#define FC_HEALTH_VERSION 2
#define FC_HEALTH_CELLS_MAX (1u << 20)
#define FC_HEALTH_STALE_MS 15000u
/* How long a worker keeps the right to run health checks without renewing it. If that worker hangs, another takes over
 * after this time. A round of checks normally takes under a second. */
#define FC_HEALTH_LEADER_LEASE_MS 3000u

enum {
    FC_HEALTH_ESIZE = -1,    /* The number of health records is out of range, or the memory is too small for them. */
    FC_HEALTH_EVERSION = -2, /* Wrong magic number or layout version. */
    /* Timed out after FC_PIDLOCK_WAIT_NS while another running process held the table's lock. */
    FC_HEALTH_EBUSY = -3,
};

typedef struct fc_health_cell {
    uint64_t key; /* Identifies the upstream or target; 0 if this record is free. */
    uint64_t seen_ms;
    uint64_t probe, eject, breaker;
    uint64_t lead;        /* In an upstream's record: which worker runs the health checks, and until when. */
    uint64_t answered_ms; /* In a target's record: the time of its last response. */
    uint64_t unused;
    uint64_t window[FC_WINDOW_BUCKETS]; /* The breaker's rolling window. */
} fc_health_cell;

/* Health tracking settings. */
typedef struct fc_health_settings {
    fc_probe_settings probe;
    fc_outlier_settings outlier;
    fc_breaker_settings upstream_breaker;
    fc_status_set failures; /* Response statuses that count as failures. */
    uint32_t slow_start_ms; /* Time for a recovered target to ramp up to its full weight; 0 disables. */
} fc_health_settings;

/* --- the table ---------------------------------------------------------------------------------------------------- */

typedef struct fc_health_table {
    struct fc_health_head *head; /* The shared table's header, or NULL if each process keeps its own health records. */
    fc_health_cell *cells;
    uint32_t len;
} fc_health_table;

/* Return the size in bytes of a table with `cells` health records (one per upstream or target), or 0 if the count is
 * out of range. */
uint64_t fc_health_size(uint32_t cells);
/* Attach to the table at `base`, initializing it if it is new. New memory must be zeroed and cache-line aligned.
 * Returns 0 or an FC_HEALTH_E* code. */
int fc_health_open(fc_health_table *t, void *base, uint64_t size, uint32_t cells);
/* Find or create the shared health record of the upstream or target with this nonzero `key`. If the table is full or
 * unavailable, resets and returns the caller's private record `own`. */
fc_health_cell *fc_health_claim(const fc_health_table *t, uint64_t key, uint64_t now_ms, fc_health_cell *own);
/* Mark the health record as in use, so that it is not reclaimed. Returns false if it no longer belongs to `key`. */
bool fc_health_touch(fc_health_cell *cell, uint64_t key, uint64_t now_ms);

/* --- a target ----------------------------------------------------------------------------------------------------- */

/* Return a target's slow-start factor in units of 1/65536. It grows with the time since recovery, from a minimum of 10%
 * so that the target always gets some traffic. */
uint32_t fc_health_slow_start_factor(const fc_health_settings *s, const fc_health_cell *cell, uint64_t now_ms);

/* Decide whether the circuit breaker in the health record `cell` admits a request. FC_BREAKER_TRIAL means that it is
 * one of a half-open breaker's limited trial requests; fc_health_breaker_record must then be called for it. */
fc_breaker_decision fc_health_breaker_admit(const fc_breaker_settings *s, fc_health_cell *cell, uint64_t now_ms);
/* Record a request's outcome in the circuit breaker of the health record `cell`. Sets *opened to whether this call
 * opened the breaker. */
void fc_health_breaker_record(const fc_breaker_settings *s, fc_health_cell *cell, uint64_t now_ms, bool trial,
                              fc_outcome outcome, bool *opened);
/* Record the result of an active health check and return the new state. */
fc_probe_state fc_health_record_probe(const fc_probe_settings *s, fc_health_cell *cell, uint64_t now_ms, bool passed);

/* --- an upstream -------------------------------------------------------------------------------------------------- */

/* Acquire or renew the lease to run the upstream's health checks. Returns whether `pid` holds it. */
bool fc_health_acquire_leader(fc_health_cell *cell, uint32_t pid, uint64_t now_ms);
/* If process `pid` holds the lease to run active health checks, release it so that another process can take over. */
void fc_health_resign(fc_health_cell *cell, uint32_t pid);
