/* fc/kv/available.h - keys that can always be written: spaces of keys, each under a prefix, that several nodes keep
 * without a leader (DeCandia et al., "Dynamo", 2007), over the values of fc/kv/crdt.h and on a disk of its own
 * (fc/storage/store.h).
 *
 *     fc_available *a;
 *     int error = fc_available_open(disk, &options, &trouble, &a);     reads all there is, in any thread
 *     fc_available_nodes(a, nodes, n);                                 when one comes, goes or is cut off
 *     fc_available_turn(a, now_ms, wall_ms);                           time goes on
 *     if ((space = fc_available_space_of(a, key)))
 *         fc_available_command(a, args, argc, protocol, answered, who);
 *     fc_available_told(a, from, text);                                what options.send said there
 *     fc_available_close(a);
 *
 * Where a key is: the first n nodes in the order that its part of the slots draws (fc/ds/rendezvous.h); there are 64
 * parts of 256 slots. Any node takes any command. One that has the key asks R of those who have it, merges what they
 * know, changes that, and answers when W have the change on their disks; one that has not sends the command to one
 * that has.
 *
 * Whoever missed a change gets it by a hint when he is there again. What hints do not cover is found by comparing:
 * each pair of nodes compares the hash trees of what both have as soon as they meet, and then from time to time.
 *
 * When a part gets other nodes, those who had it offer it to those who have it now, and drop it when all have taken
 * it. A new one answers when he has compared with all others: until then he sends commands on to them. So the first
 * nodes of all have to meet once before they take commands. A node that starts with a different n or a larger w joins
 * again in the same way.
 *
 * Invariants
 *  1. Each start is a new actor (fc/kv/crdt.h, invariant 3), and commands wait for ahead_ms after it. A node can
 *     therefore start from an old copy of its disk. If the cluster's hybrid clock is ahead of the wall clock, such a
 *     node must receive a peer's time before it writes (fc/kv/horizon.h, rule 5). The key-value server does not
 *     ensure that, and does not support old copies.
 *  2. What a node tells others of its horizon (fc/kv/horizon.h) rests on what its disk holds.
 *  3. A horizon is on the disk before, or with, the first thing that is forgotten because of it.
 *  4. A node that is to give a part away stays the others' peer until they have taken it: no horizon passes what only
 *     he knows.
 *  5. Each command is answered once. An error that begins with UNKNOWN: the change may remain, or not; with any other
 *     nothing has changed.
 *
 * Thread safety: one owner. It has no thread, clock or socket of its own but the store's. A value that is not in
 * memory is read while the caller waits.
 */
#ifndef FC_KV_AVAILABLE_H
#define FC_KV_AVAILABLE_H

#include "fc/base/hash.h"
#include "fc/kv/quorum.h"
#include "fc/proto/resp.h"
#include "fc/storage/store.h"
#include "fc/storage/wal.h"

typedef struct fc_available fc_available;

#define FC_AVAILABLE_SPACES 16u
#define FC_AVAILABLE_PREFIX 64u
#define FC_AVAILABLE_NODES 32u
#define FC_AVAILABLE_PARTS 64u   /* of a space: 256 slots each */
#define FC_AVAILABLE_TURN_MS 10u /* fc_available_turn is to be called so often */

/* The same on all nodes: those that differ do not understand each other. */
typedef struct fc_available_space {
    char prefix[FC_AVAILABLE_PREFIX]; /* of its keys; ends with a null byte; none begins with another */
    fc_crdt_kind kind;                /* can change only while the node has no keys of the space */
    fc_quorum quorum;                 /* of fewer nodes than n: all of them */
    uint32_t siblings_max;            /* 0: 16 */
} fc_available_space;

typedef struct fc_available_node {
    uint64_t id; /* not 0 */
    bool connected;
    bool leaves; /* is to give away what it has */
} fc_available_node;

