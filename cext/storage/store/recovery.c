/* Recovery on open: loads the manifest, replays the WAL and deletes obsolete files. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "fc/base/array.h"
#include "fc/base/grow.h"
#include "store_internal.h"

#define REPLAY_OPERATIONS 32u
#define REPLAY_BYTES (64u << 10)

/* Loading the manifest */

typedef struct table_entry {
    uint64_t number, bytes;
    uint32_t keyspace, level;
} table_entry;

typedef struct manifest_loader {
    fc_store *s;
    table_entry *tables;
    size_t n, cap;
    bool hash_key;
    const char *what; /* Description of the error, or NULL. */
} manifest_loader;

static int corruption(manifest_loader *r, const char *what)
{
    r->what = what;
    return FC_STORE_ECORRUPT;
}

/* Report a manifest item from a newer format version. */
static int unsupported(manifest_loader *r, const char *what)
{
    r->what = what;
    return FC_STORE_EFORMAT;
}

static int read_number(manifest_loader *r, const fc_edit_item *item)
{
    fc_store *s = r->s;
    store_keyspace *ks;
    switch (item->id) {
    case STORE_NUMBER_NEXT_FILE:
        s->next_file = item->number;
        return 0;
    case STORE_NUMBER_LAST_SEQ:
        s->last_seq = item->number;
        return 0;
    case STORE_NUMBER_LOG_BEGIN:
        s->log_begin = item->number;
        return 0;
    case STORE_NUMBER_NEXT_KEYSPACE:
        s->next_keyspace = (uint32_t)item->number;
        return 0;
    default:
        if (item->id < STORE_NUMBER_FLUSHED)
            return unsupported(r, "unknown numeric property in the manifest");
        ks = store_find(s, item->id - STORE_NUMBER_FLUSHED);
        if (ks == NULL)
            return corruption(r, "manifest has a sequence number for an unknown keyspace");
        ks->flushed_seq = ks->recovered_seq = item->number;
        return 0;
    }
}

static int read_keyspace(manifest_loader *r, const fc_edit_item *item)
{
    fc_store_keyspace_options options;
    store_keyspace *ks = store_find(r->s, item->keyspace);
    if (!store_options_get(item->bytes, &options))
        return unsupported(r, "cannot decode keyspace options");
    if (ks) {
        ks->options = options;
        return 0;
    }
    ks = store_keyspace_new(item->keyspace, item->name, &options);
    int error = ks ? store_keyspace_add(r->s, ks) : -ENOMEM;
    if (error < 0 && ks)
        store_keyspace_unref(ks);
    return error;
}

static void remove_tables(manifest_loader *r, uint32_t keyspace)
{
    size_t kept = 0;
    for (size_t i = 0; i < r->n; i++)
        if (r->tables[i].keyspace != keyspace)
            r->tables[kept++] = r->tables[i];
    r->n = kept;
}

static int read_drop(manifest_loader *r, const fc_edit_item *item)
{
    store_keyspace *ks = store_find(r->s, item->keyspace);
    if (ks == NULL)
        return corruption(r, "manifest drops an unknown keyspace");
    remove_tables(r, item->keyspace);
    store_keyspace_remove(r->s, ks);
    store_keyspace_unref(ks);
    return 0;
}

static int add_table(manifest_loader *r, const fc_edit_item *item)
{
    if (store_find(r->s, item->keyspace) == NULL || item->level >= FC_STORE_LEVELS)
        return corruption(r, "manifest adds a table to an unknown keyspace or level");
    if (r->n == r->cap && !FC_ARRAY_GROW(r->tables, r->cap, 64))
        return -ENOMEM;
    r->tables[r->n++] = (table_entry){item->table.number, item->table.bytes, item->keyspace, item->level};
    return 0;
}

