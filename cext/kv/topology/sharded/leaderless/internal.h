/* Internal state and functions of leaderless replication (fc/kv/leaderless.h).
 *
 * leaderless.c          options, startup, shutdown, periodic work
 * placement.c           assignment of partitions to replicas, and rebalancing
 * replica.c             local storage and tombstone purging
 * durability.c          callbacks that wait for fsync
 * message.c             encoding and dispatch of peer messages
 * coordinator.c         quorum reads and writes
 * forward.c             forwarding of commands to a replica
 * multi_key.c           commands with several keys
 * commands.c, cmd_*.c   command implementations
 * read_repair.c         repair of stale replicas during a read
 * hinted_handoff.c      delivery of missed writes
 * anti_entropy.c        Merkle tree synchronization
 * scan.c                key listing */
#pragma once

#include <errno.h>

#include "fc/kv/args.h"
#include "fc/kv/hashtree.h"
#include "fc/kv/hints.h"
#include "fc/kv/hlc.h"
#include "fc/kv/horizon.h"
#include "fc/kv/leaderless.h"
#include "fc/proto/resp.h"
#include "fc/storage/store.h"

#define PARTITIONS FC_LEADERLESS_PARTITIONS
#define LEVELS 3u /* Depth of a partition's Merkle tree. Such a tree has 4,096 leaves and takes 35 KB of memory. */

typedef fc_leaderless leaderless;
typedef struct space space;
typedef struct partition partition;
typedef struct command command;

/* --- placement.c -------------------------------------------------------------------------------------------------- */

/* An anti-entropy peer for one partition. */
typedef struct sync_peer {
    uint64_t id;
    uint64_t next_sync_ms; /* Time of the next anti-entropy session. */
    uint64_t wall_ms;      /* The peer's wall clock in the last session, or 0 if there was none since startup. */
    /* Whether this node has fetched the partition's data from the peer. If this node no longer replicates the
     * partition, the direction is reversed: whether the peer has fetched the data from this node. */
    bool synced;
} sync_peer;

struct partition {
    space *keyspace;
    uint32_t number;
    uint32_t replicas_count;
    uint64_t replicas[FC_QUORUM_REPLICAS]; /* Node IDs in rendezvous hash order. */
    bool is_replica;                       /* This node is one of the replicas. */
    bool joined;                           /* The initial synchronization with the other nodes is complete. */
    uint32_t peers_count;
    sync_peer peers[FC_HORIZON_PEERS];
    fc_horizon horizon;
    /* Last persisted stability horizon, the timestamp up to which tombstones may be purged (fc/kv/horizon.h). */
    uint64_t saved_horizon;
    fc_hash_tree *tree; /* NULL if this node does not store the partition. */
    uint64_t keys;
};

/* The state of one leaderless keyspace, which consists of all keys that start with one configured prefix. */
struct space {
    const fc_leaderless_space *settings;
    uint32_t id;   /* Keyspace ID in the local store. */
    uint32_t name; /* The ID of this keyspace in messages between nodes: a hash of `settings`. */
    /* The keyspace's ID in peer messages when hashed with the alternate cluster secret. Both IDs are accepted while
     * the secret is being rotated. */
    uint32_t alternate_name;
    /* Commands that other nodes forward for this keyspace are rejected. Set by fc_leaderless_adjust. */
    bool refused;
    fc_grow purge_cursor; /* Key at which tombstone purging resumes; empty to start over. */
    partition partitions[PARTITIONS];
};

partition *leaderless_partition_of(space *keyspace, fc_slice key);
sync_peer *leaderless_find_peer(partition *p, uint64_t id);
bool leaderless_is_replica(const partition *p, uint64_t id);
bool leaderless_is_connected(const leaderless *self, uint64_t id);
/* Return the read or write quorum, capped at the number of replicas. */
uint32_t leaderless_quorum_of(const partition *p, bool writes);
/* Record that the partition's data from peer `id` has been fetched and is durable. `handing_off` means that the peer no
 * longer replicates the partition and is waiting to delete its copy. */
