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
static const char TOO_MUCH_DATA[] = "OOM The script's writes do not fit in the server's memory." NO_EFFECT;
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
static bool effects_fit(scripts *x, size_t more)
{
    if (!x->stop && batch_bytes(x->output) - x->output_before + more > x->s->settings.request_bytes)
        x->stop = TOO_MANY_EFFECTS;
    return !x->stop;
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
    scripts *x = existing_scripts(c->s);
    if (effects_fit(x, key.n))
        require_memory(kvs_args_pack(&x->output->unlogged, 0, (fc_slice[]){{"", 0}, key}, 2));
}

/* Returns whether writes that add data must fail, because the log has refused this batch or a recent one. */
static bool lacks_disk_space(const scripts *x) { return x->input->disk_full || is_disk_full(x->s); }

/* Returns whether the running request may make a write of `bytes`, when the trial has added `trial_bytes` to the
 * keyspace. If not, marks the request as aborted. */
static bool admit_write(scripts *x, const fc_command *command, size_t bytes, int64_t trial_bytes)
{
    int64_t memory_used = trial_bytes + ENTRY_COPIES * (int64_t)x->output->entry.len + (int64_t)x->used;
    /* If the disk is full and the write were recorded, the log would reject the whole entry, including the writes of
     * other requests. */
    if ((command->flags & FC_COMMAND_GROWS) && lacks_disk_space(x))
        x->stop = KV_DISK_FULL;
    else if (memory_used > x->room)
        x->stop = TOO_MUCH_DATA;
    return effects_fit(x, bytes);
}

void kvs_script_execute(scripts *x, const fc_command *command, const fc_slice *args, uint32_t argc, fc_resp_out *out)
{
    fc_keyspace *k = x->s->scripting->keyspace;
    fc_grow *entry = &x->output->entry;
    fc_trial_stats before = fc_keyspace_trial_stats(k);
    fc_call call = entry_call(entry->p, entry->len, x->applied + 1);
    bool writes = is_logged(command);
    call.memory = x->memory;
    call.no_touch = x->client->no_touch;
    call.db = x->db;
    if (x->flags & SCRIPT_ALLOW_OOM)
        call.memory.soft = 0;
    if (!writes)
        call.seed = fc_hash_next(&x->s->rng);
    else if (!admit_write(x, command, total_bytes(args, argc), before.bytes))
        return;
    if (x->follows_client_command || x->client->caches_reads)
        kvs_each_read_key(x->client, command, args, argc, record_read);
    bool would_block = fc_keyspace_run(k, command, args, argc, &call, out) == 1;
    if (would_block) /* A command never blocks in a script. */
        fc_resp_put_null_array(out);
    if (!writes)
        return;
    if (is_oom_error(out)) {
        if (x->applied != x->applied_before) /* An error would leave only some of the writes done. */
            x->stop = TOO_MUCH_DATA;
    } else if (fc_keyspace_trial_stats(k).changes != before.changes) {
        x->memory = admitted_limits(x->batch_memory);
        require_memory(kvs_args_pack(entry, call.db, args, argc));
        x->output->grows |= (command->flags & FC_COMMAND_GROWS) != 0;
        x->applied++;
    }
}

void kvs_script_publish(scripts *x, const fc_slice *args)
{
    const uint32_t argc = 3; /* PUBLISH channel message */
    if (!effects_fit(x, total_bytes(args, argc)))
        return;
    fc_grow *to = x->s->topology->logs_broadcasts ? &x->output->entry : &x->output->unlogged;
    require_memory(kvs_args_pack(to, 0, args, argc));
}

bool kvs_script_defer_miss(shard *sh, uint8_t db, fc_slice key)
{
    scripts *x = existing_scripts(sh->s);
    if (!x || !x->on_fiber)
        return false;
    size_t before = x->output->unlogged.len;
    if (before + key.n <= MISSES_BYTES_MAX)
        require_memory(kvs_args_pack(&x->output->unlogged, db, &key, 1));
    x->output_before += x->output->unlogged.len - before; /* Notifications must not make a script fail. */
    return true;
}

void kvs_script_broadcast(scripts *x, const fc_slice *args, uint32_t argc)
{
    if (!x || !x->on_fiber || !x->s->topology->logs_broadcasts)
        return;
    if (arg_is(args[1], "load") && lacks_disk_space(x))
        return;
    size_t before = x->output->entry.len;
    require_memory(kvs_args_pack(&x->output->entry, 0, args, argc));
    x->output_before += x->output->entry.len - before; /* It does not count towards the script's own limit. */
}

