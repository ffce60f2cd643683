/* Model-based WAL tests with power loss, I/O errors, full disks and bit flips. */
#include "fc/storage/wal.h"

#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <stdio.h>

#include "fc/base/hash.h"
#include "fc/storage/disk_sim.h"
#include "test/support/check.h"

#define RECORDS_MAX 400
#define OVERSIZE_MAX 9000 /* More than two segments. */

typedef struct model {
    uint64_t pos[RECORDS_MAX];
    uint32_t length[RECORDS_MAX];
    size_t n;     /* Number of appended records. */
    size_t first; /* Records before this index may be truncated. */
    uint64_t durable;
    bool oversize; /* Some records are larger than a segment. */
    bool shrinks;  /* The log is sometimes shrunk. */
} model;

static fc_wal_options small(void)
{
    fc_wal_options o = FC_WAL_OPTIONS;
    o.segment_bytes = 4096;
    o.record_bytes_max = 1500;
    o.buffer_bytes_max = 16384;
    o.threaded = false;
    return o;
}

static fc_wal_options growing(void)
{
    fc_wal_options o = small();
    o.first_segment_bytes = 4096;
    o.segment_bytes = 32768;
    return o;
}

static void payload(char *out, size_t i, uint32_t n)
{
    for (uint32_t k = 0; k < n; k++)
        out[k] = (char)(i * 31 + k * 7);
}

static int append(fc_wal *w, model *m, uint32_t n)
{
    char bytes[OVERSIZE_MAX];
    payload(bytes, m->n, n);
    fc_slice pieces[2] = {{bytes, n / 3}, {bytes + n / 3, n - n / 3}};
    int error = fc_wal_append(w, (uint8_t)(1 + m->n % 200), pieces, 2, n > 1500 ? FC_WAL_OVERSIZE : 0, &m->pos[m->n]);
    if (error == 0)
        m->length[m->n++] = n;
    return error;
}

/* Run up to `rounds` random appends, steps and truncations, stopping at a disk error. */
static void work(fc_wal *w, model *m, uint64_t *rng, int rounds)
{
    for (int i = 0; i < rounds && m->n < RECORDS_MAX; i++) {
        uint64_t draw = fc_hash_next(rng);
        if (draw % 4 != 0) {
            append(w, m, (uint32_t)(draw >> 8) % (m->oversize && draw % 8 == 1 ? OVERSIZE_MAX : 900));
        } else if (fc_wal_step(w) < 0) {
            break;
        }
        m->durable = fc_wal_durable(w);
        if (m->shrinks && draw % 32 == 7)
            fc_wal_shrink(w, &(fc_wal_pos){0});
        if (draw % 64 == 3 && m->n > 8) {
            size_t first = m->n - 8;
            if (m->pos[first] <= m->durable && first > m->first) {
                fc_wal_truncate_before(w, m->pos[first]);
                m->first = first;
            }
        }
    }
    m->durable = fc_wal_durable(w);
}

/* Check that the log holds a contiguous run of the appended records, including all durable, untruncated ones. Then trim
 * the model to the log's end. */
static void compare(fc_wal *w, model *m)
{
    fc_wal_reader *r;
    fc_wal_record record;
    size_t i = 0;
    char bytes[OVERSIZE_MAX];
    int status;
    CHECK(fc_wal_reader_open(w, 0, &r) == 0);
    bool begun = false;
    while ((status = fc_wal_reader_next(r, &record)) == 1) {
        if (!begun) {
            while (i < m->n && m->pos[i] != record.pos)
                i++;
            CHECK(i <= m->first + 1);
            begun = true;
        }
        CHECK(i < m->n && m->pos[i] == record.pos && m->length[i] == record.payload.n);
        if (i >= m->n)
            break;
        payload(bytes, i, m->length[i]);
        CHECK(record.type == 1 + i % 200 && memcmp(bytes, record.payload.p, record.payload.n) == 0);
        i++;
    }
    CHECK(status == 0);
    fc_wal_reader_close(r);
    CHECK(begun || m->n == 0 || m->pos[0] > m->durable);
    CHECK(i == m->n || m->pos[i] > m->durable);
    m->n = i;
}

