/* gRPC load generator for etcd. It prints one line of JSON for cluster.py.
 *
 * usage: etcd_load PORT Put|Range CONNECTIONS STREAMS KEYS VALUE_BYTES SECONDS
 *
 * Each connection keeps STREAMS requests in flight, for keys that are chosen uniformly. With 0 seconds, it instead
 * requests every key once. Any gRPC status other than OK ends the program with an error. */
#include <inttypes.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <nghttp2/nghttp2.h>
#include <poll.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "fc/base/hist.h"

#define LAYOUT ((fc_hist_layout){.sub = 6, .min_log2 = 0, .max_log2 = 26})
#define HEADER(name, value) {(uint8_t *)(name), (uint8_t *)(value), strlen(name), strlen(value), NGHTTP2_NV_FLAG_NONE}

enum { GRPC_PREFIX = 5, KEY_BYTES = 16, VALUE_MAX = 127, TIMEOUT_MS = 30000 };

typedef struct request {
    uint64_t began_us;
    size_t length, sent;
    bool ok;
    uint8_t body[GRPC_PREFIX + 2 + KEY_BYTES + 2 + VALUE_MAX];
} request;

static char path[64];
static bool writes, filling;
static long keys, value_bytes, started, completed;
static uint64_t *latencies;

static void require(bool condition, const char *error)
{
    if (condition)
        return;
    fprintf(stderr, "etcd_load: %s\n", error);
    exit(2);
}

static uint64_t now_us(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * 1000000 + (uint64_t)now.tv_nsec / 1000;
}

static ssize_t read_body(nghttp2_session *session, int32_t stream, uint8_t *out, size_t capacity, uint32_t *flags,
                         nghttp2_data_source *source, void *context)
{
    request *r = source->ptr;
    size_t length = r->length - r->sent < capacity ? r->length - r->sent : capacity;
    memcpy(out, r->body + r->sent, length);
    r->sent += length;
    if (r->sent == r->length)
        *flags |= NGHTTP2_DATA_FLAG_EOF;
    return (ssize_t)length;
}

/* Sends a PutRequest or a RangeRequest. In both, the key is field 1. The value of a PutRequest is field 2. */
static void submit(nghttp2_session *session, request *r)
{
    if (filling && started == keys)
        return;
    *r = (request){.began_us = now_us()};
    uint8_t *at = r->body + GRPC_PREFIX;
    *at++ = 1 << 3 | 2;
    *at++ = KEY_BYTES;
    at += sprintf((char *)at, "key:%012ld", filling ? started : random() % keys);
    if (writes) {
        *at++ = 2 << 3 | 2;
        *at++ = (uint8_t)value_bytes;
        at = (uint8_t *)memset(at, 'x', (size_t)value_bytes) + value_bytes;
    }
    r->length = (size_t)(at - r->body);
    r->body[GRPC_PREFIX - 1] = (uint8_t)(r->length - GRPC_PREFIX);
    nghttp2_nv headers[] = {
        HEADER(":method", "POST"),         HEADER(":scheme", "http"), HEADER(":path", path),
        HEADER(":authority", "127.0.0.1"), HEADER("te", "trailers"),  HEADER("content-type", "application/grpc"),
    };
    nghttp2_data_provider body = {.source.ptr = r, .read_callback = read_body};
    int32_t stream = nghttp2_submit_request(session, NULL, headers, sizeof headers / sizeof *headers, &body, r);
    require(stream > 0, "cannot submit a request");
    started++;
}

static int on_header(nghttp2_session *session, const nghttp2_frame *frame, const uint8_t *name, size_t name_length,
                     const uint8_t *value, size_t value_length, uint8_t flags, void *context)
{
    request *r = nghttp2_session_get_stream_user_data(session, frame->hd.stream_id);
    if (r && !strcmp((const char *)name, "grpc-status"))
        r->ok = !strcmp((const char *)value, "0");
    return 0;
}

static int on_close(nghttp2_session *session, int32_t stream, uint32_t error, void *context)
{
    request *r = nghttp2_session_get_stream_user_data(session, stream);
    require(!error && r->ok, "a request failed");
    fc_hist_record(LAYOUT, latencies, now_us() - r->began_us);
    completed++;
    submit(session, r);
    return 0;
}

