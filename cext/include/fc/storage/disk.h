/* File system abstraction for the storage engine, like LevelDB's Env.
 *
 * fc_disk_open provides a real directory; fc/storage/disk_sim.h provides an in-memory implementation with fault
 * injection. Names are relative to the root, as in "checkpoint/000012.tbl". All I/O is positional.
 *
 * Crash guarantees:
 *   1. A successful fc_file_sync makes earlier writes and the file size durable.
 *   2. A successful fc_disk_sync_dir makes earlier creations, renames, links and removals in that directory durable.
 *   Renames are atomic.
 *   3. Anything else may be lost, reordered, or torn at 512-byte boundaries.
 *
 * Never retry a failed write or sync; switch to read-only mode instead. Linux marks the pages clean, so a second sync
 * succeeds although the data is lost (Rebello et al., ATC 2020). fc/storage/names.h does the same for directories.
 *
 * A disk is thread-safe. A file must be used by one thread at a time, except that reads and fc_file_sync may run
 * concurrently with a writer.
 *
 * Errors are negative errno values, or FC_DISK_SHORT for a read past the end of a file. */
#pragma once

#include <pthread.h>
#include <stdbool.h>

#include "fc/base/base.h"

#define FC_DISK_NAME_MAX 255
#define FC_DISK_SHORT (-10001)
#define FC_DISK_WRITEBACK_BYTES (1u << 20)

typedef struct fc_disk fc_disk;
typedef struct fc_file fc_file;

enum {
    FC_FILE_READ = 0,
    FC_FILE_WRITE = 1,  /* Open an existing file for reading and writing. */
    FC_FILE_CREATE = 2, /* Create a file; fail with -EEXIST if it exists. */
};

/* Callback for each directory entry, in no particular order. Return nonzero to stop. */
typedef int (*fc_disk_name_fn)(void *ctx, const char *name);

typedef struct fc_disk_ops {
    int (*open)(fc_disk *d, const char *name, int mode, fc_file **out);
    int (*rename)(fc_disk *d, const char *from, const char *to);
    int (*link)(fc_disk *d, const char *from, const char *to);
    int (*remove)(fc_disk *d, const char *name);
    int (*make_dir)(fc_disk *d, const char *name);
    int (*remove_dir)(fc_disk *d, const char *name);
    int (*list)(fc_disk *d, const char *dir, fc_disk_name_fn fn, void *ctx);
    int (*sync_dir)(fc_disk *d, const char *dir);
    int (*lock)(fc_disk *d, const char *name, fc_file **out);
    int64_t (*free_bytes)(fc_disk *d);
    void (*close)(fc_disk *d);

    int (*read)(fc_file *f, void *buf, size_t n, uint64_t offset);
    int (*read_nowait)(fc_file *f, void *buf, size_t n, uint64_t offset);
    int (*write)(fc_file *f, const void *buf, size_t n, uint64_t offset);
    int (*allocate)(fc_file *f, uint64_t size);
    int (*truncate)(fc_file *f, uint64_t size);
    int (*writeback)(fc_file *f, uint64_t offset, uint64_t n); /* Implements fc_file_writeback. May be NULL. */
    int (*sync)(fc_file *f);
    int64_t (*size)(fc_file *f);
    void (*close_file)(fc_file *f);
    int (*reserve)(fc_file *f, uint64_t size); /* Implements fc_file_reserve. May be NULL. */
} fc_disk_ops;

/* Base type of a disk. Each implementation embeds it as the first member of its own struct. */
struct fc_disk {
    const fc_disk_ops *ops;
    /* The state of fc_names_sync. Both fields start as zeros. */
    pthread_mutex_t names_lock;
    int names_error;
};
struct fc_file {
    fc_disk *disk;
};

/* Directory operations */

/* Open the directory `path`. If `create` is set, create it if missing and sync its parent. */
int fc_disk_open(const char *path, bool create, fc_disk **out);

/* Open an existing subdirectory of `disk` as a disk of its own. `disk` must outlive the result. */
int fc_disk_open_subdir(fc_disk *disk, const char *directory, fc_disk **out);

static inline void fc_disk_close(fc_disk *d) { d->ops->close(d); }

/* Open a file with an FC_FILE_* mode. Returns 0 or an error. Close the file with fc_file_close. */
static inline int fc_disk_file(fc_disk *d, const char *name, int mode, fc_file **out)
{
    return d->ops->open(d, name, mode, out);
}

