/* What both modes of a cluster need to route a request: whether this node can serve it. */

#include "routing.h"
#include "kv/core/command_table.h"
#include "kv/core/dispatch.h"
#include "kv/core/levels.h"
#include "kv/core/routing.h"
#include "replica.h"

bool kvs_is_starting(const server *s)
{
    return fc_loop_now_ms(s->loop) < s->started_ms + 2 * (uint64_t)s->settings.election_ms;
}

/* Decides how a leader executes a command. A read runs at once if it may be stale, or if a lease is enough and the
 * leader holds one. Any other read waits until the log has confirmed leadership. */
exec_mode kvs_leader_exec_mode(const shard *sh, bool writes, fc_kv_read read)
{
    if (writes)
        return EXEC_VIA_LOG;
    if (read == FC_KV_ANY)
        return EXEC_LOCAL;
    if (read == FC_KV_LEASE && fc_raft_group_lease(replica_of(sh)->group))
        return EXEC_LOCAL;
    return EXEC_VIA_LOG;
}

bool kvs_run_in_slot(client *c, shard *sh, uint32_t slot, const fc_command *command, fc_slice *args, uint32_t argc)
{
    levels wanted = levels_of_command(c, command, args, argc);
    exec_mode mode = exec_mode_of(c, sh, command->flags & FC_COMMAND_WRITES, wanted.read);
    if (mode == EXEC_WAIT)
        return defer_request(c, HELD_RETRY);
    /* A client cancels a blocking command by hanging up, and then expects no reply. ioredis would follow a redirect,
     * and so never finish disconnecting. */
    if (mode == EXEC_REDIRECT && has_hung_up(c) && kvs_may_block(command, args, argc)) {
        kvs_client_close_after_reply(c);
        return true;
    }
    if (mode == EXEC_REDIRECT)
        return kvs_reject(c, command, c->s->topology->redirect_error(c->s, slot), args, argc);
    /* A node that is shutting down starts no blocking pop, because the client may abandon the connection and lose the
     * element (blocking_role.dismiss_consumers). Closing the connection now would only make the client reconnect in a
     * loop, so the request is held until the node stops listening. */
    bool is_leaving = FC_UNLIKELY(c->s->draining_ms) && sh->forwards;
    if (is_leaving && !c->multi.commands && kvs_is_blocking_pop(command, args, argc))
        return defer_request(c, HELD_RETRY);
    if (c->multi.commands && slot != NO_SLOT) /* The transaction's later commands must use the same slot. */
        c->multi.slot = slot;
    return kvs_run_in_shard(c, sh, mode, wanted.write, command, args, argc);
}
