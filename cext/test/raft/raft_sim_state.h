/* raft_world_state.h - what a world of raft members consists of, and what is to happen in it. */
#ifndef FC_TEST_RAFT_RAFT_SIM_STATE_H
#define FC_TEST_RAFT_RAFT_SIM_STATE_H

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
#define OPS 64u /* that clients wait for */

/* What entries did: all of them, in their order. */
typedef struct effects {
    uint64_t index, sum;
} effects;

typedef struct copy {
    effects effects;
    uint64_t term;
    fc_raft_members members;
} copy;

typedef struct disk {
    fc_raft_state state;
    copy copy;
    fc_raft_entry entries[INDEX_MAX]; /* by index; `p` is the text's number */
    uint64_t last;
} disk;

typedef struct write_under_way {
    fc_raft_save save;
    fc_raft_entry *entries;
    copy copy;
    bool has_copy;
    bool written; /* the system has it: only a loss of power takes it */
} write_under_way;

typedef struct op {
    uint64_t id; /* 0: free */
    uint32_t node, life;
    uint64_t floor; /* what had been told when it began */
    uint64_t index, term;
    fc_raft_ticket ticket;
    bool reads, quick;
} op;

typedef struct node {
    fc_raft *r;
    uint32_t life;
    disk *disk;
    effects effects;
    write_under_way *writes;
    uint32_t writes_len, writes_cap;
    uint64_t written_at, flushed_at; /* the last of them */
    uint64_t boot;
    copy fresh; /* goes with the next save */
    bool has_fresh;
    uint64_t paused_until, disk_stalls_until;
    uint32_t clock_rate; /* of 1000 */
    uint32_t disk_ms;
} node;

typedef enum event_kind {
    TICK,
    MESSAGE,
    COPY,
    COPY_DONE,
    WRITTEN,
    FLUSHED,
    CHAOS,
    CLIENT,
    KILL,
    START,
    PLOT,
    LOSS,
    PARTING
} event_kind;

/* Who loses power, and may forget what only his system had. */
typedef enum power { NOBODY, FEW, MANY } power;

typedef struct event {
    uint64_t at, order;
    event_kind kind;
    uint32_t node, life, from;
    uint32_t from_life;
    uint64_t number;
    char *p;
    size_t n;
    copy copy;
} event;

typedef struct text {
    struct text *next;
    char bytes[];
} text;

typedef struct world {
    uint64_t seed, now, order;
    uint64_t chance;
    node nodes[NODES + 1];
    event **heap;
    uint32_t heap_len, heap_cap;
    bool cut[NODES + 1][NODES + 1];
    uint32_t loses, doubles; /* of 1000 */
    uint32_t delay_ms;
    uint32_t message_bytes, inflight_max, election_ms;
    uint32_t chaos_ms;    /* between two strokes of fate, at most */
    uint32_t likes;       /* of them: a world of crashes is another than one of cuts */
    bool plots;           /* nothing else happens */
    uint64_t truce_until; /* a plot needs quiet */
    bool kills_leaders;   /* soon after they are elected */
    bool hurries;         /* wants other members again and again, while the last change is under way */
    bool mixed_timeouts;  /* Each start of a node picks new timeouts; election_ms is the longest. */
    uint32_t dead_ms;     /* at most */
    power loses_power;
    uint32_t voters; /* at the beginning */
    uint32_t quick;  /* of 1000 writes, not flushed before they count */
    uint64_t quick_from;
    bool calm;
    uint64_t next_id;
    op ops[OPS];
    uint64_t floor;         /* the latest that a client knows of */
    uint64_t flushed_floor; /* not even MANY may forget this */
    /* by index: what was applied, and the sum up to there */
    uint64_t applied_text[INDEX_MAX], applied_sum[INDEX_MAX];
    uint64_t applied_last;
    uint32_t leader_of[TERM_MAX];
    uint64_t written, read, leased, changes, losses;
    text *texts;
    char wrong[256];
} world;

static uint64_t pick(world *w, uint64_t n) { return fc_hash_next(&w->chance) % n; }
static bool happens(world *w, uint32_t of_1000) { return pick(w, 1000) < of_1000; }

static void complain(world *w, const char *format, ...)
{
    if (w->wrong[0])
        return;
    va_list more;
    va_start(more, format);
    vsnprintf(w->wrong, sizeof w->wrong, format, more);
    va_end(more);
}

/* --- events ------------------------------------------------------------------------------------------------------- */

static bool earlier(const event *a, const event *b) { return a->at < b->at || (a->at == b->at && a->order < b->order); }

static void schedule(world *w, event e)
{
    if (w->heap_len == w->heap_cap)
        w->heap = realloc(w->heap, (w->heap_cap = w->heap_cap ? w->heap_cap * 2 : 256) * sizeof *w->heap);
    event *copy = malloc(sizeof *copy);
    *copy = e;
    copy->order = w->order++;
    uint32_t at = w->heap_len++;
    for (; at && earlier(copy, w->heap[(at - 1) / 2]); at = (at - 1) / 2)
        w->heap[at] = w->heap[(at - 1) / 2];
    w->heap[at] = copy;
}

static event *next_event(world *w)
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

#endif
