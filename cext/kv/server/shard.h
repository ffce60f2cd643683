/* shard.h - keys that are decided about together: a keyspace, the log that its writes come from, and copies of it.
 *
 * A node that stands alone has one shard with all keys. One of several has one for each group it is a member of: group
 * 0 keeps the cluster's document, the others keep the keys of a range of slots. */
#ifndef FC_KV_SERVER_SHARD_H
#define FC_KV_SERVER_SHARD_H

#include "batch.h"
#include "fc/kv/kvserver.h"
#include "fc/raft/raft_host.h"
#include "fc/storage/wal.h"
#include "kv/snapshot/format.h"

#define KV_RECORD 1 /* type of our entries in fc/storage/wal.h */

/* --- log.c -------------------------------------------------------------------------------------------------------- */

/* Where writes get their order and are kept. Entries are decided in the order they were proposed. */
typedef struct kv_log kv_log;
enum {
    PROPOSE_URGENT = FC_RAFT_URGENT,      /* it only makes room */
    PROPOSE_UNFLUSHED = FC_RAFT_UNFLUSHED /* counts before it is on disks */
};
typedef struct kv_log_ops {
    /* 0 and its position: shard_decided or shard_lost follows, never from inside. how: of PROPOSE_*. Errors: -ENOSPC,
     * -EMSGSIZE this one was not taken, others may be; -EAGAIN ask again later; -EREMOTE another node takes them; any
     * other is for good. */
    int (*propose)(kv_log *l, fc_slice entry, uint32_t how, uint64_t *position);
    /* Does what has been decided here hold all that anybody was told? 0: shard_confirmed says so, with this round.
     * -EREMOTE, -ENOMEM. NULL: it always does. */
    int (*confirm)(kv_log *l, uint64_t *round);
    void (*settle)(kv_log *l, uint64_t position); /* somebody waits for this one: it is to be decided soon */
    void (*forget)(kv_log *l, uint64_t position); /* a copy has everything up to there */
    int (*finish)(kv_log *l);                     /* all that was proposed is decided when it returns; 0 or an error */
    void (*free)(kv_log *l);
} kv_log_ops;
struct kv_log {
    const kv_log_ops *ops;
};

/* fc/storage/wal.h as a log: decided is what is on this disk. */
kv_log *log_of_wal(shard *sh, fc_wal *wal);

/* --- copy.c, copy_load.c ------------------------------------------------------------------------------------------ */

typedef struct copying copying;

/* A shard for each that the folder has copies of, the newest loaded. 0 or an error. */
int copies_load(server *s, fc_kv_trouble *trouble);
/* One file into an empty keyspace. In any thread. */
int copies_load_file(fc_disk *disk, const char *name, fc_keyspace *k, copy_head *head);
#define COPY_NAME 40u
/* Which copy of which shard. */
typedef struct copy_id {
    uint32_t number;
    uint64_t position;
} copy_id;
void copies_name(char name[COPY_NAME], copy_id id);
bool copies_read_name(const char *name, copy_id *id); /* false: it is no copy */
/* Those of this shard but this one; COPY_NONE: all of them. */
void copies_remove_but(fc_disk *disk, copy_id id);
#define COPY_NONE UINT64_MAX
/* What the shard has now is this copy's. */
void copies_follow(shard *sh, const copy_head *head);
/* Begin one, if there is none under way. */
void copies_begin(shard *sh);
/* Give up the one of this shard that is under way. */
void copies_abandon(shard *sh);
/* A whole one, at once. */
int copies_now(shard *sh);

/* --- replica.c ---------------------------------------------------------------------------------------------------- */

/* This node's part in a group. */
typedef struct replica {
    kv_log log;
    fc_raft_group *group;  /* NULL: it is not open */
    uint64_t leader;       /* 0: none known */
    uint64_t since_ms;     /* no leader is known */
    bool leads;            /* and has all that was decided under others: its clients are served */
    uint64_t rounds;       /* of questions whether it leads */
    uint64_t first_round;  /* after which it is sure */
    struct taking *taking; /* replica_copy.c */
} replica;

/* The host of all groups. */
int replicas_open(server *s, fc_kv_trouble *trouble);
/* 0 or an error of fc_raft_group_open. */
int replica_open(shard *sh, const fc_raft_members *founders);
/* From time to time. */
void replica_tick(shard *sh);
/* The host has stopped. */
void replica_end(shard *sh);
/* This node is no member any more. */
void replica_drop(shard *sh);
bool replica_is_electing(const shard *sh);

