/* Upstream HTTP/2 sessions. A worker's requests share one session per endpoint, and more are opened when it reaches its
 * stream limit. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "fc/ds/list.h"
#include "fc/net/accept.h"
#include "internal.h"

/* Requests with more header bytes than this do not share a connection. nginx advertises no limit, but closes the whole
 * connection when a header exceeds this size. */
#define SHARED_HEADER_LIST_MAX 8192u
/* Time to wait for any input after a PING, unless the ping interval is shorter. This is gRPC's default. */
#define PING_TIMEOUT_MS 20000u

typedef struct fc_upstream_session {
    fc_conn conn;
    fc_h2 *h2;
    fc_endpoint *endpoint;
    struct fc_upstream_session *next, **link; /* Links in the endpoint's session list. */
    uint32_t idle_timeout_ms, ping_interval_ms;
    uint64_t ping_deadline_ms; /* When to send a PING or, if `pinged`, to give up. 0 if pings are disabled. */
    bool pinged;               /* Nothing has arrived since the last PING. */
    bool connected;            /* The TCP and TLS handshakes are complete. */
    bool retired;
} fc_upstream_session;

static fc_upstream_session *session_of(fc_conn *conn) { return FC_CONTAINER_OF(conn, fc_upstream_session, conn); }

static void close_session(fc_upstream_session *session)
{
    if (session->conn.dead)
        return;
    if (session->link)
        FC_LIST_REMOVE(session);
    fc_h2_free(session->h2);
    fc_conn_close(&session->conn);
}

/* --- session callbacks -------------------------------------------------------------------------------------------- */

/* Update the HTTP/2 session's deadline: the ping timer while it has streams, and otherwise the idle timeout. An idle
 * session that may not be used for new requests is closed immediately. */
static void on_changed(fc_h2 *h2)
{
    fc_upstream_session *session = fc_h2_owner(h2);
    if (!fc_h2_is_connected(h2))
        return; /* The handshake is unfinished, so leave the connect timeout in place. */
    uint64_t now = fc_loop_now_ms(session->conn.loop);
    if (fc_h2_streams(h2))
        fc_conn_deadline(&session->conn, session->ping_deadline_ms);
    else
        fc_conn_deadline(&session->conn,
                         session->retired || fc_h2_is_draining(h2) ? now : now + session->idle_timeout_ms);
}

static void on_flush(fc_h2 *h2)
{
    fc_upstream_session *session = fc_h2_owner(h2);
    /* Defer a write error to the read callback at the end of the event batch. Closing the session here could free a
     * stream that is calling us. */
    if (fc_conn_flush(&session->conn) < 0)
        fc_conn_force_read(&session->conn);
}

static void fail_session(fc_upstream_session *session, int error, const char *why)
{
    if (!fc_h2_is_connected(session->h2))
        fc_h2_fail_connect(session->h2, error, why);
    close_session(session);
}

static void on_failed(fc_h2 *h2, const char *why)
{
    fc_upstream_session *session = fc_h2_owner(h2);
    fc_conn_flush(&session->conn);
    fail_session(session, -EPROTO, why);
}

static const fc_h2_ops session_ops = {
    .changed = on_changed,
    .flush = on_flush,
    .failed = on_failed,
};

/* --- connection callbacks ----------------------------------------------------------------------------------------- */

static bool is_in_use(const fc_upstream_session *session)
{
    return fc_h2_is_connected(session->h2) && fc_h2_streams(session->h2);
}

static void on_read(fc_conn *conn)
{
    fc_upstream_session *session = session_of(conn);
    if (!session->connected)
        return; /* A failed connect also reports readability. The EPOLLOUT handler deals with it. */
    session->pinged = false;
    if (session->ping_interval_ms)
        session->ping_deadline_ms = fc_loop_now_ms(conn->loop) + session->ping_interval_ms;
    if (is_in_use(session))
        fc_conn_deadline(conn, session->ping_deadline_ms);
    int rc = fc_h2_read(session->h2);
    if (rc < 0)
        fail_session(session, rc, "the target closed the connection during the HTTP/2 handshake");
}

static void on_writable(fc_conn *conn) { fc_h2_write(session_of(conn)->h2); }

static void on_connected(fc_conn *conn)
{
    fc_upstream_session *session = session_of(conn);
    fc_slice protocol = conn->transport ? conn->transport->ops->protocol(conn) : (fc_slice){"h2", 2};
    if (protocol.n != 2 || memcmp(protocol.p, "h2", 2) != 0) {
        fail_session(session, -EPROTO, "the target did not negotiate HTTP/2 (ALPN)");
        return;
    }
    session->connected = true;
    fc_h2_begin(session->h2);
}

