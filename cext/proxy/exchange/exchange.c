/* The lifecycle of an exchange: its phases, its contexts and its end. */
#include "forward.h"
#include "request.h"
#include "response.h"

#define STATUS_CLIENT_CLOSED 499 /* nginx's "client closed request", which appears only in logs and metrics. */

/* --- contexts ----------------------------------------------------------------------------------------------------- */

void *exchange_attach(fc_exchange *ex, const context_type *type, size_t size)
{
    fc_buf *mem = exchange_alloc(ex, size);
    if (!mem)
        return NULL;
    exchange_context *context = memset(mem->data, 0, size);
    *context = (exchange_context){.type = type, .next = ex->contexts, .mem = mem};
    return ex->contexts = context;
}

void exchange_detach(fc_exchange *ex, exchange_context *context)
{
    if (context->type->end)
        context->type->end(ex, context);
    exchange_context **link = &ex->contexts;
    while (*link != context)
        link = &(*link)->next;
    *link = context->next;
    if (ex->owner == context)
        ex->owner = NULL;
    if (ex->upload.filter == context)
        ex->upload.filter = NULL;
    if (ex->upload.tee == context)
        ex->upload.tee = NULL;
    fc_buf_unref(context->mem);
}

/* --- completion and errors ---------------------------------------------------------------------------------------- */

void exchange_finish(fc_exchange *ex)
{
    if (ex->finished)
        return;
    ex->finished = true;
    fc_proxy *proxy = proxy_of(ex->req);
    fc_loop_timer_cancel(proxy->server.loop, &ex->total);
    fc_lease_cancel(&ex->upstream.lease);
    while (ex->contexts)
        exchange_detach(ex, ex->contexts);
    if (ex->upload.spool)
        spool_close(&ex->upload.spool);
    if (ex->output.backlog)
        spool_close(&ex->output.backlog);
    if (ex->grpc.is_call)
        exchange_grpc_end(ex);
    exchange_admit_end(ex);
    if (ex->redirects.count)
        exchange_restore_request(ex);
    proxy->pipeline->observers(ex);
    upstream_request_clear(&ex->request);
    fc_buf_clear(&ex->identity.result);
    fc_buf_clear(&ex->input.buf);
    fc_buf_clear(&ex->framing);
    fc_buf_clear(&ex->path);
    if (ex->table)
        fc_route_table_unref(ex->table);
    /* The task ex->upstream.flush may still be queued. That is safe: its memory stays allocated, and it does nothing
     * once `finished` is set. */
    proxy->active--;
}

void exchange_end(fc_exchange *ex)
{
    fc_http_req *req = ex->req;
    bool keep = ex->output.keep_alive;
    fc_http_flush(req);
    if (exchange_has_backlog(ex)) {
        ex->state = EX_BACKLOG;
        exchange_drop_input(ex);
        return;
    }
    exchange_finish(ex);
    fc_http_end(req, keep);
}

static void abort_response(fc_exchange *ex, enum problem problem)
{
    fc_http_req *req = ex->req;
    if (!ex->report.error)
        ex->report.error = "response_truncated";
    count(proxy_of(req), FC_CELL_UPSTREAM_FAILURES, problem != PROBLEM_BODY_TOO_LARGE && !ex->subrequest);
    bool sent_trailers = ex->grpc.is_call && !exchange_has_backlog(ex) && exchange_grpc_abort(ex, problem);
    if (sent_trailers)
        fc_http_flush(req);
    exchange_finish(ex);
    if (sent_trailers)
        fc_http_end(req, false);
    else
        fc_http_abort(req);
}

void exchange_abort(fc_exchange *ex) { abort_response(ex, PROBLEM_UPSTREAM_CLOSED); }

void exchange_fail_body_limit(fc_exchange *ex)
{
    ex->report.error = "body_limit";
    if (ex->output.started)
        abort_response(ex, PROBLEM_BODY_TOO_LARGE);
    else
        exchange_send_error(ex, PROBLEM_BODY_TOO_LARGE, "the request body is larger than this route accepts", NULL);
}

