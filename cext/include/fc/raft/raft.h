/* fc/raft/raft.h - one member of a group that keeps the same log: Raft (Ongaro, "Consensus: Bridging Theory and
 * Practice", 2014) without sockets, files or clocks. Whoever owns a member carries its messages, saves what it asks to
 * have saved, and tells it the time; the same object runs in a server and in a simulator.
 *
 * A turn of the owner:
 *
 *     fc_raft_tick(r, now)                     at least every heartbeat_ms
 *     fc_raft_step(r, now, &message)           for each that came
 *     fc_raft_propose, fc_raft_read ...        what clients want, all of the turn together
 *     fc_raft_flush(r)                         what the turn says to the others
 *     while (fc_raft_to_save(r, &save)) ...    begin to write it; when it is on the disk: fc_raft_saved(r, save.number)
 *     while ((m = fc_raft_outgoing(r))) ...    send, with fc_raft_message_write
 *     entries up to status.commit              are to be applied in order; fc_raft_compact gives them up
 *
 * Messages that say something about the member's own state (a vote, "I have it") stay inside until that state has been
 * saved. A leader sends entries at once, while he saves them himself, and counts himself when he has (thesis 10.2.1).
 *
 * Membership changes by joint consensus (the paper's section 6): a change is one entry with both sets of voters, which
 * the leader follows up with one of the new set. The latest that stands in a member's log counts, committed or not.
 *
 * Reads: the leader confirms that he is still the leader by a round of heartbeats begun after they arrived; one round
 * serves all reads of a turn.
 *
 * Leases: members may have different timeouts, so each heartbeat carries the leader's election_ms. A follower saves
 * that value, then promises in its reply not to vote or campaign for that long, even across a restart. With `lease`,
 * the leader reads without a round while a quorum's promises last. This assumes that no clock runs more than 10%
 * faster.
 *
 * Entries may count for a member as soon as his system has them (fc_raft_propose, unflushed): they survive the death of
 * every process, and the loss of power of a minority of machines. Who lost power may have forgotten what he had
 * acknowledged. So he *recovers*: he has no part in elections until a leader has brought him up to all he can have
 * told. If none comes for patience_ms he goes on as he is: most have lost power, and unflushed entries with it, or
 * those who have them stay away. Whoever comes later and has decided what the others lost forgets all, and takes a
 * copy. Groups without such entries know none of this.
 *
 * Invariants
 *  1. Log indexes begin at 1. Entries up to `base` have been given up; their effect is in what the owner keeps.
 *  2. Nothing is answered that an earlier save does not hold, whatever the order in which later ones fail.
 *  3. A member never votes within promise_ms of its start or of a leader's last message, except in a leadership
 * transfer.
 *  4. What is kept for others is bounded: uncommitted entries by uncommitted_max, messages by what the log holds.
 *
 * Thread safety: one owner. Memory: all of the log behind `base`.
 */
#ifndef FC_RAFT_RAFT_H
#define FC_RAFT_RAFT_H

#include "fc/base/grow.h"

#define FC_RAFT_MEMBERS 15u
#define FC_RAFT_SAVES 16u /* that may be under way */

enum {
    FC_RAFT_ENOMEM = -1,
    FC_RAFT_ENOTLEADER = -2, /* see fc_raft_status.leader */
    FC_RAFT_EFULL = -3,      /* uncommitted_max: the others do not keep up */
    FC_RAFT_EBUSY = -4,      /* another change, a transfer, or the first entry of the term is under way */
    FC_RAFT_EMEMBERS = -5,   /* no voter, too many, or one twice */
    FC_RAFT_EFORMAT = -6,    /* bytes that are no message */
    FC_RAFT_EUNKNOWN = -7,   /* no such voter, or nothing to do */
};

typedef enum fc_raft_kind {
    FC_RAFT_DATA = 0,
    FC_RAFT_EMPTY = 1,      /* a new leader's first */
    FC_RAFT_MEMBERSHIP = 2, /* fc_raft_members_read */
    FC_RAFT_QUICK = 3,      /* data that counts before it is flushed */
} fc_raft_kind;

typedef struct fc_raft_entry {
    uint64_t term;
    const char *p;
    uint32_t n;
    uint8_t kind;
} fc_raft_entry;

enum {
    FC_RAFT_VOTER = 1,
    FC_RAFT_OLD_VOTER = 2, /* of the set that is being replaced */
    FC_RAFT_LEARNER = 4,   /* gets the log and has no say */
};

typedef struct fc_raft_member {
    uint64_t id; /* not 0 */
    uint8_t role;
} fc_raft_member;

typedef struct fc_raft_members {
    uint32_t len;
    fc_raft_member all[FC_RAFT_MEMBERS];
} fc_raft_members;

