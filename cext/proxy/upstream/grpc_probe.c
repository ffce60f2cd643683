/* Detects whether an HTTP/2 upstream serves gRPC, if the configuration does not say.
 *
 * Calls are exempt from buffering and idle timeouts, and any client can claim to send one. Until the result is known, a
 * call therefore first uses its lease for a probe that contains nothing from the client. The exchange stays in
 * EX_LEASE, and its body is not read.
 *
 * The probe calls an unknown method, which a gRPC library rejects without running a handler that could hang. A server
 * behind an HTTP router may respond with a plain 404 or 503, so the health check is the fallback. */
#include <errno.h>

#include "proxy/exchange.h"

#define TIMEOUT_MS 5000u
#define NEGATIVE_TTL_MS 10000u
#define STALL_MS 2000u
#define FIELDS_MAX 64

static void forward_call(fc_lease *lease)
{
    fc_exchange *ex = exchange_of_lease(lease);
    fc_lease_release(lease, false, 0, false);
    memset(lease, 0, sizeof *lease);
    exchange_drop_input(ex);
    ex->state = EX_ROUTE;
    exchange_send_upstream(ex);
}

/* Repeat the probe, on another endpoint if there is one. Returns false if the route allows no further attempt. */
static bool retry(fc_lease *lease)
{
    fc_exchange *ex = exchange_of_lease(lease);
    if (lease->attempts >= ex->route->attempts)
        return false;
    if (fc_lease_has_other(lease))
        fc_lease_avoid(lease, false);
    fc_lease_release(lease, false, 0, false);
    exchange_drop_input(ex);
    fc_upstream_acquire(lease->upstream, lease, lease->ops, ex->hash, false);
    return true;
}

/* Buffer the call after an inconclusive probe. A client that waits for a response before it ends its stream gets
 * UNAVAILABLE after STALL_MS, so that it can try again. */
static void give_up(fc_lease *lease)
{
    exchange_of_lease(lease)->req->body_idle_ms = STALL_MS;
    forward_call(lease);
}

static void try_other_endpoint(fc_lease *lease)
{
    if (!fc_lease_has_other(lease) || !retry(lease))
        give_up(lease);
}

static void on_broken(fc_lease *lease, int err)
{
    (void)err;
    if (!retry(lease))
        give_up(lease);
}

static void on_ready(fc_lease *lease)
{
    static const char end[] = "\r\nContent-Type: application/grpc\r\nTE: trailers\r\nContent-Length: 5\r\n\r\n"
                              "\0\0\0\0\0"; /* An empty message. */
    fc_exchange *ex = exchange_of_lease(lease);
    fc_conn *to = exchange_upstream(ex);
    const char *start = ex->grpc_fallback ? "POST /grpc.health.v1.Health/Check HTTP/1.1\r\nHost: "
                                          : "POST /grpc.health.v1.Health/FastcoreProbe HTTP/1.1\r\nHost: ";
    const char *target = lease->conn->endpoint->spec.host;
    fc_slice host = ex->route->host_mode == FC_HOST_LITERAL ? ex->route->host : (fc_slice){target, strlen(target)};
    count(proxy_of(ex->req), fc_upconn_reused(lease->conn) ? FC_CELL_REUSES : FC_CELL_CONNECTS, 1);
    if (!(ex->in = fc_buf_get(to->loop->bufs, FC_BUF_MEDIUM)) || fc_conn_write(to, NULL, start, strlen(start)) < 0 ||
        fc_outq_push_copy(&to->out, to->loop->bufs, host.p, host.n) < 0 ||
        fc_conn_write(to, NULL, end, sizeof end - 1) < 0) {
        exchange_fail_no_buffers(ex);
        return;
    }
    uint32_t route_ms = ex->route->grpc.first_byte_ms;
    exchange_set_timeout(ex, route_ms && route_ms < TIMEOUT_MS ? route_ms : TIMEOUT_MS);
    int rc = fc_conn_flush(to);
    if (rc < 0)
        on_broken(lease, rc);
}

static void on_read(fc_lease *lease)
{
    fc_exchange *ex = exchange_of_lease(lease);
    fc_buf *in = ex->in;
    fc_http1_field fields[FIELDS_MAX];
    fc_http1_head head = {.fields = fields, .fields_max = FIELDS_MAX};
    int rc = FC_HTTP1_PARTIAL;
    while (rc == FC_HTTP1_PARTIAL && fc_buf_available(in)) {
        ssize_t n = fc_conn_recv(exchange_upstream(ex), in->data + in->used, fc_buf_available(in));
        if (n <= 0) {
            if (n != -EAGAIN)
                on_broken(lease, (int)n);
            return;
        }
        in->used += (uint32_t)n;
        rc = fc_http1_parse_response(in->data, in->used, 0, &proxy_of(ex->req)->settings.http.parse, FC_METHOD_POST,
                                     &head);
    }
    /* The target may be a proxy that is overloaded, or whose gRPC server is down. */
    bool transient = rc > 0 && (head.status >= 500 || head.status == 408 || head.status == 429);
    if (transient && fc_lease_has_other(lease) && retry(lease))
        return;
    if (rc > 0 && !transient && exchange_is_grpc_response(in->data, &head)) {
        lease->upstream->grpc_detected = true;
    } else if (!ex->grpc_fallback) {
        ex->grpc_fallback = true;
        ex->grpc_transient = transient;
        ex->grpc_checked = false; /* Makes forward_call probe again. */
    } else if (transient || ex->grpc_transient) {
        give_up(lease);
        return;
    } else {
        lease->upstream->next_grpc_probe_ms = fc_loop_now_ms(exchange_loop(ex)) + NEGATIVE_TTL_MS;
    }
    forward_call(lease);
}

static void ignore_event(fc_lease *lease) { (void)lease; }

static const fc_lease_ops probe_ops = {
    .ready = on_ready,
    .failed = exchange_on_lease_failed,
    .read = on_read,
    .drain = ignore_event,
    .sent = ignore_event,
    .timeout = try_other_endpoint,
    .broken = on_broken,
};

bool exchange_probe_grpc(fc_exchange *ex)
{
    fc_upstream *upstream = ex->route->upstream;
    bool checked = ex->grpc_checked;
    ex->grpc_checked = true;
    if (checked || !ex->route->grpc.enabled || exchange_is_duplex(ex) ||
        fc_loop_now_ms(exchange_loop(ex)) < upstream->next_grpc_probe_ms)
        return false;
    ex->state = EX_LEASE;
    if (!ex->req->body_done)
        fc_http_pause(ex->req);
    ex->lease.extra_among = ex->req->conn->extra_stream ? (uint32_t)ex->req->server->stats.open : 0;
    fc_upstream_acquire(upstream, &ex->lease, &probe_ops, ex->hash, false);
    return true;
}