/* Sends all pending frames with as few system calls as possible, as a gRPC client does. */
static void flush(nghttp2_session *session, FILE *out)
{
    const uint8_t *data;
    ssize_t length;
    while ((length = nghttp2_session_mem_send(session, &data)) > 0)
        fwrite(data, 1, (size_t)length, out);
    require(length == 0 && fflush(out) == 0, "cannot send");
}

static int connect_to(int port)
{
    struct sockaddr_in address = {AF_INET, htons((uint16_t)port), {htonl(INADDR_LOOPBACK)}};
    int fd = socket(AF_INET, SOCK_STREAM, 0), on = 1;
    require(connect(fd, (struct sockaddr *)&address, sizeof address) == 0, "cannot connect");
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    return fd;
}

int main(int argc, char **argv)
{
    require(argc == 8, "usage: etcd_load PORT Put|Range CONNECTIONS STREAMS KEYS VALUE_BYTES SECONDS");
    int connections = atoi(argv[3]), streams = atoi(argv[4]), seconds = atoi(argv[7]);
    keys = atol(argv[5]), value_bytes = atol(argv[6]), writes = !strcmp(argv[2], "Put"), filling = seconds == 0;
    require(connections > 0 && streams > 0 && keys > 0, "CONNECTIONS, STREAMS and KEYS must be positive");
    require(value_bytes >= 0 && value_bytes <= VALUE_MAX, "VALUE_BYTES must be from 0 to 127");
    snprintf(path, sizeof path, "/etcdserverpb.KV/%s", argv[2]);
    latencies = calloc(fc_hist_cells(LAYOUT), sizeof *latencies);
    request *requests = calloc((size_t)connections * (size_t)streams, sizeof *requests);
    nghttp2_session_callbacks *callbacks;
    require(latencies && requests && !nghttp2_session_callbacks_new(&callbacks), "out of memory");
    nghttp2_session_callbacks_set_on_header_callback(callbacks, on_header);
    nghttp2_session_callbacks_set_on_stream_close_callback(callbacks, on_close);

    nghttp2_session *sessions[connections];
    struct pollfd sockets[connections];
    FILE *outputs[connections];
    uint64_t began = now_us();
    for (int i = 0; i < connections; i++) {
        sockets[i] = (struct pollfd){.fd = connect_to(atoi(argv[1])), .events = POLLIN};
        outputs[i] = fdopen(sockets[i].fd, "w");
        require(outputs[i] && !nghttp2_session_client_new(&sessions[i], callbacks, NULL), "out of memory");
        setvbuf(outputs[i], malloc(1 << 16), _IOFBF, 1 << 16);
        nghttp2_submit_settings(sessions[i], NGHTTP2_FLAG_NONE, NULL, 0);
        nghttp2_session_set_local_window_size(sessions[i], NGHTTP2_FLAG_NONE, 0, 1 << 30);
        for (int j = 0; j < streams; j++)
            submit(sessions[i], &requests[i * streams + j]);
        flush(sessions[i], outputs[i]);
    }
    while (filling ? completed < keys : now_us() - began < (uint64_t)seconds * 1000000) {
        require(poll(sockets, (nfds_t)connections, TIMEOUT_MS) > 0, "timed out waiting for a response");
        for (int i = 0; i < connections; i++) {
            if (!sockets[i].revents)
                continue;
            uint8_t input[1 << 16];
            ssize_t length = read(sockets[i].fd, input, sizeof input);
            require(length > 0, "the server closed a connection");
            require(nghttp2_session_mem_recv(sessions[i], input, (size_t)length) == length, "HTTP/2 protocol error");
            flush(sessions[i], outputs[i]);
        }
    }
    printf("{\"requests\": %ld, \"seconds\": %f, \"p50_us\": %" PRIu64 ", \"p99_us\": %" PRIu64 ", \"cpu\": %f}\n",
           completed, (double)(now_us() - began) / 1e6, fc_hist_quantile(LAYOUT, latencies, 0.5),
           fc_hist_quantile(LAYOUT, latencies, 0.99), (double)clock() / CLOCKS_PER_SEC);
    return 0;
}