/* --- tentative execution of a batch ------------------------------------------------------------------------------- */

int64_t kvs_script_room(server *s)
{
    int64_t room = (int64_t)(s->memory_capacity - kvs_measure_memory(s));
    return room > ROOM_MIN ? room : ROOM_MIN;
}

static script_result begin_result(scripts *x, const item *it)
{
    return (script_result){.slot = slot_of_request(x->s, x->input, it),
                           .effects = (uint32_t)x->output->entry.len,
                           .messages = (uint32_t)x->output->unlogged.len};
}

/* Replaces the reply in server.out with an error if the request's replies exceed the output limit. */
static void limit_reply(scripts *x)
{
    fc_resp_out *out = &x->s->out;
    uint64_t max = x->s->settings.output_bytes < REPLIES_MAX ? x->s->settings.output_bytes : REPLIES_MAX;
    if (!out->failed && x->replied + out->n <= max)
        return;
    out->failed = false;
    out->n = 0;
    PUT_ERROR(out, "ERR The script was executed, but its reply exceeds the client output buffer limit (limits.output)");
}

/* Moves the reply in server.out to the output batch, as the result of request `it`. */
static void end_result(scripts *x, const item *it, script_result *result)
{
    fc_resp_out *out = &x->s->out;
    limit_reply(x);
    require_memory(kvs_batch_add_result(x->output, it, result, (fc_slice){out->p, out->n}));
    x->output_before += out->n + sizeof *result;
    x->replied += out->n;
    out->n = 0;
}

/* Runs a script that is wrapped in the idempotency command ONCE. An extra write stores its reply under the client's
 * idempotency token. Nothing is stored if the script was rejected (NOSCRIPT or OOM), so that the client can retry. */
static void run_script_once(scripts *x, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &x->s->out;
    uint8_t db = x->db;
    if (x->s->idempotency->put_stored_reply(x->s->scripting, db, args, batch_time(x->output)))
        return;
    out->protocol = 2;
    bool has_run = kvs_script_run(x, kvs_command_find(args[WRAPPED_AT]), args + WRAPPED_AT, argc - WRAPPED_AT);
    if (!has_run || x->stop)
        return;
    if (is_oom_error(out) && x->applied == x->applied_before)
        return;
    limit_reply(x);
    x->memory = (fc_memory_limits){0, 0};
    x->db = db;
    x->reply.n = 0;
    uint32_t write_argc;
    const fc_slice *write = x->s->idempotency->storing_write(x->s, args, (fc_slice){out->p, out->n}, &write_argc);
    kvs_script_execute(x, fc_command_find(write[0]), write, write_argc, &x->reply);
    x->memory = admitted_limits(x->batch_memory);
}

static void run_script(scripts *x, const item *it)
{
    server *s = x->s;
    script_result result = begin_result(x, it);
    uint64_t started_ns = kvs_timing_ns(s);
    uint32_t argc;
    const fc_slice *args = kvs_batch_args(s, x->input, it, &argc);
    require_memory(args != NULL);
    x->client = it->client;
    x->slot = result.slot;
    x->flags = 0;
    x->db = it->db;
    s->out.protocol = it->client->protocol;
    if (as_server_command(it->command)) /* A SCRIPT subcommand that was queued in a transaction. */
        as_server_command(it->command)->run(it->client, args, argc);
    else if (is_wrapper(it->command))
        run_script_once(x, args, argc);
    else
        kvs_script_run(x, it->command, args, argc);
    s->timing.last_ns = started_ns;
    uint64_t took_us;
    if (kvs_record_timing(s, it->command, &took_us))
        kvs_report_slow_command(it->client, it->command, args, argc, took_us);
    end_result(x, it, &result);
}

/* Copies a command that is not a script to the output batch. A write also runs now, because later scripts must see its
 * changes. */
static void copy_command(scripts *x, const item *it)
{
    server *s = x->s;
    uint32_t argc;
    const fc_slice *args = kvs_batch_args(s, x->input, it, &argc);
    require_memory(args != NULL);
    if (it->logged && it->command->run) {
        fc_call call = entry_call(x->output->entry.p, x->output->entry.len, x->applied + 1);
        call.waited = it->kind == ITEM_RETRY;
        call.db = it->db;
        if (!call.waited)
            call.memory = x->memory;
        kvs_run_command(s->scripting, it->command, args, argc, &call);
        if (is_oom_error(&s->out)) {
            script_result result = begin_result(x, it);
            end_result(x, it, &result);
            return;
        }
        x->applied++;
        s->out.n = 0;
        s->out.failed = false;
    }
    x->follows_client_command |= !it->command->run && !strcmp(it->command->name, "client");
    x->has_plain_reads |= !it->logged && it->command->run;
    require_memory(kvs_batch_add_copy(s, x->output, x->input, it));
}

