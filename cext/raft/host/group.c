/* Drives one Raft group: applies committed entries, completes reads, sends messages and compacts the log. */
#include <errno.h>
#include <stdlib.h>

#include "fc/base/clock.h"
#include "fc/base/hash.h"
#include "internal.h"

#define COMPACT_ELECTIONS 10u /* Election timeouts for which compaction waits for a slow follower. */
#define APPLY_MAX 4096u       /* Entries applied per loop iteration, so that one group cannot starve the others. */
#define APPLY_BYTES (1u << 20)
#define ENTRY_EXTRA 16u /* Bytes added to each log entry's payload size to account for its metadata. */

/* --- state machine callbacks -------------------------------------------------------------------------------------- */

/* Pass the next entry to the state machine, unless it leaves a proposal incomplete. The no-op of a new leader ends the
 * parts of a proposal that its predecessor did not finish replicating. */
static void apply_entry(group *g, const fc_raft_entry *e)
{
    fc_raft_committed_entry committed = {
        .index = ++g->last_applied, .term = e->term, .entry = {e->p, e->n}, .is_local = e->term == g->leader_term};
    if (!(e->part & FC_PART_CONTINUES))
        g->parts_after = committed.index - 1;
    int complete = fc_part_join(&g->parts, e->part, &committed.entry);
    raft_health_note_proposal(g->h, g->parts.len);
    if (complete < 0)
        raft_group_fail(g, -ENOMEM);
    if (complete <= 0)
        return;
    g->parts.len = 0;
    if (e->kind == FC_RAFT_DATA || e->kind == FC_RAFT_DATA_UNSYNCED)
        g->ops->apply(g->owner, &committed);
    fc_grow_reset(&g->parts, 0);
}

static bool can_apply(const group *g) { return !g->closed && !g->failed && !g->paused; }

static void apply_evicted(group *g, uint64_t last)
{
    fc_grow entries = {.max = SIZE_MAX};
    uint32_t count = raft_cache_read(g, g->last_applied + 1, last, &entries);
    const char *p = entries.p;
    for (uint32_t i = 0; i < count && can_apply(g); i++) {
        fc_raft_entry e;
        p = fc_raft_entry_read(&e, p, entries.p + entries.len);
        apply_entry(g, &e);
    }
    free(entries.p);
    if (count)
        raft_group_schedule(g);
}

static void apply_committed(group *g)
{
    fc_raft_status s = fc_raft_status_of(g->r);
    uint64_t bytes = 0;
    for (uint32_t n = 0; g->last_applied < s.commit_index && can_apply(g); n++) {
        if (g->last_applied < s.evicted_index) {
            apply_evicted(g, s.commit_index < s.evicted_index ? s.commit_index : s.evicted_index);
            return;
        }
        if (n == APPLY_MAX || bytes > APPLY_BYTES) {
            raft_group_schedule(g);
            return;
        }
        fc_raft_entry e = fc_raft_entry_at(g->r, g->last_applied + 1);
        bytes += e.n;
        apply_entry(g, &e);
    }
}

static void log_leader_change(const group *g, const fc_raft_status *s)
{
    if (s->leader == g->h->o.id)
        fc_event_log(FC_EVENT_INFO, g->event_group, "this node was elected leader (term %" PRIu64 ")", s->term);
    else if (s->leader)
        fc_event_log(FC_EVENT_INFO, g->event_group, "node %" PRIu64 " was elected leader (term %" PRIu64 ")", s->leader,
                     s->term);
    else if (g->leader_term)
        fc_event_log(FC_EVENT_INFO, g->event_group, "this node stepped down as leader (term %" PRIu64 ")", s->term);
    else
        fc_event_log(FC_EVENT_INFO, g->event_group,
                     "node %" PRIu64 " is no longer the leader; waiting for an election "
                     "(term %" PRIu64 ")",
                     g->leader, s->term);
}

/* Notify the state machine if the leader has changed. A deposed leader delays this until it has applied all committed
 * entries, because the notification fails every proposal that is still pending. */
