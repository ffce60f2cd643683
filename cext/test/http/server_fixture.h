/* An HTTP server with a small test application, and scripted clients that connect to it over socket pairs. */
#pragma once

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "fc/net/http_server.h"
#include "test/support/check.h"
#include "test/support/stall_free_clock.h"

#define BUDGET (5 * FC_NS_PER_MS)
#define BIG 10000

static fc_loop *loop;
static fc_http_server server;
static fc_http_req *parked; /* A request whose response the test sends later. */
static unsigned requests, refusals, failures, drained, drains;
static int last_status, last_failure;
static uint64_t body_sum, body_bytes, trailer_fields;
static char big[BIG];
static bool pause_bodies;

static void reset_counters(void)
{
    parked = NULL;
    requests = refusals = failures = drained = drains = 0;
    last_status = last_failure = 0;
    body_sum = body_bytes = trailer_fields = 0;
    pause_bodies = false;
}

static void respond(fc_http_req *req, int status, const char *body, size_t n, bool keep)
{
    char head[200];
    int len = snprintf(head, sizeof head, "HTTP/1.1 %d X\r\nContent-Length: %zu\r\nConnection: %s\r\n\r\n", status, n,
                       keep ? "keep-alive" : "close");
    fc_http_send_copy(req, head, (size_t)len);
    fc_http_send_copy(req, body, n);
    fc_http_end(req, keep);
    if (parked == req)
        parked = NULL; /* The request has been freed. */
}

static bool path_is(fc_http_req *req, const char *path)
{
    fc_slice p = fc_http_slice(req, req->head.path);
    return p.n == strlen(path) && memcmp(p.p, path, p.n) == 0;
}

/* Mark the application's state, which must start as zeros. */
static void begin(fc_http_req *req)
{
    fc_http_req **state = fc_http_app(req);
    CHECK(*state == NULL);
    *state = req;
}

static bool has_begun(fc_http_req *req) { return *(fc_http_req **)fc_http_app(req) == req; }

static void on_request(fc_http_req *req)
{
    begin(req);
    requests++;
    if (path_is(req, "/hello"))
        respond(req, 200, "hello", 5, fc_http_can_keep_alive(req));
    else if (path_is(req, "/big"))
        respond(req, 200, big, BIG, fc_http_can_keep_alive(req));
    else if (path_is(req, "/wait") || path_is(req, "/flood"))
        parked = req;
    else if (path_is(req, "/unread"))
        respond(req, 200, "not read", 8, fc_http_can_keep_alive(req));
    else if (path_is(req, "/continue"))
        fc_http_send_continue(req);
    else if (path_is(req, "/tunnel")) {
        fc_http_send_copy(req, "HTTP/1.1 101 X\r\n\r\n", 18);
        fc_http_tunnel(req);
        fc_http_flush(req);
    }
}

static void on_refuse(fc_http_req *req, int status, const char *reason)
{
    begin(req);
    refusals++;
    last_status = status;
    respond(req, status, reason, strlen(reason), false);
}

static void on_body(fc_http_req *req, fc_buf *buf, const char *p, size_t n)
{
    for (size_t i = 0; i < n; i++)
        body_sum = body_sum * 31 + (unsigned char)p[i];
    body_bytes += n;
    if (path_is(req, "/tunnel")) {
        fc_http_send_copy(req, p, n);
        fc_http_flush(req);
    } else if (pause_bodies) {
        fc_http_pause(req);
        parked = req;
    }
}

static void on_body_end(fc_http_req *req, const char *base, const fc_http1_head *trailers)
{
    if (trailers)
        trailer_fields += trailers->fields_len;
    if (path_is(req, "/wait") || path_is(req, "/flood"))
        return;
    if (path_is(req, "/tunnel")) {
        fc_http_end(req, false);
        return;
    }
    char text[64];
    int n = snprintf(text, sizeof text, "%llu", (unsigned long long)req->body_in);
    respond(req, 200, text, (size_t)n, fc_http_can_keep_alive(req));
}

