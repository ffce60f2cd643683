/* MULTI, EXEC and WATCH. Commands are queued until EXEC and then executed atomically. A transaction that writes is
 * stored in one log entry with the versions of its watched keys, which each replica checks when it applies the
 * entry. A missing key has no version that would show that it was created and deleted again, so the client's own node
 * looks out for its creation. */
#include "kv/commands/rows.h"
#include "kv/core/apply.h"
#include "kv/core/capacity.h"
#include "kv/core/clock.h"
#include "kv/core/database.h"
#include "kv/core/eviction.h"
#include "kv/core/expiry.h"
#include "kv/core/levels.h"
#include "kv/core/pause.h"
#include "kv/core/propose.h"
#include "kv/core/reply.h"
#include "kv/core/routing.h"
#include "kv/core/subcommands.h"

#define VERSION_BYTES 8u /* In multi.watched, each key is followed by its version. */
#define HASH_BYTES 8u
#define HELLO_AUTH_ARGC 5u /* HELLO protover AUTH username password */

/* Returns the name of a key in the registry WATCHED_MISSING_KEYS, which is a secret hash stored in `name`. */
static fc_slice registry_name(const server *s, uint8_t db, fc_slice key, char name[HASH_BYTES])
{
    fc_put64(name, fc_hash(&s->hash_key, key.p, key.n) + db);
    return (fc_slice){name, HASH_BYTES};
}

/* Makes the client's next EXEC fail, by giving its last watched key a version that no key has. */
static void invalidate_watches(client *c)
{
    fc_put64(c->multi.watched.p + c->multi.watched.len - VERSION_BYTES, UINT64_MAX);
}

/* Aborts the next transaction of each client that watches a missing key, once that key is created. */
static void on_key_event(shard *sh, uint8_t db, const char *event, fc_slice key)
{
    if (strcmp(event, "new") != 0)
        return;
    char name[HASH_BYTES];
    const registry_entry *watchers =
        kvs_registry_find(sh->s, WATCHED_MISSING_KEYS, registry_name(sh->s, db, key, name));
    if (!watchers)
        return;
    for (const membership *m = watchers->first; m; m = m->next)
        invalidate_watches(m->client);
}

static uint32_t observed_events(const server *s)
{
    return s->registries[WATCHED_MISSING_KEYS].count ? FC_NOTIFY_NEW : 0;
}

/* The snapshot may have created any of the missing keys. */
static void on_keyspace_replaced(shard *sh)
{
    for (client *c = sh->s->connections.first; c; c = c->next)
        if (c->memberships[WATCHED_MISSING_KEYS].count && shard_of_slot(sh->s, c->multi.slot) == sh)
            invalidate_watches(c);
}

/* Forgets the watched keys. The hash slot that they fixed is released too, unless an open transaction still uses it. */
static void unwatch_all(client *c)
{
    if (c->memberships[WATCHED_MISSING_KEYS].count) {
        kvs_registry_remove_all(c, WATCHED_MISSING_KEYS);
        kvs_update_observed_events(c->s);
    }
    fc_grow_reset(&c->multi.watched, 0);
    c->multi.watched_count = 0;
    if (!c->multi.commands)
        c->multi.slot = NO_SLOT;
}

static void end_transaction(client *c)
{
    if (c->multi.commands)
        kvs_batch_recycle(c->s, c->multi.commands);
    c->multi.commands = NULL;
    c->multi.failed = false;
    unwatch_all(c);
}

static void multi(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    if (c->multi.commands) {
        PUT_ERROR(out, "ERR MULTI calls can not be nested");
        return;
    }
    c->multi.commands = kvs_batch_take(c->s);
    c->multi.db = c->db;
    c->multi.failed = false;
    c->multi.has_login = false;
    if (c->multi.commands)
        PUT_OK(out);
    else
        PUT_ERROR(out, "OOM not enough memory to start a transaction");
}

static bool is_login(const fc_slice *args, uint32_t argc)
{
    return arg_is(args[0], "auth") || (arg_is(args[0], "hello") && argc >= HELLO_AUTH_ARGC);
}

/* Adds a command to the client's open transaction, and replies QUEUED. After any error, EXEC will discard the
 * transaction. */
