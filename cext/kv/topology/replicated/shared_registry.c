/* A PEER_REGISTRY message has a type, the sender's version, a registry kind and a value (varints), and then a name.
 * Every update increases the version by one. A node that notices a gap requests all entries again. */
#include "shared_registry.h"
#include "kv/core/server.h"
#include "kv/topology/cluster/cluster.h"
#include "kv/topology/cluster/peers.h"

#define REQUEST_INTERVAL_MS 500u

typedef enum registry_message {
    REGISTRY_UPDATE,
    REGISTRY_VERSION,
    REGISTRY_REQUEST,
    REGISTRY_RESET, /* Starts the response to REGISTRY_REQUEST. An update for each entry follows. */
} registry_message;

/* Returns what other nodes learn of an entry: the rank of its longest waiter for a blocking key, otherwise its number
 * of clients. It is 0 if the entry has no local clients. */
static uint64_t shared_value(registry_kind kind, const registry_entry *entry)
{
    if (!entry || !entry->first)
        return 0;
    if (kind == BLOCKING_KEYS)
        return waiter_rank(entry->first->since_us, entry->first->client->db);
    return entry->count;
}

static void send_message(server *s, uint64_t to, registry_message type, uint64_t version, registry_kind kind,
                         const registry_entry *entry)
{
    char head[4 * FC_VARINT64_MAX];
    char *p = fc_put_varint(head, type);
    p = fc_put_varint(p, version);
    p = fc_put_varint(p, kind);
    p = fc_put_varint(p, shared_value(kind, entry));
    fc_slice name = entry ? registry_entry_name(entry) : (fc_slice){"", 0};
    kvs_peers_send_parts(s, PEER_REGISTRY, to, (fc_slice){head, (size_t)(p - head)}, name);
}

void kvs_shared_registry_update(server *s, registry_kind kind, const registry_entry *entry)
{
    if (kind > BLOCKING_KEYS) /* The later kinds are not shared. */
        return;
    cluster_of(s)->registry_version++;
    send_message(s, 0, REGISTRY_UPDATE, cluster_of(s)->registry_version, kind, entry);
}

/* Returns the number of entries that have local clients. */
static uint64_t count_local_entries(const registry *r)
{
    uint64_t count = 0;
    for (uint32_t i = 0; i < r->capacity; i++)
        for (const registry_entry *entry = r->slots[i]; entry; entry = entry->next)
            count += entry->first != NULL;
    return count;
}

/* Sends the entries that have local clients, numbered from `version` + 1. Returns the last version. */
static uint64_t send_local_entries(server *s, uint64_t to, registry_kind kind, uint64_t version)
{
    const registry *r = &s->registries[kind];
    for (uint32_t i = 0; i < r->capacity; i++)
        for (const registry_entry *entry = r->slots[i]; entry; entry = entry->next) {
            if (!entry->first)
                continue;
            version++;
            send_message(s, to, REGISTRY_UPDATE, version, kind, entry);
        }
    return version;
}

/* Sends a reset, and then all entries as updates. Each update advances the receiver's version by one, so the reset
 * starts that many versions back. The receiver thus reaches the current version only if every update arrives. */
static void send_all(server *s, uint64_t to)
{
    uint64_t version = cluster_of(s)->registry_version;
    for (registry_kind kind = 0; kind <= BLOCKING_KEYS; kind++)
        version -= count_local_entries(&s->registries[kind]);
    send_message(s, to, REGISTRY_RESET, version, /* kind */ 0, /* entry */ NULL);
    for (registry_kind kind = 0; kind <= BLOCKING_KEYS; kind++)
        version = send_local_entries(s, to, kind, version);
}

/* Handles a PEER_REGISTRY message. The peer's recorded version advances only through consecutive updates, so after a
 * lost one its next REGISTRY_VERSION differs, and this node requests all entries again. */
void kvs_shared_registry_receive(server *s, uint64_t from, fc_slice payload)
{
    uint64_t type = 0;
    uint64_t version = 0;
    uint64_t kind = 0;
    uint64_t value = 0;
    uint64_t *fields[] = {&type, &version, &kind, &value};
    fc_slice name = kvs_peers_read_fields(payload, fields, FC_ARRAY_LEN(fields));
    if (!name.p || kind > BLOCKING_KEYS)
        return;
    peer_info *peer = kvs_peers_get(s, from);
    if (!peer)
        return;
    uint64_t now_ms = fc_loop_now_ms(s->loop);
    peer->has_clients = true;
    if (type == REGISTRY_REQUEST) {
        send_all(s, from);
    } else if (type == REGISTRY_RESET) {
        kvs_registry_drop_node(s, from);
        peer->registry_version = version;
    } else if (type == REGISTRY_UPDATE) {
        bool is_stored = kvs_registry_set_remote(s, (registry_kind)kind, name, from, value);
        if (is_stored && version == peer->registry_version + 1)
            peer->registry_version = version;
        RUN_HOOK(remote_clients_changed, s, (registry_kind)kind, name);
    } else if (version != peer->registry_version && now_ms >= peer->registry_requested_ms + REQUEST_INTERVAL_MS) {
        peer->registry_requested_ms = now_ms;
        send_message(s, from, REGISTRY_REQUEST, /* version */ 0, /* kind */ 0, /* entry */ NULL);
    }
}

/* Forgets the clients of disconnected nodes, and sends this node's version so that the others can detect lost
 * updates. */
void kvs_shared_registry_tick(server *s)
{
    for (peer_info *peer = cluster_of(s)->peers; peer < cluster_of(s)->peers + PEERS_MAX; peer++)
        if (peer->has_clients && !fc_kvserver_is_connected(s, peer->id)) {
            kvs_registry_drop_node(s, peer->id);
            peer->has_clients = false;
            peer->registry_version = 0;
            for (registry_kind kind = 0; kind <= BLOCKING_KEYS; kind++)
                RUN_HOOK(remote_clients_changed, s, kind, (fc_slice){NULL, 0});
        }
    send_message(s, ALL_NODES, REGISTRY_VERSION, cluster_of(s)->registry_version, /* kind */ 0, /* entry */ NULL);
}
