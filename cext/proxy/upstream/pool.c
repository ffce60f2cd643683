/* Upstream connection pool. It lends connections to requests (each loan is an fc_lease), queues requests when no
 * connection is free, and tries another endpoint when a connect fails. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "fc/base/hash.h"
#include "fc/ds/list.h"
#include "fc/net/accept.h"
#include "internal.h"

/* A request gives up after this many connect timeouts. Refused connections fail quickly, so they do not count. */
#define CONNECT_ROUNDS 2
/* Retry interval for requests that are waiting for a free file descriptor. They must poll, because any code in the
 * process may close one. */
#define DESCRIPTOR_RETRY_MS 10
/* How long idle connections beyond `keepalive` stay open. Under load, the next batch of requests needs them again. They
 * must not stay longer, because a server that limits its connections cannot accept our other requests meanwhile. */
#define SURPLUS_IDLE_MS 20u

static const fc_conn_ops conn_ops;

static fc_upconn *upconn_of(fc_conn *conn) { return FC_CONTAINER_OF(conn, fc_upconn, conn); }

fc_upstream_settings fc_upstream_settings_default(void)
{
    /* Make the HTTP/2 connection window large enough for all streams to receive at full speed. */
    fc_h2_settings streams = fc_h2_settings_default();
    streams.connection_window = streams.streams_max * streams.stream_window;
    return (fc_upstream_settings){
        .balance = FC_BALANCE_ROUND_ROBIN,
        .keepalive = 256,
        .pending_max = 1024,
        .connect_timeout_ms = 5000,
        .idle_timeout_ms = 60 * 1000,
        .out_high = 256 * 1024,
        .out_low = 64 * 1024,
        .streams = streams,
    };
}

/* --- idle connections --------------------------------------------------------------------------------------------- */

static void idle_remove(fc_upconn *c)
{
    FC_LIST_REMOVE(c);
    c->endpoint->idle_count--;
}

static void idle_push(fc_upconn *c)
{
    fc_endpoint *e = c->endpoint;
    c->lease = NULL;
    FC_LIST_PUSH(&e->idle, c);
    e->idle_count++;
    const fc_upstream_settings *s = &e->upstream->settings;
    uint32_t idle_ms = e->idle_count > s->keepalive ? MIN(SURPLUS_IDLE_MS, s->idle_timeout_ms) : s->idle_timeout_ms;
    fc_conn_deadline(&c->conn, fc_loop_now_ms(c->conn.loop) + idle_ms);
    fc_conn_resume(&c->conn);
}

void fc_endpoint_unref(fc_endpoint *e)
{
    if (--e->refs == 0)
        free(e);
}

static void drop(fc_upconn *c)
{
    if (c->link)
        idle_remove(c);
    fc_conn_close(&c->conn);
}

static bool close_one_idle(fc_fd_pool *pool)
{
    fc_upstream *u = FC_CONTAINER_OF(pool, fc_upstream, fd_pool);
    for (uint32_t i = 0; i < u->endpoints_len; i++)
        if (u->endpoints[i]->idle) {
            drop(u->endpoints[i]->idle);
            return true;
        }
    return false;
}

/* --- leasing ------------------------------------------------------------------------------------------------------ */

static void lease_attach(fc_lease *lease, fc_upconn *c)
{
    fc_endpoint *e = c->endpoint;
    c->lease = lease;
    c->requests++;
    lease->conn = c;
    lease->attempts++;
    lease->started_ns = c->conn.loop->now_ns;
    if (lease->is_extra && e->upstream->extra_leases++ == 0)
        c->conn.loop->extra_upstreams++;
    c->conn.loop->extra_leases += lease->is_extra;
    e->in_use++;
    e->requests++;
    if (e->index >= 0)
        fc_balancer_started(e->upstream->balancer, (uint32_t)e->index);
}

