/* fc_wal_write: records reach the operating system without a sync, also while the log is being synced. */
#include <errno.h>
#include <pthread.h>
#include <string.h>

#include "fc/base/clock.h"
#include "fc/base/hash.h"
#include "fc/storage/disk_sim.h"
#include "fc/storage/wal.h"
#include "test/support/check.h"

static const fc_wal_options OPTIONS = {
    .segment_bytes = 16384, .record_bytes_max = 1500, .buffer_bytes_max = 8192, .lazy_ms = 1000000, .salt_seed = 1};

static int put(fc_wal *w, size_t n, bool wait)
{
    char payload[1500];
    fc_wal_pos pos;
    memset(payload, 'x', n);
    int error = fc_wal_append(w, 1, &(fc_slice){payload, n}, 1, FC_WAL_CALLER_WRITES, &pos);
    if (error == 0)
        error = fc_wal_write(w, pos, wait);
    CHECK(error != 0 || fc_wal_written(w) >= pos);
    return error;
}

static void test_unsynced_append_costs_one_disk_write_and_no_fsync(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    fc_disk_sim_stats before, after;
    fc_wal *w;
    CHECK(fc_wal_open(disk, &OPTIONS, &w) == 0);
    fc_disk_sim_get_stats(disk, &before);
    for (int i = 0; i < 50; i++)
        CHECK(put(w, 100, false) == 0);
    fc_disk_sim_get_stats(disk, &after);
    CHECK(after.writes == before.writes + 50 && after.syncs == before.syncs);
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = 1, .write_fail_ppm = 1000000});
    CHECK(put(w, 100, false) == -EIO && fc_wal_close(w) == -EIO);
    fc_disk_close(disk);
}

static struct {
    const fc_disk_ops *ops;
    fc_wal *log;
    uint64_t rng;
    unsigned overlapped;
} hook;

/* Writes as another thread would, while the sync is in progress. */
static int sync_with_writes(fc_file *file)
{
    for (int i = 0; hook.log && i < 3 && fc_hash_next(&hook.rng) % 4; i++)
        hook.overlapped += put(hook.log, fc_hash_next(&hook.rng) % 900, false) == 0;
    return hook.ops->sync(file);
}

static void run_until_power_loss(uint64_t seed, uint64_t crash_at)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = seed});
    fc_disk_ops ops = *(hook.ops = disk->ops);
    ops.sync = sync_with_writes;
    disk->ops = &ops;
    fc_wal *w;
    fc_wal_pos pos;
    CHECK(fc_wal_open(disk, &OPTIONS, &w) == 0);
    hook.log = w;
    hook.rng = seed;
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = seed + crash_at, .crash_at = crash_at});
    while (!fc_disk_sim_off(disk)) {
        uint64_t draw = fc_hash_next(&hook.rng);
        if (draw % 3 == 0)
            fc_wal_append(w, 1, &(fc_slice){"buffered", 8}, 1, 0, &pos);
        else if (draw % 3 == 1)
            put(w, draw % 900, true);
        else
            fc_wal_step(w);
    }
    hook.log = NULL;
    fc_wal_pos durable = fc_wal_durable(w);
    fc_wal_close(w);
    CHECK(fc_disk_sim_crash(disk) == 0);
    CHECK(fc_wal_open(disk, &OPTIONS, &w) == 0 && fc_wal_end(w) >= durable);
    fc_wal_close(w);
    fc_disk_close(disk);
}

static void test_wal_keeps_durable_records_after_power_loss_when_writes_run_concurrently_with_fsync(void)
{
    FOR_SEEDS (seed, 15)
        for (uint64_t crash_at = 1; crash_at <= 120; crash_at++)
            run_until_power_loss(seed, crash_at);
    CHECK(hook.overlapped > 1000);
}

enum { THREADS = 4, RECORDS_PER_THREAD = 500 };

static void *write_records(void *w)
{
    bool ok = true;
    for (int i = 0; i < RECORDS_PER_THREAD; i++) {
        fc_wal_pos pos;
        ok &= fc_wal_append(w, 1, &(fc_slice){"some payload", 12}, 1, i % 7 ? FC_WAL_CALLER_WRITES : 0, &pos) == 0;
        ok &= (i % 50 ? fc_wal_write(w, pos, true) : fc_wal_wait(w, pos)) == 0 && fc_wal_written(w) >= pos;
    }
    return ok ? w : NULL;
}

static void test_concurrent_writes_with_mixed_durability_are_all_recovered(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1, .sync_stall_ms = 1});
    fc_wal_report report;
    fc_wal_options options = OPTIONS;
    options.threaded = true;
    options.recovery = &report;
    fc_wal *w;
    pthread_t threads[THREADS];
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    for (int i = 0; i < THREADS; i++)
        pthread_create(&threads[i], NULL, write_records, w);
    for (int i = 0; i < THREADS; i++) {
        void *result;
        pthread_join(threads[i], &result);
        CHECK(result == w);
    }
    CHECK(fc_wal_close(w) == 0 && fc_disk_sim_crash(disk) == 0);
    CHECK(fc_wal_open(disk, &options, &w) == 0 && report.records == THREADS * RECORDS_PER_THREAD);
    fc_wal_close(w);
    fc_disk_close(disk);
}

/* The caller of a write can be killed between its append and fc_wal_write. */
static void test_record_becomes_durable_even_if_the_caller_that_promised_to_write_it_to_disk_never_does(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    fc_wal_options options = OPTIONS;
    options.threaded = true;
    fc_wal *w;
    fc_wal_pos pos;
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    for (int i = 0; i < 20 && !check_failed; i++) {
        CHECK(fc_wal_append(w, 1, &(fc_slice){"abandoned", 9}, 1, FC_WAL_CALLER_WRITES, &pos) == 0);
        CHECK(fc_wal_wait_for(w, pos, 20 * FC_NS_PER_S) == 0);
    }
    CHECK(fc_wal_close(w) == 0);
    fc_disk_close(disk);
}

int main(void)
{
    test_unsynced_append_costs_one_disk_write_and_no_fsync();
    test_wal_keeps_durable_records_after_power_loss_when_writes_run_concurrently_with_fsync();
    test_concurrent_writes_with_mixed_durability_are_all_recovered();
    test_record_becomes_durable_even_if_the_caller_that_promised_to_write_it_to_disk_never_does();
    return check_done("test_wal_write");
}
