/* fc/kv/kvserver.h - a keyspace (fc/kv/keyspace.h) that Redis clients can talk to, and that survives its process.
 *
 * Requests of a connection are carried out in order. What only reads is answered at once from memory. What writes is
 * put into an entry of a log together with all other writes of the loop's turn; it is applied, and answered, when the
 * entry is as safe as was asked for. So nothing that anybody has seen can be lost, and no read waits for a disk because
 * of others.
 *
 *     fc_kvserver *s;
 *     int error = fc_kvserver_open(disk, &settings, &trouble, &s);   loads what is there
 *     fc_kvserver_start(s, loop);
 *     fc_kvserver_listen(s, fd, NULL);
 *     ...
 *     fc_kvserver_stop(s);                                           everything answered is on the disk
 *     fc_kvserver_free(s);                                           once the loop has run again
 *
 * With `id` this node is one of several (fc/raft/raft_host.h). Their keys belong to groups by slots, as in Redis
 * Cluster, and a group is kept by some of the nodes. One of them leads it, takes its writes, and answers one when most
 * of them have it on their disks; the others send clients to him. Besides the above it takes
 *
 *     fc_kvserver_listen_peers(s, fd);                               other nodes come here
 *     fc_kvserver_peer(s, id, &addr);                                and are to be found there
 *     fc_kvserver_open_group(s, number, founders, count);            this node keeps a copy of a group
 *     fc_kvserver_place(s, places, count);                           and that is where all groups are
 *
 * Who keeps what is decided by the cluster's management (src/apps/fastcore_services/kv/cluster), which has a document
 * that says so. Group 0 has no slots: it keeps that document, under the key FC_KV_DOCUMENT.
 *
 * Keys under some prefixes can always be written, at any node (fc/kv/available.h). They are in no group.
 *
 * On the disk: `node`, who this is; `available`, a folder for such keys; the log's segments (fc/storage/wal.h);
 * `<group>-<position>.copy`, all that the log had decided for it up to there. A copy is made in pieces between
 * requests, and the log before it is cut.
 *
 * Thread safety: all of it belongs to the loop's thread.
 */
#ifndef FC_KV_KVSERVER_H
#define FC_KV_KVSERVER_H

#include "fc/base/addr.h"
#include "fc/kv/available.h"
#include "fc/kv/keyspace.h"
#include "fc/net/conn.h"
#include "fc/net/loop.h"
#include "fc/raft/raft.h"
#include "fc/storage/disk.h"
#include "fc/storage/wal.h"

typedef struct fc_kvserver fc_kvserver;

/* When a write is answered. Each connection may choose among the first three. Among several nodes a linearizable read
 * waits for what it has seen of others' writes; a node that stands alone shows them at once. */
typedef enum fc_kv_write {
    FC_KV_FLUSHED, /* it is on the disk; among several nodes on those of most that keep the key */
    FC_KV_QUORUM, /* most of them have it, and flush it within a second: it survives their processes, not their power */
    FC_KV_LOCAL,  /* the one who leads has it. If he dies before the others have heard of it, it is lost */
    FC_KV_MEMORY, /* of a node that stands alone: there is no log, and a crash loses what came after the last copy */
} fc_kv_write;

/* Among several nodes: what a read may tell. */
typedef enum fc_kv_read {
    FC_KV_LINEARIZABLE, /* all that anybody was told before. The leader asks the others whether he still leads */
    FC_KV_LEASE,        /* the same, if clocks run alike: the leader trusts for a while that he leads */
    FC_KV_SESSION,      /* all that this connection was told. Any node that has it answers */
    FC_KV_ANY,          /* what the node has, which may be of the past */
} fc_kv_read;

/* For keys that begin so, unless the connection has said what it wants. */
typedef struct fc_kv_rule {
    const char *prefix;
    int8_t read, write; /* negative: as for other keys */
} fc_kv_rule;

#define FC_KV_PASSWORD_MAX 512u
#define FC_KV_GROUPS_MAX 1024u
#define FC_KV_HOLDERS_MAX FC_RAFT_MEMBERS
#define FC_KV_DOCUMENT "cluster"
#define FC_KV_HOST_MAX 256u

