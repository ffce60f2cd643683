/* Fuzzes a Raft host with frames from authenticated peers. Groups may become inconsistent, but the process must not
 * crash, entries must be applied in order, and snapshots must arrive without gaps.
 *
 * The input is a sequence of (header, length, payload). In the header byte, bits 0-2 are the frame kind, bits 3-5
 * trigger a tick if all zero, and bit 7 selects the sender. The event loop runs after each frame of even length. The
 * raw input is also passed to the frame parser, and handled as a datagram. */
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "fc/storage/disk_sim.h"
#include "raft/host/internal.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

#define REQUIRE(cond) \
    do {              \
        if (!(cond))  \
            abort();  \
    } while (0)

typedef struct owner {
    fc_raft_group *g;
    fc_raft_snapshot_meta snapshot;
    uint64_t last_applied, received;
    bool receiving;
} owner;

static void on_apply(void *self, const fc_raft_committed_entry *e)
{
    owner *o = self;
    REQUIRE(e->index > o->last_applied);
    o->last_applied = e->index;
}

static void on_leader_changed(void *self, uint64_t leader) { (void)self, (void)leader; }
static void on_failed(void *self, int error) { (void)self, (void)error; }

static void *snapshot_open(void *self, fc_raft_snapshot_meta *snapshot)
{
    *snapshot = fc_raft_group_snapshot_meta(((owner *)self)->g);
    return malloc(1);
}

static int64_t snapshot_read(void *self, void *reader, uint64_t offset, char *p, size_t n)
{
    n = offset >= 1000 ? 0 : n < 300 ? n : 300;
    memset(p, 'c', n);
    return (int64_t)n;
}

static void snapshot_close(void *self, void *reader) { free(reader); }

static int receive_begin(void *self, const fc_raft_snapshot_meta *snapshot)
{
    owner *o = self;
    REQUIRE(snapshot->index > 0);
    o->snapshot = *snapshot;
    o->received = 0;
    o->receiving = true;
    return 0;
}

static int receive_chunk(void *self, uint64_t offset, const char *p, size_t n, bool last)
{
    owner *o = self;
    REQUIRE(o->receiving && offset == o->received);
    for (size_t i = 0; i < n; i++)
        o->received += 1 + (p[i] & 0); /* Touch every byte of the chunk. */
    fc_raft_group_snapshot_ack(o->g, o->received);
    if (last) {
        o->receiving = false;
        if (fc_raft_group_restore(o->g, &o->snapshot) == 0)
            o->last_applied = fc_raft_group_status_of(o->g).last_applied;
    }
    return 0;
}

static const fc_raft_group_ops group_ops = {.apply = on_apply,
                                            .leader_changed = on_leader_changed,
                                            .failed = on_failed,
                                            .snapshot_open = snapshot_open,
                                            .snapshot_read = snapshot_read,
                                            .snapshot_close = snapshot_close,
                                            .receive_begin = receive_begin,
                                            .receive_chunk = receive_chunk};

static fc_loop *loop;

static int connect_peer(host *h, uint64_t id)
{
    int fds[2];
    REQUIRE(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, fds) == 0 &&
            raft_link_accept(h, fds[0], (fc_addr){0}) == 0);
    link_t *l = h->links;
    l->peer = raft_peer_get_or_create(h, id);
    l->stage = LINK_ESTABLISHED;
    h->unauthenticated--;
    raft_peer_connected(l->peer, l);
    return fds[1];
}

static void run_loop(host *h)
{
    fc_loop_run(loop, 0, 0);
    while (fc_wal_step(h->journal.wal) > 0)
        ;
    fc_loop_run(loop, 0, 0);
}

static void read_raw(const uint8_t *data, size_t size)
{
    char *p = malloc(size);
    uint8_t kind;
    fc_slice content;
    memcpy(p, data, size);
    int64_t used = raft_frame_read(p, size, &kind, &content);
    REQUIRE(used <= (int64_t)size);
    free(p);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size == 0 || size > 4096)
        return 0;
    if (!loop)
        loop = fc_loop_new(64 << 20);
    read_raw(data, size);
    fc_raft_host_options options = {.id = 1, .secret = "s", .log = FC_WAL_DEFAULTS};
    options.log.segment_bytes = 64 << 10;
    options.log.record_bytes_max = 16 << 10;
    options.log.threaded = options.log.ballast = false;
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    host *h;
    REQUIRE(fc_raft_host_open(disk, &options, &h) == 0 && fc_raft_host_start(h, loop) == 0);
    int fds[] = {connect_peer(h, 2), connect_peer(h, 3)};
    fc_raft_host_receive_datagram(h, (fc_slice){(const char *)data, size});
    owner owners[2] = {0};
    for (uint64_t i = 0; i < 2; i++) { /* The first group is bootstrapped; the second starts without a configuration. */
        fc_raft_group_options o = {.ops = &group_ops, .owner = &owners[i]};
        if (i == 0)
            o.members = (fc_raft_members){3, {{1, FC_RAFT_VOTER}, {2, FC_RAFT_VOTER}, {3, FC_RAFT_VOTER}}};
        REQUIRE(fc_raft_group_open(h, i + 1, &o, &owners[i].g) == 0);
    }
    for (size_t at = 0; at + 2 <= size;) {
        uint8_t head = data[at], n = data[at + 1];
        at += 2;
        n = n < size - at ? n : (uint8_t)(size - at);
        char *p = malloc(n + 1u);
        memcpy(p, data + at, n);
        peer *from = raft_id_map_find(&h->peers, 2 + (head >> 7));
        raft_frame_dispatch(from, head & 7, (fc_slice){p, n});
        free(p);
        at += n;
        if ((head >> 3 & 7) == 0)
            h->tick.fn(&h->tick, loop);
        if (n % 2 == 0)
            run_loop(h);
    }
    run_loop(h);
    fc_raft_host_stop(h);
    close(fds[0]);
    close(fds[1]);
    fc_loop_run(loop, 0, 0);
    fc_loop_run(loop, 0, 0);
    fc_raft_host_free(h);
    fc_disk_close(disk);
    return 0;
}
