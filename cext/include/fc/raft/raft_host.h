/* fc/raft/raft_host.h - what members of many groups (fc/raft/raft.h) share in one process: a log with one sync for all,
 * one connection to each other node, and the time.
 *
 *     fc_raft_host *h;
 *     int error = fc_raft_host_open(disk, &options, &h);     reads what the log has, in any thread
 *     fc_raft_host_start(h, loop);
 *     fc_raft_host_listen(h, fd);                            others come here
 *     fc_raft_host_peer(h, id, &addr);                       and are to be found there
 *     error = fc_raft_group_open(h, number, &group_options, &g);
 *     fc_raft_group_propose(g, text, n, 0, &position);       ops->decided follows, everywhere
 *     ...
 *     fc_raft_host_stop(h);                                  what was promised is on the disk
 *     fc_raft_host_free(h);                                  once the loop has run again
 *
 * What all groups want in a turn of the loop is done at its end: entries go to the others and into the log together, so
 * a thousand writes cost each node one sync and one send.
 *
 * A copy is all that the entries up to some place did; the owner makes one now and then, puts it on the disk, and says
 * so (fc_raft_group_copied): then the log before it can go. A member who lacks what has gone gets the copy.
 *
 * A proposal counts when most nodes have it on their disks; with FC_RAFT_UNFLUSHED when most have it. That survives the
 * death of every process and the loss of power of a minority of machines (fc/raft/raft.h: of a majority, if one of the
 * others has it and is back within ten elections). An owner may also carry out what he proposes before it is decided:
 * if he loses the lead before it is, he calls fc_raft_group_astray.
 *
 * Nodes know each other by a secret that both prove to have, each for a fresh number of the other's (handshake.c). That
 * keeps strangers out, not somebody who sits on the wire: against him there is TLS.
 *
 * Invariants
 *  1. Nothing is answered to another node that the log does not hold.
 *  2. A write or sync that has failed is never tried again: groups that lead here hand over, then all of them are
 *     silent, and ops->failed says so.
 *  3. Callbacks come from the loop, never from inside a function called here, but for fc_raft_host_stop.
 *  4. What waits for a peer is bounded (queue_bytes); what does not fit is dropped, and raft says it again.
 *
 * Thread safety: all of it belongs to the loop's thread.
 */
#ifndef FC_RAFT_RAFT_HOST_H
#define FC_RAFT_RAFT_HOST_H

#include "fc/base/addr.h"
#include "fc/net/conn.h"
#include "fc/net/loop.h"
#include "fc/raft/raft.h"
#include "fc/storage/wal.h"

#define FC_RAFT_SECRET_MAX 512u
#define FC_RAFT_CLUSTER_ID 16u /* bytes */

typedef struct fc_raft_host fc_raft_host;
typedef struct fc_raft_group fc_raft_group;

typedef struct fc_raft_host_options {
    uint64_t id;                               /* of this node: not 0, for as long as its disk lives */
    char secret[FC_RAFT_SECRET_MAX];           /* ends with a null byte; whoever has it is a node */
    char alternate_secret[FC_RAFT_SECRET_MAX]; /* Unless it is empty, peers may prove this one instead. */
    uint32_t heartbeat_ms;                     /* 0: 100 */
    uint32_t election_ms;                      /* 0: 1000 */
    uint32_t stall_ms;       /* a leader who waits for his disk for so long hands over, if others do not; 0: 250 */
    bool lease;              /* fc_raft_group_lease; trusts the others' clocks */
    uint64_t boot;           /* above 1, another one after each loss of power; 0: what Linux says */
    uint32_t peers_max;      /* 0: 128 */
    uint64_t queue_bytes;    /* that wait for one peer, in the loop's buffers; 0: 32 MB */
    uint64_t kept_bytes;     /* of entries behind a copy, for members who lag a little; 0: 1 MB for each group */
    uint64_t copy_bytes_max; /* of copies to one peer in a second; 0: 128 MB */
    fc_wal_options log;      /* all 0: the usual ones; its longest record, the same everywhere, bounds an entry */
    /* Under connections to other nodes, and from them (fc/net/tls.h); NULL: nothing is. */
    fc_securer *outgoing, *incoming;
    /* What fc_raft_host_tell said at node `from`; text is good until it returns. May be NULL. */
    void (*told)(void *owner, uint64_t from, fc_slice text);
    void *owner;
} fc_raft_host_options;