typedef struct fc_available_options {
    uint64_t id; /* of this node */
    fc_available_space spaces[FC_AVAILABLE_SPACES];
    uint32_t spaces_count;
    fc_hash_key secret; /* the same on all nodes; another one later costs the next start a rewrite */
    /* Nodes whose `secret` is this one take part in reads and writes, but not in anti-entropy. Zeros: there is none. */
    fc_hash_key alternate_secret;
    bool memory;                   /* changes count when they are in memory, not on the disk */
    uint32_t answer_ms;            /* that others have to answer; 0: 2,000 */
    uint32_t compare_ms;           /* between two comparisons of a part with a node; 0: 5,000 */
    uint32_t ahead_ms;             /* how far a client's timestamp may be ahead, and the delay after a start; 0: 500 */
    uint64_t hint_bytes;           /* for each node that is away; 0: 64 MB */
    uint64_t hint_age_ms;          /* 0: an hour */
    uint32_t value_bytes;          /* of a value with what belongs to it; 0: 4 MB, and no more than the log takes */
    uint32_t commands_max;         /* under way; 0: 65,536 */
    uint64_t seed;                 /* of this start's actor: another each time; 0: the system's random source */
    const fc_store_options *store; /* NULL: one that takes 48 MB of the disk for its log */
    /* To another node. It may be lost; what arrives does so in order. `text` is good until it returns. */
    void (*send)(void *owner, uint64_t to, fc_slice text);
    void *owner;
} fc_available_options;

/* What is wrong with options or folder, for people. */
typedef struct fc_available_trouble {
    char text[256];
} fc_available_trouble;

typedef struct fc_available_stats {
    uint64_t keys;             /* with what is left of deleted ones */
    uint64_t commands, errors; /* that clients asked for here; answered with an error */
    uint64_t forwarded;        /* to nodes that have the key */
    uint64_t unknown;          /* writes that too few confirmed */
    uint64_t under_way;
    uint64_t hints, hint_bytes, hints_missed, hints_delivered;
    uint64_t repairs;       /* replicas that a read found behind */
    uint64_t comparisons;   /* that came to their end */
    uint64_t exchanged;     /* keys that came by them and changed something */
    uint64_t misunderstood; /* rejected messages, usually because the nodes' settings differ */
    uint64_t leaving;       /* parts that others have still to take */
    uint64_t joining;       /* parts that this node does not answer for yet; all, until it knows the nodes */
    int error;              /* of the store: nothing can be changed here any more */
} fc_available_stats;

/* 0, -EINVAL: the options, -ENOMEM, or an error of fc/storage/store.h; `trouble` says more. */
int fc_available_open(fc_disk *disk, const fc_available_options *options, fc_available_trouble *trouble,
                      fc_available **out);
/* Commands under way are answered with an error. 0 or the store's error. */
int fc_available_close(fc_available *a);

/* All of them, this one too. At most FC_AVAILABLE_NODES. */
void fc_available_nodes(fc_available *a, const fc_available_node *nodes, uint32_t n);
/* Change the quorums of the space with this prefix, if there is one; values outside 1 to n are ignored. While the space
 * is `refused`, commands that other nodes forward to it are declined, so that they try another replica. */
void fc_available_adjust(fc_available *a, const char *prefix, uint32_t r, uint32_t w, bool refused);
/* What time it is: before a command or what another node said, for the process may have stood still. now_ms: of a clock
 * that does not jump; wall_ms: since 1970. */
void fc_available_time(fc_available *a, uint64_t now_ms, uint64_t wall_ms);
/* The same, and what is due is done. Also whenever the log (fc_available_log) has written what was waited for. */
void fc_available_turn(fc_available *a, uint64_t now_ms, uint64_t wall_ms);
/* What the next turn waits for to be durable: for fc_wal_watch_for. FC_WAL_NOTHING: nothing. */
fc_wal_pos fc_available_waits_for(const fc_available *a);
fc_wal *fc_available_log(fc_available *a);
void fc_available_told(fc_available *a, uint64_t from, fc_slice text);

/* The space that a key belongs to; NULL: none. */
const fc_available_space *fc_available_space_of(const fc_available *a, fc_slice key);

/* reply: in the protocol that was asked for; good until it returns. */
typedef void (*fc_available_answered)(void *who, fc_slice reply);
/* args[1] is a key of a space. Answers at once, from inside, or later. Commands of one client are his to keep in order:
 * he asks the next when he has the answer. protocol: 2 or 3 (fc/proto/resp.h). */
void fc_available_command(fc_available *a, const fc_slice *args, uint32_t argc, uint8_t protocol,
                          fc_available_answered answered, void *who);

/* Some of the keys that this node has of a part, as one array: how many nodes a read of them needs; what to give as
 * `after` for more (empty at first, and at the end); the keys. 0, -EREMOTE: this node does not answer for the part, or
 * an error of the store. REQUIRES: `of` is of fc_available_space_of, part < FC_AVAILABLE_PARTS. */
int fc_available_list(fc_available *a, const fc_available_space *of, uint32_t part, fc_slice after, fc_resp_out *out);

fc_available_stats fc_available_stats_of(const fc_available *a);

#endif
