/* CONFIG GET, SET, RESETSTAT and REWRITE. */
#include "fc/base/glob.h"
#include "kv/server/dispatch.h"
#include "kv/server/reply.h"
#include "parameter.h"

/* Returns the spelling with which CONFIG GET reports `name`; p is NULL if no pattern matches. As in Redis, a name that
 * is requested without wildcards keeps the client's spelling. */
static fc_slice match(const char *name, const fc_slice *patterns, uint32_t count)
{
    for (uint32_t i = 0; name && i < count; i++) {
        fc_slice text = {name, strlen(name)};
        if (fc_glob(patterns[i], text, true))
            return arg_is(patterns[i], name) ? patterns[i] : text;
    }
    return (fc_slice){NULL, 0};
}

static void get(server *s, const fc_slice *patterns, uint32_t count)
{
    fc_slice names[2 * PARAMETERS_MAX];
    uint32_t end = 0, found = 0;
    for (const parameter *p; (p = kvs_parameter_at(end / 2)); end++) {
        names[end] = match(end % 2 ? p->alias : p->name, patterns, count);
        found += names[end].p != NULL;
    }
    fc_resp_put_aggregate(&s->out, FC_RESP_MAP, found);
    for (uint32_t i = 0; i < end; i++) {
        char value[PARAMETER_TEXT_MAX];
        if (!names[i].p)
            continue;
        kvs_parameter_get(s, i / 2, value);
        fc_resp_put_blob(&s->out, names[i].p, names[i].n);
        kvs_reply_text(&s->out, value);
    }
}

static bool reject_value(server *s, uint32_t index, fc_slice name, const char *reason)
{
    const parameter *p = kvs_parameter_at(index);
    kvs_reply_error(&s->out, "ERR CONFIG SET failed (possibly related to argument '%s') - %s",
                    arg_is(name, p->name) ? p->name : p->alias, reason);
    return false;
}

/* Validates the names and values of CONFIG SET. Returns false after replying with an error. */
static bool validate(server *s, const fc_slice *args, uint32_t argc)
{
    char value[PARAMETER_TEXT_MAX];
    if (argc % 2) {
        PUT_ERROR(&s->out, "ERR syntax error");
        return false;
    }
    for (uint32_t i = 2; i < argc; i += 2) {
        int index = kvs_parameter_find(args[i]);
        if (index < 0) {
            kvs_reply_error(&s->out, "ERR Unknown option or number of arguments for CONFIG SET - '%.*s'",
                            (int)(args[i].n < 128 ? args[i].n : 128), args[i].p);
            return false;
        }
        for (uint32_t j = 2; j < i; j += 2)
            if (fc_slice_equal_nocase(args[i], args[j]))
                return reject_value(s, (uint32_t)index, args[i], "duplicate parameter");
    }
    for (uint32_t i = 2; i < argc; i += 2) {
        uint32_t index = (uint32_t)kvs_parameter_find(args[i]);
        if (!kvs_parameter_parse(s, index, args[i + 1], value))
            return reject_value(s, index, args[i], value);
    }
    return true;
}

static void set(server *s, const fc_slice *args, uint32_t argc)
{
    char value[PARAMETER_TEXT_MAX];
    if (!validate(s, args, argc))
        return;
    for (uint32_t i = 2; i < argc; i += 2) {
        uint32_t index = (uint32_t)kvs_parameter_find(args[i]);
        if (kvs_parameter_parse(s, index, args[i + 1], value))
            kvs_parameter_set(s, index, value);
    }
    PUT_OK(&s->out);
}

static void config(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    if (arg_is(args[1], "get") && argc > 2) {
        get(s, args + 2, argc - 2);
    } else if (arg_is(args[1], "set") && argc > 3) {
        set(s, args, argc);
    } else if (arg_is(args[1], "resetstat") && argc == 2) {
        kvs_reset_stats(s);
        PUT_OK(&s->out);
    } else if (arg_is(args[1], "rewrite") && argc == 2) {
        PUT_ERROR(&s->out, "ERR The server is running without a config file");
    } else {
        kvs_reply_subcommand_error(c, args);
    }
}

const server_command kvs_config_commands[] = {
    {COMMAND("config", -2, "server", "2.0.0", "Gets or sets configuration parameters."), .run = config,
     .subcommands = "GET parameter...\nSET (parameter value)...\nRESETSTAT\nREWRITE"},
    {.c = {0}},
};
