/* Power-loss recovery for entries that were acknowledged before fsync. This extends Raft; see ../README.md. */
#include "fc/base/unsafe.h"
#include "internal.h"

/* Special values of the persistent boot_id. BOOT_NONE means that no boot has been recorded, and BOOT_SYNCED that no
 * unsynced entries are outstanding. A higher value identifies the machine boot in which unsynced entries were
 * appended. */
enum { BOOT_NONE, BOOT_SYNCED };

/* After this long without a new unsynced entry, record that the log is fully synced, so that a reboot needs no
 * recovery. */
#define CLEAN_AFTER_MS 10000u

/* --- recovering member -------------------------------------------------------------------------------------------- */

void raft_detect_power_loss(fc_raft *r, const fc_raft_state *state)
{
    r->boot_id = state->boot_id;
    r->loss_count = state->loss_count;
    r->recovering = state->recovering;
    if (r->boot_id <= BOOT_SYNCED || r->boot_id == r->o.boot_id)
        return;
    r->boot_id = BOOT_SYNCED;
    r->loss_count++;
    r->recovering = !FC_UNSAFE(FC_UNSAFE_RAFT_VOTES_AFTER_POWER_LOSS);
    raft_mark_term_dirty(r);
}

void raft_mark_unsynced(fc_raft *r)
{
    r->last_unsynced_at = r->time;
    if (!r->o.boot_id || r->boot_id == r->o.boot_id)
        return;
    r->boot_id = r->o.boot_id;
    r->boot_id_seq = raft_mark_dirty(r);
}

bool raft_can_ack_unsynced(const fc_raft *r)
{
    return r->boot_id > BOOT_SYNCED &&
           (r->durable_seq >= r->boot_id_seq || FC_UNSAFE(FC_UNSAFE_RAFT_BOOT_ID_NOT_SAVED));
}

/* Record in the persistent state that all log entries are synced, so that a reboot needs no power-loss recovery. Disk
 * writes are ordered, so this state becomes durable only after those entries do. */
void fc_raft_mark_clean(fc_raft *r)
{
    if (r->boot_id <= BOOT_SYNCED)
        return;
    r->boot_id = BOOT_SYNCED;
    raft_mark_dirty(r);
}

static void finish_recovery(fc_raft *r)
{
    r->recovering = false;
    raft_mark_term_dirty(r);
}

static bool is_sole_voter(const fc_raft *r)
{
    const fc_raft_members *members = raft_current_config(r);
    for (uint32_t i = 0; i < members->len; i++)
        if (members->all[i].id != r->o.id && raft_is_voter(members, members->all[i].id))
            return false;
    return true;
}

void raft_tick_recovery(fc_raft *r)
{
    if (r->time >= r->last_unsynced_at + CLEAN_AFTER_MS)
        fc_raft_mark_clean(r);
    uint64_t timeout_ms = r->o.recovery_timeout_ms ? r->o.recovery_timeout_ms : 10ull * raft_election_timeout(r);
    if (r->recovering && (is_sole_voter(r) || r->time >= r->last_contact + timeout_ms))
        finish_recovery(r);
}

bool raft_leader_knows_losses(const fc_raft *r, const fc_raft_message *m)
{
    return m->known_loss_count == r->loss_count || FC_UNSAFE(FC_UNSAFE_RAFT_STALE_HEARTBEAT_COMMITS);
}

void raft_check_recovered(fc_raft *r, const fc_raft_message *m)
{
    if (r->recovering && m->known_loss_count == r->loss_count && !m->rejected)
        finish_recovery(r);
}

/* Handle the leader's order to discard the log. It is sent when this member has committed entries that the rest of the
 * group lost in a power failure. */
void raft_handle_reset_log(fc_raft *r, const fc_raft_message *m)
{
    if (r->role != FC_RAFT_FOLLOWER || r->leader_verified || r->boot_id == BOOT_NONE || m->index > r->commit_index ||
        raft_log_term(&r->log, m->index) != m->log_term)
        return;
    raft_reset_to_snapshot(r, 0, 0, raft_current_config(r));
    r->loss_count++;
    r->recovering = true;
    raft_mark_term_dirty(r);
}

/* --- leader ------------------------------------------------------------------------------------------------------- */

/* Reset a follower's progress if `m` reports a new power loss. The follower may not vote until it has regained every
 * entry that it may have acknowledged: those up to its match_index, and those of earlier terms. Returns false if `m`
 * was sent before a known power loss. */
bool raft_check_loss_count(fc_raft *r, progress *p, const fc_raft_message *m)
{
    if (m->loss_count == p->loss_count || FC_UNSAFE(FC_UNSAFE_RAFT_POWER_LOSS_IGNORED))
        return true;
    if (m->loss_count < p->loss_count)
        return false;
    uint64_t required = p->match_index > r->term_start_index ? p->match_index : r->term_start_index;
    /* Never lower the recovery target, even if the follower loses power again while recovering. */
    if (required > p->recovery_index)
        p->recovery_index = required;
    p->loss_count = m->loss_count;
    p->match_index = p->durable_index = 0;
    p->state = PROGRESS_PROBE;
    p->paused = p->snapshot_requested = false;
    return true;
}

bool raft_is_recovered(const progress *p)
{
    return p->match_index >= p->recovery_index || FC_UNSAFE(FC_UNSAFE_RAFT_RECOVERED_TOO_EARLY);
}

void raft_handle_commit_ahead(fc_raft *r, progress *p, const fc_raft_message *m)
{
    uint64_t snapshot_index = r->log.snapshot_index;
    p->paused = false;
    if (m->hint >= snapshot_index && raft_log_term(&r->log, m->hint) != m->log_term)
        raft_send(
            r, (fc_raft_message){.kind = FC_RAFT_RESET_LOG, .to = p->id, .index = m->hint, .log_term = m->log_term}, 0);
    else if (m->hint > p->match_index && p->state != PROGRESS_SNAPSHOT) {
        p->state = PROGRESS_PROBE;
        p->next_index = m->hint + 1;
    }
}
