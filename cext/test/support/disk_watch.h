/* Instruments a simulated disk to count power losses by test phase, file kind and operation. Supports one disk and one
 * thread at a time. */
#pragma once

#include <stdio.h>
#include <string.h>

#include "fc/storage/disk_sim.h"

typedef enum watch_op {
    WATCH_OPEN,
    WATCH_WRITE,
    WATCH_ALLOCATE,
    WATCH_TRUNCATE,
    WATCH_SYNC,
    WATCH_RENAME,
    WATCH_LINK,
    WATCH_REMOVE,
    WATCH_MAKE_DIR,
    WATCH_REMOVE_DIR,
    WATCH_LIST,
    WATCH_SYNC_DIR,
    WATCH_LOCK,
    WATCH_OPS,
} watch_op;

typedef enum watch_kind {
    WATCH_LOG,
    WATCH_TABLE,
    WATCH_MANIFEST,
    WATCH_CURRENT,
    WATCH_DIRECTORY,
    WATCH_CHECKPOINT,
    WATCH_OTHER,
    WATCH_KINDS,
} watch_kind;

#define WATCH_PHASES_MAX 16
#define WATCH_FILES_MAX 512

static const char *const WATCH_OP_NAMES[] = {"open",   "write",          "allocate", "truncate", "sync",
                                             "rename", "link",           "remove",   "mkdir",    "rmdir",
                                             "list",   "sync directory", "lock"};
static const char *const WATCH_KIND_NAMES[] = {"log",       "table",      "manifest", "CURRENT",
                                               "directory", "checkpoint", "other"};

static struct {
    const fc_disk_ops *ops; /* The disk's original operations. */
    const char *phase;
    struct {
        fc_file *file;
        watch_kind kind;
    } files[WATCH_FILES_MAX];
    size_t files_n;
    const char *phases[WATCH_PHASES_MAX];
    size_t phases_n;
    unsigned long hits[WATCH_PHASES_MAX][WATCH_KINDS][WATCH_OPS];
} watched;

static inline watch_kind watch_name(const char *name)
{
    size_t n = strlen(name);
    if (strchr(name, '/') || strncmp(name, "cp", 2) == 0)
        return WATCH_CHECKPOINT;
    if (n == 0)
        return WATCH_DIRECTORY;
    if (strncmp(name, "MANIFEST", 8) == 0 || strcmp(name, "KEYSPACES") == 0)
        return WATCH_MANIFEST;
    if (strncmp(name, "CURRENT", 7) == 0)
        return WATCH_CURRENT;
    if (strncmp(name, "wal.state", 9) == 0)
        return WATCH_LOG;
    const char *end = n > 4 ? name + n - 4 : name;
    return strcmp(end, ".wal") == 0 || strcmp(end, ".tmp") == 0 ? WATCH_LOG
           : strcmp(end, ".tbl") == 0                           ? WATCH_TABLE
                                                                : WATCH_OTHER;
}

static inline watch_kind watch_file(fc_file *f)
{
    for (size_t i = watched.files_n; i > 0; i--)
        if (watched.files[i - 1].file == f)
            return watched.files[i - 1].kind;
    return WATCH_OTHER;
}

/* Count the operation if the power failed during it, and return `result`. */
static inline int watch_step(fc_disk *d, bool was_off, watch_op op, watch_kind kind, int result)
{
    if (was_off || !fc_disk_sim_off(d))
        return result;
    size_t i = 0;
    while (i < watched.phases_n && strcmp(watched.phases[i], watched.phase) != 0)
        i++;
    if (i == watched.phases_n && i < WATCH_PHASES_MAX)
        watched.phases[watched.phases_n++] = watched.phase;
    if (i < WATCH_PHASES_MAX)
        watched.hits[i][kind][op]++;
    return result;
}

static inline int watch_opened(fc_disk *d, bool off, watch_op op, const char *name, int result, fc_file **out)
{
    if (result == 0 && watched.files_n < WATCH_FILES_MAX) {
        watched.files[watched.files_n].file = *out;
        watched.files[watched.files_n++].kind = watch_name(name);
    }
    return watch_step(d, off, op, watch_name(name), result);
}

static inline int watch_open(fc_disk *d, const char *name, int mode, fc_file **out)
{
    bool off = fc_disk_sim_off(d);
    return watch_opened(d, off, WATCH_OPEN, name, watched.ops->open(d, name, mode, out), out);
}

static inline int watch_lock(fc_disk *d, const char *name, fc_file **out)
{
    bool off = fc_disk_sim_off(d);
    return watch_opened(d, off, WATCH_LOCK, name, watched.ops->lock(d, name, out), out);
}

static inline void watch_close_file(fc_file *f)
{
    for (size_t i = 0; i < watched.files_n; i++)
        if (watched.files[i].file == f) {
            watched.files[i] = watched.files[--watched.files_n];
            break;
        }
    watched.ops->close_file(f);
}

