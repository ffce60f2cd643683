/* The table of all commands, and the replies that are derived from it: help, and unknown commands. */
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "dispatch.h"
#include "kv/features/once.h"
#include "kv/features/scripting/scripting.h"
#include "reply.h"
#include "spec.h"

/* --- command lookup ----------------------------------------------------------------------------------------------- */

static const server_command *const SERVER_COMMANDS[] = {
    kvs_connection_commands, kvs_transaction_commands, kvs_pubsub_commands,  kvs_introspection_commands,
    kvs_config_commands,     kvs_admin_commands,       kvs_slowlog_commands, kvs_cluster_commands,
    kvs_script_commands,     kvs_consistency_commands, kvs_acl_commands,     kvs_backup_commands,
    kvs_monitor_commands,    kvs_latency_commands,     kvs_save_commands,    kvs_unsupported_commands,
    kvs_database_commands,   kvs_sentinel_commands};

/* Commands that have keys but are not implemented by the keyspace. */
static const fc_command *const KEYED[] = {&kvs_eval_command,       &kvs_evalsha_command, &kvs_eval_ro_command,
                                          &kvs_evalsha_ro_command, &kvs_fcall_command,   &kvs_fcall_ro_command,
                                          &kvs_once_command};

/* Returns the server command called `name`, or NULL. A linear search suffices: there are about fifty of them, mostly
 * used during connection setup. */
static const fc_command *find_server_command(fc_slice name)
{
    for (size_t i = 0; i < FC_ARRAY_LEN(KEYED); i++)
        if (arg_is(name, KEYED[i]->name))
            return KEYED[i];
    for (size_t i = 0; i < FC_ARRAY_LEN(SERVER_COMMANDS); i++)
        for (const server_command *c = SERVER_COMMANDS[i]; c->c.name; c++)
            if (arg_is(name, c->c.name))
                return &c->c;
    return NULL;
}

const fc_command *kvs_command_find(fc_slice name)
{
    const fc_command *c = fc_command_find(name);
    return c ? c : find_server_command(name);
}

const server_command *kvs_find_keyless(const fc_command *c)
{
    for (const server_command *handler = kvs_keyless_commands; handler->c.name; handler++)
        if (c->run && !strcmp(handler->c.name, c->name))
            return handler;
    return NULL;
}

uint32_t kvs_list_commands(const fc_command **to, uint32_t capacity)
{
    uint32_t count;
    const fc_command *const *all = fc_commands(&count);
    uint32_t n = 0;
    for (uint32_t i = 0; i < count && n < capacity; i++)
        to[n++] = all[i];
    for (size_t i = 0; i < FC_ARRAY_LEN(SERVER_COMMANDS); i++)
        for (const server_command *c = SERVER_COMMANDS[i]; c->c.name && n < capacity; c++)
            to[n++] = &c->c;
    for (size_t i = 0; i < FC_ARRAY_LEN(KEYED) && n < capacity; i++)
        to[n++] = KEYED[i];
    return n;
}

/* --- replies ------------------------------------------------------------------------------------------------------ */

void kvs_reply_error(fc_resp_out *out, const char *format, ...)
{
    char text[512];
    va_list values;
    va_start(values, format);
    int n = vsnprintf(text, sizeof text, format, values);
    va_end(values);
    fc_resp_put_error(out, text, (size_t)n < sizeof text ? (size_t)n : sizeof text - 1);
}

void kvs_reply_text(fc_resp_out *out, const char *text) { fc_resp_put_blob(out, text, strlen(text)); }

bool kvs_has_invalid_subcommand(const fc_slice *args, uint32_t argc)
{
    const fc_command *spec = kvs_spec_of(args, argc);
    return spec ? is_subcommand(spec) && !has_arity(spec, argc) : kvs_spec_of(args, 1) != NULL;
}

void kvs_reply_subcommand_error(client *c, const fc_slice *args)
{
    const fc_command *command = kvs_spec_of(args, 1), *subcommand = kvs_find_subcommand(command, args[1]);
    int n = (int)(args[1].n < 128 ? args[1].n : 128);
    char upper[32] = {0};
    for (size_t i = 0; command->name[i] && i < sizeof upper - 1; i++)
        upper[i] = fc_ascii_upper(command->name[i]);
    if (subcommand && subcommand->syntax)
        kvs_reply_error(&c->s->out, "ERR wrong number of arguments for '%s' command", subcommand->name);
    else
        kvs_reply_error(&c->s->out, "ERR unknown subcommand '%.*s'. Try %s HELP.", n, args[1].p, upper);
}

static bool is_listed_in_help(const fc_command *row) { return row->syntax && !strstr(row->name, "|help"); }

static void put_help(fc_resp_out *out, const fc_command *subcommands)
{
    uint64_t count = 0;
    for (const fc_command *row = subcommands; row->name; row++)
        count += is_listed_in_help(row);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, count);
    for (const fc_command *row = subcommands; row->name; row++) {
        if (!is_listed_in_help(row))
            continue;
        char line[256];
        snprintf(line, sizeof line, "%s%s%s", strchr(row->name, '|') + 1, *row->syntax ? " " : "", row->syntax);
        for (char *p = line; *p && *p != ' '; p++)
            *p = fc_ascii_upper(*p);
        fc_resp_put_simple(out, line, strlen(line));
    }
}

/* As in Redis, the error quotes the command name and the first 128 bytes of the arguments. */
void kvs_reply_unknown(fc_resp_out *out, const fc_slice *args, uint32_t argc)
{
    char rest[160];
    size_t n = 0;
    for (uint32_t i = 1; i < argc && n < 128; i++)
        n += (size_t)snprintf(rest + n, sizeof rest - n, "'%.*s' ", (int)(args[i].n < 128 - n ? args[i].n : 128 - n),
                              args[i].p);
    rest[n] = 0;
    kvs_reply_error(out, "ERR unknown command '%.*s', with args beginning with: %s",
                    (int)(args[0].n < 128 ? args[0].n : 128), args[0].p, rest);
}

bool kvs_is_help(const server_command *handler, const fc_slice *args, uint32_t argc)
{
    return handler->c.subcommands && argc == 2 && arg_is(args[1], "help");
}

/* Subcommands without an arity are checked by their handler, and those without a syntax are not implemented. */
static bool rejects_subcommand(const fc_command *command, const fc_slice *args, uint32_t argc)
{
    if (!command->subcommands || !command->subcommands->arity || argc < 2)
        return false;
    const fc_command *row = kvs_find_subcommand(command, args[1]);
    return !row || (row->syntax && !has_arity(row, argc));
}

void kvs_run_handler(client *c, const server_command *handler, const fc_slice *args, uint32_t argc)
{
    bool is_help = kvs_is_help(handler, args, argc);
    if (!is_help && rejects_subcommand(&handler->c, args, argc))
        kvs_reply_subcommand_error(c, args);
    else if ((handler->flags & CMD_SHARDED_ONLY) && !is_sharded(c->s))
        PUT_ERROR(&c->s->out, "ERR This instance has cluster support disabled");
    else if (is_help)
        put_help(&c->s->out, handler->c.subcommands);
    else
        handler->run(c, args, argc);
}
