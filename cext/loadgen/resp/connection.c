#include "connection.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* Maximum number of consecutive reads from one connection, so that other connections are not starved. */
#define READS_MAX 16
#define TOKENS 16
/* Byte offset of the key in an encoded GET or SET request, such as "*2\r\n$3\r\nGET\r\n$16\r\n<key>". */
#define KEY_AT 18u

#define WORD(text) ((fc_slice){text, sizeof text - 1})

static const fc_resp_limits limits = {.blob_max = 512ull << 20,
                                      .elements_max = UINT32_MAX,
                                      .line_max = PARTS_MIN,
                                      .depth_max = 16,
                                      .parts_min = PARTS_MIN};
static const fc_conn_ops ops;

node_conn *respload_conn_new(client *owner, uint32_t node)
{
    node_conn *k = calloc(1, sizeof *k + owner->load->options.pipeline * sizeof(request));
    if (k) {
        k->owner = owner;
        k->node = node;
        fc_resp_init(&k->parser, &limits);
    }
    return k;
}

void respload_conn_free(node_conn *k)
{
    if (k)
        fc_resp_free(&k->parser);
    free(k);
}

static request pop(node_conn *k)
{
    request r = k->ring[k->head];
    k->head = (k->head + 1) % k->owner->load->options.pipeline;
    k->len--;
    k->sent -= k->sent > 0;
    return r;
}

void respload_conn_close(node_conn *k)
{
    if (k->state != CONN_OPEN && k->state != CONN_CONNECTING)
        return;
    fc_buf_clear(&k->carry);
    k->state = CONN_CLOSING;
    k->sent = 0;
    fc_conn_close(&k->conn);
}

/* Close the connection and fail all of its pending requests. */
static void fail_connection(node_conn *k, fc_slice why)
{
    respload_conn_close(k);
    while (k->len) {
        respload_unreachable(k, pop(k).key);
        respload_failed(k->owner, why);
    }
}

/* --- writing ------------------------------------------------------------------------------------------------------ */

void respload_conn_push(node_conn *k, request r)
{
    k->ring[(k->head + k->len++) % k->owner->load->options.pipeline] = r;
}

static size_t compose(const fc_respload *load, const request *r, char *out)
{
    size_t n = r->write ? load->set_len : load->get_len;
    memcpy(out, r->write ? load->set : load->get, n);
    respload_put_key(out + KEY_AT, r->key);
    return n;
}

/* Send `n` bytes, queuing those that the socket does not accept. If sending fails, force a read, so that replies that
 * have already arrived are processed before the connection is closed. */
static void send_bytes(node_conn *k, const char *p, size_t n)
{
    ssize_t sent = fc_conn_send(&k->conn, p, n);
    if (sent >= 0 && ((size_t)sent == n ||
                      (fc_conn_write_copy(&k->conn, p + sent, n - (size_t)sent) == 0 && fc_conn_flush(&k->conn) == 0)))
        return;
    fc_conn_force_read(&k->conn);
}

static void set_reply_deadline(node_conn *k)
{
    const fc_respload *load = k->owner->load;
    fc_conn_deadline(&k->conn, k->len ? fc_loop_now_ms(load->loop) + load->options.timeout_ns / FC_NS_PER_MS + 1 : 0);
}

static void open_connection(node_conn *k)
{
    fc_respload *load = k->owner->load;
    const node *to = &load->nodes[k->node];
    fc_resp_free(&k->parser);
    fc_resp_init(&k->parser, &limits);
    k->type = 0;
    k->conn.out_high = UINT32_MAX;
    if (fc_conn_connect(&k->conn, load->loop, (const struct sockaddr *)&to->addr, to->addr_len, &ops) < 0) {
        fail_connection(k, WORD("unreachable"));
        return;
    }
    k->state = CONN_CONNECTING;
    set_reply_deadline(k);
}

