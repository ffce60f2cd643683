/* What other nodes say to a host: whoever has the secret and lost his mind may confuse groups, but not the process, and
 * the owner still gets entries in order and copies without holes.
 *
 * The input is a list of frames: kind (3 bits), whether time passes then (3 bits, all 0), who says it (highest bit);
 * length (1 byte), after an even one there is a turn of the loop; content. The same bytes are also read as they would
 * come from a socket. */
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
    fc_raft_copy copy;
    uint64_t decided, taken;
    bool takes;
} owner;

static void on_decided(void *self, const fc_raft_decided *e)
{
    owner *o = self;
    REQUIRE(e->index > o->decided);
    o->decided = e->index;
}

static void on_led_by(void *self, uint64_t leader) { (void)self, (void)leader; }
static void on_failed(void *self, int error) { (void)self, (void)error; }

static void *copy_open(void *self, fc_raft_copy *copy)
{
    *copy = fc_raft_group_place(((owner *)self)->g);
    return malloc(1);
}

static int64_t copy_read(void *self, void *reading, uint64_t offset, char *p, size_t n)
{
    (void)self, (void)reading;
    n = offset >= 1000 ? 0 : n < 300 ? n : 300;
    memset(p, 'c', n);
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
    REQUIRE(copy->index > 0);
    o->copy = *copy;
    o->taken = 0;
    o->takes = true;
    return 0;
}

static int take(void *self, uint64_t offset, const char *p, size_t n, bool last)
{
    owner *o = self;
    REQUIRE(o->takes && offset == o->taken);
    for (size_t i = 0; i < n; i++)
        o->taken += 1 + (p[i] & 0); /* all of it can be read */
    fc_raft_group_taken(o->g, o->taken);
    if (last) {
        o->takes = false;
        if (fc_raft_group_restore(o->g, &o->copy) == 0)
            o->decided = fc_raft_group_status_of(o->g).decided;
    }
    return 0;
}

static const fc_raft_group_ops group_ops = {.decided = on_decided,
                                            .led_by = on_led_by,
                                            .failed = on_failed,
                                            .copy_open = copy_open,
                                            .copy_read = copy_read,
                                            .copy_close = copy_close,
                                            .take_begin = take_begin,
                                            .take = take};

static fc_loop *loop;

static int connect_peer(host *h, uint64_t id)
{
    int fds[2];
    REQUIRE(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, fds) == 0 && link_accept(h, fds[0]) == 0);
    link_t *l = h->links;
    l->peer = peer_known(h, id);
    l->stage = LINK_STANDS;
    h->strangers--;
    peer_stands(l->peer, l);
    return fds[1];
}

static void turn(host *h)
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
    int64_t used = frame_read(p, size, &kind, &content);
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
    owner owners[2] = {0};
    for (uint64_t i = 0; i < 2; i++) { /* one group has members, another will learn them */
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
        peer *from = directory_find(&h->peers, 2 + (head >> 7));
        frame_heed(from, head & 7, (fc_slice){p, n});
        free(p);
        at += n;
        if ((head >> 3 & 7) == 0)
            h->tick.fn(&h->tick, loop);
        if (n % 2 == 0)
            turn(h);
    }
    turn(h);
    fc_raft_host_stop(h);
    close(fds[0]);
    close(fds[1]);
    fc_loop_run(loop, 0, 0);
    fc_loop_run(loop, 0, 0);
    fc_raft_host_free(h);
    fc_disk_close(disk);
    return 0;
}