/* Which entries a copy has the effects of. The owner keeps it with the copy. */
typedef struct fc_raft_copy {
    uint64_t index, term;
    fc_raft_members members;
} fc_raft_copy;

#define FC_RAFT_COPY_TEXT 320u

/* As bytes: how many, at most FC_RAFT_COPY_TEXT. */
size_t fc_raft_copy_write(const fc_raft_copy *copy, char *p);
/* All n bytes: 0, or -1: not this. */
int fc_raft_copy_read(fc_raft_copy *copy, const char *p, size_t n);

typedef struct fc_raft_decided {
    uint64_t index, term;
    fc_slice entry; /* good until the callback ends */
    bool ours;      /* the oldest proposal of this group that has not been decided yet */
} fc_raft_decided;

typedef struct fc_raft_group_ops {
    /* Each entry that was proposed, in order, once; after a start from the copy on. */
    void (*decided)(void *owner, const fc_raft_decided *entry);
    /* Another leader, or none (0). If this node led until now, nobody knows what becomes of proposals that have not
     * been decided: they may come as those of others do, or never. */
    void (*led_by)(void *owner, uint64_t leader);
    /* The log has failed, and the group with it: a negative errno or one of fc/storage/wal.h. */
    void (*failed)(void *owner, int error);
    /* The log is long because of this group, or somebody needs a copy and there is none: make one. May be NULL. */
    void (*copy_wanted)(void *owner);

    /* For others: the newest copy and its place. NULL: none now; asked again a little later. */
    void *(*copy_open)(void *owner, fc_raft_copy *copy);
    /* Bytes from there on: how many, 0 at the end, -EAGAIN not yet, or an error. A copy of the same index reads the
     * same when it is opened again. */
    int64_t (*copy_read)(void *owner, void *reading, uint64_t offset, char *p, size_t n);
    void (*copy_close)(void *owner, void *reading);

    /* From others, or his own (fc_raft_group_astray): one begins; of one that was under way nothing more comes. 0, or
     * an error: not this one, not now. Without a byte it is that of a new group: nothing. */
    int (*take_begin)(void *owner, const fc_raft_copy *copy);
    /* Its next piece; `last`: there are no more, and when the copy is on the disk and ready to be used the owner calls
     * fc_raft_group_restore, from here or later. Bytes that wait for fc_raft_group_taken are bounded. 0 or an error. */
    int (*take)(void *owner, uint64_t offset, const char *p, size_t n, bool last);
} fc_raft_group_ops;

typedef struct fc_raft_group_options {
    const fc_raft_group_ops *ops;
    void *owner;
    fc_raft_members members; /* of a new group, the same for each; none: who joins one learns them */
    fc_raft_copy copy;       /* that the owner starts from; index 0: none */
    int64_t event_group;     /* The group's number in log events (fc/base/event.h). */
} fc_raft_group_options;

/* --- the host ----------------------------------------------------------------------------------------------------- */

/* 0 or an error of fc/storage/wal.h. */
int fc_raft_host_open(fc_disk *disk, const fc_raft_host_options *options, fc_raft_host **out);
/* 0 or -errno. */
int fc_raft_host_start(fc_raft_host *h, fc_loop *loop);
/* Takes connections from a listening socket, which stays the caller's. 0 or -errno. */
int fc_raft_host_listen(fc_raft_host *h, int fd);
/* Set the cluster ID, which is all zeros at first. Nodes connect only if their IDs are equal. A change closes all
 * connections. */
void fc_raft_host_set_cluster_id(fc_raft_host *h, const char id[FC_RAFT_CLUSTER_ID]);
/* Where a node is; again when it has moved. 0, -EINVAL: it is this one, -ENOMEM, or -ENOSPC: peers_max. */
int fc_raft_host_peer(fc_raft_host *h, uint64_t id, const fc_addr *addr);
/* He is no node any more: his connection is closed. He may come back by himself while he has the secret. */
void fc_raft_host_drop_peer(fc_raft_host *h, uint64_t id);
/* Says to a node, or to all of them (0), what is no group's affair: options.told hears it there. Who is not connected,
 * or has not read what waits for him, never does. In order. */
