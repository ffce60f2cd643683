/* A command about one key, at a node that has it: it asks others what they know, repairs who is behind, changes the
 * value that results, and tells everybody.
 *
 * Writes ask first, too. What they do follows from the value: a deletion takes away what is known, and a register's
 * change is to be later than the last one, which another node may have stamped with a clock that is ahead. */
#include <stdio.h>

#include "internal.h"

/* --- those under way ---------------------------------------------------------------------------------------------- */

static command **slot_of(const available *a, uint64_t id)
{
    return &a->commands[id % (2ull * a->options.commands_max)];
}

command *command_of(available *a, uint64_t id)
{
    command *c = *slot_of(a, id);
    return c && c->id == id ? c : NULL;
}

/* The oldest may have been answered, and wait for a node that says nothing: he gets a hint now instead of later. */
static bool has_room(available *a)
{
    command *c = a->oldest;
    if (a->commands_count == a->options.commands_max && !c->answered && !c->answering)
        command_end(a, c);
    return a->commands_count < a->options.commands_max;
}

static command *make(available *a, const fc_slice *args, uint32_t argc)
{
    size_t bytes = 0;
    for (uint32_t i = 0; i < argc; i++)
        bytes += args[i].n;
    command *c = has_room(a) ? calloc(1, sizeof *c + argc * sizeof *args + bytes) : NULL;
    if (!c)
        return NULL;
    char *p = (char *)&c->args[argc];
    for (uint32_t i = 0; i < argc; i++) {
        c->args[i] = (fc_slice){p, args[i].n};
        if (args[i].n)
            memcpy(p, args[i].p, args[i].n);
        p += args[i].n;
    }
    c->argc = argc;
    do
        c->id = ++a->last_id;
    while (*slot_of(a, c->id));
    *slot_of(a, c->id) = c;
    c->older = a->newest;
    *(a->newest ? &a->newest->newer : &a->oldest) = c;
    a->newest = c;
    a->commands_count++;
    return c;
}

static void hint_others(available *a, const command *c)
{
    for (uint32_t i = 0; i < c->part->holders_count; i++)
        if (!(c->yes >> i & 1) && c->part->holders[i] != a->options.id)
            hint_for(a, c->part->holders[i], c->part, c->args[1], slice_of(&c->delta));
}

void command_end(available *a, command *c)
{
    if (c->phase == WRITES)
        hint_others(a, c);
    *slot_of(a, c->id) = NULL;
    *(c->older ? &c->older->newer : &a->oldest) = c->newer;
    *(c->newer ? &c->newer->older : &a->newest) = c->older;
    a->commands_count--;
    for (uint32_t i = 0; i < FC_QUORUM_REPLICAS; i++)
        fc_grow_reset(&c->states[i], 0);
    fc_grow_reset(&c->delta, 0);
    fc_resp_out_free(&c->reply);
    free(c);
}

/* --- answers ------------------------------------------------------------------------------------------------------ */

void command_answer(available *a, command *c, fc_slice reply)
{
    fc_available_answered answered = c->answered;
    c->answered = NULL;
    a->stats.errors += reply.n && reply.p[0] == FC_RESP_ERROR;
    c->answering = true;
    if (answered)
        answered(c->who, reply);
    c->answering = false;
}

void command_fail(available *a, command *c, const char *why)
{
    char text[512];
    int n = snprintf(text, sizeof text, "-%s\r\n", why);
    command_answer(a, c, (fc_slice){text, (size_t)n});
}

static void fail_and_end(available *a, command *c, const char *why)
{
    command_fail(a, c, why);
    command_end(a, c);
}

static void fail_for_lack(available *a, command *c, uint32_t answers, uint32_t needed)
{
    char why[160];
    snprintf(why, sizeof why,
             "CLUSTERDOWN %u of the %u nodes that have this key can be reached, %u are needed: nothing %s", answers,
             c->part->holders_count, needed, c->verb->flags & WRITES_IT ? "was changed" : "can be said");
    fail_and_end(a, c, why);
}