static void notify_leader_change(group *g)
{
    fc_raft_status s = fc_raft_status_of(g->r);
    uint64_t leader_term = s.role == FC_RAFT_LEADER ? s.term : 0;
    bool applying = g->last_applied < s.commit_index && !g->paused;
    if ((s.leader == g->leader && leader_term == g->leader_term) || (g->leader_term && applying))
        return;
    log_leader_change(g, &s);
    g->leader = s.leader;
    if (leader_term && leader_term != g->leader_term)
        g->leader_since_ms = now_of(g->h);
    g->leader_term = leader_term;
    g->ops->leader_changed(g->owner, s.leader);
}

static fc_raft_pending_read *pop_read(group *g)
{
    fc_raft_pending_read *r = g->reads;
    if (!(g->reads = r->next))
        g->reads_end = &g->reads;
    return r;
}

static void fail_reads(group *g)
{
    while (g->reads) {
        fc_raft_pending_read *r = pop_read(g);
        r->done(r, FC_RAFT_ENOTLEADER);
    }
}

/* Return whether the state machine includes committed entries that a quorum has lost in a power failure. The Raft core
 * has then discarded the local log, and the leader sends a snapshot. */
static bool has_diverged(const group *g) { return g->last_applied > fc_raft_status_of(g->r).commit_index; }

static void complete_reads(group *g)
{
    while (g->reads && !g->closed) {
        fc_raft_pending_read *r = g->reads;
        int state = fc_raft_read_ready(g->r, &r->request);
        if (state == 0 || (state > 0 && (g->last_applied < r->request.index || has_diverged(g))))
            return;
        pop_read(g);
        r->done(r, state < 0 ? state : 0);
    }
}

/* --- work per loop iteration -------------------------------------------------------------------------------------- */

static void send_evicted(peer *p, group *g, fc_raft_message m)
{
    fc_grow entries = {.max = SIZE_MAX};
    m.count = p->connected ? raft_cache_read(g, m.prev_log_index + 1, m.prev_log_index + m.count, &entries) : 0;
    m.entries = (fc_slice){entries.p, entries.len};
    if (m.count)
        raft_peer_send(p, g, &m);
    free(entries.p);
}

static void send_messages(group *g)
{
    const fc_raft_message *m;
    while ((m = fc_raft_outgoing(g->r))) {
        if (m->kind == FC_RAFT_INSTALL_SNAPSHOT) {
            raft_snapshot_enqueue(g, m->to);
            continue;
        }
        peer *p = raft_id_map_find(&g->h->peers, m->to);
        if (p && m->count && m->prev_log_index < fc_raft_status_of(g->r).evicted_index)
            send_evicted(p, g, *m);
        else if (p)
            raft_peer_send(p, g, m);
    }
}

/* Return whether a follower that is making progress still needs entries up to `index`. Sending it those is cheaper than
 * a snapshot, which also interrupts its clients. */
static bool is_follower_catching_up(const group *g, uint64_t index)
{
    const fc_raft_members *members = fc_raft_members_of(g->r);
    for (uint32_t i = 0; i < members->len; i++) {
        const peer *link = raft_id_map_find(&g->h->peers, members->all[i].id);
        fc_raft_peer follower;
        if (!link || !link->connected || !fc_raft_peer_of(g->r, link->id, &follower))
            continue;
        if (follower.match_index < index && !follower.needs_snapshot && follower.since_contact_ms < g->h->o.election_ms)
            return true;
    }
    return false;
}

/* Compact the log up to the latest snapshot, but keep up to retained_bytes of the entries in memory, so that
 * slightly lagging followers can catch up. On a full disk, keep nothing. */
static void compact(group *g)
{
    fc_raft_status s = fc_raft_status_of(g->r);
    uint64_t upto = g->compact_index < s.durable_index ? g->compact_index : s.durable_index, kept = 0;
    if (upto <= s.snapshot_index)
        return;
    fc_wal_report log;
    fc_wal_get_report(g->h->journal.wal, &log);
    uint64_t retained_bytes = log.full ? 0 : g->h->o.retained_bytes;
    for (uint64_t i = upto; i > s.evicted_index; i--) {
        fc_raft_entry e = fc_raft_entry_at(g->r, i);
        if ((kept += e.n + ENTRY_EXTRA) > retained_bytes)
            break;
        if (!(e.part & FC_PART_CONTINUES))
            upto = i - 1;
    }
    bool may_wait = !log.full && !g->h->full && now_of(g->h) < g->compact_by_ms;
    if (may_wait && is_follower_catching_up(g, upto))
        return;
    g->compact_index = 0; /* Compact only once per snapshot. */
    fc_raft_compact(g->r, upto);
    if (upto > s.snapshot_index)
        fc_event_log(FC_EVENT_INFO, g->event_group, "compacted the Raft log after a snapshot (up to index %" PRIu64 ")",
                     upto);
}