static void test_durable_records_survive_crash_at_every_step(fc_wal_options options, uint64_t seeds)
{
    FOR_SEEDS (seed, seeds) {
        for (uint64_t at = 1;; at++) {
            fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = seed, .crash_at = at});
            model m = {.oversize = seed % (options.first_segment_bytes ? 3 : 8) == 0, .shrinks = seed % 2};
            uint64_t rng = seed * 1000 + at;
            fc_wal *w;
            if (fc_wal_open(disk, &options, &w) == 0) {
                work(w, &m, &rng, 60);
                fc_wal_close(w);
            }
            bool crashed = fc_disk_sim_off(disk);
            for (int session = 0; session < 3; session++) { /* Crash again shortly after each recovery. */
                CHECK(fc_disk_sim_crash(disk) == 0);
                int error = fc_wal_open(disk, &options, &w);
                CHECK(error == 0);
                if (error < 0) {
                    fprintf(stderr, "seed %lu step %lu session %d: %s\n", (unsigned long)seed, (unsigned long)at,
                            session, fc_wal_strerror(error));
                    break;
                }
                compare(w, &m);
                work(w, &m, &rng, 20);
                fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = rng, .crash_at = 1 + rng % 8});
                work(w, &m, &rng, 20);
                fc_wal_close(w);
            }
            fc_disk_close(disk);
            if (!crashed)
                break;
            if (at > 30)
                at += seed % 5; /* After the first 30 steps, test a seed-dependent sample. */
        }
    }
}

/* Open the log, compare it with the model, write to it and close it. Opening may fail only by an injected fault. */
static void run_session(fc_disk *disk, const fc_wal_options *options, model *m, uint64_t *rng, int rounds)
{
    fc_wal *w;
    int error = fc_wal_open(disk, options, &w);
    CHECK(error == 0 || error == -EIO);
    if (error == 0) {
        compare(w, m);
        m->durable = fc_wal_durable(w);
        work(w, m, rng, rounds);
    }
    if (error == 0 || error == FC_WAL_ECORRUPT)
        fc_wal_close(w);
}

/* Cut the power while the log writes a batch that spans several segments. */
static void tear_large_batch(fc_disk *disk, const fc_wal_options *options, model *m, uint64_t seed)
{
    fc_wal *w;
    CHECK(fc_wal_open(disk, options, &w) == 0);
    for (int i = 0; i < 10; i++)
        CHECK(append(w, m, 1400) == 0);
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = seed, .crash_at = 1 + seed % 45});
    fc_wal_close(w);
    CHECK(fc_disk_sim_crash(disk) == 0);
}

/* Run a session whose sync number `at` fails, then restart the process, write, and cut the power. Returns false if the
 * session has fewer syncs. With `torn`, the session first has to recover from a power loss. */
static bool fail_sync_then_lose_power(const fc_wal_options *options, uint64_t seed, uint64_t at, bool torn)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = seed});
    model m = {.oversize = seed % 3 == 0, .shrinks = seed % 2};
    uint64_t rng = seed;
    unsigned long failed_before = check_failed;
    if (torn)
        tear_large_batch(disk, options, &m, seed);
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = seed, .sync_fail_at = at});
    run_session(disk, options, &m, &rng, torn ? 0 : 150);
    fc_disk_sim_stats stats;
    fc_disk_sim_get_stats(disk, &stats);

    /* A short session keeps the names that it found. A long one goes on to truncate the log. */
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = seed + at});
    int rounds[] = {0, 8, 200};
    run_session(disk, options, &m, &rng, rounds[(seed + at) % FC_ARRAY_LEN(rounds)]);
    CHECK(fc_disk_sim_crash(disk) == 0);

    fc_wal *w;
    int error = fc_wal_open(disk, options, &w);
    CHECK(error == 0);
    if (error == 0)
        compare(w, &m);
    if (error == 0 || error == FC_WAL_ECORRUPT)
        fc_wal_close(w);
    fc_disk_close(disk);
    if (check_failed > failed_before)
        fprintf(stderr, "seed %lu, sync %lu, torn %d\n", (unsigned long)seed, (unsigned long)at, torn);
    return stats.faults > 0;
}

