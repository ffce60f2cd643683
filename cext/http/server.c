/* The HTTP server's listeners and shutdown. The code that serves each accepted connection is in http_conn.c. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/random.h>

#include "conn_internal.h"
#include "fc/net/accept.h"

/* Maximum connections accepted per event. The limit lets other workers on the same listener take part of a burst. */
#define ACCEPT_BATCH 16
/* Time after which an application server stops accepting, so that its other connections and its host loop can run. */
#define ACCEPT_BUDGET_NS 2000000
/* Time to pause accepting after running out of file descriptors or memory. New clients wait in the listen backlog. */
/* While the admin server has fewer connections than this, it may use spare file descriptors beyond those reserved for
 * it. The limit bounds its memory use and the time taken to search its connections for one to evict. */
#define BORROW_MAX 4096
/* What a connection can make nghttp2 and OpenSSL allocate. Ordinary ones need much less and are not charged for it, but
 * one address gets no more connections than would fit in a quarter of the memory total. */
#define SESSION_BYTES (48u << 10)
#define HANDSHAKE_BYTES (128u << 10)

static const char REJECTION[] = "HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\nRetry-After: 1\r\n"
                                "Content-Type: text/plain\r\nContent-Length: 21\r\n\r\ntoo many connections\n";

static const fc_http_listener_settings PLAINTEXT;

fc_http_settings fc_http_settings_default(void)
{
    return (fc_http_settings){
        .parse = {.flags = FC_HTTP1_LENIENT_TARGET_BYTES, .head_bytes_max = 32 * 1024, .target_bytes_max = 8 * 1024},
        .fields_max = 100,
        .chunk_ext_max = FC_CHUNK_EXT_MAX,
        .trailer_bytes_max = 8 * 1024,
        .connections_max = 65536,
        .header_timeout_ms = 10 * 1000,
        .idle_timeout_ms = 75 * 1000,
        .body_timeout_ms = 30 * 1000,
        .write_timeout_ms = 30 * 1000,
        .drain_idle_ms = 1000,
        .out_high = 256 * 1024,
        .out_low = 64 * 1024,
        .streams = fc_h2_settings_default(),
    };
}

void fc_http_server_init(fc_http_server *server, fc_loop *loop, const fc_http_ops *ops, void *app,
                         const fc_http_settings *settings)
{
    *server = (fc_http_server){.loop = loop, .ops = ops, .app = app, .settings = *settings};
    server->connections.total = settings->connections_max;
    (void)!getrandom(&server->account_key, sizeof server->account_key, 0);
    /* Keep the header size limit below the largest buffer size, so that the parser rejects oversized headers before the
     * buffer is full. */
    if (server->settings.parse.head_bytes_max > FC_BUF_LARGE - 1)
        server->settings.parse.head_bytes_max = FC_BUF_LARGE - 1;
    server->settings.streams.head_bytes_max = server->settings.parse.head_bytes_max;
    server->settings.streams.linger_ms = server->settings.write_timeout_ms;
    if (server->settings.trailer_bytes_max > FC_BUF_LARGE - 1)
        server->settings.trailer_bytes_max = FC_BUF_LARGE - 1;
}

/* Close one connection to free a descriptor, and return whether one was closed. Prefer the oldest idle connection, as
 * nginx does. Otherwise close the newest that is waiting for its client, so that established transfers survive a flood.
 * Only connections with c->borrowed == `borrowed` are considered. */
static bool evict_one(fc_http_server *server, bool borrowed)
{
    fc_http_conn *idle = NULL, *waiting = NULL;
    /* The list is ordered from the newest connection to the oldest. */
    for (fc_http_conn *c = server->conns; c; c = c->next) {
        if (c->conn.dead || c->borrowed != borrowed)
            continue;
        bool sending = c->conn.out.len > 0;
        if (c->state == FC_HTTP_HEAD || (!sending && (!c->req || c->req->ended)))
            idle = c;
        else if (!waiting && (sending || !c->req->body_done))
            waiting = c;
    }
    if (!idle && !waiting)
        return false;
    fc_http_conn_kill(idle ? idle : waiting, FC_HTTP_SHUTDOWN);
    server->loop->stats.rejected++;
    return true;
}

static uint32_t count_open(const fc_http_server *server, bool borrowed)
{
    uint32_t count = 0;
    for (const fc_http_conn *c = server->conns; c; c = c->next)
        count += !c->conn.dead && c->borrowed == borrowed;
    return count;
}

static bool return_borrowed(fc_fd_pool *pool)
{
    fc_http_server *server = FC_CONTAINER_OF(pool, fc_http_server, fd_pool);
    return count_open(server, true) + count_open(server, false) > fc_fd_share() && evict_one(server, true);
}

/* Return whether a new admin connection can be accepted, closing an existing one to make space if necessary. Sets
 * *borrowed if the connection uses a file descriptor meant for ordinary clients. */
static bool admit_admin(fc_http_server *server, bool *borrowed)
{
    *borrowed = server->stats.open < BORROW_MAX && fc_fd_is_free(server->loop, FC_FD_CLIENT);
    if (*borrowed || count_open(server, false) < fc_fd_share() || evict_one(server, false))
        return true;
    *borrowed = true;
    return evict_one(server, true);
}

void fc_http_server_over_share(fc_http_server *server, fc_addr client)
{
    server->stats.over_share++;
    fc_addr_text(&client, server->over_share_client);
}

/* Return whether a peer may stand for many clients. A local one is often a sidecar or a load balancer that passes TCP
 * through, which must not be trusted, because clients write its headers. */
