/* The output of client connections: the queue and its limits, pushes, and the order of replies. */
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "client_output.h"
#include "fc/base/event.h"
#include "reply.h"

/* Appends bytes to the output queue. Consecutive replies share a buffer. */
static int queue_output(client *c, const char *p, size_t n)
{
    while (n) {
        if (!c->replies.tail || !fc_buf_available(c->replies.tail)) {
            kvs_client_drop_tail(c);
            c->replies.tail = fc_buf_get(c->s->loop->bufs, n < FC_BUF_LARGE ? n : FC_BUF_LARGE);
            if (!c->replies.tail) {
                fc_event_log(FC_EVENT_WARNING, FC_EVENT_NO_GROUP,
                             "closed a client, because the unsent replies of all clients do not fit in memory");
                return -ENOMEM;
            }
        }
        size_t part = n < fc_buf_available(c->replies.tail) ? n : fc_buf_available(c->replies.tail);
        char *to = c->replies.tail->data + c->replies.tail->used;
        memcpy(to, p, part);
        int error = fc_conn_write(&c->conn, c->replies.tail, to, part);
        if (error < 0)
            return error;
        c->replies.tail->used += (uint32_t)part;
        p += part;
        n -= part;
    }
    return 0;
}

/* Returns whether the client reads too slowly. Also records since when it has been above its soft limit. */
static bool exceeds_output_limit(client *c)
{
    const server *s = c->s;
    const output_limit *limit = &s->connections.output_limits[subscription_count(c) ? CLASS_PUBSUB : CLASS_NORMAL];
    uint64_t bytes = c->conn.out.bytes;
    uint64_t now_ms = fc_loop_now_ms(s->loop);
    /* As in Redis, the soft limit may be exceeded for soft_s seconds in a row, and the hard limit never. */
    if (!limit->soft || bytes < limit->soft)
        c->replies.over_soft_limit_ms = 0;
    else if (!c->replies.over_soft_limit_ms)
        c->replies.over_soft_limit_ms = now_ms;
    else if ((now_ms - c->replies.over_soft_limit_ms) / 1000 > limit->soft_s)
        return true;
    if (limit->hard && bytes >= limit->hard)
        return true;
    return bytes > (c->authenticated ? s->settings.output_bytes : UNAUTHENTICATED_OUT_MAX);
}

/* Sends queued output. A client that reads too slowly is paused and, beyond its limit, closed. Returns false if the
 * client was closed. */
bool kvs_client_flush(client *c)
{
    server *s = c->s;
    if (fc_conn_flush(&c->conn) < 0) {
        kvs_client_close(c);
        return false;
    }
    if (!c->conn.out.len) /* An idle connection keeps no output buffer. */
        kvs_client_drop_tail(c);
    if (FC_UNLIKELY(exceeds_output_limit(c))) {
        s->stats.too_slow++;
        kvs_client_close(c);
        return false;
    }
    if (fc_conn_full(&c->conn)) {
        kvs_client_hold(c, HELD_OUTPUT);
        fc_conn_resume(&c->conn); /* The client may read no reply until it has sent all of its requests. */
    }
    return true;
}

/* Sends the bytes of server.out from offset `begin` to the client, and removes them from that buffer. What the socket
 * does not take at once is queued. An internal client gets them through its callback instead. */
void kvs_client_deliver(client *c, size_t begin)
{
    server *s = c->s;
    client_release_pushes(c, &c->s->out);
    size_t n = s->out.n - begin;
    s->out.n = begin; /* The bytes stay in the buffer until the next reply overwrites them. */
    if (FC_UNLIKELY(s->out.failed)) {
        /* A reply was dropped, so the client would pair later replies with the wrong requests. */
        s->out.failed = false;
        kvs_client_close(c);
    }
    if (FC_UNLIKELY(c->call != NULL) && n)
        c->call->on_reply(c->call, (fc_slice){s->out.p + begin, n});
    if (!n || c->conn.dead)
        return;
    const char *p = s->out.p + begin;
    s->stats.bytes_out += n;
    bool can_send_directly = !c->conn.out.len && !c->conn.transport; /* Nothing is queued, and there is no TLS. */
    if (can_send_directly) {
        ssize_t sent = fc_conn_send(&c->conn, p, n);
        if (sent < 0) {
            kvs_client_close(c);
            return;
        }
        if ((size_t)sent == n)
            return;
        p += sent;
        n -= (size_t)sent;
    }
    if (queue_output(c, p, n) < 0)
        kvs_client_close(c);
    else
        kvs_client_flush(c);
}

