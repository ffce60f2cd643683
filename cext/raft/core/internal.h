/* internal.h - what the files of a member share: log.c (entries in memory), members.c (sets and majorities), raft.c
 * (life, terms, saving), election.c, replication.c, handover.c, loss.c (of power), change.c (of members), reads.c,
 * message.c (bytes). */
#ifndef FC_RAFT_CORE_INTERNAL_H
#define FC_RAFT_CORE_INTERNAL_H

#include "fc/raft/raft.h"

/* --- log.c */

typedef struct slot {
    fc_raft_entry entry; /* its bytes are ours */
    uint64_t end;        /* bytes of all entries up to this one, since the beginning of time */
} slot;

typedef struct raft_log {
    slot *slots;
    uint32_t head, len, cap;
    uint64_t base, base_term;
    uint64_t base_end;
} raft_log;

static inline uint64_t log_last(const raft_log *l) { return l->base + l->len; }
/* 0 for what is not there. */
uint64_t log_term(const raft_log *l, uint64_t index);
const fc_raft_entry *log_at(const raft_log *l, uint64_t index);
uint64_t log_bytes(const raft_log *l, uint64_t after, uint64_t upto);
/* A copy of its bytes. 0 or FC_RAFT_ENOMEM. */
int log_add(raft_log *l, const fc_raft_entry *entry);
void log_cut(raft_log *l, uint64_t first); /* this one and all behind it */
void log_give_up(raft_log *l, uint64_t index);
void log_begin(raft_log *l, uint64_t base, uint64_t term); /* empty, behind base */
void log_free(raft_log *l);

/* --- members.c */

/* The highest value that a majority has reached; value[i] is that of members->all[i]. Of both sets while there are
 * two. */
uint64_t agreed(const fc_raft_members *members, const uint64_t *value);
static inline bool is_joint(const fc_raft_members *m)
{
    for (uint32_t i = 0; i < m->len; i++)
        if (m->all[i].role & FC_RAFT_OLD_VOTER)
            return true;
    return false;
}
int member_of(const fc_raft_members *m, uint64_t id); /* its place, or -1 */
bool has_say(const fc_raft_members *m, uint64_t id);

/* Membership as it stands in the log: the latest counts, and it may be cut off again. */
typedef struct era {
    uint64_t since;
    fc_raft_members members;
} era;

/* --- a member */

typedef enum flow {
    PROBES,     /* one message at a time, until it is known where his log agrees */
    STREAMS,    /* the next before the last is answered */
    NEEDS_BASE, /* a snapshot is on its way */
} flow;

typedef struct progress {
    uint64_t id, match, next;
    uint64_t flushed;  /* of that, on his disk */
    uint64_t losses;   /* of power, that we know of */
    uint64_t whole_at; /* with so much of the log he has all that he may have forgotten */
    uint64_t commit_told;
    uint64_t round;       /* the last one he answered */
    uint64_t heard_at;    /* r->time */
    uint64_t lease_until; /* By the leader's now_ms, the follower withholds its vote until then. */
    uint32_t vote;        /* of this election: 0 none yet, 1 yes, 2 no */
    uint8_t flow;
    bool waits;        /* for his answer, before more is said */
    bool asks_again;   /* what was sent may be lost: an empty message will tell */
    bool told_of_base; /* the owner has the SNAPSHOT message */
} progress;

typedef struct waiting {
    fc_raft_message message;
    uint64_t after; /* leaves when this change has been saved */
    bool unflushed; /* or written */
} waiting;

typedef struct under_way {
    uint64_t number, last;
    bool waits, written;
} under_way;

struct fc_raft {
    fc_raft_options o;
    uint64_t term, vote, leader, commit;
    fc_raft_role role;
    raft_log log;
    era *eras; /* the first is that of log.base or before */
    uint32_t eras_len, eras_cap;

    uint64_t now_ms; /* the owner's clock */
    uint64_t time;   /* counts no more than a heartbeat for a gap in it: after a pause others are heard first */
    uint64_t election_at, heartbeat_at;
    uint64_t heard_at;   /* from a leader; also our start */
    uint32_t promise_ms; /* See fc_raft_state. */
    uint64_t chance;

    /* saving */
    uint64_t changes;      /* number of the last one */
    uint64_t term_changed; /* the last one of term, vote or promise_ms */
    uint64_t waited_for;   /* the last one that somebody waits to be flushed */
    uint64_t given, written, saved;
    uint64_t unsaved_from;  /* first index that no save has */
    uint64_t durable, kept; /* last index that the disk has, and the system */
    under_way saves[FC_RAFT_SAVES];
    uint32_t saves_len;

