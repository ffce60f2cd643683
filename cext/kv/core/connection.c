/* Client connections: their opening, timeouts, and the reading of requests. client_output.c sends the replies. */
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "client.h"
#include "client_output.h"
#include "connection.h"
#include "dispatch.h"
#include "fc/base/event.h"
#include "prefetch.h"
#include "reply.h"
#include "timing.h"

#define HELD_IN_BYTES (1u << 20) /* Maximum input buffered while a client's requests are paused. */
/* With this many unsent bytes, a client's requests are paused until its output drains to OUT_LOW. */
#define OUT_HIGH (1u << 20)
#define OUT_LOW (OUT_HIGH / 4)
/* How long a closing client may take to read its last replies, if no idle timeout is configured. */
#define LAST_REPLY_MS 60000u
#define LINGER_MS 1000u
#define KEEPALIVE_PROBES 3
#define TLS_LOGINS_MAX 1024u        /* Per address, because a handshake can make OpenSSL allocate 190 KB. */
#define SLICE_NS (5 * FC_NS_PER_MS) /* Time for which one client's pipeline may run before it yields to others. */

/* Returns the most input that is buffered: the largest request, and the requests that arrive while it waits. */
static size_t input_bytes_max(const client *c) { return (size_t)c->s->settings.request_bytes + HELD_IN_BYTES; }

static void on_read(fc_conn *conn);
static void on_drain(fc_conn *conn) { kvs_client_release(FC_CONTAINER_OF(conn, client, conn), HELD_OUTPUT); }
static void on_broken(fc_conn *conn, int error) { kvs_client_close(FC_CONTAINER_OF(conn, client, conn)); }

static void on_sent(fc_conn *conn)
{
    client *c = FC_CONTAINER_OF(conn, client, conn);
    if (c->closing || c->read_eof)
        fc_loop_later(c->s->loop, &c->resume);
}

/* Return when the client was last active. As in Redis, blocked clients, subscribers and monitors are never idle. */
static uint64_t active_ms(client *c)
{
    if (c->closing) /* Its input is discarded, so only the reading of replies counts. */
        return fc_conn_progress_ms(&c->conn);
    if (c->pending || c->blocked || subscription_count(c) || is_monitor(c))
        return fc_loop_now_ms(c->s->loop);
    uint64_t output_ms = fc_conn_progress_ms(&c->conn);
    uint64_t input_ms = c->conn.received_ms > c->info.last_input_ms ? c->conn.received_ms : c->info.last_input_ms;
    return output_ms > input_ms ? output_ms : input_ms;
}

/* Return when the client must have finished its TLS handshake and authenticated; 0 if it has, or there is no limit. */
static uint64_t login_deadline_ms(const client *c)
{
    const fc_transport *tls = c->conn.transport;
    uint32_t auth_ms = c->s->settings.auth_ms;
    if (auth_ms && tls && tls->ops->handshaking(&c->conn))
        return c->info.connected_ms + auth_ms;
    return c->auth_deadline_ms;
}

/* Closes a client that is idle or has not authenticated in time. Activity does not move the connection's deadline, so
 * this function sets a new one if the client turns out to have time left. */
static void on_timeout(fc_conn *conn)
{
    client *c = FC_CONTAINER_OF(conn, client, conn);
    uint32_t idle_ms = c->s->settings.idle_ms;
    uint64_t now = fc_loop_now_ms(c->s->loop);
    uint64_t login_until_ms = login_deadline_ms(c);
    if (login_until_ms && !c->closing) {
        if (now >= login_until_ms)
            kvs_client_close(c);
        else
            fc_conn_deadline(conn, login_until_ms);
        return;
    }
    if (!idle_ms && !c->closing) /* Only the login had a time limit. */
        return;
    if (c->closing && !fc_conn_backlog(conn)) { /* All replies have been sent. */
        kvs_client_close(c);
        return;
    }
    /* Even without an idle timeout, a closing client has only a limited time to read its last replies. */
    uint64_t idle_deadline_ms = active_ms(c) + (idle_ms ? idle_ms : LAST_REPLY_MS);
    if (idle_deadline_ms > now) {
        fc_conn_deadline(conn, idle_deadline_ms);
    } else {
        c->s->stats.timed_out++;
        kvs_client_close(c);
    }
}