void fc_raft_host_tell(fc_raft_host *h, uint64_t to, fc_slice text);
/* Begins to hand over what it leads. For who is about to stop; fc_raft_host_leads says how much is left. Groups take no
 * proposals meanwhile (FC_RAFT_EBUSY), and what they had taken is decided here before another leads. */
void fc_raft_host_retire(fc_raft_host *h);
uint32_t fc_raft_host_leads(const fc_raft_host *h);
/* Closes everything; ops->decided may still come from inside. What is undecided then, nobody knows. 0 or the log's
 * error. */
int fc_raft_host_stop(fc_raft_host *h);
/* REQUIRES: fc_raft_host_stop, and a whole turn of the loop since. */
void fc_raft_host_free(fc_raft_host *h);

typedef struct fc_raft_host_stats {
    uint32_t groups, leads, peers, connected;
    uint64_t messages_in, messages_out, dropped; /* of raft */
    uint64_t frames_out, bytes_in, bytes_out;
    uint64_t refused; /* connections that did not prove who they are, or said what makes no sense */
    uint64_t saves, log_bytes, syncs, sync_ns;
    uint64_t waits_ms; /* for the disk, since when */
    int error;         /* of the log, for good */
    bool full;         /* the disk: only urgent proposals are taken */
} fc_raft_host_stats;

fc_raft_host_stats fc_raft_host_stats_of(const fc_raft_host *h);
void fc_raft_host_log_report(const fc_raft_host *h, fc_wal_report *out);

typedef struct fc_raft_peer_status {
    uint64_t id;
    fc_addr addr;
    bool connected;
    uint64_t since_ms;        /* connected or not, for so long */
    uint64_t waiting;         /* bytes for him */
    uint64_t copying, copied; /* group that he is being sent a copy of, 0: none; bytes of it that he has */
    const char *trouble;      /* why he is not connected, for people; NULL: not known */
} fc_raft_peer_status;

/* The one with the next higher id. False: there is none. */
bool fc_raft_host_next_peer(const fc_raft_host *h, uint64_t after, fc_raft_peer_status *status);

/* --- groups ------------------------------------------------------------------------------------------------------- */

/* The next higher number of a group that the log knows, open or not; 0: none. */
uint64_t fc_raft_host_next_group(const fc_raft_host *h, uint64_t after);
/* number: not 0. 0, -ENOMEM, -EEXIST, or -EINVAL: the log begins behind the copy. */
int fc_raft_group_open(fc_raft_host *h, uint64_t number, const fc_raft_group_options *options, fc_raft_group **out);
/* The group, open or not, is not here any more, and the log forgets it. Reads end, and copies that others get.
 * The call waits up to `stall_ms` for the disk, because the owner deletes the snapshot next and the group's records are
 * unusable without it. If the log still has the group after a crash, the owner must repeat the call.
 * REQUIRES: this node has no say in it: if it had one later, it would not know whom it has voted for. */
void fc_raft_host_forget(fc_raft_host *h, uint64_t number);

enum {
    FC_RAFT_URGENT = 1,    /* also when the disk is full */
    FC_RAFT_UNFLUSHED = 2, /* need not be on the disks to be decided; they follow (log.lazy_ms) */
};

/* how: of the above. 0 and the entry's index; or an error of fc/raft/raft.h, -ENOSPC: the disk is full and it is not
 * urgent, -EMSGSIZE. */
int fc_raft_group_propose(fc_raft_group *g, const char *p, size_t n, uint32_t how, uint64_t *index);

typedef struct fc_raft_reading { /* embedded in who reads; ours until `done`, which always comes */
    struct fc_raft_reading *next;
    fc_raft_ticket ticket;
    /* 0: what has been decided holds all that anybody was told before the read began. Else an error: ask elsewhere. */
    void (*done)(struct fc_raft_reading *reading, int error);
} fc_raft_reading;

