/* raft_hosts.h - hosts (fc/raft/raft_host.h) on one loop, each with a simulated disk and a port of its own; their
 * owners add up what entries did, and keep copies of it. */
#ifndef FC_TEST_RAFT_RAFT_HOSTS_H
#define FC_TEST_RAFT_RAFT_HOSTS_H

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

typedef struct effects {
    uint64_t count, sum;
    uint8_t has[VALUES]; /* by value: how often. A copy has several pieces */
} effects;

typedef struct owner {
    node *n;
    uint64_t number;
    fc_raft_group *g;
    effects effects;
    fc_raft_copy copy; /* with its effects: as on a disk that keeps it */
    effects copied;
    fc_raft_copy taken_copy;
    effects taken;
    bool has_whole;
    uint64_t taken_bytes, copies_begun, copies_taken, copies_given;
    uint64_t leader, ours, failed, lost; /* lost: proposals in doubt since somebody else leads */
    uint64_t proposed;
    uint64_t ahead, ahead_index; /* of them, carried out before they are decided; the last of these */
    bool copy_due;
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
static bool refuses_copies, owners_are_busy, owners_load_later, owners_run_ahead;
static uint32_t write_how;
static bool told[VALUES]; /* whoever wrote it knows that it is written */
static fc_raft_host_options host_options = {.secret = "among ourselves", .heartbeat_ms = 20, .election_ms = 150};

/* --- an owner ----------------------------------------------------------------------------------------------------- */

static void carry_out(owner *o, uint64_t text)
{
    o->effects.sum = fc_hash_mix(o->effects.sum * 31 + text);
    o->effects.count++;
    o->effects.has[text % VALUES]++;
}

static void make_copy(void *self)
{
    owner *o = self;
    fc_raft_copy place = fc_raft_group_place(o->g);
    o->copy_due = o->ahead || !place.index;
    if (o->copy_due)
        return;
    o->copy = place;
    o->copied = o->effects;
    fc_raft_group_copied(o->g, &o->copy);
}

static void on_decided(void *self, const fc_raft_decided *e)
{
    owner *o = self;
    uint64_t text = 0;
    memcpy(&text, e->entry.p, e->entry.n < 8 ? e->entry.n : 8);
    if (o->ahead)
        o->ahead--;
    else
        carry_out(o, text);
    if (o->copy_due)
        make_copy(o);
    o->ours += e->ours;
    if (e->ours)
        told[text % VALUES] = true;
    o->proposed -= e->ours;
}

static void on_led_by(void *self, uint64_t leader)
{
    owner *o = self;
    o->leader = leader;
    o->lost += o->proposed;
    o->proposed = 0;
    if (o->ahead)
        fc_raft_group_astray(o->g);
    o->ahead = 0;
}

static void on_failed(void *self, int error)
{
    (void)error;
    ((owner *)self)->failed++;
}

static void *copy_open(void *self, fc_raft_copy *copy)
{
    owner *o = self;
    if (!o->copy.index)
        return NULL;
    *copy = o->copy;
    effects *reading = malloc(sizeof *reading);
    *reading = o->copied;
    o->copies_given++;
    return reading;
}

static int64_t copy_read(void *self, void *reading, uint64_t offset, char *p, size_t n)
{
    (void)self;
    if (owners_are_busy)
        return -EAGAIN;
    size_t left = sizeof(effects) - offset;
    n = n < left ? n : left;
    memcpy(p, (char *)reading + offset, n);
    return (int64_t)n;
}

static void copy_close(void *self, void *reading)
{
    (void)self;
    free(reading);
}

static int take_begin(void *self, const fc_raft_copy *copy)
{
    owner *o = self;
    o->taken_copy = *copy;
    o->taken_bytes = 0;
    o->copies_begun++;
    return refuses_copies ? -ENOSPC : 0;
}

static void restore(owner *o)
{
    CHECK(o->taken_bytes == sizeof o->taken || !o->taken_bytes);
    if (!o->taken_bytes)
        memset(&o->taken, 0, sizeof o->taken);
    o->has_whole = false;
    if (fc_raft_group_restore(o->g, &o->taken_copy) < 0)
        return;
    o->effects = o->copied = o->taken;
    o->copy = o->taken_copy;
    o->copies_taken++;
}

static int take(void *self, uint64_t offset, const char *p, size_t n, bool last)
{
    owner *o = self;
    CHECK(offset == o->taken_bytes && offset + n <= sizeof o->taken);
    memcpy((char *)&o->taken + offset, p, n);
    o->taken_bytes += n;
    fc_raft_group_taken(o->g, o->taken_bytes);
    o->has_whole = last;
    if (last && !owners_load_later)
        restore(o);
    return 0;
}

static const fc_raft_group_ops owner_ops = {.decided = on_decided,
                                            .led_by = on_led_by,
                                            .failed = on_failed,
                                            .copy_wanted = make_copy,
                                            .copy_open = copy_open,
                                            .copy_read = copy_read,
                                            .copy_close = copy_close,
                                            .take_begin = take_begin,
                                            .take = take};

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

static void tell_addresses(void)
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
    o->effects = o->copied;
    o->leader = o->proposed = o->ahead = 0;
    fc_raft_group_options options = {.ops = &owner_ops, .owner = o, .members = *members, .copy = o->copy};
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
    o.boot = n->boot + 2;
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
    tell_addresses();
}

