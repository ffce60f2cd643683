/* One key-value node without Python, so that tests/kv/integration/commands/test_command_fuzz.py can run it under
 * sanitizers.
 *
 *     kv_node DIRECTORY PORT                              a standalone node
 *     kv_node DIRECTORY PORT MODE ID PEER1 PEER2 PEER3    a member of a cluster with one group; PEERn are ports, and
 *                                                         MODE is `sharded` or `replicated`
 *
 * It prints a line when it accepts connections. On SIGTERM it frees everything, so that leaks are reported. */
#include <arpa/inet.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "fc/kv/kvserver.h"
#include "test/support/check.h"

#define NODES 3u

static volatile sig_atomic_t stopping;

static void on_term(int number) { stopping = number; }

/* The tests kill processes but never cut the power, so waiting for the disk would only slow them down. */
int fdatasync(int fd) { return fd < 0 ? -1 : 0; }
int fsync(int fd) { return fd < 0 ? -1 : 0; }

static struct sockaddr_in address_of(const char *port)
{
    return (struct sockaddr_in){
        .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK), .sin_port = htons((uint16_t)atoi(port))};
}

static int listen_on(const char *port)
{
    struct sockaddr_in address = address_of(port);
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    CHECK(setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int)) == 0);
    CHECK(bind(fd, (struct sockaddr *)&address, sizeof address) == 0 && listen(fd, 128) == 0);
    return fd;
}

static void join_cluster(fc_kvserver *s, uint64_t id, char *const *peer_ports)
{
    const fc_kv_placement group = {.number = 1, .last = 16383, .replicas = {1, 2, 3}, .replica_count = NODES};
    CHECK(fc_kvserver_listen_peers(s, listen_on(peer_ports[id - 1])) == 0);
    CHECK(fc_kvserver_open_group(s, group.number, group.replicas, NODES) == 0);
    CHECK(fc_kvserver_set_placement(s, &group, 1) == 0);
    for (uint64_t peer = 1; peer <= NODES; peer++) {
        struct sockaddr_in address = address_of(peer_ports[peer - 1]);
        fc_addr addr = fc_addr_from((struct sockaddr *)&address);
        CHECK(peer == id || fc_kvserver_set_peer(s, peer, &addr) == 0);
    }
}

int main(int argc, char **argv)
{
    if (argc != 3 && argc != 5 + NODES) {
        fprintf(stderr, "usage: kv_node DIRECTORY PORT [MODE ID PEER1 PEER2 PEER3]\n");
        return 2;
    }
    fc_kv_settings settings = {.clients_max = 100,
                               .request_bytes = 1 << 20,
                               .output_bytes = 16 << 20,
                               .segment_bytes = 1 << 20,
                               .snapshot_log_bytes = 200000,
                               .slowlog_threshold_us = 10000,
                               .slowlog_max_len = 16,
                               .port = (uint16_t)atoi(argv[2]),
                               .host = "127.0.0.1",
                               .id = argc > 3 ? (uint64_t)atoi(argv[4]) : 0,
                               .replicated = argc > 3 && !strcmp(argv[3], "replicated"),
                               .secret = "a test secret",
                               .stall_ms = 60000,
                               .election_ms = 750};
    fc_disk *disk;
    fc_kvserver *s;
    fc_kv_diagnostic diagnostic = {"cannot open the directory"};
    if (fc_disk_open(argv[1], true, &disk) < 0 || fc_kvserver_open(disk, &settings, &diagnostic, &s) < 0) {
        fprintf(stderr, "%s\n", diagnostic.text);
        return 1;
    }
    fc_loop *loop = fc_loop_new(256 << 20);
    CHECK(fc_kvserver_start(s, loop) == 0 && fc_kvserver_listen(s, listen_on(argv[2]), NULL) == 0);
    if (settings.id)
        join_cluster(s, settings.id, argv + 5);
    signal(SIGTERM, on_term);
    signal(SIGPIPE, SIG_IGN);
    puts("listening");
    fflush(stdout);
    while (!stopping)
        fc_loop_run(loop, 100, FC_NS_PER_MS);
    CHECK(fc_kvserver_stop(s) == 0);
    for (int i = 0; i < 3; i++)
        fc_loop_run(loop, 0, 0);
    fc_kvserver_free(s);
    fc_disk_close(disk);
    fc_loop_free(loop);
    return check_done("kv_node");
}
