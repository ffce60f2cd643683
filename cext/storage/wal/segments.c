/* Preallocation, recycling and deletion of WAL segments. */
#include <errno.h>
#include <string.h>
#include <unistd.h>

#include "fc/base/array.h"
#include "fc/base/unsafe.h"
#include "fc/storage/names.h"
#include "wal_internal.h"

#define DESCRIPTOR_RETRY_US 10000
#define SPACE_RETRY_US 100000

/* If `error` means that no file descriptor was free, pause and return whether to retry the failed call. Such a call has
 * neither written nor synced anything, so a retry is safe. Writers wait meanwhile, as they do for a slow disk. */
static bool await_descriptor(fc_wal *w, int error)
{
    if (error != -EMFILE && error != -ENFILE)
        return false;
    usleep(DESCRIPTOR_RETRY_US);
    pthread_mutex_lock(&w->lock);
    bool retry = w->options.threaded && !w->closing;
    pthread_mutex_unlock(&w->lock);
    return retry;
}

static int open_file(fc_wal *w, const char *name, int mode, fc_file **out)
{
    int error;
    do
        error = fc_disk_file(w->disk, name, mode, out);
    while (await_descriptor(w, error));
    return error;
}

static int sync_directory(fc_wal *w)
{
    int error;
    do
        error = fc_names_sync(w->disk);
    while (await_descriptor(w, error));
    return error;
}

int wal_segment_add(fc_wal *w, wal_extent e)
{
    if (w->segments_len == w->segments_cap && !FC_ARRAY_GROW(w->segments, w->segments_cap, 16))
        return -ENOMEM;
    w->segments[w->segments_len++] = (wal_segment){e, NULL};
    return 0;
}

int wal_record_state(fc_wal *w, uint64_t first, fc_wal_pos synced)
{
    pthread_mutex_lock(&w->state_lock);
    wal_state old = w->state_file.state;
    pthread_mutex_lock(&w->lock);
    wal_state state = {first > old.first ? first : old.first, synced > old.synced ? synced : old.synced,
                       w->urgent_only};
    pthread_mutex_unlock(&w->lock);
    int error = wal_state_write(w->disk, &w->state_file, state);
    if (!w->state_file.present && (error == -ENOSPC || error == -EMFILE || error == -ENFILE))
        error = 0; /* The log works without a state file. The next call tries again. */
    pthread_mutex_unlock(&w->state_lock);
    return error;
}

/* Create or replace `name` with a zero-filled file of `size` bytes. On error, the file is removed. */
static int create_zeroed_file(fc_wal *w, const char *name, uint64_t size)
{
    fc_file *file;
    int error = fc_disk_remove(w->disk, name);
    if (error == 0 || error == -ENOENT)
        error = open_file(w, name, FC_FILE_CREATE, &file);
    if (error == 0) {
        error = fc_file_allocate(file, size);
        fc_file_close(file);
        if (error < 0)
            fc_disk_remove(w->disk, name);
    }
    return error;
}

/* Update w->full with the result of an allocation. REQUIRES: w->lock is held. */
static void note_allocation(fc_wal *w, int error)
{
    if (error == 0 || error == -ENOSPC)
        w->full = error < 0;
}

/* Resize the preallocated file `name` to `size` bytes. Its first `kept` bytes stay allocated, even on error. */
static int resize_file(fc_wal *w, const char *name, uint64_t kept, uint64_t size)
{
    fc_file *file;
    int error = open_file(w, name, FC_FILE_WRITE, &file);
    if (error < 0)
        return error;
    error = size > kept ? fc_file_allocate(file, size) : 0;
    if (error < 0 || size == kept)
        fc_file_truncate(file, kept);
    fc_file_close(file);
    return error;
}

/* Return whether the log thread waits for disk space instead of failing. REQUIRES: w->lock is held. */
static bool waits_for_space(const fc_wal *w) { return w->options.threaded && wal_is_growing(w); }

/* If `error` means that the disk filled up after a growing log had accepted an append, pause and return whether to
 * retry. Writers wait meanwhile, as they do for a slow disk. */
static bool await_space(fc_wal *w, int error)
{
    pthread_mutex_lock(&w->lock);
    bool retry = error == -ENOSPC && waits_for_space(w) && !w->closing;
    w->awaiting_space = retry;
    pthread_mutex_unlock(&w->lock);
    if (retry)
        usleep(SPACE_RETRY_US);
    return retry;
}

