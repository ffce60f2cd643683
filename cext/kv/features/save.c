/* SAVE and the other commands that request snapshots, and SHUTDOWN. */
#include "fc/base/event.h"
#include "kv/commands/rows.h"
#include "kv/core/pause.h"
#include "kv/core/reply.h"
#include "kv/core/snapshot.h"

#define SNAPSHOT_FAILED "ERR cannot write the snapshot. See the server log for the cause"
/* SHUTDOWN renews its pause while the snapshot is being written, so the pause ends by itself if the command fails. */
#define SAVING_PAUSE_MS 1000u
#define STOPPING_PAUSE_MS 600000u

typedef struct save_state {
    bool is_waiting; /* The client has requested snapshots, and waits for them. */
} save_state;

extern feature kvs_save_feature;

static save_state *save_of(const client *c) { return client_state(c, &kvs_save_feature); }

static void last_save(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_put_integer(&c->s->out, (int64_t)(c->s->stats.last_snapshot_ms / 1000));
}

/* Implements BGSAVE and BGREWRITEAOF. */
static void background_save(client *c, const fc_slice *args, uint32_t argc)
{
    if (argc > 2 || (argc == 2 && !arg_is(args[1], "schedule"))) {
        PUT_ERROR(&c->s->out, "ERR syntax error");
        return;
    }
    /* Only request the snapshot here, because it must not start while a log entry is being applied. */
    FOR_SHARDS (c->s, sh)
        sh->snapshot_requested = true;
    if (arg_is(args[0], "bgsave"))
        PUT_RAW(&c->s->out, "+Background saving started\r\n");
    else
        PUT_RAW(&c->s->out, "+Background append only file rewriting started\r\n");
}

/* Requests snapshots for SAVE, and returns whether they are still pending. Unlike in Redis, other clients do not
 * wait. */
static bool save_must_wait(client *c, const fc_slice *args)
{
    server *s = c->s;
    if (!save_of(c)->is_waiting) { /* This is the first call for this request. */
        FOR_SHARDS (s, sh)
            sh->snapshot_requested = true;
        c->snapshot_failures = s->snapshots.failures; /* Only later failures concern this request. */
        s->snapshots.retry_ms = 0;                    /* Only automatic retries back off. */
    }
    save_of(c)->is_waiting = true;
    if (kvs_snapshot_failed_for(c))
        return false;
    FOR_SHARDS (s, sh)
        if (sh->snapshot_requested && shard_is_open(sh))
            return true;
    return s->snapshots.writer != NULL;
}

/* Replies to SAVE, once save_must_wait has let the snapshots finish. */
static void save(client *c, const fc_slice *args, uint32_t argc)
{
    if (c->s->stats.snapshot_error)
        PUT_ERROR(&c->s->out, SNAPSHOT_FAILED);
    else
        PUT_OK(&c->s->out);
    save_of(c)->is_waiting = false;
}

typedef struct shutdown_options {
    bool valid, save, nosave, force, abort;
} shutdown_options;

static shutdown_options read_options(const fc_slice *args, uint32_t argc)
{
    shutdown_options options = {.valid = true};
    bool now = false; /* It has no meaning here, because there is never a wait for lagging replicas. */
    for (uint32_t i = 1; i < argc; i++) {
        if (arg_is(args[i], "save"))
            options.save = true;
        else if (arg_is(args[i], "nosave"))
            options.nosave = true;
        else if (arg_is(args[i], "force"))
            options.force = true;
        else if (arg_is(args[i], "abort"))
            options.abort = true;
        else if (arg_is(args[i], "now"))
            now = true;
        else
            return (shutdown_options){.valid = false};
    }
    bool is_contradictory = options.save && options.nosave;
    bool combines_abort = options.abort && (options.save || options.nosave || options.force || now);
    options.valid = !is_contradictory && !combines_abort;
    return options;
}