static int remove_table(manifest_loader *r, const fc_edit_item *item)
{
    for (size_t i = r->n; i-- > 0;) {
        const table_entry *t = &r->tables[i];
        if (t->number != item->table.number || t->keyspace != item->keyspace || t->level != item->level)
            continue;
        memmove(r->tables + i, r->tables + i + 1, (--r->n - i) * sizeof *r->tables);
        return 0;
    }
    return corruption(r, "manifest removes an unknown table");
}

/* Validate a compaction cursor item. The manifest format defines these, but the store does not use them. */
static int check_cursor(manifest_loader *r, const fc_edit_item *item)
{
    if (store_find(r->s, item->keyspace) == NULL || item->level >= FC_STORE_LEVELS)
        return corruption(r, "manifest has a compaction cursor for an unknown keyspace or level");
    return 0;
}

static int read_item(void *ctx, const fc_edit_item *item)
{
    manifest_loader *r = ctx;
    switch (item->kind) {
    case FC_EDIT_NUMBER:
        return read_number(r, item);
    case FC_EDIT_BYTES:
        if (item->id != STORE_BYTES_HASH_KEY)
            return unsupported(r, "unknown binary property in the manifest");
        if (item->bytes.n != 16)
            return corruption(r, "hash key in the manifest must be 16 bytes");
        r->s->hash_key = (fc_hash_key){fc_get64(item->bytes.p), fc_get64(item->bytes.p + 8)};
        r->hash_key = true;
        return 0;
    case FC_EDIT_KEYSPACE:
        return read_keyspace(r, item);
    case FC_EDIT_DROP:
        return read_drop(r, item);
    case FC_EDIT_ADD_TABLE:
        return add_table(r, item);
    case FC_EDIT_REMOVE_TABLE:
        return remove_table(r, item);
    default:
        return check_cursor(r, item);
    }
}

/* Opening tables */

static int open_table(fc_store *s, const table_entry *l, fc_damage *damage, store_level_table *out)
{
    out->level = l->level;
    int error = store_table_open(s, l->number, damage, &out->table);
    if (error == 0 && out->table->meta.bytes != l->bytes) {
        damage->offset = 0;
        damage->what = "table size does not match the manifest";
        store_table_drop(s, out->table, false);
        return FC_STORE_ECORRUPT;
    }
    if (error == 0 && out->table->meta.last_seq > s->last_seq)
        s->last_seq = out->table->meta.last_seq;
    return error;
}

static int open_keyspace(manifest_loader *r, store_keyspace *ks, fc_damage *damage)
{
    store_level_table *add = calloc(r->n + 1, sizeof *add);
    size_t n = 0;
    int error = add ? 0 : -ENOMEM;
    for (size_t i = 0; i < r->n && error == 0; i++)
        if (r->tables[i].keyspace == ks->id && (error = open_table(r->s, &r->tables[i], damage, &add[n])) == 0)
            n++;
    if (error == 0) {
        pthread_mutex_lock(&r->s->lock);
        error = store_publish(r->s, ks, &(store_change){.add = add, .add_n = n});
        pthread_mutex_unlock(&r->s->lock);
    }
    while (n > 0)
        store_table_unref(r->s, add[--n].table);
    free(add);
    return error;
}

static bool has_keyspace(void *store, uint32_t id) { return store_find(store, id) != NULL; }

int store_read_manifest(fc_store *s, fc_damage *damage)
{
    manifest_loader r = {.s = s};
    fc_manifest_report report;
    int error = fc_manifest_read(s->disk, read_item, &r, &report);
    *damage = report.damage;
    s->manifest_number = report.number;
    s->manifest_bytes = report.bytes;
    if (error == 0 && (!r.hash_key || store_find(s, 0) == NULL))
        error = corruption(&r, "manifest lacks the hash key or the default keyspace");
    if (error == 0 && store_catalog_is_ahead(s->disk, s->next_keyspace, has_keyspace, s))
        error = corruption(&r, STORE_MANIFEST_TRUNCATED);
    if (r.what) {
        damage->offset = 0;
        damage->what = r.what;
    }
    for (size_t i = 0; i < s->keyspaces_n && error == 0; i++)
        error = open_keyspace(&r, s->keyspaces[i], damage);
    free(r.tables);
    return error == FC_MANIFEST_ECORRUPT ? FC_STORE_ECORRUPT : error == FC_MANIFEST_EFORMAT ? FC_STORE_EFORMAT : error;
}