static void on_closed(fc_conn *conn)
{
    client *c = FC_CONTAINER_OF(conn, client, conn);
    c->closed = true;
    kvs_client_free_if_unused(c);
}

static const fc_conn_ops conn_ops = {
    .read = on_read,
    .drain = on_drain,
    .sent = on_sent,
    .timeout = on_timeout,
    .broken = on_broken,
    .closed = on_closed,
};

static void on_resume(fc_loop *loop, fc_task *task);

/* Detect peers that vanished without closing the connection. Fails harmlessly on a Unix socket. */
static void enable_keepalive(int fd, int idle_s)
{
    if (!idle_s)
        return;
    setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &(int){1}, sizeof(int));
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &idle_s, sizeof(int));
    /* The probes are spread over another `idle_s`. The interval is rounded up, so that it is never 0. */
    int interval_s = (idle_s + KEEPALIVE_PROBES - 1) / KEEPALIVE_PROBES;
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &interval_s, sizeof(int));
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPCNT, &(int){KEEPALIVE_PROBES}, sizeof(int));
}

/* The connections that authenticated clients leave are the budget of the unauthenticated ones. No single address may
 * take all of it. */
bool kvs_client_admits(server *s, fc_addr peer, bool tls)
{
    fc_account account = fc_account_of(&s->hash_key, peer);
    if (s->stats.clients >= s->settings.clients_max)
        return false;
    if (tls && s->connections.logins.held[account] >= TLS_LOGINS_MAX)
        return false;
    /* The budget consists of the connections that unauthenticated clients hold, and those that are still free. */
    s->connections.logins.total = s->connections.logins.used + s->settings.clients_max - s->stats.clients;
    return fc_budget_available(&s->connections.logins, account) > 0;
}

/* Returns the earlier of the idle timeout and, with TLS, the time limit of the handshake; 0 if there is neither. */
static uint32_t first_timeout_ms(const fc_kv_settings *settings, bool tls)
{
    if (!tls || !settings->auth_ms)
        return settings->idle_ms;
    if (!settings->idle_ms)
        return settings->auth_ms;
    return settings->auth_ms < settings->idle_ms ? settings->auth_ms : settings->idle_ms;
}

static void append_client(connection_list *list, client *c)
{
    c->prev = list->last;
    if (list->last)
        list->last->next = c;
    else
        list->first = c;
    list->last = c;
}

int kvs_client_open(server *s, int fd, const fc_addr *peer, fc_securer *securer)
{
    client *c = kvs_client_new(s);
    if (!c)
        return -ENOMEM;
    c->peer = *peer;
    c->resume.fn = on_resume;
    c->multi.slot = NO_SLOT;
    fc_resp_request_init(&c->request, &FC_RESP_REQUEST_LIMITS);
    fc_grow_init(&c->in, input_bytes_max(c) + CLIENT_READ_BYTES); /* The last read may cross the limit. */
    fc_grow_init(&c->replies.pushes, s->settings.output_bytes);
    fc_grow_init(&c->multi.watched, s->settings.request_bytes);
    int error = fc_conn_open(&c->conn, s->loop, fd, &conn_ops);
    if (error < 0) {
        free(c);
        return error;
    }
    enable_keepalive(fd, (int)s->connections.keepalive_s);
    RUN_HOOK(client_open, c);
    c->conn.out_high = OUT_HIGH;
    c->conn.out_low = OUT_LOW;
    c->id = ++s->connections.next_id;
    c->info.connected_ms = fc_loop_now_ms(s->loop);
    c->info.last_input_ms = c->info.connected_ms;
    uint32_t timeout_ms = first_timeout_ms(&s->settings, securer != NULL);
    if (timeout_ms)
        fc_conn_deadline(&c->conn, c->info.connected_ms + timeout_ms);
    kvs_client_update_limits(c);
    if (s->is_dozing && fc_timer_armed(&s->housekeeping)) /* Housekeeping was put off while there were no clients. */
        fc_loop_timer(s->loop, &s->housekeeping, fc_loop_now_ms(s->loop));
    append_client(&s->connections, c);
    s->stats.clients++;
    if (securer && securer->secure(securer, &c->conn, NULL, 0) < 0)
        kvs_client_close(c);
    return 0;
}

