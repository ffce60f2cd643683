/* Safety rules of the replicated log left out one at a time (fc/base/unsafe.h): the world that finds nothing otherwise
 * must catch each. FASTCORE_UNSAFE_STEP=N tries one alone. */
#include "fc/base/unsafe.h"

#include "raft_sim.h"
#include "test/support/check.h"

#define SEEDS 40000 /* tried until it is caught */

fc_unsafe_step fc_unsafe_now;

/* `from` is a seed that exposes the omission. A change to Raft or to the simulation can make it stale. The test then
 * searches the following seeds, which takes minutes: copy the seeds that it prints to its log into this table. */
static const struct {
    const char *name;
    uint64_t from;
} RULES[] = {
    {"saving a vote before it is told", 479},
    {"one vote a term", 3},
    {"electing none whose log is older", 3},
    {"committing by counting only what is of this term", 33623},
    {"saving entries before they are acknowledged", 65},
    {"the leader's own disk before he counts himself", 7},
    {"comparing the entry before", 1},
    {"cutting off what differs", 2},
    {"keeping what a late message does not mention", 2},
    {"hearing no deposed leader", 14101},
    {"two majorities while members change", 6024},
    {"learners without a say", 7},
    {"one change of members at a time", 6600},
    {"confirming leadership before reads", 17},
    {"a committed entry of the term before reads", 16},
    {"no votes while a leader is heard", 5153},
    {"no votes right after the start", 7118},
    {"no lease once leadership was handed over", 5401},
    {"no snapshot from the past", 19},
    {"no doubts after a planned hand-over", 315},
    {"flushing what is to be flushed, before quick entries count", 6002},
    {"a mark on the disk before quick entries count", 745},
    {"no vote after a loss of power", 48},
    {"not counting what was there before a loss of power", 3},
    {"all that may be forgotten before a vote after a loss of power", 537},
    {"no heartbeat from before a loss of power", 26250},
    {"withholding the vote for the leader's timeout", 44},
    {"keeping that promise after a restart", 452},
};
_Static_assert(sizeof RULES / sizeof *RULES == FC_UNSAFE_RAFT_STEPS - FC_UNSAFE_STEPS, "a name for each");

int main(void)
{
    setvbuf(stdout, NULL, _IOLBF, 0);
    const char *only = getenv("FASTCORE_UNSAFE_STEP");
    for (int step = FC_UNSAFE_STEPS; step < (int)FC_UNSAFE_RAFT_STEPS; step++) {
        if (only && atoi(only) != step)
            continue;
        char what[256] = "";
        const char *rule = RULES[step - FC_UNSAFE_STEPS].name;
        uint64_t from = RULES[step - FC_UNSAFE_STEPS].from, seed = from, counts[5] = {0};
        fc_unsafe_now = (fc_unsafe_step)step;
        while (seed < from + SEEDS && !goes_wrong(seed, 20000, what, counts))
            seed++;
        if (seed < from + SEEDS)
            printf("  without %s: seed %lu, %s\n", rule, (unsigned long)seed, what);
        else
            printf("  without %s: not caught\n", rule);
        CHECK(seed < from + SEEDS);
    }
    return check_done("unsafe_raft");
}
