/* Membership changes by joint consensus (Raft paper, section 6). This file appends C_old,new. Once that entry commits,
 * leave_joint_consensus in replication.c appends C_new. */
#include "fc/base/unsafe.h"
#include "internal.h"

/* Return whether two configurations have the same voters, in which case a change needs no joint phase. */
static bool same_voters(const fc_raft_members *a, const fc_raft_members *b)
{
    uint32_t same = 0, in_a = 0, in_b = 0;
    for (uint32_t i = 0; i < a->len; i++) {
        int at = raft_find_member(b, a->all[i].id);
        bool votes = a->all[i].role & FC_RAFT_VOTER;
        in_a += votes;
        same += votes && at >= 0 && b->all[at].role & FC_RAFT_VOTER;
    }
    for (uint32_t i = 0; i < b->len; i++)
        in_b += (b->all[i].role & FC_RAFT_VOTER) != 0;
    return same == in_a && same == in_b;
}

static int build_joint_config(const fc_raft_members *current, const fc_raft_members *new_config, fc_raft_members *joint)
{
    bool votes = false;
    *joint = (fc_raft_members){0};
    for (uint32_t i = 0; i < new_config->len; i++) {
        fc_raft_member m = new_config->all[i];
        if (!m.id || raft_find_member(joint, m.id) >= 0 || (m.role != FC_RAFT_VOTER && m.role != FC_RAFT_LEARNER))
            return FC_RAFT_EMEMBERS;
        votes |= m.role == FC_RAFT_VOTER;
        joint->all[joint->len++] = m;
    }
    if (!votes)
        return FC_RAFT_EMEMBERS;
    if (same_voters(current, new_config))
        return 0;
    for (uint32_t i = 0; i < current->len; i++) {
        if (!(current->all[i].role & FC_RAFT_VOTER))
            continue;
        int at = raft_find_member(joint, current->all[i].id);
        if (at < 0) {
            if (joint->len == FC_RAFT_MEMBERS)
                return FC_RAFT_EMEMBERS;
            at = (int)joint->len++;
            joint->all[at] = (fc_raft_member){.id = current->all[i].id};
        }
        joint->all[at].role |= FC_RAFT_OLD_VOTER;
    }
    return 0;
}

int fc_raft_change_membership(fc_raft *r, const fc_raft_members *new_config)
{
    const config_entry *latest = &r->configs[r->configs_len - 1];
    fc_raft_members joint;
    char text[256];
    if (r->role != FC_RAFT_LEADER)
        return FC_RAFT_ENOTLEADER;
    /* Allow one change at a time, and only after an entry of this term has committed. Until then, an earlier leader's
     * uncommitted configuration could still take effect. */
    bool busy = latest->index > r->commit_index || is_joint(&latest->members) || r->commit_index < r->term_start_index;
    if ((busy && !FC_UNSAFE(FC_UNSAFE_RAFT_CHANGES_OVERLAP)) || r->transfer_target)
        return FC_RAFT_EBUSY;
    int rc = build_joint_config(&latest->members, new_config, &joint);
    if (rc < 0)
        return rc;
    int n = fc_raft_members_write(&joint, text, sizeof text);
    return raft_leader_append(r, FC_RAFT_MEMBERSHIP, text, (size_t)n);
}