static void lease_detach(fc_upconn *c, uint64_t latency_ns, bool failed)
{
    fc_endpoint *e = c->endpoint;
    uint64_t now = c->conn.loop->now_ns;
    if (!latency_ns && c->lease->started_ns)
        /* The request ended before a response arrived, so use the elapsed time as a lower bound on the latency. */
        latency_ns = now - c->lease->started_ns;
    else if (!latency_ns && e->index >= 0)
        /* This request has no latency measurement, so report the load balancer's current estimate instead. */
        latency_ns = (uint64_t)fc_balancer_latency_ns(e->upstream->balancer, (uint32_t)e->index, now);
    if (c->lease->is_extra && --e->upstream->extra_leases == 0)
        c->conn.loop->extra_upstreams--;
    c->conn.loop->extra_leases -= c->lease->is_extra;
    c->lease->conn = NULL;
    c->lease = NULL;
    e->in_use--;
    if (e->index >= 0)
        fc_balancer_finished(e->upstream->balancer, (uint32_t)e->index, now, latency_ns, failed);
}

/* Write the endpoint's host without port and brackets, for certificate verification. */
static void tls_server_name(const fc_endpoint *e, char name[sizeof e->spec.host])
{
    const char *host = e->spec.host, *end = strrchr(host, ']');
    if (host[0] == '[' && end) {
        host++;
    } else if (!(end = strchr(host, ':')) || strchr(end + 1, ':')) {
        end = host + strlen(host);
    }
    memcpy(name, host, (size_t)(end - host));
    name[end - host] = 0;
}

int fc_endpoint_secure(fc_endpoint *e, fc_conn *c)
{
    /* This key need not be secret: the hash only identifies the endpoint in the TLS session cache. */
    static const fc_hash_key address_key = {0x706c616365206f66ull, 0x6120736572766572ull};
    fc_securer *securer = e->upstream->settings.securer;
    char name[sizeof e->spec.host];
    tls_server_name(e, name);
    return securer->secure(securer, c, name, fc_hash(&address_key, &e->spec.addr, e->spec.addr_len));
}

/* Open a new connection, or a stream on a shared HTTP/2 session. */
static int open_transport(fc_endpoint *e, const fc_lease *lease, fc_upconn *c)
{
    if (e->upstream->settings.h2)
        return fc_endpoint_open_stream(e, lease, c, &conn_ops);
    if (!fc_fd_available(e->upstream->loop, FC_FD_UPSTREAM))
        return -EMFILE;
    int rc =
        fc_conn_connect(&c->conn, e->upstream->loop, (struct sockaddr *)&e->spec.addr, e->spec.addr_len, &conn_ops);
    if (rc == 0)
        e->connects++;
    return rc;
}

static int connect_to(fc_endpoint *e, fc_lease *lease)
{
    fc_upconn *c = fc_object_get_zeroed(e->upstream->loop->bufs, sizeof *c);
    if (!c)
        return -ENOMEM;
    c->endpoint = e;
    int rc = open_transport(e, lease, c);
    if (rc < 0) {
        free(c);
        return rc;
    }
    c->conn.out_high = e->upstream->settings.out_high;
    c->conn.out_low = e->upstream->settings.out_low;
    e->refs++;
    e->open++;
    if (e->upstream->settings.securer && !e->upstream->settings.h2 && (rc = fc_endpoint_secure(e, &c->conn)) < 0) {
        fc_conn_close(&c->conn);
        return rc;
    }
    if (c->established)
        /* The stream uses an existing HTTP/2 connection, which the peer may just have closed. Mark it as reused, so
         * that such a failure is retried. */
        c->requests++;
    lease_attach(lease, c);
    if (c->established) {
        e->reuses++;
        lease->ops->ready(lease);
        return 0;
    }
    fc_conn_deadline(&c->conn, fc_loop_now_ms(c->conn.loop) + e->upstream->settings.connect_timeout_ms);
    return 0;
}

static void mark_tried(fc_lease *lease, fc_endpoint *e)
{
    if (e->index >= 0)
        lease->tried[e->index / 64] |= 1ull << (e->index % 64);
}

static void fail(fc_lease *lease, fc_lease_failure why)
{
    fc_lease_drop_upstream_trial(lease);
    lease->ops->failed(lease, why);
}