/* --- requests ----------------------------------------------------------------------------------------------------- */

/* Replies with a protocol error for the request at `p`, and closes the connection. */
static void reply_protocol_error(client *c, const char *p)
{
    fc_resp_error error = (fc_resp_error)c->request.error;
    /* The parser has one error for a length that is too large and for a malformed one. Only for the first does it point
     * at the leading digit, directly after the '$'. */
    const char *at = p + c->request.error_at;
    bool is_argument_too_long = error == FC_RESP_BAD_ARGUMENT_LENGTH && at[-1] == '$' && *at > '0' && *at <= '9';
    /* The advice about limits.request does not apply to the much lower limits before authentication. */
    bool exceeds_limits = c->authenticated && (is_argument_too_long || error == FC_RESP_REQUEST_TOO_LONG);
    char limits[128] = "";
    if (exceeds_limits)
        snprintf(limits, sizeof limits,
                 " (the limits are %u bytes per argument, and %u bytes in total; see limits.request)",
                 (unsigned)c->request.limits.bulk_max, (unsigned)c->request.limits.bytes_max);
    if (error == FC_RESP_BAD_ARGUMENT) /* Use the same error message as Redis. */
        kvs_reply_error(&c->s->out, "ERR Protocol error: expected '$', got '%c'", p[c->request.error_at]);
    else
        kvs_reply_error(&c->s->out, "ERR Protocol error: %s%s", fc_resp_error_text(error), limits);
    if (exceeds_limits) /* The client may be too busy sending to read the reply. */
        fc_event_log(FC_EVENT_WARNING, FC_EVENT_NO_GROUP, "closed a client whose request was too large%s", limits);
    c->s->stats.errors++;
    kvs_client_close_after_reply(c);
}

/* Turns replies on again after CLIENT REPLY SKIP. Returns false if the client must first wait for the skipped reply:
 * a later request could complete before it, and would lose its reply instead. */
static bool end_skip(client *c)
{
    if (c->pending)
        return defer_request(c, HELD_ORDER);
    c->replies.mode = REPLY_ON;
    return true;
}

