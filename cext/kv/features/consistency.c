/* CONSISTENCY: sets a connection's read consistency and write durability (fc/kv/kvserver.h). */
#include "kv/commands/rows.h"
#include "kv/core/levels.h"
#include "kv/core/reply.h"

static const char *const READ_LEVELS[] = {"linearizable", "lease", "any"};
static const char *const WRITE_LEVELS[] = {"flushed", "quorum"};

static int8_t find_name(const char *const *names, size_t count, fc_slice name)
{
    for (size_t i = 0; i < count; i++)
        if (arg_is(name, names[i]))
            return (int8_t)i;
    return -1;
}

static void put_levels(client *c)
{
    fc_resp_out *out = &c->s->out;
    levels l = kvs_levels_of(c, (fc_slice){NULL, 0}); /* Without a key, no rule for a key prefix applies. */
    fc_resp_put_aggregate(out, FC_RESP_MAP, 2);
    put_text_field(out, "read", READ_LEVELS[l.read]);
    put_text_field(out, "write", l.write == FC_KV_MEMORY ? "memory" : WRITE_LEVELS[l.write]);
}

/* Parses the level after READ or WRITE. DEFAULT gives -1. Returns false if the word is not a level. */
static bool parse_level(const char *const *names, size_t count, fc_slice word, int8_t *level)
{
    *level = find_name(names, count, word);
    return *level >= 0 || arg_is(word, "default");
}

/* Implements `CONSISTENCY [READ level] [WRITE level]`. Without arguments it reports the levels. The level -1 stands for
 * the default, and nothing changes unless all arguments are valid. */
static void consistency(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    int8_t read = c->read;
    int8_t write = c->write;
    if (argc == 1) {
        put_levels(c);
        return;
    }
    for (uint32_t i = 1; i < argc; i += 2) {
        bool has_level = i + 1 < argc;
        bool valid = false;
        if (has_level && arg_is(args[i], "read"))
            valid = parse_level(READ_LEVELS, FC_ARRAY_LEN(READ_LEVELS), args[i + 1], &read);
        else if (has_level && arg_is(args[i], "write"))
            valid = parse_level(WRITE_LEVELS, FC_ARRAY_LEN(WRITE_LEVELS), args[i + 1], &write);
        if (!valid) {
            PUT_ERROR(out, "ERR syntax error: expected CONSISTENCY [READ linearizable|lease|any|default] "
                           "[WRITE flushed|quorum|default]");
            return;
        }
    }
    bool has_write_level = write >= 0;
    if (c->s->settings.write == FC_KV_MEMORY && has_write_level) {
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
