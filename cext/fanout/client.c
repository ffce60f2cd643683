/* A WebSocket or stream client: sending and receiving frames, pings, write timeouts and closing. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "internal.h"

#define CLOSE_WAIT_MS 2000u /* Time to wait for the client's Close frame. */
#define READING_MS 1000u    /* A client that has accepted output within this time is still reading. */
#define OVERDRAFT_FACTOR 4u
#define INFLATER_BYTES (40u << 10) /* The state and the window of zlib. */

static inline uint64_t now_ms(const fc_client *c) { return fc_loop_now_ms(c->conn.loop); }
static inline fc_client *client_of(fc_conn *conn) { return FC_CONTAINER_OF(conn, fc_client, conn); }

/* --- budgets --- */

/* Charge the client's account for what the client buffers now. */
static void update_charge(fc_client *c)
{
    const fc_client_input *in = c->input;
    size_t bytes = c->conn.out.bytes;
    if (!bytes)
        c->excess = 0;
    if (in)
        bytes += in->reader.text.cap + (in->reader.inflater ? INFLATER_BYTES : 0) + (in->rest ? in->rest_len : 0);
    fc_budget_release(&c->fanout->memory, c->account, c->charged);
    c->charged = bytes < UINT32_MAX ? (uint32_t)bytes : UINT32_MAX;
    fc_budget_charge(&c->fanout->memory, c->account, c->charged);
}

/* A crowd of slow readers can use up the total with one message each. An account that holds little may therefore
 * overdraw it, up to a limit. */
static uint64_t memory_available(const fc_client *c)
{
    const fc_budget *memory = &c->fanout->memory;
    uint64_t share = fc_budget_available(memory, c->account), held = memory->held[c->account];
    uint64_t little = memory->used / OVERDRAFT_FACTOR < memory->total ? memory->total / 32 : 0;
    return little > held + share ? little - held : share;
}

bool fc_client_has_room(const fc_client *c, size_t n)
{
    return c->conn.out.bytes + n <= SMALL_BYTES || n <= memory_available(c);
}

static void close_over_share(fc_client *c)
{
    static const char reason[] = "too much data is buffered; try again later";
    fc_client_close(c, FC_FANOUT_TRY_LATER, (fc_slice){reason, sizeof reason - 1});
}

bool fc_client_set_account(fc_client *c, fc_account account)
{
    fc_fanout *f = c->fanout;
    fc_budget_release(&f->connections, c->account, 1);
    fc_budget_release(&f->memory, c->account, c->charged);
    if (fc_budget_available(&f->connections, account))
        c->account = account;
    fc_budget_charge(&f->connections, c->account, 1);
    fc_budget_charge(&f->memory, c->account, c->charged);
    return c->account == account;
}

/* --- deadlines ---------------------------------------------------------------------------------------------------- */

/* Return whether output is waiting for the client's socket. */
static bool has_pending_output(const fc_client *c) { return c->lagging || c->conn.out.len; }

void fanout_arm_deadline(fc_client *c)
{
    uint64_t at = c->ping_at_ms, slow_at = c->progress_at_ms + c->policy->write_ms;
    if (c->conn.dead || c->closing || c->broken)
        return;
    if (has_pending_output(c) && (at == 0 || slow_at < at))
        at = slow_at;
    fc_conn_deadline(&c->conn, at);
}

void fanout_note_progress(fc_client *c) { c->progress_at_ms = now_ms(c); }

/* Close the client if it has not read any output within the write timeout. Returns true if it was closed. */
static bool close_if_stalled(fc_client *c)
{
    uint64_t progress = fc_conn_progress_ms(&c->conn);
    if (progress > c->progress_at_ms)
        c->progress_at_ms = progress;
    if (now_ms(c) < c->progress_at_ms + c->policy->write_ms)
        return false;
    c->fanout->stats.slow++;
    fc_client_close(c, FC_FANOUT_SLOW, (fc_slice){"slow", 4});
    return true;
}