/* Return why a request for an upstream connection (`lease`) failed, once no endpoint is left to try. */
static fc_lease_failure failure_of(const fc_lease *lease, bool timed_out)
{
    if (lease->attempts)
        return timed_out ? FC_LEASE_TIMEOUT : FC_LEASE_UNREACHABLE;
    return FC_LEASE_NO_ENDPOINT;
}

static void wait_remove(fc_lease *lease)
{
    fc_lease_queue *q = lease->queue;
    if (!lease->next)
        q->end = lease->link;
    FC_LIST_REMOVE(lease);
    q->len--;
}

static void wait_insert(fc_lease_queue *q, fc_lease *lease, fc_lease **at)
{
    lease->queue = q;
    FC_LIST_PUSH(at, lease);
    if (!lease->next)
        q->end = &lease->next;
    q->len++;
}

/* Insert a connection request (lease) into a wait queue, ordered by when it began to wait. It may not belong at the
 * end, because it may already have waited in another queue. */
static void wait_insert_sorted(fc_lease_queue *q, fc_lease *lease)
{
    fc_lease **at = q->end;
    while (at != &q->first && FC_CONTAINER_OF(at, fc_lease, next)->since_ms > lease->since_ms)
        at = FC_CONTAINER_OF(at, fc_lease, next)->link;
    wait_insert(q, lease, at);
}

/* Return whether a low-priority request may use an upstream connection. Mirrored requests and a client's HTTP/2 streams
 * beyond its first have low priority, and share a budget of file descriptors.
 *
 * A mirrored request is allowed while less than half of the budget is in use. A stream is allowed until the whole
 * budget is in use. After that, each of the n upstreams with such requests may still have up to fc_fd_share() / n of
 * them, so that one stalled upstream cannot starve the others. */
static bool extra_fits(const fc_upstream *u, const fc_lease *lease)
{
    uint32_t budget = fc_fd_extra_max(u->loop, lease->extra_among);
    if (lease->is_mirror)
        return u->loop->extra_leases < budget / 2;
    return u->loop->extra_leases < budget || (uint64_t)u->extra_leases * u->loop->extra_upstreams < fc_fd_share();
}

static void defer(fc_upstream *u, fc_lease *lease)
{
    u->loop->stats.fd_shortages++;
    wait_insert_sorted(&u->deferred, lease);
    if (u->deferred.len == 1)
        fc_loop_timer(u->loop, &u->deferred_timer, fc_loop_now_ms(u->loop) + DESCRIPTOR_RETRY_MS);
}

/* Try to find an upstream connection for `lease`. Returns false if the caller must keep the lease in the wait queue.
 * Returns true if the lease was assigned a connection, failed, or moved to the separate queue for low-priority
 * requests. `timed_out` is whether its previous connect attempt timed out. */
static bool try_lease(fc_upstream *u, fc_lease *lease, bool timed_out)
{
    for (;;) {
        uint64_t from[FC_BALANCE_WORDS_MAX];
        fc_choice choice = fc_upstream_candidates(u, lease, from);
        if (choice == FC_CHOICE_WAIT)
            return false;
        if (choice != FC_CHOICE_SOME) {
            fail(lease, failure_of(lease, timed_out));
            return true;
        }
        fc_endpoint *e = u->endpoints[fc_balancer_pick(u->balancer, u->loop->now_ns, lease->hash, from)];
        lease->is_extra = lease->extra_among && (!u->settings.h2 || fc_lease_may_need_connection(e, lease));
        if (lease->is_extra && !extra_fits(u, lease)) {
            if (lease->is_mirror)
                fail(lease, FC_LEASE_BUSY);
            else
                defer(u, lease);
            return true;
        }
        fc_lease_begin_attempt(lease, e);
        if (e->idle && !lease->fresh) {
            fc_upconn *c = e->idle;
            idle_remove(c);
            e->reuses++;
            lease_attach(lease, c);
            fc_conn_deadline(&c->conn, 0);
            lease->ops->ready(lease);
            return true;
        }
        if (e->idle && u->settings.connections_max && e->open >= u->settings.connections_max)
            drop(e->idle); /* Close an idle connection to stay within connections_max. */
        int rc = connect_to(e, lease);
        if (rc == 0)
            return true;
        /* Running out of local descriptors or memory does not count as an endpoint failure. */
        if (rc == -EMFILE || rc == -ENFILE) {
            u->out_of_descriptors = true;
            return false;
        }
        if (rc == -ENOMEM || rc == -ENOBUFS) {
            fail(lease, FC_LEASE_BUSY);
            return true;
        }
        lease->attempts++;
        lease->handshake_error = NULL;
        fc_lease_report_unreachable(lease, e, rc);
        mark_tried(lease, e);
        timed_out = false;
    }
}