/* Executes the requests at `p` until one must wait or the time slice is used up. Returns the bytes consumed. */
static size_t process_requests(client *c, const char *p, size_t n)
{
    server *s = c->s;
    size_t at = 0;
    size_t begin = s->out.n;
    /* The offset up to which keys have been prefetched. It starts past 0, so that a single request prefetches nothing:
     * only pipelines gain from it. */
    size_t prefetched = 1;
    uint32_t replied = 0;
    s->current = c;
    c->processing = true;
    s->out.protocol = c->protocol;
    kvs_start_timing(s);
    uint64_t slice_end_ns = s->timing.last_ns + SLICE_NS;
    while (at < n && !c->held && !c->closing) {
        /* Yield to other clients once this client's time slice is used up. A series of subscriptions is not split, or
         * a later message could overtake its rest. It takes no longer than one request for all its channels. */
        if (FC_UNLIKELY(s->timing.last_ns >= slice_end_ns) && !is_subscription(c->info.last_command)) {
            kvs_client_hold(c, HELD_SLICE);
            fc_loop_later(s->loop, &c->resume);
            break;
        }
        if (FC_UNLIKELY(c->replies.mode == REPLY_SKIPPED) && !end_skip(c))
            break;
        if (at >= prefetched)
            prefetched = at + kvs_prefetch_requests(s, c->db, p + at, n - at);
        int64_t request_bytes = fc_resp_request_parse(&c->request, p + at, n - at);
        if (request_bytes == 0) /* The request is incomplete. */
            break;
        if (request_bytes < 0) {
            if (c->pending)
                kvs_client_hold(c, HELD_ORDER); /* The parser reports the error again after the earlier replies. */
            else
                reply_protocol_error(c, p + at);
            break;
        }
        /* An empty request is skipped. One that must wait stays in the input. */
        if (c->request.argc && !kvs_handle_request(c))
            break;
        at += (size_t)request_bytes;
        bool has_replied = !c->pending && !c->blocked;
        replied += has_replied;
        /* Limit the replies to an unauthenticated client. One read can hold 20,000 requests, so a flood of connections
         * could otherwise keep the node busy writing errors. */
        if (FC_UNLIKELY(!c->authenticated) && s->out.n > begin + UNAUTHENTICATED_OUT_MAX) {
            s->stats.too_slow++;
            kvs_client_close_after_reply(c);
        }
        /* CLIENT REPLY SKIP advances by one state per request: REPLY_SKIP_NEXT, REPLY_SKIP, REPLY_SKIPPED. */
        if (FC_UNLIKELY(c->replies.mode >= REPLY_SKIP_NEXT))
            c->replies.mode = c->replies.mode == REPLY_SKIP_NEXT ? REPLY_SKIP : REPLY_SKIPPED;
        client_release_pushes(c, &c->s->out);
        if (s->out.n - begin >= OUT_FLUSH_BYTES)
            kvs_client_deliver(c, begin);
        if (c->conn.dead)
            break;
    }
    s->current = NULL;
    c->processing = false;
    kvs_record_latency(s, c->pipeline.read_ns, replied);
    kvs_client_deliver(c, begin);
    return at;
}

/* Executes buffered requests. Returns false if the client was closed. */
static bool process_buffered(client *c)
{
    c->in_at += process_requests(c, c->in.p + c->in_at, c->in.len - c->in_at);
    if (c->in_at == c->in.len) {
        c->in_at = 0;
        fc_grow_reset(&c->in, 0); /* Idle connections keep no input buffer. */
    }
    return !c->conn.dead;
}

/* Reserves space at the end of the input buffer. Returns its start and sets *capacity, or returns NULL. */
static char *reserve_input(client *c, size_t *capacity)
{
    size_t buffered = c->in.len - c->in_at;
    /* Moving a long pipeline after each read would take quadratic time, so wait until half of it is executed. */
    bool is_worth_moving = c->in_at >= buffered || !c->held || c->in.len >= input_bytes_max(c);
    if (c->in_at && is_worth_moving) {
        memmove(c->in.p, c->in.p + c->in_at, buffered);
        c->in.len = buffered;
        c->in_at = 0;
    }
    size_t want = 0;
    /* `need` is the number of bytes that the parser requires to continue with the incomplete request. */
    if (!c->held && c->request.need > buffered)
        want = c->request.need - buffered;
    /* Grow the buffer by at most its current size, so that a client cannot force a large allocation just by declaring a
     * long argument. */
    if (want > buffered + CLIENT_READ_BYTES)
        want = buffered + CLIENT_READ_BYTES;
    if (want < CLIENT_READ_BYTES / 4) /* Avoid very small reads. */
        want = CLIENT_READ_BYTES / 4;
    if (!fc_grow_reserve(&c->in, want))
        return NULL;
    *capacity = c->in.cap - c->in.len;
    return c->in.p + c->in.len;
}

/* Reads once from the socket, and executes what has arrived. A client without buffered input uses the shared buffer,
 * and keeps only what it cannot execute yet. */
