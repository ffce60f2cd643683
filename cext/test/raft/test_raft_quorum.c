/* Compares Raft's quorum arithmetic with its definition, for every configuration of up to five members. */
#include "fc/raft/raft.h"
#include "raft/core/internal.h"
#include "test/support/check.h"

#define MEMBERS_MAX 5u

static const uint8_t ROLES[] = {FC_RAFT_VOTER, FC_RAFT_OLD_VOTER, FC_RAFT_VOTER | FC_RAFT_OLD_VOTER, FC_RAFT_LEARNER};

/* Return configuration number `number` of `len` members, whose IDs start at 1. */
static fc_raft_members configuration(uint32_t len, uint32_t number)
{
    fc_raft_members m = {.len = len};
    for (uint32_t i = 0; i < len; i++) {
        m.all[i] = (fc_raft_member){i + 1, ROLES[number % FC_ARRAY_LEN(ROLES)]};
        number /= FC_ARRAY_LEN(ROLES);
    }
    return m;
}

/* Count the members with `role` whose index is set in the bit mask `present`. */
static uint32_t count(const fc_raft_members *m, uint8_t role, uint32_t present)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < m->len; i++)
        n += (m->all[i].role & role) && (present >> i & 1);
    return n;
}

/* A quorum is more than half of the voters and, in joint consensus, of the old voters too (Raft paper, section 6). */
static bool is_quorum(const fc_raft_members *m, uint32_t present)
{
    uint32_t voters = count(m, FC_RAFT_VOTER, UINT32_MAX);
    uint32_t old_voters = count(m, FC_RAFT_OLD_VOTER, UINT32_MAX);
    bool has_old_majority = old_voters == 0 || 2 * count(m, FC_RAFT_OLD_VOTER, present) > old_voters;
    return has_old_majority && 2 * count(m, FC_RAFT_VOTER, present) > voters;
}

static void test_value_counts_only_if_a_quorum_has_reached_it(const fc_raft_members *m)
{
    for (uint32_t present = 0; present < 1u << m->len; present++) {
        uint64_t values[MEMBERS_MAX];
        for (uint32_t i = 0; i < m->len; i++)
            values[i] = present >> i & 1;
        CHECK(raft_quorum_value(m, values) == is_quorum(m, present));
    }
}

static void test_two_members_are_a_quorum_only_by_the_same_rule(const fc_raft_members *m)
{
    for (uint32_t i = 0; i < m->len; i++)
        for (uint32_t k = 0; k <= m->len; k++) /* The last one is not a member. */
            CHECK(fc_raft_members_pair_is_quorum(m, i + 1, k + 1) == is_quorum(m, 1u << i | 1u << k));
}

int main(void)
{
    uint32_t configurations = 1;
    for (uint32_t len = 1; len <= MEMBERS_MAX; len++) {
        configurations *= FC_ARRAY_LEN(ROLES);
        for (uint32_t number = 0; number < configurations; number++) {
            fc_raft_members m = configuration(len, number);
            if (count(&m, FC_RAFT_VOTER, UINT32_MAX) == 0)
                continue;
            test_value_counts_only_if_a_quorum_has_reached_it(&m);
            test_two_members_are_a_quorum_only_by_the_same_rule(&m);
        }
    }
    return check_done("raft_quorum");
}