/* For the cluster's management. Called from the loop. */
typedef struct fc_kv_ops {
    void (*told)(void *owner, uint64_t from, fc_slice text); /* fc_kvserver_tell, at another node */
    void (*document)(void *owner);                           /* group 0 has something new here */
} fc_kv_ops;

/* Identifies a log entry. For a standalone node, group and term are 0. */
typedef struct fc_kv_entry_id {
    uint64_t group, position, term;
} fc_kv_entry_id;

typedef struct fc_kv_settings {
    fc_kv_write write;
    uint32_t clients_max;    /* those beyond it are told so, and closed */
    uint32_t request_bytes;  /* of one request, and of one transaction */
    uint64_t output_bytes;   /* that wait for a client who does not read; beyond it he is closed */
    uint64_t memory_bytes;   /* of keys and values; beyond it what may need more is refused; 0: any */
    uint32_t auth_ms;        /* a client that has not authenticated within this time is closed; 0: never */
    uint32_t idle_ms;        /* clients of whom nothing is heard for so long are closed; 0: never */
    uint64_t segment_bytes;  /* the log takes room in such pieces, or larger ones if a request may need them; a quarter
                              * of one may wait for the disk */
    uint64_t copy_log_bytes; /* a copy is made when the log has grown by so much, and by as much as the last copy had */
    uint32_t copy_every_ms;  /* FC_KV_MEMORY: after so long, if anything has changed */
    uint32_t slow_us;        /* commands that took longer are kept for SLOWLOG */
    uint32_t slow_kept;
    bool scripting_disabled;
    uint32_t script_busy_ms;      /* Clients receive BUSY once a script has run this long. 0: they keep waiting. */
    uint64_t script_memory_bytes; /* Limits a script's Lua heap and, separately, the data that it adds. 0: no limit. */
    /* Holds the entry that is being replayed, and zeros otherwise. In shared memory it outlives a crash. May be NULL.
     */
    volatile fc_kv_entry_id *progress;
    uint16_t port;                     /* that clients are told to come to */
    char host[FC_KV_HOST_MAX];         /* the same; empty: the one they have come to */
    char password[FC_KV_PASSWORD_MAX]; /* ends with a null byte; empty: none */

    fc_available_space spaces[FC_AVAILABLE_SPACES];
    uint32_t spaces_count;

    uint64_t id;                     /* of this node among several, for as long as its folder lives; 0: alone */
    char secret[FC_KV_PASSWORD_MAX]; /* that they share */
    char alternate_secret[FC_KV_PASSWORD_MAX]; /* Also accepted from other nodes, unless it is empty. */
    fc_securer *outgoing, *incoming;           /* under connections to other nodes, and from them; NULL: nothing is */
    uint32_t linger_ms;                        /* of the log (fc/storage/wal.h) */
    uint32_t stall_ms;                         /* a leader whose disk takes so long hands over (fc/raft/raft_host.h) */
    uint32_t election_ms; /* without a word of a group's leader for so long, others stand for election */
    fc_kv_read read;
    const fc_kv_rule *rules; /* the first that fits counts; they stay the caller's */
    uint32_t rules_count;
    const fc_kv_ops *ops; /* of several nodes */
    void *owner;
} fc_kv_settings;

typedef struct fc_kv_stats {
    uint64_t connections, refused, too_slow, timed_out, commands, errors, entries, bytes_in, bytes_out;
    uint64_t published, copies, copy_bytes, last_copy_ms; /* since 1970 */
    uint32_t clients, blocked, subscribers;
    fc_keyspace_stats keyspace;
    uint64_t log_bytes, syncs, sync_ns;
    uint64_t waiting;       /* bytes of requests that wait for the log */
    uint64_t peers_waiting; /* bytes for other nodes that have not been sent */
    uint64_t http_requests; /* connections closed because they sent HTTP to the RESP port */
    uint64_t clock_jumps;   /* times that the clock jumped, or was found behind the log */
    int64_t clock_jump_ms;  /* the last such jump, negative if backwards; 0 if there was none in the last hour */
    int64_t clock_error_ms; /* how far the system clock is ahead of the cluster's time while that is used instead */
    uint64_t slow;          /* commands that SLOWLOG has been told of */
    int error;              /* writes are refused because of it: -errno, or one of fc/storage/wal.h */
    int copy_error;         /* of the last copy: -errno; the log grows until one succeeds */
    uint32_t groups, leads; /* of slots: that this node keeps, and leads */
    uint32_t leaderless;    /* of all groups: nobody is known to lead them */
    uint32_t connected;     /* other nodes */
    uint64_t copies_taken;  /* from them */
    bool full;              /* the disk: only what makes room is taken, now or soon */
    bool ready;             /* commands about any key are answered here, or it is known where */
    fc_available_stats available;
} fc_kv_stats;