void exchange_fail(fc_exchange *ex, enum problem problem, const char *detail, const char *extra)
{
    exchange_count_no_response(ex, problem_status(problem));
    ex->upstream.error = problem_log_code(problem);
    bool failed = exchange_report_error(ex, problem);
    /* Setting upstream_failed lowers the adaptive concurrency limit. Do not set it when the upstream closed the
     * connection: some upstreams reject bad requests that way, so any client could lower the limit. */
    ex->upstream.failed = failed && problem != PROBLEM_UPSTREAM_CLOSED;
    if (ex->upstream.lease.conn)
        fc_lease_release(&ex->upstream.lease, false, 0, failed);
    if (ex->output.started) {
        abort_response(ex, problem);
        return;
    }
    if (!proxy_of(ex->req)->pipeline->upstream_error_phases(ex))
        return;
    count(proxy_of(ex->req), FC_CELL_UPSTREAM_FAILURES, !ex->subrequest);
    exchange_send_error(ex, problem, detail, extra);
}

void exchange_fail_no_buffers(fc_exchange *ex)
{
    exchange_fail(ex, PROBLEM_OVERLOADED, "the gateway is out of buffers for network I/O", NULL);
}

static void on_total(fc_timer *timer, void *ctx)
{
    fc_exchange *ex = FC_CONTAINER_OF(timer, fc_exchange, total);
    if (ex->state == EX_SUSPENDED && ex->owner->type->timeout)
        ex->owner->type->timeout(ex);
    else if (ex->state == EX_BUFFER)
        exchange_send_error(ex, PROBLEM_TOTAL_TIMEOUT, "the route's total timeout expired during the upload", NULL);
    else
        exchange_fail(ex, PROBLEM_TOTAL_TIMEOUT, "the request exceeded the route's total timeout", NULL);
}

/* --- from the client ---------------------------------------------------------------------------------------------- */

void exchange_drained(fc_exchange *ex)
{
    if (ex->output.backlog && !exchange_send_backlog(ex))
        return;
    if (ex->state == EX_LOCAL) {
        ex->owner->type->drain(ex);
        return;
    }
    if (!ex->upstream.lease.conn || !exchange_upstream(ex)->paused || ex->state == EX_SUSPENDED)
        return;
    exchange_restart_timeout(ex);
    if (ex->state == EX_AWAIT && ex->upload.done)
        fc_lease_resume(&ex->upstream.lease);
    fc_conn_resume(exchange_upstream(ex));
}

static void on_drain(fc_http_req *req) { exchange_drained(exchange_of(req)); }

static void on_failed(fc_http_req *req, fc_http_failure why)
{
    static const struct {
        enum problem problem;
        const char *text;     /* The `detail` text of the error response, or NULL if no response can be sent. */
        const char *log_code; /* Error code for the access log, used if no error response is sent. */
    } failures[] = {
        [FC_HTTP_CLIENT_CLOSED] = {0, NULL, "client_closed"},
        [FC_HTTP_BODY_MALFORMED] = {PROBLEM_BAD_REQUEST, "the request body's chunked coding is malformed",
                                    "bad_request"},
        [FC_HTTP_BODY_TOO_LARGE] = {PROBLEM_BODY_TOO_LARGE, "the request body is larger than this server accepts",
                                    "body_limit"},
        [FC_HTTP_BODY_TIMEOUT] = {PROBLEM_BODY_TIMEOUT, "timed out reading the request body", "body_timeout"},
        [FC_HTTP_WRITE_TIMEOUT] = {0, NULL, "write_timeout"},
        [FC_HTTP_SHUTDOWN] = {0, NULL, "shutdown"},
        [FC_HTTP_NO_MEMORY] = {PROBLEM_OVERLOADED, "the gateway is out of buffers for network I/O", "overload"},
    };
    fc_exchange *ex = exchange_of(req);
    if (ex->finished)
        return;
    count(proxy_of(req), FC_CELL_CLIENT_ABORTS, !ex->subrequest);
    if (why == FC_HTTP_CLIENT_CLOSED) /* If an upstream hangs, most clients give up before the gateway does. */
        exchange_count_no_response(ex, STATUS_CLIENT_CLOSED);
    fc_lease_cancel(&ex->upstream.lease);
    if (failures[why].text && !ex->output.started && !req->ended) {
        /* The server requires the response before this callback returns, so there is no time for an error page. */
        exchange_send_plain_error(ex,
                                  &(exchange_error){.problem = failures[why].problem, .detail = failures[why].text});
        return;
    }
    if (!ex->output.started)
        ex->output.status = STATUS_CLIENT_CLOSED;
    ex->report.error = failures[why].log_code;
    exchange_finish(ex);
}