static bool is_intermediary(fc_http_server *server, const fc_addr *peer)
{
    static const char *const local[] = {"127.0.0.1",      "10.0.0.0/8", "172.16.0.0/12",
                                        "192.168.0.0/16", "::1",        "fc00::/7"};
    fc_net net;
    for (size_t i = 0; i < FC_ARRAY_LEN(local); i++)
        if (fc_net_parse(local[i], strlen(local[i]), &net) && fc_net_has(&net, peer))
            return true;
    return server->trusts(server, peer);
}

bool fc_http_server_admit(fc_http_conn *c)
{
    fc_http_server *server = c->server;
    fc_account account = fc_account_of(&server->account_key, c->peer);
    uint64_t memory = server->connections.held[account] * (c->listener->securer ? HANDSHAKE_BYTES : SESSION_BYTES);
    bool over = !fc_budget_available(&server->connections, account) ||
                memory >= fc_bufpool_budget(server->loop->bufs)->total / 4;
    if (over && server->trusts && !is_intermediary(server, &c->peer)) {
        fc_transport *none;
        fc_http_server_over_share(server, c->peer);
        fc_http_conn_idle(c, false);
        fc_reject(server->loop, fc_conn_release(&c->conn, &none), c->listener->securer ? NULL : REJECTION);
        return false;
    }
    fc_budget_charge(&server->connections, c->peer_account = account, 1);
    return true;
}

static void on_accept(fc_loop *loop, fc_io *io, uint32_t events)
{
    fc_listener *l = FC_CONTAINER_OF(io, fc_listener, io);
    fc_http_server *server = l->owner;
    const fc_http_listener_settings *settings = l->settings;
    const char *rejection = settings->securer ? NULL : REJECTION;
    uint32_t clients_max = server->proxies ? fc_fd_clients_max(true) : UINT32_MAX;
    server->connections.total =
        clients_max < server->settings.connections_max ? clients_max : server->settings.connections_max;
    uint64_t started_ns = loop->now_ns;
    /* An admin listener accepts only one connection per event. New connections evict idle ones, so a burst could
     * otherwise evict a health check before its request is read. */
    for (int i = 0; i < (server->admin ? 1 : ACCEPT_BATCH); i++) {
        if (!server->admin && server->stats.open >= server->settings.connections_max) {
            fc_listener_watch(l, false); /* Accepting resumes when a connection closes. */
            return;
        }
        bool borrowed = false;
        bool full = server->admin ? !admit_admin(server, &borrowed) : server->stats.open >= clients_max;
        fc_addr peer;
        int fd = fc_accept(loop, io->fd, server->admin ? FC_FD_ADMIN : FC_FD_CLIENT, rejection, &peer);
        if (fd == -ECONNABORTED)
            continue;
        if (fd == -EAGAIN)
            return;
        if (fd < 0) {
            server->accept_errno = -fd;
            server->stats.accept_errors++;
            fc_listener_back_off(l);
            return;
        }
        server->accept_errno = 0;
        server->stats.accepted++;
        if (full || fc_http_conn_start(server, fd, &peer, settings) < 0) {
            fc_reject(loop, fd, rejection);
            continue;
        }
        fc_http_conn *c = server->conns; /* The new connection is at the head of the list. */
        c->borrowed = borrowed;
        if (server->proxies || server->admin || c->conn.dead)
            continue;
        /* An application may block the process. Serve this connection's request before accepting the next one, so that
         * idle workers can take the rest of the backlog. */
        fc_conn_event(&c->conn, EPOLLIN);
        fc_loop_touch(loop);
        if (server->draining || loop->now_ns - started_ns >= ACCEPT_BUDGET_NS)
            return;
    }
}

int fc_http_server_adopt(fc_http_server *server, int fd, const fc_addr *peer, const fc_http_listener_settings *settings)
{
    server->stats.accepted++;
    return fc_http_conn_start(server, fd, peer, settings ? settings : &PLAINTEXT);
}

int fc_http_server_listen(fc_http_server *server, int fd, const fc_http_listener_settings *settings)
{
    fc_io io = {.fn = on_accept, .fd = fd};
    int rc = fc_listener_add(&server->listeners, server->loop, io, server, settings ? settings : &PLAINTEXT);
    if (rc < 0)
        return rc;
    if (server->admin && !server->fd_pool.link) {
        server->fd_pool.close_one = return_borrowed;
        fc_fd_pool_add(server->loop, &server->fd_pool);
    }
    return 0;
}

static void stop_listening(fc_http_server *server)
{
    fc_fd_pool_remove(&server->fd_pool);
    fc_listeners_close(&server->listeners);
}

static bool is_empty(const fc_http_server *server) { return server->stats.open == 0 && server->stats.streams == 0; }

void fc_http_server_conn_closed(fc_http_server *server, bool stream)
{
    if (!stream && server->stats.open + 1 == server->settings.connections_max)
        for (fc_listener *l = server->listeners; l; l = l->next)
            if (!fc_timer_armed(&l->retry))
                fc_listener_watch(l, true);
    if (server->draining && is_empty(server) && server->drained)
        server->drained(server);
}

void fc_http_server_drain(fc_http_server *server)
{
    if (server->draining)
        return;
    server->draining = true;
    stop_listening(server);
    for (fc_http_conn *c = server->conns, *next; c; c = next) {
        next = c->next;
        fc_http_conn_drain(c);
    }
    if (is_empty(server) && server->drained)
        server->drained(server);
}

void fc_http_server_stop(fc_http_server *server)
{
    server->draining = true;
    stop_listening(server);
    for (fc_http_conn *c = server->conns, *next; c; c = next) {
        next = c->next;
        fc_http_conn_kill(c, FC_HTTP_SHUTDOWN);
    }
}