/* Set *name to a file of at least `size` bytes that can become the next segment. Prefer the spare file that the
 * maintenance thread prepares, and wait if it is in progress, because two allocations would slow each other. A larger
 * spare is left for a later segment. Without a spare, create a file. If the disk is full, the last resort is the
 * ballast file, which reserves space for this case. */
static int find_spare(fc_wal *w, uint64_t size, const char **name)
{
    pthread_mutex_lock(&w->lock);
    while (w->allocating == WAL_ALLOCATING_SPARE && w->spare_bytes <= size)
        pthread_cond_wait(&w->progress, &w->lock);
    uint64_t spare_bytes = w->spare && w->spare_bytes <= size ? w->spare_bytes : 0;
    pthread_mutex_unlock(&w->lock);
    *name = WAL_SPARE;
    if (spare_bytes == size || (spare_bytes > 0 && resize_file(w, WAL_SPARE, spare_bytes, size) == 0))
        return 0;
    /* Use a different file name, because the maintenance thread may be creating WAL_SPARE concurrently. */
    *name = WAL_NEXT;
    int error = create_zeroed_file(w, *name, size);
    pthread_mutex_lock(&w->lock);
    while (error == -ENOSPC && w->allocating != WAL_ALLOCATING_NOTHING)
        pthread_cond_wait(&w->progress, &w->lock);
    note_allocation(w, error);
    if (error == -ENOSPC && w->spare && w->spare_bytes >= size) {
        *name = WAL_SPARE;
        error = 0;
    } else if (error == -ENOSPC && w->ballast && w->ballast_bytes >= size && !waits_for_space(w)) {
        *name = WAL_BALLAST; /* While the log grows, an urgent append may rename this file at any time. */
        error = 0;
    }
    pthread_mutex_unlock(&w->lock);
    return error;
}

/* Record that the preallocated file `name` has become a segment. The file must already be renamed, because the
 * maintenance thread may now create a new file with that name. */
static void consume_spare(fc_wal *w, const char *name)
{
    pthread_mutex_lock(&w->lock);
    if (strcmp(name, WAL_SPARE) == 0) {
        w->spare = false;
        w->spare_bytes = 0;
    }
    if (strcmp(name, WAL_BALLAST) == 0) {
        w->ballast = false;
        w->urgent_only = true;
    }
    w->claims--;
    pthread_mutex_unlock(&w->lock);
}

/* Create a segment. Sync its header before the rename, and the directory before any record is acknowledged. */
static int make_segment(fc_wal *w, wal_extent e, fc_file **out)
{
    char name[WAL_NAME], reserved[WAL_NAME], header[WAL_HEADER];
    const char *spare = reserved;
    wal_name(name, e.base);
    wal_reserved_name(reserved, e.base);
    wal_encode_segment(header, e);
    int error = open_file(w, reserved, FC_FILE_WRITE, out);
    if (error == -ENOENT) {
        do
            error = find_spare(w, e.size < w->options.segment_bytes ? e.size : w->options.segment_bytes, &spare);
        while (await_space(w, error));
        if (error == 0)
            error = open_file(w, spare, FC_FILE_WRITE, out);
    }
    if (error < 0)
        return error;
    /* The file is too short if its space is only reserved, or if the segment must hold an oversize record. */
    if (fc_file_size(*out) < (int64_t)e.size)
        error = fc_file_allocate(*out, e.size);
    if (error == 0)
        error = fc_file_write(*out, header, sizeof header, 0);
    if (error == 0)
        error = fc_file_sync(*out);
    if (error == 0)
        error = fc_disk_rename(w->disk, spare, name);
    if (error == 0) {
        consume_spare(w, spare);
        error = FC_UNSAFE(FC_UNSAFE_LOG_DIR_NOT_SYNCED) ? 0 : sync_directory(w);
    }
    if (error < 0)
        fc_file_close(*out);
    return error;
}

/* Return an error if the simulated disk of a test has crashed since this log was opened. The log must then open no more
 * files. */
static int check_alive(fc_wal *w)
{
    int64_t size = fc_file_size(w->lock_file);
    return size < 0 ? (int)size : 0;
}

