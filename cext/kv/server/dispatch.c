/* Command lookup, admission checks and dispatch. */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "capacity.h"
#include "dispatch.h"
#include "fc/base/slice.h"
#include "kv/cluster/leaderless.h"
#include "kv/cluster/relay.h"
#include "kv/cluster/routing.h"
#include "kv/scripting/scripting.h"
#include "kv/server/acl/acl.h"
#include "kv/server/commands/admin.h"
#include "kv/server/commands/blocking.h"
#include "kv/server/commands/consistency.h"
#include "kv/server/commands/database.h"
#include "kv/server/commands/once.h"
#include "kv/server/commands/pubsub.h"
#include "kv/server/commands/tracking.h"
#include "kv/server/commands/transaction.h"
#include "kv/server/commands/wait.h"
#include "reply.h"
#include "server.h"

/* --- command lookup ----------------------------------------------------------------------------------------------- */

static const server_command *const SERVER_COMMANDS[] = {
    kvs_connection_commands, kvs_transaction_commands, kvs_pubsub_commands,  kvs_introspection_commands,
    kvs_config_commands,     kvs_admin_commands,       kvs_slowlog_commands, kvs_cluster_commands,
    kvs_script_commands,     kvs_consistency_commands, kvs_acl_commands,     kvs_backup_commands,
    kvs_monitor_commands,    kvs_latency_commands,     kvs_save_commands,    kvs_unsupported_commands,
    kvs_database_commands,   kvs_sentinel_commands};

/* Commands that have keys but are not implemented by the keyspace. */
static const fc_command *const KEYED[] = {&kvs_eval_command,       &kvs_evalsha_command, &kvs_eval_ro_command,
                                          &kvs_evalsha_ro_command, &kvs_fcall_command,   &kvs_fcall_ro_command,
                                          &kvs_once_command};

/* Returns the server command called `name`, or NULL. A linear search suffices: there are about fifty of them, mostly
 * used during connection setup. */
static const fc_command *find_server_command(fc_slice name)
{
    for (size_t i = 0; i < FC_ARRAY_LEN(SERVER_COMMANDS); i++)
        for (const server_command *c = SERVER_COMMANDS[i]; c->c.name; c++)
            if (arg_is(name, c->c.name))
                return &c->c;
    for (size_t i = 0; i < FC_ARRAY_LEN(KEYED); i++)
        if (arg_is(name, KEYED[i]->name))
            return KEYED[i];
    return NULL;
}

const fc_command *kvs_command_find(fc_slice name)
{
    const fc_command *c = fc_command_find(name);
    return c ? c : find_server_command(name);
}

const server_command *kvs_find_keyless(const fc_command *c)
{
    for (const server_command *handler = kvs_keyless_commands; handler->c.name; handler++)
        if (c->run && !strcmp(handler->c.name, c->name))
            return handler;
    return NULL;
}

uint32_t kvs_list_commands(const fc_command **to, uint32_t capacity)
{
    uint32_t count;
    const fc_command *const *all = fc_commands(&count);
    uint32_t n = 0;
    for (uint32_t i = 0; i < count && n < capacity; i++)
        to[n++] = all[i];
    for (size_t i = 0; i < FC_ARRAY_LEN(SERVER_COMMANDS); i++)
        for (const server_command *c = SERVER_COMMANDS[i]; c->c.name && n < capacity; c++)
            to[n++] = &c->c;
    for (size_t i = 0; i < FC_ARRAY_LEN(KEYED) && n < capacity; i++)
        to[n++] = KEYED[i];
    return n;
}

/* --- replies ------------------------------------------------------------------------------------------------------ */

void kvs_reply_error(fc_resp_out *out, const char *format, ...)
{
    char text[512];
    va_list values;
    va_start(values, format);
    int n = vsnprintf(text, sizeof text, format, values);
    va_end(values);
    fc_resp_put_error(out, text, (size_t)n < sizeof text ? (size_t)n : sizeof text - 1);
}

void kvs_reply_text(fc_resp_out *out, const char *text) { fc_resp_put_blob(out, text, strlen(text)); }

bool kvs_has_invalid_subcommand(const fc_slice *args, uint32_t argc)
{
    const fc_command *spec = kvs_spec_of(args, argc);
    return spec ? is_subcommand(spec) && !has_arity(spec, argc) : kvs_spec_of(args, 1) != NULL;
}

