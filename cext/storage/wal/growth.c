/* The sizes of WAL segments, and the disk space for segments that appends have started.
 *
 * An accepted append must not fail for lack of space when the log thread writes it. With full-size segments, the spare
 * segment or the ballast holds everything that can be buffered. Smaller segments cannot, so while the log grows, an
 * append that exceeds the spare segment checks the free space. If that is ample, the log thread creates the segment,
 * because the caller may be an event loop. On a nearly full disk, the append reserves the space itself. */
#include <errno.h>
#include <stdio.h>
#include <string.h>

#include "wal_internal.h"

/* Free space is ample if it exceeds this many full-size segments, plus a margin for other users of the disk. */
#define AMPLE_SEGMENTS 4u
#define AMPLE_MARGIN_BYTES (64u << 20)

void wal_reserved_name(char out[WAL_NAME], uint64_t base)
{
    snprintf(out, WAL_NAME, "%016llx.tmp", (unsigned long long)base);
}

bool wal_is_reserved_name(const char *name)
{
    return strspn(name, "0123456789abcdef") == 16 && strcmp(name + 16, ".tmp") == 0;
}

bool wal_is_growing(const fc_wal *w)
{
    uint64_t largest = w->options.segment_bytes;
    return w->e.size < largest || (w->spare_bytes && w->spare_bytes < largest) ||
           (w->ballast && w->ballast_bytes < largest);
}

static uint64_t capped(const fc_wal *w, uint64_t size)
{
    return size < w->options.segment_bytes ? size : w->options.segment_bytes;
}

void wal_set_targets(fc_wal *w, uint64_t size)
{
    size = size > w->options.first_segment_bytes ? size : w->options.first_segment_bytes;
    w->spare_target = capped(w, 2 * size);
    if (w->ballast_target < size) /* The ballast keeps its size if a nearly full disk forces smaller segments. */
        w->ballast_target = capped(w, size);
}

/* Return the smallest regular segment size that holds `needed` bytes, or `needed` for an oversize record. */
static uint64_t size_for(const fc_wal *w, uint64_t needed)
{
    uint64_t size = w->options.first_segment_bytes;
    while (size < needed)
        size *= 2;
    return needed > w->options.segment_bytes ? needed : capped(w, size);
}

/* Reserve `size` bytes for the segment after w->e, by extending the spare segment or else in a new file. */
static int reserve(fc_wal *w, bool extend_spare, uint64_t size)
{
    char name[WAL_NAME];
    fc_file *file;
    wal_reserved_name(name, w->e.base + w->e.size);
    if (fc_file_size(w->lock_file) < 0) /* The simulated disk of a test has crashed, so no file may be opened. */
        return -EIO;
    int error =
        fc_disk_file(w->disk, extend_spare ? WAL_SPARE : name, extend_spare ? FC_FILE_WRITE : FC_FILE_CREATE, &file);
    if (error < 0)
        return error;
    error = fc_file_reserve(file, size);
    if (extend_spare && error == 0)
        w->spare_bytes = size;
    else if (extend_spare) /* Release the part that was reserved. */
        fc_file_truncate(file, w->spare_bytes);
    else if (error < 0)
        fc_disk_remove(w->disk, name);
    fc_file_close(file);
    return error;
}

/* Turn the ballast into the reserved file of the segment after w->e. */
static bool take_ballast(fc_wal *w)
{
    char name[WAL_NAME];
    wal_reserved_name(name, w->e.base + w->e.size);
    if (fc_disk_rename(w->disk, WAL_BALLAST, name) < 0)
        return false;
    w->ballast = false;
    w->ballast_target = w->ballast_bytes;
    w->urgent_only = true;
    return true;
}

/* Return whether the log thread can be left to create a segment of `size` bytes. Querying the free space does not wait
 * for the disk, whereas creating or extending a file may wait for the file system's journal. */
