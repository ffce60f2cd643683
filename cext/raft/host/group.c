/* One group: its turn, and what its owner is told. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/clock.h"
#include "fc/base/hash.h"
#include "internal.h"

#define DECIDE_MAX 4096u /* entries in one turn: others want theirs, too */
#define DECIDE_BYTES (1u << 20)
#define ENTRY_EXTRA 16u /* counted for what is around an entry's text */

/* --- what the owner is told --------------------------------------------------------------------------------------- */

static void decide(group *g)
{
    uint64_t commit = fc_raft_status_of(g->r).commit, bytes = 0;
    for (uint32_t n = 0; g->decided < commit && !g->closed && !g->astray && !g->paused; n++) {
        if (n == DECIDE_MAX || bytes > DECIDE_BYTES) {
            group_busy(g);
            return;
        }
        fc_raft_entry e = fc_raft_entry_at(g->r, ++g->decided);
        if (e.kind != FC_RAFT_DATA && e.kind != FC_RAFT_QUICK)
            continue;
        bytes += e.n;
        fc_raft_decided decided = {
            .index = g->decided, .term = e.term, .entry = {e.p, e.n}, .ours = e.term == g->led_term};
        g->ops->decided(g->owner, &decided);
    }
}

static void log_leader_change(const group *g, const fc_raft_status *s)
{
    if (s->leader == g->h->o.id)
        fc_event_log(FC_EVENT_INFO, g->event_group, "this node was elected leader (term %" PRIu64 ")", s->term);
    else if (s->leader)
        fc_event_log(FC_EVENT_INFO, g->event_group, "node %" PRIu64 " was elected leader (term %" PRIu64 ")", s->leader,
                     s->term);
    else if (g->led_term)
        fc_event_log(FC_EVENT_INFO, g->event_group, "this node stepped down as leader (term %" PRIu64 ")", s->term);
    else
        fc_event_log(FC_EVENT_INFO, g->event_group,
                     "node %" PRIu64 " is no longer the leader; waiting for an election "
                     "(term %" PRIu64 ")",
                     g->leader, s->term);
}

/* After what has been decided: proposals that are, are no longer in doubt. */
static void tell_leader(group *g)
{
    fc_raft_status s = fc_raft_status_of(g->r);
    uint64_t led_term = s.role == FC_RAFT_LEADS ? s.term : 0;
    bool applying = g->decided < s.commit && !g->astray && !g->paused;
    if ((s.leader == g->leader && led_term == g->led_term) || (g->led_term && applying))
        return;
    log_leader_change(g, &s);
    g->leader = s.leader;
    if (led_term && led_term != g->led_term)
        g->led_since_ms = now_of(g->h);
    g->led_term = led_term;
    g->ops->led_by(g->owner, s.leader);
}

static fc_raft_reading *take_reading(group *g)
{
    fc_raft_reading *r = g->readings;
    if (!(g->readings = r->next))
        g->readings_end = &g->readings;
    return r;
}

static void refuse_reads(group *g)
{
    while (g->readings) {
        fc_raft_reading *r = take_reading(g);
        r->done(r, FC_RAFT_ENOTLEADER);
    }
}

static void answer_reads(group *g)
{
    while (g->readings && !g->closed) {
        fc_raft_reading *r = g->readings;
        int state = fc_raft_readable(g->r, &r->ticket);
        if (state == 0 || (state > 0 && (g->decided < r->ticket.index || is_astray(g))))
            return;
        take_reading(g);
        r->done(r, state < 0 ? state : 0);
    }
}

/* --- the turn ----------------------------------------------------------------------------------------------------- */

static void send_messages(group *g)
{
    const fc_raft_message *m;
    while ((m = fc_raft_outgoing(g->r))) {
        if (m->kind == FC_RAFT_SNAPSHOT) {
            copy_needed(g, m->to);
            continue;
        }
        peer *p = directory_find(&g->h->peers, m->to);
        if (p)
            peer_say(p, g, m);
    }
}

/* Entries before the copy can go, but for the last few: who lags by less need not get the copy. */
static void compact(group *g)
{
    fc_raft_status s = fc_raft_status_of(g->r);
    uint64_t upto = g->copied < s.durable ? g->copied : s.durable, kept = 0;
    if (upto <= s.base)
        return;
    while (upto > s.base && (kept += fc_raft_entry_at(g->r, upto).n + ENTRY_EXTRA) <= g->h->o.kept_bytes)
        upto--;
    g->copied = 0; /* until there is another */
    fc_raft_compact(g->r, upto);
    if (upto > s.base)
        fc_event_log(FC_EVENT_INFO, g->event_group, "compacted the Raft log after a snapshot (up to index %" PRIu64 ")",
                     upto);
}

void group_turn(group *g)
{
    if (g->silent)
        return;
    fc_raft_flush(g->r);
    astray_turn(g);
    decide(g);
    if (!g->closed)
        tell_leader(g);
    answer_reads(g);
    if (g->closed || g->silent)
        return;
    send_messages(g); /* messages refer to entries that may go now */
    compact(g);
    journal_save(g);
    send_messages(g);
}