int wal_segment_get(fc_wal *w, wal_extent e, fc_file **out)
{
    pthread_mutex_lock(&w->lock);
    size_t i = w->segments_len;
    while (i > 0 && w->segments[i - 1].e.base != e.base)
        i--;
    fc_file *file = i > 0 ? w->segments[i - 1].file : NULL;
    pthread_mutex_unlock(&w->lock);
    if (file != NULL) {
        *out = file;
        return 0;
    }
    char name[WAL_NAME];
    wal_name(name, e.base);
    int error = check_alive(w);
    if (error == 0)
        error = i > 0 ? open_file(w, name, FC_FILE_WRITE, &file) : make_segment(w, e, &file);
    if (error < 0)
        return error;
    pthread_mutex_lock(&w->lock);
    if (i == 0)
        error = wal_segment_add(w, e);
    if (error == 0) {
        for (i = w->segments_len; w->segments[i - 1].e.base != e.base;)
            i--;
        w->segments[i - 1].file = *out = file;
    }
    pthread_cond_signal(&w->maintenance);
    pthread_mutex_unlock(&w->lock);
    if (error < 0)
        fc_file_close(file);
    return error;
}

void wal_close_full_segments(fc_wal *w)
{
    for (size_t i = w->segments_len; i > 0; i--) {
        wal_segment *s = &w->segments[i - 1];
        if (s->e.base + s->e.size > w->durable)
            continue;
        if (s->file == NULL)
            break; /* Older segments are already closed. */
        fc_file_close(s->file);
        s->file = NULL;
    }
}

/* Background maintenance */

/* Return whether segment `i` is inactive, fully durable and entirely before truncate_before. */
static bool is_obsolete(const fc_wal *w, size_t i)
{
    if (i + 1 >= w->segments_len)
        return false;
    uint64_t end = w->segments[i].e.base + w->segments[i].e.size;
    return end <= w->truncate_before && end <= w->durable;
}

uint64_t wal_releasing_bytes(const fc_wal *w)
{
    uint64_t bytes = 0;
    for (size_t i = 0; is_obsolete(w, i + 1); i++)
        bytes += w->segments[i].e.size;
    return bytes;
}

static bool can_recycle_oldest(const fc_wal *w) { return w->segments[0].e.size == w->spare_target; }

/* Return whether to recycle or delete the oldest segment now. Unless the disk is full, one obsolete segment is kept for
 * reuse, because filling a new file with zeros doubles the bytes written and delays syncs. */
static bool should_release_oldest(const fc_wal *w)
{
    return is_obsolete(w, 0) && (!w->spare || !can_recycle_oldest(w) || is_obsolete(w, 1) || w->full || w->urgent_only);
}

static bool wants_ballast(const fc_wal *w) { return w->options.ballast && !w->ballast; }

static bool wants_ballast_resized(const fc_wal *w)
{
    return w->options.ballast && w->ballast && w->ballast_bytes != w->ballast_target;
}

/* Return whether to allocate the spare segment. After fc_wal_shrink, a spare that is too large is replaced. */
static bool wants_spare(const fc_wal *w) { return !w->spare || (w->shrinking && w->spare_bytes > w->spare_target); }

bool wal_needs_maintenance(const fc_wal *w)
{
    return should_release_oldest(w) || wants_spare(w) || wants_ballast(w) || wants_ballast_resized(w);
}

/* Accept non-urgent appends again once both the spare segment and the ballast file (reserved disk space) exist. */
static void update_urgent_only(fc_wal *w)
{
    if (w->spare && !wants_ballast(w))
        w->urgent_only = false;
}

/* Recycle or delete the oldest segment. Segments are removed strictly in order, with a directory sync after each, so a
 * crash cannot leave a gap. The segment leaves w->segments before its file is reused, so a reader that is still in it
 * reports truncation instead of corruption. */