/* Copies a write of a transaction, or aborts that if memory runs out. The undo log keeps the replaced values. */
static void copy_write(scripts *x, const item *it)
{
    copy_command(x, it);
    bool was_refused = x->output->items[x->output->count - 1].kind == ITEM_RESULT;
    if (was_refused || fc_keyspace_trial_stats(x->s->scripting->keyspace).bytes > x->room)
        x->stop = KV_NO_MEMORY;
}

/* Runs a MULTI/EXEC block of a batch with scripts. The keyspace is in exactly the state to which the log entry will be
 * applied, so watched keys are checked here and need not be logged. */
static void run_transaction(scripts *x, const item *it)
{
    batch *b = x->output;
    const fc_grow *from = it->logged ? &x->input->entry : &x->input->unlogged;
    const char *p = from->p + it->at + 1;
    if (!kvs_watches_unchanged(x->s->scripting, &p, from->p + from->len, batch_time(b))) {
        script_result result = begin_result(x, it);
        fc_resp_put_null_array(&x->s->out);
        end_result(x, it, &result);
        return;
    }
    size_t entry_before = b->entry.len;
    uint32_t first = b->count;
    bool has_scripts = false;
    require_memory(kvs_batch_add_copy(x->s, b, x->input, it));
    for (uint32_t i = 1; i <= it->count && !x->stop; i++) {
        has_scripts |= it[i].script;
        /* Unlike the other commands, a script was not checked against the memory limit when it was queued. */
        bool is_first_write = it[i].script && b->entry.len == entry_before;
        x->memory = is_first_write ? x->batch_memory : admitted_limits(x->batch_memory);
        if (it[i].script)
            run_script(x, it + i);
        else if (it[i].logged)
            copy_write(x, it + i);
        else
            copy_command(x, it + i);
    }
    b->items[first].logged = b->entry.len > entry_before;
    if (has_scripts) /* This aborts the transaction if its commands together exceed the limit. */
        effects_fit(x, 0);
}

/* Copies the error reply of a request that was refused while it waited. */
static void copy_refusal(scripts *x, const item *it)
{
    script_result result = begin_result(x, it);
    uint32_t reply = kvs_batch_result(x->input, it).reply;
    fc_resp_put_raw(&x->s->out, x->input->unlogged.p + reply, it->at - reply);
    end_result(x, it, &result);
}

/* Runs one request of the batch. If it is aborted, its recorded writes and replies are replaced with an error; a
 * transaction is discarded as a whole. */
static void run_request(scripts *x, const item *it)
{
    batch *b = x->output;
    fc_resp_out *out = &x->s->out;
    size_t entry_before = b->entry.len;
    size_t unlogged_before = b->unlogged.len;
    uint32_t count_before = b->count;
    x->started_ns = kvs_coarse_ns();
    x->replied = 0;
    x->output_before = batch_bytes(b);
    x->applied_before = x->applied;
    x->memory = x->batch_memory;
    x->reported_busy = false;
    x->follows_client_command = false;
    out->protocol = it->client->protocol;
    if (FC_UNLIKELY(it->client->login.at_ms == LOGIN_REVOKED))
        x->stop = PERMISSION_REVOKED;
    else if (FC_UNLIKELY(it->kind == ITEM_RESULT))
        copy_refusal(x, it);
    else if (it->kind == ITEM_TRANSACTION)
        run_transaction(x, it);
    else if (it->script)
        run_script(x, it);
    else
        copy_command(x, it);
    if (!x->stop)
        return;
    b->entry.len = entry_before;
    b->unlogged.len = unlogged_before;
    b->count = count_before;
    x->replied = 0;
    script_result result = begin_result(x, it);
    const char *prefix = it->kind == ITEM_TRANSACTION ? "EXECABORT Transaction discarded because of: " : "";
    kvs_reply_error(out, "%s%s", prefix, x->stop);
    end_result(x, it, &result);
}

