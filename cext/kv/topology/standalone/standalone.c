/* The topology of a node that belongs to no cluster. */
#include <errno.h>

#include "fc/base/event.h"
#include "fc/net/accept.h"
#include "kv/core/dispatch.h"
#include "kv/core/levels.h"
#include "kv/core/pause.h"
#include "kv/core/propose.h"
#include "kv/core/snapshot.h"
#include "standalone.h"

/* --- the server's life ------------------------------------------------------------------------------------------ */

static int start(server *s)
{
    if (s->settings.write == FC_KV_MEMORY) /* The shard then has no log, and applies writes at once. */
        return 0;
    shard *sh = only_shard(s);
    sh->log = kvs_standalone_log_new(sh, standalone_of(s)->wal);
    return sh->log ? 0 : -EMFILE; /* The likely cause is that no descriptor was left for the log's eventfd. */
}

static void drain(server *s) { fc_listeners_close(&s->connections.listeners); }

/* Without a log, only a last snapshot keeps the data. If that fails, stopping the server again retries it. */
static int stop(server *s)
{
    shard *sh = only_shard(s);
    if (sh->log)
        return s->stopped ? 0 : sh->log->ops->finish(sh->log);
    if (sh->applied == sh->snapshot.applied || s->snapshots.skip_last)
        return 0;
    return kvs_snapshot_save_blocking(sh);
}

static void close_wal(server *s)
{
    if (standalone_of(s)->wal)
        fc_wal_close(standalone_of(s)->wal);
}

static void report_log(const server *s, fc_wal_report *report)
{
    if (standalone_of(s)->wal)
        fc_wal_get_report(standalone_of(s)->wal, report);
}

static bool is_own_disk_full(const server *s) { return true; }

/* --- the shard ---------------------------------------------------------------------------------------------------- */

static void init_shard(shard *sh) { sh->is_leader = true; }

static bool locate_snapshot(const shard *sh, snapshot_header *header)
{
    header->position = sh->committed;
    header->raft = sh->snapshot.raft; /* It is empty, unless the repair tool has supplied it (fc_kv_replay_save). */
    return true;
}

static void compact_log(shard *sh)
{
    fc_wal *wal = standalone_of(sh->s)->wal;
    if (wal) /* An offline replay has none. */
        fc_wal_truncate_before(wal, sh->snapshot.position);
    if (sh->log) /* In memory-only mode, the write-ahead log has no entries worth mentioning. */
        fc_event_log(FC_EVENT_INFO, FC_EVENT_NO_GROUP,
                     "compacted the write-ahead log after a snapshot (up to position %llu)",
                     (unsigned long long)sh->snapshot.position);
}

/* --- requests ----------------------------------------------------------------------------------------------------- */

static shard *find_shard(const server *s, uint32_t slot) { return only_shard(s); }

static exec_mode choose_mode(const server *s, const shard *sh, bool writes, fc_kv_read read)
{
    return writes && sh->log ? EXEC_VIA_LOG : EXEC_LOCAL;
}

static bool run_keyed(client *c, const fc_command *command, fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    bool writes = command->flags & FC_COMMAND_WRITES;
    if (FC_UNLIKELY(s->stats.error) && writes) /* The log has failed permanently. */
        return kvs_reject(c, command, KV_READ_ONLY, args, argc);
    levels wanted = levels_of_command(c, command, args, argc);
    exec_mode mode = choose_mode(s, only_shard(s), writes, wanted.read);
    return kvs_run_in_shard(c, only_shard(s), mode, wanted.write, command, args, argc);
}

/* A node without a log applies writes immediately. It serves the clients that a command has unblocked before another
 * command can take their data, and evicts keys after the write that needed the room. */
static void after_request(server *s, const fc_command *command)
{
    shard *sh = only_shard(s);
    if (FC_LIKELY(sh->log != NULL))
        return;
    if (sh->open_batch || sh->queued)
        kvs_shard_propose(sh);
    if (s->settings.eviction.policy == FC_NOEVICTION || !command)
        return;
    bool may_have_grown = (command->flags & FC_COMMAND_GROWS) || !command->run; /* Server commands include EXEC. */
    if (may_have_grown && !kvs_is_paused(s, /* writes */ true))
        kvs_shard_evict(sh, /* background */ false);
}

static const char *rejection(server *s, const batch *b, const item *it, const char *reason) { return reason; }

const topology kvs_standalone = {
    .redis_mode = "standalone",
    .open = kvs_standalone_open,
    .start = start,
    .drain = drain,
    .stop = stop,
    .shutdown_error = "ERR The server is shutting down. The command was not executed.",
    .report_log = report_log,
    .is_own_disk_full = is_own_disk_full,
    .init_shard = init_shard,
    .locate_snapshot = locate_snapshot,
    .compact_log = compact_log,
    .settings_shard = only_shard,
    .shard_of_slot = find_shard,
    .exec_mode = choose_mode,
    .run_keyed = run_keyed,
    .run_server_command = kvs_run_server_command,
    .after_request = after_request,
    .rejection = rejection,
    .submit = kvs_shard_submit,
    .start_scripts = kvs_shard_start_scripts,
};

feature kvs_standalone_feature = {
    .server_bytes = sizeof(standalone_state),
    .free = close_wal,
};
