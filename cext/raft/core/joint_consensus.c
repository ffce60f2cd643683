/* A change of members: one entry with both sets, which the leader follows up (replication.c). */
#include "fc/base/unsafe.h"
#include "internal.h"

/* Whether voters stay the same: then one entry is the whole change. */
static bool same_voters(const fc_raft_members *a, const fc_raft_members *b)
{
    uint32_t same = 0, in_a = 0, in_b = 0;
    for (uint32_t i = 0; i < a->len; i++) {
        int at = member_of(b, a->all[i].id);
        bool votes = a->all[i].role & FC_RAFT_VOTER;
        in_a += votes;
        same += votes && at >= 0 && b->all[at].role & FC_RAFT_VOTER;
    }
    for (uint32_t i = 0; i < b->len; i++)
        in_b += (b->all[i].role & FC_RAFT_VOTER) != 0;
    return same == in_a && same == in_b;
}

static int joined(const fc_raft_members *now, const fc_raft_members *wanted, fc_raft_members *both)
{
    bool votes = false;
    *both = (fc_raft_members){0};
    for (uint32_t i = 0; i < wanted->len; i++) {
        fc_raft_member m = wanted->all[i];
        if (!m.id || member_of(both, m.id) >= 0 || (m.role != FC_RAFT_VOTER && m.role != FC_RAFT_LEARNER))
            return FC_RAFT_EMEMBERS;
        votes |= m.role == FC_RAFT_VOTER;
        both->all[both->len++] = m;
    }
    if (!votes)
        return FC_RAFT_EMEMBERS;
    if (same_voters(now, wanted))
        return 0;
    for (uint32_t i = 0; i < now->len; i++) {
        if (!(now->all[i].role & FC_RAFT_VOTER))
            continue;
        int at = member_of(both, now->all[i].id);
        if (at < 0) {
            if (both->len == FC_RAFT_MEMBERS)
                return FC_RAFT_EMEMBERS;
            at = (int)both->len++;
            both->all[at] = (fc_raft_member){.id = now->all[i].id};
        }
        both->all[at].role |= FC_RAFT_OLD_VOTER;
    }
    return 0;
}

int fc_raft_change(fc_raft *r, const fc_raft_members *wanted)
{
    const era *latest = &r->eras[r->eras_len - 1];
    fc_raft_members both;
    char text[256];
    if (r->role != FC_RAFT_LEADS)
        return FC_RAFT_ENOTLEADER;
    /* One at a time, and not before this term has committed something: an earlier leader's change may come back. */
    bool busy = latest->since > r->commit || is_joint(&latest->members) || r->commit < r->first_of_term;
    if ((busy && !FC_UNSAFE(FC_UNSAFE_RAFT_CHANGES_OVERLAP)) || r->handing_to)
        return FC_RAFT_EBUSY;
    int rc = joined(&latest->members, wanted, &both);
    if (rc < 0)
        return rc;
    int n = fc_raft_members_write(&both, text, sizeof text);
    fc_raft_entry entry = {.term = r->term, .p = text, .n = (uint32_t)n, .kind = FC_RAFT_MEMBERSHIP};
    rc = append_entry(r, &entry);
    if (rc == 0)
        sync_peers(r);
    return rc;
}
