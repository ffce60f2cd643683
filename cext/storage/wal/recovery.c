/* WAL recovery on open. fc/storage/wal.h explains how a torn tail is distinguished from corruption. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/hash.h"
#include "fc/storage/names.h"
#include "listing.h"
#include "wal_internal.h"

#define WRITE_PIECE (64u << 10)

static int corrupt_file(fc_wal *w, const char *name, uint64_t offset, const char *what)
{
    strcpy(w->report.corrupt_name, name);
    w->report.corrupt_offset = offset;
    w->report.corrupt_what = what;
    return FC_WAL_ECORRUPT;
}

static int corrupt(fc_wal *w, uint64_t base, uint64_t offset, const char *what)
{
    char name[WAL_NAME];
    wal_name(name, base);
    return corrupt_file(w, name, offset, what);
}

/* Read and validate a segment's header and file size. */
static int read_header(fc_wal *w, uint64_t base, wal_extent *e)
{
    char name[WAL_NAME], header[WAL_HEADER];
    fc_file *file;
    wal_name(name, base);
    int error = fc_disk_file(w->disk, name, FC_FILE_READ, &file);
    if (error < 0)
        return error;
    error = fc_file_read(file, header, sizeof header, 0);
    if (error == 0)
        error = wal_decode_segment(header, base, e);
    int64_t size = fc_file_size(file);
    fc_file_close(file);
    if (error == FC_DISK_SHORT || error == FC_WAL_ECORRUPT)
        return corrupt(w, base, 0, WAL_DAMAGED_HEADER);
    if (error == 0 && size < (int64_t)e->size)
        return size < 0 ? (int)size : corrupt(w, base, (uint64_t)size, WAL_SHORT_SEGMENT);
    return error;
}

/* Add the listed segments to the log, and check that they are contiguous. */
static int find_segments(fc_wal *w, const wal_listing *listing)
{
    int error = 0;
    for (size_t i = 0; i < listing->segments && error == 0; i++) {
        wal_extent e;
        const wal_extent *before = i > 0 ? &w->segments[i - 1].e : NULL;
        error = read_header(w, listing->files[i].base, &e);
        if (error == 0 && before != NULL && before->base + before->size != e.base)
            error = corrupt(w, before->base + before->size, 0, WAL_MISSING_SEGMENT);
        if (error == 0)
            error = wal_segment_add(w, e);
    }
    /* After corruption, end the log at the last good segment, so that it can still be read up to there. */
    if (error == FC_WAL_ECORRUPT && w->segments_len > 0)
        w->durable = w->next = w->segments[w->segments_len - 1].e.base + w->segments[w->segments_len - 1].e.size;
    return error;
}

/* A buffer for the contents of one segment file. All segments share it, because newly allocated memory causes page
 * faults. */
typedef struct bytes {
    char *p;
    uint64_t capacity;
} bytes;

static int load(fc_wal *w, const wal_segment *s, bytes *out)
{
    char name[WAL_NAME];
    fc_file *file;
    wal_name(name, s->e.base);
    if (s->e.size > out->capacity) {
        free(out->p);
        out->p = malloc(s->e.size);
        out->capacity = out->p ? s->e.size : 0;
    }
    if (out->p == NULL)
        return -ENOMEM;
    int error = fc_disk_file(w->disk, name, FC_FILE_READ, &file);
    if (error == 0) {
        error = fc_file_read(file, out->p, s->e.size, 0);
        fc_file_close(file);
    }
    return error;
}

/* The end of the valid log: the first position without a valid record. */
typedef struct log_end {
    size_t segment;
    uint64_t offset, position;
    /* Offset in this segment at which the intact records after the invalid one end. Equals `offset` if there are
     * none. */
    uint64_t tail;
    uint64_t batch; /* WAL position at which the last group commit in the valid log starts. */
} log_end;

/* Search for valid records after the first invalid one. If one belongs to a later group commit, the invalid record must
 * have been synced, so the log is corrupt. Otherwise the records are the remains of a write that a crash
 * interrupted. */