/* WAL replay */

static int bad_record(fc_damage *damage, fc_wal_pos pos, const char *what)
{
    *damage = (fc_damage){.name = "log", .offset = pos, .what = what};
    return FC_STORE_ECORRUPT;
}

/* Operations from consecutive WAL records. Replaying them as one batch is faster, because their memtable nodes can be
 * prefetched together. */
typedef struct replay_buffer {
    fc_grow data;
    uint32_t operations;
    uint64_t seq, last; /* First and last sequence number. */
    fc_wal_pos pos;
} replay_buffer;

static int replay_buffered(fc_store *s, replay_buffer *g)
{
    int error = 0;
    if (g->operations == 0)
        return 0;
    while ((error = store_replay(s, (fc_slice){g->data.p, g->data.len}, g->operations, g->seq, g->pos)) ==
           FC_STORE_EBUSY) {
        error = fc_store_wait_writable(s, UINT64_MAX);
        if (error == -ENOSPC)
            s->replay_unflushed = true;
        else if (error < 0)
            return error;
    }
    g->data.len = g->operations = 0;
    return error;
}

static int buffer_operations(fc_store *s, replay_buffer *g, fc_slice operations, uint32_t n, uint64_t seq,
                             fc_wal_pos pos)
{
    bool can_append =
        seq == g->last + 1 && g->operations + n <= REPLAY_OPERATIONS && g->data.len + operations.n <= REPLAY_BYTES;
    int error = can_append ? 0 : replay_buffered(s, g);
    if (error < 0)
        return error;
    if (!fc_grow_add(&g->data, operations.p, operations.n))
        return -ENOMEM;
    g->seq = g->operations ? g->seq : seq;
    g->operations += n;
    g->last = seq + n - 1;
    g->pos = pos;
    return 0;
}

static int replay(fc_store *s, const fc_wal_record *record, replay_buffer *g, fc_damage *damage)
{
    fc_batch_item item;
    size_t at = 0;
    uint32_t n = 0;
    int more;
    if (record->type != STORE_RECORD_BATCH || record->payload.n < STORE_RECORD_HEAD)
        return bad_record(damage, record->pos, "unknown WAL record type");
    uint64_t seq = fc_get64(record->payload.p);
    fc_slice operations = {record->payload.p + STORE_RECORD_HEAD, record->payload.n - STORE_RECORD_HEAD};
    while ((more = store_batch_next(operations, &at, &item)) == 1)
        n++;
    if (more < 0 || n == 0 || n != fc_get32(record->payload.p + 8))
        return bad_record(damage, record->pos, "cannot decode write batch in the WAL");
    if (seq <= g->last || seq > FC_SEQ_MAX - n)
        return bad_record(damage, record->pos, "WAL sequence numbers are out of order");
    return buffer_operations(s, g, operations, n, seq, record->pos);
}

int store_check_log_range(fc_store *s, fc_damage *damage)
{
    fc_wal_report log;
    fc_wal_get_report(s->log, &log);
    if (s->log_begin > log.end)
        return bad_record(damage, s->log_begin, "the WAL ends before the position required by the manifest");
    if (s->log_begin < log.first)
        return bad_record(damage, s->log_begin, "the WAL starts after the position required by the manifest");
    return 0;
}

