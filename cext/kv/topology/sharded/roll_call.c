#include "roll_call.h"

#include "kv/topology/cluster/leaders.h"
#include "slots.h"

#define REPEAT_MS 250u /* A call or its answer is lost if the connection breaks. */
#define WAIT_MS 15000u

typedef struct roll_call_state {
    uint64_t latest;              /* The number of this node's last call. */
    uint64_t latest_ms;           /* Its loop time. */
    uint64_t answered[PEERS_MAX]; /* For each of cluster_state.peers, the last call that it has answered. */
} roll_call_state;

typedef struct client_roll_call {
    uint64_t awaited; /* The first call that was sent after the current request had arrived, or 0. */
    uint64_t sent_ms; /* Its loop time. */
} client_roll_call;

extern feature kvs_roll_call_feature;

static roll_call_state *state_of(const server *s) { return server_state(s, &kvs_roll_call_feature); }
static client_roll_call *client_of(const client *c) { return client_state(c, &kvs_roll_call_feature); }

static void send_call(server *s)
{
    roll_call_state *state = state_of(s);
    state->latest++;
    state->latest_ms = fc_loop_now_ms(s->loop);
    kvs_peers_send_fields(s, PEER_ROLL_CALL, ALL_NODES, (uint64_t *const[]){&state->latest}, 1, (fc_slice){"", 0});
}

/* A leader behind a broken link cannot answer, but other nodes vouch for it (leaders.h). */
static bool have_leaders_answered(server *s, uint64_t call)
{
    const cluster_state *cluster = cluster_of(s);
    for (uint32_t number = FIRST_DATA_GROUP; number < FC_KV_GROUPS_MAX; number++) {
        if (!cluster->groups[number].replica_count)
            continue;
        const peer_info *leader = kvs_peers_find(s, kvs_leader_of(s, number));
        if (leader && fc_kvserver_is_connected(s, leader->id) && state_of(s)->answered[leader - cluster->peers] < call)
            return false;
    }
    return true;
}

bool kvs_roll_call_is_answered(client *c)
{
    server *s = c->s;
    client_roll_call *own = client_of(c);
    if (!own->awaited) {
        send_call(s);
        own->awaited = state_of(s)->latest;
        own->sent_ms = state_of(s)->latest_ms;
    }
    if (have_leaders_answered(s, own->awaited))
        return true;
    if (fc_loop_now_ms(s->loop) >= state_of(s)->latest_ms + REPEAT_MS)
        send_call(s);
    return false;
}

bool kvs_roll_call_is_overdue(client *c) { return fc_loop_now_ms(c->s->loop) >= client_of(c)->sent_ms + WAIT_MS; }

void kvs_roll_call_end(client *c) { client_of(c)->awaited = 0; }

void kvs_roll_call_receive(server *s, uint64_t from, fc_slice payload)
{
    kvs_peers_send(s, PEER_ROLL_CALL_ANSWER, from, payload);
}

void kvs_roll_call_receive_answer(server *s, uint64_t from, fc_slice payload)
{
    uint64_t call;
    const peer_info *peer = kvs_peers_find(s, from);
    if (!peer || !kvs_peers_read_fields(payload, (uint64_t *const[]){&call}, 1).p)
        return;
    state_of(s)->answered[peer - cluster_of(s)->peers] = call;
    kvs_clients_release_held(s);
}

feature kvs_roll_call_feature = {
    .server_bytes = sizeof(roll_call_state),
    .client_bytes = sizeof(client_roll_call),
};
