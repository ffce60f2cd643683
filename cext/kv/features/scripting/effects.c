/* Replication of Lua scripts by their effects: the log stores a script's writes instead of the script.
 *
 * A batch of requests that contains scripts waits until all earlier log entries are applied. It then runs tentatively
 * (a "trial"; see fc_keyspace_trial_begin) to produce an output batch. In that batch, each script is replaced by the
 * write commands that it executed; its reply and Pub/Sub messages are kept in batch.unlogged. The trial is rolled back,
 * and the output batch is committed and applied like any other. So a script runs once, and nothing that it does is
 * visible before the commit.
 *
 * The trial runs on a fiber and yields to the event loop between time slices, which keeps Raft and the control plane
 * alive. While it is suspended, the keyspace holds uncommitted changes. Clients therefore wait or receive BUSY, and the
 * shard applies no entries and writes no snapshot.
 *
 * Commands that exceed a memory limit during the trial are left out, so the output batch is applied without limits. */
#include <inttypes.h>
#include <stdlib.h>

#include "effects.h"
#include "fc/base/event.h"
#include "kv/core/apply.h"
#include "kv/core/capacity.h"
#include "kv/core/dispatch.h"
#include "kv/core/eviction.h"
#include "kv/core/expiry.h"
#include "kv/core/propose.h"
#include "kv/core/reply.h"
#include "kv/core/routing.h"
#include "kv/core/timing.h"

#define SLICE_NS (10 * FC_NS_PER_MS)
/* Time budget for the scripts of one log entry. Remaining requests go into the next. */
#define BATCH_NS (40 * FC_NS_PER_MS)
/* Maximum run time of a script on a Raft follower. The follower cannot apply log entries while a script runs. */
#define FOLLOWER_NS (5 * FC_NS_PER_S)
#define DRAIN_NS FC_NS_PER_S /* During shutdown, a script is aborted once it has run this long. */
/* Maximum total bytes of script replies in one batch, so that offsets into the reply buffer fit in 32 bits. */
#define REPLIES_MAX (1u << 30)
#define MISSES_BYTES_MAX (16u << 20) /* A batch drops further `keymiss` events once it holds this many bytes. */
#define ROOM_MIN (64 << 20)          /* Lets scripts delete keys when memory is full. */
#define ENTRY_COPIES 2               /* In the batch and in the log. */
#define RETAINED_BYTES 65536u

static const char KILLED[] = "ERR Script killed by user with SCRIPT KILL..." NO_EFFECT;
static const char TOO_MANY_EFFECTS[] = "ERR The script's writes and messages must not exceed limits.request." NO_EFFECT;
static const char TOO_SLOW_FOR_FOLLOWER[] =
    "ERR A script on a follower must finish in 5 seconds. Run it on the leader.";
static const char SHUTTING_DOWN[] = "ERR The server is shutting down." NO_EFFECT;
static const char BUSY[] = "BUSY Redis is busy running a script. You can only call SCRIPT KILL.";
static const char BUSY_FUNCTION[] = "BUSY Redis is busy running a script. You can only call FUNCTION KILL.";

/* --- effects ------------------------------------------------------------------------------------------------------ */

/* Aborts the process if an append to the output batch failed. Its size limits were checked earlier, so the only
 * possible cause is a lack of memory. */
static void require_memory(bool added)
{
    if (!added)
        fc_out_of_memory(0);
}

/* Returns whether the running request may record `more` bytes of writes or Pub/Sub messages within limits.request. If
 * not, marks the request as aborted. */
static bool effects_fit(scripts *engine, size_t more)
{
    if (!engine->stop && batch_bytes(engine->output) - engine->output_before + more > engine->s->settings.request_bytes)
        engine->stop = TOO_MANY_EFFECTS;
    return !engine->stop;
}

static size_t total_bytes(const fc_slice *args, uint32_t argc)
{
    size_t bytes = argc;
    for (uint32_t i = 0; i < argc; i++)
        bytes += args[i].n;
    return bytes;
}

