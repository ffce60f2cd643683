/* Three servers that keep the same groups of keys, on disks whose power goes: two go on, and whoever comes back catches
 * up. */
#include <arpa/inet.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "fc/base/hash.h"
#include "fc/kv/kvserver.h"
#include "fc/storage/disk_sim.h"
#include "test/support/check.h"

#define NODES 3u
#define GROUPS 2u
#define KEYS 40u
#define VALUE_BYTES 20000u

typedef struct place {
    int fd;
    struct sockaddr_in at;
} place;

typedef struct node {
    fc_disk *disk;
    fc_kvserver *s;
    place clients, peers;
} node;

static fc_loop *loop;
static node nodes[NODES + 1];
static uint64_t chance = 3;
static unsigned written, answered[KEYS]; /* the last value each key was answered for */

static place listen_somewhere(void)
{
    place p = {.fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0),
               .at = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)}};
    socklen_t n = sizeof p.at;
    CHECK(bind(p.fd, (struct sockaddr *)&p.at, n) == 0 && listen(p.fd, 10) == 0);
    CHECK(getsockname(p.fd, (struct sockaddr *)&p.at, &n) == 0);
    return p;
}

static void tell_addresses(void)
{
    for (uint64_t a = 1; a <= NODES; a++)
        for (uint64_t b = 1; b <= NODES; b++) {
            fc_addr addr = fc_addr_from((struct sockaddr *)&nodes[b].peers.at);
            if (a != b && nodes[a].s && nodes[b].s)
                CHECK(fc_kvserver_peer(nodes[a].s, b, &addr) == 0);
        }
}

/* Each group has its share of slots, and all nodes have all groups. */
static void share_slots(fc_kvserver *s)
{
    static const uint64_t founders[NODES] = {1, 2, 3};
    fc_kv_place places[GROUPS];
    for (uint32_t i = 0; i < GROUPS; i++) {
        uint32_t first = i * 16384 / GROUPS, last = (i + 1) * 16384 / GROUPS - 1;
        places[i] = (fc_kv_place){i + 1, (uint16_t)first, (uint16_t)last, {1, 2, 3}, NODES};
        CHECK(fc_kvserver_open_group(s, i + 1, founders, NODES) == 0);
    }
    CHECK(fc_kvserver_place(s, places, GROUPS) == 0);
}

static void start(uint64_t id)
{
    node *n = &nodes[id];
    fc_kv_trouble trouble;
    n->clients = listen_somewhere();
    n->peers = listen_somewhere();
    fc_kv_settings settings = {.clients_max = 10,
                               .request_bytes = 65536,
                               .output_bytes = 1 << 20,
                               .copy_log_bytes = 100000,
                               .slow_us = 1000000,
                               .port = ntohs(n->clients.at.sin_port),
                               .host = "127.0.0.1",
                               .id = id,
                               .secret = "among ourselves",
                               .election_ms = 200};
    int error = fc_kvserver_open(n->disk, &settings, &trouble, &n->s);
    if (error)
        fprintf(stderr, "node %u: %s\n", (unsigned)id, trouble.text);
    CHECK(error == 0);
    CHECK(fc_kvserver_start(n->s, loop) == 0);
    CHECK(fc_kvserver_listen(n->s, n->clients.fd, NULL) == 0 && fc_kvserver_listen_peers(n->s, n->peers.fd) == 0);
    share_slots(n->s);
    tell_addresses();
}

static void stop(uint64_t id, bool kills)
{
    node *n = &nodes[id];
    if (kills)
        fc_disk_sim_set(n->disk, &(fc_disk_sim_options){.seed = id, .crash_at = 1});
    fc_kvserver_stop(n->s);
    for (int i = 0; i < 3; i++)
        fc_loop_run(loop, 0, 0);
    fc_kvserver_free(n->s);
    n->s = NULL;
    close(n->clients.fd);
    close(n->peers.fd);
    if (kills)
        CHECK(fc_disk_sim_crash(n->disk) == 0);
}

/* Up to a second's work for an answer, of which the beginning is kept. False: none came. */
static bool ask(uint64_t id, const char *text, size_t n, char answer[64])
{
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    ssize_t got = -1;
    CHECK(connect(fd, (struct sockaddr *)&nodes[id].clients.at, sizeof nodes[id].clients.at) == 0);
    CHECK(send(fd, text, n, MSG_NOSIGNAL) == (ssize_t)n);
    for (uint64_t until = fc_monotonic_ns() + FC_NS_PER_S; got < 0 && fc_monotonic_ns() < until;) {
        fc_loop_run(loop, 1, FC_NS_PER_MS);
        got = recv(fd, answer, 63, MSG_DONTWAIT);
    }
    answer[got > 0 ? got : 0] = 0;
    close(fd);
    return got > 0;
}

/* Goes from node to node until one takes it. */
static void write_one(void)
{
    static char text[VALUE_BYTES + 128];
    char answer[64] = "";
    unsigned key = (unsigned)(fc_hash_next(&chance) % KEYS), value = ++written;
    int n = snprintf(text, sizeof text, "*3\r\n$3\r\nSET\r\n$3\r\nk%02u\r\n$%u\r\n%08u", key, VALUE_BYTES, value);
    memset(text + n, 'x', VALUE_BYTES - 8);
    memcpy(text + n + VALUE_BYTES - 8, "\r\n", 2);
    for (uint64_t until = fc_monotonic_ns() + 10 * FC_NS_PER_S; answer[0] != '+' && fc_monotonic_ns() < until;) {
        uint64_t id = 1 + fc_hash_next(&chance) % NODES;
        if (nodes[id].s)
            ask(id, text, (size_t)n + VALUE_BYTES - 6, answer);
    }
    CHECK(answer[0] == '+');
    answered[key] = value;
}

static bool has_all(uint64_t id)
{
    char text[64], answer[64];
    for (unsigned key = 0; key < KEYS; key++) {
        int n = snprintf(text, sizeof text, "READONLY\r\nGETRANGE k%02u 0 7\r\n", key);
        if (!ask(id, text, (size_t)n, answer))
            return false;
        const char *value = strstr(answer, "$8\r\n");
        if ((value ? (unsigned)atol(value + 4) : 0) != answered[key])
            return false;
    }
    return true;
}

static void await_all(uint64_t id)
{
    bool has = false;
    for (uint64_t until = fc_monotonic_ns() + 10 * FC_NS_PER_S; !(has = has_all(id)) && fc_monotonic_ns() < until;)
        fc_loop_run(loop, 20, FC_NS_PER_MS);
    CHECK(has);
}

int main(void)
{
    loop = fc_loop_new(256 << 20);
    for (uint64_t id = 1; id <= NODES; id++) {
        nodes[id].disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = id});
        start(id);
    }
    uint64_t taken = 0;
    for (int life = 0; life < 6; life++) {
        uint64_t victim = 1 + fc_hash_next(&chance) % NODES;
        for (int i = 0; i < 20; i++)
            write_one();
        stop(victim, life % 2 == 0);
        for (int i = 0; i < 200; i++) /* more than is kept of the log behind a copy */
            write_one();
        start(victim);
        await_all(victim);
        taken += fc_kvserver_stats(nodes[victim].s).copies_taken;
    }
    CHECK(taken > 0);
    for (uint64_t id = 1; id <= NODES; id++)
        await_all(id);
    for (uint64_t id = 1; id <= NODES; id++)
        stop(id, false);
    for (uint64_t id = 1; id <= NODES; id++)
        fc_disk_close(nodes[id].disk);
    fc_loop_free(loop);
    return check_done("kvserver_cluster");
}