/* Returns whether the trial has used up its time, the size of a log entry, or the growth that it may cause. */
static bool is_budget_spent(const scripts *x, uint64_t until_ns, int64_t growth_max)
{
    if (batch_bytes(x->output) >= ENTRY_TARGET_BYTES || kvs_coarse_ns() >= until_ns)
        return true;
    return fc_keyspace_trial_stats(x->s->scripting->keyspace).bytes >= growth_max;
}

/* Runs the batch's requests to record their writes, then rolls the keyspace back. An aborted request ends the run,
 * because its changes cannot be undone separately from earlier ones. */
static void run_trial(void *arg)
{
    scripts *x = arg;
    const batch *b = x->input;
    shard *sh = x->s->scripting;
    uint64_t until_ns = kvs_coarse_ns() + BATCH_NS;
    /* Keys can be evicted only between batches. */
    bool evicts = x->s->settings.eviction.policy != FC_NOEVICTION;
    int64_t growth_max = evicts ? (int64_t)kvs_eviction_margin(x->s) : INT64_MAX;
    x->applied = sh->applied;
    x->batch_memory = kvs_shard_memory_limits(sh);
    x->room = kvs_script_room(x->s);
    x->has_plain_reads = false;
    x->next_item = b->first;
    fc_keyspace_trial_begin(sh->keyspace);
    if (batch_time(x->output) > sh->written_ms)
        fc_keyspace_set_time(sh->keyspace, batch_time(x->output));
    do {
        const item *it = &b->items[x->next_item];
        run_request(x, it);
        x->next_item += 1 + it->count;
    } while (x->next_item < b->count && !x->stop && !is_budget_spent(x, until_ns, growth_max));
    bool may_report_expiry = x->has_plain_reads || fc_keyspace_trial_stats(sh->keyspace).changes > 0;
    fc_keyspace_trial_rollback(sh->keyspace);
    /* A batch without writes needs no log entry, unless a reply may have shown a key as expired. The entry's timestamp
     * then makes that expiry permanent (expiry.c). */
    bool has_writes = x->output->entry.len != ENTRY_HEADER_BYTES;
    bool needs_entry = has_writes || (may_report_expiry && kvs_shard_may_have_overdue_keys(sh));
    if (!needs_entry)
        x->output->entry.len = 0;
}

/* --- time slices -------------------------------------------------------------------------------------------------- */

void kvs_script_yield_if_due(scripts *x)
{
    if (!x->on_fiber || kvs_coarse_ns() < x->yield_at_ns)
        return;
    x->slices++;
    kvs_fiber_yield(x->fiber);
}

#define SWAP(a, b)                 \
    do {                           \
        __typeof__(a) first = (a); \
        (a) = (b);                 \
        (b) = first;               \
    } while (0)

/* Switches the server between the reply and argument buffers of the fiber and those of the event loop. */
static void swap_buffers(scripts *x)
{
    SWAP(x->s->out, x->out);
    SWAP(x->s->args, x->args);
    SWAP(x->s->args_max, x->args_max);
    x->on_fiber = !x->on_fiber;
}

/* Resumes the script fiber until the coarse clock reaches `yield_at_ns`. Returns true if it has finished, or false if
 * it has yielded. */
static bool run_until(scripts *x, uint64_t yield_at_ns)
{
    uint64_t resumed_ns = kvs_coarse_ns();
    x->yield_at_ns = yield_at_ns;
    swap_buffers(x);
    bool ended = kvs_fiber_run(x->fiber);
    swap_buffers(x);
    if (kvs_coarse_ns() - resumed_ns >= x->s->settings.election_ms / 2 * FC_NS_PER_MS)
        x->has_stalled = true;
    return ended;
}

static void set_suspect(scripts *x, bool is_suspect)
{
    x->input->is_suspect = is_suspect;
    if (x->input->origin)
        x->s->topology->report_trial(x->s, x->input);
}

/* Entries of other nodes must not be applied while the keyspace holds the changes of a trial. */
static void pause_log(shard *sh, bool paused)
{
    if (sh->log && sh->log->ops->pause)
        sh->log->ops->pause(sh->log, paused);
}

static void end_trial(scripts *x)
{
    server *s = x->s;
    if (!x->has_stalled)
        set_suspect(x, false);
    if (x->was_suspended) {
        pause_log(s->scripting, false);
        kvs_clients_release_all_held(s); /* Let waiting clients run before the next batch of scripts starts. */
        FOR_SHARDS (s, sh)
            if (shard_is_busy(sh))
                fc_loop_later(s->loop, &sh->propose);
    }
    s->scripting = NULL;
    x->stop = NULL;
    x->was_suspended = false;
    if (x->out.capacity > RETAINED_BYTES)
        fc_resp_out_free(&x->out);
    if (x->reply.capacity > RETAINED_BYTES)
        fc_resp_out_free(&x->reply);
}

