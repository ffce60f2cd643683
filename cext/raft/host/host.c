/* Host lifecycle, listeners, the tick timer, and batched work at the end of each event loop iteration. */
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <unistd.h>

#include "fc/base/hash.h"
#include "fc/base/varint.h"
#include "fc/net/accept.h"
#include "internal.h"

#define ACCEPT_BATCH 16
#define UNAUTHENTICATED_MAX 64u /* Maximum number of incoming connections that have not authenticated yet. */
#define SCRATCH_RETAINED (1u << 20)

/* --- work per loop iteration -------------------------------------------------------------------------------------- */

void raft_host_schedule(host *h)
{
    if (!h->stopped)
        fc_loop_later(h->loop, &h->process_task);
}

static void free_dropped_peers(host *h)
{
    for (uint32_t i = 0; i < h->peers.len; i++) {
        peer *p = h->peers.all[i];
        if (p->dropped && !p->link) {
            raft_id_map_remove(&h->peers, p->id);
            raft_peer_free(p);
            i--;
        }
    }
}

void fc_raft_host_flush(host *h)
{
    for (uint32_t i = 0; i < h->peers.len; i++)
        raft_peer_flush(h->peers.all[i]);
}

static void process_scheduled(host *h)
{
    group *g = h->scheduled;
    h->scheduled = NULL;
    h->scheduled_end = &h->scheduled;
    while (g) {
        group *next = g->next_scheduled;
        g->scheduled = false;
        if (g->closed)
            raft_group_free(g);
        else
            raft_group_process(g);
        g = next;
    }
    raft_journal_truncate(h);
    raft_journal_release(h);
    fc_raft_host_flush(h);
    free_dropped_peers(h);
}

static void on_process(fc_loop *loop, fc_task *task)
{
    host *h = FC_CONTAINER_OF(task, host, process_task);
    if (!h->stopped)
        process_scheduled(h);
}

static void on_tick(fc_timer *timer, void *ctx)
{
    host *h = FC_CONTAINER_OF(timer, host, tick);
    uint64_t now = now_of(h);
    raft_busy_tick(h);
    h->stats.applying = false;
    for (uint32_t i = 0; i < h->groups.len; i++) {
        group *g = h->groups.all[i];
        h->stats.applying |= raft_group_check_backlog(g);
        if (!g->failed) {
            fc_raft_tick(g->r, now);
            raft_group_schedule(g);
        }
    }
    raft_journal_tick(h);
    raft_health_tick(h);
    for (uint32_t i = 0; i < h->peers.len; i++)
        raft_peer_tick(h->peers.all[i]);
    fc_grow_reset(&h->scratch, SCRATCH_RETAINED);
    fc_loop_timer(h->loop, &h->tick, now + tick_ms(h));
}

/* --- incoming connections ----------------------------------------------------------------------------------------- */

static void on_accept(fc_loop *loop, fc_io *io, uint32_t events)
{
    fc_listener *l = FC_CONTAINER_OF(io, fc_listener, io);
    host *h = l->owner;
    for (int i = 0; i < ACCEPT_BATCH; i++) {
        fc_addr peer;
        int fd = fc_accept(loop, io->fd, FC_FD_PEER, NULL, &peer);
        if (fd == -ECONNABORTED)
            continue;
        if (fd < 0) {
            if (fd != -EAGAIN)
                fc_listener_back_off(l);
            return;
        }
        if (h->unauthenticated >= UNAUTHENTICATED_MAX || h->unauthenticated >= fc_fd_share()) {
            raft_link_evict_unauthenticated(h, peer);
            loop->stats.rejected++;
        }
        if (raft_link_accept(h, fd, peer) < 0) {
            h->stats.refused++;
            close(fd);
        }
    }
}

int fc_raft_host_listen(host *h, int fd)
{
    return fc_listener_add(&h->listeners, h->loop, (fc_io){.fn = on_accept, .fd = fd}, h, NULL);
}

/* Return a hash of the Linux boot ID, or 0 if it is unavailable. Without it, a power loss cannot be detected, so no log
 * entry is acknowledged before its fsync. */
static uint64_t read_boot_id(void)
{
    char text[36];
    int fd = open("/proc/sys/kernel/random/boot_id", O_RDONLY | O_CLOEXEC);
    ssize_t n = fd < 0 ? 0 : read(fd, text, sizeof text);
    if (fd >= 0)
        close(fd);
    return n == sizeof text ? fc_hash(&(fc_hash_key){0}, text, sizeof text) | 2 : 0;
}

/* --- lifecycle ---------------------------------------------------------------------------------------------------- */

static void set_defaults(fc_raft_host_options *o)
{
    o->heartbeat_ms = o->heartbeat_ms ? o->heartbeat_ms : 100;
    o->election_ms = o->election_ms ? o->election_ms : 1000;
    o->stall_ms = o->stall_ms ? o->stall_ms : 250;
    o->boot_id = o->boot_id ? o->boot_id : read_boot_id();
    o->peers_max = o->peers_max ? o->peers_max : 128;
    o->queue_bytes = o->queue_bytes ? o->queue_bytes : 32u << 20;
    o->retained_bytes = o->retained_bytes ? o->retained_bytes : 1u << 20;
    o->snapshot_bytes_per_s = o->snapshot_bytes_per_s ? o->snapshot_bytes_per_s : 128u << 20;
    if (!o->log.segment_bytes)
        o->log = FC_WAL_OPTIONS;
}

