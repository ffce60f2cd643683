/* A connection: requests come in, replies go out, and each may have to wait for the other. */
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "internal.h"

#define IN_BYTES 65536u          /* read at a time */
#define HELD_IN_BYTES (1u << 20) /* requests behind one that waits: more stay in the socket */
#define OUT_STEP 262144u         /* replies gathered before they are sent */
#define OUT_HIGH (1u << 20)      /* a client that leaves so much unread is not served until it has read some */
#define OUT_LOW (OUT_HIGH / 4)
#define LAST_REPLY_MS 60000u /* write timeout of a closing client if there is no idle timeout */
#define LINGER_MS 1000u
#define KEEPALIVE_S 300 /* as in Redis */
#define KEEPALIVE_PROBES 3
#define ARGS_STRANGER 10u /* Redis' limits before AUTH (CVE-2021-32675) */
#define BULK_STRANGER 16384u
#define UNAUTHENTICATED_OUT_MAX 16384u /* Unread replies before AUTH (CVE-2025-21605). */
#define SLICE_NS (5 * FC_NS_PER_MS)    /* A pipeline then yields to other clients. Measured with the coarse clock. */

static void on_read(fc_conn *conn);
static void on_drain(fc_conn *conn) { client_release(FC_CONTAINER_OF(conn, client, conn), HELD_OUTPUT); }
static void on_broken(fc_conn *conn, int error)
{
    (void)error;
    client_close(FC_CONTAINER_OF(conn, client, conn));
}

static void on_sent(fc_conn *conn)
{
    client *c = FC_CONTAINER_OF(conn, client, conn);
    if (c->closing || c->at_end)
        fc_loop_later(c->s->loop, &c->turn);
}

/* Return when the client was last active. As in Redis, blocked clients and subscribers are never idle. */
static uint64_t active_ms(client *c)
{
    if (!c->closing && (c->unanswered || c->waiting || subscriptions(c)))
        return fc_loop_now_ms(c->s->loop);
    uint64_t read = fc_conn_progress_ms(&c->conn);
    uint64_t sent = c->conn.received_ms > c->heard_ms ? c->conn.received_ms : c->heard_ms;
    return c->closing || read > sent ? read : sent; /* The input of a closing client is discarded. */
}

/* Return when the client must have finished its TLS handshake and authenticated; 0 if it has, or there is no limit. */
static uint64_t login_deadline_ms(const client *c)
{
    const fc_transport *tls = c->conn.transport;
    uint32_t auth_ms = c->s->settings.auth_ms;
    return auth_ms && tls && tls->ops->handshaking(&c->conn) ? c->since_ms + auth_ms : c->auth_deadline_ms;
}

/* Close a client that is idle or has not authenticated in time. */
static void on_timeout(fc_conn *conn)
{
    client *c = FC_CONTAINER_OF(conn, client, conn);
    uint32_t idle_ms = c->s->settings.idle_ms;
    uint64_t now = fc_loop_now_ms(c->s->loop), login_ms = login_deadline_ms(c);
    if (login_ms && !c->closing) {
        if (now >= login_ms)
            client_close(c);
        else
            fc_conn_deadline(conn, login_ms);
        return;
    }
    if (!idle_ms && !c->closing)
        return;
    if (c->closing && !fc_conn_backlog(conn)) {
        client_close(c);
        return;
    }
    uint64_t at = active_ms(c) + (idle_ms ? idle_ms : LAST_REPLY_MS);
    if (at > now) {
        fc_conn_deadline(conn, at);
    } else {
        c->s->stats.timed_out++;
        client_close(c);
    }
}

static void free_client(client *c)
{
    for (uint32_t i = 0; i < c->early_room; i++)
        free(c->early[i]);
    free(c->early);
    fc_resp_request_free(&c->request);
    free(c->in.p);
    free(c->seen);
    free(c->watched.p);
    free(c->name);
    free(c->lib_name);
    free(c->lib_version);
    free(c);
}

/* Batches and the loop may still point at it. */
static void let_go(client *c)
{
    if (c->gone && !c->unanswered && !c->turn.queued)
        free_client(c);
}

static void on_closed(fc_conn *conn)
{
    client *c = FC_CONTAINER_OF(conn, client, conn);
    c->gone = true;
    let_go(c);
}