/* Records a key that the script has read, as a command without a name, for client-side caching. */
static void record_read(client *c, fc_slice key)
{
    scripts *engine = existing_scripts(c->s);
    if (effects_fit(engine, key.n))
        require_memory(kvs_args_pack(&engine->output->unlogged, /*db=*/0, (fc_slice[]){{"", 0}, key}, 2));
}

/* Returns whether writes that add data must fail, because the log has refused this batch or a recent one. */
static bool lacks_disk_space(const scripts *engine) { return engine->input->disk_full || is_disk_full(engine->s); }

/* Returns whether the running request may make a write of `bytes`, when the trial has added `trial_bytes` to the
 * keyspace. If not, marks the request as aborted. */
static bool admit_write(scripts *engine, const fc_command *command, size_t bytes, int64_t trial_bytes)
{
    /* The trial takes memory for its keys, for the copies of its log entry, and for the Lua heap (engine->used). */
    int64_t memory_used = trial_bytes + ENTRY_COPIES * (int64_t)engine->output->entry.len + (int64_t)engine->used;
    /* If the disk is full and the write were recorded, the log would reject the whole entry, including the writes of
     * other requests. */
    if ((command->flags & FC_COMMAND_GROWS) && lacks_disk_space(engine))
        engine->stop = KV_DISK_FULL;
    else if (memory_used > engine->room)
        engine->stop = engine->s->memory.errors[OOM_SCRIPT_WRITES];
    return effects_fit(engine, bytes);
}

/* Runs a data command for redis.call inside the trial, and appends it to the log entry if it has changed anything. */
void kvs_script_execute(scripts *engine, const fc_command *command, const fc_slice *args, uint32_t argc,
                        fc_resp_out *out)
{
    fc_keyspace *k = engine->s->scripting->keyspace;
    fc_grow *entry = &engine->output->entry;
    fc_trial_stats before = fc_keyspace_trial_stats(k);
    fc_call call = entry_call(entry->p, entry->len, engine->applied + 1);
    bool writes = is_logged(command);
    call.memory = engine->memory;
    call.no_touch = engine->client->no_touch;
    call.db = engine->db;
    if (engine->flags & SCRIPT_ALLOW_OOM) /* A limit of 0 is no limit. */
        call.memory.soft = 0;
    /* A write keeps the seed of its log entry, so that replicas repeat its random choices. Each read needs a new
     * one. */
    if (!writes)
        call.seed = fc_hash_next(&engine->s->rng);
    else if (!admit_write(engine, command, total_bytes(args, argc), before.bytes))
        return;
    /* Record the keys that are read if the client tracks them, or if a CLIENT command earlier in its transaction may
     * turn tracking on. */
    if (engine->follows_client_command || engine->client->caches_reads)
        kvs_each_read_key(engine->client, command, args, argc, record_read);
    bool would_block = fc_keyspace_run(k, command, args, argc, &call, out) == 1;
    if (would_block) /* A command never blocks in a script. */
        fc_resp_put_null_array(out);
    if (!writes)
        return;
    if (is_oom_error(out)) {
        /* If the script has already written, an error would leave it half done, so abort it as a whole. */
        if (engine->applied != engine->applied_before)
            engine->stop = engine->s->memory.errors[OOM_SCRIPT_WRITES];
    } else if (fc_keyspace_trial_stats(k).changes != before.changes) {
        /* Once a script has written, its remaining writes are admitted too, so that it does not stop halfway. */
        engine->memory = admitted_limits(engine->batch_memory);
        require_memory(kvs_args_pack(entry, call.db, args, argc));
        engine->output->grows |= (command->flags & FC_COMMAND_GROWS) != 0;
        engine->applied++;
    }
}