bool exchange_check_client(fc_exchange *ex)
{
    fc_http_req *req = ex->req;
    if (FC_LIKELY(!req->conn->conn.peer_closed && !req->conn->conn.reset) || ex->route->ignore_client_abort)
        return true;
    bool truncated = ex->output.started;
    on_failed(req, FC_HTTP_CLIENT_CLOSED);
    if (truncated)
        fc_http_abort(req);
    else
        fc_http_end(req, false); /* The responses to earlier pipelined requests are still sent. */
    return false;
}

static void on_hangup(fc_http_req *req)
{
    fc_exchange *ex = exchange_of(req);
    switch (ex->state) {
    case EX_SUSPENDED:
    case EX_LEASE:
    case EX_AWAIT:
    case EX_RELAY:
        exchange_check_client(ex);
        break;
    default: /* A tunnel forwards the FIN, and a response that needs no upstream is sent until a write fails. */
        break;
    }
}

/* --- phases ------------------------------------------------------------------------------------------------------- */

static fc_exchange *begin(fc_http_req *req)
{
    fc_exchange *ex = exchange_of(req);
    ex->req = req;
    ex->grpc.status = -1;
    ex->total.fn = on_total;
    proxy_of(req)->active++;
    return ex;
}

void exchange_suspend(fc_exchange *ex, exchange_context *owner)
{
    ex->state = EX_SUSPENDED;
    ex->owner = owner;
    if (!ex->req->body_done)
        fc_http_pause(ex->req);
}

void exchange_resume(fc_exchange *ex)
{
    ex->state = EX_PHASES;
    proxy_of(ex->req)->pipeline->request_phases(ex);
}

static void on_request(fc_http_req *req)
{
    fc_exchange *ex = begin(req);
    exchange_assign_ids(ex);
    if (exchange_peer_is_trusted(req))
        exchange_adopt_request_id(ex);
    ex->upload.done = req->body_done;
    ex->upload.chunked = req->head.framing == FC_BODY_CHUNKED;
    ex->grpc.is_call = exchange_is_grpc(req);
    exchange_resume(ex);
}

static void on_refuse(fc_http_req *req, int status, const char *reason)
{
    fc_exchange *ex = begin(req);
    exchange_assign_ids(ex);
    count(proxy_of(req), FC_CELL_REFUSED, 1);
    if (status == 503)
        exchange_send_error(ex, PROBLEM_OVERLOADED, reason, "Retry-After: 1\r\n");
    else
        exchange_send_error(ex, problem_for_status(status), reason, NULL);
}

/* --- subrequests -------------------------------------------------------------------------------------------------- */

fc_exchange *exchange_begin_subrequest(const fc_exchange *parent, const fc_route *route, upstream_request *request,
                                       bool optional)
{
    fc_http_req *req = fc_http_background(parent->req, optional);
    if (!req)
        return NULL;
    req->head.method_id = request->message.head.method_id;
    fc_exchange *ex = begin(req);
    ex->subrequest = ex->upload.done = ex->report.unlogged = true;
    ex->table = parent->table;
    ex->table->refs++;
    ex->route = route;
    ex->request = upstream_request_ref(request);
    ex->upstream.hash = parent->upstream.hash;
    ex->personalized = parent->personalized;
    ex->identity = parent->identity;
    if (ex->identity.result)
        fc_buf_ref(ex->identity.result);
    memcpy(ex->request_id, parent->request_id, sizeof ex->request_id);
    ex->request_id_len = parent->request_id_len;
    ex->trace = parent->trace;
    ex->trace.sampled = false; /* The client's exchange exports the span. */
    return ex;
}

void exchange_cancel_subrequest(fc_exchange *ex)
{
    ex->report.error = "cancelled";
    exchange_end(ex);
}

const fc_http_ops exchange_http_ops = {
    .request = on_request,
    .refuse = on_refuse,
    .body = exchange_on_body,
    .body_end = exchange_on_body_end,
    .drain = on_drain,
    .failed = on_failed,
    .hangup = on_hangup,
};
