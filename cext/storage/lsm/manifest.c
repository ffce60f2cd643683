#include <errno.h>
#include <stdio.h>

#include "fc/base/unsafe.h"
#include "fc/storage/names.h"
#include "manifest_format.h"

#define CURRENT_NEW "CURRENT.new"

struct fc_manifest {
    fc_file *file;
    uint64_t number, bytes;
    uint64_t batch; /* File offset of the first record that the next sync will cover. */
    int error;
    bytes buffer;
};

/* --- writing ---------------------------------------------------------------------------------------------------- */

static int fail(fc_manifest *m, int error) { return m->error = error; }

static int write_record(fc_manifest *m, manifest_type type, fc_slice payload)
{
    uint64_t n = manifest_record_bytes(payload.n);
    m->buffer.n = 0;
    if (payload.n > FC_MANIFEST_EDIT_MAX || m->bytes + n > FC_MANIFEST_BYTES_MAX)
        return fail(m, FC_MANIFEST_ESIZE);
    if (!bytes_reserve(&m->buffer, n))
        return fail(m, -ENOMEM);
    memset(m->buffer.p, 0, n);
    fc_slice_write(m->buffer.p + MANIFEST_RECORD, payload);
    manifest_head head = {(uint32_t)payload.n, (uint32_t)(m->bytes - m->batch), (uint8_t)type};
    manifest_seal(m->buffer.p, m->number, m->bytes, head);
    int error = fc_file_write(m->file, m->buffer.p, n, m->bytes);
    if (error < 0)
        return fail(m, error);
    m->bytes += n;
    return 0;
}

int fc_manifest_append(fc_manifest *m, const fc_edit *edit)
{
    if (m->error < 0)
        return m->error;
    if (edit->error < 0)
        return edit->error;
    int error = write_record(m, MANIFEST_EDIT, (fc_slice){edit->p, edit->n});
    if (error == 0 && !FC_UNSAFE(FC_UNSAFE_MANIFEST_NOT_SYNCED))
        error = fc_file_sync(m->file);
    if (error < 0)
        return fail(m, error);
    m->batch = m->bytes;
    return write_record(m, MANIFEST_SEAL, (fc_slice){NULL, 0});
}

/* Atomically and durably point CURRENT to the manifest `number`. */
static int set_current_file(fc_disk *disk, uint64_t number)
{
    char line[MANIFEST_CURRENT_BYTES];
    size_t n = manifest_put_current(line, number);
    fc_file *f;
    /* Remove the temporary file that a crash during an earlier update may have left. */
    int error = fc_disk_remove(disk, CURRENT_NEW);
    if (error < 0 && error != -ENOENT)
        return error;
    error = fc_disk_file(disk, CURRENT_NEW, FC_FILE_CREATE, &f);
    if (error < 0)
        return error;
    error = fc_file_write(f, line, n, 0);
    if (error == 0)
        error = fc_file_sync(f);
    fc_file_close(f);
    if (error == 0)
        error = fc_disk_rename(disk, CURRENT_NEW, MANIFEST_CURRENT);
    return error == 0 && !FC_UNSAFE(FC_UNSAFE_CURRENT_DIR_NOT_SYNCED) ? fc_names_sync(disk) : error;
}

static int begin(fc_manifest *m, fc_disk *disk, const fc_edit *state)
{
    char header[MANIFEST_HEADER];
    manifest_put_header(header, m->number);
    int error = fc_file_write(m->file, header, MANIFEST_HEADER, 0);
    if (error < 0)
        return error;
    m->bytes = MANIFEST_HEADER;
    error = FC_UNSAFE(FC_UNSAFE_CURRENT_BEFORE_MANIFEST) ? set_current_file(disk, m->number) : 0;
    if (error == 0)
        error = fc_manifest_append(m, state);
    if (error == 0)
        error = fc_names_sync(disk);
    return error == 0 ? set_current_file(disk, m->number) : error;
}

int fc_manifest_create(fc_disk *disk, uint64_t number, const fc_edit *state, fc_manifest **out)
{
    char name[FC_MANIFEST_NAME_MAX];
    fc_manifest *m = calloc(1, sizeof *m);
    if (m == NULL)
        return -ENOMEM;
    m->number = number;
    fc_manifest_name(name, number);
    int error = fc_disk_file(disk, name, FC_FILE_CREATE, &m->file);
    if (error == 0)
        error = begin(m, disk, state);
    if (error < 0) {
        fc_manifest_close(m);
        return error;
    }
    *out = m;
    return 0;
}

