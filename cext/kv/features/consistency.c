/* Read consistency and write durability levels (fc/kv/kvserver.h).
 *
 * A level set with the CONSISTENCY command overrides the prefix rules, which override the server's defaults. */
#include <stdlib.h>

#include "kv/commands/rows.h"
#include "kv/core/levels.h"
#include "kv/core/reply.h"
#include "once.h"

static const char *const READ_LEVELS[] = {"linearizable", "lease", "any"};
static const char *const WRITE_LEVELS[] = {"flushed", "quorum"};

static int8_t find_name(const char *const *names, size_t count, fc_slice name)
{
    for (size_t i = 0; i < count; i++)
        if (arg_is(name, names[i]))
            return (int8_t)i;
    return -1;
}

static const fc_kv_rule *find_rule(const fc_kv_settings *o, fc_slice key)
{
    for (uint32_t i = 0; i < o->rules_count; i++)
        if (fc_arg_starts_with(key, o->rules[i].prefix))
            return &o->rules[i];
    return NULL;
}

levels kvs_choose_levels(const client *c, fc_slice key)
{
    const fc_kv_settings *o = &c->s->settings;
    const fc_kv_rule *rule = FC_UNLIKELY(o->rules_count) && key.p ? find_rule(o, key) : NULL;
    return (levels){
        .read = (fc_kv_read)(c->readonly               ? FC_KV_ANY
                             : c->read >= 0            ? c->read
                             : rule && rule->read >= 0 ? rule->read
                                                       : (int)o->read),
        .write = (fc_kv_write)(c->write >= 0              ? c->write
                               : rule && rule->write >= 0 ? rule->write
                                                          : (int)o->write),
    };
}

levels kvs_strictest_levels(const client *c, levels l, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    uint32_t *at = malloc(argc * sizeof *at);
    if (!at)
        return (levels){FC_KV_LINEARIZABLE, FC_KV_FLUSHED};
    for (int i = 0, n = kvs_command_keys(command, args, argc, at, argc); i < n; i++) {
        levels one = kvs_levels_of(c, args[at[i]]);
        l = (levels){one.read < l.read ? one.read : l.read, one.write < l.write ? one.write : l.write};
    }
    free(at);
    return l;
}

/* --- CONSISTENCY -------------------------------------------------------------------------------------------------- */

static void put_levels(client *c)
{
    fc_resp_out *out = &c->s->out;
    levels l = kvs_levels_of(c, (fc_slice){NULL, 0});
    fc_resp_put_aggregate(out, FC_RESP_MAP, 2);
    put_text_field(out, "read", READ_LEVELS[l.read]);
    put_text_field(out, "write", l.write == FC_KV_MEMORY ? "memory" : WRITE_LEVELS[l.write]);
}

static void consistency(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    int8_t read = c->read, write = c->write;
    if (argc == 1) {
        put_levels(c);
        return;
    }
    for (uint32_t i = 1; i < argc; i += 2) {
        bool reads = arg_is(args[i], "read"), is_default = i + 1 < argc && arg_is(args[i + 1], "default");
        int8_t level = i + 1 == argc ? (int8_t)-1
                       : reads       ? find_name(READ_LEVELS, FC_ARRAY_LEN(READ_LEVELS), args[i + 1])
                                     : find_name(WRITE_LEVELS, FC_ARRAY_LEN(WRITE_LEVELS), args[i + 1]);
        if ((!reads && !arg_is(args[i], "write")) || (level < 0 && !is_default)) {
            PUT_ERROR(out, "ERR syntax error: expected CONSISTENCY [READ linearizable|lease|any|default] "
                           "[WRITE flushed|quorum|default]");
            return;
        }
        *(reads ? &read : &write) = level;
    }
    if (c->s->settings.write == FC_KV_MEMORY && write >= 0) {
        PUT_ERROR(out, "ERR cannot set a write consistency level, because this server has no write-ahead log (it is "
                       "configured with write: memory)");
        return;
    }
    c->read = read;
    c->write = write;
    PUT_OK(out);
}

static const fc_command consistency_subcommands[] = {
    {.name = "consistency|read", .syntax = "(LINEARIZABLE|LEASE|ANY|DEFAULT)"},
    {.name = "consistency|write", .syntax = "(FLUSHED|QUORUM|DEFAULT)"},
    {.name = "consistency|help", .syntax = ""},
    {0},
};

static const server_command commands[] = {
    {COMMAND("consistency", -1, "connection", "fastcore",
             "Gets or sets the connection's read consistency and write durability.", NOSCRIPT | ANY_STATE | FAST,
             CAT_CONNECTION),
     .run = consistency, .c.subcommands = consistency_subcommands},
    {.c = {0}},
};

feature kvs_consistency_feature = {
    .commands = commands,
};
