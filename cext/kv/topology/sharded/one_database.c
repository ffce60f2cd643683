/* As in Redis Cluster, a sharded cluster has only database 0. */
#include <string.h>

#include "kv/core/reply.h"
#include "one_database.h"

static bool is_nonzero_number(fc_slice text)
{
    int64_t number = 0;
    return arg_number(text, &number) && number != 0;
}

const char *kvs_find_select_error(fc_slice number)
{
    return is_nonzero_number(number) ? "ERR SELECT is not allowed in cluster mode" : NULL;
}

const char *kvs_find_database_error(const fc_command *command, const fc_slice *args, uint32_t argc)
{
    if (is_wrapper(command)) {
        command = kvs_command_find(args[WRAPPED_AT]);
        args += WRAPPED_AT;
        argc -= WRAPPED_AT;
    }
    if (!(command->flags & FC_COMMAND_CROSS_DB))
        return NULL;
    if (!strcmp(command->name, "move"))
        return "ERR MOVE is not allowed in cluster mode";
    if (!strcmp(command->name, "swapdb"))
        return "ERR SWAPDB is not allowed in cluster mode";
    /* The command is COPY, whose options follow its two keys. */
    for (uint32_t i = 3; i + 1 < argc; i++)
        if (arg_is(args[i], "db") && is_nonzero_number(args[i + 1]))
            return "ERR Copying to another database is not allowed in cluster mode";
    return NULL;
}
