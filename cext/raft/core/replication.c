/* The log to the others: what a leader sends, and what members make of it. */
#include "fc/base/unsafe.h"
#include "internal.h"

/* --- what a leader knows of the others ---------------------------------------------------------------------------- */

progress *peer_of(fc_raft *r, uint64_t id)
{
    for (uint32_t i = 0; i < r->peers_len; i++)
        if (r->peers[i].id == id)
            return &r->peers[i];
    return NULL;
}

/* The same order as the members', who may have changed. */
void sync_peers(fc_raft *r)
{
    const fc_raft_members *members = members_now(r);
    progress known[FC_RAFT_MEMBERS];
    for (uint32_t i = 0; i < members->len; i++) {
        const progress *p = peer_of(r, members->all[i].id);
        known[i] = p ? *p : (progress){.id = members->all[i].id, .next = log_last(&r->log) + 1, .heard_at = r->time};
    }
    r->peers_len = members->len;
    for (uint32_t i = 0; i < members->len; i++)
        r->peers[i] = known[i];
}

uint64_t agreed_of(const fc_raft *r, uint64_t (*value)(const progress *p), uint64_t own)
{
    uint64_t values[FC_RAFT_MEMBERS];
    for (uint32_t i = 0; i < r->peers_len; i++)
        values[i] = r->peers[i].id == r->o.id ? own : value(&r->peers[i]);
    return agreed(members_now(r), values);
}

/* --- leading ------------------------------------------------------------------------------------------------------ */

static int append_own(fc_raft *r, fc_raft_kind kind, const char *p, size_t n)
{
    fc_raft_entry entry = {.term = r->term, .p = p, .n = (uint32_t)n, .kind = (uint8_t)kind};
    int rc = append_entry(r, &entry);
    if (rc == 0 && kind == FC_RAFT_MEMBERSHIP)
        sync_peers(r);
    return rc;
}

void lead(fc_raft *r)
{
    r->role = FC_RAFT_LEADS;
    r->leader = r->o.id;
    r->promise_ms = r->o.election_ms;
    r->peers_len = 0;
    sync_peers(r);
    r->handing_to = 0;
    r->handed = r->wants_round = false;
    r->heartbeat_at = r->time;
    r->first_of_term = log_last(&r->log) + 1;
    /* Only an entry of this term can be committed by counting, and the older ones with it (the paper's 5.4.2). */
    if (append_own(r, FC_RAFT_EMPTY, NULL, 0) < 0)
        become_follower(r, r->term, 0);
}

static uint64_t match_of(const progress *p) { return p->match; }
static uint64_t flushed_of(const progress *p) { return p->flushed; }

/* A change of members is committed: the old voters go. */
static void follow_up_change(fc_raft *r)
{
    const era *latest = &r->eras[r->eras_len - 1];
    if (latest->since > r->commit || r->commit < r->first_of_term || !is_joint(&latest->members))
        return;
    fc_raft_members next = {0};
    for (uint32_t i = 0; i < latest->members.len; i++) {
        fc_raft_member m = latest->members.all[i];
        m.role &= (uint8_t)~FC_RAFT_OLD_VOTER;
        if (m.role)
            next.all[next.len++] = m;
    }
    char text[256];
    int n = fc_raft_members_write(&next, text, sizeof text);
    append_own(r, FC_RAFT_MEMBERSHIP, text, (size_t)n); /* without memory: at the next answer */
}

/* What most have flushed, and unflushed entries right behind it that most have. */
static uint64_t agreed_index(const fc_raft *r)
{
    uint64_t own = FC_UNSAFE(FC_UNSAFE_RAFT_LEADER_NOT_SAVED) ? log_last(&r->log) : r->durable;
    uint64_t index = agreed_of(r, flushed_of, own);
    if (index >= log_last(&r->log))
        return index;
    uint64_t written = agreed_of(r, match_of, counts_unflushed(r) ? r->kept : own);
    index = index > r->commit ? index : r->commit;
    while (index < written &&
           (log_at(&r->log, index + 1)->kind == FC_RAFT_QUICK || FC_UNSAFE(FC_UNSAFE_RAFT_QUICK_CARRIES)))
        index++;
    return index;
}

