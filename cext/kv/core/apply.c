/* Applies committed log entries, either from a batch whose clients await replies or by replaying the entry's bytes. */
#include <stdlib.h>
#include <string.h>

#include "apply.h"
#include "broadcast.h"
#include "capacity.h"
#include "client_output.h"
#include "clock.h"
#include "expiry.h"
#include "fc/base/event.h"
#include "prefetch.h"
#include "reply.h"
#include "subcommands.h"
#include "timing.h"

/* Runs a keyspace command, and appends its reply to server.out. Returns 1 if a blocking command has found no data.
 * Wrappers (ONCE) and changes of settings are implemented by features, so they are passed to those. */
int kvs_run_command(shard *sh, const fc_command *command, const fc_slice *args, uint32_t argc, const fc_call *call)
{
    server *s = sh->s;
    if (FC_UNLIKELY(is_wrapper(command))) {
        s->idempotency->run(sh, args, argc, call);
        return 0;
    }
    if (FC_UNLIKELY(command == &kvs_change_command)) {
        /* The core only declares this command, so a copy of it gets the feature's implementation. */
        fc_command change = kvs_change_command;
        change.run = s->configuration->apply_change;
        return fc_keyspace_run(sh->keyspace, &change, args, argc, call, &s->out);
    }
    return fc_keyspace_run(sh->keyspace, command, args, argc, call, &s->out);
}

/* Returns the execution context of an item. A logged item takes the next write index. */
static fc_call call_at(shard *sh, const batch *b, const item *it)
{
    /* Without a log entry there is no recorded time or seed, so the item runs like a direct read. */
    if (!b->entry.len)
        return kvs_shard_call(sh);
    if (it->logged)
        sh->applied++;
    fc_call call = entry_call(b->entry.p, it->at, sh->applied);
    if (it->logged)
        call.memory = b->memory;
    return call;
}

static int replay(shard *sh, const char *entry, size_t from, size_t to);

/* --- batches with clients ----------------------------------------------------------------------------------------- */

/* The number of arguments tells the kind of a script's unlogged record. Any other record is a PUBLISH or SPUBLISH. */
enum {
    RECORD_MISSED_KEY = 1, /* A key that the script did not find. */
    RECORD_READ_KEY = 2,   /* An empty word, and a key that it read for a tracking client. */
};

/* Processes the unlogged records that a script has left between `p` and `end`: with `wants_reads` only the keys that it
 * read, and otherwise only its missed keys and Pub/Sub messages. */
static void run_records(shard *sh, client *c, const char *p, const char *end, bool wants_reads)
{
    server *s = sh->s;
    while (p < end) {
        uint32_t argc;
        uint8_t db;
        p = entry_get_count(p, end, &argc, &db);
        const fc_slice *args = kvs_args_unpack(s, &p, end, argc);
        if (!args)
            fc_out_of_memory(0);
        bool is_read = argc == RECORD_READ_KEY;
        if (is_read != wants_reads)
            continue;
        if (is_read) {
            RUN_REQUEST_HOOK(s, script_read, c, args[1]);
        } else if (argc == RECORD_MISSED_KEY) {
            kvs_report_missed_key(sh, db, args[0]);
        } else {
            bool sharded = arg_is(args[0], "spublish");
            s->pubsub->deliver(s, sharded, args[1], args[2]);
            if (s->topology->publish)
                s->topology->publish(s, sharded, args[1], args[2]);
        }
    }
}

/* Applies the writes that a script recorded, exactly as a follower does, then sends the script's Pub/Sub messages and
 * its reply. Its reads are tracked first, so that its own writes invalidate them. */
static void run_result(shard *sh, const batch *b, const item *it)
{
    server *s = sh->s;
    script_result result = kvs_batch_result(b, it);
    const char *records = b->unlogged.p + result.messages;
    const char *end = b->unlogged.p + result.reply;
    run_records(sh, it->client, records, end, /* wants_reads */ true);
    /* The writes were encoded by a trial, so only a lack of memory can make them fail to decode. */
    if (it->logged && replay(sh, b->entry.p, result.effects, result.effects_end) < 0)
        fc_out_of_memory(0);
    run_records(sh, it->client, records, end, /* wants_reads */ false);
    size_t from = s->out.n;
    /* The reply ends where the script_result is stored. */
    fc_resp_put_raw(&s->out, b->unlogged.p + result.reply, it->at - result.reply);
    count_if_error(s, it->command, from);
}

