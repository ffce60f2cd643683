/* Forwards a command to a replica when this node cannot serve the key. The recipient never forwards it further: if it
 * cannot serve the key either, it rejects the command, and the original node tries the next replica. */
#include "internal.h"

static bool was_tried(const command *c, uint64_t id)
{
    for (uint32_t i = 0; i < c->tried_count; i++)
        if (c->tried[i] == id)
            return true;
    return false;
}

void leaderless_forward(leaderless *self, command *c)
{
    const partition *p = c->partition;
    c->phase = PHASE_FORWARDED;
    for (uint32_t i = 0; i < p->replicas_count && c->tried_count < FC_ARRAY_LEN(c->tried); i++) {
        uint64_t id = p->replicas[i];
        if (was_tried(c, id) || id == self->options.id || !leaderless_is_connected(self, id))
            continue;
        c->tried[c->tried_count++] = id;
        self->stats.forwarded++;
        leaderless_message_begin(self, MSG_FORWARD);
        leaderless_put_varint(self, c->id);
        leaderless_put_varint(self, c->protocol);
        for (uint32_t k = 0; k < c->argc; k++)
            leaderless_put_bytes(self, c->args[k]);
        leaderless_message_send(self, id);
        return;
    }
    /* A replica was reachable, whether it is this node or one that handed the command back, but it could not serve. */
    if (c->tried_count || p->is_replica)
        leaderless_command_fail(
            self, c,
            "CLUSTERDOWN No reachable replica of this key has synchronized yet, so the command was not "
            "executed; all nodes must be up and have the same `leaderless` setting");
    else
        leaderless_command_fail(self, c,
                                "CLUSTERDOWN No replica of this key is reachable; the command was not executed");
}

/* Origin of a forwarded command. */
typedef struct sender {
    leaderless *a;
    uint64_t node, id;
} sender;

static void send_reply(void *ctx, fc_slice reply)
{
    sender *origin = ctx;
    leaderless_message_begin(origin->a, MSG_FORWARD_REPLY);
    leaderless_put_varint(origin->a, origin->id);
    leaderless_put_bytes(origin->a, reply);
    leaderless_message_send(origin->a, origin->node);
    free(origin);
}

/* Decode a forwarded command's arguments into a new array. Returns NULL on malformed input or if out of memory. */
static fc_slice *take_args(fc_slice message, uint32_t *argc)
{
    /* The message has no count, so a first pass counts the arguments. */
    fc_slice rest = message;
    *argc = 0;
    while (rest.n > 0) {
        leaderless_get_bytes(&rest);
        *argc += 1;
    }
    if (*argc < 2 || !rest.p) /* A command needs a name and a key. rest.p is NULL if the message is truncated. */
        return NULL;
    fc_slice *args = malloc(*argc * sizeof *args);
    if (!args)
        return NULL;
    for (uint32_t i = 0; i < *argc; i++)
        args[i] = leaderless_get_bytes(&message);
    return args;
}

/* Run a command that another node has forwarded. send_reply returns the reply, and frees `origin`. */
void leaderless_on_forward(leaderless *self, uint64_t from, fc_slice message)
{
    uint64_t id = leaderless_get_varint(&message);
    uint64_t protocol = leaderless_get_varint(&message);
    uint32_t argc;
    fc_slice *args = take_args(message, &argc);
    if (!args)
        return;
    sender *origin = malloc(sizeof *origin);
    if (origin) {
        *origin = (sender){self, from, id};
        leaderless_dispatch(self, args, argc, protocol == 3 ? 3 : 2, /* forwarded */ true, send_reply, origin);
    }
    free(args);
}

/* Pass the reply to a forwarded command to its client, or try the next replica if this one could not serve the key. */
void leaderless_on_forward_reply(leaderless *self, uint64_t from, fc_slice message)
{
    command *c = leaderless_find_command(self, leaderless_get_varint(&message));
    fc_slice reply = leaderless_get_bytes(&message);
    if (!c || c->phase != PHASE_FORWARDED || !fully_consumed(&message))
        return;
    if (reply.n == sizeof NOT_HERE - 1 && memcmp(reply.p, NOT_HERE, reply.n) == 0) {
        leaderless_forward(self, c);
        return;
    }
    leaderless_command_reply(self, c, reply);
    leaderless_command_end(self, c);
}
