/* Tests that checkpoints are consistent, atomic and durable. */
#include <errno.h>
#include <stdio.h>

#include "fc/storage/store.h"
#include "store_model.h"
#include "test/support/check.h"

static void write_random(fc_store *s, model *m, uint64_t *rng, unsigned times)
{
    fc_write_result result;
    for (unsigned i = 0; i < times; i++) {
        fc_batch b = {0};
        model next = *m;
        for (unsigned n = 0; n < 3; n++)
            model_operation(&next, rng, test_now, &b, true);
        int error = write_all(s, &b, &result);
        fc_batch_free(&b);
        if (error < 0)
            return;
        *m = next;
        fc_store_step(s);
    }
}

static bool matches_model(fc_disk *disk, const char *directory, const model *m, uint64_t seed)
{
    fc_disk *inner;
    fc_store *s = NULL;
    fc_damage damage;
    fc_store_options o = small(seed);
    o.create = false;
    if (fc_disk_open_subdir(disk, directory, &inner) < 0)
        return false;
    bool same = fc_store_open(inner, &o, &damage, &s) == 0 && model_same(s, m, NULL, test_now);
    fc_store_stats stats = {0};
    if (s) {
        fc_store_get_stats(s, &stats);
        same = stats.last_seq == m->seq && fc_store_close(s) == 0 && same;
    }
    fc_disk_close(inner);
    return same;
}

static void test_checkpoint_is_unaffected_by_later_writes(uint64_t seed)
{
    uint64_t rng = seed;
    model m = {0}, old;
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = seed});
    fc_store_options o = small(seed);
    fc_store *s = opened(disk, &o);
    test_now = 1000;
    write_random(s, &m, &rng, 150);
    CHECK(fc_store_checkpoint(s, "") == -EINVAL && fc_store_checkpoint(s, "a/b") == -EINVAL);
    CHECK(fc_store_checkpoint(s, "LOCK") == FC_STORE_EEXISTS);
    CHECK(fc_store_checkpoint(s, "one") == 0 && fc_store_checkpoint(s, "one") == FC_STORE_EEXISTS);
    old = m;
    write_random(s, &m, &rng, 150);
    CHECK(fc_store_checkpoint(s, "two") == 0);
    CHECK(matches_model(disk, "one", &old, seed) && matches_model(disk, "two", &m, seed + 1));
    CHECK(model_same(s, &m, NULL, test_now));
    old = m;
    write_random(s, &m, &rng, 50);
    CHECK(fc_store_close(s) == 0 && fc_disk_sim_crash(disk) == 0);
    CHECK(matches_model(disk, "two", &old, seed)); /* The checkpoint survived the crash. */
    fc_disk_close(disk);
}

static bool exists(fc_disk *disk, const char *name)
{
    fc_file *f;
    int error = fc_disk_file(disk, name, FC_FILE_READ, &f);
    if (error == 0)
        fc_file_close(f);
    return error != -ENOENT;
}

static void test_checkpoint_is_complete_or_absent_after_power_loss(void)
{
    unsigned complete = 0, absent = 0;
    FOR_SEEDS (seed, 4)
        for (uint64_t at = 1 + seed % 4; at < 160; at += 2) {
            uint64_t rng = seed;
            model m = {0};
            fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = seed + at});
            fc_store_options o = small(seed);
            fc_store *s = opened(disk, &o);
            test_now = 1000;
            write_random(s, &m, &rng, 60);
            CHECK(fc_wal_wait(fc_store_log(s), fc_wal_end(fc_store_log(s))) == 0);
            fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = seed * at, .crash_at = at});
            int error = fc_store_checkpoint(s, "copy");
            CHECK(error == 0 || (fc_disk_sim_off(disk) && error < 0));
            fc_store_close(s);
            CHECK(fc_disk_sim_crash(disk) == 0);
            s = opened(disk, &o);
            CHECK(s && model_same(s, &m, NULL, test_now));
            CHECK(!exists(disk, "copy.new")); /* Recovery removed the incomplete checkpoint. */
            bool present = exists(disk, "copy");
            CHECK(error < 0 || present);
            CHECK(!present || matches_model(disk, "copy", &m, seed));
            CHECK(fc_store_checkpoint(s, "again") == 0 && matches_model(disk, "again", &m, seed));
            CHECK(s && fc_store_close(s) == 0);
            complete += present;
            absent += !present;
            fc_disk_close(disk);
        }
    CHECK(complete > 20 && absent > 20);
}

static void test_checkpoint_on_full_disk_cleans_up_and_can_be_retried(void)
{
    uint64_t rng = check_seed(1);
    model m = {0};
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    fc_store_options o = small(1);
    fc_store *s = opened(disk, &o);
    test_now = 1000;
    write_random(s, &m, &rng, 60);
    CHECK(fc_store_flush(s, 0) == 0 && fc_store_flush(s, 1) == 0);
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = 1, .capacity = 1});
    CHECK(fc_store_checkpoint(s, "copy") == -ENOSPC && !exists(disk, "copy") && !exists(disk, "copy.new"));
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = 1});
    CHECK(fc_store_checkpoint(s, "copy") == 0 && matches_model(disk, "copy", &m, 1));
    CHECK(fc_store_error(s) == 0 && fc_store_close(s) == 0);
    fc_disk_close(disk);
}

int main(void)
{
    FOR_SEEDS (seed, 5)
        test_checkpoint_is_unaffected_by_later_writes(seed);
    test_checkpoint_is_complete_or_absent_after_power_loss();
    test_checkpoint_on_full_disk_cleans_up_and_can_be_retried();
    return check_done("store checkpoint");
}