void kvs_script_publish(scripts *engine, const fc_slice *args)
{
    const uint32_t argc = 3; /* PUBLISH channel message */
    if (!effects_fit(engine, total_bytes(args, argc)))
        return;
    /* The message goes into the log entry only if that is how it reaches the other nodes. */
    fc_grow *to = engine->s->topology->logs_broadcasts ? &engine->output->entry : &engine->output->unlogged;
    require_memory(kvs_args_pack(to, /*db=*/0, args, argc));
}

/* If a script is running, records a `keymiss` event to be published with its result. Returns whether one is. */
bool kvs_script_defer_miss(shard *sh, uint8_t db, fc_slice key)
{
    scripts *engine = existing_scripts(sh->s);
    if (!engine || !engine->on_fiber)
        return false;
    size_t before = engine->output->unlogged.len;
    if (before + key.n <= MISSES_BYTES_MAX)
        require_memory(kvs_args_pack(&engine->output->unlogged, db, &key, 1));
    engine->output_before += engine->output->unlogged.len - before; /* Notifications must not make a script fail. */
    return true;
}

/* Adds a SCRIPT command to the running trial's log entry, so that the other nodes keep the same script cache. */
void kvs_script_broadcast(scripts *engine, const fc_slice *args, uint32_t argc)
{
    if (!engine || !engine->on_fiber || !engine->s->topology->logs_broadcasts)
        return;
    /* On a full disk, the source could make the log reject the whole entry, so the other nodes go without it. */
    if (arg_is(args[1], "load") && lacks_disk_space(engine))
        return;
    size_t before = engine->output->entry.len;
    require_memory(kvs_args_pack(&engine->output->entry, /*db=*/0, args, argc));
    engine->output_before += engine->output->entry.len - before; /* It does not count towards the script's own limit. */
}

/* --- tentative execution of a batch ------------------------------------------------------------------------------- */

int64_t kvs_script_room(server *s)
{
    int64_t room = (int64_t)(s->memory.capacity.value - kvs_measure_memory(s));
    return room > ROOM_MIN ? room : ROOM_MIN;
}

static script_result begin_result(scripts *engine, const item *it)
{
    return (script_result){.slot = slot_of_request(engine->s, engine->input, it),
                           .effects = (uint32_t)engine->output->entry.len,
                           .messages = (uint32_t)engine->output->unlogged.len};
}

/* Replaces the reply in server.out with an error if the request's replies exceed the output limit. */
static void limit_reply(scripts *engine)
{
    fc_resp_out *out = &engine->s->out;
    uint64_t max = engine->s->settings.output_bytes < REPLIES_MAX ? engine->s->settings.output_bytes : REPLIES_MAX;
    if (!out->failed && engine->replied + out->n <= max)
        return;
    out->failed = false;
    out->n = 0;
    PUT_ERROR(out, "ERR The script was executed, but its reply exceeds the client output buffer limit (limits.output)");
}

/* Moves the reply in server.out to the output batch, as the result of request `it`. */
static void end_result(scripts *engine, const item *it, script_result *result)
{
    fc_resp_out *out = &engine->s->out;
    limit_reply(engine);
    require_memory(kvs_batch_add_result(engine->output, it, result, (fc_slice){out->p, out->n}));
    /* A reply counts against the output limit (`replied`), but not against the limit on the request's writes. */
    engine->output_before += out->n + sizeof *result;
    engine->replied += out->n;
    out->n = 0;
}

/* Runs a script that is wrapped in the idempotency command ONCE. An extra write stores its reply under the client's
 * idempotency token. Nothing is stored if the script was rejected (NOSCRIPT or OOM), so that the client can retry. */