void leaderless_peer_synced(leaderless *self, partition *p, uint64_t id, bool handing_off);
void leaderless_placement_tick(leaderless *self);
void leaderless_on_handoff_offer(leaderless *self, uint64_t from, fc_slice message);
void leaderless_on_handoff_done(leaderless *self, uint64_t from, fc_slice message);
/* Add the partition's metadata to a write batch: the timestamp up to which tombstones may be purged, its flags and its
 * peers. */
void leaderless_encode_partition(fc_batch *b, const partition *p);
bool leaderless_decode_partition(partition *p, fc_slice record);

/* --- replica.c ---------------------------------------------------------------------------------------------------- */

int leaderless_load(leaderless *self, fc_leaderless_error *detail);
/* Append the key's CRDT state to `out`, or nothing if the key is absent. Returns 0 or an error. */
int leaderless_get(leaderless *self, partition *p, fc_slice key, fc_grow *out);
/* Merge `remote` into the stored state. Returns 1 if it changed, 0 if not, or an error, which leaves it unchanged. */
int leaderless_merge(leaderless *self, partition *p, fc_slice key, fc_crdt_side remote);
/* Delete all local data of a partition. */
int leaderless_drop_partition(leaderless *self, partition *p);
/* Persist the partition's metadata and the clock. */
int leaderless_save_partition(leaderless *self, partition *p);
/* Persist the hybrid logical clock, because anti-entropy may report only timestamps that survive a restart. Writes at
 * most twice per anti-entropy interval. */
void leaderless_save_clock(leaderless *self);
/* Purge tombstones and expired values that all replicas are known to have received (fc/kv/horizon.h). */
void leaderless_purge(leaderless *self);

/* Ordered iterator over the keys and states in a Merkle tree leaf. */
typedef struct leaf_scan {
    fc_scan *scan;
    bool begun;
    fc_slice key, state; /* Valid until the iterator advances. */
} leaf_scan;
/* Open an iterator over a leaf's keys after `after`, or all of them if it is empty. Returns 0 or an error. */
int leaderless_leaf_open(leaderless *self, partition *p, uint32_t leaf, fc_slice after, leaf_scan *out);
/* Open an iterator over a whole partition's keys after `after`. Returns 0 or an error. */
int leaderless_partition_open(leaderless *self, partition *p, fc_slice after, leaf_scan *out);
/* Advance the iterator. Returns 1 if there is a key, 0 at the end, or an error. */
int leaderless_leaf_next(leaf_scan *l);
void leaderless_leaf_close(leaf_scan *l);

/* --- durability.c ------------------------------------------------------------------------------------------------- */

typedef struct wait wait;
struct wait {
    wait *next;
    fc_wal_pos pos;
    void (*done)(leaderless *self, const wait *w);
    partition *partition;
    uint64_t node, id, time, low;
    bool handing_off;
};

/* Call w.done in a later tick, once all writes so far are durable. If out of memory, the callback is dropped and the
 * waiting request times out. */
void leaderless_when_durable(leaderless *self, wait w);
void leaderless_durability_tick(leaderless *self);

/* --- message.c ---------------------------------------------------------------------------------------------------- */

typedef enum message_kind {
    MSG_READ = 1, /* Requests a key's CRDT state. Fields: request ID, partition, key. */
    /* Response to a read. Fields: request ID, success flag, stability horizon (fc/kv/horizon.h), CRDT state. */
    MSG_READ_RESPONSE,
    MSG_MERGE,         /* Replicates a write. Fields: request ID (0 for no response), partition, key, CRDT delta. */
    MSG_MERGE_ACK,     /* Acknowledges that a CRDT state was merged. Its only field is the request ID. */
    MSG_FORWARD,       /* Forwards a command. Fields: request ID, RESP version, arguments. */
    MSG_FORWARD_REPLY, /* Reply to a forwarded command. Fields: request ID, RESP reply. */
    /* Requests the child hashes of a Merkle tree node. Fields: request ID, partition, level, node. */
    MSG_TREE_REQUEST,
    /* Response with the children of a Merkle tree node. Fields: request ID, handoff flag, logical time, low watermark
     * (fc/kv/horizon.h), wall clock, child hashes. */
    MSG_TREE_RESPONSE,
    /* Requests the keys of a Merkle tree leaf. Fields: request ID, partition, leaf, key to resume after. */
    MSG_LEAF_REQUEST,
    /* Anti-entropy response with the keys of one Merkle tree leaf. Fields: request ID, has-more flag, stability horizon
     * (fc/kv/horizon.h), and (key, CRDT state) pairs. */
    MSG_LEAF_RESPONSE,
    /* Sent by a node that no longer replicates a partition, to ask a current replica to fetch the partition's data. */
    MSG_HANDOFF_OFFER,
    MSG_HANDOFF_DONE, /* A replica confirms that it has fetched a partition. */
    MSG_KIND_COUNT,
} message_kind;

