/* Offline WAL scanning for integrity checks and repair. */
#include "fc/storage/wal_scan.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/varint.h"
#include "listing.h"
#include "state_file.h"

/* The start position of a record's segment, the record's offset in that segment, and their sum. */
typedef struct record_location {
    uint64_t base, offset, position;
} record_location;

struct fc_wal_scan {
    fc_disk *disk;
    wal_extent *segments; /* Oldest first. `size` is 0 until the header is read. */
    uint64_t *file_bytes;
    size_t n, next;
    wal_state_file state_file;
    bool state_damaged, finished;
    bool searching; /* Set while the scan searches for the next valid record after an invalid one. */
    record_location first_invalid;
    fc_wal_scan_report report;
};

static int list_segments(fc_wal_scan *s)
{
    wal_listing listing;
    int error = wal_list(s->disk, s->state_file.state.first, &listing);
    s->segments = calloc(listing.segments + 1, sizeof *s->segments);
    s->file_bytes = calloc(listing.segments + 1, sizeof *s->file_bytes);
    if (s->segments == NULL || s->file_bytes == NULL)
        error = -ENOMEM;
    for (; error == 0 && s->n < listing.segments; s->n++) {
        wal_listed_file listed = listing.files[s->n];
        s->segments[s->n].base = listed.base;
        s->file_bytes[s->n] = listed.bytes;
        s->report.bytes += listed.bytes;
    }
    s->state_file.log_existed |= listing.removed > 0;
    free(listing.files);
    return error;
}

int fc_wal_scan_open(fc_disk *disk, fc_wal_scan **out)
{
    fc_wal_scan *s = calloc(1, sizeof *s);
    if (s == NULL)
        return -ENOMEM;
    s->disk = disk;
    int error = wal_state_read(disk, &s->state_file);
    s->state_damaged = error == FC_WAL_ECORRUPT;
    if (error == 0 || s->state_damaged)
        error = list_segments(s);
    if (error < 0) {
        fc_wal_scan_close(s);
        return error;
    }
    s->report.segments = s->n;
    s->report.first = s->n ? s->segments[0].base : 0;
    s->report.end = s->report.first + WAL_HEADER;
    *out = s;
    return 0;
}

void fc_wal_scan_close(fc_wal_scan *s)
{
    if (s == NULL)
        return;
    free(s->segments);
    free(s->file_bytes);
    free(s);
}

const fc_wal_scan_report *fc_wal_scan_get_report(const fc_wal_scan *s) { return &s->report; }

void fc_wal_scan_name(const fc_wal_scan *s, size_t i, char out[24]) { wal_name(out, s->segments[i].base); }

/* Return a malloc'd copy of a segment's first `n` bytes, with unreadable parts zeroed. */
static char *load(fc_wal_scan *s, size_t i, uint64_t n)
{
    enum { PIECE = 64 << 10 };
    char name[WAL_NAME], *p = calloc(1, n + 1);
    fc_file *file;
    wal_name(name, s->segments[i].base);
    if (p == NULL || fc_disk_file(s->disk, name, FC_FILE_READ, &file) < 0)
        return p;
    for (uint64_t at = 0; at < n && at < s->file_bytes[i]; at += PIECE) {
        uint64_t left = s->file_bytes[i] - at < n - at ? s->file_bytes[i] - at : n - at;
        if (fc_file_read(file, p + at, left < PIECE ? left : PIECE, at) < 0)
            memset(p + at, 0, left < PIECE ? left : PIECE);
    }
    fc_file_close(file);
    return p;
}

static void report_corruption(fc_wal_scan *s, uint64_t base, uint64_t offset, const char *what, fc_wal_damage_fn fn,
                              void *ctx)
{
    char name[WAL_NAME];
    wal_name(name, base);
    s->report.damages++;
    fn(ctx, name, offset, what);
}

/* Read the header of segment `i`. A corrupt header is reported, but its checksum salt may be intact, so the scan still
 * uses it. A wrong salt only makes the segment's records fail their checksums. Returns FC_WAL_EFORMAT for an
 * unsupported format version. */