static void run_script_once(scripts *engine, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &engine->s->out;
    uint8_t db = engine->db;
    if (engine->s->idempotency->put_stored_reply(engine->s->scripting, db, args, batch_time(engine->output)))
        return;
    /* The stored reply must not depend on this client's protocol version. */
    out->protocol = 2;
    bool has_run = kvs_script_run(engine, kvs_command_find(args[WRAPPED_AT]), args + WRAPPED_AT, argc - WRAPPED_AT);
    if (!has_run || engine->stop)
        return;
    if (is_oom_error(out) && engine->applied == engine->applied_before) /* It was refused before any write. */
        return;
    limit_reply(engine);
    /* The script has run, so its reply must be stored whatever the memory limits, and in the request's database. */
    engine->memory = (fc_memory_limits){0, 0};
    engine->db = db;
    engine->reply.n = 0;
    uint32_t write_argc;
    const fc_slice *write =
        engine->s->idempotency->storing_write(engine->s, args, (fc_slice){out->p, out->n}, &write_argc);
    kvs_script_execute(engine, fc_command_find(write[0]), write, write_argc, &engine->reply);
    engine->memory = admitted_limits(engine->batch_memory); /* The limits for a request that has already written. */
}

/* Runs a request that needs the interpreter, records its duration, and adds its result to the output batch. */
static void run_script(scripts *engine, const item *it)
{
    server *s = engine->s;
    script_result result = begin_result(engine, it);
    uint64_t started_ns = kvs_timing_ns(s);
    uint32_t argc;
    const fc_slice *args = kvs_batch_args(s, engine->input, it, &argc);
    require_memory(args != NULL);
    engine->client = it->client;
    engine->slot = result.slot;
    engine->flags = 0;
    engine->db = it->db;
    s->out.protocol = it->client->protocol;
    if (as_server_command(it->command)) /* A SCRIPT subcommand that was queued in a transaction. */
        as_server_command(it->command)->run(it->client, args, argc);
    else if (is_wrapper(it->command))
        run_script_once(engine, args, argc);
    else
        kvs_script_run(engine, it->command, args, argc);
    /* kvs_record_timing measures from last_ns, which must be the start of this script. */
    s->timing.last_ns = started_ns;
    uint64_t took_us;
    if (kvs_record_timing(s, it->command, &took_us))
        kvs_report_slow_command(it->client, it->command, args, argc, took_us);
    end_result(engine, it, &result);
}

/* Copies a command that is not a script to the output batch. A write also runs now, because later scripts must see its
 * changes. */
static void copy_command(scripts *engine, const item *it)
{
    server *s = engine->s;
    uint32_t argc;
    const fc_slice *args = kvs_batch_args(s, engine->input, it, &argc);
    require_memory(args != NULL);
    if (it->logged && it->command->run) {
        fc_call call = entry_call(engine->output->entry.p, engine->output->entry.len, engine->applied + 1);
        call.waited = it->kind == ITEM_RETRY;
        call.db = it->db;
        if (!call.waited) /* The retry of a blocked command has no memory limit. */
            call.memory = engine->memory;
        kvs_run_command(s->scripting, it->command, args, argc, &call);
        /* The output batch is applied without memory limits, so a refused write must be replaced with its error. */
        if (is_oom_error(&s->out)) {
            script_result result = begin_result(engine, it);
            end_result(engine, it, &result);
            return;
        }
        engine->applied++;
        /* Discard the reply. The client gets the one that is produced when the output batch is applied. */
        s->out.n = 0;
        s->out.failed = false;
    }
    /* Only commands that the keyspace executes have `run`. CLIENT runs later, and may then turn on the tracking of keys
     * that the following scripts have read. */
    engine->follows_client_command |= !it->command->run && !strcmp(it->command->name, "client");
    /* A read may show a key as expired, and the batch then needs a log entry (see run_trial). */
    engine->has_plain_reads |= !it->logged && it->command->run;
    require_memory(kvs_batch_add_copy(s, engine->output, engine->input, it));
}

/* Copies a write of a transaction, or aborts that if memory runs out. The undo log keeps the replaced values. */
static void copy_write(scripts *engine, const item *it)
{
    copy_command(engine, it);
    bool was_refused = engine->output->items[engine->output->count - 1].kind == ITEM_RESULT;
    if (was_refused || fc_keyspace_trial_stats(engine->s->scripting->keyspace).bytes > engine->room)
        engine->stop = engine->s->memory.errors[OOM_COMMAND];
}

