/* A member's life: time, terms, what must be saved, and messages that wait for it. */
#include <stdlib.h>
#include <string.h>

#include "fc/base/hash.h"
#include "fc/base/unsafe.h"
#include "internal.h"

/* --- life --------------------------------------------------------------------------------------------------------- */

static void set_defaults(fc_raft_options *o)
{
    o->heartbeat_ms = o->heartbeat_ms ? o->heartbeat_ms : 100;
    o->election_ms = o->election_ms ? o->election_ms : 1000;
    o->message_bytes = o->message_bytes ? o->message_bytes : 1 << 20;
    o->inflight_max = o->inflight_max ? o->inflight_max : 65536;
    o->inflight_bytes = o->inflight_bytes ? o->inflight_bytes : 16 << 20;
    o->uncommitted_max = o->uncommitted_max ? o->uncommitted_max : 64 << 20;
}

static bool add_era(fc_raft *r, uint64_t since, const fc_raft_members *members)
{
    if (r->eras_len == r->eras_cap) {
        uint32_t cap = r->eras_cap ? r->eras_cap * 2 : 2;
        era *eras = realloc(r->eras, cap * sizeof *eras);
        if (!eras)
            return false;
        r->eras = eras;
        r->eras_cap = cap;
    }
    r->eras[r->eras_len++] = (era){since, *members};
    return true;
}

fc_raft *fc_raft_new(const fc_raft_options *options, const fc_raft_state *state, uint64_t now_ms)
{
    fc_raft *r = calloc(1, sizeof *r);
    if (!r || !add_era(r, 0, &state->members)) {
        free(r);
        return NULL;
    }
    r->o = *options;
    set_defaults(&r->o);
    r->term = state->term;
    r->vote = state->vote;
    uint64_t base = state->base, base_term = state->base_term;
    if (!base && !state->term && state->members.len) {
        /* A new group begins behind an entry that was given up: who joins later gets a snapshot, which has the
         * members. */
        base = base_term = 1;
        r->term = r->term ? r->term : 1;
    }
    log_begin(&r->log, base, base_term);
    r->commit = state->commit > base ? state->commit : base;
    r->durable = r->kept = base;
    r->unsaved_from = base + 1;
    r->chance = fc_hash_mix(r->o.seed ^ r->o.id);
    r->now_ms = now_ms;
    r->promise_ms = FC_UNSAFE(FC_UNSAFE_RAFT_PROMISE_FORGOTTEN) ? r->o.election_ms : state->promise_ms;
    r->time = election_timeout(r); /* so that 0 is long ago */
    r->heard_at = FC_UNSAFE(FC_UNSAFE_RAFT_VOTES_AT_START) ? 0 : r->time;
    if (base != state->base) /* it must be saved once */
        note_new_term(r);
    begin_after_loss(r, state);
    set_election_time(r);
    return r;
}

int fc_raft_load(fc_raft *r, const fc_raft_entry *entry)
{
    uint64_t changes = r->changes, waited_for = r->waited_for;
    int rc = append_entry(r, entry);
    r->durable = r->kept = log_last(&r->log);
    r->unsaved_from = r->durable + 1;
    r->changes = changes;
    r->waited_for = waited_for;
    return rc;
}

void fc_raft_free(fc_raft *r)
{
    if (!r)
        return;
    log_free(&r->log);
    free(r->eras);
    free(r->out);
    free(r);
}

fc_raft_status fc_raft_status_of(const fc_raft *r)
{
    return (fc_raft_status){.id = r->o.id,
                            .term = r->term,
                            .leader = r->leader,
                            .commit = r->commit,
                            .last = log_last(&r->log),
                            .base = r->log.base,
                            .durable = r->durable,
                            .role = r->role,
                            .recovers = r->recovers};
}

/* --- the log and its members -------------------------------------------------------------------------------------- */

const fc_raft_members *members_now(const fc_raft *r) { return &r->eras[r->eras_len - 1].members; }
const fc_raft_members *fc_raft_members_of(const fc_raft *r) { return members_now(r); }