int store_replay_log(fc_store *s, fc_damage *damage)
{
    fc_wal_reader *r;
    fc_wal_record record;
    replay_buffer g = {.data.max = SIZE_MAX};
    int more;
    int error = fc_wal_reader_open(s->log, s->log_begin, &r);
    if (error < 0)
        return error;
    s->log_end = s->log_begin;
    while ((more = fc_wal_reader_next(r, &record)) == 1 && error == 0)
        error = replay(s, &record, &g, damage);
    fc_wal_reader_close(r);
    if (error == 0)
        error = replay_buffered(s, &g);
    free(g.data.p);
    s->replay_unflushed = false;
    if (error == 0 && more < 0)
        error = more == FC_WAL_ECORRUPT ? bad_record(damage, LOAD(&s->log_end), "the WAL is corrupt") : more;
    STORE(&s->log_end, fc_wal_end(s->log));
    return error;
}

/* Deleting obsolete files */

static int is_data_file(void *ctx, const char *name)
{
    uint64_t number;
    size_t n = strlen(name);
    return store_parse_table_name(name, &number) || (n > 4 && strcmp(name + n - 4, ".wal") == 0) ||
           strcmp(name, "wal.state") == 0;
}

int store_has_data_files(fc_disk *disk) { return fc_disk_list(disk, "", is_data_file, NULL); }

static bool has_table(const fc_store *s, uint64_t number)
{
    for (size_t i = 0; i < s->keyspaces_n; i++) {
        const store_version *v = s->keyspaces[i]->version;
        for (size_t k = 0; k < v->level_start[FC_STORE_LEVELS]; k++)
            if (v->tables[k]->meta.number == number)
                return true;
    }
    return false;
}

static int remove_obsolete_files(fc_store *s, const store_names *l)
{
    int error = 0;
    for (size_t i = 0; i < l->n && error == 0; i++) {
        const char *name = l->names[i];
        uint64_t number;
        bool table = store_parse_table_name(name, &number) && !has_table(s, number);
        bool manifest = fc_manifest_parse_name(name, &number) && number != s->manifest_number;
        if (table || manifest || strcmp(name, "CURRENT.new") == 0)
            error = fc_disk_remove(s->disk, name);
        else if (store_is_partial_checkpoint(s->disk, name))
            error = store_remove_directory(s->disk, name);
        /* Ignore files that are already gone. The directory was listed before the new manifest was created, and that
         * step renames CURRENT.new. */
        if (error == -ENOENT)
            error = 0;
    }
    return error;
}

/* Write a new manifest and delete the files that it does not refer to. New files get higher numbers than all existing
 * ones.
 *
 * If the disk is full, an existing store keeps its old manifest until store_append_edit can replace it. In that case no
 * file is deleted, because the manifest that made it obsolete may not be durable. */
int store_begin_manifest(fc_store *s)
{
    store_names l = {0};
    fc_edit e = {0};
    uint64_t number;
    int error = store_list(s->disk, "", &l);
    for (size_t i = 0; i < l.n; i++)
        if ((store_parse_table_name(l.names[i], &number) || fc_manifest_parse_name(l.names[i], &number)) &&
            number >= s->next_file)
            s->next_file = number + 1;
    if (error == 0) {
        number = store_new_number(s);
        store_state_edit(s, &e);
        error = e.error;
        if (error == 0 && s->manifest_number && fc_disk_free_bytes(s->disk) < (int64_t)e.n + STORE_MANIFEST_HEADROOM)
            error = -ENOSPC;
        if (error == 0)
            error = fc_manifest_create(s->disk, number, &e, &s->manifest);
        fc_edit_free(&e);
    }
    if (error == -ENOSPC && s->manifest_number) {
        s->manifest_full = true;
        error = fc_manifest_rewrite(s->disk, s->manifest_number);
        if (error == -ENOSPC) /* A copy-on-write file system needs space even for that. */
            error = 0;
    } else if (error == 0) {
        s->manifest_number = number;
        s->manifest_bytes = s->manifest_initial_bytes = fc_manifest_bytes(s->manifest);
        store_catalog_rewrite(s);
        error = remove_obsolete_files(s, &l);
    }
    free(l.names);
    return error;
}