static void queue(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    batch *b = c->multi.commands;
    size_t bytes = batch_bytes(b) + c->multi.watched.len;
    for (uint32_t i = 0; i < argc; i++)
        bytes += args[i].n;
    if (kvs_has_invalid_subcommand(args, argc)) {
        kvs_reply_subcommand_error(c, args);
        c->multi.failed = true;
    } else if (c->multi.has_login) {
        /* All permissions are checked before the login runs, so this command would be checked for the wrong user. */
        PUT_ERROR(out, "ERR AUTH or HELLO AUTH must be the last command of a transaction. Authenticate before MULTI");
        c->multi.failed = true;
    } else if (bytes > c->s->settings.request_bytes) {
        PUT_ERROR(out, "ERR the transaction must not exceed the maximum request size (limits.request)");
        c->multi.failed = true;
    } else if (!kvs_batch_add(b, c, command, ITEM_COMMAND, args, argc)) {
        PUT_ERROR(out, "OOM not enough memory to queue the command");
        c->multi.failed = true;
    } else {
        c->multi.has_login = is_login(args, argc);
        kvs_predict_select(c->s, command, args, &c->multi.db);
        PUT_RAW(out, "+QUEUED\r\n");
    }
}

static void discard(client *c, const fc_slice *args, uint32_t argc)
{
    if (!c->multi.commands) {
        PUT_ERROR(&c->s->out, "ERR DISCARD without MULTI");
        return;
    }
    end_transaction(c);
    PUT_OK(&c->s->out);
}

/* Reports the writes of transaction `b`, which has just been added to a batch. The clients that are blocked on their
 * keys are retried after the whole transaction. */
static void report_writes(server *s, const batch *b)
{
    FOR_HOOKS (f, s->active_features, after_enqueue)
        for (const item *it = b->items; it < b->items + b->count; it++) {
            uint32_t argc;
            const fc_slice *args = it->logged ? kvs_batch_args(s, b, it, &argc) : NULL;
            if (args)
                (*f)->after_enqueue(s, it->db, it->command, args, argc);
        }
}

/* Returns whether a read-only transaction may depend on a key whose TTL has ended but whose expiry is not logged yet.
 * The transaction must then wait for the expiry to be logged, so that the key cannot reappear after a failover. */
static bool reads_overdue_key(client *c, shard *sh, const batch *b)
{
    bool has_writes = b->entry.len > 0;
    if (has_writes || !kvs_shard_may_have_overdue_keys(sh))
        return false;
    for (uint32_t i = 0; i < b->count; i++) {
        uint32_t argc;
        /* Only commands that the keyspace executes have `run`. */
        const fc_slice *args = b->items[i].command->run ? kvs_batch_args(c->s, b, &b->items[i], &argc) : NULL;
        if (args && kvs_has_overdue_key(sh, b->items[i].db, b->items[i].command, args, argc))
            return true;
    }
    /* The watched keys are not examined, so assume that one of them may be overdue. */
    return c->multi.watched_count > 0;
}

/* Returns whether the transaction may change the database, the permissions or other state of later requests. */
static bool affects_later_requests(server *s, const batch *commands)
{
    for (const item *it = commands->items; it < commands->items + commands->count; it++) {
        if (it->command == &kvs_change_command)
            return true;
        const server_command *handler = as_server_command(it->command);
        if (!handler)
            continue;
        uint32_t argc;
        const fc_slice *args = kvs_batch_args(s, commands, it, &argc);
        if (!args || !is_batchable(handler, args)) /* If memory is exhausted (no `args`), assume that it does. */
            return true;
    }
    return false;
}

/* Returns whether the transaction may put Pub/Sub messages in the log. */
static bool logs_messages(const server *s, const batch *commands)
{
    for (const item *it = commands->items; it < commands->items + commands->count; it++) {
        if (it->script)
            return true;
        if (!it->logged)
            continue;
        /* Of the logged commands, only those that the server broadcasts, such as PUBLISH, have no keyspace handler. */
        bool is_broadcast = !it->command->run;
        if (is_broadcast || s->writes_may_publish)
            return true;
    }
    return false;
}

/* Adds the client's transaction to `b`. With `logs_time`, `b` gets a log entry even if the transaction only reads.
 * Returns false if memory is exhausted. */