static bool is_busy(const scripts *x)
{
    uint64_t threshold_ms = x->s->settings.script_busy_ms;
    return !x->stop && threshold_ms && kvs_coarse_ns() - x->started_ns >= threshold_ms * FC_NS_PER_MS;
}

static void suspend_trial(scripts *x)
{
    server *s = x->s;
    shard *sh = s->scripting;
    x->was_suspended = true;
    pause_log(sh, true);
    if (!shard_serves_clients(sh) && !x->stop && kvs_coarse_ns() - x->started_ns >= FOLLOWER_NS)
        x->stop = TOO_SLOW_FOR_FOLLOWER;
    if (s->draining_ms && !x->stop && kvs_coarse_ns() - x->started_ns >= DRAIN_NS)
        x->stop = SHUTTING_DOWN;
    if (!x->reported_busy && is_busy(x)) {
        x->reported_busy = true;
        x->has_stalled = true;
        fc_event_log(FC_EVENT_WARNING, FC_EVENT_NO_GROUP,
                     "a script has run for %" PRIu32 " ms, so clients receive BUSY; %s KILL stops it",
                     s->settings.script_busy_ms, x->function ? "FUNCTION" : "SCRIPT");
        kvs_clients_release_all_held(s);
    }
    fc_loop_later(s->loop, &x->resume);
}

static void continue_trial(fc_loop *loop, fc_task *task)
{
    scripts *x = FC_CONTAINER_OF(task, scripts, resume);
    shard *sh = x->s->scripting;
    if (!sh)
        return;
    if (!run_until(x, kvs_coarse_ns() + SLICE_NS)) {
        suspend_trial(x);
        return;
    }
    end_trial(x);
    kvs_shard_scripts_done(sh, x->output, x->next_item);
}

scripts *kvs_scripts_of(server *s)
{
    if (existing_scripts(s))
        return existing_scripts(s);
    scripts *x = calloc(1, sizeof *x);
    if (!x)
        return NULL;
    x->fiber = kvs_fiber_new(run_trial, x);
    if (!x->fiber) {
        free(x);
        return NULL;
    }
    x->s = s;
    x->resume.fn = continue_trial;
    /* The buffers exceed the output limit, because a writer reserves more than it uses, and an error must fit. */
    x->out = fc_resp_out_growing(s->settings.output_bytes + RETAINED_BYTES, 2);
    x->reply = fc_resp_out_growing(s->settings.output_bytes + RETAINED_BYTES, 2);
    *scripts_slot(s) = x;
    return x;
}

static bool start_trial(shard *sh, batch *input, batch *output)
{
    scripts *x = kvs_scripts_of(sh->s);
    if (!x)
        return false;
    sh->s->scripting = sh;
    x->input = input;
    x->output = output;
    x->has_stalled = false;
    set_suspect(x, true);
    continue_trial(sh->s->loop, &x->resume);
    return true;
}

static void cancel_trial(shard *sh)
{
    scripts *x = existing_scripts(sh->s);
    if (sh->s->scripting != sh)
        return;
    x->stop = KILLED;
    run_until(x, UINT64_MAX);
    end_trial(x);
    kvs_batch_free(x->output);
}

void kvs_scripts_free(server *s)
{
    scripts *x = existing_scripts(s);
    if (!x)
        return;
    kvs_script_close_interpreter(x);
    kvs_fiber_free(x->fiber);
    fc_resp_out_free(&x->out);
    fc_resp_out_free(&x->reply);
    free(x->args);
    free(x);
}

/* --- other clients ------------------------------------------------------------------------------------------------ */

static const char *busy_error(const server *s)
{
    if (!s->scripting)
        return s->remote_script == SCRIPT_BUSY ? BUSY : NULL;
    const scripts *x = existing_scripts(s);
    if (!is_busy(x))
        return NULL;
    return x->function ? BUSY_FUNCTION : BUSY;
}

static void stop_script(server *s)
{
    if (!s->scripting)
        return;
    if (!existing_scripts(s)->stop)
        fc_event_log(FC_EVENT_WARNING, FC_EVENT_NO_GROUP, "a script was stopped with SCRIPT KILL");
    existing_scripts(s)->stop = KILLED;
}

/* Unlike in Redis, this also kills a script that has modified keys; its changes are rolled back. */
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
