/* An open-loop HTTP/2 load generator: paced_http2 PORT SOURCE_ADDRESS CONNECTIONS RATE SECONDS [TOKEN_FILE]
 *
 * Request k is due at start + k / RATE, and its latency counts from then, even if all streams are busy. h2load's rate
 * option omits that wait, and h2load cannot vary a header. Each request carries a random line of TOKEN_FILE as its
 * bearer token. For the requests that were due in each second, and then for all of them, the program prints a line with
 * the number of 200 responses, the number of other outcomes, and p50 and p99 in microseconds. A lost connection is
 * fatal. */
#include <arpa/inet.h>
#include <err.h>
#include <netinet/tcp.h>
#include <nghttp2/nghttp2.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "fc/base/hist.h"

#define LATENCY ((fc_hist_layout){.sub = 6, .min_log2 = 6, .max_log2 = 30}) /* In microseconds. */
#define HEADER(name, value, size) {(uint8_t *)name, (uint8_t *)value, sizeof name - 1, size, NGHTTP2_NV_FLAG_NONE}
#define LITERAL(name, value) HEADER(name, value, sizeof value - 1)

enum { CONNECTIONS_MAX = 64, STREAMS = 64, TICK_NS = 250000, GRACE_SECONDS = 5, TOKENS_MAX = 1 << 20 };

typedef struct connection {
    nghttp2_session *session;
    int fd, streams;
    size_t output_len;
    uint8_t output[1 << 18];
} connection;

static connection connections[CONNECTIONS_MAX];
static char *credentials[TOKENS_MAX];
static uint64_t rate, start_ns, now_ns, finished, credentials_len;
static uint64_t *histograms; /* One for each second, and one for the whole run. */
static uint64_t *whole_run;

static uint64_t clock_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * 1000000000 + (uint64_t)now.tv_nsec;
}

/* A stream's user data is twice the number of its request, plus one once the status 200 has arrived. */
static int on_header(nghttp2_session *session, const nghttp2_frame *frame, const uint8_t *name, size_t name_len,
                     const uint8_t *value, size_t value_len, uint8_t flags, void *data)
{
    if (name[0] == ':' && value_len == 3 && !memcmp(value, "200", 3)) {
        uintptr_t request = (uintptr_t)nghttp2_session_get_stream_user_data(session, frame->hd.stream_id);
        nghttp2_session_set_stream_user_data(session, frame->hd.stream_id, (void *)(request | 1));
    }
    return 0;
}

static int on_close(nghttp2_session *session, int32_t stream, uint32_t error, void *data)
{
    uintptr_t request = (uintptr_t)nghttp2_session_get_stream_user_data(session, stream);
    ((connection *)data)->streams--;
    finished++;
    if (request & 1 && !error) {
        uint64_t number = request / 2, latency_us = (now_ns - start_ns - number * 1000000000 / rate) / 1000;
        fc_hist_record(LATENCY, histograms + number / rate * fc_hist_cells(LATENCY), latency_us);
        fc_hist_record(LATENCY, whole_run, latency_us);
    }
    return 0;
}

