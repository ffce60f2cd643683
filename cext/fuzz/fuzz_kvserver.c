/* Sends arbitrary bytes from two clients to a standalone or multi-group node. The server must not crash, and must reply
 * only with valid RESP.
 *
 * The byte 0xFF splits the input into chunks, which alternate between the two connections. Keys persist across
 * inputs. */
#include <arpa/inet.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "fc/kv/kvserver.h"
#include "fc/storage/disk_sim.h"

static fc_loop *loop;
static struct sockaddr_in addresses[3];

#define GROUPS 4u

/* Opens single-member groups, so that this node leads all of them. */
static void open_groups(fc_kvserver *s)
{
    fc_kv_placement placements[GROUPS];
    uint32_t slots = 16384 / GROUPS;
    for (uint32_t i = 0; i < GROUPS; i++) {
        placements[i] = (fc_kv_placement){i + 1, (uint16_t)(i * slots), (uint16_t)(i * slots + slots - 1), {1}, 1};
        if (fc_kvserver_open_group(s, i + 1, (const uint64_t[]){1}, 1))
            abort();
    }
    if (fc_kvserver_set_placement(s, placements, GROUPS))
        abort();
}

static void start(fc_kv_write write, uint64_t id, struct sockaddr_in *address)
{
    fc_kv_settings settings = {.write = write,
                               .clients_max = 100,
                               .request_bytes = 65536,
                               .output_bytes = 1 << 20,
                               .memory_bytes = 16 << 20,
                               .segment_bytes = 8 << 20,
                               .snapshot_log_bytes = 1 << 20,
                               .snapshot_interval_ms = 1000,
                               .slowlog_threshold_us = 1,
                               .slowlog_max_len = 10,
                               .id = id,
                               .secret = "heron",
                               .election_ms = 100};
    fc_kv_diagnostic diagnostic;
    fc_kvserver *s;
    socklen_t n = sizeof *address;
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    *address = (struct sockaddr_in){.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    if (fc_kvserver_open(fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1}), &settings, &diagnostic, &s) ||
        fc_kvserver_start(s, loop) || bind(fd, (struct sockaddr *)address, n) || listen(fd, 10) ||
        getsockname(fd, (struct sockaddr *)address, &n) || fc_kvserver_listen(s, fd, NULL))
        abort();
    if (id)
        open_groups(s);
}

typedef struct peer {
    int fd;
    fc_resp_parser parser;
    char rest[1 << 21];
    size_t buffered;
} peer;

static void check_replies(peer *p)
{
    fc_resp_token tokens[64];
    ssize_t got;
    while ((got = recv(p->fd, p->rest + p->buffered, sizeof p->rest - p->buffered, MSG_DONTWAIT)) > 0) {
        size_t used, count, from = 0;
        fc_resp_status status;
        p->buffered += (size_t)got;
        do {
            status = fc_resp_read(&p->parser, p->rest + from, p->buffered - from, &used, tokens, FC_ARRAY_LEN(tokens),
                                  &count);
            from += used;
        } while (status > 0);
        if (status == FC_RESP_FAILED)
            abort();
        p->buffered -= from;
        memmove(p->rest, p->rest + from, p->buffered);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t n)
{
    static peer peers[2];
    if (!loop) {
        loop = fc_loop_new(64 << 20);
        start(FC_KV_MEMORY, 0, &addresses[0]);
        start(FC_KV_FLUSHED, 0, &addresses[1]);
        start(FC_KV_FLUSHED, 1, &addresses[2]);
    }
    if (n < 2)
        return 0;
    for (int i = 0; i < 2; i++) {
        peers[i].fd = socket(AF_INET, SOCK_STREAM, 0);
        peers[i].buffered = 0;
        fc_resp_init(&peers[i].parser, &FC_RESP_LIMITS);
        struct linger none = {.l_onoff = 1}; /* Reset on close, so that TIME_WAIT does not exhaust the ports. */
        setsockopt(peers[i].fd, SOL_SOCKET, SO_LINGER, &none, sizeof none);
        if (connect(peers[i].fd, (struct sockaddr *)&addresses[data[0] % 3], sizeof addresses[0]))
            abort();
    }
    const char *p = (const char *)data + 1, *end = (const char *)data + n;
    for (int i = 0; p < end; i ^= 1) {
        const char *separator = memchr(p, 0xFF, (size_t)(end - p));
        size_t length = (size_t)((separator ? separator : end) - p);
        (void)!send(peers[i].fd, p, length, MSG_NOSIGNAL | MSG_DONTWAIT);
        p += length + 1;
        fc_loop_run(loop, 0, 1000000);
        check_replies(&peers[0]);
        check_replies(&peers[1]);
    }
    for (int i = 0; i < 3; i++)
        fc_loop_run(loop, data[0] % 3 > 0, 1000000);
    for (int i = 0; i < 2; i++) {
        check_replies(&peers[i]);
        fc_resp_free(&peers[i].parser);
        close(peers[i].fd);
    }
    for (int i = 0; i < 2; i++)
        fc_loop_run(loop, 0, 1000000);
    return 0;
}
