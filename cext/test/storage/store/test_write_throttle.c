/* Tests that the write delay starts at zero, grows smoothly and is bounded. */
#include "storage/store/store_internal.h"
#include "test/support/check.h"

#define KB 1000u

static uint64_t delay_ns(double memory, uint32_t level0, uint64_t debt)
{
    return store_write_delay(KB, &(store_pressure){memory, level0, 8, 20, debt, 2000, 10000, 0});
}

int main(void)
{
    CHECK(delay_ns(0, 0, 0) == 0 && delay_ns(0.5, 8, 2000) == 0);
    CHECK(store_write_delay(0, &(store_pressure){1, 20, 8, 20, 0, 0, 0, 0}) == 0);
    uint64_t before[3] = {0};
    for (unsigned i = 0; i <= 100; i++) {
        uint64_t now[3] = {delay_ns(0.5 + i / 200.0, 0, 0), delay_ns(0, 8 + i / 8, 0), delay_ns(0, 0, 2000 + i * 80)};
        for (int k = 0; k < 3; k++) {
            CHECK(now[k] >= before[k] && now[k] <= 1000000); /* The minimum rate is 1 MB/s. */
            CHECK(before[k] == 0 || now[k] <= 2 * before[k] || k == 1 || i > 90);
            before[k] = now[k];
        }
        CHECK(delay_ns(0.5 + i / 200.0, 8 + i / 10, 0) >= now[0]); /* The highest pressure determines the delay. */
    }
    CHECK(before[0] == 1000000 && before[1] == 1000000 && before[2] == 1000000);
    CHECK(store_write_delay(KB, &(store_pressure){.log = 0.5}) == 0 &&
          store_write_delay(KB, &(store_pressure){.log = 0.75}) == 20000);
    CHECK(delay_ns(0.51, 0, 0) > 0 && delay_ns(0.51, 0, 0) < 10000); /* The first delays are microseconds. */
    fc_store_keyspace_options o = FC_STORE_KEYSPACE_OPTIONS;
    CHECK(store_normal_debt(&o) > 11 * o.level0_tables * o.memtable_bytes);
    return check_done("write_throttle");
}