static void open_connection(connection *c, int port, const char *source)
{
    struct sockaddr_in from = {AF_INET, 0, {inet_addr(source)}}, to = {AF_INET, htons(port), {htonl(INADDR_LOOPBACK)}};
    c->fd = socket(AF_INET, SOCK_STREAM, 0);
    setsockopt(c->fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    if (bind(c->fd, (struct sockaddr *)&from, sizeof from) || connect(c->fd, (struct sockaddr *)&to, sizeof to))
        err(2, "cannot connect to port %d", port);
    nghttp2_session_callbacks *callbacks;
    nghttp2_session_callbacks_new(&callbacks);
    nghttp2_session_callbacks_set_on_header_callback(callbacks, on_header);
    nghttp2_session_callbacks_set_on_stream_close_callback(callbacks, on_close);
    nghttp2_session_client_new(&c->session, callbacks, c);
    nghttp2_session_callbacks_del(callbacks);
    nghttp2_submit_settings(c->session, 0, &(nghttp2_settings_entry){NGHTTP2_SETTINGS_ENABLE_PUSH, 0}, 1);
    nghttp2_session_set_local_window_size(c->session, 0, 0, 1 << 30);
}

static void submit(connection *c, uint64_t number)
{
    const char *credential = credentials_len ? credentials[(uint64_t)random() % credentials_len] : "";
    nghttp2_nv headers[] = {LITERAL(":method", "GET"), LITERAL(":scheme", "http"), LITERAL(":authority", "localhost"),
                            LITERAL(":path", "/"), HEADER("authorization", credential, strlen(credential))};
    if (nghttp2_submit_request(c->session, NULL, headers, credentials_len ? 5 : 4, NULL, (void *)(2 * number)) < 0)
        errx(2, "the server accepts no more streams on a connection");
    c->streams++;
}

static void flush(connection *c)
{
    const uint8_t *frame;
    ssize_t n;
    while (c->output_len < sizeof c->output / 2 && (n = nghttp2_session_mem_send(c->session, &frame)) > 0) {
        memcpy(c->output + c->output_len, frame, (size_t)n);
        c->output_len += (size_t)n;
    }
    if (c->output_len && (n = send(c->fd, c->output, c->output_len, MSG_DONTWAIT | MSG_NOSIGNAL)) > 0)
        memmove(c->output, c->output + n, c->output_len -= (size_t)n);
}

static void receive(connection *c)
{
    uint8_t input[1 << 16];
    ssize_t n = recv(c->fd, input, sizeof input, 0);
    now_ns = clock_ns();
    if (n <= 0 || nghttp2_session_mem_recv(c->session, input, (size_t)n) < 0)
        errx(2, "a connection has failed");
}

static void read_tokens(const char *path)
{
    char token[4096];
    FILE *file = fopen(path, "r");
    if (!file)
        err(2, "%s", path);
    while (credentials_len < TOKENS_MAX && fscanf(file, "%4095s", token) == 1)
        if (asprintf(&credentials[credentials_len++], "Bearer %s", token) < 0)
            err(2, "asprintf");
    fclose(file);
}

static uint64_t percentile(const uint64_t *cells, uint64_t percent)
{
    uint64_t seen = 0;
    uint32_t bucket = 0;
    while ((seen += cells[FC_HIST_FIRST + bucket]) * 100 < cells[FC_HIST_COUNT] * percent)
        bucket++;
    return fc_hist_floor(LATENCY, bucket);
}

static void print_line(const uint64_t *cells, uint64_t due)
{
    uint64_t succeeded = cells[FC_HIST_COUNT];
    printf("%lu %lu %lu %lu\n", succeeded, due - succeeded, percentile(cells, 50), percentile(cells, 99));
}

int main(int argc, char **argv)
{
    if (argc < 6 || atoi(argv[3]) < 1 || atoi(argv[3]) > CONNECTIONS_MAX || atoi(argv[4]) < 1)
        errx(2, "usage: paced_http2 PORT SOURCE_ADDRESS CONNECTIONS RATE SECONDS [TOKEN_FILE]");
    uint64_t count = (uint64_t)atoi(argv[3]), seconds = (uint64_t)atoi(argv[5]), sent = 0, turn = 0;
    rate = (uint64_t)atoi(argv[4]);
    if (argc > 6)
        read_tokens(argv[6]);
    histograms = calloc((seconds + 1) * fc_hist_cells(LATENCY), sizeof *histograms);
    whole_run = histograms + seconds * fc_hist_cells(LATENCY);
    struct pollfd sockets[CONNECTIONS_MAX];
    for (uint64_t i = 0; i < count; i++) {
        open_connection(&connections[i], atoi(argv[1]), argv[2]);
        sockets[i] = (struct pollfd){connections[i].fd, POLLIN, 0};
    }
    uint64_t next_tick = start_ns = clock_ns(), end = start_ns + (seconds + GRACE_SECONDS) * 1000000000;
    while (finished < rate * seconds && (now_ns = clock_ns()) < end) {
        if (now_ns >= next_tick) {
            /* The requests of one tick share a connection, as they do behind a load balancer. */
            uint64_t due = (now_ns - start_ns) / 1000 * rate / 1000000;
            for (uint64_t tried = 0; tried < count && sent < due && sent < rate * seconds; tried++) {
                connection *c = &connections[turn++ % count];
                while (c->streams < STREAMS && sent < due && sent < rate * seconds)
                    submit(c, sent++);
            }
            for (uint64_t i = 0; i < count; i++)
                flush(&connections[i]);
            next_tick = now_ns + TICK_NS;
        }
        if (ppoll(sockets, count, &(struct timespec){0, (long)(next_tick - now_ns)}, NULL) > 0)
            for (uint64_t i = 0; i < count; i++)
                if (sockets[i].revents)
                    receive(&connections[i]);
    }
    for (uint64_t second = 0; second < seconds; second++)
        print_line(histograms + second * fc_hist_cells(LATENCY), rate);
    print_line(whole_run, rate * seconds);
    return 0;
}