static const char *why_not_here(int error)
{
    if (error == FC_STORE_EBUSY)
        return "BUSY The disk is behind with what was written: try again";
    if (error == -ENOSPC)
        return "MISCONF The disk is full: nothing was changed";
    if (error == -ENOMEM || error == FC_CRDT_ENOMEM || error == FC_STORE_ESIZE)
        return "OOM The value would be larger than is allowed, or there is no memory: nothing was changed";
    return "MISCONF This node cannot read or write its disk";
}

/* --- who has the key ---------------------------------------------------------------------------------------------- */

static uint32_t bit_of(const part *p, uint64_t id)
{
    for (uint32_t i = 0; i < p->holders_count; i++)
        if (p->holders[i] == id)
            return 1u << i;
    return 0;
}

static uint32_t reachable(const available *a, const part *p)
{
    uint32_t bits = 0;
    for (uint32_t i = 0; i < p->holders_count; i++)
        bits |= (uint32_t)is_connected(a, p->holders[i]) << i;
    return bits;
}

static uint32_t count(uint32_t bits) { return (uint32_t)__builtin_popcount(bits); }

static fc_verdict verdict_of(const command *c, bool writes)
{
    return fc_quorum_verdict(c->part->holders_count, quorum_of(c->part, writes), count(c->yes), count(c->no));
}

/* --- writing ------------------------------------------------------------------------------------------------------ */

/* id 0: he need not answer. */
static void send_merge(available *a, const command *c, uint64_t id, uint64_t to, fc_slice state)
{
    message_begin(a, MERGE);
    say_number(a, id);
    say_place(a, c->part);
    say_bytes(a, c->args[1]);
    say_bytes(a, state);
    message_send(a, to);
}

static void look_at_writes(available *a, command *c)
{
    fc_verdict verdict = verdict_of(c, true);
    if (verdict == FC_QUORUM_ENOUGH && c->answered)
        command_answer(a, c, (fc_slice){c->reply.p, c->reply.n});
    if (count(c->yes | c->no) == c->part->holders_count)
        command_end(a, c);
}

static void is_durable(available *a, const wait *w)
{
    command *c = command_of(a, w->id);
    if (!c)
        return;
    c->yes |= bit_of(c->part, a->options.id);
    look_at_writes(a, c);
}

static void write_value(available *a, command *c)
{
    int error = data_merge(a, c->part, c->args[1], (fc_crdt_side){slice_of(&c->delta), 0});
    if (error < 0) {
        fail_and_end(a, c, why_not_here(error));
        return;
    }
    uint32_t there = reachable(a, c->part);
    c->phase = WRITES;
    c->yes = 0;
    c->no = ~there & (uint32_t)((1ull << c->part->holders_count) - 1);
    for (uint32_t i = 0; i < c->part->holders_count; i++)
        if (there >> i & 1 && c->part->holders[i] != a->options.id)
            send_merge(a, c, c->id, c->part->holders[i], slice_of(&c->delta));
    when_durable(a, (wait){.done = is_durable, .id = c->id});
}

/* --- the command itself ------------------------------------------------------------------------------------------- */