/* Runs a MULTI/EXEC block of a batch with scripts. The keyspace is in exactly the state to which the log entry will be
 * applied, so watched keys are checked here and need not be logged. */
static void run_transaction(scripts *engine, const item *it)
{
    batch *b = engine->output;
    const fc_grow *from = it->logged ? &engine->input->entry : &engine->input->unlogged;
    const char *watches = from->p + it->at + 1; /* They follow the byte that marks a transaction. */
    if (!kvs_watches_unchanged(engine->s->scripting, &watches, from->p + from->len, batch_time(b))) {
        script_result result = begin_result(engine, it);
        fc_resp_put_null_array(&engine->s->out);
        end_result(engine, it, &result);
        return;
    }
    size_t entry_before = b->entry.len;
    uint32_t transaction_index = b->count;
    bool has_scripts = false;
    require_memory(kvs_batch_add_copy(engine->s, b, engine->input, it));
    /* The transaction's commands are the it->count items that follow it. */
    for (uint32_t i = 1; i <= it->count && !engine->stop; i++) {
        has_scripts |= it[i].script;
        /* Unlike the other commands, a script was not checked against the memory limit when it was queued. */
        bool is_first_write = it[i].script && b->entry.len == entry_before;
        engine->memory = is_first_write ? engine->batch_memory : admitted_limits(engine->batch_memory);
        if (it[i].script)
            run_script(engine, it + i);
        else if (it[i].logged)
            copy_write(engine, it + i);
        else
            copy_command(engine, it + i);
    }
    /* The transaction is in the log only if it has written something. */
    b->items[transaction_index].logged = b->entry.len > entry_before;
    if (has_scripts) /* This aborts the transaction if its commands together exceed the limit. */
        effects_fit(engine, 0);
}

/* Copies the error reply of a request that was refused while it waited. */
static void copy_refusal(scripts *engine, const item *it)
{
    script_result result = begin_result(engine, it);
    uint32_t reply = kvs_batch_result(engine->input, it).reply;
    fc_resp_put_raw(&engine->s->out, engine->input->unlogged.p + reply, it->at - reply);
    end_result(engine, it, &result);
}

/* Runs one request of the batch. If it is aborted, its recorded writes and replies are replaced with an error; a
 * transaction is discarded as a whole. */
static void run_request(scripts *engine, const item *it)
{
    batch *b = engine->output;
    fc_resp_out *out = &engine->s->out;
    size_t entry_before = b->entry.len;
    size_t unlogged_before = b->unlogged.len;
    uint32_t count_before = b->count;
    engine->started_ns = kvs_coarse_ns();
    engine->replied = 0;
    engine->output_before = batch_bytes(b);
    engine->applied_before = engine->applied;
    engine->memory = engine->batch_memory;
    engine->reported_busy = false;
    engine->follows_client_command = false;
    out->protocol = it->client->protocol;
    if (FC_UNLIKELY(it->client->login.at_ms == LOGIN_REVOKED))
        engine->stop = PERMISSION_REVOKED;
    else if (FC_UNLIKELY(it->kind == ITEM_RESULT))
        copy_refusal(engine, it);
    else if (it->kind == ITEM_TRANSACTION)
        run_transaction(engine, it);
    else if (it->script)
        run_script(engine, it);
    else
        copy_command(engine, it);
    if (!engine->stop)
        return;
    /* The request was aborted, so discard what it has recorded. */
    b->entry.len = entry_before;
    b->unlogged.len = unlogged_before;
    b->count = count_before;
    engine->replied = 0;
    script_result result = begin_result(engine, it);
    const char *prefix = it->kind == ITEM_TRANSACTION ? "EXECABORT Transaction discarded because of: " : "";
    kvs_reply_error(out, "%s%s", prefix, engine->stop);
    end_result(engine, it, &result);
}

