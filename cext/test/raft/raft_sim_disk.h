/* Disk model of the Raft simulation: page cache writes, fsync, and data loss in a crash. */
#pragma once

#include "raft_sim_state.h"

#define LAZY_MS 1000u /* Maximum fsync delay for a save without must_sync. */

static void put_on_disk(node *n, pending_write *pending)
{
    disk *d = n->disk;
    const fc_raft_save *s = &pending->save;
    d->state = s->state;
    if (pending->has_snapshot)
        d->snapshot = pending->snapshot;
    for (uint64_t i = s->first; i <= s->last; i++)
        d->entries[i] = pending->entries[i - s->first];
    d->last = s->last;
}

static void pop_write(node *n)
{
    free(n->writes[0].entries);
    memmove(n->writes, n->writes + 1, --n->writes_len * sizeof *n->writes);
}

/* Copy an entry's payload into memory that is freed when the simulation ends. */
static const char *copy_payload(simulation *w, const char *p, size_t n)
{
    text *kept = malloc(sizeof *kept + n);
    kept->next = w->texts;
    w->texts = kept;
    if (n)
        memcpy(kept->bytes, p, n);
    return kept->bytes;
}

static uint64_t later(uint64_t a, uint64_t b) { return a > b ? a : b; }

static void save_all(simulation *w, uint32_t id)
{
    node *n = &w->nodes[id];
    fc_raft_save save;
    while (fc_raft_to_save(n->r, &save)) {
        if (n->writes_len == n->writes_cap)
            n->writes = realloc(n->writes, (n->writes_cap = n->writes_cap * 2 + 16) * sizeof *n->writes);
        pending_write *pending = &n->writes[n->writes_len++];
        *pending = (pending_write){.save = save, .snapshot = n->new_snapshot, .has_snapshot = n->has_new_snapshot};
        n->has_new_snapshot = false;
        pending->entries = malloc((save.last + 1 - save.first + 1) * sizeof(fc_raft_entry));
        for (uint64_t i = save.first; i <= save.last; i++) {
            fc_raft_entry *e = &pending->entries[i - save.first];
            *e = fc_raft_entry_at(n->r, i);
            e->p = copy_payload(w, e->p, e->n);
        }
        n->written_at = later(w->now + 1 + pick(w, 3), n->written_at);
        schedule(w, (event){.at = n->written_at,
                            .kind = WRITTEN,
                            .node = id,
                            .incarnation = n->incarnation,
                            .number = save.number});
        uint64_t at = later(n->written_at + pick(w, n->disk_ms), n->disk_stalls_until);
        if (save.must_sync)
            at = n->flushed_at = later(at, n->flushed_at);
        else
            at += 1 + pick(w, LAZY_MS);
        schedule(w,
                 (event){.at = at, .kind = FLUSHED, .node = id, .incarnation = n->incarnation, .number = save.number});
    }
}

static void on_written(node *n, uint64_t number)
{
    for (uint32_t i = 0; i < n->writes_len && n->writes[i].save.number <= number; i++)
        n->writes[i].written = true;
    fc_raft_written(n->r, number);
}

static void on_flushed(node *n, uint64_t number)
{
    while (n->writes_len && n->writes[0].save.number <= number) {
        put_on_disk(n, &n->writes[0]);
        pop_write(n);
    }
    fc_raft_saved(n->r, number);
}

/* Resolve pending writes in a crash. The page cache survives unless power is lost; a random prefix of the other writes
 * survives too. */
static void end_writes(simulation *w, node *n, bool power)
{
    uint32_t sure = 0;
    while (!power && sure < n->writes_len && n->writes[sure].written)
        sure++;
    for (uint64_t done = sure + pick(w, n->writes_len - sure + 1); done; done--) {
        put_on_disk(n, &n->writes[0]);
        pop_write(n);
    }
    while (n->writes_len)
        pop_write(n);
    n->written_at = n->flushed_at = 0;
    n->boot += power;
}
