/* Mutation test: disables one Raft safety rule at a time (fc/base/unsafe.h), and requires the simulation to detect a
 * violation. Set FASTCORE_UNSAFE_STEP to test a single rule. */
#include "fc/base/unsafe.h"

#include "raft_sim.h"
#include "test/support/check.h"

#define SEEDS 40000 /* Maximum number of seeds to try per rule. */

fc_unsafe_step fc_unsafe_now;

/* `from` is a seed that exposes the omission. A change to Raft or to the simulation can make it stale. The test then
 * searches the following seeds, which takes minutes: copy the seeds that it prints to its log into this table. */
static const struct {
    const char *name;
    uint64_t from;
} RULES[] = {
    {"saving a vote before sending it", 479},
    {"the limit of one vote per term", 3},
    {"the election restriction", 3},
    {"counting replicas only for entries of the current term", 33623},
    {"saving entries before they are acknowledged", 65},
    {"the leader's fsync before it counts itself", 7},
    {"the AppendEntries consistency check", 1},
    {"truncating conflicting entries", 2},
    {"keeping newer entries after a delayed AppendEntries", 2},
    {"rejecting entries from a deposed leader", 14101},
    {"both majorities in joint consensus", 6024},
    {"excluding learners from quorums", 7},
    {"serializing membership changes", 6600},
    {"confirming leadership before reads", 17},
    {"a committed entry of the term before reads", 16},
    {"withholding votes during the leader's lease", 5153},
    {"withholding votes after a restart", 7118},
    {"revoking the lease on leadership transfer", 5401},
    {"rejecting obsolete snapshots", 19},
    {"committing all proposals before a leadership transfer", 315},
    {"syncing regular entries before they commit", 6002},
    {"saving the boot ID before acknowledging unsynced entries", 745},
    {"withholding votes after a power loss", 48},
    {"resetting match_index after a follower's power loss", 3},
    {"restoring the whole log before power-loss recovery ends", 537},
    {"ignoring commit indexes sent before a power loss", 26250},
    {"withholding the vote for the leader's timeout", 44},
    {"persisting the leader's lease duration", 452},
};
_Static_assert(sizeof RULES / sizeof *RULES == FC_UNSAFE_RAFT_STEPS - FC_UNSAFE_STEPS,
               "RULES must have one entry per unsafe Raft step");

int main(void)
{
    setvbuf(stdout, NULL, _IOLBF, 0);
    const char *only = getenv("FASTCORE_UNSAFE_STEP");
    for (int step = FC_UNSAFE_STEPS; step < (int)FC_UNSAFE_RAFT_STEPS; step++) {
        if (only && atoi(only) != step)
            continue;
        char description[256] = "";
        const char *rule = RULES[step - FC_UNSAFE_STEPS].name;
        uint64_t from = RULES[step - FC_UNSAFE_STEPS].from, seed = from, counts[5] = {0};
        fc_unsafe_now = (fc_unsafe_step)step;
        while (seed < from + SEEDS && !find_violation(seed, 20000, description, counts))
            seed++;
        if (seed < from + SEEDS)
            printf("  without %s: seed %lu, %s\n", rule, (unsigned long)seed, description);
        else
            printf("  without %s: not caught\n", rule);
        CHECK(seed < from + SEEDS);
    }
    return check_done("unsafe_raft");
}