int append_entry(fc_raft *r, const fc_raft_entry *entry)
{
    fc_raft_members members;
    if (entry->kind == FC_RAFT_MEMBERSHIP &&
        (fc_raft_members_read(&members, entry->p, entry->n) < 0 || !add_era(r, log_last(&r->log) + 1, &members)))
        return FC_RAFT_ENOMEM;
    int rc = log_add(&r->log, entry);
    if (rc < 0 && entry->kind == FC_RAFT_MEMBERSHIP)
        r->eras_len--;
    if (rc == 0 && entry->kind == FC_RAFT_QUICK)
        r->changes++;
    else if (rc == 0)
        note_change(r);
    return rc;
}

void cut_log(fc_raft *r, uint64_t first)
{
    log_cut(&r->log, first);
    while (r->eras_len > 1 && r->eras[r->eras_len - 1].since >= first)
        r->eras_len--;
    note_change(r);
    if (r->unsaved_from > first)
        r->unsaved_from = first;
    /* What was saved, or is being saved, is not what will stand there. */
    if (r->durable >= first)
        r->durable = first - 1;
    if (r->kept >= first)
        r->kept = first - 1;
    for (uint32_t i = 0; i < r->saves_len; i++)
        if (r->saves[i].last >= first)
            r->saves[i].last = first - 1;
}

fc_raft_entry fc_raft_entry_at(const fc_raft *r, uint64_t index) { return *log_at(&r->log, index); }

static void forget_eras(fc_raft *r)
{
    uint32_t gone = 0;
    while (gone + 1 < r->eras_len && r->eras[gone + 1].since <= r->log.base)
        gone++;
    memmove(r->eras, r->eras + gone, (r->eras_len - gone) * sizeof *r->eras);
    r->eras_len -= gone;
}

void fc_raft_compact(fc_raft *r, uint64_t index)
{
    if (index <= r->log.base)
        return;
    log_give_up(&r->log, index);
    forget_eras(r);
    if (r->unsaved_from <= index)
        r->unsaved_from = index + 1;
    if (r->durable < index)
        r->durable = index;
    if (r->kept < index)
        r->kept = index;
    note_change(r);
}

void fc_raft_place(const fc_raft *r, uint64_t index, uint64_t *term, fc_raft_members *members)
{
    uint32_t at = r->eras_len - 1;
    while (at > 0 && r->eras[at].since > index)
        at--;
    *term = log_term(&r->log, index);
    *members = r->eras[at].members;
}

bool fc_raft_wants(const fc_raft *r, uint64_t index)
{
    return index > r->commit || FC_UNSAFE(FC_UNSAFE_RAFT_OLD_BASE_TAKEN);
}

void begin_log(fc_raft *r, uint64_t index, uint64_t term, const fc_raft_members *members)
{
    fc_raft_members kept = *members;
    r->eras_len = 0;
    add_era(r, index, &kept); /* there is room: it held one */
    log_begin(&r->log, index, term);
    r->commit = index;
    r->unsaved_from = index + 1;
    r->durable = r->kept = index;
    for (uint32_t i = 0; i < r->saves_len; i++)
        r->saves[i].last = index;
    note_change(r);
}

int fc_raft_restore(fc_raft *r, uint64_t index, uint64_t term, const fc_raft_members *members)
{
    if (!fc_raft_wants(r, index))
        return FC_RAFT_EUNKNOWN;
    begin_log(r, index, term, members);
    if (r->leader)
        say(r, (fc_raft_message){.kind = FC_RAFT_APPEND_ANSWER, .to = r->leader, .index = index, .commit = r->losses},
            r->changes);
    return 0;
}

/* --- saving ------------------------------------------------------------------------------------------------------- */

uint64_t note_change(fc_raft *r) { return r->waited_for = ++r->changes; }

uint64_t flushed_by(fc_raft *r)
{
    if (r->waited_for == r->changes || r->saved == r->changes)
        return r->changes;
    if (r->given == r->changes) /* it is being written, and nobody waits for the disk */
        r->changes++;
    return r->waited_for = r->changes;
}

bool fc_raft_to_save(fc_raft *r, fc_raft_save *save)
{
    if (r->given == r->changes || r->saves_len == FC_RAFT_SAVES)
        return false;
    uint64_t last = log_last(&r->log);
    *save = (fc_raft_save){.number = r->changes,
                           .state = {.term = r->term,
                                     .vote = r->vote,
                                     .commit = r->commit,
                                     .base = r->log.base,
                                     .base_term = r->log.base_term,
                                     .members = r->eras[0].members,
                                     .boot = r->boot,
                                     .losses = r->losses,
                                     .recovers = r->recovers,
                                     .promise_ms = r->promise_ms},
                           .first = r->unsaved_from,
                           .last = last,
                           .waits = r->waited_for > r->given};
    r->given = r->changes;
    r->unsaved_from = last + 1;
    r->saves[r->saves_len++] = (under_way){.number = r->changes, .last = last, .waits = save->waits};
    return true;
}

