/* File operations and fault injection for the simulated disk. */
#include "fc/storage/disk_sim.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "fc/base/hash.h"
#include "sim_state.h"

typedef struct sim_file {
    fc_file file;
    sim_inode *node;
    uint64_t epoch;
    sim_name *locked;
} sim_file;

/* Fault injection */

static bool inject_fault(sim_disk *d, uint32_t ppm)
{
    if (ppm == 0 || fc_hash_next(&d->rng) % 1000000 >= ppm)
        return false;
    d->stats.faults++;
    return true;
}

/* Count one sync, and return whether it fails. */
static bool sync_fails(sim_disk *d)
{
    d->stats.sync_steps++;
    if (d->stats.sync_steps != d->options.sync_fail_at)
        return inject_fault(d, d->options.sync_fail_ppm);
    d->stats.faults++;
    return true;
}

/* Count one disk operation, and simulate a power loss when the count reaches options.crash_at. Returns false if the
 * power is off. */
static bool step(sim_disk *d)
{
    d->stats.steps++;
    if (d->options.crash_at && d->stats.steps >= d->options.crash_at)
        d->off = true;
    return !d->off;
}

/* Return whether growing the file to `size` would exceed the disk's capacity. */
static bool exceeds_capacity(sim_disk *d, const sim_inode *node, uint64_t size)
{
    uint64_t growth = size > node->cache.n ? size - node->cache.n : 0;
    if (d->options.capacity == 0 || growth == 0 || d->used + growth <= d->options.capacity)
        return false;
    d->stats.faults++;
    return true;
}

/* Directory operations */

static sim_disk *lock_disk(fc_disk *disk)
{
    sim_disk *d = (sim_disk *)disk;
    pthread_mutex_lock(&d->lock);
    return d;
}

static int unlock_disk(sim_disk *d, int status)
{
    pthread_mutex_unlock(&d->lock);
    return status;
}

static int open_node(sim_disk *d, sim_inode *node, sim_name *locked, fc_file **out)
{
    sim_file *f = malloc(sizeof *f);
    if (f == NULL)
        return -ENOMEM;
    sim_ref(node);
    *f = (sim_file){{&d->disk}, node, d->epoch, locked};
    *out = &f->file;
    return 0;
}

static int make_node(sim_disk *d, const char *text, bool is_dir)
{
    int error = sim_check_name(d, text);
    if (error < 0)
        return error;
    sim_inode *node = sim_new_inode(d, is_dir);
    if (node == NULL)
        return -ENOMEM;
    error = sim_change_names(d, text, node, NULL);
    sim_unref(d, node);
    return error;
}

static int sim_open(fc_disk *disk, const char *text, int mode, fc_file **out)
{
    sim_disk *d = lock_disk(disk);
    if (!step(d))
        return unlock_disk(d, -EIO);
    sim_name *n = sim_find(d, text);
    if (mode == FC_FILE_CREATE) {
        if (n != NULL)
            return unlock_disk(d, -EEXIST);
        int error = make_node(d, text, false);
        if (error < 0)
            return unlock_disk(d, error);
        n = sim_find(d, text);
    }
    if (n == NULL)
        return unlock_disk(d, -ENOENT);
    return unlock_disk(d, n->file->is_dir ? -EISDIR : open_node(d, n->file, NULL, out));
}

/* Check that `from` exists and that `to` is a valid new name. */
static int check_pair(sim_disk *d, const sim_name *from, const char *to)
{
    if (!step(d))
        return -EIO;
    return from == NULL ? -ENOENT : sim_check_name(d, to);
}

/* Check that a rename may replace `target`. */
static int check_target(sim_disk *d, const sim_name *from, const sim_name *target)
{
    if (target == NULL || target->file->is_dir == from->file->is_dir)
        return target == NULL || !target->file->is_dir || sim_is_empty(d, target->file) ? 0 : -ENOTEMPTY;
    return target->file->is_dir ? -EISDIR : -ENOTDIR;
}

/* Return whether the path `to` is inside the directory `from`. */
static bool is_inside(const char *to, const char *from)
{
    size_t n = strlen(from);
    return strncmp(to, from, n) == 0 && to[n] == '/';
}

