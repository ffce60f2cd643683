/* FIFO queue of callbacks that wait for the write-ahead log to become durable. */
#include "internal.h"

void leaderless_when_durable(leaderless *a, wait w)
{
    wait *queued = malloc(sizeof *queued);
    if (!queued)
        return;
    *queued = w;
    queued->next = NULL;
    queued->pos = a->written;
    *a->waits_end = queued;
    a->waits_end = &queued->next;
}

void leaderless_durability_tick(leaderless *a)
{
    fc_wal_pos durable = fc_wal_durable(fc_store_log(a->store));
    while (a->waits && a->waits->pos <= durable) {
        wait *w = a->waits;
        a->waits = w->next;
        if (!a->waits)
            a->waits_end = &a->waits;
        w->done(a, w);
        free(w);
    }
}

fc_wal_pos fc_leaderless_pending_pos(const leaderless *a) { return a->waits ? a->waits->pos : FC_WAL_NOTHING; }
fc_wal *fc_leaderless_log(leaderless *a) { return fc_store_log(a->store); }
