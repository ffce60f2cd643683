/* Commands that wait for the log together.
 *
 * An entry of the log is what one turn of the loop has to write: its time (8 bytes) and its chance (8 bytes), then
 *     a command       argument count, then each argument's length and bytes; with ENTRY_WAITED in the count it is for
 *                     somebody who has waited
 *     a transaction   0, what it was based on (a count, then length, key and 8 bytes of version for each), the count of
 *                     its commands, and these
 *     memory limits   ENTRY_LIMITS, then the soft and the hard limit (8 bytes each) for the commands that follow
 * with all counts and lengths as varints (fc/base/varint.h).
 *
 * It is carried out from these bytes (run.c), now and by whoever runs the log again; both come to the same because
 * nothing else goes in. What clients asked beside their writes (reads behind them in a pipeline, PUBLISH in a
 * transaction) waits in the same order, and is not in the log. Neither are scripts: script_batch.c replaces them with
 * the commands that they execute. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "internal.h"

#define KEPT_BYTES 65536u /* of memory, by a batch that is done */

bool args_pack(fc_grow *to, const fc_slice *args, uint32_t argc)
{
    size_t n = FC_VARINT32_MAX;
    for (uint32_t i = 0; i < argc; i++)
        n += args[i].n + FC_VARINT32_MAX;
    if (!fc_grow_room(to, n))
        return false;
    char *p = fc_put_varint(to->p + to->len, argc);
    for (uint32_t i = 0; i < argc; i++) {
        p = fc_put_varint(p, args[i].n);
        if (args[i].n)
            memcpy(p, args[i].p, args[i].n);
        p += args[i].n;
    }
    to->len = (size_t)(p - to->p);
    return true;
}

fc_slice *args_unpack(server *s, const char **p, const char *end, uint32_t argc)
{
    fc_slice *args = argc <= (size_t)(end - *p) ? args_room(s, argc) : NULL;
    for (uint32_t i = 0; args && i < argc; i++) {
        uint32_t n;
        *p = fc_get_varint32(*p, end, &n);
        if (!*p || n > (size_t)(end - *p))
            return NULL;
        args[i] = (fc_slice){*p, n};
        *p += n;
    }
    return args;
}

/* A batch grows by a request at a time, and what is in flight is bounded before each (dispatch.c). */
bool batch_begin_entry(server *s, batch *b)
{
    if (b->entry.len)
        return true;
    if (!fc_grow_room(&b->entry, ENTRY_HEAD))
        return false;
    fc_put64(b->entry.p, server_clock(s));
    fc_put64(b->entry.p + 8, fc_hash_next(&s->chance));
    b->entry.len = ENTRY_HEAD;
    return true;
}

bool batch_add_limits(batch *b, const shard *sh)
{
    if (b->memory.hard)
        return true;
    if (!batch_begin_entry(sh->s, b) || !fc_grow_room(&b->entry, FC_VARINT32_MAX + ENTRY_LIMITS_BYTES))
        return false;
    b->memory = shard_memory_limits(sh);
    char *p = fc_put_varint(b->entry.p + b->entry.len, ENTRY_LIMITS);
    fc_put64(p, b->memory.soft);
    fc_put64(p + 8, b->memory.hard);
    b->entry.len = (size_t)(p + ENTRY_LIMITS_BYTES - b->entry.p);
    return true;
}

static item *add_item(batch *b)
{
    if (b->count == b->room) {
        uint32_t room = b->room ? b->room * 2 : 64;
        item *items = realloc(b->items, room * sizeof *items);
        if (!items)
            return NULL;
        b->items = items;
        b->room = room;
    }
    return &b->items[b->count];
}

static bool add_command(batch *b, client *c, const fc_command *command, item_kind kind, fc_grow **to)
{
    item *it = add_item(b);
    bool logged = is_logged(command);
    if (!it || (logged && !batch_begin_entry(c->s, b)))
        return false;
    *to = logged ? &b->entry : &b->beside;
    *it = (item){.who = c,
                 .command = command,
                 .at = (uint32_t)(*to)->len,
                 .turn = c->last_turn + 1,
                 .kind = (uint8_t)kind,
                 .logged = logged};
    return true;
}

static void added(batch *b, const fc_command *command)
{
    b->grows |= is_logged(command) && (command->flags & FC_COMMAND_GROWS);
    b->count++;
}

bool batch_add(batch *b, client *c, const fc_command *command, item_kind kind, const fc_slice *args, uint32_t argc)
{
    fc_grow *to;
    bool ok = add_command(b, c, command, kind, &to) && args_pack(to, args, argc);
    if (!ok)
        return false;
    if (FC_UNLIKELY(needs_interpreter(command, args)))
        b->scripts = b->items[b->count].script = true;
    added(b, command);
    return true;
}

bool batch_add_copy(batch *b, const batch *from, const item *it, const char *end)
{
    const char *p = (it->logged ? from->entry.p : from->beside.p) + it->at;
    fc_grow *to = it->logged ? &b->entry : &b->beside;
    item *copy = add_item(b);
    if (!copy)
        return false;
    *copy = *it;
    copy->at = (uint32_t)to->len;
    b->grows |= it->command && is_logged(it->command) && (it->command->flags & FC_COMMAND_GROWS);
    b->count++;
    return fc_grow_add(to, p, (size_t)(end - p));
}

