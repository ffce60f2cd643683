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

void kvs_predict_select(const server *s, const fc_command *command, const fc_slice *args, uint8_t *db)
{
    bool is_select = !command->run && !strcmp(command->name, "select"); /* Only keyspace commands have `run`. */
    if (!is_select)
        return;
    fc_resp_out ignored = fc_resp_out_growing(/* max */ 1024, /* protocol */ 2);
    kvs_select_database(s, args[1], db, &ignored);
    fc_resp_out_free(&ignored);
}