uint64_t fc_manifest_bytes(const fc_manifest *m) { return m->bytes; }
uint64_t fc_manifest_number(const fc_manifest *m) { return m->number; }

void fc_manifest_close(fc_manifest *m)
{
    if (m == NULL)
        return;
    fc_file_close(m->file);
    bytes_free(&m->buffer);
    free(m);
}

/* --- reading ---------------------------------------------------------------------------------------------------- */

static int report_corruption(fc_manifest_report *r, int error, uint64_t offset, const char *what)
{
    r->damage.offset = offset;
    r->damage.what = what;
    return error;
}

/* Read the whole file `name` into `out`. A file larger than `limit` bytes is reported as corrupt. */
static int read_whole_file(fc_disk *disk, const char *name, uint64_t limit, bytes *out, fc_manifest_report *r)
{
    fc_file *f;
    snprintf(r->damage.name, sizeof r->damage.name, "%s", name);
    int error = fc_disk_file(disk, name, FC_FILE_READ, &f);
    if (error < 0)
        return error;
    int64_t size = fc_file_size(f);
    if (size < 0)
        error = (int)size;
    else if ((uint64_t)size > limit)
        error = report_corruption(r, FC_MANIFEST_ECORRUPT, 0, "the manifest or CURRENT file exceeds the maximum size");
    else if (!bytes_reserve(out, (size_t)size + 1))
        error = -ENOMEM;
    else
        error = fc_file_read(f, out->p, (size_t)size, 0);
    fc_file_close(f);
    out->n = error == 0 ? (size_t)size : 0;
    return error == FC_DISK_SHORT ? report_corruption(r, FC_MANIFEST_ECORRUPT, 0, "unexpected end of file") : error;
}

/* Return whether the invalid record at offset `bad` is followed by a valid record from a later sync. If so, the damage
 * is corruption and not a torn write. */
static bool later_batch(fc_slice file, uint64_t number, uint64_t bad)
{
    manifest_head head;
    for (uint64_t at = bad + MANIFEST_ALIGN; at < file.n; at += MANIFEST_ALIGN)
        if (manifest_check(file.p + at, file.n - at, number, at, &head) && at - head.batch > bad)
            return true;
    return false;
}

static int deliver_items(fc_slice edit, fc_manifest_item_fn fn, void *ctx)
{
    fc_edit_item item;
    size_t at = 0;
    int status;
    while ((status = fc_edit_next(edit, &at, &item)) == 1)
        ; /* Decode the whole edit once first, so that `fn` never sees part of a corrupt edit. */
    for (at = 0; status == 0 && fc_edit_next(edit, &at, &item) == 1;)
        status = fn(ctx, &item);
    return status;
}

static int read_records(fc_slice file, uint64_t number, fc_manifest_item_fn fn, void *ctx, fc_manifest_report *r)
{
    if (file.n >= MANIFEST_HEADER && manifest_is_other_version(file.p))
        return report_corruption(r, FC_MANIFEST_EFORMAT, 0, "unsupported manifest format version");
    if (file.n < MANIFEST_HEADER || !manifest_is_header(file.p, number))
        return report_corruption(r, FC_MANIFEST_ECORRUPT, 0, "invalid manifest header");
    uint64_t at = r->bytes = MANIFEST_HEADER;
    for (manifest_head head; at < file.n; at += manifest_record_bytes(head.length)) {
        const char *p = file.p + at;
        if (!manifest_check(p, file.n - at, number, at, &head)) {
            if (later_batch(file, number, at))
                return report_corruption(r, FC_MANIFEST_ECORRUPT, at,
                                         "corrupt manifest record followed by valid records");
            break;
        }
        uint64_t end = at + manifest_record_bytes(head.length);
        for (uint64_t i = at + MANIFEST_RECORD + head.length; i < end; i++)
            if (file.p[i] != 0)
                return report_corruption(r, FC_MANIFEST_ECORRUPT, i, "nonzero padding between manifest records");
        if (head.type == MANIFEST_SEAL)
            continue;
        if (head.type != MANIFEST_EDIT)
            return report_corruption(r, FC_MANIFEST_EFORMAT, at, "unknown manifest record type");
        int status = deliver_items((fc_slice){p + MANIFEST_RECORD, head.length}, fn, ctx);
        if (status == FC_MANIFEST_EFORMAT)
            return report_corruption(r, status, at, "cannot decode version edit");
        if (status != 0)
            return status;
        r->records++;
        r->bytes = end;
    }
    r->torn_bytes = file.n - at;
    /* A manifest without a valid record is corrupt. A crash cannot explain it, because a manifest becomes active only
     * after its first record is synced. */
    return r->records
               ? 0
               : report_corruption(r, FC_MANIFEST_ECORRUPT, MANIFEST_HEADER, "the first manifest record is corrupt");
}