static int read_header(fc_wal_scan *s, size_t i, fc_wal_damage_fn fn, void *ctx)
{
    wal_extent *e = &s->segments[i];
    uint64_t base = e->base;
    char *p = load(s, i, WAL_HEADER);
    if (p == NULL)
        return -ENOMEM;
    int error = wal_decode_segment(p, base, e);
    if (error < 0) {
        uint64_t size = s->file_bytes[i] & ~(uint64_t)(WAL_ALIGN - 1);
        size = size > WAL_SEGMENT_MAX ? WAL_SEGMENT_MAX : size < WAL_HEADER ? WAL_HEADER : size;
        *e = (wal_extent){base, size, fc_get32(p + 24)};
        report_corruption(s, base, 0, WAL_DAMAGED_HEADER, fn, ctx);
    } else if (s->file_bytes[i] < e->size) {
        report_corruption(s, base, s->file_bytes[i], WAL_SHORT_SEGMENT, fn, ctx);
    }
    free(p);
    return error == FC_WAL_EFORMAT ? error : 0;
}

/* Scan a segment's records, resynchronizing after invalid ones. */
static void scan_segment(fc_wal_scan *s, size_t i, const char *p, fc_wal_damage_fn fn, void *ctx)
{
    const wal_extent *e = &s->segments[i];
    for (uint64_t offset = WAL_HEADER; offset + WAL_RECORD <= e->size;) {
        wal_head head;
        bool good = p[offset + 12] != 0 && wal_check(p + offset, *e, offset, &head);
        if (good && s->searching &&
            (e->base + offset - head.batch > s->first_invalid.position ||
             s->state_file.state.synced > s->first_invalid.position)) {
            report_corruption(s, s->first_invalid.base, s->first_invalid.offset, WAL_DAMAGED_RECORD, fn, ctx);
            s->searching = false;
        }
        if (good && head.type == WAL_END && !s->searching && i + 1 < s->n) {
            s->report.end = e->base + offset;
            return;
        }
        /* An end marker without a following segment is treated like an invalid record. */
        if (!s->searching && (!good || head.type == WAL_END)) {
            s->searching = true;
            s->first_invalid = (record_location){e->base, offset, e->base + offset};
            s->report.torn_bytes = good ? 0 : wal_unreadable_bytes(p + offset, *e, offset, s->state_file.present);
        }
        if (!good) {
            offset += WAL_ALIGN;
            continue;
        }
        if (head.type != WAL_END)
            s->report.records++;
        if (s->searching)
            s->report.torn_bytes += wal_record_bytes(head.length);
        offset += wal_record_bytes(head.length);
        s->report.end = e->base + offset;
    }
}

/* Finish the scan and record where the log ends. Report damage through `fn` if the state file shows that segments or
 * synced records are missing. */
static void finish(fc_wal_scan *s, fc_wal_damage_fn fn, void *ctx)
{
    wal_state state = s->state_file.state;
    if (s->searching)
        s->report.end = s->first_invalid.position;
    if (!s->searching || state.synced > s->first_invalid.position)
        s->report.torn_bytes = 0;
    if (s->n == 0 ? s->state_file.log_existed : s->state_damaged) {
        s->report.damages++;
        fn(ctx, s->n ? WAL_STATE : WAL_ALL_SEGMENTS, 0, s->n ? WAL_DAMAGED_STATE : WAL_MISSING_LOG);
    } else if (s->state_file.present) {
        if (s->report.first > state.first)
            report_corruption(s, state.first, 0, WAL_MISSING_SEGMENT, fn, ctx);
        if (state.synced > s->report.beyond)
            report_corruption(s, s->report.beyond, 0, WAL_MISSING_SEGMENT, fn, ctx);
        else if (s->searching && state.synced > s->first_invalid.position)
            report_corruption(s, s->first_invalid.base, s->first_invalid.offset, WAL_DAMAGED_RECORD, fn, ctx);
    }
    if (s->report.beyond < state.synced)
        s->report.beyond = state.synced;
    s->finished = true;
}