/* 0 or FC_RAFT_ENOTLEADER. */
int fc_raft_group_read(fc_raft_group *g, fc_raft_reading *reading);
/* The same at once. False: use fc_raft_group_read. */
bool fc_raft_group_lease(const fc_raft_group *g);

/* As in fc/raft/raft.h. Who lacks something that has been decided is not to lead now: FC_RAFT_EBUSY. */
int fc_raft_group_change(fc_raft_group *g, const fc_raft_members *wanted);
int fc_raft_group_transfer(fc_raft_group *g, uint64_t to);
bool fc_raft_group_peer_of(const fc_raft_group *g, uint64_t id, fc_raft_peer *peer);
const fc_raft_members *fc_raft_group_members(const fc_raft_group *g);

typedef struct fc_raft_group_status {
    fc_raft_status raft;
    uint64_t decided; /* index of the last entry the owner has got */
    bool changing;    /* a change of members is under way */
} fc_raft_group_status;

fc_raft_group_status fc_raft_group_status_of(const fc_raft_group *g);

/* What the owner has may contain what never was decided. He gets his own newest copy as if it came from another node
 * (ops->take_begin), or an empty one if he never made any, and after fc_raft_group_restore all that was decided since.
 * Until then nothing is decided here and no read is answered. Votes are not touched, as the log is what it was; a group
 * of one goes on in the same way. REQUIRES: copies are made of decided state alone, also those that others get: none is
 * begun while something is carried out that is not decided. After a start there is nothing to do: it begins with the
 * copy. */
void fc_raft_group_astray(fc_raft_group *g);

/* While a group is paused, ops->decided is not called. Replication and elections continue. */
void fc_raft_group_pause(fc_raft_group *g, bool paused);
/* Ignore a member's messages and snapshots until the group is closed, as if it were down. Returns 0, or -ENOSPC after
 * FC_RAFT_MEMBERS calls. */
int fc_raft_group_exclude(fc_raft_group *g, uint64_t id);

/* Where a copy belongs that is made now: after all that the owner has got. index 0: none can be made, as what he has is
 * about to be replaced. */
fc_raft_copy fc_raft_group_place(const fc_raft_group *g);
/* It is on the disk: entries up to there are needed no more. */
void fc_raft_group_copied(fc_raft_group *g, const fc_raft_copy *copy);
/* The owner has dealt with so many bytes of the copy he takes: more may come. */
void fc_raft_group_taken(fc_raft_group *g, uint64_t offset);
/* A copy he took is whole and on the disk. 0: it counts from now on, in place of all he had; else he forgets it: what
 * he has is newer, or another is on its way. */
int fc_raft_group_restore(fc_raft_group *g, const fc_raft_copy *copy);
/* He cannot use the copy he takes: it is offered again later. Every copy that is taken ends by one of the two. */
void fc_raft_group_refuse(fc_raft_group *g);
/* copy_read has more than when it said -EAGAIN. */
void fc_raft_group_copy_ready(fc_raft_group *g);

/* --- reading a log without a host, for repair --------------------------------------------------------------------- */

typedef struct fc_raft_journal fc_raft_journal;

typedef struct fc_raft_span {
    uint64_t first, count; /* The entries that the log holds. */
    bool has_gap;          /* Entries between the snapshot and `first` are missing. */
} fc_raft_span;

/* NULL: out of memory. */
fc_raft_journal *fc_raft_journal_new(void);
void fc_raft_journal_free(fc_raft_journal *j);
/* Adds the next record of the write-ahead log. 0, -ENOMEM or FC_WAL_EFORMAT. */
int fc_raft_journal_add(fc_raft_journal *j, const fc_wal_record *record);
bool fc_raft_journal_has(const fc_raft_journal *j, uint64_t number);
/* Discards entries that conflict with a snapshot, as fc_raft_group_open does. Term 0: it is unknown. */
fc_raft_span fc_raft_journal_follow(fc_raft_journal *j, uint64_t number, uint64_t index, uint64_t term);
/* REQUIRES: the index is in the group's span. */
fc_raft_entry fc_raft_journal_entry(const fc_raft_journal *j, uint64_t number, uint64_t index);

#endif
