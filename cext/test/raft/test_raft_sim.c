/* The replicated log under everything that goes wrong: FASTCORE_RAFT_SEEDS=FIRST-LAST runs others, or one again. */
#include "raft_sim.h"
#include "test/support/check.h"

int main(void)
{
    unsigned long first = 1, last = 400;
    const char *range = getenv("FASTCORE_RAFT_SEEDS");
    if (range && sscanf(range, "%lu-%lu", &first, &last) == 1)
        last = first;
    uint64_t counts[5] = {0};
    for (uint64_t seed = first; seed <= last; seed++) {
        char what[256];
        bool wrong = goes_wrong(seed, 20000, what, counts);
        if (wrong)
            fprintf(stderr, "FASTCORE_RAFT_SEEDS=%lu: %s\n", (unsigned long)seed, what);
        CHECK(!wrong);
    }
    printf("  %lu worlds: %lu written, %lu read, %lu by lease, %lu changes of members, %lu losses of power\n",
           last - first + 1, (unsigned long)counts[0], (unsigned long)counts[1], (unsigned long)counts[2],
           (unsigned long)counts[3], (unsigned long)counts[4]);
    CHECK(counts[0] > last - first && counts[1] > last - first && (last == first || (counts[2] && counts[3])));
    return check_done("raft_world");
}
