/* Verifies a backup's snapshot file, or converts it to commands for a restore. Only one block is held in memory at a
 * time, except for values that span several blocks. */
#include <errno.h>
#include <stdlib.h>

#include "fc/kv/kvserver.h"
#include "format.h"

struct fc_kv_snapshot {
    snapshot_reader reader;
    fc_keyspace *keyspace;
};

int fc_kv_snapshot_open(fc_disk *disk, const char *name, fc_kv_snapshot **out)
{
    fc_kv_snapshot *c = calloc(1, sizeof *c);
    if (!c)
        return -ENOMEM;
    int error = kvs_snapshot_reader_open(&c->reader, disk, name);
    if (error) {
        fc_kv_snapshot_close(c);
        return error;
    }
    /* No random hash seed is needed: this keyspace holds only a few hundred keys at a time, too few for hash
     * flooding. */
    c->keyspace = fc_keyspace_new(&(fc_keyspace_options){0});
    *out = c;
    return 0;
}

int fc_kv_snapshot_next(fc_kv_snapshot *c, fc_keyspace_command_fn command, void *owner)
{
    int more = kvs_snapshot_reader_next(&c->reader);
    size_t used;
    if (more != 1 || !command)
        return more;
    if (fc_keyspace_load(c->keyspace, c->reader.block.p, c->reader.block.len, &used) < 0)
        return -EILSEQ;
    fc_keyspace_export(c->keyspace, command, owner);
    return 1;
}

uint64_t fc_kv_snapshot_offset(const fc_kv_snapshot *c) { return c->reader.header.bytes; }

void fc_kv_snapshot_close(fc_kv_snapshot *c)
{
    kvs_snapshot_reader_close(&c->reader);
    fc_keyspace_free(c->keyspace);
    free(c);
}