static inline int watch_rename(fc_disk *d, const char *from, const char *to)
{
    bool off = fc_disk_sim_off(d);
    return watch_step(d, off, WATCH_RENAME, watch_name(to), watched.ops->rename(d, from, to));
}

static inline int watch_link(fc_disk *d, const char *from, const char *to)
{
    bool off = fc_disk_sim_off(d);
    return watch_step(d, off, WATCH_LINK, watch_name(to), watched.ops->link(d, from, to));
}

static inline int watch_remove(fc_disk *d, const char *name)
{
    bool off = fc_disk_sim_off(d);
    return watch_step(d, off, WATCH_REMOVE, watch_name(name), watched.ops->remove(d, name));
}

static inline int watch_make_dir(fc_disk *d, const char *name)
{
    bool off = fc_disk_sim_off(d);
    return watch_step(d, off, WATCH_MAKE_DIR, WATCH_CHECKPOINT, watched.ops->make_dir(d, name));
}

static inline int watch_remove_dir(fc_disk *d, const char *name)
{
    bool off = fc_disk_sim_off(d);
    return watch_step(d, off, WATCH_REMOVE_DIR, WATCH_CHECKPOINT, watched.ops->remove_dir(d, name));
}

static inline int watch_list(fc_disk *d, const char *name, fc_disk_name_fn fn, void *ctx)
{
    bool off = fc_disk_sim_off(d);
    return watch_step(d, off, WATCH_LIST, *name ? WATCH_CHECKPOINT : WATCH_DIRECTORY,
                      watched.ops->list(d, name, fn, ctx));
}

static inline int watch_sync_dir(fc_disk *d, const char *name)
{
    bool off = fc_disk_sim_off(d);
    return watch_step(d, off, WATCH_SYNC_DIR, *name ? WATCH_CHECKPOINT : WATCH_DIRECTORY,
                      watched.ops->sync_dir(d, name));
}

static inline int watch_write(fc_file *f, const void *p, size_t n, uint64_t offset)
{
    bool off = fc_disk_sim_off(f->disk);
    return watch_step(f->disk, off, WATCH_WRITE, watch_file(f), watched.ops->write(f, p, n, offset));
}

static inline int watch_allocate(fc_file *f, uint64_t size)
{
    bool off = fc_disk_sim_off(f->disk);
    return watch_step(f->disk, off, WATCH_ALLOCATE, watch_file(f), watched.ops->allocate(f, size));
}

static inline int watch_truncate(fc_file *f, uint64_t size)
{
    bool off = fc_disk_sim_off(f->disk);
    return watch_step(f->disk, off, WATCH_TRUNCATE, watch_file(f), watched.ops->truncate(f, size));
}

static inline int watch_sync(fc_file *f)
{
    bool off = fc_disk_sim_off(f->disk);
    return watch_step(f->disk, off, WATCH_SYNC, watch_file(f), watched.ops->sync(f));
}

/* Instrument `d` until it is closed. */
static inline void watch_disk(fc_disk *d)
{
    static fc_disk_ops ops;
    ops = *(watched.ops = d->ops);
    watched.files_n = 0;
    ops.open = watch_open;
    ops.lock = watch_lock;
    ops.close_file = watch_close_file;
    ops.rename = watch_rename;
    ops.link = watch_link;
    ops.remove = watch_remove;
    ops.make_dir = watch_make_dir;
    ops.remove_dir = watch_remove_dir;
    ops.list = watch_list;
    ops.sync_dir = watch_sync_dir;
    ops.write = watch_write;
    ops.allocate = watch_allocate;
    ops.truncate = watch_truncate;
    ops.sync = watch_sync;
    d->ops = &ops;
}

/* Count the power losses in `phase` (NULL for any) during `op` on files of `kind` (WATCH_KINDS for any). */
static inline unsigned long watch_count(const char *phase, watch_kind kind, watch_op op)
{
    unsigned long sum = 0;
    for (size_t i = 0; i < watched.phases_n; i++)
        for (int w = 0; w < WATCH_KINDS; w++)
            if ((phase == NULL || strcmp(phase, watched.phases[i]) == 0) &&
                (kind == WATCH_KINDS || kind == (watch_kind)w))
                sum += watched.hits[i][w][op];
    return sum;
}

static inline void watch_print(void)
{
    for (size_t i = 0; i < watched.phases_n; i++) {
        printf("  %-12s", watched.phases[i]);
        for (int w = 0; w < WATCH_KINDS; w++)
            for (int op = 0; op < WATCH_OPS; op++)
                if (watched.hits[i][w][op])
                    printf(" %s/%s %lu", WATCH_KIND_NAMES[w], WATCH_OP_NAMES[op], watched.hits[i][w][op]);
        printf("\n");
    }
}