static void ping(fc_client *c)
{
    const fc_client_policy *m = c->policy;
    c->pinged = m->pong_ms != 0;
    c->ping_at_ms = now_ms(c) + (c->pinged ? m->pong_ms : m->ping_ms);
    fc_client_send(c, m->ping.n ? encoding_of(c, NULL)->byte0 : FC_WS_FIN | FC_WS_PING, m->ping.p, m->ping.n);
}

static void on_timeout(fc_conn *conn)
{
    fc_client *c = client_of(conn);
    uint64_t now = now_ms(c);
    /* Keep waiting while the client is still reading the data that was queued before our Close frame. */
    if (c->closing) {
        if (fc_conn_backlog(conn) && now < fc_conn_progress_ms(conn) + c->policy->write_ms)
            fc_conn_deadline(conn, now + CLOSE_WAIT_MS);
        else
            fc_conn_close(conn);
        return;
    }
    if (has_pending_output(c) && now >= c->progress_at_ms + c->policy->write_ms && close_if_stalled(c))
        return;
    if (c->ping_at_ms && now >= c->ping_at_ms) {
        /* Postpone the ping if output is backlogged (the write timeout applies instead) or if reading is paused (the
         * pong would not be seen). In the second case, `fc_client_resume` takes over. */
        bool backlog = has_pending_output(c) || fc_conn_backlog(conn);
        if (backlog && close_if_stalled(c))
            return;
        if (backlog) {
            c->ping_at_ms = now + c->policy->ping_ms;
        } else if (conn->paused) {
            c->ping_at_ms = c->pinged ? now + c->policy->ping_ms : 0;
        } else if (c->pinged) {
            c->fanout->stats.ping_timeouts++;
            fc_client_close(c, FC_FANOUT_NO_PONG, (fc_slice){"no pong", 7});
            return;
        } else {
            ping(c);
        }
    }
    fanout_arm_deadline(c);
}

bool fc_client_pong(fc_client *c)
{
    bool was_pinged = c->pinged;
    if (was_pinged) {
        c->pinged = false;
        c->pongs++;
        c->ping_at_ms = now_ms(c) + c->policy->ping_ms;
        fanout_arm_deadline(c);
    }
    return was_pinged;
}

void fc_client_probe(fc_client *c)
{
    if (!is_stream(c)) {
        fc_client_send(c, FC_WS_FIN | FC_WS_PING, "", 0);
    } else if (c->ping_at_ms && !c->pinged) {
        ping(c);
        fanout_arm_deadline(c);
    }
}

bool fc_client_is_busy(fc_client *c)
{
    fc_conn *conn = &c->conn;
    if (conn->paused)
        return true;
    return (c->lagging || fc_conn_backlog(conn)) && now_ms(c) < fc_conn_progress_ms(conn) + READING_MS;
}

/* --- output --- */

static void flush(fc_client *c)
{
    if (fc_conn_flush(&c->conn) < 0) {
        fanout_stop_writing(c);
    } else if (c->conn.out.len) {
        fanout_arm_deadline(c);
    } else if (c->lagging && c->conn.writable) {
        list_append(&c->fanout->lagging, &c->link);
        fanout_schedule(c->fanout);
    }
    update_charge(c);
}

static int queue(fc_client *c, const char *p, size_t n)
{
    if (!has_pending_output(c))
        fanout_note_progress(c);
    int rc = fc_conn_write_copy(&c->conn, p, n);
    update_charge(c);
    return rc;
}

void fanout_queue_remainder(fc_client *c, const char *p, size_t n)
{
    c->conn.out_high = c->policy->queue_max + (uint32_t)(c->conn.out.bytes + n);
    if (queue(c, p, n) < 0) {
        c->code = FC_FANOUT_SLOW;
        fc_conn_abort(&c->conn);
    }
}

static bool fits_in_queue(const fc_client *c, size_t n)
{
    return !c->conn.out.len || c->conn.out.bytes + n <= c->conn.out_high;
}

