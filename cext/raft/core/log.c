/* The Raft log after the snapshot index. Of the older entries, which are on disk, only terms and sizes are kept. */
#include <stdlib.h>
#include <string.h>

#include "fc/base/array.h"
#include "internal.h"

#define ENTRY_BYTES 16u /* Overhead per entry, so that empty entries also count towards size limits. */

static inline slot *slot_at(const raft_log *l, uint64_t index)
{
    return &l->slots[l->head + (index - l->evicted_index - 1)];
}

static entry_run *run_of(const raft_log *l, uint64_t index)
{
    uint32_t low = 0, high = l->runs_len - 1;
    while (low < high) {
        uint32_t middle = low + (high - low) / 2;
        if (l->runs[middle].last < index)
            low = middle + 1;
        else
            high = middle;
    }
    return &l->runs[low];
}

uint64_t raft_log_term(const raft_log *l, uint64_t index)
{
    if (index == l->snapshot_index)
        return l->snapshot_term;
    if (index < l->snapshot_index || index > raft_log_last_index(l))
        return 0;
    return index > l->evicted_index ? slot_at(l, index)->entry.term : run_of(l, index)->term;
}

const fc_raft_entry *raft_log_at(const raft_log *l, uint64_t index) { return &slot_at(l, index)->entry; }

static uint64_t end_of(const raft_log *l, uint64_t index)
{
    if (index > l->evicted_index)
        return slot_at(l, index)->end;
    if (index <= l->snapshot_index)
        return l->compacted_bytes;
    if (index == l->evicted_index) /* The entries in memory are measured from here after each save, so do not search. */
        return l->runs[l->runs_len - 1].end;
    return run_of(l, index)->end;
}

uint64_t raft_log_bytes(const raft_log *l, uint64_t after, uint64_t upto) { return end_of(l, upto) - end_of(l, after); }

uint64_t raft_log_batch_end(const raft_log *l, uint64_t after, uint64_t bytes)
{
    if (after < l->evicted_index)
        return run_of(l, after + 1)->last;
    uint64_t upto = after;
    while (upto < raft_log_last_index(l) && upto - after < UINT16_MAX &&
           (upto == after || raft_log_bytes(l, after, upto + 1) <= bytes))
        upto++;
    return upto;
}

static bool reserve_slot(raft_log *l)
{
    if (l->head + l->len < l->cap)
        return true;
    if (l->head > l->cap / 2) {
        memmove(l->slots, l->slots + l->head, l->len * sizeof *l->slots);
        l->head = 0;
        return true;
    }
    return FC_ARRAY_GROW(l->slots, l->cap, 16);
}

int raft_log_append(raft_log *l, const fc_raft_entry *entry)
{
    char *p = NULL;
    if (!reserve_slot(l) || (entry->n && !(p = malloc(entry->n))))
        return FC_RAFT_ENOMEM;
    if (entry->n)
        memcpy(p, entry->p, entry->n);
    uint64_t before = end_of(l, raft_log_last_index(l));
    slot *s = &l->slots[l->head + l->len++];
    *s = (slot){.entry = *entry, .end = before + entry->n + ENTRY_BYTES};
    s->entry.p = p;
    return 0;
}

static bool reserve_run(raft_log *l) { return l->runs_len < l->runs_cap || FC_ARRAY_GROW(l->runs, l->runs_cap, 4); }

bool raft_log_append_evicted(raft_log *l, uint64_t count, uint64_t term, uint64_t bytes)
{
    uint64_t end = end_of(l, l->evicted_index) + bytes + count * ENTRY_BYTES;
    if (!reserve_run(l))
        return false;
    l->evicted_index += count;
    l->runs[l->runs_len++] = (entry_run){l->evicted_index, term, end};
    return true;
}

static void free_oldest(raft_log *l)
{
    free((char *)l->slots[l->head++].entry.p);
    l->len--;
    l->evicted_index++;
}

bool raft_log_evict(raft_log *l, bool starts_run)
{
    const slot *s = &l->slots[l->head];
    if (!reserve_run(l))
        return false;
    l->runs_len += starts_run || !l->runs_len || l->runs[l->runs_len - 1].term != s->entry.term;
    l->runs[l->runs_len - 1] = (entry_run){l->evicted_index + 1, s->entry.term, s->end};
    free_oldest(l);
    return true;
}

void raft_log_truncate(raft_log *l, uint64_t first)
{
    while (l->len && raft_log_last_index(l) >= first) {
        free((char *)slot_at(l, raft_log_last_index(l))->entry.p);
        l->len--;
    }
    if (first > l->evicted_index)
        return;
    l->evicted_index = first - 1;
    l->runs_len = first > l->snapshot_index + 1 ? (uint32_t)(run_of(l, first - 1) - l->runs) + 1 : 0;
    if (l->runs_len)
        l->runs[l->runs_len - 1].last = first - 1;
}

void raft_log_compact(raft_log *l, uint64_t index)
{
    l->snapshot_term = raft_log_term(l, index);
    l->compacted_bytes = end_of(l, index);
    l->snapshot_index = index;
    uint32_t obsolete = index < l->evicted_index ? (uint32_t)(run_of(l, index + 1) - l->runs) : l->runs_len;
    l->runs_len -= obsolete;
    if (l->runs_len)
        memmove(l->runs, l->runs + obsolete, l->runs_len * sizeof *l->runs);
    while (l->evicted_index < index)
        free_oldest(l);
}

void raft_log_reset(raft_log *l, uint64_t snapshot_index, uint64_t term)
{
    raft_log_truncate(l, l->snapshot_index + 1);
    l->snapshot_index = l->evicted_index = snapshot_index;
    l->snapshot_term = term;
}

void raft_log_free(raft_log *l)
{
    raft_log_truncate(l, l->snapshot_index + 1);
    free(l->slots);
    free(l->runs);
}
