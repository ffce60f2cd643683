#include <string.h>

#include "database.h"
#include "kv/commands/commands.h"
#include "reply.h"

void kvs_select_database(const server *s, fc_slice number, uint8_t *db, fc_resp_out *out)
{
    const char *error = s->topology->select_error ? s->topology->select_error(number) : NULL;
    if (error)
        fc_resp_put_error(out, error, strlen(error));
    else if (ks_read_database(number, db, out))
        PUT_OK(out);
}

/* If `command` is a SELECT that will succeed, stores its database in *db. No reply is sent. */
void kvs_predict_select(const server *s, const fc_command *command, const fc_slice *args, uint8_t *db)
{
    if (command->run || strcmp(command->name, "select"))
        return;
    fc_resp_out ignored = fc_resp_out_growing(1024, 2);
    kvs_select_database(s, args[1], db, &ignored);
    fc_resp_out_free(&ignored);
}
