#include "listing.h"

#include <errno.h>
#include <stdlib.h>

#include "fc/base/array.h"

static int collect(void *ctx, const char *name)
{
    wal_listing *l = ctx;
    uint64_t base;
    if (!wal_parse_name(name, &base) || base > WAL_POSITION_MAX)
        return 0;
    if (l->segments == l->capacity && !FC_ARRAY_GROW(l->files, l->capacity, 64))
        return -ENOMEM;
    l->files[l->segments++] = (wal_listed_file){.base = base};
    return 0;
}

static int ascending(const void *a, const void *b)
{
    const wal_listed_file *x = a;
    const wal_listed_file *y = b;
    return (x->base > y->base) - (x->base < y->base);
}

static int read_size(fc_disk *disk, wal_listed_file *listed)
{
    char name[WAL_NAME];
    fc_file *file;
    wal_name(name, listed->base);
    int error = fc_disk_file(disk, name, FC_FILE_READ, &file);
    if (error < 0)
        return error;
    int64_t size = fc_file_size(file);
    fc_file_close(file);
    if (size < 0)
        return (int)size;
    listed->bytes = (uint64_t)size;
    return 0;
}

int wal_list(fc_disk *disk, uint64_t first, wal_listing *out)
{
    *out = (wal_listing){0};
    int error = fc_disk_list(disk, "", collect, out);
    for (size_t i = 0; i < out->segments && error == 0; i++)
        error = read_size(disk, &out->files[i]);
    if (error < 0)
        return error;
    for (size_t i = out->segments; i-- > 0;) {
        wal_listed_file listed = out->files[i];
        if (listed.base >= first && listed.bytes > 0)
            continue;
        out->segments--;
        out->removed++;
        out->files[i] = out->files[out->segments];
        out->files[out->segments] = listed;
    }
    if (out->segments > 0)
        qsort(out->files, out->segments, sizeof *out->files, ascending);
    return 0;
}
