/* WebSocket load generator with many subscribers and one publisher. It prints JSON for realtime_client.py.
 *
 * usage: realtime_load PORT centrifugo|plain fanout|paced|room|idle|storm [-c CLIENTS] [-k CHANNELS] [-b BURST]
 *                      [-r MESSAGES_PER_SECOND] [-s SECONDS] [-m MISSED] [-x STALLED] [-f FIRST_CHANNEL] [-p 1]
 *                      [-t TOKEN_FILE]
 *
 *   fanout  Publish -b messages, wait until all clients have them, and repeat for -s seconds.
 *   paced   Publish -r messages per second, round-robin over the channels, for -s seconds.
 *   room    Broadcast -r messages per second, each to the next -b channels, for -s seconds.
 *   idle    Only reply to pings.
 *   storm   Reconnect all clients at once. Before the run, they leave for at least -s seconds, and miss -m messages.
 *
 * Client i subscribes to channel FIRST_CHANNEL + i % CHANNELS. Generators that share a server need separate channels.
 * With -t, client i connects with the token in line i of the file, and then subscribes in a second message.
 * With -p 1, the clients use Protobuf instead of JSON. The last -x clients never read. A `plain` server broadcasts
 * messages from /publish to all clients at /. A `centrifugo` server has its client protocol and HTTP API.
 * Each message is 128 bytes of JSON with a sequence number and a timestamp, which reveal losses, duplicates and
 * latency. */
#include <arpa/inet.h>
#include <errno.h>
#include <inttypes.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "fc/base/hist.h"

#define CHANNELS_MAX 10000
#define CONNECTING_MAX 512      /* Concurrent handshakes, except in a storm. */
#define CLIENTS_PER_ADDRESS 500 /* One address may use only a share of the connections and handshakes of a worker. */
#define IN_BYTES (1 << 20)
#define MESSAGE_BYTES 128
#define API_KEY "bench"
#define TIMEOUT_US 30000000 /* Maximum time without progress. */
#define LATENCY ((fc_hist_layout){.sub = 6, .min_log2 = 0, .max_log2 = 36})

enum workload { FANOUT, PACED, ROOM, IDLE, STORM };
enum state { DISCONNECTED, CONNECTING, UPGRADING, AUTHENTICATING, SUBSCRIBING, LIVE };

typedef struct client {
    int fd;
    enum state state;
    uint32_t next;     /* Next expected sequence number. */
    uint64_t offset;   /* Server-side offset of the last message. */
    uint64_t retry_us; /* Earliest time to reconnect. */
    char *partial;     /* Incomplete frame. */
    uint32_t partial_len;
} client;

typedef struct channel {
    uint32_t next;
    char epoch[16];
} channel;

static struct {
    uint16_t port;
    in_addr_t source_address; /* Per-process source address, to avoid port exhaustion. */
    bool plain, protobuf, recovers;
    enum workload workload;
    unsigned clients, channels, first_channel, burst, missed, stalled;
    double rate, seconds;
    int epoll;
    client *all, publisher;
    channel channel[CHANNELS_MAX];
    unsigned connecting, live, next_client;
    uint64_t published, received, lost, duplicated, refused, disconnects, recovered, bytes;
    uint64_t requests, responses; /* Of the HTTP API. */
    uint64_t *latency;
    char *in, **tokens;
} l;

static uint64_t now_us(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (uint64_t)t.tv_sec * 1000000 + (uint64_t)t.tv_nsec / 1000;
}

_Noreturn static void die(const char *message)
{
    fprintf(stderr, "realtime_load: %s%s%s\n", message, errno ? ": " : "", errno ? strerror(errno) : "");
    exit(1);
}

/* --- Sending --- */

/* Encodes a client frame, which is binary for Protobuf and text otherwise. The masking key is 0, which leaves the
 * payload unchanged. */
static size_t frame(char *out, const char *text, size_t n)
{
    size_t head = n < 126 ? 6 : 8;
    out[0] = (char)(l.protobuf ? 0x82 : 0x81);
    out[1] = (char)(0x80 | (n < 126 ? n : 126));
    if (head == 8) {
        out[2] = (char)(n >> 8);
        out[3] = (char)n;
    }
    memset(out + head - 4, 0, 4);
    memcpy(out + head, text, n);
    return head + n;
}

