/* Missing files and damaged tails: fc_wal_open and fc_wal_scan must both report them. */
#include <errno.h>
#include <string.h>

#include "fc/storage/disk_sim.h"
#include "fc/storage/wal_scan.h"
#include "storage/wal/state_file.h"
#include "test/support/check.h"

#define SEGMENT 4096u
#define PAYLOAD 1000u
#define RECORD (WAL_RECORD + PAYLOAD)
#define RECORDS_PER_SEGMENT 3

static const fc_wal_options OPTIONS = {
    .segment_bytes = SEGMENT, .record_bytes_max = 1500, .buffer_bytes_max = 2048, .ballast = true, .salt_seed = 1};

static void run_until_idle(fc_wal *w)
{
    while (fc_wal_step(w) > 0)
        ;
}

static int append(fc_wal *w, uint32_t flags)
{
    char payload[PAYLOAD];
    fc_wal_pos pos;
    memset(payload, 'x', sizeof payload);
    int error = fc_wal_append(w, 1, &(fc_slice){payload, sizeof payload}, 1, flags, &pos);
    run_until_idle(w);
    return error;
}

/* Write synced records, keeping the last `kept` bytes unless it is 0, and end with a clean stop or a crash. */
static fc_disk *write_log(int records, uint64_t kept, bool clean, fc_wal_report *report)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    fc_wal *w;
    CHECK(fc_wal_open(disk, &OPTIONS, &w) == 0);
    for (int i = 0; i < records; i++) {
        if (kept && fc_wal_end(w) > kept)
            fc_wal_truncate_before(w, fc_wal_end(w) - kept);
        CHECK(append(w, 0) == 0);
    }
    fc_wal_get_report(w, report);
    CHECK(clean || fc_disk_sim_crash(disk) == 0);
    CHECK((fc_wal_close(w) == 0) == clean);
    return disk;
}

static void keep_first_name(void *ctx, const char *name, uint64_t offset, const char *what)
{
    if (!*(char *)ctx)
        strcpy(ctx, name);
}

/* Scan the log, then open and close it. Returns the result of opening. */
static int reopen(fc_disk *disk, fc_wal_report *report)
{
    char damaged[WAL_NAME] = "";
    fc_wal_scan *scan;
    CHECK(fc_wal_scan_open(disk, &scan) == 0);
    while (fc_wal_scan_step(scan, keep_first_name, damaged) == 1)
        ;
    fc_wal_options options = OPTIONS;
    options.recovery = report;
    fc_wal *w;
    int error = fc_wal_open(disk, &options, &w);
    CHECK(strcmp(damaged, report->corrupt_name) == 0);
    CHECK(error != 0 || fc_wal_scan_get_report(scan)->torn_bytes == report->torn_bytes);
    fc_wal_scan_close(scan);
    if (error == 0 || error == FC_WAL_ECORRUPT)
        fc_wal_close(w);
    return error;
}

static void test_each_missing_segment_is_reported(bool clean, uint64_t kept)
{
    fc_wal_report written, found;
    for (uint64_t i = 0;; i++) {
        fc_disk *disk = write_log(8 * RECORDS_PER_SEGMENT + 1, kept, clean, &written);
        char name[WAL_NAME];
        wal_name(name, written.first + i * SEGMENT);
        bool removed = fc_disk_remove(disk, name) == 0;
        for (int attempt = 0; attempt < 2; attempt++)
            CHECK(reopen(disk, &found) == (removed ? FC_WAL_ECORRUPT : 0));
        CHECK(removed ? strcmp(found.corrupt_name, name) == 0 : i >= 3 && (written.first > 0) == (kept > 0));
        fc_disk_close(disk);
        if (!removed)
            return;
    }
}

static void test_loss_of_the_only_wal_segment_is_reported(void)
{
    for (int has_state = 0; has_state < 2; has_state++) {
        fc_wal_report report;
        fc_disk *disk = write_log(1, 0, true, &report);
        CHECK(fc_disk_remove(disk, "0000000000000000.wal") == 0 && (has_state || fc_disk_remove(disk, WAL_STATE) == 0));
        CHECK(reopen(disk, &report) == FC_WAL_ECORRUPT && strcmp(report.corrupt_name, "*.wal") == 0);
        fc_disk_close(disk);
    }
}

