/* Coordinates a single-key command on one of the key's replicas: quorum read, read repair, execution, quorum write.
 *
 * Writes also read first, because they depend on the current state. A deletion removes only observed updates, and a
 * register write needs a timestamp after the previous one, which may come from a node whose clock is ahead. */
#include <stdio.h>

#include "internal.h"

/* --- commands in flight ------------------------------------------------------------------------------------------- */

static command **slot_of(const leaderless *a, uint64_t id)
{
    return &a->commands[id % (2ull * a->options.commands_max)];
}

command *leaderless_find_command(leaderless *a, uint64_t id)
{
    command *c = *slot_of(a, id);
    return c && c->id == id ? c : NULL;
}

/* Return whether fewer than commands_max commands are in flight. At the limit, the oldest command is ended early if its
 * client already has the reply; replicas that have not acknowledged it get the write by hinted handoff. */
static bool has_capacity(leaderless *a)
{
    command *oldest = a->oldest;
    if (a->commands_count == a->options.commands_max && !oldest->on_reply && !oldest->replying)
        leaderless_command_end(a, oldest);
    return a->commands_count < a->options.commands_max;
}

/* Create a command with a copy of its arguments and an unused ID. Returns NULL at the limit or if out of memory. */
static command *command_new(leaderless *a, const fc_slice *args, uint32_t argc)
{
    size_t bytes = 0;
    for (uint32_t i = 0; i < argc; i++)
        bytes += args[i].n;
    if (!has_capacity(a))
        return NULL;
    command *c = calloc(1, sizeof *c + argc * sizeof *args + bytes);
    if (!c)
        return NULL;
    char *p = (char *)&c->args[argc];
    for (uint32_t i = 0; i < argc; i++) {
        c->args[i] = (fc_slice){p, args[i].n};
        p = fc_slice_write(p, args[i]);
    }
    c->argc = argc;
    do
        c->id = ++a->last_id;
    while (*slot_of(a, c->id));
    *slot_of(a, c->id) = c;
    c->older = a->newest;
    if (a->newest)
        a->newest->newer = c;
    else
        a->oldest = c;
    a->newest = c;
    a->commands_count++;
    return c;
}

/* Queue the write for each replica that has not acknowledged it (hinted handoff). */
static void hint_others(leaderless *a, const command *c)
{
    for (uint32_t i = 0; i < c->replicas_count; i++)
        if (!(c->acked >> i & 1) && c->replicas[i] != a->options.id)
            leaderless_add_hint(a, c->replicas[i], c->partition, c->args[1], slice_of(&c->delta));
}

void leaderless_command_end(leaderless *a, command *c)
{
    if (c->phase == PHASE_WRITE)
        hint_others(a, c);
    *slot_of(a, c->id) = NULL;
    if (c->older)
        c->older->newer = c->newer;
    else
        a->oldest = c->newer;
    if (c->newer)
        c->newer->older = c->older;
    else
        a->newest = c->older;
    a->commands_count--;
    for (uint32_t i = 0; i < FC_QUORUM_REPLICAS; i++)
        fc_grow_reset(&c->states[i], 0);
    fc_grow_reset(&c->delta, 0);
    fc_resp_out_free(&c->reply);
    free(c);
}

/* --- replies ------------------------------------------------------------------------------------------------------ */

void leaderless_command_reply(leaderless *a, command *c, fc_slice reply)
{
    fc_leaderless_reply_fn on_reply = c->on_reply;
    c->on_reply = NULL;
    if (reply.n && reply.p[0] == FC_RESP_ERROR)
        a->stats.errors++;
    c->replying = true;
    if (on_reply)
        on_reply(c->ctx, reply);
    c->replying = false;
}

void leaderless_command_fail(leaderless *a, command *c, const char *message)
{
    char text[512];
    int n = snprintf(text, sizeof text, "-%s\r\n", message);
    leaderless_command_reply(a, c, (fc_slice){text, (size_t)n});
    leaderless_command_end(a, c);
}

static void fail_no_quorum(leaderless *a, command *c, uint32_t responses, uint32_t needed)
{
    char message[160];
    snprintf(message, sizeof message,
             "CLUSTERDOWN Only %u of %u replicas of this key are reachable, but %u are required; nothing %s", responses,
             c->replicas_count, needed, c->def->flags & CMD_WRITE ? "was changed" : "was read");
    leaderless_command_fail(a, c, message);
}

