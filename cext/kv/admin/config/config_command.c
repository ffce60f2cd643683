/* CONFIG GET, SET, RESETSTAT and REWRITE. */
#include "acl_command.h"
#include "effective.h"
#include "fc/base/glob.h"
#include "kv/commands/rows.h"
#include "kv/core/reply.h"
#include "kv/core/routing.h"
#include "kv/core/statistics.h"
#include "kv/core/subcommands.h"
#include "kv/features/acl/acl.h"
#include "parameter.h"

/* Returns the spelling with which CONFIG GET reports `name`; p is NULL if no pattern matches. As in Redis, a name that
 * is requested without wildcards keeps the client's spelling. */
static fc_slice match(const char *name, const fc_slice *patterns, uint32_t count)
{
    for (uint32_t i = 0; name && i < count; i++) {
        fc_slice text = {name, strlen(name)};
        if (fc_glob(patterns[i], text, /* ignore_case */ true))
            return arg_is(patterns[i], name) ? patterns[i] : text;
    }
    return (fc_slice){NULL, 0};
}

static void put_parameter(server *s, uint32_t index, fc_slice name)
{
    char value[PARAMETER_TEXT_MAX];
    kvs_parameter_get(s, index, value);
    fc_resp_put_blob(&s->out, name.p, name.n);
    kvs_reply_text(&s->out, value);
}

/* Implements CONFIG GET. A parameter is listed twice if both its name and its alias match. */
static void get(server *s, const fc_slice *patterns, uint32_t pattern_count)
{
    fc_slice names[PARAMETERS_MAX];
    fc_slice aliases[PARAMETERS_MAX];
    uint32_t found = 0;
    for (uint32_t i = 0; kvs_parameter_at(i); i++) {
        names[i] = match(kvs_parameter_at(i)->name, patterns, pattern_count);
        aliases[i] = match(kvs_parameter_at(i)->alias, patterns, pattern_count);
        found += names[i].p != NULL;
        found += aliases[i].p != NULL;
    }
    fc_resp_put_aggregate(&s->out, FC_RESP_MAP, found);
    for (uint32_t i = 0; kvs_parameter_at(i); i++) {
        if (names[i].p)
            put_parameter(s, i, names[i]);
        if (aliases[i].p)
            put_parameter(s, i, aliases[i]);
    }
}

static bool reject_value(change *ch, fc_slice name, const char *reason)
{
    kvs_change_fail(ch, "ERR CONFIG SET failed (possibly related to argument '%.*s') - %s", (int)name.n, name.p,
                    reason);
    return false;
}

/* Returns whether CONFIG SET has pairs of arguments whose names are known and distinct. If not, sets the error of
 * `ch`. */
static bool check_names(const fc_slice *args, uint32_t argc, change *ch)
{
    if (argc % 2) {
        kvs_change_fail(ch, "ERR syntax error");
        return false;
    }
    for (uint32_t i = 2; i < argc; i += 2) {
        if (kvs_parameter_find(args[i]) < 0) {
            kvs_change_fail(ch, "ERR Unknown option or number of arguments for CONFIG SET - '%.*s'",
                            quoted_length(args[i]), args[i].p);
            return false;
        }
        for (uint32_t j = 2; j < i; j += 2)
            if (fc_slice_equal_nocase(args[i], args[j]))
                return reject_value(ch, args[i], "duplicate parameter");
    }
    return true;
}

/* Adds the step for requirepass, whose `value` is the rule that gives the default user its password. */
static void add_password(server *s, uint32_t index, const char *value, change *ch)
{
    char current[PARAMETER_TEXT_MAX];
    const char *rule = value[0] ? value : "nopass";
    const fc_slice rules[] = {{"resetpass", 9}, {rule, strlen(rule)}};
    kvs_parameter_get(s, index, current);
    /* A sharded cluster cannot change passwords, but accepts a request that repeats the current one. */
    if (logs_settings(s) || strcmp(value, current))
        kvs_acl_prepare_rules(s, DEFAULT_USER, rules, FC_ARRAY_LEN(rules), ch);
}

