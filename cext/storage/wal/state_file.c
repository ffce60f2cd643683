#include "state_file.h"

#include <errno.h>
#include <string.h>

#include "fc/base/crc32c.h"
#include "fc/base/varint.h"
#include "fc/storage/names.h"

#define MAGIC "fcwalst1"
#define STATE_NEW WAL_STATE ".new"
#define SLOT_BYTES 32u
#define SLOT_SPACING 512u

static void encode(char out[SLOT_BYTES], wal_state state)
{
    memcpy(out, MAGIC, 8);
    fc_put64(out + 8, state.first);
    fc_put64(out + 16, state.synced);
    fc_put32(out + 24, state.urgent_only);
    fc_put32(out + 28, fc_crc32c_mask(fc_crc32c(0, out, 28)));
}

static int read_slot(fc_file *file, unsigned slot, wal_state *out)
{
    char bytes[SLOT_BYTES], expected[SLOT_BYTES];
    int error = fc_file_read(file, bytes, sizeof bytes, slot * SLOT_SPACING);
    if (error < 0)
        return error == FC_DISK_SHORT ? FC_WAL_ECORRUPT : error;
    wal_state state = {fc_get64(bytes + 8), fc_get64(bytes + 16), fc_get32(bytes + 24) != 0};
    encode(expected, state);
    if (memcmp(bytes, expected, sizeof bytes) != 0 || state.synced > WAL_POSITION_MAX)
        return FC_WAL_ECORRUPT;
    *out = state;
    return 0;
}

static int is_reserve(void *ctx, const char *name)
{
    return strcmp(name, WAL_SPARE) == 0 || strcmp(name, WAL_BALLAST) == 0;
}

int wal_state_read(fc_disk *disk, wal_state_file *out)
{
    fc_file *file;
    *out = (wal_state_file){0};
    int error = fc_disk_file(disk, WAL_STATE, FC_FILE_READ, &file);
    if (error == -ENOENT) {
        int found = fc_disk_list(disk, "", is_reserve, NULL);
        out->log_existed = found > 0;
        return found < 0 ? found : 0;
    }
    if (error < 0)
        return error;
    error = read_slot(file, 0, &out->state);
    if (error == FC_WAL_ECORRUPT)
        error = read_slot(file, ++out->read_slot, &out->state);
    fc_file_close(file);
    out->log_existed = true;
    out->present = error == 0;
    return error;
}

static int create(fc_disk *disk, wal_state_file *f, wal_state state)
{
    char bytes[SLOT_SPACING + SLOT_BYTES] = {0};
    encode(bytes, state);
    encode(bytes + SLOT_SPACING, state);
    int error = fc_disk_remove(disk, STATE_NEW);
    if (error == 0 || error == -ENOENT)
        error = fc_disk_file(disk, STATE_NEW, FC_FILE_CREATE, &f->file);
    if (error == 0)
        error = fc_file_write(f->file, bytes, sizeof bytes, 0);
    if (error == 0)
        error = fc_file_sync(f->file);
    if (error == 0)
        error = fc_disk_rename(disk, STATE_NEW, WAL_STATE);
    f->present = error == 0;
    if (error < 0)
        wal_state_close(f);
    return error < 0 ? error : fc_names_sync(disk);
}

static int overwrite(fc_disk *disk, wal_state_file *f, wal_state state)
{
    char bytes[SLOT_BYTES];
    encode(bytes, state);
    int error = f->file ? 0 : fc_disk_file(disk, WAL_STATE, FC_FILE_WRITE, &f->file);
    for (unsigned i = 1; i <= 2 && error == 0; i++) {
        error = fc_file_write(f->file, bytes, sizeof bytes, (f->read_slot + i) % 2 * SLOT_SPACING);
        if (error == 0)
            error = fc_file_sync(f->file);
    }
    return error;
}

int wal_state_write(fc_disk *disk, wal_state_file *f, wal_state state)
{
    f->state = state;
    return f->present ? overwrite(disk, f, state) : create(disk, f, state);
}

void wal_state_close(wal_state_file *f)
{
    fc_file_close(f->file);
    f->file = NULL;
}