static bool is_plain_read(const item *it) { return it->kind == ITEM_COMMAND && !it->logged && it->command->run; }

/* In a transaction, a command does not block. One with a destination key, such as BLMOVE, replies like LMOVE. */
static void put_nothing_found(fc_resp_out *out, const fc_command *command)
{
    bool has_destination = command->keys[1].flags != 0; /* Only such a command has a second key specification. */
    if (has_destination)
        fc_resp_put_null(out);
    else
        fc_resp_put_null_array(out);
}

/* Runs a keyspace command of a batch, and then handles its outcome: a change of settings takes effect, and a command
 * that found no data blocks its client. */
static void run_keyed(shard *sh, const batch *b, const item *it, fc_slice *args, uint32_t argc, bool in_transaction)
{
    server *s = sh->s;
    client *c = it->client;
    size_t from = s->out.n;
    fc_call call = call_at(sh, b, it);
    call.waited = it->kind == ITEM_RETRY;
    call.db = it->db;
    call.no_touch = c->no_touch;
    /* The commands of a transaction were checked against the memory limit when they were queued. */
    if (in_transaction)
        call.memory = admitted_limits(call.memory);
    RUN_REQUEST_HOOK(s, before_apply, c, it->command, args, argc);
    bool would_block = kvs_run_command(sh, it->command, args, argc, &call) == 1;
    uint64_t took_us = 0;
    count_if_error(s, it->command, from);
    if (kvs_record_timing(s, it->command, &took_us))
        kvs_report_slow_command(c, it->command, args, argc, took_us);

    if (FC_UNLIKELY(it->command == &kvs_change_command)) {
        bool succeeded = s->out.n > from && s->out.p[from] != FC_RESP_ERROR;
        s->configuration->change_applied(s, args, succeeded);
    } else if (it->kind == ITEM_RETRY) {
        s->blocking->retry_done(c, /* served */ !would_block);
    } else if (would_block && in_transaction) {
        put_nothing_found(&s->out, it->command);
    } else if (would_block && !c->conn.dead) {
        s->blocking->block(c, sh, it->command, args, argc);
    }
}

/* Runs an item that is not a transaction, and appends its reply, if any, to server.out. */
static void run_item(shard *sh, const batch *b, const item *it, bool in_transaction)
{
    server *s = sh->s;
    client *c = it->client;
    if (FC_UNLIKELY(it->kind == ITEM_RESULT)) {
        run_result(sh, b, it);
        /* If the client is blocked, this result was the error for its retry. */
        c->s->blocking->retry_done(c, /* served */ true);
        return;
    }
    if (FC_UNLIKELY(it->kind == ITEM_BARRIER)) {
        c->pipeline.caught_up = true;
        return;
    }
    /* The users may have changed since the permissions of this batch were checked. A write that is in the log runs even
     * without permission, because the other replicas run it too. */
    if (FC_UNLIKELY(b->settings_version != s->settings_version) && !it->logged && s->access->is_outdated(s, b, it)) {
        PUT_ERROR(&s->out, PERMISSION_REVOKED);
        c->s->blocking->retry_done(c, /* served */ true);
        return;
    }
    bool discards_reply = s->out.failed || (c->conn.dead && !c->call);
    if (FC_UNLIKELY(discards_reply) && is_plain_read(it))
        return;
    uint32_t argc;
    fc_slice *args = kvs_batch_args(s, b, it, &argc);
    size_t from = s->out.n;
    if (!args) /* Out of memory. Abort, because skipping a logged command would make this replica diverge. */
        fc_out_of_memory(0);
    if (it->command->run) {
        run_keyed(sh, b, it, args, argc, in_transaction);
        return;
    }
    const server_command *handler = as_server_command(it->command);
    c->is_broadcasting = it->logged;
    /* A broadcast command affects every node, so it runs even if its client has left. */
    if (!c->conn.dead || (handler->flags & CMD_BROADCAST))
        kvs_run_handler(c, handler, args, argc);
    c->is_broadcasting = false;
    count_if_error(s, it->command, from);
}