int fc_client_send(fc_client *c, uint8_t byte0, const char *p, size_t n)
{
    char head[FC_WS_HEAD_MAX];
    /* The output queue is over its limit. Try to flush it before treating the client as too slow. */
    if (!fits_in_queue(c, n) || !fc_client_has_room(c, n)) {
        c->conn.writable = true;
        flush(c);
    }
    /* A few small messages may follow a large one, so that a download that was admitted can finish. */
    if (!fc_client_has_room(c, n) &&
        (n > SMALL_BYTES || (c->excess += (uint16_t)(n + FC_WS_HEAD_MAX)) > 2 * SMALL_BYTES))
        close_over_share(c);
    if (c->conn.dead || c->closing || c->broken)
        return -EPIPE;
    if (!fits_in_queue(c, n)) {
        c->fanout->stats.slow++;
        fc_client_close(c, FC_FANOUT_SLOW, (fc_slice){"slow", 4});
        return -EPIPE;
    }
    if (c->compresses && !(byte0 & 8) && fanout_compress(c->fanout, byte0, p, n)) {
        byte0 |= FC_WS_RSV1;
        p = c->fanout->compressed.p;
        n = c->fanout->compressed.len;
    }
    int rc = is_stream(c) ? 0 : queue(c, head, fc_ws_head_write(head, byte0, n, NULL));
    if (rc == 0 && n)
        rc = queue(c, p, n);
    if (rc < 0) {
        fc_conn_abort(&c->conn); /* Abort, because a partial frame may have been queued. */
        return rc;
    }
    if (!c->reading)
        flush(c);
    return 0;
}

/* Remove all of the client's subscriptions, and stop sending it any messages that it missed. */
static void unsubscribe_all(fc_client *c)
{
    while (c->subscriptions)
        fc_client_unsubscribe(c, c->subscriptions->topic->slot);
    fanout_stop_lagging(c);
}

void fanout_stop_writing(fc_client *c)
{
    fc_conn *conn = &c->conn;
    if (c->closing || !c->policy->reads_to_end) {
        fc_conn_close(conn);
        return;
    }
    /* Call shutdown(2) only once. Each call triggers a socket event that leads back to this function, which would cause
     * a busy loop while reading from the client is paused. */
    if (c->broken)
        return;
    c->broken = true;
    unsubscribe_all(c);
    fc_outq_clear(&conn->out);
    fc_conn_deadline(conn, 0);
    shutdown(conn->io.fd, SHUT_RDWR); /* Make reads return EOF after the bytes that have already arrived. */
    conn->peer_closed = conn->readable = true;
    fc_conn_schedule_read(conn);
}

static int queue_close_frame(fc_client *c, uint16_t code, fc_slice reason)
{
    char frame[2 + FC_WS_CONTROL_MAX];
    frame[0] = (char)(FC_WS_FIN | FC_WS_CLOSE);
    frame[1] = (char)(code == FC_WS_NO_CODE ? 0 : reason.n + 2);
    frame[2] = (char)(code >> 8);
    frame[3] = (char)(code & 255);
    memcpy(frame + 4, reason.p, reason.n);
    return queue(c, frame, 2 + (size_t)frame[1]);
}

static int queue_close_message(fc_client *c, uint16_t code, fc_slice reason)
{
    fc_grow *message = &c->fanout->encoded;
    message->len = 0;
    c->fanout->ops->close_message(c, code, reason, message);
    return message->len ? queue(c, message->p, message->len) : 0;
}

