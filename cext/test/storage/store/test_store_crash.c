/* Crash tests with power loss, I/O errors and full disks. Recovery must yield a prefix of the writes that includes all
 * acknowledged ones.
 *
 * Environment variables:
 *   - FASTCORE_CRASH_RUNS sets the number of runs.
 *   - FASTCORE_CRASH_SEED and FASTCORE_CRASH_STEP reproduce one power loss.
 *   - FASTCORE_CRASH_SEED and FASTCORE_CRASH_DISK (full or failing) reproduce one disk fault. */
#include "crash_workload.h"
#include "test/support/check.h"

#define RUNS 1000
#define SESSIONS 3
#define ROUNDS 160

static unsigned long number_of(const char *name, unsigned long otherwise)
{
    const char *text = getenv(name);
    return text ? strtoul(text, NULL, 10) : otherwise;
}

/* Run several sessions, crashing the first at step `at` (0 for never). Returns the first session's step count. */
static uint64_t run(uint64_t seed, uint64_t at)
{
    workload *w = work_new(seed, &(fc_disk_sim_options){.seed = seed, .crash_at = at});
    uint64_t steps = 0;
    for (unsigned session = 0; session < SESSIONS && w->m.failure[0] == '\0'; session++) {
        work_open(w);
        work_rounds(w, ROUNDS);
        work_last(w);
        if (session == 0) {
            fc_disk_sim_stats stats;
            fc_disk_sim_get_stats(w->disk, &stats);
            steps = stats.steps;
        }
        /* Crash the next session during or after recovery. */
        uint64_t d = work_draw(w), next = session + 2 == SESSIONS ? 0 : 1 + (d >> 1) % (d & 1 ? 40 : 400);
        if (next && d >> 40 & 1) /* Sometimes add an extra crash early in recovery. */
            work_crash(w, &(fc_disk_sim_options){.seed = seed + session, .crash_at = 1 + (d >> 41) % 20}), work_open(w);
        work_crash(w, &(fc_disk_sim_options){.seed = seed * 3 + session, .crash_at = next});
    }
    if (w->m.failure[0] == '\0') { /* A clean close must lose nothing. */
        work_open(w);
        work_rounds(w, ROUNDS / 4);
        work_close(w);
        work_open(w);
        if (w->store)
            work_compare(w);
    }
    CHECK(w->m.failure[0] == '\0');
    if (w->m.failure[0])
        fprintf(stderr, "%s\n  reproduce: FASTCORE_CRASH_SEED=%lu FASTCORE_CRASH_STEP=%lu test_store_crash\n",
                w->m.failure, (unsigned long)seed, (unsigned long)at);
    work_free(w);
    return steps;
}

static bool crashes_hit_every_kind_of_operation(void)
{
    return watch_count("wait", WATCH_LOG, WATCH_WRITE) + watch_count("step", WATCH_LOG, WATCH_WRITE) > 0 &&
           watch_count(NULL, WATCH_LOG, WATCH_SYNC) > 0 && watch_count(NULL, WATCH_LOG, WATCH_RENAME) > 0 &&
           watch_count("flush", WATCH_TABLE, WATCH_WRITE) > 0 && watch_count("flush", WATCH_TABLE, WATCH_SYNC) > 0 &&
           watch_count("compact", WATCH_TABLE, WATCH_WRITE) > 0 &&
           watch_count("compact", WATCH_TABLE, WATCH_SYNC) > 0 && watch_count(NULL, WATCH_TABLE, WATCH_REMOVE) > 0 &&
           watch_count(NULL, WATCH_MANIFEST, WATCH_WRITE) > 0 && watch_count(NULL, WATCH_MANIFEST, WATCH_SYNC) > 0 &&
           watch_count(NULL, WATCH_CURRENT, WATCH_RENAME) > 0 &&
           watch_count(NULL, WATCH_DIRECTORY, WATCH_SYNC_DIR) > 0 &&
           watch_count("checkpoint", WATCH_CHECKPOINT, WATCH_LINK) > 0 &&
           watch_count("checkpoint", WATCH_CHECKPOINT, WATCH_SYNC_DIR) > 0 &&
           watch_count("checkpoint", WATCH_CHECKPOINT, WATCH_RENAME) > 0 &&
           watch_count("open", WATCH_KINDS, WATCH_WRITE) > 0;
}

