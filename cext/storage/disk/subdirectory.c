/* An fc_disk rooted at a subdirectory of another disk. It prefixes paths and delegates to the parent. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "fc/storage/disk.h"

typedef struct subdir_disk {
    fc_disk disk;
    fc_disk *parent;
    char name[FC_DISK_NAME_MAX + 1];
} subdir_disk;

typedef struct path {
    char text[2 * FC_DISK_NAME_MAX + 2];
} path;

static fc_disk *parent_of(fc_disk *d) { return ((subdir_disk *)d)->parent; }

static path join_path(fc_disk *d, const char *name)
{
    path p;
    snprintf(p.text, sizeof p.text, *name ? "%s/%.255s" : "%s", ((subdir_disk *)d)->name, name);
    return p;
}

static int subdir_open(fc_disk *d, const char *name, int mode, fc_file **out)
{
    return *name ? fc_disk_file(parent_of(d), join_path(d, name).text, mode, out) : -ENOENT;
}

static int subdir_rename(fc_disk *d, const char *from, const char *to)
{
    return fc_disk_rename(parent_of(d), join_path(d, from).text, join_path(d, to).text);
}

static int subdir_link(fc_disk *d, const char *from, const char *to)
{
    return fc_disk_link(parent_of(d), join_path(d, from).text, join_path(d, to).text);
}

static int subdir_remove(fc_disk *d, const char *name) { return fc_disk_remove(parent_of(d), join_path(d, name).text); }

static int subdir_make_dir(fc_disk *d, const char *name)
{
    return fc_disk_make_dir(parent_of(d), join_path(d, name).text);
}

static int subdir_remove_dir(fc_disk *d, const char *name)
{
    return fc_disk_remove_dir(parent_of(d), join_path(d, name).text);
}

static int subdir_list(fc_disk *d, const char *dir, fc_disk_name_fn fn, void *ctx)
{
    return fc_disk_list(parent_of(d), join_path(d, dir).text, fn, ctx);
}

static int subdir_sync_dir(fc_disk *d, const char *dir)
{
    return fc_disk_sync_dir(parent_of(d), join_path(d, dir).text);
}

static int subdir_lock(fc_disk *d, const char *name, fc_file **out)
{
    return fc_disk_lock(parent_of(d), join_path(d, name).text, out);
}

static int64_t subdir_free_bytes(fc_disk *d) { return fc_disk_free_bytes(parent_of(d)); }

static void subdir_close(fc_disk *d) { free(d); }

static const fc_disk_ops subdir_ops = {
    .open = subdir_open,
    .rename = subdir_rename,
    .link = subdir_link,
    .remove = subdir_remove,
    .make_dir = subdir_make_dir,
    .remove_dir = subdir_remove_dir,
    .list = subdir_list,
    .sync_dir = subdir_sync_dir,
    .lock = subdir_lock,
    .free_bytes = subdir_free_bytes,
    .close = subdir_close,
};

static int stop_listing(void *ctx, const char *name) { return 1; }

int fc_disk_open_subdir(fc_disk *disk, const char *directory, fc_disk **out)
{
    if (*directory == '\0' || strlen(directory) > FC_DISK_NAME_MAX)
        return *directory ? -ENAMETOOLONG : -ENOENT;
    int error = fc_disk_list(disk, directory, stop_listing, NULL);
    subdir_disk *d = error < 0 ? NULL : calloc(1, sizeof *d);
    if (d == NULL)
        return error < 0 ? error : -ENOMEM;
    d->disk.ops = &subdir_ops;
    d->parent = disk;
    strcpy(d->name, directory);
    *out = &d->disk;
    return 0;
}