void fc_client_close(fc_client *c, uint16_t code, fc_slice reason)
{
    if (c->conn.dead || c->closing)
        return;
    unsubscribe_all(c);
    c->code = code;
    c->closing = true;
    if (c->broken) {
        fc_conn_close(&c->conn);
        return;
    }
    if (reason.n > FC_WS_REASON_MAX)
        reason.n = FC_WS_REASON_MAX - fc_utf8_incomplete_tail(reason.p, FC_WS_REASON_MAX);
    if ((is_stream(c) ? queue_close_message : queue_close_frame)(c, code, reason) == 0)
        flush(c);
    if (is_stream(c) && !c->conn.out.len) /* A stream has no closing handshake. */
        fc_conn_close(&c->conn);
    if (c->conn.dead)
        return;
    fc_conn_deadline(&c->conn, now_ms(c) + CLOSE_WAIT_MS);
    fc_client_resume(c); /* Reading must continue to receive the client's Close frame. */
}

/* --- input --- */

/* Close the client if the `size` bytes that its current message occupies exceed its share of memory. It cannot wait,
 * because partly received messages would wait for each other. */
static void limit_input(fc_client *c, size_t size)
{
    if (size <= SMALL_BYTES)
        return;
    update_charge(c);
    if (memory_available(c))
        return;
    close_over_share(c);
    fc_conn_close(&c->conn); /* The client's Close frame would arrive only after the rest of its message. */
}

/* Allocate c->input unless it exists. Returns false if out of memory. */
static bool ensure_input(fc_client *c)
{
    if (c->input)
        return true;
    fc_ws_options options = {
        .masking = FC_WS_MASK_REQUIRED, .frame_max = c->message_max, .message_max = c->message_max};
    c->input = malloc(sizeof *c->input);
    if (!c->input)
        return false;
    *c->input = (fc_client_input){0};
    fc_ws_reader_init(&c->input->reader, &options, c->decompresses ? &c->deflate : NULL, 0);
    return true;
}

static void free_input(fc_client *c)
{
    if (!c->input)
        return;
    fc_ws_reader_free(&c->input->reader);
    free(c->input->rest);
    free(c->input);
    c->input = NULL;
}

static void on_control(fc_client *c, const fc_ws_event *ev)
{
    if (ev->opcode == FC_WS_PING) {
        if (!c->closing)
            fc_client_send(c, FC_WS_FIN | FC_WS_PONG, ev->p, ev->n);
    } else if (ev->opcode == FC_WS_PONG) {
        if (c->policy->ping.n || !fc_client_pong(c))
            c->pongs++;
    } else {
        fc_client_close(c, ev->code, (fc_slice){"", 0}); /* Echo the close code (RFC 6455 5.5.1). */
        fc_conn_close(&c->conn);
    }
}

static void on_message(fc_client *c, const fc_ws_event *ev)
{
    fc_slice ping = c->policy->ping;
    c->fanout->stats.messages++;
    if (ping.n && ev->n == ping.n && memcmp(ev->p, ping.p, ping.n) == 0 && fc_client_pong(c))
        return;
    if (!c->closing)
        c->fanout->ops->message(c, ev->opcode, ev->p, ev->n);
}

/* Parse and dispatch input. Returns the bytes consumed, which may be fewer than `n` if the client is paused or
 * closed. */
static size_t feed(fc_client *c, char *p, size_t n)
{
    fc_ws_reader *reader = &c->input->reader;
    fc_ws_event ev;
    size_t at = 0, used;
    while (!c->conn.dead && !c->conn.paused) {
        fc_ws_result result = fc_ws_read(reader, p + at, n - at, &used, &ev);
        at += used;
        if (result == FC_WS_DATA) {
            limit_input(c, ev.n);
            on_message(c, &ev);
            /* Free the message now instead of at the next read, which may be much later if the callback has paused
             * reading. */
            fc_ws_reader_clear(reader);
        } else if (result == FC_WS_CONTROL) {
            on_control(c, &ev);
        } else {
            fc_ws_error error = (fc_ws_error)reader->parser.error;
            const char *why = fc_ws_error_text(error);
            bool is_too_big = error == FC_WS_FRAME_TOO_BIG || error == FC_WS_MESSAGE_TOO_BIG;
            uint16_t code = is_too_big ? c->too_big_code : 0;
            if (result == FC_WS_ERROR)
                fc_client_close(c, code ? code : fc_ws_error_code(error), (fc_slice){why, strlen(why)});
            if (!fc_ws_reader_is_stateless(reader))
                limit_input(c, reader->text.cap + (reader->inflater ? INFLATER_BYTES : 0));
            return n; /* After a protocol error, input is discarded until the client closes. */
        }
    }
    return at;
}

