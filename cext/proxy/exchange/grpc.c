/* gRPC support: call detection, deadlines, outcomes, and translation of gateway errors to gRPC statuses. */

#include "fc/base/slice.h"
#include "forward.h"
#include "proxy/percent.h"
#include "request.h"

/* The subset of google.rpc.Code that the gateway uses. */
enum {
    CANCELLED = 1,
    UNKNOWN = 2,
    DEADLINE_EXCEEDED = 4,
    PERMISSION_DENIED = 7,
    RESOURCE_EXHAUSTED = 8,
    UNIMPLEMENTED = 12,
    INTERNAL = 13,
    UNAVAILABLE = 14,
    DATA_LOSS = 15,
    UNAUTHENTICATED = 16
};

/* Apply gRPC's standard mapping from HTTP statuses. */
static int status_of(uint16_t status)
{
    switch (status) {
    case 400:
        return INTERNAL;
    case 401:
        return UNAUTHENTICATED;
    case 403:
        return PERMISSION_DENIED;
    case 404:
        return UNIMPLEMENTED;
    case 429:
    case 502:
    case 503:
    case 504:
        return UNAVAILABLE;
    default:
        return UNKNOWN;
    }
}

static bool has_grpc_type(const char *base, const fc_http1_head *head)
{
    for (uint32_t i = 0; i < head->fields_len; i++) {
        if (head->fields[i].id != FC_FIELD_CONTENT_TYPE)
            continue;
        fc_slice type = fc_slice_at(base, head->fields[i].value);
        /* Check the character after the prefix to exclude application/grpc-web, which is a different protocol. */
        return fc_slice_starts_with_nocase(type, "application/grpc") &&
               (type.n == 16 || type.p[16] == '+' || type.p[16] == ';' || type.p[16] == ' ');
    }
    return false;
}

bool exchange_is_grpc(const fc_http_req *req)
{
    return req->conn->stream && req->head.method_id == FC_METHOD_POST && has_grpc_type(req->base, &req->head);
}

uint32_t exchange_grpc_timeout(const fc_http_req *req)
{
    fc_slice v = exchange_header(req, (fc_slice){"grpc-timeout", 12});
    if (v.n < 2 || v.n > 9) /* 1 to 8 digits and a unit */
        return 0;
    uint64_t n = 0;
    for (size_t i = 0; i < v.n - 1; i++) {
        if (v.p[i] < '0' || v.p[i] > '9')
            return 0;
        n = n * 10 + (uint64_t)(v.p[i] - '0');
    }
    switch (v.p[v.n - 1]) {
    case 'H':
        n *= 3600 * 1000ull;
        break;
    case 'M':
        n *= 60 * 1000;
        break;
    case 'S':
        n *= 1000;
        break;
    case 'm':
        break;
    case 'u':
        n = (n + 999) / 1000;
        break;
    case 'n':
        n = (n + 999999) / 1000000;
        break;
    default:
        return 0;
    }
    return n == 0 ? 1 : n < UINT32_MAX ? (uint32_t)n : UINT32_MAX;
}

static void add_status(fc_exchange *ex, int status, const char *detail, message *m)
{
    ex->grpc.status = (int8_t)status;
    message_add_number(m, SLICE("grpc-status"), (uint64_t)status);
    fc_http1_field value = message_begin_header(m, SLICE("grpc-message"));
    for (const char *p = detail; *p; p++) {
        if (*p >= ' ' && *p < 0x7F && *p != '%')
            fc_text_put(&m->text, p, 1);
        else
            percent_put_escape(&m->text, (unsigned char)*p);
    }
    message_end_header(m, value);
}

void exchange_add_grpc_status(fc_exchange *ex, enum problem problem, const char *detail, message *m)
{
    int status = problem == PROBLEM_TOTAL_TIMEOUT    ? DEADLINE_EXCEEDED
                 : problem == PROBLEM_BODY_TOO_LARGE ? RESOURCE_EXHAUSTED
                                                     : status_of(ex->output.status);
    add_status(ex, status, detail, m);
}

