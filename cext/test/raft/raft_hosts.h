/* Test harness: several Raft hosts on one event loop, each with a simulated disk and its own port. Each group's state
 * machine keeps a checksum of the applied entries and supports snapshots. */
#pragma once

#include <errno.h>
#include <netinet/in.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "fc/base/hash.h"
#include "fc/raft/raft_host.h"
#include "fc/storage/disk_sim.h"
#include "test/support/check.h"

#define NODES 4u
#define GROUPS 256u

typedef struct node node;

#define VALUES (1u << 17)

typedef struct applied_state {
    uint64_t count, sum;
    uint8_t has[VALUES]; /* Apply count per value. Large enough that a snapshot needs several chunks. */
} applied_state;

typedef struct owner {
    node *n;
    uint64_t number;
    fc_raft_group *g;
    applied_state applied_state;
    fc_raft_snapshot_meta snapshot; /* Latest snapshot, which survives restarts as if it were on disk. */
    applied_state snapshot_state;
    fc_raft_snapshot_meta received_meta;
    applied_state received;
    bool receive_complete;
    uint64_t received_bytes, snapshots_begun, snapshots_installed, snapshots_opened;
    uint64_t leader, local_commits, failed, lost; /* `lost` counts proposals that were pending at a leader change. */
    uint64_t proposed;
    bool snapshot_due;
} owner;

struct node {
    uint64_t id;
    fc_disk *disk;
    fc_raft_host *h;
    int fd;
    fc_addr addr;
    uint64_t boot;
    owner owners[GROUPS + 1];
};

static fc_loop *loop;
static node nodes[NODES + 1];
static fc_raft_members members_of_all;
static uint32_t group_count = 1;
static bool reject_snapshots, defer_restore;
static uint32_t write_flags;
static size_t large_every, large_bytes; /* Multiples of large_every are written repeatedly, to fill large_bytes. */
static bool acked[VALUES];              /* Values whose write has been acknowledged to the client. */
static fc_raft_host_options host_options = {.secret = "correct secret", .heartbeat_ms = 20, .election_ms = 150};

/* --- state machine ------------------------------------------------------------------------------------------------ */

static size_t size_of(uint64_t value) { return large_every && value % large_every == 0 ? large_bytes : sizeof value; }

static void apply_value(owner *o, uint64_t text)
{
    o->applied_state.sum = fc_hash_mix(o->applied_state.sum * 31 + text);
    o->applied_state.count++;
    o->applied_state.has[text % VALUES]++;
}

static void take_snapshot(void *self)
{
    owner *o = self;
    fc_raft_snapshot_meta meta = fc_raft_group_snapshot_meta(o->g);
    o->snapshot_due = !meta.index;
    if (o->snapshot_due)
        return;
    o->snapshot = meta;
    o->snapshot_state = o->applied_state;
    fc_raft_group_snapshot_saved(o->g, &o->snapshot);
}

static void on_apply(void *self, const fc_raft_committed_entry *e)
{
    owner *o = self;
    uint64_t text = 0;
    memcpy(&text, e->entry.p, e->entry.n < 8 ? e->entry.n : 8);
    apply_value(o, text);
    if (e->entry.n > 8 && text) /* See write_one. */
        CHECK(e->entry.n == size_of(text) && !memcmp(e->entry.p, e->entry.p + 8, e->entry.n - 8));
    if (o->snapshot_due)
        take_snapshot(o);
    o->local_commits += e->is_local;
    if (e->is_local)
        acked[text % VALUES] = true;
    o->proposed -= e->is_local;
}

static void on_leader_changed(void *self, uint64_t leader)
{
    owner *o = self;
    o->leader = leader;
    o->lost += o->proposed;
    o->proposed = 0;
}

static void on_failed(void *self, int error) { ((owner *)self)->failed++; }