static bool add_transaction(client *c, shard *sh, batch *b, const batch *commands, bool logs_time)
{
    bool has_writes = commands->entry.len > 0;
    if (has_writes && !kvs_batch_add_limits(b, sh))
        return false;
    if (logs_time && !kvs_batch_begin_entry(c->s, b))
        return false;
    fc_slice watched = {c->multi.watched.p, c->multi.watched.len};
    return kvs_batch_add_transaction(b, c, commands, watched, c->multi.watched_count);
}

/* Runs the transaction now if `needs_no_log` is set and nothing must precede it. Otherwise adds it to a batch. */
static void submit_transaction(client *c, shard *sh, const batch *commands, bool needs_no_log, fc_kv_write write)
{
    server *s = c->s;
    /* A transaction that may see a key as expired needs a log entry, whose timestamp makes that expiry permanent.
     * Behind pending reads, exec_must_wait has already ruled this case out. */
    bool logs_time = !c->pipeline.only_reads && reads_overdue_key(c, sh, commands);
    bool is_read = !commands->entry.len && !commands->needs_trial && !logs_time;
    bool runs_now = needs_no_log && !logs_time && !c->pending;
    batch *b = runs_now ? kvs_batch_take(s) : kvs_shard_batch_for(sh, c, is_read);
    if (!b || !add_transaction(c, sh, b, commands, logs_time)) {
        PUT_ERROR(&s->out, "OOM not enough memory to execute the transaction");
    } else if (runs_now) {
        kvs_batch_run_transaction(sh, b);
    } else {
        if (write < b->write) /* Lower levels are stricter. */
            b->write = write;
        c->written_shards |= shard_bit(sh);
        c->pipeline.logs_messages |= logs_messages(s, commands);
        kvs_shard_on_enqueued(sh, b, c);
        if (affects_later_requests(s, commands))
            kvs_client_hold(c, HELD_ORDER);
        report_writes(s, commands);
    }
    if (runs_now && b)
        kvs_batch_recycle(s, b);
}

/* Returns the strictest consistency levels that apply to any of the transaction's keys. */
static levels transaction_levels(client *c, const batch *commands)
{
    levels strictest = kvs_levels_of(c, (fc_slice){NULL, 0}); /* The client's levels, without a key. */
    if (!c->s->settings.rules_count)                          /* No key prefix has levels of its own. */
        return strictest;
    for (uint32_t i = 0; i < commands->count; i++) {
        const item *it = &commands->items[i];
        uint32_t argc;
        const fc_slice *args = it->command->run ? kvs_batch_args(c->s, commands, it, &argc) : NULL;
        if (args)
            strictest = kvs_strictest_levels(c, strictest, it->command, args, argc);
    }
    return strictest;
}

static shard *shard_of(const client *c) { return shard_of_slot(c->s, c->multi.slot); }

/* Returns whether the transaction could overtake one of the client's pending commands. */
static bool would_overtake(client *c, const batch *b)
{
    /* A pending write may yet create a watched key, which only this node would notice. */
    if (c->pending && c->memberships[WATCHED_MISSING_KEYS].count)
        return true;
    /* Messages that go through the log could arrive before the client's earlier ones, which are being relayed. */
    if (c->pipeline.relays_messages && logs_messages(c->s, b))
        return true;
    /* What remains are pending reads, which wait in their shard's read queue. The transaction overtakes them unless it
     * joins the same queue, which it does not if it needs a log entry or runs on another shard. */
    if (!c->pipeline.only_reads)
        return false;
    shard *sh = shard_of(c);
    if (!sh)
        return false;
    bool may_write = b->entry.len || b->needs_trial;
    bool may_change_shard = c->s->topology->cluster_enabled;
    return may_write || may_change_shard || reads_overdue_key(c, sh, b);
}

/* Returns whether the shard of the transaction's hash slot is about to get a leader. */
static bool awaits_leader(client *c, const batch *b)
{
    if (c->multi.slot == NO_SLOT)
        return false;
    return exec_mode_of(c, shard_of(c), b->entry.len > 0, transaction_levels(c, b).read) == EXEC_WAIT;
}