/* What a member's disk must hold, besides the entries. */
typedef struct fc_raft_state {
    uint64_t term, vote, commit;
    uint64_t base, base_term; /* the last entry that was given up */
    fc_raft_members members;  /* as of `base` */
    /* The machine's run in which unflushed entries were acknowledged; 1: all such are on the disk; 0: there were none.
     */
    uint64_t boot;
    uint64_t losses; /* how often he may have forgotten some */
    bool recovers;
    uint32_t promise_ms; /* The last leader's election_ms; 0 if unknown, in which case the member's own applies. */
} fc_raft_state;

typedef struct fc_raft_options {
    uint64_t id;
    uint32_t heartbeat_ms;    /* 0: 100 */
    uint32_t election_ms;     /* 0: 1000. Without a leader's word for this long, to twice as long, others are asked */
    uint32_t message_bytes;   /* of entries in one message; 0: 1 MB. One entry always goes */
    uint32_t inflight_max;    /* entries sent to a member before he answers; 0: 65536 */
    uint64_t inflight_bytes;  /* 0: 16 MB */
    uint64_t uncommitted_max; /* bytes; 0: 64 MB */
    bool lease;
    uint64_t boot;        /* above 1, another one after each loss of power; 0: nothing counts before it is flushed */
    uint32_t patience_ms; /* of who recovers and hears no leader; 0: ten times election_ms or promise_ms, if longer */
    uint64_t seed;        /* of election timeouts */
} fc_raft_options;

typedef enum fc_raft_message_kind {
    FC_RAFT_PRE_VOTE = 1,
    FC_RAFT_PRE_VOTE_ANSWER,
    FC_RAFT_VOTE,
    FC_RAFT_VOTE_ANSWER,
    FC_RAFT_APPEND,
    FC_RAFT_APPEND_ANSWER,
    FC_RAFT_HEARTBEAT,
    FC_RAFT_HEARTBEAT_ANSWER,
    FC_RAFT_SNAPSHOT, /* the owner's affair: what `to` lacks has been given up; send him all up to `index` */
    FC_RAFT_CAMPAIGN, /* be the leader */
    FC_RAFT_FORGET,   /* what you take for decided at index, of log_term, is not */
} fc_raft_message_kind;

typedef struct fc_raft_message {
    uint64_t to, from, term;
    /* The entry before the first, the last matching entry, or the candidate's last entry (also in vote responses).
     * In HEARTBEAT and HEARTBEAT_ANSWER, index is the requested and the granted promise_ms. Older versions send 0. */
    uint64_t index, log_term;
    /* APPEND_ANSWER, refused: the last that may agree, and its term in log_term; above index: that is decided here.
     * HEARTBEAT, CAMPAIGN: how many losses of yours I know of; refused: you lack some that you may have forgotten. */
    uint64_t hint;
    uint64_t commit, round; /* APPEND_ANSWER: commit is the number of losses. HEARTBEAT of round 0: no answer */
    fc_slice entries;       /* as they came; outgoing ones are in the log: `count` behind index */
    uint32_t count;
    uint8_t kind;
    bool refused;
    bool forced;    /* VOTE: the leader himself wants it */
    bool unflushed; /* APPEND_ANSWER: his system has it, his disk perhaps not */
} fc_raft_message;

typedef enum fc_raft_role { FC_RAFT_FOLLOWS, FC_RAFT_ASKS, FC_RAFT_CANDIDATE, FC_RAFT_LEADS } fc_raft_role;

typedef struct fc_raft_status {
    uint64_t id, term, leader; /* 0: none known */
    uint64_t commit, last, base;
    uint64_t durable; /* what this member has saved: effects that outlive the process must not be of more */
    fc_raft_role role;
    bool recovers;
} fc_raft_status;

/* What a leader knows of another member. */
typedef struct fc_raft_peer {
    uint64_t id, match, next;
    uint64_t silent_ms;
    bool needs_snapshot;
} fc_raft_peer;

typedef struct fc_raft fc_raft;

/* --- life --------------------------------------------------------------------------------------------------------- */

/* state: as saved last; for a member of a new group all 0 but the members, the same for each. A member who joins has no
 * members: he learns them. NULL: no memory. */
fc_raft *fc_raft_new(const fc_raft_options *options, const fc_raft_state *state, uint64_t now_ms);
/* The saved entries behind state.base, one after the other, before anything else. */
int fc_raft_load(fc_raft *r, const fc_raft_entry *entry);
void fc_raft_free(fc_raft *r);

void fc_raft_tick(fc_raft *r, uint64_t now_ms);
/* 0 or FC_RAFT_ENOMEM, after which it is as if the message had been lost. */
int fc_raft_step(fc_raft *r, uint64_t now_ms, const fc_raft_message *m);
void fc_raft_flush(fc_raft *r);
fc_raft_status fc_raft_status_of(const fc_raft *r);

