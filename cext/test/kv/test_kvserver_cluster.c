/* Tests a three-node cluster under simulated power loss: two nodes keep accepting writes, and the restarted node
 * catches up. */
#include <arpa/inet.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "fc/base/hash.h"
#include "fc/kv/kvserver.h"
#include "fc/storage/disk_sim.h"
#include "kv/core/data_dir.h"
#include "kv/core/server.h"
#include "kv/core/snapshot.h"
#include "kv/topology/cluster/replica.h"
#include "kv/topology/cluster/snapshot_transfer.h"
#include "test/support/check.h"

#define NODES 3u
#define GROUPS 2u
#define KEYS 40u
#define VALUE_BYTES 20000u

typedef struct endpoint {
    int fd;
    struct sockaddr_in at;
} endpoint;

typedef struct node {
    fc_disk *disk;
    fc_kvserver *s;
    endpoint clients, peers;
} node;

static fc_loop *loop;
static node nodes[NODES + 1];
static uint8_t replicas = NODES;
static uint64_t rng;
static unsigned written, acked[KEYS]; /* acked holds the last acknowledged value of each key. */

static endpoint listen_on_free_port(void)
{
    endpoint p = {.fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0),
                  .at = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)}};
    socklen_t n = sizeof p.at;
    CHECK(bind(p.fd, (struct sockaddr *)&p.at, n) == 0 && listen(p.fd, 10) == 0);
    CHECK(getsockname(p.fd, (struct sockaddr *)&p.at, &n) == 0);
    return p;
}

static void set_peer_addresses(void)
{
    for (uint64_t a = 1; a <= NODES; a++)
        for (uint64_t b = 1; b <= NODES; b++) {
            fc_addr addr = fc_addr_from((struct sockaddr *)&nodes[b].peers.at);
            if (a != b && nodes[a].s && nodes[b].s)
                CHECK(fc_kvserver_set_peer(nodes[a].s, b, &addr) == 0);
        }
}

/* Splits the slots evenly among the groups, and replicates every group on the first `replicas` nodes. */
static void assign_slots(fc_kvserver *s)
{
    static const uint64_t members[NODES] = {1, 2, 3};
    fc_kv_placement placements[GROUPS];
    for (uint32_t i = 0; i < GROUPS; i++) {
        uint32_t first = i * 16384 / GROUPS, last = (i + 1) * 16384 / GROUPS - 1;
        placements[i] = (fc_kv_placement){i + 1, (uint16_t)first, (uint16_t)last, {1, 2, 3}, replicas};
        CHECK(fc_kvserver_open_group(s, i + 1, members, replicas) == 0);
    }
    CHECK(fc_kvserver_set_placement(s, placements, GROUPS) == 0);
}

static void start(uint64_t id)
{
    node *n = &nodes[id];
    fc_kv_diagnostic diagnostic;
    n->clients = listen_on_free_port();
    n->peers = listen_on_free_port();
    fc_kv_settings settings = {.clients_max = 10,
                               .request_bytes = 65536,
                               .output_bytes = 1 << 20,
                               .snapshot_log_bytes = 100000,
                               .slowlog_threshold_us = 1000000,
                               .port = ntohs(n->clients.at.sin_port),
                               .host = "127.0.0.1",
                               .id = id,
                               .secret = "a test secret",
                               .election_ms = 200};
    int error = fc_kvserver_open(n->disk, &settings, &diagnostic, &n->s);
    if (error)
        fprintf(stderr, "node %u: %s\n", (unsigned)id, diagnostic.text);
    CHECK(error == 0);
    CHECK(fc_kvserver_start(n->s, loop) == 0);
    CHECK(fc_kvserver_listen(n->s, n->clients.fd, NULL) == 0 && fc_kvserver_listen_peers(n->s, n->peers.fd) == 0);
    assign_slots(n->s);
    set_peer_addresses();
}

static void stop(uint64_t id, bool power_loss)
{
    node *n = &nodes[id];
    if (power_loss)
        fc_disk_sim_set(n->disk, &(fc_disk_sim_options){.seed = id, .crash_at = 1});
    fc_kvserver_stop(n->s);
    for (int i = 0; i < 3; i++)
        fc_loop_run(loop, 0, 0);
    fc_kvserver_free(n->s);
    n->s = NULL;
    close(n->clients.fd);
    close(n->peers.fd);
    if (power_loss)
        CHECK(fc_disk_sim_crash(n->disk) == 0);
}