/* Set the timer for when the request that has waited longest for a connection times out. If the process is out of file
 * descriptors, set it to DESCRIPTOR_RETRY_MS instead, to try connecting again. REQUIRES: a request is waiting. */
static void arm_waiting_timer(fc_upstream *u)
{
    uint64_t timeout = u->waiting.first->since_ms + u->settings.connect_timeout_ms;
    fc_loop_timer(u->loop, &u->waiting_timer,
                  u->out_of_descriptors ? fc_loop_now_ms(u->loop) + DESCRIPTOR_RETRY_MS : timeout);
}

/* Queue a connection request (lease), or fail it if pending_max are already waiting. While file descriptors are
 * exhausted, pending_max is ignored, and only the limits on clients and streams bound the queue. */
static void enqueue_lease(fc_upstream *u, fc_lease *lease)
{
    if (u->waiting.len >= u->settings.pending_max && !u->out_of_descriptors) {
        u->rejected++;
        fail(lease, FC_LEASE_BUSY);
        return;
    }
    wait_insert_sorted(&u->waiting, lease);
    if (u->waiting.first == lease)
        arm_waiting_timer(u);
}

void fc_upstream_serve_waiting(fc_upstream *u)
{
    u->out_of_descriptors = false;
    while (u->waiting.first) {
        fc_lease *lease = u->waiting.first;
        wait_remove(lease);
        if (!try_lease(u, lease, false)) {
            wait_insert(&u->waiting, lease, &u->waiting.first);
            arm_waiting_timer(u);
            return;
        }
    }
}

static void on_waiting_timer(fc_timer *timer, void *ctx)
{
    fc_upstream *u = FC_CONTAINER_OF(timer, fc_upstream, waiting_timer);
    uint64_t now = fc_loop_now_ms(ctx);
    if (u->out_of_descriptors)
        fc_upstream_serve_waiting(u);
    while (u->waiting.first && u->waiting.first->since_ms + u->settings.connect_timeout_ms <= now) {
        fc_lease *lease = u->waiting.first;
        wait_remove(lease);
        u->timed_out++;
        fail(lease, u->out_of_descriptors ? FC_LEASE_BUSY : FC_LEASE_TIMEOUT);
    }
    if (u->waiting.first)
        arm_waiting_timer(u);
    else
        u->out_of_descriptors = false;
}

static void serve_deferred(fc_upstream *u)
{
    for (fc_lease *lease; (lease = u->deferred.first) && extra_fits(u, lease);) {
        wait_remove(lease);
        if (u->waiting.first || !try_lease(u, lease, false))
            enqueue_lease(u, lease);
    }
}

static void on_deferred_timer(fc_timer *timer, void *ctx)
{
    fc_upstream *u = FC_CONTAINER_OF(timer, fc_upstream, deferred_timer);
    uint64_t now = fc_loop_now_ms(ctx);
    serve_deferred(u);
    for (fc_lease *lease; (lease = u->deferred.first) && lease->since_ms + u->settings.connect_timeout_ms <= now;) {
        wait_remove(lease);
        u->timed_out++;
        fail(lease, FC_LEASE_BUSY);
    }
    if (u->deferred.first)
        fc_loop_timer(u->loop, timer, now + DESCRIPTOR_RETRY_MS);
}