void advance_commit(fc_raft *r)
{
    uint64_t index = agreed_index(r);
    if (index > log_last(&r->log)) /* no voter at all */
        return;
    if (index > r->commit && (log_term(&r->log, index) == r->term || FC_UNSAFE(FC_UNSAFE_RAFT_COUNTS_OLD_TERMS)))
        r->commit = index;
    follow_up_change(r);
}

int64_t fc_raft_propose(fc_raft *r, const char *p, size_t n, bool unflushed)
{
    if (r->role != FC_RAFT_LEADS)
        return FC_RAFT_ENOTLEADER;
    if (r->handing_to)
        return FC_RAFT_EBUSY;
    uint64_t last = log_last(&r->log);
    if (last > r->commit && log_bytes(&r->log, r->commit, last) + n > r->o.uncommitted_max)
        return FC_RAFT_EFULL;
    bool quick = unflushed && r->o.boot;
    if (quick)
        mark_quick(r);
    int rc = append_own(r, quick ? FC_RAFT_QUICK : FC_RAFT_DATA, p, n);
    return rc < 0 ? rc : (int64_t)last + 1;
}

/* --- sending ------------------------------------------------------------------------------------------------------ */

/* round 0: it tells what is committed, and asks nothing. */
static void beat(fc_raft *r, progress *p, uint64_t round)
{
    p->commit_told = p->match < r->commit ? p->match : r->commit;
    say(r,
        (fc_raft_message){.kind = FC_RAFT_HEARTBEAT,
                          .to = p->id,
                          .round = round,
                          .commit = p->commit_told,
                          .index = r->o.election_ms,
                          .hint = p->losses,
                          .refused = !is_whole(p)},
        0);
}

void begin_round(fc_raft *r)
{
    uint64_t now = r->now_ms << ROUND_SHIFT;
    r->round = now > r->round ? now : r->round + 1;
    r->wants_round = false;
    for (uint32_t i = 0; i < r->peers_len; i++)
        if (r->peers[i].id != r->o.id)
            beat(r, &r->peers[i], r->round);
}

/* As much as one message holds; empty, it asks whether all before it has come. */
static void send_entries(fc_raft *r, progress *p, bool empty)
{
    uint64_t before = p->next - 1, last = empty ? before : log_last(&r->log), upto = before;
    while (upto < last && upto - before < UINT16_MAX &&
           (upto == before || log_bytes(&r->log, before, upto + 1) <= r->o.message_bytes))
        upto++;
    say(r,
        (fc_raft_message){.kind = FC_RAFT_APPEND,
                          .to = p->id,
                          .index = before,
                          .log_term = log_term(&r->log, before),
                          .commit = r->commit,
                          .round = r->round,
                          .count = (uint32_t)(upto - before)},
        0);
    p->commit_told = r->commit;
    p->asks_again = false;
    if (p->flow == STREAMS)
        p->next = upto + 1;
    else
        p->waits = true;
}

static bool has_window(const fc_raft *r, const progress *p)
{
    uint64_t sent = p->next - 1, since = p->match > r->log.base ? p->match : r->log.base;
    return sent <= since || (sent - since < r->o.inflight_max && log_bytes(&r->log, since, sent) < r->o.inflight_bytes);
}

static void serve(fc_raft *r, progress *p)
{
    if (p->next <= r->log.base) { /* what he lacks has been given up */
        p->flow = NEEDS_BASE;
        if (!p->told_of_base) {
            p->told_of_base = true;
            say(r, (fc_raft_message){.kind = FC_RAFT_SNAPSHOT, .to = p->id, .index = r->log.base}, 0);
        }
        return;
    }
    if (p->flow == NEEDS_BASE)
        return;
    uint64_t last = log_last(&r->log);
    if (p->flow == PROBES) {
        if (!p->waits && (p->match < last || p->next <= last))
            send_entries(r, p, false);
        return;
    }
    while (p->next <= last && has_window(r, p))
        send_entries(r, p, false);
    if (p->asks_again)
        send_entries(r, p, true);
    if (p->commit_told < r->commit && p->commit_told < p->match)
        beat(r, p, 0);
}

