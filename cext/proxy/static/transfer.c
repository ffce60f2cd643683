/* The lifecycle of a request for a static file: its state, its blocking operations and its errors. */
#include <errno.h>

#include "internal.h"

/* Maximum number of operations whose clients have left. Without it, a stalled disk would let them pile up. */
#define ABANDONED_MAX 1024

static void free_transfer(static_transfer *t)
{
    static_close(&t->opened);
    static_cache_release(t->proxy, t->file);
    fc_buf_unref(t->context.mem);
}

static void on_done(proxy_file_op *op)
{
    static_transfer *t = static_transfer_of(op);
    t->busy = false;
    if (op->owner) {
        t->resume(op->owner, t->result);
        return;
    }
    t->proxy->static_abandoned--;
    free_transfer(t);
}

static void on_yield(fc_timer *timer, void *loop)
{
    static_drain(FC_CONTAINER_OF(timer, static_transfer, yield)->op.owner);
}

static void end_transfer(fc_exchange *ex, exchange_context *context)
{
    static_transfer *t = (static_transfer *)context;
    t->op.owner = NULL;
    fc_loop_timer_cancel(exchange_loop(ex), &t->yield);
    if (t->busy)
        t->proxy->static_abandoned++;
    else
        free_transfer(t);
}

const context_type static_type = {.end = end_transfer, .drain = static_drain};

bool static_transfer_begin(fc_exchange *ex, fc_slice root, size_t path_max)
{
    static_transfer *t = exchange_attach(ex, &static_type, sizeof *t + root.n + path_max + 3);
    if (!t)
        return false;
    fc_buf_ref(t->context.mem);
    t->op = (proxy_file_op){.done = on_done, .owner = ex};
    t->proxy = proxy_of(ex->req);
    t->opened.fd = -1;
    t->yield.fn = on_yield;
    t->path = fc_text_at(t->key + root.n + 2, path_max);
    t->key[0] = (char)ex->route->files->follows_links;
    fc_slice_write(t->key + 1, root);
    return true;
}

void static_run_blocking(fc_exchange *ex, void (*run)(proxy_file_op *op), void (*resume)(fc_exchange *ex, int result))
{
    static_transfer *t = transfer_of(ex);
    t->op.run = run;
    t->resume = resume;
    t->busy =
        (ex->output.started || t->proxy->static_abandoned < ABANDONED_MAX) && proxy_file_submit(t->proxy, &t->op) == 0;
    if (t->busy)
        count(t->proxy, FC_CELL_STATIC_DISK_WAITS, 1);
    else
        static_fail(ex, -EAGAIN);
}

void static_fail(fc_exchange *ex, int error)
{
    fc_http_req *req = ex->req;
    count(proxy_of(req), FC_CELL_STATIC_ERRORS, 1);
    if (ex->output.started) {
        ex->report.error = error == -ESTALE ? "file_changed" : error == -ENOMEM ? "overload" : "file_error";
        exchange_finish(ex);
        fc_http_abort(req);
    } else if (error == -EACCES || error == -EPERM) {
        exchange_send_error(ex, PROBLEM_FILE_DENIED, "the gateway's user has no permission to read the file", NULL);
    } else if (error == -EMFILE || error == -ENFILE || error == -ENOMEM || error == -EAGAIN) {
        exchange_send_error(ex, PROBLEM_OVERLOADED,
                            "the disk is busy, or the gateway is out of file descriptors or memory",
                            "Retry-After: 1\r\n");
    } else {
        exchange_send_error(ex, PROBLEM_FILE_ERROR, "the file could not be read", NULL);
    }
}
