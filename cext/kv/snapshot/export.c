/* A copy that has left its node: looked at, or turned into commands for another store. One piece at a time is in
 * memory, and of a value that has parts all of them. */
#include <errno.h>
#include <stdlib.h>

#include "fc/kv/kvserver.h"
#include "format.h"

struct fc_kv_copy {
    copy_reader reader;
    fc_keyspace *keyspace;
};

int fc_kv_copy_open(fc_disk *disk, const char *name, fc_kv_copy **out)
{
    fc_kv_copy *c = calloc(1, sizeof *c);
    if (!c)
        return -ENOMEM;
    int error = copy_reader_open(&c->reader, disk, name);
    if (error) {
        fc_kv_copy_close(c);
        return error;
    }
    c->keyspace = fc_keyspace_new(&(fc_keyspace_options){0}); /* for some hundred keys at a time: no secret is needed */
    *out = c;
    return 0;
}

int fc_kv_copy_next(fc_kv_copy *c, fc_keyspace_command_fn command, void *owner)
{
    int more = copy_reader_next(&c->reader);
    size_t used;
    if (more != 1 || !command)
        return more;
    if (fc_keyspace_load(c->keyspace, c->reader.piece.p, c->reader.piece.len, &used) < 0)
        return -EILSEQ;
    fc_keyspace_unload(c->keyspace, command, owner);
    return 1;
}

uint64_t fc_kv_copy_at(const fc_kv_copy *c) { return c->reader.head.bytes; }

void fc_kv_copy_close(fc_kv_copy *c)
{
    copy_reader_close(&c->reader);
    fc_keyspace_free(c->keyspace);
    free(c);
}