static void receive(client *c)
{
    server *s = c->s;
    fc_conn *conn = &c->conn;
    bool buffered = c->in.len > 0;
    size_t capacity = CLIENT_READ_BYTES;
    char *p = buffered ? reserve_input(c, &capacity) : s->connections.in;
    ssize_t received = p ? fc_conn_recv(conn, p, capacity) : -ENOMEM;
    if (received == -EAGAIN)
        return;
    if (received == 0 && !c->blocked && !c->closing) { /* A half-closed client still receives its replies. */
        c->read_eof = true;
        fc_loop_later(s->loop, &c->resume);
        return;
    }
    if (received <= 0) {
        kvs_client_close(c);
        return;
    }
    s->stats.bytes_in += (uint64_t)received;
    c->pipeline.read_ns = c->s->loop->now_ns;
    c->info.last_input_ms = fc_loop_now_ms(s->loop);
    if (c->closing) {
        /* Discard the input, because the connection is being closed. */
    } else if (buffered) {
        c->in.len += (size_t)received;
        if (!c->held && !process_buffered(c))
            return;
    } else {
        size_t used = c->held ? 0 : process_requests(c, p, (size_t)received);
        if (conn->dead)
            return;
        if (used < (size_t)received && !fc_grow_add(&c->in, p + used, (size_t)received - used)) {
            kvs_client_close(c);
            return;
        }
    }
    if (conn->readable)
        fc_conn_schedule_read(conn);
}

/* Returns whether a client whose requests have to wait has sent all that is buffered for it.
 *
 * Most clients send a whole pipeline before they read a reply. If such a client waits for its output to drain, and this
 * node stopped reading, each would wait for the other forever. So its input may grow as large as one request, or
 * as its output could have, whichever is less. */
static bool is_input_full(const client *c)
{
    size_t buffered = c->in.len - c->in_at;
    if (buffered < HELD_IN_BYTES)
        return false;
    if (!(c->held & HELD_OUTPUT))
        return true;
    return c->in.len >= input_bytes_max(c) || buffered >= c->s->settings.output_bytes;
}

/* Reads from a client's socket, unless its input buffer is full of requests that have to wait. */
static void on_read(fc_conn *conn)
{
    client *c = FC_CONTAINER_OF(conn, client, conn);
    /* Reading from a blocked client must never stop. Its disconnect would go unnoticed behind the unread input, and an
     * element could be popped for a client that has left. If its input buffer overflows, its command fails instead. */
    if (c->blocked && c->in.len - c->in_at >= input_bytes_max(c))
        c->s->blocking->unblock(c,
                                "UNBLOCKED the requests sent after a blocking command must not exceed limits.request");
    if (conn->dead)
        return;
    /* Stop reading if the input buffer is full and the client's requests are paused or about to resume. on_resume
     * executes the buffered requests and restarts reading. */
    bool is_full = is_input_full(c);
    /* A client in its last retry is about to stop blocking, so it may be paused like any other. */
    bool is_blocked = c->blocked && !c->blocked->last_retry;
    bool is_waiting = c->held || (c->resume.queued && !c->closing);
    if (is_full && !is_blocked && is_waiting) {
        fc_conn_pause(conn);
        return;
    }
    receive(c);
}

/* Closing a socket with unread input resets the connection, and the client could lose its final error reply. So shut
 * down the write side first, and close after a delay. */
static void close_gracefully(client *c)
{
    if (c->read_eof) {
        kvs_client_close(c);
        return;
    }
    fc_conn_shutdown_write(&c->conn);
    fc_conn_deadline(&c->conn, fc_loop_now_ms(c->s->loop) + LINGER_MS);
}

/* Flushes output and executes buffered requests. Runs when a paused client may continue or has new output. */
static void on_resume(fc_loop *loop, fc_task *task)
{
    client *c = FC_CONTAINER_OF(task, client, resume);
    if (c->conn.dead) {
        kvs_client_free_if_unused(c);
        return;
    }
    c->held &= (uint8_t)~HELD_SLICE; /* The client gets a new time slice. */
    if (c->conn.out.len && !kvs_client_flush(c))
        return;
    if (!c->closing && !c->held && c->in.len && !process_buffered(c))
        return;
    if (c->closing || c->read_eof) {
        /* The connection closes only once every request has been replied to, and all output has been sent. */
        if (!c->conn.out.len && !c->pending && !c->held)
            close_gracefully(c);
    } else if (!c->held) {
        fc_conn_resume(&c->conn);
        /* Input that arrived while the client was blocked on a key may still be unread, so schedule a read. */
        if (c->conn.readable)
            fc_conn_schedule_read(&c->conn);
    }
}
