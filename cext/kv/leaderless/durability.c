/* What waits for the disk, in the order in which it was written. */
#include "internal.h"

void when_durable(available *a, wait w)
{
    wait *one = malloc(sizeof *one);
    if (!one)
        return;
    *one = w;
    one->next = NULL;
    one->pos = a->options.memory ? 0 : a->written;
    *a->waits_end = one;
    a->waits_end = &one->next;
}

void durable_turn(available *a)
{
    fc_wal_pos durable = fc_wal_durable(fc_store_log(a->store));
    for (wait *w; (w = a->waits) && w->pos <= durable;) {
        a->waits = w->next;
        if (!a->waits)
            a->waits_end = &a->waits;
        w->done(a, w);
        free(w);
    }
}

fc_wal_pos fc_available_waits_for(const available *a) { return a->waits ? a->waits->pos : FC_WAL_NOTHING; }
fc_wal *fc_available_log(available *a) { return fc_store_log(a->store); }