/* Many may be written before one is flushed. The oldest stay apart: the next flush may be of them alone. */
static void join_written(fc_raft *r)
{
    for (uint32_t i = r->saves_len; i-- > 1 && r->saves_len > FC_RAFT_SAVES / 2;) {
        const under_way *s = &r->saves[i];
        if (!s->written || s->waits || r->saves[i - 1].waits)
            continue;
        r->saves[i - 1] = *s;
        memmove(r->saves + i, r->saves + i + 1, (--r->saves_len - i) * sizeof *r->saves);
    }
}

static void moved_on(fc_raft *r)
{
    if (r->role == FC_RAFT_CANDIDATE)
        on_vote_answer(r, NULL); /* our own vote counts now */
    if (r->role == FC_RAFT_LEADS)
        advance_commit(r);
}

void fc_raft_written(fc_raft *r, uint64_t number)
{
    for (uint32_t i = 0; i < r->saves_len && r->saves[i].number <= number; i++) {
        r->saves[i].written = true;
        if (r->saves[i].last > r->kept)
            r->kept = r->saves[i].last;
    }
    if (number > r->written)
        r->written = number;
    join_written(r);
    moved_on(r);
}

void fc_raft_saved(fc_raft *r, uint64_t number)
{
    uint32_t done = 0;
    while (done < r->saves_len && r->saves[done].number <= number) {
        if (r->saves[done].last > r->durable)
            r->durable = r->saves[done].last;
        done++;
    }
    memmove(r->saves, r->saves + done, (r->saves_len - done) * sizeof *r->saves);
    r->saves_len -= done;
    if (r->durable > r->kept)
        r->kept = r->durable;
    if (number > r->saved)
        r->saved = number;
    if (number > r->written)
        r->written = number;
    moved_on(r);
}

/* --- messages ----------------------------------------------------------------------------------------------------- */

int say(fc_raft *r, fc_raft_message message, uint64_t after)
{
    if (r->out_len == r->out_cap) {
        uint32_t cap = r->out_cap ? r->out_cap * 2 : 16;
        waiting *out = realloc(r->out, cap * sizeof *out);
        if (!out)
            return FC_RAFT_ENOMEM; /* as if it had been lost */
        r->out = out;
        r->out_cap = cap;
    }
    message.from = r->o.id;
    message.term = message.term ? message.term : r->term;
    r->out[r->out_len++] = (waiting){message, after, message.unflushed};
    return 0;
}

/* Its entries are still those it was made for: only a leader sends any, and cuts nothing off. */
static bool is_current(const fc_raft *r, const fc_raft_message *m)
{
    return !m->count || (m->term == r->term && r->role == FC_RAFT_LEADS && m->index >= r->log.base);
}

const fc_raft_message *fc_raft_outgoing(fc_raft *r)
{
    while (r->out_next < r->out_len) {
        waiting *w = &r->out[r->out_next++];
        if (w->after > (w->unflushed ? r->written : r->saved)) {
            r->out[r->out_kept++] = *w;
        } else if (is_current(r, &w->message)) {
            r->given_out = w->message;
            return &r->given_out;
        }
    }
    r->out_len = r->out_kept;
    r->out_next = r->out_kept = 0;
    return NULL;
}

/* --- time and terms ----------------------------------------------------------------------------------------------- */

void note_new_term(fc_raft *r) { r->term_changed = note_change(r); }

void become_follower(fc_raft *r, uint64_t term, uint64_t leader)
{
    if (term != r->term) {
        r->term = term;
        r->vote = 0;
        r->agrees = false;
        note_new_term(r);
    }
    if (r->role == FC_RAFT_LEADS)
        r->handing_to = 0;
    r->role = FC_RAFT_FOLLOWS;
    r->leader = leader;
    set_election_time(r);
}

static void advance_clock(fc_raft *r, uint64_t now_ms)
{
    if (now_ms <= r->now_ms)
        return;
    uint64_t step = now_ms - r->now_ms;
    r->now_ms = now_ms;
    r->time += step < r->o.heartbeat_ms ? step : r->o.heartbeat_ms;
}