/* The loop continues after a changed key, because *p must end up past all of the watched keys. */
bool kvs_watches_unchanged(shard *sh, const char **p, const char *end, uint64_t now_ms)
{
    uint32_t count = 0;
    bool unchanged = true;
    *p = fc_get_varint32(*p, end, &count);
    for (uint32_t i = 0; *p && i < count; i++) {
        uint32_t key_bytes;
        uint8_t db;
        *p = entry_get_count(*p, end, &key_bytes, &db);
        if (!*p || (size_t)(end - *p) < key_bytes + sizeof(uint64_t)) {
            *p = NULL;
            return false;
        }
        fc_slice key = {*p, key_bytes};
        uint64_t watched_version = fc_get64(*p + key_bytes);
        if (unchanged)
            unchanged = fc_keyspace_version(sh->keyspace, db, key, now_ms) == watched_version;
        *p += key_bytes + sizeof watched_version;
    }
    return unchanged;
}

/* Returns whether the keys that transaction `it` has watched are unchanged. */
static bool check_watches(shard *sh, const batch *b, const item *it)
{
    const fc_grow *buffer = it->logged ? &b->entry : &b->unlogged;
    const char *p = buffer->p + it->at + 1; /* The watched keys follow the byte that marks a transaction. */
    uint64_t now_ms = b->entry.len ? batch_time(b) : kvs_shard_read_time(sh);
    return kvs_watches_unchanged(sh, &p, buffer->p + buffer->len, now_ms);
}

/* Runs the commands that follow transaction item `it`, or replies with null if a watched key has changed. */
static void run_transaction(shard *sh, const batch *b, const item *it)
{
    server *s = sh->s;
    if (it->watches_checked || check_watches(sh, b, it)) {
        fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, it->count);
        it->client->multi.executing = true;
        for (uint32_t i = 1; i <= it->count; i++)
            run_item(sh, b, it + i, /* in_transaction */ true);
        it->client->multi.executing = false;
    } else {
        fc_resp_put_null_array(&s->out);
    }
}

void kvs_batch_run_transaction(shard *sh, const batch *b) { run_transaction(sh, b, b->items); }

/* Replies with the error that the topology chooses for a rejected request, or closes the client if it chooses none. */
static void put_rejection(server *s, const batch *b, const item *it, const char *reason)
{
    reason = s->topology->rejection(s, b, it, reason);
    if (reason)
        fc_resp_put_error(&s->out, reason, strlen(reason));
    else
        kvs_client_close(it->client);
}

/* Fails one request of a rejected batch. A server command that does not depend on the log still runs. */
static void reject_item(shard *sh, const batch *b, const item *it, const char *reason)
{
    /* A barrier has no reply. Its request is dispatched again, and then queues a new barrier if there is a leader. */
    if (it->kind == ITEM_BARRIER)
        return;
    const server_command *handler = it->kind == ITEM_RESULT ? NULL : as_server_command(it->command);
    if (handler && !is_broadcast(sh->s, handler)) /* It was in the batch only to keep its order. */
        run_item(sh, b, it, /* in_transaction */ false);
    else
        put_rejection(sh->s, b, it, reason);
    /* The error also ends the wait of a blocked client. A result may stand for a retry that was refused earlier. */
    if (it->kind == ITEM_RETRY || it->kind == ITEM_RESULT)
        sh->s->blocking->retry_done(it->client, /* served */ true);
}

/* Executes or rejects one request, and puts its reply in the order of the client's requests. */
static inline void process_request(shard *sh, const batch *b, const item *it, bool rejected, const char *reason)
{
    server *s = sh->s;
    client *c = it->client;
    size_t from = s->out.n;
    if (FC_UNLIKELY(rejected))
        reject_item(sh, b, it, reason);
    else if (it->kind == ITEM_TRANSACTION)
        run_transaction(sh, b, it);
    else
        run_item(sh, b, it, /* in_transaction */ false);
    /* A command on several shards has a single reply, which only its last part leaves in server.out. */
    if (FC_UNLIKELY(it->kind == ITEM_PART || it->is_part) && !s->topology->finish_part(c, from))
        return;
    kvs_client_finish_reply(c, from);
    kvs_client_order_reply(c, it->reply_seq, from);
}

/* login.at_ms holds the time of a login only until that is confirmed or revoked, and then one of these two states. */
static inline bool is_login_confirmed(const client *c) { return c->login.at_ms == LOGIN_CONFIRMED; }
static inline bool is_login_revoked(const client *c) { return c->login.at_ms == LOGIN_REVOKED; }
static inline void confirm_login(client *c) { c->login.at_ms = LOGIN_CONFIRMED; }