int fc_manifest_read_number(fc_disk *disk, uint64_t number, fc_manifest_item_fn fn, void *ctx,
                            fc_manifest_report *report)
{
    char name[FC_MANIFEST_NAME_MAX];
    bytes file = {0};
    *report = (fc_manifest_report){.number = number};
    fc_manifest_name(name, number);
    int error = read_whole_file(disk, name, FC_MANIFEST_BYTES_MAX, &file, report);
    if (error == 0)
        error = read_records(bytes_slice(&file), number, fn, ctx, report);
    bytes_free(&file);
    return error;
}

int fc_manifest_read(fc_disk *disk, fc_manifest_item_fn fn, void *ctx, fc_manifest_report *report)
{
    bytes current = {0};
    uint64_t number = 0;
    *report = (fc_manifest_report){0};
    int error = read_whole_file(disk, MANIFEST_CURRENT, MANIFEST_CURRENT_BYTES, &current, report);
    if (error == 0 && !manifest_get_current(bytes_slice(&current), &number))
        error = report_corruption(report, FC_MANIFEST_ECORRUPT, 0, "CURRENT does not contain a valid manifest name");
    bytes_free(&current);
    if (error < 0)
        return error;
    error = fc_manifest_read_number(disk, number, fn, ctx, report);
    if (error == -ENOENT) /* Report corruption, because the caller would take -ENOENT to mean that the store is new. */
        return report_corruption(report, FC_MANIFEST_ECORRUPT, 0, "CURRENT refers to a missing manifest");
    return error;
}

int fc_manifest_rewrite(fc_disk *disk, uint64_t number)
{
    char name[FC_MANIFEST_NAME_MAX];
    bytes contents = {0};
    fc_file *file = NULL;
    fc_manifest_name(name, number);
    int error = read_whole_file(disk, name, FC_MANIFEST_BYTES_MAX, &contents, &(fc_manifest_report){0});
    if (error == 0)
        error = fc_disk_file(disk, name, FC_FILE_WRITE, &file);
    if (error == 0)
        error = fc_file_write(file, contents.p, contents.n, 0);
    if (error == 0)
        error = fc_file_sync(file);
    fc_file_close(file);
    bytes_free(&contents);
    return error;
}

int fc_manifest_salvage(fc_disk *disk, uint64_t number, void (*reset)(void *ctx), fc_manifest_item_fn fn, void *ctx)
{
    char name[FC_MANIFEST_NAME_MAX];
    bytes file = {0};
    manifest_head head;
    fc_manifest_name(name, number);
    int error = read_whole_file(disk, name, FC_MANIFEST_BYTES_MAX, &file, &(fc_manifest_report){0});
    for (uint64_t at = MANIFEST_HEADER; error == 0 && at < file.n;) {
        const char *p = file.p + at;
        if (!manifest_check(p, file.n - at, number, at, &head)) {
            at += MANIFEST_ALIGN;
            continue;
        }
        if (at == MANIFEST_HEADER)
            reset(ctx);
        if (head.type == MANIFEST_EDIT)
            error = deliver_items((fc_slice){p + MANIFEST_RECORD, head.length}, fn, ctx);
        at += manifest_record_bytes(head.length);
    }
    bytes_free(&file);
    return error == -ENOENT || error == -EIO || error == FC_MANIFEST_ECORRUPT ? 0 : error;
}

const char *fc_manifest_strerror(int error)
{
    switch (error) {
    case FC_MANIFEST_ECORRUPT:
        return "the manifest is corrupt";
    case FC_MANIFEST_EFORMAT:
        return "unsupported manifest format";
    case FC_MANIFEST_ESIZE:
        return "manifest or version edit is too large, or the edit type is unknown";
    default:
        return error < 0 && error > -10000 ? strerror(-error) : "no error";
    }
}