static int sim_rename(fc_disk *disk, const char *from, const char *to)
{
    sim_disk *d = lock_disk(disk);
    sim_name *source = sim_find(d, from), *target = sim_find(d, to);
    int error = check_pair(d, source, to);
    if (error == 0)
        error = source->file->is_dir && is_inside(to, from) ? -EINVAL : check_target(d, source, target);
    /* POSIX: renaming onto a link to the same file does nothing. */
    if (error == 0 && (target == NULL || target->file != source->file))
        error = sim_change_names(d, to, source->file, source);
    return unlock_disk(d, error);
}

static int sim_link(fc_disk *disk, const char *from, const char *to)
{
    sim_disk *d = lock_disk(disk);
    sim_name *source = sim_find(d, from);
    int error = check_pair(d, source, to);
    if (error == 0)
        error = source->file->is_dir ? -EPERM : sim_find(d, to) != NULL ? -EEXIST : 0;
    if (error == 0)
        error = sim_change_names(d, to, source->file, NULL);
    return unlock_disk(d, error);
}

static int sim_remove(fc_disk *disk, const char *text)
{
    sim_disk *d = lock_disk(disk);
    sim_name *n = sim_find(d, text);
    if (!step(d))
        return unlock_disk(d, -EIO);
    if (n == NULL)
        return unlock_disk(d, -ENOENT);
    return unlock_disk(d, n->file->is_dir ? -EISDIR : sim_change_names(d, NULL, NULL, n));
}

static int sim_remove_dir(fc_disk *disk, const char *text)
{
    sim_disk *d = lock_disk(disk);
    sim_name *n = sim_find(d, text);
    if (!step(d))
        return unlock_disk(d, -EIO);
    if (n == NULL || !n->file->is_dir)
        return unlock_disk(d, n ? -ENOTDIR : -ENOENT);
    return unlock_disk(d, sim_is_empty(d, n->file) ? sim_change_names(d, NULL, NULL, n) : -ENOTEMPTY);
}

static int sim_make_dir(fc_disk *disk, const char *text)
{
    sim_disk *d = lock_disk(disk);
    sim_inode *dir;
    int error = step(d) ? sim_check_name(d, text) : -EIO;
    if (error == 0 && !sim_is_dir(d, text, &dir))
        error = sim_find(d, text) != NULL ? -EEXIST : make_node(d, text, true);
    return unlock_disk(d, error);
}

/* List a directory. The callback runs on a copy of the names without the disk's lock, so that it may use the disk. */
static int sim_list(fc_disk *disk, const char *directory, fc_disk_name_fn fn, void *ctx)
{
    sim_disk *d = lock_disk(disk);
    size_t count = 0, i = 0;
    sim_inode *dir;
    if (!step(d) || !sim_is_dir(d, directory, &dir))
        return unlock_disk(d, d->off ? -EIO : -ENOENT);
    for (sim_name *at = d->names; at != NULL; at = at->next)
        count += at->file && at->dir == dir;
    char (*found)[FC_DISK_NAME_MAX + 1] = calloc(count + 1, sizeof *found);
    if (found == NULL)
        return unlock_disk(d, -ENOMEM);
    for (sim_name *at = d->names; at != NULL; at = at->next)
        if (at->file && at->dir == dir)
            strcpy(found[i++], at->text);
    unlock_disk(d, 0);
    int stop = 0;
    for (i = 0; i < count && stop == 0; i++)
        stop = fn(ctx, found[i]);
    free(found);
    return stop;
}

static int sim_sync_dir(fc_disk *disk, const char *directory)
{
    sim_disk *d = lock_disk(disk);
    sim_inode *dir;
    if (!step(d) || !sim_is_dir(d, directory, &dir))
        return unlock_disk(d, d->off ? -EIO : -ENOENT);
    d->stats.dir_syncs++;
    bool lost = sync_fails(d);
    sim_sync_entries(d, dir, lost);
    return unlock_disk(d, lost ? -EIO : 0);
}