static void on_drain(fc_http_req *req)
{
    CHECK(has_begun(req));
    drains++;
    while (!fc_http_full(req)) {
        fc_http_send(req, NULL, big, BIG);
        fc_http_flush(req);
        if (drains > 20)
            break;
    }
}

static void on_failed(fc_http_req *req, fc_http_failure why)
{
    CHECK(has_begun(req));
    failures++;
    last_failure = (int)why;
    if (parked == req)
        parked = NULL;
    if (why == FC_HTTP_BODY_MALFORMED)
        respond(req, 400, "", 0, false);
    if (why == FC_HTTP_BODY_TOO_LARGE)
        respond(req, 413, "", 0, false);
    if (why == FC_HTTP_BODY_TIMEOUT)
        respond(req, 408, "", 0, false);
}

static void on_drained(fc_http_server *s) { drained++; }

static const fc_http_ops ops = {on_request, on_refuse, on_body, on_body_end, on_drain, on_failed, NULL};

/* --- clients ----------------------------------------------------------------------------------------------------- */

typedef struct client {
    int fd;
    char *got;
    size_t n;
    bool eof, reset;
} client;

#define GOT_MAX (8u << 20)

/* Connect to the server, and return the client's socket. */
static int dial_socket(void)
{
    int pair[2];
    CHECK(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, pair) == 0);
    fc_addr peer = {0};
    CHECK(fc_http_server_adopt(&server, pair[0], &peer, NULL) == 0);
    return pair[1];
}

static client dial(void) { return (client){.fd = dial_socket(), .got = calloc(1, GOT_MAX)}; }

static void hang_up(client *c)
{
    close(c->fd);
    free(c->got);
}

static void collect(client *c)
{
    while (c->n < GOT_MAX - 1) {
        ssize_t n = recv(c->fd, c->got + c->n, GOT_MAX - 1 - c->n, 0);
        if (n > 0) {
            c->n += (size_t)n;
            continue;
        }
        c->eof |= n == 0;
        c->reset |= n < 0 && errno == ECONNRESET;
        return;
    }
}

static void run(void)
{
    while (fc_loop_run(loop, 0, BUDGET) > 0)
        ;
}

/* Run the loop and read until the client receives nothing more. */
static void settle(client *c)
{
    size_t before;
    do {
        before = c->n;
        run();
        collect(c);
    } while (c->n != before);
    run();
}

static void send_all(client *c, const char *p, size_t n)
{
    while (n) {
        ssize_t sent = send(c->fd, p, n, MSG_NOSIGNAL);
        if (sent > 0) {
            p += sent;
            n -= (size_t)sent;
        } else if (errno != EAGAIN) {
            return;
        } else {
            settle(c);
        }
    }
}

static void send_text(client *c, const char *text) { send_all(c, text, strlen(text)); }

static void send_and_settle(client *c, const char *text)
{
    send_text(c, text);
    settle(c);
}

static inline void wait_eof(client *c)
{
    for (int i = 0; i < 1000 && !c->eof && !c->reset; i++) {
        fc_loop_run(loop, 10, BUDGET);
        collect(c);
    }
    CHECK(c->eof || c->reset);
}

static unsigned count(const client *c, const char *needle)
{
    unsigned n = 0;
    size_t len = strlen(needle);
    for (const char *p = c->got; (p = memmem(p, (size_t)(c->got + c->n - p), needle, len)); p += len)
        n++;
    return n;
}

static fc_http_settings small_settings(void)
{
    fc_http_settings s = fc_http_settings_default();
    s.app_bytes = 64;
    s.body_bytes_max = 1000000;
    s.fields_max = 20;
    s.parse.head_bytes_max = 8000;
    return s;
}

static void start(const fc_http_settings *s)
{
    reset_counters();
    fc_http_server_init(&server, loop, &ops, NULL, s);
    server.drained = on_drained;
}

static void stop(void)
{
    fc_http_server_stop(&server);
    run();
    CHECK(server.stats.open == 0 && server.stats.idle == 0);
    CHECK(server.conns == NULL);
    CHECK(fc_bufpool_in_use(loop->bufs) == 0);
}
