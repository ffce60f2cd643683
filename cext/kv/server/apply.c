/* Carrying out what a log has decided: here, where clients wait for answers, or anywhere else from the entry alone. */
#include <stdlib.h>
#include <string.h>

#include "fc/base/event.h"
#include "internal.h"

#define OUT_STEP 262144u /* replies gathered before they are sent */

static fc_call call_at(shard *sh, const batch *b, const item *it)
{
    if (!b->entry.len)
        return shard_call(sh);
    fc_call call = entry_call(b->entry.p, it->at, it->logged ? ++sh->applied : sh->applied);
    if (it->logged)
        call.memory = b->memory;
    return call;
}

static int replay(shard *sh, const char *entry, size_t from, size_t to);

/* --- for clients -------------------------------------------------------------------------------------------------- */

/* Applies a script's effects exactly as a follower does, then sends its messages and its reply. */
static void run_result(shard *sh, const batch *b, const item *it)
{
    server *s = sh->s;
    script_result result = batch_result(b, it);
    if (it->logged && replay(sh, b->entry.p, result.effects, result.effects_end) < 0)
        fc_out_of_memory(0);
    for (const char *p = b->beside.p + result.messages, *end = b->beside.p + result.reply; p < end;) {
        uint32_t argc = 0;
        p = fc_get_varint32(p, end, &argc);
        const fc_slice *args = args_unpack(s, &p, end, argc);
        if (!args)
            fc_out_of_memory(0);
        bool sharded = arg_is(args[0], "spublish");
        (sharded ? pubsub_publish_shard : pubsub_publish)(s, args[1], args[2]);
        nodes_publish(s, sharded, args[1], args[2]);
    }
    size_t from = s->out.n;
    fc_resp_put_raw(&s->out, b->beside.p + result.reply, it->at - result.reply);
    count_answer(s, it->command, from);
}

static void run_item(shard *sh, const batch *b, const item *it, bool in_transaction)
{
    server *s = sh->s;
    client *c = it->who;
    if (FC_UNLIKELY(it->kind == ITEM_RESULT)) {
        run_result(sh, b, it);
        return;
    }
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
    else if (nothing && in_transaction && it->command->last_key == 2) /* BLMOVE acts as LMOVE. */
        fc_resp_put_null(&s->out);
    else if (nothing && in_transaction)
        answer_nothing(&s->out);
    else if (nothing && !c->conn.dead)
        block_client(c, sh, it->command, args, argc);
}

static bool check_watches(shard *sh, const batch *b, const item *it)
{
    const fc_grow *from = it->logged ? &b->entry : &b->beside;
    const char *p = from->p + it->at + 1;
    return watches_hold(sh, &p, from->p + from->len, b->entry.len ? batch_time(b) : shard_read_time(sh));
}

static void run_transaction(shard *sh, const batch *b, const item *it)
{
    server *s = sh->s;
    if (it->watches_checked || check_watches(sh, b, it)) {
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
    for (uint32_t i = b->first; i < b->count;) {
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
        sh->admitted_cost = 0;
    }
    answer_all(sh, b, false, NULL);
}

void batch_refuse(shard *sh, batch *b, const char *why) { answer_all(sh, b, true, why); }

/* --- from the entry alone ----------------------------------------------------------------------------------------- */

static int replay_command(shard *sh, const fc_slice *args, uint32_t argc, fc_call *call)
{
    server *s = sh->s;
    const fc_command *command = command_find(args[0]);
    if (!command || !is_logged(command) || needs_interpreter(command, args))
        return -1;
    size_t replies = s->out.n;
    bool failed = s->out.failed;
    call->index = ++sh->applied;
    run_command(sh, command, args, argc, call);
    s->out.n = replies;
    s->out.failed = failed;
    return 0;
}

/* Applies the commands between two offsets of an entry. */
static int replay(shard *sh, const char *entry, size_t from, size_t to)
{
    const char *p = entry + from, *end = entry + to, *ahead = p;
    uint64_t now_ms = fc_get64(entry);
    uint32_t in_transaction = 0; /* commands of a transaction that are still to come */
    bool skips = false;
    fc_memory_limits memory = {0, 0};
    while (p < end) {
        if (p >= ahead)
            ahead = look_ahead_entry(sh, p, end);
        size_t at = (size_t)(p - entry);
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
            sh->watch_failures += skips;
            continue;
        }
        bool waited = argc & ENTRY_WAITED;
        argc &= ~ENTRY_WAITED;
        fc_slice *args = args_unpack(sh->s, &p, end, argc);
        if (!args)
            return -1;
        fc_call call = entry_call(entry, at, 0);
        call.waited = waited;
        call.memory = memory;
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
    if (entry.n < ENTRY_HEAD)
        return -1;
    shard_set_time(sh, fc_get64(entry.p));
    int error = replay(sh, entry.p, ENTRY_HEAD, entry.n);
    if (error)
        return error;
    sh->decided_bytes += entry.n;
    return 0;
}
