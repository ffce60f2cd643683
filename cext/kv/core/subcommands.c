/* Runs server commands, with the replies that are derived from their tables of subcommands: help and errors. */
#include <stdio.h>
#include <string.h>

#include "reply.h"
#include "spec.h"
#include "subcommands.h"

bool kvs_has_invalid_subcommand(const fc_slice *args, uint32_t argc)
{
    const fc_command *spec = kvs_spec_of(args, argc);
    if (spec)
        return is_subcommand(spec) && !has_arity(spec, argc);
    /* The command or its subcommand is unknown. It is the subcommand if the command alone is found. */
    bool is_known_command = kvs_spec_of(args, 1) != NULL;
    return is_known_command;
}

void kvs_reply_subcommand_error(client *c, const fc_slice *args)
{
    const fc_command *command = kvs_spec_of(args, 1);
    const fc_command *subcommand = kvs_find_subcommand(command, args[1]);
    char upper[32] = {0};
    for (size_t i = 0; command->name[i] && i < sizeof upper - 1; i++)
        upper[i] = fc_ascii_upper(command->name[i]);
    if (subcommand && subcommand->syntax) /* Only implemented subcommands have a syntax. */
        kvs_reply_error(&c->s->out, "ERR wrong number of arguments for '%s' command", subcommand->name);
    else
        kvs_reply_error(&c->s->out, "ERR unknown subcommand '%.*s'. Try %s HELP.", quoted_length(args[1]), args[1].p,
                        upper);
}

static bool is_listed_in_help(const fc_command *row) { return row->syntax && !strstr(row->name, "|help"); }

/* Replies to HELP with a line for each implemented subcommand: its name in upper case, and its syntax. */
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
        const char *name = strchr(row->name, '|') + 1; /* A row's name has the form "command|subcommand". */
        snprintf(line, sizeof line, "%s%s%s", name, *row->syntax ? " " : "", row->syntax);
        for (char *p = line; *p && *p != ' '; p++)
            *p = fc_ascii_upper(*p);
        fc_resp_put_simple(out, line, strlen(line));
    }
}

bool kvs_is_help(const server_command *handler, const fc_slice *args, uint32_t argc)
{
    return handler->c.subcommands && argc == 2 && arg_is(args[1], "help");
}

/* Returns whether the request names an unknown subcommand, or has the wrong number of arguments for one. Subcommands
 * without an arity are checked by their handler, and those without a syntax are not implemented. */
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
    const char *refusal = handler->refusal ? handler->refusal(c->s) : NULL;
    if (!is_help && rejects_subcommand(&handler->c, args, argc))
        kvs_reply_subcommand_error(c, args);
    else if (refusal)
        fc_resp_put_error(&c->s->out, refusal, strlen(refusal));
    else if (is_help)
        put_help(&c->s->out, handler->c.subcommands);
    else
        handler->run(c, args, argc);
}