static void *snapshot_open(void *self, fc_raft_snapshot_meta *snapshot)
{
    owner *o = self;
    if (!o->snapshot.index)
        return NULL;
    *snapshot = o->snapshot;
    applied_state *reader = malloc(sizeof *reader);
    *reader = o->snapshot_state;
    o->snapshots_opened++;
    return reader;
}

static int64_t snapshot_read(void *self, void *reader, uint64_t offset, char *p, size_t n)
{
    size_t left = sizeof(applied_state) - offset;
    n = n < left ? n : left;
    memcpy(p, (char *)reader + offset, n);
    return (int64_t)n;
}

static void snapshot_close(void *self, void *reader) { free(reader); }

static int receive_begin(void *self, const fc_raft_snapshot_meta *snapshot)
{
    owner *o = self;
    o->received_meta = *snapshot;
    o->received_bytes = 0;
    o->snapshots_begun++;
    return reject_snapshots ? -ENOSPC : 0;
}

static void restore(owner *o)
{
    CHECK(o->received_bytes == sizeof o->received);
    o->receive_complete = false;
    if (fc_raft_group_restore(o->g, &o->received_meta) < 0)
        return;
    o->applied_state = o->snapshot_state = o->received;
    o->snapshot = o->received_meta;
    o->snapshots_installed++;
}

static int receive_chunk(void *self, uint64_t offset, const char *p, size_t n, bool last)
{
    owner *o = self;
    CHECK(offset == o->received_bytes && offset + n <= sizeof o->received);
    memcpy((char *)&o->received + offset, p, n);
    o->received_bytes += n;
    fc_raft_group_snapshot_ack(o->g, o->received_bytes);
    o->receive_complete = last;
    if (last && !defer_restore)
        restore(o);
    return 0;
}

static const fc_raft_group_ops owner_ops = {.apply = on_apply,
                                            .leader_changed = on_leader_changed,
                                            .failed = on_failed,
                                            .snapshot_needed = take_snapshot,
                                            .snapshot_open = snapshot_open,
                                            .snapshot_read = snapshot_read,
                                            .snapshot_close = snapshot_close,
                                            .receive_begin = receive_begin,
                                            .receive_chunk = receive_chunk};

/* --- nodes -------------------------------------------------------------------------------------------------------- */

static void listen_at(node *n)
{
    struct sockaddr_in in = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof in;
    n->fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    CHECK(bind(n->fd, (struct sockaddr *)&in, size) == 0 && listen(n->fd, 16) == 0);
    getsockname(n->fd, (struct sockaddr *)&in, &size);
    n->addr = fc_addr_from((struct sockaddr *)&in);
}

static void set_peer_addresses(void)
{
    for (uint64_t a = 1; a <= NODES; a++)
        for (uint64_t b = 1; b <= NODES; b++)
            if (a != b && nodes[a].h && nodes[b].fd)
                fc_raft_host_peer(nodes[a].h, b, &nodes[b].addr);
}

static int open_group(node *n, uint64_t number, const fc_raft_members *members)
{
    owner *o = &n->owners[number];
    o->n = n;
    o->number = number;
    o->applied_state = o->snapshot_state;
    o->leader = o->proposed = 0;
    fc_raft_group_options options = {.ops = &owner_ops, .owner = o, .members = *members, .snapshot = o->snapshot};
    return fc_raft_group_open(n->h, number, &options, &o->g);
}

static void start(uint64_t id)
{
    node *n = &nodes[id];
    n->id = id;
    if (!n->disk)
        n->disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = id});
    fc_raft_host_options o = host_options;
    o.id = id;
    o.boot_id = n->boot + 2;
    if (!o.log.segment_bytes) {
        o.log = FC_WAL_OPTIONS;
        o.log.segment_bytes = 1 << 20;
        o.log.record_bytes_max = 1 << 19;
    }
    int error = fc_raft_host_open(n->disk, &o, &n->h);
    if (error)
        fprintf(stderr, "node %lu: %s (%d)\n", (unsigned long)id, fc_wal_strerror(error), error);
    CHECK(error == 0);
    CHECK(fc_raft_host_start(n->h, loop) == 0);
    listen_at(n);
    CHECK(fc_raft_host_listen(n->h, n->fd) == 0);
    for (uint64_t number = 1; number <= group_count; number++)
        CHECK(open_group(n, number, &members_of_all) == 0);
    set_peer_addresses();
}