/* Sends a request and stores the start of the reply. Returns false if none arrives within a second. */
static bool request(uint64_t id, const char *text, size_t n, char reply[64])
{
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    ssize_t got = -1;
    CHECK(connect(fd, (struct sockaddr *)&nodes[id].clients.at, sizeof nodes[id].clients.at) == 0);
    CHECK(send(fd, text, n, MSG_NOSIGNAL) == (ssize_t)n);
    for (uint64_t until = fc_monotonic_ns() + FC_NS_PER_S; got < 0 && fc_monotonic_ns() < until;) {
        fc_loop_run(loop, 1, FC_NS_PER_MS);
        got = recv(fd, reply, 63, MSG_DONTWAIT);
    }
    reply[got > 0 ? got : 0] = 0;
    close(fd);
    return got > 0;
}

/* Writes a random key, trying random nodes until one accepts it. */
static void write_one(void)
{
    static char text[VALUE_BYTES + 128];
    char reply[64] = "";
    unsigned key = (unsigned)(fc_hash_next(&rng) % KEYS), value = ++written;
    int n = snprintf(text, sizeof text, "*3\r\n$3\r\nSET\r\n$3\r\nk%02u\r\n$%u\r\n%08u", key, VALUE_BYTES, value);
    memset(text + n, 'x', VALUE_BYTES - 8);
    memcpy(text + n + VALUE_BYTES - 8, "\r\n", 2);
    for (uint64_t until = fc_monotonic_ns() + 10 * FC_NS_PER_S; reply[0] != '+' && fc_monotonic_ns() < until;) {
        uint64_t id = 1 + fc_hash_next(&rng) % NODES;
        if (nodes[id].s)
            request(id, text, (size_t)n + VALUE_BYTES - 6, reply);
    }
    CHECK(reply[0] == '+');
    acked[key] = value;
}

static bool is_caught_up(uint64_t id)
{
    char text[64], reply[64];
    for (unsigned key = 0; key < KEYS; key++) {
        int n = snprintf(text, sizeof text, "READONLY\r\nGETRANGE k%02u 0 7\r\n", key);
        if (!request(id, text, (size_t)n, reply))
            return false;
        const char *value = strstr(reply, "$8\r\n");
        if ((value ? (unsigned)atol(value + 4) : 0) != acked[key])
            return false;
    }
    return true;
}

static void wait_until_caught_up(uint64_t id)
{
    bool caught_up = false;
    for (uint64_t until = fc_monotonic_ns() + 10 * FC_NS_PER_S;
         !(caught_up = is_caught_up(id)) && fc_monotonic_ns() < until;)
        fc_loop_run(loop, 20, FC_NS_PER_MS);
    CHECK(caught_up);
}

/* Sends an inline command to node 1 until its reply starts with `expected`. Returns false after ten seconds. */
static bool eventually_replies(const char *text, const char *expected)
{
    char reply[64];
    for (uint64_t until = fc_monotonic_ns() + 10 * FC_NS_PER_S; fc_monotonic_ns() < until;)
        if (request(1, text, strlen(text), reply) && !strncmp(reply, expected, strlen(expected)))
            return true;
    return false;
}

static fc_raft_status status_of(uint64_t id, uint32_t group)
{
    return fc_raft_group_status_of(replica_of(nodes[id].s->shards[group])->group).raft;
}

/* Stops node 3, and writes until the others have discarded entries that it lacks. No fixed number of writes ensures
 * that, because they compact their logs only when their snapshot threads get to run. */
static void leave_node_3_behind(void)
{
    uint64_t last[GROUPS + 1];
    for (uint32_t group = 1; group <= GROUPS; group++)
        last[group] = status_of(3, group).last_log_index;
    stop(3, false);
    for (uint32_t group = 1; group <= GROUPS; group++)
        for (uint64_t id = 1; id <= 2; id++)
            while (status_of(id, group).snapshot_index <= last[group])
                write_one();
}