/* Returns whether the trial has used up its time, the size of a log entry, or the growth that it may cause. */
static bool is_budget_spent(const scripts *engine, uint64_t until_ns, int64_t growth_max)
{
    if (batch_bytes(engine->output) >= ENTRY_TARGET_BYTES || kvs_coarse_ns() >= until_ns)
        return true;
    return fc_keyspace_trial_stats(engine->s->scripting->keyspace).bytes >= growth_max;
}

/* Runs the batch's requests to record their writes, then rolls the keyspace back. An aborted request ends the run,
 * because its changes cannot be undone separately from earlier ones. */
static void run_trial(void *arg)
{
    scripts *engine = arg;
    const batch *b = engine->input;
    shard *sh = engine->s->scripting;
    uint64_t until_ns = kvs_coarse_ns() + BATCH_NS;
    /* Keys can be evicted only between batches, so under an eviction policy a batch may add only a limited amount. */
    bool evicts = engine->s->settings.eviction.policy != FC_NOEVICTION;
    int64_t growth_max = evicts ? (int64_t)kvs_eviction_margin(engine->s) : INT64_MAX;
    engine->applied = sh->applied;
    engine->batch_memory = kvs_shard_memory_limits(sh);
    engine->room = kvs_script_room(engine->s);
    engine->has_plain_reads = false;
    engine->next_item = b->first;
    fc_keyspace_trial_begin(sh->keyspace);
    /* Run at the time of the future log entry, so that the same keys have expired as when it is applied. */
    if (batch_time(engine->output) > sh->written_ms)
        fc_keyspace_set_time(sh->keyspace, batch_time(engine->output));
    do {
        const item *it = &b->items[engine->next_item];
        run_request(engine, it);
        engine->next_item += 1 + it->count; /* A transaction is followed by its it->count commands. */
    } while (engine->next_item < b->count && !engine->stop && !is_budget_spent(engine, until_ns, growth_max));
    bool may_report_expiry = engine->has_plain_reads || fc_keyspace_trial_stats(sh->keyspace).changes > 0;
    fc_keyspace_trial_rollback(sh->keyspace);
    /* A batch without writes needs no log entry, unless a reply may have shown a key as expired. The entry's timestamp
     * then makes that expiry permanent (expiry.c). */
    bool has_writes = engine->output->entry.len != ENTRY_HEADER_BYTES;
    bool needs_entry = has_writes || (may_report_expiry && kvs_shard_may_have_overdue_keys(sh));
    if (!needs_entry)
        engine->output->entry.len = 0;
}

/* --- time slices -------------------------------------------------------------------------------------------------- */

void kvs_script_yield_if_due(scripts *engine)
{
    if (!engine->on_fiber || kvs_coarse_ns() < engine->yield_at_ns)
        return;
    engine->slices++;
    kvs_fiber_yield(engine->fiber);
}

#define SWAP(a, b)                 \
    do {                           \
        __typeof__(a) first = (a); \
        (a) = (b);                 \
        (b) = first;               \
    } while (0)

/* Switches the server between the reply and argument buffers of the fiber and those of the event loop. */
static void swap_buffers(scripts *engine)
{
    SWAP(engine->s->out, engine->out);
    SWAP(engine->s->args, engine->args);
    SWAP(engine->s->args_max, engine->args_max);
    engine->on_fiber = !engine->on_fiber;
}

/* Resumes the script fiber until the coarse clock reaches `yield_at_ns`. Returns true if it has finished, or false if
 * it has yielded. */
static bool run_until(scripts *engine, uint64_t yield_at_ns)
{
    uint64_t resumed_ns = kvs_coarse_ns();
    engine->yield_at_ns = yield_at_ns;
    swap_buffers(engine);
    bool ended = kvs_fiber_run(engine->fiber);
    swap_buffers(engine);
    /* A slice that blocks the event loop for half the election timeout risks an election. */
    if (kvs_coarse_ns() - resumed_ns >= engine->s->settings.election_ms / 2 * FC_NS_PER_MS)
        engine->has_stalled = true;
    return ended;
}

