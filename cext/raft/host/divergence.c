/* An owner who has carried out what never was decided, or what the others have forgotten. In the first case his own
 * copy takes its place, and the log from there on; in the second raft has given up the log, and a leader sends his. */
#include <errno.h>

#include "internal.h"

bool is_astray(const group *g) { return g->astray || g->decided > fc_raft_status_of(g->r).commit; }

void fc_raft_group_astray(group *g)
{
    g->astray = !g->silent;
    group_busy(g);
}

/* False: not now. */
static bool begin(group *g)
{
    fc_raft_status s = fc_raft_status_of(g->r);
    fc_raft_copy copy = {.index = s.base};
    fc_raft_place(g->r, copy.index, &copy.term, &copy.members);
    if (g->has_copy && !(g->own_copy = g->ops->copy_open(g->owner, &copy)))
        return false;
    if (copy.index < s.base || copy.index > s.commit || g->ops->take_begin(g->owner, &copy) < 0) {
        astray_end(g);
        return false;
    }
    g->taking = (taking){.copy = copy, .from = g->h->o.id};
    return true;
}

void astray_end(group *g)
{
    if (g->own_copy)
        g->ops->copy_close(g->owner, g->own_copy);
    g->own_copy = NULL;
}

void astray_turn(group *g)
{
    taking *t = &g->taking;
    if (!g->astray || !fc_raft_status_of(g->r).base || (!t->copy.index && !begin(g)))
        return;
    while (t->from == g->h->o.id && !t->whole && t->received - t->taken < COPY_WINDOW) {
        char piece[COPY_PIECE];
        int64_t n = g->own_copy ? g->ops->copy_read(g->owner, g->own_copy, t->received, piece, sizeof piece) : 0;
        if (n == -EAGAIN)
            return;
        uint64_t at = t->received;
        t->received += n > 0 ? (uint64_t)n : 0;
        t->whole = n == 0;
        if (n < 0 || g->ops->take(g->owner, at, piece, (size_t)n, t->whole) < 0)
            fc_raft_group_refuse(g);
    }
}