/* Returns whether the replies from offset `begin` of server.out may wait for another one before they are sent. */
static inline bool has_room_for_reply(const server *s, size_t begin)
{
    return s->out.n - begin < OUT_FLUSH_BYTES && !s->out.failed;
}

/* Executes or rejects every item of a batch. Consecutive replies to one client are sent together. */
static void process_items(shard *sh, const batch *b, bool rejected, const char *reason)
{
    server *s = sh->s;
    client *interrupted = s->current; /* A batch can run in the middle of some client's request. */
    uint32_t replied = 0;
    kvs_start_timing(s);
    uint32_t i = b->first;
    while (i < b->count) {
        client *c = b->items[i].client;
        s->current = c;
        s->out.protocol = c->protocol;
        /* The client may have logged in while this node's users were stale. A batch that is executed shows that the
         * node has caught up with the leader since then, so a login that has not been revoked by now is valid. */
        if (FC_UNLIKELY(!is_login_confirmed(c)) && !rejected && !is_login_revoked(c))
            confirm_login(c);

        /* Process this client's consecutive requests, until their replies are large enough to be sent. */
        uint32_t completed = 0;
        size_t begin = s->out.n;
        do {
            const item *it = &b->items[i];
            process_request(sh, b, it, rejected, reason);
            i += 1 + it->count; /* This skips the commands of a transaction, which ran with it. */
            completed++;
        } while (i < b->count && b->items[i].client == c && has_room_for_reply(s, begin));
        kvs_client_deliver(c, begin);
        replied += completed;

        /* If the user changed while these requests were pending, they may have blocked or subscribed without
         * permission. The flag is read first, because the completion may free a closed client. */
        bool recheck = c->login.recheck && !c->conn.dead;
        kvs_client_complete_pending(c, completed);
        if (FC_UNLIKELY(recheck))
            s->access->enforce(c);
    }
    bool is_timed = b->read_ns != 0; /* A batch of only internal calls and retries has no start time. */
    kvs_record_latency(s, b->read_ns, is_timed ? replied : 0);
    s->current = interrupted;
    if (interrupted)
        s->out.protocol = interrupted->protocol;
}

/* Executes a committed batch at the time that its entry records, and replies to its clients. */
void kvs_batch_run(shard *sh, batch *b)
{
    if (b->entry.len) {
        if (FC_UNLIKELY(batch_time(b) < sh->written_ms))
            kvs_clock_report_jump(sh->s, (int64_t)(batch_time(b) - sh->written_ms));
        kvs_shard_set_time(sh, batch_time(b));
    }
    /* A batch of evictions has no items, so its entry is applied as a follower would apply it. */
    if (FC_UNLIKELY(b->evicted_bytes) && replay(sh, b->entry.p, ENTRY_HEADER_BYTES, b->entry.len) < 0)
        fc_out_of_memory(0);
    process_items(sh, b, /* rejected */ false, NULL);
}

void kvs_batch_reject(shard *sh, batch *b, const char *reason) { process_items(sh, b, true, reason); }

/* --- replay ------------------------------------------------------------------------------------------------------- */

/* Executes a logged server command (CMD_BROADCAST) without a client, unless the log is being replayed offline. */
static void replay_broadcast(server *s, const server_command *handler, const fc_slice *args, uint32_t argc)
{
    if (!s->loop) /* An offline replay has no event loop. */
        return;
    /* No client waits for the reply, so it is discarded. */
    size_t out_length = s->out.n;
    bool out_failed = s->out.failed;
    handler->run(s->replay_client, args, argc);
    s->out.n = out_length;
    s->out.failed = out_failed;
}

/* Returns the command that a log entry names, or NULL. Entries also hold two commands that clients cannot send, and
 * that are therefore in no command table. */
static inline const fc_command *find_logged_command(fc_slice name)
{
    const fc_command *command = kvs_command_find(name);
    if (FC_LIKELY(command != NULL))
        return command;
    if (arg_is(name, fc_evict_command.name))
        return &fc_evict_command;
    return arg_is(name, kvs_change_command.name) ? &kvs_change_command : NULL;
}

/* Executes one command of a log entry for which no client waits, and discards its reply. Returns 0, or -1 if the
 * command is unknown or is never logged, which means that the entry is malformed. */
