/* Encodes batches of commands as log entries.
 *
 * An entry holds the writes of one event loop iteration. It has a timestamp (8 bytes) and a random seed (8 bytes),
 * followed by any number of these records:
 *     command         the argument count, then the length and bytes of each argument; ENTRY_WAITED in the count
 *                     marks the retry of a blocked command
 *     transaction     0, the watched keys (a count, then the length, key and 8-byte version of each), the number
 *                     of commands, and the commands
 *     memory limits   ENTRY_LIMITS, then the soft and the hard limit (8 bytes each) for the commands that follow
 * An entry that evicts keys holds only commands named `evict` (fc_evict_command).
 * All counts and lengths are varints (fc/base/varint.h). Bits 32 and up of an argument count, and of a watched key's
 * length, hold the database.
 *
 * Execution (apply.c) depends only on these bytes, so a replay gives the same result. Other commands, such as reads
 * pipelined after a write or PUBLISH in a transaction, keep their order in the batch but are not logged. Scripts are
 * not logged either: scripting/effects.c replaces them with the commands that they execute. In replicated mode, the
 * messages of scripts and transactions, and changes of the script cache, are logged too (CMD_BROADCAST). */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "batch.h"
#include "broadcast.h"
#include "capacity.h"
#include "clock.h"
#include "fc/base/array.h"
#include "fc/base/event.h"
#include "fc/base/slice.h"

#define RETAINED_BYTES 65536u /* Buffer capacity that a cleared batch keeps for reuse. */
#define RETAINED_ITEMS 8192u
#define MANY_KEYS 16
#define SPARES_MAX 64u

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

/* The format is the number of arguments together with the database, and then each one's length and bytes. */
bool kvs_args_pack(fc_grow *to, uint8_t db, const fc_slice *args, uint32_t argc)
{
    size_t bytes_max = FC_VARINT64_MAX;
    for (uint32_t i = 0; i < argc; i++)
        bytes_max += args[i].n + FC_VARINT32_MAX;
    if (!fc_grow_reserve(to, bytes_max))
        return false;
    char *p = entry_put_count(to->p + to->len, argc, db);
    for (uint32_t i = 0; i < argc; i++) {
        p = fc_put_varint(p, args[i].n);
        p = fc_slice_write(p, args[i]);
    }
    to->len = (size_t)(p - to->p);
    return true;
}

fc_slice *kvs_args_unpack(server *s, const char **p, const char *end, uint32_t argc)
{
    if (argc > (size_t)(end - *p)) /* Each argument takes a byte or more, so the count is corrupt. */
        return NULL;
    fc_slice *args = kvs_reserve_args(s, argc);
    if (!args)
        return NULL;
    for (uint32_t i = 0; i < argc; i++) {
        uint32_t length;
        *p = fc_get_varint32(*p, end, &length);
        if (!*p || length > (size_t)(end - *p))
            return NULL;
        args[i] = (fc_slice){*p, length};
        *p += length;
    }
    return args;
}

bool kvs_batch_begin_entry(server *s, batch *b)
{
    if (b->entry.len)
        return true;
    if (!fc_grow_reserve(&b->entry, ENTRY_HEADER_BYTES))
        return false;
    fc_put64(b->entry.p, kvs_clock_ms(s));
    fc_put64(b->entry.p + ENTRY_SEED_AT, fc_hash_next(&s->rng));
    b->entry.len = ENTRY_HEADER_BYTES;
    return true;
}

/* The limits are in the log entry so that all replicas enforce the same ones. */
bool kvs_batch_add_limits(batch *b, const shard *sh)
{
    if (b->memory.hard) /* The entry already has its limits. */
        return true;
    if (!kvs_batch_begin_entry(sh->s, b) || !fc_grow_reserve(&b->entry, FC_VARINT32_MAX + ENTRY_LIMITS_BYTES))
        return false;
    b->memory = kvs_shard_memory_limits(sh);
    char *p = fc_put_varint(b->entry.p + b->entry.len, ENTRY_LIMITS);
    fc_put64(p, b->memory.soft);
    fc_put64(p + 8, b->memory.hard);
    b->entry.len = (size_t)(p + ENTRY_LIMITS_BYTES - b->entry.p);
    return true;
}