void kvs_client_push(client *c, const char *p, size_t n)
{
    if (c->conn.dead || c->closing)
        return;
    /* The push must not overtake replies that are still in server.out or held back. */
    bool must_wait = c == c->s->current || c->processing || c->replies.reorder_data_count;
    bool fits = must_wait ? fc_grow_add(&c->replies.pushes, p, n) : queue_output(c, p, n) >= 0;
    if (!fits) {
        c->s->stats.too_slow++;
        kvs_client_close_after_reply(c);
    } else if (!must_wait) {
        c->s->stats.bytes_out += n;
        fc_loop_later(c->s->loop, &c->resume);
    }
}

void kvs_client_finish_reply(client *c, size_t from)
{
    fc_resp_out *out = &c->s->out;
    if (FC_UNLIKELY(out->failed || out->n - from > c->s->settings.output_bytes)) {
        out->failed = false;
        out->n = from;
        /* Redis disconnects the client here. An error is safer, because after a disconnect many clients would send a
         * write such as LPOP again. */
        kvs_reply_error(out,
                        "ERR The command was executed, but its reply was discarded: a reply must not exceed the client "
                        "output buffer limit of %" PRIu64 " bytes. Request less data, or raise %s.",
                        c->s->settings.output_bytes, c->s->memory.output_origin);
    }
    if (FC_UNLIKELY(c->replies.mode != REPLY_ON))
        out->n = from;
}

/* --- reply ordering ----------------------------------------------------------------------------------------------- */

/* Appends the buffered replies that are now next in sequence. */
static void flush_reordered(client *c)
{
    reply_queue *replies = &c->replies;
    while (replies->reorder_count) {
        buffered_reply **slot = &replies->reorder[replies->next_seq & (replies->reorder_capacity - 1)];
        buffered_reply *reply = *slot;
        if (!reply)
            return;
        fc_resp_put_raw(&c->s->out, reply->p, reply->n);
        replies->reorder_bytes -= reply->n;
        replies->reorder_count--;
        replies->reorder_data_count -= reply->has_data;
        replies->next_seq++;
        *slot = NULL;
        free(reply);
    }
    free(replies->reorder);
    replies->reorder = NULL;
    replies->reorder_capacity = 0;
}

/* Grows the reorder buffer to one element per outstanding reply. A pipeline may have a million of them. */
static bool reserve_reorder(client *c, uint32_t outstanding)
{
    uint32_t capacity = c->replies.reorder_capacity ? c->replies.reorder_capacity : 16;
    while (capacity <= outstanding)
        capacity *= 2;
    if (capacity == c->replies.reorder_capacity)
        return true;
    buffered_reply **grown = calloc(capacity, sizeof *grown);
    if (!grown)
        return false;
    for (uint32_t i = 0; i < c->replies.reorder_capacity; i++)
        if (c->replies.reorder[i])
            grown[c->replies.reorder[i]->seq & (capacity - 1)] = c->replies.reorder[i];
    free(c->replies.reorder);
    c->replies.reorder = grown;
    c->replies.reorder_capacity = capacity;
    return true;
}

/* If reply number `seq`, at offset `from` of server.out, is the next one, appends the buffered replies that waited for
 * it. Otherwise moves it to the reorder buffer. It is not inlined, so that the usual case in kvs_client_order_reply
 * needs no stack frame. */
__attribute__((noinline)) static void reorder_reply(client *c, uint32_t seq, size_t from, bool has_data)
{
    fc_resp_out *out = &c->s->out;
    if (seq == c->replies.next_seq) {
        c->replies.next_seq++;
        if (c->replies.reorder)
            flush_reordered(c);
        client_release_pushes(c, &c->s->out);
        return;
    }
    size_t n = out->n - from;
    out->n = from;
    if (c->conn.dead)
        return;
    bool is_within_limit = c->replies.reorder_bytes + n <= c->s->settings.output_bytes;
    bool fits = is_within_limit && reserve_reorder(c, /* outstanding */ c->replies.last_seq - c->replies.next_seq);
    buffered_reply *reply = fits ? malloc(sizeof *reply + n) : NULL;
    if (!reply) {
        kvs_client_close(c); /* Dropping one reply would pair later replies with the wrong requests. */
        return;
    }
    *reply = (buffered_reply){.seq = seq, .has_data = has_data, .n = n};
    memcpy(reply->p, out->p + from, n);
    /* The capacity is a power of two, so the mask takes the sequence number modulo the capacity. */
    c->replies.reorder[seq & (c->replies.reorder_capacity - 1)] = reply;
    c->replies.reorder_bytes += n;
    c->replies.reorder_count++;
    c->replies.reorder_data_count += has_data;
}

void kvs_client_order_reply(client *c, uint32_t seq, size_t from)
{
    if (FC_LIKELY(seq == c->replies.next_seq && !c->replies.reorder && !c->replies.pushes.len))
        c->replies.next_seq++;
    else
        reorder_reply(c, seq, from, true);
}

void kvs_client_delay_reply(client *c, size_t from) { reorder_reply(c, ++c->replies.last_seq, from, false); }
