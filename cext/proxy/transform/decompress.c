/* Streaming decompression of response and request bodies.
 *
 * A few input bytes can expand to gigabytes, so a block is decoded only when the receiver's output queue has space. At
 * most one input buffer is pending, and the sender is not read until it is consumed. */
#include <errno.h>
#include <stdlib.h>

#include "fc/proto/decoder.h"
#include "proxy/exchange.h"

/* Output blocks (256 KB in total) to produce before yielding to other connections. */
#define BLOCKS_PER_ITERATION 16

struct exchange_unpack {
    fc_decoder *decoder;
    fc_exchange *ex;
    fc_buf *input; /* Holds the pending input p[0 .. n), or is NULL if there is none. */
    const char *p;
    size_t n;
    uint64_t output_bytes; /* Total decompressed size so far. */
    bool input_done;       /* The sender has finished the body. */
    fc_timer resume_timer;
};

static struct exchange_unpack *decompressor_new(fc_exchange *ex, fc_coding coding, fc_timer_fn on_resume)
{
    struct exchange_unpack *u = calloc(1, sizeof *u);
    if (!u || !(u->decoder = fc_decoder_new(coding))) {
        free(u);
        return NULL;
    }
    u->ex = ex;
    u->resume_timer.fn = on_resume;
    proxy_of(ex->req)->coders++;
    return u;
}

static void decompressor_free(struct exchange_unpack *u)
{
    fc_loop_timer_cancel(exchange_loop(u->ex), &u->resume_timer);
    if (u->input)
        fc_buf_unref(u->input);
    fc_decoder_free(u->decoder);
    proxy_of(u->ex->req)->coders--;
    free(u);
}

static void set_input(struct exchange_unpack *u, fc_buf *buf, const char *p, size_t n)
{
    if (!n)
        return;
    u->input = fc_buf_ref(buf);
    u->p = p;
    u->n = n;
}

/* Decode one block, leaving space for chunk framing on both sides. On failure, returns NULL and sets *rc to -EBADMSG or
 * -ENOMEM. */
static fc_buf *next_block(struct exchange_unpack *u, int *rc)
{
    fc_buf *buf = fc_buf_get(exchange_loop(u->ex)->bufs, FC_BUF_MEDIUM);
    if (!buf) {
        *rc = -ENOMEM;
        return NULL;
    }
    char *out = buf->data + FC_CHUNK_HEAD_MAX;
    size_t capacity = buf->cap - FC_CHUNK_HEAD_MAX - 2;
    *rc = fc_decoder_step(u->decoder, &u->p, &u->n, &out, &capacity);
    if (*rc < 0) {
        fc_buf_unref(buf);
        return NULL;
    }
    buf->used = (uint32_t)(out - buf->data);
    u->output_bytes += buf->used - FC_CHUNK_HEAD_MAX;
    if (*rc == 0) {
        fc_buf_unref(u->input);
        u->input = NULL;
    }
    return buf;
}

static void schedule_resume(struct exchange_unpack *u)
{
    fc_loop *loop = exchange_loop(u->ex);
    fc_loop_timer(loop, &u->resume_timer, fc_loop_now_ms(loop));
}

/* --- responses --- */

static void on_response_resume(fc_timer *timer, void *ctx)
{
    (void)ctx;
    exchange_drained(FC_CONTAINER_OF(timer, struct exchange_unpack, resume_timer)->ex);
}

void exchange_unpack_begin(fc_exchange *ex, fc_coding coding)
{
    ex->unpack = decompressor_new(ex, coding, on_response_resume);
}

void exchange_unpack_free(fc_exchange *ex)
{
    decompressor_free(ex->unpack);
    ex->unpack = NULL;
}

void exchange_unpack(fc_exchange *ex, fc_buf *buf, const char *p, size_t n) { set_input(ex->unpack, buf, p, n); }

bool exchange_unpack_waits(const fc_exchange *ex) { return ex->unpack->input; }

static enum unpack_state abort_response(fc_exchange *ex, int rc)
{
    if (rc == -EBADMSG)
        ex->error = "bad_coding"; /* The upstream's body does not match its Content-Encoding. */
    exchange_cut(ex);
    return UNPACK_OVER;
}

