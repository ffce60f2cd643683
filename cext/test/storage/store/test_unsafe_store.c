/* Mutation test: disables each safety step in fc/base/unsafe.h and requires the crash workload to detect it. */
#include "fc/base/unsafe.h"

#include "crash_workload.h"
#include "test/support/check.h"

#define SEEDS 2000 /* Maximum seeds tried per step. */
#define ROUNDS 160

fc_unsafe_step fc_unsafe_now;

static const char *const STEP_NAMES[FC_UNSAFE_STEPS] = {
    [FC_UNSAFE_NOTHING] = "nothing",
    [FC_UNSAFE_LOG_NOT_SYNCED] = "WAL sync",
    [FC_UNSAFE_LOG_DIR_NOT_SYNCED] = "directory sync for a new segment",
    [FC_UNSAFE_LOG_TORN_RECORD] = "WAL record checksum",
    [FC_UNSAFE_LOG_REMOVED_EARLY] = "manifest sync before WAL truncation",
    [FC_UNSAFE_LOG_NOT_WAITED_FOR] = "WAL sync before table installation",
    [FC_UNSAFE_TABLE_NOT_SYNCED] = "table sync",
    [FC_UNSAFE_TABLE_DIR_NOT_SYNCED] = "directory sync for a new table",
    [FC_UNSAFE_TABLE_AFTER_MANIFEST] = "table sync before manifest sync",
    [FC_UNSAFE_TABLES_REMOVED_EARLY] = "manifest sync before table deletion",
    [FC_UNSAFE_MANIFEST_NOT_SYNCED] = "manifest sync",
    [FC_UNSAFE_CURRENT_BEFORE_MANIFEST] = "manifest sync before updating CURRENT",
    [FC_UNSAFE_CURRENT_DIR_NOT_SYNCED] = "directory sync after updating CURRENT",
    [FC_UNSAFE_DELETIONS_DROPPED] = "keeping tombstones above older data",
    [FC_UNSAFE_SNAPSHOTS_IGNORED] = "keeping versions for snapshots",
    [FC_UNSAFE_CHECKPOINT_NOT_SYNCED] = "checkpoint sync",
};

/* Run several crash sessions and return whether the model detected a failure. */
static bool caught(uint64_t seed, char what[256])
{
    uint64_t rng = seed;
    workload *w = work_new(seed, &(fc_disk_sim_options){.seed = seed, .crash_at = 1 + fc_hash_next(&rng) % 600});
    for (unsigned session = 0; session < 4 && w->m.failure[0] == '\0'; session++) {
        work_open(w);
        work_rounds(w, ROUNDS);
        work_last(w);
        work_crash(w, &(fc_disk_sim_options){.seed = seed + session,
                                             .crash_at = session < 2 ? 1 + fc_hash_next(&rng) % 400 : 0});
    }
    bool failed = w->m.failure[0] != '\0';
    memcpy(what, w->m.failure, sizeof w->m.failure);
    work_free(w);
    return failed;
}

int main(void)
{
    const char *only = getenv("FASTCORE_UNSAFE_STEP");
    for (int step = only ? atoi(only) : 0; step < (only ? atoi(only) + 1 : (int)FC_UNSAFE_STEPS); step++) {
        char what[256] = "";
        uint64_t seed = 1, seeds = step == FC_UNSAFE_NOTHING ? SEEDS / 10 : SEEDS;
        fc_unsafe_now = (fc_unsafe_step)step;
        while (seed <= seeds && !caught(seed, what))
            seed++;
        if (seed <= seeds)
            printf("  without %s: seed %lu, %s\n", STEP_NAMES[step], (unsigned long)seed, what);
        else
            printf("  without %s: not caught\n", STEP_NAMES[step]);
        CHECK((seed <= seeds) == (step != FC_UNSAFE_NOTHING));
    }
    return check_done("unsafe_store");
}
