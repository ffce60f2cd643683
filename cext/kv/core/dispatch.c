/* The admission and dispatch of requests. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "apply.h"
#include "broadcast.h"
#include "capacity.h"
#include "client_output.h"
#include "dispatch.h"
#include "eviction.h"
#include "expiry.h"
#include "fc/base/slice.h"
#include "pause.h"
#include "propose.h"
#include "reply.h"
#include "routing.h"
#include "spec.h"
#include "subcommands.h"
#include "timing.h"

/* --- admission ---------------------------------------------------------------------------------------------------- */

static const char SUBSCRIBED[] =
    "ERR Can't execute '%s': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are "
    "allowed in this context";

/* Not an error: check_admission returns it if the command must be retried after keys have been evicted. */
static const char AWAITS_EVICTION[] = "";

/* Returns the error with which the command must be rejected, or NULL if it may run. */
__attribute__((always_inline)) static inline const char *
check_admission(client *c, const fc_command *command, uint16_t server_flags, fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    if (FC_UNLIKELY(!c->authenticated) && !(command->flags & FC_COMMAND_NO_AUTH))
        return "NOAUTH Authentication required.";
    if (FC_UNLIKELY(c->protocol < 3 && subscription_count(c)) && !(server_flags & CMD_PUBSUB_OK))
        return SUBSCRIBED;
    /* The remaining checks apply only to writes that may add data. */
    if (!is_logged(command) || !(command->flags & FC_COMMAND_GROWS))
        return NULL;
    if (FC_UNLIKELY(is_wrapper(command))) {
        const char *reason = s->idempotency->prepare(c, args, argc);
        if (reason)
            return reason;
    }
    /* Scripts are admitted even on a full disk, because some only delete keys, for example to release a lock. Each of
     * their commands is checked when it runs. */
    bool is_script = command->flags & FC_COMMAND_SCRIPT;
    if (is_disk_full(s) && !is_script && fc_command_grows(command, args, argc))
        return KV_DISK_FULL;
    size_t bytes = argc; /* The length of each argument takes at least one byte in the log entry. */
    for (uint32_t i = 0; i < argc; i++)
        bytes += args[i].n;
    /* Only a large request is checked for the memory that its copies need on the way to the log. */
    if (FC_UNLIKELY(bytes > CLIENT_READ_BYTES) && !kvs_has_memory_for(s, bytes, argc))
        return s->memory.errors[OOM_COMMAND];
    memory_verdict verdict = kvs_admit_growth(s, command, args, argc);
    if (FC_LIKELY(verdict == MEMORY_AVAILABLE))
        return NULL;
    return verdict == MEMORY_WAIT ? AWAITS_EVICTION : s->memory.errors[OOM_FULL];
}

/* --- execution ---------------------------------------------------------------------------------------------------- */

/* Returns whether a command could overtake one of the client's pending commands. */
static bool would_overtake(const client *c, bool is_read, bool may_publish)
{
    if (FC_LIKELY(!(c->pipeline.only_reads | c->pipeline.relays_messages)))
        return false;
    /* Pending reads are in a queue of their own, and a plain PUBLISH bypasses the log. The log does not wait for
     * either. */
    bool overtakes_reads = c->pipeline.only_reads && !is_read;
    bool overtakes_messages = c->pipeline.relays_messages && may_publish;
    return overtakes_reads || overtakes_messages;
}

/* Adds a command to a batch of the shard, whose execution replies to it. Returns false if the request must be
 * dispatched again later, and true if it was queued or has received an OOM error. */