enum unpack_state exchange_unpack_go(fc_exchange *ex)
{
    struct exchange_unpack *u = ex->unpack;
    for (int blocks = 0; u->input; blocks++) {
        if (fc_http_full(ex->req)) {
            fc_http_flush(ex->req);
            if (fc_http_full(ex->req))
                return UNPACK_WAITS; /* The drain callback resumes decompression. */
        }
        if (blocks == BLOCKS_PER_ITERATION) {
            schedule_resume(u);
            fc_http_flush(ex->req);
            return UNPACK_WAITS;
        }
        int rc;
        fc_buf *buf = next_block(u, &rc);
        if (!buf)
            return abort_response(ex, rc);
        rc = exchange_send_block(ex, buf);
        fc_buf_unref(buf);
        if (rc < 0)
            return abort_response(ex, rc);
    }
    if (!u->input_done)
        return UNPACK_DONE;
    if (!fc_decoder_ended(u->decoder))
        return abort_response(ex, -EBADMSG);
    if (ex->reply_chunked && fc_http_send(ex->req, NULL, "0\r\n\r\n", 5) < 0)
        return abort_response(ex, -ENOMEM);
    exchange_end(ex);
    return UNPACK_OVER;
}

void exchange_unpack_end(fc_exchange *ex)
{
    ex->unpack->input_done = true;
    exchange_unpack_go(ex);
}

/* --- requests ------------------------------------------------------------------------------------------------------
 */

static void on_request_resume(fc_timer *timer, void *ctx)
{
    (void)ctx;
    exchange_unpack_request_drained(FC_CONTAINER_OF(timer, struct exchange_unpack, resume_timer)->ex);
}

void exchange_unpack_request_begin(fc_exchange *ex, fc_coding coding)
{
    if ((ex->unpack_request = decompressor_new(ex, coding, on_request_resume)))
        ex->request_chunked = true;
}

void exchange_unpack_request_free(fc_exchange *ex)
{
    decompressor_free(ex->unpack_request);
    ex->unpack_request = NULL;
}

static enum unpack_state reject_request(fc_exchange *ex, int rc)
{
    if (rc == -ENOMEM)
        exchange_fail(ex, PROBLEM_OVERLOADED, "out of buffers", NULL);
    else if (ex->answered)
        exchange_cut(ex);
    else
        problem_answer(ex, rc == -E2BIG ? PROBLEM_BODY_TOO_LARGE : PROBLEM_BAD_REQUEST,
                       rc == -E2BIG ? "the decompressed request body is larger than this route accepts"
                                    : "the request body is truncated or does not match its Content-Encoding",
                       NULL);
    return UNPACK_OVER;
}

static enum unpack_state pump_request(fc_exchange *ex)
{
    struct exchange_unpack *u = ex->unpack_request;
    uint64_t max = ex->route->body_bytes_max;
    for (int blocks = 0; u->input; blocks++) {
        if (!ex->lease.conn || ex->deaf) { /* Discard the rest, because the upstream can no longer receive it. */
            fc_buf_unref(u->input);
            u->input = NULL;
            break;
        }
        if (fc_conn_full(exchange_upstream(ex)) || blocks == BLOCKS_PER_ITERATION) {
            fc_http_pause(ex->req);
            if (!fc_conn_full(exchange_upstream(ex)))
                schedule_resume(u);
            return UNPACK_WAITS;
        }
        int rc;
        fc_buf *buf = next_block(u, &rc);
        if (!buf)
            return reject_request(ex, rc);
        if (max && u->output_bytes > max)
            rc = -E2BIG;
        else
            rc = exchange_put_body(ex, buf, buf->data + FC_CHUNK_HEAD_MAX, buf->used - FC_CHUNK_HEAD_MAX);
        fc_buf_unref(buf);
        if (rc < 0)
            return reject_request(ex, rc);
        if (ex->finished)
            return UNPACK_OVER;
    }
    if (!u->input_done)
        return UNPACK_DONE;
    if (!fc_decoder_ended(u->decoder) && ex->lease.conn && !ex->deaf)
        return reject_request(ex, -EBADMSG);
    exchange_put_body_end(ex, NULL, NULL);
    return UNPACK_OVER;
}

void exchange_unpack_request(fc_exchange *ex, fc_buf *buf, const char *p, size_t n)
{
    set_input(ex->unpack_request, buf, p, n);
    pump_request(ex);
}

void exchange_unpack_request_end(fc_exchange *ex)
{
    ex->unpack_request->input_done = true;
    if (!ex->unpack_request->input)
        pump_request(ex);
}

void exchange_unpack_request_drained(fc_exchange *ex)
{
    if (pump_request(ex) == UNPACK_DONE)
        fc_http_resume(ex->req);
}
