/* The table of all commands, and what can be told from a request alone. */
#include <stdlib.h>
#include <string.h>

#include "command_table.h"
#include "reply.h"

/* --- command lookup ----------------------------------------------------------------------------------------------- */

/* The commands of the features, in the order of their lookup. Constant after kvs_index_commands. */
static const fc_command *keyed_commands[SPECS_MAX];
static const fc_command *server_commands[SPECS_MAX];
static const server_command *keyless_commands[SPECS_MAX];

void kvs_index_commands(void)
{
    size_t count = 0;
    FOR_HOOKS (f, kvs_features, keyed_commands)
        for (const fc_command *const *row = (*f)->keyed_commands; *row; row++)
            keyed_commands[count++] = *row;
    count = 0;
    FOR_HOOKS (f, kvs_features, commands)
        for (const server_command *row = (*f)->commands; row->c.name; row++)
            server_commands[count++] = &row->c;
    count = 0;
    FOR_HOOKS (f, kvs_features, keyless_commands)
        for (const server_command *row = (*f)->keyless_commands; row->c.name; row++)
            keyless_commands[count++] = row;
}

/* A linear search suffices: the features have about fifty commands, most of them used only to set up a connection. */
static const fc_command *find_in(const fc_command *const *list, fc_slice name)
{
    while (*list && !arg_is(name, (*list)->name))
        list++;
    return *list;
}

const fc_command *kvs_command_find(fc_slice name)
{
    const fc_command *found = fc_command_find(name);
    if (!found)
        found = find_in(keyed_commands, name);
    if (!found)
        found = find_in(server_commands, name);
    return found;
}

const server_command *kvs_find_keyless(const fc_command *c)
{
    for (const server_command *const *row = keyless_commands; *row; row++)
        if (c->run && !strcmp((*row)->c.name, c->name))
            return *row;
    return NULL;
}

uint32_t kvs_list_commands(const fc_command **to, uint32_t capacity)
{
    uint32_t keyspace_count;
    const fc_command *const *keyspace_commands = fc_commands(&keyspace_count);
    uint32_t count = 0;
    for (uint32_t i = 0; i < keyspace_count && count < capacity; i++)
        to[count++] = keyspace_commands[i];
    for (size_t i = 0; server_commands[i] && count < capacity; i++)
        to[count++] = server_commands[i];
    for (size_t i = 0; keyed_commands[i] && count < capacity; i++)
        to[count++] = keyed_commands[i];
    return count;
}

/* Stores the positions of a command's keys in `at`, and returns their number. For a wrapper (ONCE), they are the keys
 * of the wrapped command. */
int kvs_command_keys(const fc_command *c, const fc_slice *args, uint32_t argc, uint32_t *at, uint32_t capacity)
{
    if (FC_LIKELY(!is_wrapper(c)))
        return fc_command_keys(c, args, argc, at, capacity);
    const fc_command *inner = kvs_command_find(args[WRAPPED_AT]);
    if (!inner || !inner->run) /* An unknown command or a server command has no keys. */
        return 0;
    int count = fc_command_keys(inner, args + WRAPPED_AT, argc - WRAPPED_AT, at, capacity);
    for (int i = 0; i < count; i++)
        at[i] += WRAPPED_AT;
    return count;
}

int kvs_wrapper_placeholder(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    abort();
}

/* --- requests ----------------------------------------------------------------------------------------------------- */

/* All arguments of AUTH and MIGRATE count as secret, as do those of ACL SETUSER and ACL DRYRUN. */
bool kvs_is_secret(const fc_slice *args, uint32_t i)
{
    if (arg_is(args[0], "auth") || arg_is(args[0], "migrate"))
        return i > 0;
    if (arg_is(args[0], "hello")) {
        bool is_username = i > 2 && arg_is(args[i - 1], "auth");
        bool is_password = i > 3 && arg_is(args[i - 2], "auth");
        return is_username || is_password;
    }
    /* In CONFIG SET, a value follows the name of its parameter. */
    if (arg_is(args[0], "config"))
        return i > 2 && (arg_is(args[i - 1], "requirepass") || arg_is(args[i - 1], "masterauth") ||
                         fc_slice_starts_with_nocase(args[i - 1], "tls-"));
    return arg_is(args[0], "acl") && i > 1 && (arg_is(args[1], "setuser") || arg_is(args[1], "dryrun"));
}

bool kvs_may_block(const fc_command *command, const fc_slice *args, uint32_t argc)
{
    if (!reads_streams(command))
        return command->flags & FC_COMMAND_BLOCKS;
    /* XREAD and XREADGROUP block only with the option BLOCK. */
    fc_stream_read read;
    const char *error = fc_stream_read_parse(args, argc, &read);
    return !error && read.blocks;
}

bool kvs_is_blocking_pop(const fc_command *command, const fc_slice *args, uint32_t argc)
{
    return is_blocking_write(command) && kvs_may_block(command, args, argc);
}

bool kvs_request_is_blocking_pop(server *s, const batch *b, const item *request)
{
    uint32_t argc;
    bool is_single_command = request->kind == ITEM_COMMAND || request->kind == ITEM_RETRY;
    if (!is_single_command || !is_blocking_write(request->command))
        return false;
    const fc_slice *args = kvs_batch_args(s, b, request, &argc);
    return !args || kvs_may_block(request->command, args, argc); /* Without its arguments, assume that it blocks. */
}

/* Returns whether the command must wait while a script is running. Only those that manage the connection, or that
 * inspect or stop the script or the server, need not. */
bool kvs_script_blocks(const fc_command *command, const fc_slice *args, uint32_t argc)
{
    static const char *const ALLOWED[] = {"auth", "hello", "quit", "reset", "client", "multi", "discard", "shutdown"};
    for (size_t i = 0; i < FC_ARRAY_LEN(ALLOWED); i++)
        if (!strcmp(command->name, ALLOWED[i]))
            return false;
    if (argc == 2 && !strcmp(command->name, "function"))
        return !arg_is(args[1], "kill") && !arg_is(args[1], "stats");
    bool is_script_kill = argc == 2 && !strcmp(command->name, "script") && arg_is(args[1], "kill");
    return !is_script_kill;
}
