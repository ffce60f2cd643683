/* The file KEYSPACES: a second record of the keyspaces that were created and dropped.
 *
 * The log and the tables know keyspaces only by number. With this file, repair restores their names after the manifest
 * was lost, and a manifest that was cut off before a keyspace was created or dropped is recognized as damaged.
 *
 * Records are a length (4 bytes), a masked CRC-32C (4 bytes) and a manifest edit. They are written after the manifest
 * was synced, so the file is never ahead of it. It is redundant: writes are not synced, errors are ignored, readers
 * stop at the first bad record, and the file is rewritten whenever the store is opened. */
#include <errno.h>
#include <stdlib.h>

#include "fc/base/crc32c.h"
#include "store_internal.h"

#define RECORD_HEAD 8u

void store_catalog_append(fc_disk *disk, const fc_edit *edit)
{
    char head[RECORD_HEAD];
    fc_file *file;
    int error = edit->error ? edit->error : fc_disk_file(disk, STORE_CATALOG, FC_FILE_WRITE, &file);
    if (error == -ENOENT)
        error = fc_disk_file(disk, STORE_CATALOG, FC_FILE_CREATE, &file);
    if (error != 0)
        return;
    fc_put32(head, (uint32_t)edit->n);
    fc_put32(head + 4, fc_crc32c_mask(fc_crc32c(0, edit->p, edit->n)));
    int64_t end = fc_file_size(file);
    if (end >= 0 && fc_file_write(file, head, sizeof head, (uint64_t)end) == 0)
        fc_file_write(file, edit->p, edit->n, (uint64_t)end + sizeof head);
    fc_file_close(file);
}

void store_catalog_rewrite(fc_store *s)
{
    fc_edit edit = {0};
    for (size_t i = 0; i < s->keyspaces_n; i++)
        if (s->keyspaces[i]->id != 0)
            store_edit_keyspace(&edit, s->keyspaces[i]);
    fc_disk_remove(s->disk, STORE_CATALOG);
    if (edit.n)
        store_catalog_append(s->disk, &edit);
    fc_edit_free(&edit);
}

static int read_records(fc_slice rest, fc_manifest_item_fn fn, void *ctx)
{
    int result = 0;
    while (result == 0 && rest.n >= RECORD_HEAD) {
        fc_slice edit = {rest.p + RECORD_HEAD, fc_get32(rest.p)};
        if (edit.n > rest.n - RECORD_HEAD || fc_get32(rest.p + 4) != fc_crc32c_mask(fc_crc32c(0, edit.p, edit.n)))
            break;
        fc_edit_item item;
        for (size_t at = 0; result == 0 && fc_edit_next(edit, &at, &item) == 1;)
            if (item.kind == FC_EDIT_KEYSPACE || item.kind == FC_EDIT_DROP)
                result = fn(ctx, &item);
        rest = (fc_slice){edit.p + edit.n, rest.n - RECORD_HEAD - edit.n};
    }
    return result;
}

int store_catalog_read(fc_disk *disk, fc_manifest_item_fn fn, void *ctx)
{
    fc_file *file;
    if (fc_disk_file(disk, STORE_CATALOG, FC_FILE_READ, &file) < 0)
        return 0;
    int64_t size = fc_file_size(file);
    char *p = size > 0 && (uint64_t)size <= FC_MANIFEST_BYTES_MAX ? malloc((size_t)size) : NULL;
    int result =
        p && fc_file_read(file, p, (size_t)size, 0) == 0 ? read_records((fc_slice){p, (size_t)size}, fn, ctx) : 0;
    free(p);
    fc_file_close(file);
    return result;
}

typedef struct manifest_keyspaces {
    uint64_t next;
    store_has_keyspace_fn has;
    void *ctx;
} manifest_keyspaces;

static int is_unknown(void *ctx, const fc_edit_item *item)
{
    const manifest_keyspaces *m = ctx;
    return item->keyspace >= m->next || (item->kind == FC_EDIT_DROP && m->has(m->ctx, item->keyspace));
}

bool store_catalog_is_ahead(fc_disk *disk, uint64_t next_keyspace, store_has_keyspace_fn has, void *ctx)
{
    return store_catalog_read(disk, is_unknown, &(manifest_keyspaces){next_keyspace, has, ctx}) != 0;
}
