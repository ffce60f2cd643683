/* Streaming decompression of request bodies.
 *
 * A few input bytes can expand to gigabytes, so a block is decoded only when the receiver's output queue has space. At
 * most one input buffer is pending, and the sender is not read until it is consumed. */
#include <errno.h>

#include "fc/proto/decoder.h"
#include "proxy/exchange/forward.h"
#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"
#include "proxy/exchange/route.h"
#include "transform.h"

/* Output blocks (256 KB in total) to produce before yielding to other connections. */
#define BLOCKS_PER_ITERATION 16

enum decode_state {
    DECODE_NEEDS_INPUT, /* All input is consumed, and more may be supplied. */
    DECODE_BLOCKED,     /* Paused for a slow receiver or to let other connections run. Resumes automatically. */
    DECODE_ENDED,       /* The request has finished or failed, so `ex` must not be used. */
};

struct decompressor {
    exchange_context context;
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

static void free_decoder(fc_exchange *ex, exchange_context *context)
{
    struct decompressor *u = (struct decompressor *)context;
    fc_loop_timer_cancel(exchange_loop(ex), &u->resume_timer);
    fc_buf_clear(&u->input);
    if (u->decoder)
        fc_decoder_free(u->decoder);
    fc_budget_release(exchange_memory(ex), fc_http_account(ex->req), u->memory);
}

static struct decompressor *decompressor_of(const fc_exchange *ex) { return (struct decompressor *)ex->upload.filter; }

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

static enum decode_state reject_request(fc_exchange *ex, int rc)
{
    if (rc == -ENOMEM || rc == -ENOSPC)
        exchange_fail_body(ex, rc);
    else if (ex->output.started)
        exchange_abort(ex);
    else
        exchange_send_error(ex, rc == -E2BIG ? PROBLEM_BODY_TOO_LARGE : PROBLEM_BAD_REQUEST,
                            rc == -E2BIG ? "the decompressed request body is larger than this route accepts"
                                         : "the request body is truncated or does not match its Content-Encoding",
                            NULL);
    return DECODE_ENDED;
}

static enum decode_state pump_request(fc_exchange *ex)
{
    struct decompressor *u = decompressor_of(ex);
    uint64_t max = ex->route->body_bytes_max;
    for (int blocks = 0; u->input; blocks++) {
        if (exchange_discards_body(ex)) {
            /* Discard the rest of the body, because the upstream can no longer receive it. */
            fc_buf_clear(&u->input);
            ex->upload.tee = NULL;
            break;
        }
        bool full = ex->state == EX_BUFFER ? spool_full(ex->upload.spool) : fc_conn_full(exchange_upstream(ex));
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
    }
    if (!u->input_done)
        return DECODE_NEEDS_INPUT;
    if (!fc_decoder_ended(u->decoder) && !exchange_discards_body(ex))
        return reject_request(ex, -EBADMSG);
    exchange_detach(ex, &u->context);
    exchange_put_body_end(ex, NULL, NULL);
    return DECODE_ENDED;
}

static void on_body(fc_exchange *ex, fc_buf *buf, const char *p, size_t n)
{
    set_input(decompressor_of(ex), buf, p, n);
    pump_request(ex);
}

static void on_body_end(fc_exchange *ex)
{
    decompressor_of(ex)->input_done = true;
    if (!decompressor_of(ex)->input)
        pump_request(ex);
}

static void resume_body(fc_exchange *ex)
{
    if (pump_request(ex) == DECODE_NEEDS_INPUT)
        fc_http_resume(ex->req);
}

static void on_request_resume(fc_timer *timer, void *ctx)
{
    resume_body(FC_CONTAINER_OF(timer, struct decompressor, resume_timer)->ex);
}

static const context_type decompressor_type = {
    .end = free_decoder, .body = on_body, .body_end = on_body_end, .resume_body = resume_body};

static fc_coding coding_of(fc_slice name)
{
    return fc_slice_is_nocase(name, "gzip") || fc_slice_is_nocase(name, "x-gzip") ? FC_CODING_GZIP
           : fc_slice_is_nocase(name, "br")                                       ? FC_CODING_BR
                                                                                  : FC_CODING_IDENTITY;
}

/* Return the coding of a request with exactly one Content-Encoding header, if it is a supported one. */
static fc_coding request_coding(const fc_http_req *req)
{
    unsigned headers = 0;
    fc_coding coding = FC_CODING_IDENTITY;
    for (const fc_http1_field *f = req->head.fields; f < req->head.fields + req->head.fields_len; f++)
        if (fc_slice_is_nocase(fc_http_slice(req, f->name), "Content-Encoding") && ++headers)
            coding = coding_of(fc_http_slice(req, f->value));
    return headers == 1 ? coding : FC_CODING_IDENTITY;
}

bool coding_decompress_request(fc_exchange *ex, message *request)
{
    /* A request hook receives the original encoding. */
    if (!ex->route->coding || !ex->route->coding->decompress_requests || ex->upload.done || ex->upgrade ||
        ex->grpc.is_call || route_has_request_hook(ex->route))
        return true;
    fc_coding coding = request_coding(ex->req);
    if (coding == FC_CODING_IDENTITY)
        return true;
    fc_account client = fc_http_account(ex->req);
    uint32_t memory = coding == FC_CODING_BR ? 16u << 20 : 48u << 10; /* Mostly the largest window. */
    bool fits = exchange_memory(ex)->held[client] + memory <= fc_budget_available(exchange_memory(ex), client) / 3;
    struct decompressor *u = fits ? exchange_attach(ex, &decompressor_type, sizeof *u) : NULL;
    if (!u || !(u->decoder = fc_decoder_new(coding)))
        return exchange_send_no_buffers(ex);
    u->ex = ex;
    u->resume_timer.fn = on_request_resume;
    fc_budget_charge(exchange_memory(ex), client, u->memory = memory);
    count(proxy_of(ex->req), FC_CELL_DECOMPRESSED_REQUESTS, 1);
    ex->upload.filter = &u->context;
    ex->upload.chunked = true;
    request->head.framing = FC_BODY_CHUNKED;
    message_remove_named(request, coding_invalidates_header);
    return true;
}