void kvs_reply_subcommand_error(client *c, const fc_slice *args)
{
    const fc_command *command = kvs_spec_of(args, 1), *subcommand = kvs_find_subcommand(command, args[1]);
    int n = (int)(args[1].n < 128 ? args[1].n : 128);
    char upper[32] = {0};
    for (size_t i = 0; command->name[i] && i < sizeof upper - 1; i++)
        upper[i] = fc_ascii_upper(command->name[i]);
    if (subcommand && subcommand->syntax)
        kvs_reply_error(&c->s->out, "ERR wrong number of arguments for '%s' command", subcommand->name);
    else
        kvs_reply_error(&c->s->out, "ERR unknown subcommand '%.*s'. Try %s HELP.", n, args[1].p, upper);
}

static bool is_listed_in_help(const fc_command *row) { return row->syntax && !strstr(row->name, "|help"); }

static void put_help(fc_resp_out *out, const fc_command *subcommands)
{
    uint64_t count = 0;
    for (const fc_command *row = subcommands; row->name; row++)
        count += is_listed_in_help(row);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, count);
    for (const fc_command *row = subcommands; row->name; row++) {
        if (!is_listed_in_help(row))
            continue;
        char line[256];
        snprintf(line, sizeof line, "%s%s%s", strchr(row->name, '|') + 1, *row->syntax ? " " : "", row->syntax);
        for (char *p = line; *p && *p != ' '; p++)
            *p = fc_ascii_upper(*p);
        fc_resp_put_simple(out, line, strlen(line));
    }
}

/* As in Redis, the error quotes the command name and the first 128 bytes of the arguments. */
static void put_unknown(fc_resp_out *out, const fc_slice *args, uint32_t argc)
{
    char rest[160];
    size_t n = 0;
    for (uint32_t i = 1; i < argc && n < 128; i++)
        n += (size_t)snprintf(rest + n, sizeof rest - n, "'%.*s' ", (int)(args[i].n < 128 - n ? args[i].n : 128 - n),
                              args[i].p);
    rest[n] = 0;
    kvs_reply_error(out, "ERR unknown command '%.*s', with args beginning with: %s",
                    (int)(args[0].n < 128 ? args[0].n : 128), args[0].p, rest);
}

/* --- admission and execution -------------------------------------------------------------------------------------- */

static const char SUBSCRIBED[] =
    "ERR Can't execute '%s': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are "
    "allowed in this context";

static const char WRONG_CLUSTER[] =
    "CLUSTERDOWN This node's data directory belongs to a different cluster than its peers";

/* Not an error: check_admission returns it if the command must be retried after keys have been evicted. */
static const char AWAITS_EVICTION[] = "";

/* Returns the error with which the command must be rejected, or NULL if it may run. */
__attribute__((always_inline)) static inline const char *
check_admission(const client *c, const fc_command *command, uint16_t server_flags, fc_slice *args, uint32_t argc)
{
    const char *reason;
    server *s = c->s;
    if (FC_UNLIKELY(!c->authenticated) && !(command->flags & FC_COMMAND_NO_AUTH))
        return "NOAUTH Authentication required.";
    if (FC_UNLIKELY(c->protocol < 3 && kvs_subscription_count(c)) && !(server_flags & CMD_PUBSUB_OK))
        return SUBSCRIBED;
    if (!(command->flags & FC_COMMAND_WRITES) || !command->run)
        return NULL;
    /* After a log failure, a standalone node rejects writes. A cluster node redirects them to another node later. */
    if (FC_UNLIKELY(s->stats.error) && !s->host)
        return KV_READ_ONLY;
    if (!(command->flags & FC_COMMAND_GROWS))
        return NULL;
    if (FC_UNLIKELY(command == &kvs_once_command)) {
        if ((reason = kvs_once_validate(s, args, argc)))
            return reason;
        args[1] = kvs_acl_scope_token(c, args[1]);
    }
    /* Scripts are admitted even on a full disk, because some only delete keys, for example to release a lock. Each of
     * their commands is checked when it runs. */
    bool is_script = command->flags & FC_COMMAND_SCRIPT;
    if (is_disk_full(s) && !is_script && fc_command_grows(command, args, argc))
        return KV_DISK_FULL;
    size_t bytes = argc;
    for (uint32_t i = 0; i < argc; i++)
        bytes += args[i].n;
    if (FC_UNLIKELY(bytes > CLIENT_READ_BYTES) && !kvs_has_memory_for(s, bytes, argc))
        return KV_NO_MEMORY;
    memory_verdict verdict = kvs_admit_growth(s, command, args, argc);
    return FC_LIKELY(verdict == MEMORY_AVAILABLE) ? NULL : verdict == MEMORY_WAIT ? AWAITS_EVICTION : FC_KEYSPACE_FULL;
}