static int scan_tail(fc_wal *w, const wal_segment *s, const char *p, uint64_t offset, log_end *b)
{
    bool same = s->e.base == w->segments[b->segment].e.base;
    for (; offset + WAL_RECORD <= s->e.size; offset += WAL_ALIGN) {
        wal_head head;
        if (p[offset + 12] == 0 || !wal_check(p + offset, s->e, offset, &head))
            continue;
        if (s->e.base + offset - head.batch > b->position) {
            w->durable = w->next = b->position;
            return corrupt(w, w->segments[b->segment].e.base, b->offset, WAL_DAMAGED_RECORD);
        }
        w->report.torn_bytes += wal_record_bytes(head.length);
        offset += wal_record_bytes(head.length) - WAL_ALIGN;
        if (same)
            b->tail = offset + WAL_ALIGN;
    }
    return 0;
}

/* Scan all records and set *b to the end of the valid log. */
static int find_end(fc_wal *w, bytes *buffer, log_end *b)
{
    bool broken = false;
    uint64_t batch = 0;
    for (size_t i = 0; i < w->segments_len; i++) {
        const wal_segment *s = &w->segments[i];
        uint64_t offset = WAL_HEADER;
        int error = load(w, s, buffer);
        if (error < 0)
            return error;
        const char *p = buffer->p;
        wal_head head = {0};
        while (!broken) {
            bool good = wal_check(p + offset, s->e, offset, &head);
            if (good && head.type == WAL_END && i + 1 < w->segments_len)
                break;
            /* An end-of-segment marker without a following segment means that a crash interrupted the write. */
            if (!good || head.type == WAL_END) {
                *b = (log_end){i, offset, s->e.base + offset, offset, batch};
                broken = true;
                if (!good)
                    w->report.torn_bytes = wal_unreadable_bytes(p + offset, s->e, offset, w->state_file.present);
                break;
            }
            w->report.records++;
            batch = s->e.base + offset - head.batch;
            offset += wal_record_bytes(head.length);
        }
        if (broken)
            error = scan_tail(w, s, p, b->segment == i ? offset : WAL_HEADER, b);
        if (error < 0)
            return error;
    }
    return 0;
}

/* Check that the log has the oldest segment and reaches the synced position that the state file records. */
static int check_state(fc_wal *w, const log_end *end)
{
    wal_state state = w->state_file.state;
    wal_extent last = w->segments[w->segments_len - 1].e;
    if (w->state_file.present && w->segments[0].e.base > state.first)
        return corrupt(w, state.first, 0, WAL_MISSING_SEGMENT);
    if (state.synced > last.base + last.size)
        return corrupt(w, last.base + last.size, 0, WAL_MISSING_SEGMENT);
    if (state.synced > end->position)
        return corrupt(w, w->segments[end->segment].e.base, end->offset, WAL_DAMAGED_RECORD);
    return 0;
}

/* Rewrite the segment's bytes in the position range [from, to) to mark their pages dirty. */
static int rewrite_range(fc_file *file, const wal_segment *s, uint64_t from, uint64_t to)
{
    char piece[WRITE_PIECE];
    int error = 0;
    from = from > s->e.base ? from - s->e.base : 0;
    to = to < s->e.base + s->e.size ? to - s->e.base : s->e.size;
    for (size_t n; from < to && error == 0; from += n) {
        n = to - from < sizeof piece ? to - from : sizeof piece;
        error = fc_file_read(file, piece, n, from);
        if (error == 0)
            error = fc_file_write(file, piece, n, from);
    }
    return error;
}

/* Make those names durable that a failed directory sync may have left only in the cache. The log stops at such a
 * failure, so this concerns only files that were created after its last record. */
static int renew_names(fc_wal *w, const log_end *end)
{
    char name[WAL_NAME];
    int error = 0;
    wal_name(name, w->e.base);
    if (end->offset == WAL_HEADER && w->state_file.state.synced < end->position)
        error = fc_names_renew(w->disk, name);
    if (error == 0 && end->position == WAL_HEADER && w->state_file.present)
        error = fc_names_renew(w->disk, WAL_STATE);
    return error;
}