bool kvs_enqueue_command(client *c, shard *sh, const fc_command *command, item_kind kind, const fc_slice *args,
                         uint32_t argc, fc_kv_write write)
{
    server *s = c->s;
    if (s->batches.waiting_bytes > s->batches.waiting_bytes_max) {
        if (!c->call) /* An internal client has no requests to resume, so its caller tries again. */
            kvs_client_hold(c, HELD_RETRY);
        return false;
    }

    bool logged = is_logged_for(c, command);
    /* A barrier only makes its command wait, and does not run it. */
    bool is_script = kind != ITEM_BARRIER && needs_interpreter(command, args);
    bool has_keys = command->run || fc_command_first_key(command);
    /* A read of a key whose TTL has just ended needs a log entry, which makes the expiry permanent (expiry.c). */
    bool logs_time = !logged && has_keys && kvs_has_overdue_key(sh, c->db, command, args, argc);
    bool is_read = !logged && !logs_time && !is_script;
    bool may_publish = is_script || (logged && s->writes_may_publish);
    if (would_overtake(c, is_read, may_publish))
        return defer_request(c, HELD_ORDER);

    /* A barrier keeps only the command's name, because the arguments may include a password. */
    uint32_t kept_argc = kind == ITEM_BARRIER ? 1 : argc;
    batch *b = kvs_shard_batch_for(sh, c, is_read);
    bool has_memory = b != NULL;
    if (has_memory && logged)
        has_memory = kvs_batch_add_limits(b, sh);
    if (has_memory && logs_time)
        has_memory = kvs_batch_begin_entry(s, b);
    if (!has_memory || !kvs_batch_add(b, c, command, kind, args, kept_argc)) {
        PUT_ERROR(&s->out, "OOM not enough memory to queue the command");
        return true;
    }

    /* The batch gets the strictest durability level that any of its commands requests. Read-only scripts count too,
     * because they may need a log entry that records the expiry of keys. */
    if (!is_read && write < b->write) /* Lower levels are stricter. */
        b->write = write;
    /* Remember the route that this request's Pub/Sub messages take, so that later ones cannot overtake them. */
    c->pipeline.logs_messages |= may_publish;
    c->pipeline.relays_messages |= !logged && is_loggable_publish(s, command);
    kvs_shard_on_enqueued(sh, b, c);
    if (is_logged(command)) {
        c->written_shards |= shard_bit(sh);
        RUN_REQUEST_HOOK(s, after_enqueue, s, c->db, command, args, argc);
    }
    return true;
}

/* Runs a keyspace command without a batch: a read, or a write to a shard that has no log. */
static void run_now(client *c, shard *sh, const fc_command *command, fc_slice *args, uint32_t argc)
{
    fc_call call = kvs_shard_call(sh);
    call.db = c->db;
    call.no_touch = c->no_touch;
    /* Without a log entry that supplies them, a write gets its index and its memory limits here. */
    if (!sh->log && (command->flags & FC_COMMAND_WRITES)) {
        call.index = ++sh->applied;
        call.memory = kvs_shard_memory_limits(sh);
    }
    size_t from = c->s->out.n;
    bool would_block = kvs_run_command(sh, command, args, argc, &call) == 1;
    if (would_block)
        c->s->blocking->block(c, sh, command, args, argc);
    count_if_error(c->s, command, from);
}

bool kvs_run_server_command(client *c, const server_command *handler, const fc_slice *args, uint32_t argc)
{
    if (c->pending) {
        /* The command keeps its order by following the pending ones through their shard, or else by waiting. */
        shard *last = c->s->shards[c->pipeline.last_shard];
        if (last && is_batchable(handler, args))
            return kvs_enqueue_command(c, last, &handler->c, ITEM_COMMAND, args, argc, FC_KV_QUORUM);
        if (!(handler->flags & CMD_OVERTAKES))
            return defer_request(c, HELD_ORDER);
    }
    /* A command such as WAIT is polled: after the client's pending commands if it has any, and otherwise
     * periodically. */
    if (handler->must_wait && handler->must_wait(c, args))
        return defer_request(c, c->pending ? HELD_ORDER : HELD_RETRY);
    size_t from = c->s->out.n;
    kvs_run_handler(c, handler, args, argc);
    count_if_error(c->s, &handler->c, from);
    return true;
}

/* Fast path for GET, which copies the value straight into the output buffer. Returns false to use the general path. */
static bool try_fast_get(server *s, shard *sh, uint8_t db, fc_slice key)
{
    fc_slice value;
    int error = fc_keyspace_get(sh->keyspace, db, key, kvs_shard_read_time(sh), &value);
    if (error < 0) /* The key does not hold a string. */
        return false;
    if (value.p)
        fc_resp_put_blob(&s->out, value.p, value.n);
    else
        fc_resp_put_null(&s->out);
    return true;
}

/* Stores the arguments of the client's current request in server.args. Returns NULL if memory is exhausted. */
static fc_slice *args_of(client *c)
{
    const fc_resp_request *request = &c->request;
    fc_slice *args = kvs_reserve_args(c->s, request->argc);
    if (!args)
        return NULL;
    for (uint32_t i = 0; i < request->argc; i++)
        args[i] = fc_slice_at(request->base, request->args[i]);
    return args;
}