/* What is wrong with the folder, for people. */
typedef struct fc_kv_trouble {
    char text[256];
} fc_kv_trouble;

/* For a process that is there for a server, before it has threads: all of them share one heap of malloc's. */
void fc_kvserver_use_one_heap(void);
/* Loads the newest copy and what the log has after it, in any thread. 0, or an error with its text. */
int fc_kvserver_open(fc_disk *disk, const fc_kv_settings *settings, fc_kv_trouble *trouble, fc_kvserver **out);
/* From now on it belongs to the loop's thread. 0 or -errno. */
int fc_kvserver_start(fc_kvserver *s, fc_loop *loop);
/* Takes connections from a listening socket, which stays the caller's. securer: puts TLS under them (fc/net/tls.h);
 * NULL: they speak plainly. 0 or -errno. */
int fc_kvserver_listen(fc_kvserver *s, int fd, fc_securer *securer);
/* The same for other nodes. */
int fc_kvserver_listen_peers(fc_kvserver *s, int fd);
/* Set the 16-byte cluster ID that other nodes must share; see fc_raft_host_set_cluster_id. */
void fc_kvserver_set_cluster_id(fc_kvserver *s, const char *id);
/* While this is set, clients' commands on keys are refused, because the node has the data of the wrong cluster. */
void fc_kvserver_set_wrong_cluster(fc_kvserver *s, bool wrong);
/* Return whether this node has a connection to the other node. */
bool fc_kvserver_is_connected(const fc_kvserver *s, uint64_t id);
/* Where another node is; again when it has moved. 0 or -errno. */
int fc_kvserver_peer(fc_kvserver *s, uint64_t id, const fc_addr *addr);
/* It is no node any more. */
void fc_kvserver_drop_peer(fc_kvserver *s, uint64_t id);
/* No more connections, and another node is to lead. */
void fc_kvserver_drain(fc_kvserver *s);
/* Is there nobody whose writes wait for the disk, and does another lead, if there is one who can? */
bool fc_kvserver_quiet(const fc_kvserver *s);
/* Closes everything, the log as well; without one, writes a copy. Blocks for that. 0 or an error. */
int fc_kvserver_stop(fc_kvserver *s);
/* REQUIRES: fc_kvserver_stop, and a whole turn of the loop since. */
void fc_kvserver_free(fc_kvserver *s);

/* --- for the cluster's management --------------------------------------------------------------------------------- */

/* Says something to its like at another node, or at all that are connected (0). It may be lost; it comes in order. */
void fc_kvserver_tell(fc_kvserver *s, uint64_t to, fc_slice text);

/* This node keeps a copy of a group from now on, what the folder has of it included. founders: all members of a new
 * group, the same for each; none: it exists, and its leader will say who else is in it. 0, -EEXIST: it is open,
 * -EINVAL: no such number or too many founders, -ENOMEM. */
int fc_kvserver_open_group(fc_kvserver *s, uint32_t number, const uint64_t *founders, uint32_t count);
/* Makes this replica ignore an entry. Call it before the group is opened, and on every replica. 0, -EINVAL or -ENOMEM.
 */
int fc_kvserver_skip_entry(fc_kvserver *s, fc_kv_entry_id entry);
/* Makes an open group ignore a member; see fc_raft_group_exclude. 0, -ENOENT or -ENOSPC. */
int fc_kvserver_exclude_member(fc_kvserver *s, uint32_t number, uint64_t id);
/* Not any more: its keys are deleted here. REQUIRES: this node has no say in it. */
void fc_kvserver_drop_group(fc_kvserver *s, uint32_t number);
/* The next that the folder has something of, from a number on, open or not; FC_KV_GROUPS_MAX: there is none. */
uint32_t fc_kvserver_next_kept(const fc_kvserver *s, uint32_t from);

