/* Leaderless replication in the style of Dynamo (DeCandia et al., 2007), for the key prefixes in the `leaderless`
 * setting. The keys under one prefix form a "space". Values are CRDTs (fc/kv/crdt.h), kept in a dedicated store
 * (fc/storage/store.h).
 *
 *     fc_leaderless *a;
 *     int error = fc_leaderless_open(disk, &options, &detail, &a);      loads the store; may run on any thread
 *     fc_leaderless_set_nodes(a, nodes, n);                             on each membership or connectivity change
 *     fc_leaderless_tick(a, now_ms, wall_ms);                           periodically
 *     if ((space = fc_leaderless_space_of(a, key)))
 *         fc_leaderless_command(a, args, argc, protocol, on_reply, ctx);
 *     fc_leaderless_receive(a, from, message);                          for each message from a peer
 *     fc_leaderless_close(a);
 *
 * Each space has 64 partitions of 256 hash slots, and rendezvous hashing assigns each partition to N replicas. Any node
 * accepts any command, and forwards it if it is not a replica. The coordinating replica reads from R replicas, merges
 * their states, executes the command, and replies once W replicas have made the change durable.
 *
 * Replicas that miss a write catch up through hinted handoff, read repair and anti-entropy. Anti-entropy compares
 * Merkle trees when two nodes connect, and periodically after that.
 *
 * When a partition moves, a former replica keeps it until all current replicas have fetched it. A new replica forwards
 * commands until it has synchronized with every other node, so all nodes of a new cluster must connect once before it
 * serves commands. A node that restarts with a different N or a larger W synchronizes again in the same way.
 *
 * Invariants
 *  1. Each start is a new actor (fc/kv/crdt.h, invariant 3), and commands wait for ahead_ms after it. A node can
 *     therefore start from an old backup of its disk. If the cluster's hybrid clock is ahead of the wall clock, such a
 *     node must receive a peer's time before it writes (fc/kv/horizon.h, rule 5). The key-value server does not
 *     ensure that, and does not support starting from an old disk.
 *  2. The stability horizon (fc/kv/horizon.h) that a node reports is based only on durable data.
 *  3. A horizon is persisted no later than the first tombstone purge that relies on it.
 *  4. A former replica remains an anti-entropy peer until its data has been fetched, so no horizon passes a write that
 *     only it has.
 *  5. Each command gets exactly one reply. After an UNKNOWN error the write may or may not persist; after any other
 *     error the key is unchanged.
 *
 * Not thread-safe. The caller supplies the time and transport. Reads of uncached values block on the disk. */
#pragma once

#include "fc/base/hash.h"
#include "fc/kv/quorum.h"
#include "fc/proto/resp.h"
#include "fc/storage/store.h"
#include "fc/storage/wal.h"

typedef struct fc_leaderless fc_leaderless;

#define FC_LEADERLESS_SPACES 16u
#define FC_LEADERLESS_PREFIX 64u
#define FC_LEADERLESS_NODES 32u
#define FC_LEADERLESS_PARTITIONS 64u /* Partitions per key prefix, each with 256 hash slots. */
#define FC_LEADERLESS_TICK_MS 10u    /* Interval at which to call fc_leaderless_tick. */

/* Settings of one leaderless key prefix. They must match on all nodes, or the nodes reject each other's messages. */
typedef struct fc_leaderless_space {
    /* NUL-terminated key prefix. It must not start with another configured prefix. */
    char prefix[FC_LEADERLESS_PREFIX];
    /* The CRDT type. It may change only while the node stores no keys under the prefix. */
    fc_crdt_kind kind;
    fc_quorum quorum;      /* N, R and W, each capped at the number of nodes. */
    uint32_t siblings_max; /* Maximum concurrent values per key. 0 means 16. */
} fc_leaderless_space;

typedef struct fc_leaderless_node {
    uint64_t id; /* Must be nonzero. */
    bool connected;
    bool leaves; /* The node is being decommissioned and hands off its partitions. */
} fc_leaderless_node;

/* Options of leaderless replication. A zero field selects its default. */
typedef struct fc_leaderless_options {
    uint64_t id; /* ID of this node. */
    fc_leaderless_space spaces[FC_LEADERLESS_SPACES];
    uint32_t spaces_count;
    fc_hash_key secret; /* Hash key shared by all nodes. Changing it rewrites the stored keys at startup. */
    /* A second key to accept while `secret` is being rotated, or zeros. This node exchanges reads and writes with peers
     * that use this key, but does not run anti-entropy with them. */
    fc_hash_key alternate_secret;
    uint32_t timeout_ms;      /* Timeout for requests to other nodes. Default: 2,000. */
    uint32_t anti_entropy_ms; /* Anti-entropy interval per partition and peer. Default: 5,000. */
    /* How far a client's timestamp may be ahead of the wall clock. After startup, the node also delays commands for
     * this long, so that its new timestamps exceed all that it issued before the restart. Default: 500. */
    uint32_t ahead_ms;
    uint64_t hint_bytes;   /* Hint memory limit per unreachable node. Default: 64 MB. */
    uint64_t hint_age_ms;  /* Maximum age of a hint. Default: one hour. */
    uint32_t value_bytes;  /* Maximum value size with metadata, capped at half a WAL record. Default: 4 MB. */
    uint32_t commands_max; /* Maximum number of commands in flight. Default: 65,536. */
    /* Seed for the ID that tags this node's writes; must differ on each start. Default: random. */
    uint64_t seed;
    /* Storage engine options. NULL selects defaults that use 48 MB of disk for the WAL. */
    const fc_store_options *store;
    /* Send a message to another node. Messages may be lost but not reordered. `text` is valid only during the call. */
    void (*send)(void *owner, uint64_t to, fc_slice text);
    void *owner;
} fc_leaderless_options;

