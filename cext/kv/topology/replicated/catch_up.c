/* Barriers (catch_up.h).
 *
 * A subscription waits for a barrier, so that a lagging follower does not send it earlier messages. Clients often do
 * not wait for its confirmation before they publish on another connection. Such a publisher therefore queues a barrier
 * too. The read queue completes barriers in order, so the subscriber resumes first. */
#include <string.h>

#include "catch_up.h"
#include "forward.h"
#include "kv/core/dispatch.h"
#include "kv/core/routing.h"
#include "kv/topology/cluster/cluster.h"

#define HELLO_AUTH_ARGC 5u /* HELLO protover AUTH username password */

static bool can_ask_leader(client *c, const shard *sh)
{
    return exec_mode_of(c, sh, /* writes */ false, FC_KV_LINEARIZABLE) == EXEC_VIA_LOG;
}

/* Holds a client without pending commands until a barrier has completed, or until it can try again to queue one. */
static void await_barrier(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    size_t from = c->s->out.n;
    if (kvs_enqueue_command(c, data_shard(c->s), command, ITEM_BARRIER, args, argc, FC_KV_QUORUM))
        kvs_client_hold(c, c->pending ? HELD_ORDER : HELD_RETRY);
    c->s->out.n = from; /* This discards any OOM error for the barrier, because the request is tried again. */
}

bool kvs_must_catch_up(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    shard *sh = data_shard(c->s);
    /* A client must be able to authenticate in order to kill a script, and HELLO reads no state without AUTH. */
    bool is_plain_hello = argc < HELLO_AUTH_ARGC && !strcmp(command->name, "hello");
    if (c->s->scripting || c->s->remote_script || is_plain_hello)
        return false;
    /* The subscriptions that have arrived during a barrier share it, because publishers wait for only one. */
    bool subscribes = is_subscription(command);
    if (subscribes && c->pipeline.caught_up)
        c->pipeline.subscribed_ns = c->s->loop->now_ns;
    bool shares_barrier = subscribes && c->pipeline.subscribed_ns == c->s->loop->now_ns;
    if (c->pipeline.caught_up || shares_barrier || !can_ask_leader(c, sh) || sh->is_leader)
        return false;
    await_barrier(c, command, args, argc);
    if (subscribes && c->pipeline.only_reads && !sh->reads.last->subscription_ns)
        sh->reads.last->subscription_ns = c->pipeline.read_ns;
    return true;
}

static bool follows_waiting_subscription(const client *c, const shard *sh)
{
    for (const batch *b = sh->reads.first; b; b = b->next)
        if (b->subscription_ns && b->subscription_ns <= c->pipeline.read_ns)
            return true;
    return false;
}

bool kvs_must_follow_subscriptions(client *c)
{
    const shard *sh = data_shard(c->s);
    /* One barrier suffices for a request, so that a stream of subscriptions cannot hold it forever. */
    if (c->pipeline.caught_up || !follows_waiting_subscription(c, sh) || !can_ask_leader(c, sh))
        return false;
    if (c->pending) { /* Behind pending writes, the barrier would not be in the read queue. */
        kvs_client_hold(c, HELD_ORDER);
        return true;
    }
    fc_slice ping = {"ping", 4}; /* The barrier needs a command that is not logged. It does not run it. */
    await_barrier(c, kvs_command_find(ping), &ping, 1);
    return true;
}