/* Return the grpc-status in headers or trailers, or -1 if there is none. An invalid one counts as UNKNOWN. */
static int read_status(const char *base, const fc_http1_head *fields)
{
    for (uint32_t i = 0; i < fields->fields_len; i++) {
        const fc_http1_field *f = &fields->fields[i];
        if (!fc_slice_is_nocase(fc_slice_at(base, f->name), "grpc-status"))
            continue;
        const char *v = base + f->value.off;
        bool digits = f->value.len && v[0] >= '0' && v[0] <= '9' && (f->value.len == 1 || (v[1] >= '0' && v[1] <= '9'));
        if (!digits || f->value.len > 2)
            return UNKNOWN;
        int status = f->value.len == 1 ? v[0] - '0' : (v[0] - '0') * 10 + v[1] - '0';
        return status < FC_GRPC_STATUSES ? status : UNKNOWN;
    }
    return -1;
}

static bool is_grpc_response(const char *base, const fc_http1_head *head)
{
    return head->status == 200 && (has_grpc_type(base, head) || read_status(base, head) >= 0);
}

static bool report_status(fc_exchange *ex, int status)
{
    if (ex->route->grpc.failures >> status & 1)
        return exchange_report_grpc_outcome(ex, FC_OUTCOME_FAILURE);
    return status != CANCELLED && status != DEADLINE_EXCEEDED && exchange_report_grpc_outcome(ex, FC_OUTCOME_SUCCESS);
}

static void restore_timeouts(fc_exchange *ex)
{
    fc_http_req *req = ex->req;
    if (!ex->grpc.streaming)
        return;
    ex->grpc.streaming = req->no_body_timeout = false;
    if (!req->body_done && !req->conn->conn.paused) { /* Resuming starts the body timeout. */
        fc_http_pause(req);
        fc_http_resume(req);
    }
}

bool exchange_grpc_on_reply(fc_exchange *ex, const char *base, const fc_http1_head *head)
{
    int status = read_status(base, head);
    if (!is_grpc_response(base, head)) {
        restore_timeouts(ex);
        if (exchange_retry_status(ex, head->status, false))
            return true;
    } else {
        exchange_report_grpc_head(ex);
        if (status >= 0 && report_status(ex, status) && status == UNAVAILABLE && exchange_retry_unavailable(ex))
            return true;
    }
    ex->grpc.status = (int8_t)status;
    return false;
}

void exchange_grpc_on_trailers(fc_exchange *ex, const char *base, const fc_http1_head *trailers)
{
    int status = read_status(base, trailers);
    if (status < 0)
        return;
    ex->grpc.status = (int8_t)status;
    report_status(ex, status);
}

void exchange_grpc_end(fc_exchange *ex)
{
    /* Without a grpc-status, use the one that the client's library derives. */
    if (ex->grpc.status < 0)
        ex->grpc.status = (int8_t)(ex->req->conn->conn.reset ? CANCELLED : status_of(ex->output.status));
    if (ex->route && ex->route->upstream)
        ex->route->upstream->grpc_calls[ex->grpc.status]++;
}

bool exchange_grpc_failed(const fc_exchange *ex)
{
    int status = ex->grpc.status;
    return status == UNKNOWN || status == DEADLINE_EXCEEDED || (status >= UNIMPLEMENTED && status <= DATA_LOSS);
}

bool exchange_grpc_abort(fc_exchange *ex, enum problem problem)
{
    char buffer[256];
    fc_text out = fc_text_at(buffer, sizeof buffer);
    if (!ex->output.chunked || ex->input.in_trailers || !ex->req->head.te_trailers)
        return false;
    message trailers = scratch_message(ex);
    if (problem == PROBLEM_TOTAL_TIMEOUT)
        add_status(ex, DEADLINE_EXCEEDED, "the call exceeded its deadline", &trailers);
    else if (problem == PROBLEM_BODY_TOO_LARGE)
        add_status(ex, RESOURCE_EXHAUSTED, "the call has sent more data than this route accepts", &trailers);
    else
        add_status(ex, UNAVAILABLE, "the upstream failed before its response was complete", &trailers);
    FC_TEXT_LIT(&out, "0\r\n");
    message_put_headers(&out, &trailers);
    FC_TEXT_LIT(&out, "\r\n");
    return !out.overflow && fc_http_send_copy(ex->req, out.start, fc_text_len(&out)) == 0;
}