static uint32_t handicaps_of(const host *h)
{
    uint32_t handicaps = 0;
    if (h->stats.applying)
        handicaps |= FC_RAFT_APPLYING;
    if (h->is_leaving)
        handicaps |= FC_RAFT_LEAVING;
    return handicaps;
}

void raft_group_process(group *g)
{
    if (g->failed)
        return;
    fc_raft_set_handicaps(g->r, handicaps_of(g->h));
    fc_raft_flush(g->r);
    apply_committed(g);
    if (!g->closed && !g->failed)
        notify_leader_change(g);
    complete_reads(g);
    if (g->closed || g->failed)
        return;
    send_messages(g); /* Send first: queued messages refer to entries that compaction may free. */
    compact(g);
    raft_journal_save(g);
    send_messages(g);
    raft_cache_evict(g);
}

/* Apply the remaining committed entries after the WAL has stopped. In a single-member group, the final fsync has
 * committed every proposal. */
void raft_group_finish(group *g)
{
    g->paused = false;
    for (uint64_t before = UINT64_MAX; g->last_applied != before; apply_committed(g))
        before = g->last_applied;
    fail_reads(g);
}

void raft_group_schedule(group *g)
{
    if (g->scheduled)
        return;
    g->scheduled = true;
    g->next_scheduled = NULL;
    *g->h->scheduled_end = g;
    g->h->scheduled_end = &g->next_scheduled;
    raft_host_schedule(g->h);
}

void fc_raft_group_pause(group *g, bool paused)
{
    g->paused = paused;
    if (!paused)
        raft_group_schedule(g);
}

void raft_group_fail(group *g, int error)
{
    if (g->failed)
        return;
    g->failed = true;
    fc_raft_group_snapshot_reject(g);
    g->leader_term = g->leader = 0;
    fail_reads(g);
    if (!g->closed)
        g->ops->failed(g->owner, error);
}

bool raft_group_find_successor(const group *g, fc_raft_peer *successor)
{
    return fc_raft_peer_of(g->r, fc_raft_best_successor(g->r), successor) &&
           successor->since_contact_ms <= FC_RAFT_PROMPT_HEARTBEATS * g->h->o.heartbeat_ms;
}

void raft_group_resign(group *g)
{
    fc_raft_peer successor;
    if (raft_group_find_successor(g, &successor) && fc_raft_transfer_leadership(g->r, successor.id) == 0)
        raft_group_schedule(g);
}

bool raft_group_check_backlog(group *g)
{
    uint64_t commit_index = fc_raft_status_of(g->r).commit_index;
    bool is_behind = g->last_applied < g->due_index && g->last_applied < commit_index;
    g->due_index = commit_index;
    return is_behind && !g->failed;
}

/* --- lifecycle ---------------------------------------------------------------------------------------------------- */

