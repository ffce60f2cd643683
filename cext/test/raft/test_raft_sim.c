/* Runs the Raft simulation. Set FASTCORE_RAFT_SEEDS to a range (FIRST-LAST) or to one seed to reproduce a failure. */
#include "raft_sim.h"
#include "test/support/check.h"

int main(void)
{
    unsigned long first = check_seed(1), last = check_seed(check_runs(400));
    const char *range = getenv("FASTCORE_RAFT_SEEDS");
    if (range && sscanf(range, "%lu-%lu", &first, &last) == 1)
        last = first;
    uint64_t counts[5] = {0};
    for (uint64_t seed = first; seed <= last; seed++) {
        char description[256];
        bool violation = find_violation(seed, 20000, description, counts);
        if (violation)
            fprintf(stderr, "FASTCORE_RAFT_SEEDS=%lu: %s\n", (unsigned long)seed, description);
        CHECK(!violation);
    }
    printf("  %lu seeds: %lu writes, %lu reads, %lu lease reads, %lu membership changes, %lu power losses\n",
           last - first + 1, (unsigned long)counts[0], (unsigned long)counts[1], (unsigned long)counts[2],
           (unsigned long)counts[3], (unsigned long)counts[4]);
    CHECK(counts[0] > last - first && counts[1] > last - first && (last == first || (counts[2] && counts[3])));
    return check_done("raft_sim");
}