static void test_durable_records_survive_any_failed_sync_a_restart_and_a_power_loss(fc_wal_options options)
{
    FOR_SEEDS (seed, check_runs(24))
        for (uint64_t at = 1; fail_sync_then_lose_power(&options, seed, at, false); at++)
            ;
    FOR_SEEDS (seed, check_runs(360))
        for (uint64_t at = 1; fail_sync_then_lose_power(&options, seed, at, true); at++)
            ;
}

static void test_bit_flip_in_durable_record_is_reported(void)
{
    fc_wal_options options = small();
    unsigned reported = 0, tail = 0;
    FOR_SEEDS (seed, 400) {
        fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = seed});
        model m = {0};
        uint64_t rng = seed;
        fc_wal *w;
        CHECK(fc_wal_open(disk, &options, &w) == 0);
        for (int i = 0; i < 12; i++) {
            append(w, &m, (uint32_t)(fc_hash_next(&rng) % 900));
            fc_wal_step(w);
        }
        uint64_t last = m.pos[m.n - 1];
        m.durable = fc_wal_durable(w);
        fc_wal_close(w);
        uint64_t where = fc_hash_next(&rng) % last;
        char name[24];
        snprintf(name, sizeof name, "%016llx.wal", (unsigned long long)(where / 4096 * 4096));
        CHECK(fc_disk_sim_flip(disk, name, where % 4096 * 8 + seed % 8) == 0);
        int error = fc_wal_open(disk, &options, &w);
        if (error == FC_WAL_ECORRUPT) {
            fc_wal_report report;
            fc_wal_get_report(w, &report);
            CHECK(strcmp(report.corrupt_name, name) == 0 && report.corrupt_offset <= where % 4096);
            reported++;
        } else {
            CHECK(error == 0);
            compare(w, &m); /* The flip hit padding, so nothing was lost. */
            tail++;
        }
        fc_wal_close(w);
        fc_disk_close(disk);
    }
    CHECK(reported > 300);
    CHECK(tail < 100);
}

static void test_sync_error_fails_all_later_appends(void)
{
    fc_wal_options options = small();
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 3});
    model m = {0};
    fc_wal *w;
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    CHECK(append(w, &m, 100) == 0);
    while (fc_wal_durable(w) < m.pos[0])
        CHECK(fc_wal_step(w) > 0);
    uint64_t durable = fc_wal_durable(w);
    CHECK(append(w, &m, 100) == 0);
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = 3, .sync_fail_ppm = 1000000});
    CHECK(fc_wal_step(w) == -EIO);
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = 3});
    CHECK(append(w, &m, 100) == -EIO);
    CHECK(fc_wal_step(w) == -EIO && fc_wal_error(w) == -EIO);
    CHECK(fc_wal_wait(w, m.pos[1]) == -EIO && fc_wal_wait(w, m.pos[0]) == 0);
    CHECK(fc_wal_durable(w) == durable);
    CHECK(fc_wal_close(w) == -EIO);
    fc_disk_close(disk);
}