static bool can_defer_allocation(fc_wal *w, uint64_t size)
{
    uint64_t largest = w->options.segment_bytes;
    return w->options.threaded && size <= largest &&
           fc_disk_free_bytes(w->disk) >= (int64_t)(AMPLE_SEGMENTS * largest + AMPLE_MARGIN_BYTES);
}

/* Return the size of the next segment of a growing log, for which there is then space, or 0 if the disk is full.
 * Other errors are left to the log thread, which waits for a free descriptor or fails the log. */
static uint64_t claim_while_growing(fc_wal *w, uint64_t needed, bool urgent)
{
    bool spare = w->spare && w->claims == 0;
    if (spare && w->spare_bytes >= needed)
        return w->spare_bytes;
    uint64_t least = size_for(w, needed);
    if (can_defer_allocation(w, least))
        return w->spare_target > least ? w->spare_target : least;
    if (!w->full || w->spare) { /* Without a spare, the maintenance thread is already polling for space. */
        if (w->spare_target > least && reserve(w, spare, w->spare_target) != -ENOSPC)
            return w->spare_target;
        if (reserve(w, spare, least) != -ENOSPC)
            return least;
    }
    w->refused_bytes = least;
    return urgent && w->ballast && w->ballast_bytes >= needed && take_ballast(w) ? w->ballast_bytes : 0;
}

static uint64_t claim_full_size(fc_wal *w, uint64_t needed, bool urgent)
{
    if (w->full && w->claims >= w->spare) {
        if (!urgent || w->claims >= (uint32_t)w->spare + w->ballast)
            return 0;
        w->urgent_only = true;
    }
    return needed > w->options.segment_bytes ? needed : w->options.segment_bytes;
}

int wal_segment_claim(fc_wal *w, uint64_t needed, bool urgent, uint64_t *size)
{
    *size = wal_is_growing(w) ? claim_while_growing(w, needed, urgent) : claim_full_size(w, needed, urgent);
    if (*size == 0)
        return -ENOSPC;
    w->claims++;
    w->shrinking = false;
    if (*size >= w->refused_bytes)
        w->refused_bytes = 0;
    wal_set_targets(w, *size);
    return 0;
}

int wal_segment_claim_smallest(fc_wal *w)
{
    int error = reserve(w, false, w->options.first_segment_bytes);
    if (error < 0)
        return error;
    w->claims++;
    w->shrinking = true;
    w->ballast_target = 0;
    wal_set_targets(w, w->options.first_segment_bytes);
    return 0;
}

static bool is_free(fc_wal *w, uint64_t bytes)
{
    int64_t free_bytes = fc_disk_free_bytes(w->disk);
    return free_bytes < 0 || (uint64_t)free_bytes >= bytes;
}

bool wal_still_lacks_space(fc_wal *w)
{
    if (w->refused_bytes && !w->closing && is_free(w, w->refused_bytes))
        w->refused_bytes = 0;
    return w->refused_bytes > 0;
}

bool fc_wal_has_space(fc_wal *w, uint64_t length)
{
    uint64_t needed = WAL_HEADER + wal_record_bytes(length) + WAL_RECORD;
    pthread_mutex_lock(&w->lock);
    uint64_t largest = w->options.segment_bytes;
    bool is_bulk = length > largest / 2, in_segment = w->next - w->e.base + needed <= w->e.size;
    bool secured = !wal_is_growing(w) || (w->spare && w->claims == 0 && w->spare_bytes >= needed) ||
                   (w->ballast && w->ballast_bytes >= needed);
    /* Bulk data loses some space at the end of each segment, and must leave room for the next spare segment. Its
     * refusal does not make the disk count as full, because smaller records may still fit. */
    bool fits = in_segment || (is_bulk ? is_free(w, needed + needed / 16 + (w->claims + 2) * largest)
                                       : secured || is_free(w, size_for(w, needed)));
    if (!fits && !is_bulk)
        w->refused_bytes = size_for(w, needed);
    pthread_mutex_unlock(&w->lock);
    return fits;
}
