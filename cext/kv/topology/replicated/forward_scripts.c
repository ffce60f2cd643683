/* Replicated mode (forward.h): the encoding of a follower's batch with scripts, and of the leader's results.
 *
 * The leader receives the batch's two buffers and its items. A stand-in for each client carries what a script can
 * observe of it. The results have only what the follower lacks, which is the ITEM_RESULT items of the leader's output:
 * all other items are copies of its own. All numbers are varints. */
#include <string.h>

#include "fc/base/event.h"
#include "forward.h"
#include "kv/core/server.h"

enum { IS_LOGGED = 1, IS_SCRIPT = 2, USES_RESP3 = 4, NO_TOUCH = 8, TRACKS_READS = 16, IS_INTERNAL = 32 };
#define CLIENT_FLAGS (USES_RESP3 | NO_TOUCH | TRACKS_READS | IS_INTERNAL)

/* A record is a list of numbers, followed by a string. These are the positions of the numbers in the record of a
 * request's item, in the head of the results, and in the record of one result. */
enum { FIELD_KIND, FIELD_FLAGS, FIELD_DB, FIELD_AT, FIELD_COUNT, ITEM_FIELDS };
enum { HEAD_MARKER, HEAD_ITEMS_RUN, HEAD_RESULT_COUNT, HEAD_FIELDS };
enum { RESULT_ITEM_INDEX, RESULT_EFFECTS_BYTES, RESULT_MESSAGES_BYTES, RESULT_FIELDS };

static void put_numbers(fc_grow *to, const uint32_t *numbers, size_t count)
{
    if (!fc_grow_reserve(to, count * FC_VARINT32_MAX))
        fc_out_of_memory(0);
    for (size_t i = 0; i < count; i++)
        to->len = (size_t)(fc_put_varint(to->p + to->len, numbers[i]) - to->p);
}
#define PUT_NUMBERS(to, ...) put_numbers(to, (uint32_t[]){__VA_ARGS__}, FC_ARRAY_LEN(((uint32_t[]){__VA_ARGS__})))

static void put_bytes(fc_grow *to, const char *p, size_t n)
{
    PUT_NUMBERS(to, (uint32_t)n);
    if (n && !fc_grow_add(to, p, n))
        fc_out_of_memory(n);
}

/* Reads `count` numbers and a string from the start of *encoded, and advances it. Returns false if they are malformed.
 */
static bool get_record(fc_slice *encoded, uint32_t *numbers, size_t count, fc_slice *bytes)
{
    const char *p = encoded->p;
    const char *end = p + encoded->n;
    for (size_t i = 0; p && i < count; i++)
        p = fc_get_varint32(p, end, &numbers[i]);
    if (p)
        p = fc_get_slice(p, end, bytes);
    if (!p)
        return false;
    *encoded = (fc_slice){p, (size_t)(end - p)};
    return true;
}

static bool add_bytes(fc_grow *to, fc_slice bytes) { return !bytes.n || fc_grow_add(to, bytes.p, bytes.n); }

/* --- requests ----------------------------------------------------------------------------------------------------- */

/* Returns the CLIENT_FLAGS that describe what a script can observe of the client. */
static uint32_t flags_of(const client *c)
{
    uint32_t flags = 0;
    if (c->protocol == 3)
        flags |= USES_RESP3;
    if (c->no_touch)
        flags |= NO_TOUCH;
    if (c->caches_reads)
        flags |= TRACKS_READS;
    if (c->user->is_internal)
        flags |= IS_INTERNAL;
    return flags;
}

/* Encodes a batch with scripts for the leader: its two buffers, then a record with the user's name for each item that
 * has yet to run. */
void kvs_encode_scripts(fc_grow *to, const batch *b)
{
    put_bytes(to, b->entry.p, b->entry.len);
    put_bytes(to, b->unlogged.p, b->unlogged.len);
    for (const item *it = b->items + b->first; it < b->items + b->count; it++) {
        uint32_t flags = flags_of(it->client);
        if (it->logged)
            flags |= IS_LOGGED;
        if (it->script)
            flags |= IS_SCRIPT;
        PUT_NUMBERS(to, it->kind, flags, it->db, it->at, it->count);
        put_bytes(to, it->client->user->name, strlen(it->client->user->name));
    }
}