fc_slice *kvs_reserve_args(server *s, uint32_t argc)
{
    if (FC_UNLIKELY(argc > s->args_max)) {
        fc_slice *grown = realloc(s->args, argc * sizeof *grown);
        if (!grown)
            return NULL;
        s->args = grown;
        s->args_max = argc;
    }
    return s->args;
}

/* Returns whether a command could overtake one of the client's pending commands. */
static bool would_overtake(const client *c, bool is_read, bool may_publish)
{
    return FC_UNLIKELY(c->only_reads | c->relays_messages) &&
           ((c->only_reads && !is_read) || (c->relays_messages && may_publish));
}

bool kvs_enqueue_command(client *c, shard *sh, const fc_command *command, item_kind kind, const fc_slice *args,
                         uint32_t argc, fc_kv_write write)
{
    server *s = c->s;
    if (s->waiting_bytes > s->waiting_bytes_max)
        return !c->call && defer_request(c, HELD_RETRY);
    bool logged = is_logged_for(c, command), is_script = kind != ITEM_BARRIER && needs_interpreter(command, args);
    bool has_keys = command->run || fc_command_first_key(command);
    bool logs_time = !logged && has_keys && kvs_has_overdue_key(sh, c->db, command, args, argc);
    bool is_read = !logged && !logs_time && !is_script;
    bool may_publish = is_script || (logged && s->notifications);
    if (would_overtake(c, is_read, may_publish))
        return defer_request(c, HELD_ORDER);
    batch *b = kvs_shard_batch_for(sh, c, is_read);
    /* A barrier keeps only the command's name, because the arguments may include a password. */
    if (!b || (logged && !kvs_batch_add_limits(b, sh)) || (logs_time && !kvs_batch_begin_entry(s, b)) ||
        !kvs_batch_add(b, c, command, kind, args, kind == ITEM_BARRIER ? 1 : argc)) {
        PUT_ERROR(&s->out, "OOM not enough memory to queue the command");
        return true;
    }
    /* The batch gets the strictest durability level that any of its commands requests. Read-only scripts count too,
     * because they may need a log entry that records the expiry of keys. */
    if (!is_read && write < b->write)
        b->write = write;
    c->logs_messages |= may_publish;
    c->relays_messages |= !logged && is_replicated_publish(s, command);
    kvs_shard_on_enqueued(sh, b, c);
    if (is_logged(command)) {
        c->written_groups |= group_bit(sh);
        kvs_retry_blocked(s, c->db, command, args, argc);
    }
    return true;
}

int kvs_run_command(shard *sh, const fc_command *command, const fc_slice *args, uint32_t argc, const fc_call *call)
{
    if (FC_LIKELY(command != &kvs_once_command))
        return fc_keyspace_run(sh->keyspace, command, args, argc, call, &sh->s->out);
    kvs_once_run(sh, args, argc, call);
    return 0;
}

static void run_now(client *c, shard *sh, const fc_command *command, fc_slice *args, uint32_t argc)
{
    fc_call call = kvs_shard_call(sh);
    call.db = c->db;
    call.no_touch = c->no_touch;
    if (!sh->log && (command->flags & FC_COMMAND_WRITES)) {
        call.index = ++sh->applied;
        call.memory = kvs_shard_memory_limits(sh);
    }
    size_t from = c->s->out.n;
    if (kvs_run_command(sh, command, args, argc, &call) == 1)
        kvs_block_client(c, sh, command, args, argc);
    count_if_error(c->s, command, from);
}

static bool reject(client *c, const fc_command *command, const char *reason, const fc_slice *args, uint32_t argc);