static bool has_rest(const fc_client *c) { return c->input && c->input->rest; }

static void read_rest(fc_client *c)
{
    fc_client_input *in = c->input;
    in->rest_at += (uint32_t)feed(c, in->rest + in->rest_at, in->rest_len - in->rest_at);
    if (in->rest_at == in->rest_len) {
        free(in->rest);
        in->rest = NULL;
    }
}

static bool keep_rest(fc_client_input *in, const char *p, size_t n)
{
    in->rest = n ? malloc(n) : NULL;
    in->rest_at = 0;
    in->rest_len = (uint32_t)n;
    if (in->rest)
        memcpy(in->rest, p, n);
    return in->rest || n == 0;
}

static void on_read(fc_conn *conn)
{
    fc_client *c = client_of(conn);
    if (!ensure_input(c)) {
        fc_conn_abort(conn);
        return;
    }
    fc_client_input *in = c->input;
    char *input = c->fanout->input;
    c->reading = true;
    if (in->rest)
        read_rest(c);
    while (conn->readable && !conn->paused && !conn->dead) {
        /* If a message pauses the client, the rest of this read must be kept. */
        size_t size = fc_client_has_room(c, INPUT_BYTES) ? INPUT_BYTES : SMALL_BYTES;
        ssize_t n = fc_conn_recv(conn, input, size);
        if (n == -EAGAIN)
            break;
        if (n <= 0) {
            fc_conn_close(conn);
            break;
        }
        size_t used = is_stream(c) ? (size_t)n : feed(c, input, (size_t)n);
        /* The client is in the middle of sending a message, which can delay its pong, so extend the pong deadline. */
        if (c->pinged && !fc_ws_at_boundary(&in->reader.parser))
            c->ping_at_ms = now_ms(c) + c->policy->pong_ms;
        if (!conn->dead && !keep_rest(in, input + used, (size_t)n - used))
            fc_conn_abort(conn);
        if ((size_t)n == size) { /* More input is likely, so yield to other clients. */
            fc_conn_schedule_read(conn);
            break;
        }
    }
    c->reading = false;
    if (!in->rest && fc_ws_reader_is_stateless(&in->reader))
        free_input(c);
    if (!conn->dead && conn->out.len)
        flush(c);
    update_charge(c);
}

/* The message is framed and appended to the unparsed input, so that pausing, pongs and the size and UTF-8 checks work
 * as they do for a WebSocket. */
int fc_client_receive(fc_client *c, uint8_t byte0, const char *p, size_t n)
{
    static const char reason[] = "too many requests";
    const uint32_t key = 0;
    if (!is_stream(c) || c->reading || n > INT32_MAX)
        return -EINVAL;
    size_t backlog = has_rest(c) ? c->input->rest_len - c->input->rest_at : 0;
    if (backlog && backlog + n > c->policy->queue_max)
        fc_client_close(c, FC_FANOUT_TOO_MANY_REQUESTS, (fc_slice){reason, sizeof reason - 1});
    if (backlog + n > SMALL_BYTES && n > memory_available(c))
        close_over_share(c);
    if (c->conn.dead || c->closing)
        return -EPIPE;
    if (!ensure_input(c))
        return -ENOMEM;
    fc_client_input *in = c->input;
    if (backlog && in->rest_at)
        memmove(in->rest, in->rest + in->rest_at, backlog);
    in->rest_at = 0;
    in->rest_len = (uint32_t)backlog;
    char *rest = realloc(in->rest, backlog + FC_WS_HEAD_MAX + n);
    if (!rest)
        return -ENOMEM;
    in->rest = rest;
    in->rest_len += (uint32_t)fc_ws_frame_write(rest + backlog, byte0, p, n, &key, FC_MASK_PLAIN);
    update_charge(c);
    fc_conn_force_read(&c->conn);
    return 0;
}