/* Returns whether an invalid command is really a line of an HTTP request. Without this check, a web page could attack
 * the server with an HTTP request whose body lines parse as commands. Like Redis, this detects `POST` and `Host:`. It
 * also detects request lines with other methods, by their "HTTP/" version. */
static bool is_http(const fc_slice *args, uint32_t argc)
{
    return is_http_word(args[0]) || (argc == 3 && fc_slice_starts_with_nocase(args[2], "http/"));
}

/* Writes the error for kvs_reject. A wrong number of arguments takes precedence over `reason`. */
static void put_rejection(client *c, const fc_command *command, const char *reason, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    char text[256];
    bool is_subscribed = reason == SUBSCRIBED; /* That text is a format, which needs the command's name. */
    if (command && !has_arity(command, argc)) {
        snprintf(text, sizeof text, "ERR wrong number of arguments for '%s' command", command->name);
        reason = text;
    } else if (is_subscribed) {
        const fc_command *spec = kvs_spec_of(args, argc);
        snprintf(text, sizeof text, SUBSCRIBED, spec ? spec->name : command->name);
        reason = text;
    }

    if (!reason) {
        kvs_reply_unknown(out, args, argc);
    } else if (is_subscribed && kvs_has_invalid_subcommand(args, argc)) {
        kvs_reply_subcommand_error(c, args);
    } else if (arg_is(args[0], "exec")) { /* Clients take any reply to EXEC as the end of the transaction. */
        bool has_generic_code = strncmp(reason, "ERR ", strlen("ERR ")) == 0;
        const char *cause = has_generic_code ? reason + strlen("ERR ") : reason;
        kvs_reply_error(out, "EXECABORT Transaction discarded because of: %s", cause);
        c->s->transactions->discard(c);
    } else {
        fc_resp_put_error(out, reason, strlen(reason));
    }
}

/* Replies with the error `reason` or, if it is NULL, with that for an unknown command or a wrong number of arguments. A
 * line of an HTTP request closes the connection instead. Returns false if the client's pending commands must run first,
 * because they may remove the cause. */
bool kvs_reject(client *c, const fc_command *command, const char *reason, const fc_slice *args, uint32_t argc)
{
    bool is_invalid = !command || !has_arity(command, argc);
    bool must_close = is_invalid && is_http(args, argc);
    if (c->pending && (reason || must_close))
        return defer_request(c, HELD_ORDER);
    if (must_close) {
        c->s->stats.http_requests++;
        kvs_client_close_after_reply(c);
        return true;
    }
    size_t from = c->s->out.n;
    put_rejection(c, command, reason, args, argc);
    kvs_count_error(c->s, command, from, /* refused */ true);
    c->multi.failed = true; /* If a transaction is being queued, its EXEC fails. */
    return true;
}

static bool queue_in_transaction(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    c->s->transactions->queue(c, command, args, argc);
    return true;
}

/* Runs a keyspace command at once if it needs nothing from the log, and otherwise queues it in the shard or in the
 * client's transaction. Returns false if it must wait. */
bool kvs_run_in_shard(client *c, shard *sh, exec_mode mode, fc_kv_write write, const fc_command *command,
                      fc_slice *args, uint32_t argc)
{
    if (c->multi.commands)
        return queue_in_transaction(c, command, args, argc);
    bool needs_no_log = !c->pending && mode == EXEC_LOCAL && !kvs_has_overdue_key(sh, c->db, command, args, argc);
    if (needs_no_log) {
        RUN_REQUEST_HOOK(c->s, before_apply, c, command, args, argc);
        if (command == c->s->get && !c->no_touch && try_fast_get(c->s, sh, c->db, args[1]))
            return true;
        /* Scripts and changes of settings can run only from a batch. */
        if (FC_LIKELY(!needs_interpreter(command, args) && command != &kvs_change_command)) {
            run_now(c, sh, command, args, argc);
            return true;
        }
    }
    /* Queued behind the client's pending reads, a local read would need a confirmation of the leadership, which this
     * node may be unable to get. So it waits for them, and runs locally afterwards. */
    if (FC_UNLIKELY(c->pipeline.only_reads) && mode == EXEC_LOCAL)
        return defer_request(c, HELD_ORDER);
    /* A pop that finds no data changes nothing, so the client can block without a log entry. */
    if (!c->pending && is_blocking_write(command) && c->s->blocking->finds_nothing(c, sh, command, args, argc)) {
        run_now(c, sh, command, args, argc);
        return true;
    }
    bool may_block = (command->flags & FC_COMMAND_BLOCKS) && kvs_may_block(command, args, argc);
    if (!kvs_enqueue_command(c, sh, command, ITEM_COMMAND, args, argc, write))
        return false;
    if (may_block) /* Later requests must not run before it is known whether this one blocks. */
        kvs_client_hold(c, HELD_ORDER);
    return true;
}