/* After a failed sync, recovery reads the batch from the page cache and must rewrite it to make it durable. */
static void test_log_reopened_after_failed_sync_survives_power_loss(void)
{
    fc_wal_options options = small();
    FOR_SEEDS (seed, 50) {
        fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = seed});
        model m = {0};
        fc_wal *w;
        CHECK(fc_wal_open(disk, &options, &w) == 0);
        for (uint64_t i = 0; i < seed % 5; i++)
            CHECK(append(w, &m, 700) == 0);
        CHECK(fc_wal_wait(w, fc_wal_end(w)) == 0);
        CHECK(append(w, &m, 500) == 0 && append(w, &m, 300) == 0);
        fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = seed, .sync_fail_ppm = 1000000});
        CHECK(fc_wal_step(w) == -EIO);
        fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = seed});
        CHECK(fc_wal_close(w) == -EIO);
        CHECK(fc_wal_open(disk, &options, &w) == 0);
        compare(w, &m);
        CHECK(append(w, &m, 100) == 0 && fc_wal_wait(w, fc_wal_end(w)) == 0);
        CHECK(fc_disk_sim_crash(disk) == 0);
        fc_wal_close(w);
        CHECK(fc_wal_open(disk, &options, &w) == 0);
        m.durable = fc_wal_durable(w);
        compare(w, &m);
        fc_wal_close(w);
        fc_disk_close(disk);
    }
}

static void test_wal_on_a_full_disk_accepts_appends_flagged_urgent_and_recovers_after_truncation(void)
{
    fc_wal_options options = small();
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 3, .capacity = 6 * 4096});
    model m = {0};
    fc_wal *w;
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    int error = 0;
    for (int i = 0; i < 100 && error == 0; i++) {
        error = append(w, &m, 800);
        for (int k = 0; k < 4; k++)
            fc_wal_step(w);
    }
    CHECK(error == -ENOSPC);
    CHECK(fc_wal_error(w) == 0);
    fc_wal_pos pos;
    CHECK(fc_wal_append(w, 7, &(fc_slice){"gone", 4}, 1, true, &pos) == 0);
    while (fc_wal_durable(w) < pos)
        CHECK(fc_wal_step(w) > 0);
    fc_wal_truncate_before(w, pos);
    for (int k = 0; k < 12; k++)
        fc_wal_step(w);
    CHECK(append(w, &m, 800) == 0);
    CHECK(fc_wal_close(w) == 0);
    fc_disk_close(disk);
}

static void run_until_idle(fc_wal *w)
{
    while (fc_wal_step(w) > 0)
        ;
}

/* Bursts exceed the spare and the ballast, and the disk fills up between any two calls. */
static void test_growing_log_never_fails_when_the_disk_fills_up(void)
{
    fc_wal_options options = growing();
    options.segment_bytes = 1 << 20;
    unsigned rejected = 0;
    FOR_SEEDS (seed, 300) {
        fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = seed});
        model m = {.oversize = true, .shrinks = seed % 2};
        uint64_t rng = seed;
        fc_wal *w;
        CHECK(fc_wal_open(disk, &options, &w) == 0);
        for (int round = 0; round < 12; round++) {
            work(w, &m, &rng, (int)(fc_hash_next(&rng) % 16));
            uint64_t capacity = fc_hash_next(&rng) % 2 ? 1 + fc_hash_next(&rng) % 200000 : 0;
            fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = seed, .capacity = capacity});
            rejected += append(w, &m, OVERSIZE_MAX) == -ENOSPC;
        }
        CHECK(fc_wal_wait(w, fc_wal_end(w)) == 0);
        fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = seed});
        run_until_idle(w);
        CHECK(append(w, &m, OVERSIZE_MAX) == 0 && fc_wal_close(w) == 0);
        CHECK(fc_wal_open(disk, &options, &w) == 0);
        m.durable = UINT64_MAX;
        compare(w, &m);
        fc_wal_close(w);
        fc_disk_close(disk);
    }
    CHECK(rejected > 100);
}