static bool load(group *g, const image *i)
{
    g->saved = i->state;
    g->saved_last = i->state.snapshot_index;
    if (i->known && !raft_group_mark(g, g->saved_last + 1, raft_image_begin(i)))
        return false;
    for (uint32_t n = 0; n < i->len; n++) {
        const recovered_run *run = &i->runs[n];
        if (fc_raft_load_evicted(g->r, &run->entry, run->last - g->saved_last) < 0 ||
            !raft_group_mark(g, g->saved_last + 1, run->begin))
            return false;
        g->saved_last = run->last;
    }
    return true;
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
    if (!number || raft_id_map_find(&h->groups, number))
        return number ? -EEXIST : -EINVAL;
    image fresh = {.number = number, .state.members = options->members};
    image *known = raft_id_map_find(&h->images, number), *image = known ? known : &fresh;
    int error = raft_image_reconcile(image, &options->snapshot);
    if (error < 0)
        return error;
    fc_raft_options o = {.id = h->o.id,
                         .heartbeat_ms = h->o.heartbeat_ms,
                         .election_ms = h->o.election_ms,
                         .part_bytes = h->o.log.record_bytes_max - 2 * SAVE_HEAD,
                         .lease = h->o.lease,
                         .lazy_commit = options->lazy_commit,
                         .boot_id = h->o.boot_id,
                         .seed = fc_hash_next(&h->rng) ^ number};
    group *g = calloc(1, sizeof *g);
    if (!g)
        return -ENOMEM;
    *g = (group){
        .number = number, .h = h, .ops = options->ops, .owner = options->owner, .event_group = options->event_group};
    g->reads_end = &g->reads;
    fc_grow_init(&g->parts, SIZE_MAX);
    g->r = fc_raft_new(&o, &image->state, now_of(h));
    if (!g->r || !load(g, image) || raft_id_map_add(&h->groups, g) < 0) {
        raft_group_free(g);
        return -ENOMEM;
    }
    uint64_t snapshot_index = fc_raft_status_of(g->r).snapshot_index;
    g->last_applied = options->snapshot.index > snapshot_index ? options->snapshot.index : snapshot_index;
    g->due_index = UINT64_MAX; /* The whole stored log is overdue. */
    h->stats.applying |= raft_group_check_backlog(g);
    raft_image_delete(&h->images, number);
    raft_group_schedule(g);
    *out = g;
    return 0;
}

void raft_group_free(group *g)
{
    fc_raft_free(g->r);
    free(g->marks);
    free(g->parts.p);
    free(g);
}

/* Close the group and fail its pending reads. Its memory is freed only at the end of the event loop iteration, because
 * one of its callbacks may still be running. */
void raft_group_close(group *g)
{
    g->closed = true;
    raft_snapshot_abort_group(g);
    fc_raft_group_snapshot_reject(g);
    fail_reads(g);
    raft_journal_detach(g);
    raft_id_map_remove(&g->h->groups, g->number);
    raft_group_schedule(g);
}

void fc_raft_host_delete_group(host *h, uint64_t number)
{
    group *g = raft_id_map_find(&h->groups, number);
    if (g)
        raft_group_close(g);
    bool was_recovered = raft_image_delete(&h->images, number);
    if ((g || was_recovered) && !h->stats.error) {
        raft_journal_delete_group(h, number);
        raft_journal_sync(h);
    }
}

/* --- client requests ---------------------------------------------------------------------------------------------- */

int fc_raft_group_propose(group *g, const char *p, size_t n, uint32_t flags, uint64_t *index)
{
    host *h = g->h;
    if (g->failed || !g->leader_term || g->leader_term != fc_raft_status_of(g->r).term)
        return FC_RAFT_ENOTLEADER;
    /* An entry that the WAL cannot take would hold up all later records until disk space is freed. */
    bool fits = fc_wal_has_space(h->journal.wal, n + 2 * SAVE_HEAD);
    h->full |= !fits && n <= h->o.log.record_bytes_max;
    bool urgent_only = h->full || raft_health_quorum_lacks_space(g);
    if (!fits || (urgent_only && !(flags & FC_RAFT_URGENT)))
        return -ENOSPC;
    /* A group that has room does not wait for a full minority, so that one small disk cannot slow all writes. */
    if (urgent_only && raft_health_member_is_compacting(g))
        return FC_RAFT_EFULL;
    int64_t rc = fc_raft_propose(g->r, p, n, flags & FC_RAFT_UNSYNCED);
    if (rc < 0)
        return (int)rc;
    *index = (uint64_t)rc;
    raft_health_note_proposal(h, n);
    raft_group_schedule(g);
    return 0;
}

int fc_raft_group_read(group *g, fc_raft_pending_read *read)
{
    bool stopped = g->failed || g->closed || g->h->stopped;
    int rc = stopped ? FC_RAFT_ENOTLEADER : fc_raft_read_index(g->r, &read->request);
    if (rc < 0)
        return rc;
    read->next = NULL;
    *g->reads_end = read;
    g->reads_end = &read->next;
    raft_group_schedule(g);
    return 0;
}