/* Returns the place for the next item, or NULL if memory is exhausted. The caller counts it once it is complete. */
static item *reserve_item(batch *b)
{
    if (b->count == b->capacity && !FC_ARRAY_GROW(b->items, b->capacity, 64))
        return NULL;
    return &b->items[b->count];
}

/* Fills the next item for a command, and sets *to to the buffer for its arguments. finish_item must follow. */
static bool begin_item(batch *b, client *c, const fc_command *command, item_kind kind, fc_grow **to)
{
    item *it = reserve_item(b);
    bool logged = is_logged_for(c, command);
    if (!it || (logged && !kvs_batch_begin_entry(c->s, b)))
        return false;
    *to = logged ? &b->entry : &b->unlogged;
    *it = (item){.client = c,
                 .command = command,
                 .at = (uint32_t)(*to)->len,
                 /* kvs_shard_on_enqueued advances last_seq to this number. */
                 .reply_seq = c->replies.last_seq + 1,
                 .kind = (uint8_t)kind,
                 .db = client_db(c),
                 .logged = logged};
    return true;
}

static void finish_item(batch *b, const fc_command *command)
{
    bool adds_data = !command->run || (command->flags & FC_COMMAND_GROWS);
    b->grows |= b->items[b->count].logged && adds_data;
    b->count++;
}

/* Returns whether a command, or the one that it wraps in ONCE, can do far more work than its arguments suggest. */
static bool amplifies(const fc_command *command, const fc_slice *args)
{
    if (is_wrapper(command))
        command = kvs_command_find(args[WRAPPED_AT]);
    return command && (command->flags & FC_COMMAND_AMPLIFIES);
}

/* Returns whether a write, such as ZUNIONSTORE, combines at least MANY_KEYS keys. Its cost can then be a large multiple
 * of the size of the data. */
static bool combines_many_keys(const fc_command *command, const fc_slice *args, uint32_t argc)
{
    uint32_t key_positions[MANY_KEYS];
    if (!amplifies(command, args))
        return false;
    uint32_t name_at = is_wrapper(command) ? WRAPPED_AT : 0; /* With ONCE, the wrapped command is examined. */
    const fc_command *write = kvs_command_find(args[name_at]);
    /* The only blocking command that amplifies is XREADGROUP, which reads its streams one by one and combines none. */
    if (write->flags & FC_COMMAND_BLOCKS)
        return false;
    int key_count = fc_command_keys(write, args + name_at, argc - name_at, key_positions, MANY_KEYS);
    return key_count >= MANY_KEYS;
}

/* A script or a very expensive write makes the batch need a trial, which runs it before it is logged. */
bool kvs_batch_add(batch *b, client *c, const fc_command *command, item_kind kind, const fc_slice *args, uint32_t argc)
{
    fc_grow *to;
    if (!begin_item(b, c, command, kind, &to) || !kvs_args_pack(to, client_db(c), args, argc))
        return false;
    /* A barrier only makes its command wait, and does not run it. */
    if (FC_UNLIKELY(needs_interpreter(command, args)) && kind != ITEM_BARRIER) {
        b->items[b->count].script = true;
        b->needs_trial = true;
    }
    /* Every replica executes a logged write, so the leader tries an expensive one alone first. If that stalls the
     * leader for so long that it is replaced, the write never reaches the log. */
    if (FC_UNLIKELY(argc > MANY_KEYS) && c->s->topology->tries_expensive_writes &&
        combines_many_keys(command, args, argc))
        b->needs_trial = true;
    b->arguments += argc;
    b->amplifiers += (command->flags & FC_COMMAND_AMPLIFIES) != 0;
    finish_item(b, command);
    return true;
}

bool kvs_batch_add_item(batch *b, item it)
{
    if (!reserve_item(b))
        return false;
    b->items[b->count++] = it;
    return true;
}

/* Returns the offset at which the arguments of a command end. */
static uint32_t end_of(server *s, const batch *b, const item *it)
{
    uint32_t argc;
    const fc_slice *args = kvs_batch_args(s, b, it, &argc);
    if (!args)
        fc_out_of_memory(0);
    const char *buffer = it->logged ? b->entry.p : b->unlogged.p;
    fc_slice last = args[argc - 1];
    return (uint32_t)(last.p + last.n - buffer);
}