static int replay_command(shard *sh, const fc_slice *args, uint32_t argc, fc_call *call)
{
    server *s = sh->s;
    const fc_command *command = find_logged_command(args[0]);
    const server_command *handler = as_server_command(command);
    if (FC_UNLIKELY(handler != NULL) && (handler->flags & CMD_BROADCAST) && has_arity(command, argc)) {
        replay_broadcast(s, handler, args, argc);
        return 0;
    }
    /* Otherwise the log has only writes. A script is logged as the writes that it made, never as itself. */
    if (!command || !is_logged(command) || needs_interpreter(command, args))
        return -1;
    size_t out_length = s->out.n;
    bool out_failed = s->out.failed;
    sh->applied++;
    call->index = sh->applied;
    kvs_run_command(sh, command, args, argc, call);
    /* Discard the reply, but keep what server.out already held for another client. */
    s->out.n = out_length;
    s->out.failed = out_failed;
    if (FC_UNLIKELY(command == &kvs_change_command))
        s->configuration->change_applied(s, args, /* succeeded_here */ false);
    return 0;
}

/* Applies the commands between the byte offsets `from` and `to` of a log entry. Returns 0, or -1 if the entry is
 * malformed. */
static int replay(shard *sh, const char *entry, size_t from, size_t to)
{
    const char *p = entry + from;
    const char *end = entry + to;
    const char *prefetched = p;
    uint64_t now_ms = fc_get64(entry);
    /* Number of commands of the current MULTI transaction that are still to be replayed. */
    uint32_t transaction_commands_left = 0;
    bool is_aborted = false; /* A watched key of that transaction has changed. */
    fc_memory_limits memory = {0, 0};
    while (p < end) {
        if (p >= prefetched)
            prefetched = kvs_prefetch_entry(sh, p, end);
        size_t at = (size_t)(p - entry);
        uint32_t argc;
        uint8_t db;
        p = entry_get_count(p, end, &argc, &db);
        if (!p)
            return -1;
        /* In place of an argument count, the entry may have one of three markers (batch.h). */
        if (argc == ENTRY_RESULTS) /* The rest is only for the follower that forwarded the scripts. */
            break;
        if (argc == ENTRY_LIMITS) {
            if (end - p < (ptrdiff_t)ENTRY_LIMITS_BYTES)
                return -1;
            memory = (fc_memory_limits){.soft = fc_get64(p), .hard = fc_get64(p + sizeof(uint64_t))};
            p += ENTRY_LIMITS_BYTES;
            continue;
        }
        if (argc == ENTRY_TRANSACTION) {
            is_aborted = !kvs_watches_unchanged(sh, &p, end, now_ms);
            if (p)
                p = fc_get_varint32(p, end, &transaction_commands_left);
            if (!p)
                return -1;
            sh->watch_failures += is_aborted;
            continue;
        }
        bool waited = argc & ENTRY_WAITED;
        argc &= ~ENTRY_WAITED;
        fc_slice *args = kvs_args_unpack(sh->s, &p, end, argc);
        if (!args)
            return -1;
        fc_call call = entry_call(entry, at, /* index */ 0); /* replay_command assigns the write index. */
        call.waited = waited;
        call.db = db;
        call.memory = memory;
        if (transaction_commands_left) {
            transaction_commands_left--;
            if (is_aborted)
                continue;
            call.memory = admitted_limits(memory);
        }
        if (replay_command(sh, args, argc, &call) < 0)
            return -1;
    }
    return 0;
}

int kvs_batch_replay(shard *sh, fc_slice entry)
{
    if (entry.n < ENTRY_HEADER_BYTES)
        return -1;
    kvs_shard_set_time(sh, fc_get64(entry.p));
    int error = replay(sh, entry.p, ENTRY_HEADER_BYTES, entry.n);
    if (error)
        return error;
    sh->applied_bytes += entry.n;
    return 0;
}

int kvs_shard_replay(shard *sh, uint64_t position, uint64_t term, fc_slice entry)
{
    volatile fc_kv_entry_id *progress = sh->s->settings.progress;
    if (progress)
        *progress = (fc_kv_entry_id){sh->number, position, term};
    int error = kvs_batch_replay(sh, entry);
    if (progress)
        *progress = (fc_kv_entry_id){0};
    return error;
}
