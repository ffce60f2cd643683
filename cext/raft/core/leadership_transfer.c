/* Another is to lead, because somebody wants it or because the leader has no say any more. All that was proposed is
 * committed before: so nobody is left in doubt. */
#include "fc/base/unsafe.h"
#include "internal.h"

static void begin(fc_raft *r, uint64_t to)
{
    r->handing_to = to;
    r->handing_until = r->time + r->o.election_ms;
    r->told_to_campaign = false;
}

int fc_raft_transfer(fc_raft *r, uint64_t to)
{
    if (r->role != FC_RAFT_LEADS)
        return FC_RAFT_ENOTLEADER;
    if (to == r->o.id || !has_say(members_now(r), to))
        return FC_RAFT_EUNKNOWN;
    if (r->handing_to)
        return FC_RAFT_EBUSY;
    begin(r, to);
    return 0;
}

/* He was a voter until a change of members that is done. */
static bool has_to_go(const fc_raft *r)
{
    const era *latest = &r->eras[r->eras_len - 1];
    return !has_say(&latest->members, r->o.id) && latest->since <= r->commit && r->commit >= r->first_of_term;
}

static uint64_t best_heir(const fc_raft *r)
{
    const progress *best = NULL;
    for (uint32_t i = 0; i < r->peers_len; i++)
        if (has_say(members_now(r), r->peers[i].id) && (!best || r->peers[i].match > best->match))
            best = &r->peers[i];
    return best ? best->id : 0;
}

void hand_over(fc_raft *r)
{
    bool goes = has_to_go(r);
    if (goes && !r->handing_to)
        begin(r, best_heir(r));
    const progress *heir = r->handing_to ? peer_of(r, r->handing_to) : NULL;
    uint64_t last = log_last(&r->log);
    bool is_decided = r->commit == last || FC_UNSAFE(FC_UNSAFE_RAFT_HANDS_DOUBTS);
    if (!heir || r->told_to_campaign || heir->match < last || !is_decided)
        return;
    r->handed = r->told_to_campaign = true;
    say(r, (fc_raft_message){.kind = FC_RAFT_CAMPAIGN, .to = heir->id, .hint = heir->losses}, 0);
    if (goes) /* nobody will ask him for his vote, or tell him who leads */
        become_follower(r, r->term, 0);
}
