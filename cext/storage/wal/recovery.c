/* What a log finds of itself when it is opened: fc/storage/wal.h tells how a torn tail differs from corruption. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/hash.h"
#include "wal_internal.h"

#define WRITE_PIECE (64u << 10)

typedef struct bases {
    uint64_t *items;
    size_t n, room;
    int error;
} bases;

static int collect(void *ctx, const char *name)
{
    bases *b = ctx;
    uint64_t base;
    if (!wal_parse_name(name, &base))
        return 0;
    if (b->n == b->room) {
        size_t room = b->room ? 2 * b->room : 64;
        uint64_t *items = realloc(b->items, room * sizeof *items);
        if (items == NULL)
            return b->error = -ENOMEM;
        b->items = items;
        b->room = room;
    }
    b->items[b->n++] = base;
    return 0;
}

static int ascending(const void *a, const void *b)
{
    uint64_t x = *(const uint64_t *)a, y = *(const uint64_t *)b;
    return x < y ? -1 : x > y;
}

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

/* What a segment says of itself. */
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

/* All segments, oldest first and without a hole between them. */
static int find_segments(fc_wal *w)
{
    bases found = {0};
    int error = fc_disk_list(w->disk, "", collect, &found);
    if (found.n)
        qsort(found.items, found.n, sizeof *found.items, ascending);
    for (size_t i = 0; i < found.n && error == 0; i++) {
        wal_extent e;
        const wal_extent *before = i > 0 ? &w->segments[i - 1].e : NULL;
        error = read_header(w, found.items[i], &e);
        if (error == 0 && before != NULL && before->base + before->size != e.base)
            error = corrupt(w, before->base + before->size, 0, WAL_MISSING_SEGMENT);
        if (error == 0)
            error = wal_segment_add(w, e);
    }
    free(found.items);
    if (error == FC_WAL_ECORRUPT && w->segments_len > 0) /* can be read until a record is missing */
        w->durable = w->next = w->segments[w->segments_len - 1].e.base + w->segments[w->segments_len - 1].e.size;
    return error;
}

/* Room for a segment, used for one after the other: fresh memory for each is a fault for each page. */
typedef struct bytes {
    char *p;
    uint64_t room;
} bytes;