/* Handles a request that arrives while a script is running: defers it and returns false or, once the script has run for
 * script_busy_ms, rejects it with BUSY. */
static bool wait_for_script(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    const char *busy = c->s->interpreter->busy_error(c->s);
    return busy ? kvs_reject(c, command, busy, args, argc) : defer_request(c, HELD_RETRY);
}

/* Logs the change of settings that a request asks for. Returns false if the request must wait. */
static bool submit_change(client *c, const fc_command *command, const fc_slice *args, uint32_t argc, const change *ch)
{
    const fc_command *logged = &kvs_change_command;
    fc_slice name = {logged->name, strlen(logged->name)};
    fc_slice steps = {ch->steps.p, ch->steps.len};
    /* The client's command and subcommand are logged too, because the change requires their permission. */
    fc_slice logged_args[] = {name, steps, args[0], args[1]};
    const char *reason;
    if (ch->error[0])
        reason = ch->error;
    else if (steps.n > c->s->settings.request_bytes)
        reason = "ERR The change of the settings must not exceed the maximum request size (limits.request)";
    else
        reason = check_admission(c, logged, /* server_flags */ 0, logged_args, FC_ARRAY_LEN(logged_args));
    if (reason)
        return kvs_reject(c, command, reason, args, argc);
    bool is_handled = c->s->topology->run_keyed(c, logged, logged_args, FC_ARRAY_LEN(logged_args));
    if (c->pending) /* Later requests must be checked against the new settings. */
        kvs_client_hold(c, HELD_ORDER);
    return is_handled;
}

/* Runs or queues a server command, or logs the change of settings that it asks for. Returns false if it must wait. It
 * is not inlined, so that `dispatch` keeps a small stack frame for the commands on keys. */
__attribute__((noinline)) static bool dispatch_server_command(client *c, const server_command *handler,
                                                              const fc_slice *args, uint32_t argc)
{
    /* A request such as CONFIG SET may change replicated settings. `prepare` tells whether this one does. */
    if (FC_UNLIKELY(handler->prepare != NULL) && !is_batchable(handler, args)) {
        if (c->pending)
            return defer_request(c, HELD_ORDER);
        change ch = {.steps.max = UNLIMITED_BYTES};
        bool is_change = handler->prepare(c, args, argc, &ch);
        bool is_handled = false;
        if (is_change)
            is_handled = submit_change(c, &handler->c, args, argc, &ch);
        free(ch.steps.p);
        if (is_change)
            return is_handled;
    }
    if (c->multi.commands && (handler->c.flags & FC_COMMAND_NO_MULTI))
        return kvs_reject(c, &handler->c, "ERR Command not allowed inside a transaction", args, argc);
    if (c->multi.commands && !(handler->flags & CMD_NOT_QUEUED))
        return queue_in_transaction(c, &handler->c, args, argc);
    return c->s->topology->run_server_command(c, handler, args, argc);
}

/* Checks a request, and passes it to the topology. Returns false if it must wait. */
static bool dispatch(client *c, const fc_command *command, fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    /* Leaderless keys have their own store and commands. Unauthenticated and HTTP requests are left to the checks
     * below. */
    if (FC_UNLIKELY(s->topology->intercept != NULL) && c->authenticated && !is_http_word(args[0])) {
        bool done;
        if (s->topology->intercept(c, command, args, argc, &done))
            return done;
    }
    if (FC_UNLIKELY(!command || !has_arity(command, argc)))
        return kvs_reject(c, command, /* reason */ NULL, args, argc);

    const server_command *handler = as_server_command(command);
    const char *reason = check_admission(c, command, handler ? handler->flags : 0, args, argc);
    if (FC_UNLIKELY(reason != NULL))
        return reason == AWAITS_EVICTION ? defer_request(c, HELD_RETRY) : kvs_reject(c, command, reason, args, argc);

    /* For some arguments, a server command hands the request to another command, which is routed like one on keys. */
    if (FC_UNLIKELY(handler && handler->delegate) && handler->delegate(args, argc)) {
        command = handler->delegate(args, argc);
        handler = NULL;
    }
    if (FC_UNLIKELY(may_be_paused(s)) && command->run && kvs_is_paused(s, command->flags & FC_COMMAND_WRITES))
        return defer_request(c, HELD_RETRY);
    if (FC_UNLIKELY(s->scripting || s->remote_script) && kvs_script_blocks(command, args, argc))
        return wait_for_script(c, command, args, argc);
    if (handler)
        return dispatch_server_command(c, handler, args, argc);
    return s->topology->run_keyed(c, command, args, argc);
}