bool batch_add_result(batch *b, const item *it, script_result *result, fc_slice reply)
{
    result->effects_end = (uint32_t)b->entry.len;
    result->reply = (uint32_t)b->beside.len;
    if (!add_item(b) || !fc_grow_add(&b->beside, reply.p, reply.n))
        return false;
    b->items[b->count++] = (item){.who = it->who,
                                  .command = it->command,
                                  .at = (uint32_t)b->beside.len,
                                  .turn = it->turn,
                                  .kind = ITEM_RESULT,
                                  .logged = result->effects_end > result->effects};
    return fc_grow_add(&b->beside, (const char *)result, sizeof *result);
}

script_result batch_result(const batch *b, const item *it)
{
    script_result result;
    memcpy(&result, b->beside.p + it->at, sizeof result);
    return result;
}

bool batch_add_retry(batch *b, client *c, const fc_command *command, fc_slice encoded)
{
    fc_grow *to;
    uint32_t argc = 0;
    char head[FC_VARINT32_MAX];
    const char *args = fc_get_varint32(encoded.p, encoded.p + encoded.n, &argc);
    bool ok = add_command(b, c, command, ITEM_RETRY, &to) &&
              fc_grow_add(to, head, (size_t)(fc_put_varint(head, argc | ENTRY_WAITED) - head)) &&
              fc_grow_add(to, args, encoded.n - (size_t)(args - encoded.p));
    if (ok)
        added(b, command);
    return ok;
}

bool batch_add_transaction(batch *b, client *c, const batch *commands, fc_slice watched, uint32_t watched_count)
{
    uint32_t logged = 0, was = b->count;
    for (uint32_t i = 0; i < commands->count; i++)
        logged += commands->items[i].logged;
    if (!add_item(b) || (logged && !batch_begin_entry(c->s, b)))
        return false;
    fc_grow *to = logged ? &b->entry : &b->beside;
    size_t entry_was = b->entry.len, beside_was = b->beside.len;
    size_t skipped = commands->entry.len ? ENTRY_HEAD : 0;
    char head[1 + FC_VARINT32_MAX], count[FC_VARINT32_MAX];
    head[0] = 0;
    *add_item(b) = (item){.who = c,
                          .at = (uint32_t)to->len,
                          .count = commands->count,
                          .turn = c->last_turn + 1,
                          .kind = ITEM_TRANSACTION,
                          .logged = logged > 0};
    b->count++;
    bool ok = fc_grow_add(to, head, (size_t)(fc_put_varint(head + 1, watched_count) - head)) &&
              fc_grow_add(to, watched.p, watched.n) &&
              fc_grow_add(to, count, (size_t)(fc_put_varint(count, logged) - count));
    size_t entry_at = b->entry.len, beside_at = b->beside.len;
    ok = ok && (!logged || fc_grow_add(&b->entry, commands->entry.p + skipped, commands->entry.len - skipped)) &&
         fc_grow_add(&b->beside, commands->beside.p, commands->beside.len);
    for (uint32_t i = 0; ok && i < commands->count; i++) {
        item *it = add_item(b);
        ok = it != NULL;
        if (!ok)
            break;
        *it = commands->items[i];
        it->at += (uint32_t)(it->logged ? entry_at - skipped : beside_at);
        b->count++;
    }
    if (!ok) {
        b->count = was;
        b->entry.len = entry_was;
        b->beside.len = beside_was;
        return false;
    }
    b->grows |= commands->grows;
    b->scripts |= commands->scripts;
    return true;
}

void batch_clear(batch *b)
{
    fc_grow_reset(&b->entry, KEPT_BYTES);
    fc_grow_reset(&b->beside, KEPT_BYTES);
    b->count = b->first = 0;
    b->round = 0;
    b->counted = 0;
    b->write = FC_KV_LOCAL;
    b->grows = b->scripts = b->effects = b->on_follower = false;
    b->memory = (fc_memory_limits){0, 0};
    b->next = NULL;
}

batch *batch_new(void)
{
    batch *b = calloc(1, sizeof *b);
    if (b) {
        b->write = FC_KV_LOCAL;
        fc_grow_init(&b->entry, UINT32_MAX);
        fc_grow_init(&b->beside, UINT32_MAX);
    }
    return b;
}

void batch_free(batch *b)
{
    if (!b)
        return;
    free(b->entry.p);
    free(b->beside.p);
    free(b->items);
    free(b);
}

fc_slice *batch_args(server *s, const batch *b, const item *it, uint32_t *argc)
{
    const fc_grow *from = it->logged ? &b->entry : &b->beside;
    const char *p = from->p + it->at, *end = from->p + from->len;
    p = fc_get_varint32(p, end, argc);
    *argc &= ~ENTRY_WAITED;
    return args_unpack(s, &p, end, *argc);
}
