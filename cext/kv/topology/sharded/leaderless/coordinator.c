/* Coordinates a single-key command on one of the key's replicas: quorum read, read repair, execution, quorum write.
 *
 * Writes also read first, because they depend on the current state. A deletion removes only observed updates, and a
 * register write needs a timestamp after the previous one, which may come from a node whose clock is ahead. */
#include <stdio.h>

#include "internal.h"

/* --- commands in flight ------------------------------------------------------------------------------------------- */

static command **slot_of(const leaderless *self, uint64_t id)
{
    return &self->commands[id % (2ull * self->options.commands_max)];
}

command *leaderless_find_command(leaderless *self, uint64_t id)
{
    command *c = *slot_of(self, id);
    return c && c->id == id ? c : NULL;
}

/* Return whether fewer than commands_max commands are in flight. At the limit, the oldest command is ended early if its
 * client already has the reply; replicas that have not acknowledged it get the write by hinted handoff. */
static bool has_capacity(leaderless *self)
{
    command *oldest = self->oldest;
    if (self->commands_count == self->options.commands_max && !oldest->on_reply && !oldest->replying)
        leaderless_command_end(self, oldest);
    return self->commands_count < self->options.commands_max;
}

/* Create a command with a copy of its arguments and an unused ID. Returns NULL at the limit or if out of memory. */
static command *command_new(leaderless *self, const fc_slice *args, uint32_t argc)
{
    size_t bytes = 0;
    for (uint32_t i = 0; i < argc; i++)
        bytes += args[i].n;
    if (!has_capacity(self))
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
    /* Skip the IDs whose slot is taken. The table is at most half full, so a free one soon follows. */
    do
        c->id = ++self->last_id;
    while (*slot_of(self, c->id));
    *slot_of(self, c->id) = c;
    c->older = self->newest;
    if (self->newest)
        self->newest->newer = c;
    else
        self->oldest = c;
    self->newest = c;
    self->commands_count++;
    return c;
}

/* Queue the write for each replica that has not acknowledged it (hinted handoff). */
static void hint_others(leaderless *self, const command *c)
{
    for (uint32_t i = 0; i < c->replicas_count; i++)
        if (!(c->acked >> i & 1) && c->replicas[i] != self->options.id)
            leaderless_add_hint(self, c->replicas[i], c->partition, c->args[1], slice_of(&c->delta));
}

/* Unlink and free a command. Replicas that have not acknowledged its write get that write later, as a hint. */
void leaderless_command_end(leaderless *self, command *c)
{
    if (c->phase == PHASE_WRITE)
        hint_others(self, c);
    *slot_of(self, c->id) = NULL;
    if (c->older)
        c->older->newer = c->newer;
    else
        self->oldest = c->newer;
    if (c->newer)
        c->newer->older = c->older;
    else
        self->newest = c->older;
    self->commands_count--;
    for (uint32_t i = 0; i < FC_QUORUM_REPLICAS; i++)
        fc_grow_reset(&c->states[i], 0);
    fc_grow_reset(&c->delta, 0);
    fc_resp_out_free(&c->reply);
    free(c);
}

/* --- replies ------------------------------------------------------------------------------------------------------ */

void leaderless_command_reply(leaderless *self, command *c, fc_slice reply)
{
    fc_leaderless_reply_fn on_reply = c->on_reply;
    c->on_reply = NULL; /* A command replies at most once. */
    if (reply.n && reply.p[0] == FC_RESP_ERROR)
        self->stats.errors++;
    /* The callback may submit another command, which must not end this one to make room (has_capacity). */
    c->replying = true;
    if (on_reply)
        on_reply(c->ctx, reply);
    c->replying = false;
}

void leaderless_command_fail(leaderless *self, command *c, const char *message)
{
    char text[512];
    int n = snprintf(text, sizeof text, "-%s\r\n", message);
    leaderless_command_reply(self, c, (fc_slice){text, (size_t)n});
    leaderless_command_end(self, c);
}