/* Queues a CMD_BROADCAST command of replicated mode. Returns false if it must wait. */
static bool broadcast(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    shard *sh = kvs_shard_any(s);
    exec_mode mode = exec_mode_of(c, sh, true, FC_KV_LINEARIZABLE);
    if (mode == EXEC_REDIRECT)
        return reject(c, command, kvs_redirect_error(s, NO_SLOT), args, argc);
    if (mode == EXEC_WAIT || (is_replicated_publish(s, command) && kvs_relay_is_congested(sh)))
        return defer_request(c, HELD_RETRY);
    return kvs_enqueue_command(c, sh, command, ITEM_COMMAND, args, argc, FC_KV_QUORUM);
}

/* Returns whether a CMD_READS_STATE command must wait, after queueing a barrier that resumes it. A node without a
 * leader uses its own state. */
static bool must_catch_up(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    shard *sh = kvs_shard_any(c->s);
    /* A client must be able to authenticate in order to kill a script, and HELLO reads no state without AUTH. */
    if (c->s->scripting || c->s->remote_script || (argc < 5 && !strcmp(command->name, "hello")))
        return false;
    if (c->caught_up || exec_mode_of(c, sh, false, FC_KV_LINEARIZABLE) != EXEC_VIA_LOG || sh->replica.is_leader)
        return false;
    size_t from = c->s->out.n;
    if (kvs_enqueue_command(c, sh, command, ITEM_BARRIER, args, argc, FC_KV_QUORUM))
        kvs_client_hold(c, c->pending ? HELD_ORDER : HELD_RETRY);
    c->s->out.n = from; /* Without memory for the barrier, the request is tried again. */
    return true;
}

static bool is_help(const server_command *handler, const fc_slice *args, uint32_t argc)
{
    return handler->c.subcommands && argc == 2 && arg_is(args[1], "help");
}

void kvs_run_handler(client *c, const server_command *handler, const fc_slice *args, uint32_t argc)
{
    if (is_help(handler, args, argc))
        put_help(&c->s->out, handler->c.subcommands);
    else
        handler->run(c, args, argc);
}

/* Runs a server command after the client's pending commands. Returns false if it must wait. */
static bool run_server_command(client *c, const server_command *handler, const fc_slice *args, uint32_t argc)
{
    bool replicated = c->s->settings.replicated;
    if (replicated && (handler->flags & CMD_BROADCAST) && !is_help(handler, args, argc) &&
        kvs_script_blocks(&handler->c, args, argc))
        return broadcast(c, &handler->c, args, argc);
    shard *last = c->pending && is_batchable(handler, args) ? c->s->shards[c->last_shard] : NULL;
    if (last)
        return kvs_enqueue_command(c, last, &handler->c, ITEM_COMMAND, args, argc, FC_KV_QUORUM);
    if ((c->pending && !(handler->flags & CMD_OVERTAKES)) || (handler->must_wait && handler->must_wait(c, args)))
        return defer_request(c, c->pending ? HELD_ORDER : HELD_RETRY);
    if (replicated && (handler->flags & CMD_READS_STATE) && must_catch_up(c, &handler->c, args, argc))
        return false;
    size_t from = c->s->out.n;
    kvs_run_handler(c, handler, args, argc);
    count_if_error(c->s, &handler->c, from);
    return true;
}

/* Returns whether the command is a blocking write, such as BLPOP. */
static bool is_blocking_write(const fc_command *c)
{
    return (c->flags & (FC_COMMAND_WRITES | FC_COMMAND_BLOCKS)) == (FC_COMMAND_WRITES | FC_COMMAND_BLOCKS);
}

/* Fast path for GET, which copies the value straight into the output buffer. Returns false to use the general path. */
static bool try_fast_get(server *s, shard *sh, uint8_t db, fc_slice key)
{
    fc_slice value;
    int found = fc_keyspace_get(sh->keyspace, db, key, kvs_shard_read_time(sh), &value);
    if (found < 0)
        return false;
    if (value.p)
        fc_resp_put_blob(&s->out, value.p, value.n);
    else
        fc_resp_put_null(&s->out);
    return true;
}