/* Return whether this node holds the leader lease and has applied all committed entries, so that it can serve reads
 * locally. It reads the clock, because the event loop's cached time is stale if the process was paused. */
bool fc_raft_group_lease(const group *g)
{
    return !g->failed && g->last_applied == fc_raft_status_of(g->r).commit_index &&
           fc_raft_has_lease(g->r, fc_monotonic_ns() / FC_NS_PER_MS);
}

int fc_raft_group_change(group *g, const fc_raft_members *new_config)
{
    int rc = g->failed ? FC_RAFT_ENOTLEADER : fc_raft_change_membership(g->r, new_config);
    raft_group_schedule(g);
    return rc;
}

/* Return whether member `id` is a poor target for a leadership transfer. Clients would wait until it has received and
 * applied the log. */
static bool lags(const group *g, uint64_t id)
{
    fc_raft_peer p;
    if (!fc_raft_peer_of(g->r, id, &p))
        return false;
    return !p.is_ready || p.lag_ms > FC_RAFT_PROMPT_HEARTBEATS * g->h->o.heartbeat_ms;
}

int fc_raft_group_transfer(group *g, uint64_t to)
{
    int rc = g->failed ? FC_RAFT_ENOTLEADER : lags(g, to) ? FC_RAFT_EBUSY : fc_raft_transfer_leadership(g->r, to);
    raft_group_schedule(g);
    return rc;
}

bool fc_raft_group_peer_of(const group *g, uint64_t id, fc_raft_peer *peer)
{
    return !g->failed && fc_raft_peer_of(g->r, id, peer);
}

const fc_raft_members *fc_raft_group_members(const group *g) { return fc_raft_members_of(g->r); }

/* Return whether the latest configuration is joint or has not been applied yet. */
static bool is_changing(const group *g)
{
    fc_raft_members committed;
    uint64_t term, commit = fc_raft_status_of(g->r).commit_index;
    fc_raft_snapshot_meta_at(g->r, g->last_applied < commit ? g->last_applied : commit, &term, &committed);
    const fc_raft_members *latest = fc_raft_members_of(g->r);
    bool same = latest->len == committed.len;
    for (uint32_t i = 0; i < latest->len; i++) {
        same = same && latest->all[i].id == committed.all[i].id && latest->all[i].role == committed.all[i].role;
        same = same && !(latest->all[i].role & FC_RAFT_OLD_VOTER);
    }
    return !same;
}

fc_raft_group_status fc_raft_group_status_of(const group *g)
{
    fc_raft_group_status s = {
        .raft = fc_raft_status_of(g->r), .last_applied = g->last_applied, .changing = is_changing(g)};
    s.last_log_term = fc_raft_term_at(g->r, s.raft.last_log_index);
    if (g->failed) {
        s.raft.role = FC_RAFT_FOLLOWER;
        s.raft.leader = 0;
    }
    return s;
}

/* --- snapshots ---------------------------------------------------------------------------------------------------- */

fc_raft_snapshot_meta fc_raft_group_snapshot_meta(const group *g)
{
    if (has_diverged(g))
        return (fc_raft_snapshot_meta){0};
    fc_raft_snapshot_meta snapshot = {.index = g->parts.len ? g->parts_after : g->last_applied};
    fc_raft_snapshot_meta_at(g->r, snapshot.index, &snapshot.term, &snapshot.members);
    return snapshot;
}

void fc_raft_group_snapshot_saved(group *g, const fc_raft_snapshot_meta *snapshot)
{
    g->snapshot_requested = false;
    /* Ignore a snapshot beyond the commit index: it includes entries that a quorum lost in a power loss. */
    if (snapshot->index > fc_raft_status_of(g->r).commit_index)
        return;
    if (!g->compact_index) /* Further snapshots must not postpone the compaction forever. */
        g->compact_by_ms = now_of(g->h) + COMPACT_ELECTIONS * (uint64_t)g->h->o.election_ms;
    g->compact_index = snapshot->index;
    raft_group_schedule(g);
}
