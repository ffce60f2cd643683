/* Maps names to clients: channels to their subscribers, and keys to the clients that are blocked on them. */
#ifndef FC_KV_SERVER_REGISTRY_H
#define FC_KV_SERVER_REGISTRY_H

#include "fc/base/base.h"

typedef struct fc_kvserver server;
typedef struct client client;
typedef struct registry_entry registry_entry;

typedef struct membership { /* Links a client to a channel that it subscribes to, or a key that it is blocked on. */
    client *client;
    registry_entry *entry;
    struct membership *next, *prev;               /* Other clients of this channel or key, in order of arrival. */
    struct membership *client_next, *client_prev; /* Other channels or keys of this client. */
} membership;

struct registry_entry {
    registry_entry *next;
    uint64_t hash;
    membership *first, *last;
    uint32_t count;
    uint32_t n;
    char name[];
};

typedef struct registry {
    registry_entry **slots; /* Hash buckets, a power of two in number. NULL if the registry is empty. */
    uint32_t capacity, count;
} registry;

typedef struct membership_list { /* The channels or keys that one client is registered for. */
    membership *first;
    uint32_t count;
} membership_list;

typedef enum registry_kind { CHANNELS, PATTERNS, SHARD_CHANNELS, BLOCKING_KEYS, REGISTRY_KINDS } registry_kind;

registry_entry *kvs_registry_find(const server *s, registry_kind kind, fc_slice name);
/* Registers the client under `name`. Returns 1, 0 if it was already registered, or -ENOMEM. */
int kvs_registry_add(client *c, registry_kind kind, fc_slice name);
void kvs_registry_remove(client *c, registry_kind kind, fc_slice name);
void kvs_registry_remove_all(client *c, registry_kind kind);
static inline fc_slice registry_entry_name(const registry_entry *p) { return (fc_slice){p->name, p->n}; }

#endif