    /* losses of power: loss.c */
    uint64_t boot, losses;
    uint64_t marked; /* the change that says so: before it is saved, nothing counts unflushed */
    uint64_t quick_at;
    bool recovers;
    bool agrees; /* the leader of this term has all that is decided here */

    /* a leader's */
    progress peers[FC_RAFT_MEMBERS];
    uint32_t peers_len;
    uint64_t first_of_term;
    uint64_t round;
    bool wants_round;
    uint64_t handing_to, handing_until;
    bool told_to_campaign; /* who is to lead next */
    bool handed;           /* in this term he told somebody to campaign: no lease any more */

    waiting *out;
    uint32_t out_len, out_cap, out_next, out_kept;
    fc_raft_message given_out;
};

/* --- loss.c */
void begin_after_loss(fc_raft *r, const fc_raft_state *state);
/* An unflushed entry is about to join the log. */
void mark_quick(fc_raft *r);
bool counts_unflushed(const fc_raft *r);
void tick_loss(fc_raft *r);
/* What a leader says is of now: he does not count what was here before a loss. */
bool knows_losses(const fc_raft *r, const fc_raft_message *m);
/* A leader may say that all is here again. */
void on_whole(fc_raft *r, const fc_raft_message *m);
void on_forget(fc_raft *r, const fc_raft_message *m);
/* Leader: an answer from before a loss says nothing. */
bool heed_losses(fc_raft *r, progress *p, const fc_raft_message *m);
bool is_whole(const progress *p);
/* Leader: he has decided m->hint, which lies behind what he was sent. */
void on_decided_there(fc_raft *r, progress *p, const fc_raft_message *m);

/* --- raft.c */
/* Something must be saved soon: its number. */
uint64_t note_change(fc_raft *r);
/* When this one is saved, all that there is now is flushed. */
uint64_t flushed_by(fc_raft *r);
/* Empty, behind an entry whose effects are elsewhere. */
void begin_log(fc_raft *r, uint64_t index, uint64_t term, const fc_raft_members *members);
void become_follower(fc_raft *r, uint64_t term, uint64_t leader);
void note_new_term(fc_raft *r);
const fc_raft_members *members_now(const fc_raft *r);
int append_entry(fc_raft *r, const fc_raft_entry *entry);
void cut_log(fc_raft *r, uint64_t first);
/* Queue it. after: the change that must be saved before it leaves; 0: none. */
int say(fc_raft *r, fc_raft_message message, uint64_t after);
progress *peer_of(fc_raft *r, uint64_t id);

/* --- election.c */
void campaign(fc_raft *r, bool forced);
void set_election_time(fc_raft *r);
void on_ask(fc_raft *r, const fc_raft_message *m);
void on_vote_answer(fc_raft *r, const fc_raft_message *m);
/* Return how long this member withholds its vote after heard_at. */
uint32_t vote_delay(const fc_raft *r);
/* Return how long this member waits for a leader before it may campaign. */
uint32_t election_timeout(const fc_raft *r);
/* Adopt the election timeout in a leader's heartbeat. Replies wait until it is saved. */
void adopt_promise(fc_raft *r, uint64_t ms);
bool heeds_leader(const fc_raft *r);
bool may_lead(const fc_raft *r);

/* --- replication.c */
void lead(fc_raft *r);
void sync_peers(fc_raft *r);
void advance_commit(fc_raft *r);
int on_append(fc_raft *r, const fc_raft_message *m);
void on_append_answer(fc_raft *r, const fc_raft_message *m);
void on_heartbeat(fc_raft *r, const fc_raft_message *m);
void on_heartbeat_answer(fc_raft *r, const fc_raft_message *m);
void begin_round(fc_raft *r);
/* Values of all members, in their order; our own is given. */
uint64_t agreed_of(const fc_raft *r, uint64_t (*value)(const progress *p), uint64_t own);

/* --- reads.c */
#define ROUND_SHIFT 16 /* A round's number is its start time, followed by a counter within that millisecond. */

/* Record the promise in a follower's heartbeat response. */
void extend_lease(progress *p, const fc_raft_message *m);

/* --- handover.c */
/* Goes on with it, at the end of a turn. */
void hand_over(fc_raft *r);

/* --- message.c */
/* The next entry of a message that fc_raft_message_read has found in order. */
const char *next_entry(const char *p, const char *end, fc_raft_entry *entry);

#endif