/* Appends a copy of item `it` of batch `from`, with its arguments. A transaction's item has none: the caller has
 * checked its watched keys, and copies its commands one by one. Returns false if memory is exhausted. */
bool kvs_batch_add_copy(server *s, batch *b, const batch *from, const item *it)
{
    fc_grow *to = it->logged ? &b->entry : &b->unlogged;
    item copy = *it;
    copy.at = (uint32_t)to->len;
    copy.watches_checked = it->kind == ITEM_TRANSACTION;
    if (it->kind == ITEM_TRANSACTION)
        return kvs_batch_add_item(b, copy);
    b->grows |= it->logged && (it->command->flags & FC_COMMAND_GROWS);
    if (!kvs_batch_add_item(b, copy))
        return false;
    const char *source = it->logged ? from->entry.p : from->unlogged.p;
    return fc_grow_add(to, source + it->at, end_of(s, from, it) - it->at);
}

/* Returns the item that replaces request `it`, whose script_result is at offset `at` of batch.unlogged. */
static item result_of(const item *it, size_t at)
{
    return (item){.client = it->client,
                  .command = it->command,
                  .at = (uint32_t)at,
                  .reply_seq = it->reply_seq,
                  .kind = ITEM_RESULT,
                  .is_part = it->kind == ITEM_PART || it->is_part};
}

static bool add_reply(batch *b, script_result *result, fc_slice reply)
{
    result->reply = (uint32_t)b->unlogged.len;
    return fc_grow_add(&b->unlogged, reply.p, reply.n) &&
           fc_grow_add(&b->unlogged, (const char *)result, sizeof *result);
}

bool kvs_batch_add_result(batch *b, const item *it, script_result *result, fc_slice reply)
{
    item done = result_of(it, b->unlogged.len + reply.n);
    result->effects_end = (uint32_t)b->entry.len;
    done.logged = result->effects_end > result->effects;
    return add_reply(b, result, reply) && kvs_batch_add_item(b, done);
}

script_result kvs_batch_result(const batch *b, const item *it)
{
    script_result result;
    memcpy(&result, b->unlogged.p + it->at, sizeof result);
    return result;
}

/* Encodes the argument count again with ENTRY_WAITED, so that replicas also see a retry. Returns false if memory is
 * exhausted. */
bool kvs_batch_add_retry(batch *b, client *c, const fc_command *command, fc_slice encoded)
{
    const char *end = encoded.p + encoded.n;
    uint32_t argc = 0;
    uint8_t db;
    const char *args = entry_get_count(encoded.p, end, &argc, &db);
    char head[FC_VARINT64_MAX];
    size_t head_bytes = (size_t)(entry_put_count(head, argc | ENTRY_WAITED, db) - head);

    fc_grow *to;
    if (!begin_item(b, c, command, ITEM_RETRY, &to))
        return false;
    if (!fc_grow_add(to, head, head_bytes) || !fc_grow_add(to, args, (size_t)(end - args)))
        return false;
    finish_item(b, command);
    return true;
}

static bool add_varint(fc_grow *to, uint32_t value)
{
    char bytes[FC_VARINT32_MAX];
    return fc_grow_add(to, bytes, (size_t)(fc_put_varint(bytes, value) - bytes));
}

/* Appends all items of `commands`, together with their arguments. Returns false if memory is exhausted. */
static bool add_queued_commands(batch *b, const batch *commands, bool has_writes)
{
    /* The queued entry's own header is not copied, and the offsets of the items shift by what `b` already holds. */
    size_t header_bytes = commands->entry.len ? ENTRY_HEADER_BYTES : 0;
    size_t entry_shift = b->entry.len - header_bytes;
    size_t unlogged_shift = b->unlogged.len;
    if (has_writes && !fc_grow_add(&b->entry, commands->entry.p + header_bytes, commands->entry.len - header_bytes))
        return false;
    if (!fc_grow_add(&b->unlogged, commands->unlogged.p, commands->unlogged.len))
        return false;
    for (uint32_t i = 0; i < commands->count; i++) {
        item copy = commands->items[i];
        copy.at += (uint32_t)(copy.logged ? entry_shift : unlogged_shift);
        if (!kvs_batch_add_item(b, copy))
            return false;
    }
    return true;
}

