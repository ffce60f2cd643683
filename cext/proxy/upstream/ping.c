/* Distinguishes a dead endpoint from one that closes the connection to reject a request, like nginx's `return 444`. Any
 * client can provoke the latter, so a close counts as a failure only if the endpoint also fails to respond to
 * `OPTIONS *` (RFC 9110, 9.3.7) on a new connection. A ping also shortens an ejection that a slow request
 * may have caused. A worker has at most one in flight per endpoint. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/text.h"
#include "fc/net/accept.h"
#include "internal.h"

typedef struct fc_ping {
    fc_conn conn;
    fc_endpoint *endpoint; /* Valid until the connection is closed. */
    /* Connections that the endpoint closed unexpectedly. They count as endpoint failures only if this ping fails
     * too. */
    uint32_t closes;
    bool connected;
} fc_ping;

static fc_ping *ping_of(fc_conn *conn) { return FC_CONTAINER_OF(conn, fc_ping, conn); }

void fc_ping_stop(fc_endpoint *e)
{
    if (e->ping)
        fc_conn_close(&e->ping->conn);
    e->ping = NULL;
}

static void finish(fc_conn *conn, bool answered)
{
    fc_ping *ping = ping_of(conn);
    fc_endpoint_report_ping(ping->endpoint, answered, ping->closes);
    fc_ping_stop(ping->endpoint);
}

static void fail(fc_conn *conn) { finish(conn, false); }

static void on_connected(fc_conn *conn)
{
    fc_endpoint *e = ping_of(conn)->endpoint;
    char request[sizeof e->spec.host + 128];
    fc_text out = fc_text_at(request, sizeof request);
    FC_TEXT_LIT(&out, "OPTIONS * HTTP/1.1\r\nHost: ");
    fc_text_put(&out, e->spec.host, strlen(e->spec.host));
    FC_TEXT_LIT(&out, "\r\nUser-Agent: fastcore-health-check\r\nConnection: close\r\n\r\n");
    ping_of(conn)->connected = true;
    if (fc_conn_write_copy(conn, request, fc_text_len(&out)) < 0)
        fc_ping_stop(e);
    else if (fc_conn_flush(conn) < 0)
        fail(conn);
}

static void on_read(fc_conn *conn)
{
    char response[1024];
    ssize_t n = ping_of(conn)->connected ? fc_conn_recv(conn, response, sizeof response) : -EAGAIN;
    if (n != -EAGAIN)
        finish(conn, n > 0);
}

static void on_broken(fc_conn *conn, int err)
{
    char byte; /* Try to read one byte, because a response may have arrived before the connection was reset. */
    finish(conn, ping_of(conn)->connected && fc_conn_recv(conn, &byte, 1) > 0);
}

static void on_closed(fc_conn *conn) { free(ping_of(conn)); }

static const fc_conn_ops conn_ops = {
    .read = on_read,
    .connected = on_connected,
    .timeout = fail,
    .broken = on_broken,
    .closed = on_closed,
};

/* An immediate connect error is ignored, because the next request will hit and record the same error. HTTP/2 endpoints
 * need no ping: if one is dead, the next connection fails its handshake. */
void fc_ping_start(fc_endpoint *e)
{
    fc_upstream *u = e->upstream;
    if (e->ping || u->settings.h2 || e->index < 0)
        return;
    fc_ping *ping = fc_fd_available(u->loop, FC_FD_UPSTREAM) ? calloc(1, sizeof *ping) : NULL;
    if (!ping ||
        fc_conn_connect(&ping->conn, u->loop, (struct sockaddr *)&e->spec.addr, e->spec.addr_len, &conn_ops) < 0) {
        free(ping);
        return;
    }
    ping->endpoint = e;
    e->ping = ping;
    fc_conn_deadline(&ping->conn, fc_loop_now_ms(u->loop) + u->settings.connect_timeout_ms);
    if (u->settings.securer && fc_endpoint_secure(e, &ping->conn) < 0)
        fc_ping_stop(e);
}

void fc_lease_report_close(fc_lease *lease)
{
    fc_upstream *u = lease->upstream;
    fc_endpoint *e = lease->conn->endpoint;
    if (lease->outcome_recorded)
        return;
    fc_lease_record(lease, FC_OUTCOME_NONE, false);
    if (u->endpoints_len > 1 || fc_breaker_enabled(&u->health.settings.upstream_breaker))
        fc_ping_start(e);
    if (e->ping && e->ping->closes < FC_BREAKER_FAILURES_MAX)
        e->ping->closes++;
}
