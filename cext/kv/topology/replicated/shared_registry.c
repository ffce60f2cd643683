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

static void send_message(server *s, uint64_t to, registry_message type, uint64_t version, registry_kind kind,
                         const registry_entry *entry)
{
    char head[4 * FC_VARINT64_MAX];
    const membership *first = entry ? entry->first : NULL;
    uint64_t value = !first                  ? 0
                     : kind == BLOCKING_KEYS ? waiter_rank(first->since_us, first->client->db)
                                             : entry->count;
    char *p = fc_put_varint(fc_put_varint(fc_put_varint(fc_put_varint(head, type), version), kind), value);
    kvs_peers_send_parts(s, PEER_REGISTRY, to, (fc_slice){head, (size_t)(p - head)},
                         entry ? registry_entry_name(entry) : (fc_slice){"", 0});
}

void kvs_shared_registry_update(server *s, registry_kind kind, const registry_entry *p)
{
    if (kind <= BLOCKING_KEYS)
        send_message(s, 0, REGISTRY_UPDATE, ++cluster_of(s)->registry_version, kind, p);
}

/* Sends all entries, numbered so that the last one has the current version. */
static void send_all(server *s, uint64_t to)
{
    uint64_t version = cluster_of(s)->registry_version;
    for (int sending = 0; sending < 2; sending++) {
        for (registry_kind kind = 0; kind <= BLOCKING_KEYS; kind++)
            for (uint32_t i = 0; i < s->registries[kind].capacity; i++)
                for (const registry_entry *p = s->registries[kind].slots[i]; p; p = p->next) {
                    if (p->first && sending)
                        send_message(s, to, REGISTRY_UPDATE, ++version, kind, p);
                    else if (p->first)
                        version--;
                }
        if (!sending)
            send_message(s, to, REGISTRY_RESET, version, 0, NULL);
    }
}

void kvs_shared_registry_receive(server *s, uint64_t from, fc_slice text)
{
    uint64_t type = 0, version = 0, kind = 0, value = 0, *fields[] = {&type, &version, &kind, &value};
    fc_slice name = kvs_peers_read_fields(text, fields, FC_ARRAY_LEN(fields));
    peer_info *peer = name.p && kind <= BLOCKING_KEYS ? kvs_peers_get(s, from) : NULL;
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
        if (kvs_registry_set_remote(s, (registry_kind)kind, name, from, value) && version == peer->registry_version + 1)
            peer->registry_version = version;
        RUN_HOOK(remote_clients_changed, s, (registry_kind)kind, name);
    } else if (version != peer->registry_version && now_ms >= peer->registry_requested_ms + REQUEST_INTERVAL_MS) {
        peer->registry_requested_ms = now_ms;
        send_message(s, from, REGISTRY_REQUEST, 0, 0, NULL);
    }
}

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
    send_message(s, 0, REGISTRY_VERSION, cluster_of(s)->registry_version, 0, NULL);
}