/* A local snapshot deletes the group's other snapshot files when it is complete. Slow syncs make it overlap with the
 * installation of the leader's snapshot, which can begin before or after it. */
static void test_local_snapshot_does_not_delete_a_received_snapshot(bool local_first)
{
    node *n = &nodes[3];
    leave_node_3_behind();
    start(3);
    fc_disk_sim_set(n->disk, &(fc_disk_sim_options){.seed = 1, .sync_stall_ms = 50});
    shard *sh = n->s->shards[1];
    uint64_t received = 0;
    for (uint64_t until = fc_monotonic_ns() + 30 * FC_NS_PER_S; received < GROUPS && fc_monotonic_ns() < until;) {
        if (!n->s->snapshots.writer && (local_first || replica_of(sh)->receiver))
            kvs_snapshot_start(sh);
        fc_loop_run(loop, 1, FC_NS_PER_MS);
        if (received == fc_kvserver_stats(n->s).snapshots_received)
            continue;
        received = fc_kvserver_stats(n->s).snapshots_received;
        char name[SNAPSHOT_NAME_MAX];
        kvs_snapshot_name(name, (snapshot_id){sh->number, sh->snapshot.position});
        /* A newer local snapshot may be about to replace the file. */
        CHECK(n->s->snapshots.writer || kvs_data_dir_has(n->disk, name));
    }
    CHECK(received > 0);
    fc_disk_sim_set(n->disk, &(fc_disk_sim_options){.seed = 1});
    wait_until_caught_up(3);
}

/* Starts a snapshot of a small shard, and waits until the writer thread has completed it. The event loop does not run,
 * so the shard does not learn of the new file. */
static void write_snapshot_unnoticed(shard *sh)
{
    char name[SNAPSHOT_NAME_MAX], previous[SNAPSHOT_NAME_MAX];
    kvs_snapshot_name(name, (snapshot_id){sh->number, fc_raft_group_snapshot_meta(replica_of(sh)->group).index});
    kvs_snapshot_name(previous, (snapshot_id){sh->number, sh->snapshot.position});
    kvs_snapshot_start(sh);
    CHECK(sh->s->snapshots.writer);
    uint64_t until = fc_monotonic_ns() + 10 * FC_NS_PER_S;
    while ((!kvs_data_dir_has(sh->s->disk, name) || kvs_data_dir_has(sh->s->disk, previous)) &&
           fc_monotonic_ns() < until)
        usleep(1000);
}

/* Starts node 1 as the only replica, and returns the shard of the key `b`, which has one write and no snapshot. */
static shard *start_single_replica(void)
{
    replicas = 1;
    nodes[1].disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    start(1);
    CHECK(eventually_replies("SET b 1\r\n", "+OK"));
    return nodes[1].s->shards[1];
}

static void test_cancelled_snapshot_that_has_replaced_the_previous_file_is_sent_to_followers(void)
{
    shard *sh = start_single_replica();
    CHECK(kvs_snapshot_save_blocking(sh) == 0);
    CHECK(eventually_replies("SET b 22\r\n", "+OK"));
    fc_disk_sim_set(nodes[1].disk, &(fc_disk_sim_options){.seed = 1, .sync_stall_ms = 200});
    kvs_snapshot_start(sh);
    usleep(50000); /* Let the writer thread reach its sync. */
    CHECK(kvs_snapshot_cancel(sh));
    void *file = kvs_snapshot_send_open(sh, &(fc_raft_snapshot_meta){0});
    CHECK(file != NULL);
    if (file)
        kvs_snapshot_send_close(sh, file);
    fc_disk_sim_set(nodes[1].disk, &(fc_disk_sim_options){.seed = 1});
    CHECK(eventually_replies("GET b\r\n", "$2"));
    stop(1, false);
    start(1);
    CHECK(eventually_replies("GET b\r\n", "$2"));
    stop(1, false);
    fc_disk_close(nodes[1].disk);
}