static void carry_out(available *a, command *c, fc_slice mine)
{
    const fc_available_space *space = c->part->of->settings;
    c->reply = fc_resp_out_growing(2ull * a->options.value_bytes, c->protocol);
    fc_grow_init(&c->delta, a->options.value_bytes);
    act t = {a, space, c->args, c->argc, mine, &c->reply, &c->delta};
    c->verb->run(&t);
    if (c->reply.failed) {
        fail_and_end(a, c, "OOM The answer is too long, or there is no memory: nothing was changed");
    } else if (c->delta.len) {
        write_value(a, c);
    } else {
        command_answer(a, c, (fc_slice){c->reply.p, c->reply.n});
        command_end(a, c);
    }
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

/* What all know who have answered goes to who lacks some of it. 0 or an error. */
static int repair(available *a, command *c)
{
    fc_crdt_side answers[FC_QUORUM_REPLICAS];
    uint64_t ids[FC_QUORUM_REPLICAS];
    uint32_t n = 0, behind;
    fc_grow all;
    for (uint32_t i = 0; i < c->part->holders_count; i++)
        if (c->yes >> i & 1) {
            answers[n] = (fc_crdt_side){slice_of(&c->states[i]), c->horizons[i]};
            ids[n++] = c->part->holders[i];
        }
    if (n < 2)
        return 0;
    fc_grow_init(&all, a->options.value_bytes);
    int error = fc_quorum_read(answers, n, &all, &behind);
    for (uint32_t i = 0; i < n && error >= 0; i++) {
        if (!(behind >> i & 1))
            continue;
        a->stats.repairs++;
        if (ids[i] == a->options.id)
            error = data_merge(a, c->part, c->args[1], (fc_crdt_side){slice_of(&all), 0});
        else
            send_merge(a, c, 0, ids[i], slice_of(&all));
    }
    fc_grow_reset(&all, 0);
    return error < 0 ? error : 0;
}

static void look_at_reads(available *a, command *c)
{
    uint32_t there = count(reachable(a, c->part)), needed = quorum_of(c->part, true);
    fc_verdict verdict = verdict_of(c, false);
    if (verdict == FC_QUORUM_WAIT)
        return;
    if (verdict == FC_QUORUM_FAILED) {
        fail_for_lack(a, c, count(c->yes), quorum_of(c->part, false));
        return;
    }
    if (c->verb->flags & WRITES_IT && there < needed) {
        fail_for_lack(a, c, there, needed);
        return;
    }
    fc_grow mine;
    fc_grow_init(&mine, a->options.value_bytes);
    int error = repair(a, c);
    if (!error)
        error = data_get(a, c->part, c->args[1], &mine);
    if (error)
        fail_and_end(a, c, why_not_here(error));
    else
        carry_out(a, c, slice_of(&mine));
    fc_grow_reset(&mine, 0);
}

static void read_value(available *a, command *c)
{
    part *p = c->part;
    uint32_t me = bit_of(p, a->options.id), others = quorum_of(p, false) > 1 ? reachable(a, p) & ~me : 0;
    uint32_t i = (uint32_t)__builtin_ctz(me);
    c->phase = READS;
    fc_grow_init(&c->states[i], a->options.value_bytes);
    int error = others ? data_get(a, p, c->args[1], &c->states[i]) : 0;
    if (error) {
        fail_and_end(a, c, why_not_here(error));
        return;
    }
    c->horizons[i] = p->horizon.horizon;
    c->yes = me;
    c->no = ~(others | me) & (uint32_t)((1ull << p->holders_count) - 1);
    for (i = 0; i < p->holders_count; i++)
        if (others >> i & 1) {
            message_begin(a, ASK);
            say_number(a, c->id);
            say_place(a, p);
            say_bytes(a, c->args[1]);
            message_send(a, p->holders[i]);
        }
    look_at_reads(a, c);
}

/* --- beginning and end -------------------------------------------------------------------------------------------- */

static void begin(available *a, command *c)
{
    if (c->part->holds && c->part->joined)
        read_value(a, c);
    else if (c->from_other) {
        command_answer(a, c, (fc_slice){NOT_HERE, sizeof NOT_HERE - 1});
        command_end(a, c);
    } else
        forward(a, c);
}

void command_begin(available *a, part *p, const verb *v, const fc_slice *args, uint32_t argc, uint8_t protocol,
                   bool from_other, fc_available_answered answered, void *who)
{
    static const char FULL[] = "-BUSY Too many commands are under way: try again\r\n";
    command *c = make(a, args, argc);
    if (!c) {
        a->stats.errors++;
        answered(who, (fc_slice){FULL, sizeof FULL - 1});
        return;
    }
    c->until_ms = (a->now_ms > a->ready_ms ? a->now_ms : a->ready_ms) + a->options.answer_ms;
    c->part = p;
    c->verb = v;
    c->protocol = protocol;
    c->from_other = from_other;
    c->answered = answered;
    c->who = who;
    if (a->now_ms >= a->ready_ms)
        begin(a, c);
    else if (!a->early)
        a->early = c;
}

static void time_over(available *a, command *c)
{
    bool may_be = (c->verb->flags & WRITES_IT) && (c->phase == FORWARDED || c->phase == WRITES);
    if (c->answered) {
        a->stats.unknown += may_be;
        command_fail(a, c,
                     may_be ? "UNKNOWN Too few nodes have confirmed this in time: it may have happened, or not"
                            : "CLUSTERDOWN Too few nodes have answered in time: nothing was done");
    }
    command_end(a, c);
}

void commands_turn(available *a)
{
    while (a->early && a->now_ms >= a->ready_ms) {
        command *c = a->early;
        a->early = c->newer && c->newer->phase == EARLY ? c->newer : NULL;
        begin(a, c);
    }
    while (a->oldest && a->oldest->until_ms <= a->now_ms)
        time_over(a, a->oldest);
}

/* --- what others ask and say -------------------------------------------------------------------------------------- */

void hear_ask(available *a, uint64_t from, fc_slice text)
{
    uint64_t id = take_number(&text);
    part *p = take_place(a, &text);
    fc_slice key = take_bytes(&text);
    if (!p || !is_whole(&text))
        return;
    bool counts = p->holds && p->joined;
    fc_grow state;
    fc_grow_init(&state, a->options.value_bytes);
    if (counts && data_get(a, p, key, &state))
        counts = false;
    message_begin(a, STATE);
    say_number(a, id);
    say_number(a, counts);
    say_number(a, p->horizon.horizon);
    say_bytes(a, slice_of(&state));
    message_send(a, from);
    fc_grow_reset(&state, 0);
}

void hear_state(available *a, uint64_t from, fc_slice text)
{
    command *c = command_of(a, take_number(&text));
    uint64_t counts = take_number(&text), horizon = take_number(&text);
    fc_slice state = take_bytes(&text);
    uint32_t bit = c && c->phase == READS ? bit_of(c->part, from) : 0;
    if (!bit || (c->yes | c->no) & bit || !is_whole(&text))
        return;
    uint32_t i = (uint32_t)__builtin_ctz(bit);
    fc_grow_init(&c->states[i], a->options.value_bytes);
    if (counts && is_believed(a, c->part, state) && fc_grow_add(&c->states[i], state.p, state.n)) {
        c->horizons[i] = horizon;
        c->yes |= bit;
    } else {
        c->no |= bit;
    }
    look_at_reads(a, c);
}

static void confirm(available *a, const wait *w)
{
    message_begin(a, MERGED);
    say_number(a, w->id);
    message_send(a, w->node);
}

void hear_merge(available *a, uint64_t from, fc_slice text)
{
    uint64_t id = take_number(&text);
    part *p = take_place(a, &text);
    fc_slice key = take_bytes(&text), delta = take_bytes(&text);
    if (!p || !is_whole(&text) || !p->holds || !is_believed(a, p, delta) ||
        data_merge(a, p, key, (fc_crdt_side){delta, 0}) < 0)
        return;
    if (id)
        when_durable(a, (wait){.done = confirm, .node = from, .id = id});
}

void hear_merged(available *a, uint64_t from, fc_slice text)
{
    uint64_t id = take_number(&text);
    if (hint_merged(a, from, id))
        return;
    command *c = command_of(a, id);
    if (!c || c->phase != WRITES)
        return;
    c->yes |= bit_of(c->part, from);
    look_at_writes(a, c);
}