static int load(fc_wal *w, const wal_segment *s, bytes *out)
{
    char name[WAL_NAME];
    fc_file *file;
    wal_name(name, s->e.base);
    if (s->e.size > out->room) {
        free(out->p);
        out->p = malloc(s->e.size);
        out->room = out->p ? s->e.size : 0;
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

/* The first place at which no record of the log begins. */
typedef struct breach {
    size_t segment;
    uint64_t offset, position;
    uint64_t tail;  /* end, in its segment, of the last record behind it that checks; offset when there is none */
    uint64_t batch; /* where the last batch before it begins */
} breach;

/* Looks behind the breach, in this segment from `offset`. */
static int look_behind(fc_wal *w, const wal_segment *s, const char *p, uint64_t offset, breach *b)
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

/* Goes through the records. *b is where they end. */
static int find_end(fc_wal *w, bytes *room, breach *b)
{
    bool broken = false;
    uint64_t batch = 0;
    for (size_t i = 0; i < w->segments_len; i++) {
        const wal_segment *s = &w->segments[i];
        uint64_t offset = WAL_HEADER;
        int error = load(w, s, room);
        if (error < 0)
            return error;
        const char *p = room->p;
        wal_head head = {0};
        while (!broken) {
            bool good = wal_check(p + offset, s->e, offset, &head);
            if (good && head.type == WAL_END && i + 1 < w->segments_len)
                break;
            if (!good ||
                head.type == WAL_END) { /* an end mark without a next segment was never part of a whole batch */
                *b = (breach){i, offset, s->e.base + offset, offset, batch};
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
            error = look_behind(w, s, p, b->segment == i ? offset : WAL_HEADER, b);
        if (error < 0)
            return error;
    }
    return 0;
}

/* Check that the segments cover what the state file requires. */
static int check_state(fc_wal *w, const breach *end)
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

/* A segment's bytes from one position of the log to another, as they are. */
static int write_again(fc_file *file, const wal_segment *s, uint64_t from, uint64_t to)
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

/* After a kill, without a power cut, what was found may never have been synced; a record that is written next vouches
 * for it. If the sync of the last batch has failed, its pages count as written though they are not: only writing them
 * again brings them to the disk. */
static int sync_all(fc_wal *w, const breach *end)
{
    int error = fc_disk_sync_dir(w->disk, "");
    for (size_t i = 0; i < w->segments_len && error == 0; i++) {
        const wal_segment *s = &w->segments[i];
        char name[WAL_NAME];
        fc_file *file;
        wal_name(name, s->e.base);
        error = fc_disk_file(w->disk, name, FC_FILE_WRITE, &file);
        if (error == 0) {
            if (s->e.base + s->e.size > end->batch)
                error = write_again(file, s, end->batch, end->position);
            if (error == 0)
                error = fc_file_sync(file);
            fc_file_close(file);
        }
    }
    return error;
}

/* Later segments go, newest first, then what is left of the unfinished batch: one of its records, found again after new
 * ones had been written up to it, would come back to life. */
static int cut(fc_wal *w, const breach *b)
{
    char name[WAL_NAME];
    int error = 0;
    while (error == 0 && w->segments_len > b->segment + 1) {
        wal_name(name, w->segments[w->segments_len - 1].e.base);
        error = fc_disk_remove(w->disk, name);
        if (error == 0)
            error = fc_disk_sync_dir(w->disk, "");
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

/* What another life was preparing is made anew, but for a ballast of the right size. */
static int clear_preparations(fc_wal *w)
{
    static const char *const names[] = {WAL_SPARE, WAL_NEXT};
    fc_file *file;
    for (size_t i = 0; i < FC_ARRAY_LEN(names); i++) {
        int error = fc_disk_remove(w->disk, names[i]);
        if (error < 0 && error != -ENOENT)
            return error;
    }
    int error = fc_disk_file(w->disk, WAL_BALLAST, FC_FILE_READ, &file);
    if (error < 0)
        return error == -ENOENT ? 0 : error;
    w->ballast = fc_file_size(file) == (int64_t)w->options.segment_bytes;
    fc_file_close(file);
    return w->ballast ? 0 : fc_disk_remove(w->disk, WAL_BALLAST);
}

/* Start a new log, unless one has been here. Its first segment is created by wal_recover. */
static int begin(fc_wal *w)
{
    if (w->options.must_exist || w->state_file.log_existed)
        return corrupt_file(w, WAL_ALL_SEGMENTS, 0, WAL_MISSING_LOG);
    w->e = (wal_extent){0, w->options.segment_bytes, (uint32_t)fc_hash_next(&w->salts)};
    w->claims = 1;
    w->durable = w->next = WAL_HEADER;
    return 0;
}

/* Find the end of an existing log and cut a torn tail off. Changes nothing if the log is damaged. */
static int resume(fc_wal *w, bool state_damaged)
{
    breach end = {0};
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
        error = cut(w, &end);
    return error == 0 ? sync_all(w, &end) : error;
}

/* If the ballast was used before the restart, the space that is left stays reserved for urgent appends. */
static void restore_reserve(fc_wal *w)
{
    w->tight = w->state_file.state.tight && w->options.ballast && !w->ballast;
    while (w->tight && wal_chore(w) > 0)
        ;
}

int wal_recover(fc_wal *w)
{
    fc_file *file;
    int state_error = wal_state_read(w->disk, &w->state_file);
    int error = state_error == 0 || state_error == FC_WAL_ECORRUPT ? find_segments(w) : state_error;
    if (error == 0)
        error = w->segments_len > 0 ? resume(w, state_error < 0) : begin(w);
    if (error == 0)
        error = clear_preparations(w);
    if (error == 0)
        error = wal_segment_get(w, w->e, &file);
    if (error < 0)
        return error;
    restore_reserve(w);
    return wal_record_state(w, w->segments[0].e.base, w->durable);
}