void fc_raft_flush(fc_raft *r)
{
    if (r->role != FC_RAFT_LEADS)
        return;
    if (r->wants_round)
        begin_round(r);
    for (uint32_t i = 0; i < r->peers_len; i++)
        if (r->peers[i].id != r->o.id)
            serve(r, &r->peers[i]);
    hand_over(r);
}

/* --- following ---------------------------------------------------------------------------------------------------- */

static void set_commit(fc_raft *r, uint64_t commit)
{
    if (commit > log_last(&r->log))
        commit = log_last(&r->log);
    if (commit > r->commit)
        r->commit = commit;
}

static void refuse(fc_raft *r, const fc_raft_message *m, uint64_t hint)
{
    say(r,
        (fc_raft_message){.kind = FC_RAFT_APPEND_ANSWER,
                          .to = m->from,
                          .refused = true,
                          .index = m->index,
                          .hint = hint,
                          .log_term = log_term(&r->log, hint),
                          .round = m->round,
                          .commit = r->losses},
        r->term_changed);
}

/* The last that may agree: not above ours, and not of a later term than his entry there. */
static uint64_t may_agree(const fc_raft *r, const fc_raft_message *m)
{
    uint64_t hint = m->index < log_last(&r->log) ? m->index : log_last(&r->log);
    while (hint > r->log.base && log_term(&r->log, hint) > m->log_term)
        hint--;
    return hint;
}

/* An answer for entries that need no flushing does not wait for it. Any other says that all before is flushed, too. */
static void accept(fc_raft *r, const fc_raft_message *m, uint64_t last, bool quick)
{
    bool unflushed = quick && counts_unflushed(r);
    uint64_t after = unflushed ? r->changes : flushed_by(r);
    say(r,
        (fc_raft_message){.kind = FC_RAFT_APPEND_ANSWER,
                          .to = m->from,
                          .index = last,
                          .round = m->round,
                          .commit = r->losses,
                          .unflushed = unflushed},
        FC_UNSAFE(FC_UNSAFE_RAFT_ENTRY_NOT_SAVED) ? 0 : after);
}

int on_append(fc_raft *r, const fc_raft_message *m)
{
    uint64_t index = m->index, last = m->index + m->count;
    bool is_known = index <= log_last(&r->log) && log_term(&r->log, index) == m->log_term;
    if (index >= r->log.base && !is_known && !FC_UNSAFE(FC_UNSAFE_RAFT_ENTRY_BEFORE_UNCHECKED)) {
        refuse(r, m, may_agree(r, m));
        return 0;
    }
    if (index > log_last(&r->log)) /* only without the check above */
        return 0;
    if (index < r->commit && !r->agrees) { /* a leader begins with his last, and has all that is decided: does he? */
        refuse(r, m, r->commit);
        return 0;
    }
    r->agrees = true;
    bool quick = m->count > 0;
    const char *p = m->entries.p, *end = p + m->entries.n;
    for (uint32_t i = 0; i < m->count; i++) {
        fc_raft_entry entry;
        p = next_entry(p, end, &entry);
        quick = quick && entry.kind == FC_RAFT_QUICK;
        if (++index <= r->log.base)
            continue;
        if (index <= log_last(&r->log)) {
            if (log_term(&r->log, index) == entry.term || FC_UNSAFE(FC_UNSAFE_RAFT_CONFLICT_KEPT))
                continue;
            if (index <= r->commit && !FC_UNSAFE(FC_UNSAFE_RAFT_OLD_TERM_HEARD))
                return FC_RAFT_EFORMAT; /* what is committed cannot change: the sender is no member of ours */
            cut_log(r, index);
        }
        if (entry.kind == FC_RAFT_QUICK)
            mark_quick(r);
        if (append_entry(r, &entry) < 0)
            return FC_RAFT_ENOMEM;
    }
    if (FC_UNSAFE(FC_UNSAFE_RAFT_CUT_BY_REPEATED) && last < log_last(&r->log) && last >= r->commit)
        cut_log(r, last + 1);
    if (last < r->commit)
        last = r->commit; /* a late one: all that is committed agrees */
    set_commit(r, m->commit < last ? m->commit : last);
    accept(r, m, last, quick);
    return 0;
}

