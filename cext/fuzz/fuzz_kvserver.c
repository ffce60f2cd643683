/* Whatever two clients say to a node that stands alone or has several groups, and however it is cut: the server lives,
 * and all it answers is RESP.
 *
 * A byte of 0xFF ends a piece; pieces go to the two connections in turn. The keys of one input are there for the next.
 */
#include <arpa/inet.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "fc/kv/kvserver.h"
#include "fc/storage/disk_sim.h"

static fc_loop *loop;
static struct sockaddr_in at[3];

#define GROUPS 4u

/* It leads them all: there is nobody else. */
static void open_groups(fc_kvserver *s)
{
    fc_kv_place places[GROUPS];
    uint32_t slots = 16384 / GROUPS;
    for (uint32_t i = 0; i < GROUPS; i++) {
        places[i] = (fc_kv_place){i + 1, (uint16_t)(i * slots), (uint16_t)(i * slots + slots - 1), {1}, 1};
        if (fc_kvserver_open_group(s, i + 1, (const uint64_t[]){1}, 1))
            abort();
    }
    if (fc_kvserver_place(s, places, GROUPS))
        abort();
}

static void start(fc_kv_write write, uint64_t id, struct sockaddr_in *where)
{
    fc_kv_settings settings = {.write = write,
                               .clients_max = 100,
                               .request_bytes = 65536,
                               .output_bytes = 1 << 20,
                               .memory_bytes = 16 << 20,
                               .segment_bytes = 8 << 20,
                               .copy_log_bytes = 1 << 20,
                               .copy_every_ms = 1000,
                               .slow_us = 1,
                               .slow_kept = 10,
                               .id = id,
                               .secret = "heron",
                               .election_ms = 100};
    fc_kv_trouble trouble;
    fc_kvserver *s;
    socklen_t n = sizeof *where;
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    *where = (struct sockaddr_in){.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    if (fc_kvserver_open(fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1}), &settings, &trouble, &s) ||
        fc_kvserver_start(s, loop) || bind(fd, (struct sockaddr *)where, n) || listen(fd, 10) ||
        getsockname(fd, (struct sockaddr *)where, &n) || fc_kvserver_listen(s, fd, NULL))
        abort();
    if (id)
        open_groups(s);
}

typedef struct peer {
    int fd;
    fc_resp_parser parser;
    char rest[1 << 21];
    size_t kept;
} peer;

static void hear(peer *p)
{
    fc_resp_token tokens[64];
    ssize_t got;
    while ((got = recv(p->fd, p->rest + p->kept, sizeof p->rest - p->kept, MSG_DONTWAIT)) > 0) {
        size_t used, count, from = 0;
        fc_resp_status status;
        p->kept += (size_t)got;
        do {
            status =
                fc_resp_read(&p->parser, p->rest + from, p->kept - from, &used, tokens, FC_ARRAY_LEN(tokens), &count);
            from += used;
        } while (status > 0);
        if (status == FC_RESP_FAILED)
            abort();
        p->kept -= from;
        memmove(p->rest, p->rest + from, p->kept);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t n)
{
    static peer peers[2];
    if (!loop) {
        loop = fc_loop_new(64 << 20);
        start(FC_KV_MEMORY, 0, &at[0]);
        start(FC_KV_FLUSHED, 0, &at[1]);
        start(FC_KV_FLUSHED, 1, &at[2]);
    }
    if (n < 2)
        return 0;
    for (int i = 0; i < 2; i++) {
        peers[i].fd = socket(AF_INET, SOCK_STREAM, 0);
        peers[i].kept = 0;
        fc_resp_init(&peers[i].parser, &FC_RESP_LIMITS);
        struct linger none = {.l_onoff = 1}; /* thousands of connections a second leave no ports in TIME_WAIT */
        setsockopt(peers[i].fd, SOL_SOCKET, SO_LINGER, &none, sizeof none);
        if (connect(peers[i].fd, (struct sockaddr *)&at[data[0] % 3], sizeof at[0]))
            abort();
    }
    const char *p = (const char *)data + 1, *end = (const char *)data + n;
    for (int i = 0; p < end; i ^= 1) {
        const char *piece = memchr(p, 0xFF, (size_t)(end - p));
        size_t length = (size_t)((piece ? piece : end) - p);
        (void)!send(peers[i].fd, p, length, MSG_NOSIGNAL | MSG_DONTWAIT);
        p += length + 1;
        fc_loop_run(loop, 0, 1000000);
        hear(&peers[0]);
        hear(&peers[1]);
    }
    for (int i = 0; i < 3; i++)
        fc_loop_run(loop, data[0] % 3 > 0, 1000000);
    for (int i = 0; i < 2; i++) {
        hear(&peers[i]);
        fc_resp_free(&peers[i].parser);
        close(peers[i].fd);
    }
    for (int i = 0; i < 2; i++)
        fc_loop_run(loop, 0, 1000000);
    return 0;
}
