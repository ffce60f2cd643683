#include <string.h>

#include "database.h"
#include "kv/commands/commands.h"
#include "reply.h"

static bool is_nonzero_number(fc_slice text)
{
    int64_t number = 0;
    return arg_number(text, &number) && number != 0;
}

void kvs_select_database(const server *s, fc_slice number, uint8_t *db, fc_resp_out *out)
{
    if (is_sharded(s) && is_nonzero_number(number))
        PUT_ERROR(out, "ERR SELECT is not allowed in cluster mode");
    else if (ks_read_database(number, db, out))
        PUT_OK(out);
}

void kvs_predict_select(const server *s, const fc_command *command, const fc_slice *args, uint8_t *db)
{
    if (command->run || strcmp(command->name, "select"))
        return;
    fc_resp_out ignored = fc_resp_out_growing(1024, 2);
    kvs_select_database(s, args[1], db, &ignored);
    fc_resp_out_free(&ignored);
}

const char *kvs_find_database_error(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    if (is_wrapper(command)) {
        command = kvs_command_find(args[WRAPPED_AT]);
        args += WRAPPED_AT;
        argc -= WRAPPED_AT;
    }
    if (!is_sharded(s) || !(command->flags & FC_COMMAND_CROSS_DB))
        return NULL;
    if (!strcmp(command->name, "move"))
        return "ERR MOVE is not allowed in cluster mode";
    if (!strcmp(command->name, "swapdb"))
        return "ERR SWAPDB is not allowed in cluster mode";
    for (uint32_t i = 3; i + 1 < argc; i++)
        if (arg_is(args[i], "db") && is_nonzero_number(args[i + 1]))
            return "ERR Copying to another database is not allowed in cluster mode";
    return NULL;
}