/* Validates CONFIG SET and adds its steps to `ch`, or sets the error of `ch`. */
static void add_steps(server *s, const fc_slice *args, uint32_t argc, change *ch)
{
    if (!check_names(args, argc, ch))
        return;
    for (uint32_t i = 2; i < argc && !ch->error[0]; i += 2) {
        char value[PARAMETER_TEXT_MAX];
        uint32_t index = (uint32_t)kvs_parameter_find(args[i]);
        const parameter *p = kvs_parameter_at(index);
        setting configured = kvs_config_configured(s, SETTING_PARAMETER, (fc_slice){p->name, strlen(p->name)});
        const char *name = arg_is(args[i], p->name) ? p->name : p->alias; /* An error uses the client's choice. */
        if (!kvs_parameter_parse(s, index, args[i + 1], value))
            reject_value(ch, (fc_slice){name, strlen(name)}, value);
        else if (p->is_password)
            add_password(s, index, value, ch);
        else if (!p->fixed) /* A fixed parameter has accepted only its current value, so it needs no step. */
            kvs_change_add(ch, STEP_SET, &configured, (fc_slice){value, strlen(value)});
    }
}

static bool is_get(const fc_slice *args) { return arg_is(args[1], "get"); }

/* Returns whether `ch` takes the place of the request: CONFIG SET has failed, or has steps that must be logged. */
static bool prepare(client *c, const fc_slice *args, uint32_t argc, change *ch)
{
    if (!arg_is(args[1], "set") || argc < 4)
        return false;
    add_steps(c->s, args, argc, ch);
    return ch->error[0] || (ch->steps.len && logs_settings(c->s));
}

/* Runs a CONFIG SET that is not logged. In a sharded cluster it affects only this node, as in Redis Cluster. */
static void set_locally(server *s, const fc_slice *args, uint32_t argc)
{
    char value[PARAMETER_TEXT_MAX];
    for (uint32_t i = 2; i < argc; i += 2) {
        uint32_t index = (uint32_t)kvs_parameter_find(args[i]);
        /* The request has been validated. Here a password can only repeat the current one, so it is skipped. */
        if (!kvs_parameter_at(index)->is_password && kvs_parameter_parse(s, index, args[i + 1], value))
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
        set_locally(s, args, argc);
    } else if (arg_is(args[1], "resetstat") && argc == 2) {
        kvs_reset_stats(s);
        PUT_OK(&s->out);
    } else if (arg_is(args[1], "rewrite") && argc == 2 && !logs_settings(s)) {
        PUT_ERROR(&s->out, "ERR In a sharded cluster, values from CONFIG SET last until the node restarts. To keep "
                           "them, edit the configuration file of each node");
    } else if (arg_is(args[1], "rewrite") && argc == 2) { /* CONFIG SET has already stored the values. */
        PUT_OK(&s->out);
    } else {
        kvs_reply_subcommand_error(c, args);
    }
}

static const fc_command config_subcommands[] = {
    {SUBCOMMAND("config|get", -3, "parameter...", ADMIN | NOSCRIPT | ANY_STATE, 0)},
    {SUBCOMMAND("config|help", 2, "", ANY_STATE, 0)},
    {SUBCOMMAND("config|resetstat", 2, "", ADMIN | NOSCRIPT | ANY_STATE, 0)},
    {SUBCOMMAND("config|rewrite", 2, "", ADMIN | NOSCRIPT | ANY_STATE, 0)},
    {SUBCOMMAND("config|set", -4, "(parameter value)...", ADMIN | NOSCRIPT | ANY_STATE, 0),
     .tips = REQUEST("all_nodes") RESPONSE("all_succeeded")},
    {0},
};

static const server_command commands[] = {
    {COMMAND("config", -2, "server", "2.0.0", "Gets or sets configuration parameters.", 0, 0), .run = config,
     .prepare = prepare, .flags = CMD_READS_STATE | CMD_BATCHABLE, .is_batchable = is_get,
     .c.subcommands = config_subcommands},
    {.c = {0}},
};

feature kvs_config_command_feature = {
    .commands = commands,
};