static uint64_t read_clock(clockid_t clock)
{
    struct timespec t;
    clock_gettime(clock, &t);
    return (uint64_t)t.tv_sec * FC_NS_PER_S + (uint64_t)t.tv_nsec;
}

uint64_t kvs_coarse_ns(void) { return read_clock(CLOCK_MONOTONIC_COARSE); }
uint64_t kvs_timing_ns(const server *s) { return read_clock(s->timing_clock); }
void kvs_start_timing(server *s) { s->coarse_ns = kvs_timing_ns(s); }

/* By default, commands are timed with the low-resolution monotonic clock, which is very cheap to read. Its steps of a
 * few milliseconds are precise enough for SLOWLOG. */
bool kvs_record_timing(server *s, const fc_command *command, uint64_t *took_us)
{
    uint64_t now = kvs_timing_ns(s);
    if (FC_LIKELY(now <= s->coarse_ns) || !command)
        return false;
    *took_us = (now - s->coarse_ns) / FC_NS_PER_US;
    s->coarse_ns = now;
    count_of(&s->counts, command)->took_us += *took_us;
    return *took_us >= s->reported_us;
}

static fc_slice *args_of(client *c)
{
    const fc_resp_request *r = &c->request;
    fc_slice *args = kvs_reserve_args(c->s, r->argc);
    for (uint32_t i = 0; args && i < r->argc; i++)
        args[i] = fc_slice_at(r->base, r->args[i]);
    return args;
}

static bool is_http_word(fc_slice name) { return arg_is(name, "post") || fc_slice_starts_with_nocase(name, "host:"); }

/* Returns whether an invalid command is really a line of an HTTP request. Without this check, a web page could attack
 * the server with an HTTP request whose body lines parse as commands. Like Redis, this detects `POST` and `Host:`. It
 * also detects request lines with other methods, by their "HTTP/" version. */
static bool is_http(const fc_slice *args, uint32_t argc)
{
    return is_http_word(args[0]) || (argc == 3 && fc_slice_starts_with_nocase(args[2], "http/"));
}

/* Replies with an error. Returns false if the client's pending commands must run first, because they may remove its
 * cause. */
static bool reject(client *c, const fc_command *command, const char *reason, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    size_t from = out->n;
    bool closes = (!command || !has_arity(command, argc)) && is_http(args, argc);
    if (c->pending && (reason || closes))
        return defer_request(c, HELD_ORDER);
    if (closes) {
        c->s->stats.http_requests++;
        kvs_client_close_after_reply(c);
        return true;
    }
    char text[256];
    bool is_subscribed = reason == SUBSCRIBED;
    if (command && !has_arity(command, argc)) {
        snprintf(text, sizeof text, "ERR wrong number of arguments for '%s' command", command->name);
        reason = text;
    } else if (is_subscribed) {
        const fc_command *spec = kvs_spec_of(args, argc);
        snprintf(text, sizeof text, SUBSCRIBED, spec ? spec->name : command->name);
        reason = text;
    }
    if (!reason) {
        put_unknown(out, args, argc);
    } else if (is_subscribed && kvs_has_invalid_subcommand(args, argc)) {
        kvs_reply_subcommand_error(c, args);
    } else if (arg_is(args[0], "exec")) { /* Clients take any reply to EXEC as the end of the transaction. */
        kvs_reply_error(out, "EXECABORT Transaction discarded because of: %s",
                        strncmp(reason, "ERR ", 4) ? reason : reason + 4);
        kvs_transaction_end(c);
    } else {
        fc_resp_put_error(out, reason, strlen(reason));
    }
    kvs_count_error(c->s, command, from, true);
    c->transaction_failed = true;
    return true;
}

