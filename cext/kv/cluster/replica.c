/* The log of a group: an entry is decided when most members have it on their disks (fc/raft/raft_host.h). The one who
 * leads takes what clients want; this file knows whether that is this node.
 *
 * Who begins to lead may have entries before him that he has not seen decided, and clocks differ: so he serves nobody
 * until all that is done. Then whatever he stamps comes after it. */
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/event.h"
#include "kv/server/internal.h"

#define PATIENCE 2u /* elections that clients wait for before they are told that there is no leader */
#define ENTRY_EXTRA (4u << 20)
#define RAFT_NUMBER(sh) ((sh)->number + 1ull) /* a host has no group 0 */
#define UNBLOCKED "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)"

static shard *shard_of_log(kv_log *log) { return FC_CONTAINER_OF(log, shard, replica.log); }

bool replica_is_electing(const shard *sh)
{
    const server *s = sh->s;
    return sh->replica.group && !sh->error && !s->stats.error &&
           fc_loop_now_ms(s->loop) < sh->replica.since_ms + PATIENCE * s->settings.election_ms;
}

/* --- who leads ---------------------------------------------------------------------------------------------------- */

typedef struct round {
    fc_raft_reading reading;
    shard *sh;
    uint64_t number;
} round;

static void on_round(fc_raft_reading *reading, int error)
{
    round *one = FC_CONTAINER_OF(reading, round, reading);
    shard *sh = one->sh;
    replica *r = &sh->replica;
    uint64_t number = one->number;
    free(one);
    if (error || number < r->first_round) /* on_led_by has answered who asked */
        return;
    if (number == r->first_round) {
        r->leads = true;
        sh->last_proposed = sh->decided;
        nodes_tell_soon(sh->s);
    }
    shard_confirmed(sh, number);
}

static int ask(shard *sh, uint64_t *number)
{
    replica *r = &sh->replica;
    round *one = malloc(sizeof *one);
    if (!one)
        return -ENOMEM;
    *one = (round){.reading.done = on_round, .sh = sh, .number = r->rounds + 1};
    if (fc_raft_group_read(r->group, &one->reading) < 0) {
        free(one);
        return -EREMOTE;
    }
    *number = ++r->rounds;
    return 0;
}

static int confirm(kv_log *log, uint64_t *number)
{
    shard *sh = shard_of_log(log);
    return sh->replica.leads ? ask(sh, number) : -EREMOTE;
}

static void on_led_by(void *owner, uint64_t leader)
{
    shard *sh = owner;
    replica *r = &sh->replica;
    server *s = sh->s;
    bool led = r->leads;
    r->leads = false;
    r->leader = leader;
    r->first_round = r->rounds + 1;
    sh->checksum.proposed_index = 0;
    if (!leader)
        r->since_ms = fc_loop_now_ms(s->loop);
    shard_lost(sh, KV_UNKNOWN_LEADER);
    shard_refuse_waiting(sh, NULL);
    if (!shard_is_settled(sh) && !sh->astray) {
        sh->astray = true;
        fc_raft_group_astray(r->group);
    }
    if (led) {
        wait_leadership_lost(sh);
        unblock_all(sh, UNBLOCKED);
    }
    uint64_t first;
    if (leader == s->settings.id && !sh->error)
        ask(sh, &first);
    clients_release_held(s);
}

/* --- what is decided ---------------------------------------------------------------------------------------------- */

/* Nothing that follows can be right here. The others go on. */
static void leave(shard *sh, int error)
{
    sh->error = sh->s->stats.error = error;
    on_led_by(sh, 0);
}

static bool is_next(const shard *sh, uint64_t index)
{
    const batch *b = sh->proposed;
    while (b && !b->entry.len)
        b = b->next;
    return b && b->position == index;
}

static void replay_entry(shard *sh, const fc_raft_decided *e)
{
    if (FC_UNLIKELY(sh->skipped_count) && shard_skips(sh, e->index, e->term)) {
        fc_event_log(FC_EVENT_WARNING, sh->number, "skipped log entry %u:%" PRIu64 ":%" PRIu64 ", as all replicas do",
                     sh->number, e->index, e->term);
        sh->copy_asked = true;
    } else if (shard_replay(sh, e->index, e->term, e->entry) < 0) {
        fc_event_log(
            FC_EVENT_CRITICAL, sh->number,
            "log entry %u:%" PRIu64 ":%" PRIu64 " is malformed or has an unknown command. If it comes from a "
            "newer version, upgrade this node; otherwise stop it and run `fastcore kv repair` with its settings",
            sh->number, e->index, e->term);
        leave(sh, -EILSEQ);
        return;
    }
    sh->decided = e->index;
}

static void on_decided(void *owner, const fc_raft_decided *e)
{
    shard *sh = owner;
    if (sh->error)
        return;
    if (e->ours && e->index <= sh->ahead)
        shard_decided(sh, sh->decided = e->index); /* it was carried out when it was proposed */
    else if (e->ours && is_next(sh, e->index))
        shard_decided(sh, e->index);
    else
        replay_entry(sh, e);
    checksum_if_requested(sh, e);
    if (e->index == sh->checksum.proposed_index && !sh->error)
        shard_decided(sh, e->index); /* Reads may be waiting for this entry, which belongs to no batch. */
    if (sh->s->held_first)
        clients_release_held(sh->s);
    if (sh->number == 0)
        document_changed(sh->s);
}