static const fc_conn_ops conn_ops = {
    .read = on_read,
    .drain = on_drain,
    .sent = on_sent,
    .timeout = on_timeout,
    .broken = on_broken,
    .closed = on_closed,
};

static void on_turn(fc_loop *loop, fc_task *task);

void client_limits(client *c)
{
    uint32_t max = c->s->settings.request_bytes;
    c->request.limits = (fc_resp_request_limits){
        .args_max = c->authenticated ? 1u << 20 : ARGS_STRANGER,
        .bulk_max = c->authenticated || max < BULK_STRANGER ? max : BULK_STRANGER,
        .bytes_max = max,
        .inline_max = 65536u,
    };
    if (c->authenticated) {
        c->auth_deadline_ms = 0;
    } else if (!c->auth_deadline_ms && c->s->settings.auth_ms) { /* RESET must not extend a running deadline. */
        c->auth_deadline_ms = fc_loop_now_ms(c->s->loop) + c->s->settings.auth_ms;
        if (!c->conn.deadline_ms || c->auth_deadline_ms < c->conn.deadline_ms)
            fc_conn_deadline(&c->conn, c->auth_deadline_ms);
    }
}

/* Detect peers that vanished without closing the connection. Fails harmlessly on a Unix socket. */
static void enable_keepalive(int fd)
{
    setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &(int){1}, sizeof(int));
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &(int){KEEPALIVE_S}, sizeof(int));
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &(int){KEEPALIVE_S / KEEPALIVE_PROBES}, sizeof(int));
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPCNT, &(int){KEEPALIVE_PROBES}, sizeof(int));
}

int client_open(server *s, int fd, const fc_addr *peer, fc_securer *securer)
{
    client *c = calloc(1, sizeof *c);
    if (!c)
        return -ENOMEM;
    c->s = s;
    c->peer = *peer;
    c->protocol = 2;
    c->authenticated = !s->settings.password[0];
    c->turn.fn = on_turn;
    c->slot = NO_SLOT;
    c->next_turn = 1;
    c->read = c->write = -1;
    fc_resp_request_init(&c->request, &FC_RESP_REQUEST_LIMITS);
    fc_grow_init(&c->in, (size_t)s->settings.request_bytes + HELD_IN_BYTES + IN_BYTES);
    fc_grow_init(&c->watched, s->settings.request_bytes);
    int error = fc_conn_open(&c->conn, s->loop, fd, &conn_ops);
    if (error < 0) {
        free(c);
        return error;
    }
    enable_keepalive(fd);
    c->conn.out_high = OUT_HIGH;
    c->conn.out_low = OUT_LOW;
    c->id = ++s->next_id;
    c->since_ms = c->heard_ms = fc_loop_now_ms(s->loop);
    uint32_t first_ms = s->settings.idle_ms;
    if (securer && s->settings.auth_ms && (!first_ms || s->settings.auth_ms < first_ms))
        first_ms = s->settings.auth_ms;
    if (first_ms)
        fc_conn_deadline(&c->conn, c->since_ms + first_ms);
    client_limits(c);
    c->prev = s->last_client;
    *(s->last_client ? &s->last_client->next : &s->clients) = c;
    s->last_client = c;
    s->stats.clients++;
    if (securer && securer->secure(securer, &c->conn, NULL, 0) < 0)
        client_close(c);
    return 0;
}

client *client_for_call(server *s, fc_kv_call *call)
{
    client *c = calloc(1, sizeof *c);
    if (!c)
        return NULL;
    c->s = s;
    c->call = call;
    c->protocol = 2;
    c->next_turn = 1;
    c->read = c->write = -1;
    c->conn.dead = c->gone = true; /* it goes with its answer */
    return c;
}

static void drop_tail(client *c)
{
    if (c->tail)
        fc_buf_unref(c->tail);
    c->tail = NULL;
}

void client_close(client *c)
{
    server *s = c->s;
    if (c->conn.dead)
        return;
    client_forget(c);
    replicas_waited(c);
    drop_tail(c);
    if (c->held & HELD_ROOM) {
        client **at = &s->held_first;
        while (*at != c)
            at = &(*at)->next_held;
        *at = c->next_held;
    }
    *(c->prev ? &c->prev->next : &s->clients) = c->next;
    *(c->next ? &c->next->prev : &s->last_client) = c->prev;
    s->stats.clients--;
    fc_conn_close(&c->conn);
}