/* Appends a transaction: its own item with the watched keys, and then the queued `commands`. It goes into the log entry
 * only if one of them writes. Returns false, after removing what it has added of the transaction, if memory is
 * exhausted. */
bool kvs_batch_add_transaction(batch *b, client *c, const batch *commands, fc_slice watched, uint32_t watched_count)
{
    uint32_t write_count = 0;
    for (uint32_t i = 0; i < commands->count; i++)
        write_count += commands->items[i].logged;
    bool has_writes = write_count > 0;
    item *transaction = reserve_item(b);
    if (!transaction || (has_writes && !kvs_batch_begin_entry(c->s, b)))
        return false;

    uint32_t count_before = b->count;
    size_t entry_before = b->entry.len;
    size_t unlogged_before = b->unlogged.len;
    fc_grow *to = has_writes ? &b->entry : &b->unlogged;
    *transaction = (item){.client = c,
                          .at = (uint32_t)to->len,
                          .count = commands->count,
                          .reply_seq = c->replies.last_seq + 1,
                          .kind = ITEM_TRANSACTION,
                          .logged = has_writes};
    b->count++;
    /* The head in the log has the marker, the watched keys, and the number of writes that follow. */
    bool has_head = add_varint(to, ENTRY_TRANSACTION) && add_varint(to, watched_count) &&
                    fc_grow_add(to, watched.p, watched.n) && add_varint(to, write_count);
    if (!has_head || !add_queued_commands(b, commands, has_writes)) {
        b->count = count_before;
        b->entry.len = entry_before;
        b->unlogged.len = unlogged_before;
        return false;
    }
    b->grows |= commands->grows;
    b->needs_trial |= commands->needs_trial;
    return true;
}

/* Returns the offset at which a logged request ends in the entry. */
static uint32_t end_of_logged_request(server *s, const batch *b, const item *request)
{
    const item *last = request + request->count;
    while (!last->logged)
        last--;
    return end_of(s, b, last);
}

/* Removes the requests that `removes` selects, and their bytes of the entry. Both the items and the entry are compacted
 * in place. `error_at` is the offset in batch.unlogged of an error result that replaces each of them. If it is 0, they
 * get no reply, and their clients are closed. */
static void remove_requests(shard *sh, batch *b, request_filter *removes, size_t error_at)
{
    uint32_t kept_count = b->first;
    uint32_t removed_bytes = 0;
    uint32_t unmoved_at = 0; /* The bytes from this offset on have yet to move down by `removed_bytes`. */
    uint32_t next;
    for (uint32_t i = b->first; i < b->count; i = next) {
        const item *request = &b->items[i];
        next = i + 1 + request->count;
        if (!removes(sh, b, request)) {
            for (uint32_t j = i; j < next; j++) {
                item kept = b->items[j];
                if (kept.logged)
                    kept.at -= removed_bytes;
                b->items[kept_count++] = kept;
            }
            continue;
        }
        /* Move down the kept bytes that precede this request, and then skip over its own. */
        if (request->logged) {
            uint32_t end = end_of_logged_request(sh->s, b, request);
            char *unmoved = b->entry.p + unmoved_at;
            memmove(unmoved - removed_bytes, unmoved, request->at - unmoved_at);
            removed_bytes += end - request->at;
            unmoved_at = end;
        }
        if (error_at) {
            b->items[kept_count++] = result_of(request, error_at);
        } else {
            kvs_client_close_after_reply(request->client); /* Closing it now could queue other clients' retries. */
            kvs_client_complete_pending(request->client, 1);
        }
    }
    if (removed_bytes) {
        char *unmoved = b->entry.p + unmoved_at;
        memmove(unmoved - removed_bytes, unmoved, b->entry.len - unmoved_at);
    }
    b->entry.len -= removed_bytes;
    b->count = kept_count;
}

static bool is_abandoned(shard *sh, const batch *b, const item *request)
{
    const client *c = request->client;
    return !c->call && (c->conn.dead || c->conn.peer_closed);
}

