/* Fuzzes the HTTP/1.1 server over a socket pair. The first byte seeds the input splitting and the application's
 * actions. The server must not crash, respond twice, leak buffers or connections, or report an event of a request that
 * it has not dispatched. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "fc/net/http_server.h"

#define BUDGET (5 * FC_NS_PER_MS)

static fc_loop *loop;
static fc_http_server server;
static fc_http_req *parked;
static uint32_t rng_state;

static uint32_t random_below(uint32_t n)
{
    rng_state = rng_state * 1664525u + 1013904223u;
    return (rng_state >> 16) % n;
}

static void respond(fc_http_req *req)
{
    if (parked == req)
        parked = NULL;
    if (random_below(16) == 0) {
        fc_http_abort(req);
        return;
    }
    bool keep = fc_http_can_keep_alive(req);
    fc_http_send_copy(req, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok", 40);
    if (random_below(4) == 0)
        fc_http_flush(req);
    fc_http_end(req, keep);
}

static bool *has_begun(fc_http_req *req) { return fc_http_app(req); }

static void on_request(fc_http_req *req)
{
    *has_begun(req) = true;
    switch (random_below(5)) {
    case 0:
        parked = req; /* Respond later, outside a callback. */
        break;
    case 1:
        fc_http_send_continue(req);
        break;
    case 2:
        fc_http_pause(req);
        parked = req;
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
        parked = req;
    } else if (random_below(8) == 0) {
        respond(req);
    }
}

static void on_body_end(fc_http_req *req, const char *base, const fc_http1_head *trailers)
{
    if (trailers && !base)
        abort();
    if (parked != req)
        respond(req);
}

static void on_drain(fc_http_req *req)
{
    if (!*has_begun(req))
        abort();
}

static void on_failed(fc_http_req *req, fc_http_failure why)
{
    if (!*has_begun(req))
        abort();
    if (parked == req)
        parked = NULL;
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
    if (parked && random_below(2)) {
        fc_http_req *req = parked;
        if (random_below(2) && !req->body_done) {
            parked = NULL;
            fc_http_resume(req);
        } else {
            respond(req);
        }
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size < 2)
        return 0;
    loop = fc_loop_new(8u << 20);
    fc_http_settings settings = fc_http_settings_default();
    settings.body_bytes_max = 100000;
    settings.fields_max = 16;
    settings.app_bytes = sizeof(bool);
    settings.parse.head_bytes_max = 4000;
    settings.parse.flags = FC_HTTP1_LENIENT_TARGET_BYTES | FC_HTTP1_ESCAPE_PUNCTUATION | FC_HTTP1_LENIENT_REQUEST;
    settings.out_high = 100;
    settings.out_low = 10;
    fc_http_server_init(&server, loop, &ops, NULL, &settings);
    rng_state = data[0] | (uint32_t)size << 8;
    parked = NULL;
    int pair[2];
    if (!loop || socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, pair) < 0)
        abort();
    fc_addr peer = {0};
    if (fc_http_server_adopt(&server, pair[0], &peer, NULL) < 0)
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
    if (random_below(2))
        fc_http_server_drain(&server);
    step(pair[1]);
    fc_http_server_stop(&server);
    while (fc_loop_run(loop, 0, BUDGET) > 0)
        ;
    if (server.stats.open || server.conns || parked || fc_bufpool_in_use(loop->bufs))
        abort();
    close(pair[1]);
    fc_loop_free(loop);
    return 0;
}