/* kills: the power goes as well, so that only what was synced is there again. */
static void stop(uint64_t id, bool kills)
{
    node *n = &nodes[id];
    if (kills)
        fc_disk_sim_set(n->disk, &(fc_disk_sim_options){.seed = id, .crash_at = 1});
    fc_raft_host_stop(n->h);
    close(n->fd);
    n->fd = 0;
    fc_loop_run(loop, 0, 0);
    fc_loop_run(loop, 0, 0);
    fc_raft_host_free(n->h);
    n->h = NULL;
    if (kills)
        CHECK(fc_disk_sim_crash(n->disk) == 0);
    n->boot += kills;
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

/* Runs the loop until it holds. False: it does not in ten seconds. */
#define AWAIT(cond)                                            \
    CHECK(({                                                   \
        uint64_t until = fc_monotonic_ns() + 10 * FC_NS_PER_S; \
        bool holds;                                            \
        while (!(holds = (cond)) && fc_monotonic_ns() < until) \
            fc_loop_run(loop, 10, FC_NS_PER_MS);               \
        holds;                                                 \
    }))

static void run_for(uint64_t ms)
{
    uint64_t until = fc_monotonic_ns() + ms * FC_NS_PER_MS;
    while (fc_monotonic_ns() < until)
        fc_loop_run(loop, 5, FC_NS_PER_MS);
}

/* Who leads a group, and has been told so; 0: nobody. */
static uint64_t leader_of(uint64_t number)
{
    for (uint64_t id = 1; id <= NODES; id++)
        if (nodes[id].h && nodes[id].owners[number].leader == id)
            return id;
    return 0;
}

static bool write_one(uint64_t number, uint64_t value)
{
    uint64_t index, id = leader_of(number);
    owner *o = &nodes[id].owners[number];
    fc_raft_group_status s = id ? fc_raft_group_status_of(o->g) : (fc_raft_group_status){0};
    if (!id || fc_raft_group_propose(o->g, (const char *)&value, sizeof value, write_how, &index) < 0)
        return false;
    o->proposed++;
    bool in_order = o->ahead ? index == o->ahead_index + 1 : s.decided == s.raft.last;
    if (owners_run_ahead && in_order) {
        carry_out(o, value);
        o->ahead++;
        o->ahead_index = index;
    }
    return true;
}

static bool have_all(uint64_t number, uint64_t count)
{
    for (uint64_t id = 1; id <= NODES; id++) {
        const owner *o = &nodes[id].owners[number];
        if (nodes[id].h && o->g && (o->effects.count != count || o->effects.sum != nodes[1].owners[number].effects.sum))
            return false;
    }
    return true;
}

#endif
