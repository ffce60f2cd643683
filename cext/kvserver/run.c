/* Carrying out what a log has decided: here, where clients wait for answers, or anywhere else from the entry alone. */
#include <stdlib.h>
#include <string.h>

#include "fc/event.h"
#include "internal.h"

#define OUT_STEP 262144u /* replies gathered before they are sent */

/* Chance is another for each command of an entry, and the same for each copy of it. */
static fc_call call_at(shard *sh, const batch *b, const item *it)
{
    if (!b->entry.len)
        return shard_call(sh);
    uint64_t chance = fc_hash_mix(fc_get64(b->entry.p + 8) + it->at);
    return (fc_call){.now_ms = fc_get64(b->entry.p),
                     .chance = chance,
                     .index = it->logged ? ++sh->applied : sh->applied,
                     .memory = it->logged ? b->memory : (fc_memory_limits){0, 0}};
}

/* --- for clients -------------------------------------------------------------------------------------------------- */

static void run_item(shard *sh, const batch *b, const item *it, bool in_transaction)
{
    server *s = sh->s;
    client *c = it->who;
    uint32_t argc;
    fc_slice *args = batch_args(s, b, it, &argc);
    size_t from = s->out.n;
    if (!args) /* no memory for a list of what is in memory; to go on would be to forget what is in the log */
        fc_out_of_memory(0);
    if (!it->command->run) {
        if (!c->conn.dead)
            own_of(it->command)->run(c, args, argc);
        count_answer(s, it->command, from);
        return;
    }
    fc_call call = call_at(sh, b, it);
    call.waited = it->kind == ITEM_RETRY;
    if (in_transaction)
        call.memory = transaction_memory_limits(call.memory);
    bool nothing = run_command(sh, it->command, args, argc, &call) == 1;
    uint64_t took_us;
    count_answer(s, it->command, from);
    if (slow_look(s, it->command, &took_us))
        slow_note(c, it->command, args, argc, took_us);
    if (it->kind == ITEM_RETRY)
        blocked_answered(c, !nothing);
    else if (nothing && in_transaction)
        answer_nothing(&s->out);
    else if (nothing && !c->conn.dead)
        block_client(c, sh, it->command, args, argc);
}

static void run_transaction(shard *sh, const batch *b, const item *it)
{
    server *s = sh->s;
    const fc_grow *from = it->logged ? &b->entry : &b->beside;
    const char *p = from->p + it->at + 1, *end = from->p + from->len;
    uint64_t now_ms = b->entry.len ? fc_get64(b->entry.p) : shard_read_time(sh);
    if (watches_hold(sh, &p, end, now_ms)) {
        fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, it->count);
        for (uint32_t i = 1; i <= it->count; i++)
            run_item(sh, b, it + i, true);
    } else {
        fc_resp_put_null_array(&s->out);
    }
}

void batch_run_transaction(shard *sh, const batch *b) { run_transaction(sh, b, b->items); }

/* What to say of a command that was not done. Among several nodes, what has not been done for sure may be asked of
 * another. */
static void put_refusal(server *s, const batch *b, const item *it, const char *why)
{
    if (s->host && (!why || !it->logged))
        why = route_elsewhere(s, slot_of_batch(s, b, it));
    fc_resp_put_error(&s->out, why, strlen(why));
}

static void refuse_item(shard *sh, const batch *b, const item *it, const char *why)
{
    if (own_of(it->command))
        run_item(sh, b, it, false);
    else
        put_refusal(sh->s, b, it, why);
    if (it->kind == ITEM_RETRY)
        blocked_answered(it->who, true);
}