void client_close_soon(client *c)
{
    if (c->conn.dead)
        return;
    c->closing = true;
    fc_loop_later(c->s->loop, &c->turn);
}

/* --- replies ------------------------------------------------------------------------------------------------------ */

/* Behind what is queued, in a buffer that it shares with what follows. */
static int queue(client *c, const char *p, size_t n)
{
    while (n) {
        if (!c->tail || !fc_buf_room(c->tail)) {
            drop_tail(c);
            c->tail = fc_buf_get(c->s->loop->bufs, n < FC_BUF_LARGE ? n : FC_BUF_LARGE);
            if (!c->tail)
                return -ENOMEM;
        }
        size_t part = n < fc_buf_room(c->tail) ? n : fc_buf_room(c->tail);
        char *to = c->tail->data + c->tail->used;
        memcpy(to, p, part);
        int error = fc_conn_write(&c->conn, c->tail, to, part);
        if (error < 0)
            return error;
        c->tail->used += (uint32_t)part;
        p += part;
        n -= part;
    }
    return 0;
}

/* Sends what is queued. False: the client is closed. */
static bool flush(client *c)
{
    server *s = c->s;
    if (fc_conn_flush(&c->conn) < 0) {
        client_close(c);
        return false;
    }
    if (!c->conn.out.len)
        drop_tail(c);
    if (FC_UNLIKELY(c->conn.out.bytes > (c->authenticated ? s->settings.output_bytes : UNAUTHENTICATED_OUT_MAX))) {
        s->stats.too_slow++;
        client_close(c);
        return false;
    }
    if (fc_conn_full(&c->conn))
        client_hold(c, HELD_OUTPUT);
    return true;
}

void client_deliver(client *c, size_t begin)
{
    server *s = c->s;
    size_t n = s->out.n - begin;
    s->out.n = begin;
    if (FC_UNLIKELY(c->call != NULL) && n)
        c->call->answered(c->call, (fc_slice){s->out.p + begin, n});
    if (!n || c->conn.dead)
        return;
    const char *p = s->out.p + begin;
    s->stats.bytes_out += n;
    if (!c->conn.out.len && !c->conn.transport) {
        ssize_t sent = fc_conn_send(&c->conn, p, n);
        if (sent < 0) {
            client_close(c);
            return;
        }
        if ((size_t)sent == n)
            return;
        p += sent;
        n -= (size_t)sent;
    }
    if (queue(c, p, n) < 0)
        client_close(c);
    else
        flush(c);
}

void client_push(client *c, const char *p, size_t n)
{
    if (c == c->s->current) {
        fc_resp_put_raw(&c->s->out, p, n);
        return;
    }
    if (c->conn.dead)
        return;
    c->s->stats.bytes_out += n;
    if (queue(c, p, n) < 0)
        client_close(c);
    else
        fc_loop_later(c->s->loop, &c->turn);
}

void client_answer_done(client *c, size_t from)
{
    fc_resp_out *out = &c->s->out;
    if (FC_UNLIKELY(out->failed)) {
        out->failed = false;
        out->n = from;
        PUT_ERROR(out, "ERR The reply is longer than may wait for a client (limits.output)");
    }
    if (FC_LIKELY(c->reply == REPLY_ON))
        return;
    out->n = from;
    if (c->reply == REPLY_SKIP)
        c->reply = REPLY_ON;
}

/* --- the order of answers ----------------------------------------------------------------------------------------- */

void client_expects(client *c, const shard *sh)
{
    c->last_turn++;
    c->last_shard = sh->number;
    c->unanswered++;
}

/* What follows the answer that was just given. */
static void add_early(client *c)
{
    while (c->early_count) {
        early **at = &c->early[c->next_turn & (c->early_room - 1)], *e = *at;
        if (!e)
            return;
        fc_resp_put_raw(&c->s->out, e->p, e->n);
        c->early_bytes -= e->n;
        c->early_count--;
        c->next_turn++;
        *at = NULL;
        free(e);
    }
    free(c->early);
    c->early = NULL;
    c->early_room = 0;
}