/* For fc_raft_group_ops. */
void *replica_copy_open(void *owner, fc_raft_copy *copy);
int64_t replica_copy_read(void *owner, void *reading, uint64_t offset, char *p, size_t n);
void replica_copy_close(void *owner, void *reading);
int replica_take_begin(void *owner, const fc_raft_copy *copy);
int replica_take(void *owner, uint64_t offset, const char *p, size_t n, bool last);
void replica_take_end(shard *sh);

/* --- checksum.c --------------------------------------------------------------------------------------------------- */

typedef struct replica_checksum {
    uint64_t proposed_index; /* Of this leader's last request. No later write may be applied before it. */
    uint64_t running_index;  /* 0: none is running. */
    uint64_t index, value;   /* The latest result. */
} replica_checksum;

/* Starts a checksum if the entry that was just applied requests one. */
void checksum_if_requested(shard *sh, const fc_raft_decided *e);
void checksum_abandon(shard *sh);

/* --- shard.c ------------------------------------------------------------------------------------------------------ */

struct shard {
    server *s;
    uint32_t number; /* of its group; 0 as well for a node that stands alone */
    fc_keyspace *keyspace;
    kv_log *log; /* NULL: a write is decided by being asked for */
    replica replica;
    replica_checksum checksum;
    int error; /* it cannot go on here */

    batch *gathering;                /* NULL: nothing */
    batch *queued;                   /* Older batches that take no more commands and wait for scripts to run. */
    batch *proposed, **proposed_end; /* in the log, and not decided yet */
    uint64_t last_proposed;
    uint64_t confirmed; /* round */
    fc_task propose;
    uint64_t effects_proposed_ns; /* when the last batch of script effects went to the log */
    uint32_t awaited;             /* While `linger` is armed, scripts wait until their batch has this many items. */
    fc_timer linger;

    uint64_t applied;       /* writes so far: their fc_call.index */
    uint64_t decided;       /* position of the last entry that the log has decided, and that was applied */
    uint64_t ahead;         /* of the last that was applied before that: if it is behind `decided`, it may be lost */
    bool astray;            /* one was; all there is here is being replaced */
    uint64_t decided_bytes; /* of entries so far */
    uint64_t written_ms;    /* when the last one was stamped */

    fc_kv_entry_id *skipped; /* Entries that all replicas have agreed to ignore. */
    uint32_t skipped_count;
    uint64_t watch_failures; /* Of replayed transactions. */
    uint64_t admitted_cost;  /* of the COSTLY commands that were admitted since the last entry was applied */

    bool copy_asked;
    copy_head copied;      /* the last one */
    uint64_t copied_bytes; /* value of `decided_bytes` then */
};

/* With an empty keyspace. NULL: no memory. */
shard *shard_new(server *s, uint32_t number);
/* In a thread of its own, if it can be: it may take long. REQUIRES: nothing waits in it. */
void shard_free(shard *sh);
/* An empty one; NULL: no memory. */
fc_keyspace *server_make_keyspace(server *s);
/* In place of the one there was, which is given back. */
void shard_use_keyspace(shard *sh, fc_keyspace *k);

/* Where commands of this turn gather. NULL: no memory. */
batch *shard_gathering(shard *sh);
/* What was gathered is to go to the log: at the end of the turn. */
void shard_propose_soon(shard *sh);
/* Now; without a log it is done. */
void shard_propose(shard *sh);
/* The scripts of the first queued batch have run up to `next_item`, and `output` takes the place of those items. */
void shard_scripts_ran(shard *sh, batch *output, uint32_t next_item);
/* Refuses all commands that are not in the log yet, and cancels running scripts. why: as for batch_refuse. */
void shard_refuse_waiting(shard *sh, const char *why);
/* All entries up to a position are decided. */
void shard_decided(shard *sh, uint64_t position);
/* Reads up to this round of kv_log_ops.confirm may be answered. */
void shard_confirmed(shard *sh, uint64_t round);
/* Nobody knows what becomes of the entries that wait; `why` says so. Nothing else was done. */
void shard_lost(shard *sh, const char *why);
bool shard_skips(const shard *sh, uint64_t index, uint64_t term);
/* Calls batch_replay, and names the entry in settings.progress meanwhile. */
int shard_replay(shard *sh, uint64_t position, uint64_t term, fc_slice entry);
/* It has to do with clients. */
static inline bool shard_is_busy(const shard *sh)
{
    return sh->proposed || sh->queued || batch_has_work(sh->gathering);
}
/* Has it applied only what is decided? */
static inline bool shard_is_settled(const shard *sh) { return sh->ahead <= sh->decided; }
/* The index of the last applied entry. A write at the level `local` is applied before it is committed. */
static inline uint64_t shard_visible_index(const shard *sh) { return shard_is_settled(sh) ? sh->decided : sh->ahead; }

#endif