/* Half of the runs crash one seed at each of its steps; the others each use a new seed. Further runs follow until
 * the rare operations have been hit too. */
static void test_acknowledged_writes_survive_repeated_crashes(unsigned long runs)
{
    uint64_t seed = check_seed(0), steps = 0, at = 0, rng = check_seed(1);
    for (unsigned long i = 0; i < runs + 10 * RUNS && check_failed < 5; i++) {
        if (i >= runs && crashes_hit_every_kind_of_operation())
            break;
        if (i % 2) {
            run(check_seed(100000 + i), 1 + fc_hash_next(&rng) % 600);
            continue;
        }
        if (at == steps) {
            steps = run(++seed, 0);
            at = 0;
        }
        at++;
        run(seed, 1 + at * 7919 % steps); /* A prime stride visits every step once and spreads out short runs. */
    }
    watch_print();
    CHECK(crashes_hit_every_kind_of_operation());
}

/* Disk errors */

static void check_no_failure(const workload *w, const char *fault, uint64_t seed)
{
    CHECK(w->m.failure[0] == '\0');
    if (w->m.failure[0])
        fprintf(stderr, "%s\n  reproduce: FASTCORE_CRASH_SEED=%lu FASTCORE_CRASH_DISK=%s test_store_crash\n",
                w->m.failure, (unsigned long)seed, fault);
}

/* After a fatal I/O error, reads must keep working and recovery must find all acknowledged writes. */
static void test_io_error_blocks_writes_and_keeps_durable_data(uint64_t first, unsigned long runs)
{
    unsigned long sticky = 0;
    for (uint64_t seed = first; seed < first + runs && check_failed < 5; seed++) {
        workload *w = work_new(seed, &(fc_disk_sim_options){.seed = seed});
        work_open(w);
        fc_disk_sim_options faults = {.seed = seed, .cached_ppm = seed % 4 * 250000};
        *(seed % 2 ? &faults.sync_fail_ppm : &faults.write_fail_ppm) = seed % 3 ? 20000 : 3000;
        fc_disk_sim_set(w->disk, &faults);
        w->faulty = true;
        work_rounds(w, 2 * ROUNDS);
        if (w->store && fc_store_error(w->store) < 0 && w->m.failure[0] == '\0') {
            fc_batch b = {0};
            fc_write_result result;
            sticky++;
            fc_batch_delete(&b, 0, (fc_slice){"a", 1});
            CHECK(fc_store_write(w->store, &b, FC_WRITE_URGENT, &result) < 0);
            fc_batch_free(&b);
            fc_disk_sim_set(w->disk, &(fc_disk_sim_options){.seed = seed});
            w->dead = false;
            if (w->m.spaces[SPACES - 1].presence == SPACE_UNKNOWN) /* A create or drop was interrupted. */
                w->m.spaces[SPACES - 1].presence = SPACE_ABSENT;
            work_compare(w);
            w->m.spaces[SPACES - 1].presence = SPACE_UNKNOWN;
        }
        w->dead = true;
        /* After a failed sync the page cache holds data that is not on disk, so crash to discard it. */
        work_crash(w, &(fc_disk_sim_options){.seed = seed});
        w->faulty = false;
        work_open(w);
        work_rounds(w, ROUNDS);
        check_no_failure(w, "failing", seed);
        work_free(w);
    }
    CHECK(sticky > runs / 4 || runs == 1);
}

/* Run a session whose sync number `at` fails, then restart the process, write, and cut the power. Returns false if the
 * session has fewer syncs. */