/* On a node without a log, delays writes for at least `ms`, because the snapshot of SHUTDOWN would miss them. */
static void pause_unlogged_writes(server *s, uint64_t ms)
{
    if (s->settings.write == FC_KV_MEMORY)
        kvs_pause(s, ms, /*all=*/false);
}

/* Returns whether SHUTDOWN still waits for a snapshot. A node without a log writes a snapshot first, so that a failure
 * leaves it running with its data. */
static bool shutdown_must_wait(client *c, const fc_slice *args)
{
    shutdown_options options = read_options(args, c->request.argc);
    bool has_log = c->s->settings.write != FC_KV_MEMORY;
    bool saves = options.save || (!has_log && !options.nosave && !options.abort);
    if (!options.valid || !saves)
        return false;
    pause_unlogged_writes(c->s, SAVING_PAUSE_MS);
    return save_must_wait(c, args);
}

/* Implements SHUTDOWN, after shutdown_must_wait has let any snapshot finish. If that failed, only FORCE stops the
 * node. */
static void shut_down(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    shutdown_options options = read_options(args, argc);
    if (!options.valid) {
        PUT_ERROR(&s->out, "ERR syntax error");
    } else if (options.abort) {
        kvs_reply_error(&s->out, s->draining_ms ? "ERR A shutdown cannot be aborted" : "ERR No shutdown in progress.");
    } else if (save_of(c)->is_waiting && s->stats.snapshot_error && !options.force) {
        /* The client has waited for a snapshot, and that failed. */
        PUT_ERROR(&s->out, SNAPSHOT_FAILED);
    } else if (!s->settings.ops || !s->settings.ops->on_shutdown(s->settings.owner)) {
        PUT_ERROR(&s->out, "ERR SHUTDOWN cannot stop the program that runs this server. Send it SIGTERM");
    } else {
        fc_event_log(FC_EVENT_WARNING, FC_EVENT_NO_GROUP, "shutting down, because a client sent SHUTDOWN");
        s->snapshots.skip_last = options.nosave;
        pause_unlogged_writes(s, STOPPING_PAUSE_MS);
        kvs_client_hold(c, HELD_ORDER); /* As in Redis, there is no reply. The connection closes when the node stops. */
    }
    save_of(c)->is_waiting = false;
}

static const server_command commands[] = {
    {COMMAND("lastsave", 1, "server", "1.0.0", "Returns the Unix time of the last snapshot.", ANY_STATE | FAST,
             CAT_ADMIN | CAT_DANGEROUS),
     .c.tips = VARIES, .flags = CMD_BATCHABLE, .run = last_save},
    {COMMAND("bgsave", -1, "server", "1.0.0", "Starts a snapshot in the background.",
             ADMIN | NOSCRIPT | FC_COMMAND_NO_ASYNC_LOADING, 0),
     .c.syntax = "[SCHEDULE]", .run = background_save},
    {COMMAND("save", 1, "server", "1.0.0", "Writes a snapshot and waits until it is complete.",
             ADMIN | NOSCRIPT | FC_COMMAND_NO_MULTI | FC_COMMAND_NO_ASYNC_LOADING, 0),
     .run = save, .must_wait = save_must_wait},
    {COMMAND("bgrewriteaof", 1, "server", "1.0.0", "Starts a snapshot, after which the log is compacted.",
             ADMIN | NOSCRIPT | FC_COMMAND_NO_ASYNC_LOADING, 0),
     .run = background_save},
    {COMMAND("shutdown", -1, "server", "1.0.0", "Stops this node.",
             ADMIN | NOSCRIPT | ANY_STATE | FC_COMMAND_NO_MULTI | FC_COMMAND_ALLOW_BUSY, 0),
     .c.syntax = "[NOSAVE|SAVE] [NOW] [FORCE] [ABORT]", .run = shut_down, .must_wait = shutdown_must_wait},
    {.c = {0}},
};

feature kvs_save_feature = {
    .commands = commands,
    .client_bytes = sizeof(save_state),
};