/* EXEC also waits if too many writes are pending, or if CLIENT PAUSE delays any of its commands. */
static bool exec_must_wait(client *c, const fc_slice *args)
{
    server *s = c->s;
    const batch *b = c->multi.commands;
    if (!b)
        return false;
    if (would_overtake(c, b) || awaits_leader(c, b))
        return true;
    bool has_writes = b->entry.len > 0;
    if (has_writes && s->batches.waiting_bytes > s->batches.waiting_bytes_max)
        return true;
    if (!may_be_paused(s))
        return false;
    for (uint32_t i = 0; i < b->count; i++)
        /* A pause affects only the commands that the keyspace executes, which have `run`. Writes are those that are
         * logged. */
        if (b->items[i].command->run && kvs_is_paused(s, b->items[i].logged))
            return true;
    return false;
}

static void put_denial(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_put_error(&c->s->out, args[0].p, args[0].n);
}

/* Adds a queued command to `checked`, or its error if it is no longer allowed. Returns false if memory is exhausted. */
static bool add_checked(client *c, batch *checked, const item *it)
{
    /* A refused command is replaced with this one, which replies with the error that is its only argument. */
    static const server_command denied = {.c.name = "denied", .run = put_denial};
    uint32_t argc;
    const fc_slice *args = kvs_batch_args(c->s, c->multi.commands, it, &argc);
    if (!args)
        return false;
    const char *error = c->s->access->authorize(c, args, argc, IN_EXEC);
    if (error) {
        fc_slice text = {error, strlen(error)};
        return kvs_batch_add(checked, c, &denied.c, ITEM_COMMAND, &text, 1);
    }
    if (!kvs_batch_add(checked, c, it->command, ITEM_COMMAND, args, argc))
        return false;
    /* A queued SELECT changes the database of the commands after it. */
    kvs_predict_select(c->s, it->command, args, &c->multi.db);
    return true;
}

/* Checks the queued commands again, because the user may have changed, and replaces those that are no longer allowed
 * with their errors. */
static void check_permissions(client *c)
{
    batch *queued = c->multi.commands;
    batch *checked = kvs_batch_new();
    c->multi.db = c->db; /* add_checked follows the transaction's SELECT commands again from the start. */
    if (!checked)
        c->multi.failed = true;
    for (uint32_t i = 0; !c->multi.failed && i < queued->count; i++)
        if (!add_checked(c, checked, &queued->items[i]))
            c->multi.failed = true;
    if (c->multi.failed) {
        kvs_batch_free(checked);
        return;
    }
    c->multi.commands = checked;
    kvs_batch_free(queued);
}

static bool observes_nested_commands(const server *s)
{
    FOR_HOOKS (f, s->active_features, nested_command)
        return true;
    return false;
}

/* Returns whether the watched keys still have their versions on this node. Returns false if memory is exhausted. */
static bool are_watches_intact(client *c, shard *sh)
{
    /* kvs_watches_unchanged takes the format of a log entry, in which the number of keys comes first. */
    char count[FC_VARINT32_MAX];
    size_t count_length = (size_t)(fc_put_varint(count, c->multi.watched_count) - count);
    fc_grow encoded = {.max = SIZE_MAX / 2};
    bool is_intact = false;
    if (fc_grow_add(&encoded, count, count_length) && fc_grow_add(&encoded, c->multi.watched.p, c->multi.watched.len)) {
        const char *p = encoded.p;
        is_intact = kvs_watches_unchanged(sh, &p, encoded.p + encoded.len, kvs_clock_ms(c->s));
    }
    free(encoded.p);
    return is_intact;
}

/* Reports a transaction's commands to the features, unless a watched key has already changed. */
static void report_commands(client *c, shard *sh, const batch *commands)
{
    if (!are_watches_intact(c, sh))
        return;
    for (uint32_t i = 0; i < commands->count; i++) {
        uint32_t argc;
        const fc_slice *args = kvs_batch_args(c->s, commands, &commands->items[i], &argc);
        if (args)
            RUN_REQUEST_HOOK(c->s, nested_command, c, commands->items[i].db, false, args, argc);
    }
}

/* Checks the memory limit again, because other clients may have reached it since the commands were queued. */
static bool is_over_memory_limit(server *s, const batch *commands)
{
    if (!commands->grows)
        return false;
    kvs_measure_memory(s); /* Once it has begun, a transaction may exceed the limit, so this check must be exact. */
    for (uint32_t i = 0; i < commands->count; i++) {
        const item *it = &commands->items[i];
        if (!it->logged || !(it->command->flags & FC_COMMAND_GROWS))
            continue;
        uint32_t argc;
        const fc_slice *args = kvs_batch_args(s, commands, it, &argc);
        if (args && kvs_admit_growth(s, it->command, args, argc) == MEMORY_FULL)
            return true;
    }
    return false;
}

