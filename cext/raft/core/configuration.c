/* Cluster configurations: voters, quorum calculation and encoding (Raft paper, section 6). */
#include "fc/base/unsafe.h"
#include "fc/base/varint.h"
#include "internal.h"

int raft_find_member(const fc_raft_members *m, uint64_t id)
{
    for (uint32_t i = 0; i < m->len; i++)
        if (m->all[i].id == id)
            return (int)i;
    return -1;
}

bool raft_is_voter(const fc_raft_members *m, uint64_t id)
{
    int at = raft_find_member(m, id);
    return at >= 0 && (m->all[at].role & (FC_RAFT_VOTER | FC_RAFT_OLD_VOTER)) != 0;
}

/* Return the highest value reached by a majority of the members with `role`, or UINT64_MAX if there are none. */
static uint64_t majority_value(const fc_raft_members *m, const uint64_t *value, uint8_t role)
{
    uint64_t sorted[FC_RAFT_MEMBERS];
    uint32_t n = 0;
    for (uint32_t i = 0; i < m->len; i++) {
        if (!(m->all[i].role & role) && !FC_UNSAFE(FC_UNSAFE_RAFT_LEARNERS_COUNT))
            continue;
        uint32_t at = n++;
        for (; at > 0 && sorted[at - 1] < value[i]; at--)
            sorted[at] = sorted[at - 1];
        sorted[at] = value[i];
    }
    return n ? sorted[n / 2] : UINT64_MAX;
}

uint64_t raft_quorum_value(const fc_raft_members *m, const uint64_t *value)
{
    uint64_t new_majority = majority_value(m, value, FC_RAFT_VOTER);
    if (!is_joint(m) || FC_UNSAFE(FC_UNSAFE_RAFT_ONE_MAJORITY))
        return new_majority;
    uint64_t old_majority = majority_value(m, value, FC_RAFT_OLD_VOTER);
    return new_majority < old_majority ? new_majority : old_majority;
}

bool fc_raft_members_pair_is_quorum(const fc_raft_members *m, uint64_t a, uint64_t b)
{
    uint64_t is_present[FC_RAFT_MEMBERS];
    for (uint32_t i = 0; i < m->len; i++)
        is_present[i] = m->all[i].id == a || m->all[i].id == b;
    return raft_quorum_value(m, is_present) == 1;
}

int fc_raft_members_write(const fc_raft_members *m, char *p, size_t capacity)
{
    if (capacity < 1 + m->len * (1 + FC_VARINT64_MAX))
        return -1;
    char *at = fc_put_varint(p, m->len);
    for (uint32_t i = 0; i < m->len; i++) {
        *at++ = (char)m->all[i].role;
        at = fc_put_varint(at, m->all[i].id);
    }
    return (int)(at - p);
}

int fc_raft_members_read(fc_raft_members *m, const char *p, size_t n)
{
    const char *end = p + n;
    uint32_t len;
    if (!(p = fc_get_varint32(p, end, &len)) || len > FC_RAFT_MEMBERS)
        return FC_RAFT_EFORMAT;
    m->len = 0;
    for (; m->len < len; m->len++) {
        fc_raft_member *member = &m->all[m->len];
        if (p == end)
            return FC_RAFT_EFORMAT;
        member->role = (uint8_t)*p++;
        if (!(p = fc_get_varint(p, end, &member->id)) || !member->id || !member->role || member->role > 7 ||
            raft_find_member(m, member->id) >= 0)
            return FC_RAFT_EFORMAT;
    }
    return p == end ? 0 : FC_RAFT_EFORMAT;
}