static int sim_lock(fc_disk *disk, const char *text, fc_file **out)
{
    sim_disk *d = lock_disk(disk);
    int error = step(d) ? 0 : -EIO;
    if (error == 0 && sim_find(d, text) == NULL)
        error = make_node(d, text, false);
    sim_name *n = sim_find(d, text);
    if (error == 0)
        error = n->file->is_dir ? -EISDIR : n->locked ? -EAGAIN : open_node(d, n->file, n, out);
    if (error == 0)
        n->locked = true;
    return unlock_disk(d, error);
}

static int64_t sim_free_bytes(fc_disk *disk)
{
    sim_disk *d = lock_disk(disk);
    int64_t left = d->options.capacity == 0        ? INT64_MAX
                   : d->used > d->options.capacity ? 0
                                                   : (int64_t)(d->options.capacity - d->used);
    unlock_disk(d, 0);
    return left;
}

static void sim_close(fc_disk *disk)
{
    sim_disk *d = (sim_disk *)disk;
    sim_free_state(d);
    pthread_mutex_destroy(&d->lock);
    free(d);
}

/* File operations */

/* Lock and return the file's disk, or return NULL if a simulated power loss has invalidated the file. If `counts` is
 * set, the call counts as an operation towards options.crash_at. */
static sim_disk *lock_for_file(fc_file *f, bool counts)
{
    sim_file *file = (sim_file *)f;
    sim_disk *d = lock_disk(f->disk);
    if ((!counts || step(d)) && !d->off && file->epoch == d->epoch)
        return d;
    unlock_disk(d, 0);
    return NULL;
}

static int sim_read(fc_file *f, void *buf, size_t n, uint64_t offset)
{
    sim_disk *d = lock_for_file(f, false);
    if (d == NULL)
        return -EIO;
    const sim_bytes *b = &((sim_file *)f)->node->cache;
    size_t available = offset >= b->n ? 0 : b->n - offset < n ? (size_t)(b->n - offset) : n;
    if (available)
        memcpy(buf, b->p + offset, available);
    return unlock_disk(d, available == n ? 0 : FC_DISK_SHORT);
}

/* Simulate a non-blocking read, which randomly misses the page cache. Misses are not counted as injected faults. */
static int sim_read_nowait(fc_file *f, void *buf, size_t n, uint64_t offset)
{
    sim_disk *d = lock_for_file(f, false);
    if (d == NULL)
        return -EIO;
    uint32_t ppm = d->options.cached_ppm;
    bool cached = ppm && fc_hash_next(&d->rng) % 1000000 < ppm;
    unlock_disk(d, 0);
    return cached ? sim_read(f, buf, n, offset) : -EAGAIN;
}

static int sim_write(fc_file *f, const void *buf, size_t n, uint64_t offset)
{
    sim_disk *d = lock_for_file(f, true);
    if (d == NULL)
        return -EIO;
    sim_inode *node = ((sim_file *)f)->node;
    if (offset > INT64_MAX || n > INT64_MAX - offset)
        return unlock_disk(d, -EINVAL);
    d->stats.writes++;
    d->stats.written_bytes += n;
    if (n > 0 && exceeds_capacity(d, node, offset + n))
        return unlock_disk(d, -ENOSPC);
    if (inject_fault(d, d->options.write_fail_ppm)) {
        sim_write_cached(d, node, buf, fc_hash_next(&d->rng) % (n + 1), offset);
        return unlock_disk(d, -EIO);
    }
    return unlock_disk(d, sim_write_cached(d, node, buf, n, offset));
}

static int resize(sim_disk *d, sim_inode *node, uint64_t size)
{
    if (size > INT64_MAX)
        return -EINVAL;
    return exceeds_capacity(d, node, size) ? -ENOSPC : sim_resize_cached(d, node, size);
}

static int sim_truncate(fc_file *f, uint64_t size)
{
    sim_disk *d = lock_for_file(f, true);
    return d == NULL ? -EIO : unlock_disk(d, resize(d, ((sim_file *)f)->node, size));
}

static int persist_or_fail(sim_disk *d, sim_inode *node)
{
    if (!sync_fails(d))
        return sim_persist_writes(node);
    sim_discard_writes(node);
    return -EIO;
}

static int sim_allocate(fc_file *f, uint64_t size)
{
    sim_disk *d = lock_for_file(f, true);
    if (d == NULL)
        return -EIO;
    sim_inode *node = ((sim_file *)f)->node;
    int error = node->cache.n < size ? resize(d, node, size) : 0;
    return unlock_disk(d, error ? error : persist_or_fail(d, node));
}

