/* Command lookup and dispatch for leaderless keys, and the commands that all CRDT kinds support. */
#include <stdio.h>

#include "internal.h"

static const command_def *const COMMAND_TABLES[] = {leaderless_key_commands, leaderless_register_commands,
                                                    leaderless_siblings_commands, leaderless_set_commands,
                                                    leaderless_counter_commands};

static const char *const KINDS[] = {
    [FC_CRDT_REGISTER] = "registers",
    [FC_CRDT_SIBLINGS] = "siblings",
    [FC_CRDT_SET] = "sets",
    [FC_CRDT_COUNTER] = "counters",
};

/* --- changes ------------------------------------------------------------------------------------------------------ */

fc_stamp leaderless_next_stamp(command_call *call, uint32_t count)
{
    return (fc_stamp){fc_hlc_next(&call->a->clock, call->a->wall_ms, count), call->a->actor};
}

bool leaderless_reply_if_error(command_call *call, int error)
{
    if (error == FC_CRDT_ERANGE)
        PUT_ERROR(call->out, "ERR increment or decrement would overflow");
    else if (error == FC_CRDT_EFULL)
        PUT_ERROR(call->out,
                  "CONFLICT The key has reached its sibling limit; read it with SIBLINGS, then resolve it with "
                  "SET key value SEEN context");
    else if (error == FC_CRDT_EFORMAT || error == FC_CRDT_EFUTURE)
        PUT_ERROR(call->out, "ERR invalid causal context: it must be the first element of a SIBLINGS reply");
    else if (error)
        PUT_ERROR(call->out, "OOM The value exceeds the size limit or the node is out of memory; nothing was changed");
    return error;
}

/* --- generic commands --------------------------------------------------------------------------------------------- */

static bool exists(const command_call *call) { return fc_crdt_exists(call->local, call->a->wall_ms); }

static void run_exists(command_call *call) { fc_resp_put_integer(call->out, exists(call)); }

static void run_del(command_call *call)
{
    if (!exists(call)) {
        fc_resp_put_integer(call->out, 0);
        return;
    }
    int error = fc_crdt_delete(call->local, call->space->kind, leaderless_next_stamp(call, /* count */ 1), call->delta);
    if (!leaderless_reply_if_error(call, error))
        fc_resp_put_integer(call->out, 1);
}

static void run_type(command_call *call)
{
    const char *type = "none";
    if (exists(call))
        type = call->space->kind == FC_CRDT_SET ? "set" : "string";
    fc_resp_put_simple(call->out, type, strlen(type));
}

/* Return the key's TTL in milliseconds, -1 if it has none, or -2 if it does not exist. Of the CRDT types, only
 * last-writer-wins registers can have a TTL. */
static int64_t ttl_ms(const command_call *call)
{
    fc_slice value;
    uint64_t until_ms = 0;
    if (!exists(call))
        return -2;
    if (call->space->kind == FC_CRDT_REGISTER)
        fc_register_read(call->local, call->a->wall_ms, &value, &until_ms);
    return until_ms ? (int64_t)(until_ms - call->a->wall_ms) : -1;
}

static void run_ttl(command_call *call)
{
    int64_t left = ttl_ms(call);
    fc_resp_put_integer(call->out, left < 0 ? left : (left + 500) / 1000);
}

static void run_pttl(command_call *call) { fc_resp_put_integer(call->out, ttl_ms(call)); }

const command_def leaderless_key_commands[] = {
    {"DEL", ALL_KINDS, CMD_WRITE | CMD_SUM, -2, run_del},
    {"UNLINK", ALL_KINDS, CMD_WRITE | CMD_SUM, -2, run_del},
    {"EXISTS", ALL_KINDS, CMD_SUM, -2, run_exists},
    {"TYPE", ALL_KINDS, 0, 2, run_type},
    {"TTL", ALL_KINDS, 0, 2, run_ttl},
    {"PTTL", ALL_KINDS, 0, 2, run_pttl},
    {"MGET", REGISTER | SIBLINGS | COUNTER, CMD_GATHER, -2, NULL},
    {0},
};

/* --- dispatch ----------------------------------------------------------------------------------------------------- */

static bool supports(const command_def *def, fc_crdt_kind kind) { return def->kinds & (1u << kind); }

static bool accepts_argc(const command_def *def, uint32_t argc)
{
    if (def->arity < 0)
        return argc >= (uint32_t)-def->arity;
    return argc == (uint32_t)def->arity;
}

static bool needs_splitting(const command_def *def, uint32_t argc)
{
    return (def->flags & CMD_GATHER) || ((def->flags & CMD_SUM) && argc > 2);
}