/* The log has stopped. A group of one has decided by it all that was proposed. */
void group_finish(group *g)
{
    g->paused = false;
    while (!g->silent && !g->closed && !g->astray && g->decided < fc_raft_status_of(g->r).commit)
        decide(g);
    refuse_reads(g);
}

void group_busy(group *g)
{
    if (g->busy)
        return;
    g->busy = true;
    g->next_busy = NULL;
    *g->h->busy_end = g;
    g->h->busy_end = &g->next_busy;
    host_turn(g->h);
}

void fc_raft_group_pause(group *g, bool paused)
{
    g->paused = paused;
    if (!paused)
        group_busy(g);
}

void group_silence(group *g, int error)
{
    if (g->silent)
        return;
    g->silent = true;
    fc_raft_group_refuse(g);
    g->led_term = g->leader = 0;
    refuse_reads(g);
    if (!g->closed)
        g->ops->failed(g->owner, error);
}

uint64_t group_heir(const group *g, uint64_t above)
{
    const fc_raft_members *members = fc_raft_members_of(g->r);
    uint64_t heir = 0;
    for (uint32_t i = 0; i < members->len; i++) {
        fc_raft_peer p;
        uint64_t id = members->all[i].id;
        if (id == g->h->o.id || !(members->all[i].role & FC_RAFT_VOTER) || !fc_raft_peer_of(g->r, id, &p) ||
            p.silent_ms > 3 * g->h->o.heartbeat_ms || p.match < above)
            continue;
        above = p.match;
        heir = id;
    }
    return heir;
}

/* --- where its records are ---------------------------------------------------------------------------------------- */

static void forget_marks(group *g)
{
    uint32_t gone = 0;
    while (gone + 1 < g->marks_len && g->marks[gone + 1].first <= g->saved.base + 1)
        gone++;
    g->marks_len -= gone;
    memmove(g->marks, g->marks + gone, g->marks_len * sizeof *g->marks);
}

/* Marks closer to each other than part of a segment gain nothing. A save of all entries needs none of the others. */
bool group_mark(group *g, uint64_t first, fc_wal_pos begin)
{
    if (first <= g->saved.base + 1)
        g->marks_len = 0;
    while (g->marks_len && g->marks[g->marks_len - 1].first >= first)
        g->marks_len--;
    if (g->marks_len && begin - g->marks[g->marks_len - 1].begin < g->h->o.log.segment_bytes / 8)
        return true;
    if (g->marks_len == g->marks_cap) {
        uint32_t cap = g->marks_cap ? g->marks_cap * 2 : 4;
        mark *marks = realloc(g->marks, cap * sizeof *marks);
        if (!marks)
            return false;
        g->marks = marks;
        g->marks_cap = cap;
    }
    g->marks[g->marks_len++] = (mark){first, begin};
    forget_marks(g);
    return true;
}

/* --- life --------------------------------------------------------------------------------------------------------- */

static bool load(group *g, const image *i)
{
    for (uint32_t n = 0; n < i->len; n++)
        if (fc_raft_load(g->r, &i->entries[n].entry) < 0)
            return false;
    g->saved = i->state;
    g->saved_last = i->state.base + i->len;
    return !i->known || group_mark(g, i->state.base + 1, image_begin(i));
}

int fc_raft_group_exclude(group *g, uint64_t id)
{
    if (g->excluded_len == FC_RAFT_MEMBERS)
        return -ENOSPC;
    g->excluded[g->excluded_len++] = id;
    return 0;
}

int fc_raft_group_open(host *h, uint64_t number, const fc_raft_group_options *options, group **out)
{
    if (!number || directory_find(&h->groups, number))
        return number ? -EEXIST : -EINVAL;
    image fresh = {.number = number, .state.members = options->members};
    image *known = directory_find(&h->images, number), *image = known ? known : &fresh;
    int error = image_follow(image, &options->copy);
    if (error < 0)
        return error;
    fc_raft_options o = {.id = h->o.id,
                         .heartbeat_ms = h->o.heartbeat_ms,
                         .election_ms = h->o.election_ms,
                         .lease = h->o.lease,
                         .boot = h->o.boot,
                         .seed = fc_hash_next(&h->chance) ^ number};
    group *g = calloc(1, sizeof *g);
    if (!g)
        return -ENOMEM;
    *g = (group){
        .number = number, .h = h, .ops = options->ops, .owner = options->owner, .event_group = options->event_group};
    g->readings_end = &g->readings;
    g->r = fc_raft_new(&o, &image->state, now_of(h));
    if (!g->r || !load(g, image) || directory_add(&h->groups, g) < 0) {
        group_free(g);
        return -ENOMEM;
    }
    uint64_t base = fc_raft_status_of(g->r).base;
    g->decided = options->copy.index > base ? options->copy.index : base;
    g->has_copy = options->copy.index != 0;
    if (known) {
        directory_remove(&h->images, number);
        image_free(known);
    }
    group_busy(g);
    *out = g;
    return 0;
}

