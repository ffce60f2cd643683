/* A copy from another node, which the owner takes in pieces and puts in place of what he has. */
#include <errno.h>
#include <string.h>

#include "fc/base/varint.h"
#include "internal.h"

size_t fc_raft_copy_write(const fc_raft_copy *copy, char *p)
{
    char *at = fc_put_varint(fc_put_varint(p, copy->index), copy->term);
    return (size_t)(at - p) + (size_t)fc_raft_members_write(&copy->members, at, FC_RAFT_COPY_TEXT - (size_t)(at - p));
}

int fc_raft_copy_read(fc_raft_copy *copy, const char *p, size_t n)
{
    const char *at = fc_get_varint(p, p + n, &copy->index);
    if (!at || !(at = fc_get_varint(at, p + n, &copy->term)))
        return -1;
    return fc_raft_members_read(&copy->members, at, n - (size_t)(at - p)) < 0 ? -1 : 0;
}

/* --- answers ------------------------------------------------------------------------------------------------------ */

static void tell_taken(group *g)
{
    peer *p = directory_find(&g->h->peers, g->taking.from);
    const uint64_t numbers[] = {g->number, g->taking.copy.index, g->taking.taken};
    if (p)
        peer_write(p, FRAME_TAKEN, numbers, 3, (fc_slice){0});
}

static void tell_done(host *h, uint64_t to, uint64_t group, uint64_t index, bool has)
{
    peer *p = directory_find(&h->peers, to);
    const uint64_t numbers[] = {group, index, has};
    if (p)
        peer_write(p, FRAME_DONE, numbers, 3, (fc_slice){0});
}

static void end(group *g, bool has)
{
    taking t = g->taking;
    g->taking = (taking){0};
    astray_end(g);
    tell_done(g->h, t.from, g->number, t.copy.index, has);
}

/* --- what comes --------------------------------------------------------------------------------------------------- */

bool on_offer(peer *p, fc_slice content)
{
    host *h = p->h;
    uint64_t numbers[2]; /* group, term */
    fc_raft_copy copy;
    if (!frame_numbers(&content, numbers, 2) || fc_raft_copy_read(&copy, content.p, content.n) < 0 || !copy.index ||
        copy.term > numbers[1])
        return false;
    group *g = directory_find(&h->groups, numbers[0]);
    if (!g || g->silent || group_excludes(g, p->id)) {
        tell_done(h, p->id, numbers[0], copy.index, false);
        return true;
    }
    fc_raft_message m = {
        .kind = FC_RAFT_SNAPSHOT, .from = p->id, .to = h->o.id, .term = numbers[1], .index = copy.index};
    fc_raft_step(g->r, now_of(h), &m);
    group_busy(g);
    fc_raft_status s = fc_raft_status_of(g->r);
    bool leads = s.term == numbers[1] && s.leader == p->id;
    if (!leads || !fc_raft_wants(g->r, copy.index) || !g->ops->take_begin) {
        tell_done(h, p->id, g->number, copy.index, leads && copy.index <= s.commit);
        return true;
    }
    taking *t = &g->taking;
    if (t->copy.index != copy.index || t->copy.term != copy.term || t->from != p->id) {
        astray_end(g);
        if (g->ops->take_begin(g->owner, &copy) < 0) { /* he may be busy with the one before */
            tell_done(h, p->id, g->number, copy.index, false);
            return true;
        }
        *t = (taking){.copy = copy, .from = p->id};
    }
    t->taken = t->received; /* from there on he sends */
    tell_taken(g);
    return true;
}

bool on_piece(peer *p, fc_slice content)
{
    uint64_t numbers[4]; /* group, index, offset, last */
    if (!frame_numbers(&content, numbers, 4))
        return false;
    group *g = directory_find(&p->h->groups, numbers[0]);
    taking *t = g ? &g->taking : NULL;
    if (!g || g->silent || t->from != p->id || t->copy.index != numbers[1] || t->whole || numbers[2] != t->received)
        return true; /* of one that was given up */
    t->received += content.n;
    t->whole = numbers[3] != 0;
    if (g->ops->take(g->owner, numbers[2], content.p, content.n, t->whole) < 0)
        fc_raft_group_refuse(g);
    return true;
}

/* --- the owner ---------------------------------------------------------------------------------------------------- */

void fc_raft_group_taken(group *g, uint64_t offset)
{
    if (!g->taking.copy.index || offset <= g->taking.taken)
        return;
    g->taking.taken = offset;
    tell_taken(g);
    if (g->own_copy)
        group_busy(g);
}

void fc_raft_group_refuse(group *g)
{
    if (g->taking.copy.index)
        end(g, false);
}

int fc_raft_group_restore(group *g, const fc_raft_copy *copy)
{
    const taking *t = &g->taking;
    if (g->silent || !t->whole || t->copy.index != copy->index || t->copy.term != copy->term)
        return FC_RAFT_EUNKNOWN;
    bool own = t->from == g->h->o.id;
    int rc = own ? 0 : fc_raft_restore(g->r, copy->index, copy->term, &copy->members);
    if (rc == 0) {
        if (own)
            fc_event_log(FC_EVENT_WARNING, g->event_group,
                         "discarded uncommitted writes by reloading the local snapshot "
                         "(index %" PRIu64 ")",
                         copy->index);
        else
            fc_event_log(FC_EVENT_INFO, g->event_group,
                         "installed a snapshot from node %" PRIu64 " (index %" PRIu64 ", %" PRIu64 " bytes)", t->from,
                         copy->index, t->received);
        g->decided = copy->index;
        g->astray = false;
        g->has_copy = g->has_copy || !own;
        g->copied = own ? g->copied : 0;
    }
    end(g, true); /* restored, or we have more */
    group_busy(g);
    return rc;
}