static const command_def *find(fc_slice name, fc_crdt_kind kind)
{
    for (size_t i = 0; i < FC_ARRAY_LEN(COMMAND_TABLES); i++)
        for (const command_def *def = COMMAND_TABLES[i]; def->name; def++)
            if (supports(def, kind) && fc_arg_is(name, def->name))
                return def;
    return NULL;
}

/* Reply that the keyspace's CRDT type lacks the command `name`, and list the commands that it has. */
static void reply_unsupported(const fc_leaderless_space *keyspace, fc_slice name, fc_leaderless_reply_fn on_reply,
                              void *ctx)
{
    char text[1024];
    int length =
        snprintf(text, sizeof text,
                 "-ERR keys with prefix '%s' are %s and do not support '%.*s'; supported commands:", keyspace->prefix,
                 KINDS[keyspace->kind], (int)(name.n < 64 ? name.n : 64), name.p);
    for (size_t i = 0; i < FC_ARRAY_LEN(COMMAND_TABLES); i++)
        for (const command_def *def = COMMAND_TABLES[i]; def->name; def++)
            if (supports(def, keyspace->kind))
                length += snprintf(text + length, sizeof text - (size_t)length, " %s", def->name);
    for (int i = 0; i < length; i++) /* The command name is client input and must not inject line breaks. */
        if (text[i] == '\r' || text[i] == '\n')
            text[i] = ' ';
    length += snprintf(text + length, sizeof text - (size_t)length, "\r\n");
    on_reply(ctx, (fc_slice){text, (size_t)length});
}

static void reply_wrong_arity(const command_def *def, fc_leaderless_reply_fn on_reply, void *ctx)
{
    char text[128];
    int length = snprintf(text, sizeof text, "-ERR wrong number of arguments for '%s' command\r\n", def->name);
    on_reply(ctx, (fc_slice){text, (size_t)length});
}

static space *find_space(const leaderless *self, fc_slice key)
{
    for (uint32_t i = 0; i < self->options.spaces_count; i++)
        if (fc_arg_starts_with(key, self->options.spaces[i].prefix))
            return &self->spaces[i];
    return NULL;
}

const fc_leaderless_space *fc_leaderless_space_of(const fc_leaderless *self, fc_slice key)
{
    const space *s = find_space(self, key);
    return s ? s->settings : NULL;
}

/* Check a command on leaderless keys and start it, or reply with an error. Unless `single_key` is set, a command on
 * several keys is split into one per key. `forwarded` means that another node has sent it. */
static void run(leaderless *self, const fc_slice *args, uint32_t argc, uint8_t protocol, bool single_key,
                bool forwarded, fc_leaderless_reply_fn on_reply, void *ctx)
{
    static const char NO_SPACE[] = "-CROSSSLOT A command must not mix leaderless keys with other keys\r\n";
    space *keyspace = argc > 1 ? find_space(self, args[1]) : NULL;
    const command_def *def = keyspace ? find(args[0], keyspace->settings->kind) : NULL;
    if (forwarded && (!keyspace || keyspace->refused)) /* The sender then tries another replica. */
        on_reply(ctx, (fc_slice){NOT_HERE, sizeof NOT_HERE - 1});
    else if (!keyspace)
        on_reply(ctx, (fc_slice){NO_SPACE, sizeof NO_SPACE - 1});
    else if (!def)
        reply_unsupported(keyspace->settings, args[0], on_reply, ctx);
    else if (!accepts_argc(def, argc))
        reply_wrong_arity(def, on_reply, ctx);
    else if (!single_key && needs_splitting(def, argc))
        leaderless_multi_key_begin(self, def, args, argc, protocol, on_reply, ctx);
    else if (def->run)
        leaderless_command_begin(self, leaderless_partition_of(keyspace, args[1]), def, args, argc, protocol, forwarded,
                                 on_reply, ctx);
    else /* MGET has no single-key form. */
        reply_wrong_arity(def, on_reply, ctx);
}

void leaderless_dispatch(leaderless *self, const fc_slice *args, uint32_t argc, uint8_t protocol, bool forwarded,
                         fc_leaderless_reply_fn on_reply, void *ctx)
{
    run(self, args, argc, protocol, /* single_key */ true, forwarded, on_reply, ctx);
}

void fc_leaderless_command(fc_leaderless *self, const fc_slice *args, uint32_t argc, uint8_t protocol,
                           fc_leaderless_reply_fn on_reply, void *ctx)
{
    self->stats.commands++;
    run(self, args, argc, protocol, /* single_key */ false, /* forwarded */ false, on_reply, ctx);
}