void group_free(group *g)
{
    fc_raft_free(g->r);
    free(g->marks);
    free(g);
}

/* The turn frees it: we may be inside one of its callbacks. */
void group_close(group *g)
{
    g->closed = true;
    copy_abandon(g);
    fc_raft_group_refuse(g);
    refuse_reads(g);
    journal_abandon(g);
    directory_remove(&g->h->groups, g->number);
    group_busy(g);
}

void fc_raft_host_forget(host *h, uint64_t number)
{
    group *g = directory_find(&h->groups, number);
    image *i = directory_find(&h->images, number);
    if (g)
        group_close(g);
    if (i) {
        directory_remove(&h->images, number);
        image_free(i);
    }
    if ((g || i) && !h->stats.error) {
        journal_forget(h, number);
        journal_sync(h);
    }
}

/* --- what clients want -------------------------------------------------------------------------------------------- */

int fc_raft_group_propose(group *g, const char *p, size_t n, uint32_t how, uint64_t *index)
{
    host *h = g->h;
    if (g->silent || !g->led_term || g->led_term != fc_raft_status_of(g->r).term)
        return FC_RAFT_ENOTLEADER;
    if (n > h->journal.entry_max)
        return -EMSGSIZE;
    if (!(how & FC_RAFT_URGENT) && h->full)
        return -ENOSPC;
    int64_t rc = fc_raft_propose(g->r, p, n, how & FC_RAFT_UNFLUSHED);
    if (rc < 0)
        return (int)rc;
    *index = (uint64_t)rc;
    group_busy(g);
    return 0;
}

int fc_raft_group_read(group *g, fc_raft_reading *reading)
{
    bool over = g->silent || g->closed || g->h->stopped;
    int rc = over ? FC_RAFT_ENOTLEADER : fc_raft_read(g->r, &reading->ticket);
    if (rc < 0)
        return rc;
    reading->next = NULL;
    *g->readings_end = reading;
    g->readings_end = &reading->next;
    group_busy(g);
    return 0;
}

/* The time is read now: the process may have been stopped since the turn began. */
bool fc_raft_group_lease(const group *g)
{
    return !g->silent && !g->astray && g->decided == fc_raft_status_of(g->r).commit &&
           fc_raft_has_lease(g->r, fc_monotonic_ns() / FC_NS_PER_MS);
}

int fc_raft_group_change(group *g, const fc_raft_members *wanted)
{
    int rc = g->silent ? FC_RAFT_ENOTLEADER : fc_raft_change(g->r, wanted);
    group_busy(g);
    return rc;
}

/* Proposals wait until he has all there is: where his disk stalls, that would be until the transfer is given up. */
static bool lags(const group *g, uint64_t id)
{
    fc_raft_peer p;
    return fc_raft_peer_of(g->r, id, &p) && p.match < fc_raft_status_of(g->r).commit;
}

int fc_raft_group_transfer(group *g, uint64_t to)
{
    int rc = g->silent ? FC_RAFT_ENOTLEADER : lags(g, to) ? FC_RAFT_EBUSY : fc_raft_transfer(g->r, to);
    group_busy(g);
    return rc;
}

bool fc_raft_group_peer_of(const group *g, uint64_t id, fc_raft_peer *peer)
{
    return !g->silent && fc_raft_peer_of(g->r, id, peer);
}

const fc_raft_members *fc_raft_group_members(const group *g) { return fc_raft_members_of(g->r); }

/* The latest members in the log are others than those the last decided entry knows. */
static bool is_changing(const group *g)
{
    fc_raft_members decided;
    uint64_t term, commit = fc_raft_status_of(g->r).commit;
    fc_raft_place(g->r, g->decided < commit ? g->decided : commit, &term, &decided);
    const fc_raft_members *latest = fc_raft_members_of(g->r);
    bool same = latest->len == decided.len;
    for (uint32_t i = 0; i < latest->len; i++) {
        same = same && latest->all[i].id == decided.all[i].id && latest->all[i].role == decided.all[i].role;
        same = same && !(latest->all[i].role & FC_RAFT_OLD_VOTER);
    }
    return !same;
}

fc_raft_group_status fc_raft_group_status_of(const group *g)
{
    fc_raft_group_status s = {.raft = fc_raft_status_of(g->r), .decided = g->decided, .changing = is_changing(g)};
    if (g->silent) {
        s.raft.role = FC_RAFT_FOLLOWS;
        s.raft.leader = 0;
    }
    return s;
}

/* --- copies ------------------------------------------------------------------------------------------------------- */

fc_raft_copy fc_raft_group_place(const group *g)
{
    if (is_astray(g))
        return (fc_raft_copy){0};
    fc_raft_copy copy = {.index = g->decided};
    fc_raft_place(g->r, copy.index, &copy.term, &copy.members);
    return copy;
}

void fc_raft_group_copied(group *g, const fc_raft_copy *copy)
{
    g->copy_asked = false;
    if (copy->index > fc_raft_status_of(g->r).commit) /* it was made of what the others have forgotten */
        return;
    g->copied = copy->index;
    g->has_copy = true;
    group_busy(g);
}