static bool can_stand_in(const client *c, fc_slice user, uint32_t flags)
{
    if (flags_of(c) != flags || c->login.at_ms == LOGIN_REVOKED)
        return false;
    return fc_slice_equal(user, (fc_slice){c->user->name, strlen(c->user->name)});
}

/* Returns a client that represents one of the follower's, or NULL if memory is exhausted. Consecutive items share it if
 * they can. The batch owns it. */
static client *stand_in(server *s, batch *b, fc_slice user, uint32_t flags)
{
    if (b->stand_ins && can_stand_in(b->stand_ins, user, flags))
        return b->stand_ins;
    client *c = kvs_client_for_call(s, /* call */ NULL);
    if (!c)
        return NULL;
    c->next = b->stand_ins;
    c->protocol = flags & USES_RESP3 ? 3 : 2;
    c->no_touch = flags & NO_TOUCH;
    c->is_tracking = flags & TRACKS_READS;
    c->caches_reads = c->is_tracking;
    if (!(flags & IS_INTERNAL))
        s->access->assume_user(c, user);
    b->stand_ins = c;
    return c;
}

/* Looks up the command of a decoded item by its arguments. Returns NULL if they are malformed. */
static const fc_command *command_of(server *s, const batch *b, const item *it)
{
    /* This placeholder stands for the follower's internal commands, which are in no command table. They are neither
     * logged nor scripts, so the leader only copies them. */
    static const server_command other = {.c.name = ""};
    uint32_t argc;
    const fc_slice *args = kvs_batch_args(s, b, it, &argc);
    if (!args || !argc)
        return NULL;
    if (it->logged && fc_slice_equal(args[0], (fc_slice){kvs_change_command.name, strlen(kvs_change_command.name)}))
        return &kvs_change_command;
    const fc_command *command = kvs_command_find(args[0]);
    const server_command *handler = as_server_command(command);
    if (it->script && handler && handler->delegate)
        return handler->delegate(args, argc);
    return command ? command : &other.c;
}

/* Adds the item at the start of *encoded to `b`, whose buffers have already been filled. */
static bool decode_item(server *s, batch *b, fc_slice *encoded)
{
    uint32_t fields[ITEM_FIELDS];
    fc_slice user;
    if (!get_record(encoded, fields, ITEM_FIELDS, &user))
        return false;
    uint32_t flags = fields[FIELD_FLAGS];
    /* A stand-in gets no replies, so reply_seq holds the item's index instead. The results refer to the item by it. */
    item it = {.client = stand_in(s, b, user, flags & CLIENT_FLAGS),
               .kind = (uint8_t)fields[FIELD_KIND],
               .logged = flags & IS_LOGGED,
               .script = flags & IS_SCRIPT,
               .db = (uint8_t)fields[FIELD_DB],
               .at = fields[FIELD_AT],
               .count = fields[FIELD_COUNT],
               .reply_seq = b->count};
    const fc_grow *buffer = it.logged ? &b->entry : &b->unlogged;
    if (!it.client || it.at >= buffer->len)
        return false;
    if (it.kind != ITEM_TRANSACTION && it.kind != ITEM_RESULT) {
        it.command = command_of(s, b, &it);
        if (!it.command)
            return false;
    }
    return kvs_batch_add_item(b, it);
}

/* Fills the empty batch `b` from the output of kvs_encode_scripts. Returns false if that is malformed or has no
 * items. */
bool kvs_decode_scripts(server *s, batch *b, fc_slice encoded)
{
    fc_slice entry, unlogged;
    /* The batch's two buffers come first, as records without numbers. */
    if (!get_record(&encoded, NULL, 0, &entry) || !get_record(&encoded, NULL, 0, &unlogged))
        return false;
    if (!add_bytes(&b->entry, entry) || !add_bytes(&b->unlogged, unlogged))
        return false;
    while (encoded.n)
        if (!decode_item(s, b, &encoded))
            return false;
    return b->count > 0;
}

/* --- results: ENTRY_RESULTS, the number of items that ran, and a record for each result --------------------------- */