/* Rename a file or directory, replacing an existing file or empty directory. Durable after fc_disk_sync_dir. */
static inline int fc_disk_rename(fc_disk *d, const char *from, const char *to) { return d->ops->rename(d, from, to); }
/* Create a hard link. */
static inline int fc_disk_link(fc_disk *d, const char *from, const char *to) { return d->ops->link(d, from, to); }
static inline int fc_disk_remove(fc_disk *d, const char *name) { return d->ops->remove(d, name); }
/* Create a directory. Succeeds if it already exists. */
static inline int fc_disk_make_dir(fc_disk *d, const char *name) { return d->ops->make_dir(d, name); }
/* Remove a directory. Fails with -ENOTEMPTY unless it is empty. */
static inline int fc_disk_remove_dir(fc_disk *d, const char *name) { return d->ops->remove_dir(d, name); }
/* Call `fn` for each entry of `dir`. Pass "" for the root. */
static inline int fc_disk_list(fc_disk *d, const char *dir, fc_disk_name_fn fn, void *ctx)
{
    return d->ops->list(d, dir, fn, ctx);
}
/* Make changes to the entries of `dir` durable. Pass "" for the root. */
static inline int fc_disk_sync_dir(fc_disk *d, const char *dir) { return d->ops->sync_dir(d, dir); }
/* Lock the file `name` exclusively, creating it if missing. fc_file_close or process exit releases the lock. Returns
 * -EAGAIN if it is already locked, even by this process. */
static inline int fc_disk_lock(fc_disk *d, const char *name, fc_file **out) { return d->ops->lock(d, name, out); }
/* Return the free bytes available to unprivileged users, or an error. */
static inline int64_t fc_disk_free_bytes(fc_disk *d) { return d->ops->free_bytes(d); }

/* File operations */

/* Read exactly `n` bytes at `offset`. At end of file, reads the available bytes and returns FC_DISK_SHORT. */
static inline int fc_file_read(fc_file *f, void *buf, size_t n, uint64_t offset)
{
    return f->disk->ops->read(f, buf, n, offset);
}
/* Read like fc_file_read, but without blocking. Returns -EAGAIN if the data is not in the page cache or the file system
 * lacks non-blocking reads; retry with fc_file_read on a thread that may block. */
static inline int fc_file_read_nowait(fc_file *f, void *buf, size_t n, uint64_t offset)
{
    return f->disk->ops->read_nowait(f, buf, n, offset);
}
/* Write all `n` bytes at `offset`. After an error, the contents of that range are undefined. */
static inline int fc_file_write(fc_file *f, const void *buf, size_t n, uint64_t offset)
{
    return f->disk->ops->write(f, buf, n, offset);
}
/* Extend the file to at least `size` bytes with synced zeros, so that later syncs need no journal commit. -ENOSPC
 * leaves existing data intact. */
static inline int fc_file_allocate(fc_file *f, uint64_t size) { return f->disk->ops->allocate(f, size); }
/* Reserve disk space, so that a later fc_file_allocate of up to `size` bytes cannot fail with -ENOSPC. Where the file
 * system supports it, this neither writes nor syncs data. The file may or may not be extended. */
static inline int fc_file_reserve(fc_file *f, uint64_t size)
{
    return f->disk->ops->reserve ? f->disk->ops->reserve(f, size) : fc_file_allocate(f, size);
}
static inline int fc_file_truncate(fc_file *f, uint64_t size) { return f->disk->ops->truncate(f, size); }
/* Start writing `n` bytes at `offset` from the page cache to disk, and wait for writeback of the data more than 4 MiB
 * before `offset`. Sequential writers call this every FC_DISK_WRITEBACK_BYTES bytes, so that WAL syncs do not queue
 * behind a whole file. It provides no durability. Treat an error as a failed write: the kernel does not report it again
 * on sync. */
static inline int fc_file_writeback(fc_file *f, uint64_t offset, uint64_t n)
{
    return f->disk->ops->writeback ? f->disk->ops->writeback(f, offset, n) : 0;
}
/* Make the file's data and size durable (fdatasync). */
static inline int fc_file_sync(fc_file *f) { return f->disk->ops->sync(f); }
static inline int64_t fc_file_size(fc_file *f) { return f->disk->ops->size(f); }

/* Close the file. Does nothing if `f` is NULL. */
static inline void fc_file_close(fc_file *f)
{
    if (f)
        f->disk->ops->close_file(f);
}