#define MESSAGE_KEPT 65536u /* Capacity in bytes that the message buffer keeps between messages. */

/* Start encoding a peer message in self->message. If that buffer cannot hold all the fields that are added later,
 * leaderless_message_send drops the message. */
void leaderless_message_begin(leaderless *self, message_kind kind);
void leaderless_put_varint(leaderless *self, uint64_t v);
void leaderless_put_bytes(leaderless *self, fc_slice bytes);
void leaderless_put_partition(leaderless *self, const partition *p);
void leaderless_message_send(leaderless *self, uint64_t to);

/* Decode a field and advance `message`. On truncated input, message->p becomes NULL and all further fields read as
 * zero. */
uint64_t leaderless_get_varint(fc_slice *message);
fc_slice leaderless_get_bytes(fc_slice *message);
partition *leaderless_get_partition(leaderless *self, fc_slice *message);
/* Like leaderless_get_partition, but return NULL if the sender hashes keys with a different cluster secret, as happens
 * during secret rotation. The sender's Merkle trees then put keys in different leaves, so anti-entropy would treat
 * those keys as deleted. */
partition *leaderless_get_sync_partition(leaderless *self, fc_slice *message);
static inline bool fully_consumed(const fc_slice *message) { return message->p && message->n == 0; }
/* Validate a CRDT state from a peer, and count it in the statistics if it is rejected. */
bool leaderless_validate_state(leaderless *self, const partition *p, fc_slice state);

/* --- coordinator.c ------------------------------------------------------------------------------------------------ */

typedef enum phase { PHASE_STARTUP, PHASE_FORWARDED, PHASE_READ, PHASE_WRITE } phase;

typedef struct command_def command_def;

struct command {
    command *older, *newer; /* List in deadline order, since all commands have the same timeout. */
    uint64_t id;
    uint64_t until_ms;
    phase phase;
    uint8_t protocol;
    bool forwarded; /* Another node forwarded the command, so it must not be forwarded again. */
    const command_def *def;
    partition *partition;
    fc_leaderless_reply_fn on_reply; /* Reply callback; NULL once the reply has been sent. */
    bool replying;                   /* The reply callback is running, and may submit another command. */
    void *ctx;
    uint64_t tried[FC_QUORUM_REPLICAS]; /* IDs of the nodes that the command was forwarded to. */
    uint32_t tried_count;
    uint32_t acked, nacked; /* Bitmasks of the replicas that succeeded and failed in this phase. */
    /* Copy of the partition's replica list from the start of the command's read or write phase. `acked`, `nacked`,
     * `states` and `horizons` are indexed like this copy, because a membership change can reorder the original list. */
    uint64_t replicas[FC_QUORUM_REPLICAS];
    uint32_t replicas_count;
    fc_grow states[FC_QUORUM_REPLICAS];
    uint64_t horizons[FC_QUORUM_REPLICAS];
    fc_grow delta;
    fc_resp_out reply;
    uint32_t argc;
    fc_slice args[]; /* The command's arguments. Their bytes are stored after this array, in the same allocation. */
};

void leaderless_command_begin(leaderless *self, partition *p, const command_def *def, const fc_slice *args,
                              uint32_t argc, uint8_t protocol, bool forwarded, fc_leaderless_reply_fn on_reply,
                              void *ctx);