/* Where the keys of some slots are. */
typedef struct fc_kv_place {
    uint32_t number;
    uint16_t first, last; /* slots */
    uint64_t holders[FC_KV_HOLDERS_MAX];
    uint32_t holders_count;
} fc_kv_place;

/* All groups with slots, in place of what was said before. 0 or -EINVAL. */
int fc_kvserver_place(fc_kvserver *s, const fc_kv_place *places, uint32_t count);

/* Who shares the available keys, this node among them; who `connected` is the server knows itself. 0 or -EINVAL: more
 * than FC_AVAILABLE_NODES. */
int fc_kvserver_share(fc_kvserver *s, const fc_available_node *nodes, uint32_t count);

/* How this node must treat a prefix that it or another node has configured as leaderless. */
typedef struct fc_kv_prefix {
    char prefix[FC_AVAILABLE_PREFIX];
    uint32_t r, w;   /* See fc_available_adjust. */
    char error[512]; /* Unless it is empty, this is the reply to every command on a key with the prefix. */
} fc_kv_prefix;

/* Replace the previous list, which is initially empty. Returns 0 or -ENOMEM. */
int fc_kvserver_set_prefixes(fc_kvserver *s, const fc_kv_prefix *prefixes, uint32_t count);

typedef struct fc_kv_group {
    uint32_t number;
    uint64_t leader, term;   /* 0: none is known */
    fc_raft_members members; /* as this node knows them */
    bool changing;           /* a change of members is under way */
    uint64_t decided, keys, bytes;
    uint64_t checksum_index, checksum; /* The latest checksum of this replica. Index 0: there is none. */
    /* Where this node leads: which members, by their places, have answered lately; and which have all but the log's
     * last moments. */
    uint32_t up, ready;
} fc_kv_group;

/* The next open one from a number on. False: there is none. */
bool fc_kvserver_next_group(fc_kvserver *s, uint32_t from, fc_kv_group *group);
/* Members from now on; another leader. Where this node leads; errors of fc/raft/raft.h, or -ENOENT. */
int fc_kvserver_change(fc_kvserver *s, uint32_t number, const fc_raft_members *members);
int fc_kvserver_transfer(fc_kvserver *s, uint32_t number, uint64_t to);
/* Makes all replicas of a group compute a checksum at one log index. 0, or -EAGAIN if this node is not the leader or
 * is busy. */
int fc_kvserver_checksum(fc_kvserver *s, uint32_t number);

typedef struct fc_kv_call { /* embedded in who calls; ours until it is answered, which always happens */
    void (*answered)(struct fc_kv_call *call, fc_slice reply); /* one reply, in protocol 2; good until it returns */
} fc_kv_call;

/* A command as clients have them, in the keys of this group. Errors are replies. It may be answered from inside. */
void fc_kvserver_call(fc_kvserver *s, uint32_t number, const fc_slice *args, uint32_t argc, fc_kv_call *call);
/* What group 0 has under FC_KV_DOCUMENT here, which may be of the past. Good until the loop goes on. p NULL: nothing.
 */
fc_slice fc_kvserver_document(fc_kvserver *s);

/* --- backups ------------------------------------------------------------------------------------------------------ */

/* A file that clients have got by BACKUP, to be read where it is now. */
typedef struct fc_kv_copy fc_kv_copy;

/* 0 or an error, -EILSEQ: it is damaged. */
int fc_kv_copy_open(fc_disk *disk, const char *name, fc_kv_copy **out);
/* Looks at the next piece; command: hears what makes its keys again; NULL: nobody does. 1: there is more; 0: that was
 * all, and sound; or an error as above. */
int fc_kv_copy_next(fc_kv_copy *c, fc_keyspace_command_fn command, void *owner);
uint64_t fc_kv_copy_at(const fc_kv_copy *c); /* how many bytes were sound */
void fc_kv_copy_close(fc_kv_copy *c);

/* ------------------------------------------------------------------------------------------------------------------ */

fc_kv_stats fc_kvserver_stats(fc_kvserver *s);
void fc_kvserver_log_report(const fc_kvserver *s, fc_wal_report *out); /* nothing, where there is no log */
const char *fc_kvserver_node(const fc_kvserver *s); /* 40 hexadecimal digits, for as long as the folder lives */

#endif
