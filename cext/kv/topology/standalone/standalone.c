/* The topology of a node that belongs to no cluster. */
#include "kv/core/dispatch.h"
#include "kv/core/levels.h"
#include "kv/core/pause.h"

static exec_mode choose_mode(const server *s, const shard *sh, bool writes, fc_kv_read read)
{
    return writes && sh->log ? EXEC_VIA_LOG : EXEC_LOCAL;
}

static bool run_keyed(client *c, const fc_command *command, fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    bool writes = command->flags & FC_COMMAND_WRITES;
    if (FC_UNLIKELY(s->stats.error) && writes)
        return kvs_reject(c, command, KV_READ_ONLY, args, argc);
    levels wanted = levels_of_command(c, command, args, argc);
    return kvs_run_in_shard(c, s->standalone, choose_mode(s, s->standalone, writes, wanted.read), wanted.write, command,
                            args, argc);
}

/* A node without a log applies writes immediately. It serves the clients that a command has unblocked before another
 * command can take their data, and evicts keys after the write that needed the room. */
static void after_request(server *s, const fc_command *command)
{
    shard *sh = s->standalone;
    if (FC_LIKELY(sh->log != NULL))
        return;
    if (sh->open_batch || sh->queued)
        kvs_shard_propose(sh);
    if (s->settings.eviction.policy != FC_NOEVICTION && command &&
        (command->flags & FC_COMMAND_GROWS || !command->run) && !kvs_is_paused(s, true))
        kvs_shard_evict(sh, false);
}

static const char *rejection(server *s, const batch *b, const item *it, const char *reason) { return reason; }

const topology kvs_standalone = {.run_keyed = run_keyed,
                                 .run_server_command = kvs_run_server_command,
                                 .after_request = after_request,
                                 .exec_mode = choose_mode,
                                 .rejection = rejection,
                                 .submit = kvs_shard_submit,
                                 .start_scripts = kvs_shard_start_scripts};
