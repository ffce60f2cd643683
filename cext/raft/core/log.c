/* The in-memory Raft log: all entries after the snapshot index. */
#include <stdlib.h>
#include <string.h>

#include "fc/base/array.h"
#include "internal.h"

#define ENTRY_BYTES 16u /* Overhead per entry, so that empty entries also count towards size limits. */

static inline slot *slot_at(const raft_log *l, uint64_t index)
{
    return &l->slots[l->head + (index - l->snapshot_index - 1)];
}

uint64_t raft_log_term(const raft_log *l, uint64_t index)
{
    if (index == l->snapshot_index)
        return l->snapshot_term;
    return index > l->snapshot_index && index <= raft_log_last_index(l) ? slot_at(l, index)->entry.term : 0;
}

const fc_raft_entry *raft_log_at(const raft_log *l, uint64_t index) { return &slot_at(l, index)->entry; }

static uint64_t end_of(const raft_log *l, uint64_t index)
{
    return index <= l->snapshot_index ? l->compacted_bytes : slot_at(l, index)->end;
}

uint64_t raft_log_bytes(const raft_log *l, uint64_t after, uint64_t upto) { return end_of(l, upto) - end_of(l, after); }

uint64_t raft_log_batch_end(const raft_log *l, uint64_t after, uint64_t bytes)
{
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

void raft_log_truncate(raft_log *l, uint64_t first)
{
    while (raft_log_last_index(l) >= first) {
        free((char *)slot_at(l, raft_log_last_index(l))->entry.p);
        l->len--;
    }
}

void raft_log_compact(raft_log *l, uint64_t index)
{
    uint64_t term = raft_log_term(l, index), end = end_of(l, index);
    for (; l->snapshot_index < index; l->snapshot_index++) {
        free((char *)l->slots[l->head++].entry.p);
        l->len--;
    }
    l->snapshot_term = term;
    l->compacted_bytes = end;
}

void raft_log_reset(raft_log *l, uint64_t snapshot_index, uint64_t term)
{
    raft_log_truncate(l, l->snapshot_index + 1);
    l->snapshot_index = snapshot_index;
    l->snapshot_term = term;
}

void raft_log_free(raft_log *l)
{
    raft_log_truncate(l, l->snapshot_index + 1);
    free(l->slots);
}