int fc_raft_host_open(fc_disk *disk, const fc_raft_host_options *options, host **out)
{
    if (!options->id || !options->secret[0])
        return -EINVAL;
    host *h = calloc(1, sizeof *h);
    if (!h)
        return -ENOMEM;
    h->o = *options;
    set_defaults(&h->o);
    h->scheduled_end = &h->scheduled;
    fc_grow_init(&h->scratch, FRAME_MAX - 2 * FC_VARINT64_MAX);
    int error = fc_wal_open(disk, &h->o.log, &h->journal.wal);
    if (error == 0)
        error = raft_journal_recover(h);
    if (error == 0 && getrandom(&h->rng, sizeof h->rng, 0) != sizeof h->rng)
        error = -EIO;
    if (error < 0) {
        fc_raft_host_free(h);
        return error;
    }
    *out = h;
    return 0;
}

int fc_raft_host_start(host *h, fc_loop *loop)
{
    h->loop = loop;
    h->process_task.fn = on_process;
    h->tick.fn = on_tick;
    int error = raft_busy_start(h);
    if (error == 0)
        error = raft_journal_start(h);
    if (error < 0) {
        h->loop = NULL;
        return error;
    }
    fc_loop_timer(loop, &h->tick, now_of(h) + tick_ms(h));
    return 0;
}

void fc_raft_host_set_cluster_id(host *h, const char id[FC_RAFT_CLUSTER_ID])
{
    if (!memcmp(h->cluster_id, id, sizeof h->cluster_id))
        return;
    memcpy(h->cluster_id, id, sizeof h->cluster_id);
    while (h->links)
        raft_link_close(h->links);
}

void fc_raft_host_transfer_all(host *h)
{
    for (uint32_t i = 0; i < h->groups.len; i++) {
        group *g = h->groups.all[i];
        if (!g->failed)
            raft_group_resign(g);
    }
}

void fc_raft_host_set_leaving(host *h, bool is_leaving) { h->is_leaving = is_leaving; }

uint32_t fc_raft_host_leader_count(const host *h)
{
    uint32_t leads = 0;
    for (uint32_t i = 0; i < h->groups.len; i++) {
        const group *g = h->groups.all[i];
        leads += !g->failed && fc_raft_status_of(g->r).role == FC_RAFT_LEADER;
    }
    return leads;
}

int fc_raft_host_stop(host *h)
{
    if (!h->loop || h->stopped)
        return h->stats.error;
    for (uint32_t i = 0; i < h->groups.len; i++) {
        group *g = h->groups.all[i];
        fc_raft_mark_clean(g->r);
        raft_group_schedule(g);
    }
    process_scheduled(h);
    h->stopped = true;
    raft_busy_stop(h);
    fc_listeners_close(&h->listeners);
    fc_loop_timer_cancel(h->loop, &h->tick);
    while (h->links)
        raft_link_close(h->links);
    for (uint32_t i = 0; i < h->peers.len; i++)
        fc_loop_timer_cancel(h->loop, &((peer *)h->peers.all[i])->retry);
    raft_journal_stop(h);
    for (uint32_t i = 0; i < h->groups.len; i++)
        raft_group_finish(h->groups.all[i]);
    return h->stats.error;
}

void fc_raft_host_free(host *h)
{
    raft_busy_stop(h);
    free(h->busy.recipients.p);
    while (h->groups.len)
        raft_group_close(h->groups.all[0]);
    while (h->scheduled) {
        group *g = h->scheduled;
        h->scheduled = g->next_scheduled;
        raft_group_free(g);
    }
    for (uint32_t i = 0; i < h->peers.len; i++)
        raft_peer_free(h->peers.all[i]);
    for (uint32_t i = 0; i < h->images.len; i++)
        raft_image_free(h->images.all[i]);
    raft_id_map_free(&h->groups);
    raft_id_map_free(&h->peers);
    raft_id_map_free(&h->images);
    free(h->scratch.p);
    if (h->journal.wal)
        fc_wal_close(h->journal.wal);
    free(h);
}

/* --- statistics --------------------------------------------------------------------------------------------------- */

fc_raft_host_stats fc_raft_host_stats_of(const host *h)
{
    fc_raft_host_stats s = h->stats;
    fc_wal_report log;
    fc_wal_get_report(h->journal.wal, &log);
    s.groups = h->groups.len;
    s.leader_count = fc_raft_host_leader_count(h);
    s.peers = h->peers.len;
    s.log_bytes = log.end - log.first;
    s.syncs = log.syncs;
    s.sync_ns = log.sync_ns_total;
    s.full = h->full;
    return s;
}

void fc_raft_host_log_report(const host *h, fc_wal_report *out) { fc_wal_get_report(h->journal.wal, out); }

uint64_t fc_raft_host_next_group(const host *h, uint64_t after)
{
    const group *open = raft_id_map_next(&h->groups, after);
    const image *known = raft_id_map_next(&h->images, after);
    uint64_t number = open ? open->number : 0;
    return known && (!number || known->number < number) ? known->number : number;
}