/* --- what clients want -------------------------------------------------------------------------------------------- */

/* The entry's index, or an error. It is committed when the commit index has reached it and its term is still the one
 * it was proposed in; when another leader overwrites it, it never is. */
int64_t fc_raft_propose(fc_raft *r, const char *p, size_t n, bool unflushed);

typedef struct fc_raft_ticket {
    uint64_t term, round, index;
} fc_raft_ticket;

/* For reads that arrived before this call. 0 or FC_RAFT_ENOTLEADER. */
int fc_raft_read(fc_raft *r, fc_raft_ticket *ticket);
/* 1: what has been applied up to ticket->index holds every write that was answered before the read; 0: not yet known;
 * FC_RAFT_ENOTLEADER: never, ask again elsewhere. */
int fc_raft_readable(const fc_raft *r, const fc_raft_ticket *ticket);
/* The same at once, by the lease. False: it does not hold now. */
bool fc_raft_has_lease(const fc_raft *r, uint64_t now_ms);

/* --- members ------------------------------------------------------------------------------------------------------ */

/* Voters and learners from now on. 0 or an error; done when fc_raft_members_of has no OLD_VOTER and is committed. */
int fc_raft_change(fc_raft *r, const fc_raft_members *wanted);
const fc_raft_members *fc_raft_members_of(const fc_raft *r);
/* Hand over to a voter. 0 or an error; given up after election_ms. Nothing is proposed meanwhile, and he is told to
 * lead once all that was is committed: who applies that before he sends the turn's messages leaves nobody in doubt. */
int fc_raft_transfer(fc_raft *r, uint64_t to);
/* False: we do not lead, or he is no member. */
bool fc_raft_peer_of(const fc_raft *r, uint64_t id, fc_raft_peer *peer);
/* The connection to him broke: what was sent may be lost. */
void fc_raft_unreachable(fc_raft *r, uint64_t id);

/* An entry's text. -1: no room, or not this. */
int fc_raft_members_write(const fc_raft_members *members, char *p, size_t room);
int fc_raft_members_read(fc_raft_members *members, const char *p, size_t n);

/* --- messages ----------------------------------------------------------------------------------------------------- */

/* The next one that may leave, or NULL; valid until the next call of any function here. */
const fc_raft_message *fc_raft_outgoing(fc_raft *r);
/* Adds its bytes to `out`. Right after fc_raft_outgoing. 0 or FC_RAFT_ENOMEM. */
int fc_raft_message_write(const fc_raft *r, const fc_raft_message *m, fc_grow *out);
/* entries point into p. 0 or FC_RAFT_EFORMAT: then the whole connection is not to be trusted. */
int fc_raft_message_read(fc_raft_message *m, const char *p, size_t n);

/* --- disk --------------------------------------------------------------------------------------------------------- */

typedef struct fc_raft_save {
    uint64_t number;
    fc_raft_state state;
    /* The saved log is this from `first` on; what stood there before is gone. */
    uint64_t first;
    uint64_t last; /* first - 1: no entries */
    bool waits;    /* somebody waits for the disk. Else it can be flushed with the next, or some time later */
} fc_raft_save;

/* What has changed since the last call. False: nothing, or FC_RAFT_SAVES are under way. Saves are to be written in
 * order; a later one may be given to the disk before an earlier one is done. */
bool fc_raft_to_save(fc_raft *r, fc_raft_save *save);
/* The system has this one and all before it: they survive the process. Need not be told of those that are waited for.
 */
void fc_raft_written(fc_raft *r, uint64_t number);
/* This one and all before it are on the disk. */
void fc_raft_saved(fc_raft *r, uint64_t number);
/* Before an orderly end: the next save says that all is on the disk, so no loss of power is to be feared. */
void fc_raft_settle(fc_raft *r);
/* REQUIRES: base < index <= last. */
fc_raft_entry fc_raft_entry_at(const fc_raft *r, uint64_t index);
/* Give up entries up to index, whose effects the owner has saved. REQUIRES: index <= commit. */
void fc_raft_compact(fc_raft *r, uint64_t index);

/* Where a copy of what entries up to index did belongs: for who gets it. REQUIRES: base <= index <= last. */
void fc_raft_place(const fc_raft *r, uint64_t index, uint64_t *term, fc_raft_members *members);
/* The owner has received, for a SNAPSHOT, all that entries up to index did. Is it of use? Asked before it is put in
 * place of what he has. */
bool fc_raft_wants(const fc_raft *r, uint64_t index);
/* It is in place: the log begins behind it. The owner saves both together, or neither. */
int fc_raft_restore(fc_raft *r, uint64_t index, uint64_t term, const fc_raft_members *members);
/* Leader: sending it to him has ended, and he has all up to index; 0: he has not. */
void fc_raft_snapshot_done(fc_raft *r, uint64_t id, uint64_t index);

#endif