/* Each turn that is out has a place of its own. A pipeline may have a million. */
static bool early_room_for(client *c, uint32_t out)
{
    uint32_t room = c->early_room ? c->early_room : 16;
    while (room <= out)
        room *= 2;
    if (room == c->early_room)
        return true;
    early **wider = calloc(room, sizeof *wider);
    if (!wider)
        return false;
    for (uint32_t i = 0; i < c->early_room; i++)
        if (c->early[i])
            wider[c->early[i]->turn & (room - 1)] = c->early[i];
    free(c->early);
    c->early = wider;
    c->early_room = room;
    return true;
}

void client_in_turn(client *c, uint32_t turn, size_t from)
{
    fc_resp_out *out = &c->s->out;
    if (FC_LIKELY(turn == c->next_turn)) {
        c->next_turn++;
        if (FC_UNLIKELY(c->early != NULL))
            add_early(c);
        return;
    }
    size_t n = out->n - from;
    out->n = from;
    if (c->conn.dead)
        return;
    bool fits = c->early_bytes + n <= c->s->settings.output_bytes && early_room_for(c, c->last_turn - c->next_turn);
    early *e = fits ? malloc(sizeof *e + n) : NULL;
    if (!e) {
        client_close(c); /* without this one the others would be taken for it */
        return;
    }
    *e = (early){.turn = turn, .n = n};
    memcpy(e->p, out->p + from, n);
    c->early[turn & (c->early_room - 1)] = e;
    c->early_bytes += n;
    c->early_count++;
}

void client_answered(client *c, uint32_t count)
{
    c->unanswered -= count;
    if (c->unanswered)
        return;
    if (c->conn.dead) {
        let_go(c);
        return;
    }
    client_release(c, HELD_ORDER);
    if (c->closing || c->at_end)
        fc_loop_later(c->s->loop, &c->turn);
}

/* --- requests ----------------------------------------------------------------------------------------------------- */

void client_hold(client *c, uint8_t why)
{
    if (why == HELD_ROOM && !(c->held & HELD_ROOM)) {
        c->next_held = c->s->held_first;
        c->s->held_first = c;
    }
    c->held |= why;
}

void client_release(client *c, uint8_t why)
{
    if (!(c->held & why))
        return;
    c->held &= (uint8_t)~why;
    if (!c->held && !c->conn.dead)
        fc_loop_later(c->s->loop, &c->turn);
}

void clients_release_held(server *s)
{
    if (s->waiting_bytes < s->flight_bytes / 2)
        clients_release_all_held(s);
}

void clients_release_all_held(server *s)
{
    while (s->held_first) {
        client *c = s->held_first;
        s->held_first = c->next_held;
        client_release(c, HELD_ROOM);
    }
}

/* p: the request. */
static void refuse_protocol(client *c, const char *p)
{
    const char *what = fc_resp_error_text((fc_resp_error)c->request.error);
    if (c->request.error == FC_RESP_BAD_ARGUMENT) /* as Redis says it */
        answer_error(&c->s->out, "ERR Protocol error: expected '$', got '%c'", p[c->request.error_at]);
    else
        answer_error(&c->s->out, "ERR Protocol error: %s", what);
    c->s->stats.errors++;
    client_close_soon(c);
}

/* Executes the requests at `p` until one must wait or the time slice is used up. Returns the bytes consumed. */
static size_t handle(client *c, const char *p, size_t n)
{
    server *s = c->s;
    size_t at = 0, begin = s->out.n, ahead = 1; /* not before the first request: most are alone */
    s->current = c;
    s->out.protocol = c->protocol;
    slow_begin(s);
    uint64_t slice_end_ns = s->coarse_ns + SLICE_NS;
    while (at < n && !c->held && !c->closing) {
        if (FC_UNLIKELY(s->coarse_ns >= slice_end_ns)) { /* slow_look updates the clock after each command. */
            client_hold(c, HELD_SLICE);
            fc_loop_later(s->loop, &c->turn);
            break;
        }
        if (at >= ahead)
            ahead = at + look_ahead(s, p + at, n - at);
        int64_t used = fc_resp_request_parse(&c->request, p + at, n - at);
        if (used <= 0) {
            if (used < 0)
                refuse_protocol(c, p + at);
            break;
        }
        if (c->request.argc && !handle_request(c))
            break;
        at += (size_t)used;
        if (s->out.n - begin >= OUT_STEP)
            client_deliver(c, begin);
        if (c->conn.dead)
            break;
    }
    s->current = NULL;
    client_deliver(c, begin);
    return at;
}

