/* Fan-out test fixture: channels, an event loop, and WebSocket clients on socket pairs. */
#pragma once

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <unistd.h>

#include "fc/net/fanout.h"
#include "test/support/check.h"

#define S(text) ((fc_slice){text, sizeof(text) - 1})
#define SLOTS 64u

typedef struct process {
    fc_loop *loop;
    fc_channels channels, outside; /* The fan-out's handle, and a separate one for publishing. */
    uint64_t size;
    fc_fanout *fanout;
} process;

typedef struct peer {
    fc_client client;
    int remote_fd; /* The client's end of the socket pair; -1 once closed. */
    fc_ws_reader reader;
    uint32_t closed;           /* Number of ops->closed calls. */
    uint16_t code, close_code; /* The codes passed to ops->closed and received in the Close frame. */
} peer;

static const fc_client_policy no_pings = {.write_ms = 60000, .queue_max = 1 << 20};

static inline void open_process(process *x, uint64_t ring, const fc_fanout_ops *ops, uint64_t budget_ns)
{
    const fc_channels_options o = {.ring = ring, .channels = SLOTS};
    x->size = fc_channels_size(&o);
    void *base = mmap(NULL, x->size, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    CHECK(base != MAP_FAILED && fc_channels_open(&x->channels, base, x->size, &o, NULL) == 0);
    x->outside = x->channels;
    x->loop = fc_loop_new(64u << 20);
    CHECK(x->loop && fc_channels_join(&x->channels) == 0);
    x->fanout = fc_fanout_new(x->loop, &x->channels, ops, x, budget_ns);
    CHECK(x->fanout != NULL);
}

/* Run the loop until it is idle, for at most `rounds` iterations. */
static inline void run(process *x, int rounds)
{
    while (rounds-- > 0 && (fc_loop_run(x->loop, 0, 0) > 0 || x->loop->tasks))
        ;
}

/* REQUIRES: no client is left. */
static inline void close_process(process *x)
{
    run(x, 1000);
    const fc_fanout_stats *stats = fc_fanout_stats_of(x->fanout);
    CHECK(stats->clients == 0 && stats->subscriptions == 0 && stats->lagging == 0);
    CHECK(fc_bufpool_in_use(x->loop->bufs) == 0);
    fc_fanout_free(x->fanout);
    run(x, 10);
    fc_loop_free(x->loop);
    fc_channels_leave(&x->channels);
    munmap(x->channels.head, x->size);
}

/* Connect a client. `sndbuf` is the server socket's SO_SNDBUF, or 0 for the default. */
static inline void open_peer(process *x, peer *p, const fc_client_policy *policy, const fc_deflate_params *deflate,
                             int sndbuf, fc_slice rest)
{
    static const fc_ws_options remote_options = {
        .masking = FC_WS_MASK_FORBIDDEN, .frame_max = 1 << 24, .message_max = 1 << 24};
    const fc_client_options o = {.message_max = 65536, .policy = policy, .deflate = deflate};
    int pair[2];
    memset(p, 0, sizeof *p);
    CHECK(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, pair) == 0);
    if (sndbuf)
        setsockopt(pair[0], SOL_SOCKET, SO_SNDBUF, &sndbuf, sizeof sndbuf);
    p->remote_fd = pair[1];
    fc_ws_reader_init(&p->reader, &remote_options, deflate, 0);
    fc_loop_touch(x->loop);
    CHECK(fc_client_open(&p->client, x->fanout, pair[0], &o, rest.p, rest.n) == 0);
}

static inline void close_remote(peer *p)
{
    if (p->remote_fd >= 0)
        close(p->remote_fd);
    p->remote_fd = -1;
    fc_ws_reader_free(&p->reader);
}

/* Read up to `n` bytes as the client and call `got` for each message. Returns the number of bytes, or -1 at EOF. */
static inline ssize_t remote_read(peer *p, size_t n, void (*got)(peer *p, const char *text, size_t len))
{
    static char input[1 << 16];
    size_t used, at = 0;
    fc_ws_event ev;
    fc_ws_result result;
    ssize_t len = recv(p->remote_fd, input, n < sizeof input ? n : sizeof input, 0);
    if (len <= 0)
        return len < 0 && errno == EAGAIN ? 0 : -1;
    while ((result = fc_ws_read(&p->reader, input + at, (size_t)len - at, &used, &ev)) > 0) {
        at += used;
        if (result == FC_WS_DATA)
            got(p, ev.p, ev.n);
        else if (ev.opcode == FC_WS_CLOSE)
            p->close_code = ev.code;
    }
    CHECK(result == FC_WS_MORE);
    return len;
}

/* Encode a masked client frame and return its length. */
static inline size_t remote_frame(char *out, uint8_t byte0, fc_slice payload)
{
    const uint32_t key = 0x12345678;
    return fc_ws_frame_write(out, byte0, payload.p, payload.n, &key, FC_MASK_PLAIN);
}

static inline void remote_send(peer *p, uint8_t byte0, fc_slice payload)
{
    static char frame[70000];
    size_t n = remote_frame(frame, byte0, payload);
    CHECK(send(p->remote_fd, frame, n, MSG_NOSIGNAL) == (ssize_t)n);
}

static inline fc_channels_position publish(process *x, fc_slice channel, fc_slice payload)
{
    fc_channels_position where = {0};
    const fc_publication p = {.before = payload, .byte0 = FC_WS_FIN | FC_WS_TEXT};
    CHECK(fc_channels_publish(&x->outside, channel, &p, 1, &where) == 1);
    return where;
}

static inline uint32_t subscribe(peer *p, fc_slice channel)
{
    fc_channels_position where = {0};
    CHECK(fc_client_subscribe(&p->client, channel, &where) == 0);
    fc_client_follow(&p->client, where.slot, where.ring, where.offset);
    return where.slot;
}