static const char *store_error_message(int error)
{
    if (error == FC_STORE_EBUSY)
        return "BUSY Writes are stalled until the disk catches up; try again";
    if (error == -ENOSPC)
        return "MISCONF The disk is full: nothing was changed";
    if (error == -ENOMEM || error == FC_CRDT_ENOMEM || error == FC_STORE_ESIZE)
        return "OOM The value exceeds the size limit or the node is out of memory; nothing was changed";
    return "MISCONF This node cannot read or write its disk";
}

/* --- replica sets ------------------------------------------------------------------------------------------------- */

static void begin_phase(command *c, phase next)
{
    c->phase = next;
    c->replicas_count = c->partition->replicas_count;
    memcpy(c->replicas, c->partition->replicas, c->replicas_count * sizeof *c->replicas);
}

/* Return the bit that stands for node `id` in c->acked and c->nacked, or 0 if that node is not a replica. */
static uint32_t bit_of(const command *c, uint64_t id)
{
    for (uint32_t i = 0; i < c->replicas_count; i++)
        if (c->replicas[i] == id)
            return 1u << i;
    return 0;
}

/* Return a bitmask of the partition's connected replicas. */
static uint32_t reachable(const leaderless *a, const partition *p)
{
    uint32_t bits = 0;
    for (uint32_t i = 0; i < p->replicas_count; i++)
        bits |= (uint32_t)leaderless_is_connected(a, p->replicas[i]) << i;
    return bits;
}

static uint32_t count(uint32_t bits) { return (uint32_t)__builtin_popcount(bits); }

static fc_quorum_status quorum_status(const command *c, bool writes)
{
    const fc_quorum *q = &c->partition->keyspace->settings->quorum;
    uint32_t n = c->replicas_count, needed = writes ? q->w : q->r;
    return fc_quorum_tally(n, needed < n ? needed : n, count(c->acked), count(c->nacked));
}

/* --- writing ------------------------------------------------------------------------------------------------------ */

void leaderless_send_merge(leaderless *a, uint64_t to, uint64_t id, const partition *p, fc_slice key, fc_slice state)
{
    leaderless_message_begin(a, MSG_MERGE);
    leaderless_put_varint(a, id);
    leaderless_put_partition(a, p);
    leaderless_put_bytes(a, key);
    leaderless_put_bytes(a, state);
    leaderless_message_send(a, to);
}

static void check_write_quorum(leaderless *a, command *c)
{
    fc_quorum_status status = quorum_status(c, true);
    if (status == FC_QUORUM_REACHED && c->on_reply)
        leaderless_command_reply(a, c, (fc_slice){c->reply.p, c->reply.n});
    /* If the write quorum was raised during the write and cannot be reached, the timeout replies to the client. */
    if (!c->on_reply && count(c->acked | c->nacked) == c->replicas_count)
        leaderless_command_end(a, c);
}

static void on_durable(leaderless *a, const wait *w)
{
    command *c = leaderless_find_command(a, w->id);
    if (!c)
        return;
    c->acked |= bit_of(c, a->options.id);
    check_write_quorum(a, c);
}

/* Apply the command's delta locally, and send it to the connected replicas. The others count as having failed. */
static void write_value(leaderless *a, command *c)
{
    int error = leaderless_merge(a, c->partition, c->args[1], (fc_crdt_side){slice_of(&c->delta), 0});
    if (error < 0) {
        leaderless_command_fail(a, c, store_error_message(error));
        return;
    }
    uint32_t connected = reachable(a, c->partition);
    begin_phase(c, PHASE_WRITE);
    c->acked = 0;
    c->nacked = ~connected & (uint32_t)((1ull << c->replicas_count) - 1);
    for (uint32_t i = 0; i < c->replicas_count; i++)
        if (connected >> i & 1 && c->replicas[i] != a->options.id)
            leaderless_send_merge(a, c->replicas[i], c->id, c->partition, c->args[1], slice_of(&c->delta));
    leaderless_when_durable(a, (wait){.done = on_durable, .id = c->id});
}

/* --- execution ---------------------------------------------------------------------------------------------------- */