int fc_wal_scan_step(fc_wal_scan *s, fc_wal_damage_fn fn, void *ctx)
{
    if (s->next == s->n) {
        if (!s->finished)
            finish(s, fn, ctx);
        return 0;
    }
    size_t i = s->next++;
    int error = read_header(s, i, fn, ctx);
    if (error < 0)
        return error;
    const wal_extent *e = &s->segments[i], *before = i ? &s->segments[i - 1] : NULL;
    /* A crash cannot leave a gap between segments, so a gap means that a segment is missing. */
    if (before && before->base + before->size != e->base) {
        report_corruption(s, before->base + before->size, 0, WAL_MISSING_SEGMENT, fn, ctx);
        s->searching = false;
    }
    char *p = load(s, i, e->size);
    if (p == NULL)
        return -ENOMEM;
    if (s->report.end < e->base + WAL_HEADER)
        s->report.end = e->base + WAL_HEADER;
    scan_segment(s, i, p, fn, ctx);
    free(p);
    s->report.bytes_done += s->file_bytes[i];
    s->report.beyond = e->base + e->size;
    return 1;
}

int fc_wal_scan_records(fc_wal_scan *s, size_t i, fc_wal_pos after, fc_wal_record_fn fn, void *ctx)
{
    const wal_extent *e = &s->segments[i];
    char *p = load(s, i, e->size);
    int status = p ? 0 : -ENOMEM;
    uint64_t end = s->report.end > e->base ? s->report.end - e->base : 0;
    for (uint64_t offset = WAL_HEADER; status == 0 && offset + WAL_RECORD <= e->size && offset < end;) {
        wal_head head;
        if (p[offset + 12] == 0 || !wal_check(p + offset, *e, offset, &head)) {
            offset += WAL_ALIGN;
            continue;
        }
        if (head.type == WAL_END)
            break;
        const char *payload = p + offset + WAL_RECORD;
        offset += wal_record_bytes(head.length);
        if (e->base + offset > after)
            status = fn(ctx, &(fc_wal_record){e->base + offset, head.type, {payload, head.length}});
    }
    free(p);
    return status;
}

/* Create the file `name`, or open the empty one that an interrupted attempt has left. Scans do not list that. */
static int create_segment_file(fc_disk *disk, const char *name, fc_file **out)
{
    int error = fc_disk_file(disk, name, FC_FILE_CREATE, out);
    if (error != -EEXIST)
        return error;
    error = fc_disk_file(disk, name, FC_FILE_WRITE, out);
    if (error < 0 || fc_file_size(*out) == 0)
        return error;
    fc_file_close(*out);
    return -EEXIST;
}

int fc_wal_begin_at(fc_disk *disk, fc_wal_pos position, uint32_t salt)
{
    char name[WAL_NAME], header[WAL_HEADER];
    fc_file *file;
    if (position % WAL_ALIGN || position > WAL_POSITION_MAX)
        return -EINVAL;
    wal_name(name, position);
    wal_encode_segment(header, (wal_extent){position, WAL_SEGMENT_MIN, salt});
    int error = create_segment_file(disk, name, &file);
    if (error < 0)
        return error;
    error = fc_file_allocate(file, WAL_SEGMENT_MIN);
    if (error == 0)
        error = fc_file_write(file, header, sizeof header, 0);
    if (error == 0)
        error = fc_file_sync(file);
    fc_file_close(file);
    return error == 0 ? fc_disk_sync_dir(disk, "") : error;
}

int fc_wal_record_beginning(fc_disk *disk, fc_wal_pos position)
{
    wal_state_file state_file = {0};
    int error = wal_state_write(disk, &state_file, (wal_state){.first = position, .synced = position + WAL_HEADER});
    wal_state_close(&state_file);
    return error;
}