command *leaderless_find_command(leaderless *self, uint64_t id);
/* Send the client's reply. The command stays in flight to collect the remaining acknowledgements. */
void leaderless_command_reply(leaderless *self, command *c, fc_slice reply);
/* Reply with the error `why`, and end the command. */
void leaderless_command_fail(leaderless *self, command *c, const char *why);
void leaderless_command_end(leaderless *self, command *c);
void leaderless_commands_tick(leaderless *self);
void leaderless_on_read(leaderless *self, uint64_t from, fc_slice message);
void leaderless_on_read_response(leaderless *self, uint64_t from, fc_slice message);
void leaderless_on_merge(leaderless *self, uint64_t from, fc_slice message);
void leaderless_on_merge_ack(leaderless *self, uint64_t from, fc_slice message);

/* Send a key's CRDT state to replica `to` for merging. A request `id` of 0 asks for no acknowledgement. */
void leaderless_send_merge(leaderless *self, uint64_t to, uint64_t id, const partition *p, fc_slice key,
                           fc_slice state);

/* --- read_repair.c ------------------------------------------------------------------------------------------------ */

/* Merge the responses to a quorum read and update the replicas that were stale. Returns 0 or an error. */
int leaderless_read_repair(leaderless *self, command *c);

/* --- forward.c ---------------------------------------------------------------------------------------------------- */

/* Forward the command to the next untried, connected replica, or fail it if there is none. */
void leaderless_forward(leaderless *self, command *c);
void leaderless_on_forward(leaderless *self, uint64_t from, fc_slice message);
void leaderless_on_forward_reply(leaderless *self, uint64_t from, fc_slice message);
/* Reply to a node that forwarded a command that this node cannot serve. That node then tries another replica. */
#define NOT_HERE "-ELSEWHERE\r\n"

/* --- commands.c, cmd_*.c ------------------------------------------------------------------------------------------ */

/* Inputs and outputs of one command execution on the local state. */
typedef struct command_call {
    leaderless *a;
    const fc_leaderless_space *space;
    const fc_slice *args;
    uint32_t argc;
    fc_slice local;
    fc_resp_out *out; /* Output buffer, to which the command must write exactly one reply. */
    fc_grow *delta;   /* Receives the CRDT delta if the command writes. */
} command_call;

enum { /* Bits of command_def.kinds: the CRDT types on which a command can operate. */
       REGISTER = 1 << FC_CRDT_REGISTER,
       SIBLINGS = 1 << FC_CRDT_SIBLINGS,
       SET = 1 << FC_CRDT_SET,
       COUNTER = 1 << FC_CRDT_COUNTER,
       ALL_KINDS = REGISTER | SIBLINGS | SET | COUNTER
};

enum { /* Bits of command_def.flags: whether a command writes, and how its per-key replies are combined. */
       CMD_WRITE = 1,
       CMD_SUM = 2, /* Multi-key command whose reply is the sum of the per-key replies. */
       /* Multi-key command, such as MGET, that runs GET for each key and replies with an array of the results. */
       CMD_GATHER = 4,
};

struct command_def {
    const char *name; /* Upper-case command name. */
    uint8_t kinds;
    uint8_t flags;
    int8_t arity; /* Argument count including the name; -N means at least N. */
    void (*run)(command_call *call);
};

/* Command tables, each terminated by an entry with a NULL name. */
extern const command_def leaderless_key_commands[], leaderless_register_commands[], leaderless_siblings_commands[],
    leaderless_set_commands[], leaderless_counter_commands[];

/* Dispatch a single-key command from a client or another node. */
void leaderless_dispatch(leaderless *self, const fc_slice *args, uint32_t argc, uint8_t protocol, bool forwarded,
                         fc_leaderless_reply_fn on_reply, void *ctx);
/* Allocate `count` consecutive hybrid clock timestamps, and return the first together with this node's writer ID. */
fc_stamp leaderless_next_stamp(command_call *call, uint32_t count);
/* If `error` is a nonzero FC_CRDT_E* code, write the matching error reply and return true. */
bool leaderless_reply_if_error(command_call *call, int error);
#define PUT_ERROR(out, literal) fc_resp_put_error((out), (literal), sizeof(literal) - 1)
#define PUT_OK(out) fc_resp_put_simple((out), "OK", 2)

/* --- multi_key.c -------------------------------------------------------------------------------------------------- */

