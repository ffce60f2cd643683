/* raft_world_disk.h - disks of a world of raft members: what is written, what is flushed, and what a crash leaves. */
#ifndef FC_TEST_RAFT_RAFT_SIM_DISK_H
#define FC_TEST_RAFT_RAFT_SIM_DISK_H

#include "raft_sim_state.h"

#define LAZY_MS 1000u /* until what nobody waits for is flushed */

static void put_on_disk(node *n, write_under_way *under_way)
{
    disk *d = n->disk;
    const fc_raft_save *s = &under_way->save;
    d->state = s->state;
    if (under_way->has_copy)
        d->copy = under_way->copy;
    for (uint64_t i = s->first; i <= s->last; i++)
        d->entries[i] = under_way->entries[i - s->first];
    d->last = s->last;
}

static void forget_write(node *n)
{
    free(n->writes[0].entries);
    memmove(n->writes, n->writes + 1, --n->writes_len * sizeof *n->writes);
}

/* Until the world ends: a run is short. */
static const char *keep_text(world *w, const char *p, size_t n)
{
    text *kept = malloc(sizeof *kept + n);
    kept->next = w->texts;
    w->texts = kept;
    if (n)
        memcpy(kept->bytes, p, n);
    return kept->bytes;
}

static uint64_t later(uint64_t a, uint64_t b) { return a > b ? a : b; }

static void save_all(world *w, uint32_t id)
{
    node *n = &w->nodes[id];
    fc_raft_save save;
    while (fc_raft_to_save(n->r, &save)) {
        if (n->writes_len == n->writes_cap)
            n->writes = realloc(n->writes, (n->writes_cap = n->writes_cap * 2 + 16) * sizeof *n->writes);
        write_under_way *under_way = &n->writes[n->writes_len++];
        *under_way = (write_under_way){.save = save, .copy = n->fresh, .has_copy = n->has_fresh};
        n->has_fresh = false;
        under_way->entries = malloc((save.last + 1 - save.first + 1) * sizeof(fc_raft_entry));
        for (uint64_t i = save.first; i <= save.last; i++) {
            fc_raft_entry *e = &under_way->entries[i - save.first];
            *e = fc_raft_entry_at(n->r, i);
            e->p = keep_text(w, e->p, e->n);
        }
        n->written_at = later(w->now + 1 + pick(w, 3), n->written_at);
        schedule(w, (event){.at = n->written_at, .kind = WRITTEN, .node = id, .life = n->life, .number = save.number});
        uint64_t at = later(n->written_at + pick(w, n->disk_ms), n->disk_stalls_until);
        if (save.waits)
            at = n->flushed_at = later(at, n->flushed_at);
        else
            at += 1 + pick(w, LAZY_MS);
        schedule(w, (event){.at = at, .kind = FLUSHED, .node = id, .life = n->life, .number = save.number});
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
        forget_write(n);
    }
    fc_raft_saved(n->r, number);
}

/* What the system has survives the process, not the loss of power; of the rest a part is done. */
static void end_writes(world *w, node *n, bool power)
{
    uint32_t sure = 0;
    while (!power && sure < n->writes_len && n->writes[sure].written)
        sure++;
    for (uint64_t done = sure + pick(w, n->writes_len - sure + 1); done; done--) {
        put_on_disk(n, &n->writes[0]);
        forget_write(n);
    }
    while (n->writes_len)
        forget_write(n);
    n->written_at = n->flushed_at = 0;
    n->boot += power;
}

#endif
