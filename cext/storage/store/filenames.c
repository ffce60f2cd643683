/* File name and directory helpers. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "fc/base/array.h"
#include "store_internal.h"

static int collect(void *ctx, const char *name)
{
    store_names *l = ctx;
    if (l->n == l->cap && !FC_ARRAY_GROW(l->names, l->cap, 64))
        return -ENOMEM;
    snprintf(l->names[l->n++], sizeof *l->names, "%s", name);
    return 0;
}

int store_list(fc_disk *disk, const char *directory, store_names *out)
{
    *out = (store_names){0};
    return fc_disk_list(disk, directory, collect, out);
}

int store_path_exists(fc_disk *disk, const char *name)
{
    fc_file *f;
    int error = fc_disk_file(disk, name, FC_FILE_READ, &f);
    if (error == 0)
        fc_file_close(f);
    return error == 0 || error == -EISDIR ? 1 : error == -ENOENT ? 0 : error;
}

bool store_is_partial_checkpoint(fc_disk *disk, const char *name)
{
    store_names l;
    uint64_t number;
    size_t n = strlen(name), suffix = strlen(STORE_UNFINISHED);
    if (n <= suffix || strcmp(name + n - suffix, STORE_UNFINISHED) != 0)
        return false;
    /* If `name` is a regular file, listing it fails, so it is not taken for a checkpoint. */
    bool ours = store_list(disk, name, &l) == 0;
    for (size_t i = 0; i < l.n; i++)
        ours = ours && (store_parse_table_name(l.names[i], &number) || fc_manifest_parse_name(l.names[i], &number) ||
                        strcmp(l.names[i], "CURRENT") == 0 || strcmp(l.names[i], "CURRENT.new") == 0 ||
                        strcmp(l.names[i], STORE_CATALOG) == 0);
    free(l.names);
    return ours;
}

int store_remove_directory(fc_disk *disk, const char *name)
{
    store_names l;
    char inner[2 * FC_DISK_NAME_MAX + 2];
    int error = store_list(disk, name, &l);
    for (size_t i = 0; i < l.n && error == 0; i++) {
        snprintf(inner, sizeof inner, "%s/%s", name, l.names[i]);
        error = fc_disk_remove(disk, inner);
    }
    free(l.names);
    return error == 0 ? fc_disk_remove_dir(disk, name) : error;
}
