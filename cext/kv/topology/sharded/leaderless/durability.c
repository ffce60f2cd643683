/* FIFO queue of callbacks that wait for the write-ahead log to become durable. */
#include "internal.h"

void leaderless_when_durable(leaderless *self, wait w)
{
    wait *queued = malloc(sizeof *queued);
    if (!queued)
        return;
    *queued = w;
    queued->next = NULL;
    queued->pos = self->written;
    *self->waits_end = queued;
    self->waits_end = &queued->next;
}

void leaderless_durability_tick(leaderless *self)
{
    fc_wal_pos durable = fc_wal_durable(fc_store_log(self->store));
    while (self->waits && self->waits->pos <= durable) {
        wait *w = self->waits;
        self->waits = w->next;
        if (!self->waits)
            self->waits_end = &self->waits;
        w->done(self, w);
        free(w);
    }
}

fc_wal_pos fc_leaderless_pending_pos(const leaderless *self) { return self->waits ? self->waits->pos : FC_WAL_NOTHING; }
fc_wal *fc_leaderless_log(leaderless *self) { return fc_store_log(self->store); }