__attribute__((noinline)) static shard *find_cluster_shard(client *c, const fc_command *command, const fc_slice *args,
                                                           uint32_t argc, levels wanted, exec_mode *mode, bool *done)
{
    server *s = c->s;
    bool writes = command->flags & FC_COMMAND_WRITES;
    if (FC_UNLIKELY(s->wrong_cluster)) {
        *done = reject(c, command, WRONG_CLUSTER, args, argc);
        return NULL;
    }
    const char *reason = kvs_find_database_error(s, command, args, argc);
    if (FC_UNLIKELY(reason != NULL)) {
        *done = reject(c, command, reason, args, argc);
        return NULL;
    }
    if ((command->flags & FC_COMMAND_ALL) && is_sharded(s)) {
        *done = c->transaction ? reject(c, command,
                                        "ERR Commands on the whole keyspace are not allowed in a cluster transaction, "
                                        "which must use one slot",
                                        args, argc)
                               : kvs_run_cross_shard(c, command, args, argc);
        return NULL;
    }
    route r = kvs_route_command(c, command, args, argc);
    *mode = r.error ? EXEC_REDIRECT : exec_mode_of(c, r.shard, writes, wanted.read);
    if (*mode == EXEC_WAIT) {
        *done = defer_request(c, HELD_RETRY);
        return NULL;
    }
    if (*mode == EXEC_REDIRECT) {
        *done = reject(c, command, r.error ? r.error : kvs_redirect_error(s, r.slot), args, argc);
        return NULL;
    }
    if (c->transaction && r.slot != NO_SLOT)
        c->slot = r.slot;
    return r.shard;
}

/* Returns the shard that serves a request, and stores how to execute the request in *mode. Returns NULL if the request
 * was already handled, for example with an error (*done is true), or must be retried later (*done is false). */
static inline shard *find_shard(client *c, const fc_command *command, const fc_slice *args, uint32_t argc,
                                levels wanted, exec_mode *mode, bool *done)
{
    shard *sh = c->s->standalone;
    if (!sh)
        return find_cluster_shard(c, command, args, argc, wanted, mode, done);
    *mode = exec_mode_of(c, sh, command->flags & FC_COMMAND_WRITES, wanted.read);
    return sh;
}

static bool run_keyed(client *c, const fc_command *command, fc_slice *args, uint32_t argc)
{
    exec_mode mode;
    bool done = true;
    uint32_t first_key = fc_command_first_key(command);
    levels wanted = kvs_levels_of(c, first_key ? args[first_key] : (fc_slice){NULL, 0});
    if (FC_UNLIKELY(c->s->settings.rules_count) && !has_fixed_key(command))
        wanted = kvs_strictest_levels(c, wanted, command, args, argc);
    shard *sh = find_shard(c, command, args, argc, wanted, &mode, &done);
    if (!sh)
        return done;
    if (c->transaction)
        return kvs_transaction_queue(c, command, args, argc);
    if (!c->pending && mode == EXEC_LOCAL && !kvs_has_overdue_key(sh, c->db, command, args, argc)) {
        track_reads(c, command, args, argc);
        if (command == c->s->get && !c->no_touch && try_fast_get(c->s, sh, c->db, args[1]))
            return true;
        if (FC_LIKELY(!needs_interpreter(command, args))) {
            run_now(c, sh, command, args, argc);
            return true;
        }
    }
    if (FC_UNLIKELY(c->only_reads) && mode == EXEC_LOCAL) /* This node may be unable to confirm the read. */
        return defer_request(c, HELD_ORDER);
    if (!c->pending && is_blocking_write(command) && kvs_finds_nothing(c, sh, command, args, argc)) {
        run_now(c, sh, command, args, argc);
        return true;
    }
    bool may_block = (command->flags & FC_COMMAND_BLOCKS) && kvs_may_block(command, args, argc);
    if (!kvs_enqueue_command(c, sh, command, ITEM_COMMAND, args, argc, wanted.write))
        return false;
    if (may_block) /* Later requests must wait. */
        kvs_client_hold(c, HELD_ORDER);
    return true;
}

/* Handles a request that arrives while a script is running: defers it and returns false or, once the script has run for
 * script_busy_ms, rejects it with BUSY. */
static bool wait_for_script(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    const char *busy = kvs_script_busy_error(c->s);
    return busy ? reject(c, command, busy, args, argc) : defer_request(c, HELD_RETRY);
}