/* Human-readable reason why fc_leaderless_open failed. */
typedef struct fc_leaderless_error {
    char text[256];
} fc_leaderless_error;

typedef struct fc_leaderless_stats {
    uint64_t keys;             /* Stored keys, including tombstones. */
    uint64_t commands, errors; /* Client commands received, and error replies sent. */
    uint64_t forwarded;        /* Commands forwarded to a replica. */
    uint64_t unknown;          /* Writes that timed out with an unknown outcome. */
    uint64_t in_flight;
    uint64_t hints, hint_bytes, hints_missed, hints_delivered;
    uint64_t read_repairs;          /* Stale replicas found by read repair. */
    uint64_t anti_entropy_sessions; /* Completed anti-entropy sessions. */
    uint64_t anti_entropy_keys;     /* Keys updated by anti-entropy. */
    uint64_t rejected_messages;     /* Rejected peer messages, usually because the nodes' settings differ. */
    uint64_t leaving;               /* Partitions that this node has yet to hand off. */
    /* Partitions that await their initial synchronization. All do until fc_leaderless_set_nodes is called. */
    uint64_t joining;
    int error; /* Permanent store error that prevents writes, or 0. */
} fc_leaderless_stats;

/* Open the store and build the Merkle trees. Returns 0, -EINVAL for invalid options, -ENOMEM, or an fc/storage/store.h
 * error, and describes a failure in `detail`. */
int fc_leaderless_open(fc_disk *disk, const fc_leaderless_options *options, fc_leaderless_error *detail,
                       fc_leaderless **out);
/* Fail all pending commands, close the store and free `a`. Returns 0 or the store's error. */
int fc_leaderless_close(fc_leaderless *a);

/* Set the list of cluster nodes, including this one, and reassign partitions. REQUIRES: n <= FC_LEADERLESS_NODES. */
void fc_leaderless_set_nodes(fc_leaderless *a, const fc_leaderless_node *nodes, uint32_t n);
/* Set the read quorum `r` and write quorum `w` of a leaderless key prefix. Unknown prefixes, and values outside 1 to
 * the replica count, are ignored. While `refused` is true, this node rejects forwarded commands for the prefix, so that
 * the sender tries another replica. */
void fc_leaderless_adjust(fc_leaderless *a, const char *prefix, uint32_t r, uint32_t w, bool refused);
/* Update the current time. Call it before each command or peer message, since the process may have been paused.
 * `now_ms` is monotonic, and `wall_ms` is Unix time. */
void fc_leaderless_set_time(fc_leaderless *a, uint64_t now_ms, uint64_t wall_ms);
/* Update the time, then run timeouts, completions and background work. Call it every FC_LEADERLESS_TICK_MS, and when
 * the WAL is durable up to fc_leaderless_pending_pos. */
void fc_leaderless_tick(fc_leaderless *a, uint64_t now_ms, uint64_t wall_ms);
/* Return the next write-ahead log position that a pending operation needs to become durable, or FC_WAL_NOTHING if none
 * is waiting. Pass the result to fc_wal_watch_for. */
fc_wal_pos fc_leaderless_pending_pos(const fc_leaderless *a);
fc_wal *fc_leaderless_log(fc_leaderless *a);
/* Process a message that node `from` passed to its options.send. */
void fc_leaderless_receive(fc_leaderless *a, uint64_t from, fc_slice text);

/* Return the settings of the leaderless prefix that `key` starts with, or NULL if there is none. */
const fc_leaderless_space *fc_leaderless_space_of(const fc_leaderless *a, fc_slice key);

/* Receive a command's RESP-encoded reply, which is valid only during the call. */
typedef void (*fc_leaderless_reply_fn)(void *ctx, fc_slice reply);
/* Execute a command whose args[1] is a leaderless key. `on_reply` is called exactly once, possibly before this function
 * returns. To preserve a client's command order, wait for each reply before submitting the next command. `protocol` is
 * the RESP version, 2 or 3. */
void fc_leaderless_command(fc_leaderless *a, const fc_slice *args, uint32_t argc, uint8_t protocol,
                           fc_leaderless_reply_fn on_reply, void *ctx);

/* Write one page of a partition's local keys to `out` as a RESP array: the read quorum, a cursor, then the keys. Pass
 * the cursor as `after` for the next page; it is empty at the start and at the end. Returns 0, -EREMOTE if this node
 * does not serve the partition, or a store error.
 * REQUIRES: `keyspace` comes from fc_leaderless_space_of, and partition < FC_LEADERLESS_PARTITIONS. */
int fc_leaderless_list(fc_leaderless *a, const fc_leaderless_space *keyspace, uint32_t partition, fc_slice after,
                       fc_resp_out *out);

fc_leaderless_stats fc_leaderless_stats_of(const fc_leaderless *a);