static void test_any_flip_in_last_record_is_reported(bool clean, uint64_t kept)
{
    for (unsigned byte = 0; byte < RECORD; byte += byte < WAL_RECORD ? 1 : 333) {
        fc_wal_report written, found;
        fc_disk *disk = write_log(8 * RECORDS_PER_SEGMENT + 2, kept, clean, &written);
        uint64_t offset = written.end % SEGMENT - RECORD;
        char name[WAL_NAME];
        wal_name(name, written.end / SEGMENT * SEGMENT);
        CHECK(fc_disk_sim_flip(disk, name, 8 * (offset + byte) + byte % 8) == 0);
        int error = reopen(disk, &found);
        if (clean) {
            CHECK(error == FC_WAL_ECORRUPT && strcmp(found.corrupt_name, name) == 0 && found.corrupt_offset == offset);
        } else {
            CHECK(error == 0 && strcmp(found.torn_name, name) == 0 && found.torn_offset == offset);
            CHECK(found.torn_bytes == RECORD);
            CHECK(reopen(disk, &found) == 0 && found.torn_bytes == 0);
        }
        fc_disk_close(disk);
    }
}

static void test_stale_bytes_in_recycled_segment_are_not_a_torn_tail(void)
{
    for (int records = 20; records < 30; records++) {
        fc_wal_report written, found;
        fc_disk *disk = write_log(records, SEGMENT, false, &written);
        CHECK(reopen(disk, &found) == 0 && found.torn_bytes == 0 && found.end == written.end);
        fc_disk_close(disk);
    }
}

static void test_wal_without_a_state_file_opens_and_creates_the_file(void)
{
    fc_wal_report written, found;
    fc_disk *disk = write_log(20, 2 * SEGMENT, true, &written);
    char name[WAL_NAME];
    CHECK(fc_disk_remove(disk, WAL_STATE) == 0);
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = 1, .capacity = 1});
    CHECK(reopen(disk, &found) == 0 && found.end == written.end);
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = 1});
    CHECK(reopen(disk, &found) == 0 && found.first == written.first && found.end == written.end);
    wal_name(name, written.first);
    CHECK(fc_disk_remove(disk, name) == 0 && reopen(disk, &found) == FC_WAL_ECORRUPT);
    fc_disk_close(disk);
}

static void test_wal_opens_if_only_one_of_the_two_copies_in_its_state_file_is_damaged(void)
{
    fc_wal_report report;
    fc_disk *disk = write_log(20, SEGMENT, true, &report);
    CHECK(fc_disk_sim_flip(disk, WAL_STATE, 8 * 9) == 0 && reopen(disk, &report) == 0);
    CHECK(fc_disk_sim_flip(disk, WAL_STATE, 8 * (512 + 9)) == 0 && reopen(disk, &report) == 0);
    CHECK(fc_disk_sim_flip(disk, WAL_STATE, 8 * 9) == 0 && fc_disk_sim_flip(disk, WAL_STATE, 8 * (512 + 9)) == 0);
    CHECK(reopen(disk, &report) == FC_WAL_ECORRUPT && strcmp(report.corrupt_name, WAL_STATE) == 0);
    fc_disk_close(disk);
}

static void test_only_appends_flagged_urgent_may_use_reserved_disk_space_even_after_restart(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1, .capacity = 4 * SEGMENT + 1000});
    fc_wal *w;
    CHECK(fc_wal_open(disk, &OPTIONS, &w) == 0);
    while (append(w, 0) == 0)
        ;
    CHECK(append(w, FC_WAL_URGENT) == 0 && fc_disk_sim_crash(disk) == 0);
    fc_wal_close(w);
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = 1, .capacity = 4 * SEGMENT + 1000});
    CHECK(fc_wal_open(disk, &OPTIONS, &w) == 0);
    CHECK(append(w, 0) == -ENOSPC && append(w, FC_WAL_URGENT) == 0 && fc_wal_close(w) == 0);
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = 1});
    CHECK(fc_wal_open(disk, &OPTIONS, &w) == 0);
    CHECK(append(w, 0) == 0 && fc_wal_close(w) == 0);
    fc_disk_close(disk);
}

int main(void)
{
    for (int clean = 0; clean < 2; clean++)
        for (uint64_t kept = 0; kept <= 2 * SEGMENT; kept += 2 * SEGMENT) {
            test_each_missing_segment_is_reported(clean, kept);
            test_any_flip_in_last_record_is_reported(clean, kept);
        }
    test_loss_of_the_only_wal_segment_is_reported();
    test_stale_bytes_in_recycled_segment_are_not_a_torn_tail();
    test_wal_without_a_state_file_opens_and_creates_the_file();
    test_wal_opens_if_only_one_of_the_two_copies_in_its_state_file_is_damaged();
    test_only_appends_flagged_urgent_may_use_reserved_disk_space_even_after_restart();
    return check_done("test_wal_state");
}
