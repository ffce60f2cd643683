/* Requests that fail after they were queued, because the log refuses them or their user has lost a permission. Each is
 * replaced with its error, and the rest of its batch continues. */
#include <errno.h>

#include "expiry.h"
#include "refusal.h"
#include "write_queue.h"

#define FULL_MS 1000u /* How long writes that add data are rejected after ENOSPC. */

/* A full disk is assumed to last for FULL_MS. Any error other than that or a lack of memory is permanent. */
const char *kvs_note_log_error(server *s, int error)
{
    switch (error) {
    case -ENOMEM:
        return KV_NOT_LOGGED;
    case -ENOSPC:
        s->full_until_ms = fc_loop_now_ms(s->loop) + FULL_MS;
        s->stats.full = s->disk_space.is_full || s->topology->is_own_disk_full(s);
        return KV_DISK_FULL;
    default:
        s->stats.error = error;
        return KV_READ_ONLY;
    }
}

/* Returns whether a full disk must refuse the request. The commands of scripts are checked when they run. */
static bool adds_data(shard *sh, const batch *b, const item *request)
{
    for (const item *it = request; it <= request + request->count; it++) {
        if (!it->logged || !it->command || it->script)
            continue;
        /* A server command is logged only as a broadcast, which takes space in the log and frees none. */
        bool is_server_command = !it->command->run;
        if (is_server_command || (it->command->flags & FC_COMMAND_GROWS))
            return true;
    }
    return false;
}

/* Returns whether the request writes, may write, or reads a key whose expiry has yet to be logged. */
static bool needs_log(shard *sh, const batch *b, const item *request)
{
    for (const item *it = request; it <= request + request->count; it++) {
        if (it->logged || it->script)
            return true;
        bool reads_keys = it->kind != ITEM_RESULT && it->command && it->command->run;
        if (!reads_keys)
            continue;
        uint32_t argc;
        const fc_slice *args = kvs_batch_args(sh->s, b, it, &argc);
        if (args && kvs_has_overdue_key(sh, it->db, it->command, args, argc))
            return true;
    }
    return false;
}

/* Fails the requests of a batch that the log has refused; its reads remain. With `may_retry`, the first refusal for a
 * full disk fails only the requests that add data, so that deletions are proposed again. */
void kvs_fail_refused(shard *sh, batch *b, int error, bool may_retry)
{
    const char *reason = kvs_note_log_error(sh->s, error);
    b->refused = 0;
    if (error == -ENOSPC && may_retry && !b->disk_full) {
        kvs_batch_fail_requests(sh, b, adds_data, reason);
        b->disk_full = true;
        b->grows = false; /* A full disk still accepts an entry that adds no data (PROPOSE_URGENT). */
        for (uint32_t i = b->first; i < b->count; i += 1 + b->items[i].count)
            if (needs_log(sh, b, &b->items[i]))
                return; /* The batch keeps its entry for the retry. */
    }
    /* There is no retry, so only the requests that can run without a log entry remain. */
    kvs_batch_fail_requests(sh, b, needs_log, reason);
    b->entry.len = 0;
    b->needs_trial = false;
}

void kvs_shard_on_refused(shard *sh, int error)
{
    batch *b = take_waiting(sh);
    if (b->origin) /* The follower decides what to send again. */
        sh->s->topology->refuse_forwarded(sh, b, error);
    bool has_local_requests = !b->origin && b->first != b->count;
    if (!has_local_requests) {
        kvs_note_log_error(sh->s, error);
        kvs_batch_recycle(sh->s, b);
        return;
    }
    push_front(sh, b);
    /* The writes of scripts are discarded, and the requests that made them take their place. */
    if (b->state == BATCH_EFFECTS)
        sh->queued = restore_scripts(sh->s, b);
    sh->queued->state = BATCH_NEW;
    kvs_fail_refused(sh, sh->queued, error, /* may_retry */ true);
}

static bool is_no_longer_permitted(shard *sh, const batch *b, const item *request)
{
    for (const item *it = request; it <= request + request->count; it++)
        if (sh->s->access->is_outdated(sh->s, b, it))
            return true;
    return false;
}

void kvs_check_permissions(shard *sh, batch *b)
{
    if (FC_LIKELY(b->settings_version == sh->s->settings_version) || b->origin)
        return;
    b->settings_version = sh->s->settings_version;
    kvs_batch_fail_requests(sh, b, is_no_longer_permitted, PERMISSION_REVOKED);
}
