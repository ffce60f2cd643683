/* Sends the body of a static file as fast as the client reads it.
 *
 * The event loop reads only from a window of the file that is known to be in the page cache. It uses sendfile on
 * cleartext HTTP/1, and otherwise copies, so that a file that shrinks cannot break a shared HTTP/2 connection. */
#include <errno.h>
#include <unistd.h>

#include "internal.h"

#define WINDOW_BYTES (2u << 20)
#define WINDOW_MS 1000
/* Bytes to send, or to compress, before yielding to other connections. */
#define SEND_BUDGET (2u << 20)
#define COMPRESS_BUDGET (64u << 10)

static uint64_t smaller(uint64_t a, uint64_t b) { return a < b ? a : b; }

static bool covers_next_byte(fc_exchange *ex, static_window window)
{
    uint64_t at = transfer_of(ex)->at;
    return window.from <= at && at < window.to && fc_loop_now_ms(exchange_loop(ex)) < window.until_ms;
}

static void confirm_window(fc_exchange *ex)
{
    static_transfer *t = transfer_of(ex);
    t->resident.until_ms = fc_loop_now_ms(exchange_loop(ex)) + WINDOW_MS;
    t->file->resident = t->resident;
}

/* Move the transfer's window to its next byte. Returns false if the window must be prefetched. */
static bool advance_window(fc_exchange *ex)
{
    static_transfer *t = transfer_of(ex);
    if (!covers_next_byte(ex, t->resident))
        t->resident = t->file->resident;
    if (covers_next_byte(ex, t->resident))
        return true;
    /* While this transfer checks a window that has only just expired, the others keep using it. */
    t->resident.until_ms += WINDOW_MS;
    if (covers_next_byte(ex, t->resident))
        t->file->resident = t->resident;
    t->resident = (static_window){.from = t->at, .to = smaller(t->end, t->at + WINDOW_BYTES)};
    if (!static_is_resident(t->file->handle.fd, t->resident.from, t->resident.to))
        return false;
    confirm_window(ex);
    return true;
}

static void run_prefetch(proxy_file_op *op)
{
    static_transfer *t = static_transfer_of(op);
    t->result = static_prefetch(t->file->handle.fd, t->resident.from, t->resident.to);
}

static void on_prefetched(fc_exchange *ex, int result)
{
    if (result < 0) {
        static_fail(ex, result);
        return;
    }
    confirm_window(ex);
    static_drain(ex);
}

static int copy_piece(fc_exchange *ex, size_t n)
{
    const static_transfer *t = transfer_of(ex);
    fc_buf *buf = exchange_alloc(ex, n);
    if (!buf)
        return -ENOMEM;
    ssize_t got = pread(t->file->handle.fd, buf->data, n, (off_t)t->at);
    int rc = got < 0 ? -errno : (size_t)got < n || static_is_overwritten(&t->file->handle) ? -ESTALE : 0;
    if (rc == 0)
        rc = exchange_write_body(ex, ex->output.filters, buf, buf->data, n);
    fc_buf_unref(buf);
    return rc;
}

/* Queue the next bytes of the window. Returns 0 or -errno. */
static int send_piece(fc_exchange *ex)
{
    static_transfer *t = transfer_of(ex);
    const static_handle *handle = &t->file->handle;
    size_t n = smaller(t->end, t->resident.to) - t->at;
    int rc;
    if (ex->output.filters || ex->req->conn->conn.transport)
        rc = copy_piece(ex, n = fc_conn_read_size(&ex->req->conn->conn, n));
    else if (t->at && static_is_overwritten(handle))
        rc = -ESTALE;
    else
        rc = fc_http_send_shared_file(ex->req, t->file->mem, handle->fd, (off_t)t->at, n);
    t->at += n;
    return rc;
}

void static_drain(fc_exchange *ex)
{
    static_transfer *t = transfer_of(ex);
    if (t->busy)
        return;
    uint64_t yield_at = t->at + (ex->output.filters ? COMPRESS_BUDGET : SEND_BUDGET);
    int rc = 0;
    while (rc == 0 && t->at < t->end) {
        if (fc_http_blocked(ex->req))
            return; /* The drain callback resumes sending. */
        if (t->at >= yield_at) {
            fc_http_flush(ex->req);
            fc_loop_timer(exchange_loop(ex), &t->yield, fc_loop_now_ms(exchange_loop(ex)));
            return;
        }
        if (!advance_window(ex)) {
            fc_http_flush(ex->req);
            static_run_blocking(ex, run_prefetch, on_prefetched);
            return;
        }
        rc = send_piece(ex);
    }
    if (rc < 0)
        static_fail(ex, rc);
    else
        exchange_end_body(ex, NULL, NULL);
}
