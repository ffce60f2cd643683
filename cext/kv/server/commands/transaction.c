/* MULTI and EXEC: commands are kept until EXEC, and then carried out with nothing in between. A transaction that writes
 * is part of one log entry, with the versions of the keys that were watched: whether they still hold is decided when
 * its turn comes, here and wherever the log is run again. */
#include <stdlib.h>
#include <string.h>

#include "kv/server/internal.h"

void transaction_end(client *c)
{
    batch_free(c->transaction);
    c->transaction = NULL;
    c->spoilt = false;
}

void watches_end(client *c)
{
    fc_grow_reset(&c->watched, 0);
    c->watched_count = 0;
    if (!c->transaction)
        c->slot = NO_SLOT;
}

static void multi(client *c, const fc_slice *args, uint32_t argc)
{
    (void)args, (void)argc;
    fc_resp_out *out = &c->s->out;
    if (c->transaction) {
        PUT_ERROR(out, "ERR MULTI calls can not be nested");
        return;
    }
    c->transaction = batch_new();
    c->spoilt = false;
    if (c->transaction)
        PUT_OK(out);
    else
        PUT_ERROR(out, "OOM no memory for a transaction");
}

bool transaction_queue(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    batch *b = c->transaction;
    size_t bytes = batch_bytes(b) + c->watched.len;
    for (uint32_t i = 0; i < argc; i++)
        bytes += args[i].n;
    if (bytes > c->s->settings.request_bytes) {
        PUT_ERROR(out, "ERR the transaction is longer than a request may be (limits.request)");
        c->spoilt = true;
    } else if (!batch_add(b, c, command, ITEM_COMMAND, args, argc)) {
        PUT_ERROR(out, "OOM no memory for this command");
        c->spoilt = true;
    } else {
        PUT_RAW(out, "+QUEUED\r\n");
    }
    return true;
}

static void discard(client *c, const fc_slice *args, uint32_t argc)
{
    (void)args, (void)argc;
    if (!c->transaction) {
        PUT_ERROR(&c->s->out, "ERR DISCARD without MULTI");
        return;
    }
    transaction_end(c);
    watches_end(c);
    PUT_OK(&c->s->out);
}

/* Who waits for keys that it writes is asked behind the whole. */
static void ask_all_waiting(server *s, const batch *b)
{
    if (s->rosters[WAITED_KEYS].count)
        for (uint32_t i = 0; i < b->count; i++) {
            uint32_t argc;
            fc_slice *args = b->items[i].logged ? batch_args(s, b, &b->items[i], &argc) : NULL;
            if (args)
                ask_waiting(s, b->items[i].command, args, argc);
        }
}

/* Return whether a read-only transaction depends on a key that has expired by the clock, but not yet by the log. */
static bool reads_overdue_key(client *c, shard *sh, const batch *b)
{
    if (b->entry.len || !shard_may_have_overdue_keys(sh))
        return false;
    for (uint32_t i = 0; i < b->count; i++) {
        uint32_t argc;
        const fc_slice *args = b->items[i].command->run ? batch_args(c->s, b, &b->items[i], &argc) : NULL;
        if (args && has_overdue_key(sh, b->items[i].command, args, argc))
            return true;
    }
    return c->watched_count > 0;
}

static void carry_out(client *c, shard *sh, const batch *commands, bool at_once, fc_kv_write write)
{
    server *s = c->s;
    bool logs_time = reads_overdue_key(c, sh, commands);
    at_once = at_once && !logs_time;
    batch *b = at_once ? batch_new() : shard_gathering(sh);
    if (!b || (commands->grows && !batch_add_limits(b, sh)) || (logs_time && !batch_begin_entry(s, b)) ||
        !batch_add_transaction(b, c, commands, (fc_slice){c->watched.p, c->watched.len}, c->watched_count)) {
        PUT_ERROR(&s->out, "OOM no memory for this transaction");
    } else if (at_once) {
        batch_run_transaction(sh, b);
    } else {
        b->write = b->write < write ? b->write : write;
        c->written_groups |= group_bit(sh);
        client_expects(c, sh);
        ask_all_waiting(s, commands);
        shard_propose_soon(sh);
    }
    if (at_once)
        batch_free(b);
}

static levels transaction_levels(client *c, const batch *commands)
{
    levels l = levels_of(c, (fc_slice){NULL, 0});
    for (uint32_t i = 0, argc; c->s->settings.rules_count && i < commands->count; i++) {
        const item *it = &commands->items[i];
        const fc_slice *args = it->command->run ? batch_args(c->s, commands, it, &argc) : NULL;
        if (args)
            l = levels_raised(c, l, it->command, args, argc);
    }
    return l;
}

