/* Data structures and event queue of the Raft simulation. */
#pragma once

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/hash.h"
#include "fc/raft/raft.h"

#define NODES 7u
#define INDEX_MAX 40000u
#define TERM_MAX 4000u
#define TICK_MS 40u
#define REPLAY_MS 1500u
#define OPS 64u /* Maximum number of pending client operations. */

/* State machine: the last applied index and an order-dependent checksum of the entries. */
typedef struct applied_state {
    uint64_t index, sum;
} applied_state;

typedef struct snapshot {
    applied_state applied_state;
    uint64_t term;
    fc_raft_members members;
} snapshot;

typedef struct disk {
    fc_raft_state state;
    snapshot snapshot;
    fc_raft_entry entries[INDEX_MAX]; /* Indexed by log index. */
    uint64_t last;
} disk;

typedef struct pending_write {
    fc_raft_save save;
    fc_raft_entry *entries;
    snapshot snapshot;
    bool has_snapshot;
    bool written; /* The write is in the page cache, so only a power loss can undo it. */
} pending_write;

typedef struct op {
    uint64_t id; /* 0 if the slot is free. */
    uint32_t node, incarnation;
    uint64_t acked_index; /* Highest acknowledged index when the operation began. */
    uint64_t index, term;
    fc_raft_read_request request;
    bool reads, unsynced;
} op;

typedef struct node {
    fc_raft *r;
    uint32_t incarnation;
    disk *disk;
    applied_state applied_state;
    pending_write *writes;
    uint32_t writes_len, writes_cap;
    uint64_t written_at, flushed_at; /* Completion times of the latest write and fsync. */
    uint64_t boot;
    snapshot new_snapshot; /* Snapshot to persist with the next save. */
    bool has_new_snapshot;
    uint64_t paused_until, disk_stalls_until;
    uint64_t replays_until; /* After a start, the node reports until this time that it is still applying. */
    bool has_replayed;      /* It has ever reported otherwise. Such a message may be delayed beyond a restart. */
    uint32_t clock_rate;    /* Local milliseconds per 1000 simulated milliseconds. */
    uint32_t disk_ms;
} node;

typedef enum event_kind {
    TICK,
    MESSAGE,
    SNAPSHOT,
    SNAPSHOT_DONE,
    WRITTEN,
    FLUSHED,
    CHAOS,
    CLIENT,
    KILL,
    START,
    LEASE_ATTACK,
    POWER_LOSS,
    LEADER_CRASH
} event_kind;

/* How many nodes may lose power, and with it their page cache, at the same time. */
typedef enum power { LOSS_NONE, LOSS_MINORITY, LOSS_MAJORITY } power;

typedef struct event {
    uint64_t at, order;
    event_kind kind;
    uint32_t node, incarnation, from;
    uint32_t from_incarnation;
    uint64_t number;
    char *p;
    size_t n;
    snapshot snapshot;
} event;

typedef struct text {
    struct text *next;
    char bytes[];
} text;

typedef struct simulation {
    uint64_t seed, now, order;
    uint64_t rng;
    node nodes[NODES + 1];
    event **heap;
    uint32_t heap_len, heap_cap;
    bool cut[NODES + 1][NODES + 1];
    uint32_t drop_rate, duplicate_rate; /* Messages lost and duplicated, per 1000. */
    uint32_t delay_ms;
    uint32_t message_bytes, inflight_max, election_ms;
    uint32_t chaos_ms;     /* Maximum time between two faults. */
    uint32_t fault_mask;   /* Bitmask of the fault types enabled for this seed. */
    bool scenarios_only;   /* Inject only scripted fault scenarios. */
    uint64_t quiet_until;  /* Random faults pause until this time while a scenario runs. */
    bool kills_leaders;    /* Crash each leader soon after its election. */
    bool overlaps_changes; /* Request membership changes while another is in progress. */
    bool mixed_timeouts;   /* Each start of a node picks new timeouts; election_ms is the longest. */
    uint32_t dead_ms;      /* Maximum downtime of a crashed leader. */
    power loses_power;
    uint32_t voters;   /* Initial number of voters. */
    uint32_t unsynced; /* Writes proposed as unsynced, per 1000. */
    uint64_t unsynced_from;
    bool healed;
    uint64_t next_id;
    op ops[OPS];
    uint64_t acked_index;        /* Highest index that a client has observed. */
    uint64_t synced_acked_index; /* Highest acknowledged synced write, which must survive any power loss. */
    /* Applied value and running checksum at each log index. */
    uint64_t applied_text[INDEX_MAX], applied_sum[INDEX_MAX];
    uint64_t applied_last;
    uint32_t leader_of[TERM_MAX];
    uint64_t written, read, leased, changes, losses;
    text *texts;
    char violation[256];
} simulation;

static uint64_t pick(simulation *w, uint64_t n) { return fc_hash_next(&w->rng) % n; }
static bool happens(simulation *w, uint32_t of_1000) { return pick(w, 1000) < of_1000; }

static void report_violation(simulation *w, const char *format, ...)
{
    if (w->violation[0])
        return;
    va_list more;
    va_start(more, format);
    vsnprintf(w->violation, sizeof w->violation, format, more);
    va_end(more);
}

/* --- events ------------------------------------------------------------------------------------------------------- */

static bool earlier(const event *a, const event *b) { return a->at < b->at || (a->at == b->at && a->order < b->order); }

static void schedule(simulation *w, event e)
{
    if (w->heap_len == w->heap_cap)
        w->heap = realloc(w->heap, (w->heap_cap = w->heap_cap ? w->heap_cap * 2 : 256) * sizeof *w->heap);
    event *queued = malloc(sizeof *queued);
    *queued = e;
    queued->order = w->order++;
    uint32_t at = w->heap_len++;
    for (; at && earlier(queued, w->heap[(at - 1) / 2]); at = (at - 1) / 2)
        w->heap[at] = w->heap[(at - 1) / 2];
    w->heap[at] = queued;
}

static event *next_event(simulation *w)
{
    event *first = w->heap[0], *last = w->heap[--w->heap_len];
    uint32_t at = 0;
    for (;;) {
        uint32_t child = at * 2 + 1;
        if (child >= w->heap_len)
            break;
        if (child + 1 < w->heap_len && earlier(w->heap[child + 1], w->heap[child]))
            child++;
        if (!earlier(w->heap[child], last))
            break;
        w->heap[at] = w->heap[child];
        at = child;
    }
    if (w->heap_len)
        w->heap[at] = last;
    return first;
}
