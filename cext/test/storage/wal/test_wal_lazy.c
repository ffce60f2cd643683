/* Tests of FC_WAL_LAZY records, which are written immediately and synced later. */
#include <semaphore.h>

#include "fc/base/hash.h"
#include "fc/storage/disk_sim.h"
#include "fc/storage/wal.h"
#include "test/support/check.h"

#define RECORDS 60

static sem_t synced;

static void on_durable(void *ctx, fc_wal_pos durable, int error) { sem_post(&synced); }

static fc_wal *open_log(fc_disk *disk, uint32_t lazy_ms, bool threaded)
{
    fc_wal_options o = FC_WAL_OPTIONS;
    o.segment_bytes = 4096;
    o.record_bytes_max = 1500;
    o.buffer_bytes_max = 16384;
    o.lazy_ms = lazy_ms;
    o.threaded = threaded;
    o.on_durable = on_durable;
    fc_wal *w;
    CHECK(fc_wal_open(disk, &o, &w) == 0);
    return w;
}

static fc_wal_pos append(fc_wal *w, uint32_t n, uint32_t flags)
{
    static const char text[1000];
    fc_wal_pos pos = 0;
    CHECK(fc_wal_append(w, 1, &(fc_slice){text, n}, 1, flags, &pos) == 0);
    return pos;
}

static uint64_t syncs_of(fc_wal *w)
{
    fc_wal_report report;
    fc_wal_get_report(w, &report);
    return report.syncs;
}

static void test_records_appended_with_deferred_sync_become_durable_with_the_next_fsync(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    fc_wal *w = open_log(disk, 1000000, false);
    fc_wal_pos last = 0;
    for (int i = 0; i < 5; i++) {
        last = append(w, 100, FC_WAL_LAZY);
        CHECK(fc_wal_step(w) == 1 && fc_wal_written(w) == last && fc_wal_durable(w) < last);
    }
    CHECK(syncs_of(w) == 0);
    last = append(w, 100, 0);
    fc_wal_step(w);
    CHECK(fc_wal_durable(w) == last && syncs_of(w) == 1);
    last = append(w, 100, FC_WAL_LAZY);
    fc_wal_step(w);
    CHECK(fc_wal_wait(w, last) == 0 && syncs_of(w) == 2); /* Waiting forces a sync. */
    fc_wal_close(w);
    fc_disk_close(disk);
}

static void test_record_appended_with_deferred_sync_is_synced_after_a_timeout_or_on_close(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    fc_wal *w = open_log(disk, 20, true);
    fc_wal_pos last = append(w, 100, FC_WAL_LAZY);
    sem_wait(&synced);
    CHECK(fc_wal_durable(w) == last);
    last = append(w, 100, FC_WAL_LAZY);
    CHECK(fc_wal_close(w) == 0);
    w = open_log(disk, 20, true);
    CHECK(fc_wal_end(w) == last);
    fc_wal_close(w);
    fc_disk_close(disk);
}

/* Unsynced writes may be lost in any order. */
static void test_power_loss_with_lazy_records_is_not_corruption(uint64_t seed)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = seed});
    fc_wal *w = open_log(disk, 1000000, false);
    uint64_t rng = seed;
    fc_wal_pos all[RECORDS];
    for (int i = 0; i < RECORDS; i++) {
        uint64_t draw = fc_hash_next(&rng);
        all[i] = append(w, (uint32_t)(draw >> 8) % 700, draw % 8 ? FC_WAL_LAZY : 0);
        while (draw % 3 && fc_wal_step(w) == 1)
            continue;
    }
    fc_wal_pos durable = fc_wal_durable(w);
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = seed, .crash_at = 1});
    fc_wal_close(w);
    CHECK(fc_disk_sim_crash(disk) == 0);
    w = open_log(disk, 1000000, false);
    CHECK(fc_wal_durable(w) >= durable);
    fc_wal_reader *reader;
    fc_wal_record record;
    CHECK(fc_wal_reader_open(w, 0, &reader) == 0);
    int found = 0;
    while (fc_wal_reader_next(reader, &record) == 1) {
        CHECK(found < RECORDS && record.pos == all[found]);
        found++;
    }
    CHECK(found == RECORDS || all[found] > durable);
    fc_wal_reader_close(reader);
    fc_wal_close(w);
    fc_disk_close(disk);
}

int main(void)
{
    sem_init(&synced, 0, 0);
    test_record_appended_with_deferred_sync_is_synced_after_a_timeout_or_on_close();
    test_records_appended_with_deferred_sync_become_durable_with_the_next_fsync();
    FOR_SEEDS (seed, 300)
        test_power_loss_with_lazy_records_is_not_corruption(seed);
    return check_done("wal_lazy");
}
