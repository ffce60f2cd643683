/* A command for a key that this node has not, or not yet: one of those who have it carries it out. It is sent on once:
 * he who cannot do it says so. */
#include "internal.h"

void forward(available *a, command *c)
{
    const part *p = c->part;
    c->phase = FORWARDED;
    for (uint32_t i = 0; i < p->holders_count; i++) {
        if (c->tried >> i & 1 || p->holders[i] == a->options.id || !is_connected(a, p->holders[i]))
            continue;
        c->tried |= 1u << i;
        a->stats.forwarded++;
        message_begin(a, FORWARD);
        say_number(a, c->id);
        say_number(a, c->protocol);
        for (uint32_t k = 0; k < c->argc; k++)
            say_bytes(a, c->args[k]);
        message_send(a, p->holders[i]);
        return;
    }
    if (c->tried || p->holds)
        command_fail(a, c,
                     "CLUSTERDOWN No reachable replica of this key has synchronized yet, for which all nodes "
                     "must be up and have the same `available` setting: nothing was done");
    else
        command_fail(a, c, "CLUSTERDOWN No node that has this key can be reached: nothing was done");
    command_end(a, c);
}

/* Who has sent a command here. */
typedef struct sender {
    available *a;
    uint64_t node, id;
} sender;

static void send_reply(void *who, fc_slice reply)
{
    sender *s = who;
    message_begin(s->a, REPLY);
    say_number(s->a, s->id);
    say_bytes(s->a, reply);
    message_send(s->a, s->node);
    free(s);
}

/* The arguments; NULL: malformed, or no memory. */
static fc_slice *take_args(fc_slice text, uint32_t *argc)
{
    fc_slice rest = text;
    for (*argc = 0; rest.n; ++*argc)
        take_bytes(&rest);
    fc_slice *args = *argc > 1 && rest.p ? malloc(*argc * sizeof *args) : NULL;
    for (uint32_t i = 0; args && i < *argc; i++)
        args[i] = take_bytes(&text);
    return args;
}

void hear_forward(available *a, uint64_t from, fc_slice text)
{
    uint64_t id = take_number(&text), protocol = take_number(&text);
    uint32_t argc;
    fc_slice *args = take_args(text, &argc);
    sender *s = args ? malloc(sizeof *s) : NULL;
    if (s) {
        *s = (sender){a, from, id};
        command_one(a, args, argc, protocol == 3 ? 3 : 2, true, send_reply, s);
    }
    free(args);
}

void hear_reply(available *a, uint64_t from, fc_slice text)
{
    (void)from;
    command *c = command_of(a, take_number(&text));
    fc_slice reply = take_bytes(&text);
    if (!c || c->phase != FORWARDED || !is_whole(&text))
        return;
    if (reply.n == sizeof NOT_HERE - 1 && memcmp(reply.p, NOT_HERE, reply.n) == 0) {
        forward(a, c);
        return;
    }
    command_answer(a, c, reply);
    command_end(a, c);
}