void fc_upstream_acquire(fc_upstream *u, fc_lease *lease, const fc_lease_ops *ops, uint64_t hash, bool fresh)
{
    lease->ops = ops;
    lease->upstream = u;
    lease->conn = NULL;
    lease->link = NULL;
    lease->hash = hash;
    lease->fresh = fresh;
    lease->since_ms = lease->requested_ms = fc_loop_now_ms(u->loop);
    if (!fc_lease_admit_upstream(lease)) {
        lease->ops->failed(lease, FC_LEASE_BREAKER_OPEN);
        return;
    }
    /* If other requests are already waiting for a connection, queue this one behind them. */
    if (u->waiting.first || !try_lease(u, lease, false))
        enqueue_lease(u, lease);
}

void fc_lease_release(fc_lease *lease, bool reusable, uint64_t latency_ns, bool failed)
{
    fc_upconn *c = lease->conn;
    fc_endpoint *e = c->endpoint;
    fc_upstream *u = e->upstream;
    fc_lease_drop_upstream_trial(lease);
    lease_detach(c, latency_ns, failed);
    c->conn.out.account = 0;
    /* A readable connection has trailing bytes or an EOF pending, so it cannot be reused. */
    bool keep = reusable && !u->settings.h2 && e->index >= 0 && !c->conn.readable && !c->conn.peer_closed &&
                !c->conn.out.len && u->settings.keepalive;
    if (keep)
        idle_push(c);
    else
        drop(c);
    if (u->waiting.first)
        fc_upstream_serve_waiting(u);
    serve_deferred(u);
}

void fc_lease_cancel(fc_lease *lease)
{
    if (lease->link)
        wait_remove(lease);
    if (lease->conn)
        fc_lease_release(lease, false, 0, false);
    else
        fc_lease_drop_upstream_trial(lease);
}

void fc_lease_avoid(fc_lease *lease) { mark_tried(lease, lease->conn->endpoint); }

bool fc_lease_has_other(const fc_lease *lease)
{
    fc_lease other = *lease;
    uint64_t from[FC_BALANCE_WORDS_MAX];
    mark_tried(&other, lease->conn->endpoint);
    fc_choice choice = fc_upstream_candidates(lease->upstream, &other, from);
    return (choice == FC_CHOICE_SOME || choice == FC_CHOICE_WAIT) && !fc_upstream_breaker_rejects(lease->upstream);
}

/* --- events ------------------------------------------------------------------------------------------------------- */

/* Handle a failed connect by trying the next endpoint. This is always safe, because nothing was sent. */
static void connect_failed(fc_upconn *c, int error)
{
    bool timed_out = error == -ETIMEDOUT;
    fc_lease *lease = c->lease;
    fc_upstream *u = c->endpoint->upstream;
    lease->handshake_error = fc_conn_error_text(&c->conn);
    fc_lease_report_unreachable(lease, c->endpoint, error);
    fc_lease_avoid(lease);
    lease_detach(c, 0, true);
    drop(c);
    lease->fresh = false;
    lease->since_ms = fc_loop_now_ms(u->loop);
    uint64_t spent_ms = fc_loop_now_ms(u->loop) - lease->requested_ms;
    bool may_continue = !timed_out || spent_ms < (uint64_t)CONNECT_ROUNDS * u->settings.connect_timeout_ms;
    if (!may_continue)
        fail(lease, FC_LEASE_TIMEOUT);
    else if (!try_lease(u, lease, timed_out))
        enqueue_lease(u, lease);
    fc_upstream_serve_waiting(u); /* The failed connection no longer counts toward connections_max. */
}

/* Give the request another connection, because its endpoint was removed while this one was being opened. */
static void replace_connection(fc_upconn *c)
{
    fc_lease *lease = c->lease;
    fc_upstream *u = c->endpoint->upstream;
    lease_detach(c, 0, false);
    drop(c);
    memset(lease->tried, 0, sizeof lease->tried); /* These are indexes into the old list of endpoints. */
    lease->since_ms = fc_loop_now_ms(u->loop);
    if (!try_lease(u, lease, false))
        enqueue_lease(u, lease);
}

static void on_connected(fc_conn *conn)
{
    fc_upconn *c = upconn_of(conn);
    /* A connect to a vacant address is repeated for seconds, and succeeds when another service takes that address. */
    if (c->endpoint->index < 0) {
        replace_connection(c);
        return;
    }
    c->established = true;
    fc_endpoint_report_connected(c->endpoint);
    fc_conn_deadline(conn, 0);
    c->lease->ops->ready(c->lease);
}