/* Implements EXEC: checks that the transaction may run on this node now, and submits it. The transaction ends in any
 * case. */
static void exec(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    if (!c->multi.commands) {
        PUT_ERROR(&s->out, "ERR EXEC without MULTI");
        return;
    }
    if (c->user->restricted)
        check_permissions(c);
    batch *commands = c->multi.commands;
    /* A transaction that runs out of memory halfway must have no effect, which only a trial can ensure. That risk
     * comes from amplifiers: commands whose result can be far larger than their arguments. */
    if (commands->amplifiers && commands->count > 1 && kvs_may_exhaust_memory(s, commands->amplifiers))
        commands->needs_trial = true;
    levels wanted = transaction_levels(c, commands);
    shard *sh = shard_of(c);
    exec_mode mode = exec_mode_of(c, sh, commands->entry.len > 0, wanted.read);
    bool can_run_here = mode == EXEC_LOCAL || mode == EXEC_VIA_LOG;
    /* An empty transaction only compares the versions of its watched keys. */
    bool only_checks_watches = !commands->count && sh && !sh->forwards;
    bool needs_no_log = (mode == EXEC_LOCAL && !commands->needs_trial) || only_checks_watches;
    if (c->multi.failed) {
        PUT_ERROR(&s->out, "EXECABORT Transaction discarded because of previous errors.");
    } else if (!commands->count && !c->multi.watched_count) {
        fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, 0);
    } else if (!sh || (!needs_no_log && !can_run_here)) {
        reply_redirect(s, c->multi.slot);
    } else if (commands->entry.len && shard_is_read_only(sh)) {
        PUT_ERROR(&s->out, KV_READ_ONLY);
    } else if (commands->grows && !kvs_has_memory_for(s, commands->entry.len, commands->arguments)) {
        kvs_reply_error(&s->out, "EXECABORT Transaction discarded because of: %s", s->memory.errors[OOM_COMMAND]);
    } else if (is_over_memory_limit(s, commands)) {
        kvs_reply_error(&s->out, "EXECABORT Transaction discarded because of: %s", s->memory.errors[OOM_FULL]);
    } else {
        if (observes_nested_commands(s))
            report_commands(c, sh, commands);
        /* Temporarily take the client out of MULTI mode, so that the queued commands run as ordinary commands. */
        c->multi.commands = NULL;
        submit_transaction(c, sh, commands, needs_no_log, wanted.write);
        c->multi.commands = commands;
    }
    end_transaction(c);
}

/* Records the key's version in multi.watched. Returns false if it does not fit. */
static bool watch_key(client *c, shard *sh, fc_slice key, uint64_t now_ms)
{
    server *s = c->s;
    uint64_t version = fc_keyspace_version(sh->keyspace, c->db, key, now_ms);
    /* The record is the key's length and database in one varint, then the key, then its version. */
    char head[FC_VARINT64_MAX];
    size_t head_length = (size_t)(entry_put_count(head, (uint32_t)key.n, c->db) - head);
    char encoded_version[VERSION_BYTES];
    fc_put64(encoded_version, version);
    if (!fc_grow_reserve(&c->multi.watched, head_length + key.n + VERSION_BYTES))
        return false;
    fc_grow_add(&c->multi.watched, head, head_length);
    fc_grow_add(&c->multi.watched, key.p, key.n);
    fc_grow_add(&c->multi.watched, encoded_version, VERSION_BYTES);
    c->multi.watched_count++;
    if (version != 0) /* The key exists. */
        return true;

    /* The key is missing. If it were created and deleted again, its version would still be 0, so this node must look
     * out for its creation. */
    char name[HASH_BYTES];
    if (kvs_registry_add(c, WATCHED_MISSING_KEYS, registry_name(s, c->db, key, name)) < 0)
        invalidate_watches(c);
    else if (s->registries[WATCHED_MISSING_KEYS].count == 1) /* The first such key turns the event on. */
        kvs_update_observed_events(s);
    return true;
}