static void send_all(int fd, const char *p, size_t n)
{
    while (n) {
        ssize_t sent = send(fd, p, n, MSG_NOSIGNAL);
        if (sent < 0 && errno == EAGAIN)
            continue; /* Spin until the server has read more. */
        if (sent < 0)
            return; /* The next read detects the closed connection. */
        p += sent;
        n -= (size_t)sent;
    }
}

static void send_text(client *c, const char *format, ...)
{
    char text[512], out[600];
    va_list args;
    va_start(args, format);
    int n = vsnprintf(text, sizeof text, format, args);
    va_end(args);
    send_all(c->fd, out, frame(out, text, (size_t)n));
}

/* Sends an HTTP API request without waiting for the response. */
static void post(const char *method, const char *body, size_t n)
{
    char head[200];
    int len = snprintf(head, sizeof head,
                       "POST /api/%s HTTP/1.1\r\nHost: 127.0.0.1\r\nX-API-Key: " API_KEY
                       "\r\nContent-Type: application/json\r\nContent-Length: %zu\r\n\r\n",
                       method, n);
    send_all(l.publisher.fd, head, (size_t)len);
    send_all(l.publisher.fd, body, n);
    l.requests++;
}

static void write_message(char message[MESSAGE_BYTES + 1], uint32_t number)
{
    int n = sprintf(message, "{\"n\":\"%010u\",\"t\":\"%020" PRIu64 "\",\"more\":\"", number, now_us());
    memset(message + n, '.', MESSAGE_BYTES - (size_t)n);
    memcpy(message + MESSAGE_BYTES - 2, "\"}", 3);
}

/* Broadcasts to `count` channels from `first`, which must all have had the same number of messages. */
static void broadcast(unsigned first, unsigned count)
{
    static char out[CHANNELS_MAX * 20 + 2 * MESSAGE_BYTES];
    char message[MESSAGE_BYTES + 1];
    write_message(message, l.channel[first].next);
    int n = sprintf(out, "{\"idempotency_key\":\"%" PRIu64 "\",\"data\":%s,\"channels\":", now_us(), message);
    for (unsigned at = first; at < first + count; l.channel[at++].next++)
        n += sprintf(out + n, "%c\"bench%u\"", at == first ? '[' : ',', l.first_channel + at);
    post("broadcast", out, (size_t)(n + sprintf(out + n, "]}")));
    l.published++;
}

static void publish(unsigned at, unsigned count)
{
    static char out[64 * (MESSAGE_BYTES + 100)];
    size_t len = 0;
    for (unsigned i = 0; i < count; i++) {
        char message[MESSAGE_BYTES + 1];
        write_message(message, l.channel[at].next++);
        if (l.plain)
            len += frame(out + len, message, MESSAGE_BYTES);
        else
            len += (size_t)sprintf(out + len, "%s{\"publish\":{\"channel\":\"bench%u\",\"data\":%s}}",
                                   len ? "," : "{\"commands\":[", l.first_channel + at, message);
        if (i % 32 == 31 || i + 1 == count) {
            if (l.plain)
                send_all(l.publisher.fd, out, len);
            else
                post("batch", out, len + (size_t)sprintf(out + len, "]}"));
            len = 0;
        }
    }
    l.published += count;
}

/* --- Connecting --- */