static void fail_no_quorum(leaderless *self, command *c, uint32_t responses, uint32_t needed)
{
    char message[160];
    snprintf(message, sizeof message,
             "CLUSTERDOWN Only %u of %u replicas of this key are reachable, but %u are required; nothing %s", responses,
             c->replicas_count, needed, c->def->flags & CMD_WRITE ? "was changed" : "was read");
    leaderless_command_fail(self, c, message);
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
static uint32_t reachable(const leaderless *self, const partition *p)
{
    uint32_t bits = 0;
    for (uint32_t i = 0; i < p->replicas_count; i++)
        bits |= (uint32_t)leaderless_is_connected(self, p->replicas[i]) << i;
    return bits;
}

static uint32_t count_bits(uint32_t bits) { return (uint32_t)__builtin_popcount(bits); }

static fc_quorum_status quorum_status(const command *c, bool writes)
{
    const fc_quorum *q = &c->partition->keyspace->settings->quorum;
    uint32_t n = c->replicas_count, needed = writes ? q->w : q->r;
    return fc_quorum_tally(n, needed < n ? needed : n, count_bits(c->acked), count_bits(c->nacked));
}

/* --- writing ------------------------------------------------------------------------------------------------------ */

void leaderless_send_merge(leaderless *self, uint64_t to, uint64_t id, const partition *p, fc_slice key, fc_slice state)
{
    leaderless_message_begin(self, MSG_MERGE);
    leaderless_put_varint(self, id);
    leaderless_put_partition(self, p);
    leaderless_put_bytes(self, key);
    leaderless_put_bytes(self, state);
    leaderless_message_send(self, to);
}

/* Reply to the client once a write quorum has acknowledged, and end the command once all replicas have responded. */
static void check_write_quorum(leaderless *self, command *c)
{
    fc_quorum_status status = quorum_status(c, /* writes */ true);
    if (status == FC_QUORUM_REACHED && c->on_reply)
        leaderless_command_reply(self, c, (fc_slice){c->reply.p, c->reply.n});
    /* If the write quorum was raised during the write and cannot be reached, the timeout replies to the client. */
    if (!c->on_reply && count_bits(c->acked | c->nacked) == c->replicas_count)
        leaderless_command_end(self, c);
}

/* Counts this node towards a command's write quorum, now that its own copy of the write is durable. */
static void on_durable(leaderless *self, const wait *w)
{
    command *c = leaderless_find_command(self, w->id);
    if (!c)
        return;
    c->acked |= bit_of(c, self->options.id);
    check_write_quorum(self, c);
}

/* Apply the command's delta locally, and send it to the connected replicas. The others count as having failed. */
static void write_value(leaderless *self, command *c)
{
    int error = leaderless_merge(self, c->partition, c->args[1], (fc_crdt_side){.state = slice_of(&c->delta)});
    if (error < 0) {
        leaderless_command_fail(self, c, store_error_message(error));
        return;
    }
    uint32_t connected = reachable(self, c->partition);
    begin_phase(c, PHASE_WRITE);
    c->acked = 0;
    uint32_t all_bits = (uint32_t)((1ull << c->replicas_count) - 1);
    c->nacked = all_bits & ~connected;
    for (uint32_t i = 0; i < c->replicas_count; i++)
        if ((connected >> i & 1) && c->replicas[i] != self->options.id)
            leaderless_send_merge(self, c->replicas[i], c->id, c->partition, c->args[1], slice_of(&c->delta));
    /* This node's own acknowledgement counts once its copy is durable. */
    leaderless_when_durable(self, (wait){.done = on_durable, .id = c->id});
}

/* --- execution ---------------------------------------------------------------------------------------------------- */

/* Run the command on the key's local state. If it produces a delta, its reply waits for the write quorum. */
static void execute(leaderless *self, command *c, fc_slice local)
{
    const fc_leaderless_space *space = c->partition->keyspace->settings;
    c->reply = fc_resp_out_growing(2ull * self->options.value_bytes, c->protocol);
    fc_grow_init(&c->delta, self->options.value_bytes);
    command_call call = {self, space, c->args, c->argc, local, &c->reply, &c->delta};
    c->def->run(&call);
    if (c->reply.failed) {
        leaderless_command_fail(self, c,
                                "OOM The reply is too large or the node is out of memory; nothing was changed");
    } else if (c->delta.len) {
        write_value(self, c);
    } else {
        leaderless_command_reply(self, c, (fc_slice){c->reply.p, c->reply.n});
        leaderless_command_end(self, c);
    }
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

/* Once a read quorum has responded, repair the stale replicas and execute the command on the merged state. A write
 * fails now, before it changes anything, if too few replicas are connected to acknowledge it. */
static void check_read_quorum(leaderless *self, command *c)
{
    uint32_t connected = count_bits(reachable(self, c->partition));
    uint32_t write_quorum = leaderless_quorum_of(c->partition, /* writes */ true);
    fc_quorum_status status = quorum_status(c, /* writes */ false);
    if (status == FC_QUORUM_WAIT)
        return;
    if (status == FC_QUORUM_FAILED) {
        fail_no_quorum(self, c, count_bits(c->acked), leaderless_quorum_of(c->partition, /* writes */ false));
        return;
    }
    if ((c->def->flags & CMD_WRITE) && connected < write_quorum) {
        fail_no_quorum(self, c, connected, write_quorum);
        return;
    }
    fc_grow local;
    fc_grow_init(&local, self->options.value_bytes);
    int error = leaderless_read_repair(self, c);
    if (!error)
        error = leaderless_get(self, c->partition, c->args[1], &local);
    if (error)
        leaderless_command_fail(self, c, store_error_message(error));
    else
        execute(self, c, slice_of(&local));
    fc_grow_reset(&local, 0);
}

/* Start the read phase. With a read quorum of 1, the local state is enough and no other replica is asked. */
static void read_value(leaderless *self, command *c)
{
    partition *p = c->partition;
    begin_phase(c, PHASE_READ);
    uint32_t own_bit = bit_of(c, self->options.id);
    uint32_t asked_bits = 0;
    if (leaderless_quorum_of(p, /* writes */ false) > 1)
        asked_bits = reachable(self, p) & ~own_bit;
    uint32_t own_index = (uint32_t)__builtin_ctz(own_bit);
    fc_grow_init(&c->states[own_index], self->options.value_bytes);
    /* The local state is needed here only to compare it with the responses of other replicas. */
    int error = asked_bits ? leaderless_get(self, p, c->args[1], &c->states[own_index]) : 0;
    if (error) {
        leaderless_command_fail(self, c, store_error_message(error));
        return;
    }
    c->horizons[own_index] = p->horizon.horizon;
    c->acked = own_bit;
    uint32_t all_bits = (uint32_t)((1ull << p->replicas_count) - 1);
    c->nacked = all_bits & ~(asked_bits | own_bit); /* Replicas that are not asked count as having failed. */
    for (uint32_t i = 0; i < p->replicas_count; i++)
        if (asked_bits >> i & 1) {
            leaderless_message_begin(self, MSG_READ);
            leaderless_put_varint(self, c->id);
            leaderless_put_partition(self, p);
            leaderless_put_bytes(self, c->args[1]);
            leaderless_message_send(self, p->replicas[i]);
        }
    check_read_quorum(self, c);
}

/* --- start and timeout -------------------------------------------------------------------------------------------- */

/* Coordinate the command here if this node is a synchronized replica of its key. Otherwise forward it to a replica or,
 * if it has been forwarded already, hand it back. */
static void begin(leaderless *self, command *c)
{
    if (c->partition->is_replica && c->partition->joined) {
        read_value(self, c);
    } else if (c->forwarded) {
        leaderless_command_reply(self, c, (fc_slice){NOT_HERE, sizeof NOT_HERE - 1});
        leaderless_command_end(self, c);
    } else {
        leaderless_forward(self, c);
    }
}

/* Start a single-key command, whose reply goes to `on_reply`. Just after startup it is held until `ready_ms`, and
 * leaderless_commands_tick starts it. */
void leaderless_command_begin(leaderless *self, partition *p, const command_def *def, const fc_slice *args,
                              uint32_t argc, uint8_t protocol, bool forwarded, fc_leaderless_reply_fn on_reply,
                              void *ctx)
{
    static const char FULL[] = "-BUSY Too many commands are in flight; try again\r\n";
    command *c = command_new(self, args, argc);
    if (!c) {
        self->stats.errors++;
        on_reply(ctx, (fc_slice){FULL, sizeof FULL - 1});
        return;
    }
    uint64_t start_ms = self->now_ms > self->ready_ms ? self->now_ms : self->ready_ms;
    c->until_ms = start_ms + self->options.timeout_ms;
    c->partition = p;
    c->def = def;
    c->protocol = protocol;
    c->forwarded = forwarded;
    c->on_reply = on_reply;
    c->ctx = ctx;
    if (self->now_ms >= self->ready_ms)
        begin(self, c);
    else if (!self->early) /* Later held commands follow the first one in the list of commands. */
        self->early = c;
}

/* End a command at its deadline. If its client still waits, tell it whether a write may have taken effect. */
static void on_timeout(leaderless *self, command *c)
{
    bool outcome_unknown = (c->def->flags & CMD_WRITE) && (c->phase == PHASE_FORWARDED || c->phase == PHASE_WRITE);
    if (!c->on_reply) {
        leaderless_command_end(self, c);
    } else if (outcome_unknown) {
        self->stats.unknown++;
        leaderless_command_fail(
            self, c, "UNKNOWN Timed out waiting for a write quorum; the write may or may not have been applied");
    } else {
        leaderless_command_fail(self, c,
                                "CLUSTERDOWN Timed out waiting for replicas to respond; the command was not executed");
    }
}

/* Start the commands that were held during startup, in their order, and end those that have timed out. */
void leaderless_commands_tick(leaderless *self)
{
    while (self->early && self->now_ms >= self->ready_ms) {
        command *c = self->early;
        /* The held commands are consecutive in the list, so the first one that is not held ends the loop. */
        self->early = c->newer && c->newer->phase == PHASE_STARTUP ? c->newer : NULL;
        begin(self, c);
    }
    while (self->oldest && self->oldest->until_ms <= self->now_ms)
        on_timeout(self, self->oldest);
}

/* --- peer messages ------------------------------------------------------------------------------------------------ */

/* Respond to a coordinator's read with the key's local state, or with a failure if this node is not a synchronized
 * replica or cannot read it. */
void leaderless_on_read(leaderless *self, uint64_t from, fc_slice message)
{
    uint64_t request_id = leaderless_get_varint(&message);
    partition *p = leaderless_get_partition(self, &message);
    fc_slice key = leaderless_get_bytes(&message);
    if (!p || !fully_consumed(&message))
        return;
    bool succeeded = p->is_replica && p->joined;
    fc_grow state;
    fc_grow_init(&state, self->options.value_bytes);
    if (succeeded && leaderless_get(self, p, key, &state) != 0)
        succeeded = false;
    leaderless_message_begin(self, MSG_READ_RESPONSE);
    leaderless_put_varint(self, request_id);
    leaderless_put_varint(self, succeeded);
    leaderless_put_varint(self, p->horizon.horizon);
    leaderless_put_bytes(self, slice_of(&state));
    leaderless_message_send(self, from);
    fc_grow_reset(&state, 0);
}

/* Record a replica's response to a command's read, and check whether it completes the read quorum. */
void leaderless_on_read_response(leaderless *self, uint64_t from, fc_slice message)
{
    command *c = leaderless_find_command(self, leaderless_get_varint(&message));
    uint64_t succeeded = leaderless_get_varint(&message);
    uint64_t horizon = leaderless_get_varint(&message);
    fc_slice state = leaderless_get_bytes(&message);
    if (!c || c->phase != PHASE_READ || !fully_consumed(&message))
        return;
    uint32_t replica_bit = bit_of(c, from);
    bool has_responded = (c->acked | c->nacked) & replica_bit;
    if (!replica_bit || has_responded)
        return;
    if (!c->partition->is_replica) { /* The partition has moved, and its local data may already be dropped. */
        begin(self, c);
        return;
    }
    uint32_t replica_index = (uint32_t)__builtin_ctz(replica_bit);
    fc_grow_init(&c->states[replica_index], self->options.value_bytes);
    if (succeeded && leaderless_validate_state(self, c->partition, state) &&
        fc_grow_add(&c->states[replica_index], state.p, state.n)) {
        c->horizons[replica_index] = horizon;
        c->acked |= replica_bit;
    } else {
        c->nacked |= replica_bit;
    }
    check_read_quorum(self, c);
}

static void send_merge_ack(leaderless *self, const wait *w)
{
    leaderless_message_begin(self, MSG_MERGE_ACK);
    leaderless_put_varint(self, w->id);
    leaderless_message_send(self, w->node);
}

/* Merge a delta from another node, and acknowledge it once it is durable. A request ID of 0 asks for no
 * acknowledgement. A failure gets no response, so the sender times out. */
void leaderless_on_merge(leaderless *self, uint64_t from, fc_slice message)
{
    uint64_t request_id = leaderless_get_varint(&message);
    partition *p = leaderless_get_partition(self, &message);
    fc_slice key = leaderless_get_bytes(&message);
    fc_slice delta = leaderless_get_bytes(&message);
    if (!p || !fully_consumed(&message) || !p->is_replica || !leaderless_validate_state(self, p, delta))
        return;
    if (leaderless_merge(self, p, key, (fc_crdt_side){.state = delta}) < 0)
        return;
    if (request_id)
        leaderless_when_durable(self, (wait){.done = send_merge_ack, .node = from, .id = request_id});
}

/* Handle a replica's acknowledgement, which is either for a hint or for the write of a command. */
void leaderless_on_merge_ack(leaderless *self, uint64_t from, fc_slice message)
{
    uint64_t request_id = leaderless_get_varint(&message);
    if (leaderless_ack_hint(self, from, request_id))
        return;
    command *c = leaderless_find_command(self, request_id);
    if (!c || c->phase != PHASE_WRITE)
        return;
    c->acked |= bit_of(c, from);
    check_write_quorum(self, c);
}