static void on_timeout(fc_conn *conn)
{
    fc_upstream_session *session = session_of(conn);
    bool in_use = is_in_use(session);
    if (!in_use || session->pinged) {
        session->endpoint->ping_timeouts += in_use;
        fail_session(session, -ETIMEDOUT, NULL);
        return;
    }
    uint32_t wait_ms = session->ping_interval_ms < PING_TIMEOUT_MS ? session->ping_interval_ms : PING_TIMEOUT_MS;
    session->pinged = true;
    session->ping_deadline_ms = fc_loop_now_ms(conn->loop) + wait_ms;
    fc_conn_deadline(conn, session->ping_deadline_ms);
    fc_h2_ping(session->h2);
}

static void on_broken(fc_conn *conn, int err)
{
    /* Read once more, because responses or a GOAWAY may have arrived before the connection broke. */
    conn->readable = true;
    on_read(conn);
    fail_session(session_of(conn), err, fc_conn_error_text(conn));
}

static void on_closed(fc_conn *conn)
{
    fc_upstream_session *session = session_of(conn);
    fc_endpoint_unref(session->endpoint);
    free(session);
}

static const fc_conn_ops conn_ops = {
    .read = on_read,
    .drain = on_writable,
    .sent = on_writable,
    .connected = on_connected,
    .timeout = on_timeout,
    .broken = on_broken,
    .closed = on_closed,
};

/* --- opening streams ---------------------------------------------------------------------------------------------- */

static int connect_session(fc_endpoint *e, fc_upstream_session **out)
{
    const fc_upstream_settings *s = &e->upstream->settings;
    if (!fc_fd_available(e->upstream->loop, FC_FD_UPSTREAM))
        return -EMFILE;
    fc_upstream_session *session = calloc(1, sizeof *session);
    if (!session)
        return -ENOMEM;
    int rc = fc_conn_connect(&session->conn, e->upstream->loop, (struct sockaddr *)&e->spec.addr, e->spec.addr_len,
                             &conn_ops);
    if (rc < 0) {
        free(session);
        return rc;
    }
    session->conn.out_high = s->out_high;
    session->conn.out_low = s->out_low;
    session->idle_timeout_ms = s->idle_timeout_ms;
    session->ping_interval_ms = s->ping_interval_ms;
    session->endpoint = e;
    e->refs++;
    e->connects++;
    session->h2 = fc_h2_new(&session->conn, false, s->securer != NULL, &s->streams, &session_ops, session);
    if (!session->h2 || (s->securer && (rc = fc_endpoint_secure(e, &session->conn)) < 0)) {
        if (session->h2)
            fc_h2_free(session->h2);
        fc_conn_close(&session->conn);
        return session->h2 ? rc : -ENOMEM;
    }
    fc_conn_deadline(&session->conn, fc_loop_now_ms(session->conn.loop) + s->connect_timeout_ms);
    FC_LIST_PUSH(&e->sessions, session);
    *out = session;
    return 0;
}

static bool needs_own_connection(const fc_endpoint *e, const fc_lease *lease)
{
    bool exclusive = lease->may_have_trailers || lease->header_list_size > SHARED_HEADER_LIST_MAX;
    for (const fc_upstream_session *session = e->sessions; session && !exclusive; session = session->next)
        exclusive = lease->header_list_size > fc_h2_header_list_max(session->h2);
    return exclusive;
}

bool fc_lease_may_need_connection(const fc_endpoint *e, const fc_lease *lease)
{
    for (const fc_upstream_session *session = e->sessions; session; session = session->next)
        if (fc_h2_is_congested(session->h2))
            return true;
    return needs_own_connection(e, lease);
}

/* Return whether a new request may use the session. It avoids a congested one, because uploads that the target does not
 * read can use up the connection's window indefinitely. */
static bool is_usable(const fc_upstream_session *session, bool exclusive)
{
    return fc_h2_can_open_stream(session->h2) &&
           !((exclusive || fc_h2_is_congested(session->h2)) && fc_h2_streams(session->h2));
}

int fc_endpoint_open_stream(fc_endpoint *e, const fc_lease *lease, fc_upconn *c, const fc_conn_ops *ops)
{
    bool exclusive = needs_own_connection(e, lease);
    fc_upstream_session *session = e->sessions;
    while (session && !is_usable(session, exclusive))
        session = session->next;
    int rc = session ? 0 : connect_session(e, &session);
    if (rc < 0)
        return rc;
    fc_h2_stream *stream = fc_h2_open(session->h2);
    if (!stream)
        return -ENOMEM;
    if (exclusive)
        fc_h2_reserve(session->h2);
    c->established = fc_h2_is_connected(session->h2);
    fc_conn_open_over(&c->conn, session->conn.loop, fc_h2_transport(stream, &c->conn), !c->established, ops);
    if (c->established)
        fc_conn_deadline(&session->conn, session->ping_deadline_ms);
    return 0;
}

void fc_endpoint_retire_sessions(fc_endpoint *e)
{
    while (e->sessions) {
        fc_upstream_session *session = e->sessions;
        FC_LIST_REMOVE(session);
        session->retired = true;
        if (!fc_h2_streams(session->h2))
            close_session(session);
    }
}