static int sim_sync(fc_file *f)
{
    sim_disk *d = lock_for_file(f, true);
    if (d == NULL)
        return -EIO;
    d->stats.syncs++;
    uint32_t stall_ms = d->options.sync_stall_ms;
    if (stall_ms) {
        unlock_disk(d, 0);
        nanosleep(&(struct timespec){stall_ms / 1000, stall_ms % 1000 * 1000000l}, NULL);
        d = lock_for_file(f, false);
        if (d == NULL)
            return -EIO;
    }
    return unlock_disk(d, persist_or_fail(d, ((sim_file *)f)->node));
}

static int64_t sim_size(fc_file *f)
{
    sim_disk *d = lock_for_file(f, false);
    if (d == NULL)
        return -EIO;
    int64_t size = (int64_t)((sim_file *)f)->node->cache.n;
    unlock_disk(d, 0);
    return size;
}

static void sim_close_file(fc_file *f)
{
    sim_file *file = (sim_file *)f;
    sim_disk *d = lock_disk(f->disk);
    if (file->locked != NULL && file->epoch == d->epoch)
        file->locked->locked = false;
    sim_unref(d, file->node);
    unlock_disk(d, 0);
    free(file);
}

static const fc_disk_ops sim_ops = {
    .open = sim_open,
    .rename = sim_rename,
    .link = sim_link,
    .remove = sim_remove,
    .make_dir = sim_make_dir,
    .remove_dir = sim_remove_dir,
    .list = sim_list,
    .sync_dir = sim_sync_dir,
    .lock = sim_lock,
    .free_bytes = sim_free_bytes,
    .close = sim_close,
    .read = sim_read,
    .read_nowait = sim_read_nowait,
    .write = sim_write,
    .allocate = sim_allocate,
    .truncate = sim_truncate,
    .sync = sim_sync,
    .size = sim_size,
    .close_file = sim_close_file,
};

/* Test controls */

fc_disk *fc_disk_sim_new(const fc_disk_sim_options *options)
{
    sim_disk *d = calloc(1, sizeof *d);
    if (d == NULL)
        return NULL;
    d->disk.ops = &sim_ops;
    d->pending_last = &d->pending;
    pthread_mutex_init(&d->lock, NULL);
    fc_disk_sim_set(&d->disk, options);
    return &d->disk;
}

void fc_disk_sim_set(fc_disk *disk, const fc_disk_sim_options *options)
{
    sim_disk *d = lock_disk(disk);
    d->options = *options;
    d->rng = options->seed;
    d->stats.steps = 0;
    d->stats.sync_steps = 0;
    unlock_disk(d, 0);
}

int fc_disk_sim_crash(fc_disk *disk)
{
    sim_disk *d = lock_disk(disk);
    int error = sim_crash_state(d);
    d->disk.names_error = 0;
    d->epoch++;
    d->off = false;
    d->options.crash_at = 0;
    return unlock_disk(d, error);
}

bool fc_disk_sim_off(const fc_disk *disk)
{
    sim_disk *d = lock_disk((fc_disk *)(uintptr_t)disk);
    bool off = d->off;
    unlock_disk(d, 0);
    return off;
}

int fc_disk_sim_flip(fc_disk *disk, const char *text, uint64_t bit)
{
    sim_disk *d = lock_disk(disk);
    sim_name *n = sim_find(d, text);
    if (n == NULL || n->file->is_dir)
        return unlock_disk(d, -ENOENT);
    sim_inode *node = n->file;
    if (bit / 8 >= node->cache.n)
        return unlock_disk(d, -EINVAL);
    node->cache.p[bit / 8] ^= (char)(1 << bit % 8);
    if (bit / 8 < node->durable.n)
        node->durable.p[bit / 8] ^= (char)(1 << bit % 8);
    return unlock_disk(d, 0);
}

void fc_disk_sim_get_stats(fc_disk *disk, fc_disk_sim_stats *out)
{
    sim_disk *d = lock_disk(disk);
    *out = d->stats;
    unlock_disk(d, 0);
}