static void on_read(fc_conn *conn)
{
    fc_upconn *c = upconn_of(conn);
    if (!c->lease)
        drop(c);
    else if (c->established) /* A failed connect also reports readability. The EPOLLOUT handler deals with it. */
        c->lease->ops->read(c->lease);
}

static void on_drain(fc_conn *conn)
{
    fc_upconn *c = upconn_of(conn);
    if (c->lease)
        c->lease->ops->drain(c->lease);
}

static void on_sent(fc_conn *conn)
{
    fc_upconn *c = upconn_of(conn);
    if (c->lease)
        c->lease->ops->sent(c->lease);
}

static void on_timeout(fc_conn *conn)
{
    fc_upconn *c = upconn_of(conn);
    if (!c->lease)
        drop(c);
    else if (!c->established)
        connect_failed(c, -ETIMEDOUT);
    else
        c->lease->ops->timeout(c->lease);
}

static void on_broken(fc_conn *conn, int err)
{
    fc_upconn *c = upconn_of(conn);
    if (!c->lease)
        drop(c);
    else if (!c->established)
        connect_failed(c, err);
    else
        c->lease->ops->broken(c->lease, err);
}

static void on_closed(fc_conn *conn)
{
    fc_upconn *c = upconn_of(conn);
    c->endpoint->open--;
    fc_endpoint_unref(c->endpoint);
    fc_object_recycle(conn->loop->bufs, c);
}

static const fc_conn_ops conn_ops = {
    .read = on_read,
    .drain = on_drain,
    .sent = on_sent,
    .connected = on_connected,
    .timeout = on_timeout,
    .broken = on_broken,
    .closed = on_closed,
};

/* --- lifecycle ---------------------------------------------------------------------------------------------------- */

fc_upstream *fc_upstream_new(fc_loop *loop, const char *name, const fc_upstream_settings *settings, uint64_t seed)
{
    fc_upstream *u = calloc(1, sizeof *u);
    if (!u)
        return NULL;
    u->loop = loop;
    u->settings = *settings;
    u->name = strdup(name);
    u->waiting.end = &u->waiting.first;
    u->waiting_timer.fn = on_waiting_timer;
    u->deferred.end = &u->deferred.first;
    u->deferred_timer.fn = on_deferred_timer;
    u->seed = seed;
    u->fd_pool.close_one = close_one_idle;
    fc_fd_pool_add(loop, &u->fd_pool);
    if (!u->name) {
        fc_upstream_free(u);
        return NULL;
    }
    fc_upstream_track_health(u, &(fc_health_settings){.outlier.eject_ms = 10000}, &(fc_health_table){0}, 0);
    return u;
}

void fc_endpoint_retire(fc_endpoint *e)
{
    e->index = -1;
    while (e->idle)
        drop(e->idle);
    fc_endpoint_retire_sessions(e);
    fc_ping_stop(e);
    fc_endpoint_unref(e);
}

void fc_upstream_free(fc_upstream *u)
{
    if (!u)
        return;
    for (uint32_t i = 0; i < u->endpoints_len; i++)
        fc_endpoint_retire(u->endpoints[i]);
    fc_loop_timer_cancel(u->loop, &u->waiting_timer);
    fc_loop_timer_cancel(u->loop, &u->deferred_timer);
    fc_fd_pool_remove(&u->fd_pool);
    fc_balancer_free(u->balancer);
    free(u->endpoints);
    free(u->events);
    free(u->responses);
    free(u->adaptive);
    free((void *)(uintptr_t)u->name);
    free(u);
}

int fc_upstream_adapt(fc_upstream *u, const fc_adaptive_options *options)
{
    fc_adaptive *a = calloc(1, sizeof *a);
    if (!a)
        return -ENOMEM;
    if (!fc_adaptive_init(a, options)) {
        free(a);
        return -EINVAL;
    }
    free(u->adaptive);
    u->adaptive = a;
    return 0;
}
