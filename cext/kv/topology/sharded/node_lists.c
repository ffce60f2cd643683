#include "node_lists.h"

#include <string.h>

#include "fc/base/hash.h"
#include "kv/topology/cluster/leaders.h"
#include "slots.h"

#define ADDRESS_BUCKETS 4096u
#define BEFORE_START UINT32_MAX  /* The generation of a list that was sent before this node started. */
#define SLOTS_UNTIL_REDIRECT 16u /* With five nodes, 97% of the clients that use this many have met a moved one. */

/* The lists of nodes that were sent to the clients with one IP address and library. */
typedef struct address_record {
    uint32_t generation; /* This node's generation at the time of the latest list, or 0. */
    uint32_t lists_sent; /* By all nodes, since this one has started. */
} address_record;

typedef struct node_lists_state {
    bool is_primary[PEERS_MAX];                /* For each of cluster_state.peers. */
    uint32_t generation;                       /* It starts at 1, and grows whenever another node becomes a primary. */
    address_record addresses[ADDRESS_BUCKETS]; /* See bucket_of. */
} node_lists_state;

typedef struct client_list {
    uint32_t generation; /* The generation of primaries that the client is assumed to know. */
    /* How often the slot of its commands has changed during `slots_generation`. */
    uint32_t slots_used, slots_generation, last_slot;
    /* The generation in which it was last refused, and address_record.lists_sent at the first such refusal. */
    uint32_t refused_generation, lists_sent_at_refusal;
} client_list;

extern feature kvs_node_lists_feature;

static node_lists_state *state_of(const server *s) { return server_state(s, &kvs_node_lists_feature); }
static client_list *client_of(const client *c) { return client_state(c, &kvs_node_lists_feature); }

/* A node forgets the addresses when it restarts. After a rolling restart, none would know that a list is outdated. */
static void send_addresses(server *s, uint64_t to)
{
    uint8_t bitmap[ADDRESS_BUCKETS / 8] = {};
    for (uint32_t bucket = 0; bucket < ADDRESS_BUCKETS; bucket++)
        if (state_of(s)->addresses[bucket].generation)
            bitmap[bucket / 8] |= 1u << bucket % 8;
    kvs_peers_send(s, PEER_CLIENT_ADDRESSES, to, (fc_slice){(const char *)bitmap, sizeof bitmap});
}

void kvs_node_lists_receive_addresses(server *s, fc_slice payload)
{
    const uint8_t *bitmap = (const uint8_t *)payload.p;
    for (uint32_t bucket = 0; bucket < ADDRESS_BUCKETS && bucket / 8 < payload.n; bucket++) {
        address_record *address = &state_of(s)->addresses[bucket];
        bool has_list = bitmap[bucket / 8] & (1u << bucket % 8);
        if (has_list && !address->generation)
            address->generation = BEFORE_START;
    }
}

/* A node becomes a primary when it leads a group. It stays one for as long as the lists of nodes name it, which they
 * may do in place of a missing leader. */
static void update_generation(server *s)
{
    const cluster_state *cluster = cluster_of(s);
    node_lists_state *state = state_of(s);
    bool is_primary[PEERS_MAX] = {0};
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++) {
        if (!cluster->groups[number].replica_count)
            continue;
        const peer_info *peer = kvs_peers_find(s, kvs_primary_of(s, number));
        if (!peer)
            continue;
        ptrdiff_t i = peer - cluster->peers;
        is_primary[i] |= state->is_primary[i] || peer->id == kvs_leader_of(s, number);
    }
    for (uint32_t i = 0; i < PEERS_MAX; i++) {
        if (is_primary[i] && !state->is_primary[i]) {
            state->generation++;
            send_addresses(s, cluster->peers[i].id);
        }
        state->is_primary[i] = is_primary[i];
    }
}

void kvs_node_lists_tick(server *s) { update_generation(s); }

/* The library's name (CLIENT SETINFO) tells apart the clients at one address that refresh at different times. */
static uint64_t bucket_of(const client *c)
{
    const fc_hash_key key = {0}; /* All nodes must agree on it. */
    const char *library = c->info.lib_name ? c->info.lib_name : "";
    uint64_t hash = fc_hash(&key, c->peer.ip, sizeof c->peer.ip) ^ fc_hash(&key, library, strlen(library));
    return hash % ADDRESS_BUCKETS;
}

static void note_list_sent(server *s, uint64_t bucket)
{
    update_generation(s);
    address_record *address = &state_of(s)->addresses[bucket];
    address->generation = state_of(s)->generation;
    address->lists_sent++;
}

/* All nodes must hear of it, because a client may ask any of them, even one that the list does not name yet. */
void kvs_node_lists_note_sent(client *c)
{
    server *s = c->s;
    uint64_t bucket = bucket_of(c);
    note_list_sent(s, bucket);
    client_of(c)->generation = state_of(s)->generation;
    kvs_peers_send_fields(s, PEER_TOPOLOGY_SENT, ALL_NODES, (uint64_t *const[]){&bucket}, 1, (fc_slice){"", 0});
}

void kvs_node_lists_receive(server *s, fc_slice payload)
{
    uint64_t bucket;
    if (!kvs_peers_read_fields(payload, (uint64_t *const[]){&bucket}, 1).p || bucket >= ADDRESS_BUCKETS)
        return;
    note_list_sent(s, bucket);
}

/* A client that uses many slots is redirected to a new primary, and refreshes its list then. */
void kvs_node_lists_note_slot(client *c, uint32_t slot)
{
    client_list *own = client_of(c);
    uint32_t current = state_of(c->s)->generation;
    if (FC_LIKELY(own->generation == current) || slot == own->last_slot)
        return;
    if (own->slots_generation != current)
        own->slots_used = 0;
    own->slots_generation = current;
    own->last_slot = slot;
    own->slots_used++;
    if (own->slots_used >= SLOTS_UNTIL_REDIRECT)
        own->generation = current;
}

/* Returns whether the last list that was sent to the address is older. That holds only once, because the connection
 * may also belong to a tool that has no list. It detects the clients that reconnect without asking again. */
static bool take_outdated_address(address_record *address, uint32_t current)
{
    bool is_outdated = address->generation && address->generation != current;
    if (is_outdated)
        address->generation = current;
    return is_outdated;
}

/* A connection that is older than that primary is trusted again once it has asked for the list or used many slots, or
 * once its address has asked after a refusal. An earlier request may have come from another process on that host. */
bool kvs_may_lack_primary(client *c)
{
    update_generation(c->s);
    uint32_t current = state_of(c->s)->generation;
    client_list *own = client_of(c);
    address_record *address = &state_of(c->s)->addresses[bucket_of(c)];
    if (own->slots_generation == current && own->slots_used >= SLOTS_UNTIL_REDIRECT)
        return false;
    bool is_address_outdated = take_outdated_address(address, current);
    if (own->generation == current)
        return is_address_outdated;
    if (own->refused_generation != current) {
        own->refused_generation = current;
        own->lists_sent_at_refusal = address->lists_sent;
        return true;
    }
    /* An address that has never asked has no cluster client, so nothing would ever end the refusals. */
    if (address->lists_sent && address->lists_sent == own->lists_sent_at_refusal)
        return true;
    own->generation = current;
    return false;
}

static void init(server *s) { state_of(s)->generation = 1; }

static void on_client_open(client *c) { client_of(c)->generation = state_of(c->s)->generation; }

feature kvs_node_lists_feature = {
    .server_bytes = sizeof(node_lists_state),
    .client_bytes = sizeof(client_list),
    .init = init,
    .client_open = on_client_open,
};