static void execute(leaderless *a, command *c, fc_slice local)
{
    const fc_leaderless_space *space = c->partition->keyspace->settings;
    c->reply = fc_resp_out_growing(2ull * a->options.value_bytes, c->protocol);
    fc_grow_init(&c->delta, a->options.value_bytes);
    command_call t = {a, space, c->args, c->argc, local, &c->reply, &c->delta};
    c->def->run(&t);
    if (c->reply.failed) {
        leaderless_command_fail(a, c, "OOM The reply is too large or the node is out of memory; nothing was changed");
    } else if (c->delta.len) {
        write_value(a, c);
    } else {
        leaderless_command_reply(a, c, (fc_slice){c->reply.p, c->reply.n});
        leaderless_command_end(a, c);
    }
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

static void check_read_quorum(leaderless *a, command *c)
{
    uint32_t connected = count(reachable(a, c->partition));
    uint32_t needed = leaderless_quorum_of(c->partition, true);
    fc_quorum_status status = quorum_status(c, false);
    if (status == FC_QUORUM_WAIT)
        return;
    if (status == FC_QUORUM_FAILED) {
        fail_no_quorum(a, c, count(c->acked), leaderless_quorum_of(c->partition, false));
        return;
    }
    if ((c->def->flags & CMD_WRITE) && connected < needed) {
        fail_no_quorum(a, c, connected, needed);
        return;
    }
    fc_grow local;
    fc_grow_init(&local, a->options.value_bytes);
    int error = leaderless_read_repair(a, c);
    if (!error)
        error = leaderless_get(a, c->partition, c->args[1], &local);
    if (error)
        leaderless_command_fail(a, c, store_error_message(error));
    else
        execute(a, c, slice_of(&local));
    fc_grow_reset(&local, 0);
}

/* Start the read phase. With a read quorum of 1, the local state is enough and no other replica is asked. */
static void read_value(leaderless *a, command *c)
{
    partition *p = c->partition;
    begin_phase(c, PHASE_READ);
    uint32_t me = bit_of(c, a->options.id);
    uint32_t others = 0;
    if (leaderless_quorum_of(p, false) > 1)
        others = reachable(a, p) & ~me;
    uint32_t i = (uint32_t)__builtin_ctz(me);
    fc_grow_init(&c->states[i], a->options.value_bytes);
    int error = others ? leaderless_get(a, p, c->args[1], &c->states[i]) : 0;
    if (error) {
        leaderless_command_fail(a, c, store_error_message(error));
        return;
    }
    c->horizons[i] = p->horizon.horizon;
    c->acked = me;
    c->nacked = ~(others | me) & (uint32_t)((1ull << p->replicas_count) - 1);
    for (i = 0; i < p->replicas_count; i++)
        if (others >> i & 1) {
            leaderless_message_begin(a, MSG_READ);
            leaderless_put_varint(a, c->id);
            leaderless_put_partition(a, p);
            leaderless_put_bytes(a, c->args[1]);
            leaderless_message_send(a, p->replicas[i]);
        }
    check_read_quorum(a, c);
}

/* --- start and timeout -------------------------------------------------------------------------------------------- */

static void begin(leaderless *a, command *c)
{
    if (c->partition->is_replica && c->partition->joined) {
        read_value(a, c);
    } else if (c->forwarded) {
        leaderless_command_reply(a, c, (fc_slice){NOT_HERE, sizeof NOT_HERE - 1});
        leaderless_command_end(a, c);
    } else {
        leaderless_forward(a, c);
    }
}

void leaderless_command_begin(leaderless *a, partition *p, const command_def *def, const fc_slice *args, uint32_t argc,
                              uint8_t protocol, bool forwarded, fc_leaderless_reply_fn on_reply, void *ctx)
{
    static const char FULL[] = "-BUSY Too many commands are in flight; try again\r\n";
    command *c = command_new(a, args, argc);
    if (!c) {
        a->stats.errors++;
        on_reply(ctx, (fc_slice){FULL, sizeof FULL - 1});
        return;
    }
    uint64_t start_ms = a->now_ms > a->ready_ms ? a->now_ms : a->ready_ms;
    c->until_ms = start_ms + a->options.timeout_ms;
    c->partition = p;
    c->def = def;
    c->protocol = protocol;
    c->forwarded = forwarded;
    c->on_reply = on_reply;
    c->ctx = ctx;
    if (a->now_ms >= a->ready_ms)
        begin(a, c);
    else if (!a->early)
        a->early = c;
}

static void on_timeout(leaderless *a, command *c)
{
    bool outcome_unknown = (c->def->flags & CMD_WRITE) && (c->phase == PHASE_FORWARDED || c->phase == PHASE_WRITE);
    if (!c->on_reply) {
        leaderless_command_end(a, c);
    } else if (outcome_unknown) {
        a->stats.unknown++;
        leaderless_command_fail(
            a, c, "UNKNOWN Timed out waiting for a write quorum; the write may or may not have been applied");
    } else {
        leaderless_command_fail(a, c,
                                "CLUSTERDOWN Timed out waiting for replicas to respond; the command was not executed");
    }
}

void leaderless_commands_tick(leaderless *a)
{
    while (a->early && a->now_ms >= a->ready_ms) {
        command *c = a->early;
        a->early = c->newer && c->newer->phase == PHASE_STARTUP ? c->newer : NULL;
        begin(a, c);
    }
    while (a->oldest && a->oldest->until_ms <= a->now_ms)
        on_timeout(a, a->oldest);
}

/* --- peer messages ------------------------------------------------------------------------------------------------ */

void leaderless_on_read(leaderless *a, uint64_t from, fc_slice text)
{
    uint64_t id = leaderless_get_varint(&text);
    partition *p = leaderless_get_partition(a, &text);
    fc_slice key = leaderless_get_bytes(&text);
    if (!p || !fully_consumed(&text))
        return;
    bool valid = p->is_replica && p->joined;
    fc_grow state;
    fc_grow_init(&state, a->options.value_bytes);
    if (valid && leaderless_get(a, p, key, &state))
        valid = false;
    leaderless_message_begin(a, MSG_READ_RESPONSE);
    leaderless_put_varint(a, id);
    leaderless_put_varint(a, valid);
    leaderless_put_varint(a, p->horizon.horizon);
    leaderless_put_bytes(a, slice_of(&state));
    leaderless_message_send(a, from);
    fc_grow_reset(&state, 0);
}

void leaderless_on_read_response(leaderless *a, uint64_t from, fc_slice text)
{
    command *c = leaderless_find_command(a, leaderless_get_varint(&text));
    uint64_t valid = leaderless_get_varint(&text);
    uint64_t horizon = leaderless_get_varint(&text);
    fc_slice state = leaderless_get_bytes(&text);
    if (!c || c->phase != PHASE_READ || !fully_consumed(&text))
        return;
    uint32_t bit = bit_of(c, from);
    bool has_responded = (c->acked | c->nacked) & bit;
    if (!bit || has_responded)
        return;
    if (!c->partition->is_replica) { /* The partition has moved, and its local data may already be dropped. */
        begin(a, c);
        return;
    }
    uint32_t i = (uint32_t)__builtin_ctz(bit);
    fc_grow_init(&c->states[i], a->options.value_bytes);
    if (valid && leaderless_validate_state(a, c->partition, state) && fc_grow_add(&c->states[i], state.p, state.n)) {
        c->horizons[i] = horizon;
        c->acked |= bit;
    } else {
        c->nacked |= bit;
    }
    check_read_quorum(a, c);
}

static void send_merge_ack(leaderless *a, const wait *w)
{
    leaderless_message_begin(a, MSG_MERGE_ACK);
    leaderless_put_varint(a, w->id);
    leaderless_message_send(a, w->node);
}

void leaderless_on_merge(leaderless *a, uint64_t from, fc_slice text)
{
    uint64_t id = leaderless_get_varint(&text);
    partition *p = leaderless_get_partition(a, &text);
    fc_slice key = leaderless_get_bytes(&text);
    fc_slice delta = leaderless_get_bytes(&text);
    if (!p || !fully_consumed(&text) || !p->is_replica || !leaderless_validate_state(a, p, delta))
        return;
    if (leaderless_merge(a, p, key, (fc_crdt_side){delta, 0}) < 0)
        return;
    if (id)
        leaderless_when_durable(a, (wait){.done = send_merge_ack, .node = from, .id = id});
}

void leaderless_on_merge_ack(leaderless *a, uint64_t from, fc_slice text)
{
    uint64_t id = leaderless_get_varint(&text);
    if (leaderless_ack_hint(a, from, id))
        return;
    command *c = leaderless_find_command(a, id);
    if (!c || c->phase != PHASE_WRITE)
        return;
    c->acked |= bit_of(c, from);
    check_write_quorum(a, c);
}
