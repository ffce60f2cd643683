/* Verifies a backup's snapshot file, or converts it to DUMP payloads for a restore. Only one block is held in memory at
 * a time, except for values that span several blocks. */
#include <errno.h>
#include <stdlib.h>

#include "fc/base/event.h"
#include "fc/kv/kvserver.h"
#include "format.h"
#include "kv/keyspace/entry.h"
#include "kv/rdb/value.h"

struct fc_kv_snapshot {
    snapshot_reader reader;
    fc_keyspace *keyspace;
};

int fc_kv_snapshot_open(fc_disk *disk, const char *name, fc_kv_snapshot **out)
{
    fc_kv_snapshot *snapshot = calloc(1, sizeof *snapshot);
    if (!snapshot)
        return -ENOMEM;
    int error = kvs_snapshot_reader_open(&snapshot->reader, disk, name);
    if (error) {
        fc_kv_snapshot_close(snapshot);
        return error;
    }
    /* No random hash seed is needed: this keyspace holds only a few hundred keys at a time, too few for hash
     * flooding. */
    snapshot->keyspace = fc_keyspace_new(&(fc_keyspace_options){0});
    *out = snapshot;
    return 0;
}

/* Passes a key to `each` as a DUMP payload. A key of the system database is passed as its plain string instead. */
static void export_key(fc_keyspace *k, uint8_t db, entry *e, fc_kv_key_fn each, void *owner)
{
    rdb_writer w = rdb_writer_of(SIZE_MAX);
    ks_expand(k, e);
    rdb_value v = rdb_value_of(e);
    if (db != FC_SYSTEM_DB)
        rdb_write_payload(&w, &v);
    if (w.failed)
        fc_out_of_memory(w.out.len);
    fc_slice data = db == FC_SYSTEM_DB ? v.string : (fc_slice){w.out.p, w.out.len};
    each(owner, db, entry_key(e), entry_expires(e), data);
    fc_grow_reset(&w.out, 0);
}

/* Passes on all keys, and empties the keyspace. */
static void export_keys(fc_keyspace *k, fc_kv_key_fn each, void *owner)
{
    FOR_DATABASES (k, db) {
        uint64_t at = 0;
        do {
            for (const bucket *b = table_bucket_at(k->tables[db], at, &at); b != NULL; b = b->next)
                for (uint32_t i = 0; i < b->used; i++)
                    export_key(k, db, b->slot[i], each, owner);
        } while (at);
        ks_flush_database(k, db);
    }
    /* A flush frees its keys lazily, so finish that now. */
    while (ks_lazy_free_step(k, /*items=*/UINT32_MAX / 2))
        ;
}

/* Verifies the next block, and passes its keys to `each` unless that is NULL. Returns 1, 0 at the end of the snapshot,
 * or -errno. */
int fc_kv_snapshot_next(fc_kv_snapshot *snapshot, fc_kv_key_fn each, void *owner)
{
    int more = kvs_snapshot_reader_next(&snapshot->reader);
    size_t used;
    if (more != 1 || !each)
        return more;
    if (fc_keyspace_load(snapshot->keyspace, snapshot->reader.block.p, snapshot->reader.block.len, &used) < 0)
        return -EILSEQ;
    export_keys(snapshot->keyspace, each, owner);
    return 1;
}

uint64_t fc_kv_snapshot_offset(const fc_kv_snapshot *snapshot) { return snapshot->reader.header.bytes; }

void fc_kv_snapshot_close(fc_kv_snapshot *snapshot)
{
    kvs_snapshot_reader_close(&snapshot->reader);
    fc_keyspace_free(snapshot->keyspace);
    free(snapshot);
}