static uint64_t heard_at(const progress *p) { return p->heard_at; }

void fc_raft_tick(fc_raft *r, uint64_t now_ms)
{
    advance_clock(r, now_ms);
    tick_loss(r);
    if (r->role != FC_RAFT_LEADS) {
        if (r->time >= r->election_at)
            campaign(r, false);
        return;
    }
    if (agreed_of(r, heard_at, r->time) + r->o.election_ms < r->time) {
        become_follower(r, r->term, 0); /* a majority is silent: there may be another leader already */
        return;
    }
    if (r->handing_to && r->time >= r->handing_until)
        r->handing_to = 0;
    if (r->time >= r->heartbeat_at) {
        r->heartbeat_at = r->time + r->o.heartbeat_ms;
        begin_round(r);
    }
}

/* A message of a later term, or of an earlier one. True: go on with it. */
static bool heed_term(fc_raft *r, const fc_raft_message *m)
{
    bool asks = m->kind == FC_RAFT_PRE_VOTE || m->kind == FC_RAFT_VOTE;
    if (m->term > r->term) {
        if (asks && !m->forced && heeds_leader(r) && !FC_UNSAFE(FC_UNSAFE_RAFT_LEADER_UNHEEDED))
            return false;
        bool supposed = m->kind == FC_RAFT_PRE_VOTE || (m->kind == FC_RAFT_PRE_VOTE_ANSWER && !m->refused);
        if (!supposed)
            become_follower(r, m->term, 0);
        return true;
    }
    if (m->term == r->term || (m->kind == FC_RAFT_APPEND && FC_UNSAFE(FC_UNSAFE_RAFT_OLD_TERM_HEARD)))
        return true;
    if (m->kind == FC_RAFT_APPEND || m->kind == FC_RAFT_HEARTBEAT) /* he has been deposed and does not know */
        say(r, (fc_raft_message){.kind = FC_RAFT_HEARTBEAT_ANSWER, .to = m->from}, r->term_changed);
    else if (m->kind == FC_RAFT_PRE_VOTE)
        say(r, (fc_raft_message){.kind = FC_RAFT_PRE_VOTE_ANSWER, .to = m->from, .refused = true}, r->term_changed);
    return false;
}

int fc_raft_step(fc_raft *r, uint64_t now_ms, const fc_raft_message *m)
{
    advance_clock(r, now_ms);
    if (m->to != r->o.id || !heed_term(r, m))
        return 0;
    bool leads = m->kind == FC_RAFT_APPEND || m->kind == FC_RAFT_HEARTBEAT || m->kind == FC_RAFT_SNAPSHOT;
    if (leads) {
        if (r->role != FC_RAFT_FOLLOWS || r->leader != m->from)
            become_follower(r, r->term, m->from);
        if (m->kind == FC_RAFT_HEARTBEAT)
            adopt_promise(r, m->index);
        r->heard_at = r->time;
        set_election_time(r);
    }
    progress *p = r->role == FC_RAFT_LEADS ? peer_of(r, m->from) : NULL;
    if (p)
        p->heard_at = r->time;
    switch ((fc_raft_message_kind)m->kind) {
    case FC_RAFT_PRE_VOTE:
    case FC_RAFT_VOTE:
        on_ask(r, m);
        break;
    case FC_RAFT_PRE_VOTE_ANSWER:
    case FC_RAFT_VOTE_ANSWER:
        on_vote_answer(r, m);
        break;
    case FC_RAFT_APPEND:
        return on_append(r, m);
    case FC_RAFT_APPEND_ANSWER:
        if (p)
            on_append_answer(r, m);
        break;
    case FC_RAFT_HEARTBEAT:
        on_heartbeat(r, m);
        break;
    case FC_RAFT_HEARTBEAT_ANSWER:
        if (p)
            on_heartbeat_answer(r, m);
        break;
    case FC_RAFT_SNAPSHOT:
        break; /* the owner's */
    case FC_RAFT_CAMPAIGN:
        on_whole(r, m);
        if (r->role != FC_RAFT_LEADS)
            campaign(r, true);
        break;
    case FC_RAFT_FORGET:
        on_forget(r, m);
        break;
    }
    return 0;
}