static void exec(client *c, const fc_slice *args, uint32_t argc)
{
    (void)args, (void)argc;
    server *s = c->s;
    batch *commands = c->transaction;
    if (!commands) {
        PUT_ERROR(&s->out, "ERR EXEC without MULTI");
        return;
    }
    levels wanted = transaction_levels(c, commands);
    shard *sh = c->slot == NO_SLOT ? shard_any(s) : shard_of_slot(s, c->slot);
    source from = source_of(c, sh, commands->entry.len > 0, wanted.read);
    bool at_once = (from == FROM_HERE && !commands->scripts) || !commands->count;
    if (c->spoilt) {
        PUT_ERROR(&s->out, "EXECABORT Transaction discarded because of previous errors.");
    } else if (!commands->count && !c->watched_count) {
        fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, 0);
    } else if (!sh || (!at_once && from > FROM_LOG)) {
        const char *why = route_elsewhere(s, c->slot);
        fc_resp_put_error(&s->out, why, strlen(why));
    } else if (commands->entry.len && s->stats.error && !s->host) {
        PUT_ERROR(&s->out, KV_READ_ONLY);
    } else if (is_transaction_too_costly(sh, commands)) {
        PUT_ERROR(&s->out, "EXECABORT Transaction discarded because its writes must not scan or copy more than 32 GB.");
    } else {
        c->transaction = NULL; /* its commands run, and are not kept any more */
        carry_out(c, sh, commands, at_once, wanted.write);
        c->transaction = commands;
    }
    transaction_end(c);
    watches_end(c);
}

static void watch(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    if (c->transaction) {
        PUT_ERROR(&s->out, "ERR WATCH inside MULTI is not allowed");
        return;
    }
    for (uint32_t i = 1; s->host && i < argc; i++) {
        uint32_t slot = fc_crc16_slot(args[i].p, args[i].n);
        if (c->slot != NO_SLOT && c->slot != slot) {
            PUT_ERROR(&s->out, "CROSSSLOT Keys that are watched don't hash to the same slot");
            return;
        }
        c->slot = slot;
    }
    shard *sh = shard_of_key(s, args[1]);
    if (source_of(c, sh, false, FC_KV_LINEARIZABLE) > FROM_LOG) {
        const char *why = route_elsewhere(s, c->slot);
        fc_resp_put_error(&s->out, why, strlen(why));
        watches_end(c);
        return;
    }
    for (uint32_t i = 1; i < argc; i++) {
        char length[FC_VARINT32_MAX], version[8];
        size_t n = (size_t)(fc_put_varint(length, args[i].n) - length);
        fc_put64(version, fc_keyspace_version(sh->keyspace, args[i], server_clock(s)));
        if (!fc_grow_room(&c->watched, n + args[i].n + sizeof version)) {
            PUT_ERROR(&s->out, "ERR too many keys are watched (limits.request)");
            return;
        }
        fc_grow_add(&c->watched, length, n);
        fc_grow_add(&c->watched, args[i].p, args[i].n);
        fc_grow_add(&c->watched, version, sizeof version);
        c->watched_count++;
    }
    PUT_OK(&s->out);
}

static void unwatch(client *c, const fc_slice *args, uint32_t argc)
{
    (void)args, (void)argc;
    watches_end(c);
    PUT_OK(&c->s->out);
}

bool watches_hold(shard *sh, const char **p, const char *end, uint64_t now_ms)
{
    uint32_t count = 0;
    bool hold = true;
    *p = fc_get_varint32(*p, end, &count);
    for (uint32_t i = 0; *p && i < count; i++) {
        uint32_t n;
        *p = fc_get_varint32(*p, end, &n);
        if (!*p || (size_t)(end - *p) < (size_t)n + 8) {
            *p = NULL;
            return false;
        }
        hold = hold && fc_keyspace_version(sh->keyspace, (fc_slice){*p, n}, now_ms) == fc_get64(*p + n);
        *p += n + 8;
    }
    return hold;
}

#define OWN(words, count, how, text) \
    .c = {.name = words, .arity = count, .summary = text, .group = "transactions", .since = "1.2.0"}, .flags = how

const own_command transaction_commands[] = {
    {OWN("multi", 1, OWN_NOT_QUEUED, "Starts a transaction."), .run = multi},
    {OWN("exec", 1, OWN_NOT_QUEUED, "Executes all commands of a transaction."), .run = exec},
    {OWN("discard", 1, OWN_NOT_QUEUED, "Discards a transaction."), .run = discard},
    {OWN("watch", -2, OWN_NOT_QUEUED, "Lets the next transaction fail if these keys have changed."),
     .c.syntax = "key...", .run = watch, .c.first_key = 1, .c.last_key = -1, .c.key_step = 1},
    {OWN("unwatch", 1, 0, "Forgets about watched keys."), .run = unwatch},
    {.c = {0}},
};
