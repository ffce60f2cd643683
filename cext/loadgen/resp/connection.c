#include "connection.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#define READS_MAX 16 /* then the other connections get their turn */
#define TOKENS 16
#define KEY_AT 18u /* behind "*2", "$3", "GET", "$16" and their line ends */

#define WORD(text) ((fc_slice){text, sizeof text - 1})

static const fc_resp_limits limits = {.blob_max = 512ull << 20,
                                      .elements_max = UINT32_MAX,
                                      .line_max = PARTS_MIN,
                                      .depth_max = 16,
                                      .parts_min = PARTS_MIN};
static const fc_conn_ops ops;

lane *lane_new(client *owner, uint32_t node)
{
    lane *k = calloc(1, sizeof *k + owner->load->options.pipeline * sizeof(request));
    if (k) {
        k->owner = owner;
        k->node = node;
        fc_resp_init(&k->parser, &limits);
    }
    return k;
}

void lane_free(lane *k)
{
    if (k)
        fc_resp_free(&k->parser);
    free(k);
}

static request pop(lane *k)
{
    request r = k->ring[k->head];
    k->head = (k->head + 1) % k->owner->load->options.pipeline;
    k->len--;
    k->sent -= k->sent > 0;
    return r;
}

static void drop_carry(lane *k)
{
    if (k->carry)
        fc_buf_unref(k->carry);
    k->carry = NULL;
}

void lane_close(lane *k)
{
    if (k->state != LANE_OPEN && k->state != LANE_CONNECTING)
        return;
    drop_carry(k);
    k->state = LANE_DYING;
    k->sent = 0;
    fc_conn_close(&k->conn);
}

/* All that it was asked has no answer. */
static void lose(lane *k, fc_slice why)
{
    lane_close(k);
    while (k->len) {
        request r = pop(k);
        respload_unreachable(k, r.key);
        respload_failed(k->owner, why);
    }
}

/* --- writing ------------------------------------------------------------------------------------------------------ */

void lane_push(lane *k, request r) { k->ring[(k->head + k->len++) % k->owner->load->options.pipeline] = r; }

static size_t compose(const fc_respload *load, const request *r, char *out)
{
    size_t n = r->write ? load->set_len : load->get_len;
    memcpy(out, r->write ? load->set : load->get, n);
    respload_put_key(out + KEY_AT, r->key);
    return n;
}

/* When that fails, reading finds out how the connection ended: an answer may have come before. */
static void give(lane *k, const char *p, size_t n)
{
    ssize_t sent = fc_conn_send(&k->conn, p, n);
    if (sent >= 0 && ((size_t)sent == n ||
                      (fc_conn_write_copy(&k->conn, p + sent, n - (size_t)sent) == 0 && fc_conn_flush(&k->conn) == 0)))
        return;
    k->conn.readable = true;
    fc_conn_again(&k->conn);
}

static void expect_answer(lane *k)
{
    const fc_respload *load = k->owner->load;
    fc_conn_deadline(&k->conn, k->len ? fc_loop_now_ms(load->loop) + load->options.timeout_ns / FC_NS_PER_MS + 1 : 0);
}

static void open_lane(lane *k)
{
    fc_respload *load = k->owner->load;
    const node *to = &load->nodes[k->node];
    fc_resp_free(&k->parser);
    fc_resp_init(&k->parser, &limits);
    k->type = 0;
    k->conn.out_high = UINT32_MAX;
    if (fc_conn_connect(&k->conn, load->loop, (const struct sockaddr *)&to->addr, to->addr_len, &ops) < 0) {
        lose(k, WORD("unreachable"));
        return;
    }
    k->state = LANE_CONNECTING;
    expect_answer(k);
}

void lane_flush(lane *k)
{
    fc_respload *load = k->owner->load;
    size_t n = 0;
    if (k->sent == k->len)
        return;
    if (k->state == LANE_DOWN)
        open_lane(k);
    if (k->state != LANE_OPEN)
        return;
    for (; k->sent < k->len; k->sent++) {
        if (n + load->set_len > load->out_room) {
            give(k, load->out, n);
            n = 0;
        }
        n += compose(load, &k->ring[(k->head + k->sent) % load->options.pipeline], load->out + n);
    }
    give(k, load->out, n);
    expect_answer(k);
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

static void answered(lane *k, fc_slice text, uint64_t now_ns)
{
    if (k->greetings) {
        k->greetings--;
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

/* load->in[0..n) came. False: it makes no sense. */
static bool consume(lane *k, size_t n, uint64_t now_ns)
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
        if (status == FC_RESP_FAILED || (count && !k->len && !k->greetings))
            return false;
        if (!k->type && count)
            k->type = (char)tokens[0].type;
        if (status == FC_RESP_DONE) {
            answered(k, tokens[0].text, now_ns);
            k->type = 0;
        }
    } while (status != FC_RESP_MORE);
    drop_carry(k);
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
    lane *k = FC_CONTAINER_OF(c, lane, conn);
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
            lose(k, n <= 0 ? WORD("closed") : WORD("nonsense"));
            break;
        }
    }
    if (k->state == LANE_OPEN) {
        expect_answer(k);
        if (c->readable)
            fc_conn_again(c);
    }
    if (now_ns)
        respload_next(k->owner, now_ns);
}

/* --- the connection's life ---------------------------------------------------------------------------------------- */

static void on_connected(fc_conn *c)
{
    lane *k = FC_CONTAINER_OF(c, lane, conn);
    fc_respload *load = k->owner->load;
    k->state = LANE_OPEN;
    k->greetings = load->options.greetings;
    load->status.connections++;
    if (k->greetings)
        give(k, load->greeting, load->options.greeting.n);
    lane_flush(k);
}

static void on_timeout(fc_conn *c)
{
    lane *k = FC_CONTAINER_OF(c, lane, conn);
    lose(k, WORD("timeout"));
}

static void on_broken(fc_conn *c, int err)
{
    lane *k = FC_CONTAINER_OF(c, lane, conn);
    (void)err;
    lose(k, k->state == LANE_CONNECTING ? WORD("unreachable") : WORD("closed"));
}

static void on_closed(fc_conn *c)
{
    lane *k = FC_CONTAINER_OF(c, lane, conn);
    k->state = LANE_DOWN;
    lane_flush(k);
}

static const fc_conn_ops ops = {
    .read = on_read, .connected = on_connected, .timeout = on_timeout, .broken = on_broken, .closed = on_closed};
