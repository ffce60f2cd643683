/* Checks the data directory at startup for missing files, corruption and partly written log records.
 *
 * The write-ahead log detects its own missing files. To detect a missing snapshot or other store, each has an
 * empty marker file, "<name>.expected". The marker is created after the data and removed before it, so a marker without
 * data means that the data was lost. */
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "data_dir.h"
#include "fc/base/event.h"
#include "fc/storage/names.h"
#include "snapshot.h"

bool kvs_data_dir_has(fc_disk *disk, const char *name)
{
    fc_file *file;
    int error = fc_disk_file(disk, name, FC_FILE_READ, &file);
    if (!error)
        fc_file_close(file);
    return !error;
}

void kvs_data_dir_create_marker(fc_disk *disk, const char *name)
{
    fc_file *file;
    if (fc_disk_file(disk, name, FC_FILE_CREATE, &file) == 0)
        fc_file_close(file);
}

/* --- the log ------------------------------------------------------------------------------------------------------ */

void kvs_data_dir_report_log(int error, const fc_wal_report *report, fc_kv_diagnostic *diagnostic)
{
    char location[64];
    /* The location is the file's name, followed by the offset unless that is 0. */
    snprintf(location, sizeof location, report->corrupt_offset ? "%s, byte %" PRIu64 : "%s", report->corrupt_name,
             report->corrupt_offset);
    if (error == FC_WAL_ECORRUPT && report->corrupt_what)
        snprintf(diagnostic->text, sizeof diagnostic->text, "%s (%s); " REPAIR_ADVICE, report->corrupt_what, location);
    else if (error == FC_WAL_EFORMAT)
        snprintf(diagnostic->text, sizeof diagnostic->text,
                 "the write-ahead log has the format of another version of fastcore; use the version that wrote it, "
                 "or another directory");
    else if (error)
        snprintf(diagnostic->text, sizeof diagnostic->text, "cannot open the write-ahead log: %s",
                 fc_wal_strerror(error));
    else
        kvs_data_dir_report_torn_tail(/* directory */ "", report);
}

void kvs_data_dir_report_torn_tail(const char *directory, const fc_wal_report *report)
{
    if (report->torn_bytes)
        fc_event_log(FC_EVENT_WARNING, FC_EVENT_NO_GROUP,
                     "truncated the write-ahead log after an unclean shutdown: discarded %" PRIu64
                     " bytes of incomplete or damaged records at byte %" PRIu64 " of %s%s",
                     report->torn_bytes, report->torn_offset, directory, report->torn_name);
}

/* --- snapshots ---------------------------------------------------------------------------------------------------- */

static void snapshot_marker(char name[SNAPSHOT_NAME_MAX], uint32_t number)
{
    snprintf(name, SNAPSHOT_NAME_MAX, "snapshot-%" PRIu32 ".expected", number);
}

void kvs_data_dir_expect_snapshot(fc_disk *disk, uint32_t number)
{
    char name[SNAPSHOT_NAME_MAX];
    snapshot_marker(name, number);
    kvs_data_dir_create_marker(disk, name);
}

bool kvs_data_dir_expects_snapshot(fc_disk *disk, uint32_t number)
{
    char name[SNAPSHOT_NAME_MAX];
    snapshot_marker(name, number);
    return kvs_data_dir_has(disk, name);
}

/* Removes all snapshots of group `number`. The marker's removal must be durable first, or the next start would take the
 * missing snapshot for lost data. */
void kvs_data_dir_remove_snapshots(fc_disk *disk, uint32_t number)
{
    char name[SNAPSHOT_NAME_MAX];
    snapshot_marker(name, number);
    int error = fc_disk_remove(disk, name);
    if (error == -ENOENT) /* The marker's earlier removal counts only if no sync has failed since. */
        error = fc_names_error(disk);
    else if (!error)
        error = fc_names_sync(disk);
    if (!error) /* No snapshot has the position SNAPSHOT_NONE, so none is kept. */
        kvs_snapshot_remove_others(disk, (snapshot_id){number, SNAPSHOT_NONE});
}

/* Creates the marker of group `number` if its snapshot was `found`. Returns -EILSEQ if the snapshot is missing although
 * the marker shows that there was one, and otherwise 0. */
int kvs_data_dir_check_snapshot(fc_disk *disk, uint32_t number, bool found, fc_kv_diagnostic *diagnostic)
{
    if (found) {
        kvs_data_dir_expect_snapshot(disk, number);
    } else if (kvs_data_dir_expects_snapshot(disk, number)) {
        snprintf(diagnostic->text, sizeof diagnostic->text,
                 "a snapshot is missing (%" PRIu32 "-*.copy); " REPAIR_ADVICE, number);
        return -EILSEQ;
    }
    return 0;
}

int kvs_data_dir_replace(fc_disk *disk, const char *name, const char *temporary, fc_slice content)
{
    fc_file *file;
    fc_disk_remove(disk, temporary); /* A crash may have left it behind. */
    int error = fc_disk_file(disk, temporary, FC_FILE_CREATE, &file);
    if (error)
        return error;
    error = fc_file_write(file, content.p, content.n, 0);
    if (!error)
        error = fc_file_sync(file);
    fc_file_close(file);
    if (!error)
        error = fc_disk_rename(disk, temporary, name);
    return error ? error : fc_names_sync(disk);
}