/* Encodes the results of a follower's scripts: a head, and then a record for each ITEM_RESULT of `output`. */
void kvs_encode_results(fc_grow *to, const batch *output)
{
    uint32_t count = 0;
    for (const item *it = output->items; it < output->items + output->count; it++)
        count += it->kind == ITEM_RESULT;
    /* The head has a marker, the number of items that have run, the number of results, and an empty string. */
    PUT_NUMBERS(to, ENTRY_RESULTS, output->source->first, count, /* string length */ 0);
    for (const item *it = output->items; it < output->items + output->count; it++) {
        if (it->kind != ITEM_RESULT)
            continue;
        script_result result = kvs_batch_result(output, it);
        /* In a forwarded batch, reply_seq is the index of the item. The string has the messages, then the reply. */
        PUT_NUMBERS(to, it->reply_seq, result.effects_end - result.effects, result.reply - result.messages);
        put_bytes(to, output->unlogged.p + result.messages, it->at - result.messages);
    }
}

/* Appends the result of request `it` to `b`. Its writes are the bytes of `entry` that follow those already copied to
 * b->entry. `bytes` has its unlogged records, and then its reply. Returns false on failure. */
static bool add_result(batch *b, const item *it, fc_slice entry, const uint32_t fields[RESULT_FIELDS], fc_slice bytes)
{
    uint32_t effects_bytes = fields[RESULT_EFFECTS_BYTES];
    uint32_t messages_bytes = fields[RESULT_MESSAGES_BYTES];
    if (b->entry.len + effects_bytes > entry.n || messages_bytes > bytes.n)
        return false;
    script_result result = {.slot = NO_SLOT, .effects = (uint32_t)b->entry.len, .messages = (uint32_t)b->unlogged.len};
    fc_slice effects = {entry.p + b->entry.len, effects_bytes};
    fc_slice messages = {bytes.p, messages_bytes};
    fc_slice reply = {bytes.p + messages_bytes, bytes.n - messages_bytes};
    if (!add_bytes(&b->entry, effects) || !add_bytes(&b->unlogged, messages))
        return false;
    return kvs_batch_add_result(b, it, &result, reply);
}

/* Appends the items of `source` that have run to `b`: a result for those that have one, and a copy of the others. */
static bool add_items_run(server *s, batch *b, const batch *source, const uint32_t head[HEAD_FIELDS], fc_slice entry,
                          fc_slice records)
{
    const item *first = source->items + source->first;
    const item *end = first + head[HEAD_ITEMS_RUN];
    const item *it = first;
    for (uint32_t i = 0; i < head[HEAD_RESULT_COUNT]; i++) {
        uint32_t fields[RESULT_FIELDS];
        fc_slice bytes;
        if (!get_record(&records, fields, RESULT_FIELDS, &bytes) || fields[RESULT_ITEM_INDEX] >= head[HEAD_ITEMS_RUN])
            return false;
        for (; it < first + fields[RESULT_ITEM_INDEX]; it++)
            if (!kvs_batch_add_copy(s, b, source, it))
                return false;
        if (it >= end || !add_result(b, it, entry, fields, bytes))
            return false;
        it += 1 + it->count; /* The result of a transaction also replaces its commands. */
    }
    for (; it < end; it++)
        if (!kvs_batch_add_copy(s, b, source, it))
            return false;
    return true;
}

/* Fills the empty batch `b` with the requests of `source` that the leader has run, and sets *next_item to the first one
 * that it has not. `entry` holds their writes, and may be empty. Returns false on failure. */
static bool fill_results(server *s, batch *b, const batch *source, fc_slice entry, fc_slice results,
                         uint32_t *next_item)
{
    uint32_t head[HEAD_FIELDS];
    fc_slice unused;
    if (!get_record(&results, head, HEAD_FIELDS, &unused) || head[HEAD_ITEMS_RUN] > source->count - source->first)
        return false;
    *next_item = source->first + head[HEAD_ITEMS_RUN];
    if (entry.n && !fc_grow_add(&b->entry, entry.p, ENTRY_HEADER_BYTES))
        return false;
    if (!add_items_run(s, b, source, head, entry, results))
        return false;
    return b->entry.len == entry.n; /* The results must account for all writes of the entry. */
}

batch *kvs_decode_results(server *s, const batch *source, fc_slice entry, fc_slice results, uint32_t *next_item)
{
    batch *b = kvs_batch_take(s);
    if (b && fill_results(s, b, source, entry, results, next_item))
        return b;
    kvs_batch_free(b);
    return NULL;
}