/* Logs the change of settings that a request asks for. Returns false if the request must wait. */
static bool submit_change(client *c, const fc_command *command, const fc_slice *args, uint32_t argc, const change *ch)
{
    const fc_command *logged = &kvs_change_command;
    fc_slice parts[] = {{logged->name, strlen(logged->name)}, {ch->steps.p, ch->steps.len}, args[0], args[1]};
    const char *reason =
        ch->error[0] ? ch->error
        : ch->steps.len > c->s->settings.request_bytes
            ? "ERR The change of the settings must not exceed the maximum request size (limits.request)"
            : check_admission(c, logged, 0, parts, FC_ARRAY_LEN(parts));
    if (reason)
        return reject(c, command, reason, args, argc);
    exec_mode mode;
    bool done = true;
    levels wanted = kvs_levels_of(c, (fc_slice){NULL, 0});
    shard *sh = find_shard(c, logged, parts, FC_ARRAY_LEN(parts), wanted, &mode, &done);
    if (!sh)
        return done;
    if (c->transaction)
        return kvs_transaction_queue(c, logged, parts, FC_ARRAY_LEN(parts));
    done = kvs_enqueue_command(c, sh, logged, ITEM_COMMAND, parts, FC_ARRAY_LEN(parts), wanted.write);
    if (c->pending) /* Later requests must be checked against the new settings. */
        kvs_client_hold(c, HELD_ORDER);
    return done;
}

__attribute__((noinline)) static bool dispatch_server_command(client *c, const server_command *handler,
                                                              const fc_slice *args, uint32_t argc)
{
    if (FC_UNLIKELY(handler->prepare != NULL) && !is_batchable(handler, args)) {
        if (c->pending)
            return defer_request(c, HELD_ORDER);
        change ch = {.steps.max = SIZE_MAX / 2};
        bool is_change = handler->prepare(c, args, argc, &ch);
        bool done = is_change && submit_change(c, &handler->c, args, argc, &ch);
        free(ch.steps.p);
        if (is_change)
            return done;
    }
    if (c->transaction && (handler->c.flags & FC_COMMAND_NO_MULTI))
        return reject(c, &handler->c, "ERR Command not allowed inside a transaction", args, argc);
    if (c->transaction && !(handler->flags & CMD_NOT_QUEUED))
        return kvs_transaction_queue(c, &handler->c, args, argc);
    return run_server_command(c, handler, args, argc);
}

static bool dispatch(client *c, const fc_command *command, fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    const server_command *handler = as_server_command(command);
    const char *reason = NULL;
    if (FC_UNLIKELY(s->refused_count) && c->authenticated && (reason = kvs_find_prefix_error(s, command, args, argc)))
        return reject(c, command, reason, args, argc);
    if (FC_UNLIKELY(s->leaderless != NULL) && c->authenticated && (c->protocol > 2 || !kvs_subscription_count(c)) &&
        kvs_has_leaderless_key(s, command, args, argc) && !is_http_word(args[0])) {
        if (client_db(c) != 0)
            return reject(c, command, "ERR Leaderless keys exist only in database 0. Send SELECT 0 first", args, argc);
        /* CLIENT PAUSE may apply only to writes. `command` is NULL for commands that exist only for leaderless keys;
         * all of those except SIBLINGS are writes. */
        if (kvs_is_paused(s, command ? command->flags & FC_COMMAND_WRITES : !arg_is(args[0], "siblings")))
            return defer_request(c, HELD_RETRY);
        return s->wrong_cluster ? reject(c, command, WRONG_CLUSTER, args, argc) : kvs_leaderless_run(c, args, argc);
    }
    if (FC_UNLIKELY(!command || !has_arity(command, argc) ||
                    (reason = check_admission(c, command, handler ? handler->flags : 0, args, argc))))
        return reason == AWAITS_EVICTION ? defer_request(c, HELD_RETRY) : reject(c, command, reason, args, argc);
    if (FC_UNLIKELY(handler && handler->delegate) && handler->delegate(args, argc)) {
        command = handler->delegate(args, argc);
        handler = NULL;
    }
    if (FC_UNLIKELY(may_be_paused(s)) && command->run && kvs_is_paused(s, command->flags & FC_COMMAND_WRITES))
        return defer_request(c, HELD_RETRY);
    if (FC_UNLIKELY(s->scripting || s->remote_script) && kvs_script_blocks(command, args, argc))
        return wait_for_script(c, command, args, argc);
    return handler ? dispatch_server_command(c, handler, args, argc) : run_keyed(c, command, args, argc);
}

