/* The log in memory, from the last entry that was given up. */
#include <stdlib.h>
#include <string.h>

#include "internal.h"

#define ENTRY_BYTES 16u /* counted for what is around an entry's text: empty ones are not free */

static inline slot *slot_at(const raft_log *l, uint64_t index) { return &l->slots[l->head + (index - l->base - 1)]; }

uint64_t log_term(const raft_log *l, uint64_t index)
{
    if (index == l->base)
        return l->base_term;
    return index > l->base && index <= log_last(l) ? slot_at(l, index)->entry.term : 0;
}

const fc_raft_entry *log_at(const raft_log *l, uint64_t index) { return &slot_at(l, index)->entry; }

static uint64_t end_of(const raft_log *l, uint64_t index)
{
    return index <= l->base ? l->base_end : slot_at(l, index)->end;
}

uint64_t log_bytes(const raft_log *l, uint64_t after, uint64_t upto) { return end_of(l, upto) - end_of(l, after); }

static bool make_room(raft_log *l)
{
    if (l->head + l->len < l->cap)
        return true;
    if (l->head > l->cap / 2) {
        memmove(l->slots, l->slots + l->head, l->len * sizeof *l->slots);
        l->head = 0;
        return true;
    }
    uint32_t cap = l->cap ? l->cap * 2 : 16;
    slot *slots = realloc(l->slots, cap * sizeof *slots);
    if (!slots)
        return false;
    l->slots = slots;
    l->cap = cap;
    return true;
}

int log_add(raft_log *l, const fc_raft_entry *entry)
{
    char *p = NULL;
    if (!make_room(l) || (entry->n && !(p = malloc(entry->n))))
        return FC_RAFT_ENOMEM;
    if (entry->n)
        memcpy(p, entry->p, entry->n);
    uint64_t before = end_of(l, log_last(l));
    slot *s = &l->slots[l->head + l->len++];
    *s = (slot){.entry = *entry, .end = before + entry->n + ENTRY_BYTES};
    s->entry.p = p;
    return 0;
}

void log_cut(raft_log *l, uint64_t first)
{
    while (log_last(l) >= first) {
        free((char *)slot_at(l, log_last(l))->entry.p);
        l->len--;
    }
}

void log_give_up(raft_log *l, uint64_t index)
{
    uint64_t term = log_term(l, index), end = end_of(l, index);
    for (; l->base < index; l->base++) {
        free((char *)l->slots[l->head++].entry.p);
        l->len--;
    }
    l->base_term = term;
    l->base_end = end;
}

void log_begin(raft_log *l, uint64_t base, uint64_t term)
{
    log_cut(l, l->base + 1);
    l->base = base;
    l->base_term = term;
}

void log_free(raft_log *l)
{
    log_cut(l, l->base + 1);
    free(l->slots);
}
