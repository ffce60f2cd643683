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

/* Reads `count` numbers and a string from the start of *text. Returns false if they are malformed. */
static bool get_record(fc_slice *text, uint32_t *numbers, size_t count, fc_slice *bytes)
{
    const char *p = text->p, *end = p + text->n;
    for (size_t i = 0; p && i < count; i++)
        p = fc_get_varint32(p, end, &numbers[i]);
    if (!p || !(p = fc_get_slice(p, end, bytes)))
        return false;
    *text = (fc_slice){p, (size_t)(end - p)};
    return true;
}

static bool add_bytes(fc_grow *to, fc_slice bytes) { return !bytes.n || fc_grow_add(to, bytes.p, bytes.n); }

/* --- requests ----------------------------------------------------------------------------------------------------- */

static uint32_t flags_of(const client *c)
{
    return (c->protocol == 3 ? USES_RESP3 : 0) | (c->no_touch ? NO_TOUCH : 0) | (c->caches_reads ? TRACKS_READS : 0) |
           (c->user->is_internal ? IS_INTERNAL : 0);
}

void kvs_encode_scripts(fc_grow *to, const batch *b)
{
    put_bytes(to, b->entry.p, b->entry.len);
    put_bytes(to, b->unlogged.p, b->unlogged.len);
    for (const item *it = b->items + b->first; it < b->items + b->count; it++) {
        uint32_t flags = (it->logged ? IS_LOGGED : 0) | (it->script ? IS_SCRIPT : 0) | flags_of(it->client);
        PUT_NUMBERS(to, it->kind, flags, it->db, it->at, it->count);
        put_bytes(to, it->client->user->name, strlen(it->client->user->name));
    }
}

static client *stand_in(server *s, batch *b, fc_slice user, uint32_t flags)
{
    client *c = b->stand_ins;
    if (c && flags_of(c) == flags && c->login.at_ms != LOGIN_REVOKED &&
        fc_slice_equal(user, (fc_slice){c->user->name, strlen(c->user->name)}))
        return c;
    if (!(c = kvs_client_for_call(s, NULL)))
        return NULL;
    c->next = b->stand_ins;
    c->protocol = flags & USES_RESP3 ? 3 : 2;
    c->no_touch = flags & NO_TOUCH;
    c->is_tracking = flags & TRACKS_READS;
    c->caches_reads = c->is_tracking;
    if (!(flags & IS_INTERNAL))
        s->access->assume_user(c, user);
    return b->stand_ins = c;
}

static const fc_command *command_of(server *s, const batch *b, const item *it)
{
    /* For the follower's internal commands, which are neither logged nor scripts, and so are only copied. */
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

bool kvs_decode_scripts(server *s, batch *b, fc_slice text)
{
    fc_slice entry, unlogged, user;
    if (!get_record(&text, NULL, 0, &entry) || !get_record(&text, NULL, 0, &unlogged) || !add_bytes(&b->entry, entry) ||
        !add_bytes(&b->unlogged, unlogged))
        return false;
    for (uint32_t n[5]; text.n;) {
        if (!get_record(&text, n, FC_ARRAY_LEN(n), &user))
            return false;
        /* The reply's position serves as the item's index, by which the results refer to it. */
        item it = {.client = stand_in(s, b, user, n[1] & CLIENT_FLAGS),
                   .kind = (uint8_t)n[0],
                   .logged = n[1] & IS_LOGGED,
                   .script = n[1] & IS_SCRIPT,
                   .db = (uint8_t)n[2],
                   .at = n[3],
                   .count = n[4],
                   .reply_seq = b->count};
        bool is_command = it.kind != ITEM_TRANSACTION && it.kind != ITEM_RESULT;
        if (!it.client || it.at >= (it.logged ? entry.n : unlogged.n) ||
            (is_command && !(it.command = command_of(s, b, &it))) || !kvs_batch_add_item(b, it))
            return false;
    }
    return b->count > 0;
}

/* --- results: ENTRY_RESULTS, the number of items that ran, and a record for each result --------------------------- */

void kvs_encode_results(fc_grow *to, const batch *output)
{
    uint32_t count = 0;
    for (const item *it = output->items; it < output->items + output->count; it++)
        count += it->kind == ITEM_RESULT;
    PUT_NUMBERS(to, ENTRY_RESULTS, output->source->first, count, 0);
    for (const item *it = output->items; it < output->items + output->count; it++) {
        if (it->kind != ITEM_RESULT)
            continue;
        script_result result = kvs_batch_result(output, it);
        PUT_NUMBERS(to, it->reply_seq, result.effects_end - result.effects, result.reply - result.messages);
        put_bytes(to, output->unlogged.p + result.messages, it->at - result.messages);
    }
}

/* Appends the result of `it`. `bytes` has its unlogged records, which take `records_n` bytes, and then its reply. */
static bool add_result(batch *b, const item *it, fc_slice entry, uint32_t effects_n, uint32_t records_n, fc_slice bytes)
{
    script_result result = {.slot = NO_SLOT, .effects = (uint32_t)b->entry.len, .messages = (uint32_t)b->unlogged.len};
    return b->entry.len + effects_n <= entry.n && records_n <= bytes.n &&
           add_bytes(&b->entry, (fc_slice){entry.p + b->entry.len, effects_n}) &&
           add_bytes(&b->unlogged, (fc_slice){bytes.p, records_n}) &&
           kvs_batch_add_result(b, it, &result, (fc_slice){bytes.p + records_n, bytes.n - records_n});
}

batch *kvs_decode_results(server *s, const batch *source, fc_slice entry, fc_slice results, uint32_t *next_item)
{
    uint32_t head[3] = {0}, n[3];
    fc_slice bytes;
    batch *b = kvs_batch_take(s);
    bool ok = b && get_record(&results, head, FC_ARRAY_LEN(head), &bytes) && head[1] <= source->count - source->first &&
              add_bytes(&b->entry, (fc_slice){entry.p, entry.n ? ENTRY_HEADER_BYTES : 0});
    const item *first = source->items + source->first, *it = first, *end = first + head[1];
    for (uint32_t i = 0; ok && i < head[2]; i++) {
        ok = get_record(&results, n, FC_ARRAY_LEN(n), &bytes) && n[0] < head[1];
        while (ok && it < first + n[0])
            ok = kvs_batch_add_copy(s, b, source, it++);
        ok = ok && it < end && add_result(b, it, entry, n[1], n[2], bytes);
        it += ok ? 1 + it->count : 0;
    }
    while (ok && it < end)
        ok = kvs_batch_add_copy(s, b, source, it++);
    *next_item = source->first + head[1];
    if (ok && b->entry.len == entry.n)
        return b;
    kvs_batch_free(b);
    return NULL;
}
