/* Tests the group commit delay (linger_ms). Without it, closed-loop writers split into two groups that alternate
 * syncs. */
#include <pthread.h>
#include <sched.h>
#include <stdlib.h>

#include "fc/storage/disk_sim.h"
#include "fc/storage/wal.h"
#include "test/support/check.h"

#define SYNC_MS 100u
#define ROUNDS 8u

static fc_wal_pos append(fc_wal *w)
{
    fc_wal_pos pos = 0;
    if (fc_wal_append(w, 1, &(fc_slice){"a record", 8}, 1, 0, &pos))
        abort(); /* CHECK is not thread-safe. */
    return pos;
}

static void *write_rounds(void *w)
{
    for (uint32_t i = 0; i < ROUNDS; i++)
        if (fc_wal_wait(w, append(w)))
            abort();
    return NULL;
}

int main(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    fc_wal_options o = {.segment_bytes = 4096,
                        .record_bytes_max = 1500,
                        .buffer_bytes_max = 16384,
                        .threaded = true,
                        .linger_ms = 3600 * 1000};
    fc_wal *w;
    CHECK(fc_wal_open(disk, &o, &w) == 0);
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.sync_stall_ms = SYNC_MS});

    pthread_t other;
    CHECK(pthread_create(&other, NULL, write_rounds, w) == 0);
    for (fc_disk_sim_stats seen = {0}; !seen.syncs; sched_yield()) /* Miss the other thread's first batch. */
        fc_disk_sim_get_stats(disk, &seen);
    write_rounds(w);
    pthread_join(other, NULL);
    fc_wal_report report;
    fc_wal_get_report(w, &report);
    CHECK(report.batches <= ROUNDS * 3 / 2);

    /* If no writer returns, the delay ends after one sync duration, or when the log stops. */
    for (int stops = 0; stops < 2; stops++) {
        fc_wal_hold(w);
        append(w);
        fc_wal_pos both = append(w);
        fc_wal_release(w);
        CHECK(fc_wal_wait(w, both) == 0);
        fc_wal_pos lone = append(w);
        CHECK((stops ? fc_wal_stop(w) : fc_wal_wait(w, lone)) == 0 && fc_wal_durable(w) == lone);
    }
    fc_wal_close(w);
    fc_disk_close(disk);
    return check_done("wal_group_commit");
}