static void set_suspect(scripts *engine, bool is_suspect)
{
    engine->input->is_suspect = is_suspect;
    if (engine->input->origin)
        engine->s->topology->report_trial(engine->s, engine->input);
}

/* Entries of other nodes must not be applied while the keyspace holds the changes of a trial. */
static void pause_log(shard *sh, bool paused)
{
    if (sh->log && sh->log->ops->pause)
        sh->log->ops->pause(sh->log, paused);
}

/* Resumes what a suspended trial has held up, and resets the state for the next batch. */
static void end_trial(scripts *engine)
{
    server *s = engine->s;
    if (!engine->has_stalled) /* The batch has proved harmless, so it may run again after a change of leader. */
        set_suspect(engine, false);
    if (engine->was_suspended) {
        pause_log(s->scripting, false);
        kvs_clients_release_all_held(s); /* Let waiting clients run before the next batch of scripts starts. */
        FOR_SHARDS (s, sh)
            if (shard_is_busy(sh))
                fc_loop_later(s->loop, &sh->propose);
    }
    s->scripting = NULL;
    engine->stop = NULL;
    engine->was_suspended = false;
    if (engine->out.capacity > RETAINED_BYTES)
        fc_resp_out_free(&engine->out);
    if (engine->reply.capacity > RETAINED_BYTES)
        fc_resp_out_free(&engine->reply);
}

static bool is_busy(const scripts *engine)
{
    uint64_t threshold_ms = engine->s->settings.script_busy_ms;
    return !engine->stop && threshold_ms && kvs_coarse_ns() - engine->started_ns >= threshold_ms * FC_NS_PER_MS;
}

/* Schedules the next time slice of a trial that has yielded. If the script has run for too long, a follower or a server
 * that is shutting down aborts it, and any other server starts to reply BUSY. */
static void suspend_trial(scripts *engine)
{
    server *s = engine->s;
    shard *sh = s->scripting;
    engine->was_suspended = true;
    pause_log(sh, true);
    if (!shard_serves_clients(sh) && !engine->stop && kvs_coarse_ns() - engine->started_ns >= FOLLOWER_NS)
        engine->stop = TOO_SLOW_FOR_FOLLOWER;
    if (s->draining_ms && !engine->stop && kvs_coarse_ns() - engine->started_ns >= DRAIN_NS)
        engine->stop = SHUTTING_DOWN;
    if (!engine->reported_busy && is_busy(engine)) {
        engine->reported_busy = true;
        engine->has_stalled = true;
        fc_event_log(FC_EVENT_WARNING, FC_EVENT_NO_GROUP,
                     "a script has run for %" PRIu32 " ms, so clients receive BUSY; %s KILL stops it",
                     s->settings.script_busy_ms, engine->function ? "FUNCTION" : "SCRIPT");
        kvs_clients_release_all_held(s); /* The clients that were waiting now get BUSY. */
    }
    fc_loop_later(s->loop, &engine->resume);
}

/* Runs the trial for one time slice. Once it has ended, passes its output batch to the shard. */
static void continue_trial(fc_loop *loop, fc_task *task)
{
    scripts *engine = FC_CONTAINER_OF(task, scripts, resume);
    shard *sh = engine->s->scripting;
    if (!sh) /* The trial was cancelled after this task had been scheduled. */
        return;
    if (!run_until(engine, kvs_coarse_ns() + SLICE_NS)) {
        suspend_trial(engine);
        return;
    }
    end_trial(engine);
    kvs_shard_scripts_done(sh, engine->output, engine->next_item);
}