static void test_append_fails_for_an_invalid_record_type_an_oversized_record_or_a_full_buffer(void)
{
    fc_wal_options options = small();
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 3});
    fc_wal *w;
    fc_wal_pos pos;
    static char big[4096];
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    CHECK(fc_wal_append(w, 1, &(fc_slice){big, 1501}, 1, false, &pos) == FC_WAL_ELARGE);
    CHECK(fc_wal_append(w, 0, &(fc_slice){big, 1}, 1, false, &pos) == -EINVAL);
    CHECK(fc_wal_append(w, 255, &(fc_slice){big, 1}, 1, false, &pos) == -EINVAL);
    int error = 0;
    for (int i = 0; i < 100 && error == 0; i++)
        error = fc_wal_append(w, 1, &(fc_slice){big, 1500}, 1, false, &pos);
    CHECK(error == FC_WAL_EFULL);
    CHECK(fc_wal_step(w) == 1);
    CHECK(fc_wal_append(w, 1, &(fc_slice){big, 1500}, 1, false, &pos) == 0);
    CHECK(fc_wal_append(w, 1, NULL, 0, false, &pos) == 0);
    fc_wal_close(w);
    options.record_bytes_max = 4000;
    CHECK(fc_wal_open(disk, &options, &w) == -EINVAL);
    fc_disk_close(disk);
}

/* Threads on a real disk */

typedef struct appender {
    fc_wal *log;
    int n;
    bool ok;
} appender;

static void *append_and_wait(void *ctx)
{
    appender *a = ctx;
    a->ok = true;
    fc_wal_pos last = 0;
    for (int i = 0; i < a->n; i++) {
        fc_wal_pos pos;
        int error = fc_wal_append(a->log, 1, &(fc_slice){"some payload", 12}, 1, false, &pos);
        a->ok &= error == 0 && pos > last && fc_wal_wait(a->log, pos) == 0 && fc_wal_durable(a->log) >= pos;
        last = pos;
    }
    return NULL;
}

static void test_concurrent_appends_share_syncs(void)
{
    char path[] = "/tmp/fc-wal-XXXXXX";
    fc_disk *disk;
    fc_wal *w;
    fc_wal_options options = small();
    options.segment_bytes = 65536;
    options.threaded = true;
    if (mkdtemp(path) == NULL || fc_disk_open(path, false, &disk) != 0 || fc_wal_open(disk, &options, &w) != 0) {
        CHECK(!"cannot create a log in a temporary directory");
        return;
    }
    enum { THREADS = 8, EACH = 200 };
    pthread_t threads[THREADS];
    appender appenders[THREADS];
    for (int i = 0; i < THREADS; i++) {
        appenders[i] = (appender){w, EACH, false};
        pthread_create(&threads[i], NULL, append_and_wait, &appenders[i]);
    }
    for (int i = 0; i < THREADS; i++) {
        pthread_join(threads[i], NULL);
        CHECK(appenders[i].ok);
    }
    fc_wal_report report;
    fc_wal_get_report(w, &report);
    CHECK(report.appends == THREADS * EACH && report.batches < report.appends);
    CHECK(fc_wal_close(w) == 0);
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    fc_wal_get_report(w, &report);
    CHECK(report.records == THREADS * EACH && report.torn_bytes == 0);
    fc_wal_close(w);
    fc_disk_close(disk);
    char command[64];
    snprintf(command, sizeof command, "rm -r %s", path);
    CHECK(system(command) == 0);
}

int main(void)
{
    test_append_fails_for_an_invalid_record_type_an_oversized_record_or_a_full_buffer();
    test_sync_error_fails_all_later_appends();
    test_log_reopened_after_failed_sync_survives_power_loss();
    test_wal_on_a_full_disk_accepts_appends_flagged_urgent_and_recovers_after_truncation();
    test_bit_flip_in_durable_record_is_reported();
    test_concurrent_appends_share_syncs();
    test_durable_records_survive_crash_at_every_step(small(), 40);
    test_durable_records_survive_crash_at_every_step(growing(), 18);
    test_durable_records_survive_any_failed_sync_a_restart_and_a_power_loss(small());
    test_durable_records_survive_any_failed_sync_a_restart_and_a_power_loss(growing());
    test_growing_log_never_fails_when_the_disk_fills_up();
    return check_done("test_wal");
}