void respload_conn_flush(node_conn *k)
{
    fc_respload *load = k->owner->load;
    size_t n = 0;
    if (k->sent == k->len)
        return;
    if (k->state == CONN_DOWN)
        open_connection(k);
    if (k->state != CONN_OPEN)
        return;
    for (; k->sent < k->len; k->sent++) {
        if (n + load->set_len > load->out_cap) {
            send_bytes(k, load->out, n);
            n = 0;
        }
        n += compose(load, &k->ring[(k->head + k->sent) % load->options.pipeline], load->out + n);
    }
    send_bytes(k, load->out, n);
    set_reply_deadline(k);
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

static void handle_reply(node_conn *k, fc_slice text, uint64_t now_ns)
{
    if (k->setup_replies) {
        k->setup_replies--;
        return;
    }
    request r = pop(k);
    if (k->type != FC_RESP_ERROR)
        respload_done(k->owner, &r, k->type, now_ns);
    else if (text.n > 6 && !memcmp(text.p, "MOVED ", 6))
        respload_moved(k, r, text);
    else
        respload_failed(k->owner, text);
}

/* Parse and handle the replies in the first `n` bytes of the read buffer, load->in. Returns false on a protocol
 * error. */
static bool consume(node_conn *k, size_t n, uint64_t now_ns)
{
    fc_respload *load = k->owner->load;
    fc_resp_token tokens[TOKENS];
    const char *p = load->in;
    size_t used, count;
    fc_resp_status status;
    do {
        status = fc_resp_read(&k->parser, p, n, &used, tokens, TOKENS, &count);
        p += used;
        n -= used;
        if (status == FC_RESP_FAILED || (count && !k->len && !k->setup_replies))
            return false;
        if (!k->type && count)
            k->type = (char)tokens[0].type;
        if (status == FC_RESP_DONE) {
            handle_reply(k, tokens[0].text, now_ns);
            k->type = 0;
        }
    } while (status != FC_RESP_MORE);
    fc_buf_clear(&k->carry);
    if (n && (n > CARRY_BYTES || !(k->carry = fc_buf_get(load->loop->bufs, n))))
        return false;
    if (n) {
        memcpy(k->carry->data, p, n);
        k->carry->used = (uint32_t)n;
    }
    return true;
}

static void on_read(fc_conn *c)
{
    node_conn *k = FC_CONTAINER_OF(c, node_conn, conn);
    fc_respload *load = k->owner->load;
    uint64_t now_ns = 0;
    for (int reads = 0; c->readable && reads < READS_MAX; reads++) {
        size_t kept = k->carry ? k->carry->used : 0;
        ssize_t n = fc_conn_recv(c, load->in + kept, IN_BYTES);
        if (n == -EAGAIN)
            break;
        now_ns = fc_monotonic_ns();
        if (kept)
            memcpy(load->in, k->carry->data, kept);
        if (n <= 0 || !consume(k, kept + (size_t)n, now_ns)) {
            fail_connection(k, n <= 0 ? WORD("closed") : WORD("protocol"));
            break;
        }
    }
    if (k->state == CONN_OPEN) {
        set_reply_deadline(k);
        if (c->readable)
            fc_conn_schedule_read(c);
    }
    if (now_ns)
        respload_next(k->owner, now_ns);
}

/* --- connection events --- */

static void on_connected(fc_conn *c)
{
    node_conn *k = FC_CONTAINER_OF(c, node_conn, conn);
    fc_respload *load = k->owner->load;
    k->state = CONN_OPEN;
    k->setup_replies = load->options.setup_replies;
    load->status.connections++;
    if (k->setup_replies)
        send_bytes(k, load->setup_commands, load->options.setup_commands.n);
    respload_conn_flush(k);
}

static void on_timeout(fc_conn *c) { fail_connection(FC_CONTAINER_OF(c, node_conn, conn), WORD("timeout")); }

static void on_broken(fc_conn *c, int err)
{
    node_conn *k = FC_CONTAINER_OF(c, node_conn, conn);
    (void)err;
    fail_connection(k, k->state == CONN_CONNECTING ? WORD("unreachable") : WORD("closed"));
}

static void on_closed(fc_conn *c)
{
    node_conn *k = FC_CONTAINER_OF(c, node_conn, conn);
    k->state = CONN_DOWN;
    respload_conn_flush(k);
}

static const fc_conn_ops ops = {
    .read = on_read, .connected = on_connected, .timeout = on_timeout, .broken = on_broken, .closed = on_closed};
