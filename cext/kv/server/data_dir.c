/* Checks of the data directory at startup: missing files, damage and torn tails.
 *
 * The log notices its own missing files. A snapshot and the store of leaderless keys have an empty marker file,
 * "<name>.expected", which is created after them and removed before them. */
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "fc/base/event.h"
#include "fc/storage/store.h"
#include "internal.h"

#define AVAILABLE_MARKER "available.expected"

bool data_dir_has(fc_disk *disk, const char *name)
{
    fc_file *file;
    int error = fc_disk_file(disk, name, FC_FILE_READ, &file);
    if (!error)
        fc_file_close(file);
    return !error;
}

/* A failure is harmless: the next start or snapshot tries again. */
static void create_marker(fc_disk *disk, const char *name)
{
    fc_file *file;
    if (fc_disk_file(disk, name, FC_FILE_CREATE, &file) == 0)
        fc_file_close(file);
}

/* --- the log ------------------------------------------------------------------------------------------------------ */

void data_dir_report_log(int error, const fc_wal_report *r, fc_kv_trouble *trouble)
{
    char place[64];
    snprintf(place, sizeof place, r->corrupt_offset ? "%s, byte %" PRIu64 : "%s", r->corrupt_name, r->corrupt_offset);
    if (error == FC_WAL_ECORRUPT && r->corrupt_what)
        snprintf(trouble->text, sizeof trouble->text, "%s (%s); " REPAIR_ADVICE, r->corrupt_what, place);
    else if (error)
        snprintf(trouble->text, sizeof trouble->text, "cannot open the write-ahead log: %s", fc_wal_strerror(error));
    else
        data_dir_report_torn_tail("", r);
}

void data_dir_report_torn_tail(const char *directory, const fc_wal_report *r)
{
    if (r->torn_bytes)
        fc_event_log(FC_EVENT_WARNING, FC_EVENT_NO_GROUP,
                     "truncated the write-ahead log after an unclean shutdown: discarded %" PRIu64
                     " bytes of incomplete or damaged records at byte %" PRIu64 " of %s%s",
                     r->torn_bytes, r->torn_offset, directory, r->torn_name);
}

/* --- snapshots ---------------------------------------------------------------------------------------------------- */

static void snapshot_marker(char name[COPY_NAME], uint32_t number)
{
    snprintf(name, COPY_NAME, "snapshot-%" PRIu32 ".expected", number);
}

void data_dir_expect_snapshot(fc_disk *disk, uint32_t number)
{
    char name[COPY_NAME];
    snapshot_marker(name, number);
    create_marker(disk, name);
}

void data_dir_remove_snapshots(fc_disk *disk, uint32_t number)
{
    char name[COPY_NAME];
    snapshot_marker(name, number);
    int error = fc_disk_remove(disk, name);
    if (error == -ENOENT || (!error && fc_disk_sync_dir(disk, "") == 0))
        copies_remove_but(disk, (copy_id){number, COPY_NONE});
}

int data_dir_check_snapshot(fc_disk *disk, uint32_t number, bool found, fc_kv_trouble *trouble)
{
    char name[COPY_NAME];
    snapshot_marker(name, number);
    if (found) {
        create_marker(disk, name);
    } else if (data_dir_has(disk, name)) {
        snprintf(trouble->text, sizeof trouble->text, "a snapshot is missing (%" PRIu32 "-*.copy); " REPAIR_ADVICE,
                 number);
        return -EILSEQ;
    }
    return 0;
}

/* --- leaderless keys ---------------------------------------------------------------------------------------------- */

static int is_data_file(void *ctx, const char *name)
{
    (void)ctx;
    return strcmp(name, FC_STORE_LOCK) != 0;
}

int data_dir_check_available(fc_disk *disk, fc_kv_trouble *trouble)
{
    int found = fc_disk_list(disk, "available", is_data_file, NULL);
    if ((found != 0 && found != -ENOENT) || !data_dir_has(disk, AVAILABLE_MARKER))
        return 0;
    snprintf(trouble->text, sizeof trouble->text,
             "the store of leaderless keys (available/) is missing; put it back, or delete " AVAILABLE_MARKER
             " to start without these keys");
    return -EILSEQ;
}

void data_dir_expect_available(fc_disk *disk) { create_marker(disk, AVAILABLE_MARKER); }