/* Sync the recovered log, which may be only in the page cache after a process crash. The last group commit is written
 * again first: if its fsync failed, Linux marked the pages clean, and another fsync alone would skip them. */
static int sync_all(fc_wal *w, const log_end *end)
{
    int error = fc_names_sync(w->disk);
    for (size_t i = 0; i < w->segments_len && error == 0; i++) {
        const wal_segment *s = &w->segments[i];
        char name[WAL_NAME];
        fc_file *file;
        wal_name(name, s->e.base);
        error = fc_disk_file(w->disk, name, FC_FILE_WRITE, &file);
        if (error == 0) {
            if (s->e.base + s->e.size > end->batch)
                error = rewrite_range(file, s, end->batch, end->position);
            if (error == 0)
                error = fc_file_sync(file);
            fc_file_close(file);
        }
    }
    return error;
}

/* Remove the segment at `base`. It is emptied first, so that it counts as removed even if its name returns. */
static int remove_segment(fc_wal *w, uint64_t base)
{
    char name[WAL_NAME];
    fc_file *file;
    wal_name(name, base);
    int error = fc_disk_file(w->disk, name, FC_FILE_WRITE, &file);
    if (error < 0)
        return error;
    error = fc_file_truncate(file, 0);
    if (error == 0)
        error = fc_file_sync(file);
    fc_file_close(file);
    return error < 0 ? error : fc_disk_remove(w->disk, name);
}

/* Finish the removals that an earlier run began. The state file is written again first, because the version that no
 * longer requires these segments may be only in the cache. */
static int remove_leftovers(fc_wal *w, const wal_listing *listing)
{
    int error = 0;
    if (listing->removed > 0 && w->state_file.present)
        error = wal_state_write(w->disk, &w->state_file, w->state_file.state);
    for (size_t i = 0; i < listing->removed && error == 0; i++) {
        wal_listed_file leftover = listing->files[listing->segments + i];
        char name[WAL_NAME];
        wal_name(name, leftover.base);
        /* An empty file is emptied again, in case that change is only in the cache too. */
        error = leftover.bytes > 0 ? fc_disk_remove(w->disk, name) : remove_segment(w, leftover.base);
    }
    return error;
}

/* Remove the incomplete write that a crash left after `b`, the end of the valid log. Delete all later segments, newest
 * first, and overwrite the leftover records in the last remaining segment with zeros. Otherwise they could be taken for
 * valid records once the log grows up to them. */
static int truncate_torn_tail(fc_wal *w, const log_end *b)
{
    char name[WAL_NAME];
    int error = 0;
    while (error == 0 && w->segments_len > b->segment + 1) {
        error = remove_segment(w, w->segments[w->segments_len - 1].e.base);
        w->segments_len--;
    }
    const wal_segment *s = &w->segments[b->segment];
    uint64_t n = (b->tail > b->offset + WAL_RECORD ? b->tail : b->offset + WAL_RECORD) - b->offset;
    char *zeros = calloc(1, n);
    fc_file *file;
    wal_name(name, s->e.base);
    if (zeros == NULL)
        error = -ENOMEM;
    if (error == 0)
        error = fc_disk_file(w->disk, name, FC_FILE_WRITE, &file);
    if (error == 0) {
        error = fc_file_write(file, zeros, n, b->offset);
        if (error == 0)
            error = fc_file_sync(file);
        fc_file_close(file);
    }
    free(zeros);
    return error;
}

/* Copy `name` to `ctx` and stop the listing if it is a file that was prepared to become a segment. */
static int find_spare_file(void *ctx, const char *name)
{
    if (strcmp(name, WAL_SPARE) != 0 && strcmp(name, WAL_NEXT) != 0 && !wal_is_reserved_name(name))
        return 0;
    snprintf(ctx, WAL_NAME, "%s", name);
    return 1;
}