/* WATCH waits for an election, like a command on its first key. */
static bool watch_must_wait(client *c, const fc_slice *args)
{
    const shard *sh = shard_of_slot(c->s, slot_of_key(c->s, args[1]));
    return !c->multi.commands && exec_mode_of(c, sh, /*writes=*/false, FC_KV_LINEARIZABLE) == EXEC_WAIT;
}

/* Implements WATCH: records the keys' current versions for EXEC to compare. All watched keys must be in one hash
 * slot. */
static void watch(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    if (c->multi.commands) {
        PUT_ERROR(&s->out, "ERR WATCH inside MULTI is not allowed");
        return;
    }
    for (uint32_t i = 1; i < argc; i++) {
        uint32_t slot = slot_of_key(s, args[i]);
        if (c->multi.slot != NO_SLOT && c->multi.slot != slot) {
            PUT_ERROR(&s->out, "CROSSSLOT Keys that are watched don't hash to the same slot");
            return;
        }
        c->multi.slot = slot;
    }
    shard *sh = shard_of_slot(s, c->multi.slot);
    exec_mode mode = exec_mode_of(c, sh, /*writes=*/false, FC_KV_LINEARIZABLE);
    if (mode == EXEC_WAIT || mode == EXEC_REDIRECT) {
        reply_redirect(s, c->multi.slot);
        unwatch_all(c);
        return;
    }
    /* Only the leader's clock may expire keys. A follower uses the time of its last applied write, because any expiry
     * that was due has just been logged. */
    uint64_t now_ms = sh->is_leader ? kvs_clock_ms(s) : sh->written_ms;
    for (uint32_t i = 1; i < argc; i++) {
        if (!watch_key(c, sh, args[i], now_ms)) {
            PUT_ERROR(&s->out, "ERR too many keys are watched: their total size must not exceed limits.request");
            return;
        }
    }
    PUT_OK(&s->out);
}

static void unwatch(client *c, const fc_slice *args, uint32_t argc)
{
    unwatch_all(c);
    PUT_OK(&c->s->out);
}

static const server_command transaction_commands[] = {
    {COMMAND("multi", 1, "transactions", "1.2.0", "Starts a transaction.",
             NOSCRIPT | ANY_STATE | FAST | FC_COMMAND_ALLOW_BUSY, CAT_TRANSACTION),
     .flags = CMD_NOT_QUEUED | CMD_OVERTAKES, .run = multi},
    {COMMAND("exec", 1, "transactions", "1.2.0", "Executes all commands of a transaction.",
             NOSCRIPT | ANY_STATE | FC_COMMAND_SKIP_SLOWLOG, CAT_TRANSACTION),
     .flags = CMD_NOT_QUEUED | CMD_OVERTAKES, .run = exec, .must_wait = exec_must_wait},
    {COMMAND("discard", 1, "transactions", "1.2.0", "Discards a transaction.",
             NOSCRIPT | ANY_STATE | FAST | FC_COMMAND_ALLOW_BUSY, CAT_TRANSACTION),
     .flags = CMD_NOT_QUEUED | CMD_OVERTAKES, .run = discard},
    {COMMAND("watch", -2, "transactions", "1.2.0", "Makes the next transaction fail if any of the keys changes.",
             NOSCRIPT | ANY_STATE | FAST | FC_COMMAND_ALLOW_BUSY, CAT_TRANSACTION),
     .c.keys = {KEYS(1, -1, 1, INSPECTS)}, .flags = CMD_NOT_QUEUED | CMD_READS_STATE, .c.syntax = "key...",
     .run = watch, .must_wait = watch_must_wait},
    {COMMAND("unwatch", 1, "transactions", "1.2.0", "Forgets about watched keys.",
             NOSCRIPT | ANY_STATE | FAST | FC_COMMAND_ALLOW_BUSY, CAT_TRANSACTION),
     .flags = CMD_OVERTAKES, .run = unwatch},
    {.c = {0}},
};

static const transaction_role role = {.queue = queue, .discard = end_transaction};

static void init(server *s) { s->transactions = &role; }

feature kvs_transaction_feature = {
    .commands = transaction_commands,
    .init = init,
    .client_reset = end_transaction,
    .observed_events = observed_events,
    .key_event = on_key_event,
    .keyspace_replaced = on_keyspace_replaced,
};