void kvs_batch_drop_abandoned(shard *sh, batch *b) { remove_requests(sh, b, is_abandoned, 0); }

/* Replaces the requests that `fails` selects with the error `reason`. They all refer to one stored result. */
void kvs_batch_fail_requests(shard *sh, batch *b, request_filter *fails, const char *reason)
{
    char reply[256];
    int n = snprintf(reply, sizeof reply, "-%s\r\n", reason);
    script_result result = {.slot = NO_SLOT, .messages = (uint32_t)b->unlogged.len};
    if (!add_reply(b, &result, (fc_slice){reply, (size_t)n}))
        fc_out_of_memory(0);
    /* add_reply has stored `result` after the reply, at the end of the buffer. */
    size_t result_at = b->unlogged.len - sizeof result;
    remove_requests(sh, b, fails, result_at);
}

bool kvs_is_expensive(shard *sh, const batch *b, const item *request)
{
    for (const item *it = request; it <= request + request->count; it++) {
        uint32_t argc;
        if (it->script)
            return true;
        /* Only writes count. The item of a transaction or of a result has no arguments to examine. */
        if (!it->logged || it->kind == ITEM_TRANSACTION || it->kind == ITEM_RESULT)
            continue;
        const fc_slice *args = kvs_batch_args(sh->s, b, it, &argc);
        if (!args)
            fc_out_of_memory(0);
        if (amplifies(it->command, args))
            return true;
    }
    return false;
}

/* Empties a batch for reuse. It keeps its buffers, unless they are large. */
static void clear(batch *b)
{
    while (b->stand_ins) {
        client *c = b->stand_ins;
        b->stand_ins = c->next;
        kvs_client_complete_pending(c, /* count */ 0); /* A stand-in has nothing pending, so this frees it. */
    }
    fc_grow_reset(&b->entry, RETAINED_BYTES);
    fc_grow_reset(&b->unlogged, RETAINED_BYTES);
    if (b->capacity > RETAINED_ITEMS) {
        free(b->items);
        b->items = NULL;
        b->capacity = 0;
    }
    *b = (batch){
        .entry = b->entry, .unlogged = b->unlogged, .items = b->items, .capacity = b->capacity, .write = FC_KV_QUORUM};
}

batch *kvs_batch_new(void)
{
    batch *b = calloc(1, sizeof *b);
    if (b) {
        /* This is the weakest level of a logged write. Commands that need a stricter one replace it. */
        b->write = FC_KV_QUORUM;
        fc_grow_init(&b->entry, UINT32_MAX);
        fc_grow_init(&b->unlogged, UINT32_MAX);
    }
    return b;
}

void kvs_batch_free(batch *b)
{
    if (!b)
        return;
    free(b->entry.p);
    free(b->unlogged.p);
    free(b->items);
    free(b);
}

batch *kvs_batch_take(server *s)
{
    batch *b = s->batches.spares;
    if (!b)
        return kvs_batch_new();
    s->batches.spares = b->next;
    s->batches.spares_count--;
    b->next = NULL;
    return b;
}

/* Empties a batch, and its source if it owns that, and keeps it for reuse unless the pool is full. */
void kvs_batch_recycle(server *s, batch *b)
{
    if (FC_UNLIKELY(b->owns_source))
        kvs_batch_recycle(s, b->source);
    s->batches.waiting_bytes -= b->accounted_bytes;
    clear(b);
    if (s->batches.spares_count >= SPARES_MAX) {
        kvs_batch_free(b);
        return;
    }
    b->next = s->batches.spares;
    s->batches.spares = b;
    s->batches.spares_count++;
}

/* Decodes the arguments of an item into server.args, and sets *argc. Returns NULL on failure. */
fc_slice *kvs_batch_args(server *s, const batch *b, const item *it, uint32_t *argc)
{
    const fc_grow *from = it->logged ? &b->entry : &b->unlogged;
    const char *p = from->p + it->at;
    const char *end = from->p + from->len;
    uint8_t db;
    p = entry_get_count(p, end, argc, &db);
    /* This bit marks a retry, and is not part of the count. */
    *argc &= ~ENTRY_WAITED;
    return kvs_args_unpack(s, &p, end, *argc);
}