static int release_oldest(fc_wal *w)
{
    char name[WAL_NAME];
    pthread_mutex_lock(&w->lock);
    wal_extent oldest = w->segments[0].e;
    bool recycle = !w->spare && can_recycle_oldest(w);
    pthread_mutex_unlock(&w->lock);
    wal_name(name, oldest.base);
    int error = wal_record_state(w, oldest.base + oldest.size, 0);
    if (error < 0) {
        pthread_mutex_lock(&w->lock);
        wal_fail(w, error);
        pthread_mutex_unlock(&w->lock);
        return error;
    }
    error = recycle ? fc_disk_rename(w->disk, name, WAL_SPARE) : fc_disk_remove(w->disk, name);
    if (error < 0)
        return error;
    error = sync_directory(w);
    pthread_mutex_lock(&w->lock);
    if (error < 0)
        wal_fail(w, error);
    fc_file_close(w->segments[0].file);
    memmove(w->segments, w->segments + 1, --w->segments_len * sizeof *w->segments);
    if (error == 0 && recycle) {
        w->spare = true;
        w->spare_bytes = oldest.size;
    }
    update_urgent_only(w);
    pthread_mutex_unlock(&w->lock);
    return error < 0 ? error : 1;
}

/* Create the zero-filled file `name`. REQUIRES: w->lock is held; it is released during I/O. */
static int preallocate(fc_wal *w, wal_allocating kind, const char *name, uint64_t size)
{
    w->allocating = kind;
    pthread_mutex_unlock(&w->lock);
    int error = create_zeroed_file(w, name, size);
    pthread_mutex_lock(&w->lock);
    w->allocating = WAL_ALLOCATING_NOTHING;
    pthread_cond_broadcast(&w->progress);
    return error;
}

/* The following three functions require that w->lock is held, and release it during I/O. */

static int allocate_spare(fc_wal *w)
{
    uint64_t size = w->spare_bytes = w->spare_target, smallest = w->options.first_segment_bytes;
    w->spare = false;
    int error = preallocate(w, WAL_ALLOCATING_SPARE, WAL_SPARE, size);
    w->spare = error == 0;
    w->spare_bytes = w->spare ? size : 0;
    /* A log that has outgrown the free space continues with smaller segments before the disk counts as full. */
    if (error == -ENOSPC && size > smallest && wal_is_growing(w)) {
        w->spare_target = size / 2 > smallest ? size / 2 / WAL_ALIGN * WAL_ALIGN : smallest;
        return 0;
    }
    note_allocation(w, error);
    return error;
}

static int allocate_ballast(fc_wal *w)
{
    uint64_t size = w->ballast_target, smallest = w->options.first_segment_bytes;
    int error = preallocate(w, WAL_ALLOCATING_BALLAST, WAL_BALLAST, size);
    w->ballast = error == 0;
    w->ballast_bytes = size;
    /* A ballast that has been used must regain its size. Otherwise, a smaller one is better than none. */
    if (error == -ENOSPC && size > smallest && !w->urgent_only && wal_is_growing(w)) {
        w->ballast_target = smallest;
        return 0;
    }
    note_allocation(w, error);
    return error;
}

/* Resize the ballast in place, so that its space stays reserved. An urgent append may take the file meanwhile, but it
 * uses only the first w->ballast_bytes bytes, which are left untouched. */
static int resize_ballast(fc_wal *w)
{
    uint64_t size = w->ballast_target, kept = size < w->ballast_bytes ? size : w->ballast_bytes;
    w->ballast_bytes = kept;
    pthread_mutex_unlock(&w->lock);
    int error = resize_file(w, WAL_BALLAST, kept, size);
    pthread_mutex_lock(&w->lock);
    if (error == 0)
        w->ballast_bytes = size;
    else if (w->ballast_target == size) /* Try again when the next segment starts. */
        w->ballast_target = kept;
    return 0;
}

int wal_maintain(fc_wal *w)
{
    int error = check_alive(w);
    if (error < 0)
        return error;
    pthread_mutex_lock(&w->lock);
    bool pending = wal_needs_maintenance(w), oldest = should_release_oldest(w);
    if (pending && !oldest) {
        error = wants_ballast(w) ? allocate_ballast(w) : wants_spare(w) ? allocate_spare(w) : resize_ballast(w);
        if (error == 0)
            update_urgent_only(w);
    }
    pthread_mutex_unlock(&w->lock);
    return oldest ? release_oldest(w) : error < 0 ? error : pending;
}

void fc_wal_await_maintenance(fc_wal *w)
{
    while (!w->options.threaded && fc_wal_step(w) > 0)
        ;
    pthread_mutex_lock(&w->lock);
    w->maintenance_awaited = w->running;
    pthread_cond_signal(&w->maintenance);
    while (w->maintenance_awaited && !w->closing)
        pthread_cond_wait(&w->progress, &w->lock);
    pthread_mutex_unlock(&w->lock);
}