static void start_connect(client *c, unsigned number)
{
    struct sockaddr_in to = {
        .sin_family = AF_INET, .sin_port = htons(l.port), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    struct sockaddr_in from = {.sin_family = AF_INET,
                               .sin_addr.s_addr = htonl(l.source_address + number / CLIENTS_PER_ADDRESS)};
    int one = 1;
    c->fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    if (c->fd < 0)
        die("socket");
    setsockopt(c->fd, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
    setsockopt(c->fd, IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, &one, sizeof one);
    if (bind(c->fd, (struct sockaddr *)&from, sizeof from) < 0)
        die("bind");
    if (connect(c->fd, (struct sockaddr *)&to, sizeof to) < 0 && errno != EINPROGRESS)
        die("connect");
    struct epoll_event event = {.events = EPOLLOUT, .data.ptr = c};
    epoll_ctl(l.epoll, EPOLL_CTL_ADD, c->fd, &event);
    c->state = CONNECTING;
    l.connecting++;
}

static void end(client *c)
{
    if (c->state == LIVE)
        l.live--;
    else
        l.connecting--;
    close(c->fd);
    free(c->partial);
    c->partial = NULL;
    c->partial_len = 0;
    c->state = DISCONNECTED;
    c->retry_us = now_us() + 200000 + (uint64_t)rand() % 1000000; /* Jittered, as in real clients. */
}

static void mark_live(client *c)
{
    c->state = LIVE;
    l.connecting--;
    l.live++;
    if (c >= l.all + l.clients - l.stalled && c < l.all + l.clients)
        epoll_ctl(l.epoll, EPOLL_CTL_DEL, c->fd, NULL);
}

static void on_connected(client *c)
{
    char out[300];
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = c};
    const char *path = !l.plain ? "/connection/websocket" : c == &l.publisher ? "/publish" : "/";
    int n = snprintf(out, sizeof out,
                     "GET %s HTTP/1.1\r\nHost: 127.0.0.1\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
                     "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n%s\r\n",
                     path, l.protobuf ? "Sec-WebSocket-Protocol: centrifuge-protobuf\r\n" : "");
    epoll_ctl(l.epoll, EPOLL_CTL_MOD, c->fd, &event);
    if (c == &l.publisher && !l.plain) {
        mark_live(c);
        return;
    }
    send_all(c->fd, out, (size_t)n);
    c->state = UPGRADING;
}

static void on_upgraded(client *c)
{
    if (l.plain) {
        mark_live(c);
        return;
    }
    if (l.tokens && c->state == UPGRADING) {
        c->state = AUTHENTICATING;
        send_text(c, "{\"id\":1,\"connect\":{\"token\":\"%s\"}}", l.tokens[c - l.all]);
        return;
    }
    c->state = SUBSCRIBING;
    unsigned at = (unsigned)(c - l.all) % l.channels;
    if (l.protobuf) {
        /* Two commands, each after its length: {id: 1, connect: {}} and {id: 2, subscribe: {channel: name}}. */
        char name[20];
        int len = snprintf(name, sizeof name, "bench%u", l.first_channel + at);
        send_text(c, "\x04\x08\x01\x22%c%c\x08\x02\x2a%c\x0a%c%s", 0, len + 6, len + 2, len, name);
        return;
    }
    char recovery[100] = "";
    int n = l.workload == STORM ? snprintf(recovery, sizeof recovery, ",\"recoverable\":true") : 0;
    if (l.recovers)
        snprintf(recovery + n, sizeof recovery - (size_t)n, ",\"recover\":true,\"epoch\":\"%s\",\"offset\":%" PRIu64,
                 l.channel[at].epoch, c->offset);
    send_text(c, "%s{\"id\":2,\"subscribe\":{\"channel\":\"bench%u\"%s}}",
              l.tokens ? "" : "{\"id\":1,\"connect\":{}}\n", l.first_channel + at, recovery);
}

/* --- Receiving --- */

static const char *after(const char *p, size_t n, const char *mark)
{
    const char *at = memmem(p, n, mark, strlen(mark));
    return at ? at + strlen(mark) : NULL;
}

static void on_subscribed(client *c, const char *p, size_t n)
{
    const char *epoch = after(p, n, "\"epoch\":\""), *offset = after(p, n, "},\"offset\":");
    channel *ch = &l.channel[(unsigned)(c - l.all) % l.channels];
    if (!l.recovers) {
        offset = after(p, n, "\"offset\":");
        c->offset = offset ? strtoull(offset, NULL, 10) : 0;
        if (epoch)
            snprintf(ch->epoch, sizeof ch->epoch, "%.*s", (int)strcspn(epoch, "\""), epoch);
    } else if (after(p, n, "\"recovered\":true")) {
        l.recovered++;
    }
    mark_live(c);
}

/* Handles a frame of either encoding. Both contain the published JSON unchanged. */
static void on_message(client *c, const char *p, size_t n, uint64_t now)
{
    if (n <= 2) { /* A ping is an empty reply, and a pong is an empty command. Their bytes are the same. */
        char pong[16];
        send_all(c->fd, pong, frame(pong, p, n));
        return;
    }
    if (c->state == AUTHENTICATING) {
        on_upgraded(c);
        return;
    }
    bool is_subscribe_reply = c->state == SUBSCRIBING && after(p, n, l.protobuf ? "\x08\x02\x32" : "\"id\":2");
    const char *end = p + n, *at = p;
    while ((at = after(at, (size_t)(end - at), "{\"n\":\""))) {
        uint32_t number = (uint32_t)strtoul(at, NULL, 10);
        uint64_t sent = strtoull(at + 17, NULL, 10);
        if (number < c->next) {
            l.duplicated++;
            continue;
        }
        l.lost += number - c->next;
        c->next = number + 1;
        c->offset++;
        l.received++;
        fc_hist_record(LATENCY, l.latency, now - sent);
    }
    if (is_subscribe_reply && after(p, n, "\"error\":"))
        l.refused++;
    if (is_subscribe_reply)
        on_subscribed(c, p, n);
}

/* Handles the complete frames in `p` and returns the number of bytes consumed. */
static size_t on_frames(client *c, const char *p, size_t n, uint64_t now)
{
    size_t used = 0;
    while (n - used >= 2) {
        const unsigned char *f = (const unsigned char *)p + used;
        uint64_t size = f[1], head = 2;
        if (size >= 126)
            head = size == 126 ? 4 : 10;
        if (n - used < head)
            break;
        if (head > 2) {
            size = 0;
            for (unsigned i = 2; i < head; i++)
                size = size << 8 | f[i];
        }
        if (n - used < head + size)
            break;
        unsigned opcode = f[0] & 15;
        if (opcode == (l.protobuf ? 2 : 1)) {
            on_message(c, (const char *)f + head, size, now);
        } else if (opcode == 9) {
            char pong[] = "\x8a\x80\0\0\0"; /* The servers accept an empty pong. */
            send_all(c->fd, pong, 6);
        } else if (opcode == 8) {
            return n;
        }
        used += head + size;
    }
    return used;
}

static void count_responses(client *c)
{
    ssize_t got = recv(c->fd, l.in, IN_BYTES, 0);
    if (got == 0) /* The server closes a connection that has sent no request. */
        epoll_ctl(l.epoll, EPOLL_CTL_DEL, c->fd, NULL);
    if (got <= 0)
        return;
    const char *at = l.in;
    while ((at = after(at, (size_t)(l.in + got - at), "HTTP/1.1 200")))
        l.responses++;
}

static void on_readable(client *c, uint64_t now)
{
    if (c == &l.publisher && c->state == LIVE) {
        count_responses(c);
        return;
    }
    memcpy(l.in, c->partial, c->partial_len);
    size_t n = c->partial_len, used = 0;
    ssize_t got = recv(c->fd, l.in + n, IN_BYTES - n, 0);
    if (got <= 0) {
        if (got < 0 && errno == EAGAIN)
            return;
        if (c->state == LIVE)
            l.disconnects++;
        end(c);
        return;
    }
    n += (size_t)got;
    l.bytes += (uint64_t)got;
    if (c->state == UPGRADING) {
        const char *head_end = after(l.in, n, "\r\n\r\n");
        if (head_end) {
            if (!after(l.in, 13, " 101")) {
                l.refused++;
                end(c);
                return;
            }
            used = (size_t)(head_end - l.in);
            on_upgraded(c);
        }
    }
    if (c->state != UPGRADING)
        used += on_frames(c, l.in + used, n - used, now);
    free(c->partial);
    c->partial = NULL;
    c->partial_len = (uint32_t)(n - used);
    if (c->partial_len) {
        c->partial = malloc(c->partial_len);
        memcpy(c->partial, l.in + used, c->partial_len);
    }
}

static void poll_events(int timeout_ms)
{
    struct epoll_event events[512];
    int n = epoll_wait(l.epoll, events, 512, timeout_ms);
    uint64_t now = now_us();
    for (int i = 0; i < n; i++) {
        client *c = events[i].data.ptr;
        if (c->state == CONNECTING)
            on_connected(c);
        else if (c->state != DISCONNECTED)
            on_readable(c, now);
    }
}

/* Connects all clients, with at most `limit` concurrent handshakes. */
static void connect_all(unsigned limit)
{
    uint64_t progress = now_us();
    unsigned seen = l.live;
    while (l.live < l.clients + 1) {
        uint64_t now = now_us();
        for (unsigned i = 0; i < l.clients && l.connecting < limit; i++) {
            client *c = &l.all[l.next_client++ % l.clients];
            if (c->state == DISCONNECTED && now >= c->retry_us)
                start_connect(c, (unsigned)(c - l.all));
        }
        if (l.publisher.state == DISCONNECTED)
            start_connect(&l.publisher, 0);
        poll_events(10);
        if (l.live != seen) {
            seen = l.live;
            progress = now;
        }
        errno = 0;
        if (now > progress + TIMEOUT_US)
            die("timed out connecting the clients");
    }
}

/* Runs the event loop until `wanted` deliveries are received or known to be lost. Exits on a timeout. */
static void await_deliveries(uint64_t wanted)
{
    uint64_t seen = l.received, progress = now_us();
    while (l.received + l.lost < wanted) {
        poll_events(100);
        uint64_t now = now_us();
        if (l.received != seen) {
            seen = l.received;
            progress = now;
        }
        errno = 0;
        if (now > progress + TIMEOUT_US) {
            fprintf(stderr, "%" PRIu64 " of %" PRIu64 " deliveries, %" PRIu64 " disconnects\n", l.received, wanted,
                    l.disconnects);
            die("timed out waiting for messages");
        }
    }
}

/* Waits for a line on stdin, and answers pings meanwhile. Returns false if stdin is closed. */
static bool await_parent(void)
{
    while (poll(&(struct pollfd){.fd = STDIN_FILENO, .events = POLLIN}, 1, 0) == 0)
        poll_events(10);
    return fgets(l.in, 16, stdin);
}

/* --- Workloads --- */

static void fanout(uint64_t until)
{
    unsigned at = 0;
    while (now_us() < until) {
        uint64_t wanted = l.received + l.lost;
        for (unsigned i = at; i < l.clients - l.stalled; i += l.channels)
            wanted += l.burst;
        publish(at, l.burst);
        await_deliveries(wanted);
        at = (at + 1) % l.channels;
    }
}

static void paced(uint64_t until)
{
    uint64_t start = now_us(), sent = 0, now;
    while ((now = now_us()) < until) {
        uint64_t due = (uint64_t)((double)(now - start) * l.rate / 1e6);
        for (; sent < due; sent++) {
            if (l.workload == ROOM)
                broadcast((unsigned)(sent % (l.channels / l.burst)) * l.burst, l.burst);
            else
                publish((unsigned)(sent % l.channels), l.burst);
        }
        poll_events(1);
    }
    uint64_t wanted = 0;
    for (unsigned i = 0; i < l.clients - l.stalled; i++)
        wanted += l.channel[i % l.channels].next;
    await_deliveries(wanted);
}

/* Disconnects all clients, and publishes the messages that they will have to recover. */
static void miss_messages(void)
{
    uint64_t until = now_us() + (uint64_t)(l.seconds * 1e6);
    for (unsigned i = 0; i < l.clients; i++) {
        end(&l.all[i]);
        l.all[i].retry_us = 0;
    }
    for (unsigned at = 0; at < l.channels; at++) {
        uint64_t deadline = now_us() + TIMEOUT_US;
        publish(at, l.missed);
        while (l.responses < l.requests) {
            poll_events(100);
            errno = 0;
            if (now_us() > deadline)
                die("timed out waiting for the HTTP API");
        }
    }
    while (now_us() < until)
        poll_events(10);
}

static void storm(void)
{
    l.recovers = true;
    connect_all(UINT32_MAX);
    await_deliveries((uint64_t)l.clients * l.missed);
}

/* Reads one token for each client. -c must precede -t. */
static void read_tokens(const char *path)
{
    FILE *file = fopen(path, "r");
    l.tokens = calloc(l.clients, sizeof *l.tokens);
    for (unsigned i = 0; i < l.clients; i++)
        if (!file || fscanf(file, "%ms", &l.tokens[i]) != 1)
            die("-t must name a file with a token for each client");
    fclose(file);
}

static void options(int argc, char **argv)
{
    static const char *const workloads[] = {"fanout", "paced", "room", "idle", "storm"};
    if (argc < 4)
        die("usage: see the head of realtime_load.c");
    l.port = (uint16_t)atoi(argv[1]);
    l.source_address = INADDR_LOOPBACK + 256 * (1 + (in_addr_t)getpid() % 60000);
    l.plain = strcmp(argv[2], "plain") == 0;
    while (strcmp(argv[3], workloads[l.workload]) != 0)
        if (++l.workload > STORM)
            die("the workload must be fanout, paced, room, idle or storm");
    l.clients = 100, l.channels = 1, l.burst = 1, l.rate = 10, l.seconds = 3, l.missed = 50;
    for (int option; (option = getopt(argc - 3, argv + 3, "c:k:b:r:s:m:x:f:p:t:")) != -1;) {
        double value = atof(optarg);
        switch (option) {
        case 'c':
            l.clients = (unsigned)value;
            break;
        case 'k':
            l.channels = (unsigned)value;
            break;
        case 'b':
            l.burst = (unsigned)value;
            break;
        case 'r':
            l.rate = value;
            break;
        case 's':
            l.seconds = value;
            break;
        case 'm':
            l.missed = (unsigned)value;
            break;
        case 'x':
            l.stalled = (unsigned)value;
            break;
        case 'f':
            l.first_channel = (unsigned)value;
            break;
        case 'p':
            l.protobuf = value != 0;
            break;
        case 't':
            read_tokens(optarg);
            break;
        default:
            die("unknown option");
        }
    }
    if (!l.channels || l.channels > CHANNELS_MAX || l.channels > l.clients || l.stalled >= l.clients)
        die("-k must be between 1 and min(-c, 10000), and -x must be less than -c");
    if (l.protobuf && (l.plain || l.workload == STORM))
        die("-p cannot be combined with a plain server or with the storm workload");
}

static double cpu_seconds(void)
{
    struct rusage used;
    getrusage(RUSAGE_SELF, &used);
    return (double)(used.ru_utime.tv_sec + used.ru_stime.tv_sec) +
           (double)(used.ru_utime.tv_usec + used.ru_stime.tv_usec) / 1e6;
}

static double ms(double quantile) { return (double)fc_hist_quantile(LATENCY, l.latency, quantile) / 1e3; }

int main(int argc, char **argv)
{
    options(argc, argv);
    l.epoll = epoll_create1(0);
    l.all = calloc(l.clients, sizeof *l.all);
    l.in = malloc(IN_BYTES);
    l.latency = calloc(fc_hist_cells(LATENCY), sizeof *l.latency);
    uint64_t start = now_us();
    connect_all(CONNECTING_MAX);
    double connecting = (double)(now_us() - start) / 1e6;
    if (l.workload == STORM)
        miss_messages();
    /* The parent samples the server's counters now, and then writes a line to stdin. */
    printf("{\"connect_seconds\":%.3f}\n", connecting);
    fflush(stdout);
    if (!await_parent())
        die("stdin was closed before the run started");
    if (!l.plain) { /* The server may have closed the publisher's unused HTTP connection in the meantime. */
        end(&l.publisher);
        if (l.workload != STORM)
            connect_all(CONNECTING_MAX);
    }
    double cpu = cpu_seconds();
    start = now_us();
    uint64_t until = start + (uint64_t)(l.seconds * 1e6);
    if (l.workload == FANOUT)
        fanout(until);
    else if (l.workload == PACED || l.workload == ROOM)
        paced(until);
    else if (l.workload == STORM)
        storm();
    else
        while (now_us() < until)
            poll_events(100);
    double seconds = (double)(now_us() - start) / 1e6;
    double p50 = ms(0.5), p99 = ms(0.99), max = ms(1);
    printf("{\"seconds\":%.3f,\"published\":%" PRIu64 ",\"received\":%" PRIu64 ",\"lost\":%" PRIu64, seconds,
           l.published, l.received, l.lost);
    printf(",\"duplicated\":%" PRIu64 ",\"refused\":%" PRIu64 ",\"disconnects\":%" PRIu64 ",\"recovered\":%" PRIu64,
           l.duplicated, l.refused, l.disconnects, l.recovered);
    printf(",\"bytes\":%" PRIu64 ",\"generator_cpu\":%.3f,\"latency_ms\":{\"p50\":%.3f,\"p99\":%.3f,\"max\":%.3f}}\n",
           l.bytes, cpu_seconds() - cpu, p50, p99, max);
    fflush(stdout);
    return await_parent() ? 0 : 1; /* Stay connected until the parent has sampled the counters. */
}