void fc_client_pause(fc_client *c)
{
    if (!c->closing)
        fc_conn_pause(&c->conn);
}

void fc_client_resume(fc_client *c)
{
    if (!c->conn.paused || c->conn.dead)
        return;
    if (c->pinged) /* Restart the pong timeout, because the pong may have arrived while reading was paused. */
        c->ping_at_ms = now_ms(c) + c->policy->pong_ms;
    c->conn.readable |= has_rest(c);
    fc_conn_resume(&c->conn);
    /* Send the ping that became due during the pause. A busy client is paused most of the time, and some libraries
     * disconnect when a ping is late, whatever else they receive. */
    if (!c->ping_at_ms && c->policy->ping_ms && !c->closing) {
        ping(c);
        fanout_arm_deadline(c);
    }
}

/* --- lifecycle --- */

static void on_sent(fc_conn *conn)
{
    fc_client *c = client_of(conn);
    c->conn.out_high = c->policy->queue_max;
    update_charge(c);
    if (c->closing && is_stream(c) && !conn->out.len) {
        fc_conn_close(conn);
    } else if (c->lagging) {
        fanout_note_progress(c);
        list_append(&c->fanout->lagging, &c->link);
        fanout_schedule(c->fanout);
    }
}

static void on_broken(fc_conn *conn, int err) { fanout_stop_writing(client_of(conn)); }

static void on_closed(fc_conn *conn)
{
    fc_client *c = client_of(conn);
    fc_fanout *f = c->fanout;
    unsubscribe_all(c);
    free_input(c);
    fc_budget_release(&f->memory, c->account, c->charged);
    fc_budget_release(&f->connections, c->account, 1);
    f->stats.clients--;
    f->ops->closed(c, c->code);
}

static const fc_conn_ops OPS = {
    .read = on_read, .sent = on_sent, .timeout = on_timeout, .broken = on_broken, .closed = on_closed};

int fc_client_open(fc_client *c, fc_fanout *f, int fd, const fc_client_options *o, const char *rest, size_t rest_len)
{
    *c = (fc_client){.fanout = f, .policy = o->policy, .code = 1006, .too_big_code = o->policy->too_big_code};
    c->conn.out_high = o->policy->queue_max;
    c->message_max = o->message_max;
    if (o->deflate) {
        c->deflate = *o->deflate;
        c->decompresses = true;
        c->compresses = o->deflate->server_max_window_bits == FC_DEFLATE_BITS_MAX;
    }
    bool is_out_of_memory = rest_len && !(ensure_input(c) && keep_rest(c->input, rest, rest_len));
    int rc = is_out_of_memory ? -ENOMEM : fc_conn_open(&c->conn, f->loop, fd, &OPS);
    if (rc < 0) {
        free_input(c);
        return rc;
    }
    f->stats.clients++;
    c->account = o->account;
    fc_budget_charge(&f->connections, c->account, 1);
    if (o->transport)
        fc_conn_attach(&c->conn, o->transport);
    if (o->response.n && (queue(c, o->response.p, o->response.n) < 0 || fc_conn_flush(&c->conn) < 0)) {
        fc_conn_abort(&c->conn);
        return 0;
    }
    update_charge(c);
    if (o->policy->ping_ms) { /* Add jitter, so that a burst of connections does not cause a burst of pings. */
        uint64_t seed = (uint64_t)(uintptr_t)c ^ fc_loop_now_ms(f->loop);
        c->ping_at_ms = now_ms(c) + o->policy->ping_ms / 2 + fc_hash_next(&seed) % (o->policy->ping_ms / 2 + 1);
    }
    fanout_arm_deadline(c);
    if (rest_len)
        fc_conn_force_read(&c->conn);
    return 0;
}