static bool fail_sync_then_lose_power(uint64_t seed, uint64_t at, bool full_at_restart)
{
    workload *w = work_new(seed, &(fc_disk_sim_options){.seed = seed, .sync_fail_at = at});
    w->faulty = true;
    work_open(w);
    work_rounds(w, ROUNDS);
    work_close(w);
    fc_disk_sim_stats stats;
    fc_disk_sim_get_stats(w->disk, &stats);

    /* On a full disk, the store keeps the manifest that it finds. */
    fc_disk_sim_set(w->disk, &(fc_disk_sim_options){.seed = seed, .capacity = full_at_restart});
    w->checkpoints_n = 0;
    work_open(w);
    work_rounds(w, at % 2 ? ROUNDS / 8 : ROUNDS);
    work_crash(w, &(fc_disk_sim_options){.seed = seed + at});
    w->faulty = false;
    work_open(w);

    CHECK(w->m.failure[0] == '\0');
    if (w->m.failure[0])
        fprintf(stderr, "%s\n  seed %lu, sync %lu, full %d\n", w->m.failure, (unsigned long)seed, (unsigned long)at,
                full_at_restart);
    work_free(w);
    return stats.faults > 0;
}

static void test_acknowledged_writes_survive_any_failed_sync_a_restart_and_a_power_loss(unsigned long seeds)
{
    FOR_SEEDS (seed, seeds)
        for (uint64_t at = 1; check_failed < 5 && fail_sync_then_lose_power(seed, at, seed % 2 == 0); at++)
            ;
}

static void test_full_disk_rejects_writes_without_data_loss(uint64_t first, unsigned long runs)
{
    unsigned long refused = 0;
    for (uint64_t seed = first; seed < first + runs && check_failed < 5; seed++) {
        workload *w = work_new(seed, &(fc_disk_sim_options){.seed = seed});
        work_open(w);
        work_rounds(w, 20);
        fc_disk_sim_set(w->disk, &(fc_disk_sim_options){.seed = seed, .capacity = 300000 + seed % 32 * 10000});
        w->faulty = true;
        work_rounds(w, 3 * ROUNDS);
        refused += w->refused;
        fc_disk_sim_set(w->disk, &(fc_disk_sim_options){.seed = seed});
        if (w->store && w->m.failure[0] == '\0') {
            w->dead = false;
            if (w->m.spaces[SPACES - 1].presence == SPACE_UNKNOWN)
                w->m.spaces[SPACES - 1].presence = SPACE_ABSENT;
            work_compare(w);
            w->m.spaces[SPACES - 1].presence = SPACE_UNKNOWN;
        }
        if (seed % 2)
            work_crash(w, &(fc_disk_sim_options){.seed = seed});
        else
            work_close(w);
        w->faulty = false;
        work_open(w);
        work_rounds(w, ROUNDS);
        check_no_failure(w, "full", seed);
        work_free(w);
    }
    CHECK(refused > runs || runs == 1);
}

int main(void)
{
    const char *seed = getenv("FASTCORE_CRASH_SEED");
    unsigned long runs = number_of("FASTCORE_CRASH_RUNS", (unsigned long)check_runs(RUNS));
    const char *fault = getenv("FASTCORE_CRASH_DISK");
    if (seed) {
        uint64_t one = strtoull(seed, NULL, 10);
        if (fault)
            (strcmp(fault, "full") == 0 ? test_full_disk_rejects_writes_without_data_loss
                                        : test_io_error_blocks_writes_and_keeps_durable_data)(one, 1);
        else
            run(one, number_of("FASTCORE_CRASH_STEP", 0));
        return check_done("store_crash");
    }
    test_acknowledged_writes_survive_repeated_crashes(runs);
    test_io_error_blocks_writes_and_keeps_durable_data(check_seed(1), runs / 5 + 1);
    test_full_disk_rejects_writes_without_data_loss(check_seed(1), runs / 5 + 1);
    test_acknowledged_writes_survive_any_failed_sync_a_restart_and_a_power_loss(runs / 125 + 1);
    printf("store_crash: %lu runs\n", runs);
    return check_done("store_crash");
}