/* Requests that were kept; false: the client is closed. */
static bool handle_kept(client *c)
{
    c->in_at += handle(c, c->in.p + c->in_at, c->in.len - c->in_at);
    if (c->in_at == c->in.len) {
        c->in_at = 0;
        fc_grow_reset(&c->in, 0); /* an idle connection has no buffer */
    }
    return !c->conn.dead;
}

/* Room behind what is kept, for at least what its request needs. */
static char *room_behind(client *c, size_t *room)
{
    size_t kept = c->in.len - c->in_at;
    if (c->in_at) {
        memmove(c->in.p, c->in.p + c->in_at, kept);
        c->in.len = kept;
        c->in_at = 0;
    }
    size_t want = !c->held && c->request.need > kept ? c->request.need - kept : 0;
    /* Not all at once for what was only announced: the buffer doubles as bytes come. */
    if (want > kept + IN_BYTES)
        want = kept + IN_BYTES;
    if (!fc_grow_room(&c->in, want > IN_BYTES / 4 ? want : IN_BYTES / 4))
        return NULL;
    *room = c->in.cap - c->in.len;
    return c->in.p + c->in.len;
}

static void on_read(fc_conn *conn)
{
    client *c = FC_CONTAINER_OF(conn, client, conn);
    server *s = c->s;
    /* A client that was just released may have a full buffer. Its turn executes those requests and resumes reading. */
    if (c->in.len - c->in_at >= HELD_IN_BYTES && (c->held || (c->turn.queued && !c->closing))) {
        if (!c->waiting)
            fc_conn_pause(conn);
        else if (conn->peer_closed)
            client_close(c);
        return;
    }
    bool kept = c->in.len > 0;
    size_t room = IN_BYTES;
    char *p = kept ? room_behind(c, &room) : s->in;
    ssize_t got = p ? fc_conn_recv(conn, p, room) : -ENOMEM;
    if (got == -EAGAIN)
        return;
    if (got == 0 && !c->waiting && !c->closing) { /* it says no more, and may still want its answers */
        c->at_end = true;
        fc_loop_later(s->loop, &c->turn);
        return;
    }
    if (got <= 0) {
        client_close(c);
        return;
    }
    s->stats.bytes_in += (uint64_t)got;
    c->heard_ms = fc_loop_now_ms(s->loop);
    if (c->closing) {
        if (conn->readable)
            fc_conn_again(conn);
        return;
    }
    if (kept) {
        c->in.len += (size_t)got;
        if (!c->held && !handle_kept(c))
            return;
    } else {
        size_t used = c->held ? 0 : handle(c, p, (size_t)got);
        if (conn->dead)
            return;
        if (used < (size_t)got && !fc_grow_add(&c->in, p + used, (size_t)got - used)) {
            client_close(c);
            return;
        }
    }
    if (conn->readable)
        fc_conn_again(conn);
}

/* Closing with bytes unread would reset the connection, and take from the client what it has not read yet: after an
 * error it is to see why. So it gets the end first, and a moment to notice. */
static void leave(client *c)
{
    if (c->at_end) {
        client_close(c);
        return;
    }
    fc_conn_shutdown_write(&c->conn);
    fc_conn_deadline(&c->conn, fc_loop_now_ms(c->s->loop) + LINGER_MS);
}

/* What kept it is over, or something was queued for it. */
static void on_turn(fc_loop *loop, fc_task *task)
{
    (void)loop;
    client *c = FC_CONTAINER_OF(task, client, turn);
    if (c->conn.dead) {
        let_go(c);
        return;
    }
    c->held &= (uint8_t)~HELD_SLICE;
    if (c->conn.out.len && !flush(c))
        return;
    if (!c->closing && !c->held && c->in.len && !handle_kept(c))
        return;
    if (c->closing || c->at_end) {
        if (!c->conn.out.len && !c->unanswered && !c->held)
            leave(c);
    } else if (!c->held) {
        fc_conn_resume(&c->conn);
        if (c->conn.readable) /* A blocked client stops reading without pausing. */
            fc_conn_again(&c->conn);
    }
}