/* Stop a node. With `power_loss`, all unsynced data may be lost. */
static void stop(uint64_t id, bool power_loss)
{
    node *n = &nodes[id];
    if (power_loss)
        fc_disk_sim_set(n->disk, &(fc_disk_sim_options){.seed = id, .crash_at = 1});
    fc_raft_host_stop(n->h);
    close(n->fd);
    n->fd = 0;
    fc_loop_run(loop, 0, 0);
    fc_loop_run(loop, 0, 0);
    fc_raft_host_free(n->h);
    n->h = NULL;
    if (power_loss)
        CHECK(fc_disk_sim_crash(n->disk) == 0);
    n->boot += power_loss;
}

static void begin(uint32_t voters, uint32_t groups)
{
    group_count = groups;
    loop = fc_loop_new(256 << 20);
    members_of_all = (fc_raft_members){.len = voters};
    for (uint32_t i = 0; i < voters; i++)
        members_of_all.all[i] = (fc_raft_member){i + 1, FC_RAFT_VOTER};
    for (uint32_t id = 1; id <= voters; id++)
        start(id);
}

static void end(void)
{
    for (uint32_t id = 1; id <= NODES; id++) {
        if (nodes[id].h)
            stop(id, false);
        if (nodes[id].disk)
            fc_disk_close(nodes[id].disk);
        memset(&nodes[id], 0, sizeof nodes[id]);
    }
    fc_loop_free(loop);
    memset(&host_options.log, 0, sizeof host_options.log);
}

/* --- waiting ------------------------------------------------------------------------------------------------------ */

/* Run the event loop until `cond` is true. The check fails after ten seconds. */
#define AWAIT(cond)                                            \
    CHECK(({                                                   \
        uint64_t until = fc_monotonic_ns() + 10 * FC_NS_PER_S; \
        bool holds;                                            \
        while (!(holds = (cond)) && fc_monotonic_ns() < until) \
            fc_loop_run(loop, 10, FC_NS_PER_MS);               \
        holds;                                                 \
    }))

static inline void run_for(uint64_t ms)
{
    uint64_t until = fc_monotonic_ns() + ms * FC_NS_PER_MS;
    while (fc_monotonic_ns() < until)
        fc_loop_run(loop, 5, FC_NS_PER_MS);
}

/* Return the node that has been notified that it leads the group, or 0 if there is none. */
static uint64_t leader_of(uint64_t number)
{
    for (uint64_t id = 1; id <= NODES; id++)
        if (nodes[id].h && nodes[id].owners[number].leader == id)
            return id;
    return 0;
}

static inline bool write_one(uint64_t number, uint64_t value)
{
    uint64_t index, id = leader_of(number);
    owner *o = &nodes[id].owners[number];
    size_t n = size_of(value);
    uint64_t *text = malloc(n);
    for (size_t i = 0; i < n / 8; i++)
        text[i] = value;
    bool accepted = id && fc_raft_group_propose(o->g, (const char *)text, n, write_flags, &index) == 0;
    free(text);
    o->proposed += accepted;
    return accepted;
}

static inline bool have_all(uint64_t number, uint64_t count)
{
    for (uint64_t id = 1; id <= NODES; id++) {
        const owner *o = &nodes[id].owners[number];
        if (nodes[id].h && o->g &&
            (o->applied_state.count != count || o->applied_state.sum != nodes[1].owners[number].applied_state.sum))
            return false;
    }
    return true;
}
