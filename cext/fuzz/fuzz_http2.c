/* Fuzzes the HTTP/2 server with the input that follows a valid preface. The first byte seeds the input splitting and
 * the application's actions. The server must not crash, end a request twice, or leak buffers or connections. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "fc/net/http_server.h"

#define BUDGET (5 * FC_NS_PER_MS)
#define PARKED_MAX 64

static fc_loop *loop;
static fc_http_server server;
static fc_http_req *parked[PARKED_MAX]; /* Requests that get their response later, outside a callback. */
static uint32_t rng_state;

static uint32_t random_below(uint32_t n)
{
    rng_state = rng_state * 1664525u + 1013904223u;
    return (rng_state >> 16) % n;
}

static void park(fc_http_req *req)
{
    for (unsigned i = 0; i < PARKED_MAX; i++)
        if (!parked[i] || parked[i] == req) {
            parked[i] = req;
            return;
        }
}

static bool unpark(const fc_http_req *req)
{
    for (unsigned i = 0; i < PARKED_MAX; i++)
        if (parked[i] == req) {
            parked[i] = NULL;
            return true;
        }
    return false;
}

static void respond(fc_http_req *req)
{
    static const struct {
        fc_http1_head head;
        const char *body;
    } responses[] = {
        {{.status = 200, .framing = FC_BODY_LENGTH, .has_length = true, .content_length = 2}, "ok"},
        {{.status = 204}, ""},
        {{.status = 200, .framing = FC_BODY_CHUNKED}, "2\r\nok\r\n0\r\n\r\n"},
        {{.status = 200, .framing = FC_BODY_CHUNKED}, "2\r\nok\r\n0\r\nx-sum: 1\r\n\r\n"},
        {{.status = 200, .has_length = true}, ""},
        {{.status = 200, .framing = FC_BODY_LENGTH, .has_length = true, .content_length = 100}, "half"},
    };
    unpark(req);
    if (random_below(16) == 0) {
        fc_http_abort(req);
        return;
    }
    uint32_t choice = random_below(FC_ARRAY_LEN(responses));
    if (!req->ended && fc_h2_is_stream(&req->conn->conn)) {
        if (random_below(6) == 0)
            fc_h2_send_head(&req->conn->conn, NULL, &(fc_http1_head){.status = 103}, (fc_slice){NULL, 0});
        fc_h2_send_head(&req->conn->conn, NULL, &responses[choice].head, (fc_slice){NULL, 0});
    }
    const char *text = responses[choice].body;
    size_t n = strlen(text), first = random_below(3) ? n : random_below((uint32_t)n + 1);
    fc_http_send_copy(req, text, first);
    if (random_below(4) == 0)
        fc_http_flush(req);
    fc_http_send_copy(req, text + first, n - first);
    fc_http_end(req, false);
}

static void on_request(fc_http_req *req)
{
    switch (random_below(5)) {
    case 0:
        park(req);
        break;
    case 1:
        fc_http_send_continue(req);
        break;
    case 2:
        fc_http_pause(req);
        park(req);
        break;
    case 3:
        respond(req); /* Respond before the body arrives. */
        break;
    default:
        break; /* Respond at the end of the body. */
    }
}

static void on_refuse(fc_http_req *req, int status, const char *reason)
{
    if (status < 400 || status > 599 || !reason)
        abort();
    fc_http_end(req, false);
}

static void on_body(fc_http_req *req, fc_buf *buf, const char *p, size_t n)
{
    if (n == 0 || p < buf->data || p + n > buf->data + buf->used)
        abort();
    if (random_below(8) == 0) {
        fc_http_pause(req);
        park(req);
    } else if (random_below(8) == 0) {
        respond(req);
    }
}

static void on_body_end(fc_http_req *req, const char *base, const fc_http1_head *trailers)
{
    if (trailers && !base)
        abort();
    for (unsigned i = 0; i < PARKED_MAX; i++)
        if (parked[i] == req)
            return;
    respond(req);
}

static void on_drain(fc_http_req *req) { (void)req; }

static void on_failed(fc_http_req *req, fc_http_failure why)
{
    unpark(req);
    if (random_below(2) && !req->ended)
        fc_http_end(req, false);
}

static const fc_http_ops ops = {on_request, on_refuse, on_body, on_body_end, on_drain, on_failed, NULL};

static void step(int fd)
{
    char scratch[65536];
    for (int i = 0; i < 20 && fc_loop_run(loop, 0, BUDGET) > 0; i++)
        while (recv(fd, scratch, sizeof scratch, 0) > 0)
            ;
    fc_http_req *req = parked[random_below(PARKED_MAX)];
    if (!req)
        return;
    if (random_below(2) && !req->body_done) {
        unpark(req);
        fc_http_resume(req);
    } else {
        respond(req);
    }
}

static int send_all(int fd, const void *p, size_t n) { return send(fd, p, n, MSG_NOSIGNAL) == (ssize_t)n ? 0 : -1; }

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size < 2)
        return 0;
    loop = fc_loop_new(8u << 20);
    fc_http_settings settings = fc_http_settings_default();
    settings.h2 = true;
    settings.body_bytes_max = 100000;
    settings.fields_max = 16;
    settings.parse.head_bytes_max = 4000;
    settings.out_high = 1000;
    settings.out_low = 100;
    settings.streams.streams_max = PARKED_MAX;
    settings.streams.stream_window = 65535;
    settings.streams.connection_window = 65535;
    fc_http_server_init(&server, loop, &ops, NULL, &settings);
    rng_state = data[0] | (uint32_t)size << 8;
    memset(parked, 0, sizeof parked);
    int pair[2];
    if (!loop || socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, pair) < 0)
        abort();
    fc_addr peer = {0};
    if (fc_http_server_adopt(&server, pair[0], &peer, NULL) < 0)
        abort();
    if (send_all(pair[1], FC_H2_PREFACE "\0\0\0\4\0\0\0\0\0", FC_H2_PREFACE_LEN + 9) < 0)
        abort();
    size_t at = 1;
    for (unsigned rounds = 0; at < size && rounds < 10000; rounds++) {
        size_t piece = random_below(4) ? 1 + random_below(64) : size - at;
        ssize_t n = send(pair[1], data + at, piece < size - at ? piece : size - at, MSG_NOSIGNAL);
        if (n > 0)
            at += (size_t)n;
        else if (errno != EAGAIN)
            break;
        step(pair[1]);
    }
    if (random_below(2))
        shutdown(pair[1], SHUT_WR);
    for (int i = 0; i < 4; i++)
        step(pair[1]);
    fc_http_server_stop(&server);
    while (fc_loop_run(loop, 0, BUDGET) > 0)
        ;
    if (server.stats.open || server.stats.streams || fc_bufpool_in_use(loop->bufs))
        abort();
    close(pair[1]);
    fc_loop_free(loop);
    return 0;
}