static void on_failed(void *owner, int error) { leave(owner, error); }

static void on_copy_wanted(void *owner) { ((shard *)owner)->copy_asked = true; }

/* --- a log -------------------------------------------------------------------------------------------------------- */

static int propose(kv_log *log, fc_slice entry, uint32_t how, uint64_t *position)
{
    replica *r = &shard_of_log(log)->replica;
    int error = r->leads ? fc_raft_group_propose(r->group, entry.p, entry.n, how, position) : FC_RAFT_ENOTLEADER;
    switch (error) {
    case FC_RAFT_ENOTLEADER:
        return -EREMOTE;
    case FC_RAFT_ENOMEM:
    case FC_RAFT_EBUSY: /* another is about to lead */
    case FC_RAFT_EFULL:
        return -EAGAIN;
    default:
        return error;
    }
}

static void settle(kv_log *log, uint64_t position) { (void)log, (void)position; } /* it will be, in a second at most */

static void forget(kv_log *log, uint64_t position)
{
    (void)position;
    shard *sh = shard_of_log(log);
    fc_raft_group_copied(sh->replica.group, &sh->copied.place);
}

static int finish(kv_log *log) /* all of them end together: fc_raft_host_stop, replica_end */
{
    (void)log;
    return 0;
}

static void free_log(kv_log *log) { (void)log; }

static const kv_log_ops log_ops = {
    .propose = propose, .confirm = confirm, .settle = settle, .forget = forget, .finish = finish, .free = free_log};

static const fc_raft_group_ops group_ops = {.decided = on_decided,
                                            .led_by = on_led_by,
                                            .failed = on_failed,
                                            .copy_wanted = on_copy_wanted,
                                            .copy_open = replica_copy_open,
                                            .copy_read = replica_copy_read,
                                            .copy_close = replica_copy_close,
                                            .take_begin = replica_take_begin,
                                            .take = replica_take};

/* --- life --------------------------------------------------------------------------------------------------------- */

int replicas_open(server *s, fc_kv_trouble *trouble)
{
    fc_kv_settings *o = &s->settings;
    fc_raft_host_options options = {.id = o->id,
                                    .heartbeat_ms = o->election_ms < 800 ? o->election_ms / 8 : 100,
                                    .election_ms = o->election_ms,
                                    .stall_ms = o->stall_ms,
                                    .lease = true, /* to be asked for by who trusts it */
                                    .peers_max = NODES_KNOWN,
                                    .log = FC_WAL_OPTIONS,
                                    .outgoing = o->outgoing,
                                    .incoming = o->incoming,
                                    .told = nodes_told,
                                    .owner = s};
    memcpy(options.secret, o->secret, sizeof options.secret - 1);
    memcpy(options.alternate_secret, o->alternate_secret, sizeof options.alternate_secret - 1);
    /* What is gathered while the log takes nothing becomes one entry. */
    options.log.record_bytes_max = s->flight_bytes + o->request_bytes + ENTRY_EXTRA;
    options.log.buffer_bytes_max = 4 * options.log.record_bytes_max;
    options.log.segment_bytes = 4 * (uint64_t)options.log.record_bytes_max;
    if (options.log.segment_bytes < o->segment_bytes)
        options.log.segment_bytes = o->segment_bytes;
    options.log.linger_ms = o->linger_ms;
    options.log.ballast = true;
    options.log.must_exist = data_dir_has(s->disk, "node");
    fc_wal_report recovery = {0};
    options.log.recovery = &recovery;
    int error = fc_raft_host_open(s->disk, &options, &s->host);
    data_dir_report_log(error, &recovery, trouble);
    return error;
}

int replica_open(shard *sh, const fc_raft_members *founders)
{
    server *s = sh->s;
    replica *r = &sh->replica;
    fc_raft_group_options options = {
        .ops = &group_ops, .owner = sh, .members = *founders, .copy = sh->copied.place, .event_group = sh->number};
    *r = (replica){.log.ops = &log_ops, .since_ms = fc_loop_now_ms(s->loop), .first_round = 1};
    int error = fc_raft_group_open(s->host, RAFT_NUMBER(sh), &options, &r->group);
    if (!error)
        sh->log = &r->log;
    return error;
}

void replica_tick(shard *sh)
{
    if (!sh->replica.group)
        return;
    if (sh->gathering || sh->queued)
        shard_propose(sh);
}

void replica_end(shard *sh)
{
    replica_take_end(sh);
    shard_lost(sh, KV_UNKNOWN_LEADER);
    shard_refuse_waiting(sh, NULL);
}

void replica_drop(shard *sh)
{
    server *s = sh->s;
    fc_raft_host_forget(s->host, RAFT_NUMBER(sh)); /* After a restart, the log can have a group that is not open. */
    sh->error = -ENOENT;                           /* whatever is on its way finds nobody */
    if (sh->replica.leads)
        wait_leadership_lost(sh);
    sh->replica.leads = false;
    sh->replica.leader = 0;
    replica_end(sh);
    unblock_all(sh, UNBLOCKED);
}