void on_heartbeat(fc_raft *r, const fc_raft_message *m)
{
    if (knows_losses(r, m))
        set_commit(r, m->commit); /* he knows that we have it all */
    on_whole(r, m);
    if (!m->round)
        return;
    say(r,
        (fc_raft_message){.kind = FC_RAFT_HEARTBEAT_ANSWER, .to = m->from, .round = m->round, .index = r->promise_ms},
        r->term_changed);
}

/* --- answers ------------------------------------------------------------------------------------------------------ */

static void note_round(progress *p, uint64_t round)
{
    if (round > p->round)
        p->round = round;
}

static void on_refused(fc_raft *r, progress *p, const fc_raft_message *m)
{
    if (m->hint > m->index) {
        on_decided_there(r, p, m);
        return;
    }
    if (m->index <= p->match || (p->flow == PROBES && (m->index != p->next - 1 || !p->waits)) || p->flow == NEEDS_BASE)
        return; /* late, or once more: he has got further since */
    uint64_t next = m->hint;
    while (next > r->log.base && next > p->match && log_term(&r->log, next) > m->log_term)
        next--;
    if (next == r->log.base && log_term(&r->log, next) > m->log_term)
        next--; /* he differs from what has been given up: he needs a copy */
    p->flow = PROBES;
    p->waits = false;
    p->next = (next > p->match ? next : p->match) + 1;
}

void on_append_answer(fc_raft *r, const fc_raft_message *m)
{
    progress *p = peer_of(r, m->from);
    note_round(p, m->round);
    if (!heed_losses(r, p, m))
        return;
    if (m->refused) {
        on_refused(r, p, m);
        return;
    }
    if (m->index > log_last(&r->log))
        return;
    if (m->index > p->match)
        p->match = m->index;
    if (!m->unflushed && m->index > p->flushed)
        p->flushed = m->index;
    if (p->next <= p->match)
        p->next = p->match + 1;
    if (p->match >= r->log.base && m->index >= r->log.base) {
        p->flow = STREAMS;
        p->waits = p->told_of_base = false;
    }
    advance_commit(r);
}

void on_heartbeat_answer(fc_raft *r, const fc_raft_message *m)
{
    progress *p = peer_of(r, m->from);
    note_round(p, m->round);
    extend_lease(p, m);
    p->waits = false;
    p->asks_again = p->flow == STREAMS && p->match + 1 < p->next;
}

void fc_raft_unreachable(fc_raft *r, uint64_t id)
{
    progress *p = r->role == FC_RAFT_LEADS ? peer_of(r, id) : NULL;
    if (p && p->flow == STREAMS) {
        p->flow = PROBES;
        p->waits = false;
        p->next = p->match + 1;
    }
}

void fc_raft_snapshot_done(fc_raft *r, uint64_t id, uint64_t index)
{
    progress *p = r->role == FC_RAFT_LEADS ? peer_of(r, id) : NULL;
    if (!p || p->flow != NEEDS_BASE)
        return;
    p->flow = PROBES;
    p->waits = p->told_of_base = false;
    p->next = (index > p->match ? index : p->match) + 1; /* he needs another if more has been given up meanwhile */
}

bool fc_raft_peer_of(const fc_raft *r, uint64_t id, fc_raft_peer *peer)
{
    const progress *p = r->role == FC_RAFT_LEADS ? peer_of((fc_raft *)r, id) : NULL;
    if (p)
        *peer = (fc_raft_peer){.id = id,
                               .match = id == r->o.id ? r->durable : p->match,
                               .next = p->next,
                               .silent_ms = id == r->o.id ? 0 : r->time - p->heard_at,
                               .needs_snapshot = p->flow == NEEDS_BASE};
    return p != NULL;
}