void leaderless_multi_key_begin(leaderless *self, const command_def *def, const fc_slice *args, uint32_t argc,
                                uint8_t protocol, fc_leaderless_reply_fn on_reply, void *ctx);

/* --- hinted_handoff.c --------------------------------------------------------------------------------------------- */

#define HINTS_IN_FLIGHT 64u /* Maximum unacknowledged hints per node. */

typedef struct hint_sent {
    fc_hint *hint;
    uint64_t id, until_ms;
} hint_sent;

typedef struct node {
    uint64_t id;
    bool connected, leaves;
    fc_hints *hints; /* NULL until the first hint is queued. */
    hint_sent sent[HINTS_IN_FLIGHT];
    uint32_t sent_count;
} node;

void leaderless_add_hint(leaderless *self, uint64_t id, const partition *p, fc_slice key, fc_slice delta);
void leaderless_hints_tick(leaderless *self);
/* Handle the acknowledgement of a hinted handoff write: free the hint that was sent to node `from` as request `id`.
 * Returns false if that request was not a hint. */
bool leaderless_ack_hint(leaderless *self, uint64_t from, uint64_t id);
void leaderless_free_hints(node *target);

/* --- anti_entropy.c ----------------------------------------------------------------------------------------------- */

#define SYNC_SESSIONS 16u /* Maximum concurrent anti-entropy sessions. */

typedef struct sync_session {
    uint64_t id; /* ID of this anti-entropy session's pending request, or 0 if the session is unused. */
    uint64_t until_ms;
    partition *partition;
    uint64_t peer;
    /* Reported by the peer at the start of the session: `time` is its hybrid logical clock, and `low` is the timestamp
     * up to which it has every replica's updates. */
    uint64_t time, low;
    bool handing_off;
    /* Level of the Merkle tree node that is being requested from the peer. It equals LEVELS if that node is a leaf. */
    uint32_t level;
    uint32_t node[LEVELS + 1];
    /* For each Merkle tree level, a bitmask of the child nodes whose hashes differ from the peer's and that have not
     * been visited yet. */
    uint32_t differ[LEVELS];
    fc_grow after; /* Last key merged from the current leaf. */
} sync_session;

void leaderless_anti_entropy_tick(leaderless *self);
void leaderless_on_tree_request(leaderless *self, uint64_t from, fc_slice message);
void leaderless_on_tree_response(leaderless *self, uint64_t from, fc_slice message);
void leaderless_on_leaf_request(leaderless *self, uint64_t from, fc_slice message);
void leaderless_on_leaf_response(leaderless *self, uint64_t from, fc_slice message);

/* --- top-level state ---------------------------------------------------------------------------------------------- */

struct fc_leaderless {
    fc_leaderless_options options;
    fc_store *store;
    fc_wal_pos written;
    space *spaces;
    uint64_t actor;
    fc_hlc clock;
    /* Last value of the hybrid logical clock that was saved to disk. After a restart, the clock is at least this
     * value. */
    uint64_t durable_time;
    uint64_t clock_save_ms; /* Earliest time to persist the clock again. */
    uint64_t now_ms, wall_ms, ready_ms;
    /* Monotonic time before which expired values are not purged. The delay leaves time to detect a wrong wall clock by
     * comparing it with a peer's. 0 until a peer connects. */
    uint64_t wall_checked_ms;
    uint64_t last_id;
    node nodes[FC_LEADERLESS_NODES];
    uint32_t nodes_count;
    command **commands; /* Commands in flight, indexed by ID modulo 2 * commands_max. */
    command *oldest, *newest;
    command *early; /* Oldest command that arrived just after startup and must wait until the time `ready_ms`. */
    uint32_t commands_count;
    wait *waits, **waits_end;
    sync_session sessions[SYNC_SESSIONS];
    uint32_t sync_cursor; /* Next partition to consider for anti-entropy, counted across all keyspaces. */
    uint64_t upkeep_ms, offer_ms, sweep_ms;
    fc_grow message, key_buffer;
    bool message_ok;
    fc_leaderless_stats stats;
};

node *leaderless_find_node(const leaderless *self, uint64_t id);
static inline fc_slice slice_of(const fc_grow *g) { return (fc_slice){g->p, g->len}; }