/* Each client's answers go out together. */
static void answer_all(shard *sh, const batch *b, bool refused, const char *why)
{
    server *s = sh->s;
    client *before = s->current;
    slow_begin(s);
    for (uint32_t i = 0; i < b->count;) {
        client *c = b->items[i].who;
        uint32_t answered = 0;
        size_t begin = s->out.n;
        s->current = c;
        s->out.protocol = c->protocol;
        do {
            size_t from = s->out.n;
            const item *it = &b->items[i];
            if (FC_UNLIKELY(refused))
                refuse_item(sh, b, it, why);
            else if (it->kind == ITEM_TRANSACTION)
                run_transaction(sh, b, it);
            else
                run_item(sh, b, it, false);
            i += 1 + it->count;
            answered++;
            if (FC_UNLIKELY(it->kind == ITEM_PART) && !part_answered(c, from))
                continue;
            client_answer_done(c, from);
            client_in_turn(c, it->turn, from);
        } while (i < b->count && b->items[i].who == c && s->out.n - begin < OUT_STEP);
        client_deliver(c, begin);
        client_answered(c, answered);
    }
    s->current = before;
    if (before)
        s->out.protocol = before->protocol;
}

void batch_run(shard *sh, batch *b)
{
    if (b->entry.len) {
        if (FC_UNLIKELY(batch_time(b) < sh->written_ms))
            clock_report_jump(sh->s, (int64_t)(batch_time(b) - sh->written_ms));
        shard_set_time(sh, batch_time(b));
    }
    answer_all(sh, b, false, NULL);
}

void batch_refuse(shard *sh, batch *b, const char *why) { answer_all(sh, b, true, why); }

/* --- from the entry alone ----------------------------------------------------------------------------------------- */

static int replay_command(shard *sh, const fc_slice *args, uint32_t argc, fc_call *call)
{
    server *s = sh->s;
    const fc_command *command = command_find(args[0]);
    if (!command || !is_logged(command))
        return -1;
    call->index = ++sh->applied;
    run_command(sh, command, args, argc, call);
    s->out.n = 0;
    s->out.failed = false;
    return 0;
}

static int replay(shard *sh, fc_slice entry)
{
    const char *p = entry.p + ENTRY_HEAD, *end = entry.p + entry.n, *ahead = p;
    uint64_t now_ms = fc_get64(entry.p), chance = fc_get64(entry.p + 8);
    uint32_t in_transaction = 0; /* commands of a transaction that are still to come */
    bool skips = false;
    fc_memory_limits memory = {0, 0};
    while (p < end) {
        if (p >= ahead)
            ahead = look_ahead_entry(sh, p, end);
        size_t at = (size_t)(p - entry.p);
        uint32_t argc;
        p = fc_get_varint32(p, end, &argc);
        if (!p)
            return -1;
        if (argc == ENTRY_LIMITS) {
            if (end - p < (ptrdiff_t)ENTRY_LIMITS_BYTES)
                return -1;
            memory = (fc_memory_limits){fc_get64(p), fc_get64(p + 8)};
            p += ENTRY_LIMITS_BYTES;
            continue;
        }
        if (argc == 0) {
            skips = !watches_hold(sh, &p, end, now_ms);
            if (!p || !(p = fc_get_varint32(p, end, &in_transaction)))
                return -1;
            continue;
        }
        bool waited = argc & ENTRY_WAITED;
        argc &= ~ENTRY_WAITED;
        fc_slice *args = args_unpack(sh->s, &p, end, argc);
        if (!args)
            return -1;
        fc_call call = {.now_ms = now_ms, .chance = fc_hash_mix(chance + at), .waited = waited, .memory = memory};
        if (in_transaction) {
            in_transaction--;
            if (skips)
                continue;
            call.memory = transaction_memory_limits(memory);
        }
        if (replay_command(sh, args, argc, &call) < 0)
            return -1;
    }
    return 0;
}

int batch_replay(shard *sh, fc_slice entry)
{
    server *s = sh->s;
    if (entry.n < ENTRY_HEAD)
        return -1;
    shard_set_time(sh, fc_get64(entry.p));
    s->replays = true;
    int error = replay(sh, entry);
    s->replays = false;
    if (error)
        return error;
    sh->decided_bytes += entry.n;
    return 0;
}