static void test_backup_waits_while_a_newer_snapshot_replaces_the_file(void)
{
    shard *sh = start_single_replica();
    CHECK(kvs_snapshot_save_blocking(sh) == 0);
    CHECK(eventually_replies("SET b 2\r\n", "+OK"));
    int fds[2];
    CHECK(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, fds) == 0 && fc_kvserver_add_client(sh->s, fds[0]) == 0);
    fc_loop_run(loop, 1, FC_NS_PER_MS);
    char text[] = "BACKUP OPEN 3300 1\r\n", reply = 0;
    CHECK(send(fds[1], text, strlen(text), 0) > 0);
    write_snapshot_unnoticed(sh);
    for (uint64_t until = fc_monotonic_ns() + 10 * FC_NS_PER_S;
         recv(fds[1], &reply, 1, 0) < 0 && fc_monotonic_ns() < until;)
        fc_loop_run(loop, 1, FC_NS_PER_MS);
    CHECK(reply == '$' || reply == '*'); /* A null, which asks the client to try again, or the new snapshot. */
    close(fds[1]);
    stop(1, false);
    fc_disk_close(nodes[1].disk);
}

static void test_flushall_waits_while_the_write_backlog_is_full_and_returns_an_error_if_it_fills_midway(void)
{
    replicas = 1;
    nodes[1].disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    start(1);
    server *s = nodes[1].s;
    s->batches.waiting_bytes_max = 1 << 20;
    /* The two keys are in different groups. */
    CHECK(eventually_replies("SET a 1\r\n", "+OK") && eventually_replies("SET b 1\r\n", "+OK"));

    s->batches.waiting_bytes += s->batches.waiting_bytes_max + 1;
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    CHECK(connect(fd, (struct sockaddr *)&nodes[1].clients.at, sizeof nodes[1].clients.at) == 0);
    CHECK(send(fd, "FLUSHALL\r\n", 10, MSG_NOSIGNAL) == 10);
    while (!s->connections.held_first)
        fc_loop_run(loop, 1, FC_NS_PER_MS);
    s->batches.waiting_bytes -= s->batches.waiting_bytes_max + 1;
    char reply[64] = "";
    while (recv(fd, reply, sizeof reply - 1, MSG_DONTWAIT) < 0)
        fc_loop_run(loop, 1, FC_NS_PER_MS);
    CHECK(!strcmp(reply, "+OK\r\n"));
    CHECK(eventually_replies("DBSIZE\r\n", ":0"));
    close(fd);

    s->batches.waiting_bytes_max = 2; /* The command for the first shard exceeds this limit. */
    CHECK(eventually_replies("FLUSHALL\r\n", "-UNKNOWN"));
    stop(1, false);
    fc_disk_close(nodes[1].disk);
}

int main(void)
{
    rng = check_seed(3);
    loop = fc_loop_new(256 << 20);
    for (uint64_t id = 1; id <= NODES; id++) {
        nodes[id].disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = id});
        start(id);
    }
    uint64_t snapshots = 0;
    for (int restart = 0; restart < 6; restart++) {
        uint64_t victim = 1 + fc_hash_next(&rng) % NODES;
        for (int i = 0; i < 20; i++)
            write_one();
        stop(victim, restart % 2 == 0);
        for (int i = 0; i < 200; i++) /* Write enough to compact the log, so that the stopped node needs a snapshot. */
            write_one();
        start(victim);
        wait_until_caught_up(victim);
        snapshots += fc_kvserver_stats(nodes[victim].s).snapshots_received;
    }
    CHECK(snapshots > 0);
    test_local_snapshot_does_not_delete_a_received_snapshot(true);
    test_local_snapshot_does_not_delete_a_received_snapshot(false);
    for (uint64_t id = 1; id <= NODES; id++)
        wait_until_caught_up(id);
    for (uint64_t id = 1; id <= NODES; id++)
        stop(id, false);
    for (uint64_t id = 1; id <= NODES; id++)
        fc_disk_close(nodes[id].disk);
    test_flushall_waits_while_the_write_backlog_is_full_and_returns_an_error_if_it_fills_midway();
    test_backup_waits_while_a_newer_snapshot_replaces_the_file();
    test_cancelled_snapshot_that_has_replaced_the_previous_file_is_sent_to_followers();
    fc_loop_free(loop);
    return check_done("kvserver_cluster");
}