scripts *kvs_scripts_of(server *s)
{
    if (existing_scripts(s))
        return existing_scripts(s);
    scripts *engine = calloc(1, sizeof *engine);
    if (!engine)
        return NULL;
    engine->fiber = kvs_fiber_new(run_trial, engine);
    if (!engine->fiber) {
        free(engine);
        return NULL;
    }
    engine->s = s;
    engine->resume.fn = continue_trial;
    /* The buffers exceed the output limit, because a writer reserves more than it uses, and an error must fit. */
    engine->out = fc_resp_out_growing(s->settings.output_bytes + RETAINED_BYTES, /*protocol=*/2);
    engine->reply = fc_resp_out_growing(s->settings.output_bytes + RETAINED_BYTES, /*protocol=*/2);
    *scripts_slot(s) = engine;
    return engine;
}

/* Starts the trial that turns the batch `input` into `output`, and runs its first time slice. Returns false if memory
 * is exhausted. */
static bool start_trial(shard *sh, batch *input, batch *output)
{
    scripts *engine = kvs_scripts_of(sh->s);
    if (!engine)
        return false;
    sh->s->scripting = sh;
    engine->input = input;
    engine->output = output;
    engine->has_stalled = false;
    /* If the leader changes before the trial ends, this batch may be the cause, and must not run on the next one. */
    set_suspect(engine, true);
    continue_trial(sh->s->loop, &engine->resume);
    return true;
}

/* Aborts the shard's suspended trial, if it has one. The fiber must still run to its end, which rolls the keyspace
 * back. */
static void cancel_trial(shard *sh)
{
    scripts *engine = existing_scripts(sh->s);
    if (sh->s->scripting != sh)
        return;
    engine->stop = KILLED;
    run_until(engine, /*yield_at_ns=*/UINT64_MAX);
    end_trial(engine);
    kvs_batch_free(engine->output);
}

void kvs_scripts_free(server *s)
{
    scripts *engine = existing_scripts(s);
    if (!engine)
        return;
    kvs_script_close_interpreter(engine);
    kvs_fiber_free(engine->fiber);
    fc_resp_out_free(&engine->out);
    fc_resp_out_free(&engine->reply);
    free(engine->args);
    free(engine);
}

/* --- other clients ------------------------------------------------------------------------------------------------ */

/* Returns the BUSY error for other clients if a script on this or another node has run for too long, and otherwise
 * NULL. */
static const char *busy_error(const server *s)
{
    if (!s->scripting)
        return s->remote_script == SCRIPT_BUSY ? BUSY : NULL;
    const scripts *engine = existing_scripts(s);
    if (!is_busy(engine))
        return NULL;
    return engine->function ? BUSY_FUNCTION : BUSY;
}

static void stop_script(server *s)
{
    if (!s->scripting)
        return;
    if (!existing_scripts(s)->stop)
        fc_event_log(FC_EVENT_WARNING, FC_EVENT_NO_GROUP, "a script was stopped with SCRIPT KILL");
    existing_scripts(s)->stop = KILLED;
}

/* Replies to SCRIPT KILL, or to FUNCTION KILL if `function` is set. Unlike in Redis, this also kills a script that has
 * modified keys; its changes are rolled back. */
void kvs_script_kill(server *s, bool function)
{
    /* On the fiber, the request is part of the running batch, so no other script is in progress. */
    bool is_running = s->scripting ? !existing_scripts(s)->on_fiber : s->remote_script != SCRIPT_IDLE;
    if (!is_running) {
        PUT_ERROR(&s->out, "NOTBUSY No scripts in execution right now.");
        return;
    }
    if (s->scripting) {
        bool runs_function = existing_scripts(s)->function != NULL;
        if (function != runs_function) {
            kvs_reply_error(&s->out, "%s", runs_function ? BUSY_FUNCTION : BUSY);
            return;
        }
        stop_script(s);
    } else {
        s->topology->kill_remote_script(s);
    }
    PUT_OK(&s->out);
}

const script_role kvs_script_role = {
    .start = start_trial,
    .cancel = cancel_trial,
    .stop = stop_script,
    .busy_error = busy_error,
    .collect_garbage = kvs_scripts_collect_garbage,
};
