/* Maps names to clients: channels to their subscribers, and keys to the clients that are blocked on them or track them.
 */
#pragma once

#include "fc/base/base.h"

typedef struct fc_kvserver server;
typedef struct client client;
typedef struct registry_entry registry_entry;

typedef struct membership { /* Links a client to a channel that it subscribes to, or a key that it is blocked on. */
    client *client;
    registry_entry *entry;
    struct membership *next, *prev;               /* Other clients of this channel or key, in order of arrival. */
    struct membership *client_next, *client_prev; /* Other channels or keys of this client. */
    uint64_t since_us;                            /* For a key: the Unix time at which the client blocked. */
} membership;

/* Another node's clients of a channel or key; see topology.share_registry_entry. */
typedef struct remote_clients {
    struct remote_clients *next;
    uint64_t node;
    uint64_t value; /* For a channel, their number. For a key, the waiter_rank of the first one. */
} remote_clients;

/* Returns a number that orders blocked clients by arrival, and whose low byte is the client's database. */
static inline uint64_t waiter_rank(uint64_t since_us, uint8_t db) { return since_us << 8 | db; }

struct registry_entry {
    registry_entry *next;
    uint64_t hash;
    membership *first, *last;
    remote_clients *remote;
    uint64_t yielded_ms; /* Loop time since which local clients have left the key's data to a remote one, or 0. */
    uint32_t count;      /* Number of local clients. */
    uint32_t n;
    char name[];
};

typedef struct registry {
    registry_entry **slots; /* Hash buckets, a power of two in number. NULL if the registry is empty. */
    uint32_t capacity, count;
    size_t bytes; /* Total length of the names. */
} registry;

typedef struct membership_list { /* The channels or keys that one client is registered for. */
    membership *first;
    uint32_t count;
} membership_list;

typedef enum registry_kind {
    CHANNELS,
    PATTERNS,
    SHARD_CHANNELS,
    MONITORS,
    BLOCKING_KEYS,
    TRACKED_KEYS,
    TRACKED_PREFIXES,
    WATCHED_MISSING_KEYS,
    REGISTRY_KINDS
} registry_kind;

#define ALL_COMMANDS ((fc_slice){"", 0}) /* The only name in MONITORS. */

registry_entry *kvs_registry_find(const server *s, registry_kind kind, fc_slice name);
/* Registers the client under `name`. Returns 1, 0 if it was already registered, or -ENOMEM. */
int kvs_registry_add(client *c, registry_kind kind, fc_slice name);
void kvs_registry_remove(client *c, registry_kind kind, fc_slice name);
void kvs_registry_remove_all(client *c, registry_kind kind);
/* Sets remote_clients.value for a node; 0 removes the record. Returns false if memory is exhausted. */
bool kvs_registry_set_remote(server *s, registry_kind kind, fc_slice name, uint64_t node, uint64_t value);
/* Removes all records of the clients of `node`, or of all other nodes if it is 0. */
void kvs_registry_drop_node(server *s, uint64_t node);
/* Removes an entry's records of the clients of `node`, or of all other nodes if it is 0. May free the entry. */
void kvs_registry_drop_remote(server *s, registry_kind kind, registry_entry *p, uint64_t node);
/* Sends out-of-band data to this node's clients that are registered under `name`. */
void kvs_registry_push(server *s, registry_kind kind, fc_slice name, fc_slice data);
/* Returns the number of a channel's subscribers on all nodes. */
static inline uint32_t registry_entry_subscribers(const registry_entry *p)
{
    uint32_t count = p->count;
    for (const remote_clients *r = p->remote; r; r = r->next)
        count += (uint32_t)r->value;
    return count;
}
static inline fc_slice registry_entry_name(const registry_entry *p) { return (fc_slice){p->name, p->n}; }
