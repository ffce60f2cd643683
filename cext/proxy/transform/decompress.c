/* Streaming decompression of request bodies.
 *
 * A few input bytes can expand to gigabytes, so a block is decoded only when the receiver's output queue has space. At
 * most one input buffer is pending, and the sender is not read until it is consumed. */
#include <errno.h>
#include <stdlib.h>

#include "fc/proto/decoder.h"
#include "proxy/exchange.h"
#include "proxy/transform/content_coding.h"

/* Output blocks (256 KB in total) to produce before yielding to other connections. */
#define BLOCKS_PER_ITERATION 16

enum decode_state {
    DECODE_NEEDS_INPUT, /* All input is consumed, and more may be supplied. */
    DECODE_BLOCKED,     /* Paused for a slow receiver or to let other connections run. Resumes automatically. */
    DECODE_ENDED,       /* The request has finished or failed, so `ex` must not be used. */
};

struct decompressor {
    fc_decoder *decoder;
    fc_exchange *ex;
    /* The buffer that holds the `n` compressed bytes at `p` still to be decoded, or NULL if there are none. */
    fc_buf *input;
    const char *p;
    size_t n;
    uint64_t output_bytes; /* Total decompressed size so far. */
    uint32_t memory;       /* Bytes charged to the client. */
    bool input_done;       /* The sender has finished the body. */
    fc_timer resume_timer;
};

static struct decompressor *decompressor_new(fc_exchange *ex, fc_coding coding, fc_timer_fn on_resume)
{
    uint32_t memory = coding == FC_CODING_BR ? 16u << 20 : 48u << 10; /* Mostly the largest window. */
    bool fits = exchange_memory(ex)->held[fc_http_account(ex->req)] + memory <=
                fc_budget_available(exchange_memory(ex), fc_http_account(ex->req)) / 3;
    struct decompressor *u = fits ? calloc(1, sizeof *u) : NULL;
    if (!u || !(u->decoder = fc_decoder_new(coding))) {
        free(u);
        return NULL;
    }
    u->ex = ex;
    u->resume_timer.fn = on_resume;
    fc_budget_charge(exchange_memory(ex), fc_http_account(ex->req), u->memory = memory);
    return u;
}

void exchange_decode_free(fc_exchange *ex)
{
    struct decompressor *u = ex->request_decoder;
    ex->request_decoder = NULL;
    fc_loop_timer_cancel(exchange_loop(u->ex), &u->resume_timer);
    fc_buf_clear(&u->input);
    fc_decoder_free(u->decoder);
    fc_budget_release(exchange_memory(u->ex), fc_http_account(u->ex->req), u->memory);
    free(u);
}

static void set_input(struct decompressor *u, fc_buf *buf, const char *p, size_t n)
{
    if (!n)
        return;
    u->input = fc_buf_ref(buf);
    u->p = p;
    u->n = n;
}

/* Decode one block. On failure, returns NULL and sets *rc to -EBADMSG or
 * -ENOMEM. */
static fc_buf *next_block(struct decompressor *u, int *rc)
{
    fc_buf *buf = exchange_alloc(u->ex, FC_BUF_MEDIUM);
    if (!buf) {
        *rc = -ENOMEM;
        return NULL;
    }
    char *out = buf->data;
    size_t capacity = buf->cap;
    *rc = fc_decoder_step(u->decoder, &u->p, &u->n, &out, &capacity);
    if (*rc < 0) {
        fc_buf_unref(buf);
        return NULL;
    }
    buf->used = (uint32_t)(out - buf->data);
    u->output_bytes += buf->used;
    if (*rc == 0)
        fc_buf_clear(&u->input);
    return buf;
}

static void schedule_resume(struct decompressor *u)
{
    fc_loop *loop = exchange_loop(u->ex);
    fc_loop_timer(loop, &u->resume_timer, fc_loop_now_ms(loop));
}

static void on_request_resume(fc_timer *timer, void *ctx)
{
    (void)ctx;
    exchange_decode_request_drained(FC_CONTAINER_OF(timer, struct decompressor, resume_timer)->ex);
}

void exchange_decode_request_begin(fc_exchange *ex, fc_coding coding)
{
    if ((ex->request_decoder = decompressor_new(ex, coding, on_request_resume)))
        ex->request_chunked = true;
}

static enum decode_state reject_request(fc_exchange *ex, int rc)
{
    if (rc == -ENOMEM || rc == -ENOSPC)
        exchange_fail_body(ex, rc);
    else if (ex->response_started)
        exchange_abort(ex);
    else
        proxy_send_error(ex, rc == -E2BIG ? PROBLEM_BODY_TOO_LARGE : PROBLEM_BAD_REQUEST,
                         rc == -E2BIG ? "the decompressed request body is larger than this route accepts"
                                      : "the request body is truncated or does not match its Content-Encoding",
                         NULL);
    return DECODE_ENDED;
}

static enum decode_state pump_request(fc_exchange *ex)
{
    struct decompressor *u = ex->request_decoder;
    uint64_t max = ex->route->body_bytes_max;
    for (int blocks = 0; u->input; blocks++) {
        if (exchange_discards_body(ex)) {
            /* Discard the rest of the body, because the upstream can no longer receive it. */
            fc_buf_clear(&u->input);
            break;
        }
        bool full = ex->state == EX_BUFFER ? spool_full(ex->body) : fc_conn_full(exchange_upstream(ex));
        if (full || blocks == BLOCKS_PER_ITERATION) {
            fc_http_pause(ex->req);
            if (!full)
                schedule_resume(u);
            return DECODE_BLOCKED;
        }
        int rc;
        fc_buf *buf = next_block(u, &rc);
        if (!buf)
            return reject_request(ex, rc);
        if (max && u->output_bytes > max)
            rc = -E2BIG;
        else
            rc = exchange_put_body(ex, buf, buf->data, buf->used);
        fc_buf_unref(buf);
        if (rc < 0)
            return reject_request(ex, rc);
        if (ex->finished)
            return DECODE_ENDED;
    }
    if (!u->input_done)
        return DECODE_NEEDS_INPUT;
    if (!fc_decoder_ended(u->decoder) && !exchange_discards_body(ex))
        return reject_request(ex, -EBADMSG);
    exchange_put_body_end(ex, NULL, NULL);
    return DECODE_ENDED;
}

void exchange_decode_request(fc_exchange *ex, fc_buf *buf, const char *p, size_t n)
{
    set_input(ex->request_decoder, buf, p, n);
    pump_request(ex);
}

void exchange_decode_request_end(fc_exchange *ex)
{
    ex->request_decoder->input_done = true;
    if (!ex->request_decoder->input)
        pump_request(ex);
}

void exchange_decode_request_drained(fc_exchange *ex)
{
    if (ex->request_done || pump_request(ex) == DECODE_NEEDS_INPUT)
        fc_http_resume(ex->req);
}