/* Returns whether the request exposes neither data nor secrets, and affects only its own connection. */
static bool is_harmless(const fc_slice *args, uint32_t argc)
{
    const fc_command *spec = kvs_spec_of(args, argc);
    return !spec || (kvs_spec_categories(spec) & (CAT_CONNECTION | CAT_ADMIN)) == CAT_CONNECTION ||
           arg_is(args[0], "info") || arg_is(args[0], "role") || arg_is(args[0], "sentinel");
}

/* Dispatches a request that needs a permission check, or that monitors may see. */
__attribute__((noinline)) static bool dispatch_observed(client *c, const fc_command *command, fc_slice *args,
                                                        uint32_t argc)
{
    server *s = c->s;
    if (s->users_unconfirmed && c->user != s->acl->internal_user && !is_harmless(args, argc))
        return c->pending || exec_mode_of(c, kvs_shard_any(s), true, FC_KV_LINEARIZABLE) != EXEC_REDIRECT
                   ? defer_request(c, HELD_RETRY)
                   : reject(c, command, kvs_redirect_error(s, NO_SLOT), args, argc);
    bool is_known = command || (s->leaderless && kvs_has_leaderless_key(s, command, args, argc));
    if (c->authenticated && c->user->restricted && is_known && !is_http_word(args[0])) {
        /* The check trusts the number of arguments, and the name of the internal command that changes settings. */
        if (command ? !has_arity(command, argc) : !kvs_spec_of(args, 1))
            return reject(c, command, NULL, args, argc);
        if (c->pending && kvs_acl_check(c->user, args, argc).reason)
            return defer_request(c, HELD_ORDER); /* The denial must be logged only once. */
        const char *reason = kvs_acl_error(c, args, argc, c->transaction ? IN_TRANSACTION : IN_TOP_LEVEL);
        if (reason)
            return reject(c, command, reason, args, argc);
    }
    if (is_monitor(c) && command && command->run)
        return reject(c, command, "ERR Replica can't interact with the keyspace", args, argc);
    const server_command *handler = as_server_command(command);
    bool is_queued = c->transaction && !(handler && (handler->flags & CMD_NOT_QUEUED));
    uint64_t rejected = command ? count_of(&s->counts, command)->rejected : 0;
    if (!dispatch(c, command, args, argc))
        return false;
    if (has_monitors(s) && is_known && !is_queued &&
        (!command || count_of(&s->counts, command)->rejected == rejected) && (args = args_of(c)))
        kvs_monitor_feed(c, c->db, false, args, argc);
    return true;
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
    const fc_command *command = kvs_command_find(args[0]);
    if (FC_UNLIKELY(command && fc_command_first_key(command) >= argc) && kvs_find_keyless(command))
        command = &kvs_find_keyless(command)->c;
    size_t from = s->out.n;
    bool is_observed = c->user->restricted || has_monitors(s) || s->users_unconfirmed;
    if (!(FC_UNLIKELY(is_observed) ? dispatch_observed : dispatch)(c, command, args, argc))
        return false;
    s->stats.commands++;
    c->last = command;
    c->caught_up = false;
    if (s->out.n != from || s->out.failed) {
        kvs_client_finish_reply(c, from);
        if (FC_UNLIKELY(c->pending) && s->out.n != from)
            kvs_client_delay_reply(c, from);
    }
    uint64_t took_us;
    if (FC_LIKELY(command != NULL))
        count_of(&s->counts, command)->received++;
    /* Read the arguments from the request again, because EXEC reuses the server.args array for its queued commands.
     * A command on keys that has only been queued is recorded when it runs. */
    if (kvs_record_timing(s, command, &took_us) && !(command->run && (c->pending || c->transaction)) &&
        (args = args_of(c)))
        kvs_slowlog_add(c, command, args, argc, took_us);
    /* A server without a log applies writes immediately. Serve the clients that this command unblocked now, before
     * another command can take their data. */
    if (FC_UNLIKELY(s->standalone && !s->standalone->log && s->standalone->open_batch))
        kvs_shard_propose(s->standalone);
    if (FC_UNLIKELY(s->settings.eviction.policy != FC_NOEVICTION) && s->standalone && !s->standalone->log && command &&
        (command->flags & FC_COMMAND_GROWS || !command->run) && !kvs_is_paused(s, true))
        kvs_shard_evict(s->standalone, false);
    return true;
}