/* Delete spare segments from the previous run. Keep the ballast file (reserved disk space) if it is wanted and its size
 * is usable. */
static int remove_spare_files(fc_wal *w)
{
    char name[WAL_NAME];
    fc_file *file;
    int error;
    while ((error = fc_disk_list(w->disk, "", find_spare_file, name)) == 1)
        if ((error = fc_disk_remove(w->disk, name)) < 0)
            break;
    if (error == 0)
        error = fc_disk_file(w->disk, WAL_BALLAST, FC_FILE_READ, &file);
    if (error < 0)
        return error == -ENOENT ? 0 : error;
    uint64_t size = w->ballast_bytes = (uint64_t)fc_file_size(file);
    w->ballast = w->options.ballast && size >= w->options.first_segment_bytes && size <= w->options.segment_bytes &&
                 size % WAL_ALIGN == 0;
    fc_file_close(file);
    if (!w->ballast)
        return fc_disk_remove(w->disk, WAL_BALLAST);
    w->ballast_target = size;
    return 0;
}

/* Start a new log, or report corruption if one existed before. wal_recover creates the first segment. */
static int begin(fc_wal *w, const wal_listing *listing)
{
    if (w->options.must_exist || w->state_file.log_existed || listing->removed > 0)
        return corrupt_file(w, WAL_ALL_SEGMENTS, 0, WAL_MISSING_LOG);
    w->e = (wal_extent){0, w->options.first_segment_bytes, (uint32_t)fc_hash_next(&w->salts)};
    w->claims = 1;
    w->durable = w->next = WAL_HEADER;
    return 0;
}

/* Find the end of an existing log and cut a torn tail off. Changes nothing if the log is damaged. */
static int resume(fc_wal *w, const wal_listing *listing, bool state_damaged)
{
    log_end end = {0};
    bytes buffer = {0};
    int error = find_end(w, &buffer, &end);
    free(buffer.p);
    if (error < 0)
        return error;
    w->e = w->segments[end.segment].e;
    w->durable = w->next = end.position;
    wal_name(w->report.torn_name, w->e.base);
    w->report.torn_offset = end.offset;
    error = state_damaged ? corrupt_file(w, WAL_STATE, 0, WAL_DAMAGED_STATE) : check_state(w, &end);
    if (error == 0)
        error = remove_leftovers(w, listing);
    if (error == 0)
        error = truncate_torn_tail(w, &end);
    if (error == 0)
        error = renew_names(w, &end);
    return error == 0 ? sync_all(w, &end) : error;
}

/* If the disk was full before the restart and the log was using its reserved space, keep accepting only urgent appends
 * until that reserve is allocated again. */
static void restore_reserve(fc_wal *w)
{
    w->urgent_only = w->state_file.state.urgent_only && w->options.ballast && !w->ballast;
    while (w->urgent_only && wal_maintain(w) > 0)
        ;
}

/* Read the state file and the segments, and resume or begin the log. */
static int find_log(fc_wal *w)
{
    int error = wal_state_read(w->disk, &w->state_file);
    bool state_damaged = error == FC_WAL_ECORRUPT;
    if (error < 0 && !state_damaged)
        return error;
    wal_listing listing;
    error = wal_list(w->disk, w->state_file.state.first, &listing);
    if (error == 0)
        error = find_segments(w, &listing);
    if (error == 0)
        error = w->segments_len > 0 ? resume(w, &listing, state_damaged) : begin(w, &listing);
    free(listing.files);
    return error;
}

int wal_recover(fc_wal *w)
{
    fc_file *file;
    int error = fc_names_recover(w->disk);
    if (error == 0)
        error = find_log(w);
    if (error == 0)
        error = remove_spare_files(w);
    if (error == 0)
        error = wal_segment_get(w, w->e, &file);
    if (error < 0)
        return error;
    wal_set_targets(w, w->e.size);
    restore_reserve(w);
    return wal_record_state(w, w->segments[0].e.base, w->durable);
}