bool kvs_is_known_request(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    return command || has_intercepted_key(s, command, args, argc);
}

/* Passes a request to the features, and dispatches it if all of them admit it. Returns false if it must wait. */
static bool admit_and_dispatch(client *c, const fc_command *command, fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    FOR_HOOKS (f, s->active_features, admit) {
        admission verdict = (*f)->admit(c, command, args, argc);
        if (FC_UNLIKELY(verdict != ADMIT))
            return verdict == ADMIT_REFUSED; /* A refused request has its reply, so it does not wait. */
    }
    if (!dispatch(c, command, args, argc))
        return false;
    FOR_HOOKS (f, s->active_features, after_command) {
        args = args_of(c); /* EXEC has reused server.args, and the token of a wrapper may have been replaced. */
        if (args)
            (*f)->after_command(c, command, args, argc);
    }
    return true;
}

/* Returns the command of a request, or NULL if it is unknown. A subcommand without a key, such as MEMORY STATS, has a
 * handler of its own. */
static const fc_command *find_command(const fc_slice *args, uint32_t argc)
{
    const fc_command *command = kvs_command_find(args[0]);
    bool lacks_key = command && fc_command_first_key(command) >= argc;
    if (FC_LIKELY(!lacks_key))
        return command;
    const server_command *keyless = kvs_find_keyless(command);
    return keyless ? &keyless->c : command;
}

static void report_slow_request(client *c, const fc_command *command, uint64_t took_us)
{
    bool is_queued = command->run && (c->pending || c->multi.commands);
    if (is_queued) /* A queued command has not run yet. It is timed and reported when it does. */
        return;
    const fc_slice *args = args_of(c); /* EXEC has reused server.args for its queued commands. */
    if (args)
        kvs_report_slow_command(c, command, args, c->request.argc, took_us);
}

bool kvs_handle_request(client *c)
{
    server *s = c->s;
    fc_slice *args = args_of(c);
    if (!args) {
        PUT_ERROR(&s->out, "OOM not enough memory for the command's arguments");
        return true;
    }
    uint32_t argc = c->request.argc;
    const fc_command *command = find_command(args, argc);
    size_t from = s->out.n;
    if (!admit_and_dispatch(c, command, args, argc))
        return false;

    s->stats.commands++;
    c->info.last_command = command;
    c->pipeline.caught_up = false; /* A barrier covers only the request for which it was queued. */
    /* If the request has replied at once, that reply must not overtake those of the client's pending requests. */
    if (s->out.n != from || s->out.failed) {
        kvs_client_finish_reply(c, from);
        if (FC_UNLIKELY(c->pending) && s->out.n != from)
            kvs_client_delay_reply(c, from);
    }

    if (FC_LIKELY(command != NULL))
        count_of(&s->counts, command)->received++;
    uint64_t took_us;
    if (kvs_record_timing(s, command, &took_us))
        report_slow_request(c, command, took_us);
    if (s->topology->after_request)
        s->topology->after_request(s, command);
    return true;
}

void kvs_each_read_key(client *c, const fc_command *command, const fc_slice *args, uint32_t argc,
                       void (*each)(client *c, fc_slice key))
{
    if (command->flags & FC_COMMAND_WRITES)
        return;
    uint32_t *positions = malloc(argc * sizeof *positions);
    if (!positions) {
        kvs_client_close_after_reply(c);
        return;
    }
    int count = fc_command_keys(command, args, argc, positions, argc);
    for (int i = 0; i < count; i++)
        each(c, args[positions[i]]);
    free(positions);
}
